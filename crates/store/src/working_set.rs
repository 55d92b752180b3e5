//! The working set (memtable) of one shard: reading, changing and freezing it, and what happens after a checkpoint.
//!
//! One thread owns it. Changes go into the active layer. [`ShardStore::view`] sets that layer aside for the view, which
//! we call rotating. [`ShardStore::freeze`] hands all layers to a checkpoint, which reads them while new changes
//! collect on top.
//!
//! ```text
//! active | rotated … | frozen … | base        from newest to oldest; at most one checkpoint is frozen
//! ```
//!
//! # Invariants
//! - Freezing, taking a view, and the end of a checkpoint, good or bad, do not change what a reader sees.
//! - The base is read as of its last commit. That may be a checkpoint whose rows are still frozen here, which gives the
//!   same rows.
//! - The layers belong to one generation of the shard's rows. [`Store::install`] and [`Store::delete_shard`] replace
//!   the rows and so begin a new generation. From then on the layers are outdated: they are never written to the base,
//!   and [`ShardStore::reset_to_base`] drops them.
//! # Not here
//! - When rotated layers are merged: `delta/rotated.rs`.

mod draft;
mod savepoint;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::sync::Arc;

use z4_types::{Index, ShardId, Term};

use crate::base::{Cursor, Generation, StoredShard};
use crate::delta::{Key, Layer, UndoLogSize, rotated};
use crate::empty_ranges::EmptyRanges;
use crate::meta::digest;
use crate::stack::{self, BaseAccess};
use crate::{CompletedCheckpoint, Error, FrozenChanges, ReadView, RowVisitor, ShardMeta, Store};

pub use draft::DraftRows;
pub use savepoint::Savepoint;

/// The key of the mark of [`ShardStore::discard`]. It is above those of all state machines.
pub(crate) const DISCARDED: &[u8] = b"\xFEdiscarded";

/// The rows of one shard, to read and change them. Changes stay in memory until a checkpoint writes them to the
/// base. Only one `ShardStore` may exist for each shard at a time. It is `Send`.
#[doc(alias = "memtable")]
pub struct ShardStore {
    store: Store,
    shard: ShardId,
    /// The rows in the base. If they are replaced or deleted, these stay as they were, and this store is outdated.
    generation: Arc<Generation>,
    meta: ShardMeta,
    active: Layer,
    /// Layers of changes that views use, and that are therefore read-only, oldest first. Those of a failed
    /// checkpoint come before all others.
    rotated: Vec<Arc<Layer>>,
    frozen: Option<FrozenChanges>,
    /// Whether rows or metadata have changed since the last time that changes were frozen for a checkpoint.
    changed: bool,
    /// Whether this is the copy inside a [`DraftRows`].
    is_draft: bool,
    /// Whether this is only what [`ShardStore::lend`] has left behind.
    is_lent: bool,
    /// Key ranges in which the base has no rows, apart from those that are still frozen here.
    empty: RefCell<EmptyRanges>,
    /// Key ranges that are known to have no rows, so that scans can skip them.
    hidden: RefCell<EmptyRanges>,
    tombstones_scanned: Cell<u64>,
    /// How many changes the last savepoint has seen. The next one reserves room for as many.
    undo_capacity: UndoLogSize,
}

impl ShardStore {
    pub(crate) fn open(store: Store, shard: ShardId, generation: Arc<Generation>) -> Self {
        let mut this = Self {
            store,
            shard,
            meta: generation.stored().meta.clone(),
            generation,
            active: Layer::default(),
            rotated: Vec::new(),
            frozen: None,
            changed: false,
            is_draft: false,
            is_lent: false,
            empty: RefCell::default(),
            hidden: RefCell::default(),
            tombstones_scanned: Cell::new(0),
            undo_capacity: Default::default(),
        };
        this.forget_empty_ranges();
        this
    }

    /// Returns the shard's id.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.shard
    }

    /// Returns the metadata, including changes that are only in memory.
    #[must_use]
    pub fn meta(&self) -> &ShardMeta {
        &self.meta
    }

    /// Returns the digest of all changes and applied indexes so far. Replicas that have applied the same entries
    /// have the same digest.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.meta.digest
    }

    /// Records that the rows now contain the changes of the log entry at `index`. Call it after making those
    /// changes.
    ///
    /// # Panics
    /// Panics if `index` is lower than the last one.
    pub fn set_applied(&mut self, index: Index, term: Term) {
        assert!(
            index >= self.meta.applied,
            "applied goes from {} to {index}: it never goes back",
            self.meta.applied
        );
        self.meta.applied = index;
        self.meta.term = term;
        self.meta.digest = digest::fold(self.meta.digest, index.0);
        self.changed = true;
    }

    /// Adds an applied entry to the history of the shard.
    pub fn note_entry(&mut self, entry: &z4_types::LogEntry) {
        self.meta.history.add(entry);
    }

    /// Drops all changes since the last [`ShardStore::freeze`], for example because an entry is only half applied.
    pub fn rewind(&mut self) {
        let mut rewound = Self::open(self.store.clone(), self.shard, Arc::clone(&self.generation));
        if let Some(frozen) = self.frozen.take() {
            (rewound.meta, rewound.frozen) = (frozen.meta.clone(), Some(frozen));
        }
        *self = rewound;
    }

    /// Returns a view of the rows as of their last checkpoint.
    #[must_use]
    pub fn checkpointed(&self) -> ReadView {
        self.store.checkpointed(self.shard)
    }

    /// Returns the damage that any reader has found in the rows of this shard, until it is repaired.
    #[must_use]
    pub fn damage(&self) -> Option<Error> {
        self.stored().damage()
    }

    /// Returns whether there is such damage. This is cheap as long as the host has found none.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.store.damage_found() > 0 && self.damage().is_some()
    }

    /// Marks the rows as no longer valid, because another replica salvages the shard. The mark is a row, so the
    /// snapshot that replaces the others removes it in the same commit. It does not count for the digest.
    pub fn discard(&mut self) {
        self.active.put(DISCARDED, &[]);
        self.changed = true;
    }

    /// Returns a store of the same shard without rows, from which a machine can be opened if these are damaged.
    #[must_use]
    pub fn blank(&self) -> Self {
        Self::open(self.store.clone(), self.shard, Arc::default())
    }

    /// Takes the working set out, so that another thread can use it. Until it is put back, this store tells the
    /// metadata of this moment and the damage of the base. Its rows must not be read or changed.
    #[must_use]
    pub fn lend(&mut self) -> Self {
        let left = Self {
            store: self.store.clone(),
            shard: self.shard,
            generation: Arc::clone(&self.generation),
            meta: self.meta.clone(),
            active: Layer::default(),
            rotated: Vec::new(),
            frozen: None,
            changed: false,
            is_draft: false,
            is_lent: true,
            empty: RefCell::default(),
            hidden: RefCell::default(),
            tombstones_scanned: Cell::new(0),
            undo_capacity: Default::default(),
        };
        std::mem::replace(self, left)
    }

    /// Returns whether the working set was taken out with [`ShardStore::lend`].
    #[must_use]
    pub fn is_lent(&self) -> bool {
        self.is_lent
    }

    /// Replaces the list of members of the shard's Raft group.
    pub fn set_conf(&mut self, conf: Vec<u8>) {
        self.meta.conf = conf;
        self.changed = true;
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// `Corrupt` or `Internal` if the base cannot be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Error> {
        stack::get(self.layers(), self, key)
    }

    /// Visits the rows with `from <= key < to` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// As [`ShardStore::get`].
    pub fn scan(&self, from: &[u8], to: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), Error> {
        stack::scan(|| self.layers(), self, from, Some(to), visit)
    }

    /// Returns how many tombstones this store's scans have stepped over. The cost tests need this, because scan
    /// callbacks never see tombstones.
    #[must_use]
    pub fn tombstones_scanned(&self) -> u64 {
        self.tombstones_scanned.get()
    }

    /// Calls `found(position, value)` for each of the `keys` that exists, where `position` is the index in `keys`.
    /// The keys must be sorted.
    ///
    /// # Errors
    /// As [`ShardStore::get`].
    pub fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), Error> {
        stack::get_many(|| self.layers(), self, keys, found)
    }

    /// Returns whether lookups have had to wait for the disk lately. [`ShardStore::get_many`] then reads in parallel.
    #[must_use]
    pub fn is_cold(&self) -> bool {
        self.stored().is_cold()
    }

    /// Prefetches, in parallel, the first blocks of scans that start at these keys.
    pub fn prepare_scans(&self, starts: &[&[u8]]) {
        self.stored().load_starts(starts);
    }

    /// Adds a row. The caller guarantees that its key does not exist yet. If the row is deleted before the next
    /// checkpoint, it never reaches the disk.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.mutated(digest::INSERT, key, Some(value));
        self.active.insert(key, value);
    }

    /// Adds or replaces a row.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.mutated(digest::PUT, key, Some(value));
        self.active.put(key, value);
    }

    /// Removes a row, if it exists.
    pub fn delete(&mut self, key: &[u8]) {
        self.mutated(digest::DELETE, key, None);
        let (rotated, frozen, empty) = (&self.rotated, &self.frozen, self.empty.get_mut());
        self.active.delete(key, || {
            empty.end(key).is_some() && stack::find(older_layers(rotated, frozen), key).is_none()
        });
    }

    fn mutated(&mut self, kind: u64, key: &[u8], value: Option<&[u8]>) {
        self.meta.digest = digest::mutation(self.meta.digest, kind, key, value);
        self.changed = true;
        // A draft must keep its own layer apart. Its share of merging is done when it is accepted.
        if !self.is_draft {
            rotated::merge_a_little(&mut self.rotated);
        }
        if value.is_some() {
            self.hidden.get_mut().row_added(key);
        }
    }

    /// Returns how much memory the changes take that were not frozen for a checkpoint yet, bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.active.bytes() + self.rotated.iter().map(|at| at.bytes()).sum::<usize>()
    }

    /// Returns how much memory the changes take that a checkpoint is writing now, bytes.
    #[must_use]
    pub fn frozen_bytes(&self) -> usize {
        self.frozen.as_ref().map_or(0, FrozenChanges::bytes)
    }

    /// Returns all changes since the last call, for a checkpoint that writes them to the base. This takes
    /// constant time. Returns `None` if nothing has changed, or if the rows were replaced and this store waits for
    /// [`ShardStore::reset_to_base`].
    ///
    /// # Panics
    /// Panics if the last checkpoint has not ended yet.
    pub fn freeze(&mut self) -> Option<FrozenChanges> {
        if self.is_outdated() {
            return None;
        }
        assert!(self.frozen.is_none(), "shard {}: the last checkpoint has not ended", self.shard);
        if !self.changed {
            return None;
        }
        self.push_active();
        let layers = std::mem::take(&mut self.rotated).into();
        let frozen = FrozenChanges {
            shard: self.shard,
            generation: self.generation.number,
            id: self.store.next_id(),
            layers,
            meta: self.meta.clone(),
        };
        self.frozen = Some(frozen.clone());
        self.changed = false;
        Some(frozen)
    }

    /// Notes that a checkpoint has ended, and drops the changes that `done` contains from memory. Does nothing if it
    /// has none of this store.
    pub fn installed(&mut self, done: &CompletedCheckpoint) {
        if self.frozen.take_if(|mine| done.frozen.iter().any(|frozen| frozen.id == mine.id)).is_some() {
            self.forget_empty_ranges();
        }
    }

    fn forget_empty_ranges(&mut self) {
        let empty = self.empty.get_mut();
        *empty = EmptyRanges::default();
        if self.generation.stored().is_empty() {
            empty.add(&[], None, 0);
        }
    }

    /// Takes back the changes of a failed checkpoint. They can still be read, and the next checkpoint writes them.
    /// Changes that were frozen before a [`ShardStore::reset_to_base`] are dropped.
    ///
    /// # Panics
    /// Panics if `frozen` is not what the last [`ShardStore::freeze`] of this store returned.
    #[expect(clippy::needless_pass_by_value, reason = "the caller hands the frozen set back")]
    pub fn abandoned(&mut self, frozen: FrozenChanges) {
        if frozen.generation != self.generation.number {
            return;
        }
        let mine = self.frozen.take().expect("abandoned() follows a freeze()");
        assert!(mine.id == frozen.id, "shard {}: this is not the frozen set of this store", self.shard);
        let mut layers = mine.layers.to_vec();
        layers.append(&mut self.rotated);
        self.rotated = layers;
        // Otherwise layers would pile up while the disk stays full.
        rotated::tidy(&mut self.rotated);
        self.changed = true;
    }

    /// Reads the shard again from the base, after [`Store::install`] or [`Store::delete_shard`] has
    /// replaced or deleted its rows. Drops all changes in memory. The applied index may jump forward, or back to 0.
    /// Existing views stay valid.
    ///
    /// A checkpoint of the dropped changes may still be running. It does no harm, since it skips changes to rows
    /// that were replaced. Call [`ShardStore::installed`] or [`ShardStore::abandoned`] at its end as always.
    ///
    /// # Errors
    /// As [`Store::shard`].
    ///
    /// # Panics
    /// Panics if the rows were not replaced since this store was opened or reset: changes would be lost.
    pub fn reset_to_base(&mut self) -> Result<(), Error> {
        assert!(
            self.is_outdated(),
            "shard {}: the rows were not replaced, so resetting would lose changes",
            self.shard
        );
        *self = self.store.shard(self.shard)?;
        Ok(())
    }

    /// Returns whether the shard's rows were replaced or deleted since this store was opened.
    fn is_outdated(&self) -> bool {
        self.store.base().generation(self.shard).number != self.generation.number
    }

    /// Returns a view of the rows at this moment. Later changes do not affect it.
    ///
    /// # Errors
    /// None today. Reserved for a base that cannot be read.
    pub fn view(&mut self) -> Result<ReadView, Error> {
        assert!(!self.is_lent, "shard {}: a view needs the working set", self.shard);
        self.push_active();
        rotated::tidy(&mut self.rotated);
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.layers.iter());
        let layers = frozen.chain(&self.rotated).cloned().rev().collect();
        Ok(ReadView::new(self.shard, self.meta.clone(), layers, self.stored()))
    }

    fn push_active(&mut self) {
        assert!(self.active.undo.is_none(), "shard {}: a savepoint is open", self.shard);
        if self.active.len() > 0 {
            self.rotated.push(Arc::new(std::mem::take(&mut self.active)));
        }
    }

    /// Returns all layers of changes, newest first.
    fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.active).chain(older_layers(&self.rotated, &self.frozen))
    }
}

/// Returns all layers of changes except the newest one, newest first.
fn older_layers<'l>(
    rotated: &'l [Arc<Layer>],
    frozen: &'l Option<FrozenChanges>,
) -> impl Iterator<Item = &'l Layer> {
    let frozen = frozen.iter().flat_map(|frozen| frozen.layers.iter().rev());
    rotated.iter().rev().chain(frozen).map(|layer| &**layer)
}

impl BaseAccess for ShardStore {
    const REMEMBERS_SEEKS: bool = true;

    fn stored(&self) -> Arc<StoredShard> {
        self.generation.stored()
    }

    fn known_absent(&self, key: &[u8]) -> bool {
        self.empty.borrow().end(key).is_some()
    }

    fn cursor(&self, from: &[u8], to: Option<&[u8]>) -> Result<Option<Cursor>, Error> {
        let start = match self.empty.borrow().end(from) {
            Some(None) => return Ok(None),
            Some(Some(end)) if to.is_some_and(|to| end >= to) => return Ok(None),
            Some(Some(end)) => Some(Key::new(end)),
            None => None,
        };
        let start = start.as_ref().map_or(from, Key::as_slice);
        let cursor = Cursor::seek(self.stored(), start, to)?;
        self.empty.borrow_mut().add(start, cursor.empty_until(), cursor.skipped());
        self.count_tombstones(cursor.skipped());
        Ok(Some(cursor))
    }

    fn hidden_until(&self, key: &[u8]) -> Option<Option<Key>> {
        self.hidden.borrow_mut().skip(key)
    }

    fn note_hidden(&self, from: &[u8], to: Option<&[u8]>, tombstones: u64) {
        self.hidden.borrow_mut().add(from, to, tombstones);
    }

    fn count_tombstones(&self, tombstones: u64) {
        self.tombstones_scanned.set(self.tombstones_scanned.get() + tombstones);
    }
}
