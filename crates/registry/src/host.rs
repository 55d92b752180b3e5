//! What the registry knows about a host: its name, its addresses, and which data directory belongs to it.
//!
//! The operator gives a host its name, and the name stays when the disk is replaced. So the name alone does not tell
//! whether a host still has the data that it promised to keep. Therefore each data directory gets a random *instance
//! id* when it is created. The registry records the first instance id that is announced for a host, and refuses all
//! others. Neither an old disk that somebody finds again nor an empty one can be mistaken for the right one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use z4_types::{HostId, ShardKind};

use crate::limits::FORMER_INSTANCES_MAX;
use crate::placement::HostTags;

/// The name in [`HostRecord::doors`] of the address at which clients reach all APIs, if that is not where other hosts
/// do.
pub const FOR_CLIENTS: &str = "clients";

/// The word for [`HostStatus::Standby`]. No event has it, because a host never changes to that status.
pub(crate) const STANDBY: &str = "standby";

/// A server of the cluster, or what is remembered of a removed one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRecord {
    /// The name that the operator gave to the host. It never changes.
    pub id: HostId,
    /// The address of the host's peer port as host:port. Invariant: no two members have the same address.
    pub address: String,
    /// The addresses of the host's client APIs as host:port, by the name of the API, such as `api`. Clients connect
    /// to them, and other hosts forward calls to them. Empty until the host has announced itself.
    pub doors: BTreeMap<String, String>,
    /// Tags that the operator gave to the host, such as its zone.
    pub tags: HostTags,
    /// Whether an operator has changed the tags with a command. Then those that the host announces are ignored.
    pub tagged_by_operator: bool,
    /// The kinds of shards that the host's program can run, besides the registry and tasks.
    pub kinds: BTreeSet<ShardKind>,
    /// Whether the host has announced itself. Until then its tags and kinds are not known for sure.
    pub announced: bool,
    /// Whether the host has announced that it speaks TLS and asks for logins.
    pub secured: bool,
    /// Whether the host answers the leader of the registry.
    pub liveness: HostLiveness,
    /// The instance id of the host's data directory. 0 until the host has announced itself.
    pub instance: u64,
    /// Whether the host can have replicas, or was removed.
    pub status: HostStatus,
    /// The instance ids of data directories that this host used earlier, oldest first. They are refused now.
    /// Invariant: there are at most [`FORMER_INSTANCES_MAX`], all different, and neither 0 nor the current one is
    /// among them.
    pub former: Vec<u64>,
    /// What the host runs.
    pub program: crate::ProgramVersions,
}

/// Whether a host is a member of the cluster, and whether it can have replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostStatus {
    /// A member that can have replicas.
    Active,
    /// A member whose replicas are being moved away. It keeps a non-voting replica of the registry, because it needs
    /// the registry to route calls.
    Draining,
    /// A member that has joined as a learner, in etcd's sense, and has not been promoted yet. It has non-voting
    /// replicas of the registry and of the key-value store, and no others.
    Learner,
    /// A member in another region, which has a non-voting replica of every shard. Since cluster version 2.
    Standby,
    /// The host is no longer a member. The registry keeps its name, so that the host is told that it was removed.
    Removed,
}

/// Whether a host answers the leader of the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostLiveness {
    /// The host answers.
    Up,
    /// The host has been silent for ten seconds. It keeps its replicas, but gets no new ones.
    Missing,
    /// The host has been missing for longer than the grace. Its replicas are created again on other hosts.
    Lost,
}

impl HostRecord {
    /// Returns an active host that has not announced itself yet.
    #[must_use]
    pub fn new(id: HostId, address: impl Into<String>) -> Self {
        Self {
            id,
            address: address.into(),
            doors: BTreeMap::new(),
            tags: BTreeMap::new(),
            tagged_by_operator: false,
            kinds: BTreeSet::new(),
            announced: false,
            secured: false,
            liveness: HostLiveness::Up,
            instance: 0,
            status: HostStatus::Active,
            former: Vec::new(),
            program: crate::ProgramVersions::default(),
        }
    }

    /// Returns the address of the host's client API with this name, if it is known.
    #[must_use]
    pub fn door(&self, name: &str) -> Option<&str> {
        self.doors.get(name).map(String::as_str)
    }

    /// Returns the address of the same API that clients should be told. It differs if they are in another network
    /// than the hosts; see [`FOR_CLIENTS`].
    #[must_use]
    pub fn door_for_clients(&self, name: &str) -> Option<&str> {
        self.door(FOR_CLIENTS).or_else(|| self.door(name))
    }

    /// Returns whether the host is neither missing nor lost.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.liveness == HostLiveness::Up
    }

    /// Returns whether the host's program can run shards of this kind.
    #[must_use]
    pub fn runs(&self, kind: ShardKind) -> bool {
        kind == ShardKind::REGISTRY || kind == ShardKind::TASKS || self.kinds.contains(&kind)
    }

    /// Returns whether the host has all of these tags.
    pub(crate) fn has(&self, tags: &HostTags) -> bool {
        tags.iter().all(|(key, value)| self.tags.get(key) == Some(value))
    }

    /// Returns whether the host belongs to the cluster, which it does until it is removed.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.status != HostStatus::Removed
    }

    /// Returns whether the host belongs to the standby.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.status == HostStatus::Standby
    }

    /// Returns whether new replicas can be placed on the host.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.status == HostStatus::Active
    }

    /// Returns whether `instance` is the id of a data directory that this host used earlier. Such a directory is
    /// refused for good.
    #[must_use]
    pub fn is_former(&self, instance: u64) -> bool {
        self.former.contains(&instance) || !self.is_member() && instance != 0 && self.instance == instance
    }

    /// Makes sure that the host's current data directory is refused from now on. The next one that the host
    /// announces is recorded instead.
    pub(crate) fn retire_instance(&mut self) {
        if self.instance != 0 {
            if self.former.len() == FORMER_INSTANCES_MAX {
                self.former.remove(0);
            }
            self.former.push(self.instance);
            self.instance = 0;
        }
    }
}

impl fmt::Display for HostLiveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Missing => "missing",
            Self::Lost => "lost",
        })
    }
}
