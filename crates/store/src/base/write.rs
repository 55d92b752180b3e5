//! Checkpoints: writes the changes of several shards in one durable commit.
//!
//! Every commit is two-phase and records redb's allocator state. So opening the base after a crash reads a few pages
//! and never has to walk the whole tree. Rows arrive sorted. Where many new rows follow each other between two old ones
//! (new task bodies at the end of the tree), a cursor builds whole leaves from them. Neighbours that are removed go as one
//! range. Scattered changes (schedule rows) are made one by one.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;

use redb::{CursorError, Database, Durability, ReadableTable as _, Table, WriteTransaction};
use z4_types::{PlantedBug, ShardId};

use super::{Base, Bytes, Health, ROWS, SHARD_BYTES, SHARDS};
use crate::Error;
use crate::background::sharing_cpu;
use crate::delta::LayerRef;
use crate::merge::{BaseChange, merged_changes};
use crate::meta::{Meta, Size, encode_meta};

/// A run is a series of neighbours that are all new or all removed. Below this length it is cheaper to change them one
/// by one.
const RUN_MIN: usize = 8;
/// After a short run, the next rows are changed one by one: at most this many, before a run is tried again.
const PLAIN_MAX: usize = 4096;
/// The most rows that are removed as one range. Their pages are read twice, and should still be in the cache.
const REMOVED_RUN_MAX: usize = 512;
/// If a checkpoint has removed this many bytes, their pages are worth an additional commit that releases them.
const RELEASE_BYTES_MIN: u64 = 8 << 20;

/// The rows and metadata that a checkpoint writes for one shard.
pub(crate) struct ShardRows<'f> {
    pub(crate) shard: ShardId,
    pub(crate) layers: &'f [LayerRef],
    pub(crate) meta: &'f Meta,
}

/// The result of a checkpoint.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteOutcome {
    /// How many rows were inserted, replaced or removed.
    pub(crate) rows: u64,
}

/// Creates the tables of an empty database file.
pub(super) fn create_tables(db: &Database, health: &Health) -> Result<(), Error> {
    let transaction = begin(db, health)?;
    transaction.open_table(ROWS).map_err(|error| health.database(error))?;
    transaction.open_table(SHARDS).map_err(|error| health.database(error))?;
    transaction.commit().map_err(|error| health.database(error))
}

pub(super) fn begin(db: &Database, health: &Health) -> Result<WriteTransaction, Error> {
    let mut transaction = db.begin_write().map_err(|error| health.database(error))?;
    transaction.set_durability(Durability::Immediate).map_err(|error| health.database(error))?;
    transaction.set_quick_repair(true);
    Ok(transaction)
}

impl Base {
    /// Writes the changed rows and the metadata of `shards` in one durable commit.
    pub(crate) fn write(
        &self,
        shards: &[ShardRows<'_>],
        sizes: impl Fn(ShardId) -> Size,
    ) -> Result<WriteOutcome, Error> {
        let health = self.health();
        if self.removed_bytes.take() >= RELEASE_BYTES_MIN {
            // redb releases the pages of removed rows only at the end of the following commit. Without this empty one,
            // the checkpoint would need new pages, and on a full disk it would fail again and again.
            begin(&self.db, health)?.commit().map_err(|error| health.database(error))?;
        }
        let transaction = begin(&self.db, health)?;
        let mut outcome = WriteOutcome::default();
        {
            let mut table = transaction.open_table(ROWS).map_err(|error| health.database(error))?;
            let mut metas = transaction.open_table(SHARDS).map_err(|error| health.database(error))?;
            let mut sorted: Vec<_> = shards.iter().collect();
            sorted.sort_by_key(|rows| rows.shard);
            assert!(
                sorted.windows(2).all(|two| two[0].shard != two[1].shard),
                "a checkpoint has at most one frozen set per shard"
            );
            for rows in sorted {
                let mut writer = RowWriter::new(rows.shard, sizes(rows.shard));
                writer
                    .write_all(&mut table, merged_changes(rows.layers))
                    .map_err(|error| health.database(error))?;
                outcome.rows += writer.changed;
                self.removed_bytes.update(|bytes| bytes + writer.removed_bytes);
                let mut meta = rows.meta.clone();
                if PlantedBug::AppliedNotInCheckpoint.is_on() {
                    meta.applied = meta.applied.next();
                }
                let meta = encode_meta(&meta, writer.size);
                metas.insert(rows.shard.0, meta.as_slice()).map_err(|error| health.database(error))?;
            }
        }
        transaction.commit().map_err(|error| health.database(error))?;
        Ok(outcome)
    }
}

/// Writes changed rows of one shard, and keeps track of the shard's size.
pub(super) struct RowWriter {
    key: Vec<u8>,
    /// Size of the shard's rows, including the changes so far.
    pub(super) size: Size,
    changed: u64,
    removed_bytes: u64,
    /// How many rows to change one by one before the next attempt at a run, and how many there were the last
    /// time.
    plain_left: usize,
    backoff: usize,
}

pub(super) type Rows<'t> = Table<'t, Bytes, Bytes>;

impl RowWriter {
    pub(super) fn new(shard: ShardId, size: Size) -> Self {
        Self {
            key: shard.0.to_be_bytes().to_vec(),
            size,
            changed: 0,
            removed_bytes: 0,
            plain_left: 0,
            backoff: 0,
        }
    }

    fn set_key(&mut self, key: &[u8]) {
        self.key.truncate(SHARD_BYTES);
        self.key.extend_from_slice(key);
    }

    /// Writes `changes`, whose keys must be in ascending order.
    pub(super) fn write_all<'l>(
        &mut self,
        table: &mut Rows<'_>,
        changes: impl Iterator<Item = (&'l [u8], BaseChange<'l>)>,
    ) -> Result<(), redb::Error> {
        let mut changes = sharing_cpu(changes).peekable();
        while let Some((key, change)) = changes.peek() {
            self.set_key(key);
            if self.plain_left == 0 {
                let run = match change {
                    BaseChange::Remove => self.remove_run(table, &mut changes)?,
                    BaseChange::Put(_) => self.insert_run(table, &mut changes)?,
                };
                self.backoff =
                    if run < RUN_MIN { (2 * self.backoff).clamp(2 * RUN_MIN, PLAIN_MAX) } else { 0 };
                self.plain_left = self.backoff;
                continue;
            }
            self.plain_left -= 1;
            match change {
                BaseChange::Put(value) => self.put(table, value)?,
                BaseChange::Remove => self.remove(table)?,
            }
            changes.next();
        }
        Ok(())
    }

    fn put(&mut self, table: &mut Rows<'_>, value: &[u8]) -> Result<(), redb::Error> {
        let old = table.insert(self.key.as_slice(), value)?.map(|old| old.value().len() as u64);
        self.added(value.len());
        if let Some(old) = old {
            self.size.rows -= 1;
            self.size.bytes -= self.key.len() as u64 + old;
        }
        Ok(())
    }

    fn added(&mut self, value_bytes: usize) {
        self.changed += 1;
        self.size.rows += 1;
        self.size.bytes += (self.key.len() + value_bytes) as u64;
    }

    fn remove(&mut self, table: &mut Rows<'_>) -> Result<(), redb::Error> {
        if let Some(old) = table.remove(self.key.as_slice())? {
            self.removed(old.value().len());
        }
        Ok(())
    }

    fn removed(&mut self, value_bytes: usize) {
        let bytes = (self.key.len() + value_bytes) as u64;
        self.changed += 1;
        self.removed_bytes += bytes;
        self.size.rows -= 1;
        self.size.bytes -= bytes;
    }

    /// Removes rows from the current key on, as long as no other row lies between them. Returns how many.
    fn remove_run<'l>(
        &mut self,
        table: &mut Rows<'_>,
        changes: &mut Peekable<impl Iterator<Item = (&'l [u8], BaseChange<'l>)>>,
    ) -> Result<usize, redb::Error> {
        let (first, mut removed) = (self.key.clone(), 0);
        for row in table.range(first.as_slice()..)?.take(REMOVED_RUN_MAX) {
            let (stored, value) = row?;
            let stored = stored.value().strip_prefix(&first[..SHARD_BYTES]);
            let next =
                changes.next_if(|(key, change)| matches!(change, BaseChange::Remove) && stored == Some(key));
            let Some((key, _)) = next else { break };
            self.set_key(key);
            self.removed(value.value().len());
            removed += 1;
        }
        if removed > 0 {
            table.retain_in(first.as_slice()..=self.key.as_slice(), |_, _| false)?;
        }
        Ok(removed)
    }

    /// Inserts rows from the current key on, as long as they are new and no other row lies between them. Returns how many.
    fn insert_run<'l>(
        &mut self,
        table: &mut Rows<'_>,
        changes: &mut Peekable<impl Iterator<Item = (&'l [u8], BaseChange<'l>)>>,
    ) -> Result<usize, redb::Error> {
        let (mut cursor, mut inserted) = (table.lower_bound_mut(Bound::Included(self.key.as_slice()))?, 0);
        while let Some((key, BaseChange::Put(value))) = changes.peek() {
            self.set_key(key);
            match cursor.insert_before(self.key.as_slice(), *value) {
                Ok(()) => self.added(value.len()),
                // This includes a key that exists.
                Err(CursorError::UnorderedKey) => break,
                Err(CursorError::Storage(error)) => return Err(error.into()),
                Err(error) => return Err(redb::Error::Corrupted(error.to_string())),
            }
            changes.next();
            inserted += 1;
        }
        cursor.close()?;
        Ok(inserted)
    }
}

/// Returns the length of all keys and values in the database file, bytes.
pub(crate) fn live_bytes(shards: &BTreeMap<ShardId, (Meta, Size)>) -> u64 {
    shards.values().map(|(_, size)| size.bytes).sum()
}
