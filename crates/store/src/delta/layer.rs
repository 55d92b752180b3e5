//! One layer of changes, sorted by key, and how two layers are merged.

use std::mem::take;
use std::sync::Arc;

use super::rows::{Range, RowPosition, Rows};
use super::undo::UndoLog;
use super::{Key, Slot};
use crate::background::sharing_cpu;

/// Memory that a row takes in addition to its long keys and values, bytes: 72 for key and value in a leaf
/// that is filled as usual, plus the headers of its allocations. Measured with `benches/ceiling.rs`.
const ROW_OVERHEAD: usize = 112;

/// Changes of one shard in memory: the newest value of each changed key, or a tombstone if the row was deleted. Only
/// the newest layer of a shard is changed. All others are read-only, and can be shared.
#[derive(Default)]
pub(crate) struct Layer {
    rows: Rows,
    /// The memory that the rows take, bytes. Invariant: the sum of `cost` over the rows.
    bytes: usize,
    /// Set while a savepoint is open.
    pub(crate) undo: Option<UndoLog>,
}

fn cost(key: &Key, slot: &Slot) -> usize {
    ROW_OVERHEAD + Key::heap_bytes(key.as_slice().len()) + slot.heap_bytes()
}

/// Merges an older and a newer change of the same key. Returns `None` if nothing is left of them: the row was
/// created and deleted again.
#[inline]
fn combine(older_is_fresh: bool, newer: Slot) -> Option<Slot> {
    match newer {
        Slot::Tombstone if older_is_fresh => None,
        // A fresh row over an older tombstone: no layer had the key when the row was written, but the base may still
        // have it.
        newer => Some(newer.with_fresh(older_is_fresh)),
    }
}

impl Layer {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn get(&self, key: &Key) -> Option<&Slot> {
        self.rows.find(key).ok().map(|place| self.rows.slot(place))
    }

    /// Returns all rows in key order.
    pub(crate) fn rows(&self) -> Range<'_> {
        self.range(&[], None)
    }

    /// Returns the rows with `from <= key < to`, or with `from <= key` if `to` is `None`.
    pub(crate) fn range(&self, from: &[u8], to: Option<&[u8]>) -> Range<'_> {
        self.rows.range(&Key::new(from), to.map(Key::new))
    }

    /// Adds a row whose key exists neither in any layer nor in the base.
    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let before = self.write(Key::new(key), value, true);
        debug_assert!(
            matches!(before, None | Some(Slot::Tombstone)),
            "insert() of a key that exists: the caller promised it was free"
        );
        self.record(key, before);
    }

    /// Adds or replaces a row.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) {
        let before = self.write(Key::new(key), value, false);
        self.record(key, before);
    }

    /// Removes a row. `absent_below` must return true if neither an older layer nor the base has the key.
    /// Then no tombstone is needed.
    pub(crate) fn delete(&mut self, key: &[u8], absent_below: impl FnOnce() -> bool) {
        let owned = Key::new(key);
        match self.rows.find(&owned) {
            Ok(place) => {
                let before = self.overwrite(place, Slot::Tombstone);
                self.record(key, Some(before));
            }
            Err(_) if absent_below() => {}
            Err(place) => {
                self.add(place, owned, Slot::Tombstone);
                self.record(key, None);
            }
        }
    }

    /// Adds a change from the next newer layer.
    fn add_newer(&mut self, key: Key, slot: Slot) {
        match self.rows.find(&key) {
            Err(place) => self.add(place, key, slot),
            Ok(place) => drop(self.overwrite(place, slot)),
        }
    }

    /// Undoes all changes since the savepoint, and closes it.
    pub(crate) fn roll_back(&mut self) {
        let undo = self.undo.take().expect("a savepoint is open");
        for (key, before) in undo.into_originals() {
            match (self.rows.find(&key), before) {
                (Ok(place), Some(slot)) => drop(self.replace(place, slot)),
                (Ok(place), None) => drop(self.remove(place)),
                (Err(place), Some(slot)) => self.add(place, key, slot),
                (Err(_), None) => {}
            }
        }
    }

    #[inline(always)]
    fn record(&mut self, key: &[u8], before: Option<Slot>) {
        if let Some(undo) = &mut self.undo {
            undo.record(key, before);
        }
    }

    /// Returns the displaced slot, like the functions below. `is_fresh` applies only to a key that is new here.
    #[inline(always)]
    fn write(&mut self, key: Key, value: &[u8], is_fresh: bool) -> Option<Slot> {
        match self.rows.find(&key) {
            Ok(place) => Some(self.replace(place, Slot::new(value, self.rows.slot(place).is_fresh()))),
            Err(place) => {
                self.add(place, key, Slot::new(value, is_fresh));
                None
            }
        }
    }

    #[inline]
    fn overwrite(&mut self, place: RowPosition, newer: Slot) -> Slot {
        match combine(self.rows.slot(place).is_fresh(), newer) {
            Some(combined) => self.replace(place, combined),
            None => self.remove(place),
        }
    }

    #[inline]
    fn replace(&mut self, place: RowPosition, slot: Slot) -> Slot {
        self.bytes += slot.heap_bytes();
        let before = std::mem::replace(self.rows.slot_mut(place), slot);
        self.bytes -= before.heap_bytes();
        before
    }

    #[inline]
    fn remove(&mut self, place: RowPosition) -> Slot {
        let (key, before) = self.rows.remove(place);
        self.bytes -= cost(&key, &before);
        before
    }

    #[inline(always)]
    fn add(&mut self, place: RowPosition, key: Key, slot: Slot) {
        self.bytes += cost(&key, &slot);
        self.rows.add(place, key, slot);
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        // Freeing the rows of a checkpoint takes tens of milliseconds.
        sharing_cpu(take(&mut self.rows).into_rows()).for_each(drop);
    }
}

impl Layer {
    /// Moves up to `rows` rows of a layer into the next older one, unless somebody else uses either.
    pub(super) fn move_rows(older: &mut Arc<Self>, newer: &mut Arc<Self>, rows: usize) {
        let Some(older) = Arc::get_mut(older) else { return };
        let Some(newer) = Arc::get_mut(newer) else { return };
        for (key, slot) in std::iter::from_fn(|| newer.rows.pop_first()).take(rows) {
            newer.bytes -= cost(&key, &slot);
            older.add_newer(key, slot);
        }
    }

    /// Merges a newer layer into this one. Takes O(newer × log older) if nobody else uses this one. Otherwise it is
    /// copied first.
    pub(crate) fn merge_newer(self: Arc<Self>, newer: Arc<Self>) -> Arc<Self> {
        let mut merged = Arc::try_unwrap(self).unwrap_or_else(|shared| Layer {
            rows: shared.rows.clone(),
            bytes: shared.bytes,
            undo: None,
        });
        let mut add = |key, slot| merged.add_newer(key, slot);
        match Arc::try_unwrap(newer) {
            Ok(mut owned) => take(&mut owned.rows).into_rows().for_each(|(key, slot)| add(key, slot)),
            Err(shared) => shared.rows().for_each(|(key, slot)| add(key.clone(), slot.clone())),
        }
        Arc::new(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(layer: &Layer, key: &[u8]) -> Option<(Option<Vec<u8>>, bool)> {
        layer.get(&Key::new(key)).map(|slot| (slot.value().map(<[u8]>::to_vec), slot.is_fresh()))
    }

    #[test]
    fn a_fresh_row_that_is_deleted_leaves_no_trace() {
        let mut layer = Layer::default();
        layer.insert(b"a", b"1");
        layer.put(b"a", &[9; 100]);
        layer.delete(b"a", || panic!("a fresh row needs no look below"));
        assert_eq!((layer.len(), layer.bytes()), (0, 0));
    }

    #[test]
    fn a_row_of_unknown_origin_leaves_a_tombstone_and_comes_back_as_not_fresh() {
        let mut layer = Layer::default();
        layer.put(b"a", b"1");
        layer.delete(b"a", || false);
        layer.delete(b"b", || false);
        layer.delete(b"c", || true);
        assert_eq!(slot(&layer, b"a"), Some((None, false)));
        assert_eq!(slot(&layer, b"b"), Some((None, false)));
        assert_eq!(slot(&layer, b"c"), None);
        layer.insert(b"a", b"2");
        assert_eq!(slot(&layer, b"a"), Some((Some(b"2".to_vec()), false)));
    }

    #[test]
    fn merged_layers_annihilate_what_was_fresh_and_keep_what_may_be_below() {
        let mut older = Layer::default();
        older.insert(b"fresh, deleted", b"1");
        older.insert(b"fresh, changed", b"1");
        older.put(b"old, deleted", b"1");
        older.delete(b"gone, back", || false);
        let mut newer = Layer::default();
        newer.delete(b"fresh, deleted", || false);
        newer.put(b"fresh, changed", b"2");
        newer.delete(b"old, deleted", || false);
        newer.insert(b"gone, back", b"2");
        newer.insert(b"new", b"2");
        let merged = Arc::new(older).merge_newer(Arc::new(newer));
        assert_eq!(slot(&merged, b"fresh, deleted"), None);
        assert_eq!(slot(&merged, b"fresh, changed"), Some((Some(b"2".to_vec()), true)));
        assert_eq!(slot(&merged, b"old, deleted"), Some((None, false)));
        assert_eq!(slot(&merged, b"gone, back"), Some((Some(b"2".to_vec()), false)));
        assert_eq!(slot(&merged, b"new"), Some((Some(b"2".to_vec()), true)));
        let summed: usize = merged.rows().map(|(key, slot)| cost(key, slot)).sum();
        assert_eq!(merged.bytes(), summed);
    }
}
