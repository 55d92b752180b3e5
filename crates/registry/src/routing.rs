//! Questions that a host asks its copy of the registry: which shard has this queue, where its replicas are, and
//! whether another host may take part.

use z4_types::{BucketId, HostId, QueueName, ShardId, ShardKind, TaskId};

use crate::command::RegistryCommand;
use crate::host::HostRecord;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;
use crate::shard::{Replica, ShardRecord};

impl Registry {
    /// Returns the shard that holds `queue`. If this host has not joined a cluster, this is shard 1, which does not
    /// exist then.
    #[must_use]
    pub fn shard_of(&self, queue: &QueueName) -> ShardId {
        self.buckets.holder(BucketId::of(queue)).unwrap_or(ShardId(1))
    }

    /// Returns the shard that holds this task. If this host has not joined a cluster, this is shard 1, which does
    /// not exist then.
    #[must_use]
    pub fn shard_of_task(&self, id: TaskId) -> ShardId {
        self.buckets.holder(id.bucket()).unwrap_or(ShardId(1))
    }

    /// Returns whether the cluster has a shard with this id that holds tasks.
    #[must_use]
    pub fn has_task_shard(&self, shard: ShardId) -> bool {
        self.shard(shard).is_some_and(|shard| shard.kind == ShardKind::TASKS)
    }

    /// Returns the shards that hold tasks, in the order of their ids.
    pub fn task_shards(&self) -> impl Iterator<Item = &ShardRecord> {
        self.shards.iter().filter(|shard| shard.kind == ShardKind::TASKS)
    }

    /// Returns the shard with this name.
    #[must_use]
    pub fn shard_named(&self, name: &str) -> Option<&ShardRecord> {
        self.shards.iter().find(|shard| shard.name == name)
    }

    /// Returns the replicas of `shard` in the order of their ids, including those that are leaving. Empty if there
    /// is no such shard.
    #[must_use]
    pub fn replicas_of(&self, shard: ShardId) -> &[Replica] {
        self.shard(shard).map_or(&[], |shard| &shard.replicas)
    }

    /// Returns the replica of `shard` on `host`, whatever its role is. There is at most one.
    #[must_use]
    pub fn replica_on(&self, shard: ShardId, host: &HostId) -> Option<&Replica> {
        self.shard(shard)?.on(host)
    }

    /// Returns the host that has this replica of `shard`. None once the replica has left.
    #[must_use]
    pub fn host_of_replica(&self, shard: ShardId, replica: u64) -> Option<&HostRecord> {
        let found = self.shard(shard)?.replicas.iter().find(|each| each.id == replica)?;
        self.host(&found.host)
    }

    /// Returns what the registry knows about `host`. This works for removed hosts too.
    #[must_use]
    pub fn host(&self, host: &HostId) -> Option<&HostRecord> {
        let at = self.hosts.binary_search_by(|each| each.id.cmp(host)).ok()?;
        Some(&self.hosts[at])
    }

    /// Returns the members of the cluster in the order of their ids. Active and draining hosts are members.
    pub fn members(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts.iter().filter(|host| host.is_member())
    }

    /// Returns all members, plus any removed host that still has replicas. Such a host may still vote, lead, or have
    /// the newest data.
    pub fn hosts_with_data(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts.iter().filter(|host| host.is_member() || self.holds_replicas(&host.id))
    }

    /// Returns the hosts that can get replicas, in the order of their ids.
    pub fn active_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.hosts.iter().filter(|host| host.is_active())
    }

    /// Returns whether `host` still has any replica, including those that are leaving.
    #[must_use]
    pub fn holds_replicas(&self, host: &HostId) -> bool {
        self.shards_on(host) > 0
    }

    /// Returns how many shards have a replica on `host`, including replicas that are leaving. When this reaches 0
    /// for a removed host, the host can be shut down.
    #[must_use]
    pub fn shards_on(&self, host: &HostId) -> usize {
        let usage = self.shards.usage(host);
        usage.replicas + usage.leaving + usize::from(self.replica_on(ShardId(0), host).is_some())
    }

    /// Returns whether `host` still has a replica of any shard but the registry, including those that are leaving.
    pub(crate) fn holds_data(&self, host: &HostId) -> bool {
        let usage = self.shards.usage(host);
        usage.replicas + usage.leaving > 0
    }

    /// Returns the command that brings `host` into the cluster with an empty data directory, whose id is `instance`.
    /// For a new host this is [`RegistryCommand::AddHost`], and for a member that has lost its disk
    /// [`RegistryCommand::ReplaceHost`]. The caller must have made sure that no running host uses an older data
    /// directory of `host`.
    ///
    /// A member whose directory was never recorded may have voted before it lost its disk. So it is replaced as well,
    /// unless the other hosts need its vote. Then we have to assume that it merely starts late.
    #[must_use]
    pub fn admission(&self, host: &HostId, instance: u64, address: String) -> RegistryCommand {
        let is_replaced = match self.host(host).filter(|known| known.is_member()) {
            None => false,
            Some(known) if known.instance == 0 => self.can_renew_replicas(host),
            Some(known) => known.instance != instance,
        };
        if is_replaced {
            RegistryCommand::ReplaceHost { host: host.clone(), instance, address }
        } else {
            RegistryCommand::AddHost { host: host.clone(), address, instance: Some(instance) }
        }
    }

    /// Checks whether the data directory `instance` belongs to `host` and may take part in the cluster. This is
    /// asked when a host connects. A removed host may take part until its last replica has left, because its vote
    /// may be needed for that.
    ///
    /// # Errors
    /// `NotFound`, `Removed` or `WrongInstance`.
    pub fn admit(&self, host: &HostId, instance: u64) -> Result<(), RegistryRefusal> {
        let known = self.host(host).ok_or_else(|| RegistryRefusal::NotFound(host.clone()))?;
        if !known.is_member() {
            let speaks =
                known.instance == instance || known.instance == 0 && !known.former.contains(&instance);
            let finishing = speaks && self.holds_replicas(host);
            return if finishing { Ok(()) } else { Err(RegistryRefusal::Removed(host.clone())) };
        }
        known.require_instance(instance)
    }
}

impl HostRecord {
    /// Checks whether the data directory with the id `instance` belongs to this member. If no directory is recorded
    /// yet, any is accepted.
    pub(crate) fn require_instance(&self, instance: u64) -> Result<(), RegistryRefusal> {
        if self.is_former(instance) {
            Err(RegistryRefusal::Removed(self.id.clone()))
        } else if self.instance != 0 && self.instance != instance {
            Err(RegistryRefusal::WrongInstance(self.id.clone()))
        } else {
            Ok(())
        }
    }
}
