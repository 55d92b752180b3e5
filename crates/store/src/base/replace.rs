//! Replacing or removing all rows of one shard, in one durable commit.

use redb::WriteTransaction;
use z4_types::{PlantedBug, ShardId};

use super::write::{RowWriter, Rows, begin};
use super::{Base, Health, ROWS, SHARDS};
use crate::Error;
use crate::merge::BaseChange;
use crate::meta::{Meta, Size, encode_meta};

/// Receives the new rows of a shard while all its rows are being replaced.
pub(crate) struct RowSink<'s, 't> {
    table: &'s mut Rows<'t>,
    writer: RowWriter,
    health: &'s Health,
}

impl RowSink<'_, '_> {
    /// Inserts rows. Their keys must be in ascending order, also from one call to the next.
    ///
    /// # Errors
    /// `Overloaded` if the disk is full; `Corrupt` or `Internal` otherwise.
    pub(crate) fn insert<'r>(
        &mut self,
        rows: impl Iterator<Item = (&'r [u8], &'r [u8])>,
    ) -> Result<(), Error> {
        let changes = rows.map(|(key, value)| (key, BaseChange::Put(value)));
        self.writer.write_all(self.table, changes).map_err(|error| self.health.database(error))
    }
}

impl Base {
    /// Durably replaces the metadata and all rows of `shard`; `fill` inserts the new rows. If `fill` fails, nothing
    /// changes. Memory use is bounded by redb's cache: pages that do not fit go to free parts of the file before the
    /// commit.
    pub(crate) fn replace(
        &self,
        shard: ShardId,
        meta: &Meta,
        old: Size,
        fill: impl FnOnce(&mut RowSink<'_, '_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let health = self.health();
        let transaction = begin(&self.db, health)?;
        {
            let size = clear(&transaction, shard, old, health)?;
            let mut table = transaction.open_table(ROWS).map_err(|error| health.database(error))?;
            let mut sink = RowSink { table: &mut table, writer: RowWriter::new(shard, size), health };
            fill(&mut sink)?;
            let record = encode_meta(meta, sink.writer.size);
            let mut metas = transaction.open_table(SHARDS).map_err(|error| health.database(error))?;
            metas.insert(shard.0, record.as_slice()).map_err(|error| health.database(error))?;
        }
        transaction.commit().map_err(|error| health.database(error))
    }

    /// Durably removes the rows and the metadata of a shard.
    pub(crate) fn remove_shard(&self, shard: ShardId) -> Result<(), Error> {
        let health = self.health();
        let transaction = begin(&self.db, health)?;
        {
            remove_rows(&transaction, shard, health)?;
            let mut metas = transaction.open_table(SHARDS).map_err(|error| health.database(error))?;
            metas.remove(shard.0).map_err(|error| health.database(error))?;
        }
        transaction.commit().map_err(|error| health.database(error))
    }
}

/// Removes all old rows of a shard, and returns the size of what is left, which is zero.
fn clear(transaction: &WriteTransaction, shard: ShardId, old: Size, health: &Health) -> Result<Size, Error> {
    if PlantedBug::SnapshotKeepsOldRows.is_on() {
        return Ok(old);
    }
    remove_rows(transaction, shard, health)?;
    Ok(Size::default())
}

fn remove_rows(transaction: &WriteTransaction, shard: ShardId, health: &Health) -> Result<(), Error> {
    let mut rows = transaction.open_table(ROWS).map_err(|error| health.database(error))?;
    let from = shard.0.to_be_bytes();
    let removed = match shard.0.checked_add(1) {
        Some(next) => rows.retain_in::<&[u8], _>(&from[..]..&next.to_be_bytes()[..], |_, _| false),
        None => rows.retain_in::<&[u8], _>(&from[..].., |_, _| false),
    };
    removed.map_err(|error| health.database(error))
}
