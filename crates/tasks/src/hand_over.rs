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
//! # Invariants
//! - A row whose task exists is deleted, or is in the current receipt.
//! - No version is used twice, also after a restore: they are taken from the lease tokens.
//! # Not here
//! - The sender: `hand_over/sender.rs`. Buckets as sources: `outgoing.rs`.
//!
//! Sources: ADR-0057.

mod sender;

use serde::{Deserialize, Serialize};
use z4_types::{BucketId, Duration, QueueName};

use crate::bucket::Bucket;
use crate::codec::{Stored as _, encode_create, read_create};
use crate::command::{Due, NewTask};
use crate::link::Standings;
use crate::outcome::{Made, Outcome, Refusal};
use crate::rows::key;
use crate::stored_texts::StoredText;
use crate::{Fault, Store};
pub use sender::{Cleanup, Sender};

/// Where rows wait that are to become tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The outgoing rows of a bucket.
    Bucket(BucketId),
    /// The outbox table with this random id.
    Outbox(u128),
}

/// Names a row at its source. A source never uses one twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RowId {
    /// Older rows have lower numbers.
    pub number: u64,
    /// Whatever else the source needs to find the row.
    pub tag: u128,
}

/// A row that a sender has selected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRow {
    /// Its name at the source.
    pub id: RowId,
    /// The queue that gets the task.
    pub queue: QueueName,
    /// The task.
    pub task: NewTask,
}

/// Offers rows to a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Where the rows are.
    pub source: Source,
    /// The version of the receipt whose rows were deleted before these were selected.
    pub version: u64,
    /// The queue that gets the tasks.
    pub queue: QueueName,
    /// The rows, the oldest first.
    pub rows: Vec<(RowId, NewTask)>,
}

/// What a bucket has last taken from a source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// 0 if it has never taken anything.
    pub version: u64,
    /// The rows whose tasks were created.
    pub rows: Vec<RowId>,
}

/// The answer to an [`Offer`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// The current receipt. It may be that of another sender.
    pub receipt: Receipt,
    /// Rows of an outbox that were refused, and would be again.
    pub refused: Vec<(RowId, Refusal)>,
    /// Why the remaining rows have to wait.
    pub obstacle: Option<Refusal>,
}

impl NewTask {
    /// Shortens the delay and the TTL by the time that the task has waited at its source.
    pub fn count_wait(&mut self, waited: Duration) {
        if let Due::After(delay) = &mut self.due {
            delay.0 = delay.0.saturating_sub(waited.0);
        }
        // One whose time is over is still created, so that somebody can see that it has expired.
        if let Some(ttl) = &mut self.ttl {
            ttl.0 = ttl.0.saturating_sub(waited.0);
        }
    }
}

impl Refusal {
    /// Returns whether a create was refused only for lack of room.
    fn will_pass(&self) -> bool {
        matches!(self, Self::BacklogFull { .. } | Self::TooManyGroups(_) | Self::TooManyQueues(_))
    }
}

impl Bucket {
    pub(crate) fn take_offer(&mut self, store: &mut dyn Store, offer: Offer) -> Result<Taken, Fault> {
        let receipt_key = key::receipt(self.id, offer.source);
        let mut taken =
            Taken { receipt: Receipt::load(store, &receipt_key)?.unwrap_or_default(), ..Taken::default() };
        if offer.version != taken.receipt.version {
            return Ok(taken);
        }

        let mut rows = Vec::new();
        for (row, task) in offer.rows {
            let mut made = self.create_single(store, &offer.queue, &task)?;

            // A bad row of an outbox stays in its table. A follow-up has no such place, and must not vanish.
            if matches!(offer.source, Source::Bucket(_)) && made.as_ref().is_err_and(|why| !why.will_pass()) {
                made = self.create_dead(store, &offer.queue, task)?;
            }

            match made {
                Ok(_) => rows.push(row),
                // Later rows must not overtake this one.
                Err(why) if why.will_pass() => {
                    taken.obstacle = Some(why);
                    break;
                }
                Err(why) => taken.refused.push((row, why)),
            }
        }

        if !rows.is_empty() {
            taken.receipt = Receipt { version: self.next_token().0, rows };
            taken.receipt.save(store, &receipt_key);
        }
        Ok(taken)
    }

    fn create_single(
        &mut self,
        store: &mut dyn Store,
        queue: &QueueName,
        task: &NewTask,
    ) -> Result<Result<Made, Refusal>, Fault> {
        let command = encode_create(queue, None, std::slice::from_ref(task));
        match self.create(store, read_create(&command)?, &Standings::new())? {
            Outcome::Created(mut made) => Ok(made.remove(0)),
            _ => unreachable!("a create without links has no other outcome"),
        }
    }

    /// Creates a task whose key is taken as a dead one, without the key.
    fn create_dead(
        &mut self,
        store: &mut dyn Store,
        queue: &QueueName,
        mut task: NewTask,
    ) -> Result<Result<Made, Refusal>, Fault> {
        let key = task.key.take().map(|key| key.name).unwrap_or_default();
        task.after.clear();
        let made = self.create_single(store, queue, &task)?;

        // In a cancelled batch, it has ended already.
        if let Ok(Made { id, .. }) = made
            && let Some(found) = self.find(store, id)?.filter(|found| !found.state.phase.is_finished())
        {
            self.kill(store, id, &found, StoredText::KeyWasTaken(&key))?;
        }
        Ok(made)
    }
}
