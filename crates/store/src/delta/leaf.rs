//! A leaf of the sorted map: a few rows, laid out so that a search touches little memory.
//!
//! A layer is far larger than the caches of a CPU. With keys in random order, each row that a search looks at is a
//! cache miss, which takes as long as some hundred instructions. So a leaf keeps four bytes of each key side by side,
//! the *head*. They are the first bytes in which the keys of its range can differ. Mostly the heads alone tell where a
//! key belongs, and no other row is touched. Rows do not move for a new one either: only `order` is sorted.
//! ```text
//!  range  user/1700 .. user/1900      heads  "712" "754" "803"
//!  prefix user/1                      order    1     2     0      rows  user/1803  user/1712  user/1754
//! ```
//! Sources: "poor man's normalized keys" in Graefe and Larson, "B-tree Indexes and CPU Caches" (ICDE 2001); ADR-0060.

use std::cmp::Ordering;

use super::key::Key;

/// The most rows of a leaf. Their heads fill two lines of the CPU's cache.
pub(super) const LEAF_MAX: usize = 32;

/// The rows with `from <= key < to`. What a search needs comes first.
#[derive(Clone)]
#[repr(C)]
pub(super) struct Leaf<V> {
    /// In the order of the keys. Invariant: the unused ones are `u32::MAX`.
    heads: [u32; LEAF_MAX],
    /// For each head, the position of its row in `rows`.
    order: [u8; LEAF_MAX],
    rows: Vec<(Key, V)>,
    /// How many bytes `from` and `to` have in common, and so all keys between them.
    prefix: usize,
    from: Key,
    to: Option<Key>,
    /// The positions of the neighbours among the leaves of the map.
    pub(super) previous: usize,
    pub(super) next: Option<usize>,
}

impl<V> Leaf<V> {
    /// Returns a leaf without rows and without an end.
    pub(super) fn new(from: Key) -> Self {
        let heads = [u32::MAX; LEAF_MAX];
        Self {
            heads,
            order: [0; LEAF_MAX],
            rows: Vec::new(),
            prefix: 0,
            from,
            to: None,
            previous: 0,
            next: None,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.rows.capacity()
    }

    pub(super) fn from(&self) -> &Key {
        &self.from
    }

    #[inline]
    pub(super) fn covers(&self, key: &Key) -> bool {
        self.from <= *key && self.ends_after(key)
    }

    #[inline]
    fn ends_after(&self, key: &Key) -> bool {
        self.to.as_ref().is_none_or(|to| key < to)
    }

    /// Returns a row by its position in the order of the keys.
    #[inline]
    pub(super) fn row(&self, at: usize) -> &(Key, V) {
        &self.rows[usize::from(self.order[at])]
    }

    #[inline]
    pub(super) fn value_mut(&mut self, at: usize) -> &mut V {
        &mut self.rows[usize::from(self.order[at])].1
    }

    /// The fast path of [`Leaf::find`] for ascending keys: checks only row `hint` and the next one. Returns `None` if
    /// the key belongs elsewhere, possibly in another leaf.
    #[inline]
    pub(super) fn find_near(&self, key: &Key, hint: usize) -> Option<Result<usize, usize>> {
        let hint = hint.min(self.len().checked_sub(1)?);
        let next = hint + 1;
        match key.cmp(&self.row(hint).0) {
            Ordering::Less => None,
            Ordering::Equal => Some(Ok(hint)),
            Ordering::Greater if next == self.len() => self.ends_after(key).then_some(Err(next)),
            Ordering::Greater => match key.cmp(&self.row(next).0) {
                Ordering::Less => Some(Err(next)),
                Ordering::Equal => Some(Ok(next)),
                Ordering::Greater => None,
            },
        }
    }

    /// Searches for a key in this leaf's range. The result is the same as that of `binary_search`.
    #[inline]
    pub(super) fn find(&self, key: &Key) -> Result<usize, usize> {
        // Counting all heads needs no branches, and the compiler does several at once.
        let head = key.head(self.prefix);
        let less: u32 = self.heads.iter().map(|other| u32::from(*other < head)).sum();
        let at_most: u32 = self.heads.iter().map(|other| u32::from(*other <= head)).sum();

        // Only the rows with the same head are left to compare.
        let mut low = less as usize;
        let mut high = self.len().min(at_most as usize);
        while low < high {
            let at = low.midpoint(high);
            match key.cmp(&self.row(at).0) {
                Ordering::Equal => return Ok(at),
                Ordering::Less => high = at,
                Ordering::Greater => low = at + 1,
            }
        }
        Err(low)
    }

    #[inline(always)]
    pub(super) fn insert(&mut self, at: usize, key: Key, value: V) {
        let len = self.len();
        if at < len {
            self.heads.copy_within(at..len, at + 1);
            self.order.copy_within(at..len, at + 1);
        }
        self.heads[at] = key.head(self.prefix);
        self.order[at] = len as u8;

        if len == self.rows.capacity() {
            self.rows.reserve_exact((3 * len).clamp(1, LEAF_MAX - len));
        }
        self.rows.push((key, value));
    }

    #[inline]
    pub(super) fn remove(&mut self, at: usize) -> (Key, V) {
        let removed = self.take(at);
        if self.len() * 4 <= self.rows.capacity() {
            // Leaves are never joined. Without this, a few rows that stay would keep the memory of many.
            self.rows.shrink_to_fit();
        }
        removed
    }

    /// Moves the rows from `at` on into a new leaf, which has no neighbours yet.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let mut upper = Self::new(self.row(at).0.clone());
        upper.end_at(self.to.take());
        upper.rows.reserve_exact(LEAF_MAX);

        // Taking rows from the end shifts no others.
        for place in (0..self.len() - at).rev() {
            let (key, value) = self.take(at + place);
            upper.heads[place] = key.head(upper.prefix);
            upper.order[place] = upper.len() as u8;
            upper.rows.push((key, value));
        }
        self.end_at(Some(upper.from.clone()));
        upper
    }

    /// Changes the end of the range, which must still contain all rows.
    pub(super) fn end_at(&mut self, to: Option<Key>) {
        let end = to.as_ref().map_or(&[][..], Key::as_slice);
        let prefix = self.from.as_slice().iter().zip(end).take_while(|(one, other)| one == other).count();
        self.to = to;
        if std::mem::replace(&mut self.prefix, prefix) != prefix {
            for at in 0..self.len() {
                self.heads[at] = self.row(at).0.head(prefix);
            }
        }
    }

    /// Returns the rows in no particular order.
    pub(super) fn into_rows(self) -> Vec<(Key, V)> {
        self.rows
    }

    #[inline]
    fn take(&mut self, at: usize) -> (Key, V) {
        // The last row fills the gap.
        let gap = self.order[at];
        let last = self.len() - 1;
        for position in &mut self.order {
            *position = if *position == last as u8 { gap } else { *position };
        }

        if at < last {
            self.order.copy_within(at + 1.., at);
            self.heads.copy_within(at + 1.., at);
        }
        self.heads[last] = u32::MAX;
        self.rows.swap_remove(gap.into())
    }
}
