//! Encodes and decodes one chunk of a snapshot. `docs/FORMATS.md`, "Snapshot stream", draws its bytes.
//!
//! Decoding checks everything that can be checked within a chunk: checksums, counts, lengths, and that its keys ascend.
//! Whether it fits to the chunks before it is checked in `stream`.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};
use z4_compress::{Compressor, decompress};
use z4_types::limits::FRAME_BYTES_MAX;
use z4_types::{ByteReader, MalformedBytes, ShardId, put_len, put_u32, put_u64};

use super::stream::Progress;
use crate::ShardMeta;

/// The newest version of a chunk that this program can read.
pub(super) const VERSION: u8 = 1;
/// How many bytes of rows a chunk has at most; a single longer row still gets a chunk of its own. This is small
/// enough that a lost chunk costs little and other messages get through in between, and large enough that the
/// overhead of a chunk does not matter.
pub(super) const ROWS_BYTES: usize = 256 << 10;
/// The longest chunk, in bytes: it must fit into a message between hosts. A single row is always much shorter.
pub(super) const CHUNK_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// Length of the first two fields of a chunk, bytes: its length and its checksum. Chunks of all versions begin with
/// them.
pub(super) const PREFIX: usize = 8;
const HEAD: usize = 48;
const FIRST: u8 = 1;
const LAST: u8 = 2;
/// The head is followed by a whole chunk with the same head, compressed.
const COMPRESSED: u8 = 4;

/// Identifies a chunk of a snapshot: to which stream of chunks it belongs, and its place there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkHeader {
    /// The shard that the snapshot is of.
    pub shard: ShardId,
    /// The number of the stream, which is the same for all chunks of a snapshot; see
    /// [`SnapshotReader::stream`](crate::SnapshotReader::stream).
    pub stream: u64,
    /// The number of the chunk, counted from 0.
    pub number: u32,
    /// Whether this is the last chunk of the stream.
    pub last: bool,
}

impl ChunkHeader {
    /// Reads the beginning of a chunk, to find out for whom it is. Checks nothing else. Returns `None` if the bytes
    /// are no chunk of a known version.
    #[must_use]
    pub fn peek(bytes: &[u8]) -> Option<Self> {
        let (version, this) = take_head(&mut ByteReader::new(bytes.get(PREFIX..HEAD)?)).ok()?;
        (version == VERSION).then_some(this)
    }
}

/// What the first chunk of a snapshot tells about the whole snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StreamInfo {
    pub(super) meta: ShardMeta,
    /// An estimate of the length of all keys and values together, bytes.
    pub(super) bytes_about: u64,
}

/// A chunk that passed all checks.
#[derive(Debug)]
pub(super) struct Chunk<'b> {
    pub(super) head: ChunkHeader,
    /// Number of rows in this chunk.
    pub(super) count: u32,
    /// How many chunks and rows came before this chunk, and their hash.
    pub(super) before: Progress,
    pub(super) first: Option<StreamInfo>,
    pub(super) last_key: Option<&'b [u8]>,
    /// Number of rows in the whole snapshot, and their hash. Only the last chunk has them.
    pub(super) totals: Option<(u64, u64)>,
    rows: &'b [u8],
}

/// Why bytes were refused as a chunk.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChunkRefusal {
    Newer(u8),
    Damaged(&'static str),
}

impl<'b> Chunk<'b> {
    pub(super) fn decode(bytes: &'b [u8]) -> Result<Self, ChunkRefusal> {
        let (length, crc) = prefix(bytes).ok_or(ChunkRefusal::Damaged("it was cut short"))?;
        if length != bytes.len() {
            return Err(ChunkRefusal::Damaged("its length is wrong"));
        }
        if checksum(bytes) != crc {
            return Err(ChunkRefusal::Damaged("its checksum does not match"));
        }
        match bytes.get(PREFIX) {
            Some(&version) if version > VERSION => return Err(ChunkRefusal::Newer(version)),
            _ => {}
        }
        // The checksum matches, so the sender already wrote it wrong.
        Self::parse(bytes).ok_or(ChunkRefusal::Damaged("it is malformed"))
    }

    fn parse(bytes: &'b [u8]) -> Option<Self> {
        let head = ChunkHeader::peek(bytes)?;
        let flags = bytes[PREFIX + 1];
        if flags & !(FIRST | LAST) != 0 || (flags & FIRST != 0) != (head.number == 0) {
            return None;
        }
        let (body, totals) = if head.last {
            let (body, trailer) = bytes.split_last_chunk::<16>()?;
            let mut read = ByteReader::new(trailer);
            (body, Some((read.u64("rows").ok()?, read.u64("hash").ok()?)))
        } else {
            (bytes, None)
        };
        let mut read = ByteReader::new(&body[28..]);
        let (count, rows, hash) = (read.u32("count").ok()?, read.u64("rows").ok()?, read.u64("hash").ok()?);
        let before = Progress { number: head.number, rows, hash };
        let first = if flags & FIRST != 0 { Some(take_first(&mut read).ok()?) } else { None };
        let rows = read.rest();
        let mut last_key = None;
        let mut found = 0;
        while !read.rest().is_empty() {
            let (key, _) = take_row(&mut read).ok()?;
            if last_key.is_some_and(|last| last >= key) {
                return None;
            }
            last_key = Some(key);
            found += 1;
        }
        (found == count).then_some(Self { head, count, before, first, last_key, totals, rows })
    }

    /// Returns the rows in key order.
    pub(super) fn rows(&self) -> impl Iterator<Item = (&'b [u8], &'b [u8])> {
        let mut read = ByteReader::new(self.rows);
        std::iter::from_fn(move || take_row(&mut read).ok())
    }

    pub(super) fn first_key(&self) -> Option<&'b [u8]> {
        self.rows().next().map(|(key, _)| key)
    }

    /// Returns how many chunks and rows there are up to and including this chunk, and their hash.
    pub(super) fn after(&self) -> Progress {
        self.before.after(self.count, self.rows)
    }
}

/// Builds one chunk of a snapshot from rows.
pub(super) struct Builder {
    bytes: Vec<u8>,
    before: Progress,
    rows_at: usize,
    count: u32,
}

impl Builder {
    pub(super) fn new(shard: ShardId, stream: u64, before: Progress, first: Option<&StreamInfo>) -> Self {
        let mut bytes = Vec::with_capacity(ROWS_BYTES + 4096);
        bytes.extend_from_slice(&[0; PREFIX]);
        bytes.extend_from_slice(&[VERSION, if first.is_some() { FIRST } else { 0 }, 0, 0]);
        put_u32(&mut bytes, shard.0);
        put_u64(&mut bytes, stream);
        put_u32(&mut bytes, before.number);
        bytes.extend_from_slice(&[0; 4]);
        put_u64(&mut bytes, before.rows);
        put_u64(&mut bytes, before.hash);
        debug_assert_eq!(bytes.len(), HEAD);
        if let Some(first) = first {
            first.meta.put(&mut bytes);
            put_u64(&mut bytes, first.bytes_about);
        }
        let rows_at = bytes.len();
        Self { bytes, before, rows_at, count: 0 }
    }

    /// Adds the next row. Returns false if the chunk is full. Then the row must go into the next chunk.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let so_far = self.bytes.len() - self.rows_at;
        if self.count > 0 && so_far + PREFIX + key.len() + value.len() > ROWS_BYTES {
            return false;
        }
        put_len(&mut self.bytes, key.len());
        put_len(&mut self.bytes, value.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.count += 1;
        true
    }

    /// Returns the finished chunk, and how many chunks and rows there are up to and including it.
    pub(super) fn finish(mut self, last: bool) -> (Vec<u8>, Progress) {
        let after = self.before.after(self.count, &self.bytes[self.rows_at..]);
        if last {
            self.bytes[PREFIX + 1] |= LAST;
            put_u64(&mut self.bytes, after.rows);
            put_u64(&mut self.bytes, after.hash);
        }
        assert!(self.bytes.len() <= CHUNK_BYTES_MAX, "a row is far shorter than a frame");
        self.bytes[28..32].copy_from_slice(&self.count.to_le_bytes());
        seal(&mut self.bytes);
        (self.bytes, after)
    }
}

impl Progress {
    fn after(self, count: u32, rows: &[u8]) -> Self {
        Self {
            number: self.number + 1,
            rows: self.rows + u64::from(count),
            // Each hash includes the one before, so this number is all one needs to go on in the middle.
            hash: xxh3_64_with_seed(rows, self.hash),
        }
    }
}

/// Returns the chunk in a compressed one, or as it is if that does not pay.
pub(super) fn compressed(compressor: &mut Compressor, chunk: Vec<u8>) -> Vec<u8> {
    let Some(frame) = compressor.compress(&chunk) else { return chunk };
    let mut outer = [&chunk[..HEAD], &frame].concat();
    outer[PREFIX + 1] |= COMPRESSED;
    seal(&mut outer);
    outer
}

/// Returns the chunk inside a compressed one. If that is damaged, this returns `None`, and decoding refuses it.
pub(super) fn decompressed(bytes: &[u8]) -> Option<Vec<u8>> {
    let is_compressed = ChunkHeader::peek(bytes).is_some() && bytes[PREFIX + 1] & COMPRESSED != 0;
    if !is_compressed || prefix(bytes) != Some((bytes.len(), checksum(bytes))) {
        return None;
    }
    decompress(&bytes[HEAD..], CHUNK_BYTES_MAX)
}

/// Fills in the length and the checksum.
fn seal(chunk: &mut [u8]) {
    let length = chunk.len() as u32;
    chunk[..4].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(chunk);
    chunk[4..PREFIX].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the two fields at the beginning of a chunk: its length and its checksum.
pub(super) fn prefix(bytes: &[u8]) -> Option<(usize, u32)> {
    let mut read = ByteReader::new(bytes);
    Some((read.u32("length").ok()? as usize, read.u32("checksum").ok()?))
}

/// Returns the number that identifies the snapshot of a shard at `meta`. It is the same on every host that has these
/// rows.
pub(super) fn stream_of(shard: ShardId, meta: &ShardMeta) -> u64 {
    let mut bytes = vec![VERSION];
    put_len(&mut bytes, ROWS_BYTES);
    put_u32(&mut bytes, shard.0);
    meta.put(&mut bytes);
    xxh3_64(&bytes)
}

fn checksum(chunk: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&chunk[..4]), &chunk[PREFIX..])
}

fn take_head(read: &mut ByteReader<'_>) -> Result<(u8, ChunkHeader), MalformedBytes> {
    let [version, flags, _, _] = read.array("version and flags")?;
    let (shard, stream, number) = (ShardId(read.u32("shard")?), read.u64("stream")?, read.u32("number")?);
    Ok((version, ChunkHeader { shard, stream, number, last: flags & LAST != 0 }))
}

fn take_first(read: &mut ByteReader<'_>) -> Result<StreamInfo, MalformedBytes> {
    Ok(StreamInfo { meta: ShardMeta::take(read)?, bytes_about: read.u64("size")? })
}

fn take_row<'b>(read: &mut ByteReader<'b>) -> Result<(&'b [u8], &'b [u8]), MalformedBytes> {
    let (key, value) = (read.u32("key")? as usize, read.u32("value")? as usize);
    Ok((read.bytes(key, "key")?, read.bytes(value, "value")?))
}

#[cfg(test)]
mod tests;
