//! The sorted map of a layer. It remembers where it was last used for each kind of row.
//!
//! A batch of tasks changes a handful of rows for each task, and each row lies next to that of the task before. A plain
//! B-tree searches for each of them from its root, which was the largest cost of applying a batch.
//!
//! So the rows are kept in short *leaves*, and a B-tree only finds the leaf. For each first byte of a key, a *finger*
//! points to the row that was used last. Mostly the next key is one step from there. Keys in random order are somewhat
//! slower than in a plain B-tree (ADR-0052).
//!
//! # Invariants
//! - The ranges of the leaves cover all keys without overlap, unless there is no leaf.
//! - Leaf 0 begins with the empty key, and is the only one that may have no rows.
//! - A finger is only a hint. It may point to any leaf, or to none.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque, btree_map, vec_deque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::key::Key;
use super::slot::Slot;

/// The most rows of a leaf. With more, an insertion in the middle would move too many bytes.
const LEAF_MAX: usize = 32;
/// Enough for each letter to have its own.
const FINGERS: usize = 64;

/// See the documentation of the module.
pub(crate) struct Rows {
    leaves: Vec<Leaf>,
    /// The position of each leaf, by its `from`.
    index: BTreeMap<Key, usize>,
    /// Each is `leaf * LEAF_MAX + row`. They are atomic, because several threads read a frozen layer.
    fingers: [AtomicU32; FINGERS],
    len: usize,
}

/// The rows with `from <= key < to`, in order.
#[derive(Clone)]
struct Leaf {
    from: Key,
    to: Option<Key>,
    rows: VecDeque<(Key, Slot)>,
}

/// Where a row is, or where it would be. It is valid until a row is added or removed.
#[derive(Clone, Copy)]
pub(super) struct Place {
    leaf: usize,
    row: usize,
}

/// Rows in the order of their keys.
#[derive(Default)]
pub(crate) struct Range<'r> {
    rows: vec_deque::Iter<'r, (Key, Slot)>,
    next_leaves: btree_map::Range<'r, Key, usize>,
    leaves: &'r [Leaf],
    to: Option<Key>,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the place of a row, or as an error where it would have to be added.
    #[inline]
    pub(super) fn find(&self, key: &Key) -> Result<Place, Place> {
        let first_byte = key.as_slice().first().copied().unwrap_or(0);
        let finger = &self.fingers[usize::from(first_byte) % FINGERS];
        let hint = finger.load(Relaxed) as usize;
        let mut start = Place { leaf: hint / LEAF_MAX, row: hint % LEAF_MAX };

        if !self.leaves.get(start.leaf).is_some_and(|leaf| leaf.covers(key)) {
            let (_, &leaf) = self.index.range(..=key).next_back().ok_or(Place { leaf: 0, row: 0 })?;
            start = Place { leaf, row: self.leaves[leaf].rows.len() / 2 };
        }
        let found = self.leaves[start.leaf].find(key, start.row);

        let (Ok(row) | Err(row)) = found;
        finger.store((start.leaf * LEAF_MAX + row.min(LEAF_MAX - 1)) as u32, Relaxed);
        let place = Place { row, ..start };
        if found.is_ok() { Ok(place) } else { Err(place) }
    }

    #[inline]
    pub(super) fn slot(&self, place: Place) -> &Slot {
        &self.leaves[place.leaf].rows[place.row].1
    }

    #[inline]
    pub(super) fn slot_mut(&mut self, place: Place) -> &mut Slot {
        &mut self.leaves[place.leaf].rows[place.row].1
    }

    /// Adds a row where [`Rows::find`] has missed it.
    #[inline]
    pub(super) fn add(&mut self, mut place: Place, key: Key, slot: Slot) {
        if self.leaves.is_empty() {
            self.add_leaf(Leaf { from: Key::new(&[]), to: None, rows: VecDeque::new() });
        }
        if self.leaves[place.leaf].rows.len() == LEAF_MAX {
            place = self.split(place);
        }

        let rows = &mut self.leaves[place.leaf].rows;
        if rows.len() == rows.capacity() {
            rows.reserve_exact((3 * rows.len()).clamp(1, LEAF_MAX - rows.len()));
        }
        rows.insert(place.row, (key, slot));
        self.len += 1;
    }

    #[inline]
    pub(super) fn remove(&mut self, place: Place) -> (Key, Slot) {
        let rows = &mut self.leaves[place.leaf].rows;
        let removed = rows.remove(place.row).expect("the place has a row");
        self.len -= 1;

        if rows.is_empty() && place.leaf > 0 {
            self.remove_leaf(place.leaf);
        } else if rows.len() * 4 <= rows.capacity() {
            // Leaves are never joined. Without this, a few rows that stay would keep the memory of many.
            rows.shrink_to_fit();
        }
        removed
    }

    pub(super) fn pop_first(&mut self) -> Option<(Key, Slot)> {
        let leaf = *self.index.values().find(|leaf| !self.leaves[**leaf].rows.is_empty())?;
        Some(self.remove(Place { leaf, row: 0 }))
    }

    /// Returns the rows with `from <= key < to`.
    pub(super) fn range(&self, from: &Key, to: Option<Key>) -> Range<'_> {
        let (Ok(place) | Err(place)) = self.find(from);
        let Some(leaf) = self.leaves.get(place.leaf) else { return Range::default() };
        let next_leaves = self.index.range((Excluded(from), Unbounded));
        Range { rows: leaf.rows.range(place.row..), next_leaves, leaves: &self.leaves, to }
    }

    /// Returns all rows in the order of their keys.
    pub(super) fn into_rows(self) -> impl Iterator<Item = (Key, Slot)> {
        let Self { mut leaves, index, .. } = self;
        index.into_values().flat_map(move |leaf| std::mem::take(&mut leaves[leaf].rows))
    }

    /// Splits a full leaf, and returns where `place` is afterwards.
    fn split(&mut self, place: Place) -> Place {
        let leaf = &mut self.leaves[place.leaf];

        // Keys mostly come in ascending order. Splitting near them leaves almost full leaves behind, not half ones.
        let at = place.row.clamp(LEAF_MAX / 2, LEAF_MAX - LEAF_MAX / 8);
        let rows = leaf.rows.split_off(at);
        let from = rows[0].0.clone();
        let to = leaf.to.replace(from.clone());

        let upper = self.add_leaf(Leaf { from, to, rows });
        if place.row > at { Place { leaf: upper, row: place.row - at } } else { place }
    }

    fn add_leaf(&mut self, leaf: Leaf) -> usize {
        self.index.insert(leaf.from.clone(), self.leaves.len());
        self.leaves.push(leaf);
        self.leaves.len() - 1
    }

    /// Removes an empty leaf. The one before it takes over its range.
    fn remove_leaf(&mut self, at: usize) {
        let Leaf { from, to, .. } = self.leaves.swap_remove(at);
        self.index.remove(&from);
        if let Some(moved) = self.leaves.get(at) {
            *self.index.get_mut(&moved.from).expect("each leaf is in the index") = at;
        }

        let (_, before) = self.index.range(..&from).next_back().expect("leaf 0 is never removed");
        self.leaves[*before].to = to;
    }
}

impl Leaf {
    #[inline]
    fn covers(&self, key: &Key) -> bool {
        self.from <= *key && self.to.as_ref().is_none_or(|to| key < to)
    }

    /// Answers like `binary_search`, but walks from the row `start`.
    #[inline]
    fn find(&self, key: &Key, start: usize) -> Result<usize, usize> {
        // The key belongs into `low..=high`.
        let mut low = 0;
        let mut high = self.rows.len();
        let mut at = start;
        while low < high {
            at = at.clamp(low, high - 1);
            match key.cmp(&self.rows[at].0) {
                Ordering::Equal => return Ok(at),
                Ordering::Less => high = at,
                Ordering::Greater => low = at + 1,
            }
        }
        Err(low)
    }
}

impl<'r> Iterator for Range<'r> {
    type Item = (&'r Key, &'r Slot);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, slot)) = self.rows.next() {
                return self.to.as_ref().is_none_or(|to| key < to).then_some((key, slot));
            }
            self.rows = self.leaves[*self.next_leaves.next()?.1].rows.iter();
        }
    }
}

impl Default for Rows {
    fn default() -> Self {
        Self {
            leaves: Vec::new(),
            index: BTreeMap::new(),
            fingers: [const { AtomicU32::new(0) }; FINGERS],
            len: 0,
        }
    }
}

impl Clone for Rows {
    fn clone(&self) -> Self {
        Self { leaves: self.leaves.clone(), index: self.index.clone(), len: self.len, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u16) -> Key {
        Key::new(&number.to_be_bytes())
    }

    proptest! {
        /// Each step adds or removes a run of keys that ascends, descends or jumps.
        #[test]
        fn it_is_a_sorted_map(
            steps in prop::collection::vec((any::<bool>(), 0..600u16, 0..120u16, prop::sample::select(vec![1, 599, 7, 257])), 0..25),
        ) {
            let mut rows = Rows::default();
            let mut model = std::collections::BTreeSet::new();
            for (adds, first, count, stride) in steps {
                for number in std::iter::successors(Some(first), |number| Some((number + stride) % 600)).take(count.into()) {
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
                prop_assert!(rows.leaves.iter().all(|leaf| leaf.rows.capacity() <= 4 * leaf.rows.len()));
            }
            prop_assert!(rows.into_rows().map(|(key, _)| key).eq(model.into_iter().map(key)));
        }
    }
}
