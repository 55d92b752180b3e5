//! Limits the rows that are copied out of a scan, to be used after it.
//!
//! A key can have megabytes, so a number of rows is no limit for memory. Every such loop counts with a [`Batch`].
//!
//! # Invariants
//! - A batch has at least one row, so the loop makes progress.
//! # Not here
//! - The size of an answer: `budget`.

use crate::budget::PAIR_BYTES;

/// A batch ends with the row that takes it to this many rows, or to this many bytes.
const BATCH_ROWS: usize = 500;
pub(crate) const BATCH_BYTES: usize = if cfg!(test) { 300 } else { 1 << 20 };

/// Counts the rows and bytes of one batch. The default is an empty batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batch {
    rows_left: usize,
    bytes_left: usize,
}

impl Default for Batch {
    fn default() -> Self {
        Self { rows_left: BATCH_ROWS, bytes_left: BATCH_BYTES }
    }
}

impl Batch {
    /// The batch of a transaction before cluster version 3. The rows that it reads ahead decide whether it is refused,
    /// so they must not change. The limit for those rows bounds its memory.
    pub(crate) const OF_ANY_BYTES: Self = Self { rows_left: BATCH_ROWS, bytes_left: usize::MAX };

    /// Counts a row. Returns whether there is room for another.
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        self.rows_left = self.rows_left.saturating_sub(1);
        self.bytes_left = self.bytes_left.saturating_sub(bytes + PAIR_BYTES);
        !self.is_full()
    }

    pub(crate) fn is_full(self) -> bool {
        self.rows_left == 0 || self.bytes_left == 0
    }
}
