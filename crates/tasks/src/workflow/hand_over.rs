//! The hand-over: how a task that is stored in one place appears in a queue exactly once.
//!
//! # The problem
//! A row waits at a *source*: a table in PostgreSQL, or another bucket. A *sender* must create its task and delete the
//! row, but no commit can do both. If it dies in between, the next sender finds the row and creates the task again. A
//! request id would prevent that for ten minutes only.
//!
//! # Our solution
//! The entry that creates the tasks also stores a *receipt* with their rows, and gives it a new version. A bucket takes
//! further rows only from a sender that names this version. And a sender names a version only for rows that it has
//! selected *after* it has deleted those of that receipt:
//! ```text
//! source   select a b             delete a b, select c              delete c
//!                  │                ↑               │                 ↑
//! bucket           └─▶ offer(7): receipt 8 = a b    └─▶ offer(8): receipt 9 = c
//! ```
//! A sender that knows no version makes an empty offer, which only returns the receipt.
//!
//! Deleting a row at its source doesn't stop an offer that is already in flight. A purge that must know which tasks
//! will never arrive therefore acts as a second sender. Its *withdrawal* puts rows into the receipt, but creates no
//! tasks.
//!
//! # Invariants
//! - A row whose task exists is deleted, or is in the current receipt.
//! - No version is used twice, also after a restore: they are taken from the lease tokens.
//! # Not here
//! - The sender: `hand_over/sender.rs`. The bucket that takes an offer: `apply/offer.rs`. Buckets as sources:
//!   `workflow/outgoing.rs`.
//!
//! Sources: ADR-0057.

mod schedule;
mod sender;

use serde::{Deserialize, Serialize};
use z4_types::{BucketId, DurationMs, Millis, QueueName, RequestId, TaskId};

use crate::task::{DueTime, NewTask};
pub use sender::{HandOverSender, SourceCleanup};

/// Where rows wait that are to become tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandOverSource {
    /// The outgoing rows of a bucket.
    Bucket(BucketId),
    /// The outbox table with this random id.
    Outbox(u128),
}

/// Names a row at its source. A source never uses one twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourceRowId {
    /// Older rows have lower numbers.
    pub number: u64,
    /// Whatever else the source needs to find the row.
    pub tag: u128,
}

/// A row that a sender has selected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRow {
    /// Its name at the source.
    pub id: SourceRowId,
    /// The queue that gets the task.
    pub queue: QueueName,
    /// The task.
    pub task: NewTask,
}

/// Offers rows to a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandOverOffer {
    /// Where the rows are.
    pub source: HandOverSource,
    /// The version of the receipt whose rows were deleted before these were selected.
    pub version: u64,
    /// The queue that gets the tasks.
    pub queue: QueueName,
    /// The rows, the oldest first.
    pub rows: Vec<(SourceRowId, NewTask)>,
}

/// Asks a queue's bucket to take rows without creating their tasks. It obeys the same rules as an offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandOverWithdrawal {
    /// The bucket that stores the rows.
    pub source: BucketId,
    /// The version of the receipt whose rows were deleted before these were found at the source.
    pub version: u64,
    /// The queue that would get the tasks.
    pub queue: QueueName,
    /// The rows.
    pub rows: Vec<SourceRowId>,
    /// Makes it safe to repeat. The receipt alone doesn't tell whether its rows were withdrawn or have arrived.
    pub request: RequestId,
}

/// What a bucket has last taken from a source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOverReceipt {
    /// 0 if it has never taken anything.
    pub version: u64,
    /// The rows whose tasks were created, or withdrawn.
    pub rows: Vec<SourceRowId>,
}

/// The value of an outgoing row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutgoingRow {
    pub(crate) to: QueueName,
    /// When the row was written, by the wall clock.
    pub(crate) since: Millis,
    pub(crate) content: OutgoingContent,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OutgoingContent {
    /// A follow-up or a callback.
    New(Box<NewTask>),
    /// A dead task that moves to its dead-letter queue.
    DeadLetter(TaskId),
    /// A dead letter that moves back.
    SentBack(TaskId),
}

impl OutgoingContent {
    pub(crate) fn dead_task(&self) -> Option<TaskId> {
        match self {
            Self::New(_) => None,
            Self::DeadLetter(id) | Self::SentBack(id) => Some(*id),
        }
    }

    pub(crate) fn batch(&self) -> Option<TaskId> {
        if let Self::New(task) = self { task.batch() } else { None }
    }
}

impl NewTask {
    /// Shortens the delay and the TTL by the time that the task has waited at its source.
    pub fn count_wait(&mut self, waited: DurationMs) {
        if let DueTime::After(delay) = &mut self.due {
            delay.0 = delay.0.saturating_sub(waited.0);
        }
        // One whose time is over is still created, so that somebody can see that it has expired.
        if let Some(ttl) = &mut self.ttl {
            ttl.0 = ttl.0.saturating_sub(waited.0);
        }
    }
}
