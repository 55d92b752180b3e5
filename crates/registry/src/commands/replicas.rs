//! The commands with which an operator creates, deletes, promotes, demotes or moves a single replica.
//!
//! If they changed only the replica, the plan would undo that at once. So they also change the rules: the host that
//! gets a replica is pinned, the host that loses one is avoided, and the number of voters follows.
//!
//! These rules are kept apart from the placement that the shard was created with ([`ShardRecord::adjusted`]). A program
//! creates its shards at every start, and must not get a conflict because an operator has moved a replica.

use z4_types::{HostId, ShardId};

use crate::host::{HostRecord, HostStatus};
use crate::limits::{MOVES_MAX, REPLICATION_MAX};
use crate::placement::PlacementRules;
use crate::plan::host_selection::PlacementChoice;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};

impl Registry {
    pub(crate) fn create_replica(
        &mut self,
        id: ShardId,
        host: &HostId,
        learner: bool,
    ) -> Result<(), RegistryRefusal> {
        let mut shard = self.require_shard(id)?.clone();
        let role = if learner { ReplicaRole::Learner } else { ReplicaRole::Voter };
        self.add_replica(&mut shard, host, role, String::new())?;
        self.adjust(shard, Some(host))
    }

    pub(crate) fn delete_replica(&mut self, id: ShardId, host: &HostId) -> Result<(), RegistryRefusal> {
        let (mut shard, old) = self.require_replica(id, host)?;
        if shard.is_registry() {
            let text = "every host needs its replica of the registry; demote it, or remove the host";
            return Err(RegistryRefusal::Invalid(text.into()));
        }
        release(&mut shard, host);
        adjusted(&mut shard).learners.retain(|name, learners| {
            learners.count -= u32::from(*name == old.group);
            learners.count > 0
        });
        self.adjust(shard, None)
    }

    /// Promotes or demotes a replica.
    pub(crate) fn change_role(
        &mut self,
        id: ShardId,
        host: &HostId,
        role: ReplicaRole,
    ) -> Result<(), RegistryRefusal> {
        let (mut shard, old) = self.require_replica(id, host)?;
        if old.role == role {
            return Ok(());
        }
        shard.set_role(host, role);
        pin(&mut shard, host, role);
        self.adjust(shard, (role == ReplicaRole::Voter).then_some(host))
    }

    pub(crate) fn move_replica(
        &mut self,
        id: ShardId,
        from: &HostId,
        to: &HostId,
    ) -> Result<(), RegistryRefusal> {
        let (mut shard, old) = self.require_replica(id, from)?;
        let is_learner = |replica: &Replica| replica.role == ReplicaRole::Learner;
        if shard.is_registry() && old.role == ReplicaRole::Voter && shard.on(to).is_some_and(is_learner) {
            // Both hosts keep their replicas of the registry. Only the vote moves.
            shard.set_role(to, ReplicaRole::Voter);
            pin(&mut shard, to, ReplicaRole::Voter);
        } else {
            self.add_replica(&mut shard, to, old.role, old.group)?;
        }
        release(&mut shard, from);
        self.adjust(shard, Some(to))
    }

    pub(crate) fn prefer_leader(&mut self, id: ShardId, replica: u64) -> Result<(), RegistryRefusal> {
        let shard = self.require_shard(id)?;
        if shard.voters().all(|voter| voter.id != replica) {
            return Err(RegistryRefusal::Invalid(format!("replica {replica} is not a voter of {shard}")));
        }
        self.shards.update(id, |shard| shard.preferred_leader = Some(replica));
        Ok(())
    }

    /// Returns copies of a shard and of its voter or learner on `host`.
    fn require_replica(&self, id: ShardId, host: &HostId) -> Result<(ShardRecord, Replica), RegistryRefusal> {
        let shard = self.require_shard(id)?;
        self.host(host).ok_or_else(|| RegistryRefusal::NotFound(host.clone()))?;
        match shard.on(host) {
            Some(_) if self.is_standby(host) => Err(RegistryRefusal::Invalid(format!(
                "host {host} belongs to the standby, which has a learner of every shard; promote or remove the host"
            ))),
            Some(replica) if replica.is_wanted() => Ok((shard.clone(), replica.clone())),
            _ => Err(RegistryRefusal::NoReplica { host: host.clone(), shard: id }),
        }
    }

    fn add_replica(
        &mut self,
        shard: &mut ShardRecord,
        host: &HostId,
        role: ReplicaRole,
        group: String,
    ) -> Result<(), RegistryRefusal> {
        self.member_mut(host)?;
        match shard.on(host) {
            Some(known) if known.is_wanted() => {
                return Err(RegistryRefusal::ReplicaExists { host: host.clone(), shard: shard.id });
            }
            Some(_) => return Err(RegistryRefusal::StillMoving(shard.id)),
            None if self.moves() >= MOVES_MAX && !self.is_copying(shard) => {
                return Err(RegistryRefusal::TooManyMoves);
            }
            None => {}
        }
        shard.replicas.push(Replica { group, ..Replica::new(self.draw_replica(), host.clone(), role) });
        pin(shard, host, role);
        Ok(())
    }

    /// Stores the changed `shard`, if that is safe. `gains` is the host that gets a replica or a vote.
    fn adjust(&mut self, mut shard: ShardRecord, gains: Option<&HostId>) -> Result<(), RegistryRefusal> {
        let old = &self.shards[shard.id];
        let voters = shard.voters().count();
        let refuse = |why: String| Err(RegistryRefusal::Invalid(format!("{old} {why}")));
        if voters == 0 {
            return refuse(
                "would have no voter left; first create another replica, or delete the shard".into(),
            );
        }
        if voters > REPLICATION_MAX as usize {
            return refuse(format!("can have at most {REPLICATION_MAX} voters; use a learner"));
        }

        // Otherwise the plan would bring back the old number of voters.
        if voters != old.voters().count() {
            adjusted(&mut shard).voters = Some(voters as u32);
        }

        // The pin of a host that is lost or drained must not push out this change when the host comes back.
        let voting: Vec<HostId> = shard.voters().map(|replica| replica.host.clone()).collect();
        adjusted(&mut shard).pinned.retain(|host, role| *role != ReplicaRole::Voter || voting.contains(host));

        // An operator's choice must meet the same placement as the plan's.
        if let Some((host, replica)) = gains.and_then(|host| self.host(host).zip(shard.on(host))) {
            let choice = PlacementChoice::new(self, &shard);
            let crowding = choice
                .crowding(host, &choice.voters_besides(&host.id))
                .filter(|_| replica.role == ReplicaRole::Voter);
            if let Some(obstacle) = choice.obstacle(host, replica.role).or(crowding) {
                let name = shard.name.clone();
                let why = format!("{} {obstacle}", host.id);
                return Err(inactive_host(host, &why).unwrap_or(RegistryRefusal::Unplaceable { name, why }));
            }
        }

        // Both the old and the new voters need a majority, or the change could never finish.
        if !self.has_majority(old) || !self.most_work(shard.voters()) {
            return refuse(
                "would have no working majority; first bring back its missing or stopped voters".into(),
            );
        }
        self.shards.insert(shard);
        Ok(())
    }
}

/// Returns a refusal that says how to activate `host`, if its status keeps it from voting.
pub(super) fn inactive_host(host: &HostRecord, why: &str) -> Option<RegistryRefusal> {
    let verb = match host.status {
        HostStatus::Learner | HostStatus::Standby => "promote",
        HostStatus::Draining => "undrain",
        HostStatus::Active | HostStatus::Removed => return None,
    };
    Some(RegistryRefusal::Invalid(format!("{why}; run `z4t host {verb} {}` first", host.id)))
}

fn adjusted(shard: &mut ShardRecord) -> &mut PlacementRules {
    shard.adjusted.get_or_insert_with(|| shard.placement.clone())
}

fn pin(shard: &mut ShardRecord, host: &HostId, role: ReplicaRole) {
    adjusted(shard).avoided.remove(host);
    adjusted(shard).pinned.insert(host.clone(), role);
}

fn release(shard: &mut ShardRecord, host: &HostId) {
    shard.set_role(host, if shard.is_registry() { ReplicaRole::Learner } else { ReplicaRole::Leaving });
    adjusted(shard).pinned.remove(host);
    adjusted(shard).avoided.insert(host.clone());
}
