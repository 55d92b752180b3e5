//! The file `SYNCED`, which says how far the log went.
//!
//! A log whose end was cut off or zeroed looks like a complete one. So after each sync, the number of the batch is
//! written here. This file is never synced, and costs one small write to the page cache. It may be old or missing, but
//! it never claims too much.
//!
//! It also says roughly which shards had entries in the log. Without that, damage would put all of them in doubt.

use std::path::Path;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;
use z4_env::{Disk, File, OpenMode};
use z4_types::ShardId;

pub(crate) const NAME: &str = "SYNCED";
/// Shards share this many places, so that the file is one sector.
const PLACES: usize = 62;

/// The content of the file.
#[derive(Debug, Clone)]
pub(crate) struct SyncMark {
    /// A batch that was synced, or 0.
    pub(crate) batch: u64,
    /// For the shards of each place: no later batch than this has entries that the base lacks.
    places: [u64; PLACES],
}

impl SyncMark {
    /// Returns a mark by which every shard may have entries up to `batch`.
    pub(crate) fn at(batch: u64) -> Self {
        Self { batch, places: [batch; PLACES] }
    }

    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Self {
        let words = read_words(disk, &dir.join(NAME)).unwrap_or_default();
        let parsed = words
            .split_first()
            .and_then(|(&batch, places)| Some(Self { batch, places: places.try_into().ok()? }));
        parsed.unwrap_or(Self::at(0))
    }

    /// Writes the mark. Errors are ignored, because an older mark is still correct.
    pub(crate) fn write(&self, file: Option<&Arc<dyn File>>) {
        let mut words = [self.batch.to_le_bytes(); 2 + PLACES];
        words[2..].copy_from_slice(&self.places.map(u64::to_le_bytes));
        drop(file.map(|file| write_words(&**file, &mut words)));
    }

    pub(crate) fn of(&self, shard: ShardId) -> u64 {
        self.places[shard.0 as usize % PLACES]
    }

    pub(crate) fn set(&mut self, shard: ShardId, batch: u64) {
        self.places[shard.0 as usize % PLACES] = batch;
    }

    /// Notes that only these shards have entries that the base lacks.
    pub(crate) fn keep(&mut self, shards: impl Iterator<Item = ShardId>) {
        let old = std::mem::replace(self, Self { batch: self.batch, places: [0; PLACES] });
        shards.for_each(|shard| self.set(shard, old.of(shard)));
    }
}

/// Writes numbers at the start of a file. The first word is replaced by a checksum of the others.
pub(crate) fn write_words(file: &dyn File, words: &mut [[u8; 8]]) -> std::io::Result<()> {
    words[0] = xxh3_64(words[1..].as_flattened()).to_le_bytes();
    file.write_all_at(words.as_flattened(), 0)
}

/// Returns the numbers that follow the checksum of [`write_words`], unless the file is missing or damaged.
pub(crate) fn read_words(disk: &dyn Disk, path: &Path) -> Option<Vec<u64>> {
    let bytes = disk.open(path, OpenMode::Read).and_then(|file| file.read_all()).ok()?;
    let (check, words) = bytes.as_chunks().0.split_first()?;
    (*check == xxh3_64(&bytes[8..]).to_le_bytes())
        .then(|| words.iter().copied().map(u64::from_le_bytes).collect())
}
