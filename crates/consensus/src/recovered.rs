//! What a replica finds on its disk when it starts.
//!
//! The base has the state up to the applied index, and the log has the entries after it. Usually they overlap or are
//! adjacent. But if a crash interrupted the installation of a snapshot, the base may already be ahead of a log with
//! outdated entries. [`UsableLogSuffix`] decides which entries are still valid.

use z4_types::{HardState, Index, LogEntry, ShardId, Term};

use crate::log::LogReader;
use crate::membership::Membership;

/// Identifies a replica that is being opened.
#[derive(Debug, Clone)]
pub struct Config {
    /// The shard to which the replica belongs.
    pub shard: ShardId,
    /// This replica's id: unique in the cluster, never zero, never reused.
    pub replica: u64,
    /// Seed for the election timeouts, together with shard, replica and term. Replicas may use the same one.
    pub election_seed: u64,
}

/// What a replica finds on its disk.
pub struct RecoveredState {
    /// The hard state from the log, or the default if there is none.
    pub hard_state: HardState,
    /// The membership in the stored state. It is empty for a new replica that still waits for its first snapshot,
    /// from which it learns the members. Such a replica never starts an election.
    pub membership: Membership,
    /// Index and term of the last log entry whose changes are in the stored state on disk.
    pub applied: (Index, Term),
    /// The entries after `applied`, without gaps: [`UsableLogSuffix::entries`].
    pub entries: Vec<LogEntry>,
    /// Reads older entries from the log on disk.
    pub read_back: Box<dyn LogReader>,
}

/// The part of a log that continues the stored state of a shard.
#[derive(Debug, PartialEq, Eq)]
pub struct UsableLogSuffix {
    /// The entries after the applied index, for [`RecoveredState::entries`].
    pub entries: Vec<LogEntry>,
    /// Set if the log contradicts the stored state. The next record written for this shard must then remove
    /// everything from this index on *before* it appends entries. Otherwise the new entries would seem to continue
    /// the outdated ones, and the next restart would drop them although the leader was told that they are safe.
    pub forget_from: Option<Index>,
}

impl UsableLogSuffix {
    /// Selects the valid entries among those `found` in the log, in order and without gaps. `applied` is the last
    /// entry in the stored state.
    ///
    /// They are valid if the log's entry at the applied index has the same term as in the stored state, or if the
    /// log begins right after that index. Otherwise the stored state comes from a snapshot that the log does not
    /// know about yet, and none of the entries are valid: nothing was written after that snapshot.
    ///
    #[must_use]
    pub fn new(applied: (Index, Term), found: Vec<LogEntry>) -> Self {
        let (index, term) = applied;
        let fits = match found.first() {
            None => true,
            Some(first) if first.index > index => first.index == index.next(),
            Some(_) => found.iter().find(|e| e.index == index).is_none_or(|e| e.term == term),
        };
        if !fits {
            return Self { entries: Vec::new(), forget_from: Some(index) };
        }
        Self { entries: found.into_iter().filter(|e| e.index > index).collect(), forget_from: None }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use z4_types::EntryKind;

    use super::*;

    fn log(entries: &[(u64, u64)]) -> Vec<LogEntry> {
        let entry = |&(index, term)| LogEntry {
            index: Index(index),
            term: Term(term),
            kind: EntryKind::Normal,
            data: Bytes::new(),
        };
        entries.iter().map(entry).collect()
    }

    #[track_caller]
    fn check(applied: (u64, u64), found: &[(u64, u64)], left: &[u64], forget: Option<u64>) {
        let fit = UsableLogSuffix::new((Index(applied.0), Term(applied.1)), log(found));
        assert_eq!(fit.entries.iter().map(|e| e.index.0).collect::<Vec<_>>(), left);
        assert_eq!(fit.forget_from, forget.map(Index));
    }

    #[test]
    fn entries_count_only_if_they_continue_the_base() {
        check((5, 2), &[], &[], None);
        check((5, 2), &[(4, 2), (5, 2), (6, 2), (7, 3)], &[6, 7], None);
        check((5, 2), &[(6, 2), (7, 3)], &[6, 7], None);
        // The term at the applied index differs: the base comes from a snapshot.
        check((5, 3), &[(4, 2), (5, 2), (6, 2)], &[], Some(5));
        // There is a gap after the applied index.
        check((5, 2), &[(7, 3)], &[], Some(5));
        // The base is ahead of everything in the log. The next entry then leaves a gap, which starts the log anew.
        check((5, 2), &[(2, 1), (3, 1)], &[], None);
    }
}
