//! The log itself: appends batches, syncs them and seals the log.
//!
//! A batch goes to the end of the newest segment, or into a new one if it does not fit. The new segment is a spare if
//! there is one. Otherwise it is an empty file that grows with each batch: this is slower, but nobody has to wait until
//! 32 MiB of zeros are written. As soon as a spare is ready, the log leaves the growing segment for it. A batch that is
//! longer than a segment gets a segment of its own, which grows as needed.
//!
//! On a full disk, only a batch that needs new space is refused. The part that needs new space is written first, and is
//! cut off again if that fails. On a file system that copies on write, even an overwrite can find the disk full. The
//! segment is then cut off after its last batch.
//!
//! # Invariants
//! - At most one batch is written but not synced. The crate's essay says what depends on this.
//! - The newest segment has no valid record from `end` on.
//! - After a failed write or sync, nothing is written any more: the kernel may have dropped a page and still report it
//!   as written (Rebello et al.).

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use z4_env::{Disk, File, OpenMode};
use z4_types::{HardState, Index, LogEntry, ShardId};

use crate::error::{Error, is_full};
use crate::format::{Encoder, RecordView, SEGMENT_HEADER, SegmentHeader, stamp};
use crate::high_water::HighWaterMark;
use crate::index::{Log, Segment, segment_path};
use crate::reader::Reader;
use crate::recover::{self, RecoveredLog};
use crate::spare_segments::{SegmentPreallocator, SpareSegments};
use crate::sync_mark::{self, SyncMark};

/// Batches are encoded into a buffer that is reused. Between batches, the buffer keeps at most this many bytes of
/// memory, so that a single large batch does not use the memory forever.
const BUFFER_BYTES_KEPT: usize = 8 << 20;

/// Settings of the write-ahead log.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory of the log; created if it does not exist. The directory may contain nothing else except a `LOCK`
    /// file.
    pub dir: PathBuf,
    /// The size of each file of the log in bytes, including its header of 4,096 bytes. Can be changed between two
    /// starts of the process.
    pub segment_bytes: u64,
    /// How many spare files to keep ready. They are filled with zeros in advance, which makes syncs faster.
    pub spares: usize,
    /// A file beside the base in which the log records how far it went, so that an older copy of the log is noticed.
    pub high_water_file: Option<PathBuf>,
}

impl Config {
    /// Returns the settings for a real host: files of 32 MiB, and two spare files.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), segment_bytes: 32 << 20, spares: 2, high_water_file: None }
    }
}

/// What is written to the log for one shard as part of a batch. The fields are applied in this order, all of them
/// or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRecord {
    /// The shard that the record is about.
    pub shard: ShardId,
    /// The new hard state (term, vote and commit index), if it has changed. Neither its term nor its commit index
    /// may decrease.
    pub hard_state: Option<HardState>,
    /// Removes the entries with this index or a higher one before appending. Only needed to make the log shorter:
    /// appending an entry at an index that already exists replaces the old entry and all after it anyway.
    pub truncate: Option<Index>,
    /// Consecutive entries to append. The first one either follows the last entry of the log, or replaces an entry,
    /// or follows the released index after a snapshot.
    pub entries: Vec<LogEntry>,
}

/// Everything that is written to the log with one call and synced at once. After a crash, a batch is recovered
/// completely or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteBatch {
    /// What to write for each shard, in order. A shard may have more than one record.
    pub records: Vec<ShardRecord>,
}

/// Counters of the log since [`Wal::open`], and current sizes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of log files in use.
    pub segments: usize,
    /// Total length in bytes of the log files in use.
    pub bytes: u64,
    /// Number of spare files.
    pub spares: usize,
    /// Total length in bytes of the spare files.
    pub spare_bytes: u64,
    /// Number of batches written, including empty ones that only prove that the batch before them was synced.
    pub batches: u64,
    /// Total length in bytes of all records written.
    pub written_bytes: u64,
    /// Number of syncs of batches.
    pub syncs: u64,
    /// Number of old log files that were made available for reuse or deleted.
    pub recycled: u64,
    /// Number of records that were written again for idle shards, so that old log files could be freed.
    pub copied_forward: u64,
}

/// The newest log file, to which batches are appended.
pub(crate) struct ActiveSegment {
    pub(crate) sequence: u64,
    pub(crate) file: Arc<dyn File>,
    /// The offset at which the next batch will be written, in bytes.
    pub(crate) end: u64,
    /// Length of the file in bytes. A write that ends within this length needs no new disk space.
    pub(crate) allocated: u64,
}

/// The write-ahead log of one host, which all its shards share. See the crate's documentation.
pub struct Wal {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) config: Config,
    pub(crate) log: Arc<RwLock<Log>>,
    pub(crate) spares: Arc<SpareSegments>,
    pub(crate) active: ActiveSegment,
    /// The number that the next batch gets.
    next_batch: u64,
    /// Whether a batch was written but not synced yet.
    pub(crate) pending: bool,
    /// Whether the last batch was followed by a record that proves that it was synced. See [`Wal::seal`].
    sealed: bool,
    /// Whether a write or sync has failed. The log then accepts no more writes.
    poisoned: bool,
    /// Shards to remove from the log with the next batch. The index is 0, unless a new shard has got the same id in
    /// the meantime: then it is the index up to which the new shard's entries were released.
    pub(crate) to_forget: BTreeMap<ShardId, Index>,
    /// Records of idle shards that are written again with the next batch, so that old log files can be freed.
    /// Invariant: nothing was appended since they were read.
    pub(crate) to_copy: Vec<ShardRecord>,
    buffer: Vec<u8>,
    pub(crate) counters: Stats,
    pub(crate) mark: SyncMark,
    /// None if the disk had no room for it.
    pub(crate) mark_file: Option<Arc<dyn File>>,
}

impl Wal {
    /// Opens the log, or creates an empty one. `floor` says for each shard up to which index `z4-store` already has
    /// the effects of its entries durably. The log need not keep these entries. They are not loaded, but a
    /// [`Reader`] still finds them.
    ///
    /// A batch that a crash interrupted is dropped. The module `recover` explains how we distinguish this from
    /// damage.
    ///
    /// # Errors
    /// `Corrupt` if data that was synced is damaged or missing; `Unsupported` if a newer version wrote the log;
    /// `Invalid` if the segment size is less than 4,096 bytes, or 4 GiB and more; `Overloaded` if there is no space for
    /// a new log; `Internal` for any error of the system.
    pub fn open(
        disk: Arc<dyn Disk>,
        config: Config,
        floor: &BTreeMap<ShardId, Index>,
    ) -> Result<(Self, RecoveredLog), Error> {
        Self::open_checked(disk, config, floor, |_| Ok(()))
    }

    /// Does the same as [`Wal::open`], but lets `check` reject a log that is consistent in itself. The evidence that
    /// [`Wal::set_aside`] needs is then still intact.
    ///
    /// # Errors
    /// As [`Wal::open`]. `Corrupt` with the reason that `check` returns.
    pub fn open_checked(
        disk: Arc<dyn Disk>,
        config: Config,
        floor: &BTreeMap<ShardId, Index>,
        check: impl FnOnce(&RecoveredLog) -> Result<(), String>,
    ) -> Result<(Self, RecoveredLog), Error> {
        let least = SEGMENT_HEADER as u64;
        let most = u64::from(u32::MAX);
        if config.segment_bytes < least || config.segment_bytes > most {
            return Err(Error::SegmentBytes { segment_bytes: config.segment_bytes, least, most });
        }

        let found = recover::recover(&*disk, &config, floor, SyncMark::read(&*disk, &config.dir).batch)?;
        check(&found.recovered).map_err(|why| Error::Corrupt { file: config.dir.clone(), offset: 0, why })?;
        let end =
            |active: &ActiveSegment| HighWaterMark { sequence: active.sequence, batch: found.next_batch - 1 };
        match &found.active {
            Some(active) if end(active).is_outdated(&*disk, &config) => {
                let why =
                    "the log is older than the stored state; it may have been restored from a copy".into();
                return Err(Error::Corrupt {
                    file: segment_path(&config.dir, active.sequence),
                    offset: active.end,
                    why,
                });
            }
            Some(_) => {}
            None => {
                HighWaterMark::remove(&*disk, &config).map_err(recover::io_error("reset", &config.dir))?
            }
        }

        let spares = SpareSegments::new(&config.dir, config.segment_bytes, config.spares, found.spares);
        let spares = Arc::new(spares);
        let log = Arc::new(RwLock::new(found.log));

        // A new log numbers its segments after those that were set aside, so that their names never collide.
        let active = match found.active {
            Some(active) => active,
            None => create_segment(
                &*disk,
                &config.dir,
                &spares,
                &log,
                crate::salvage::next_sequence(&*disk, &config.dir)?,
                found.next_batch,
            )
            .map_err(|failed| failed.into_error())?,
        };

        // The mark only helps to notice damage. The log works without it.
        let mark_file = disk.open(&config.dir.join(sync_mark::NAME), OpenMode::CreateOrOpen).ok();
        let mut wal = Self {
            mark: SyncMark::at(found.next_batch - 1),
            mark_file,
            disk,
            config,
            log,
            spares,
            active,
            next_batch: found.next_batch,
            pending: false,
            sealed: found.sealed,
            poisoned: false,
            to_forget: BTreeMap::new(),
            to_copy: Vec::new(),
            buffer: Vec::new(),
            counters: Stats::default(),
        };
        wal.mark_released();
        Ok((wal, found.recovered))
    }

    /// Writes a batch. Its entries can be read at once, and are durable after the next [`Wal::sync`]. An empty
    /// batch writes what waits for the next one (see [`Wal::forget`] and [`Wal::recycle`]), or else a seal. So it can
    /// be used to test the disk.
    ///
    /// # Errors
    /// `Overloaded` if the disk is full, `Invalid` if the batch has 4 GiB or more: nothing was written and the log can
    /// still be used. `Internal` for any other error of the system: end the process.
    ///
    /// # Panics
    /// Panics if the last batch was not synced, or if a record breaks the rules of [`ShardRecord`], since such a log
    /// could not be recovered.
    pub fn append(&mut self, batch: &WriteBatch) -> Result<(), Error> {
        let is_empty = batch.records.is_empty() && self.to_forget.is_empty() && self.to_copy.is_empty();
        self.write(batch, is_empty)
    }

    /// Makes the last batch durable with one fdatasync. Does nothing if the batch is durable already.
    ///
    /// # Errors
    /// `Internal`: nobody can know whether the batch is durable. Never try again; end the process.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.usable()?;
        if self.pending {
            let synced = self.active.file.sync_data();
            self.or_poison("sync", self.active_path(), synced)?;
            self.pending = false;
            self.counters.syncs += 1;
            self.mark.batch = self.next_batch - 1;
            self.mark.write(self.mark_file.as_ref());
        }
        Ok(())
    }

    /// Writes and syncs a tiny batch after the last one. This proves that the last one was synced, so that damage
    /// to it is not mistaken for an interrupted write. Call it when nothing more has to be written for a while, and
    /// when the process stops. Does nothing if the log already ends with such a batch.
    ///
    /// # Errors
    /// As [`Wal::append`] and [`Wal::sync`]. `Overloaded` does no harm.
    ///
    /// # Panics
    /// Panics if the last batch was not synced.
    pub fn seal(&mut self) -> Result<(), Error> {
        if !self.sealed
            || self.read().last_unusable() == self.active.sequence
            || !self.to_forget.is_empty()
            || !self.to_copy.is_empty()
        {
            self.write(&WriteBatch::default(), true)?;
        }
        self.sync()
    }

    /// Returns a reader of this log.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader { disk: self.disk.clone(), dir: self.config.dir.clone(), log: self.log.clone() }
    }

    /// Returns an object that creates spare files for this log, on another thread.
    #[must_use]
    pub fn spare_maker(&self) -> SegmentPreallocator {
        SegmentPreallocator { disk: self.disk.clone(), spares: self.spares.clone() }
    }

    /// Returns how many bytes of records can be appended before the log needs new disk space. This is the free part
    /// of the newest log file, plus all spare files. If a batch does not fit into the rest of the newest file, that
    /// rest stays unused.
    #[must_use]
    pub fn room(&self) -> u64 {
        let rest = self.active.allocated - self.active.end;
        rest + self.spares.ready() as u64 * (self.config.segment_bytes - SEGMENT_HEADER as u64)
    }

    /// Returns counters and current sizes.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let log = self.read();
        let bytes = log.segments.values().map(|s| s.bytes).sum();
        let spares = self.spares.ready();
        let spare_bytes = spares as u64 * self.config.segment_bytes;
        Stats { segments: log.segments.len(), bytes, spares, spare_bytes, ..self.counters }
    }

    fn write(&mut self, batch: &WriteBatch, seal: bool) -> Result<(), Error> {
        match self.write_with_copies(batch, seal) {
            // Copies can wait, and `room` does not count them. They must not keep out a batch that fits.
            Err(Error::Full { .. }) if !self.to_copy.is_empty() => {
                self.to_copy.clear();
                self.write_with_copies(batch, seal)
            }
            written => written,
        }
    }

    fn write_with_copies(&mut self, batch: &WriteBatch, seal: bool) -> Result<(), Error> {
        self.usable()?;
        assert!(!self.pending, "a batch is written only after the last one was synced");
        self.check(batch);

        let mut encoder = Encoder::new(&mut self.buffer);
        for shard in self.to_forget.keys() {
            encoder.forget(*shard);
        }

        // Copied records go first, so that new ones override them.
        let log = self.log.read();
        let mut earlier = BTreeMap::<_, Vec<&[LogEntry]>>::new();
        for record in self.to_copy.iter().chain(&batch.records) {
            let ShardRecord { shard, hard_state, truncate, entries } = record;

            // If its neighbours are damaged, a record must say by itself which entry it continues (ADR-0037). That term
            // is left out if it is the same as that of the first entry.
            let term_before = entries.first().and_then(|first| {
                let before = Index(first.index.0 - 1);
                let earlier = earlier.entry(*shard).or_default();
                // The entry before may be in this very batch, which the index does not have yet.
                let unwritten = earlier
                    .iter()
                    .copied()
                    .flatten()
                    .rfind(|entry| entry.index == before)
                    .map(|entry| entry.term);
                earlier.push(entries);
                self.mark.set(*shard, self.next_batch);
                unwritten
                    .or_else(|| Some(log.shards.get(shard)?.get(before)?.term))
                    .filter(|term| *term != first.term)
            });

            if hard_state.is_some() || truncate.is_some() || !entries.is_empty() {
                encoder.log(*shard, hard_state.as_ref(), *truncate, term_before, entries);
            }
        }
        drop(log);

        if seal {
            encoder.seal();
        }
        if !encoder.finish() {
            return Ok(());
        }

        // Checksums cover the segment and the offset, which are known only when there is room.
        self.make_room(self.buffer.len() as u64)?;
        stamp(&mut self.buffer, self.active.sequence, self.active.end, self.next_batch);
        self.write_buffer()?;
        self.add_record();

        // Only now do we move on, so that a batch that has found the disk full can be written again.
        self.counters.batches += 1;
        self.counters.written_bytes += self.buffer.len() as u64;
        self.counters.copied_forward += self.to_copy.len() as u64;
        self.to_copy.clear();
        self.active.end += self.buffer.len() as u64;
        self.next_batch += 1;
        self.pending = true;
        self.sealed = seal;

        // One huge batch must not keep its memory for ever.
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
        Ok(())
    }

    /// Checks a batch before it is written. Panics if a record breaks the rules of [`ShardRecord`], because a log with
    /// a gap could never be opened again.
    fn check(&self, batch: &WriteBatch) {
        let log = self.read();
        for (at, record) in batch.records.iter().enumerate() {
            let shard = record.shard;
            let index = if self.to_forget.contains_key(&shard) { None } else { log.shards.get(&shard) };
            if let (Some(new), Some((old, _))) = (record.hard_state, index.and_then(|i| i.hard_state)) {
                assert!(
                    new.term >= old.term,
                    "shard {shard}: the term went from {} to {}",
                    old.term,
                    new.term
                );
                assert!(
                    new.commit >= old.commit,
                    "shard {shard}: the commit index went from {} to {}",
                    old.commit,
                    new.commit
                );
            }
            let Some(first) = record.entries.first() else { continue };
            assert!(first.index > Index(0), "shard {shard}: the first entry of a log has index 1");
            let released =
                self.to_forget.get(&shard).copied().or(index.map(|i| i.released)).unwrap_or_default();
            let cut = record.truncate.map_or(u64::MAX, |t| t.0.saturating_sub(1));
            let last = Index(index.and_then(|i| i.last()).unwrap_or_default().0.min(cut));
            let follows = first.index <= last.max(released).next();
            let earlier = || {
                let mut same = batch.records[..at].iter().filter(|r| r.shard == shard);
                same.any(|r| r.entries.last().is_some_and(|e| first.index <= e.index.next()))
            };
            assert!(
                follows || earlier(),
                "shard {shard}: entry {} leaves a gap behind {last}, and only {released} is released",
                first.index
            );
        }
    }

    /// Makes sure that `length` bytes fit into the newest log file. If they do not, starts a new file.
    fn make_room(&mut self, length: u64) -> Result<(), Error> {
        if SEGMENT_HEADER as u64 + length > u64::from(u32::MAX) {
            return Err(Error::TooLarge { bytes: length });
        }
        let ActiveSegment { end, allocated, .. } = self.active;
        let used = end > SEGMENT_HEADER as u64;
        let fits = end + length <= self.config.segment_bytes.max(allocated);
        let better = allocated < self.config.segment_bytes && self.spares.ready() > 0;
        if (fits || !used) && !better && self.read().last_unusable() < self.active.sequence {
            return Ok(());
        }
        let (dir, next) = (&self.config.dir, self.active.sequence + 1);
        match create_segment(&*self.disk, dir, &self.spares, &self.log, next, self.next_batch) {
            Ok(active) => self.active = active,
            Err(CreateError { full: true, .. }) => return Err(self.full(length)),
            Err(failed) => {
                self.poisoned = true;
                return Err(failed.into_error());
            }
        }
        Ok(())
    }

    /// Writes the encoded batch to the end of the newest log file.
    fn write_buffer(&mut self) -> Result<(), Error> {
        let ActiveSegment { end, allocated, .. } = self.active;
        let length = self.buffer.len();
        let inside = length.min((allocated - end) as usize);

        // Write the part that needs new space first. If that is refused, nothing else was touched.
        self.write_part(inside..length)?;
        self.write_part(0..inside)?;
        self.active.allocated = allocated.max(end + length as u64);
        Ok(())
    }

    /// Writes a part of the encoded batch. If the disk is full, cuts the file off where that part begins.
    fn write_part(&mut self, part: Range<usize>) -> Result<(), Error> {
        if part.is_empty() {
            return Ok(());
        }
        let offset = self.active.end + part.start as u64;
        match self.active.file.write_all_at(&self.buffer[part], offset) {
            Err(error) if is_full(&error) => {}
            written => return self.or_poison("write", self.active_path(), written),
        }

        // Sync this, or a crash could bring back what we report as not written.
        let cut = self.active.file.set_len(offset).and_then(|()| self.active.file.sync_data());
        self.or_poison("cut", self.active_path(), cut)?;
        self.active.allocated = offset;
        self.write_log().segments.entry(self.active.sequence).and_modify(|segment| segment.bytes = offset);
        Err(self.full(self.buffer.len() as u64))
    }

    /// Adds the records that were just written to the index.
    fn add_record(&mut self) {
        let ActiveSegment { sequence, end, allocated, .. } = self.active;
        let mut log = self.log.write();
        let mut at = 0;
        while at < self.buffer.len() {
            let view =
                RecordView::parse(&self.buffer, at, sequence, false).expect("it was encoded a moment ago");
            log.add_record(&view, sequence, end + at as u64);
            at += view.length;
        }
        for (shard, released) in std::mem::take(&mut self.to_forget) {
            if released > Index(0) {
                log.shards.entry(shard).or_default().released = released;
            }
        }
        log.segments.get_mut(&sequence).expect("the newest segment is live").bytes = allocated;
    }

    /// Writes the mark, without the shards whose entries are all in the base.
    pub(crate) fn mark_released(&mut self) {
        let log = self.log.read();
        self.mark.keep(log.shards.iter().filter_map(|(shard, index)| index.unreleased().and(Some(*shard))));
        self.mark.write(self.mark_file.as_ref());
    }

    pub(crate) fn usable(&self) -> Result<(), Error> {
        if self.poisoned { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// Returns `result`. If it is an error, the log accepts no more writes from now on.
    pub(crate) fn or_poison<T>(
        &mut self,
        what: &'static str,
        file: PathBuf,
        result: io::Result<T>,
    ) -> Result<T, Error> {
        result.map_err(|source| {
            self.poisoned = true;
            Error::Io { what, file, source }
        })
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Log> {
        self.log.read()
    }

    pub(crate) fn write_log(&self) -> RwLockWriteGuard<'_, Log> {
        self.log.write()
    }

    fn active_path(&self) -> PathBuf {
        segment_path(&self.config.dir, self.active.sequence)
    }

    fn full(&self, needed: u64) -> Error {
        Error::Full { dir: self.config.dir.clone(), needed }
    }
}

/// Why a new log file could not be created.
struct CreateError {
    /// Whether the disk is full. If it is, the log has not changed and can still be used.
    full: bool,
    what: &'static str,
    file: PathBuf,
    source: io::Error,
}

impl CreateError {
    fn into_error(self) -> Error {
        if self.full {
            let dir = self.file.parent().unwrap_or(Path::new("")).to_owned();
            return Error::Full { dir, needed: SEGMENT_HEADER as u64 };
        }
        Error::Io { what: self.what, file: self.file, source: self.source }
    }
}

/// Creates log file number `sequence` from a spare file or a new one. The file gets its name only after its header
/// is durable.
fn create_segment(
    disk: &dyn Disk,
    dir: &Path,
    spares: &SpareSegments,
    log: &RwLock<Log>,
    sequence: u64,
    first_batch: u64,
) -> Result<ActiveSegment, CreateError> {
    // Spare files look like garbage to an operator who needs disk space.
    let spare =
        std::iter::from_fn(|| spares.take()).find(|name| disk.exists(&spares.path(*name)).unwrap_or(true));
    let from = spare.map_or_else(|| dir.join(format!("{sequence:016x}.wal.tmp")), |name| spares.path(name));
    let to = segment_path(dir, sequence);
    let give_back = |what, source: io::Error| {
        let full = is_full(&source);
        match spare {
            Some(name) => spares.put(name),
            None => drop(disk.remove(&from)),
        }
        CreateError { full, what, file: from.clone(), source }
    };
    let mode = if spare.is_some() { OpenMode::Write } else { OpenMode::CreateOrOpen };
    let file = disk.open(&from, mode).map_err(|e| give_back("open", e))?;
    let header = SegmentHeader { sequence, first_batch }.encode();
    file.write_all_at(&header, 0).map_err(|e| give_back("write", e))?;
    // A failed sync never counts as "disk full": whatever its reason, the header may or may not be on the disk.
    let fatal = |what, file: &Path| {
        let file = file.to_owned();
        move |source| CreateError { full: false, what, file, source }
    };
    file.sync_data().map_err(fatal("sync", &from))?;
    let allocated = file.len().map_err(fatal("measure", &from))?;
    disk.rename(&from, &to).map_err(|e| give_back("rename", e))?;
    disk.sync_dir(dir).map_err(fatal("sync", dir))?;
    let segment = Segment { file: file.clone(), bytes: allocated, end: 0 };
    log.write().segments.insert(sequence, segment);
    Ok(ActiveSegment { sequence, file, end: SEGMENT_HEADER as u64, allocated })
}
