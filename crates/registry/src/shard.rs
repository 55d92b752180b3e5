//! What the registry knows about a shard: its name, its kind, and where its replicas should be.

use std::fmt;

use z4_types::{HostId, ShardId, ShardKind};

/// The copy of a shard on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The id of the replica: unique in the cluster, never 0, and never used again. So a host with a new disk cannot
    /// be mistaken for the replicas that it had before.
    pub id: u64,
    /// The host that has this replica.
    pub host: HostId,
    /// Whether the replica should be a voter or a learner, or should leave.
    pub role: Role,
}

/// The role that a replica should have in its Raft group. The leader changes the shard's members step by step until
/// they match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The replica votes in elections, and its copy counts when entries are committed.
    Voter,
    /// The replica receives the log, but does not vote.
    Learner,
    /// The replica should leave its Raft group. It stays listed until the leader reports that it has left
    /// ([`crate::Command::Left`]). Until then the Raft group needs its address, and its host gets no other replica
    /// of the same shard. A replica that has begun to leave never gets another role.
    Leaving,
}

/// A shard: a part of the data, with a Raft group of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    /// The id of the shard. 0 is the registry.
    pub id: ShardId,
    /// Which state machine the replicas run.
    pub kind: ShardKind,
    /// The name of the shard. Invariant: it is unique in the cluster.
    pub name: String,
    /// The version of `replicas`: it grows with each change. Whoever knows only an older epoch may look for replicas
    /// at the wrong hosts.
    pub epoch: u64,
    /// For a shard that was added to a running cluster: its first voters. Each of them starts the Raft group by itself;
    /// all later replicas join it. Empty for the shards that the cluster began with, whose replicas are created
    /// together with the data directories.
    pub founders: Vec<u64>,
    /// The replicas, in the order of their ids. Invariant: at most one per host, and at least one voter.
    pub replicas: Vec<Replica>,
}

impl Replica {
    /// Returns whether the replica should stay in its Raft group, as a voter or a learner.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.role != Role::Leaving
    }
}

impl Shard {
    /// Returns a shard without replicas.
    pub(crate) fn new(id: ShardId, kind: ShardKind, name: impl Into<String>) -> Self {
        Self { id, kind, name: name.into(), epoch: 1, founders: Vec::new(), replicas: Vec::new() }
    }

    /// Returns the replicas with this role, in the order of their ids.
    pub fn with_role(&self, role: Role) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.role == role)
    }

    /// Returns the replicas that should be voters, in the order of their ids.
    pub fn voters(&self) -> impl Iterator<Item = &Replica> {
        self.with_role(Role::Voter)
    }

    /// Returns the replica on `host`, whatever its role is.
    #[must_use]
    pub fn on(&self, host: &HostId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.host == *host)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Leaving => "leaving",
        })
    }
}
