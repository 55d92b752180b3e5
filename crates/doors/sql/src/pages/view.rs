//! The view of a shard on this host, with everything that reading a page needs to know about it.

use std::sync::Arc;

use z4_grpc::Call;
use z4_host::{Freshness, Handle, RowsRef, View, ViewRows};
use z4_proto::status::Failure;
use z4_tasks::{Fault, Machine};
use z4_types::{Kind, ShardId};

use crate::pb::{OpenRequest, Opened};
use crate::stop::Stop;

pub(crate) struct ShardView {
    pub(super) shard: ShardId,
    pub(super) freshness: Freshness,
    pub(super) view: View,
    /// Says that nobody waits for pages any more.
    pub(crate) stop: Arc<Stop>,
    handle: Handle,
    runtime: tokio::runtime::Handle,
}

impl ShardView {
    pub(crate) async fn take(call: Call<'_>, request: OpenRequest, stop: Arc<Stop>) -> Result<Self, Failure> {
        let (handle, shard) = (call.handle().clone(), ShardId(request.shard));
        let (freshness, view) = if request.stale {
            call.read(handle.take_stale_view(shard)).await?
        } else {
            call.read(handle.take_view(shard)).await?
        };
        Ok(Self { shard, freshness, view, stop, handle, runtime: tokio::runtime::Handle::current() })
    }

    pub(crate) fn describe(&self) -> Opened {
        let (host, Freshness { applied, time, .. }) = (self.handle.identity().host.0.clone(), self.freshness);
        Opened { host, applied: applied.0, time_ms: time.0, ..Opened::default() }
    }

    pub(super) fn rows(&self) -> ViewRows<'_> {
        ViewRows(&self.view)
    }

    /// Asks the shard's state machine, which may be a little newer than the view. Writes wait while `look` runs.
    pub(super) fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Machine, &RowsRef<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let seen = self.runtime.block_on(self.stop.unless(self.handle.look_at_tasks(self.shard, look)));
        let seen = seen.map_err(|why| Fault { kind: Kind::Unavailable, what: why.message })?;
        seen.map_err(|error| Fault { kind: error.kind(), what: error.to_string() })
    }
}

/// Returns the error for a request that no host of this version would send.
pub(super) fn unknown() -> Fault {
    let what = "the host does not understand the request for rows; run the same version of z4 on all hosts";
    Fault { kind: Kind::Unsupported, what: what.to_owned() }
}
