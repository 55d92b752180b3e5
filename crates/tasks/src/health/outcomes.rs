//! How the latest attempts of a queue or a type have ended, and whether too many of them were setbacks.
//!
//! The simplest rule is a share of the last minute. But a queue with a task an hour has nothing in most minutes. And
//! when everything fails, the back-off soon makes any queue look like that. So there are three ways to have too many:
//!
//! | setbacks | for |
//! |---|---|
//! | at least 10 in the last minute, and a quarter of all outcomes | busy queues |
//! | more than half of the last 20 outcomes, unless these were all in the last minute | slow queues |
//! | at least 3 since the last success, if the first was 15 seconds ago or more | queues in which nothing works |
//!
//! The last two could stay true for ever in a queue that is no longer used. So they hold only while the task of the
//! last setback is still to be done, or while the next setback can be expected. For expired tasks they hold for an
//! hour.
//!
//! We count tasks, not attempts: one bad task that is retried twenty times is one setback. The shares above are the
//! defaults, and follow the queue's [`FailureTolerance`].

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use z4_types::{DurationMs, Millis, TaskId};

use super::FailingAttempts;
use super::errors::{CommonError, CommonErrors};
use crate::{AttemptOutcome, EndedAttempt};

/// The last minute is the present step and those before it.
const STEPS: usize = 4;
const STEP_MS: u64 = 15_000;
const MINUTE: DurationMs = DurationMs(STEPS as u64 * STEP_MS);

// The numbers of the table above.
const IN_MINUTE_MIN: u64 = 10;
const TOLERATED_PERCENT_DEFAULT: u32 = 25;
const LATEST: u64 = 20;
const IN_A_ROW_MIN: u64 = 3;
/// The default back-off has had its first retries by then, so a hiccup is over.
const IN_A_ROW_FOR: DurationMs = DurationMs::from_secs(15);
const EXPIRY_SHOWN_FOR: DurationMs = DurationMs::from_secs(3_600);
/// A run of setbacks is over after this many times its longest gap, because back-offs grow. It is never later than
/// [`RUN_SHOWN_MAX`].
const GAP_FACTOR: u64 = 3;
const RUN_SHOWN_MAX: DurationMs = DurationMs::from_secs(3_600);
/// A run of setbacks counts if chance would cause it at most once in this many times, at the tolerated rate.
const RUN_ODDS: f64 = 64.0;

/// The percentage of outcomes that may be setbacks. `None`: the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailureTolerance(pub Option<u32>);

/// An outcome that is not a success.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// An attempt has failed.
    Failed,
    /// An attempt has ended without a result.
    Interrupted,
    /// A task has expired.
    Expired,
}

/// How many of the latest outcomes were setbacks of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureRatio {
    /// The setbacks.
    pub count: u64,
    /// All outcomes, including these.
    pub of: u64,
}

impl FailureRatio {
    /// Returns whether no task can have been counted twice.
    #[must_use]
    pub fn is_of_distinct_tasks(self) -> bool {
        self.count <= LATEST
    }
}

/// See the documentation of the module.
#[derive(Debug, Default)]
pub struct RecentOutcomes {
    /// How many outcomes there have been. This is also the sequence number of the latest one.
    count: u64,
    /// The number of the last success.
    last_success: u64,
    minute: Minute,
    /// By [`FailureKind`]. Most queues have none, and a success does not have to touch them.
    setbacks: [Option<Box<FailureCounter>>; 3],
}

/// The setbacks of one kind.
#[derive(Debug)]
struct FailureCounter {
    minute: Minute,
    /// The number of the last one among all outcomes, its time and its task.
    number: u64,
    at: Millis,
    task: TaskId,
    /// Their share in the minute up to the last one.
    in_its_minute: FailureRatio,
    /// Bit `n` is set if the outcome `number - n` was one of them.
    bits: u64,
    /// How many there were without a success in between, up to the last one, and when these began.
    in_a_row: u64,
    in_a_row_since: Millis,
    /// The longest time between two setbacks of that run.
    longest_gap: DurationMs,
    /// Whether the last one is retried by another task, whose id and due time we do not know.
    has_pushed_retry: bool,
    /// The jobs of the latest setbacks, so that each counts once. Invariant: at most [`LATEST`].
    jobs: VecDeque<u128>,
    errors: CommonErrors,
}

/// Counts events of the last minute.
#[derive(Debug, Default)]
struct Minute {
    step: u64,
    /// The events in `step`, and in the steps before it.
    counts: [u32; STEPS],
}

impl RecentOutcomes {
    /// Counts a success or a failure. Ignores interrupted attempts.
    #[inline]
    pub fn ended(&mut self, attempt: &EndedAttempt, now: Millis) {
        if attempt.outcome == AttemptOutcome::Succeeded {
            self.succeeded(now);
        } else if let Some((cause, error)) = attempt.failure.as_deref() {
            let failures = self.add(FailureKind::Failed, attempt.id, attempt.job, now);
            failures.errors.count(attempt.id, *cause, error, now);
            failures.has_pushed_retry = attempt.has_pushed_retry;
        }
    }

    #[inline]
    pub(super) fn succeeded(&mut self, now: Millis) {
        self.count += 1;
        self.last_success = self.count;
        self.minute.add(now);
    }

    #[cfg(test)]
    pub(super) fn failed(&mut self, task: TaskId, cause: crate::FailureCause, error: &str, now: Millis) {
        self.add(FailureKind::Failed, task, task.0, now).errors.count(task, cause, error, now);
    }

    /// Notes a setback that has no error.
    pub(crate) fn set_back(&mut self, kind: FailureKind, task: TaskId, now: Millis) {
        self.add(kind, task, task.0, now);
    }

    /// Forgets the examples of errors, which may quote an erased task. The counts of failures stay.
    pub fn forget_errors(&mut self) {
        if let Some(failures) = &mut self.setbacks[FailureKind::Failed as usize] {
            failures.errors = CommonErrors::default();
        }
    }

    /// Returns the commonest of the latest errors.
    #[must_use]
    pub fn commonest_error(&self) -> Option<&CommonError> {
        self.setbacks[FailureKind::Failed as usize].as_ref()?.errors.commonest()
    }

    /// Returns the failures if they are too many. `is_open` tells whether a task is still to be done.
    pub fn failing(
        &self,
        tolerance: FailureTolerance,
        now: Millis,
        is_open: &dyn Fn(TaskId) -> bool,
    ) -> Option<FailingAttempts> {
        let share = self.too_many(FailureKind::Failed, tolerance, now, is_open)?;
        Some(FailingAttempts {
            share,
            task_type: None,
            error: self.commonest_error().cloned(),
            consumer: None,
        })
    }

    /// Returns the share of the setbacks of one kind if they are too many.
    pub(crate) fn too_many(
        &self,
        kind: FailureKind,
        tolerance: FailureTolerance,
        now: Millis,
        is_open: &dyn Fn(TaskId) -> bool,
    ) -> Option<FailureRatio> {
        let setbacks = self.setbacks[kind as usize].as_ref()?;
        let percent = u64::from(tolerance.0.unwrap_or(TOLERATED_PERCENT_DEFAULT));
        if percent >= 100 {
            return None;
        }

        // The share counts from the minute before the last setback. In the present minute it would rise again whenever
        // old successes drop out, and an alarm that has ended would return.
        let FailureRatio { count, of } = setbacks.in_its_minute;
        let recent = FailureRatio { count, of: of + (self.count - setbacks.number) };
        if setbacks.minute.sum(now) >= IN_MINUTE_MIN && recent.count * 100 >= recent.of * percent {
            return Some(recent);
        }

        let nothing_works = setbacks.number > self.last_success
            && setbacks.in_a_row >= unlikely_run(percent)
            && now.since(setbacks.in_a_row_since) >= IN_A_ROW_FOR;
        let of_latest = u64::from(setbacks.latest_bits(self.count).count_ones());
        // Twenty outcomes are a small sample, so their share must be well above the tolerated one.
        let latest_percent = (2 * percent).min(u64::midpoint(percent, 100));
        let are_many_of_latest = of_latest >= IN_A_ROW_MIN && of_latest * 100 > LATEST * latest_percent;
        let share = if nothing_works {
            FailureRatio { count: setbacks.in_a_row, of: self.count - self.last_success }
        } else if self.minute.sum(now) < LATEST && are_many_of_latest {
            FailureRatio { count: of_latest, of: self.count.min(LATEST) }
        } else {
            return None;
        };

        let age = now.since(setbacks.at);
        let still_matters = match kind {
            FailureKind::Expired => age < EXPIRY_SHOWN_FOR,
            FailureKind::Failed | FailureKind::Interrupted => {
                let next_expected = DurationMs(setbacks.longest_gap.0.saturating_mul(GAP_FACTOR));
                let awaits_retry = setbacks.has_pushed_retry && nothing_works && age < RUN_SHOWN_MAX;
                age < next_expected.clamp(MINUTE, RUN_SHOWN_MAX) || awaits_retry || is_open(setbacks.task)
            }
        };
        still_matters.then_some(share)
    }

    fn add(&mut self, kind: FailureKind, task: TaskId, job: u128, now: Millis) -> &mut FailureCounter {
        let setbacks =
            self.setbacks[kind as usize].get_or_insert_with(|| Box::new(FailureCounter::new(task, now)));
        let gap = now.since(std::mem::replace(&mut setbacks.at, now));
        setbacks.longest_gap = setbacks.longest_gap.max(gap);
        setbacks.task = task;
        if setbacks.jobs.contains(&job) {
            return setbacks;
        }

        if setbacks.jobs.len() as u64 == LATEST {
            setbacks.jobs.pop_front();
        }
        setbacks.jobs.push_back(job);
        self.count += 1;
        self.minute.add(now);
        if setbacks.number < self.last_success {
            setbacks.in_a_row = 0;
            setbacks.in_a_row_since = now;
            setbacks.longest_gap = gap;
        }
        setbacks.in_a_row += 1;
        setbacks.minute.add(now);
        setbacks.in_its_minute = FailureRatio { count: setbacks.minute.sum(now), of: self.minute.sum(now) };
        setbacks.bits = setbacks.latest_bits(self.count) | 1;
        setbacks.number = self.count;
        setbacks
    }
}

/// Returns how many setbacks in a row are unlikely if `percent` of all outcomes are setbacks. `percent` is below 100.
fn unlikely_run(percent: u64) -> u64 {
    let chances = std::iter::successors(Some(1.0), |chance| Some(chance * percent as f64 / 100.0));
    (chances.take_while(|chance| chance * RUN_ODDS > 1.0).count() as u64).max(IN_A_ROW_MIN)
}

impl FailureCounter {
    fn new(task: TaskId, now: Millis) -> Self {
        Self {
            minute: Minute::default(),
            number: 0,
            at: now,
            task,
            in_its_minute: FailureRatio { count: 0, of: 0 },
            bits: 0,
            in_a_row: 0,
            in_a_row_since: now,
            longest_gap: DurationMs(0),
            has_pushed_retry: false,
            jobs: VecDeque::new(),
            errors: CommonErrors::default(),
        }
    }

    /// Returns the bits of the [`LATEST`] outcomes, when there have been `outcomes` in all.
    fn latest_bits(&self, outcomes: u64) -> u64 {
        (self.bits << (outcomes - self.number).min(LATEST)) & ((1 << LATEST) - 1)
    }
}

impl Minute {
    #[inline]
    fn add(&mut self, now: Millis) {
        let step = now.0 / STEP_MS;
        if step != self.step {
            let passed = self.steps_passed(now);
            self.counts.rotate_right(passed);
            self.counts[..passed].fill(0);
            self.step = step;
        }
        self.counts[0] = self.counts[0].saturating_add(1);
    }

    fn sum(&self, now: Millis) -> u64 {
        self.counts[..STEPS - self.steps_passed(now)].iter().copied().map(u64::from).sum()
    }

    /// A clock that is set back makes the counts old too.
    fn steps_passed(&self, now: Millis) -> usize {
        (now.0 / STEP_MS).abs_diff(self.step).min(STEPS as u64) as usize
    }
}
