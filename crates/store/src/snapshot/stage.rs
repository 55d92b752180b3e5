//! The receiver's side: checks chunks and keeps them in a staging file until all have arrived.
//!
//! The file contains the chunks one after the other, as they came. It is synced only at the end. When it is opened
//! again after a crash, we read it through and cut it off after the last good chunk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use z4_env::{Disk, File, OpenMode};
use z4_types::ShardId;

use super::chunk::{CHUNK_BYTES_MAX, Chunk, ChunkRefusal, PREFIX, VERSION, decompressed, prefix};
use super::stream::Stream;

use crate::{Error, ShardMeta};

/// A snapshot that is being received, and whose chunks are collected in a file. Dropping this value keeps the file;
/// [`Store::stage`](crate::Store::stage) continues with it.
pub struct IncomingSnapshot {
    location: Location,
    /// The file with the chunks. `None` before the first chunk, and after the disk was full.
    file: Option<Arc<dyn File>>,
    /// Length of the accepted chunks in the file, bytes.
    end: u64,
    stream: Stream,
}

/// A snapshot that was received completely and is durable, ready for [`Store::install`](crate::Store::install).
pub struct StagedSnapshot {
    location: Location,
    pub(super) file: Arc<dyn File>,
    end: u64,
    stream: Stream,
    meta: ShardMeta,
    pub(super) has_attachment: bool,
}

/// The path of the file with the chunks, and what is needed to work with it.
struct Location {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
}

impl Location {
    fn io(&self, error: &std::io::Error) -> Error {
        Error::io(&self.path, error)
    }

    fn sync(&self, error: &std::io::Error) -> Error {
        Error::sync(&self.path, error)
    }

    fn remove(&self) -> Result<(), Error> {
        match self.disk.remove(&self.path) {
            // A vacuum has removed it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|error| self.io(&error)),
        }
    }

    fn refused(&self, stream: &Stream, detail: impl Into<String>) -> Error {
        Error::ChunkRefused { file: self.path.clone(), chunk: stream.at.number, detail: detail.into() }
    }
}

impl IncomingSnapshot {
    /// Opens the file `path` in `dir`, which collects the chunks of a snapshot. If it exists, receiving continues
    /// after its last good chunk.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        path: PathBuf,
        shard: ShardId,
        stream: u64,
    ) -> Result<Self, Error> {
        let location = Location { disk: Arc::clone(disk), dir: dir.to_owned(), path };
        let mut this = Self { location, file: None, end: 0, stream: Stream::new(shard, stream) };
        if disk.exists(&this.location.path).map_err(|error| this.location.io(&error))? {
            this.resume()?;
        }
        Ok(this)
    }

    fn resume(&mut self) -> Result<(), Error> {
        let io = |error: std::io::Error| self.location.io(&error);
        let file = self.location.disk.open(&self.location.path, OpenMode::Write).map_err(io)?;
        let length = file.len().map_err(io)?;
        let stream = Stream::new(self.stream.shard, self.stream.number);
        let mut chunks = Chunks::new(&*file, &self.location, length, stream);
        let torn = loop {
            match chunks.next() {
                Ok(Some(_)) => {}
                Ok(None) => break false,
                Err(Error::ChunkRefused { .. } | Error::NewerFormat { .. } | Error::Io { .. }) => break true,
                Err(error) => return Err(error),
            }
        };
        (self.end, self.stream) = (chunks.at, chunks.stream);
        if torn {
            tracing::info!(
                file = %self.location.path.display(), chunks = self.stream.at.number, "a partly received snapshot was damaged; continuing after its last good chunk"
            );
            file.set_len(self.end).map_err(io)?;
        }
        self.file = Some(file);
        Ok(())
    }

    /// Returns the shard that the snapshot is of.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.stream.shard
    }

    /// Returns the number that identifies the snapshot.
    #[must_use]
    pub fn stream(&self) -> u64 {
        self.stream.number
    }

    /// Returns the number of the next chunk that the sender should send.
    #[must_use]
    pub fn next_number(&self) -> u32 {
        self.stream.at.number
    }

    /// Returns how many bytes have arrived and, after the first chunk, an estimate of how many there will be in
    /// total.
    #[must_use]
    pub fn progress(&self) -> (u64, Option<u64>) {
        (self.end, self.stream.first.as_ref().map(|first| first.bytes_about))
    }

    /// Returns whether all chunks have arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.stream.complete
    }

    /// Checks a chunk and adds it to the file. Ignores a chunk that is already there.
    ///
    /// # Errors
    /// - `Invalid` if it is damaged, belongs to another snapshot or is not the next one: ask the sender for chunk
    ///   [`IncomingSnapshot::next_number`].
    /// - `Unsupported` if a newer version of z4 wrote it.
    /// - `Overloaded` if the disk is full. The file is removed, and the next chunk needed is number 0.
    /// - `Internal` if the file cannot be written.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let location = &self.location;
        let plain = decompressed(bytes);
        let chunk = Chunk::decode(plain.as_deref().unwrap_or(bytes))
            .map_err(|why| unreadable(location, &self.stream, why))?;
        if self.stream.already_has(&chunk).map_err(|why| location.refused(&self.stream, why))? {
            return Ok(());
        }
        let stream = self.stream.accept(&chunk).map_err(|why| location.refused(&self.stream, why))?;
        if let Err(error) = self.check_room(&stream).and_then(|()| self.write(bytes)) {
            let error = self.location.io(&error);
            if let Error::Full { .. } = error {
                self.restart()?;
            }
            return Err(error);
        }
        if let Some(file) = &self.file {
            // Otherwise the sync at the end would write everything at once, and the logs on the same disk would have to
            // wait.
            file.give_way().map_err(|error| self.location.sync(&error))?;
        }
        self.end += bytes.len() as u64;
        self.stream = stream;
        Ok(())
    }

    /// Refuses a snapshot if the disk has no room for it twice: once for the file with its chunks, and once for the
    /// installed rows. Otherwise it would only fill the disk before it has to be thrown away, and the operations
    /// that free space need the rest of the disk.
    fn check_room(&self, stream: &Stream) -> std::io::Result<()> {
        let about = stream.first.as_ref().map_or(0, |first| first.bytes_about);
        if self.end == 0 && self.location.disk.space(&self.location.dir)?.free / 2 < about {
            return Err(std::io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.location.disk.open(&self.location.path, OpenMode::CreateOrOpen)?),
        };
        file.write_all_at(bytes, self.end)
    }

    /// Removes the file and starts again with the first chunk. On a full disk, others need the space more.
    fn restart(&mut self) -> Result<(), Error> {
        let existed = self.file.take().is_some();
        self.end = 0;
        self.stream = Stream::new(self.stream.shard, self.stream.number);
        if existed { self.location.remove() } else { Ok(()) }
    }

    /// Syncs a completely received snapshot to the disk.
    ///
    /// # Errors
    /// `Invalid` if chunks are missing: the file stays, so [`Store::stage`](crate::Store::stage) can continue with
    /// it. `Internal` if the sync failed: the process must end.
    pub fn finish(self) -> Result<StagedSnapshot, Error> {
        let Self { location, file, end, stream } = self;
        let (Some(file), Some(first), true) = (file, &stream.first, stream.complete) else {
            return Err(location.refused(&stream, "chunks are missing"));
        };
        file.sync_data().map_err(|error| location.sync(&error))?;
        location.disk.sync_dir(&location.dir).map_err(|error| location.sync(&error))?;
        let meta = first.meta.clone();
        Ok(StagedSnapshot { location, file, end, stream, meta, has_attachment: false })
    }

    /// Gives up on the snapshot and removes the file.
    ///
    /// # Errors
    /// `Internal` if it cannot be removed.
    pub fn discard(mut self) -> Result<(), Error> {
        self.restart()
    }
}

impl StagedSnapshot {
    /// Says whether the sender has added a [`SnapshotAttachment`](crate::SnapshotAttachment), which the kind of the
    /// shard decides.
    #[must_use]
    pub fn with_attachment(self, has_attachment: bool) -> Self {
        Self { has_attachment, ..self }
    }

    /// Returns the shard that the snapshot is of.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.stream.shard
    }

    /// Returns the number that identifies the snapshot.
    #[must_use]
    pub fn stream(&self) -> u64 {
        self.stream.number
    }

    /// Returns the metadata that the shard will have after the snapshot is installed.
    #[must_use]
    pub fn meta(&self) -> &ShardMeta {
        &self.meta
    }

    /// Returns how many rows the shard will have after the snapshot is installed.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.stream.at.rows
    }

    /// Calls `each` with every chunk of the snapshot, after checking the chunk again, and verifies that none is
    /// missing.
    pub(super) fn each_chunk(
        &self,
        mut each: impl FnMut(&Chunk<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let stream = Stream::new(self.stream.shard, self.stream.number);
        let mut chunks = Chunks::new(&*self.file, &self.location, self.end, stream);
        // Whatever is wrong with this file, receiving it again can help.
        let unreadable = |error: Error| match error {
            Error::ChunkRefused { .. } => error,
            _ => self.location.refused(&self.stream, error.to_string()),
        };
        while let Some(chunk) = chunks.next().map_err(unreadable)? {
            each(&chunk)?;
        }
        if !chunks.stream.complete || chunks.stream.at != self.stream.at {
            return Err(self.location.refused(&chunks.stream, "the staging file was changed"));
        }
        Ok(())
    }

    /// Drops the snapshot and removes the file, because the shard no longer needs it.
    pub fn discard(self) {
        self.remove();
    }

    /// Removes the file with the chunks. If this fails, the next start of the host removes it.
    pub(super) fn remove(&self) {
        let removed = self.location.remove().and_then(|()| {
            self.location.disk.sync_dir(&self.location.dir).map_err(|error| self.location.io(&error))
        });
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove the file of an installed snapshot; the next start will remove it");
        }
    }
}

impl std::fmt::Debug for IncomingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IncomingSnapshot")
            .field("file", &self.location.path)
            .field("next", &self.next_number())
            .finish()
    }
}

impl std::fmt::Debug for StagedSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StagedSnapshot").field("file", &self.location.path).field("meta", &self.meta).finish()
    }
}

/// Reads the file with the chunks of a snapshot, chunk by chunk.
struct Chunks<'f> {
    file: &'f dyn File,
    location: &'f Location,
    /// Where in the file the last accepted chunk ends, bytes.
    at: u64,
    end: u64,
    stream: Stream,
    buffer: Vec<u8>,
}

impl<'f> Chunks<'f> {
    fn new(file: &'f dyn File, location: &'f Location, end: u64, stream: Stream) -> Self {
        Self { file, location, at: 0, end, stream, buffer: Vec::new() }
    }

    fn next(&mut self) -> Result<Option<Chunk<'_>>, Error> {
        let location = self.location;
        let left = self.end - self.at;
        if left == 0 {
            return Ok(None);
        }
        let refused = |stream: &Stream, detail| location.refused(stream, detail);
        let mut start = [0; PREFIX];
        if left < PREFIX as u64 {
            return Err(refused(&self.stream, "the file ends inside it"));
        }
        self.file.read_exact_at(&mut start, self.at).map_err(|error| location.io(&error))?;
        let (length, _) = prefix(&start).expect("as many bytes as that takes");
        if length > CHUNK_BYTES_MAX || length as u64 > left {
            return Err(refused(&self.stream, "the file ends inside it"));
        }
        self.buffer.resize(length, 0);
        self.file.read_exact_at(&mut self.buffer, self.at).map_err(|error| location.io(&error))?;
        if let Some(plain) = decompressed(&self.buffer) {
            self.buffer = plain;
        }
        let chunk = Chunk::decode(&self.buffer).map_err(|why| unreadable(location, &self.stream, why))?;
        self.stream = self.stream.accept(&chunk).map_err(|why| refused(&self.stream, why))?;
        self.at += length as u64;
        Ok(Some(chunk))
    }
}

fn unreadable(location: &Location, stream: &Stream, why: ChunkRefusal) -> Error {
    match why {
        ChunkRefusal::Damaged(detail) => location.refused(stream, detail),
        ChunkRefusal::Newer(version) => Error::NewerFormat {
            file: location.path.clone(),
            found: version.into(),
            supported: VERSION.into(),
        },
    }
}
