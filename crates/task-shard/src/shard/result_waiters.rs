//! Callers who wait until a task has ended, on the leader of its shard.
//!
//! Looking at the task and beginning to wait happen in one step, so no end is missed. The state machine then reports
//! the end with the result, even if it deletes the task.
//!
//! # Not here
//! - Limits for the number of callers, and trying again at the next leader: `z4-service`.

use std::collections::BTreeMap;

use z4_host::{Error, ReplySender};
use z4_tasks::{ReplicaFault, TaskEnd};
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{BucketId, BucketSet, DurationMs, Millis, TaskId, TaskState};

use super::{TaskShard, WatcherId};
use crate::rows::ShardRowsRef;

/// What a caller who wants to wait for a task has found.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum TaskWaitState {
    /// The task has ended or is dead.
    Ended(TaskEnd),
    /// The task is in this state. If it is waiting, the time says when it is tried next.
    Open(TaskState, Option<Millis>),
    /// The task has never existed, or ended so long ago that we cannot tell how.
    Unknown,
}

/// Who waits for which task.
#[derive(Default)]
pub(super) struct ResultWaiters(BTreeMap<TaskId, BTreeMap<WatcherId, ReplySender<TaskEnd>>>);

impl ResultWaiters {
    /// Returns the tasks that callers wait for.
    pub(super) fn tasks(&self) -> impl Iterator<Item = TaskId> {
        self.0.keys().copied()
    }

    /// Removes a caller. Returns whether it was the last one who waited for the task.
    pub(super) fn remove(&mut self, task: TaskId, waiter: WatcherId) -> bool {
        let Some(waiters) = self.0.get_mut(&task) else { return false };
        waiters.remove(&waiter);
        waiters.is_empty() && self.0.remove(&task).is_some()
    }

    pub(super) fn ended(&mut self, task: TaskId, end: &TaskEnd) {
        self.0
            .remove(&task)
            .into_iter()
            .flat_map(BTreeMap::into_values)
            .for_each(|reply| reply(Ok(end.clone())));
    }
}

impl TaskShard {
    /// Looks whether a task has ended. If it is open, `waiter` gets its end later, unless
    /// [`crate::WriteRequest::StopWaiting`] comes first. `open_at` is a wall time at which the task is known to have
    /// been open.
    ///
    /// # Errors
    /// If storage fails.
    pub fn wait(
        &mut self,
        rows: &ShardRowsRef<'_>,
        (task, open_at): (TaskId, Millis),
        now: Millis,
        waiter: (WatcherId, ReplySender<TaskEnd>),
    ) -> Result<TaskWaitState, ReplicaFault> {
        let Some(found) = z4_tasks::get(rows, task)? else {
            let is_certain = now < open_at + DurationMs(REQUEST_WINDOW_MS);
            let state =
                self.machine.ending(rows, task)?.filter(|state| is_certain || *state != TaskState::Done);
            return Ok(state.map_or(TaskWaitState::Unknown, |state| {
                let result = (state != TaskState::Done).then(Default::default);
                TaskWaitState::Ended(TaskEnd { state, result, last_error: String::new() })
            }));
        };
        if found.ended_at.is_some() {
            let result = Some(z4_tasks::result(rows, task)?.unwrap_or_default());
            let last_error = found.last_error.filter(|_| found.state != TaskState::Done).unwrap_or_default();
            return Ok(TaskWaitState::Ended(TaskEnd { state: found.state, result, last_error }));
        }
        self.machine.watch(task, true);
        self.results.0.entry(task).or_default().extend([waiter]);
        Ok(TaskWaitState::Open(found.state, found.next_try()))
    }

    /// Tells those who wait for tasks of these buckets that they must ask elsewhere.
    pub(super) fn close_results(&mut self, buckets: &BucketSet, why: impl Fn(BucketId) -> Error) {
        let (closed, kept) = std::mem::take(&mut self.results.0)
            .into_iter()
            .partition(|(task, _)| buckets.contains(task.bucket()));
        self.results.0 = kept;
        for (task, waiters) in closed {
            self.machine.watch(task, false);
            waiters.into_values().for_each(|reply| reply(Err(why(task.bucket()))));
        }
    }
}
