//! Checkpoints: writes the changes of several shards in one durable commit.
//!
//! Every commit is two-phase and records redb's allocator state. So opening the base after a crash reads a few pages
//! and never has to walk the whole tree. Rows arrive sorted. Where many new rows follow each other between two old ones
//! (new task bodies at the end of the tree), a cursor builds whole leaves from them. Scattered ones (schedule rows) are
//! inserted one by one.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;

use redb::{CursorError, Database, Durability, Table, WriteTransaction};
use z4_types::{PlantedBug, ShardId};

use super::{Base, Bytes, Health, ROWS, SHARD_BYTES, SHARDS};
use crate::Error;
use crate::background::sharing_cpu;
use crate::delta::LayerRef;
use crate::merge::{BaseChange, merged_changes};
use crate::meta::{Meta, Size, encode_meta};

/// New rows are inserted through a cursor only if at least this many follow each other. For fewer, it is cheaper to
/// insert them one by one.
const RUN_MIN: usize = 8;
/// If a cursor has inserted only a few rows, the next ones are inserted one by one: at most this many, before a
/// cursor is tried again.
const PLAIN_MAX: usize = 4096;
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
    /// How many rows to insert one by one before the next attempt with a cursor, and how many there were the last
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
            if matches!(change, BaseChange::Insert(_)) && self.plain_left == 0 {
                self.insert_run(table, &mut changes)?;
                continue;
            }
            self.plain_left = self.plain_left.saturating_sub(1);
            self.set_key(key);
            match change {
                BaseChange::Insert(value) | BaseChange::Put(value) => self.put(table, value)?,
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
        if let Some(old) = table.remove(self.key.as_slice())?.map(|old| old.value().len() as u64) {
            self.changed += 1;
            self.removed_bytes += self.key.len() as u64 + old;
            self.size.rows -= 1;
            self.size.bytes -= self.key.len() as u64 + old;
        }
        Ok(())
    }

    /// Inserts new rows through a cursor, as long as no existing row lies between them. If these are only a few, the
    /// next rows are inserted one by one.
    fn insert_run<'l>(
        &mut self,
        table: &mut Rows<'_>,
        changes: &mut Peekable<impl Iterator<Item = (&'l [u8], BaseChange<'l>)>>,
    ) -> Result<(), redb::Error> {
        let mut inserted = 0;
        {
            let first = changes.peek().map(|(key, _)| *key).expect("the caller peeked");
            self.set_key(first);
            let mut cursor = table.lower_bound_mut(Bound::Included(self.key.as_slice()))?;
            while let Some((key, BaseChange::Insert(value))) = changes.peek() {
                self.set_key(key);
                match cursor.insert_before(self.key.as_slice(), *value) {
                    Ok(()) => self.added(value.len()),
                    Err(CursorError::UnorderedKey) => break,
                    Err(CursorError::Storage(error)) => return Err(error.into()),
                    Err(error) => return Err(redb::Error::Corrupted(error.to_string())),
                }
                changes.next();
                inserted += 1;
            }
            cursor.close()?;
        }
        if inserted < RUN_MIN {
            self.backoff = (2 * self.backoff).clamp(2 * RUN_MIN, PLAIN_MAX);
            self.plain_left = self.backoff;
        } else {
            self.backoff = 0;
        }
        Ok(())
    }
}

/// Returns the length of all keys and values in the database file, bytes.
pub(crate) fn live_bytes(shards: &BTreeMap<ShardId, (Meta, Size)>) -> u64 {
    shards.values().map(|(_, size)| size.bytes).sum()
}
