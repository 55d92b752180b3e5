//! Runs (SSTables): sorted rows that were written at one time and never change.
//!
//! ```text
//! | leaf | leaf | … | index | index | … | root | filter page | filter page | … |
//! ```
//! Leaves hold the rows. A row of an index block has the last key of a block of the level below, and says where that
//! block is. Offsets count from the beginning of the run, so a run can be copied to another file as it is.
//!
//! # Not here
//! - Writing a run: `run/writer.rs`. Reading several runs as one: `cursor.rs`.

mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI8, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};

use super::block::{Block, Value};
use super::files::{RunFile, RunFileWriter};
use super::filter;
use crate::Error;
pub(super) use writer::RunWriter;

/// The manifest has at most this many bytes of the first and the last key of a run.
pub(super) const BOUND_BYTES_MAX: usize = 96;
/// What a row counts in addition to its key and value, bytes.
const ROW_OVERHEAD_BYTES: u64 = 4;
const FILTER_BLOCK_BYTES: u32 = Block::bytes_for(filter::PAGE_BYTES) as u32;
/// How many lookups in a row it takes at most to switch the use of a filter on or off.
const MISSES_MAX: i8 = 8;
/// How many bytes are read at once when a run is copied.
const COPY_BYTES: u64 = 256 << 10;
/// A cursor keeps only the values of an index block that is larger than this. Only very long keys make it so large.
const HELD_INDEX_BYTES_MAX: usize = 16 << 10;

/// Where a block is in its run, bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BlockLocation {
    pub(super) offset: u64,
    pub(super) length: u32,
}

/// What a filter says without reading a page.
pub(super) enum FilterResult {
    MayHave(bool),
    See(BlockLocation),
}

/// What the manifest says about a run, apart from where it is.
#[derive(Debug, Clone, Default)]
pub(super) struct RunSummary {
    /// A number that no other run of this base has.
    pub(super) number: u64,
    /// The length in the file.
    pub(super) bytes: u64,
    pub(super) root: BlockLocation,
    /// Levels of index blocks. With 0, the root is the only leaf, and there is no filter.
    pub(super) height: u8,
    /// The sum of [`size`] over all rows and tombstones, and the largest of them.
    pub(super) size: u64,
    pub(super) largest: u64,
    /// An estimate of the size that disappears when this run is merged with all older ones: that of its tombstones, and
    /// of the older rows that it hides.
    pub(super) garbage: u64,
    /// The [`bound`] of the first and the last key.
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
}

/// A run in an open file.
#[doc(alias = "SSTable")]
pub(super) struct Run {
    pub(super) summary: RunSummary,
    pub(super) file: Arc<RunFile>,
    pub(super) offset: u64,
    /// Goes up when a lookup finds nothing, and down when it finds its key.
    misses: AtomicI8,
    /// How many lookups have missed the filter cache since this filter was last loaded.
    pages_asked: AtomicU64,
    pinned: Mutex<BTreeMap<u64, Arc<Block>>>,
    /// The first damage that a reader has found in this run.
    pub(super) damage: std::sync::OnceLock<Error>,
}

/// Returns the beginning of a key, as much as the manifest has. If one bound is less than another, so is its key.
pub(super) fn bound(key: &[u8]) -> &[u8] {
    &key[..key.len().min(BOUND_BYTES_MAX)]
}

/// Returns the size of a row or tombstone, bytes. Decisions about merges are made in this unit.
pub(super) fn size(key: &[u8], value: Value<'_>) -> u64 {
    (key.len() + value.map_or(0, <[u8]>::len)) as u64 + ROW_OVERHEAD_BYTES
}

/// Returns the seed of a block's checksum. With it, a block that was written to the wrong place is noticed.
fn seed(run: u64, offset: u64) -> u64 {
    run.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ offset
}

impl Run {
    pub(super) fn new(summary: RunSummary, file: Arc<RunFile>, offset: u64) -> Arc<Self> {
        let (misses, pages_asked, pinned, damage) = Default::default();
        Arc::new(Self { summary, file, offset, misses, pages_asked, pinned, damage })
    }

    /// Returns the pinned rows (`pinned.rs`) by the hash of their key, each as a block of its own.
    pub(super) fn pinned(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Block>>> {
        self.pinned.lock()
    }

    /// Returns whether `key` lies between the first and the last key.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        (&self.summary.first[..]..=&self.summary.last[..]).contains(&bound(key))
    }

    /// Returns whether lookups should ask the filter of the run at this position. In the oldest run that is only one
    /// more read, unless they have mostly found nothing lately.
    pub(super) fn is_filtered(&self, position: usize) -> bool {
        position > 0 || self.misses.load(Relaxed) > 0
    }

    pub(super) fn note_lookup(&self, is_found: bool) {
        let misses = self.misses.load(Relaxed) + if is_found { -1 } else { 1 };
        self.misses.store(misses.clamp(-MISSES_MAX, MISSES_MAX), Relaxed);
    }

    /// Asks the filter. Returns false if the run certainly does not have the key with this hash.
    pub(super) fn may_have(&self, hash: u64) -> Result<bool, Error> {
        match self.ask_filter(hash)? {
            FilterResult::MayHave(answer) => Ok(answer),
            FilterResult::See(page) => {
                Ok(filter::may_have(self.block(page, true)?.value(0).unwrap_or_default(), hash))
            }
        }
    }

    /// Answers like [`Run::may_have`] if the whole filter is in memory. Otherwise names the page with the answer.
    pub(super) fn ask_filter(&self, hash: u64) -> Result<FilterResult, Error> {
        let RunSummary { number, root, bytes, .. } = self.summary;
        let (begin, length) = (root.offset + u64::from(root.length), u64::from(FILTER_BLOCK_BYTES));
        let pages = (bytes - begin) / length;
        if pages == 0 {
            return Ok(FilterResult::MayHave(true));
        }
        let page = filter::page_of(hash, pages);
        if let Some(whole) = self.file.caches.filters.get(&number) {
            return Ok(FilterResult::MayHave(filter::may_have(
                &whole[page as usize * filter::PAGE_BYTES..],
                hash,
            )));
        }

        // Waiting for as many lookups as there are pages limits the extra reading if the cache keeps evicting the
        // filter.
        if self.pages_asked.fetch_add(1, Relaxed) >= pages {
            self.pages_asked.store(0, Relaxed);
            self.file.caches.filters.insert(number, self.read_filter(begin)?);
        }
        Ok(FilterResult::See(BlockLocation { offset: begin + page * length, length: FILTER_BLOCK_BYTES }))
    }

    /// Reads the whole filter from the disk. `begin` is its offset in the run.
    pub(super) fn read_filter(&self, begin: u64) -> Result<Arc<[u8]>, Error> {
        let blocks = self.read(begin, (self.summary.bytes - begin) as usize, false)?;
        let (mut pages, length) = (Vec::with_capacity(blocks.len()), FILTER_BLOCK_BYTES as usize);
        for (block, offset) in blocks.chunks(length).zip((begin..).step_by(length)) {
            pages.extend_from_slice(self.parse(block.to_vec(), offset)?.value(0).unwrap_or_default());
        }
        Ok(pages.into())
    }

    /// Returns the place of the only leaf that can have `key`.
    pub(super) fn leaf_for(&self, key: &[u8]) -> Result<Option<BlockLocation>, Error> {
        let mut place = self.summary.root;
        for _ in 0..self.summary.height {
            let index = self.block(place, true)?;
            let (Ok(row) | Err(row)) = index.search(key);
            if row == index.rows() {
                return Ok(None);
            }
            place = self.child(&index, row)?;
        }
        Ok(Some(place))
    }

    pub(super) fn cached(&self, place: BlockLocation) -> Option<Arc<Block>> {
        self.file.caches.blocks.get(&(self.summary.number, place.offset))
    }

    /// Returns a block from the cache or the disk. If `keep` is set, it is in the cache afterwards.
    pub(super) fn block(&self, place: BlockLocation, keep: bool) -> Result<Arc<Block>, Error> {
        let name = (self.summary.number, place.offset);
        if let Some(block) = if keep { self.cached(place) } else { None } {
            return Ok(block);
        }
        let bytes = self.read(place.offset, place.length as usize, keep)?;
        let block = Arc::new(self.parse(bytes, place.offset)?);
        if keep {
            self.file.caches.blocks.insert(name, Arc::clone(&block));
        }
        Ok(block)
    }

    /// Reads bytes of the run. A sector that the disk cannot read is damage too.
    fn read(&self, offset: u64, length: usize, is_for_lookup: bool) -> Result<Vec<u8>, Error> {
        self.file.read(self.offset + offset, length, is_for_lookup).map_err(|error| match error {
            Error::Io { file, detail } | Error::Corrupt { file, detail } => {
                self.mark(Error::Corrupt { file, detail })
            }
            error => error,
        })
    }

    /// Notes that the run is damaged, and returns the error.
    pub(super) fn mark(&self, error: Error) -> Error {
        if self.damage.set(error.clone()).is_ok() {
            self.file.caches.damage_found.fetch_add(1, Relaxed);
        }
        error
    }

    fn parse(&self, bytes: Vec<u8>, offset: u64) -> Result<Block, Error> {
        let damaged = || format!("the block at byte {} does not match its checksum", self.offset + offset);
        Block::parse(bytes, seed(self.summary.number, offset))
            .ok_or_else(|| self.mark(Error::corrupt(&self.file.path, damaged())))
    }

    /// Asks the operating system to read a block soon.
    pub(super) fn read_ahead(&self, place: BlockLocation) {
        self.file.file.read_ahead(self.offset + place.offset, place.length.into());
    }

    pub(super) fn child(&self, index: &Block, row: usize) -> Result<BlockLocation, Error> {
        let mut value = z4_types::ByteReader::new(index.value(row).unwrap_or_default());
        let place =
            value.u64("offset").and_then(|offset| Ok(BlockLocation { offset, length: value.u32("length")? }));
        place.map_err(|_| self.mark(Error::corrupt(&self.file.path, "an index block is malformed")))
    }

    /// Copies the run to `output`. Damage is copied too, and is noticed as before.
    pub(super) fn copy_to(&self, output: &mut RunFileWriter<'_>) -> Result<Arc<Self>, Error> {
        let (file, offset) = output.begin_run()?;
        for at in (0..self.summary.bytes).step_by(COPY_BYTES as usize) {
            let length = COPY_BYTES.min(self.summary.bytes - at) as usize;
            output.buffer.extend_from_slice(&self.read(at, length, false)?);
            output.spill()?;
            z4_env::share_cpu();
        }
        Ok(Self::new(self.summary.clone(), file, offset))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.file.caches.filters.remove(&self.summary.number);
    }
}

/// Walks over the rows and tombstones of a run, in key order.
pub(super) struct RunCursor {
    run: Arc<Run>,
    /// The blocks from the root to the current leaf, each with its current row.
    path: Vec<(Arc<Block>, usize)>,
    key: Vec<u8>,
    /// How many more blocks go through the cache. A long scan would push out what others need.
    cached_left: u32,
}

impl RunCursor {
    /// Returns a cursor at the first key that is `from` or greater, if there is one.
    pub(super) fn seek(run: &Arc<Run>, from: &[u8], cached_blocks: u32) -> Result<Option<Self>, Error> {
        let path = Vec::with_capacity(usize::from(run.summary.height) + 1);
        let mut this = Self { run: Arc::clone(run), path, key: Vec::new(), cached_left: cached_blocks };
        Ok(this.descend(run.summary.root, from)?.then_some(this))
    }

    /// Goes down from the block at `place` to a leaf. Returns false if all its keys are less than `from`.
    fn descend(&mut self, mut place: BlockLocation, from: &[u8]) -> Result<bool, Error> {
        loop {
            let mut block = self.run.block(place, self.cached_left > 0)?;
            self.cached_left = self.cached_left.saturating_sub(1);
            let (Ok(row) | Err(row)) = block.search(from);
            if row == block.rows() {
                return Ok(false);
            }
            let is_leaf = self.path.len() == usize::from(self.run.summary.height);
            if is_leaf {
                block.copy_key(row, &mut self.key);
            } else {
                place = self.run.child(&block, row)?;
                // Each level can have two keys of a megabyte, and we need them only for the search above.
                if block.bytes() > HELD_INDEX_BYTES_MAX {
                    block = Arc::new(block.without_keys());
                }
            }
            self.path.push((block, row));
            if is_leaf {
                return Ok(true);
            }
        }
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    #[inline]
    pub(super) fn value(&self) -> Value<'_> {
        let (leaf, row) = self.path.last().expect("the cursor is at a row");
        leaf.value(*row)
    }

    /// Moves to the next key. After false or an error, the cursor must be dropped.
    #[inline]
    pub(super) fn advance(&mut self) -> Result<bool, Error> {
        let mut is_leaf = true;
        while let Some((block, row)) = self.path.last_mut() {
            *row += 1;
            if *row < block.rows() && is_leaf {
                block.copy_key(*row, &mut self.key);
                return Ok(true);
            }
            if *row < block.rows() {
                let place = self.run.child(block, *row)?;
                return self.descend(place, &[]);
            }
            self.path.pop();
            is_leaf = false;
        }
        Ok(false)
    }
}
