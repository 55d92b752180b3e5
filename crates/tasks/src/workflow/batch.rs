//! Batches: any number of tasks in any queues, with counts and callbacks.
//!
//! # The problem
//! A callback must come when no task of the batch is open. But the tasks are in several shards, their handlers add
//! more, and a dead one can be redriven at any time. So "my tasks have ended" is never a shard's last word.
//!
//! # Our solution
//! Each bucket counts its own tasks of the batch, in a *part* (`batch/part.rs`). The batch itself is in the bucket of
//! its *home* queue, and lists the queues (`batch/home.rs`). The leader of the home reads all parts, and then reads
//! them again. If none has changed, they all had these counts at the moment between the two rounds.
//! ```text
//! part a   open 0 ───── a handler of b adds a task ──▶ open 1     differs: look again later
//! part b                                ack ─▶ open 0 ─────▶ open 0
//! ```
//! A push could still arrive after the second round. So the leader first *seals* each part, which then refuses pushes,
//! and looks again. A push is therefore either counted or refused. [`Batch::next_steps`] says what the leader must do.
//!
//! If a push gets into one part while others are being sealed, the batch goes on, and its tasks must be able to push
//! into any part. So the leader *reopens* the batch, and then unseals the parts. Reopenings are numbered, so that a
//! delayed command can neither unseal a part after the last count, nor end a batch that was reopened.
//!
//! # Invariants
//! - A bucket has its part before the home lists one of its queues, and that happens before the bucket has a task.
//! - The counts of a part change in the same entry as its tasks.
//!
//! Sources: ADR-0058; Mattern, "Algorithms for distributed termination detection" (1987).

pub(crate) mod home;
pub(crate) mod part;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use z4_types::{BucketId, ClusterVersion, Millis, QueueName, RequestId, TaskId, labels};

use crate::command::{FollowUp, NewTask};

/// A batch, as its home knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// It has the form of a task id of the home, but no task has it.
    pub id: TaskId,
    /// What it is for.
    pub description: String,
    /// The home, and then the other queues that may have tasks of it. Once it is full, only one for each new bucket.
    pub queues: Vec<QueueName>,
    /// Whether its creator has added all tasks.
    pub is_closed: bool,
    /// Whether it was cancelled as a whole. Invariant: then it is closed.
    pub is_cancelled: bool,
    /// Whether all its tasks have once been seen to have ended.
    pub has_ended: bool,
    /// How often it was retried or cancelled. Each part is swept once for each time.
    pub sweeps: u64,
    /// When it had neither open nor dead tasks, and its final counts.
    pub finished: Option<(Millis, BatchCounts)>,
    /// How often it was reopened. Each part is unsealed once for each time.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub(crate) reopenings: u64,
}

/// The tasks of a batch by their state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchCounts {
    /// Waiting, blocked, leased, or on their way to their queue.
    pub open: u64,
    /// Acked.
    pub succeeded: u64,
    /// Dead now.
    pub dead: u64,
    /// Cancelled, purged, expired or lost.
    pub cancelled: u64,
}

/// What one bucket knows about a batch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketBatchState {
    /// Its tasks of the batch.
    pub counts: BatchCounts,
    /// Grows with each change of the counts.
    pub(crate) revision: u64,
    /// The number of the last sweep that has begun here.
    pub(crate) sweep: u64,
    /// The task with which that sweep goes on. `None`: it is complete.
    pub(crate) sweep_from: Option<TaskId>,
    /// Whether tasks that still arrive are cancelled.
    pub(crate) is_cancelled: bool,
    /// Whether pushes and imports are refused, because the batch is about to finish.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub(crate) is_sealed: bool,
    /// The number of the last reopening that has reached this part.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub(crate) reopening: u64,
}

/// The parts of a batch. `None`: a salvage or a restore has lost that part, or the batch has finished.
pub type BucketBatchStates = BTreeMap<BucketId, Option<BucketBatchState>>;

/// Opens a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenBatch {
    /// Its home.
    pub queue: QueueName,
    /// Makes the command safe to repeat.
    pub request: Option<RequestId>,
    /// What it is for.
    pub description: String,
    /// Created when all tasks have succeeded.
    pub on_success: Option<FollowUp>,
    /// Created when for the first time all tasks have ended.
    pub on_end: Option<FollowUp>,
    /// Its first tasks.
    pub tasks: Vec<FollowUp>,
    /// Whether these are all.
    pub is_closed: bool,
}

/// A change of a batch at its home, or of one of its parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchCommand {
    /// Lists a queue whose bucket has its part.
    Join(QueueName),
    /// Lets the callbacks come.
    Close,
    /// Asks for a sweep that cancels its tasks.
    Cancel,
    /// Asks for a sweep that redrives its dead tasks.
    Retry,
    /// Says that no task was open. It is ignored if the batch has got more queues, sweeps or reopenings since.
    Ended {
        /// The sum of its numbers of queues, sweeps and reopenings at that time.
        revision: u64,
        /// The sum of all parts.
        counts: BatchCounts,
    },
    /// Moves a finished batch whose parts are dropped out of the leader's sight.
    Archive,
    /// Creates the part in this bucket, unless it exists.
    OpenPart(BucketId),
    /// Cancels or redrives the next tasks of a part.
    Sweep {
        /// The bucket of the part.
        bucket: BucketId,
        /// See [`Batch::sweeps`].
        number: u64,
        /// Whether it cancels.
        cancels: bool,
    },
    /// Deletes a part of a finished batch.
    DropPart(BucketId),
    /// Makes a part refuse further pushes, unless it has changed. Needs cluster version 3.
    Seal {
        /// The bucket of the part.
        bucket: BucketId,
        /// The revision at which no task was open.
        revision: u64,
    },
    /// Asks for all parts to be unsealed. Needs cluster version 3.
    Reopen,
    /// Makes a part accept pushes again, unless it has seen this reopening. Needs cluster version 3.
    Unseal {
        /// The bucket of the part.
        bucket: BucketId,
        /// The number of the reopening.
        number: u64,
    },
}

impl BatchCommand {
    /// Returns whether the leader must read all parts again, and find them unchanged, before it proposes this step.
    #[must_use]
    pub fn needs_confirmation(&self) -> bool {
        matches!(self, Self::Ended { .. } | Self::Seal { .. })
    }

    /// Returns the bucket that this step of the batch `id` changes.
    #[must_use]
    pub fn bucket(&self, id: TaskId) -> BucketId {
        match self {
            Self::OpenPart(bucket)
            | Self::Sweep { bucket, .. }
            | Self::Seal { bucket, .. }
            | Self::Unseal { bucket, .. }
            | Self::DropPart(bucket) => *bucket,
            _ => id.bucket(),
        }
    }
}

impl Batch {
    /// Returns the buckets of its parts.
    #[must_use]
    pub fn buckets(&self) -> BTreeSet<BucketId> {
        self.queues.iter().map(BucketId::of).collect()
    }

    /// Returns whether pushes into further queues are refused.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.queues.len() >= z4_types::limits::QUEUES_PER_BATCH_MAX
    }

    /// Returns whether it has a part that would count a task of `queue`.
    #[must_use]
    pub fn has_part_for(&self, queue: &QueueName) -> bool {
        let bucket = BucketId::of(queue);
        self.queues.iter().any(|listed| BucketId::of(listed) == bucket)
    }

    /// Returns whether it may list another queue. Follow-ups cannot be refused, so even a full batch lists one queue of
    /// each new bucket. The number of buckets bounds that.
    #[must_use]
    pub fn has_room_for(&self, queue: &QueueName, version: ClusterVersion) -> bool {
        !self.is_full() || version >= ClusterVersion::THIRD && !self.has_part_for(queue)
    }

    /// Returns what the leader of its home must propose, given all its parts. See [`BatchCommand::needs_confirmation`].
    #[must_use]
    pub fn next_steps(&self, parts: &BucketBatchStates, version: ClusterVersion) -> Vec<BatchCommand> {
        let existing = parts.iter().filter_map(|(bucket, part)| Some((*bucket, part.as_ref()?)));
        if self.finished.is_some() {
            let drops = Vec::from_iter(existing.map(|(bucket, _)| BatchCommand::DropPart(bucket)));
            return if drops.is_empty() { vec![BatchCommand::Archive] } else { drops };
        }

        let unswept =
            existing.clone().filter(|(_, part)| part.sweep < self.sweeps || part.sweep_from.is_some());
        let sweep =
            |(bucket, _)| BatchCommand::Sweep { bucket, number: self.sweeps, cancels: self.is_cancelled };
        let mut steps = Vec::from_iter(unswept.map(sweep));

        let unopened = existing.clone().filter(|(_, part)| part.reopening < self.reopenings);
        steps.extend(unopened.map(|(bucket, _)| BatchCommand::Unseal { bucket, number: self.reopenings }));

        let counts = BatchCounts::of(parts);
        let goes_on = counts.open + counts.dead > 0 && !self.is_cancelled;
        if steps.is_empty() && goes_on && existing.clone().any(|(_, part)| part.is_sealed) {
            return vec![BatchCommand::Reopen];
        }

        let has_ended = self.is_closed && steps.is_empty() && counts.open == 0;
        let is_news = !self.has_ended || counts.dead == 0;
        if !has_ended || !is_news {
            return steps;
        }

        // With dead tasks the batch does not finish yet, and with a cancel its parts already refuse pushes.
        if version >= ClusterVersion::THIRD && counts.dead == 0 && !self.is_cancelled {
            let unsealed = existing.filter(|(_, part)| !part.is_sealed);
            steps.extend(
                unsealed.map(|(bucket, part)| BatchCommand::Seal { bucket, revision: part.revision }),
            );
        }
        if steps.is_empty() {
            steps.push(BatchCommand::Ended { revision: self.revision(), counts });
        }
        steps
    }

    /// Returns a number that grows whenever earlier counts of the parts may have become incomplete.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.queues.len() as u64 + self.sweeps + self.reopenings
    }
}

impl BatchCounts {
    /// Returns the sum of the parts. A lost one counts as a cancelled task, so that the batch cannot succeed.
    #[must_use]
    pub fn of(parts: &BucketBatchStates) -> Self {
        let mut sum = Self::default();
        for part in parts.values() {
            let counts = part.as_ref().map_or(Self { cancelled: 1, ..Self::default() }, |part| part.counts);
            sum.open += counts.open;
            sum.succeeded += counts.succeeded;
            sum.dead += counts.dead;
            sum.cancelled += counts.cancelled;
        }
        sum
    }

    /// Returns the number of all tasks.
    #[must_use]
    pub fn total(&self) -> u64 {
        [self.open, self.succeeded, self.dead, self.cancelled].into_iter().fold(0, u64::saturating_add)
    }
}

impl NewTask {
    /// Returns the batch that the task joins.
    #[must_use]
    pub fn batch(&self) -> Option<TaskId> {
        labels::get(&self.metadata, labels::BATCH)?.parse().ok()
    }
}
