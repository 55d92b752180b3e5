//! The service `Watch`: clients get every change of some keys.
//!
//! A stream has any number of watchers. `z4_kv::Watchers` decides what each of them gets. This module connects it with the
//! client, with the hub that brings new events, and with the history of the store.
//!
//! ```text
//!   client ──create, cancel, progress──► Stream ◄──new events── hub
//!      ▲                                  │  ▲
//!      └────────────responses─────────────┘  └──missed events── store
//! ```
//! A client that does not read its responses blocks only its own stream. Its inbox in the hub fills up and is emptied. When the
//! client reads again, the stream continues with the history.
//!
//! # Caveats
//! - Responses above 2 MiB are only split if the client asks for it (`fragment`), as in etcd.

mod fragment;
mod outbox;
mod stream;

use std::sync::Arc;

use tonic::{Request, Response, Status, Streaming, async_trait};
use z4_grpc::{Messages, is_forwarded};

use crate::hub::Hub;
use crate::pb;
use crate::pb::watch_server::Watch;
use crate::store::Store;
use outbox::Responses;
use stream::{Requests, Stream};

/// The name of the metadata with which a client asks that its stream ends if the cluster has no leader.
const NEEDS_LEADER: &str = "hasleader";

pub(crate) struct WatchService {
    pub(crate) store: Store,
    pub(crate) hub: Arc<Hub>,
}

/// Serves a stream whose client has sent one request and only reads from then on.
pub(crate) fn watch_once(store: &Store, hub: &Arc<Hub>, request: pb::WatchRequest) -> Responses {
    let (responses, stream) = outbox::channel();
    tokio::spawn(
        Stream::new(store.clone(), hub, responses, (false, false)).run(Requests::Single(Some(request))),
    );
    stream
}

#[async_trait]
impl Watch for WatchService {
    type WatchStream = Responses;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let forwarded = is_forwarded(request.metadata());
        let needs_leader = request.metadata().get(NEEDS_LEADER).is_some_and(|value| value == "true");
        let requests = Messages::of(&request);
        let requests = requests.map_err(|failure| self.store.door.status(failure, forwarded))?;
        let (responses, stream) = outbox::channel();
        let watching = Stream::new(self.store.clone(), &self.hub, responses, (forwarded, needs_leader));
        tokio::spawn(watching.run(Requests::Stream(Box::new(requests))));
        Ok(Response::new(stream))
    }
}
