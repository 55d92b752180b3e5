//! The service `Watch`: clients get every change of some keys.
//!
//! A stream has any number of watchers. `z4_kv::Watchers` decides what each of them gets. This module connects it with
//! the client, with the hub that brings new events, and with the history of the store.
//!
//! ```text
//!   client ──create, cancel, progress──► Stream ◄──new events── hub
//!      ▲                                  │  ▲
//!      └────────────responses─────────────┘  └──missed events── store
//! ```
//! A client that does not read its responses blocks only its own stream. Its inbox in the hub fills up and is emptied.
//! When the client reads again, the stream continues with the history.
//!
//! The hub has the events of all keys. A client gets only those of its watchers, and may read the whole range of each.
//!
//! # Caveats
//! - Responses above 2 MiB are only split if the client asks for it (`fragment`), as in etcd.

mod fragment;
mod outbox;
mod stream;

use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming, async_trait};
use z4_port::MessageStream;

use crate::pb::watch_server::Watch;
use crate::store::Store;
use crate::watch_hub::WatchHub;
use crate::{failures, pb};
use outbox::Responses;
use stream::{Requests, Stream};

/// The name of the metadata with which a client asks that its stream ends if the cluster has no leader.
const NEEDS_LEADER: &str = "hasleader";

pub(crate) struct WatchService {
    pub(crate) store: Store,
    pub(crate) hub: Arc<WatchHub>,
}

/// Serves a stream of a client that does not speak gRPC.
pub(crate) fn watch_decoded(
    store: Store,
    hub: &Arc<WatchHub>,
    requests: BoxStream<'static, pb::WatchRequest>,
    needs_leader: bool,
) -> BoxStream<'static, Result<pb::WatchResponse, Status>> {
    let (responses, stream) = outbox::channel();
    tokio::spawn(Stream::new(store, hub, responses, needs_leader).run(Requests::Decoded(requests)));
    stream.boxed()
}

#[async_trait]
impl Watch for WatchService {
    type WatchStream = Responses;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let needs_leader = request.metadata().get(NEEDS_LEADER).is_some_and(|value| value == "true");
        let requests = MessageStream::of(&request).map_err(failures::status)?;
        let (responses, stream) = outbox::channel();
        let watching = Stream::new(self.store.of(&request), &self.hub, responses, needs_leader);
        tokio::spawn(watching.run(Requests::Stream(Box::new(requests))));
        Ok(Response::new(stream))
    }
}
