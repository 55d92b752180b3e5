//! Copies the rows of buckets while they are changing.
//!
//! A cursor walks over the rows in key order. If a row changes ahead of the cursor, nothing has to be done, because the
//! cursor will see the new value. If it changes behind the cursor, its key is noted, and the next chunk contains the
//! row again. So once the cursor is at the end and no key is noted, the chunks add up to the present rows.
//!
//! The copy must outrun the writers. So each chunk has a small step of its own, and on top of that makes up for what
//! was written since the last one. If that is more than fits into a chunk, the copy is *behind*, and the leader lets
//! callers wait.
//!
//! The notes are only in the memory of the leader. They cost nothing unless a move is running, but a new leader has to
//! start the copy again.
//!
//! # Invariants
//! - At most [`CHANGED_MAX`] keys are noted between two log entries. Beyond that the copy is given up.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{BucketSet, PlantedBug};

use crate::rows::key;
use crate::transfer::{CopiedRow, MoveAttempt};
use crate::{ReplicaFault, RowReader, RowStore, RowVisitor};

/// How many changed keys can be noted. They take about 25 MiB, and outlast an election at the target even if the
/// buckets get 50,000 tasks a second.
const CHANGED_MAX: usize = 250_000;
/// A step of n rows ends after n times this many bytes, so that large payloads do not hold up the shard.
const ROW_BYTES: usize = 512;
/// The copy makes up for at most this many bytes. So callers wait for a few chunks at most, also after the target was
/// away.
const OWED_BYTES_MAX: usize = 8 * ENTRY_BYTES_TARGET;

/// Some rows for the target of a move.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoveChunk {
    /// The rows, each key at most once.
    pub rows: Vec<CopiedRow>,
    /// Whether this chunk and those before it add up to the present rows of the buckets.
    pub is_complete: bool,
}

/// A running copy. See the documentation of the module.
#[derive(Debug)]
pub(crate) struct Copier {
    pub(crate) attempt: MoveAttempt,
    /// How many chunks were read.
    pub(crate) chunks: u64,
    buckets: BucketSet,
    /// The first key that was not copied yet. `None`: the cursor is at the end.
    cursor: Option<Vec<u8>>,
    /// The changed keys behind the cursor, and whether each is certainly unknown to the target.
    changed: BTreeMap<Vec<u8>, bool>,
    /// How many rows were written ahead of the cursor, and not made up for yet.
    owed_rows: u32,
    /// How many bytes were written to the buckets, and not made up for yet.
    owed_bytes: usize,
    /// Whether the last chunk was complete.
    has_caught_up: bool,
}

impl Copier {
    pub(crate) fn new(attempt: MoveAttempt, buckets: BucketSet) -> Self {
        Self {
            attempt,
            chunks: 0,
            buckets,
            cursor: Some(Vec::new()),
            changed: BTreeMap::new(),
            owed_rows: 0,
            owed_bytes: 0,
            has_caught_up: false,
        }
    }

    /// Returns the changed rows, and rows from the cursor: `limit` more than may have been added ahead of it. Otherwise
    /// the cursor could chase the end of a growing queue for ever.
    pub(crate) fn next(&mut self, store: &dyn RowReader, limit: u32) -> Result<MoveChunk, ReplicaFault> {
        let repaid = self.owed_bytes.min(ENTRY_BYTES_TARGET);
        let step = (limit as usize * ROW_BYTES).min(ENTRY_BYTES_TARGET);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < ENTRY_BYTES_TARGET + step
            && let Some((key, _)) = self.changed.pop_first()
        {
            let value = store.get(&key)?.map(|value| Bytes::from(value.into_owned()));
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            rows.push((key.into(), value));
        }
        if let Some(from) = self.cursor.as_ref().filter(|_| bytes < repaid + step) {
            let (rows_max, bytes_max) = (limit.saturating_add(self.owed_rows), repaid + step - bytes);
            self.cursor = walk(store, &self.buckets, from, rows_max, bytes_max, |key, value| {
                rows.push((Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value))));
            })?;
        }
        self.chunks += 1;
        self.owed_bytes -= repaid;
        if self.owed_bytes == 0 {
            self.owed_rows = 0;
        }
        self.has_caught_up = self.cursor.is_none() && self.changed.is_empty();
        Ok(MoveChunk { rows, is_complete: self.has_caught_up })
    }

    /// Returns whether more was written than the next chunk can make up for.
    pub(crate) fn is_behind(&self) -> bool {
        self.owed_bytes > ENTRY_BYTES_TARGET && !self.has_caught_up
    }

    pub(crate) fn is_overrun(&self) -> bool {
        self.changed.len() > CHANGED_MAX
    }

    fn note(&mut self, key: &[u8], value: &[u8], is_new: bool) {
        if !is_row_of(&self.buckets, key) {
            return;
        }
        self.owed_bytes = (self.owed_bytes + key.len() + value.len()).min(OWED_BYTES_MAX);
        if self.cursor.as_deref().is_none_or(|cursor| key < cursor) {
            self.changed.entry(key.to_vec()).or_insert(is_new);
        } else {
            self.owed_rows = self.owed_rows.saturating_add(1);
        }
    }
}

/// Returns whether this is the key of a row of one of the buckets.
pub(crate) fn is_row_of(buckets: &BucketSet, key: &[u8]) -> bool {
    key::read_bucket(key).is_ok_and(|bucket| buckets.contains(bucket))
}

/// Visits rows of the buckets, beginning at the key `from`, until one of the limits is reached. Returns the next key,
/// if there are more.
pub(crate) fn walk(
    store: &dyn RowReader,
    buckets: &BucketSet,
    from: &[u8],
    rows_max: u32,
    bytes_max: usize,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<Option<Vec<u8>>, ReplicaFault> {
    let (runs, mut rows, mut bytes, mut next) = (buckets.runs(), 0, 0, None);
    let ranges = key::LETTERS.iter().flat_map(|&letter| {
        runs.iter().map(move |&(first, last)| (key::span(letter, first)[0], key::span(letter, last)[1]))
    });
    for (start, end) in ranges.filter(|(_, end)| from < &end[..]) {
        store.scan(from.max(&start[..]), Some(&end), &mut |key, value| {
            if rows >= rows_max || bytes >= bytes_max {
                next = Some(key.to_vec());
                return false;
            }
            (rows, bytes) = (rows + 1, bytes + key.len() + value.len());
            visit(key, value);
            true
        })?;
        if next.is_some() {
            break;
        }
    }
    Ok(next)
}

/// A store that tells a running copy about each change.
pub(crate) struct TrackedStore<'a> {
    pub(crate) store: &'a mut dyn RowStore,
    pub(crate) copier: &'a mut Copier,
}

impl RowReader for TrackedStore<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.store.scan(from, to, visit)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        self.store.get_many(keys, found)
    }

    fn is_cold(&self) -> bool {
        self.store.is_cold()
    }

    fn prepare_scans(&self, starts: &[&[u8]]) {
        self.store.prepare_scans(starts);
    }
}

impl RowStore for TrackedStore<'_> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.copier.note(key, value, true);
        self.store.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.copier.note(key, value, false);
        self.store.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        if self.copier.changed.get(key) == Some(&true) {
            // The row came and went between two chunks, as most do in a busy queue.
            self.copier.changed.remove(key);
        } else if !PlantedBug::MoveForgetsDeletes.is_on() {
            self.copier.note(key, &[], false);
        }
        self.store.delete(key);
    }
}
