//! The survey: every few seconds, each host reads the numbers of all queues in its replicas.
//!
//! # The problem
//! "Is everything all right?" is a question about all queues. The one that is stuck may have a single task, so it is
//! not enough to look at the largest ones. But reading ten thousand queues for each page and each scrape would take too
//! long. And "what happened in the last hour?" cannot be answered from the rows at all, because they hold only the
//! present.
//!
//! # Our solution
//! ```text
//!                     ┌──▶ history (on every replica) ──▶ GetHistory
//!  replica ──▶ round ─┤
//!                     └──▶ survey (on the leader) ──────▶ GetOverview, /metrics
//! ```
//! A *round* reads all task replicas of the host, in slices of a millisecond on the driver's thread (`rounds.rs`). It
//! writes nothing and wakes no shard. Another thread adds the numbers to the shard's *history* (`history.rs`). For a
//! shard that the host leads, it also sorts and sums them into a [`ShardSurvey`] (`queue_metrics.rs`). Calls only copy
//! from these.
//!
//! What needs attention is decided in `attention.rs`. The statistics of types need no rounds (`types.rs`).
//!
//! How often that happens depends on what a round costs (`pace.rs`). With a few queues, each call gets new numbers.
//!
//! # Invariants
//! - A call gets only surveys from the present term of the leader, made after it had applied all earlier entries.
//! - Each survey names the buckets that it has read, so that whoever adds up shards can count each queue once.
//! # Caveats
//! - A host that was cut off answers until it notices that it is no longer the leader.
//!
//! Sources: ADR-0033.

mod attention;
mod backlog;
mod history;
mod history_exchange;
mod inherited;
mod overview;
mod pace;
mod queue_metrics;
mod ring;
mod rounds;
mod table;
mod types;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};
use z4_host::{HostHandle, JobSpec};
use z4_types::{BucketId, BucketSet, ErrorKind, Failure, ShardId};

use crate::call::CallContext;
use crate::cluster::ClusterApi;
use crate::service::Service;
pub use attention::{AttentionCounts, AttentionReason};
pub use history_exchange::ActivityHistory;
pub use overview::{QueueOverview, QueueSelection};
pub use queue_metrics::{QueueMetrics, ShardSurvey, SurveyedQueue};
pub use ring::{HistorySpan, HistoryStep};
pub(crate) use table::Surveys;
pub use types::{StatsCoverage, TaskTypeHistory, TaskTypeList, TaskTypeOrder, TaskTypeSummary};

/// How long a call waits for a shard that has no leader. People look when something is wrong, and should not have to
/// wait for that.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// How long a call waits for the leader of a shard. Its first survey may have to read from the disk.
const ANSWER_WAIT: Duration = Duration::from_secs(3);

pub(crate) fn start(service: &Service) {
    overview::PART.offer(service);
    history_exchange::offer(service);
    types::offer(service);

    let handle = service.handle();
    handle.spawn_job(JobSpec::new("survey"), service, async |service, monitor| {
        rounds::run(&service, &monitor).await
    });
    handle.spawn_job(JobSpec::new("survey-history"), service, async |service, _| {
        history_exchange::fetch(&service).await
    });
}

impl ClusterApi<'_> {
    /// Returns the last surveys of the task shards that this host leads. They have all queues, also those that the
    /// caller may not read. A shard is left out if its new leader is not ready within a moment.
    pub async fn surveys(self) -> Result<Vec<Arc<ShardSurvey>>, Failure> {
        let (handle, surveys) = (self.inspect()?, &self.0.service().0.surveys);
        let until = self.0.deadline.within(ANSWER_WAIT);
        let led = holders(handle, &BucketSet::ALL).into_iter().filter(|(shard, _)| handle.leads(*shard));
        let all = led.map(|(shard, buckets)| {
            timeout_at(until, surveys.of(handle, shard, Some(buckets), pace::SurveyPace::age_max))
        });
        Ok(join_all(all.collect::<Vec<_>>()).await.into_iter().flatten().flatten().collect())
    }
}

impl CallContext<'_> {
    /// Returns until when this call waits for the leader of `shard`, before it does without it.
    fn timeout(self, shard: ShardId) -> Instant {
        let wait = if self.handle().leader(shard).is_some() { ANSWER_WAIT } else { ELECTION_WAIT };
        self.deadline.part(2).within(wait)
    }
}

/// Returns whether a failure means that no replica has answered in time.
fn is_unanswered(failure: &Failure) -> bool {
    matches!(failure.kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown)
}

/// Returns the shards that hold these buckets, each with its part of them.
fn holders(handle: &HostHandle, buckets: &BucketSet) -> BTreeMap<ShardId, BucketSet> {
    let (registry, mut held) = (handle.registry(), BTreeMap::<ShardId, Vec<BucketId>>::new());
    for bucket in buckets.iter() {
        if let Some(shard) = registry.buckets.holder(bucket) {
            held.entry(shard).or_default().push(bucket);
        }
    }
    held.into_iter().map(|(shard, buckets)| (shard, buckets.into_iter().collect())).collect()
}
