//! What a leader knows about the other replicas. Used to decide on membership changes, and for metrics.

use raft::ProgressState;
use z4_types::Index;

/// How a leader sends entries to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicationMode {
    /// The leader searches for the last entry that both logs share, one message at a time.
    Probe,
    /// The leader sends entries without waiting for each answer.
    Replicate,
    /// The leader sends no entries until a snapshot has arrived.
    Snapshot,
}

/// What a leader knows about one member. The leader itself is included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProgress {
    /// The member's replica id.
    pub replica: u64,
    /// The member durably has all entries up to this index.
    pub matched: Index,
    /// Index of the next entry to send to the member.
    pub next: Index,
    /// How the leader sends entries to the member.
    pub state: ReplicationMode,
    /// Whether the member answered within the last election timeout. Always true for the leader itself.
    pub recent_active: bool,
    /// Whether the member receives the log but does not vote.
    pub learner: bool,
}

impl PeerProgress {
    /// Returns whether the member will have all entries up to `commit` within a moment. One that has never confirmed an
    /// entry has not caught up, however few there are: perhaps its host is down.
    #[must_use]
    pub fn has_caught_up(&self, commit: Index) -> bool {
        /// Under load a member is always a few entries behind.
        const BEHIND_MAX: u64 = 64;
        let allowed_lag = match self.state {
            ReplicationMode::Replicate => BEHIND_MAX,
            // The missing entries may have been compacted, and then even one of them takes a snapshot.
            ReplicationMode::Probe => 0,
            ReplicationMode::Snapshot => return false,
        };
        self.matched.0 > 0 && self.matched.0 + allowed_lag >= commit.0
    }

    pub(crate) fn new(replica: u64, of: &raft::Progress, learner: bool, own: bool) -> Self {
        Self {
            replica,
            matched: Index(of.matched),
            next: Index(of.next_idx),
            state: match of.state {
                _ if of.pending_request_snapshot > 0 => ReplicationMode::Snapshot,
                ProgressState::Probe => ReplicationMode::Probe,
                ProgressState::Replicate => ReplicationMode::Replicate,
                ProgressState::Snapshot => ReplicationMode::Snapshot,
            },
            recent_active: own || of.recent_active,
            learner,
        }
    }
}
