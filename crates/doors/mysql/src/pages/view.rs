//! The view of a shard on this host, with everything that reading a page needs to know about it.

use std::sync::Arc;

use z4_host::{Error, HostHandle, ReadFreshness, ReadView, applied};
use z4_task_shard::{ShardRowsRef, TaskShard, ViewRows};
use z4_tasks::{ReplicaFault, RowReader, TaskMachine};

use z4_types::{BucketId, BucketSet, ErrorKind, Index, QueueName, ShardId};

use crate::pb::{OpenRequest, Opened};
use crate::stop::StopSignal;

pub(crate) struct ShardView {
    pub(super) shard: ShardId,
    pub(super) freshness: ReadFreshness,
    pub(super) view: ReadView,
    /// The buckets that the shard serves in this view.
    buckets: BucketSet,
    /// Says that nobody waits for pages any more.
    pub(crate) stop: Arc<StopSignal>,
    handle: HostHandle,
    runtime: tokio::runtime::Handle,
}

impl ShardView {
    pub(crate) async fn take(
        handle: &HostHandle,
        claim: z4_host::PoolClaim,
        shard: ShardId,
        request: OpenRequest,
        stop: Arc<StopSignal>,
    ) -> Result<Self, Error> {
        let (handle, registry) = (handle.clone(), handle.registry());
        let bucket = request.bucket.and_then(|number| BucketId::new(number.try_into().ok()?));
        let (freshness, view) =
            handle.router().local.view(claim, shard, request.stale.then_some(Index(0))).await?;
        let mut buckets = BucketSet::NONE;
        if let Some(bucket) = bucket {
            let moves = z4_tasks::move_state(&ViewRows(&view));
            let moves = moves.map_err(|fault| Error::Storage(fault.kind, fault.what))?;
            let arrived =
                registry.buckets.of(shard).filter(|each| registry.buckets.since(*each) <= moves.epoch());
            buckets = arrived.collect::<BucketSet>().without(&moves.closed);
            if !buckets.contains(bucket) {
                let error = if request.stale { Error::NoReplica(shard) } else { Error::BucketMoved(bucket) };
                return Err(error);
            }
        }
        Ok(Self { shard, freshness, view, buckets, stop, handle, runtime: tokio::runtime::Handle::current() })
    }

    pub(crate) fn describe(&self) -> Opened {
        let (host, ReadFreshness { applied, time, .. }) =
            (self.handle.identity().host.0.clone(), self.freshness);
        let (shard, buckets) = (self.shard.0, self.buckets.as_bytes().to_vec());
        Opened { host, shard, buckets, applied: applied.0, time_ms: time.0, ..Opened::default() }
    }

    pub(super) fn rows(&self) -> ViewRows<'_> {
        ViewRows(&self.view)
    }

    /// Asks the shard's state machine about a queue. It may be a little newer than the view. Writes wait while `look`
    /// runs. If the queue has left the shard since, its bucket is opened from the view instead.
    pub(super) fn look<T: Send + 'static>(
        &self,
        queue: &QueueName,
        look: impl FnOnce(&TaskMachine, &dyn RowReader) -> Result<T, ReplicaFault> + Clone + Send + 'static,
    ) -> Result<T, ReplicaFault> {
        let (bucket, live) = (BucketId::of(queue), look.clone());
        let shard = self.shard;
        let asked = self.handle.router().local.look_at(shard, move |driver| {
            let (_, shown) = applied(driver, shard, Index(0))?;
            let machine = shown.machine.native::<TaskShard>().ok_or(Error::NoSuchShard(shard))?.machine();
            let seen = machine.serves(bucket).then(|| live(machine, &ShardRowsRef(shown.store))).transpose();
            seen.map_err(|fault| Error::Storage(fault.kind, fault.what))
        });
        let seen = self.runtime.block_on(self.stop.unless(asked));
        match seen.map_err(|why| ReplicaFault { kind: ErrorKind::Unavailable, what: why.message })?.flatten()
        {
            Ok(Some(seen)) => Ok(seen),
            Ok(None) | Err(Error::NoReplica(_)) => {
                look(&TaskMachine::open_some(&self.rows(), &bucket.into())?, &self.rows())
            }
            Err(error) => Err(ReplicaFault { kind: error.kind(), what: error.to_string() }),
        }
    }
}

/// Returns the error for a request that no host of this version would send.
pub(super) fn unknown() -> ReplicaFault {
    let what = "the host does not understand the request for rows; run the same version of z4 on all hosts";
    ReplicaFault { kind: ErrorKind::Unsupported, what: what.to_owned() }
}
