//! The commands Observed, SetStopped and SetLoads, with which hosts report how their replicas really are.
//!
//! Reports can be late. One about a shard or a replica that is gone is ignored. One that is out of date is corrected
//! by the next, because a host reports whenever the registry differs from what it sees.

use z4_types::ShardId;

use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::ReplicaFailure;

impl Registry {
    pub(crate) fn observed(&mut self, shard: ShardId, members: &[(u64, ReplicaRole)]) {
        self.shards.update(shard, |shard| {
            for replica in &mut shard.replicas {
                let member =
                    members.iter().find(|(id, role)| *id == replica.id && *role != ReplicaRole::Leaving);
                replica.observed = member.map(|(_, role)| *role);
            }
        });
    }

    pub(crate) fn set_stopped(&mut self, shard: ShardId, replica: u64, stop: Option<&ReplicaFailure>) {
        self.shards.update(shard, |shard| {
            if let Some(replica) = shard.replicas.iter_mut().find(|each| each.id == replica) {
                replica.stopped = stop.map(|stop| ReplicaFailure::new(stop.index, &stop.text));
            }
        });
    }

    pub(crate) fn set_loads(&mut self, loads: &[(ShardId, u32)]) {
        for (shard, load) in loads {
            self.shards.update(*shard, |shard| shard.load = *load);
        }
    }
}
