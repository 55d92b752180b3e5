//! The sorted map of a layer: a B+ tree that remembers where it was last used for each kind of row.
//!
//! A batch of tasks changes a handful of rows for each task, and most lie next to that of the task before. A plain
//! B-tree searches for each of them from its root, which was the largest cost of applying a batch.
//!
//! So the rows are kept in short *leaves*. For each first byte of a key, a *finger* points to the row that was used
//! last, and mostly the next key is one step from there. Otherwise the *index* finds the leaf. That is a map of the
//! same kind, with a row for each leaf, and with an index of its own.
//!
//! # Invariants
//! - The ranges of the leaves cover all keys without overlap, unless there is no leaf.
//! - Leaf 0 begins with the empty key, and is the only one that may have no rows.
//! - A finger is only a hint. It may point to any leaf, or to none.
//! # Not here
//! - What makes keys in random order cheap: `leaf.rs`.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::key::Key;
use super::leaf::{LEAF_MAX, Leaf};
use super::slot::Slot;

/// Enough for each letter to have its own.
const FINGERS: usize = 64;

/// See the documentation of the module.
pub(crate) struct Rows<V = Slot> {
    /// In no order. Each knows its neighbours.
    leaves: Vec<Leaf<V>>,
    /// The position of each leaf but leaf 0, by its `from`. `None` until there is such a leaf.
    index: Option<Box<Rows<usize>>>,
    /// Each is `leaf * LEAF_MAX + row`. They are atomic, because several threads read a frozen layer.
    fingers: [AtomicU32; FINGERS],
    len: usize,
}

/// Where a row is, or where it would be. It is valid until a row is added or removed.
#[derive(Clone, Copy, Default)]
pub(super) struct RowPosition {
    leaf: usize,
    row: usize,
}

/// Rows in the order of their keys.
pub(crate) struct Range<'r, V = Slot> {
    leaves: &'r [Leaf<V>],
    next: RowPosition,
    to: Option<Key>,
}

impl<V> Rows<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the place of a row, or as an error where it would have to be added.
    #[inline]
    pub(super) fn find(&self, key: &Key) -> Result<RowPosition, RowPosition> {
        let finger = self.finger(key);
        let hint = finger.load(Relaxed) as usize;

        let leaf = hint / LEAF_MAX;
        match self.leaves.get(leaf).and_then(|leaf| leaf.find_near(key, hint % LEAF_MAX)) {
            Some(found) => point_to(finger, leaf, found),
            None => self.search(key),
        }
    }

    #[inline]
    pub(super) fn slot(&self, place: RowPosition) -> &V {
        &self.leaves[place.leaf].row(place.row).1
    }

    #[inline]
    pub(super) fn slot_mut(&mut self, place: RowPosition) -> &mut V {
        self.leaves[place.leaf].value_mut(place.row)
    }

    /// Adds a row where [`Rows::find`] has missed it.
    #[inline(always)]
    pub(super) fn add(&mut self, mut place: RowPosition, key: Key, value: V) {
        if self.leaves.is_empty() {
            self.leaves = vec![Leaf::new(Key::new(&[]))];
        }
        if self.leaves[place.leaf].len() == LEAF_MAX {
            place = self.split(place);
        }
        self.leaves[place.leaf].insert(place.row, key, value);
        self.len += 1;
    }

    #[inline]
    pub(super) fn remove(&mut self, place: RowPosition) -> (Key, V) {
        let removed = self.leaves[place.leaf].remove(place.row);
        self.len -= 1;
        if self.leaves[place.leaf].len() == 0 && place.leaf > 0 {
            self.remove_leaf(place.leaf);
        }
        removed
    }

    pub(super) fn pop_first(&mut self) -> Option<(Key, V)> {
        let first = self.leaves.first()?;
        let leaf = if first.len() > 0 { 0 } else { first.next? };
        Some(self.remove(RowPosition { leaf, row: 0 }))
    }

    /// Returns the rows with `from <= key < to`.
    pub(super) fn range(&self, from: &Key, to: Option<Key>) -> Range<'_, V> {
        let (Ok(next) | Err(next)) = self.find(from);
        Range { leaves: &self.leaves, next, to }
    }

    /// Returns all rows, in no particular order.
    pub(super) fn into_rows(self) -> impl Iterator<Item = (Key, V)> {
        self.leaves.into_iter().flat_map(Leaf::into_rows)
    }

    /// The slow path of [`Rows::find`]: locates the leaf, then searches it.
    #[inline(never)]
    fn search(&self, key: &Key) -> Result<RowPosition, RowPosition> {
        let finger = self.finger(key);
        let mut leaf = finger.load(Relaxed) as usize / LEAF_MAX;
        if !self.leaves.get(leaf).is_some_and(|leaf| leaf.covers(key)) {
            leaf = self.index.as_ref().and_then(|index| index.floor(key)).unwrap_or(0);
        }
        point_to(finger, leaf, self.leaves.get(leaf).map_or(Err(0), |leaf| leaf.find(key)))
    }

    #[inline]
    fn finger(&self, key: &Key) -> &AtomicU32 {
        let first_byte = key.as_slice().first().copied().unwrap_or(0);
        &self.fingers[usize::from(first_byte) % FINGERS]
    }

    /// Splits a full leaf, and returns where `place` is afterwards.
    fn split(&mut self, place: RowPosition) -> RowPosition {
        // Keys mostly come in ascending order. Splitting near them leaves almost full leaves behind, not half ones.
        let at = place.row.clamp(LEAF_MAX / 2, LEAF_MAX - LEAF_MAX / 8);
        let new = self.leaves[place.leaf].split_off(at);
        let upper = self.leaves.len();

        let index = self.index.get_or_insert_default();
        let Err(free) = index.find(new.from()) else { unreachable!("no two leaves begin alike") };
        index.add(free, new.from().clone(), upper);

        self.leaves.push(new);
        self.link(upper, self.leaves[place.leaf].next);
        self.link(place.leaf, Some(upper));
        if place.row > at { RowPosition { leaf: upper, row: place.row - at } } else { place }
    }

    /// Removes an empty leaf. The one before it takes over its range, and the last one its position.
    fn remove_leaf(&mut self, at: usize) {
        let Leaf { previous, next, .. } = self.leaves[at];
        let to = next.map(|next| self.leaves[next].from().clone());
        self.leaves[previous].end_at(to);
        self.link(previous, next);

        let index = self.index.as_mut().expect("there are several leaves");
        index.remove(index.place_of(self.leaves.swap_remove(at).from()));
        if let Some(moved @ &Leaf { previous, next, .. }) = self.leaves.get(at) {
            *index.slot_mut(index.place_of(moved.from())) = at;
            self.link(previous, Some(at));
            self.link(at, next);
        }
    }

    fn link(&mut self, leaf: usize, next: Option<usize>) {
        self.leaves[leaf].next = next;
        if let Some(next) = next {
            self.leaves[next].previous = leaf;
        }
    }
}

/// Moves a finger to the result of a search in `leaf`, and returns that result as a place.
#[inline]
fn point_to(
    finger: &AtomicU32,
    leaf: usize,
    found: Result<usize, usize>,
) -> Result<RowPosition, RowPosition> {
    let (Ok(row) | Err(row)) = found;
    finger.store((leaf * LEAF_MAX + row.min(LEAF_MAX - 1)) as u32, Relaxed);
    if found.is_ok() { Ok(RowPosition { leaf, row }) } else { Err(RowPosition { leaf, row }) }
}

impl Rows<usize> {
    /// Returns the value of the last row whose key is at most `key`.
    fn floor(&self, key: &Key) -> Option<usize> {
        let place = match self.search(key) {
            Ok(place) => place,
            Err(RowPosition { leaf: leaf @ 1.., row: 0 }) => {
                let leaf = self.leaves[leaf].previous;
                RowPosition { leaf, row: self.leaves[leaf].len().checked_sub(1)? }
            }
            Err(RowPosition { leaf, row }) => RowPosition { leaf, row: row.checked_sub(1)? },
        };
        Some(*self.slot(place))
    }

    fn place_of(&self, from: &Key) -> RowPosition {
        self.find(from).unwrap_or_else(|_| unreachable!("each leaf is in the index"))
    }
}

impl<'r, V> Iterator for Range<'r, V> {
    type Item = (&'r Key, &'r V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut leaf = self.leaves.get(self.next.leaf)?;
        if self.next.row == leaf.len() {
            self.next = RowPosition { leaf: leaf.next?, row: 0 };
            leaf = &self.leaves[self.next.leaf];
        }
        let (key, value) = leaf.row(self.next.row);
        self.next.row += 1;
        self.to.as_ref().is_none_or(|to| key < to).then_some((key, value))
    }
}

impl<V> Default for Rows<V> {
    fn default() -> Self {
        Self { leaves: Vec::new(), index: None, fingers: [const { AtomicU32::new(0) }; FINGERS], len: 0 }
    }
}

impl<V: Clone> Clone for Rows<V> {
    fn clone(&self) -> Self {
        Self { leaves: self.leaves.clone(), index: self.index.clone(), len: self.len, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u16) -> Key {
        // Keys differ early or late, are short or long, and some are the beginning of others.
        let [high, low] = (number / 2).to_be_bytes();
        let middle = vec![0; usize::from(high) * 6];
        Key::new(&[&[high][..], &middle, &[low], &[0][..usize::from(number % 2)]].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Each step adds or removes a run of keys that ascends, descends or jumps.
        #[test]
        fn it_is_a_sorted_map(
            steps in prop::collection::vec((any::<bool>(), 0..6_000u16, 0..3_000u16, prop::sample::select(vec![1, 5_999, 7, 257])), 0..25),
        ) {
            let mut rows = Rows::default();
            let mut model = std::collections::BTreeSet::new();
            for (adds, first, count, stride) in steps {
                for number in std::iter::successors(Some(first), |number| Some((number + stride) % 6_000)).take(count.into()) {
                    let found = rows.find(&key(number));
                    prop_assert_eq!(found.is_ok(), if adds { !model.insert(number) } else { model.remove(&number) });
                    match found {
                        Err(place) if adds => rows.add(place, key(number), Slot::Tombstone),
                        Ok(place) if !adds => prop_assert!(rows.remove(place).0 == key(number)),
                        _ => {}
                    }
                }

                let range = rows.range(&key(first), Some(key(first + count))).map(|(key, _)| key.clone());
                prop_assert!(range.eq(model.range(first..first + count).copied().map(key)));
                prop_assert!(rows.pop_first().map(|(key, _)| key) == model.pop_first().map(key));
                prop_assert_eq!(rows.len(), model.len());
                prop_assert!(rows.leaves.iter().all(|leaf| leaf.capacity() <= 8 * leaf.len()));
            }
            prop_assert!(std::iter::from_fn(|| rows.pop_first()).map(|(key, _)| key).eq(model.into_iter().map(key)));
        }
    }
}
