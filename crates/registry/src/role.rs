//! The roles of replicas: voter, learner, or on the way out.

/// The role that a replica should have in its Raft group. The leader changes the shard's members step by step until
/// they match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaRole {
    /// The replica votes in elections, and its copy counts when entries are committed.
    Voter,
    /// The replica receives the log, but does not vote.
    Learner,
    /// The replica should leave its Raft group. It stays listed until the leader reports that it has left
    /// ([`crate::RegistryCommand::Left`]). Until then the Raft group needs its address, and its host gets no other
    /// replica of the same shard. A replica that has begun to leave gets another role only if the shard would
    /// otherwise be left without a working voter (ADR-0019).
    Leaving,
}
