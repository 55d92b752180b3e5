//! Messages between replicas: the engine's messages, with what a driver needs to know to deliver them.
//!
//! A message comes from [`Node::ready`](crate::Node::ready) or [`Message::decode`] and is never built by hand.
//! `codec.rs` encodes it.
//!
//! # Invariants
//! - Only the ten kinds listed in `codec.rs` become a `Message`. The engine never forwards proposals or reads, and
//!   messages to itself never leave.

use raft::eraftpb::{Message as RaftMessage, MessageType, Snapshot};
use z4_types::{Index, Term};

use crate::membership::Membership;

/// A message from one replica of a shard to another.
#[derive(Debug, Clone, PartialEq)]
pub struct Message(pub(crate) RaftMessage);

/// Describes which state a snapshot contains. The data itself is sent separately, and raft-rs does not see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Index of the last log entry whose changes the snapshot contains.
    pub index: Index,
    /// Term of the entry at `index`.
    pub term: Term,
    /// The members at that index.
    pub membership: Membership,
}

impl Message {
    /// Returns a message as if the first voter of `mark` had sent that snapshot to the replica `to`. For restores.
    #[must_use]
    pub fn of_snapshot(to: u64, mark: &SnapshotMeta) -> Self {
        let mut message = RaftMessage::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        (message.to, message.from, message.term) = (to, mark.membership.voters[0], mark.term.0);
        message.set_snapshot(mark.to_raft());
        Self(message)
    }

    /// Returns the id of the receiving replica.
    #[must_use]
    pub fn to(&self) -> u64 {
        self.0.to
    }

    /// Returns the id of the sending replica.
    #[must_use]
    pub fn from(&self) -> u64 {
        self.0.from
    }

    /// Returns the sender's term. For a pre-vote, it is the term of the election that the sender wants to start.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.0.term)
    }

    /// Returns whether the message is small and may overtake others. Appends may not, even empty ones: an append that
    /// arrives too early is refused, and the leader would send everything after it again.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        !matches!(self.0.get_msg_type(), MessageType::MsgAppend | MessageType::MsgSnapshot)
    }

    /// Returns whether the message answers another one.
    #[must_use]
    pub fn is_answer(&self) -> bool {
        use MessageType::{
            MsgAppendResponse, MsgHeartbeatResponse, MsgRequestPreVoteResponse, MsgRequestVoteResponse,
        };
        matches!(
            self.0.get_msg_type(),
            MsgAppendResponse | MsgHeartbeatResponse | MsgRequestPreVoteResponse | MsgRequestVoteResponse
        )
    }

    /// For an append with entries, returns the index of the first one and the size of all their data.
    #[must_use]
    pub fn appended(&self) -> Option<(Index, usize)> {
        let entries = self.0.get_entries();
        Some((Index(entries.first()?.index), entries.iter().map(|entry| entry.data.len()).sum()))
    }

    /// Returns the same message without its entries. For an append, the receiver then tells the leader how far its log
    /// reaches, and gets nothing new.
    #[must_use]
    pub fn without_entries(mut self) -> Self {
        self.0.clear_entries();
        self
    }

    /// If this message announces a snapshot, returns which state that contains. The receiver needs the snapshot's
    /// data before it may pass on this message.
    #[must_use]
    pub fn snapshot(&self) -> Option<SnapshotMeta> {
        (self.0.get_msg_type() == MessageType::MsgSnapshot)
            .then(|| SnapshotMeta::from_raft(self.0.get_snapshot()))
    }

    /// Returns the same message for a newer snapshot. The driver sends its newest state, which may be newer than
    /// what raft-rs asked for. The receiver accepts any snapshot that is at least as new.
    ///
    /// # Panics
    /// Panics if this is not a snapshot, or if `mark` is older than the current one.
    #[must_use]
    pub fn with_snapshot_mark(mut self, mark: &SnapshotMeta) -> Self {
        let before = self.snapshot().expect("only a snapshot has a mark");
        assert!(mark.index >= before.index, "a view is never older than the snapshot it is for");
        self.0.set_snapshot(mark.to_raft());
        self
    }
}

impl SnapshotMeta {
    pub(crate) fn from_raft(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        Self {
            index: Index(metadata.index),
            term: Term(metadata.term),
            membership: Membership::from_raft(metadata.get_conf_state()),
        }
    }

    pub(crate) fn to_raft(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.set_index(self.index.0);
        metadata.set_term(self.term.0);
        metadata.set_conf_state(self.membership.to_raft());
        snapshot
    }
}
