//! Remembers key ranges that are empty, so that a scan can skip their tombstones: those of the finished tasks at the
//! head of a queue, or those of cancelled timers further back.
//!
//! There are two uses. For merged rows, a gap says that a reader sees no row in the range; it holds until somebody
//! writes a row there, whatever happens to layers and checkpoints. For the base, a gap says that it has no row in the
//! range, so we need not ask it; it holds until the next checkpoint of the shard.

use crate::delta::Key;

/// The limit on remembered ranges. Beyond it, we drop the half with the fewest tombstones.
const GAPS_MAX: usize = 256;

/// How often a gap can be split before a scan uses it again. After that, a new row removes the part before it.
/// Otherwise a batch of ascending keys would leave a tiny gap after each of them.
const SPLITS_MAX: u8 = 4;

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
    /// Roughly how many tombstones the range has.
    tombstones: u64,
    /// How often it was split since a scan last used it.
    splits: u8,
}

impl EmptyRanges {
    /// Returns the end of the empty range that contains `key`, if there is one. The inner `None` means that the
    /// range has no end.
    pub(crate) fn end(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        Some(self.ranges[self.position(key)?].end.as_ref().map(Key::as_slice))
    }

    /// Like [`EmptyRanges::end`], for a scan that is going to skip the range.
    #[inline]
    pub(crate) fn skip(&mut self, key: &[u8]) -> Option<Option<Key>> {
        let at = self.position(key)?;
        self.ranges[at].splits = 0;
        Some(self.ranges[at].end.clone())
    }

    /// Remembers that there is no row with `from <= key < to`, which a scan has learned by passing `tombstones`.
    pub(crate) fn add(&mut self, from: &[u8], to: Option<&[u8]>, tombstones: u64) {
        if to.is_some_and(|to| to <= from) {
            return;
        }
        self.make_room();
        for byte in first_byte(from)..=to.map_or(u8::MAX, first_byte) {
            self.first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64);
        }

        // Gaps that overlap or touch the new one become part of it.
        let (mut start, mut end) = (Key::new(from), to.map(Key::new));
        let first = self.ranges.partition_point(|old| old.end.as_ref().is_some_and(|end| *end < start));
        let after = self.ranges.partition_point(|old| end.as_ref().is_none_or(|end| old.start <= *end));
        let mut largest = 0;
        for old in &self.ranges[first..after] {
            largest = largest.max(old.tombstones);
            start = start.min(old.start.clone());
            end = end.zip(old.end.clone()).map(|(new, old)| new.max(old));
        }
        self.ranges.splice(first..after, [Gap { start, end, tombstones: largest + tombstones, splits: 0 }]);
    }

    /// Notes that a row was added at `key`, which splits the empty range that contained it.
    #[inline]
    pub(crate) fn row_added(&mut self, key: &[u8]) {
        if let Some(at) = self.position(key) {
            self.split(at, key);
        }
    }

    fn split(&mut self, at: usize, key: &[u8]) {
        let gap = &mut self.ranges[at];
        let start = std::mem::replace(&mut gap.start, Key::after(key));
        gap.splits = gap.splits.saturating_add(1);
        let keeps_lower_part = start.as_slice() != key && gap.splits <= SPLITS_MAX;
        let lower =
            Gap { start, end: Some(Key::new(key)), tombstones: gap.tombstones / 2, splits: gap.splits };

        if gap.end.as_ref() == Some(&gap.start) {
            self.ranges.remove(at);
        }
        if keeps_lower_part {
            self.ranges.insert(at, lower);
            self.make_room();
        }
    }

    fn make_room(&mut self) {
        if self.ranges.len() > GAPS_MAX {
            let mut sizes = Vec::from_iter(self.ranges.iter().map(|gap| gap.tombstones));
            let median = *sizes.select_nth_unstable(GAPS_MAX / 2).1;
            self.ranges.retain(|gap| gap.tombstones > median);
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
    fn a_gap_never_has_a_row_and_stays_until_a_row_is_added_there() {
        let mut rng = SeededRng::new(7);
        for _ in 0..200 {
            let mut gaps = EmptyRanges::default();
            let mut empty = [false; 256];
            for _ in 0..100 {
                let (a, b) = (rng.below(256) as u8, rng.below(256) as u8);
                let known = |gaps: &EmptyRanges, key: u8| gaps.end(&[key]).is_some();
                match rng.below(4) {
                    0 => {
                        // A gap that is in use keeps both of its parts.
                        gaps.skip(&[a]);
                        gaps.row_added(&[a]);
                        empty[usize::from(a)] = false;
                    }
                    1 if rng.below(8) == 0 => {
                        gaps.add(&[a], None, 1);
                        empty[usize::from(a)..].fill(true);
                    }
                    _ if a < b => {
                        gaps.add(&[a], Some(&[b]), 1);
                        empty[usize::from(a)..usize::from(b)].fill(true);
                    }
                    _ => {}
                }
                for key in 0..=255u8 {
                    assert_eq!(known(&gaps, key), empty[usize::from(key)], "key {key}");
                }
            }
        }
    }

    #[test]
    fn many_small_gaps_and_splits_do_not_push_out_a_large_gap() {
        let mut gaps = EmptyRanges::default();
        gaps.add(b"a", Some(b"b"), 100_000);
        for number in 0..10_000_u32 {
            let [small, inside] = [b"c", b"a"].map(|letter| [&letter[..], &number.to_be_bytes()].concat());
            gaps.add(&small, Some(Key::after(&small).as_slice()), 4);
            gaps.row_added(&inside);
            assert!(gaps.ranges.len() <= GAPS_MAX + 1);
        }
        assert_eq!(gaps.end(b"az"), Some(Some(&b"b"[..])));
    }
}
