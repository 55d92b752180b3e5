//! Keys: at most one open task of a queue has a given key. After its end the key stays reserved for as long as the task
//! asked. The exception is a debounced task, which can wait behind a leased one with its key.

use z4_tasks::EventKind;
use z4_tasks::command::{
    DueTime, NewTask, OnDependencyFailure, OnKeyConflict, TargetTask, TaskRef, UniqueKey,
};
use z4_tasks::outcome::CommandRefusal;
use z4_types::{Millis, QueueName, TaskId};

use super::TaskOracle;
use super::state::{KeyStatus, LateAck, ModelTaskState, after, due_of};
use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// Which task a command names, by its id or by its key.
pub(super) enum NamedTask {
    /// The command names this task.
    Task(TaskId),
    /// No task has the key.
    Nobody,
    /// It is uncertain which task has the key.
    Unsure,
}

impl TaskOracle {
    /// Returns the open tasks that have a key.
    pub(super) fn holders(&self, name: &QueueName, key: &str) -> Vec<TaskId> {
        let Some(queue) = self.queues.get(name) else { return Vec::new() };
        let has = |id: &&TaskId| {
            let task = &self.tasks[*id];
            task.key_status != KeyStatus::Surrendered && task.key.as_ref().is_some_and(|known| known.0 == key)
        };
        queue.open.iter().filter(has).copied().collect()
    }

    /// Returns another open task with the key of this one.
    pub(super) fn other_holder(&self, id: TaskId) -> Option<TaskId> {
        let task = &self.tasks[&id];
        self.holders(&task.queue, &task.key.as_ref()?.0).into_iter().find(|other| *other != id)
    }

    /// Returns a new task as it is stored: a debounced one waits for the task with its key, if that may be leased.
    pub(super) fn behind_holder(&self, name: &QueueName, task: &NewTask) -> NewTask {
        let key = task
            .key
            .as_ref()
            .filter(|key| key.on_conflict == OnKeyConflict::Debounce && task.after.is_empty());
        let mut after = key.map_or(Vec::new(), |key| self.holders(name, &key.name));
        after.retain(|id| {
            self.sure(*id).is_none_or(|holder| matches!(holder.state, ModelTaskState::Leased { .. }))
        });

        if after.is_empty() {
            task.clone()
        } else {
            NewTask { after, on_failure: OnDependencyFailure::Run, ..task.clone() }
        }
    }

    /// Notes that the lease of a task has ended without an ack, so that `next` runs in its place.
    pub(super) fn yields(&mut self, id: TaskId, next: TaskId) {
        // From cluster version 3 on, a task with other dependents is retried instead.
        if self.doubted.contains(&next) || self.behind(id).len() > 1 {
            self.doubt(next);
            return self.doubt(id);
        }
        self.change(id, |task| task.state = ModelTaskState::Ended("a newer one with its key"));
        self.expect_event(id, EventKind::Cancelled);
        // It inherits a back-off that only the rows tell.
        self.doubt(next);
    }

    /// Notes that a task was redriven, which gives it the key back that it may have surrendered.
    pub(super) fn reclaims_key(&mut self, id: TaskId) {
        let may_have_surrendered = self.doubted.contains(&id);
        let Some(task) = self.tasks.get_mut(&id) else { return };
        if let Some((_, window)) = &mut task.key
            && (task.key_status == KeyStatus::Surrendered || may_have_surrendered)
        {
            task.key_status = KeyStatus::Reclaimed;
            window.0 = window.0.max(1);
            self.unsure_key(id);
        }
    }

    /// Returns the task that a command names.
    pub(super) fn named(&self, target: &TargetTask) -> NamedTask {
        match &target.which {
            TaskRef::Id(id) => NamedTask::Task(*id),
            TaskRef::Key { queue, key } => match self.holders(queue, key)[..] {
                [id] if !self.doubted.contains(&id) => NamedTask::Task(id),
                [] => NamedTask::Nobody,
                _ => NamedTask::Unsure,
            },
        }
    }

    /// Notes that it is uncertain whether the key of a task is free, because the task may have ended.
    pub(super) fn unsure_key(&mut self, id: TaskId) {
        let task = &self.tasks[&id];
        let Some((key, _)) = task.key.clone().filter(|key| key.1.0 > 0) else { return };
        if let Some(queue) = self.queues.get_mut(&task.queue) {
            queue.used.insert(key, (id, None));
        }
    }

    /// Notes that a purge has freed the keys of finished tasks, up to the task `before`.
    pub(super) fn purged_keys(&mut self, name: &QueueName, before: TaskId) {
        if let Some(queue) = self.queues.get_mut(name) {
            queue
                .used
                .values_mut()
                .filter(|used| used.0.counter() < before.counter())
                .for_each(|used| used.1 = None);
        }
    }

    /// Checks that a new task may have its key. If it replaces an open task with the same key, notes that the old
    /// task has ended.
    pub(super) fn takes_key(
        &mut self,
        name: &QueueName,
        id: TaskId,
        key: &UniqueKey,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        for other in self.holders(name, &key.name) {
            if self.doubted.contains(&other) {
                continue;
            }
            let state = self.tasks[&other].state;
            if key.on_conflict == OnKeyConflict::Debounce && matches!(state, ModelTaskState::Leased { .. }) {
                continue;
            }

            let replaces = match key.on_conflict {
                OnKeyConflict::Replace => {
                    matches!(state, ModelTaskState::Waiting | ModelTaskState::Blocked | ModelTaskState::Dead)
                }
                OnKeyConflict::Keep | OnKeyConflict::Debounce | OnKeyConflict::Coalesce => {
                    state == ModelTaskState::Dead
                }
                OnKeyConflict::Fail => false,
            };
            ensure!(
                replaces,
                "KEY",
                "task {id} was created with key {}, but task {other} has it and is {state:?}",
                key.name
            );
            self.change(other, |task| task.state = ModelTaskState::Ended("another one with its key"));
            self.queue_of(other).stats.cancelled += 1;
            self.expect_event(other, EventKind::Cancelled);
            reached.reach("task replaced by its key");
        }
        let now = self.now;
        let queue = self.queues.get_mut(name).expect("it has a new task");
        if let Some((other, Some(until))) = queue.used.remove(&key.name) {
            let replaced = self.tasks[&other].state == ModelTaskState::Ended("another one with its key");
            ensure!(
                until <= now || replaced,
                "KEY",
                "task {id} was created with key {}, but it is reserved for task {other} until {until}",
                key.name
            );
        }
        Ok(())
    }

    /// Checks a create request that created no task, because a task with the same key already existed.
    pub(super) fn found_by_key(
        &mut self,
        name: &QueueName,
        task: &NewTask,
        id: TaskId,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let Some(key) = &task.key else {
            ensure!(false, "KEY", "a create without a key was answered with the existing task {id}");
            return Ok(());
        };
        let holders = self.holders(name, &key.name);
        let used = self.queues.get(name).and_then(|queue| queue.used.get(&key.name)).copied();
        let in_window = used.is_some_and(|used| used.1.is_none_or(|until| used.0 == id && until > self.now));
        ensure!(
            holders.contains(&id) || in_window && key.on_conflict == OnKeyConflict::Keep,
            "KEY",
            "a create was answered with task {id} for key {}, but {holders:?} have it, or it is reserved: {used:?}",
            key.name
        );
        if key.on_conflict == OnKeyConflict::Keep {
            let is_dead = self.sure(id).is_some_and(|task| task.state == ModelTaskState::Dead);
            ensure!(!is_dead, "KEY", "no new task was created because of task {id}, but that is dead");
            reached.reach("task kept by its key");
            return Ok(());
        }
        ensure!(
            key.on_conflict == OnKeyConflict::Debounce,
            "KEY",
            "a create with policy {:?} was answered with the existing task {id}",
            key.on_conflict
        );
        self.still_due.remove(&id);
        // The rows do not tell whether the time is a fixed date.
        if let Some(known) = self.tasks.get_mut(&id) {
            known.is_dated |= matches!(task.due, DueTime::At(_));
        }
        let Some(known) = self.sure(id) else {
            self.doubt(id);
            return Ok(());
        };
        let is_in_line = matches!(known.state, ModelTaskState::Waiting | ModelTaskState::Blocked);
        ensure!(is_in_line, "KEY", "task {id} is {:?} but was changed", known.state);
        let now = self.now;
        let wanted = due_of(task.due, now).min(Millis::MAX_NAMEABLE);
        let due = wanted.max(known.due);
        let of_queue = self.queues[name].effective.ttl;
        // After it is due, it lives as long as the new task would have lived.
        let life = task.ttl.map(|ttl| after(now, ttl).since(wanted.max(now))).or(of_queue);
        self.change(id, |known| {
            (known.due, known.held) = (due, None);
            known.deliver_at = known.deliver_at.max(wanted);
            known.payload = task.payload.len() as u64;
            known.late_ack = LateAck::None;
            known.expires = life.map(|life| after(due, life));
        });
        self.expect_event(id, EventKind::Updated);
        reached.reach("task debounced");
        Ok(())
    }

    /// Checks that a create request was rightly refused because of its key.
    pub(super) fn key_refused(
        &self,
        name: &QueueName,
        task: &NewTask,
        refusal: &CommandRefusal,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let key = task.key.as_ref().map(|key| key.name.as_str()).unwrap_or_default();
        let holders = self.holders(name, key);
        match refusal {
            CommandRefusal::KeyTaken { id, .. } => {
                ensure!(
                    holders.contains(id),
                    "KEY",
                    "key {key} was refused because of task {id}, but {holders:?} have it"
                );
                reached.reach("key taken");
            }
            CommandRefusal::KeyConflict { id, .. } => {
                let may_be_blocked =
                    self.sure(*id).is_none_or(|holder| holder.state == ModelTaskState::Blocked);
                let has_relationships =
                    may_be_blocked || !task.after.is_empty() || !self.behind(*id).is_empty();
                ensure!(
                    holders.contains(id) && has_relationships,
                    "KEY",
                    "key {key} was refused for no reason: {refusal}"
                );
            }
            CommandRefusal::KeyLeased { id, until, .. } => {
                let leased = self.sure(*id).is_none_or(
                    |task| matches!(task.state, ModelTaskState::Leased { until: known, .. } if known == *until),
                );
                ensure!(
                    leased && holders.contains(id),
                    "KEY",
                    "a key was refused because task {id} is leased until {until}, but it is not"
                );
                reached.reach("key of a leased task refused");
            }
            CommandRefusal::KeyUsed { id, until, .. } => {
                let used = self.queues.get(name).and_then(|queue| queue.used.get(key));
                let keeps =
                    used.is_some_and(|used| used.1.is_none_or(|known| used.0 == *id && known == *until));
                // The task may also have ended in this entry, which only the rows tell.
                let holds = keeps || self.doubted.contains(id) && holders.contains(id);
                ensure!(
                    holds && *until > self.now,
                    "KEY",
                    "key {key} was refused because it is reserved for task {id}, but it is not: {used:?}"
                );
                reached.reach("key of an ended task refused");
            }
            _ => {}
        }
        Ok(())
    }
}
