//! Task keys in the model: to find out who has a key, it looks at every task.

use z4_types::{DurationMs, Millis, QueueName, TaskId, TaskState, labels};

use super::{Model, State, Task, due_at};
use crate::command::{NewTask, OnDependencyFailure, OnKeyConflict, TargetTask, TaskRef, UniqueKey};
use crate::outcome::{CommandRefusal, KeyConflict};

/// What happens to a new task that has a key, depending on whether the key is free.
pub(super) enum Claimed {
    /// The key is free.
    Free,
    /// No task is created. The caller gets the id of this existing task, which has the key.
    By(TaskId),
    /// The new task replaces this existing one, which had the key.
    From(TaskId),
    /// The new task must wait until this existing one has ended.
    Behind(TaskId),
}

impl Model {
    /// Returns the task that has a key. If this task has ended, also returns until when the key is reserved.
    pub(super) fn holder(&self, queue: &QueueName, key: &str) -> Option<(TaskId, Option<u64>)> {
        let has = |task: &&Task| {
            let name = task.new.key.as_ref().map(|key| key.name.as_str());
            task.queue == *queue && name == Some(key) && !matches!(task.state, State::Finished { .. })
        };
        // If two tasks have the key, it is the one that is not blocked.
        let runs = |task: &&Task| task.state != State::Blocked;
        let mut having = self.tasks.iter().filter(has);
        if let Some(task) = having.clone().find(runs).or_else(|| having.next()) {
            return Some((task.id, None));
        }
        let ended = self.windows.get(&(queue.clone(), key.to_owned()));
        ended.filter(|(_, until)| *until > self.now).map(|(id, until)| (*id, Some(*until)))
    }

    /// Returns the other open task with the same key, if there is one.
    pub(super) fn other_holder(&self, id: TaskId) -> Option<TaskId> {
        let one = self.tasks.iter().find(|task| task.id == id)?;
        let name = |task: &Task| task.new.key.as_ref().map(|key| key.name.clone());
        let has = |task: &&Task| {
            task.id != id
                && task.queue == one.queue
                && name(task).is_some()
                && name(task) == name(one)
                && !matches!(task.state, State::Finished { .. })
        };
        self.tasks.iter().find(has).map(|task| task.id)
    }

    /// Called when a lease ends without an ack. If another task is waiting for the key of the leased one, the
    /// leased task is cancelled, and the other one becomes due at `due` or later.
    pub(super) fn yield_to_next(&mut self, position: usize, due: u64) -> Option<u64> {
        let id = self.tasks[position].id;
        let next = self.other_holder(id)?;
        if self.waits.edges.iter().any(|edge| edge.0 == id && edge.1 != next) {
            return None;
        }
        let next = self.open(next)?;
        let (now, next) = (self.now, &mut self.tasks[next]);
        let due = due.max(next.place);
        if due > next.place {
            next.wait_until(due, now);
            next.revision += 1;
        }
        self.end(position, TaskState::Cancelled);
        Some(due)
    }

    /// A task that dies leaves its key to the task behind it.
    pub(super) fn surrender_key(&mut self, position: usize) {
        if self.other_holder(self.tasks[position].id).is_some() {
            let new = &mut self.tasks[position].new;
            labels::set(&mut new.metadata, labels::DEAD_KEY, new.key.take().expect("is shared").name);
        }
    }

    pub(super) fn reclaim_key(&mut self, position: usize) -> Result<(), CommandRefusal> {
        let Task { queue, new, .. } = &self.tasks[position];
        let Some(name) = labels::get(&new.metadata, labels::DEAD_KEY).map(str::to_owned) else {
            return Ok(());
        };
        let window = match self.holder(queue, &name) {
            Some((id, None)) => {
                return Err(CommandRefusal::KeyConflict {
                    key: name.into(),
                    id,
                    conflict: KeyConflict::TakenWhileDead,
                });
            }
            Some((_, Some(until))) => DurationMs(until - self.now),
            None => DurationMs(0),
        };
        self.windows.remove(&(queue.clone(), name.clone()));

        let new = &mut self.tasks[position].new;
        new.metadata.retain(|(label, _)| label != labels::DEAD_KEY);
        new.key = Some(Box::new(UniqueKey { name, window, ..UniqueKey::default() }));
        Ok(())
    }

    fn has_same_dependencies(&self, task: &Task, new: &NewTask) -> bool {
        let waits_for = |id: &TaskId| self.waits.edges.contains(&(*id, task.id));
        let names_same =
            new.after.iter().all(|id| task.new.after.contains(id) && new.on_failure == task.new.on_failure);
        names_same
            && match task.new.on_failure {
                OnDependencyFailure::Run => {
                    self.blockers(new, None).is_ok_and(|open| open.iter().all(waits_for))
                }
                _ => task.new.after.iter().all(|id| !waits_for(id) || new.after.contains(id)),
            }
    }

    /// Cancels a task, and first the one behind it if the target is a key.
    pub(super) fn cancel_if(&mut self, target: &TargetTask) -> Result<(), CommandRefusal> {
        let id = self.tasks[self.target(target)?].id;
        if let (TaskRef::Key { .. }, Some(next)) = (&target.which, self.other_holder(id)) {
            self.cancel(next)?;
        }
        self.cancel(id)
    }

    /// Returns what happens to a new task with this key, and updates the existing task if necessary.
    pub(super) fn claim(
        &mut self,
        queue: &QueueName,
        key: &UniqueKey,
        new: &NewTask,
    ) -> Result<Claimed, CommandRefusal> {
        let name = || Box::from(key.name.as_str());
        let Some((id, until)) = self.holder(queue, &key.name) else { return Ok(Claimed::Free) };
        if let Some(until) = until {
            if key.on_conflict == OnKeyConflict::Keep {
                return Ok(Claimed::By(id));
            }
            return Err(CommandRefusal::KeyUsed { key: name(), id, until: Millis(until) });
        }
        if key.on_conflict == OnKeyConflict::Fail {
            return Err(CommandRefusal::KeyTaken { key: name(), id });
        }
        let now = self.now;
        let of_queue = self.effective(queue).ttl.map(|ttl| ttl.0);
        let position = self.open(id).expect("it holds the key");
        let next = self.other_holder(id);
        let state = self.tasks[position].state;
        let asked = key.on_conflict;
        let waits_behind = matches!(asked, OnKeyConflict::Coalesce | OnKeyConflict::Debounce);
        let changed = match (state, next) {
            (State::Dead, _) => return Ok(Claimed::From(id)),
            (_, next) if asked == OnKeyConflict::Keep => next.unwrap_or(id),
            (_, Some(next)) if waits_behind => next,
            (State::Leased { .. }, None) if waits_behind && new.after.is_empty() => {
                return Ok(Claimed::Behind(id));
            }
            _ => id,
        };
        let position = self.open(changed).expect("it has the key");
        let conflict = |conflict| Err(CommandRefusal::KeyConflict { key: name(), id: changed, conflict });
        let is_leased = matches!(self.tasks[position].state, State::Leased { .. });
        let merges = asked == OnKeyConflict::Keep || (waits_behind && !is_leased);
        if merges && !self.has_same_dependencies(&self.tasks[position], new) {
            return conflict(KeyConflict::Dependencies);
        }
        if !merges && !is_leased && self.waits.edges.iter().any(|edge| edge.0 == id) {
            return conflict(KeyConflict::Dependents);
        }

        let task = &mut self.tasks[position];
        match task.state {
            _ if asked == OnKeyConflict::Keep => Ok(Claimed::By(changed)),
            State::Leased { until, .. } => {
                Err(CommandRefusal::KeyLeased { key: name(), id, until: Millis(until) })
            }
            State::Waiting | State::Blocked if asked == OnKeyConflict::Coalesce => {
                let due = task.next_try().max(now);
                let life = new.ttl.map(|ttl| (ttl.0 + now).saturating_sub(due_at(new, now).max(now)));
                task.ttl_at = life.or(of_queue).map_or(u64::MAX, |life| due + life);
                (task.new.payload, task.new.metadata) = (new.payload.clone(), new.metadata.clone());
                task.late_token = None;
                task.revision += 1;
                Ok(Claimed::By(changed))
            }
            State::Waiting | State::Blocked if key.on_conflict == OnKeyConflict::Debounce => {
                let (due, ttl) = (due_at(new, now), new.ttl.map(|ttl| ttl.0 + now));
                task.held = None;
                let deliver_at = due.max(task.deliver_at);
                task.wait_until(due.max(task.place), now);
                task.deliver_at = deliver_at;
                // The time between due time and expiry is that of the new task.
                let life = ttl.map(|at| at.saturating_sub(due.max(now))).or(of_queue);
                task.ttl_at = life.map_or(u64::MAX, |life| task.place + life);
                (task.new.payload, task.new.metadata) = (new.payload.clone(), new.metadata.clone());
                task.late_token = None;
                task.revision += 1;
                Ok(Claimed::By(changed))
            }
            _ => Ok(Claimed::From(id)),
        }
    }
}
