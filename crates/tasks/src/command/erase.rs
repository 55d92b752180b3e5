//! The `Erase` command, which deletes tasks with everything that quotes them. `apply/erase.rs` does the work.

use std::fmt;

use serde::{Deserialize, Serialize};
use z4_types::{QueueName, TaskId, hex, unhex};

use crate::SourceRowId;
use crate::codec::StoredValue as _;

/// How the name of a task without an id begins.
const PENDING_PREFIX: &str = "pending-";

/// Erases tasks of one queue. One command may not get through all of them: see [`ErasureProgress`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EraseTasks {
    /// The queue. Targets in other queues are ignored, so the right to change this queue is all that must be checked.
    pub queue: QueueName,
    /// What to erase, in this order.
    pub targets: Vec<ErasureTarget>,
    /// The queue's events before this sequence number have been cleared for these targets. 0 at first.
    pub next_event: u64,
}

/// A task, or a row that is going to become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErasureTarget {
    /// A task in any state.
    Task(TaskId),
    /// A follow-up or a callback that is on its way to its queue.
    Outgoing(SourceRowId),
    /// The `on_success` callback of this batch.
    SuccessCallback(TaskId),
    /// The `on_end` callback of this batch.
    EndCallback(TaskId),
}

/// How far an [`EraseTasks`] has come. The caller repeats it with the remaining targets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureProgress {
    /// The queue. Whoever keeps examples of its errors must forget them.
    pub queue: QueueName,
    /// How many of the first targets are gone now.
    pub handled: u32,
    /// How many of those had existed.
    pub erased: u32,
    /// The value for the next command.
    pub next_event: u64,
}

impl ErasureTarget {
    /// Reads what `Display` has written.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix(PENDING_PREFIX) {
            Some(digits) => Self::from_row(&unhex(digits)?).ok(),
            None => text.parse().ok().map(Self::Task),
        }
    }

    /// Returns the number of the queue that stores it.
    #[must_use]
    pub fn queue(self) -> u32 {
        match self {
            Self::Task(id) | Self::SuccessCallback(id) | Self::EndCallback(id) => id.queue(),
            Self::Outgoing(row) => crate::rows::key::outgoing_source(row),
        }
    }

    pub(crate) fn task(self) -> Option<TaskId> {
        if let Self::Task(id) = self { Some(id) } else { None }
    }
}

impl fmt::Display for ErasureTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task(id) => write!(f, "{id}"),
            pending => write!(f, "{PENDING_PREFIX}{}", hex(&pending.to_row())),
        }
    }
}
