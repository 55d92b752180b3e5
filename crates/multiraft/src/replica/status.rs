//! What others can know about a replica: its indexes, its members, and what is wrong with it.

use z4_consensus::{Membership, PeerProgress};
use z4_types::{Index, ShardId, Term};

use super::Replica;
use crate::machine::StateMachine;

/// The state of a replica, for `info` and metrics.
#[derive(Debug, Clone)]
pub struct ReplicaStatus {
    /// Whether the replica has stopped. See [`crate::Driver::stopped`].
    pub stopped: bool,
    /// Damage that is not repaired yet, or a difference from other replicas.
    pub trouble: Option<String>,
    /// How far the replica can take part.
    pub condition: ReplicaCondition,
    /// The summary of its committed log.
    pub history: z4_store::TermHistory,
    /// The term of the last entry of the log.
    pub last_term: Term,
    /// The shard that the replica belongs to.
    pub shard: ShardId,
    /// The id of this replica.
    pub replica: u64,
    /// Whether this replica is the leader.
    pub leading: bool,
    /// The replica id of the leader, or 0 if it is not known.
    pub leader: u64,
    /// Current term.
    pub term: Term,
    /// The replica that this one voted for in this term, or 0.
    pub vote: u64,
    /// Commit index.
    pub commit: Index,
    /// Applied index.
    pub applied: Index,
    /// The last entry whose changes are in the database on disk.
    pub durable: Index,
    /// Last index of the log.
    pub last: Index,
    /// The digest of all changes up to the applied index.
    pub digest: u64,
    /// Digests at earlier indexes, oldest first. Other replicas keep theirs for the same indexes.
    pub digests: Vec<(Index, u64)>,
    /// The members of the shard, according to the applied entries.
    pub membership: Membership,
    /// What the leader knows about each member. Empty on other replicas.
    pub progress: Vec<PeerProgress>,
    /// Whether this leader's log may have a change of members that `membership` does not show yet.
    pub has_pending_change: bool,
}

/// What damage means for a replica, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaCondition {
    /// It needs rows that it cannot read, or has no remedy for an entry that fails.
    Stuck,
    /// It has stopped, because it differs from another replica.
    Differs,
    /// It may have lost a part of its log, or waits for others because an entry has failed.
    InDoubt,
    /// It votes and applies.
    Working,
}

impl ReplicaStatus {
    /// Returns whether the other voters have no majority without this replica, as far as it knows. If this replica
    /// were gone now, the shard could not elect a leader.
    #[must_use]
    pub fn is_irreplaceable(&self) -> bool {
        let members = &self.membership;
        let counts = |voters: &&Vec<u64>| voters.len() <= 2 && voters.contains(&self.replica);
        [&members.voters, &members.voters_outgoing].iter().any(counts)
    }
}

/// What the controller needs to know before it changes the members of a shard.
#[derive(Debug, Clone)]
pub struct MembershipStatus {
    /// The id of the replica on this host.
    pub replica: u64,
    /// Whether the replica on this host is the leader.
    pub leading: bool,
    /// The replica id of the leader, or 0 if it is not known.
    pub leader: u64,
    /// Current term.
    pub term: Term,
    /// Commit index.
    pub commit: Index,
    /// The members, according to the applied entries.
    pub membership: Membership,
    /// What the leader knows about each member. Empty on other replicas.
    pub progress: Vec<PeerProgress>,
    /// Whether `membership` is certainly the newest, so that replicas that are no longer in it can be deleted. This
    /// is the case if the leader has applied an entry of its own term, no change is in progress, and an entry after
    /// the last change is committed.
    pub settled: bool,
    /// Whether leadership is being handed over.
    pub transferring: bool,
}

impl<M: StateMachine> Replica<M> {
    fn condition(&self) -> ReplicaCondition {
        match () {
            () if self.is_stuck() || self.health.bugs.lacks_remedy() => ReplicaCondition::Stuck,
            () if self.health.is_silent() => ReplicaCondition::Differs,
            () if self.health.is_in_doubt() || self.health.bugs.trouble().is_some() => {
                ReplicaCondition::InDoubt
            }
            () => ReplicaCondition::Working,
        }
    }

    /// Returns the state of the replica, for `info` and metrics.
    pub(crate) fn status(&self) -> ReplicaStatus {
        // While indexes are being skipped, the rows are at the new index before the log is.
        let skip_target = self.consensus.skip_target();
        ReplicaStatus {
            stopped: self.stopped().is_some(),
            trouble: self.health.trouble(),
            condition: self.condition(),
            history: self.health.history.clone(),
            last_term: self.consensus.end().term,
            shard: self.shard,
            replica: self.consensus.replica(),
            leading: self.leading,
            leader: self.consensus.leader(),
            term: self.consensus.term(),
            vote: self.consensus.vote(),
            commit: skip_target.unwrap_or(self.consensus.commit()),
            applied: self.store.meta().applied,
            durable: self.durable,
            last: skip_target.unwrap_or(self.consensus.last()),
            digest: self.store.digest(),
            digests: self.digests.all(),
            membership: self.consensus.membership().clone(),
            progress: self.consensus.progress(),
            has_pending_change: self.consensus.is_changing() && !self.consensus.membership().is_joint(),
        }
    }

    /// Returns what the controller needs to know about the members.
    pub(crate) fn members(&self) -> MembershipStatus {
        let term = self.consensus.term();
        MembershipStatus {
            replica: self.consensus.replica(),
            leading: self.leading,
            leader: self.consensus.leader(),
            term,
            commit: self.consensus.commit(),
            membership: self.consensus.membership().clone(),
            progress: self.consensus.progress(),
            settled: self.leading
                && self.store.meta().term == term
                && !self.health.bugs.has_failed()
                && !self.consensus.is_changing()
                && self.consensus.is_confirmed(),
            transferring: self.consensus.is_transferring(),
        }
    }
}
