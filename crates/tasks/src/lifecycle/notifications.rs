//! Changes that the leader reports at once to consumers, and to callers who wait for a task.
//!
//! They are kept only in memory, and only until the next entry. No row depends on them. Whoever misses one, for example
//! because the leader has changed, finds out the same by asking.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_types::{LeaseToken, QueueName, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::rows::State;
use crate::{LeaseOwner, ReplicaFault, RowStore, TaskMachine};

/// Something that has happened in the last log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskNotification {
    /// A report about this lease was refused, because its task is quarantined. True if it would have ended the lease.
    Unsettled(TaskId, LeaseToken, bool),
    /// A lease of this consumer has ended, and not because it has said so.
    Revoked(LeaseOwner, LeaseToken, RevocationReason),
    /// This queue was paused.
    Paused(QueueName),
    /// A task has ended or is dead. Reported only after [`TaskMachine::watch`].
    Ended(TaskId, TaskEnd),
}

/// Why a lease was taken from its consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevocationReason {
    /// The task was cancelled or purged.
    Cancelled,
    /// The task's TTL is over.
    Expired,
    /// The attempt has reached its time limit.
    TimeLimit,
    /// The lease has expired, or the consumer was thought to be lost.
    LeaseLost,
}

/// How a task has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEnd {
    /// Done, dead, cancelled or expired.
    pub state: TaskState,
    /// The result, which is empty if there is none. `None`: the task was done, but is not kept.
    pub result: Option<Bytes>,
    /// Why the task is dead or was cancelled, if that is known.
    pub last_error: String,
}

impl TaskMachine {
    /// Returns the news of the last log entry, once.
    pub fn take_news(&mut self) -> Vec<TaskNotification> {
        let mut news = Vec::new();
        for id in &self.active {
            if let Some(bucket) = &mut self.buckets[usize::from(id.number())] {
                news.append(&mut bucket.notifications.pending);
            }
        }
        news
    }

    /// Begins or stops to report the end of an open task. Watching stops by itself when the task has ended or its
    /// bucket has left.
    pub fn watch(&mut self, id: TaskId, is_watched: bool) {
        let Some(bucket) = &mut self.buckets[usize::from(id.bucket().number())] else { return };
        if is_watched {
            bucket.notifications.watched.insert(id)
        } else {
            bucket.notifications.watched.remove(&id)
        };
    }
}

/// A bucket's pending notifications, and the tasks that callers wait for.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    /// What the leader must pass on after the last log entry.
    pending: Vec<TaskNotification>,
    /// The open tasks whose end is news. Only the leader has any.
    watched: BTreeSet<TaskId>,
}

impl Notifications {
    pub(crate) fn begin_entry(&mut self) {
        self.pending.clear();
    }

    pub(crate) fn push(&mut self, notification: TaskNotification) {
        self.pending.push(notification);
    }
}

impl Bucket {
    /// Notes that the lease of a task is about to be ended, if it has one.
    pub(crate) fn revoke(
        &mut self,
        store: &dyn RowStore,
        id: TaskId,
        state: &State,
        why: RevocationReason,
    ) -> Result<(), ReplicaFault> {
        if state.phase() == TaskState::Leased {
            self.notifications.pending.push(TaskNotification::Revoked(
                self.owner(store, id, state)?,
                state.token,
                why,
            ));
        }
        Ok(())
    }

    /// Notes that a task has ended or is dead, if somebody is watching it.
    #[inline]
    pub(crate) fn notify_waiters(
        &mut self,
        id: TaskId,
        state: TaskState,
        result: Option<&[u8]>,
        error: impl FnOnce() -> String,
    ) {
        if self.notifications.watched.remove(&id) {
            let result = Some(Bytes::copy_from_slice(result.unwrap_or_default()));
            self.notifications
                .pending
                .push(TaskNotification::Ended(id, TaskEnd { state, result, last_error: error() }));
        }
    }
}
