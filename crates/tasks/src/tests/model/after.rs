//! Tasks that wait for others: a set of pairs, and the tasks whose dependents have not been told yet.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{BucketId, Millis, TaskId, TaskState};

use super::steps::queue;
use super::{Model, State};
use crate::command::{NewTask, OnDependencyFailure};
use crate::outcome::CommandRefusal;

#[derive(Default)]
pub(super) struct Waits {
    /// Which tasks wait for which others: pairs of the task that is waited for and the task that waits.
    pub(super) edges: BTreeSet<(TaskId, TaskId)>,
    /// Tasks that have ended while others waited for them. The key is the ended task and a second task id: waiting
    /// tasks with higher ids are not affected. The value says whether the ended task was acked.
    pub(super) endings: BTreeMap<(TaskId, TaskId), bool>,
}

impl Waits {
    pub(super) fn count(&self, id: TaskId) -> u32 {
        self.edges.iter().filter(|edge| edge.1 == id).count() as u32
    }
}

impl Model {
    /// Returns the tasks in the `after` field of a new task that have not ended.
    pub(super) fn blockers(
        &self,
        new: &NewTask,
        replaced: Option<TaskId>,
    ) -> Result<BTreeSet<TaskId>, CommandRefusal> {
        let mut open = BTreeSet::new();
        for &id in &new.after {
            if id.bucket() != BucketId::of(&queue(0)) {
                return Err(CommandRefusal::AfterElsewhere(id));
            }
            if id.counter() > self.counter {
                return Err(CommandRefusal::AfterFuture(id));
            }
            let Some(task) = self.tasks.iter().find(|task| task.id == id) else {
                if self.has_failed_lately(id)? && new.on_failure == OnDependencyFailure::Cancel {
                    return Err(CommandRefusal::AfterFailed(id));
                }
                if self.gone.may_have_failed(id) && new.on_failure == OnDependencyFailure::Cancel {
                    return Err(CommandRefusal::AfterForgotten(id));
                }
                continue;
            };
            let failed = replaced == Some(id)
                || match task.state {
                    State::Waiting | State::Blocked | State::Leased { .. } => false,
                    State::Dead => true,
                    State::Finished { end, .. } => end != TaskState::Done,
                };
            if failed && new.on_failure == OnDependencyFailure::Cancel {
                return Err(CommandRefusal::AfterFailed(id));
            }
            if !failed && !matches!(task.state, State::Finished { .. }) {
                open.insert(id);
            }
        }
        Ok(open)
    }

    /// Notes that a task has ended or is dead, so that tasks that wait for it can be updated.
    pub(super) fn notify_dependents(&mut self, id: TaskId, is_done: bool) {
        self.waits.edges.retain(|edge| edge.1 != id);
        if self.waits.edges.iter().any(|edge| edge.0 == id) {
            let bound = TaskId::new(Millis(self.now), id.queue(), self.counter + 1);
            self.waits.endings.insert((id, bound), is_done);
        }
    }

    /// Updates up to `limit` tasks that have waited for a task that has ended.
    pub(super) fn process_endings(&mut self, limit: usize) {
        let mut left = limit;
        while left > 0
            && let Some((&(id, bound), &is_done)) = self.waits.endings.first_key_value()
        {
            let told =
                self.waits.edges.iter().filter(|edge| edge.0 == id && edge.1.counter() < bound.counter());
            let told: Vec<TaskId> = told.map(|edge| edge.1).collect();
            for &dependent in told.iter().take(left) {
                self.tell(id, dependent, is_done);
            }
            if told.len() <= left {
                self.waits.endings.remove(&(id, bound));
            }
            left -= told.len().min(left);
        }
    }

    fn tell(&mut self, id: TaskId, dependent: TaskId, is_done: bool) {
        self.waits.edges.remove(&(id, dependent));
        let position = self.open(dependent).expect("it waits");
        let task = &mut self.tasks[position];
        assert_eq!(task.state, State::Blocked, "only those who wait are told");
        if !is_done && task.new.on_failure == OnDependencyFailure::Cancel {
            return self.end(position, TaskState::Cancelled);
        }
        task.revision += 1;
        if self.waits.count(dependent) == 0 {
            task.state = State::Waiting;
            task.place = task.place.max(self.now);
        }
    }
}

/// What is remembered about tasks that have ended without an ack.
#[derive(Default)]
pub(super) struct Gone {
    /// When each task was cancelled or has expired.
    pub(super) failed: BTreeMap<TaskId, u64>,
    /// For each queue number: the lowest and the highest counter of its purged tasks, and the time of the last purge.
    purged: BTreeMap<u32, (u64, u64, u64)>,
    /// All ranges that `purged` has ever had.
    all_purged: Vec<(u32, u64, u64)>,
}

impl Gone {
    pub(super) fn purge(&mut self, id: TaskId, now: u64) {
        let earlier = self.purged.get(&id.queue()).filter(|(.., at)| now < at + REQUEST_WINDOW_MS);
        let (low, high) = earlier.map_or((u64::MAX, 0), |(low, high, _)| (*low, *high));
        self.purged.insert(id.queue(), (low.min(id.counter()), high.max(id.counter()), now));
        self.all_purged.push((id.queue(), low.min(id.counter()), high.max(id.counter())));
    }

    fn may_have_failed(&self, id: TaskId) -> bool {
        let covers = |&(queue, low, high): &(u32, u64, u64)| {
            queue == id.queue() && (low..=high).contains(&id.counter())
        };
        self.failed.contains_key(&id) || self.all_purged.iter().any(covers)
    }
}

impl Model {
    /// Returns whether a task that is not stored counts as failed.
    fn has_failed_lately(&self, id: TaskId) -> Result<bool, CommandRefusal> {
        let is_recent = |at: &u64| self.now < at + REQUEST_WINDOW_MS;
        if id.counter() == 0 || self.queues.values().all(|queue| queue.number as u16 != id.queue() as u16) {
            return Err(CommandRefusal::AfterUnknown(id));
        }
        match (self.gone.failed.get(&id).filter(|at| is_recent(at)), self.gone.purged.get(&id.queue())) {
            (Some(_), _) => Ok(true),
            (_, Some((low, high, at))) if is_recent(at) && (*low..=*high).contains(&id.counter()) => {
                Err(CommandRefusal::AfterUnknown(id))
            }
            _ => Ok(false),
        }
    }
}
