//! Runs three jobs for each bucket of a shard that needs them. One sends its outgoing rows, one watches its batches,
//! and one starts the webhooks and requeues of its queues.
//!
//! A job sleeps when it has nothing to do, also after its bucket has left. The shard wakes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use z4_host::{LeaderContext, PoolClaim, ReadFreshness, ReadView, reply};
use z4_task_shard::{ViewRows, WriteRequest};
use z4_types::{BucketId, Failure, Millis, ReplicaFault, ShardId};

use crate::session::Session;

/// How many buckets of a shard send outgoing rows at a time, and how many look at batches. This bounds their memory.
const TURNS: usize = 16;
/// How long a job waits after a failure.
pub(super) const RETRY: Duration = Duration::from_millis(200);

/// What a job for one bucket works with.
pub(super) struct Job {
    pub(super) session: Session,
    pub(super) bucket: BucketId,
    pub(super) turns: Arc<Semaphore>,
    pub(super) shard: ShardId,
    woken: watch::Receiver<()>,
}

pub(super) async fn run(session: Session, leadership: LeaderContext) {
    let shard = leadership.shard;
    let [sending, watching, requeueing] = [(); 3].map(|()| Arc::new(Semaphore::new(TURNS)));
    let mut jobs = JoinSet::new();
    let mut wakers = BTreeMap::new();

    let mut is_first = true;
    loop {
        let (reply, answer) = reply();
        session.service().handle().router().local.write(shard, WriteRequest::AwaitJobs { is_first, reply });
        let Ok(Ok(buckets)) = answer.await else {
            is_first = true;
            sleep(RETRY).await;
            continue;
        };
        is_first = false;

        for bucket in buckets.iter() {
            let waker = wakers.entry(bucket).or_insert_with(|| {
                let (waker, woken) = watch::channel(());
                let job =
                    |turns| Job { session: session.clone(), bucket, turns, shard, woken: woken.clone() };
                jobs.spawn(super::outgoing::send(job(Arc::clone(&sending))));
                jobs.spawn(super::batches::watch(job(Arc::clone(&watching))));
                jobs.spawn(super::queues::supervise(job(Arc::clone(&requeueing))));
                waker
            });
            waker.send_replace(());
        }
    }
}

impl Job {
    /// Waits until the bucket has news since the last wait, but not longer than `limit`. Returns whether it has.
    pub(super) async fn wait(&mut self, limit: Option<Duration>) -> bool {
        timeout(limit.unwrap_or(Duration::MAX), self.woken.changed()).await.is_ok()
    }

    /// Reads rows of the bucket, after a majority has confirmed that we lead. Finds nothing if the bucket has left.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&ViewRows<'_>, Millis) -> Result<Vec<T>, ReplicaFault> + Send + Sync + 'static,
    ) -> Result<Vec<T>, Failure> {
        // The registry is not asked: it learns of a bucket's arrival only after the shard has woken us.
        let bucket = self.bucket;
        let checked = move |freshness: ReadFreshness, view: &ReadView| {
            let has_left = z4_tasks::move_state(&ViewRows(view))?.closed.contains(bucket);
            Ok(if has_left { Vec::new() } else { read(&ViewRows(view), freshness.now)? })
        };
        let call = self.session.call();
        call.read(call.handle().router().local.read_view(PoolClaim::NO_USER, self.shard, None, checked)).await
    }
}
