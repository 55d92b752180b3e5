//! Drafts: changes of a shard that are made on another thread, and added to the working set later or never.
//!
//! A user's state machine may hang or panic in the middle of an entry. So it cannot have the working set itself, which
//! checkpoints need. It gets a draft, which shares the read-only layers and collects new changes in a layer of its own.
//!
//! A view would keep the base as it was, and the space of its files would not return for as long as the machine hangs.
//! A draft reads the newest base instead. That gives the same rows: the working set does not change while its draft
//! exists, so a checkpoint can only write rows that the draft has in its layers anyway.
//!
//! # Invariants
//! - A shard has at most one draft, and its working set is not changed until the draft is accepted or dropped.

use std::sync::Arc;

use super::ShardStore;
use crate::ShardMeta;
use crate::delta::{Layer, rotated};
use crate::empty_ranges::EmptyRanges;

/// A private copy of the rows of a shard. Creating it copies no rows. See [`ShardStore::draft`].
pub struct DraftRows {
    /// Invariant: its newest read-only layer has the changes that were kept.
    rows: ShardStore,
    /// The digest of the rows that the draft started from.
    origin: u64,
    /// The metadata at the last [`DraftRows::keep`].
    kept: ShardMeta,
}

impl ShardStore {
    /// Returns a draft of the rows. Do not change this store before [`ShardStore::accept`]. Checkpoints and views go
    /// on as usual.
    pub fn draft(&mut self) -> DraftRows {
        self.push_active();
        rotated::tidy(&mut self.rotated);
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.layers.iter());
        let shared = frozen.chain(&self.rotated).cloned();
        let rows = Self {
            store: self.store.clone(),
            shard: self.shard,
            generation: Arc::clone(&self.generation),
            meta: self.meta.clone(),
            active: Layer::default(),
            rotated: shared.chain([Arc::new(Layer::default())]).collect(),
            frozen: None,
            changed: false,
            is_draft: true,
            is_lent: false,
            empty: self.empty.clone(),
            hidden: std::mem::take(&mut self.hidden),
            tombstones_scanned: Default::default(),
            undo_capacity: Default::default(),
        };
        DraftRows { rows, origin: self.meta.digest, kept: self.meta.clone() }
    }

    /// Takes over the changes of `draft` up to its last [`DraftRows::keep`], and drops the later ones.
    ///
    /// # Panics
    /// Panics if this store has changed since the draft was made.
    pub fn accept(&mut self, draft: DraftRows) {
        let DraftRows { mut rows, origin, kept } = draft;
        assert_eq!(origin, self.meta.digest, "shard {}: the rows have changed under a draft", self.shard);
        // A range may have been empty only because of changes that are dropped now.
        *self.hidden.get_mut() = if rows.meta == kept { rows.hidden.take() } else { EmptyRanges::default() };
        if let Some(changes) = rows.rotated.pop().filter(|changes| changes.len() > 0) {
            let count = changes.len();
            self.rotated.push(changes);
            // Layers cannot be merged while the draft shares them.
            drop(rows);
            (0..count).for_each(|_| rotated::merge_a_little(&mut self.rotated));
        }
        self.changed |= self.meta != kept;
        self.meta = kept;
    }

    /// Adds something to the digest that is not a row, but must be equal on all replicas.
    pub fn add_to_digest(&mut self, hash: u64) {
        self.meta.digest = crate::meta::digest::fold(self.meta.digest, hash);
        self.changed = true;
    }
}

impl DraftRows {
    /// Returns the rows, to read and change them. They must not be frozen, and no view may be taken of them.
    pub fn rows(&mut self) -> &mut ShardStore {
        &mut self.rows
    }

    /// Marks all changes so far as complete. Returns how much memory they take, bytes.
    pub fn keep(&mut self) -> usize {
        let older = self.rows.rotated.pop().expect("a draft has a layer of its own");
        let newer = Arc::new(std::mem::take(&mut self.rows.active));
        let kept = if older.len() == 0 { newer } else { older.merge_newer(newer) };
        let bytes = kept.bytes();
        self.rows.rotated.push(kept);
        self.kept.clone_from(&self.rows.meta);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use z4_env::RealDisk;
    use z4_types::ShardId;

    use crate::{Config, ShardStore, Store};

    fn keys(rows: &ShardStore) -> Vec<u8> {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(key[0]);
            true
        };
        rows.scan(&[], &[255], &mut visit).expect("reads");
        keys
    }

    fn checkpoint(store: &Store, rows: &mut ShardStore) {
        let done = store.checkpoint(rows.freeze().as_slice()).expect("writes");
        rows.installed(&done);
    }

    #[test]
    fn a_draft_outlives_checkpoints_without_holding_the_base_and_only_kept_changes_count() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(Arc::new(RealDisk), Config::new(dir.path())).expect("opens");
        let mut rows = store.shard(ShardId(1)).expect("opens");
        (0..6).for_each(|key| rows.insert(&[key], b""));
        checkpoint(&store, &mut rows);
        rows.insert(&[6], b"");
        let (mut draft, old_base) =
            (rows.draft(), Arc::downgrade(&store.base().generation(ShardId(1)).stored()));
        assert_eq!(keys(draft.rows()).len(), 7);
        checkpoint(&store, &mut rows);
        assert!(old_base.upgrade().is_none(), "its files can be closed");
        draft.rows().delete(&[6]);
        draft.rows().insert(&[7], b"");
        draft.keep();
        let digest = draft.rows().digest();
        (0..6).for_each(|key| draft.rows().delete(&[key]));
        assert_eq!(keys(draft.rows()), [7]);
        rows.accept(draft);
        checkpoint(&store, &mut rows);
        assert_eq!((keys(&rows), rows.digest()), (vec![0, 1, 2, 3, 4, 5, 7], digest));
    }
}
