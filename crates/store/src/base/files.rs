//! The files that hold runs, and the cache of their blocks.
//!
//! A file holds many runs, so that a checkpoint of a thousand shards needs no thousand syncs. It is written once and
//! never changed. It stays open as long as anybody has one of its runs, so a view can go on reading a file that was
//! removed.

use std::hash::{BuildHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use z4_env::{Disk, File, OpenMode};
use z4_types::PlantedBug;

use super::block::Block;
use super::pending_reads::PendingReads;
use crate::Error;

const SUFFIX: &str = ".runs";
/// After this many bytes, a writer lets others use the disk. If it handed over many megabytes at once, the syncs of the
/// log would wait behind them.
const WRITE_BYTES: usize = 256 << 10;
/// The memory that the cache needs for a block besides its bytes.
const CACHED_OVERHEAD_BYTES: u64 = 160;
/// The cache has this many locks. It is not taken from the number of cores, so that simulations repeat everywhere.
const CACHE_LOCKS: usize = 8;
/// The part of a cache for what was used again. What was read ahead must survive in the rest until it is used.
const HOT_SHARE: f64 = 0.5;
/// The filter cache is this many times as large as the block cache.
const FILTERS_PER_BLOCKS: usize = 2;

/// What the base keeps in memory.
pub(super) struct Caches {
    /// Cached blocks. The key is the number of the run and the offset of the block.
    pub(super) blocks: Cache<(u64, u64), Arc<Block>, CacheWeigher, CacheKeyHasher>,
    /// Complete copies of the most used filters. The key is the number of the run.
    pub(super) filters: Cache<u64, Arc<[u8]>, CacheWeigher, CacheKeyHasher>,
    /// How many runs were found to be damaged.
    pub(super) damage_found: AtomicU64,
    pub(super) pending_reads: PendingReads,
}

/// The directory of the base, and what all its files share.
pub(super) struct Directory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    /// The size at which sections are cut, bytes. All other sizes follow from it.
    pub(super) section_bytes: u64,
    /// The next number for a file or a run.
    pub(super) next: AtomicU64,
    pub(super) may_compress: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    pub(super) caches: Arc<Caches>,
}

/// An open file with runs.
pub(super) struct RunFile {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn File>,
    /// The length of the file. It grows until the file is committed.
    bytes: AtomicU64,
    /// The length that the file really had when it was opened.
    pub(super) found_bytes: u64,
    pub(super) caches: Arc<Caches>,
}

impl Directory {
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, section_bytes: u64, cache_bytes: usize) -> Self {
        let blocks = cache(CACHE_LOCKS, cache_bytes, 2 << 10);
        let filters = cache(1, FILTERS_PER_BLOCKS * cache_bytes, 64 << 10);
        Self {
            disk,
            path,
            section_bytes,
            next: AtomicU64::new(1),
            may_compress: OnceLock::new(),
            caches: Arc::new(Caches {
                blocks,
                filters,
                damage_found: AtomicU64::new(0),
                pending_reads: PendingReads::default(),
            }),
        }
    }

    pub(super) fn compresses(&self) -> bool {
        self.may_compress.get().is_some_and(|may| may())
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }

    /// Opens a file that the manifest lists with this length. One that is missing counts as empty.
    pub(super) fn open(&self, number: u64, bytes: u64) -> Result<Arc<RunFile>, Error> {
        // It is never written again, but it is cut down when it has been removed.
        self.open_as(number, bytes, OpenMode::CreateOrOpen)
    }

    fn open_as(&self, number: u64, bytes: u64, mode: OpenMode) -> Result<Arc<RunFile>, Error> {
        let path = self.path.join(format!("{number:016x}{SUFFIX}"));
        let io = |error| Error::io(&path, &error);
        let file = self.disk.open(&path, mode).map_err(io)?;
        let found_bytes = if bytes > 0 { file.len().map_err(io)? } else { 0 };
        Ok(Arc::new(RunFile {
            number,
            path,
            file,
            found_bytes,
            bytes: bytes.into(),
            caches: Arc::clone(&self.caches),
        }))
    }

    /// Returns the numbers and paths of all files with runs, whether the manifest lists them or not.
    pub(super) fn list(&self) -> Result<Vec<(u64, PathBuf)>, Error> {
        let names = self.disk.list(&self.path).map_err(|error| Error::io(&self.path, &error))?;
        let parse = |name: &String| {
            Some((u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()?, self.path.join(name)))
        };
        Ok(names.iter().filter_map(parse).collect())
    }

    pub(super) fn sync(&self) -> Result<(), Error> {
        self.disk.sync_dir(&self.path).map_err(|error| Error::sync(&self.path, &error))
    }

    /// Removes files that the durable manifest does not list.
    pub(super) fn remove<'p>(&self, paths: impl Iterator<Item = &'p PathBuf>) -> Result<(), Error> {
        let mut removed = false;
        for path in paths {
            match self.disk.remove(path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Error::io(path, &error));
                }
                _ => removed = true,
            }
        }
        // Some file systems give the space to others only when the removal is durable.
        if removed { self.sync() } else { Ok(()) }
    }
}

impl RunFile {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// If the read `is_for_lookup` and has to wait for the disk, the base counts as cold. Merges and scrubs always
    /// wait.
    pub(super) fn read(&self, offset: u64, length: usize, is_for_lookup: bool) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; length];
        let read = self.caches.pending_reads.during(|| self.file.read_noting_wait(&mut bytes, offset));
        if read.map_err(|error| Error::io(&self.path, &error))? && is_for_lookup {
            self.caches.pending_reads.note_wait();
        }
        Ok(bytes)
    }
}

/// Writes runs to new files. Dropping it removes the files, unless [`RunFileWriter::keep`] was called.
pub(super) struct RunFileWriter<'d> {
    pub(super) directory: &'d Directory,
    /// The last one is being written. All others are synced.
    files: Vec<Arc<RunFile>>,
    /// What is not written yet to the end of the last file.
    pub(super) buffer: Vec<u8>,
    /// A number reserved for the next run, so that it sorts before the runs that checkpoints write in the meantime.
    pub(super) reserved_number: Option<u64>,
}

impl<'d> RunFileWriter<'d> {
    pub(super) fn new(directory: &'d Directory) -> Self {
        Self::resume(directory, Vec::new())
    }

    /// Continues after [`RunFileWriter::suspend`].
    pub(super) fn resume(directory: &'d Directory, files: Vec<Arc<RunFile>>) -> Self {
        Self { directory, files, buffer: Vec::new(), reserved_number: None }
    }

    /// Returns the files, and leaves them on the disk. They must be synced.
    pub(super) fn suspend(&mut self) -> Vec<Arc<RunFile>> {
        assert!(self.buffer.is_empty(), "a writer is synced before it is suspended");
        std::mem::take(&mut self.files)
    }

    /// Returns the file and the offset at which a new run begins.
    pub(super) fn begin_run(&mut self) -> Result<(Arc<RunFile>, u64), Error> {
        if self.files.is_empty() || self.offset() >= 2 * self.directory.section_bytes {
            self.sync()?;
            self.files.push(self.directory.open_as(self.directory.next_number(), 0, OpenMode::CreateNew)?);
        }
        Ok((Arc::clone(self.files.last().expect("one was just added")), self.offset()))
    }

    /// Returns where in its file the end of the buffer belongs.
    pub(super) fn offset(&self) -> u64 {
        self.files.last().map_or(0, |file| file.bytes()) + self.buffer.len() as u64
    }

    /// Writes the buffer if it is full.
    pub(super) fn spill(&mut self) -> Result<(), Error> {
        if self.buffer.len() < WRITE_BYTES {
            return Ok(());
        }
        self.write()?;
        let last = self.files.last().expect("a run has begun");
        last.file.give_way().map_err(|error| Error::sync(&last.path, &error))
    }

    fn write(&mut self) -> Result<(), Error> {
        let Some(last) = self.files.last().filter(|_| !self.buffer.is_empty()) else { return Ok(()) };
        last.file.write_all_at(&self.buffer, last.bytes()).map_err(|error| Error::io(&last.path, &error))?;
        last.bytes.fetch_add(self.buffer.len() as u64, Relaxed);
        self.buffer.clear();
        Ok(())
    }

    /// Makes the contents of all files durable. Their names are not yet.
    pub(super) fn sync(&mut self) -> Result<(), Error> {
        self.write()?;
        let Some(last) = self.files.last().filter(|_| !PlantedBug::RunsNotSynced.is_on()) else {
            return Ok(());
        };
        last.file.sync_data().map_err(|error| Error::sync(&last.path, &error))
    }

    /// Leaves the files on the disk, because a manifest may list them.
    pub(super) fn keep(&mut self) {
        self.files.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }
}

impl Drop for RunFileWriter<'_> {
    fn drop(&mut self) {
        // The error that has ended the writing matters more. If files stay, the next start removes them.
        drop(self.directory.remove(self.files.iter().map(|file| &file.path)));
    }
}

/// Creates a cache that holds up to `bytes`. `item_bytes` is the typical size of an item.
fn cache<K: Eq + Hash, V: Clone>(
    locks: usize,
    bytes: usize,
    item_bytes: usize,
) -> Cache<K, V, CacheWeigher, CacheKeyHasher>
where
    CacheWeigher: Weighter<K, V>,
{
    let options = OptionsBuilder::new()
        .shards(locks)
        .estimated_items_capacity(bytes / item_bytes + 1)
        .weight_capacity(bytes as u64)
        .hot_allocation(HOT_SHARE)
        .build()
        .expect("both capacities are set");
    Cache::with_options(options, CacheWeigher, CacheKeyHasher(0), DefaultLifecycle::default())
}

/// Tells a cache how much memory an item takes.
#[derive(Clone)]
pub(super) struct CacheWeigher;

impl Weighter<u64, Arc<[u8]>> for CacheWeigher {
    fn weight(&self, _: &u64, filter: &Arc<[u8]>) -> u64 {
        filter.len() as u64 + CACHED_OVERHEAD_BYTES
    }
}

impl Weighter<(u64, u64), Arc<Block>> for CacheWeigher {
    fn weight(&self, _: &(u64, u64), block: &Arc<Block>) -> u64 {
        block.bytes() as u64 + CACHED_OVERHEAD_BYTES
    }
}

/// Hashes the keys of the cache, alike in every process. Nobody outside chooses them.
#[derive(Clone)]
pub(super) struct CacheKeyHasher(u64);

impl BuildHasher for CacheKeyHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        self.clone()
    }
}

impl Hasher for CacheKeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxhash_rust::xxh3::xxh3_64_with_seed(bytes, self.0);
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        let product = u128::from(self.0 ^ number) * 0x9E37_79B9_7F4A_7C15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
