//! Finds the streams that want to know about a key.
//!
//! Ten thousand clients may watch a key each, while others write a thousand keys a second. Asking every stream about
//! every change would be ten million questions a second. So streams are listed by what they watch. Single keys are
//! looked up. Ranges are tested one by one, but only once for all streams that watch the same range.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use z4_kv::KeyRange;

/// The number of a stream on this host.
pub(crate) type StreamId = u64;

/// Which keys and ranges the watch streams of this host watch.
#[derive(Debug, Default)]
pub(crate) struct WatchIndex {
    /// For each single key that is watched, the streams that watch it.
    keys: BTreeMap<Bytes, BTreeSet<StreamId>>,
    /// For each range that is watched, the streams that watch it. The range is given by its first key and its end.
    ranges: BTreeMap<(Bytes, Bytes), BTreeSet<StreamId>>,
}

impl WatchIndex {
    /// Records that a stream watches a range. Adding it twice does nothing.
    pub(crate) fn add(&mut self, stream: StreamId, range: &KeyRange) {
        let streams = if range.end.is_empty() {
            self.keys.entry(range.key.clone()).or_default()
        } else {
            self.ranges.entry((range.key.clone(), range.end.clone())).or_default()
        };
        streams.insert(stream);
    }

    /// Records that a stream no longer watches a range.
    pub(crate) fn remove(&mut self, stream: StreamId, range: &KeyRange) {
        if range.end.is_empty() {
            remove(&mut self.keys, &range.key, stream);
        } else {
            remove(&mut self.ranges, &(range.key.clone(), range.end.clone()), stream);
        }
    }

    /// Adds the streams that watch `key` to `streams`.
    pub(crate) fn find(&self, key: &[u8], streams: &mut BTreeSet<StreamId>) {
        if let Some(watching) = self.keys.get(key) {
            streams.extend(watching);
        }
        for ((from, end), watching) in &self.ranges {
            if from > key {
                break;
            }
            if end[..] == [0] || key < &end[..] {
                streams.extend(watching);
            }
        }
    }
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
        let find = |interest: &WatchIndex, key: &str| {
            let mut streams = BTreeSet::new();
            interest.find(key.as_bytes(), &mut streams);
            streams.into_iter().collect::<Vec<_>>()
        };
        assert!(find(&interest, "A").is_empty());
        assert_eq!(find(&interest, "a"), [3, 4]);
        assert_eq!(find(&interest, "b"), [1, 2, 3]);
        assert_eq!(find(&interest, "c"), [2, 3, 4]);
        assert_eq!(find(&interest, "d"), [3]);
        ranges.iter().for_each(|(stream, range)| interest.remove(*stream, range));
        assert!(interest.keys.is_empty());
        assert!(interest.ranges.is_empty());
    }
}
