//! Reads the numbers of all queues of a bucket, for those who watch every queue (ADR-0033).
//!
//! This is called every few seconds for each of many thousand queues. For most of them it reads only memory, because
//! the first waiting task and the counts by due time are remembered (`rows/head.rs`, `counts/due_counts.rs`).

use z4_types::limits::LATE_AFTER;
use z4_types::{BucketId, DurationMs, Millis, QueueName, ShardTime, TaskId, TaskState};

use super::explain_queue::GROUPS_COUNTED_MAX;
use super::leases::oldest_leased;
use crate::counts::stats::{DueCounts, QueueStats};
use crate::health::{FailureKind, FailureTolerance, QueueProblems};
use crate::lifecycle::index::state_row;
use crate::machine::TaskMachine;
use crate::queue::Queue;
use crate::rows::State;
use crate::workflow::batch::home::oldest_unclosed;
use crate::workflow::outgoing::oldest;
use crate::{ReplicaFault, RowReader};

/// For how long a task must be due before we miss a consumer. One that takes queues by a pattern needs a few seconds to
/// find a new queue.
pub const UNATTENDED_AFTER: DurationMs = DurationMs::from_secs(10);
/// A batch that is open for longer than this has probably lost its creator.
const BATCH_OPEN_MAX: DurationMs = DurationMs::from_secs(3_600);

/// The numbers of one queue at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSample {
    /// The number of the queue. It is the same on all replicas, and another queue may get it when this one is deleted.
    pub number: u32,
    /// The name of the queue.
    pub name: QueueName,
    /// The counters.
    pub stats: QueueStats,
    /// How many tasks are due now and soon.
    pub due: DueCounts,
    /// Whether a person or the circuit breaker has paused the queue. It stays paused while the breaker tries a
    /// delivery.
    pub is_paused: bool,
    /// Whether it was the circuit breaker.
    pub is_paused_by_breaker: bool,
    /// Whether tasks are due, but a consumer would get none of them because of a pause or a limit.
    pub is_held: bool,
    /// Whether the late tasks are all in groups at their limits, while other groups may be served.
    pub are_late_groups_held: bool,
    /// The queue's latency target, if it has one.
    pub latency_target: Option<DurationMs>,
    /// The longest time from a delivery to its ack, among the latest that this replica has seen.
    pub longest_success: Option<DurationMs>,
    /// How many failures are normal for the queue.
    pub tolerance: FailureTolerance,
    /// What else keeps its work from getting done. `None`: nothing.
    pub troubles: Option<Box<QueueProblems>>,
}

impl QueueSample {
    /// Returns for how long the oldest task has been due. That is zero in a paused queue.
    #[must_use]
    pub fn lateness(&self, now: Millis) -> DurationMs {
        self.due.oldest_due.filter(|_| !self.is_paused).map(|oldest| now.since(oldest)).unwrap_or_default()
    }

    /// Returns whether a task has been due for longer than the latency target.
    #[must_use]
    pub fn is_late(&self, now: Millis) -> bool {
        self.lateness(now) > self.latency_target.unwrap_or(LATE_AFTER)
    }
}

impl TaskMachine {
    /// Calls `visit` with the numbers of each queue in a bucket at `now`, in the order of their numbers. A closed
    /// bucket has no queues.
    ///
    /// # Errors
    /// If storage fails.
    pub fn survey(
        &self,
        store: &dyn RowReader,
        bucket: BucketId,
        now: Millis,
        visit: &mut dyn FnMut(QueueSample),
    ) -> Result<(), ReplicaFault> {
        let Some(bucket) = self.bucket(bucket) else { return Ok(()) };
        let now = now.max(bucket.time().wall);
        for (number, queue) in bucket.queues.iter() {
            let due = bucket.due_of(store, number, now)?;
            let paused = queue.config.as_ref().and_then(|config| config.paused.as_ref());
            let mut sample = QueueSample {
                number,
                name: queue.name.clone(),
                stats: queue.stats,
                due,
                is_paused: paused.is_some(),
                is_paused_by_breaker: paused.is_some_and(|paused| paused.until.is_some()),
                is_held: due.oldest_due.is_some()
                    && bucket.next_due(store, &queue.name)?.is_none_or(|at| at > now),
                are_late_groups_held: false,
                latency_target: queue.effective.latency_target,
                longest_success: queue.health.longest_recent_success(),
                tolerance: FailureTolerance(queue.effective.tolerated_failure_percent),
                troubles: None,
            };
            if let Some(groups) = queue.groups.as_deref().filter(|_| sample.is_late(now) && !sample.is_held) {
                let late_before = Millis(now.0.saturating_sub(sample.latency_target.unwrap_or(LATE_AFTER).0));
                let time = bucket.meta.time_at(ShardTime { wall: now, elapsed: self.time().elapsed_at(now) });
                sample.are_late_groups_held =
                    groups.are_late_groups_held(late_before, time, GROUPS_COUNTED_MAX)
                        && bucket.earliest_ungrouped(store, number)?.is_none_or(|due| due >= late_before);
            }
            sample.troubles = troubles(store, queue, &sample, now);
            visit(sample);
        }
        Ok(())
    }
}

/// Returns whether a task that has been delivered before is still to be done. If its row is damaged, we assume so.
pub fn is_open(store: &dyn RowReader, id: TaskId) -> bool {
    let read = || {
        let Some(value) = state_row(store, id)? else { return Ok(false) };
        let (state, _) = State::read(id, &value)?;
        Ok::<_, ReplicaFault>(matches!(state.phase(), TaskState::Waiting | TaskState::Leased))
    };
    read().unwrap_or(true)
}

/// Ignores damaged rows, because one of them should not hide all queues of its shard.
fn troubles(
    store: &dyn RowReader,
    queue: &Queue,
    sample: &QueueSample,
    now: Millis,
) -> Option<Box<QueueProblems>> {
    let (number, health, tolerance) = (sample.number, &queue.health, sample.tolerance);
    let outcomes = &health.outcomes;
    let is_open = |id| is_open(store, id);
    let schedules = health.schedule_problems(store, number, now).unwrap_or_default();

    let is_unattended =
        sample.lateness(now) >= UNATTENDED_AFTER && queue.stats.leased == 0 && !sample.is_held;

    let oldest_outgoing = (queue.stats.outgoing > 0).then(|| oldest(store, number).ok()?).flatten();
    let open_batch = (queue.stats.batches > 0).then(|| oldest_unclosed(store, number).ok()?).flatten();

    let troubles = QueueProblems {
        failing: outcomes.failing(tolerance, now, &is_open),
        interrupted: outcomes.too_many(FailureKind::Interrupted, FailureTolerance::default(), now, &is_open),
        expiring: outcomes.too_many(FailureKind::Expired, tolerance, now, &is_open),
        stuck: stuck(store, number, queue, now).unwrap_or_default(),
        skip: schedules.skip,
        paused_schedule: schedules.paused,
        dead: health.dead_tasks(store, number, &queue.stats).unwrap_or_default(),
        has_dead_letters: is_unattended
            && health.has_dead_letters(store, number, &queue.stats).unwrap_or_default(),
        outgoing: oldest_outgoing.filter(|(since, _)| now.since(*since) > LATE_AFTER),
        open_batch: open_batch.filter(|id| now.since(id.created_at()) > BATCH_OPEN_MAX),
        full_at: queue.effective.max_backlog.filter(|limit| queue.stats.backlog() >= *limit),
    };
    (troubles != QueueProblems::default()).then(|| Box::new(troubles))
}

/// Returns the task that has been running longest and its start, if that is too long ago. A task with a time limit is
/// never stuck: somebody has said how long it may take, and z4 will end it.
fn stuck(
    store: &dyn RowReader,
    number: u32,
    queue: &Queue,
    now: Millis,
) -> Result<Option<(TaskId, Millis)>, ReplicaFault> {
    let health = &queue.health;
    let is_too_old = |start: Millis| now.since(start) > health.stuck_after();
    let clock_was_set_back = now < health.running_since.get();
    if !is_too_old(health.running_since.get()) && !clock_was_set_back {
        return Ok(None);
    }

    let mut longest: Option<(TaskId, Millis)> = None;
    oldest_leased(store, number, queue.stats.leased, |id, state, _| {
        let start = state.history.started_at;
        let can_be_stuck = start.0 > 0 && !state.has_deadline();
        if can_be_stuck && longest.is_none_or(|(_, earliest)| start < earliest) {
            longest = Some((id, start));
        }
    })?;
    health.running_since.set(longest.map_or(now, |(_, start)| start));
    Ok(longest.filter(|(_, start)| is_too_old(*start)))
}
