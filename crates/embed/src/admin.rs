//! The calls of an operator: change and delete shards and replicas, tag hosts, set the grace. `z4t` has commands for
//! all.

use std::time::Duration;

use z4_host::{Error, HostTags, PlacementRules};
use z4_registry::{RegistryCommand, UpgradeCommand};
use z4_types::{HostId, ShardId};

use crate::host::HostHandle;

/// These calls work on any host and for any host. Each changes what *should* be, and returns when
/// [`HostHandle::registry`] shows that. The data moves afterwards. A change that is refused gives [`Error::Registry`].
impl HostHandle {
    /// Gives a shard a new placement. This also releases the replicas that were created or moved by hand.
    /// Fails if no host fits the placement.
    pub async fn update_shard(&self, shard: ShardId, placement: PlacementRules) -> Result<(), Error> {
        self.0.operate(RegistryCommand::UpdateShard { shard, placement }).await
    }

    /// Deletes a shard. Its replicas stop and their data is deleted, on a host that is down when it comes back.
    /// Fails if the cluster needs the shard.
    pub async fn delete_shard(&self, shard: ShardId) -> Result<(), Error> {
        self.0.operate(RegistryCommand::DeleteShard { shard }).await
    }

    /// Moves a replica to another host. Levelling does not move it again.
    /// Fails if `from` has no replica or `to` cannot take it.
    pub async fn move_replica(&self, shard: ShardId, from: &HostId, to: &HostId) -> Result<(), Error> {
        self.0.operate(RegistryCommand::MoveReplica { shard, from: from.clone(), to: to.clone() }).await
    }

    /// Gives a shard one more voter or learner, on `host`.
    /// Fails if the host has a replica already or cannot take one.
    pub async fn create_replica(&self, shard: ShardId, host: &HostId, learner: bool) -> Result<(), Error> {
        self.0.operate(RegistryCommand::CreateReplica { shard, host: host.clone(), learner }).await
    }

    /// Deletes the replica on `host`. It is not replaced, so the shard has one replica less.
    /// Fails if the shard would have no working majority.
    pub async fn delete_replica(&self, shard: ShardId, host: &HostId) -> Result<(), Error> {
        self.0.operate(RegistryCommand::DeleteReplica { shard, host: host.clone() }).await
    }

    /// Turns the learner on `host` into an additional voter.
    /// Fails if the host has no replica or cannot have a voter.
    pub async fn promote_replica(&self, shard: ShardId, host: &HostId) -> Result<(), Error> {
        self.0.operate(RegistryCommand::PromoteReplica { shard, host: host.clone() }).await
    }

    /// Turns the voter on `host` into a learner. The shard has one voter less.
    /// Fails if the shard would have no working majority.
    pub async fn demote_replica(&self, shard: ShardId, host: &HostId) -> Result<(), Error> {
        self.0.operate(RegistryCommand::DemoteReplica { shard, host: host.clone() }).await
    }

    /// Sets and removes tags of a host. From then on, the tags in its configuration are ignored.
    /// Fails if there is no such host or a tag is malformed.
    pub async fn tag_host(&self, host: &HostId, set: HostTags, remove: Vec<String>) -> Result<(), Error> {
        self.0.operate(RegistryCommand::TagHost { host: host.clone(), set, remove }).await
    }

    /// Sets how long a host can be missing before its replicas are created again elsewhere. The default is 5 minutes.
    /// Fails if the grace is longer than a year.
    pub async fn set_grace(&self, grace: Duration) -> Result<(), Error> {
        self.0
            .operate(RegistryCommand::SetGrace {
                grace_ms: u64::try_from(grace.as_millis()).unwrap_or(u64::MAX),
            })
            .await
    }

    /// Lets the cluster use the versions that all hosts run, instead of waiting a day. Older builds are refused from
    /// then on. Fails if a host is down or has an older build.
    pub async fn finish_upgrade(&self) -> Result<(), Error> {
        self.0.operate(RegistryCommand::Upgrade(UpgradeCommand::Finish)).await
    }

    /// Keeps upgrades from finishing by themselves, until [`HostHandle::finish_upgrade`].
    pub async fn hold_upgrade(&self) -> Result<(), Error> {
        self.0.operate(RegistryCommand::Upgrade(UpgradeCommand::Hold)).await
    }

    /// Makes the voter on host `to` the leader of `shard`, and waits until it leads. The balancing of leaders may move
    /// the leadership on later. Fails if `to` has no voter, or does not take over within ten seconds.
    pub async fn move_leader(&self, shard: ShardId, to: &HostId) -> Result<(), Error> {
        self.0.move_leader(shard, to).await
    }

    /// Waits until `shard` really has the replicas that the registry wants, and they have its data. When `timeout` has
    /// passed, the error says what is still missing, and the move goes on.
    pub async fn wait_until_settled(&self, shard: ShardId, timeout: Duration) -> Result<(), Error> {
        self.0.wait_until_settled(shard, timeout).await
    }
}
