//! Converts a snapshot to plain rows for a backup, and back again for a restore.
//!
//! In a backup, rows are plain pairs of a key and a value, each with its length as u32. So a backup does not depend on
//! how hosts cut their chunks, and a restore can give the rows another shard and another index.

use z4_compress::Compressor;
use z4_types::{ByteReader, ShardId, put_long_bytes};

use super::chunk::{Builder, CHUNK_BYTES_MAX, Chunk, StreamInfo, compressed, stream_of};
use super::stream::Progress;
use super::{IncomingSnapshot, SnapshotReader, StagedSnapshot};
use crate::{Error, ShardMeta, Store};

/// Turns plain rows into a snapshot that can be installed. See [`Store::loader`].
pub struct SnapshotLoader {
    staging: IncomingSnapshot,
    builder: Option<Builder>,
    /// Without it, a restore could need several times the disk that the rows had before.
    compressor: Option<Compressor>,
}

impl SnapshotReader {
    /// Returns the rows of the chunk with this number as plain pairs, and whether it is the last one.
    ///
    /// # Errors
    /// As [`SnapshotReader::seek`].
    pub fn plain_rows(&mut self, number: u32) -> Result<(Vec<u8>, bool), Error> {
        self.seek(number)?;
        let Some(bytes) = self.next_chunk()? else { return Ok((Vec::new(), true)) };
        let (chunk, mut rows) =
            (Chunk::decode(&bytes).expect("it was built just now"), Vec::with_capacity(bytes.len()));
        chunk.rows().flat_map(<[_; 2]>::from).for_each(|bytes| put_long_bytes(&mut rows, bytes));
        Ok((rows, chunk.head.last))
    }
}

impl Store {
    /// Begins a snapshot of `shard` with this metadata.
    ///
    /// # Errors
    /// As [`Store::stage`].
    pub fn loader(&self, shard: ShardId, meta: ShardMeta) -> Result<SnapshotLoader, Error> {
        let stream = stream_of(shard, &meta);
        self.stage(shard, stream)?.discard()?;
        let builder =
            Builder::new(shard, stream, Progress::default(), Some(&StreamInfo { meta, bytes_about: 0 }));
        Ok(SnapshotLoader {
            staging: self.stage(shard, stream)?,
            builder: Some(builder),
            compressor: self.compresses().then(Compressor::default),
        })
    }
}

impl SnapshotLoader {
    /// Adds plain rows. Their keys must ascend. After an error, the loader must be dropped.
    ///
    /// # Errors
    /// `Invalid` if they are malformed or out of order. Otherwise as [`IncomingSnapshot::append`].
    pub fn push(&mut self, rows: &[u8]) -> Result<(), Error> {
        let (mut read, mut builder) =
            (ByteReader::new(rows), self.builder.take().expect("there was no error"));
        while !read.rest().is_empty() {
            let row = read.long_bytes("key").and_then(|key| Ok((key, read.long_bytes("value")?)));
            let Some((key, value)) =
                row.ok().filter(|(key, value)| key.len() + value.len() < CHUNK_BYTES_MAX - 1024)
            else {
                return Err(Error::ChunkRefused {
                    file: super::install::DIR.into(),
                    chunk: self.staging.next_number(),
                    detail: "a row is malformed".into(),
                });
            };
            while !builder.push(key, value) {
                let (mut chunk, before) = builder.finish(false);
                if let Some(compressor) = &mut self.compressor {
                    chunk = compressed(compressor, chunk);
                }
                self.staging.append(&chunk)?;
                builder = Builder::new(self.staging.shard(), self.staging.stream(), before, None);
            }
        }
        self.builder = Some(builder);
        Ok(())
    }

    /// Ends the snapshot.
    ///
    /// # Errors
    /// As [`SnapshotLoader::push`].
    pub fn finish(mut self) -> Result<StagedSnapshot, Error> {
        self.staging.append(&self.builder.expect("there was no error").finish(true).0)?;
        self.staging.finish()
    }
}
