//! The store's part in receiving snapshots: staging a stream, installing it, and cleaning up.

use std::io::ErrorKind;
use std::path::PathBuf;

use z4_types::ShardId;

use super::attachment::offset_of;
use super::{IncomingSnapshot, StagedSnapshot};

use crate::{Error, ShardMeta, Store};

/// Name of the directory for snapshots that are being received, inside the data directory.
pub(super) const DIR: &str = "snapshots";
const SUFFIX: &str = ".part";

impl Store {
    /// Opens the file that collects the chunks of a snapshot. If it exists already, receiving continues after its
    /// last good chunk. A shard receives only one snapshot at a time: files of its other snapshots are removed.
    ///
    /// # Errors
    /// `Internal` if the directory or the file cannot be read, created or removed; `Overloaded` if the disk is full.
    pub fn stage(&self, shard: ShardId, stream: u64) -> Result<IncomingSnapshot, Error> {
        let _staging = self.lock_staging();
        let (dir, mine) = (self.snapshots(), format!("{:08x}-{stream:016x}{SUFFIX}", shard.0));
        let io = |error: std::io::Error| Error::io(&dir, &error);
        self.disk().create_dir_all(&dir).map_err(io)?;
        let of_shard = format!("{:08x}-", shard.0);
        for name in self.disk().list(&dir).map_err(io)? {
            if name.starts_with(&of_shard) && name != mine {
                self.disk().remove(&dir.join(name)).map_err(io)?;
            }
        }
        IncomingSnapshot::open(self.disk(), &dir, dir.join(mine), shard, stream)
    }

    /// Removes all snapshots that were being received, and returns how many there were. This is called when the host
    /// starts, and by a vacuum. A transfer that is running goes on with its open file, but cannot be resumed.
    ///
    /// # Errors
    /// `Internal` if they cannot be listed or removed.
    pub fn discard_staging(&self) -> Result<usize, Error> {
        let _staging = self.lock_staging();
        let dir = self.snapshots();
        let io = |error: std::io::Error| Error::io(&dir, &error);
        let mut names = match self.disk().list(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            names => names.map_err(io)?,
        };
        names.retain(|name| name.ends_with(SUFFIX));
        for name in &names {
            self.disk().remove(&dir.join(name)).map_err(io)?;
        }
        self.disk().sync_dir(&dir).map_err(io)?;
        Ok(names.len())
    }

    /// Replaces all rows and the metadata of a shard by those of a received snapshot, in one durable transaction,
    /// and then removes the file with the snapshot. This takes long, but checkpoints go on meanwhile. It needs
    /// little memory.
    ///
    /// If the shard has an open [`ShardStore`](crate::ShardStore), that one is outdated afterwards. Call
    /// [`reset_to_base`](crate::ShardStore::reset_to_base) before you read or change anything through it. Changes of
    /// the shard that were frozen before are never written any more, even if their checkpoint has begun.
    ///
    /// # Errors
    /// - `Invalid` if the file with the snapshot is damaged. Nothing changed and the shard works as before, but it
    ///   needs the snapshot again.
    /// - `Overloaded` if the disk is full. Nothing changed. Free some space and call this again.
    /// - `Corrupt` or `Internal` otherwise: the process should end.
    pub fn install(&self, staged: &StagedSnapshot) -> Result<ShardMeta, Error> {
        let shard = staged.shard();
        if staged.has_attachment {
            self.extract_attachment(staged)?;
        }
        let is_row = |key: &[u8]| !staged.has_attachment || offset_of(key).is_none();
        self.base().replace(shard, staged.meta().clone(), |insert| {
            staged.each_chunk(|chunk| {
                chunk.rows().filter(|(key, _)| is_row(key)).try_for_each(|(key, value)| insert(key, value))
            })
        })?;
        staged.remove();
        staged.file.free_slowly();
        Ok(staged.meta().clone())
    }

    pub(super) fn snapshots(&self) -> PathBuf {
        self.dir().join(DIR)
    }
}
