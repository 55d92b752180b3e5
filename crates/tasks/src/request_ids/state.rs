//! What a bucket keeps in memory about request ids. Only the parent module can access the fields.

use std::cell::Cell;

use z4_types::RequestId;

use crate::clock::Elapsed;
use crate::rows::head::IndexHead;

/// A bucket's in-memory state for request ids.
#[derive(Debug, Default)]
pub(crate) struct RequestIds {
    /// Where to find the oldest request id that is remembered.
    pub(super) head: Cell<IndexHead>,
    /// How many request ids the current log entry has remembered. For each of them, the entry deletes a few old ones.
    pub(super) stored_in_entry: u32,
    /// The request ids of tasks that the current log entry has remembered, but not yet added to the index by age.
    pub(super) unindexed: Vec<RequestId>,
    /// When this bucket was opened, in elapsed time. Used by a planted bug, which forgets older request ids.
    pub(super) opened_at: Elapsed,
}

impl RequestIds {
    pub(crate) fn new(opened_at: Elapsed) -> Self {
        Self { opened_at, ..Self::default() }
    }

    pub(crate) fn begin_entry(&mut self) {
        self.stored_in_entry = 0;
    }

    pub(crate) fn head(&self) -> IndexHead {
        self.head.get()
    }
}
