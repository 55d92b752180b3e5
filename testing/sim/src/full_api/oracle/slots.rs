//! Slots: each time of a schedule fires exactly once and in order, also after crashes and under new leaders, and the
//! history says what became of it.
//!
//! The clients use only a few simple cron expressions, so the judge can compute their slots by arithmetic and need not
//! trust the cron crate. What happens at a slot depends on the overlap policy of the schedule, and on whether its last
//! task has ended. A `FireSchedule` command for any other slot than the one that the schedule is waiting for must
//! change nothing. Such a command can come from an old leader, or be sent twice.
//!
//! # Caveats
//! - Whether a slot is late depends on the clock of the leader that proposed it. That may be behind the shard's time
//!   until the leader has applied all entries before its own.
//! # Not here
//! - Clients' changes of schedules, and the comparison with the rows: see `schedules.rs`.

use z4_tasks::command::{DueTime, FireSchedule, NewTask, RunSchedule, ScheduleFiring};
use z4_tasks::outcome::{CommandRefusal, FireScheduleResult, RunScheduleResult};
use z4_tasks::{EventKind, LastRun, OverlapPolicy, RowReader, Schedule, ScheduleSlotOutcome};
use z4_types::labels::{SCHEDULE, SLOT};
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{DurationMs, Millis, QueueName, TaskId};

use super::schedules::ScheduleModel;
use super::state::{ModelTaskState, row};
use super::{PREFIX, TaskOracle};
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// The cron expressions that clients use besides `@every`, each with the time between two tasks in milliseconds. The
/// schedule's times are multiples of it.
pub const CRONS: [(&str, u64); 4] =
    [("*/10 * * * * *", 10_000), ("* * * * *", 60_000), ("*/5 * * * *", 300_000), ("@hourly", 3_600_000)];

/// How many `FireSchedule` commands are remembered, so that clients can send them again. A leader proposes a
/// `FireSchedule` when a schedule should create a task.
const FIRES_MAX: usize = 16;

/// The beginning of a cron expression that gives a period. The number of seconds follows.
pub const EVERY: &str = "@every ";

/// What has happened when a schedule should create a task, according to the outcome of the command.
enum FiringOutcome {
    Task(TaskId),
    Remembered,
    Overlapped,
    Refused,
}

/// One time at which a schedule should create a task, which is being checked, and what is known about it.
struct At<'a> {
    queue: &'a QueueName,
    name: &'a str,
    slot: Millis,
    due: Millis,
    /// Whether somebody asked for the task by hand. Then a refusal is not written to the history.
    by_hand: bool,
}

/// Returns the time between two tasks of a schedule, milliseconds.
fn period(schedule: &Schedule) -> u64 {
    let every = |text: &str| text.strip_prefix(EVERY)?.strip_suffix('s')?.parse::<u64>().ok();
    let known = || CRONS.iter().find(|(cron, _)| *cron == schedule.cron).map(|(_, period)| *period);
    let period = every(&schedule.cron).map(|seconds| seconds * 1_000).or_else(known);
    period.expect("clients use no other expression")
}

/// Returns the first time after `after` at which a schedule should create a task, if there is one.
pub(super) fn slot_after(schedule: &Schedule, after: Millis) -> Option<Millis> {
    let origin = if schedule.cron.starts_with(EVERY) { schedule.anchor.0 } else { 0 };
    let (from, period) = (after.max(schedule.anchor).0, period(schedule));
    let slot = Millis(origin + ((from - origin) / period + 1) * period);
    schedule.end.is_none_or(|end| slot <= end).then_some(slot)
}

/// Returns how many tasks a schedule should create from `first` to `last`, both included. `None` if it should create
/// none exactly at `first` or at `last`.
fn slots_between(schedule: &Schedule, first: Millis, last: Millis) -> Option<u64> {
    let (span, period) = (last.0.checked_sub(first.0)?, period(schedule));
    (span.is_multiple_of(period) && schedule.end.is_none_or(|end| last <= end)).then_some(span / period + 1)
}

impl TaskOracle {
    fn scheduled(&mut self, queue: &QueueName, name: &str) -> Option<&mut ScheduleModel> {
        self.queues.get_mut(queue)?.schedules.get_mut(name)
    }

    pub(super) fn fired(
        &mut self,
        rows: &dyn RowReader,
        fire: &FireSchedule,
        fired: FireScheduleResult,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (queue, name, slot) = (&fire.queue, fire.name.as_str(), fire.slot);
        let (now, stamp) = (self.now, self.stamp);
        if !queue.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let Some(one) = self.scheduled(queue, name) else {
            ensure!(
                fired == FireScheduleResult::Stale,
                "SLOT",
                "{queue} has no schedule {name}, but it fired: {fired:?}"
            );
            return Ok(());
        };
        let waits = match fire.firing {
            ScheduleFiring::Slot { .. } | ScheduleFiring::Late { .. } => Some(one.info.next == Some(slot)),
            ScheduleFiring::Buffered { .. } if one.info.buffered != Some(slot) => Some(false),
            ScheduleFiring::Buffered { .. } => one.is_released(),
        };
        let waits = if fire.etag == one.info.etag { waits } else { Some(false) };
        if fired == FireScheduleResult::Stale {
            ensure!(
                waits != Some(true),
                "SLOT",
                "{queue}, {name} was waiting for slot {slot}, but it was ignored"
            );
            reached.reach("stale fire changed nothing");
            return Ok(());
        }
        ensure!(
            waits != Some(false),
            "SLOT",
            "{queue}, {name} fired with {fire:?}: {fired:?}; but it waits for {:?}, remembers {:?}, and has etag {}",
            one.info.next,
            one.info.buffered,
            one.info.etag
        );
        self.remember_fire(fire);
        let one = self.scheduled(queue, name).expect("looked at above");
        ensure!(slot <= stamp, "P2", "slot {slot} of {queue}, {name} fired too early, at {stamp}");
        let schedule = &one.info.schedule;
        let late_until = stamp - schedule.catch_up;
        match fire.firing {
            ScheduleFiring::Late { slots, last, next } => {
                ensure!(
                    last < late_until && slots_between(schedule, slot, last) == Some(slots),
                    "SLOT",
                    "{slots} slots of {queue}, {name} from {slot} to {last} were skipped as late at {stamp}, which is wrong: {schedule:?}"
                );
                let wanted = slot_after(schedule, last);
                ensure!(
                    next == wanted && fired == FireScheduleResult::Late(slots),
                    "SLOT",
                    "after {slots} late slots of {queue}, {name} the next one is {wanted:?}, not {next:?}: {fired:?}"
                );
                (one.passed, one.info.next) = (last, next);
                one.info.counts.late += slots;
                one.note(slot, now, Some(ScheduleSlotOutcome::Late { slots, last }));
                self.moved_schedule(queue, name);
                reached.reach("slot late");
                return Ok(());
            }
            ScheduleFiring::Slot { due, next } => {
                let wanted = slot_after(schedule, slot);
                ensure!(
                    next == wanted,
                    "SLOT",
                    "after slot {slot} of {queue}, {name} the next one is {wanted:?}, not {next:?}"
                );
                ensure!(
                    slot > one.passed,
                    "SLOT",
                    "slot {slot} of {queue}, {name} fired although slot {} is over",
                    one.passed
                );
                ensure!(
                    slot >= late_until,
                    "SLOT",
                    "slot {slot} of {queue}, {name} fired at {stamp}, although it was too late by then"
                );
                ensure!(
                    slot <= due && due <= slot + schedule.jitter,
                    "SLOT",
                    "the task of slot {slot} of {queue}, {name} is due at {due}"
                );
                if due > slot {
                    reached.reach("slot's task is due later");
                }
                (one.passed, one.info.next) = (slot, next);
            }
            ScheduleFiring::Buffered { .. } => {
                (one.info.buffered, one.watched, one.unsure) = (None, None, false);
                reached.reach("remembered slot fired");
            }
        }
        let (ScheduleFiring::Slot { due, .. } | ScheduleFiring::Buffered { due }) = fire.firing else {
            return Ok(());
        };
        let became = match fired {
            FireScheduleResult::Created(id) => FiringOutcome::Task(id),
            FireScheduleResult::Buffered => FiringOutcome::Remembered,
            FireScheduleResult::Overlapped => FiringOutcome::Overlapped,
            FireScheduleResult::Refused => FiringOutcome::Refused,
            FireScheduleResult::Stale | FireScheduleResult::Late(_) => {
                ensure!(
                    false,
                    "SLOT",
                    "slot {slot} of {queue}, {name} was in time, but the outcome is {fired:?}"
                );
                return Ok(());
            }
        };
        self.happens(rows, &At { queue, name, slot, due, by_hand: false }, &became, reached)
    }

    /// Remembers a `FireSchedule` command, so that clients can send it again, as an old leader might.
    fn remember_fire(&mut self, fire: &FireSchedule) {
        if self.fires.len() >= FIRES_MAX {
            self.fires.remove(0);
        }
        self.fires.push(fire.clone());
    }

    pub(super) fn schedule_run(
        &mut self,
        rows: &dyn RowReader,
        run: &RunSchedule,
        answer: &Result<RunScheduleResult, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (queue, name, now) = (&run.queue, run.name.as_str(), self.now);
        if !queue.as_str().starts_with(PREFIX) {
            return Ok(());
        }

        let is_buffered = matches!(answer, Ok(RunScheduleResult::Buffered { .. }));
        if let Some(request) = run.request.filter(|_| self.version >= z4_types::ClusterVersion::THIRD) {
            if self
                .buffered_runs
                .get(&request)
                .is_some_and(|at| self.elapsed.since(*at).0 < REQUEST_WINDOW_MS)
            {
                ensure!(
                    is_buffered,
                    "P6",
                    "the repeat of a buffered run of {name} was answered with {answer:?}"
                );
                return Ok(());
            }
            if is_buffered {
                self.buffered_runs.insert(request, self.elapsed);
            }
        }

        if let Ok(RunScheduleResult::Created(id)) = answer {
            let before = run.request.and_then(|request| self.runs.get(&request)).copied();
            if self.tasks.contains_key(id) {
                ensure!(
                    before == Some(*id),
                    "P6",
                    "a run of {name} was answered with task {id}, which belongs to another run"
                );
                reached.reach("run of a schedule repeated");
                return Ok(());
            }
            let apart = before.map(|before| self.elapsed.since(self.created_at[&before]).0);
            ensure!(
                apart.is_none_or(|apart| apart >= REQUEST_WINDOW_MS),
                "P6",
                "one run of {name} made two tasks, {before:?} and {id}, {apart:?} ms apart"
            );
            self.runs.extend(run.request.map(|request| (request, *id)));
        }
        let known = self.scheduled(queue, name).is_some();
        let missing = matches!(answer, Err(CommandRefusal::ScheduleNotFound { .. }));
        ensure!(
            missing != known,
            "STATE",
            "{queue} has a schedule {name}: {known}; but the answer to a run is {answer:?}"
        );
        let became = match answer {
            Err(CommandRefusal::ScheduleNotFound { .. }) => {
                reached.reach("no such schedule");
                return Ok(());
            }
            Ok(RunScheduleResult::Created(id)) => FiringOutcome::Task(*id),
            Ok(RunScheduleResult::Buffered { .. }) => FiringOutcome::Remembered,
            Err(CommandRefusal::ScheduleOverlaps { .. }) => FiringOutcome::Overlapped,
            Err(_) => FiringOutcome::Refused,
        };
        reached.reach("schedule run by hand");
        self.happens(rows, &At { queue, name, slot: now, due: now, by_hand: true }, &became, reached)
    }

    /// Checks that a schedule followed its overlap policy when it should create a task.
    fn happens(
        &mut self,
        rows: &dyn RowReader,
        at: &At<'_>,
        became: &FiringOutcome,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let &At { queue, name, slot, by_hand, .. } = at;
        let info = &self.scheduled(queue, name).expect("its caller looked at it").info;
        let (overlap, remembers, template) =
            (info.schedule.overlap, info.buffered.is_some(), info.schedule.template.clone());
        let last = info.last.map(|last| last.task).filter(|_| overlap != OverlapPolicy::Allow);
        // None if only the rows tell.
        let is_open = last.map_or(Some(false), |last| self.is_unfinished(last));
        let maybe = is_open != Some(false);
        let fate = match became {
            FiringOutcome::Remembered => {
                ensure!(
                    overlap == OverlapPolicy::BufferOne && maybe && !remembers,
                    "SLOT",
                    "slot {slot} of {queue}, {name} is remembered, which is wrong: policy {overlap:?}, last task open {is_open:?}, already remembers one {remembers}"
                );
                reached.reach("slot remembered");
                last.map(|open| ScheduleSlotOutcome::Buffered { open })
            }
            FiringOutcome::Overlapped => {
                let holds =
                    overlap == OverlapPolicy::Skip || overlap == OverlapPolicy::BufferOne && remembers;
                ensure!(
                    holds && maybe,
                    "SLOT",
                    "slot {slot} of {queue}, {name} made no task, which is wrong: policy {overlap:?}, last task {last:?}, open {is_open:?}, already remembers one {remembers}"
                );
                reached.reach("slot overlapped");
                last.map(|open| ScheduleSlotOutcome::Overlapped { open })
            }
            FiringOutcome::Task(_) | FiringOutcome::Refused => {
                let cancels = overlap == OverlapPolicy::CancelPrevious;
                ensure!(
                    cancels || is_open != Some(true),
                    "SLOT",
                    "slot {slot} of {queue}, {name} fired while task {last:?} was open: policy {overlap:?}"
                );
                let cancelled = last.filter(|_| maybe && cancels);
                if let Some(open) = cancelled {
                    self.cancel_previous(open, is_open.is_none());
                    reached.reach("slot cancelled the task before it");
                }
                let unsure = cancelled.is_some() && is_open.is_none();
                match became {
                    FiringOutcome::Task(id) => {
                        self.made_by(rows, at, &template, *id, reached)?;
                        (!unsure).then_some(ScheduleSlotOutcome::Fired { task: *id, cancelled })
                    }
                    _ => {
                        self.refused_by(queue)?;
                        reached.reach("slot refused");
                        Some(ScheduleSlotOutcome::Refused { why: String::new() })
                    }
                }
            }
        };
        self.moved_schedule(queue, name);
        if by_hand && matches!(became, FiringOutcome::Overlapped | FiringOutcome::Refused) {
            return Ok(());
        }
        let now = self.now;
        let one = self.scheduled(queue, name).expect("looked at above");
        let counts = &mut one.info.counts;
        match became {
            FiringOutcome::Task(task) => {
                counts.fired += 1;
                one.info.last = Some(LastRun { slot, task: *task });
            }
            FiringOutcome::Remembered => {
                counts.buffered += 1;
                (one.info.buffered, one.watched) = (Some(slot), last);
            }
            FiringOutcome::Overlapped => counts.overlapped += 1,
            FiringOutcome::Refused => counts.refused += 1,
        }
        one.note(slot, now, fate);
        Ok(())
    }

    /// Returns whether a task is still open, which means that it has neither ended nor is dead. None if that is
    /// uncertain.
    pub(super) fn is_unfinished(&self, id: TaskId) -> Option<bool> {
        if self.doubted.contains(&id) {
            return None;
        }
        let open = |state| {
            matches!(state, ModelTaskState::Waiting | ModelTaskState::Blocked | ModelTaskState::Leased { .. })
        };
        Some(self.tasks.get(&id).is_some_and(|task| open(task.state)))
    }

    /// Handles the case that a schedule cancels its last task before it creates a new one.
    fn cancel_previous(&mut self, open: TaskId, unsure: bool) {
        if unsure {
            self.doubt(open);
            return;
        }
        self.change(open, |task| task.state = ModelTaskState::Ended("the next slot of its schedule"));
        self.queue_of(open).stats.cancelled += 1;
        self.expect_event(open, EventKind::Cancelled);
    }

    /// Checks the task that a schedule has created. Its labels must name the schedule and the time.
    fn made_by(
        &mut self,
        rows: &dyn RowReader,
        at: &At<'_>,
        template: &NewTask,
        id: TaskId,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let &At { queue, name, slot, due, .. } = at;
        ensure!(
            !self.tasks.contains_key(&id),
            "SLOT",
            "slot {slot} of {name} made task {id}, which already existed"
        );
        ensure!(
            id.created_at() == self.now,
            "SLOT",
            "slot {slot} of {name} made task {id}, whose id has another creation time"
        );
        let ttl = template.ttl.map(|ttl| DurationMs(ttl.0 + due.since(self.now).0));
        let task = NewTask { due: DueTime::At(due), ttl, ..template.clone() };
        self.insert(queue, &task, id, due, reached)?;
        if let Some(info) = row(rows, id) {
            let says = |key: &str, value: &str| info.metadata.iter().any(|(k, v)| k == key && v == value);
            ensure!(
                says(SCHEDULE, name) && says(SLOT, &slot.rfc3339()),
                "SLOT",
                "task {id} of slot {slot} of {name} has the wrong labels: {:?}",
                info.metadata
            );
        }
        reached.reach("slot fired");
        Ok(())
    }

    /// Checks that a schedule created no task for a good reason: the backlog of the queue must be full.
    fn refused_by(&self, queue: &QueueName) -> CheckResult {
        let (limit, before) = (self.queues[queue].effective.max_backlog, self.backlog(queue));
        ensure!(
            limit.is_some_and(|limit| before >= limit || !self.doubted.is_empty()),
            "LIMIT",
            "queue {queue} refused the task of a slot, but its backlog has only {before} tasks and its limit is {limit:?}"
        );
        Ok(())
    }
}
