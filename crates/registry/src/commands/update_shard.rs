//! The command UpdateShard: gives a shard a new placement. It also undoes what operators have fixed by hand, so the
//! plan is free to move those replicas again.
//!
//! A placement that can be met in part is accepted, because the missing hosts may come later. One that no host fits
//! is refused, because it is most likely a typing mistake.

use z4_types::ShardId;

use crate::host::{Host, Liveness};
use crate::placement::Placement;
use crate::plan::choice::Choice;
use crate::refusal::Refusal;
use crate::registry::Registry;
use crate::role::Role;
use crate::shard::Shard;

impl Registry {
    pub(crate) fn update_shard(&mut self, id: ShardId, placement: &Placement) -> Result<(), Refusal> {
        placement.check()?;
        let shard = Shard { placement: placement.clone(), adjusted: None, ..self.require_shard(id)?.clone() };
        if shard.is_registry() && (placement.cover.is_some() || !placement.learners.is_empty()) {
            let text = "every host has a replica of the registry already; leave out learners and cover";
            return Err(Refusal::Invalid(text.into()));
        }
        self.require_placeable(&shard)?;
        // A pinned voter goes before all others, so the plan could give up working voters for one that is down.
        let pinned = placement.pinned.iter().filter(|(_, role)| **role == Role::Voter);
        if let Some(host) =
            pinned.filter_map(|(id, _)| self.host(id)).find(|host| host.liveness != Liveness::Up)
        {
            let text =
                format!("host {} is {}; start it before you pin a voter to it", host.id, host.liveness);
            return Err(Refusal::Invalid(text));
        }
        self.shards.insert(shard);
        Ok(())
    }

    /// Returns an error if the placement names an unknown host, or if not even one voter can be placed.
    pub(super) fn require_placeable(&self, shard: &Shard) -> Result<(), Refusal> {
        let mut named = shard.placement.pinned.keys().chain(&shard.placement.avoided);
        if let Some(unknown) = named.find(|host| !self.host(host).is_some_and(Host::is_member)) {
            return Err(Refusal::NotFound(unknown.clone()));
        }
        let choice = Choice::new(self, shard);
        match choice.lack_of_voters() {
            Some(why) if choice.fit_voters().is_empty() => {
                Err(Refusal::Unplaceable { name: shard.name.clone(), why })
            }
            _ => Ok(()),
        }
    }
}
