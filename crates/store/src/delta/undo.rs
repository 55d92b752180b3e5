//! The undo log of a savepoint: what a layer held for each key before it was changed.
//!
//! Every write pays for this log, and it is almost never read. So a write only appends its key to one buffer, and old
//! values are moved here instead of being freed.

use std::collections::BTreeMap;

use super::{Key, Slot};

/// The log is compacted each time it has taken this many more bytes of old values. Otherwise an entry that rewrites a
/// large row thousands of times would keep every version.
const COMPACTION_BYTES: usize = if cfg!(test) { 1 << 10 } else { 32 << 20 };

/// See the documentation of the module.
#[derive(Default)]
pub(crate) struct UndoLog {
    /// For each change, the length of its key and whether it has displaced a slot.
    changes: Vec<(u32, bool)>,
    /// The keys of the changes, one after the other.
    keys: Vec<u8>,
    displaced: Vec<Slot>,
    bytes_since_compaction: usize,
}

impl UndoLog {
    /// Records a change. `before` is `None` if the layer did not have the key.
    #[inline(always)]
    pub(super) fn record(&mut self, key: &[u8], before: Option<Slot>) {
        self.push(key, before);
        if self.bytes_since_compaction > COMPACTION_BYTES {
            self.compact();
        }
    }

    pub(crate) fn size(&self) -> UndoLogSize {
        UndoLogSize {
            changes: self.changes.len(),
            key_bytes: self.keys.len(),
            displaced: self.displaced.len(),
        }
    }

    pub(crate) fn with_capacity(size: UndoLogSize) -> Self {
        Self {
            changes: Vec::with_capacity(size.changes),
            keys: Vec::with_capacity(size.key_bytes),
            displaced: Vec::with_capacity(size.displaced),
            bytes_since_compaction: 0,
        }
    }

    /// Returns what the layer held for each key before its first change.
    pub(super) fn into_originals(self) -> BTreeMap<Key, Option<Slot>> {
        let mut keys = &self.keys[..];
        let mut displaced = self.displaced.into_iter();
        let mut originals = BTreeMap::new();
        for (length, has_displaced) in self.changes {
            let key = keys.split_off(..length as usize).expect("each change has a key");
            let before = if has_displaced { displaced.next() } else { None };
            originals.entry(Key::new(key)).or_insert(before);
        }
        originals
    }

    #[inline(always)]
    fn push(&mut self, key: &[u8], before: Option<Slot>) {
        self.changes.push((key.len() as u32, before.is_some()));
        self.keys.extend_from_slice(key);
        if let Some(before) = before {
            self.bytes_since_compaction += before.heap_bytes();
            self.displaced.push(before);
        }
    }

    #[cold]
    fn compact(&mut self) {
        for (key, before) in std::mem::take(self).into_originals() {
            self.push(key.as_slice(), before);
        }
        self.bytes_since_compaction = 0;
    }
}

/// The lengths of an undo log's buffers.
#[derive(Clone, Copy, Default)]
pub(crate) struct UndoLogSize {
    changes: usize,
    key_bytes: usize,
    displaced: usize,
}
