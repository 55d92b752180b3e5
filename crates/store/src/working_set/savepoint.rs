//! Savepoints, which undo a half-applied entry in time proportional to its changes (ADR-0067).
//!
//! # Invariants
//! - A shard has at most one savepoint. While it is open, only rows change: no view, draft or checkpoint is taken.

use super::ShardStore;
use crate::delta::UndoLog;
use crate::empty_ranges::EmptyRanges;

/// A state that [`ShardStore::roll_back`] can return to.
#[must_use = "release the savepoint, or roll back to it"]
pub struct Savepoint {
    digest: u64,
}

impl ShardStore {
    /// Opens a savepoint.
    ///
    /// # Panics
    /// Panics if one is open already.
    pub fn savepoint(&mut self) -> Savepoint {
        let outer = self.active.undo.replace(UndoLog::with_capacity(self.undo_capacity));
        assert!(outer.is_none(), "shard {}: savepoints do not nest", self.shard);
        Savepoint { digest: self.meta.digest }
    }

    /// Keeps the changes since the savepoint.
    pub fn release(&mut self, _: Savepoint) {
        self.undo_capacity = self.active.undo.take().expect("a savepoint is open").size();
    }

    /// Restores the rows and the digest of the savepoint.
    pub fn roll_back(&mut self, Savepoint { digest }: Savepoint) {
        self.active.roll_back();
        self.meta.digest = digest;

        // A range may have been empty only because of the deletes that were undone.
        *self.hidden.get_mut() = EmptyRanges::default();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use z4_env::MemoryDisk;
    use z4_types::ShardId;

    use crate::{Config, Row, ShardStore, Store};

    /// Each write is a key and the length of its new value. `None` deletes the row.
    fn write(rows: &mut ShardStore, writes: &[(u8, Option<u8>)]) {
        for &(key, length) in writes {
            let exists = rows.get(&[key]).expect("in memory").is_some();
            match length.map(|length| vec![length; length.into()]) {
                Some(value) if exists => rows.put(&[key], &value),
                Some(value) => rows.insert(&[key], &value),
                None => rows.delete(&[key]),
            }
        }
    }

    fn contents(rows: &ShardStore) -> (Vec<Row>, u64) {
        let mut all = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            all.push((key.to_vec(), value.to_vec()));
            true
        };
        rows.scan(&[], &[u8::MAX], &mut visit).expect("in memory");
        (all, rows.digest())
    }

    proptest! {
        #[test]
        fn a_rollback_leaves_no_trace(
            entries in prop::collection::vec(
                (prop::collection::vec((0..24_u8, any::<Option<u8>>()), 0..80), any::<bool>(), any::<bool>()),
                0..12,
            ),
        ) {
            let store = Store::open(Arc::new(MemoryDisk::default()), Config::new("/data")).expect("in memory");
            let [mut tested, mut control] = [1, 2].map(|id| store.shard(ShardId(id)).expect("in memory"));

            for (writes, fails, checkpoints) in entries {
                let savepoint = tested.savepoint();
                write(&mut tested, &writes);
                // A scan remembers which ranges are empty.
                contents(&tested);
                if fails {
                    tested.roll_back(savepoint);
                } else {
                    tested.release(savepoint);
                    write(&mut control, &writes);
                }

                if checkpoints {
                    for rows in [&mut tested, &mut control] {
                        let done = store.checkpoint(rows.freeze().as_slice()).expect("in memory");
                        rows.installed(&done);
                    }
                }
                prop_assert_eq!(contents(&tested), contents(&control));
            }
        }
    }
}
