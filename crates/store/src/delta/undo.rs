//! The undo log of a savepoint: what a layer held for each key before it was changed.
//!
//! Old values are moved here instead of being freed, so a change copies only its key.

use super::{Key, Slot};

/// The log is compacted each time it has taken this many more bytes of old values. Otherwise an entry that rewrites a
/// large row thousands of times would keep every version.
const COMPACTION_BYTES: usize = if cfg!(test) { 1 << 10 } else { 32 << 20 };

/// See the documentation of the module.
pub(crate) struct UndoLog {
    /// `None` means that the layer did not have the key. Invariant: the changes of each key are in their order.
    changes: Vec<(Key, Option<Slot>)>,
    bytes_since_compaction: usize,
}

impl UndoLog {
    pub(crate) fn with_capacity(changes: usize) -> Self {
        Self { changes: Vec::with_capacity(changes), bytes_since_compaction: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    #[inline]
    pub(super) fn added(&mut self, key: Key) {
        self.changes.push((key, None));
    }

    #[inline]
    pub(super) fn displaced(&mut self, key: Key, before: Slot) {
        self.bytes_since_compaction += before.heap_bytes();
        self.changes.push((key, Some(before)));
        if self.bytes_since_compaction > COMPACTION_BYTES {
            self.compact();
        }
    }

    pub(super) fn into_newest_first(self) -> impl Iterator<Item = (Key, Option<Slot>)> {
        self.changes.into_iter().rev()
    }

    /// Keeps only the oldest change of each key, which is the one that a rollback ends with.
    #[cold]
    fn compact(&mut self) {
        self.changes.sort_by(|(one, _), (other, _)| one.cmp(other));
        self.changes.dedup_by(|(newer, _), (older, _)| newer == older);
        self.bytes_since_compaction = 0;
    }
}
