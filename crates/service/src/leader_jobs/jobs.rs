//! Runs three jobs for each bucket of a shard that needs them. One sends its outgoing rows, one watches its batches,
//! and one starts the webhooks and requeues of its queues.
//!
//! A job sleeps when it has nothing to do, also after its bucket has left. The shard wakes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use z4_host::{Error, JobMonitor, JobSpec, LeaderContext, PoolClaim, ReadFreshness, ReadView, reply};
use z4_task_shard::{ViewRows, WriteRequest};
use z4_types::{BucketId, Failure, Millis, ReplicaFault, ShardId};

use crate::session::Session;

/// How many buckets of a shard send outgoing rows at a time, and how many look at batches. This bounds their memory.
const TURNS: usize = 16;
/// How often a job checks whether a held cluster was released.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a job for one bucket works with.
#[derive(Clone)]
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
        let buckets = match leadership.monitor.wait_for_work(answer).await.unwrap_or(Err(Error::Stopping)) {
            Ok(buckets) => buckets,
            // Returning the error would also restart the jobs of all buckets.
            Err(error) => {
                is_first = true;
                leadership.monitor.failed(&error).await;
                continue;
            }
        };
        is_first = false;
        leadership.monitor.succeeded();

        for bucket in buckets.iter() {
            let waker = wakers.entry(bucket).or_insert_with(|| {
                let (waker, woken) = watch::channel(());
                let job =
                    |turns| Job { session: session.clone(), bucket, turns, shard, woken: woken.clone() };
                jobs.spawn(job(Arc::clone(&sending)).supervised("hand-over", super::outgoing::send));
                jobs.spawn(job(Arc::clone(&watching)).supervised("batches", super::batches::watch));
                jobs.spawn(job(Arc::clone(&requeueing)).supervised("queue-jobs", super::queues::run));
                waker
            });
            waker.send_replace(());
        }
    }
}

/// Waits while the cluster is held. An operator has asked for that, so it is not a failure of the job.
pub(super) async fn wait_until_released(session: &Session, monitor: &JobMonitor) {
    while session.call().may_hand_over().is_err() {
        monitor.succeeded();
        sleep(HOLD_POLL_INTERVAL).await;
    }
}

impl Job {
    fn supervised<Run: Future<Output = ()> + Send + 'static>(
        self,
        name: &'static str,
        run: fn(Self, JobMonitor) -> Run,
    ) -> BoxFuture<'static, ()> {
        let supervisor = self.session.service().handle().supervisor().clone();
        let spec = JobSpec::new(name).shard(self.shard).bucket(self.bucket);
        supervisor.run(spec, move |monitor| run(self.clone(), monitor))
    }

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
