//! The index of the log: where on disk each entry is. It is kept in memory and shared with readers.
//!
//! It takes 24 bytes per entry. Appending and recovery both fill it through [`Log::add_record`], so the running log
//! always agrees with what a restart would find.
//!
//! # Invariants
//! - Within a shard, a later entry is never in an older segment than an earlier one: entries are appended in order, and
//!   copying forward always takes all entries up to the end. So when a segment goes, a shard loses only its first
//!   entries.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use z4_env::File;
use z4_types::{HardState, Index, ShardId, Term};

use crate::body::ENTRY_HEADER;
use crate::format::{RecordKind, RecordView};

/// Where a log entry is stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: u64,
    pub(crate) term: Term,
    /// Where the log entry's header begins in its file, in bytes. 32 bits are enough, because the files are smaller
    /// than 4 GiB.
    pub(crate) offset: u32,
    /// Length of the log entry's data in bytes.
    pub(crate) length: u32,
}

impl Location {
    /// Returns the length of the entry in bytes, including its header.
    pub(crate) fn bytes(&self) -> usize {
        ENTRY_HEADER + self.length as usize
    }
}

/// Where the log entries of one shard are on disk.
#[derive(Debug, Default)]
pub(crate) struct ShardIndex {
    /// The index of the entry at `locations[0]`. Has no meaning if `locations` is empty.
    first: Index,
    locations: VecDeque<Location>,
    /// The newest hard state (term, vote and commit index) of the shard, and the number of the log file that
    /// contains it.
    pub(crate) hard_state: Option<(HardState, u64)>,
    /// Entries up to this index can be removed from the log, because their effects are durable in `z4-store`.
    /// Invariant: never decreases.
    pub(crate) released: Index,
    /// The last entry when the latest vacuum began.
    pub(crate) vacuum_through: Index,
}

impl ShardIndex {
    pub(crate) fn first(&self) -> Option<Index> {
        (!self.locations.is_empty()).then_some(self.first)
    }

    pub(crate) fn last(&self) -> Option<Index> {
        (!self.locations.is_empty()).then(|| Index(self.first.0 + self.locations.len() as u64 - 1))
    }

    pub(crate) fn get(&self, index: Index) -> Option<Location> {
        let at = index.0.checked_sub(self.first.0)?;
        self.locations.get(usize::try_from(at).ok()?).copied()
    }

    /// Returns the first entry that the log still has to keep, because its effects are not durable in `z4-store`
    /// yet.
    pub(crate) fn unreleased(&self) -> Option<Index> {
        let from = Index(self.first()?.0.max(self.released.0 + 1));
        (from <= self.last()?).then_some(from)
    }

    /// Removes all entries with the index `from` or a higher one.
    fn truncate(&mut self, from: Index) {
        let keep = from.0.saturating_sub(self.first.0);
        self.locations.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
    }

    /// Called before an entry is added at `index`. Removes the old entries from this index on. If there would be a
    /// gap before the new entry, removes all entries.
    fn start_at(&mut self, index: Index) {
        self.truncate(index);
        if self.last().is_none_or(|last| last.next() != index) {
            self.locations.clear();
            self.first = index;
        }
    }

    fn drop_through(&mut self, segment: u64) {
        while self.locations.front().is_some_and(|l| l.segment <= segment) {
            self.locations.pop_front();
            self.first = self.first.next();
        }
    }
}

/// A log file that is in use.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) file: Arc<dyn File>,
    /// The last known length of the file in bytes.
    pub(crate) bytes: u64,
    /// Where its last record ends, or 0.
    pub(crate) end: u64,
}

/// The index of the log in memory: where the log entries of each shard are on disk, and which log files are in use.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) segments: BTreeMap<u64, Segment>,
    pub(crate) shards: BTreeMap<ShardId, ShardIndex>,
    /// The newest segment in which the scrub has found damage, or 0.
    pub(crate) damaged: u64,
    /// The newest segment whose recycling has begun, or 0.
    pub(crate) recycling: u64,
    /// The newest segment that a vacuum has retired, or 0.
    pub(crate) retired: u64,
    /// Whether a vacuum has begun, and has not retired any segments yet.
    pub(crate) vacuum_awaits_release: bool,
}

impl Log {
    /// Returns the newest segment that must be neither written nor recycled, or 0. The same holds for older ones.
    pub(crate) fn last_unusable(&self) -> u64 {
        self.damaged.max(self.retired)
    }

    /// Adds a record that starts at `offset` of log file number `sequence`.
    pub(crate) fn add_record(&mut self, view: &RecordView<'_>, sequence: u64, offset: u64) {
        if let Some(segment) = self.segments.get_mut(&sequence) {
            segment.end = offset + view.length as u64;
        }
        match view.kind {
            RecordKind::Seal => return,
            RecordKind::Forget => {
                self.shards.remove(&view.shard);
                return;
            }
            RecordKind::Log => {}
        }
        let shard = self.shards.entry(view.shard).or_default();
        if let Some(hard_state) = view.hard_state {
            shard.hard_state = Some((hard_state, sequence));
        }
        if let Some(from) = view.truncate {
            shard.truncate(from);
        }
        let Some(entries) = view.entries else { return };
        let mut offset = u32::try_from(offset + view.entries_at as u64).expect("a segment stays below 4 GiB");
        let mut first = true;
        for entry in entries {
            if first {
                shard.start_at(entry.index);
                first = false;
            }
            let (term, length) = (entry.term, entry.data.len() as u32);
            shard.locations.push_back(Location { segment: sequence, term, offset, length });
            offset += entry.len() as u32;
        }
    }

    /// Removes the oldest log file from the index, with the entries in it.
    pub(crate) fn drop_segment(&mut self, sequence: u64) {
        self.segments.remove(&sequence);
        for shard in self.shards.values_mut() {
            shard.drop_through(sequence);
        }
    }
}

/// Returns the path of log file number `sequence`.
pub(crate) fn segment_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}.wal"))
}

/// Returns the number in a file name, which must have 16 hexadecimal digits and end in `.suffix`. [`segment_path`]
/// creates such names.
pub(crate) fn parse_name(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?.strip_suffix('.')?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (format!("{number:016x}") == digits).then_some(number)
}
