//! What a replica has noticed about the work of a queue: whether it fails, is interrupted, expires, or is skipped.
//!
//! Each replica notes this while it applies entries, so a new leader knows what the old one did. The survey reads it
//! (`reads/survey.rs`).
//!
//! | file | answers |
//! |---|---|
//! | `outcomes.rs` | Do too many tasks fail, lose their workers, or expire? |
//! | `dead_tasks.rs` | When did a task last die, and do others wait for a dead one? |
//! | `schedules.rs` | Does a schedule skip runs? |
//!
//! # Invariants
//! - It is only in memory. No row and no outcome of a command depends on it, so replicas may differ.
//! - Its size does not depend on the number of tasks or of different errors.
//! # Caveats
//! - After a restart or a move of its bucket, a queue counts as well until it has had a few more setbacks.
//!
//! Sources: ADR-0053.

mod dead_tasks;
mod errors;
mod outcomes;
mod scan;
mod schedules;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};

use serde::{Deserialize, Serialize};
use z4_types::{DurationMs, Millis, TaskId};

use crate::rows::State;
use crate::schedule::ScheduleSlotOutcome;
use crate::{AttemptOutcome, EndedAttempt};
use dead_tasks::DeadTaskWatch;
pub use dead_tasks::DeadTasks;
pub use errors::CommonError;
pub(crate) use outcomes::FailureKind;
pub use outcomes::{FailureRatio, FailureTolerance, RecentOutcomes};
use schedules::ScheduleWatch;

/// After this many successes, or twice as many, one long task no longer excuses a queue that stands still.
const RECENT_SUCCESSES: u32 = 100;
/// No task is stuck before it has run for this long.
const STUCK_AFTER_MIN: DurationMs = DurationMs::from_secs(15 * 60);
/// When a task is stuck if we have seen none of its queue succeed.
const STUCK_AFTER_UNKNOWN: DurationMs = DurationMs::from_secs(3_600);
/// A task is stuck if it has run this many times as long as the longest success.
const STUCK_FACTOR: u64 = 3;

/// See the documentation of the module. All times are wall times.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) outcomes: RecentOutcomes,
    /// The longest time from a delivery to its ack. `None`: we have seen no ack.
    longest_success: Option<DurationMs>,
    /// The same for the present run of [`RECENT_SUCCESSES`] acks, and for the one before.
    recent_longest: [DurationMs; 2],
    successes: u32,
    /// No task that could be stuck has been running since before this time. The survey moves it on, so that it seldom
    /// has to read rows.
    pub(crate) running_since: Cell<Millis>,
    /// `None` while the queue has no dead tasks.
    dead: RefCell<Option<Box<DeadTaskWatch>>>,
    /// When this replica last saw a task die.
    last_death: Cell<Millis>,
    /// `None` if the queue had no schedules when they were last read.
    schedules: RefCell<Option<Box<ScheduleWatch>>>,
    /// Whether the schedules have been read since they last changed.
    are_schedules_read: Cell<bool>,
    /// Whether the queue holds dead letters, and how many tasks had been pushed and were stored when we checked that.
    has_dead_letters: Cell<(bool, [u64; 2])>,
}

/// The ways in which the work of a queue does not get done, apart from those that its counters show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueProblems {
    /// Too many attempts fail.
    pub failing: Option<FailingAttempts>,
    /// Too many attempts are interrupted.
    pub interrupted: Option<FailureRatio>,
    /// Too many tasks expire.
    pub expiring: Option<FailureRatio>,
    /// A task that has been running for too long, and since when.
    pub stuck: Option<(TaskId, Millis)>,
    /// A schedule has skipped a run.
    pub skip: Option<SkippedRun>,
    /// The queue's `max_backlog`, if it has been reached.
    pub full_at: Option<u64>,
    /// Since when an outgoing row has been waiting, and for which queue, if that is too long.
    pub outgoing: Option<(Millis, z4_types::QueueName)>,
    /// A batch that should have been closed by now.
    pub open_batch: Option<TaskId>,
    /// What is known about the dead tasks, if there are any.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub dead: Option<DeadTasks>,
    /// Whether the tasks that wait are dead letters.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub has_dead_letters: bool,
    /// The name of a paused schedule.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub paused_schedule: Option<String>,
}

/// Attempts that fail too often.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingAttempts {
    /// How many they are.
    pub share: FailureRatio,
    /// The type that this is about, which is empty for tasks without one. `None`: the whole queue.
    pub task_type: Option<String>,
    /// Their commonest error.
    pub error: Option<CommonError>,
    /// The consumer that this is about, if it fails tasks that others complete.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub consumer: Option<String>,
}

/// A run that a schedule has skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedRun {
    /// The name of the schedule.
    pub schedule: String,
    /// When it was skipped.
    pub at: Millis,
    /// Why it was skipped.
    pub fate: ScheduleSlotOutcome,
    /// How many of its latest runs it has skipped, if it keeps doing so.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub share: Option<FailureRatio>,
}

impl Health {
    /// Notes an attempt that has a result. `started_at` is 0 if it is not known.
    #[inline]
    pub(crate) fn ended(&mut self, attempt: &EndedAttempt, started_at: Millis, now: Millis) {
        self.outcomes.ended(attempt, now);
        if attempt.outcome == AttemptOutcome::Succeeded && started_at.0 > 0 {
            self.longest_success = self.longest_success.max(Some(now.since(started_at)));
            self.successes = (self.successes + 1) % RECENT_SUCCESSES;
            if self.successes == 0 {
                self.recent_longest = [DurationMs(0), self.recent_longest[0]];
            }
            self.recent_longest[0] = self.recent_longest[0].max(now.since(started_at));
        }
    }

    /// Notes that a task has returned to its place without a result. That happens to many at each restart of a worker,
    /// so it counts only if it keeps happening to the same task.
    pub(crate) fn returned(&mut self, id: TaskId, state: &State, now: Millis) {
        let has_lost_consumer_again = state.interruptions > 1;
        let is_passed_around = state.deliveries.saturating_sub(state.failures) > 3;
        if has_lost_consumer_again || is_passed_around {
            self.outcomes.set_back(FailureKind::Interrupted, id, now);
        }
    }

    /// Returns the longest run time among the latest successes.
    pub(crate) fn longest_recent_success(&self) -> Option<DurationMs> {
        self.longest_success.and(self.recent_longest.into_iter().max())
    }

    /// Notes that a task has died.
    pub(crate) fn task_died(&self, now: Millis) {
        self.last_death.set(now);
    }

    /// Notes that a schedule was changed, or has passed one of its times.
    pub(crate) fn schedule_changed(&self) {
        self.are_schedules_read.set(false);
    }

    /// Returns after how long a running task is stuck.
    pub(crate) fn stuck_after(&self) -> DurationMs {
        longest_expected_run(self.longest_success).max(STUCK_AFTER_MIN)
    }
}

/// Returns how long a task may run before that is unusual, given the longest one that has succeeded.
#[must_use]
pub fn longest_expected_run(longest_success: Option<DurationMs>) -> DurationMs {
    longest_success.map_or(STUCK_AFTER_UNKNOWN, |longest| DurationMs(longest.0.saturating_mul(STUCK_FACTOR)))
}
