//! The sender's side: reads a view and cuts it into chunks.

use z4_compress::Compressor;

use super::attachment::SnapshotAttachment;
use super::chunk::{Builder, StreamInfo, compressed, stream_of};
use super::install::DIR;
use super::stream::Progress;

use crate::{Error, ReadView, ShardMeta};

/// Reads a view of a shard as a snapshot, which is a stream of chunks. It is `Send`, so it can be used on a
/// background thread. As long as it exists, the space of old rows does not return.
pub struct SnapshotReader {
    view: ReadView,
    attachment: Option<SnapshotAttachment>,
    first: StreamInfo,
    stream: u64,
    /// Where each chunk begins, for the chunks that were reached so far. Invariant: never empty;
    /// `starts[n].before.number == n`.
    starts: Vec<ChunkStart>,
    /// Number of the chunk that is read next.
    next: usize,
    /// Number of chunks in the whole snapshot, once it is known.
    chunks: Option<usize>,
    compressor: Compressor,
}

/// Where a chunk begins.
struct ChunkStart {
    before: Progress,
    /// Key of the first row in the chunk. Only the first chunk may have no rows.
    from: Vec<u8>,
}

impl SnapshotReader {
    /// Creates a reader that starts with the first chunk of `view`.
    #[must_use]
    pub fn new(view: ReadView) -> Self {
        let first = StreamInfo { meta: view.meta().clone(), bytes_about: view.bytes_about() };
        let stream = stream_of(view.shard(), &first.meta);
        let starts = vec![ChunkStart { before: Progress::default(), from: Vec::new() }];
        Self {
            view,
            attachment: None,
            first,
            stream,
            starts,
            next: 0,
            chunks: None,
            compressor: Compressor::default(),
        }
    }

    /// Adds a file that is sent after the rows. Call this before the first chunk is read.
    #[must_use]
    pub fn attach(mut self, attachment: SnapshotAttachment) -> Self {
        // Equal states need not be saved as equal bytes, and the chunks of two such streams must not be mixed.
        self.stream ^= attachment.hash >> 32;
        self.first.bytes_about += attachment.bytes;
        self.attachment = Some(attachment);
        self
    }

    /// Returns the number that identifies the snapshot. It is computed from the shard and its metadata: equal
    /// numbers mean equal chunks.
    #[must_use]
    pub fn stream(&self) -> u64 {
        self.stream
    }

    /// Returns the metadata that the receiver's shard will have after it has installed the snapshot.
    #[must_use]
    pub fn meta(&self) -> &ShardMeta {
        &self.first.meta
    }

    /// Returns an estimate of the length of all keys and values, bytes.
    #[must_use]
    pub fn bytes_about(&self) -> u64 {
        self.first.bytes_about
    }

    /// Returns the number of the next chunk.
    #[must_use]
    pub fn next_number(&self) -> u32 {
        u32::try_from(self.next).expect("chunks are numbered by u32")
    }

    /// Returns the next chunk of about 256 KiB, or `None` after the last one. A shard without rows has one chunk.
    ///
    /// # Errors
    /// `Corrupt` or `Internal` if the base cannot be read.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.at_end() {
            return Ok(None);
        }
        let start = &self.starts[self.next];
        let first = (self.next == 0).then_some(&self.first);
        let mut builder = Builder::new(self.view.shard(), self.stream, start.before, first);
        let mut following: Option<Vec<u8>> = None;
        let mut add = |key: &[u8], value: &[u8]| {
            if following.is_none() && !builder.push(key, value) {
                following = Some(key.to_vec());
            }
            following.is_none()
        };
        self.view.scan_to_end(&start.from, &mut add)?;
        if let Some(attachment) = &self.attachment {
            attachment.scan(&start.from, &mut add).map_err(|error| Error::io(DIR.as_ref(), &error))?;
        }
        let (chunk, before) = builder.finish(following.is_none());
        self.next += 1;
        match following {
            Some(from) if self.next == self.starts.len() => self.starts.push(ChunkStart { before, from }),
            Some(_) => {}
            None => self.chunks = Some(self.next),
        }
        Ok(Some(chunk))
    }

    /// Compresses a chunk of this reader, if that pays. Ask [`Store::compresses`](crate::Store::compresses) first.
    pub fn compress(&mut self, chunk: Vec<u8>) -> Vec<u8> {
        compressed(&mut self.compressor, chunk)
    }

    /// Goes to chunk `number`, which the receiver has asked for after a lost connection. Going back is fast; going
    /// forward reads all rows in between. If this fails, the reader stays where it was.
    ///
    /// # Errors
    /// `Invalid` if the snapshot has no such chunk; otherwise as [`SnapshotReader::next_chunk`].
    pub fn seek(&mut self, number: u32) -> Result<(), Error> {
        let (wanted, stood) = (number as usize, self.next);
        self.next = wanted.min(self.starts.len() - 1);
        while self.next < wanted {
            let read = self.next_chunk();
            if let Ok(Some(_)) = read {
                continue;
            }
            self.next = stood;
            read?;
            return Err(Error::ChunkRefused {
                file: DIR.into(),
                chunk: number,
                detail: format!("the stream has only {} chunks", self.chunks.unwrap_or_default()),
            });
        }
        Ok(())
    }

    fn at_end(&self) -> bool {
        self.chunks == Some(self.next)
    }
}

impl std::fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader")
            .field("shard", &self.view.shard())
            .field("meta", &self.first.meta)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}
