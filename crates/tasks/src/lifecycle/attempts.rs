//! The attempts of a task: when each began, how long it took, who ran it, and why it failed.
//!
//! Most tasks succeed at once, and a row for that would make every ack slower. So the state row describes the latest
//! attempt, and only those that fail, are interrupted or have a log get a row of their own. A task can fail thousands
//! of times, so there are five places for these rows:
//! ```text
//!  place    0    1    2    3    4
//!  attempt  1    6    7    4    5        after seven attempts
//! ```
//! # Invariants
//! - A lease that began in cluster version 1 has no start, and its end changes nothing here.
//! # Caveats
//! - An export has only the last error of a task. A backup of the whole cluster has its attempts.
//!
//! Sources: ADR-0052.

use z4_types::limits::{ATTEMPT_LOG_BYTES_MAX, STACK_TRACE_BYTES_MAX};
use z4_types::{ClusterVersion, Millis, TaskId, TaskState, cut};

use crate::bucket::Bucket;
use crate::codec::RawReport;
use crate::lifecycle::attempt_info::{AttemptInfo, AttemptOutcome, EndedAttempt, LatestAttempt};
use crate::lifecycle::index::state_row;
use crate::rows::{AttemptHistory, LastFailure, State, key};
use crate::{FailureCause, ReplicaFault, RowReader, RowStore, TaskMachine};

/// How many attempts of a task have a row: the first, and the latest ones.
const PLACES: u32 = 5;

/// Returns the attempts of a task that are kept, the oldest first.
///
/// # Errors
/// If storage fails.
pub fn attempts(store: &dyn RowReader, id: TaskId) -> Result<Vec<AttemptInfo>, ReplicaFault> {
    let Some(value) = state_row(store, id)? else { return Ok(Vec::new()) };
    let (state, texts) = State::read(id, &value)?;

    let mut attempts = Vec::new();
    for place in 0..state.history.places_used() {
        attempts.extend(read_attempt(store, id, place)?);
    }
    attempts.sort_by_key(|attempt| attempt.number);

    if state.history.is_unrecorded {
        let outcome = match state.phase() {
            TaskState::Leased => AttemptOutcome::Running,
            TaskState::Done => AttemptOutcome::Succeeded,
            _ => AttemptOutcome::Interrupted,
        };
        attempts.push(AttemptInfo::latest(&state, texts.consumer.to_owned(), outcome));
    }
    Ok(attempts)
}

/// Returns the attempt in a place. After a salvage, it may be missing.
fn read_attempt(store: &dyn RowReader, id: TaskId, place: u8) -> Result<Option<AttemptInfo>, ReplicaFault> {
    Ok(store.get(&key::attempt(id, place))?.map(|value| AttemptInfo::read(&value)).transpose()?)
}

impl AttemptInfo {
    fn latest(state: &State, consumer: String, outcome: AttemptOutcome) -> Self {
        Self {
            number: state.deliveries,
            started_at: state.history.started_at,
            run_micros: (outcome != AttemptOutcome::Running).then_some(state.history.run_micros),
            consumer,
            outcome,
            error: String::new(),
            stack_trace: String::new(),
            log: String::new(),
        }
    }
}

impl LatestAttempt {
    pub(crate) fn of(state: &State) -> Self {
        let AttemptHistory { started_at, run_micros, is_unrecorded, recorded, failure, .. } = state.history;
        let is_known = is_unrecorded || recorded > 0;
        Self {
            started_at: is_known.then_some(started_at),
            run_micros: (is_known && state.phase() != TaskState::Leased).then_some(run_micros),
            stored_cause: failure.and_then(|failure| failure.cause),
        }
    }

    /// Returns the cause of the last failure of a task with these values, or `None` if it has never failed.
    #[must_use]
    pub fn cause(&self, failures: u32, last_error: Option<&str>) -> Option<FailureCause> {
        let error = last_error.or((failures > 0).then_some(""));
        self.stored_cause.or_else(|| error.map(|error| FailureCause::of(error, "")))
    }
}

impl AttemptHistory {
    /// Returns how many rows the attempts have. They are in the places from 0 on.
    pub(crate) fn places_used(&self) -> u8 {
        self.recorded.min(PLACES) as u8
    }

    fn last_place(&self) -> u8 {
        self.recorded.checked_sub(2).map_or(0, |later| 1 + later % (PLACES - 1)) as u8
    }

    /// Returns the time since the latest attempt began, in microseconds.
    pub(crate) fn micros_until(&self, now: Millis) -> u64 {
        now.since(self.started_at).0.saturating_mul(1_000)
    }

    /// Forgets the latest attempt, because the task has never reached a handler.
    pub(crate) fn undo_attempt(&mut self, store: &dyn RowReader, id: TaskId) -> Result<(), ReplicaFault> {
        let earlier = if self.recorded > 0 { read_attempt(store, id, self.last_place())? } else { None };
        self.is_unrecorded = false;
        self.started_at = earlier.as_ref().map_or(Millis(0), |attempt| attempt.started_at);
        self.run_micros = earlier.and_then(|attempt| attempt.run_micros).unwrap_or(0);
        Ok(())
    }
}

impl TaskMachine {
    /// Returns the attempts that the last log entry has ended, apart from those of cancelled and expired tasks.
    pub fn ended_attempts(&self) -> impl Iterator<Item = &EndedAttempt> {
        self.ended_attempts.iter()
    }
}

impl Bucket {
    /// Returns the history with a new attempt that starts now.
    pub(crate) fn begin_attempt(&self, before: AttemptHistory, is_in_run: bool) -> AttemptHistory {
        if self.version < ClusterVersion::SECOND {
            return before;
        }
        AttemptHistory {
            started_at: self.time().wall,
            run_micros: 0,
            is_unrecorded: true,
            is_in_run,
            ..before
        }
    }

    /// Returns whether an ack reports that the handler failed and pushed a retry.
    fn is_retry_report(&self, report: &RawReport<'_>) -> bool {
        report.cause.is_some() && self.version >= ClusterVersion::THIRD
    }

    /// Returns [`EndedAttempt::job`].
    fn job_of(&self, store: &dyn RowStore, id: TaskId) -> Result<u128, ReplicaFault> {
        // Reads count against the work budget, so this one must not happen beside hosts that skip it.
        if self.version < ClusterVersion::THIRD {
            return Ok(id.0);
        }
        let Some(body) = store.get(&key::body(id))? else { return Ok(id.0) };
        let celery_id = crate::rows::read_body(&body)?.label(z4_types::labels::CELERY_ID);
        Ok(celery_id.map_or(id.0, |name| xxhash_rust::xxh3::xxh3_128(name.as_bytes())))
    }

    /// Notes in `state` that its attempt has ended, and gives that a row if it needs one. The caller stores `state`.
    pub(crate) fn end_attempt(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &mut State,
        outcome: AttemptOutcome,
        error: &str,
        report: &RawReport<'_>,
    ) -> Result<(), ReplicaFault> {
        let now = self.time().wall;
        let is_leased = state.phase() == TaskState::Leased;
        let history = &mut state.history;
        let has_failed = outcome == AttemptOutcome::Failed;

        // An ack can come after its lease has ended. It then corrects the row of its attempt.
        let is_late = !is_leased && history.recorded > 0;
        let is_known = history.is_unrecorded || is_late;
        let run_micros = if report.run_micros > 0 { report.run_micros } else { history.micros_until(now) };
        let cause = || report.cause.unwrap_or_else(|| FailureCause::of(error, ""));
        // The task of such an ack is done, but whoever watches the queue must see a failure.
        let has_pushed_retry = outcome == AttemptOutcome::Succeeded && self.is_retry_report(report);
        let counts_as_failure = has_failed || has_pushed_retry;
        let shown_error = if has_pushed_retry { report.stack_trace } else { error };
        let ended = EndedAttempt {
            id,
            job: if counts_as_failure { self.job_of(store, id)? } else { id.0 },
            has_pushed_retry,
            token: state.token,
            outcome: if has_pushed_retry { AttemptOutcome::Failed } else { outcome },
            waited: history
                .is_unrecorded
                .then(|| history.started_at.since(state.next_try.max(id.created_at()))),
            run_micros: is_known.then_some(run_micros),
            failure: counts_as_failure.then(|| Box::new((cause(), shown_error.to_owned()))),
        };
        if has_pushed_retry {
            self.queue_mut(state.queue)?.stats.failed += 1;
        }
        // `queue_mut` would change the order in which the rows of queues are written.
        if let Some(queue) = self.queues.get_mut(state.queue) {
            queue.health.ended(&ended, history.started_at, now);
        }
        self.entry.ended_attempts.push(ended);
        if !is_known {
            return Ok(());
        }

        history.run_micros = run_micros;
        if has_failed {
            let earlier = history.failure.filter(|failure| failure.cause == report.cause);
            let first_at = earlier.map_or(now, |failure| failure.first_at);
            history.failure = Some(LastFailure { cause: report.cause, first_at, last_at: now });
        }

        let state_says_all = outcome == AttemptOutcome::Succeeded && report.log.is_empty() && !is_late;
        if state_says_all {
            return Ok(());
        }
        history.is_unrecorded = false;
        history.recorded = history.recorded.saturating_add(u32::from(!is_late));
        let attempt = AttemptInfo {
            error: error.to_owned(),
            stack_trace: cut(report.stack_trace, STACK_TRACE_BYTES_MAX).to_owned(),
            log: cut(report.log, ATTEMPT_LOG_BYTES_MAX).to_owned(),
            ..AttemptInfo::latest(state, self.texts(store, id)?.consumer, outcome)
        };
        self.buffer.clear();
        attempt.write(&mut self.buffer);
        store.put(&key::attempt(id, state.history.last_place()), &self.buffer);
        Ok(())
    }
}
