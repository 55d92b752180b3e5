//! Attachments: state that travels with a snapshot, but is not kept in rows.
//!
//! A state machine with its own files gives us its state as a stream of bytes. The sender copies the stream to a
//! temporary file, so that lost chunks can be read again. On the way, the pieces of that file look like rows after the
//! last real one, so they get the same checksums and retries. The receiver writes them to a file instead of the base.
//!
//! # Invariants
//! - A received attachment is durable before the rows of its snapshot are. It stays until its reader removes it.
//! - A shard with attachments has no rows whose key starts with [`MARK`].

use std::io::{self, ErrorKind, Read};
use std::path::PathBuf;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_env::{File, OpenMode};
use z4_types::{Index, ShardId};

use super::StagedSnapshot;

use crate::{Error, RowVisitor, Store};

/// The first byte of the key of a piece. The offset of the piece follows.
const MARK: u8 = 0xFF;
/// The length of a piece. Four of them fit into a chunk.
const PIECE_BYTES: u64 = 63 << 10;
const SUFFIX: &str = ".attachment";

/// A file that is sent, or was received, together with the rows of a snapshot.
pub struct SnapshotAttachment {
    file: Arc<dyn File>,
    pub(super) bytes: u64,
    /// The hash of the content. Only the sender computes it.
    pub(super) hash: u64,
    /// Where the next read begins.
    at: u64,
}

impl SnapshotAttachment {
    /// Visits the pieces as rows, from the key `from` on.
    pub(super) fn scan(&self, from: &[u8], visit: &mut RowVisitor<'_>) -> io::Result<()> {
        for at in (offset_of(from).unwrap_or(0)..self.bytes).step_by(PIECE_BYTES as usize) {
            let mut piece = vec![0; PIECE_BYTES.min(self.bytes - at) as usize];
            self.file.read_exact_at(&mut piece, at)?;
            if !visit(&[&[MARK][..], &at.to_be_bytes()].concat(), &piece) {
                break;
            }
        }
        Ok(())
    }
}

impl Read for SnapshotAttachment {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = (self.bytes - self.at).min(into.len() as u64) as usize;
        self.file.read_exact_at(&mut into[..length], self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}

impl Store {
    /// Copies a stream to a temporary file, for [`SnapshotReader::attach`](crate::SnapshotReader::attach).
    ///
    /// # Errors
    /// Any error of the stream or the disk.
    pub fn new_attachment(&self, from: &mut dyn Read) -> io::Result<SnapshotAttachment> {
        self.disk().create_dir_all(&self.snapshots())?;
        let path = self.snapshots().join(format!("out-{}.part", self.next_id()));
        let file = self.disk().open(&path, OpenMode::CreateNew)?;
        // Without a name, the file is gone as soon as it is closed.
        self.disk().remove(&path)?;
        let (mut piece, mut bytes, mut hash) = (Vec::new(), 0, 0);
        while from.take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
            file.write_all_at(&piece, bytes)?;
            (bytes, hash) = (bytes + piece.len() as u64, xxh3_64_with_seed(&piece, hash));
            piece.clear();
        }
        Ok(SnapshotAttachment { file, bytes, hash, at: 0 })
    }

    /// Opens the attachment that came with the snapshot of `shard` at `index`, unless it was removed.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn attachment(&self, shard: ShardId, index: Index) -> io::Result<Option<SnapshotAttachment>> {
        match self.disk().open(&self.attachment_path(shard, index), OpenMode::Read) {
            Ok(file) => Ok(Some(SnapshotAttachment { bytes: file.len()?, file, hash: 0, at: 0 })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Durably removes the received attachments of `shard` up to the index `through`.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn remove_attachments(&self, shard: ShardId, through: Index) -> io::Result<()> {
        let dir = self.snapshots();
        let old = self.attachment_path(shard, Index(0))..=self.attachment_path(shard, through);
        let remove = || {
            for name in self.disk().list(&dir)? {
                if name.ends_with(SUFFIX) && old.contains(&dir.join(&name)) {
                    self.disk().remove(&dir.join(name))?;
                    self.disk().sync_dir(&dir)?;
                }
            }
            io::Result::Ok(())
        };
        remove().or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Writes the attachment of a received snapshot to a file of its own.
    pub(super) fn extract_attachment(&self, staged: &StagedSnapshot) -> Result<(), Error> {
        let path = self.attachment_path(staged.shard(), staged.meta().applied);
        let partial = path.with_extension("part");
        let io = |error: io::Error| Error::io(&path, &error);
        let file = self.disk().open(&partial, OpenMode::CreateOrOpen).map_err(io)?;
        file.set_len(0).map_err(io)?;
        staged.each_chunk(|chunk| {
            let mut pieces = chunk.rows().filter_map(|(key, piece)| Some((offset_of(key)?, piece)));
            pieces.try_for_each(|(at, piece)| file.write_all_at(piece, at)).map_err(io)?;
            file.give_way().map_err(|error| Error::sync(&path, &error))
        })?;
        file.sync_data().map_err(|error| Error::sync(&path, &error))?;
        self.disk().rename(&partial, &path).map_err(io)?;
        self.disk().sync_dir(&self.snapshots()).map_err(|error| Error::sync(&path, &error))
    }

    fn attachment_path(&self, shard: ShardId, index: Index) -> PathBuf {
        self.snapshots().join(format!("{:08x}.{:016x}{SUFFIX}", shard.0, index.0))
    }
}

/// Returns the offset of the piece with this key, or None if the key belongs to a row.
pub(super) fn offset_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.strip_prefix(&[MARK])?.try_into().ok()?))
}
