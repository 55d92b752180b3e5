//! A check of the registry's invariants. It runs after every command in debug builds, and when a host opens its data.

use std::collections::BTreeSet;

use z4_types::{BucketId, ShardId, ShardKind};

use crate::buckets::BucketTable;
use crate::limits::{FORMER_INSTANCES_MAX, HOSTS_MAX, INVITATIONS_MAX, REPLICATION_MAX};
use crate::registry::Registry;
use crate::shard::{Replica, ShardRecord};

impl Registry {
    /// Checks the invariants of the registry.
    ///
    /// # Errors
    /// Describes the first invariant that does not hold.
    pub fn check(&self) -> Result<(), String> {
        self.check_some(self.shards.iter())?;
        self.check_buckets()
    }

    pub(crate) fn check_buckets(&self) -> Result<(), String> {
        if self.task_shards().next().is_none() && self.buckets == BucketTable::default() {
            return Ok(());
        }
        let holds_tasks =
            |bucket| self.buckets.holder(bucket).is_some_and(|shard| self.has_task_shard(shard));
        if let Some(bucket) = BucketId::all().find(|bucket| !holds_tasks(*bucket)) {
            return Err(format!("no task shard holds bucket {bucket}"));
        }
        let moving = self.buckets.current.iter().flat_map(|current| [current.from, current.to]);
        if !self
            .buckets
            .places
            .iter()
            .map(|place| place.wanted)
            .chain(moving)
            .all(|id| self.has_task_shard(id))
        {
            return Err("buckets move to or from a shard that is not a task shard".into());
        }
        Ok(())
    }

    /// Like [`Registry::check`], but looks only at these shards, and not at the buckets.
    pub(crate) fn check_some<'a>(&self, shards: impl Iterator<Item = &'a ShardRecord>) -> Result<(), String> {
        if self.shard(ShardId(0)).is_none() {
            return Err("there is no shard 0".into());
        }
        if self.replication == 0 || self.replication > REPLICATION_MAX {
            return Err(format!("replication is {}", self.replication));
        }
        self.check_hosts()?;

        let mut names = BTreeSet::new();
        let mut ids = Vec::new();
        for shard in shards {
            if !names.insert(&shard.name) {
                return Err(format!("two shards are named {:?}", shard.name));
            }
            if shard.id.0 >= self.next_shard {
                return Err(format!("the id of {shard} has not been handed out"));
            }
            if shard.is_registry() != (shard.kind == ShardKind::REGISTRY) {
                return Err(format!("{shard} is of kind {}", shard.kind));
            }
            self.check_shard(shard)?;
            ids.extend(shard.replicas.iter().map(|replica| replica.id));
        }

        // A replica that got the id of another one could speak for its votes.
        ids.sort_unstable();
        if ids.windows(2).any(|w| w[0] == w[1]) || ids.first() == Some(&0) {
            return Err("a replica id is zero or used twice".into());
        }
        if ids.last().is_some_and(|last| *last >= self.next_replica) {
            return Err("the next replica id is in use".into());
        }

        // Invitations are sorted, and end when their host joins.
        let is_member = |address: &String| self.members().any(|host| host.address == *address);
        if self.invited.windows(2).any(|pair| pair[0].address >= pair[1].address)
            || self.invited.len() > INVITATIONS_MAX
            || self.invited.iter().any(|invited| is_member(&invited.address))
        {
            return Err(format!("the invitations are {:?}", self.invited));
        }

        if self.policies.version == 0 && !self.policies.list.is_empty() {
            return Err("there are policies, but their version is 0".into());
        }
        Ok(())
    }

    fn check_hosts(&self) -> Result<(), String> {
        if self.hosts.len() > HOSTS_MAX {
            return Err(format!("there are {} hosts", self.hosts.len()));
        }
        if self.hosts.windows(2).any(|w| w[0].id >= w[1].id) {
            return Err("hosts are not in order, or one is listed twice".into());
        }
        if self.active_hosts().next().is_none() {
            return Err("no host is active".into());
        }
        let mut addresses: Vec<&str> = self.members().map(|host| host.address.as_str()).collect();
        addresses.sort_unstable();
        if addresses.windows(2).any(|w| w[0] == w[1]) {
            return Err("two members have the same address".into());
        }
        for host in &self.hosts {
            let mut former = host.former.clone();
            former.push(host.instance);
            former.sort_unstable();
            let twice = former.windows(2).any(|w| w[0] == w[1]);
            if twice || host.former.contains(&0) || host.former.len() > FORMER_INSTANCES_MAX {
                return Err(format!("the former instances of host {} are {former:?}", host.id));
            }
        }
        Ok(())
    }

    fn check_shard(&self, shard: &ShardRecord) -> Result<(), String> {
        let id = shard.id;
        if shard.replicas.windows(2).any(|w| w[0].id >= w[1].id) {
            return Err(format!("the replicas of shard {id} are not in order"));
        }
        let voters = shard.voters().count();
        if voters == 0 || voters > REPLICATION_MAX as usize {
            return Err(format!("shard {id} has {voters} voters"));
        }
        for (n, replica) in shard.replicas.iter().enumerate() {
            if shard.replicas[..n].iter().any(|other| other.host == replica.host) {
                return Err(format!("shard {id} has two replicas on host {}", replica.host));
            }
            if self.host(&replica.host).is_none() {
                return Err(format!("shard {id} has a replica on the unknown host {}", replica.host));
            }
        }
        let mut members = self.members();
        if id.0 == 0 && !members.all(|host| shard.on(&host.id).is_some_and(Replica::is_wanted)) {
            return Err("a member has no replica of the registry".into());
        }
        Ok(())
    }
}
