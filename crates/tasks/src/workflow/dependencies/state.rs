//! What a bucket keeps in memory about dependencies. Only the parent module can access the fields.

use std::cell::Cell;

/// Caches whether a bucket has endings, so that most entries need not scan for them.
#[derive(Debug, Default)]
pub(crate) struct PendingEndings {
    /// Whether tasks have ended and those that wait for them must still be told (see `workflow/dependencies.rs`).
    /// `None`: not known.
    pub(super) exist: Cell<Option<bool>>,
}

impl PendingEndings {
    pub(crate) fn cached(&self) -> Option<bool> {
        self.exist.get()
    }

    pub(crate) fn invalidate(&self) {
        self.exist.set(None);
    }
}
