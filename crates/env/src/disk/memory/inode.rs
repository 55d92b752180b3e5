//! A simulated file: the content that a reader sees, the content that would be left after a crash, and what can happen
//! in between.
//!
//! A file consists of blocks of 4 KiB; blocks that were never written take no space. As long as a block is clean, its
//! content is stored once. The first write after a sync keeps a copy of the durable content (`old`) and marks the
//! written sectors of 512 bytes as `dirty`. A sync deletes the copy. So a write copies at most one block more than its
//! data, and a sync costs only the blocks that were written.
//!
//! ```text
//!   write        sync ok         sync fails (EIO)               crash
//!   clean ─────► dirty ─────────► clean                 dirty ─► old | new | first part new, rest old
//!                  └────────────► written, or `lost`    lost ──► old
//! ```
//!
//! # Invariants
//! - `dirty & lost == 0`. `old` is used only while `dirty | lost != 0`; there, `None` means zeros.
//! - In every block, the bytes from `len` on are zeros. So a file that grows shows zeros.
//! - `min_len <= len`. If `min_len < durable_len`, the file was shortened and this is not durable yet.
//!
//! # Caveats
//! - In a crash, shortening a file is kept completely or undone completely, as in a file system with a journal. If it
//!   is undone, all later writes beyond the shorter length are undone as well.
//!
//! Sources: Rebello et al., "Can Applications Recover from fsync Failures?" (ATC 2020). After a failed sync, the page
//! cache shows the new content, considers it clean, and never writes it.

use std::collections::BTreeSet;
use std::ops::Range;

use super::faults::{DiskCounters, InjectedFault};
use crate::{Rng, SeededRng};

pub(crate) const SECTOR: usize = 512;
pub(crate) const BLOCK: usize = 4096;
const SECTORS: usize = BLOCK / SECTOR;
static ZEROS: [u8; BLOCK] = [0; BLOCK];

#[derive(Debug, Clone, Default)]
struct Block {
    /// The content of the block that a reader sees. `None`: the block was never written; it reads as zeros and takes
    /// no space.
    data: Option<Box<[u8]>>,
    /// The content that the sectors marked in `dirty` or `lost` would have after a crash.
    old: Option<Box<[u8]>>,
    /// The sectors of the block that were written since the last sync, as a bit mask.
    dirty: u8,
    /// The sectors of the block whose sync has failed, as a bit mask. Readers see the new content, but no later sync
    /// writes it.
    lost: u8,
}

/// What a crash does with a sector that was not synced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SectorOutcome {
    Lost,
    Kept,
    Torn,
}

/// What a crash does with the unsynced sectors of a file. Sometimes all are kept or all are lost, which finds a missing
/// sync soonest. Sometimes the first ones are kept, as when an append is interrupted. Otherwise each sector is decided
/// on its own.
enum Damage {
    LoseAll,
    KeepAll,
    /// The sectors before this one are kept, this one has half of its new content, and the later ones are lost.
    Prefix(u64),
    Mixed,
}

impl Block {
    fn sector(sector: usize) -> Range<usize> {
        sector * SECTOR..(sector + 1) * SECTOR
    }

    fn data(&self) -> &[u8] {
        self.data.as_deref().unwrap_or(&ZEROS)
    }

    fn data_mut(&mut self) -> &mut [u8] {
        self.data.get_or_insert_with(|| ZEROS.as_slice().into())
    }

    fn write(&mut self, within: usize, bytes: &[u8]) {
        let mask = sector_mask(within, bytes.len());
        if self.dirty | self.lost == 0 {
            if bytes.len() == BLOCK {
                self.old = self.data.replace(bytes.into());
                self.dirty = mask;
                return;
            }
            self.old.clone_from(&self.data);
        }
        self.data_mut()[within..within + bytes.len()].copy_from_slice(bytes);
        self.dirty |= mask;
        self.lost &= !mask;
    }

    /// Makes a sector durable with its current content.
    fn settle(&mut self, sector: usize) {
        let range = Self::sector(sector);
        let Self { data, old, .. } = self;
        let now = data.as_deref().unwrap_or(&ZEROS);
        let old = old.get_or_insert_with(|| ZEROS.as_slice().into());
        old[range.clone()].copy_from_slice(&now[range]);
        self.dirty &= !(1 << sector);
    }

    fn revert(&mut self, range: Range<usize>) {
        let old = self.old.take();
        let source = old.as_deref().unwrap_or(&ZEROS);
        self.data_mut()[range.clone()].copy_from_slice(&source[range]);
        self.old = old;
    }

    /// Deletes the copy of the durable content if all sectors are durable now.
    fn tidy(&mut self) {
        if self.dirty | self.lost == 0 {
            self.old = None;
        }
    }
}

/// Returns the sectors that a write of `len` bytes at position `within` of the block touches, as a bit mask.
fn sector_mask(within: usize, len: usize) -> u8 {
    let (first, last) = (within / SECTOR, (within + len - 1) / SECTOR);
    let bits = (1u16 << (last - first + 1)) - 1;
    u8::try_from(bits << first).expect("a block has eight sectors")
}

/// A file of the simulated disk. If it is open, it exists even without a name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Inode {
    blocks: Vec<Option<Block>>,
    len: u64,
    durable_len: u64,
    /// The shortest length that the file has had since the last sync.
    min_len: u64,
    /// Blocks with dirty sectors, in the order in which they became dirty. A block can be listed twice, or be clean by
    /// now.
    dirty: Vec<usize>,
    /// Blocks with sectors whose sync has failed.
    lost: BTreeSet<usize>,
    /// Number of open handles since the last crash. A file without a name exists as long as it has one.
    pub(crate) handles: u32,
    /// The offset of a byte that cannot be read.
    pub(crate) bad_byte: Option<u64>,
}

impl Inode {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns how many blocks the file takes on the disk.
    pub(crate) fn allocated(&self) -> u64 {
        self.blocks.iter().flatten().filter(|block| block.data.is_some()).count() as u64
    }

    /// Fills `buffer`. The caller must have checked that the file is long enough.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) {
        let mut done = 0;
        while done < buffer.len() {
            let (index, within) = locate(offset + done as u64);
            let n = (BLOCK - within).min(buffer.len() - done);
            let bytes = match self.blocks.get(index) {
                Some(Some(block)) => &block.data()[within..within + n],
                _ => &ZEROS[..n],
            };
            buffer[done..done + n].copy_from_slice(bytes);
            done += n;
        }
    }

    /// Writes as much of `data` as fits if `free` more blocks can be allocated. Returns the number of bytes written.
    pub(crate) fn write(&mut self, data: &[u8], offset: u64, free: &mut u64) -> usize {
        let mut done = 0;
        while done < data.len() {
            let (index, within) = locate(offset + done as u64);
            let n = (BLOCK - within).min(data.len() - done);
            if !self.write_block(index, within, &data[done..done + n], free) {
                break;
            }
            done += n;
        }
        if done > 0 {
            self.len = self.len.max(offset + done as u64);
        }
        done
    }

    fn write_block(&mut self, index: usize, within: usize, bytes: &[u8], free: &mut u64) -> bool {
        if self.blocks.len() <= index {
            self.blocks.resize_with(index + 1, || None);
        }
        let slot = &mut self.blocks[index];
        if slot.as_ref().is_none_or(|block| block.data.is_none()) {
            if *free == 0 {
                return false;
            }
            *free -= 1;
        }
        let block = slot.get_or_insert_default();
        if block.dirty == 0 {
            self.dirty.push(index);
        }
        block.write(within, bytes);
        true
    }

    /// Shortens or extends the file. If it becomes shorter, its unused blocks are added to `free`.
    pub(crate) fn set_len(&mut self, len: u64, free: &mut u64) {
        if len < self.len {
            let (first, within) = locate(len);
            for index in first..self.blocks.len() {
                let start = if index == first { within } else { 0 };
                self.erase(index, start, free);
            }
            self.min_len = self.min_len.min(len);
        }
        self.len = len;
    }

    /// Clears a block from position `start` on, because the file was shortened. Keeps the old content that may come
    /// back after a crash.
    fn erase(&mut self, index: usize, start: usize, free: &mut u64) {
        let Some(block) = &mut self.blocks[index] else { return };
        if start > 0 {
            if block.data.is_some() {
                if block.dirty == 0 {
                    self.dirty.push(index);
                }
                block.write(start, &ZEROS[start..]);
            }
            return;
        }
        let data = block.data.take();
        *free += u64::from(data.is_some());
        if block.dirty | block.lost == 0 {
            block.old = data;
        }
        if block.old.is_none() {
            self.blocks[index] = None; // It was never written and still is not.
            return;
        }
        if block.dirty == 0 {
            self.dirty.push(index);
        }
        block.dirty = u8::MAX;
        block.lost = 0;
    }

    /// Makes all sectors durable, except those whose sync has failed before.
    pub(crate) fn sync(&mut self) {
        for index in self.dirty.drain(..) {
            let Some(block) = &mut self.blocks[index] else { continue };
            if block.lost == 0 {
                block.dirty = 0;
                self.lost.remove(&index);
            }
            for sector in (0..SECTORS).filter(|sector| block.dirty & (1 << sector) != 0).collect::<Vec<_>>() {
                block.settle(sector);
            }
            block.tidy();
            if block.data.is_none() && block.old.is_none() {
                self.blocks[index] = None;
            }
        }
        self.durable_len = self.len;
        self.min_len = self.len;
    }

    /// Simulates a sync that fails: each unsynced sector is either written or lost. Readers still see the new
    /// content of lost sectors, but it will never be written.
    pub(crate) fn fail_sync(&mut self, rng: &mut SeededRng) {
        for index in self.dirty.drain(..) {
            let Some(block) = &mut self.blocks[index] else { continue };
            for sector in 0..SECTORS {
                if block.dirty & (1 << sector) != 0 && rng.chance(1, 2) {
                    block.settle(sector);
                }
            }
            block.lost |= block.dirty;
            block.dirty = 0;
            block.tidy();
            if block.lost != 0 {
                self.lost.insert(index);
            }
        }
    }

    /// Writes about half of the dirty sectors of a block, as the kernel can do at any time. Returns whether it wrote
    /// any.
    pub(crate) fn write_back(&mut self, rng: &mut SeededRng) -> bool {
        // If the file was shortened and this is not durable yet, the block may not have a place on the disk.
        if self.dirty.is_empty() || self.min_len < self.durable_len {
            return false;
        }
        let index = self.dirty[rng.below(self.dirty.len() as u64) as usize];
        let Some(block) = &mut self.blocks[index] else { return false };
        let before = block.dirty;
        for sector in 0..SECTORS {
            if before & (1 << sector) != 0 && rng.chance(1, 2) {
                block.settle(sector);
            }
        }
        let wrote = block.dirty != before;
        block.tidy();
        wrote
    }

    /// Changes the file to what is left after a power failure.
    pub(crate) fn crash(&mut self, rng: &mut SeededRng, counters: &mut DiskCounters) {
        self.handles = 0;
        let mut touched: Vec<usize> = self.dirty.drain(..).chain(std::mem::take(&mut self.lost)).collect();
        touched.sort_unstable();
        touched.dedup();
        let cut = self.min_len < self.durable_len;
        let cut_kept = cut && rng.chance(1, 2);
        let len = if cut && !cut_kept {
            self.durable_len
        } else {
            let base = if cut { self.min_len } else { self.durable_len };
            surviving_len(base, self.len, rng)
        };
        if len != self.len {
            counters.fired(InjectedFault::LengthLost);
        }
        let damage = self.draw_damage(&touched, rng);
        let mut nth = 0;
        for index in touched {
            let Some(block) = &mut self.blocks[index] else { continue };
            let start = (index * BLOCK) as u64;
            if let (true, Some(old)) = (cut_kept, &mut block.old) {
                // The shorter length is durable, so the content beyond it cannot come back.
                let from = self.min_len.saturating_sub(start).min(BLOCK as u64) as usize;
                old[from..].fill(0);
            }
            for sector in 0..SECTORS {
                let end = start + ((sector + 1) * SECTOR) as u64;
                let fate = if block.lost & (1 << sector) != 0 {
                    SectorOutcome::Lost
                } else if block.dirty & (1 << sector) == 0 {
                    continue;
                } else if cut && !cut_kept && end > self.min_len {
                    SectorOutcome::Lost
                } else {
                    nth += 1;
                    damage.fate(nth - 1, rng)
                };
                apply_fate(block, sector, fate, rng, counters);
            }
            (block.dirty, block.lost, block.old) = (0, 0, None);
        }
        (self.len, self.durable_len, self.min_len) = (len, len, len);
        self.zero_beyond_len();
    }

    fn draw_damage(&self, touched: &[usize], rng: &mut SeededRng) -> Damage {
        let dirty = |index: &usize| self.blocks[*index].as_ref().map_or(0, |block| block.dirty.count_ones());
        let sectors: u64 = touched.iter().map(|index| u64::from(dirty(index))).sum();
        match rng.below(8) {
            0 | 1 => Damage::LoseAll,
            2 => Damage::KeepAll,
            3 | 4 => Damage::Prefix(rng.below(sectors + 1)),
            _ => Damage::Mixed,
        }
    }

    fn zero_beyond_len(&mut self) {
        let (first, within) = locate(self.len);
        if within > 0
            && let Some(Some(block)) = self.blocks.get_mut(first)
            && let Some(data) = &mut block.data
        {
            data[within..].fill(0);
        }
        self.blocks.truncate(first + usize::from(within > 0));
    }

    /// Flips one bit, both on the disk and in the page cache.
    pub(crate) fn rot(&mut self, offset: u64, bit: u32) {
        let (index, within) = locate(offset);
        if self.blocks.len() <= index {
            self.blocks.resize_with(index + 1, || None);
        }
        let block = self.blocks[index].get_or_insert_default();
        block.data_mut()[within] ^= 1 << bit;
        if let Some(old) = &mut block.old {
            old[within] ^= 1 << bit;
        }
    }

    /// Calls `visit` with the content of the file, block by block.
    pub(crate) fn visit(&self, mut visit: impl FnMut(&[u8])) {
        let mut at = 0;
        while at < self.len {
            let n = (self.len - at).min(BLOCK as u64) as usize;
            let block = self.blocks.get(locate(at).0).and_then(Option::as_ref);
            visit(block.map_or(&ZEROS[..n], |block| &block.data()[..n]));
            at += n as u64;
        }
    }
}

impl Damage {
    fn fate(&self, nth: u64, rng: &mut SeededRng) -> SectorOutcome {
        match self {
            Self::LoseAll => SectorOutcome::Lost,
            Self::KeepAll => SectorOutcome::Kept,
            Self::Prefix(until) if nth < *until => SectorOutcome::Kept,
            Self::Prefix(until) if nth == *until => SectorOutcome::Torn,
            Self::Prefix(_) => SectorOutcome::Lost,
            Self::Mixed => {
                [SectorOutcome::Lost, SectorOutcome::Kept, SectorOutcome::Torn][rng.below(3) as usize]
            }
        }
    }
}

fn apply_fate(
    block: &mut Block,
    sector: usize,
    fate: SectorOutcome,
    rng: &mut SeededRng,
    counters: &mut DiskCounters,
) {
    let range = Block::sector(sector);
    match fate {
        SectorOutcome::Lost => block.revert(range),
        SectorOutcome::Kept => {}
        SectorOutcome::Torn => {
            let new = 1 + rng.below(SECTOR as u64 - 1) as usize;
            block.revert(range.start + new..range.end);
        }
    }
    counters.fired(match fate {
        SectorOutcome::Lost => InjectedFault::SectorLost,
        SectorOutcome::Kept => InjectedFault::SectorKept,
        SectorOutcome::Torn => InjectedFault::SectorTorn,
    });
}

/// Returns the length that a file has after a crash: a random one between `base`, which is durable, and `last`.
/// These two are the most likely results.
fn surviving_len(base: u64, last: u64, rng: &mut SeededRng) -> u64 {
    assert!(base <= last, "truncating a file lowers the base length as well");
    if base == last {
        return base;
    }
    match rng.below(4) {
        0 => base,
        1 => base + rng.below(last - base + 1),
        _ => last,
    }
}

fn locate(offset: u64) -> (usize, usize) {
    ((offset / BLOCK as u64) as usize, (offset % BLOCK as u64) as usize)
}
