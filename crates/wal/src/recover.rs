//! Opens a log after a restart: reads all segments, drops a batch that a crash interrupted, and refuses a damaged log.
//!
//! The difficult part is the end of the log. Segments are read in order, batch by batch, until a record is invalid. In
//! an older segment this is always damage, since the next segment proves that all its batches were synced. In the
//! newest segment there are three possibilities: the log simply ends here, a crash interrupted the last write, or the
//! disk damaged data that we once acknowledged. We must drop an interrupted write, and must never drop acknowledged
//! data. What follows the invalid record tells them apart:
//!
//! ```text
//!   ... N-1 | N-1 | N | ?????? | N | zeros, old bytes           interrupted: N was never synced, so never acknowledged
//!   ... N-1 | N-1 | N | ?????? | N+1 | ...                      damage: N+1 is written only after N was synced
//! ```
//!
//! So we search the rest of the segment, at every position where a record could start, for a valid record with a higher
//! batch number. If there is none, we drop the incomplete batch and erase what is left of it, because the next batch
//! will have the same number. If there is one, we change nothing and report the position of the damage.
//!
//! The last batch that we accept may be only in the page cache: perhaps the process died between writing and syncing
//! it. So we write it again and sync it before anybody relies on it.
//!
//! # Invariants
//! - The recovered entries of a shard are consecutive and start right after its floor, the index up to which the base
//!   has them. Otherwise the log is damaged.
//! # Caveats
//! - After a power failure, damage to the very last batch can look like an interrupted write. See the crate's essay.
//! - A segment is read as a whole, so recovery needs that much memory, besides the entries above the floor.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use z4_env::{Disk, File, OpenMode};
use z4_types::{HardState, Index, LogEntry, PlantedBug, ShardId};

use crate::error::Error;
use crate::format::{RECORD_HEADER, RecordKind, RecordView, SEGMENT_HEADER, SegmentHeader, VERSION, search};
use crate::index::{Log, Segment, parse_name, segment_path};
use crate::wal::{ActiveSegment, Config};

/// What the log contains for one shard after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardLog {
    /// The newest hard state (term, vote and commit index), or the default if none was written.
    pub hard_state: HardState,
    /// The entries whose effects are not durable in `z4-store` yet, in order and without gaps.
    pub entries: Vec<LogEntry>,
}

/// What the log contained when it was opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// What was found for each shard that has a record in the log. For shards that are missing here, the log has
    /// neither a hard state nor entries.
    pub shards: BTreeMap<ShardId, ShardLog>,
}

/// What was found in the log's directory while opening a log.
pub(crate) struct OpenedLog {
    pub(crate) log: Log,
    pub(crate) recovered: RecoveredLog,
    pub(crate) spares: Vec<u64>,
    /// The newest file of the log; `None` if there is no log yet.
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) next_batch: u64,
    pub(crate) sealed: bool,
}

/// A log file whose header was read.
struct OpenSegment {
    path: PathBuf,
    file: Arc<dyn File>,
    header: SegmentHeader,
}

pub(crate) fn recover(
    disk: &dyn Disk,
    config: &Config,
    floor: &BTreeMap<ShardId, Index>,
    synced: u64,
) -> Result<OpenedLog, Error> {
    let dir = &config.dir;
    disk.create_dir_all(dir).map_err(io_error("create", dir))?;
    let (sequences, spares) = sort_names(disk, config)?;
    let segments = read_headers(disk, dir, &sequences)?;
    // After a crash, changes to the directory may exist only in memory.
    disk.sync_dir(dir).map_err(io_error("sync", dir))?;

    let mut replay = Replay { log: Log::default(), tails: BTreeMap::new(), floor, batch: 1, sealed: false };
    if let Some(oldest) = segments.first() {
        replay.batch = oldest.header.first_batch;
    }
    if segments.is_empty() && synced > 0 {
        return Err(Error::Corrupt { file: dir.clone(), offset: 0, why: "its files are missing".into() });
    }
    let mut active = None;
    let mut bytes = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        let OpenSegment { path, file, header } = segment;
        let length = file.len().map_err(io_error("measure", path))?;
        bytes.resize(usize::try_from(length).expect("a segment stays below 4 GiB"), 0);
        let unreadable = read_pages(&**file, &mut bytes);
        replay.log.segments.insert(header.sequence, Segment { file: file.clone(), bytes: length, end: 0 });
        let replayed = match segments.get(at + 1) {
            Some(next) => replay.replay_older(&bytes, segment, next.header.first_batch),
            None => replay
                .replay_newest(config, &mut bytes, segment, synced, unreadable.as_ref())
                .map(|found| active = Some(found)),
        };

        // The operator should learn that it is the disk.
        match (replayed, unreadable) {
            (Err(Error::Corrupt { .. }), Some(unreadable)) => return Err(unreadable.damage(path)),
            (replayed, _) => replayed?,
        }
    }
    let (next_batch, sealed) = (replay.batch, replay.sealed);
    let (log, recovered) = replay.finish(dir)?;
    Ok(OpenedLog { log, recovered, spares, active, next_batch, sealed })
}

/// Lists the numbers of the log files and of the spare files in the directory. Removes unfinished files.
fn sort_names(disk: &dyn Disk, config: &Config) -> Result<(Vec<u64>, Vec<u64>), Error> {
    let dir = &config.dir;
    let (mut sequences, mut spares) = (Vec::new(), Vec::new());
    for name in disk.list(dir).map_err(io_error("list", dir))? {
        let path = dir.join(&name);
        if name.ends_with(".tmp") {
            disk.remove(&path).map_err(io_error("remove", &path))?;
        } else if let Some(sequence) = parse_name(&name, "wal") {
            sequences.push(sequence);
        } else if let Some(spare) = parse_name(&name, "spare") {
            let file = disk.open(&path, OpenMode::Write).map_err(io_error("open", &path))?;
            let length = file.len().map_err(io_error("measure", &path))?;
            if length < config.segment_bytes {
                disk.remove(&path).map_err(io_error("remove", &path))?;
                continue;
            }
            if length > config.segment_bytes {
                file.set_len(config.segment_bytes).map_err(io_error("cut", &path))?;
            }
            spares.push(spare);
        }
    }
    sequences.sort_unstable();
    Ok((sequences, spares))
}

fn read_headers(disk: &dyn Disk, dir: &Path, sequences: &[u64]) -> Result<Vec<OpenSegment>, Error> {
    let mut segments = Vec::new();
    for (at, &sequence) in sequences.iter().enumerate() {
        if at > 0 && sequences[at - 1] + 1 != sequence {
            let why = format!("this segment is missing, although {sequence:016x}.wal exists");
            return Err(Error::Corrupt { file: segment_path(dir, sequences[at - 1] + 1), offset: 0, why });
        }
        let path = segment_path(dir, sequence);
        let file = disk.open(&path, OpenMode::Write).map_err(io_error("open", &path))?;
        let length = file.len().map_err(io_error("measure", &path))?;
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(SEGMENT_HEADER)];
        // An unreadable header is left as zeros, which are no valid one.
        read_pages(&*file, &mut bytes);
        match SegmentHeader::parse(&bytes, sequence) {
            Ok(Ok(header)) => segments.push(OpenSegment { path, file, header }),
            Ok(Err(found)) => return Err(Error::Version { file: path, found, supported: VERSION }),
            // A crash may leave the newest segment with a bad header before its first use: then it is empty and can go.
            // The only segment must have a good header, unless it is number 1: otherwise others were recycled before
            // it, so it was in use.
            Err(why) => {
                let newest = at + 1 == sequences.len() && (at > 0 || sequence == 1);
                if !newest || was_used(&*file, &path, length, sequence)? {
                    return Err(Error::Corrupt { file: path, offset: 0, why: why.to_owned() });
                }
                disk.remove(&path).map_err(io_error("remove", &path))?;
            }
        }
    }
    Ok(segments)
}

/// Returns whether a log file contains any valid record.
fn was_used(file: &dyn File, path: &Path, length: u64, sequence: u64) -> Result<bool, Error> {
    let mut bytes = vec![0; usize::try_from(length).expect("a segment stays below 4 GiB")];
    if let Some(unreadable) = read_pages(file, &mut bytes) {
        return Err(unreadable.damage(path));
    }
    let starts = (SEGMENT_HEADER..bytes.len().saturating_sub(RECORD_HEADER - 1)).step_by(8);
    Ok(starts.into_iter().any(|at| RecordView::parse(&bytes, at, sequence, true).is_ok()))
}

/// What is known so far while the log is read after a restart.
struct Replay<'a> {
    log: Log,
    /// The entries that were found for each shard and whose effects are not durable in `z4-store` yet.
    tails: BTreeMap<ShardId, Vec<LogEntry>>,
    floor: &'a BTreeMap<ShardId, Index>,
    /// The number that the next batch in the log must have.
    batch: u64,
    /// Whether the last batch was followed by a record that proves that it was synced. See
    /// [`Wal::seal`](crate::Wal::seal).
    sealed: bool,
}

/// Where reading a log file stopped before its end, and why.
struct Stop {
    /// Where the first incomplete batch starts, in bytes from the start of the file.
    batch_at: usize,
    /// Where the last complete batch starts, in bytes from the start of the file. If the file has no complete
    /// batch, this is equal to `batch_at`.
    last_batch_at: usize,
    /// Where the first invalid record starts, in bytes from the start of the file.
    at: usize,
    why: &'static str,
}

/// The first page of a file that the disk cannot read.
pub(crate) struct UnreadablePage {
    offset: usize,
    error: io::Error,
}

impl UnreadablePage {
    fn damage(&self, file: &Path) -> Error {
        let why = format!("the disk cannot read it: {}", self.error);
        Error::Corrupt { file: file.to_owned(), offset: self.offset as u64, why }
    }

    /// Returns whether the invalid record at `stop` could be a part of `batch` if this page were readable.
    fn may_hide(&self, bytes: &[u8], stop: &Stop, batch: u64) -> bool {
        // The number of the batch follows the length and the checksum.
        let names_batch = bytes.get(stop.at + 8..stop.at + 16) == Some(&batch.to_le_bytes()[..]);
        self.offset < stop.at + RECORD_HEADER || names_batch
    }
}

/// Fills `bytes` from the start of a file. Pages that the disk cannot read become zeros.
pub(crate) fn read_pages(file: &dyn File, bytes: &mut [u8]) -> Option<UnreadablePage> {
    file.read_exact_at(bytes, 0).err()?;

    let mut first = None;
    for (page, offset) in bytes.chunks_mut(SEGMENT_HEADER).zip((0..).step_by(SEGMENT_HEADER)) {
        if let Err(error) = file.read_exact_at(page, offset as u64) {
            page.fill(0);
            first = first.or(Some(UnreadablePage { offset, error }));
        }
    }
    first
}

impl Replay<'_> {
    /// Reads a log file that is not the newest one. The next file begins with batch number `until`, so this file
    /// must contain all batches before that.
    fn replay_older(&mut self, bytes: &[u8], segment: &OpenSegment, until: u64) -> Result<(), Error> {
        match self.batches(bytes, segment.header.sequence, true, Some(until)) {
            None => Ok(()),
            Some(stop) => {
                let why = format!("{}, yet batches up to {} were synced", stop.why, until - 1);
                Err(Error::Corrupt { file: segment.path.clone(), offset: stop.at as u64, why })
            }
        }
    }

    /// Reads the newest log file, erases an interrupted batch at its end, and syncs the rest.
    fn replay_newest(
        &mut self,
        config: &Config,
        bytes: &mut [u8],
        segment: &OpenSegment,
        synced: u64,
        unreadable: Option<&UnreadablePage>,
    ) -> Result<ActiveSegment, Error> {
        let sequence = segment.header.sequence;
        // Planted bug: records at the end are accepted without a valid checksum.
        let verify = !PlantedBug::TornTailAccepted.is_on();
        let stop = self
            .batches(bytes, sequence, verify, None)
            .expect("without `until`, reading ends at an invalid record");

        // Valid records behind the stop tell a torn write from damage (see the module's essay).
        let mut damage = None;
        let mut leftover = stop.at;
        search(bytes, stop.batch_at, sequence, self.batch, |at, view| {
            if view.batch > self.batch {
                damage = Some(view.batch);
                return ControlFlow::Break(());
            }
            leftover = leftover.max(at + view.length);
            ControlFlow::Continue(())
        });

        // A later batch or the mark proves that this batch was synced. It may be acknowledged, so we must not drop it.
        let OpenSegment { path, file, .. } = segment;
        if let Some(later) = damage {
            let why = format!("{} in batch {}, yet batch {later} follows it", stop.why, self.batch);
            return Err(Error::Corrupt { file: path.clone(), offset: stop.at as u64, why });
        }
        if self.batch <= synced {
            let why = format!("{} in batch {}, yet batch {synced} was synced", stop.why, self.batch);
            return Err(Error::Corrupt { file: path.clone(), offset: stop.at as u64, why });
        }

        // A bad sector does no harm if it is behind the end of the log. But it may also be why the log seems to end.
        if let Some(unreadable) =
            unreadable.filter(|unreadable| unreadable.may_hide(bytes, &stop, self.batch))
        {
            return Err(unreadable.damage(path));
        }

        // The next batch gets the number of the torn one, whose leftovers could then pass for a part of it. A bad
        // sector is cut off, so that no batch is written there.
        let end = stop.batch_at;
        let grows = (bytes.len() as u64) < config.segment_bytes || unreadable.is_some();
        if grows {
            file.set_len(end as u64).map_err(io_error("cut", path))?;
        } else {
            bytes[end..leftover].fill(0);
        }

        // The last complete batch may be only in the page cache, so it is written again too.
        let dirty = stop.last_batch_at..if grows { end } else { leftover };
        if !dirty.is_empty() {
            file.write_all_at(&bytes[dirty.clone()], dirty.start as u64).map_err(io_error("write", path))?;
        }
        file.sync_data().map_err(io_error("sync", path))?;

        let allocated = if grows { end } else { bytes.len() } as u64;
        self.log.segments.get_mut(&sequence).expect("inserted before").bytes = allocated;
        Ok(ActiveSegment { sequence, file: file.clone(), end: end as u64, allocated })
    }

    /// Reads complete batches up to number `until`, or up to the first invalid record.
    fn batches(&mut self, bytes: &[u8], sequence: u64, verify: bool, until: Option<u64>) -> Option<Stop> {
        let mut records = Vec::new();
        let mut batch_at = SEGMENT_HEADER;
        let mut last_batch_at = batch_at;
        while until != Some(self.batch) {
            records.clear();
            let mut at = batch_at;
            loop {
                let stop = |why| Some(Stop { batch_at, last_batch_at, at, why });
                let view = match RecordView::parse(bytes, at, sequence, verify) {
                    Err(why) => return stop(why),
                    Ok(view) if view.batch != self.batch => return stop("a record belongs to another batch"),
                    Ok(view) => view,
                };
                records.push((at, view));
                at += view.length;
                if view.last {
                    break;
                }
            }
            for (at, view) in &records {
                self.add_record(view, sequence, *at as u64);
                self.sealed = view.kind == RecordKind::Seal;
            }
            (last_batch_at, batch_at) = (batch_at, at);
            self.batch += 1;
        }
        None
    }

    fn add_record(&mut self, view: &RecordView<'_>, sequence: u64, offset: u64) {
        self.log.add_record(view, sequence, offset);
        if view.kind == RecordKind::Forget {
            self.tails.remove(&view.shard);
        }
        if view.kind != RecordKind::Log {
            return;
        }
        let floor = self.floor.get(&view.shard).copied().unwrap_or_default();
        let tail = self.tails.entry(view.shard).or_default();
        if let Some(from) = view.truncate {
            tail.truncate(tail.partition_point(|e| e.index < from));
        }
        let Some(mut entries) = view.entries else { return };
        if let Some(first) = entries.clone().next() {
            tail.truncate(tail.partition_point(|e| e.index < first.index));
            if tail.last().is_some_and(|last| last.index.next() != first.index) {
                tail.clear();
            }
        }
        tail.extend(entries.by_ref().filter(|e| e.index > floor).map(|e| e.to_entry()));
    }

    /// Returns what was found in the log. Before that, checks that the entries of each shard begin right after
    /// those whose effects are durable in `z4-store`.
    fn finish(self, dir: &Path) -> Result<(Log, RecoveredLog), Error> {
        let Self { mut log, mut tails, floor, .. } = self;
        let mut recovered = RecoveredLog::default();
        for (shard, index) in &log.shards {
            let entries = tails.remove(shard).unwrap_or_default();
            let floor = floor.get(shard).copied().unwrap_or_default();
            if let Some(first) = entries.first().map(|e| e.index)
                && first > floor.next()
            {
                let at = index.get(first).expect("the index has every recovered entry");
                let why = format!(
                    "the log of shard {shard} starts with entry {first}, but the base has only the entries up to {floor}: \
                     those in between are missing"
                );
                return Err(Error::Corrupt {
                    file: segment_path(dir, at.segment),
                    offset: at.offset.into(),
                    why,
                });
            }
            let hard_state = index.hard_state.map(|(state, _)| state).unwrap_or_default();
            recovered.shards.insert(*shard, ShardLog { hard_state, entries });
        }
        for (shard, floor) in floor {
            log.shards.entry(*shard).or_default().released = *floor;
        }
        Ok((log, recovered))
    }
}

pub(crate) fn io_error(what: &'static str, file: &Path) -> impl FnOnce(io::Error) -> Error {
    let file = file.to_owned();
    move |source| Error::Io { what, file, source }
}
