//! The command UpdateShard: gives a shard a new placement. It also undoes what operators have fixed by hand, so the
//! plan is free to move those replicas again.
//!
//! A placement that can be met in part is accepted, because the missing hosts may come later. One that no host fits
//! is refused, because it is most likely a typing mistake.

use z4_types::{ClusterVersion, ShardId};

use super::replicas::inactive_host;
use crate::host::HostRecord;
use crate::placement::PlacementRules;
use crate::plan::host_selection::PlacementChoice;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::ShardRecord;

impl Registry {
    pub(crate) fn update_shard(
        &mut self,
        id: ShardId,
        placement: &PlacementRules,
    ) -> Result<(), RegistryRefusal> {
        placement.check()?;
        let old = self.require_shard(id)?;
        let shard = ShardRecord {
            placement: placement.clone(),
            adjusted: None,
            preferred_leader: None,
            ..old.clone()
        };
        if shard.is_registry() && (placement.cover.is_some() || !placement.learners.is_empty()) {
            let text = "every host has a replica of the registry already; leave out learners and cover";
            return Err(RegistryRefusal::Invalid(text.into()));
        }
        self.require_placeable(&shard)?;
        // An update repeats the earlier rules, so only new pins are checked.
        let is_pinned = |rules: &PlacementRules, host: &HostRecord| {
            rules.pinned.get(&host.id) == Some(&ReplicaRole::Voter)
        };
        let is_new_pin = |host: &&HostRecord| is_pinned(placement, host) && !is_pinned(old.rules(), host);
        if let Some(host) = self.hosts.iter().filter(is_new_pin).find(|host| !host.is_up()) {
            let text =
                format!("host {} is {}; start it before you pin a voter to it", host.id, host.liveness);
            return Err(RegistryRefusal::Invalid(text));
        }
        let inactive = |host: &HostRecord| inactive_host(host, &format!("{} is {}", host.id, host.status));
        if self.has_version(ClusterVersion::THIRD)
            && let Some(refusal) = self.hosts.iter().filter(is_new_pin).find_map(inactive)
        {
            return Err(refusal);
        }
        if self.has_majority(old) {
            self.require_working_voters(&shard)?;
        }
        self.shards.insert(shard);
        Ok(())
    }

    /// Returns an error if the placement names an unknown host, or if not even one voter can be placed.
    pub(super) fn require_placeable(&self, shard: &ShardRecord) -> Result<(), RegistryRefusal> {
        // Updates and splits repeat the rules of a shard, and those can name hosts that were removed since.
        let names =
            |rules: &PlacementRules, host| rules.pinned.contains_key(host) || rules.avoided.contains(host);
        let is_known = |host| {
            self.host(host).is_some_and(HostRecord::is_member)
                || self.shards.iter().any(|each| names(each.rules(), host) || names(&each.placement, host))
        };
        let mut named = shard.placement.pinned.keys().chain(&shard.placement.avoided);
        if let Some(unknown) = named.find(|host| !is_known(*host)) {
            return Err(RegistryRefusal::NotFound(unknown.clone()));
        }
        let choice = PlacementChoice::new(self, shard);
        match choice.lack_of_voters() {
            Some(why) if choice.fit_voters().is_empty() => {
                Err(RegistryRefusal::Unplaceable { name: shard.name.clone(), why })
            }
            _ => Ok(()),
        }
    }
}
