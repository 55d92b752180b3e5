//! What a bucket keeps in memory about unique keys. Only the parent module can access the fields.

use std::cell::Cell;

use crate::rows::head::IndexHead;

/// A bucket's in-memory state for the keys that finished tasks still reserve.
#[derive(Debug, Default)]
pub(crate) struct KeyWindows {
    /// Where to find the key of an ended task that becomes free first.
    pub(super) head: Cell<IndexHead>,
}

impl KeyWindows {
    pub(crate) fn head(&self) -> IndexHead {
        self.head.get()
    }
}
