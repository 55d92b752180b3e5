//! Changes that clients make to tasks and queues: each must succeed if it is allowed, and only then.

use z4_tasks::command::{
    DueTime, PauseQueue, PurgeQueue, SetGroup, SetMode, SetQueue, TargetTask, TaskRef, UpdateTask,
};
use z4_tasks::outcome::{CommandRefusal, PurgeResult, SetQueueResult, UpdatedTask};
use z4_tasks::{EventKind, GroupSettings, Policies, RowReader};
use z4_types::{DurationMs, Millis, QueueName, TaskId, TaskState, TaskStates};

use super::keys::NamedTask;
use super::state::{LateAck, ModelTaskState, PauseState, QueueModel, after, due_of, row, state_of};
use super::{PREFIX, PURGE, TaskOracle};
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

impl TaskOracle {
    /// Checks what every change of a task has in common: whether the task was found, and whether the condition on its
    /// etag was respected. Returns the task if there is more to check.
    fn condition<T>(
        &mut self,
        target: &TargetTask,
        answer: &Result<T, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> Result<Option<TaskId>, Violation> {
        let id = match self.named(target) {
            NamedTask::Task(id) => id,
            NamedTask::Nobody => {
                ensure!(answer.is_err(), "KEY", "no task has the key of {target:?}, but one was found");
                reached.reach("no task with a key");
                return Ok(None);
            }
            NamedTask::Unsure => {
                self.doubt_holders(target);
                return Ok(None);
            }
        };
        if answer.is_ok() {
            // The task may wait for a new time after this change.
            self.still_due.remove(&id);
        }
        let Some(task) = self.sure(id) else {
            if answer.is_ok() && self.tasks.contains_key(&id) {
                self.doubt(id);
            }
            return Ok(None);
        };
        if let TaskRef::Key { .. } = target.which {
            reached.reach("task named by its key");
        }
        if let Err(CommandRefusal::NotFound(_)) = answer {
            ensure!(!task.state.is_open(), "P4", "task {id} is {:?} but was not found", task.state);
            reached.reach("an ended task is not found");
            return Ok(None);
        }
        ensure!(task.state.is_open(), "P5", "task {id} has ended ({:?}) but was found", task.state);
        let Some(given) = target.etag.filter(|_| self.knows_etag(id)) else { return Ok(Some(id)) };
        let refused = matches!(answer, Err(CommandRefusal::TaskChanged { .. }));
        ensure!(
            refused == (given != task.etag),
            "ETAG",
            "task {id} has etag {}; a change with etag {given} was {}",
            task.etag,
            if refused { "refused" } else { "accepted" }
        );
        reached.reach(if refused { "stale etag refused" } else { "etag matched" });
        Ok((!refused).then_some(id))
    }

    pub(super) fn cancelled(
        &mut self,
        target: &TargetTask,
        answer: &Result<(), CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let found = self.condition(target, answer, reached)?;
        let Some(id) = found.filter(|_| answer.is_ok()) else { return Ok(()) };
        self.change(id, |task| task.state = ModelTaskState::Ended("its cancel"));
        self.queue_of(id).stats.cancelled += 1;
        self.expect_event(id, EventKind::Cancelled);
        reached.reach(if target.etag.is_some() { "cancelled by etag" } else { "full-API task cancelled" });
        Ok(())
    }

    pub(super) fn redriven(
        &mut self,
        target: &TargetTask,
        delay: DurationMs,
        answer: &Result<Millis, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if let (TaskRef::Id(id), Ok(_)) = (&target.which, answer) {
            self.reclaims_key(*id);
        }
        let Some(id) = self.condition(target, answer, reached)? else { return Ok(()) };
        let state = self.tasks[&id].state;
        match answer {
            Ok(due) => {
                let wanted = after(self.now, delay);
                ensure!(state == ModelTaskState::Dead, "P4", "task {id} is {state:?} but was redriven");
                ensure!(*due == wanted, "P2", "task {id} was redriven to {due}, not to {wanted}");
                let of_queue = self.queue_of(id).effective.max_attempts;
                self.change(id, |task| {
                    (task.state, task.due, task.failures, task.expires) =
                        (ModelTaskState::Waiting, wanted, 0, None);
                    task.late_ack = LateAck::None;
                    task.is_dated = false;
                    task.max_attempts = task.own_attempts.unwrap_or(of_queue);
                });
                self.expect_event(id, EventKind::Redriven);
                reached.reach("dead task redriven");
            }
            Err(CommandRefusal::TaskNotDead(_)) => {
                ensure!(state != ModelTaskState::Dead, "P4", "task {id} is dead but was not redriven");
                reached.reach("redrive of a living task refused");
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Notes that the state of all tasks with a key is uncertain, because the change may have reached any of them.
    pub(super) fn doubt_holders(&mut self, target: &TargetTask) {
        let TaskRef::Key { queue, key } = &target.which else { return };
        for id in self.holders(queue, key) {
            self.doubt(id);
        }
    }

    pub(super) fn updated(
        &mut self,
        update: &UpdateTask,
        answer: &Result<UpdatedTask, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        // The rows do not tell whether the time is a fixed date.
        if let (Ok(updated), Some(due)) = (answer, update.due)
            && let Some(task) = self.tasks.get_mut(&updated.id)
        {
            task.is_dated = matches!(due, DueTime::At(_));
        }
        let Some(id) = self.condition(&update.target, answer, reached)? else { return Ok(()) };
        let now = self.now;

        // The content of a dead task can be corrected before its redrive.
        let corrects_dead =
            self.tasks[&id].state == ModelTaskState::Dead && update.due.is_none() && answer.is_ok();
        if corrects_dead {
            self.change(id, |task| task.late_ack = LateAck::None);
        } else if self.is_changeable(id, answer, reached)? {
            let due = update.due.map_or(self.tasks[&id].may_go(), |due| due_of(due, now));
            self.moved(id, due.min(Millis::MAX_NAMEABLE), answer)?;
        } else {
            return Ok(());
        }

        self.change(id, |task| {
            task.deliver_at = match update.due {
                None => task.deliver_at,
                Some(DueTime::Now) => task.deliver_at.min(now),
                Some(asked) => due_of(asked, now).min(Millis::MAX_NAMEABLE),
            };
            task.priority = update.priority.map_or(task.priority, |priority| priority.0);
            task.payload = update.payload.as_ref().map_or(task.payload, |payload| payload.len() as u64);
            if update.priority.is_some() || update.payload.is_some() || update.metadata.is_some() {
                task.late_ack = LateAck::None;
            }
        });
        self.expect_event(id, EventKind::Updated);
        reached.reach("task updated");
        Ok(())
    }

    pub(super) fn ran_now(
        &mut self,
        target: &TargetTask,
        answer: &Result<UpdatedTask, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        // The group goes on even if the judge is not sure of the task's state.
        if let Ok(updated) = answer
            && let Some(group) = self.tasks.get(&updated.id).and_then(|task| task.group.clone())
        {
            self.queue_of(updated.id).rests.remove(&group);
        }
        if let Ok(updated) = answer
            && self.doubted.contains(&updated.id)
            && let Some(task) = self.tasks.get_mut(&updated.id)
        {
            // The rows do not tell whether the time is a fixed date.
            task.is_dated &= task.due <= self.now;
        }
        let Some(id) = self.condition(target, answer, reached)? else { return Ok(()) };
        if !self.is_changeable(id, answer, reached)? {
            return Ok(());
        }
        ensure!(
            self.tasks[&id].state != ModelTaskState::Blocked,
            "AFTER",
            "task {id} waits for others but was made due"
        );
        let Ok(updated) = answer else { return Ok(()) };
        let may_go = self.tasks[&id].may_go().max(self.tasks[&id].due);
        if may_go > self.now {
            reached.reach("task run now");
            self.expect_event(id, EventKind::Updated);
            let now = self.now;
            self.change(id, |task| (task.is_dated, task.deliver_at) = (false, task.deliver_at.min(now)));
            return self.moved(id, self.now, answer);
        }
        ensure!(
            updated.next_try == may_go,
            "P2",
            "task {id} was already due at {may_go}, but the answer says {}",
            updated.next_try
        );
        Ok(())
    }

    /// Checks that a task was changed only if it was waiting or blocked, and that otherwise the refusal gives the
    /// right reason. Returns whether the task was changed.
    fn is_changeable(
        &self,
        id: TaskId,
        answer: &Result<UpdatedTask, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> Result<bool, Violation> {
        let state = self.tasks[&id].state;
        match answer {
            Ok(_) => {
                let waits = matches!(state, ModelTaskState::Waiting | ModelTaskState::Blocked);
                ensure!(waits, "P3", "task {id} is {state:?} but was changed");
                return Ok(true);
            }
            Err(CommandRefusal::TaskBlocked { blockers, first, .. }) => {
                let on = &self.tasks[&id].waits.on;
                let fits = *blockers as usize == on.len() && on.contains(first);
                ensure!(
                    fits,
                    "AFTER",
                    "task {id} waits for {on:?}, but the answer says {blockers} tasks, one of them {first}"
                );
                reached.reach("run of a blocked task refused");
            }
            Err(CommandRefusal::TaskLeased { until, .. }) => {
                let is_leased =
                    matches!(state, ModelTaskState::Leased { until: known, .. } if known == *until);
                ensure!(is_leased, "P4", "task {id} is {state:?}, not leased until {until}");
                reached.reach("change of a leased task refused");
            }
            Err(CommandRefusal::TaskDead(_)) => {
                ensure!(state == ModelTaskState::Dead, "P4", "task {id} is {state:?}, not dead");
                reached.reach("change of a dead task refused");
            }
            Err(refusal) => {
                let stale = matches!(refusal, CommandRefusal::TaskChanged { .. });
                ensure!(
                    stale,
                    "P4",
                    "a change of task {id}, which is {state:?}, was refused for no reason: {refusal}"
                );
            }
        }
        Ok(false)
    }

    fn moved(
        &mut self,
        id: TaskId,
        due: Millis,
        answer: &Result<UpdatedTask, CommandRefusal>,
    ) -> CheckResult {
        let Ok(updated) = answer else { return Ok(()) };
        // A task that holds up its group keeps its place, and is not tried before that.
        let task = &self.tasks[&id];
        let next_try = if task.held.is_some() { due.max(task.due) } else { due };
        ensure!(
            updated.next_try == next_try && updated.id == id,
            "P2",
            "task {id} is tried next at {} but must be at {next_try}",
            updated.next_try
        );
        self.move_to(id, due);
        Ok(())
    }

    /// Moves a waiting task to another time. If that is later, the task also expires later.
    pub(super) fn move_to(&mut self, id: TaskId, due: Millis) {
        let now = self.now;
        self.change(id, |task| {
            let later = due.since(task.due.max(task.may_go()).max(now));
            task.expires = task.expires.map(|at| after(at, later));
            match &mut task.held {
                Some(until) => *until = due,
                None => task.due = due,
            }
        });
    }

    pub(super) fn queue_set(
        &mut self,
        set: &SetQueue,
        answer: &Result<SetQueueResult, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let name = &set.queue;
        if !name.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let before = self.queue(name).map(|queue| queue.etag);
        let etag = before.unwrap_or(0);
        let SetQueueResult { created, etag: told } = match answer {
            Ok(set) => *set,
            Err(CommandRefusal::QueueExists(_)) => {
                ensure!(
                    set.mode == SetMode::Create && before.is_some(),
                    "STATE",
                    "queue {name} does not exist, but a create was refused as if it did"
                );
                reached.reach("queue exists already");
                return Ok(());
            }
            Err(CommandRefusal::QueueNotFound(_)) => {
                ensure!(
                    set.mode == SetMode::Update && before.is_none(),
                    "STATE",
                    "queue {name} exists but was not found"
                );
                reached.reach("no such queue");
                return Ok(());
            }
            Err(refusal) => {
                let changed = set.mode != SetMode::Create && set.etag.is_some_and(|given| given != etag);
                ensure!(changed, "ETAG", "queue {name} has etag {etag}, but a change was refused: {refusal}");
                reached.reach("stale etag of a queue refused");
                return Ok(());
            }
        };
        let conditional = set.mode != SetMode::Create;
        ensure!(
            !conditional || set.etag.is_none_or(|given| given == etag),
            "ETAG",
            "queue {name} has etag {etag} but was changed with etag {:?}",
            set.etag
        );
        ensure!(
            created == before.is_none(),
            "STATE",
            "the answer says created = {created}, but queue {name} had etag {before:?}"
        );
        let (policies, now) = (&self.policies, self.now);
        let queue = self.queues.entry(name.clone()).or_insert_with(|| QueueModel::new(name, policies));
        let old = queue.settings.clone();
        queue.settings.patch(&set.patch);
        if created || old != queue.settings {
            // The first etag is one that no deleted queue of this name had.
            queue.etag = if queue.etag == 0 { told.max(1) } else { queue.etag + 1 };
        }
        queue.resolve(name, policies, now);
        ensure!(
            told == queue.etag,
            "ETAG",
            "queue {name} has etag {}, but the answer says {told}",
            queue.etag
        );
        self.fresh_etag(name, None, told)?;
        self.touched_queues.insert(name.clone());
        reached.reach("queue set");
        Ok(())
    }

    /// Checks that no deleted queue or schedule of this name had this etag or a higher one.
    pub(super) fn fresh_etag(&self, queue: &QueueName, schedule: Option<&str>, etag: u64) -> CheckResult {
        let name = (queue.clone(), schedule.map(str::to_owned));
        let spent = self.deleted_etags.get(&name).copied().unwrap_or(0);
        ensure!(
            etag == 0 || etag > spent,
            "ETAG",
            "{name:?} has etag {etag}, but a deleted one already had {spent}"
        );
        Ok(())
    }

    /// Remembers the etag of a queue or schedule that is deleted.
    pub(super) fn spend_etag(&mut self, queue: &QueueName, schedule: Option<&str>, etag: u64) {
        let spent = self.deleted_etags.entry((queue.clone(), schedule.map(str::to_owned))).or_insert(0);
        *spent = etag.max(*spent);
    }

    pub(super) fn queue_deleted(
        &mut self,
        name: &QueueName,
        etag: Option<u64>,
        answer: &Result<(), CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if !name.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let known = self.queue(name).map(|queue| (queue.etag, queue.open.len() as u64));
        let doubtful = known.is_some() && self.queues[name].open.iter().any(|id| self.doubted.contains(id));
        match (answer, known) {
            (Ok(()), Some((is, open))) => {
                ensure!(open == 0 || doubtful, "P4", "queue {name} was deleted although it has {open} tasks");
                let schedules = self.queues[name].schedules.len();
                ensure!(
                    schedules == 0,
                    "SLOT",
                    "queue {name} was deleted although it has {schedules} schedules"
                );
                ensure!(
                    etag.is_none_or(|given| given == is),
                    "ETAG",
                    "queue {name} has etag {is} but was deleted with etag {etag:?}"
                );
                let open: Vec<TaskId> = self.queues[name].open.iter().copied().collect();
                open.into_iter().for_each(|id| self.doubt_behind(id));
                let queue = self.queues.remove(name).expect("looked at above");
                self.spend_etag(name, None, queue.etag);
                for id in queue.open {
                    self.change(id, |task| task.state = ModelTaskState::Ended(PURGE));
                    self.doubted.remove(&id);
                }
                reached.reach("queue deleted");
            }
            (Err(CommandRefusal::QueueNotFound(_)), None) => reached.reach("no such queue"),
            (Err(CommandRefusal::QueueChanged { .. }), Some((is, _))) => {
                ensure!(
                    etag.is_some_and(|given| given != is),
                    "ETAG",
                    "queue {name} has etag {is}, but a delete with it was refused"
                );
                reached.reach("stale etag of a queue refused");
            }
            (Err(CommandRefusal::QueueHasSchedules { schedule, .. }), Some(_)) => {
                let has = self.queues[name].schedules.contains_key(schedule);
                ensure!(has, "STATE", "queue {name} has no schedule {schedule}");
                reached.reach("delete of a queue with schedules refused");
            }
            (Err(CommandRefusal::QueueAwaited(_)), Some(_)) => {
                let awaited = self.awaited(name);
                ensure!(
                    awaited > 0 || doubtful,
                    "AFTER",
                    "queue {name} was not deleted because others wait for its tasks, but none do"
                );
            }
            (Err(CommandRefusal::QueueNotEmpty { tasks, .. }), Some((_, open))) => {
                ensure!(
                    (*tasks >= open || doubtful) && *tasks > 0,
                    "P4",
                    "queue {name} has {open} tasks, but the answer says {tasks}"
                );
                reached.reach("delete of a queue with tasks refused");
            }
            (answer, known) => {
                ensure!(false, "STATE", "wrong answer to a delete of queue {name} ({known:?}): {answer:?}")
            }
        }
        Ok(())
    }

    pub(super) fn policies_set(
        &mut self,
        policies: &Policies,
        version: u64,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let newest = policies.version.max(self.policies.version);
        ensure!(version == newest, "STATE", "the policies have version {version} but must have {newest}");
        if !policies.replace(&self.policies) {
            reached.reach("older policies changed nothing");
            return Ok(());
        }
        self.policies = policies.clone();
        for (name, queue) in &mut self.queues {
            queue.resolve(name, &self.policies, self.now);
            self.touched_queues.insert(name.clone());
        }
        reached.reach("policies set");
        Ok(())
    }

    pub(super) fn paused(
        &mut self,
        pause: &PauseQueue,
        answer: &Result<(), CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let name = &pause.queue;
        if !name.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let Some(queue) = self.queue(name) else {
            ensure!(answer.is_err(), "STATE", "queue {name} was paused but does not exist");
            reached.reach("no such queue");
            return Ok(());
        };
        ensure!(answer.is_ok(), "STATE", "queue {name} exists but was not paused or resumed: {answer:?}");
        queue.pause = if pause.paused { PauseState::Asked } else { PauseState::No };
        reached.reach(if pause.paused { "queue paused" } else { "queue resumed" });
        Ok(())
    }

    pub(super) fn group_set(
        &mut self,
        set: &SetGroup,
        answer: &Result<GroupSettings, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (name, now) = (&set.queue, self.now);
        if !name.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let Some(queue) = self.queue(name) else {
            ensure!(answer.is_err(), "STATE", "a group was changed, but its queue {name} does not exist");
            reached.reach("no such queue");
            return Ok(());
        };
        let mut settings = queue.groups.get(&set.group).copied().unwrap_or_default();
        settings.patch(&set.patch);
        ensure!(
            answer.as_ref() == Ok(&settings),
            "STATE",
            "group {} of queue {name} has settings {answer:?} but must have {settings:?}",
            set.group
        );
        queue.groups.insert(set.group.clone(), settings);
        if queue.meters.contains_key(&set.group) {
            queue.meter_of(&set.group, now);
        }
        reached.reach("group set");
        Ok(())
    }

    pub(super) fn purged(
        &mut self,
        rows: &dyn RowReader,
        purge: &PurgeQueue,
        answer: &Result<PurgeResult, CommandRefusal>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let name = &purge.queue;
        if !name.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        let Some(queue) = self.queue(name) else {
            ensure!(answer.is_err(), "STATE", "queue {name} was purged but does not exist");
            reached.reach("no such queue");
            return Ok(());
        };
        let Ok(PurgeResult { count, next }) = answer else {
            ensure!(false, "STATE", "queue {name} exists but was not purged: {answer:?}");
            return Ok(());
        };
        let open: Vec<TaskId> = queue.open.iter().copied().collect();
        if purge.states.and(TaskStates::FINISHED) == TaskStates::FINISHED {
            self.purged_keys(name, purge.before);
        }
        let now = self.now;
        let (mut purged, mut left, mut unsure) = (0, 0, 0_u32);
        for id in open {
            let Some(task) = self.sure(id) else {
                unsure += 1;
                continue;
            };
            if id.counter() >= purge.before.counter() || !purge.states.contains(stored(task.state)) {
                continue;
            }
            if self.used_later.contains(&id) || state_of(row(rows, id).as_ref()).is_open() {
                left += 1;
            } else if task.state == ModelTaskState::Blocked || task.expires.is_some_and(|at| at <= now) {
                // A later lease, or the end of a task that it waits for, may have ended it instead.
                unsure += 1;
                self.doubt(id);
            } else {
                purged += 1;
                self.change(id, |task| task.state = ModelTaskState::Ended(PURGE));
                self.queue_of(id).stats.cancelled += 1;
                self.expect_event(id, EventKind::Cancelled);
            }
        }
        ensure!(
            purged <= *count
                && (!purge.states.and(TaskStates::FINISHED).is_empty() || *count <= purged + unsure),
            "P4",
            "a purge of queue {name} reports {count} tasks, but {purged} are gone, and at most {unsure} more"
        );
        ensure!(
            *count <= purge.limit.max(1),
            "LIMIT",
            "{count} tasks were purged, but the limit is {}",
            purge.limit
        );
        ensure!(
            next.is_some() || purge.after.is_some() || left == 0,
            "P4",
            "the purge of queue {name} is complete, but {left} tasks are left"
        );
        if purged > 0 {
            reached.reach("queue purged");
        }
        if next.is_some() {
            reached.reach("purge stopped at its limit");
        }
        Ok(())
    }
}

/// Returns the state under which the rows store an open task.
fn stored(state: ModelTaskState) -> TaskState {
    match state {
        ModelTaskState::Waiting => TaskState::Waiting,
        ModelTaskState::Blocked => TaskState::Blocked,
        ModelTaskState::Leased { .. } => TaskState::Leased,
        ModelTaskState::Dead => TaskState::Dead,
        ModelTaskState::Ended(_) => TaskState::Done,
    }
}
