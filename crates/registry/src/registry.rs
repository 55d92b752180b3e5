//! The registry itself, and how a command changes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use z4_access::AccessTable;
use z4_types::{ClusterId, ClusterIncarnation, ClusterVersion, Millis, ShardId};

use crate::buckets::BucketTable;
use crate::command::RegistryCommand;
use crate::host::HostRecord;
use crate::refusal::RegistryRefusal;
use crate::shard::ShardRecord;
use crate::shards::ShardTable;

/// The hosts, the shards and the settings of a cluster, and where its replicas should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registry {
    /// The id of the cluster. It was chosen when the cluster was formed.
    pub cluster: ClusterId,
    /// The first instance id that any host has announced, or 0 until then. Only a fork changes it. Clusters that
    /// were formed from the same list of peers have the same id, so this is their [`Registry::life`].
    pub first_instance: u64,
    /// The name that the operator gave to the cluster.
    pub name: String,
    /// How many voters a shard has by default. If there are fewer active hosts than that, each shard has one voter
    /// per active host. Invariant: 1 to [`crate::REPLICATION_MAX`].
    pub replication: u32,
    /// Whether the number of voters follows the number of hosts instead (ADR-0047). Needs cluster version 2.
    pub is_replication_automatic: bool,
    /// All hosts in the order of their ids, including removed ones. Invariant: at least one is active.
    pub hosts: Vec<HostRecord>,
    /// All shards in the order of their ids. Invariant: only shard 0 is of kind registry, and at least one other
    /// holds tasks.
    pub shards: ShardTable,
    /// The id that the next shard gets. Invariant: it is larger than every id that was ever used.
    pub next_shard: u32,
    /// How long a host can be missing before its replicas are created again elsewhere.
    pub grace_ms: u64,
    /// Whether some shards may be waiting for their turn to move.
    pub backlog: bool,
    /// The number of the last [`ChangeEvent`](crate::ChangeEvent), or 0 if there has been none.
    pub sequence: u64,
    /// Which shard holds each bucket of queues. Invariant: all these shards are task shards.
    pub buckets: BucketTable,
    /// The id that the next replica gets. Invariant: it is larger than every id that was ever used.
    pub next_replica: u64,
    /// Default settings of queues, by name pattern.
    pub policies: QueuePolicies,
    /// Hosts that may join when they start, by address. Invariant: none of them is the address of a member.
    pub invited: Vec<HostInvitation>,
    /// The users and roles.
    pub access: Arc<AccessTable>,
    /// The last change in another shard that was written to the feed.
    pub note: AuditNote,
    /// What is known about rescues, restores and backups.
    pub recovery: crate::RecoveryState,
    /// The versions of formats and of state machines.
    pub upgrade: crate::UpgradeState,
    /// Silences and notifications. Empty before cluster version 3.
    pub alerts: Arc<crate::AlertState>,
}

/// A change that happens in another shard. The feed has it too, because it is also the audit trail.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditNote {
    /// How many notes there have been, with this one.
    pub number: u64,
    /// See [`ChangeEvent::kind`](crate::ChangeEvent::kind).
    pub kind: String,
    /// See [`ChangeEvent::text`](crate::ChangeEvent::text).
    pub text: String,
}

/// A host that may join when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostInvitation {
    /// The address of the invited host's port for other hosts, as host:port.
    pub address: String,
    /// Whether the host joins as a [learner](crate::HostStatus::Learner).
    pub learner: bool,
}

/// Default settings of queues, by name pattern. Every task shard gets a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueuePolicies {
    /// Grows with every change of the list. 0 if there have never been any policies.
    pub version: u64,
    /// The settings of each pattern, encoded by the state machine of tasks.
    pub list: BTreeMap<String, Vec<u8>>,
    /// Tokens and etags are above this number. A rescue or a restore raises it.
    pub floor: u64,
    /// Whether nothing is delivered and no schedule fires, as after a restore.
    pub is_held: bool,
}

impl Registry {
    /// Applies a command, and then moves replicas if the change makes that necessary. Returns whether anything
    /// changed.
    ///
    /// The result depends only on the command and the registry, so it is the same on every host.
    ///
    /// # Errors
    /// A [`RegistryRefusal`] if the command is not possible. Then it has changed nothing, on any replica.
    pub fn apply(&mut self, command: &RegistryCommand) -> Result<bool, RegistryRefusal> {
        // We work on a copy, because a command may turn out to be impossible halfway.
        let mut next = self.clone();
        command.run(&mut next)?;
        if next == *self {
            return Ok(false);
        }
        next.plan(self);
        next.advance_upgrade();
        let changed = next.shards.changed_since(&self.shards);
        for old in changed.iter().filter_map(|id| self.shard(*id)) {
            next.shards.update(old.id, |new| new.epoch += u64::from(new.replicas != old.replicas));
        }
        next.sequence += next.changes_since(self, Millis(0)).len() as u64;
        debug_assert_eq!(
            next.check_some(changed.iter().filter_map(|id| next.shard(*id))),
            Ok(()),
            "after {command:?}"
        );
        if cfg!(debug_assertions) && (next.buckets != self.buckets || next.shards.len() < self.shards.len()) {
            assert_eq!(next.check_buckets(), Ok(()), "after {command:?}");
        }
        *self = next;
        Ok(true)
    }

    /// Checks whether [`Registry::apply`] would accept a command.
    ///
    /// # Errors
    /// The refusal that it would return.
    pub fn dry_run(&self, command: &RegistryCommand) -> Result<(), RegistryRefusal> {
        command.run(&mut self.clone())
    }

    /// Returns the random identity of this life of the cluster. A new cluster has none until it has elected a leader.
    #[must_use]
    pub fn life(&self) -> Option<ClusterIncarnation> {
        (self.first_instance != 0).then_some(ClusterIncarnation(self.first_instance))
    }

    /// Returns the version that hosts use for log entries and for calls to each other.
    ///
    /// A new registry has no version until all founders have reported, and one that is being replayed may still show
    /// version 1. The oldest supported version is safe in both cases (ADR-0069).
    #[must_use]
    pub fn version_in_use(&self) -> ClusterVersion {
        self.upgrade.current.cluster().max(ClusterVersion::OLDEST)
    }

    /// Returns whether the cluster, or the program of a member, has a version that is no longer supported.
    #[must_use]
    pub fn has_retired_version(&self) -> bool {
        // 0 means that the version has not been reported yet.
        let retired = 1..u32::from(ClusterVersion::OLDEST.number());
        retired.contains(&self.upgrade.current.number)
            || self.members().any(|host| retired.contains(&host.program.newest.number))
    }

    /// Returns whether all hosts have agreed on `version` or a later one, so that its formats may be written.
    #[must_use]
    pub fn has_version(&self, version: ClusterVersion) -> bool {
        self.upgrade.current.cluster() >= version
    }

    /// Returns a new replica id, which was never used before.
    pub(crate) fn draw_replica(&mut self) -> u64 {
        let id = self.next_replica;
        self.next_replica += 1;
        id
    }

    /// Returns the shard with this id. None if the cluster does not have it.
    #[must_use]
    pub fn shard(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.shards.get(shard)
    }
}
