//! Writes a run: the leaves as the rows arrive, then the index and the filter.

use std::sync::Arc;

use z4_compress::Compressor;

use super::{BlockLocation, Run, RunSummary, bound, seed, size};
use crate::Error;
use crate::base::block::{self, BlockBuilder, Value};
use crate::base::files::{RunFile, RunFileWriter};
use crate::base::filter;

/// The keys and values of a block have at most this many bytes, unless a single row is longer. It is one page of the
/// operating system, so that reading one row costs little.
const BLOCK_BYTES: u64 = 4096;
/// Small sections get smaller blocks, so that they have at least this many. So tests have runs with several levels.
const BLOCKS_PER_SECTION_MIN: u64 = 32;
/// A leaf is compressed if no more than so many of its rows would fit into a block. Smaller rows are mostly indexes,
/// which are read at random and merged often.
const LARGE_ROWS_MAX: usize = 8;
/// Such a leaf gets this many times the usual size, because rows have more in common with others than in themselves.
const COMPRESSED_BLOCKS: usize = 4;

/// A run that is being written. Only one at a time may use a [`RunFileWriter`].
#[derive(Default)]
pub(in crate::base) struct RunWriter {
    /// Where the run begins. `None` until it has a row.
    start: Option<(Arc<RunFile>, u64)>,
    summary: RunSummary,
    block: BlockBuilder,
    block_bytes: usize,
    /// The last key and the place of each block of the level that is being written.
    level: Vec<(Vec<u8>, BlockLocation)>,
    hashes: Vec<u64>,
    /// `None` if the base may not be compressed.
    compressor: Option<Compressor>,
}

impl RunWriter {
    /// Adds a row or a tombstone. Keys must ascend.
    pub(in crate::base) fn push(
        &mut self,
        output: &mut RunFileWriter<'_>,
        key: &[u8],
        value: Value<'_>,
    ) -> Result<(), Error> {
        let size = size(key, value);
        if self.start.is_none() {
            self.start = Some(output.begin_run()?);
            self.summary.number =
                output.reserved_number.take().unwrap_or_else(|| output.directory.next_number());
            self.summary.first = bound(key).to_vec();
            self.compressor = output.directory.compresses().then(Compressor::default);
            self.block_bytes =
                BLOCK_BYTES.min(output.directory.section_bytes / BLOCKS_PER_SECTION_MIN) as usize;
        } else {
            debug_assert!(self.block.last_key() < key, "the keys of a run ascend");
            if self.block.bytes() + size as usize > self.leaf_bytes_max() {
                self.end_block(output)?;
            }
        }
        self.block.push(key, value);
        self.hashes.push(filter::hash(key));
        self.summary.size += size;
        self.summary.largest = self.summary.largest.max(size);
        Ok(())
    }

    /// Returns the size of the rows so far.
    pub(in crate::base) fn size(&self) -> u64 {
        self.summary.size
    }

    /// Returns the key that was added last.
    pub(in crate::base) fn last_key(&self) -> Option<&[u8]> {
        self.start.is_some().then(|| self.block.last_key())
    }

    /// Writes the rest of the run, and starts a new one. Returns `None` if it has no rows.
    pub(in crate::base) fn finish(
        &mut self,
        output: &mut RunFileWriter<'_>,
        garbage: u64,
    ) -> Result<Option<Arc<Run>>, Error> {
        let Some((file, offset)) = self.start.clone() else { return Ok(None) };
        self.summary.last = bound(self.block.last_key()).to_vec();
        self.end_block(output)?;

        // Readers rely on the length of a filter's pages.
        self.compressor = None;
        while self.level.len() > 1 {
            for (key, place) in std::mem::take(&mut self.level) {
                // With at least two rows in a block, each level is smaller than the one below.
                if self.block.rows() > 1 && self.block.bytes() + key.len() > self.block_bytes {
                    self.end_block(output)?;
                }
                let value = [&place.offset.to_le_bytes()[..], &place.length.to_le_bytes()].concat();
                self.block.push(&key, Some(&value));
            }
            self.end_block(output)?;
            self.summary.height += 1;
        }
        self.summary.root = self.level[0].1;
        if self.summary.height > 0 {
            for page in filter::build(&self.hashes).chunks(filter::PAGE_BYTES) {
                self.block.push(&[], Some(page));
                self.end_block(output)?;
            }
        }
        let summary = RunSummary { garbage, ..std::mem::take(self).summary };
        Ok(Some(Run::new(summary, file, offset)))
    }

    fn has_large_rows(&self) -> bool {
        self.block.bytes() * LARGE_ROWS_MAX >= self.block.rows() * self.block_bytes
    }

    fn leaf_bytes_max(&self) -> usize {
        let will_compress =
            self.has_large_rows() && self.compressor.as_ref().is_some_and(Compressor::will_try);
        self.block_bytes * if will_compress { COMPRESSED_BLOCKS } else { 1 }
    }

    fn end_block(&mut self, output: &mut RunFileWriter<'_>) -> Result<(), Error> {
        let (key, offset, before) = (self.block.last_key().to_vec(), self.summary.bytes, output.buffer.len());
        let seed = seed(self.summary.number, offset);
        let has_large_rows = self.has_large_rows();
        self.block.finish(seed, &mut output.buffer);
        if let Some(compressor) = self.compressor.as_mut().filter(|_| has_large_rows) {
            block::compress(compressor, seed, &mut output.buffer, before);
        }

        let length = u32::try_from(output.buffer.len() - before).expect("a row is far shorter than 4 GiB");
        self.summary.bytes += u64::from(length);
        self.level.push((key, BlockLocation { offset, length }));
        z4_env::share_cpu();
        output.spill()
    }
}
