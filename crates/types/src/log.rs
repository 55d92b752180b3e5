//! What a Raft log holds, in the words the log, the consensus engine and the drivers share.

use bytes::Bytes;

use crate::{Index, Term};

/// What a log entry contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A command for the state machine, as bytes. Empty in the first entry of a new leader.
    Normal,
    /// A change of the shard's members, encoded by `z4-consensus`.
    Membership,
}

/// An entry of a shard's Raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's position in the log.
    pub index: Index,
    /// The Raft term in which the entry was proposed.
    pub term: Term,
    /// Says what `data` contains.
    pub kind: EntryKind,
    /// The content of the entry.
    pub data: Bytes,
}

/// What a replica must remember after a restart, in addition to its log entries (Raft's "hard state").
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the replica has seen. Invariant: never decreases.
    pub term: Term,
    /// The id of the replica that this one has voted for in `term`. 0 if it has not voted.
    pub vote: u64,
    /// The highest index that is known to be committed. Invariant: never decreases.
    pub commit: Index,
}
