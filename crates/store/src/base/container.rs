//! The container: the file below redb, which adds a checksum to each block and verifies it on every read.
//! `docs/FORMATS.md`, "Container", draws its bytes.
//!
//! redb sees a file of consecutive blocks. The container stores one block of 512 checksums before each 512 data blocks.
//! Checksums of written blocks wait in memory; the next sync writes them before it syncs the file.
//!
//! redb rewrites its header in place and commits by flipping a bit in it, so a damaged bit there could bring back an
//! old commit. The header therefore has a checksum too. As a crash may tear the sector that is being written, there is
//! a second copy in another sector, written and synced after the first one is durable. If the first copy is torn, the
//! second one is the header from before a sync that never returned. If the first copy is damaged later, the second one
//! equals it.
//!
//! # Invariants
//! - While one copy of the header is written, the other one is whole and durable, also after a restart.
//! - After a sync, the file contains the checksum of every block written before that sync.
//! - Checksums of committed blocks do not change until redb frees the blocks. So a crash while their checksum block is
//!   written again cannot harm them, wherever it is torn.
//! # Caveats
//! - If the disk loses the write of a block and that of its checksum, nobody notices.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::xxh3_64;
use z4_env::{File, share_cpu};

use super::Health;
use crate::Error;

const BLOCK: usize = 4096;
const BLOCK_BYTES: u64 = BLOCK as u64;
const MAGIC: &[u8; 8] = b"z4 base\n";
/// The newest version of the container format that this program can read.
const VERSION: u32 = 1;
/// How many data blocks an extent has. In the file, a block with their checksums comes before them. It has room for
/// exactly this many.
const EXTENT: u64 = BLOCK_BYTES / 8;
/// How many blocks of the file come before the first extent: the container's own header, and the header of redb.
const PREFIX: u64 = 2;
/// Length of redb's header, bytes. In the file, its checksum follows.
const HEADER: usize = 320;
/// Length of redb's header together with its checksum, bytes.
const CHECKED: usize = HEADER + 8;
/// Where the two copies of redb's header begin in the file, bytes. They are in different sectors, so that a crash
/// damages at most one of them.
const COPIES: [u64; 2] = [BLOCK_BYTES, BLOCK_BYTES + 2048];
/// After writing this many bytes, a checkpoint lets other writers use the disk. A checkpoint writes hundreds of
/// megabytes. If it handed them over all at once, the log's syncs would wait behind them, as a disk with a write
/// cache answers a sync only when the cache is empty.
const GIVE_WAY_BYTES: usize = 256 << 10;
/// How many blocks of checksums are kept in memory: 16 MiB, enough for a database file of 8 GiB. When there are
/// more, all are dropped and read again when needed.
const SUM_BLOCKS_MAX: usize = 4096;

/// The file in which redb stores its data, with a checksum for each block. Clones share it.
#[derive(Clone)]
pub(crate) struct Container(Arc<Inner>);

struct Inner {
    file: Arc<dyn File>,
    health: Arc<Health>,
    sums: Mutex<Sums>,
    /// Bytes that were written since other writers could last use the disk.
    unwritten: AtomicUsize,
    /// The newest header of redb, if only the first of its two copies is written. The next sync writes the second
    /// copy.
    header: Mutex<Option<[u8; CHECKED]>>,
}

/// The blocks of checksums that are in memory.
#[derive(Default)]
struct Sums {
    /// The blocks of checksums, by the number of the extent that they belong to.
    blocks: BTreeMap<u64, SumBlock>,
    /// How often blocks were dropped from memory. A block that was read from the file before such a moment may be
    /// older than what the file contains now.
    evictions: u64,
}

struct SumBlock {
    sums: Box<[u64; EXTENT as usize]>,
    dirty: bool,
}

impl SumBlock {
    /// Returns the block of checksums as it is stored in the file.
    fn bytes(&self) -> [u8; BLOCK] {
        let mut bytes = [0; BLOCK];
        for (bytes, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.sums.iter()) {
            *bytes = word.to_le_bytes();
        }
        bytes
    }
}

/// Consecutive data blocks of one extent, which can be read or written at once.
struct Run {
    logical: u64,
    count: usize,
}

impl Run {
    fn extent(&self) -> u64 {
        (self.logical - 1) / EXTENT
    }

    fn slot(&self) -> usize {
        ((self.logical - 1) % EXTENT) as usize
    }

    fn physical(&self) -> u64 {
        (sum_block(self.extent()) + 1 + self.slot() as u64) * BLOCK_BYTES
    }
}

/// Returns the number of the block in the file that has the checksums of an extent.
fn sum_block(extent: u64) -> u64 {
    PREFIX + extent * (EXTENT + 1)
}

/// Splits `count` blocks, starting at `logical`, into runs of blocks that belong to the same extent.
fn runs(logical: u64, count: usize) -> impl Iterator<Item = Run> {
    let end = logical + count as u64;
    let mut at = logical;
    std::iter::from_fn(move || {
        (at < end).then(|| {
            let bound = ((at - 1) / EXTENT + 1) * EXTENT + 1;
            let run = Run { logical: at, count: (bound.min(end) - at) as usize };
            at += run.count as u64;
            run
        })
    })
}

fn physical_blocks(logical: u64) -> u64 {
    match logical {
        0 => 1,
        n => PREFIX + (n - 1) + (n - 1).div_ceil(EXTENT),
    }
}

fn logical_blocks(physical: u64) -> u64 {
    if physical < PREFIX {
        return 0;
    }
    let (extents, rest) = ((physical - PREFIX) / (EXTENT + 1), (physical - PREFIX) % (EXTENT + 1));
    1 + extents * EXTENT + rest.saturating_sub(1)
}

fn sum(block: &[u8], logical: u64) -> u64 {
    // The block number is part of the checksum, so a block that was written to the wrong place does not match.
    (xxh3_64(block) ^ logical.wrapping_mul(0x9E37_79B9_7F4A_7C15)).max(1)
}

impl Container {
    /// Creates an empty database file with checksums in `file`, and replaces what `file` contained.
    pub(crate) fn create(file: Arc<dyn File>, health: Arc<Health>) -> Result<Self, Error> {
        let mut block = [0; BLOCK];
        block[..8].copy_from_slice(MAGIC);
        block[8..12].copy_from_slice(&VERSION.to_le_bytes());
        block[12..16].copy_from_slice(&(BLOCK as u32).to_le_bytes());
        let check = xxh3_64(&block[..16]);
        block[16..24].copy_from_slice(&check.to_le_bytes());
        file.set_len(0).and_then(|()| file.write_all_at(&block, 0)).map_err(|error| health.io(&error))?;
        Ok(Self(Arc::new(Inner::new(file, health))))
    }

    /// Opens the container in `file`.
    pub(crate) fn open(file: Arc<dyn File>, health: Arc<Health>) -> Result<Self, Error> {
        let mut head = [0; 24];
        file.read_exact_at(&mut head, 0).map_err(|error| health.io(&error))?;
        let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
        if head[..8] != *MAGIC {
            return Err(health.corrupt("the file does not begin like a base of z4".into()));
        }
        if xxh3_64(&head[..16]).to_le_bytes() != head[16..] {
            return Err(health.corrupt("the super block does not match its checksum".into()));
        }
        if word(8) > VERSION {
            let file = health.file().clone();
            return Err(Error::NewerFormat { file, found: word(8), supported: VERSION });
        }
        if word(8) != VERSION || word(12) != BLOCK as u32 {
            return Err(health.corrupt("the super block has an unknown version or block size".into()));
        }
        let this = Self(Arc::new(Inner::new(file, health)));
        // redb would take an empty file for a new database.
        if logical_blocks(this.file_bytes()? / BLOCK_BYTES) < 2 {
            return Err(this.0.health.corrupt("the file is cut short".into()));
        }
        this.0.secure_second_copy()?;
        Ok(this)
    }

    fn file_bytes(&self) -> Result<u64, Error> {
        self.0.file.len().map_err(|error| self.0.health.io(&error))
    }

    pub(crate) fn allocated_bytes(&self) -> Result<u64, Error> {
        self.0.file.allocated_bytes().map_err(|error| self.0.health.io(&error))
    }
}

impl Inner {
    fn new(file: Arc<dyn File>, health: Arc<Health>) -> Self {
        let (sums, unwritten, header) = (Mutex::default(), AtomicUsize::new(0), Mutex::default());
        Self { file, health, sums, unwritten, header }
    }

    fn sums(&self) -> MutexGuard<'_, Sums> {
        self.sums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the checksums in memory, after loading those of `extent` from the file if needed. The lock is
    /// released while the disk is read: that may take long during a checkpoint, and all other readers of the
    /// database need the lock for each page.
    fn sums_with(&self, extent: u64) -> io::Result<MutexGuard<'_, Sums>> {
        let mut sums = self.sums();
        while !sums.blocks.contains_key(&extent) {
            let evictions = sums.evictions;
            drop(sums);
            let mut bytes = [0; BLOCK];
            self.file.read_exact_at(&mut bytes, sum_block(extent) * BLOCK_BYTES)?;
            sums = self.sums();
            if sums.evictions != evictions || sums.blocks.contains_key(&extent) {
                continue;
            }
            if sums.blocks.len() >= SUM_BLOCKS_MAX {
                self.write_dirty(&mut sums.blocks)?;
                sums.blocks.clear();
                sums.evictions += 1;
            }
            let mut words = Box::new([0; EXTENT as usize]);
            for (word, bytes) in words.iter_mut().zip(bytes.as_chunks::<8>().0) {
                *word = u64::from_le_bytes(*bytes);
            }
            sums.blocks.insert(extent, SumBlock { sums: words, dirty: false });
        }
        Ok(sums)
    }

    fn write_dirty(&self, blocks: &mut BTreeMap<u64, SumBlock>) -> io::Result<()> {
        for (extent, block) in blocks.iter_mut().filter(|(_, block)| block.dirty) {
            self.file.write_all_at(&block.bytes(), sum_block(*extent) * BLOCK_BYTES)?;
            block.dirty = false;
        }
        Ok(())
    }

    /// Writes all changed blocks of checksums without blocking readers, who need the lock for each page. A block
    /// counts as changed until it is written. So if it is dropped from memory meanwhile, it is written twice, but an
    /// old version is never read back. Only the thread that commits changes blocks.
    fn write_dirty_unlocked(&self) -> io::Result<()> {
        let dirty: Vec<_> = {
            let sums = self.sums();
            sums.blocks.iter().filter(|(_, b)| b.dirty).map(|(extent, b)| (*extent, b.bytes())).collect()
        };
        for (extent, bytes) in &dirty {
            self.file.write_all_at(bytes, sum_block(*extent) * BLOCK_BYTES)?;
        }
        let mut sums = self.sums();
        for (extent, _) in &dirty {
            if let Some(block) = sums.blocks.get_mut(extent) {
                block.dirty = false;
            }
        }
        Ok(())
    }

    /// Returns the copy of the header that begins at `offset`, or `None` if it does not match its checksum.
    fn read_copy(&self, offset: u64) -> io::Result<Option<[u8; CHECKED]>> {
        let mut bytes = [0; CHECKED];
        self.file.read_exact_at(&mut bytes, offset)?;
        let (header, check) = bytes.split_at(HEADER);
        Ok((xxh3_64(header).to_le_bytes() == check).then_some(bytes))
    }

    /// Writes the second copy of the header again if the last process may have ended while it wrote that copy. Then
    /// the copy is either torn, or it equals the first one but may exist only in the page cache.
    fn secure_second_copy(&self) -> Result<(), Error> {
        let io = |error| self.health.io(&error);
        let Some(first) = self.read_copy(COPIES[0]).map_err(io)? else { return Ok(()) };
        if self.read_copy(COPIES[1]).map_err(io)?.is_none_or(|second| second == first) {
            self.file.write_all_at(&first, COPIES[1]).map_err(io)?;
            self.file.sync_data().map_err(|error| self.health.sync(&error))?;
        }
        Ok(())
    }

    fn read_header(&self, out: &mut [u8]) -> io::Result<()> {
        for copy in COPIES {
            if let Some(header) = self.read_copy(copy)? {
                out.copy_from_slice(&header[..out.len()]);
                return Ok(());
            }
        }
        Err(self.damage("neither copy of the database header matches its checksum".into()))
    }

    fn write_header(&self, data: &[u8]) -> io::Result<()> {
        let mut bytes = [0; CHECKED];
        bytes[..HEADER].copy_from_slice(data);
        let check = xxh3_64(&bytes[..HEADER]);
        bytes[HEADER..].copy_from_slice(&check.to_le_bytes());
        self.file.write_all_at(&bytes, COPIES[0])?;
        *self.header.lock().unwrap_or_else(PoisonError::into_inner) = Some(bytes);
        Ok(())
    }

    /// Counts written bytes, and lets other writers use the disk after every [`GIVE_WAY_BYTES`].
    fn count_written(&self, bytes: usize) -> io::Result<()> {
        if self.unwritten.fetch_add(bytes, Relaxed) + bytes < GIVE_WAY_BYTES {
            return Ok(());
        }
        self.unwritten.store(0, Relaxed);
        self.file.give_way().inspect_err(|error| {
            self.health.sync(error);
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data().inspect_err(|error| {
            self.health.sync(error);
        })
    }

    fn read_blocks(&self, logical: u64, out: &mut [u8]) -> io::Result<()> {
        let mut out = out.chunks_mut(BLOCK);
        for run in runs(logical, out.len()) {
            let mut expected = [0; EXTENT as usize];
            {
                let sums = self.sums_with(run.extent())?;
                let block = &sums.blocks[&run.extent()];
                expected[..run.count].copy_from_slice(&block.sums[run.slot()..][..run.count]);
            }
            for (nth, expected) in expected[..run.count].iter().enumerate() {
                let (block, at) = (out.next().expect("as many chunks as blocks"), nth as u64);
                let physical = run.physical() + at * BLOCK_BYTES;
                self.file.read_exact_at(block, physical)?;
                let good = match expected {
                    0 => block.iter().all(|byte| *byte == 0),
                    expected => sum(block, run.logical + at) == *expected,
                };
                if !good {
                    return Err(
                        self.damage(format!("the block at byte {physical} does not match its checksum"))
                    );
                }
            }
        }
        Ok(())
    }

    fn write_blocks(&self, logical: u64, data: &[u8]) -> io::Result<()> {
        let mut rest = data;
        for run in runs(logical, data.len() / BLOCK) {
            let (head, tail) = rest.split_at(run.count * BLOCK);
            rest = tail;
            self.file.write_all_at(head, run.physical())?;
            let mut sums = self.sums_with(run.extent())?;
            let block = sums.blocks.get_mut(&run.extent()).expect("sums_with() has it");
            block.dirty = true;
            for (nth, data) in head.chunks_exact(BLOCK).enumerate() {
                block.sums[run.slot() + nth] = sum(data, run.logical + nth as u64);
            }
        }
        self.count_written(data.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let logical = len / BLOCK_BYTES;
        let kept = runs(1, logical.saturating_sub(1) as usize).last();
        let extents = kept.as_ref().map_or(0, |run| run.extent() + 1);
        let old = logical_blocks(self.file.len()? / BLOCK_BYTES);
        let cut = kept.filter(|_| logical < old);
        let mut sums = match &cut {
            Some(run) => self.sums_with(run.extent())?,
            None => self.sums(),
        };
        sums.blocks.retain(|extent, _| *extent < extents);
        sums.evictions += 1;
        // The part that is cut off reads as zeros if the file grows again.
        if let Some(run) = cut {
            let block = sums.blocks.get_mut(&run.extent()).expect("the last one that is kept");
            block.sums[(run.slot() + run.count)..].fill(0);
            block.dirty = true;
        }
        self.file.set_len(physical_blocks(logical) * BLOCK_BYTES)
    }

    fn damage(&self, detail: String) -> io::Error {
        let error = self.health.corrupt(detail);
        io::Error::new(io::ErrorKind::InvalidData, error.to_string())
    }

    /// If `result` is an error, records it in [`Health`]. Returns `result`.
    fn record_failure<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result
            && error.kind() != io::ErrorKind::InvalidData
        {
            self.health.io(error);
        }
        result
    }
}

impl std::fmt::Debug for Container {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Container").field(self.0.health.file()).finish()
    }
}

fn aligned(offset: u64, len: usize) -> bool {
    offset >= BLOCK_BYTES && offset.is_multiple_of(BLOCK_BYTES) && len.is_multiple_of(BLOCK)
}

impl redb::StorageBackend for Container {
    fn len(&self) -> io::Result<u64> {
        self.0.record_failure(self.0.file.len().map(|len| logical_blocks(len / BLOCK_BYTES) * BLOCK_BYTES))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset == 0 && out.len() <= HEADER {
            return self.0.record_failure(self.0.read_header(out));
        }
        assert!(aligned(offset, out.len()), "redb reads its header, or whole pages");
        // A commit reads and writes thousands of pages, and calls no other code of ours.
        share_cpu();
        self.0.record_failure(self.0.read_blocks(offset / BLOCK_BYTES, out))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        assert!(len.is_multiple_of(BLOCK_BYTES), "redb resizes to whole pages");
        self.0.record_failure(self.0.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.record_failure(self.0.write_dirty_unlocked())?;
        self.0.sync()?;
        let header = self.0.header.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(header) = header {
            self.0.record_failure(self.0.file.write_all_at(&header, COPIES[1]))?;
            self.0.sync()?;
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset == 0 && data.len() == HEADER {
            return self.0.record_failure(self.0.write_header(data));
        }
        assert!(aligned(offset, data.len()), "redb writes its header, or whole pages");
        share_cpu();
        self.0.record_failure(self.0.write_blocks(offset / BLOCK_BYTES, data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logical_and_physical_lengths_map_one_to_one() {
        for logical in 0..3 * EXTENT {
            assert_eq!(logical_blocks(physical_blocks(logical)), logical);
        }
        assert_eq!(physical_blocks(2), 4, "super block, header, sums, one data block");
        assert_eq!(physical_blocks(1 + EXTENT), 3 + EXTENT);
        assert_eq!(physical_blocks(2 + EXTENT), 5 + EXTENT);
    }

    #[test]
    fn runs_split_at_extent_bounds_and_skip_the_sum_blocks() {
        let split: Vec<_> =
            runs(EXTENT, 3).map(|run| (run.logical, run.count, run.physical() / BLOCK_BYTES)).collect();
        assert_eq!(split, [(EXTENT, 1, EXTENT + 2), (EXTENT + 1, 2, EXTENT + 4)]);
    }
}
