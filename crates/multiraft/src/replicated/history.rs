//! The latest events of a shard, kept in rows, so that a watcher can continue on any replica.
//!
//! The [`EventFeed`](super::EventFeed) has the events that this process has applied. That is not enough for a watcher
//! that must see every change: after a restart the feed is empty, and a replica that was moved starts from a snapshot
//! and has never applied the old entries. So the events are also written to rows. Rows are the same on all replicas,
//! survive restarts, and are part of snapshots.
//!
//! ```text
//! deleted │ entry 811: a, b │ entry 814: c │ entry 815: d, e │       one row for each entry that has events
//!         ▲ floor
//! ```
//! # Invariants
//! - The rows have all events after the floor, and take at most [`KEPT_BYTES_MAX`].

use bytes::{Buf as _, Bytes};
use z4_store::ShardStore;
use z4_types::{ClusterVersion, Index, ReplicaFault};

use super::batch::{pack, unpack};
use super::feed::FeedUpdate;
use super::rows::SHARED;

/// The prefix of the keys of all rows with events.
const KEYS: [u8; 2] = [SHARED, b'e'];
/// The first key after all rows with events.
const END: [u8; 2] = [SHARED, b'e' + 1];
/// The key of the row with the floor and the size of the history.
const EXTENT: [u8; 2] = [SHARED, b'h'];
/// How many bytes of events a shard keeps. This decides which rows exist, so it is part of the data format.
const KEPT_BYTES_MAX: u64 = if cfg!(test) { 16 << 10 } else { 16 << 20 };
/// A full history is cut to this size, so that most entries do not have to look for old rows.
const TRIMMED_BYTES: u64 = KEPT_BYTES_MAX - KEPT_BYTES_MAX / 256;
/// The bytes that are counted for a row besides its events.
const ROW_OVERHEAD: u64 = 32;
/// A read ends after the row that brings it to this many bytes, because commands wait for it.
const PAGE_BYTES: u64 = KEPT_BYTES_MAX / 128;

/// Collects the events of one entry.
pub(super) struct EntryEvents {
    pub(super) list: Vec<Bytes>,
    /// The size of their row, including the events that were dropped.
    row_bytes: u64,
    version: ClusterVersion,
}

impl EntryEvents {
    pub(super) fn new(version: ClusterVersion) -> Self {
        Self { list: Vec::new(), row_bytes: 0, version }
    }

    pub(super) fn extend(&mut self, events: Vec<Bytes>) {
        self.row_bytes += events.iter().map(|event| (size_of::<u32>() + event.len()) as u64).sum::<u64>();
        self.list.extend(events);

        // Earlier versions write their row and delete it again, which is part of the shard's digest.
        if self.are_too_large() && self.version >= ClusterVersion::THIRD {
            self.list.clear();
        }
    }

    /// Returns whether they exceed the whole history, so that watchers miss them.
    pub(super) fn are_too_large(&self) -> bool {
        self.row_bytes + ROW_OVERHEAD > KEPT_BYTES_MAX
    }
}

/// Adds the events of an entry, and deletes the oldest ones if there are too many.
pub(super) fn append(store: &mut ShardStore, index: Index, events: &EntryEvents) -> Result<(), ReplicaFault> {
    if events.row_bytes == 0 {
        return Ok(());
    }
    let (mut floor, mut bytes) = extent(store)?;
    if !events.list.is_empty() {
        store.insert(&key(index), &pack(&events.list));
    }
    bytes += events.row_bytes + ROW_OVERHEAD;
    if bytes > KEPT_BYTES_MAX {
        let mut old = Vec::new();
        store.scan(&key(floor), &END, &mut |key, row| {
            old.push(index_of(key));
            bytes = bytes.saturating_sub(weight(row));
            bytes > TRIMMED_BYTES
        })?;
        for index in old {
            floor = index.ok_or_else(malformed)?;
            store.delete(&key(floor));
        }
    }
    if events.are_too_large() {
        (floor, bytes) = (index, 0);
    }
    store.put(&EXTENT, [floor.0.to_le_bytes(), bytes.to_le_bytes()].as_flattened());
    Ok(())
}

/// Returns the events of some entries that follow `after`, oldest first. If the next ones are no longer kept, returns
/// only [`FeedUpdate::Missed`] with the last entry whose events were deleted, or at which the shard was restored.
pub(super) fn read(
    store: &ShardStore,
    after: Index,
    restored_at: Index,
) -> Result<Vec<FeedUpdate>, ReplicaFault> {
    let floor = extent(store)?.0.max(restored_at);
    if after < floor {
        return Ok(vec![FeedUpdate::Missed(floor)]);
    }
    let (mut page, mut bytes) = (Vec::new(), 0);
    store.scan(&key(Index(after.0.saturating_add(1))), &END, &mut |key, row| {
        let read = index_of(key).zip(unpack(Bytes::copy_from_slice(row)));
        page.push(read.map(|(index, events)| FeedUpdate::Events { index, events: events.into() }));
        bytes += weight(row);
        bytes < PAGE_BYTES
    })?;
    page.into_iter().collect::<Option<_>>().ok_or_else(malformed)
}

/// Returns the floor, and the size of all rows after it.
fn extent(store: &ShardStore) -> Result<(Index, u64), ReplicaFault> {
    match store.get(&EXTENT)?.as_deref() {
        None => Ok((Index(0), 0)),
        Some(mut row) if row.len() == 16 => Ok((Index(row.get_u64_le()), row.get_u64_le())),
        Some(_) => Err(malformed()),
    }
}

fn weight(row: &[u8]) -> u64 {
    row.len() as u64 + ROW_OVERHEAD
}

fn key(index: Index) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&KEYS);
    key[2..].copy_from_slice(&index.0.to_be_bytes());
    key
}

fn index_of(key: &[u8]) -> Option<Index> {
    Some(Index(u64::from_be_bytes(key.get(KEYS.len()..)?.try_into().ok()?)))
}

fn malformed() -> ReplicaFault {
    ReplicaFault::corrupt("a row of a shard's event history cannot be read")
}
