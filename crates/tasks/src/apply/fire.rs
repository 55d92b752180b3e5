//! Fire and RunSchedule: a schedule creates its next task.
//!
//! The leader finds out that the time of a slot has come, and proposes a `Fire` for it. This command has an effect
//! only if the schedule still waits for this slot and has not been changed since. Otherwise it is out of date and
//! does nothing. So after a crash, a new leader can safely propose the same `Fire` again (ADR-0011 item 9).
//!
//! # Invariants
//! - Each slot of a schedule is handled once, and in order: `Progress::passed` only increases.
//! - If a slot creates no task, the history and a counter of the schedule say why.

use xxhash_rust::xxh3::xxh3_128;
use z4_types::labels::{SCHEDULE, SLOT};
use z4_types::limits::REASON_BYTES_MAX;
use z4_types::{ClusterVersion, DurationMs, Millis, PlantedBug, RequestId, TaskId};

use crate::bucket::Bucket;
use crate::codec::{ByteReader, RawTask, cut, put_item};
use crate::command::{DueTime, FireSchedule, RunSchedule, ScheduleFiring};
use crate::outcome::{CommandRefusal, FireScheduleResult, RunScheduleResult};
use crate::request_ids::EarlierRequest;
use crate::rows::key::RequestScope;
use crate::rows::stored_texts::StoredText;
use crate::rows::{Definition, Progress};
use crate::schedule::slots::definition_row;
use crate::schedule::{LastRun, OverlapPolicy, ScheduleSlotOutcome};
use crate::{ReplicaFault, RowStore};

/// In the stored answer to a manual run, this follows the id of the open task if the run was buffered.
const BUFFERED: TaskId = TaskId(0);

/// A task that a schedule should create, and the time for which the schedule creates it.
struct Run<'a> {
    number: u32,
    name: &'a str,
    slot: Millis,
    /// When the new task is due.
    due: Millis,
    /// Whether somebody has asked for this task by hand. If the task is refused, the caller then gets the refusal as
    /// the answer, and the schedule's history does not mention it.
    is_manual: bool,
}

/// What happened when a schedule should create a task.
enum RunResult {
    Created(TaskId),
    Buffered(TaskId),
    Overlapped(TaskId),
    Refused(CommandRefusal),
}

impl From<RunResult> for FireScheduleResult {
    fn from(result: RunResult) -> Self {
        match result {
            RunResult::Created(task) => Self::Created(task),
            RunResult::Buffered(_) => Self::Buffered,
            RunResult::Overlapped(_) => Self::Overlapped,
            RunResult::Refused(_) => Self::Refused,
        }
    }
}

impl Bucket {
    pub(super) fn fire(
        &mut self,
        store: &mut dyn RowStore,
        fire: &FireSchedule,
    ) -> Result<FireScheduleResult, ReplicaFault> {
        let name = fire.name.as_str();
        z4_machine::failpoint::reach("schedule", || fire.queue.as_str().as_bytes())?;
        let Some((number, mut progress)) = self.progress(store, fire.queue.as_str(), name)? else {
            return Ok(FireScheduleResult::Stale);
        };
        let slot = fire.slot;
        let waits = match fire.firing {
            ScheduleFiring::Slot { .. } | ScheduleFiring::Late { .. } => progress.next == Some(slot),
            ScheduleFiring::Buffered { .. } => progress.watched.is_none() && progress.buffered == Some(slot),
        };
        let waits = waits || PlantedBug::FireTakesAnySlot.is_on();
        if !waits || Definition::read(&definition_row(store, number, name)?)?.etag != fire.etag {
            return Ok(FireScheduleResult::Stale);
        }
        let fired = match fire.firing {
            ScheduleFiring::Late { slots, last, next } => {
                let last = last.max(slot);
                progress.passed = last;
                self.set_next_slot(store, number, name, &mut progress, next.filter(|next| *next > last));
                progress.counts.late = progress.counts.late.saturating_add(slots);
                self.record_fate(
                    store,
                    number,
                    name,
                    &mut progress,
                    slot,
                    &ScheduleSlotOutcome::Late { slots, last },
                );
                FireScheduleResult::Late(slots)
            }
            ScheduleFiring::Slot { due, next } => {
                progress.passed = slot;
                self.set_next_slot(store, number, name, &mut progress, next.filter(|next| *next > slot));
                self.run_slot(store, &Run { number, name, slot, due, is_manual: false }, &mut progress)?
                    .into()
            }
            ScheduleFiring::Buffered { due } => {
                self.forget_buffered(store, number, name, &mut progress);
                self.run_slot(store, &Run { number, name, slot, due, is_manual: false }, &mut progress)?
                    .into()
            }
        };
        self.write_progress(store, number, name, &progress);
        Ok(fired)
    }

    pub(super) fn run_schedule(
        &mut self,
        store: &mut dyn RowStore,
        run: &RunSchedule,
    ) -> Result<Result<RunScheduleResult, CommandRefusal>, ReplicaFault> {
        let has_own_ids = self.version >= ClusterVersion::THIRD;
        let own_id = |request: RequestId| RequestId(request.0 ^ xxh3_128(run.name.as_bytes()));
        let request = if has_own_ids { run.request.map(own_id) } else { run.request };

        // The first try may have come before the cluster version rose, so we also look for the plain id.
        let mut stale = None;
        for known_as in run.request.filter(|_| has_own_ids).into_iter().chain(request) {
            stale = match self.recall(store, RequestScope::Task, known_as)? {
                EarlierRequest::Answered(answer) => {
                    return match answer.ids[..] {
                        [open, BUFFERED] if has_own_ids => Ok(Ok(RunScheduleResult::Buffered { open })),
                        [task, ..] => Ok(Ok(RunScheduleResult::Created(task))),
                        [] => Err(ReplicaFault::corrupt("the stored answer to a request has no task")),
                    };
                }
                EarlierRequest::TooOld(at) => Some(at),
                EarlierRequest::Unknown => None,
            };
        }

        let name = run.name.as_str();
        let Some((number, mut progress)) = self.progress(store, run.queue.as_str(), name)? else {
            let (queue, schedule) = (run.queue.clone(), run.name.clone());
            return Ok(Err(CommandRefusal::ScheduleNotFound { queue, schedule }));
        };
        let now = self.time().wall;
        let this_run = Run { number, name, slot: now, due: now, is_manual: true };
        let result = self.run_slot(store, &this_run, &mut progress)?;
        self.write_progress(store, number, name, &progress);
        Ok(match result {
            RunResult::Created(id) => {
                if let Some(request) = request {
                    self.remember(store, RequestScope::Task, request, stale, std::iter::once(id), Some(id))?;
                }
                Ok(RunScheduleResult::Created(id))
            }
            RunResult::Buffered(open) => {
                if let Some(request) = request.filter(|_| has_own_ids) {
                    self.remember(
                        store,
                        RequestScope::Task,
                        request,
                        stale,
                        [open, BUFFERED].into_iter(),
                        None,
                    )?;
                }
                Ok(RunScheduleResult::Buffered { open })
            }
            RunResult::Overlapped(open) => {
                let (queue, schedule) = (run.queue.clone(), run.name.clone());
                Err(CommandRefusal::ScheduleOverlaps { queue, schedule, open })
            }
            RunResult::Refused(refusal) => Err(refusal),
        })
    }

    /// Creates the task that a schedule should create, or finds out why that is not possible.
    fn run_slot(
        &mut self,
        store: &mut dyn RowStore,
        run: &Run<'_>,
        progress: &mut Progress,
    ) -> Result<RunResult, ReplicaFault> {
        let &Run { number, name, slot, due, is_manual } = run;
        let value = definition_row(store, number, name)?;
        let schedule = Definition::read(&value)?.schedule;
        let overlap = schedule.overlap;
        let mut task = schedule.template.to_new_task();
        drop(value);
        let open = if overlap == OverlapPolicy::Allow { None } else { self.open_task(store, progress)? };
        if let Some(open) = open {
            let fate = match overlap {
                OverlapPolicy::CancelPrevious => None,
                OverlapPolicy::BufferOne if progress.buffered.is_none() => {
                    self.remember_slot(store, name, progress, slot, open);
                    progress.counts.buffered += 1;
                    Some((ScheduleSlotOutcome::Buffered { open }, RunResult::Buffered(open)))
                }
                OverlapPolicy::BufferOne | OverlapPolicy::Skip | OverlapPolicy::Allow if is_manual => {
                    return Ok(RunResult::Overlapped(open));
                }
                OverlapPolicy::BufferOne | OverlapPolicy::Skip | OverlapPolicy::Allow => {
                    progress.counts.overlapped += 1;
                    Some((ScheduleSlotOutcome::Overlapped { open }, RunResult::Overlapped(open)))
                }
            };
            if let Some((fate, result)) = fate {
                self.record_fate(store, number, name, progress, slot, &fate);
                return Ok(result);
            }
            // Otherwise the end of this task would trigger the remembered slot as well.
            self.release_buffered(store, number, name, progress, open);
            let found = self.find(store, open)?.ok_or_else(|| {
                ReplicaFault::corrupt("a schedule's last task is recorded as unfinished, but does not exist")
            })?;
            self.cancel_one(store, open, &found)?;
        }
        task.due = DueTime::At(due);
        // The TTL counts from the time the task is due, so the jitter must not shorten it.
        let jitter = due.since(self.time().wall);
        task.ttl = task.ttl.map(|ttl| DurationMs(ttl.0.saturating_add(jitter.0)));
        (task.request, task.key) = (None, None);
        task.after.clear();
        task.metadata.retain(|(key, _)| key != SCHEDULE && key != SLOT);
        task.metadata.push((SCHEDULE.to_owned(), name.to_owned()));
        task.metadata.push((SLOT.to_owned(), slot.rfc3339()));
        task.metadata.sort();
        let mut bytes = Vec::with_capacity(task.weight() + 64);
        put_item(&mut bytes, &task);
        let item = RawTask::read(&mut ByteReader::new(&bytes))?;
        let (fate, result) = match self.create_in(store, number, item)? {
            Ok(id) => {
                progress.last = Some(LastRun { slot, task: id });
                progress.counts.fired += 1;
                (ScheduleSlotOutcome::Fired { task: id, cancelled: open }, RunResult::Created(id))
            }
            Err(refusal) if is_manual => return Ok(RunResult::Refused(refusal)),
            Err(refusal) => {
                progress.counts.refused += 1;
                let why = match &refusal {
                    CommandRefusal::BacklogFull { queue, limit } => {
                        StoredText::BacklogFull { queue, limit: *limit }.to_string()
                    }
                    CommandRefusal::TooManyGroups(groups) => StoredText::TooManyGroups(*groups).to_string(),
                    other => {
                        // In a release, a panic here would stop all replicas at the same entry.
                        debug_assert!(false, "this refusal needs a stored form (ADR-0040): {other}");
                        other.to_string()
                    }
                };
                let why = cut(&why, REASON_BYTES_MAX).to_owned();
                (ScheduleSlotOutcome::Refused { why }, RunResult::Refused(refusal))
            }
        };
        self.record_fate(store, number, name, progress, slot, &fate);
        Ok(result)
    }
}
