//! Remembers key ranges that are empty, so that a scan from the head of a queue can skip the tombstones of all tasks
//! that were there before.
//!
//! There are two uses. For merged rows, a gap says that a reader sees no row in the range; it holds until somebody
//! writes a row there, whatever happens to layers and checkpoints. For the base, a gap says that it has no row in the
//! range, so we need not ask it; it holds until the next checkpoint of the shard.

use crate::delta::Key;

/// How many empty key ranges are remembered. When there are more, all are forgotten, which is safe, because they
/// only save time.
const GAPS_MAX: usize = 256;

/// A set of empty key ranges that do not overlap.
#[derive(Clone, Default)]
pub(crate) struct EmptyRanges {
    /// In key order. Almost every row access searches them, and they seldom change.
    ranges: Vec<Gap>,
    /// One bit for each possible first byte of a key. If it is not set, no key with this first byte is in an empty
    /// range. Most rows are written far from any such range, and this spares them the search.
    first_bytes: [u64; 4],
}

/// The keys with `start <= key < end`.
#[derive(Clone)]
struct Gap {
    start: Key,
    /// `None` if the range has no end.
    end: Option<Key>,
}

impl EmptyRanges {
    /// Returns the end of the empty range that contains `key`, if there is one. The inner `None` means that the
    /// range has no end.
    pub(crate) fn end(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        Some(self.ranges[self.position(key)?].end.as_ref().map(Key::as_slice))
    }

    /// Remembers that there is no row with `from <= key < to`.
    pub(crate) fn add(&mut self, from: &[u8], to: Option<&[u8]>) {
        if to.is_some_and(|to| to <= from) {
            return;
        }
        if self.ranges.len() > GAPS_MAX {
            *self = Self::default();
        }
        for byte in first_byte(from)..=to.map_or(u8::MAX, first_byte) {
            self.first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64);
        }

        // Gaps that overlap or touch the new one become part of it.
        let (mut start, mut end) = (Key::new(from), to.map(Key::new));
        let first = self.ranges.partition_point(|old| old.end.as_ref().is_some_and(|end| *end < start));
        let after = self.ranges.partition_point(|old| end.as_ref().is_none_or(|end| old.start <= *end));
        for old in &self.ranges[first..after] {
            start = start.min(old.start.clone());
            end = end.zip(old.end.clone()).map(|(new, old)| new.max(old));
        }
        self.ranges.splice(first..after, [Gap { start, end }]);
    }

    /// Notes that a row was added at `key`. The empty range that contained this key now ends there.
    #[inline]
    pub(crate) fn row_added(&mut self, key: &[u8]) {
        let Some(at) = self.position(key) else { return };
        if self.ranges[at].start.as_slice() == key {
            self.ranges.remove(at);
        } else {
            self.ranges[at].end = Some(Key::new(key));
        }
    }

    /// Returns the position of the range that contains `key`.
    #[inline]
    fn position(&self, key: &[u8]) -> Option<usize> {
        let first = first_byte(key);
        if self.first_bytes[usize::from(first / 64)] & 1 << (first % 64) == 0 {
            return None;
        }

        let key = Key::new(key);
        let at = self.ranges.partition_point(|gap| gap.start <= key).checked_sub(1)?;
        self.ranges[at].end.as_ref().is_none_or(|end| key < *end).then_some(at)
    }
}

/// The empty key counts as 0, because it sorts before all others.
fn first_byte(key: &[u8]) -> u8 {
    key.first().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use z4_env::{Rng, SeededRng};

    use super::*;

    #[test]
    fn gaps_equal_a_naive_set_of_empty_keys() {
        let mut rng = SeededRng::new(7);
        for _ in 0..200 {
            let mut gaps = EmptyRanges::default();
            let mut empty = [false; 256];
            for _ in 0..100 {
                let (a, b) = (rng.below(256) as u8, rng.below(256) as u8);
                match rng.below(4) {
                    0 => {
                        gaps.row_added(&[a]);
                        // What lies behind the new row is no longer known to be empty.
                        let mut at = usize::from(a);
                        while at < 256 && empty[at] {
                            empty[at] = false;
                            at += 1;
                        }
                    }
                    1 if rng.below(8) == 0 => {
                        gaps.add(&[a], None);
                        empty[usize::from(a)..].fill(true);
                    }
                    _ if a < b => {
                        gaps.add(&[a], Some(&[b]));
                        empty[usize::from(a)..usize::from(b)].fill(true);
                    }
                    _ => {}
                }
                for key in 0..=255u8 {
                    let expected = empty[usize::from(key)]
                        .then(|| (usize::from(key)..256).find(|at| !empty[*at]).map(|at| vec![at as u8]));
                    let found = gaps.end(&[key]).map(|end| end.map(<[u8]>::to_vec));
                    // The naive set cannot tell a gap that ends at the last key from one without an end.
                    assert_eq!(found.is_some(), expected.is_some(), "key {key}");
                    if let (Some(Some(found)), Some(Some(expected))) = (&found, &expected) {
                        assert_eq!(found, expected);
                    }
                }
            }
        }
    }
}
