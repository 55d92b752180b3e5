//! Reuses old segments, and keeps shards without new writes from blocking this.
//!
//! A shard needs the segment with its newest hard state, and all segments from its first entry on that is not yet
//! durable in the base. Segments older than what any shard needs are recycled, oldest first. So live segments never
//! have gaps, and a missing file is always noticed.
//!
//! A shard that stops writing would keep its last segment, and all newer ones, for ever. Once that is more than
//! [`COPY_AFTER_SEGMENTS`] old, the next batch repeats the shard's hard state, and also its entries if they are few.
//! These are ordinary records, and reading them twice gives the same log. It costs a few hundred bytes per shard.
//!
//! *Many* entries usually mean that the base is behind, and then a checkpoint is what helps. But if a state machine has
//! failed or hangs, no checkpoint ever gets its entries. So they are copied too, once all such entries together are
//! only a small part of the log. That limits both the size of the log and the cost of copying.
//!
//! # Invariants
//! - A file is renamed only after the data that replaces it was synced, so nothing is recycled while a sync is pending.
//! - The directory is synced after each rename. So a crash never leaves a gap, or one file under two names.
//! # Caveats
//! - [`Wal::recycle`] looks at every shard: call it after checkpoints, not after each batch.

use std::path::PathBuf;

use z4_types::{Index, PlantedBug, ShardId};

use crate::error::Error;
use crate::high_water::HighWaterMark;
use crate::index::{ShardIndex, segment_path};
use crate::wal::{ShardRecord, Wal};

/// A log file can only be reused when no shard needs it any more. So a shard that writes nothing would keep an old
/// file in use forever. If that file is more than this many files behind the newest one, the shard's data is
/// written again at the end of the log. So idle shards keep at most four files. A host that has too many asks
/// for one checkpoint after another, which would not help.
const COPY_AFTER_SEGMENTS: u64 = 3;
/// To free an old log file, the log entries of an idle shard are written again at the end of the log, unless they
/// have more bytes than this together. If log files are tiny, the limit is a quarter of a file.
const COPY_TAIL_BYTES_MAX: u64 = 64 << 10;
/// To free old log files, the data of idle shards is written again at the end of the log. This is how many bytes of
/// such data end a batch, so that ten thousand idle shards do not delay the batch. Each record counts
/// with at least [`COPY_RECORD_BYTES`].
const COPY_BYTES_MAX: u64 = 4 << 20;
/// The number of bytes with which a record without log entries counts towards [`COPY_BYTES_MAX`].
const COPY_RECORD_BYTES: u64 = 64;
/// Longer runs of entries are written again if the log is this many times as large as all entries that are still
/// needed.
const GARBAGE_RATIO: u64 = 4;
/// A run of entries with more bytes than this is never written again. No replica keeps nearly as many for its machine.
const LONG_TAIL_BYTES_MAX: u64 = 256 << 20;

impl Wal {
    /// Allows the log to remove the entries of `shard` up to index `through`, because their effects are durable in
    /// `z4-store`. A lower index than before has no effect. After a snapshot, release its index before you append
    /// the entries after it.
    pub fn release(&mut self, shard: ShardId, through: Index) {
        if let Some(reborn) = self.to_forget.get_mut(&shard) {
            *reborn = through.max(*reborn);
            return;
        }
        let mut log = self.write_log();
        let released = &mut log.shards.entry(shard).or_default().released;
        *released = through.max(*released);
    }

    /// Removes everything of `shard` from the log, because it was removed from this host. The removal is written
    /// with the next batch, and is durable after the sync of this batch. Delete the shard's data in `z4-store` only
    /// then, because until that moment a restart brings the shard back.
    ///
    /// A later record for the same id starts a new log. If a restart finds such data in `z4-store` but no log of
    /// the shard, call this again before you delete the data.
    pub fn forget(&mut self, shard: ShardId) {
        self.to_copy.retain(|r| r.shard != shard);
        self.to_forget.entry(shard).or_default();
    }

    /// Makes log files that no shard needs available for reuse, or deletes them if there are enough spare files.
    /// Returns how many files. Also selects idle shards whose data is written again with the next batch, so that
    /// older files can be freed. Does nothing if a batch is not synced yet.
    ///
    /// # Errors
    /// `Internal` for any error of the system: end the process.
    pub fn recycle(&mut self) -> Result<usize, Error> {
        HighWaterMark { sequence: self.active.sequence, batch: self.mark.batch }
            .write(&*self.disk, &self.config);
        self.recycle_copying_after(COPY_AFTER_SEGMENTS)
    }

    /// Gives disk space back: frees the files that only idle shards still use, and removes the spare files beyond
    /// [`Config::spares`](crate::Config::spares) that were not needed since the last call. Call it every few seconds.
    /// It may write and sync a batch of its own. Does nothing if a batch is not synced yet.
    ///
    /// # Errors
    /// As [`Wal::recycle`] and [`Wal::seal`].
    pub fn shrink(&mut self) -> Result<(), Error> {
        self.usable()?;
        if self.pending {
            return Ok(());
        }
        for name in self.spares.take_unneeded() {
            let path = self.spares.path(name);
            match self.disk.remove(&path) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                removed => self.or_poison("remove", path, removed)?,
            }
        }
        self.advance_vacuum()?;
        self.recycle_copying_after(1)?;
        let is_retired = self.read().retired == self.active.sequence;
        if is_retired || !self.to_copy.is_empty() {
            self.seal()?;
            self.recycle()?;
        }
        Ok(())
    }

    fn recycle_copying_after(&mut self, segments: u64) -> Result<usize, Error> {
        self.usable()?;
        if self.pending {
            return Ok(0);
        }
        self.mark_released();
        let end = self.oldest_pin();
        let mut given_back = 0;
        loop {
            let oldest = *self.read().segments.keys().next().expect("the newest segment is live");
            if oldest >= end {
                break;
            }
            self.give_back(oldest)?;
            given_back += 1;
        }
        self.counters.recycled += given_back as u64;
        self.pick_records_to_copy(segments)?;
        Ok(given_back)
    }

    /// Returns the number of the oldest log file that any shard still needs.
    fn oldest_pin(&self) -> u64 {
        let log = self.read();
        log.shards.values().filter_map(oldest_pin).fold(self.active.sequence, u64::min)
    }

    fn give_back(&mut self, sequence: u64) -> Result<(), Error> {
        let path = segment_path(&self.config.dir, sequence);
        let segment = self.read().segments[&sequence].clone();
        self.write_log().recycling = sequence;
        // A segment that grew as it was written never reached its full length. Reused, it would make each sync slow
        // again.
        let spare = (segment.bytes >= self.config.segment_bytes
            && self.spares.has_room()
            && sequence > self.read().last_unusable())
        .then(|| self.spares.new_name());
        let done = match spare {
            Some(name) => self.disk.rename(&path, &self.spares.path(name)),
            None => self.disk.remove(&path),
        };
        // Somebody else may have removed the file.
        let is_gone = done.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
        let (spare, done) = if is_gone { (None, Ok(())) } else { (spare, done) };
        self.or_poison("recycle", path, done)?;
        let dir: PathBuf = self.config.dir.clone();
        let synced = self.disk.sync_dir(&dir);
        self.or_poison("sync", dir, synced)?;
        self.write_log().drop_segment(sequence);
        if let Some(name) = spare {
            // Only now: if a crash came in between, a live segment would have been cut short. Recovery cuts it as well.
            if segment.bytes > self.config.segment_bytes {
                let cut = segment.file.set_len(self.config.segment_bytes);
                self.or_poison("cut", self.spares.path(name), cut)?;
            }
            self.spares.put(name);
        }
        Ok(())
    }

    /// Returns whether only a small part of the log files from number `oldest` on is still needed.
    fn is_mostly_garbage(&self, oldest: u64) -> bool {
        let small = (self.active.sequence - oldest) * self.config.segment_bytes / GARBAGE_RATIO;
        let needed = |shard: &ShardIndex| Some(tail_bytes(shard, shard.unreleased()?, small));
        self.read().shards.values().filter_map(needed).sum::<u64>() <= small
    }

    fn pick_records_to_copy(&mut self, after_segments: u64) -> Result<(), Error> {
        self.to_copy.clear();

        // Segments before this one should go. A damaged or retired one is among them, however young it is.
        let behind = self.active.sequence.saturating_sub(after_segments).max(self.read().last_unusable() + 1);
        let tail_max = COPY_TAIL_BYTES_MAX.min(self.config.segment_bytes / 4);
        let oldest = self.oldest_pin();
        let is_mostly_garbage = oldest < behind && self.is_mostly_garbage(oldest);

        let mut picked = Vec::new();
        let mut total = 0;
        for (shard, index) in &self.read().shards {
            if self.to_forget.contains_key(shard) || oldest_pin(index).is_none_or(|pin| pin >= behind) {
                continue;
            }

            // A long tail is better left to a checkpoint, unless it keeps a log alive that is mostly garbage.
            let from = index.unreleased().filter(|from| index.get(*from).is_some_and(|l| l.segment < behind));
            let blocks_the_log = is_mostly_garbage && oldest_pin(index) == Some(oldest);
            let tail_max = if blocks_the_log { LONG_TAIL_BYTES_MAX } else { tail_max };
            let bytes = from.map_or(0, |from| tail_bytes(index, from, tail_max));
            if bytes > tail_max {
                continue;
            }

            // The copies go out with the next batch, for which callers are waiting.
            if total >= COPY_BYTES_MAX {
                break;
            }
            total += bytes + COPY_RECORD_BYTES;
            let to = index.last().unwrap_or_default().next();
            picked.push((*shard, index.hard_state.map(|(state, _)| state), from, to));
        }

        // The reader locks the index itself, so the entries are read in a second pass.
        let reader = self.reader();
        for (shard, hard_state, from, to) in picked {
            let entries = match from {
                Some(from) => match reader.entries(shard, from, to, usize::MAX) {
                    // The replica has them in memory, and a checkpoint will release them.
                    Err(Error::Corrupt { .. }) => Vec::new(),
                    entries => entries?,
                },
                None => Vec::new(),
            };
            self.to_copy.push(ShardRecord { shard, hard_state, truncate: None, entries });
        }
        Ok(())
    }
}

/// Returns the number of the oldest log file that `shard` needs, if it needs any.
fn oldest_pin(shard: &ShardIndex) -> Option<u64> {
    let state = shard.hard_state.map(|(_, segment)| segment);
    let entries = shard.unreleased().and_then(|from| shard.get(from)).map(|l| l.segment);
    // Planted bug: entries that the base does not have yet are not taken into account.
    let entries = if PlantedBug::RecycleEarly.is_on() { None } else { entries };
    [state, entries].into_iter().flatten().min()
}

/// Returns the total length in bytes of the shard's log entries from index `from` on. Stops counting when `enough`
/// bytes are reached.
fn tail_bytes(shard: &ShardIndex, from: Index, enough: u64) -> u64 {
    let mut bytes = 0;
    let mut at = from;
    while let Some(location) = shard.get(at) {
        bytes += location.bytes() as u64;
        if bytes > enough {
            break;
        }
        at = at.next();
    }
    bytes
}
