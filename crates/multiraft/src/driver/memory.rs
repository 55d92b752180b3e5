//! The memory of all working sets, as a running sum. Every pass needs it, and must not visit every shard for it.
//!
//! # Caveats
//! - A working set is counted in its passes and at checkpoints. Changes in between show with its next pass.

use std::collections::BTreeMap;

use z4_store::ShardStore;
use z4_types::ShardId;

/// The bytes of changes that are only in memory. Invariant: `changed` and `frozen` are the sums of `counted`.
#[derive(Debug, Default)]
pub(super) struct WorkingSetMemory {
    counted: BTreeMap<ShardId, (usize, usize)>,
    changed: usize,
    frozen: usize,
}

impl WorkingSetMemory {
    /// Counts a working set again. One that is lent keeps its last count.
    pub(super) fn count(&mut self, store: &ShardStore) {
        if store.is_lent() {
            return;
        }
        let (changed, frozen) = (store.bytes(), store.frozen_bytes());
        let before = self.counted.insert(store.id(), (changed, frozen)).unwrap_or_default();
        self.changed = self.changed - before.0 + changed;
        self.frozen = self.frozen - before.1 + frozen;
    }

    /// Stops counting the working set of a replica that was removed.
    pub(super) fn forget(&mut self, shard: ShardId) {
        let (changed, frozen) = self.counted.remove(&shard).unwrap_or_default();
        self.changed -= changed;
        self.frozen -= frozen;
    }

    /// Returns the bytes that wait for the next checkpoint.
    pub(super) fn changed_bytes(&self) -> usize {
        self.changed
    }

    /// Returns the bytes that the current checkpoint writes.
    pub(super) fn frozen_bytes(&self) -> usize {
        self.frozen
    }
}
