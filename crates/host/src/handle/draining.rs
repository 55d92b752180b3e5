//! Draining a host: its replicas move to other hosts, but it stays a member and can get replicas again later.
//!
//! As with a removed host, the question is when it can be stopped. For shards with data the registry knows the answer,
//! because it lists a replica until that has left its Raft group. The registry's own replica never leaves a member; it
//! only loses its vote. The registry calls it a learner at once, while its Raft group may still need the vote. So the
//! leader of that shard is asked who really votes.
//!
//! # Not here
//! - Moving the replicas: `controller.rs`, on the host that leads each shard.

use z4_registry::{HostRecord, Registry, RegistryCommand, RegistryRefusal};
use z4_types::HostId;

use super::HostHandle;
use crate::error::Error;
use crate::registry_shard::SHARD;

impl HostHandle {
    /// Begins to move all replicas away from a host. [`HostHandle::shards_that_need`] shows the progress. This call can
    /// be repeated.
    ///
    /// # Errors
    /// As [`HostHandle::invite`]. `Registry` if `host` is not a member, if no other host can take its replicas, or if a
    /// shard would have no working majority.
    pub async fn drain(&self, host: &HostId) -> Result<(), Error> {
        self.refuse_if_idle()?;
        let command = RegistryCommand::DrainHost { host: host.clone() };
        let is_draining = |registry: &Registry| !registry.host(host).is_some_and(HostRecord::is_active);
        self.cluster()?.change_and_hear(self.signed(command), is_draining).await
    }

    /// Lets a draining host have replicas again.
    ///
    /// # Errors
    /// As [`HostHandle::invite`].
    pub async fn undrain(&self, host: &HostId) -> Result<(), Error> {
        self.refuse_if_idle()?;
        let command = RegistryCommand::UndrainHost { host: host.clone() };
        let is_active = |registry: &Registry| registry.host(host).is_none_or(HostRecord::is_active);
        self.cluster()?.change_and_hear(self.signed(command), is_active).await
    }

    /// Returns how many shards may still need the data or the vote of `host`. At zero, a draining host can be stopped.
    /// Ask the host that leads the registry: the others cannot be sure, so they never return zero.
    ///
    /// # Errors
    /// `Stopping`; `Registry` if there is no such host; `NotLeader` if this host cannot tell whether it is drained.
    pub async fn shards_that_need(&self, host: &HostId) -> Result<usize, Error> {
        let members = self.router().local.look(|driver| driver.members(SHARD)).await?;
        let registry = self.registry();
        let known = registry.host(host).ok_or_else(|| RegistryRefusal::NotFound(host.clone()))?;
        // A new leader may not have applied the command that drains the host yet.
        if known.is_active() && !members.as_ref().is_some_and(|members| members.settled) {
            return Err(Error::NotLeader(SHARD));
        }
        let replica = registry.replica_on(SHARD, host);
        let may_vote = members.is_none_or(|members| {
            !members.settled || replica.is_some_and(|replica| members.membership.is_voter(replica.id))
        });
        let with_data = registry.shards.iter().filter(|shard| shard.id != SHARD && shard.on(host).is_some());
        Ok(with_data.count() + usize::from(may_vote))
    }
}
