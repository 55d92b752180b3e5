//! Schedules: clients' changes succeed if they are allowed, and the rows say what became of each schedule.
//!
//! A *slot* is a time at which a schedule fires. Whoever changes a schedule also proposes its next slot. If the times
//! of the schedule stay the same, this must be the slot that it was waiting for; otherwise it must be the first one
//! after the current time. So a change can neither skip a slot that is still to come, nor repeat one.
//!
//! # Invariants
//! - At the end of each entry that touched a schedule, `info` equals its row, and the history is the same as well.
//! # Not here
//! - What happens at a slot: see `slots.rs`.

use z4_tasks::command::{PauseSchedule, SetMode, SetSchedule};
use z4_tasks::outcome::{CommandRefusal, SetScheduleResult};
use z4_tasks::{
    OverlapPolicy, PauseInfo, RowReader, Schedule, ScheduleCounts, ScheduleInfo, ScheduleSlotOutcome,
    TaskMachine,
};
use z4_types::limits::SCHEDULE_HISTORY_MAX;
use z4_types::{Millis, QueueName, TaskId};

use super::slots::slot_after;
use super::{PREFIX, TaskOracle};
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// How many postponed tasks of schedules are read at once, to find those that can be created now. There are never
/// that many.
const RELEASED_MAX: usize = 10_000;

/// What is known about a schedule.
#[derive(Debug, Clone)]
pub struct ScheduleModel {
    /// What the API returns for the schedule.
    pub info: ScheduleInfo,
    /// The latest time at which the schedule should create a task and that was already handled: the task was created,
    /// or there was a reason not to create it.
    pub passed: Millis,
    /// Set if the schedule has postponed a task until its last one has ended: that last task. None if the postponed
    /// one can be created now.
    pub(super) watched: Option<TaskId>,
    /// Whether it is uncertain if the task in `watched` has ended.
    pub(super) unsure: bool,
    /// How many rows the history of the schedule has had so far.
    pub rows: u64,
    /// Rows that the current log entry has added to the history of the schedule: the time of the schedule, when it
    /// was handled, and the result. `None`: the result is uncertain.
    fresh: Vec<(Millis, Millis, Option<ScheduleSlotOutcome>)>,
}

impl ScheduleModel {
    /// Adds a row to the expected history of the schedule.
    pub(super) fn note(&mut self, slot: Millis, at: Millis, fate: Option<ScheduleSlotOutcome>) {
        self.rows += 1;
        self.fresh.push((slot, at, fate));
    }

    /// Returns whether the schedule's postponed task can be created now. None if that is uncertain.
    pub(super) fn is_released(&self) -> Option<bool> {
        if self.unsure { None } else { Some(self.watched.is_none()) }
    }
}

impl TaskOracle {
    /// Notes that the current log entry has changed a schedule.
    pub(super) fn moved_schedule(&mut self, queue: &QueueName, name: &str) {
        self.touched_queues.insert(queue.clone());
        self.touched_schedules.insert((queue.clone(), name.to_owned()));
    }

    /// Checks whether a schedule was found, and whether the condition on its etag was respected. Returns whether the
    /// command was carried out.
    fn schedule_condition<T>(
        &self,
        (queue, name): (&QueueName, &str),
        given: Option<u64>,
        answer: &Result<T, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> Result<bool, crate::checks::Violation> {
        let known = self.queues.get(queue).and_then(|queue| queue.schedules.get(name));
        let etag = known.map(|known| known.info.etag);
        match answer {
            Err(CommandRefusal::ScheduleNotFound { .. }) => {
                ensure!(etag.is_none(), "STATE", "{queue} has a schedule {name}, but it was not found");
                reached.reach("no such schedule");
            }
            Err(CommandRefusal::ScheduleChanged { .. }) => {
                let stale = given.is_some_and(|given| given != etag.unwrap_or(0));
                ensure!(
                    stale,
                    "ETAG",
                    "schedule {name} of {queue} has etag {etag:?}, but a change with etag {given:?} was refused"
                );
                reached.reach("stale etag of a schedule refused");
            }
            Err(_) => {}
            Ok(_) => {
                ensure!(
                    given.is_none_or(|given| given == etag.unwrap_or(0)),
                    "ETAG",
                    "schedule {name} of {queue} has etag {etag:?} but was changed with etag {given:?}"
                );
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn schedule_set(
        &mut self,
        set: &SetSchedule,
        answer: &Result<SetScheduleResult, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (queue, name, now) = (&set.queue, set.name.as_str(), self.now);
        if !queue.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let known = self.queues.get(queue).and_then(|queue| queue.schedules.get(name)).cloned();
        if !self.schedule_condition((queue, name), set.etag, answer, reached)? {
            match (answer, &known) {
                (Err(CommandRefusal::ScheduleExists { .. }), Some(_)) => {
                    ensure!(
                        set.mode == SetMode::Create,
                        "STATE",
                        "a change of {name} of {queue} was refused because it exists"
                    );
                    reached.reach("schedule exists already");
                }
                (Err(CommandRefusal::ScheduleMoved { .. }), Some(known)) => {
                    let back = set.next.is_some_and(|next| next <= known.passed);
                    let moved = set.seen != known.info.next || back;
                    ensure!(
                        moved,
                        "SLOT",
                        "a change of {name} of {queue} was refused as outdated, but it still waits for {:?}",
                        known.info.next
                    );
                    reached.reach("schedule moved meanwhile");
                }
                (Err(CommandRefusal::ScheduleNotFound { .. }), None) => {
                    ensure!(
                        set.mode == SetMode::Update,
                        "STATE",
                        "a create of {name} of {queue} was refused because it does not exist"
                    );
                }
                (Err(CommandRefusal::ScheduleChanged { .. }), _) => {}
                _ => ensure!(
                    false,
                    "STATE",
                    "wrong answer to a change of {name} of {queue}, which is {known:?}: {answer:?}"
                ),
            }
            return Ok(());
        }
        let Ok(told) = answer else { return Ok(()) };
        let Some(mut one) = known else {
            ensure!(
                set.mode != SetMode::Update && told.created && told.etag > 0,
                "STATE",
                "{queue} had no schedule {name}, but the answer to a change is {told:?}"
            );
            self.fresh_etag(queue, Some(name), told.etag)?;
            first_slot(&set.schedule, set.next, self.latest)?;
            let info = ScheduleInfo {
                queue: queue.clone(),
                name: name.to_owned(),
                schedule: set.schedule.clone(),
                etag: told.etag,
                created_at: now,
                paused: None,
                next: set.next,
                passed: Millis(0),
                buffered: None,
                last: None,
                counts: ScheduleCounts::default(),
            };
            let (passed, fresh) = (Millis(0), Vec::new());
            let one = ScheduleModel { info, passed, watched: None, unsure: false, rows: 0, fresh };
            self.used(queue).schedules.insert(name.to_owned(), one);
            self.moved_schedule(queue, name);
            reached.reach("schedule made");
            return Ok(());
        };
        ensure!(
            set.mode != SetMode::Create,
            "STATE",
            "{queue} already has a schedule {name}, but it was created"
        );
        ensure!(
            set.seen == one.info.next && set.next.is_none_or(|next| next > one.passed),
            "SLOT",
            "{name} of {queue} waits for {:?}, and its slots up to {} are over; but it was changed to wait for {:?} by a client that had seen {:?}",
            one.info.next,
            one.passed,
            set.next,
            set.seen
        );
        let times = |of: &Schedule| (of.cron.clone(), of.start, of.end, of.anchor);
        if one.info.paused.is_none() && times(&one.info.schedule) == times(&set.schedule) {
            ensure!(
                set.next == one.info.next,
                "SLOT",
                "{name} of {queue} waited for {:?} and now waits for {:?}, although its times are the same",
                one.info.next,
                set.next
            );
        } else if one.info.paused.is_none() {
            first_slot(&set.schedule, set.next, self.latest)?;
            reached.reach("times of a schedule changed");
        }
        if one.info.schedule != set.schedule || one.info.next != set.next {
            one.info.etag += 1;
            one.info.schedule = set.schedule.clone();
            one.info.next = set.next.filter(|_| one.info.paused.is_none());
            if matches!(set.schedule.overlap, OverlapPolicy::Allow | OverlapPolicy::CancelPrevious) {
                // With these policies, its remembered slot does not wait for another task any more.
                (one.watched, one.unsure) = (None, false);
            }
        }
        ensure!(
            *told == SetScheduleResult { created: false, etag: one.info.etag },
            "ETAG",
            "schedule {name} of {queue} has etag {}, but the answer says {told:?}",
            one.info.etag
        );
        self.put_schedule(one);
        reached.reach("schedule changed");
        Ok(())
    }

    fn put_schedule(&mut self, one: ScheduleModel) {
        let (queue, name) = (one.info.queue.clone(), one.info.name.clone());
        self.moved_schedule(&queue, &name);
        self.queues.get_mut(&queue).expect("it has a schedule").schedules.insert(name, one);
    }

    pub(super) fn schedule_deleted(
        &mut self,
        queue: &QueueName,
        name: &str,
        etag: Option<u64>,
        answer: &Result<(), CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if !queue.as_str().starts_with(PREFIX)
            || !self.schedule_condition((queue, name), etag, answer, reached)?
        {
            return Ok(());
        }
        let gone = self.queues.get_mut(queue).and_then(|queue| queue.schedules.remove(name));
        let Some(gone) = gone else {
            ensure!(false, "STATE", "{queue} has no schedule {name}, but it was deleted");
            return Ok(());
        };
        self.spend_etag(queue, Some(name), gone.info.etag);
        self.moved_schedule(queue, name);
        reached.reach("schedule deleted");
        Ok(())
    }

    pub(super) fn schedule_paused(
        &mut self,
        pause: &PauseSchedule,
        answer: &Result<u64, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (queue, name, now, latest) = (&pause.queue, pause.name.as_str(), self.now, self.latest);
        if !queue.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let known = self.queues.get(queue).and_then(|queue| queue.schedules.get(name)).cloned();
        if !self.schedule_condition((queue, name), pause.etag, answer, reached)? {
            if let (Err(CommandRefusal::ScheduleMoved { .. }), Some(known)) = (answer, &known) {
                let back = pause.next.is_some_and(|next| next <= known.passed);
                ensure!(
                    !pause.paused && back,
                    "SLOT",
                    "{name} of {queue} was not resumed because the slot is over, but only those up to {} are",
                    known.passed
                );
                reached.reach("schedule moved meanwhile");
            }
            return Ok(());
        }
        let Some(mut one) = known else {
            ensure!(false, "STATE", "{queue} has no schedule {name}, but it was paused or resumed");
            return Ok(());
        };
        if pause.paused || one.info.paused.is_some() {
            one.info.etag += 1;
            if pause.paused {
                let (note, author) = (pause.note.clone(), pause.author.clone());
                one.info.paused = Some(PauseInfo { since: now, note, author, until: None });
                one.info.next = None;
                if let Some(slot) = one.info.buffered.take() {
                    (one.watched, one.unsure) = (None, false);
                    one.info.counts.dropped += 1;
                    one.note(slot, now, Some(ScheduleSlotOutcome::Dropped));
                    reached.reach("remembered slot dropped");
                }
                reached.reach("schedule paused");
            } else {
                let back = pause.next.is_some_and(|next| next <= one.passed);
                ensure!(
                    !back,
                    "SLOT",
                    "the slots of {name} of {queue} up to {} are over, but it was resumed with slot {:?}",
                    one.passed,
                    pause.next
                );
                first_slot(&one.info.schedule, pause.next, latest)?;
                (one.info.paused, one.info.next) = (None, pause.next);
                reached.reach("schedule resumed");
            }
        }
        let etag = one.info.etag;
        ensure!(
            *answer == Ok(etag),
            "ETAG",
            "schedule {name} of {queue} has etag {etag}, but the answer says {answer:?}"
        );
        self.put_schedule(one);
        Ok(())
    }

    /// Notes for which schedules a postponed task can be created now, because their last task has ended.
    pub(super) fn release_slots(&mut self) {
        let schedules = self.queues.values().flat_map(|queue| queue.schedules.values());
        let watched = schedules.filter_map(|one| one.watched.map(|task| (one, task)));
        let ended = watched.filter(|(_, task)| self.is_unfinished(*task) != Some(true));
        let ended: Vec<_> = ended
            .map(|(one, task)| (one.info.queue.clone(), one.info.name.clone(), self.is_unfinished(task)))
            .collect();
        for (queue, name, open) in ended {
            let queue = self.queues.get_mut(&queue).expect("looked at above");
            let one = queue.schedules.get_mut(&name).expect("looked at above");
            match open {
                None => one.unsure = true,
                Some(_) => (one.watched, one.unsure) = (None, false),
            }
        }
    }

    /// Compares the schedules that the current log entry has changed or used with the rows.
    pub(super) fn compare_schedules(&mut self, machine: &TaskMachine, rows: &dyn RowReader) -> CheckResult {
        self.adopt_released(machine, rows);
        for (queue, name) in std::mem::take(&mut self.touched_schedules) {
            let found = z4_tasks::schedule(rows, &queue, &name).expect("rows in memory can be read");
            let known = self.queues.get_mut(&queue).and_then(|queue| queue.schedules.get_mut(&name));
            let Some(one) = known else {
                ensure!(found.is_none(), "STATE", "schedule {name} of {queue} was deleted but exists");
                continue;
            };
            one.info.passed = one.passed;
            ensure!(
                found.as_ref() == Some(&one.info),
                "SLOT",
                "schedule {name} of {queue} is {found:?} but must be {:?}",
                one.info
            );
            let count = one.fresh.len().min(SCHEDULE_HISTORY_MAX as usize);
            let told = z4_tasks::schedule_history(rows, &queue, &name, None, count.max(1));
            let told = told.expect("rows in memory can be read").unwrap_or_default();
            let newest = told.first().map_or(0, |row| row.number + 1);
            ensure!(
                newest == one.rows,
                "SLOT",
                "{name} of {queue} has had {newest} rows of history, not {}",
                one.rows
            );
            for (row, (slot, at, fate)) in told.iter().zip(one.fresh.drain(..).rev()) {
                let same = match (&row.fate, &fate) {
                    (_, None) => true,
                    (ScheduleSlotOutcome::Refused { why }, Some(ScheduleSlotOutcome::Refused { .. })) => {
                        !why.is_empty()
                    }
                    (told, Some(known)) => told == known,
                };
                ensure!(
                    (row.slot, row.at) == (slot, at) && same,
                    "SLOT",
                    "the history of {name} of {queue} says {row:?}, but at {at} slot {slot} had the result {fate:?}"
                );
            }
        }
        Ok(())
    }

    /// Reads from the rows which schedules can create their postponed task now. Does this only for schedules where it
    /// is uncertain.
    fn adopt_released(&mut self, machine: &TaskMachine, rows: &dyn RowReader) {
        let all = self.queues.values_mut().flat_map(|queue| queue.schedules.values_mut());
        for one in all.filter(|one| one.unsure) {
            one.unsure = false;
            let due = machine.due_slots(rows, Millis::MAX_NAMEABLE, RELEASED_MAX);
            let due = due.expect("rows in memory can be read");
            let released = |slot: &z4_tasks::DueSchedule| {
                slot.buffered && slot.queue == one.info.queue && slot.name == one.info.name
            };
            if due.iter().any(released) {
                one.watched = None;
            }
        }
    }
}

/// Checks that the next time of a schedule is the first one after `now`.
fn first_slot(schedule: &Schedule, next: Option<Millis>, now: Millis) -> CheckResult {
    let latest = slot_after(schedule, now);
    let Some(next) = next else {
        ensure!(
            latest.is_none(),
            "SLOT",
            "{schedule:?} waits for no slot at {now}, but the next one is {latest:?}"
        );
        return Ok(());
    };
    ensure!(
        latest.is_none_or(|latest| next <= latest)
            && slot_after(schedule, Millis(next.0.saturating_sub(1))) == Some(next),
        "SLOT",
        "{schedule:?} waits for slot {next} at {now}, but the next one is {latest:?}"
    );
    Ok(())
}
