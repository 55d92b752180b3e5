//! Limits the size of an answer.
//!
//! A small request can ask for gigabytes: all keys, or one large value thousands of times. In a transaction that also
//! writes, every replica would build that answer, and again after each restart. So each request has a budget, and each
//! pair in its answer uses some of it. When it is exceeded, a read ends with an error. A write stops collecting pairs,
//! makes all of its changes, and then answers that it was done.
//!
//! # Invariants
//! - The budget never decides which keys a command changes.
//! # Not here
//! - The history, which has limits of its own, and the list of lease ids.

use crate::batch::Batch;
use crate::pair::KeyValuePair;

/// The largest answer, bytes. A host can pass on 16 MiB from the leader, and headers need some room too.
pub(crate) const ANSWER_BYTES_MAX: usize = 15 << 20;
/// The largest encoded page of the history, bytes. A shard cannot return a larger answer.
pub(crate) const PAGE_BYTES_MAX: usize = 16 << 20;
/// The size of one part of a lease's keys or of a revision's events, bytes.
pub(crate) const LIST_PART_BYTES: usize = if cfg!(test) { 100 } else { 4 << 20 };
/// What a pair costs besides its key and value, bytes. Its numbers and lengths never take more in protobuf.
pub(crate) const PAIR_BYTES: usize = 64;

/// Counts the bytes of one answer.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ResponseBudget {
    spent: usize,
    /// How far the reads for this answer may read ahead.
    pub(crate) batch: Batch,
}

impl ResponseBudget {
    /// Returns the budget of a command. `is_strict` says whether the cluster has version 3.
    pub(crate) fn of_command(is_strict: bool) -> Self {
        Self { spent: 0, batch: if is_strict { Batch::default() } else { Batch::OF_ANY_BYTES } }
    }

    /// Counts more bytes. Returns whether the answer still fits.
    pub(crate) fn spend(&mut self, bytes: usize) -> bool {
        self.spent += bytes;
        !self.is_exceeded()
    }

    /// Gives up the answer.
    pub(crate) fn exceed(&mut self) {
        self.spend(ANSWER_BYTES_MAX + 1);
    }

    /// Returns the bytes that were counted, up to the size of the largest answer.
    pub(crate) fn spent(self) -> usize {
        self.spent.min(ANSWER_BYTES_MAX)
    }

    pub(crate) fn has_room_for(self, bytes: usize) -> bool {
        self.spent + bytes <= ANSWER_BYTES_MAX
    }

    pub(crate) fn is_exceeded(self) -> bool {
        !self.has_room_for(0)
    }
}

/// Returns how many bytes a pair takes in an answer.
pub(crate) fn cost(pair: &KeyValuePair) -> usize {
    pair.key.len() + pair.value.len() + PAIR_BYTES
}
