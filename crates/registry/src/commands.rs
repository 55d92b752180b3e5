//! What each command does, one file per command. They change hosts, shards and policies; the plan then moves replicas.

mod add_host;
mod announce;
mod buckets;
mod create_shard;
mod delete_policy;
mod delete_shard;
mod drain_host;
mod invite;
mod left;
mod liveness;
pub(crate) mod recovery;
mod remove_host;
mod replace_host;
mod replicas;
mod reports;
mod set_address;
mod set_policy;
mod set_replication;
mod standby;
mod tag_host;
mod undrain_host;
mod update_shard;
pub(crate) mod upgrade;

use z4_types::{ClusterVersion, HostId, ShardId};

use crate::host::HostRecord;
use crate::plan::host_selection::PlacementChoice;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::ShardRecord;

impl Registry {
    /// Returns a member of the cluster, to change it.
    fn member_mut(&mut self, host: &HostId) -> Result<&mut HostRecord, RegistryRefusal> {
        self.hosts
            .iter_mut()
            .find(|each| each.id == *host && each.is_member())
            .ok_or_else(|| RegistryRefusal::NotFound(host.clone()))
    }

    /// Returns an error if a member other than `host` has this address. With the same address, two hosts would be
    /// mistaken for each other.
    fn require_free(&self, address: &str, host: &HostId) -> Result<(), RegistryRefusal> {
        match self.members().find(|each| each.address == address && each.id != *host) {
            Some(other) => {
                Err(RegistryRefusal::AddressInUse { address: address.to_owned(), host: other.id.clone() })
            }
            None => Ok(()),
        }
    }

    fn require_shard(&self, shard: ShardId) -> Result<&ShardRecord, RegistryRefusal> {
        self.shard(shard).ok_or(RegistryRefusal::NoShard(shard))
    }

    /// Returns an error if a shard has no host left for its voters, now that `host` is no longer active.
    fn require_other_places(&self, host: &HostId) -> Result<(), RegistryRefusal> {
        for shard in self.shards.iter().filter(|shard| shard.voters().any(|voter| voter.host == *host)) {
            let choice = PlacementChoice::new(self, shard);
            if !choice.voters().is_empty() {
                continue;
            }
            if shard.with_role(ReplicaRole::Leaving).next().is_some() {
                return Err(RegistryRefusal::StillMoving(shard.id));
            }
            let why = format!("without host {host}, {}", choice.lack_of_voters().unwrap_or_default());
            return Err(RegistryRefusal::Unplaceable { name: shard.name.clone(), why });
        }
        Ok(())
    }

    /// Returns an error unless most of the voters that the plan would choose are working. A replica that has begun to
    /// leave cannot be called back, so it must not begin if it could not finish.
    fn require_working_voters(&self, shard: &ShardRecord) -> Result<(), RegistryRefusal> {
        let voters = PlacementChoice::new(self, shard).voters();
        let works = |host: &HostRecord| {
            host.is_up() && shard.on(&host.id).is_none_or(|replica| replica.stopped.is_none())
        };
        if 2 * voters.iter().filter(|host| works(host)).count() > voters.len() {
            return Ok(());
        }
        Err(RegistryRefusal::Invalid(format!(
            "{shard} would have no working majority; first bring back its missing or stopped voters"
        )))
    }

    /// Calls [`Registry::require_working_voters`] for each shard that loses a voter with `hosts`.
    fn require_working_voters_without(&self, hosts: &[HostId]) -> Result<(), RegistryRefusal> {
        let mut affected =
            self.shards.iter().filter(|shard| shard.voters().any(|voter| hosts.contains(&voter.host)));
        affected.try_for_each(|shard| self.require_working_voters(shard))
    }

    /// Makes a `change` that can affect the voters of all shards, and calls [`Registry::require_working_voters`] for
    /// each shard that passed that check before.
    pub(crate) fn keeping_majorities(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), RegistryRefusal>,
    ) -> Result<(), RegistryRefusal> {
        let before = self.clone();
        change(self)?;
        if !self.has_version(ClusterVersion::THIRD) {
            return Ok(());
        }
        let has_worked =
            |shard: &&ShardRecord| before.has_majority(shard) && before.require_working_voters(shard).is_ok();
        self.shards.iter().filter(has_worked).try_for_each(|shard| self.require_working_voters(shard))
    }

    /// Returns an error if `host` is the only active host.
    fn require_another_active(&self, host: &HostId) -> Result<(), RegistryRefusal> {
        if self.active_hosts().any(|each| each.id != *host) {
            Ok(())
        } else {
            Err(RegistryRefusal::LastVoter(host.clone()))
        }
    }
}
