//! Checks that the shards can do without a member's old disk, before the member is admitted with an empty one.
//!
//! The registry checks that too, but it hears of a failure only after ten seconds. Hosts often fail together, and the
//! old disk may just not be mounted. So the other voters are asked whether they are running and know their leaders.
//!
//! Sources: ADR-0025.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use z4_registry::{HostRecord, RegistryCommand, Replica, ShardRecord};
use z4_types::{ErrorKind, ShardId};

use super::{Cluster, QUESTION_TIMEOUT};
use crate::error::Error;
use crate::peer_requests::{PeerRequest, PeerResponse};

impl Cluster {
    /// Checks the `admission` of a host, if it gives up a disk.
    ///
    /// # Errors
    /// `Registry` if the registry would refuse it too. Otherwise `Unavailable`, because an election may be all that
    /// is missing.
    pub(super) async fn require_spare_disk(&self, admission: &RegistryCommand) -> Result<(), Error> {
        let RegistryCommand::ReplaceHost { host, .. } = admission else { return Ok(()) };
        let registry = self.registry();

        let others = registry.hosts.iter().filter(|other| {
            other.id != *host && other.is_up() && !other.is_standby() && registry.holds_replicas(&other.id)
        });
        let asked =
            Vec::from_iter(others.map(|other| async move { (&other.id, self.led_shards(other).await) }));
        let answers = join_all(asked).await;

        let needs_disk = |shard: &&ShardRecord| {
            registry.lacks_majority_without(shard, host, |replica: &Replica| {
                let answer = answers.iter().find(|(other, _)| **other == replica.host);
                // A replica that has stopped knows no leader, but it still has its data.
                let led = answer.and_then(|(_, led)| led.as_ref());
                led.is_some_and(|led| led.contains(&shard.id) || replica.stopped.is_some())
            })
        };
        let Some(shard) = registry.shards.iter().find(needs_disk) else { return Ok(()) };

        registry.dry_run(admission)?;
        let text = format!(
            "host {host} has an empty disk, and {shard} has no working majority without the old disk; mount \
             that disk, or start the shard's other hosts"
        );
        Err(Error::Peer(ErrorKind::Unavailable, text))
    }

    /// Returns the shards whose replicas on `host` know a leader, or `None` if the host does not answer.
    async fn led_shards(&self, host: &HostRecord) -> Option<BTreeSet<ShardId>> {
        let leaders = if host.id == self.config.host {
            Vec::from_iter(
                self.runner.leaders().all().into_iter().map(|(shard, leader)| (shard, leader.replica)),
            )
        } else {
            let address = self.router.address(host);
            match self.ask(&address, Some(&host.id), PeerRequest::Leaders(()), QUESTION_TIMEOUT).await {
                Ok((_, PeerResponse::Leaders(all))) => all.leaders.into_iter().map(Into::into).collect(),
                _ => return None,
            }
        };
        Some(leaders.into_iter().filter(|(_, leader)| *leader > 0).map(|(shard, _)| shard).collect())
    }
}
