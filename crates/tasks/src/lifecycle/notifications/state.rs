//! What a bucket keeps in memory about notifications. Only the parent module can access the fields.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_types::{LeaseToken, QueueName, TaskId, TaskState};

use crate::LeaseOwner;

/// Something that has happened in the last log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskNotification {
    /// A report about this lease was refused, because its task is quarantined. True if it would have ended the lease.
    Unsettled(TaskId, LeaseToken, bool),
    /// A lease of this consumer has ended, and not because it has said so.
    Revoked(QueueName, LeaseOwner, LeaseToken, RevocationReason),
    /// This queue was paused.
    Paused(QueueName),
    /// A task has ended or is dead. Reported only after [`TaskMachine::watch`](crate::TaskMachine::watch).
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

/// A bucket's pending notifications, and the tasks that callers wait for.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    /// What the leader must pass on after the last log entry.
    pub(super) pending: Vec<TaskNotification>,
    /// The open tasks whose end is news. Only the leader has any.
    pub(super) watched: BTreeSet<TaskId>,
}

impl Notifications {
    pub(crate) fn begin_entry(&mut self) {
        self.pending.clear();
    }

    pub(crate) fn push(&mut self, notification: TaskNotification) {
        self.pending.push(notification);
    }
}
