//! Finds the streams that want to know about a key.
//!
//! Ten thousand clients may watch a key each, while others write a thousand keys a second. Asking every stream about
//! every change would be ten million questions a second. So streams are listed by what they watch. Single keys are
//! looked up. Ranges are sorted, and kept in blocks. A change skips each block whose ranges all end before its key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use z4_kv::KeyRange;

/// A block with more ranges than this is split in two.
const BLOCK_RANGES_MAX: usize = 256;

/// The number of a stream on this host.
pub(crate) type StreamId = u64;

/// Which keys and ranges the watch streams of this host watch.
#[derive(Debug, Default)]
pub(crate) struct WatchIndex {
    /// For each single key that is watched, the streams that watch it.
    keys: BTreeMap<Bytes, BTreeSet<StreamId>>,
    /// The watched ranges, in order. No block is empty.
    blocks: Vec<Block>,
}

#[derive(Debug)]
struct Block {
    /// The smallest range that contains all of `ranges`.
    span: KeyRange,
    /// For each range, the streams that watch it.
    ranges: BTreeMap<KeyRange, BTreeSet<StreamId>>,
}

impl WatchIndex {
    /// Records that a stream watches a range. Adding it twice does nothing.
    pub(crate) fn add(&mut self, stream: StreamId, range: &KeyRange) {
        if range.end.is_empty() {
            self.keys.entry(range.key.clone()).or_default().insert(stream);
        } else {
            self.edit_block(range, |ranges| {
                ranges.entry(range.clone()).or_default().insert(stream);
            });
        }
    }

    /// Records that a stream no longer watches a range.
    pub(crate) fn remove(&mut self, stream: StreamId, range: &KeyRange) {
        if range.end.is_empty() {
            remove(&mut self.keys, &range.key, stream);
        } else {
            self.edit_block(range, |ranges| remove(ranges, range, stream));
        }
    }

    /// Returns the streams that watch any of `keys`, which must be sorted.
    pub(crate) fn find(&self, keys: &[&[u8]]) -> BTreeSet<StreamId> {
        let of_keys = keys.iter().filter_map(|key| self.keys.get(*key));
        let of_ranges = self.candidates(keys).filter(|(range, _)| contains_any(range, keys));

        let mut streams = BTreeSet::new();
        of_keys.chain(of_ranges.map(|(_, watching)| watching)).for_each(|watching| streams.extend(watching));
        streams
    }

    /// Returns the ranges that have to be tested for `keys`.
    fn candidates(&self, keys: &[&[u8]]) -> impl Iterator<Item = (&KeyRange, &BTreeSet<StreamId>)> {
        self.blocks.iter().filter(|block| contains_any(&block.span, keys)).flat_map(|block| &block.ranges)
    }

    /// Changes the block in which `range` belongs, and keeps the blocks neither too large nor too small.
    fn edit_block(
        &mut self,
        range: &KeyRange,
        edit: impl FnOnce(&mut BTreeMap<KeyRange, BTreeSet<StreamId>>),
    ) {
        let has_begun = |block: &Block| block.ranges.keys().next() <= Some(range);
        let at = self.blocks.partition_point(has_begun).saturating_sub(1);
        let mut take_block =
            || if at < self.blocks.len() { self.blocks.remove(at).ranges } else { Default::default() };
        let mut ranges = take_block();
        edit(&mut ranges);
        if ranges.len() < BLOCK_RANGES_MAX / 4 {
            ranges.append(&mut take_block());
        }

        let mut upper_half = BTreeMap::new();
        if ranges.len() > BLOCK_RANGES_MAX {
            let middle = ranges.keys().nth(ranges.len() / 2).expect("it is not empty").clone();
            upper_half = ranges.split_off(&middle);
        }
        self.blocks.splice(at..at, [ranges, upper_half].into_iter().filter_map(Block::new));
    }
}

impl Block {
    fn new(ranges: BTreeMap<KeyRange, BTreeSet<StreamId>>) -> Option<Self> {
        let first = ranges.keys().next()?;
        let furthest = ranges.keys().reduce(|one, other| if other.ends_after(one) { other } else { one })?;
        Some(Self { span: KeyRange::new(first.key.clone(), furthest.end.clone()), ranges })
    }
}

fn contains_any(range: &KeyRange, keys: &[&[u8]]) -> bool {
    !range.slice_of(keys, |key| key).is_empty()
}

fn remove<K: Ord>(of: &mut BTreeMap<K, BTreeSet<StreamId>>, key: &K, stream: StreamId) {
    if let Some(streams) = of.get_mut(key) {
        streams.remove(&stream);
        if streams.is_empty() {
            of.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_finds_exactly_the_streams_that_watch_its_key() {
        let mut interest = WatchIndex::default();
        let ranges = [
            (1, KeyRange::key("b")),
            (2, KeyRange::new("b", "d")),
            (3, KeyRange::new("a", "\0")),
            (4, KeyRange::new("c", "d")),
            (4, KeyRange::key("a")),
        ];
        ranges.iter().for_each(|(stream, range)| interest.add(*stream, range));
        let find = |interest: &WatchIndex, key: &str| Vec::from_iter(interest.find(&[key.as_bytes()]));
        assert!(find(&interest, "A").is_empty());
        assert_eq!(find(&interest, "a"), [3, 4]);
        assert_eq!(find(&interest, "b"), [1, 2, 3]);
        assert_eq!(find(&interest, "c"), [2, 3, 4]);
        assert_eq!(find(&interest, "d"), [3]);
        ranges.iter().for_each(|(stream, range)| interest.remove(*stream, range));
        assert!(interest.keys.is_empty());
        assert!(interest.blocks.is_empty());
    }

    #[test]
    fn a_change_tests_only_a_few_of_many_ranges() {
        const RANGES: u64 = 2_000;
        let prefix = |stream| format!("{stream:04}/");
        let range = |stream| KeyRange::prefix(prefix(stream).as_bytes());
        let scattered = (0..RANGES).map(|number| number * 727 % RANGES);
        let mut interest = WatchIndex::default();
        scattered.clone().for_each(|stream| interest.add(stream, &range(stream)));
        scattered.filter(|stream| stream % 3 > 0).for_each(|stream| interest.remove(stream, &range(stream)));

        for stream in 0..RANGES {
            let key = prefix(stream);
            assert!(interest.candidates(&[key.as_bytes()]).count() <= BLOCK_RANGES_MAX);
            assert!(interest.find(&[key.as_bytes()]).into_iter().eq((stream % 3 == 0).then_some(stream)));
        }
    }
}
