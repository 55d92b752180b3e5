//! What becomes of a damaged log.
//!
//! While the host runs, everything that matters is also in memory. So the scrub only has to make the log leave the
//! damaged segment, which goes after the next checkpoint.
//!
//! At a start, the segments are *set aside*, and a new log begins. Their valid records become *fragments*, from which
//! the replicas rebuild their logs. They may be the last copies of some entries, so they stay until every replica has
//! done that.
//!
//! # Invariants
//! - While the file `DAMAGED` exists, every start sets the log aside again. So a crash cannot end a replica's doubt.
//! - That file says which shards may have lost their last entries. So a restart does not put other shards in doubt.
//! - The file `COPIED` beside it says that the log was a copy. It lasts as long as the segments that were set aside.
//!
//! Sources: ADR-0037.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use z4_env::{Disk, OpenMode};
use z4_types::{HardState, Index, LogEntry, ShardId, Term};

use crate::format::{ALIGN, RECORD_HEADER, RecordView, SEGMENT_HEADER, SegmentHeader};
use crate::high_water::HighWaterMark;
use crate::index::{parse_name, segment_path};
use crate::recover::{io_error, read_pages};
use crate::sync_mark::{self, SyncMark, read_words, write_words};
use crate::{Config, Error, Reader, Wal};

const MARKER: &str = "DAMAGED";
const COPY_MARKER: &str = "COPIED";
const ASIDE: &str = "damaged";
/// How many bytes the scrub reads between two pauses.
const SCRUB_BYTES: usize = 256 << 10;

/// Consecutive entries that were once in a leader's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFragment {
    /// The term of the entry before them in that log.
    pub term_before: Term,
    /// At least one.
    pub entries: Vec<LogEntry>,
}

/// What is left of one shard in a damaged log.
#[derive(Debug, Clone, Default)]
pub struct SalvagedShardLog {
    /// The newest hard state that can be read. There may have been newer ones.
    pub hard_state: HardState,
    /// The highest commit index that was recorded in each term.
    pub commits: BTreeMap<Term, Index>,
    /// The entries that the base does not have, in the order in which they were written.
    pub fragments: Vec<LogFragment>,
    /// Whether the log certainly had no later entries.
    pub has_end: bool,
}

/// What is left of each shard.
pub type SalvagedLog = BTreeMap<ShardId, SalvagedShardLog>;

impl SalvagedShardLog {
    /// Returns the index up to which a log is certainly committed, if it has no holes and ends in `last_term`.
    ///
    /// Such a log is the beginning of that term's leader's log, which has all that was committed until then. The commit
    /// index of a later term proves nothing: it may refer to entries that replaced these, and were lost.
    #[must_use]
    pub fn certain_commit(&self, last_term: Term) -> Index {
        self.commits.range(..=last_term).map(|(_, commit)| *commit).max().unwrap_or_default()
    }

    fn add(&mut self, view: &RecordView<'_>, (floor, floor_term): (Index, Term)) {
        if let Some(found) = view.hard_state {
            let newest = if found.term >= self.hard_state.term { found } else { self.hard_state };
            self.hard_state = HardState { commit: found.commit.max(self.hard_state.commit), ..newest };
            let commit = self.commits.entry(found.term).or_default();
            *commit = found.commit.max(*commit);
        }

        let mut before = view.term_before;
        for entry in view.entries.into_iter().flatten() {
            // A record names the term before its entries only if that differs, and if the log still had that entry.
            let implied = if entry.index == floor.next() { floor_term } else { entry.term };
            let term_before = before.replace(entry.term).unwrap_or(implied);

            // After a hole, or where a new leader has overwritten entries, another fragment begins.
            let precedes = |last: &LogEntry| (last.index.next(), last.term) == (entry.index, term_before);
            match self.fragments.last_mut() {
                _ if entry.index <= floor => {}
                Some(last) if last.entries.last().is_some_and(precedes) => {
                    last.entries.push(entry.to_entry())
                }
                _ => self.fragments.push(LogFragment { term_before, entries: vec![entry.to_entry()] }),
            }
        }
    }
}

/// Which batches of a damaged log could be read.
struct Coverage {
    /// The last batch in which entries of each shard were found.
    last_entries: BTreeMap<ShardId, u64>,
    /// The batch that the next record belongs to, if none is missing.
    next_batch: u64,
    /// The batch of the first record behind the last hole, or 0.
    last_hole: u64,
}

impl Coverage {
    fn add(&mut self, view: &RecordView<'_>, has_skipped_bytes: bool) {
        // If the end of a segment or a whole one is missing, only the numbers show it.
        if has_skipped_bytes || view.batch != self.next_batch {
            self.last_hole = view.batch;
        }
        if view.entries.is_some() {
            self.last_entries.insert(view.shard, view.batch);
        }
        self.next_batch = view.batch + u64::from(view.last);
    }

    /// Returns whether the last entries of `shard` are among those that were read.
    fn has_end(&self, shard: ShardId, mark: &SyncMark) -> bool {
        // Without the mark, a log that was cut off looks complete.
        if mark.batch == 0 {
            return false;
        }

        // Either nothing is missing after the shard's last entries, or the mark knows that the holes had no later ones.
        let last = self.last_entries.get(&shard).copied().unwrap_or(0);
        let is_rest_intact = last >= self.last_hole && self.next_batch > mark.batch;
        let mark_knows_no_more = mark.batch >= self.last_hole && last >= mark.of(shard);
        is_rest_intact || mark_knows_no_more
    }
}

/// The content of the file `DAMAGED`: what the logs that were set aside have lost.
#[derive(Default)]
struct DamageRecord {
    /// The last of their segments.
    through: u64,
    /// The shards whose last entries may be missing.
    without_end: BTreeSet<ShardId>,
}

impl DamageRecord {
    fn read(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        let words = read_words(disk, &dir.join(MARKER))?;
        let (&through, shards) = words.split_first()?;
        Some(Self { through, without_end: shards.iter().map(|shard| ShardId(*shard as u32)).collect() })
    }

    /// Creates the file durably. Its content may fail to be written, which only puts more shards in doubt later.
    fn write(&self, disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
        let shards = self.without_end.iter().map(|shard| u64::from(shard.0));
        let mut words = Vec::from_iter([0, self.through].into_iter().chain(shards).map(u64::to_le_bytes));
        let file = disk.open(&dir.join(MARKER), OpenMode::CreateOrOpen)?;
        drop(file.set_len(0).and_then(|()| write_words(&*file, &mut words)).and_then(|()| file.sync_data()));
        disk.sync_dir(dir)
    }
}

impl Wal {
    /// Returns whether a log in `dir` was set aside, and not all replicas have recovered since.
    ///
    /// # Errors
    /// `Internal` for any error of the system.
    pub fn is_set_aside(disk: &dyn Disk, dir: &Path) -> Result<bool, Error> {
        disk.exists(&dir.join(MARKER)).map_err(io_error("list", dir))
    }

    /// Records that the log in `dir`, which has just been set aside, was a copy.
    ///
    /// # Errors
    /// `Internal` for any error of the system.
    pub fn mark_as_copy(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
        let created = disk.open(&dir.join(COPY_MARKER), OpenMode::CreateOrOpen);
        created.and_then(|_| disk.sync_dir(dir)).map_err(io_error("mark", dir))
    }

    /// Returns whether a copied log in `dir` is still set aside.
    ///
    /// # Errors
    /// `Internal` for any error of the system.
    pub fn is_marked_as_copy(disk: &dyn Disk, dir: &Path) -> Result<bool, Error> {
        Ok(Self::is_set_aside(disk, dir)?
            && disk.exists(&dir.join(COPY_MARKER)).map_err(io_error("list", dir))?)
    }

    /// Returns the [birth stamp](z4_env::FileOrigin::birth_stamp) of the log in `dir`. It changes when the log is
    /// copied or set aside. It belongs to a file that every sync changes, so even a tool that skips unchanged files
    /// replaces it when it restores an older log.
    #[must_use]
    pub fn birth_stamp(disk: &dyn Disk, dir: &Path) -> Option<u64> {
        disk.origin(&dir.join(sync_mark::NAME)).birth_stamp
    }

    /// Renames the segments, so that [`Wal::open`] starts a new log, and returns what can still be read from
    /// them. `floor` gives the last entry that each shard has in the base. Only later entries are returned.
    ///
    /// # Errors
    /// `Internal` for any error of the system.
    pub fn set_aside(
        disk: &dyn Disk,
        config: &Config,
        floor: &BTreeMap<ShardId, (Index, Term)>,
    ) -> Result<SalvagedLog, Error> {
        // Without the marker, such files are left over from a recovery that has ended.
        let dir = &config.dir;
        let is_again = Self::is_set_aside(disk, dir)?;
        if !is_again {
            remove_aside(disk, dir).map_err(io_error("tidy", dir))?;
        }

        // The batches of two logs cannot be compared, so the record must cover all logs but the newest.
        let old = sequences(disk, dir, ASIDE)?;
        let earlier = if is_again { DamageRecord::read(disk, dir) } else { Some(DamageRecord::default()) };
        let earlier = earlier.filter(|record| old.last().is_none_or(|last| *last <= record.through));
        let judged_through = earlier.as_ref().map_or(0, |record| record.through);

        let mut segments = Vec::from_iter(old.into_iter().map(|sequence| (sequence, ASIDE)));
        segments.extend(sequences(disk, dir, "wal")?.into_iter().map(|sequence| (sequence, "wal")));
        segments.sort_unstable();

        let mut salvaged: SalvagedLog =
            floor.keys().map(|shard| (*shard, SalvagedShardLog::default())).collect();
        let mut coverage = Coverage { last_entries: BTreeMap::new(), next_batch: 1, last_hole: 0 };
        for &(sequence, extension) in &segments {
            let bytes = readable(disk, &segment_path(dir, sequence).with_extension(extension))?;
            let mut end = SEGMENT_HEADER;
            while let Some((at, view)) = next_record(&bytes, end, sequence) {
                if sequence > judged_through {
                    coverage.add(&view, at != end);
                }
                if let Some(remains) = salvaged.get_mut(&view.shard) {
                    remains.add(&view, floor[&view.shard]);
                }
                end = at + view.length;
            }
        }

        // An older copy of the log has an older mark too, and would look complete.
        let mark = SyncMark::read(disk, dir);
        let through = segments.last().map_or(0, |(sequence, _)| *sequence);
        let end = HighWaterMark { sequence: through, batch: mark.batch.max(coverage.next_batch - 1) };
        let is_older_copy = end.is_outdated(disk, config);
        let is_new_log_unused = is_again && end.batch == 0;
        let mut record = DamageRecord { through, without_end: BTreeSet::new() };
        for (shard, remains) in &mut salvaged {
            let had_end = earlier.as_ref().is_some_and(|record| !record.without_end.contains(shard));
            remains.has_end =
                had_end && !is_older_copy && (is_new_log_unused || coverage.has_end(*shard, &mark));
            if !remains.has_end {
                record.without_end.insert(*shard);
            }
        }

        // The marker is durable first. Otherwise a crash could leave a part of the log that passes for the whole.
        record
            .write(disk, dir)
            .and_then(|()| rename_segments(disk, dir))
            .map_err(io_error("set aside", dir))?;
        Ok(salvaged)
    }

    /// Removes the segments that were set aside. Call this when no replica is in doubt any more, and their logs are
    /// durable.
    ///
    /// # Errors
    /// `Internal` for any error of the system. The log can still be used.
    pub fn drop_aside(&self) -> Result<(), Error> {
        let (disk, dir) = (&*self.disk, &self.config.dir);
        let removed = disk.remove(&dir.join(MARKER)).and_then(|()| disk.sync_dir(dir));
        removed.and_then(|()| remove_aside(disk, dir)).map_err(io_error("tidy", dir))
    }
}

impl Reader {
    /// Reads the log from the disk, and returns new damage. The log then leaves that segment, and frees it after a
    /// checkpoint. Now and then this calls `goes_on` with the bytes that it has read, and ends if that returns false.
    pub fn scrub(&self, goes_on: &mut dyn FnMut(u64) -> bool) -> Option<Error> {
        let sequences: Vec<u64> = self.lock().segments.keys().rev().copied().collect();
        for sequence in sequences {
            let segment = self.lock().segments.get(&sequence)?.clone();
            let file = segment_path(&self.dir, sequence);
            let mut bytes = vec![0; SEGMENT_HEADER.max(segment.end as usize)];

            // We want to see the disk, not the page cache. But the end stays cached.
            // The next write would have to read the last page again.
            segment.file.uncache(0, (segment.end / SCRUB_BYTES as u64 * SCRUB_BYTES as u64).max(1));
            for (piece, at) in bytes.chunks_mut(SCRUB_BYTES).zip((0..).step_by(SCRUB_BYTES)) {
                // What cannot be read stays zero, which is no valid record.
                drop(segment.file.read_exact_at(piece, at));
                goes_on(piece.len() as u64).then_some(())?;
            }

            // An open file can still be read after somebody has removed it, but the next start would miss it.
            let missing = matches!(self.disk.exists(&file), Ok(false)).then_some((0, "the file is missing"));
            let Some((offset, why)) = missing.or_else(|| first_damage(&bytes, sequence)) else { continue };

            // A segment that is being recycled has lost its name, but is still listed.
            let mut log = self.log.write();
            if log.recycling < sequence && log.damaged < sequence {
                log.damaged = sequence;
                return Some(Error::Corrupt { file, offset: offset as u64, why: why.into() });
            }
        }
        None
    }

    /// Returns whether the log still has a segment in which the scrub has found damage.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let log = self.lock();
        log.segments.contains_key(&log.damaged)
    }
}

/// Gives all segments the extension [`ASIDE`].
fn rename_segments(disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
    for name in disk.list(dir)? {
        let path = dir.join(&name);
        if parse_name(&name, "wal").is_some() {
            disk.rename(&path, &path.with_extension(ASIDE))?;
        } else if parse_name(&name, "spare").is_some() || name == sync_mark::NAME {
            // The new log may get a number that the old records in a spare were written for.
            disk.remove(&path)?;
        }
    }
    disk.sync_dir(dir)
}

/// Returns the first valid record at or after the offset `from`, and where it is.
fn next_record(bytes: &[u8], from: usize, sequence: u64) -> Option<(usize, RecordView<'_>)> {
    // The length of a damaged record cannot be trusted, so we try every place at which one can begin.
    (from..=bytes.len().checked_sub(RECORD_HEADER)?).step_by(ALIGN).find_map(|at| {
        // The checksum is the expensive part, so it comes last.
        RecordView::parse(bytes, at, sequence, false).ok()?;
        Some((at, RecordView::parse(bytes, at, sequence, true).ok()?))
    })
}

fn first_damage(bytes: &[u8], sequence: u64) -> Option<(usize, &'static str)> {
    let mut at = SEGMENT_HEADER;
    while at < bytes.len() {
        z4_env::share_cpu();
        match RecordView::parse(bytes, at, sequence, true) {
            Ok(view) => at += view.length,
            Err(why) => return Some((at, why)),
        }
    }
    SegmentHeader::parse(bytes, sequence).err().map(|why| (0, why))
}

/// Reads a file. Pages that the disk cannot read are zeros.
fn readable(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, Error> {
    let file = disk.open(path, OpenMode::Read).map_err(io_error("open", path))?;
    let mut bytes = vec![0; file.len().map_err(io_error("measure", path))? as usize];
    read_pages(&*file, &mut bytes);
    Ok(bytes)
}

/// Returns the numbers of the segments with this extension, in order.
fn sequences(disk: &dyn Disk, dir: &Path, extension: &str) -> Result<Vec<u64>, Error> {
    let names = disk.list(dir).map_err(io_error("list", dir))?;
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| parse_name(name, extension)).collect();
    sequences.sort_unstable();
    Ok(sequences)
}

pub(crate) fn remove_aside(disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
    disk.list(dir)?
        .iter()
        .filter(|name| *name == COPY_MARKER || parse_name(name, ASIDE).is_some())
        .try_for_each(|name| disk.remove(&dir.join(name)))
}

/// Returns the number of the first segment of a new log.
pub(crate) fn next_sequence(disk: &dyn Disk, dir: &Path) -> Result<u64, Error> {
    Ok(sequences(disk, dir, ASIDE)?.last().map_or(1, |last| last + 1))
}
