//! What the registry knows about a shard: its name, its kind, and where its replicas should be.

use z4_types::{HostId, Index, ShardId, ShardKind, Term, cut};

use crate::limits::STOP_TEXT_BYTES_MAX;
use crate::placement::PlacementRules;
use crate::role::ReplicaRole;

/// The copy of a shard on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The id of the replica: unique in the cluster, never 0, and never used again. So a host with a new disk cannot
    /// be mistaken for the replicas that it had before.
    pub id: u64,
    /// The host that has this replica.
    pub host: HostId,
    /// Whether the replica should be a voter or a learner, or should leave.
    pub role: ReplicaRole,
    /// The role that the replica really has, as its leader last reported. None until it has caught up for the first
    /// time.
    pub observed: Option<ReplicaRole>,
    /// The name under which [`PlacementRules::learners`] lists this replica. Empty for all other replicas.
    pub group: String,
    /// Why the replica's state machine has stopped, if it has.
    pub stopped: Option<ReplicaFailure>,
}

/// Why a replica no longer applies entries: its state machine has panicked, or its state differs from the others'.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaFailure {
    /// The entry at which the replica stopped.
    pub index: Index,
    /// What has happened.
    pub text: String,
}

/// A shard: a part of the data, with a Raft group of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRecord {
    /// The id of the shard. 0 is the registry.
    pub id: ShardId,
    /// Which state machine the replicas run.
    pub kind: ShardKind,
    /// The name of the shard. Invariant: it is unique in the cluster.
    pub name: String,
    /// The version of `replicas`: it grows with each change. Whoever knows only an older epoch may look for replicas
    /// at the wrong hosts.
    pub epoch: u64,
    /// The term of the latest leader that has sent [`crate::RegistryCommand::Claim`]. Only this leader changes the
    /// members.
    pub claimed: Term,
    /// For a shard that was added to a running cluster: its first voters. Each of them starts the Raft group by itself;
    /// all later replicas join it. Empty for the shards that the cluster began with, whose replicas are created
    /// together with the data directories.
    pub founders: Vec<u64>,
    /// The placement that the shard was created with.
    pub first_placement: PlacementRules,
    /// The placement that the shard was created with, or last updated to.
    pub placement: PlacementRules,
    /// The placement with the changes that operators have made to single replicas since then. None if there are none.
    pub adjusted: Option<PlacementRules>,
    /// The replica to which an operator has handed the leadership. It counts only while that replica is a voter.
    pub preferred_leader: Option<u64>,
    /// How busy the shard is: how fast its log grows, KiB/s. It is 0 for a shard that is nearly idle.
    pub load: u32,
    /// The replicas, in the order of their ids. Invariant: at most one per host, and at least one voter.
    pub replicas: Vec<Replica>,
}

impl ReplicaFailure {
    /// Returns a stop whose text is cut to one short line. The message of a panic can be anything.
    #[must_use]
    pub fn new(index: Index, text: &str) -> Self {
        Self { index, text: cut(text, STOP_TEXT_BYTES_MAX).replace(char::is_control, " ") }
    }
}

impl Replica {
    /// Returns a replica that has not joined its Raft group yet.
    #[must_use]
    pub fn new(id: u64, host: HostId, role: ReplicaRole) -> Self {
        Self { id, host, role, observed: None, group: String::new(), stopped: None }
    }

    /// Returns whether the replica should stay in its Raft group, as a voter or a learner.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.role != ReplicaRole::Leaving
    }
}

impl ShardRecord {
    /// Returns a shard without replicas.
    pub(crate) fn new(id: ShardId, kind: ShardKind, name: impl Into<String>) -> Self {
        Self {
            id,
            kind,
            name: name.into(),
            epoch: 1,
            claimed: Term(0),
            founders: Vec::new(),
            first_placement: PlacementRules::new(),
            placement: PlacementRules::new(),
            adjusted: None,
            preferred_leader: None,
            load: 0,
            replicas: Vec::new(),
        }
    }

    /// Returns the placement that is in force.
    #[must_use]
    pub fn rules(&self) -> &PlacementRules {
        self.adjusted.as_ref().unwrap_or(&self.placement)
    }

    /// Returns whether a request to create a shard with this kind and placement means this shard. The first placement
    /// counts too: a program creates its shards at every start, and must still start after an operator's update.
    #[must_use]
    pub fn is_created_by(&self, kind: &str, placement: &PlacementRules) -> bool {
        self.kind.as_str() == kind && [&self.first_placement, &self.placement].contains(&placement)
    }

    /// Returns whether every replica really has the role that it should have, and none is leaving.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.replicas.iter().all(|replica| replica.observed == Some(replica.role))
    }

    /// Returns whether a restore has emptied the shard, and has not filled and started it yet.
    #[must_use]
    pub fn awaits_rows(&self) -> bool {
        self.founders.is_empty() && self.replicas.iter().all(|replica| replica.observed.is_none())
    }

    /// Returns the entry at which all voters have stopped, if it is the same for all. Then the cause is that entry or
    /// the program, and not a host.
    #[must_use]
    pub fn failed_at(&self) -> Option<Index> {
        let voters = self.replicas.iter().filter(|replica| replica.observed == Some(ReplicaRole::Voter));
        let mut indexes = voters.map(|replica| replica.stopped.as_ref().map(|stop| stop.index));
        indexes.next()?.filter(|first| indexes.all(|index| index == Some(*first)))
    }

    pub(crate) fn is_registry(&self) -> bool {
        self.id.0 == 0
    }

    /// Returns whether this is the shard of the key-value store that clients of etcd use.
    pub(crate) fn is_kv(&self) -> bool {
        self.kind.as_str() == "kv" && self.name == "kv"
    }

    /// Records the members that the Raft group of a new shard begins with. In a cluster that `is_running` these are
    /// the voters, and in a new cluster all replicas.
    pub(crate) fn start(&mut self, is_running: bool) {
        for replica in
            self.replicas.iter_mut().filter(|replica| !is_running || replica.role == ReplicaRole::Voter)
        {
            replica.observed = Some(replica.role);
            self.founders.extend(is_running.then_some(replica.id));
        }
    }

    pub(crate) fn set_role(&mut self, host: &HostId, role: ReplicaRole) {
        if let Some(replica) = self.replicas.iter_mut().find(|replica| replica.host == *host) {
            replica.role = role;
            replica.group.clear();
        }
    }

    /// Returns the replicas with this role, in the order of their ids.
    pub fn with_role(&self, role: ReplicaRole) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.role == role)
    }

    /// Returns the replicas that should be voters, in the order of their ids.
    pub fn voters(&self) -> impl Iterator<Item = &Replica> {
        self.with_role(ReplicaRole::Voter)
    }

    /// Returns the replica on `host`, whatever its role is.
    #[must_use]
    pub fn on(&self, host: &HostId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.host == *host)
    }
}
