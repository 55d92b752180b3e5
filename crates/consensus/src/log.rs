//! The log as the engine sees it: the newest entries in memory, older ones read back from the host's log on disk.
//!
//! ```text
//! compacted | on disk only            | cached in memory          | next
//!           ^ first                   ^ cache_start               ^ last + 1
//! ```
//!
//! A snapshot that arrives replaces all of this: the log then starts right after the snapshot.
//!
//! # Invariants
//! - `first <= cache_start <= last + 1`, and cached entries have no gaps.
//! - An entry that raft-rs was told is stable is either in the cache or readable through [`LogReader`]. When it can no
//!   longer be read, the engine is told that it was *compacted*. It then sends a snapshot instead of panicking.
//! - `before_first <= mark`. The mark is what a snapshot taken now would have.

use std::collections::VecDeque;

use raft::eraftpb::{Entry as RaftEntry, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use z4_types::{EntryKind, Index, LogEntry, ShardId, Term};

use crate::membership::Membership;
use crate::message::SnapshotMeta;

/// Memory of a cached entry besides its data, bytes. Counting it limits the number of empty entries.
const ENTRY_OVERHEAD_BYTES: usize = 96;

/// Reads entries that are no longer cached, for followers that are behind.
pub trait LogReader: Send {
    /// Returns entries of `shard` from `from` up to but not including `to`. Stops after `bytes_max`, but returns at
    /// least one. Returns `None` if they are no longer on disk.
    fn entries(&self, shard: ShardId, from: Index, to: Index, bytes_max: usize) -> Option<Vec<LogEntry>>;
    /// Returns the term of one log entry, or `None` if it is no longer on disk.
    fn term(&self, shard: ShardId, index: Index) -> Option<Term>;
}

pub(crate) struct LogTail {
    shard: ShardId,
    hard_state: raft::prelude::HardState,
    /// The applied index, with its term and the membership at that point.
    mark: SnapshotMeta,
    /// Index and term of the entry before the first one in the log.
    before_first: (u64, u64),
    cache_start: u64,
    /// Index and term of the last entry that was evicted from the cache. Kept because raft-rs asks for it at every
    /// read and election.
    last_evicted: (u64, u64),
    cache: VecDeque<RaftEntry>,
    cached_bytes: usize,
    read_back: Box<dyn LogReader>,
}

impl LogTail {
    pub(crate) fn new(
        shard: ShardId,
        hard_state: raft::prelude::HardState,
        membership: Membership,
        before_first: (Index, Term),
        entries: Vec<LogEntry>,
        read_back: Box<dyn LogReader>,
    ) -> Self {
        let mut tail = Self {
            shard,
            hard_state,
            mark: SnapshotMeta { index: before_first.0, term: before_first.1, membership },
            before_first: (before_first.0.0, before_first.1.0),
            cache_start: before_first.0.0 + 1,
            last_evicted: (0, 0),
            cache: VecDeque::new(),
            cached_bytes: 0,
            read_back,
        };
        let entries: Vec<RaftEntry> = entries.into_iter().map(to_raft).collect();
        tail.append(&entries);
        tail
    }

    /// Adds entries. From now on, raft-rs treats them as stored. They replace existing ones with the same or a
    /// higher index.
    pub(crate) fn append(&mut self, entries: &[RaftEntry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.before_first.0, "the compacted log never changes");
        assert!(first.index <= self.last() + 1, "the log has no holes");
        if first.index < self.cache_start {
            self.cache.clear();
            self.cached_bytes = 0;
            self.cache_start = first.index;
        }
        while self.last_cached() >= first.index {
            let dropped = self.cache.pop_back().expect("the cache holds its last index");
            self.cached_bytes -= cost(&dropped);
        }
        for entry in entries {
            self.cached_bytes += cost(entry);
            self.cache.push_back(entry.clone());
        }
    }

    /// Forgets the entries up to `through`, whose changes are in the stored state on disk. The last `keep` bytes of
    /// them stay, if they are cached.
    pub(crate) fn compact(&mut self, mut through: u64, mut term: u64, mut keep: usize) {
        while let Some(at) = through.checked_sub(self.cache_start)
            && let Some(term_before) = self.term_of(through - 1)
            && let Some(entry) = self.cache.get_mut(at as usize).filter(|entry| cost(entry) <= keep)
        {
            // The data can be a slice of a large frame, which it would keep in memory.
            entry.data = bytes::Bytes::copy_from_slice(&entry.data);
            (through, term, keep) = (through - 1, term_before, keep - cost(entry));
        }
        if through <= self.before_first.0 {
            return;
        }
        self.evict(through, 0);
        self.before_first = (through, term);
        self.cache_start = self.cache_start.max(through + 1);
    }

    /// Removes the oldest entries up to `through` from the cache until at most `keep` bytes are left. They can still be
    /// read from the host's log.
    pub(crate) fn evict(&mut self, through: u64, keep: usize) {
        while self.cache_start <= through && self.cached_bytes > keep {
            let Some(dropped) = self.cache.pop_front() else { break };
            self.cached_bytes -= cost(&dropped);
            self.cache_start = dropped.index + 1;
            self.last_evicted = (dropped.index, dropped.term);
        }
    }

    /// Empties the log, so that it continues after a received snapshot.
    pub(crate) fn install(&mut self, mark: SnapshotMeta) {
        assert!(mark.index > self.mark.index, "a snapshot never goes back");
        self.before_first = (mark.index.0, mark.term.0);
        self.cache_start = mark.index.0 + 1;
        self.last_evicted = (0, 0);
        self.cache.clear();
        self.cached_bytes = 0;
        self.mark = mark;
    }

    /// Records that all entries up to `index` are applied, unless a snapshot already covers more.
    pub(crate) fn applied(&mut self, index: u64) {
        if index > self.mark.index.0 {
            self.mark.term = Term(self.term_of(index).expect("an applied entry is in the log"));
            self.mark.index = Index(index);
        }
    }

    /// Sets the applied index, its term and the membership, when a membership entry is being applied.
    pub(crate) fn set_mark(&mut self, mark: SnapshotMeta) {
        assert!(mark.index > self.mark.index, "the applied index never goes back");
        self.mark = mark;
    }

    pub(crate) fn mark(&self) -> &SnapshotMeta {
        &self.mark
    }

    pub(crate) fn first(&self) -> u64 {
        self.before_first.0 + 1
    }

    pub(crate) fn set_hard_state(&mut self, hard_state: &raft::prelude::HardState) {
        self.hard_state = hard_state.clone();
    }

    fn last_cached(&self) -> u64 {
        self.cache.back().map_or(0, |e| e.index)
    }

    fn last(&self) -> u64 {
        self.cache.back().map_or(self.cache_start - 1, |e| e.index)
    }

    fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.before_first.0 {
            return Some(self.before_first.1);
        }
        if index >= self.cache_start {
            return self.cache.get(usize::try_from(index - self.cache_start).ok()?).map(|e| e.term);
        }
        if index < self.before_first.0 {
            return None;
        }
        if index == self.last_evicted.0 && index + 1 == self.cache_start {
            return Some(self.last_evicted.1);
        }
        self.read_back.term(self.shard, Index(index)).map(|t| t.0)
    }
}

impl Storage for LogTail {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.mark.membership.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        if low <= self.before_first.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "raft-rs asks for entries that exist");
        let budget = max_size.into().map_or(usize::MAX, |b| usize::try_from(b).unwrap_or(usize::MAX));
        if low < self.cache_start {
            let to = Index(high.min(self.cache_start));
            return match self.read_back.entries(self.shard, Index(low), to, budget) {
                Some(entries) if !entries.is_empty() => Ok(entries.into_iter().map(to_raft).collect()),
                // The log no longer has these entries, so the follower needs a snapshot.
                _ => Err(raft::Error::Store(StorageError::Compacted)),
            };
        }
        let (from, to) = ((low - self.cache_start) as usize, (high - self.cache_start) as usize);
        let mut bytes = 0usize;
        let mut out = Vec::with_capacity(to - from);
        for entry in self.cache.range(from..to) {
            bytes = bytes.saturating_add(entry.data.len());
            if bytes > budget && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        Ok(out)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_of(index) {
            Some(term) => Ok(term),
            None if index > self.last() => Err(raft::Error::Store(StorageError::Unavailable)),
            None => Err(raft::Error::Store(StorageError::Compacted)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.before_first.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mark = &self.mark;
        // A replica would ignore a snapshot that does not list it as a member.
        if mark.index.0 == 0 || mark.index.0 < request_index || !mark.membership.is_member(to) {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(mark.to_raft())
    }
}

fn cost(entry: &RaftEntry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.data.len()
}

pub(crate) fn to_raft(entry: LogEntry) -> RaftEntry {
    let mut out = RaftEntry::default();
    out.set_index(entry.index.0);
    out.set_term(entry.term.0);
    out.set_entry_type(match entry.kind {
        EntryKind::Normal => raft::eraftpb::EntryType::EntryNormal,
        EntryKind::Membership => raft::eraftpb::EntryType::EntryConfChangeV2,
    });
    out.set_data(entry.data);
    out
}

pub(crate) fn from_raft(entry: &RaftEntry) -> LogEntry {
    LogEntry {
        index: Index(entry.index),
        term: Term(entry.term),
        kind: match entry.get_entry_type() {
            raft::eraftpb::EntryType::EntryNormal => EntryKind::Normal,
            raft::eraftpb::EntryType::EntryConfChange | raft::eraftpb::EntryType::EntryConfChangeV2 => {
                EntryKind::Membership
            }
        },
        data: entry.data.clone(),
    }
}
