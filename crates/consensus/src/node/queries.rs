//! Read-only questions about a replica: its role, the members, their progress, and indexes of its log.

use raft::StateRole;
use z4_types::{Index, Term};

use super::Node;
use crate::membership::Membership;
use crate::progress::PeerProgress;

impl Node {
    /// Returns whether this replica is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.engine.raft.state == StateRole::Leader
    }

    /// Returns whether this replica is the only voter, so that it decides alone.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        self.engine.raft.prs().is_singleton() && self.engine.raft.promotable()
    }

    /// Returns whether a snapshot was received that [`Node::ready`] has not returned yet.
    #[must_use]
    pub fn has_snapshot(&self) -> bool {
        self.engine.raft.snap().is_some()
    }

    /// Returns whether a snapshot up to `index` would be installed. Otherwise the log has all that it would bring.
    #[must_use]
    pub fn needs_snapshot(&self, index: Index) -> bool {
        let requested = self.engine.raft.pending_request_snapshot;
        index > self.commit() || requested > 0 && index.0 >= requested
    }

    /// Returns whether a membership change is under way: it is proposed but not applied, or it is joint.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.engine.raft.has_pending_conf() || self.membership().is_joint()
    }

    /// Returns whether an entry is committed that was proposed after this replica applied the last membership change.
    ///
    /// Until then, replicas that were removed must keep running. The new voters may know only in memory that the
    /// change was committed. After a restart they would then ask the old voters for their votes. A later committed
    /// entry tells them durably.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.commit().0 > self.confirms_after
    }

    /// Returns whether this leader should propose an empty entry for [`Node::is_confirmed`], because there is none
    /// yet.
    #[must_use]
    pub fn wants_confirmation(&self) -> bool {
        self.may_propose() && !self.is_changing() && self.last().0 <= self.confirms_after
    }

    /// Returns whether this replica knows a leader, has applied its whole log, and waits for nothing.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.leader() != 0 && self.applied == self.last() && !self.is_changing() && !self.is_transferring()
    }

    /// Returns whether leadership is being handed over.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.engine.raft.lead_transferee.is_some()
    }

    /// Returns this replica's id.
    #[must_use]
    pub fn replica(&self) -> u64 {
        self.replica
    }

    /// Returns the members as of the applied index.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.engine.store().mark().membership
    }

    /// Returns the ids of all replicas that vote, sorted. During a joint change this includes the old voters.
    #[must_use]
    pub fn voters(&self) -> Vec<u64> {
        let membership = self.membership();
        let mut voters: Vec<u64> =
            membership.voters.iter().chain(&membership.voters_outgoing).copied().collect();
        voters.sort_unstable();
        voters.dedup();
        voters
    }

    /// Returns whether this replica receives the log but does not vote.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.membership().is_learner(self.replica)
    }

    /// Returns whether this replica is a member, as of the applied index.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.membership().is_member(self.replica)
    }

    /// Returns what this leader knows about each member, sorted by replica id. Empty if this replica is not the leader.
    #[must_use]
    pub fn progress(&self) -> Vec<PeerProgress> {
        if !self.is_leader() {
            return Vec::new();
        }
        let learners = &self.membership().learners;
        let of = |(id, progress): (&u64, &raft::Progress)| {
            PeerProgress::new(*id, progress, learners.contains(id), *id == self.replica)
        };
        let mut all: Vec<PeerProgress> = self.engine.raft.prs().iter().map(of).collect();
        all.sort_unstable_by_key(|p| p.replica);
        all
    }

    /// Returns the replica id of the leader, or 0 if it is not known.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.engine.raft.leader_id
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.engine.raft.term)
    }

    /// Returns the replica that this one voted for in the current term, or 0 for none.
    #[must_use]
    pub fn vote(&self) -> u64 {
        self.engine.raft.vote
    }

    /// Returns the commit index.
    #[must_use]
    pub fn commit(&self) -> Index {
        Index(self.engine.raft.raft_log.committed)
    }

    /// Returns the index of the oldest log entry that this replica can still send to others. Replicas that need
    /// older ones get a snapshot.
    #[must_use]
    pub fn first(&self) -> Index {
        Index(self.engine.store().first())
    }

    /// Returns the index of the last entry in the log.
    #[must_use]
    pub fn last(&self) -> Index {
        Index(self.engine.raft.raft_log.last_index())
    }
}
