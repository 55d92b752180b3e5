//! Finds the schedules of a queue that skip runs or are paused.
//!
//! A schedule's history is stored, so every replica comes to the same result, also after a restart. A schedule counts
//! as skipping for as long as one of these is true:
//! - Its last run was skipped or delayed for a task that is over an hour old, and that task is still open.
//! - Its last run was refused.
//! - It has missed a run in an outage, within the last hour.
//! - It skips most of its runs, because its tasks regularly take longer than its interval.

use z4_types::limits::SCHEDULE_HISTORY_MAX;
use z4_types::{DurationMs, Millis, TaskId, TaskState};

use super::scan::IncrementalScan;
use super::{FailureRatio, Health, SkippedRun};
use crate::lifecycle::index::state_row;
use crate::rows::{Definition, Progress, State, key, read_fate};
use crate::schedule::slots::definition_row;
use crate::schedule::{ScheduleSlotOutcome, ScheduleSlotRecord};
use crate::{ReplicaFault, RowReader};

/// For how long a run that was missed in an outage is reported.
const MISSED_SHOWN_FOR: DurationMs = DurationMs::from_secs(3_600);
/// A schedule asks for overlapping runs to be skipped. One such run is a problem only if it is in the way for this
/// long.
const OVERLAP_MAX: DurationMs = DurationMs::from_secs(3_600);
/// A schedule has recovered when it has not skipped any of this many runs.
const RECOVERED_AFTER: usize = 5;
/// It skips regularly if at least this many tasks have each cost several runs, and this many in all.
const OVERRUNS_MIN: usize = 2;
const SKIPS_MIN: u64 = 6;

pub(super) type ScheduleWatch = IncrementalScan<ScheduleProblems>;

/// The first schedule with each kind of problem.
#[derive(Debug, Clone, Default)]
pub(crate) struct ScheduleProblems {
    pub(crate) skip: Option<SkippedRun>,
    pub(crate) paused: Option<String>,
}

impl Health {
    pub(crate) fn schedule_problems(
        &self,
        store: &dyn RowReader,
        queue: u32,
        now: Millis,
    ) -> Result<ScheduleProblems, ReplicaFault> {
        let mut watch = self.schedules.borrow_mut();
        let is_running = watch.as_ref().is_some_and(|watch| watch.is_running());
        // A skip can end without a change of the schedule, when time passes or its task ends.
        let has_skip =
            watch.as_ref().and_then(|watch| watch.result.as_ref()).is_some_and(|it| it.skip.is_some());
        if is_running || has_skip || !self.are_schedules_read.get() {
            if !is_running {
                self.are_schedules_read.set(true);
            }
            watch.get_or_insert_default().step(store, key::schedules_of(queue), |found, key| {
                found.add(store, queue, key::read_schedule_of(key)?.1, now)
            })?;
        }

        let found = watch.as_ref().and_then(|watch| watch.result.clone()).unwrap_or_default();
        watch.take_if(|watch| !watch.is_running() && found.skip.is_none() && found.paused.is_none());
        Ok(found)
    }
}

impl ScheduleProblems {
    /// Checks one schedule, and returns the number of rows read.
    fn add(
        &mut self,
        store: &dyn RowReader,
        queue: u32,
        name: &str,
        now: Millis,
    ) -> Result<usize, ReplicaFault> {
        if Definition::read(&definition_row(store, queue, name)?)?.paused.is_some() {
            self.paused.get_or_insert_with(|| name.to_owned());
            return Ok(1);
        }
        let Some(progress) = store.get(&key::progress(queue, name))? else { return Ok(2) };
        let Progress { counts, rows, next, .. } = Progress::read(&progress)?;
        let has_ever_skipped = counts.overlapped + counts.buffered + counts.late + counts.refused > 0;
        if self.skip.is_some() || !has_ever_skipped || next.is_none() {
            return Ok(2);
        }

        let history = latest_history(store, queue, name, rows, now)?;
        self.skip = judge(&history, now, |task| is_open(store, task)).map(|(record, share)| SkippedRun {
            schedule: name.to_owned(),
            at: record.at,
            fate: record.fate.clone(),
            share,
        });
        Ok(2 + history.len())
    }
}

/// Returns as much of a schedule's history as [`judge`] needs, the newest record first.
fn latest_history(
    store: &dyn RowReader,
    queue: u32,
    name: &str,
    rows: u64,
    now: Millis,
) -> Result<Vec<ScheduleSlotRecord>, ReplicaFault> {
    let mut history = Vec::new();
    for number in (rows.saturating_sub(SCHEDULE_HISTORY_MAX)..rows).rev() {
        let Some(value) = store.get(&key::history(queue, name, number))? else { break };
        let record = read_fate(number, &value)?;
        let is_old = now.since(record.at) >= MISSED_SHOWN_FOR;
        history.push(record);
        let oldest = &history[history.len().saturating_sub(RECOVERED_AFTER)..];
        if is_old && oldest.len() == RECOVERED_AFTER && has_recovered(oldest) {
            break;
        }
    }
    Ok(history)
}

/// Returns the record to report, and the share of skipped runs if that is the problem.
fn judge(
    history: &[ScheduleSlotRecord],
    now: Millis,
    is_open: impl Fn(TaskId) -> bool,
) -> Option<(&ScheduleSlotRecord, Option<FailureRatio>)> {
    let last = history.first()?;
    let is_stopped = match last.fate {
        ScheduleSlotOutcome::Refused { .. } => true,
        ScheduleSlotOutcome::Overlapped { open } | ScheduleSlotOutcome::Buffered { open } => {
            last.at.since(open.created_at()) > OVERLAP_MAX && is_open(open)
        }
        _ => false,
    };
    let is_recent_miss = |record: &&ScheduleSlotRecord| {
        matches!(record.fate, ScheduleSlotOutcome::Late { .. }) && now.since(record.at) < MISSED_SHOWN_FOR
    };
    if let Some(record) = is_stopped.then_some(last).or_else(|| history.iter().find(is_recent_miss)) {
        return Some((record, None));
    }

    // What came before its last recovery says nothing about the present.
    let recovery = (0..history.len()).find(|at| has_recovered(&history[*at..]));
    let history = &history[..recovery.unwrap_or(history.len())];
    let skipped = || history.iter().filter_map(|record| Some((record, task_in_the_way(record)?)));
    let share = FailureRatio { count: skipped().count() as u64, of: history.len() as u64 };
    let in_the_way = Vec::from_iter(skipped().map(|(_, task)| task));
    let overruns = in_the_way.chunk_by(|a, b| a == b).filter(|skips| skips.len() > 1).count();
    let skips_regularly = overruns >= OVERRUNS_MIN && share.count >= SKIPS_MIN && 2 * share.count > share.of;
    let (record, _) = skipped().next().filter(|_| skips_regularly)?;
    Some((record, Some(share)))
}

fn has_recovered(history: &[ScheduleSlotRecord]) -> bool {
    history.iter().take(RECOVERED_AFTER).all(|record| task_in_the_way(record).is_none())
}

fn task_in_the_way(record: &ScheduleSlotRecord) -> Option<TaskId> {
    if let ScheduleSlotOutcome::Overlapped { open } = record.fate { Some(open) } else { None }
}

/// Returns whether a task is still to be done. If its row is damaged, we assume so.
fn is_open(store: &dyn RowReader, id: TaskId) -> bool {
    let read = || {
        // A task that was never delivered has only a body.
        let Some(value) = state_row(store, id)? else { return Ok(store.get(&key::body(id))?.is_some()) };
        let phase = State::read(id, &value)?.0.phase();
        Ok::<_, ReplicaFault>(phase != TaskState::Dead && !phase.is_finished())
    };
    read().unwrap_or(true)
}
