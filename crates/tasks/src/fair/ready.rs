//! The groups that can be served now, in the order of their turns.
//!
//! A lease of many tasks serves the same groups again and again, and each time a group moves a little further back.
//! In a tree, each move costs a removal and an insertion. This takes several times as long as in a heap. So the
//! groups that are being served are in a heap until the lease is complete. The order stays the same.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeSet, BinaryHeap};

use super::group::Key;

/// The groups from which a task can be delivered now. Invariant: each key is either in `set` or in `served`.
#[derive(Debug, Default)]
pub(super) struct ReadyGroups {
    set: BTreeSet<Key>,
    /// The groups from which the current lease has taken tasks. They are kept outside of the tree `set`, because
    /// the lease is likely to take more tasks from them.
    served: BinaryHeap<Reverse<Key>>,
}

impl ReadyGroups {
    pub(super) fn len(&self) -> usize {
        self.set.len() + self.served.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.served.is_empty()
    }

    pub(super) fn first(&self) -> Option<&Key> {
        match (self.set.first(), self.served.peek()) {
            (Some(one), Some(Reverse(other))) => Some(one.min(other)),
            (one, other) => one.or(other.map(|Reverse(key)| key)),
        }
    }

    /// Returns the groups that the current lease has not served yet, in the order of their turns.
    pub(super) fn unserved(&self) -> impl Iterator<Item = &Key> {
        self.set.iter()
    }

    /// Changes the place of a group in the order of turns. `old` is `None` if the group had no place so far,
    /// because none of its tasks could be delivered. `new` is `None` if that is the case from now on.
    pub(super) fn move_group(&mut self, old: Option<&Key>, new: Option<Key>) {
        let Some(old) = old else {
            self.set.extend(new);
            return;
        };
        if let Some(mut first) = self.served.peek_mut()
            && first.0 == *old
        {
            match new {
                Some(new) => first.0 = new,
                None => drop(PeekMut::pop(first)),
            }
        } else if self.set.first() == Some(old) {
            self.set.pop_first();
            self.served.extend(new.map(Reverse));
        } else {
            if !self.set.remove(old) {
                self.end_batch();
                self.set.remove(old);
            }
            self.set.extend(new);
        }
    }

    /// Called at the end of a lease. Puts the groups from which the lease has taken tasks back into the tree.
    pub(super) fn end_batch(&mut self) {
        self.set.extend(self.served.drain().map(|Reverse(key)| key));
    }

    #[cfg(test)]
    pub(super) fn all(&self) -> Vec<Key> {
        let mut all: Vec<Key> =
            self.set.iter().chain(self.served.iter().map(|Reverse(key)| key)).copied().collect();
        all.sort_unstable();
        all
    }

    /// Returns the groups that have their turn before `key`, in no particular order.
    pub(super) fn before(&self, key: Key) -> impl Iterator<Item = &Key> {
        let served = self.served.iter().map(|Reverse(key)| key).filter(move |served| **served < key);
        self.set.range(..key).chain(served)
    }
}

impl FromIterator<Key> for ReadyGroups {
    fn from_iter<I: IntoIterator<Item = Key>>(keys: I) -> Self {
        Self { set: keys.into_iter().collect(), served: BinaryHeap::new() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use z4_types::Millis;

    use super::*;

    fn key(tag: u64, number: u32) -> Key {
        Key { class: 0, tag, at: Millis(0), number, priority: 0 }
    }

    proptest! {
        /// In each step, a group moves to another place in the order of turns, in most cases the first group. A
        /// step has three numbers: which group moves, its new position (if it still has a task to deliver), and 0
        /// if a lease ends before that.
        #[test]
        fn turns_are_in_order_whether_groups_were_served_or_not(
            steps in proptest::collection::vec((0..40_usize, proptest::option::weighted(0.8, 0..100_u64), 0..9_u8), 1..400),
        ) {
            let (mut ready, mut model) = (ReadyGroups::default(), BTreeSet::new());
            for (number, (nth, tag, end)) in (0..).zip(steps) {
                if end == 0 {
                    ready.end_batch();
                }
                let old = match nth {
                    0..10 => None,
                    10..20 => model.iter().nth(nth - 10).copied(),
                    _ => model.first().copied(),
                };
                let new = tag.map(|tag| key(tag, number));
                old.map(|old| model.remove(&old));
                model.extend(new);
                ready.move_group(old.as_ref(), new);
                prop_assert_eq!((ready.first(), ready.len()), (model.first(), model.len()));
                prop_assert_eq!(ready.is_empty(), model.is_empty());
                prop_assert_eq!(ready.before(key(50, 0)).count(), model.range(..key(50, 0)).count());
            }
            prop_assert_eq!(ready.all(), Vec::from_iter(model));
        }
    }
}
