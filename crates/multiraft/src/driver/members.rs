//! Members and leaders: what the controller of a host needs from the driver.
//!
//! # Not here
//! - Which replicas there should be: the registry. Which step comes next: the controller in `z4-host`.

use std::collections::{BTreeMap, BTreeSet};

use z4_consensus::{Error, MembershipChange};
use z4_types::{HostId, Index, ShardId};

use super::Driver;
use crate::machine::StateMachine;
use crate::replica::MembershipStatus;

impl<M: StateMachine> Driver<M> {
    /// Sets on which host each replica of a shard runs. Messages for other replicas are dropped, unless they
    /// answer a message from such a replica.
    pub fn set_routes(&mut self, shard: ShardId, routes: &BTreeMap<u64, HostId>) {
        self.post.set_routes(shard, routes);
        self.hibernation.touch(shard);
    }

    /// Sets the hosts of the standby. They get their entries in batches, at most a tick late.
    pub fn set_standby(&mut self, hosts: BTreeSet<HostId>) {
        self.post.standby = hosts;
    }

    /// Returns the shards that have a replica here.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.replicas.keys().copied()
    }

    /// Returns the members of a shard as the replica here knows them, or None if there is no replica.
    #[must_use]
    pub fn members(&self, shard: ShardId) -> Option<MembershipStatus> {
        self.replicas.get(&shard).map(crate::replica::Replica::members)
    }

    /// Returns the monotonic time of the host.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.clock.monotonic_ns()
    }

    /// Returns for each replica its shard, how many bytes of log it has committed since it started, and whether it
    /// leads.
    #[must_use]
    pub fn log_bytes(&self) -> Vec<(ShardId, u64, bool)> {
        self.replicas.iter().map(|(id, local)| (*id, local.log_bytes, local.consensus.is_leader())).collect()
    }

    /// Proposes a change of the members of a shard.
    ///
    /// # Errors
    /// `NotLeader`, `Transferring` or `Busy`: try again later. `Refused` if the change is not possible.
    pub fn change_members(&mut self, shard: ShardId, change: &MembershipChange) -> Result<(), Error> {
        let local = self.replicas.get_mut(&shard).ok_or(Error::NotLeader(shard))?;
        local.consensus.propose_membership(change)?;
        self.dirty.insert(shard);
        Ok(())
    }

    /// Proposes an empty entry, and returns its index. A member that stores it was working after this call.
    ///
    /// # Errors
    /// `NotLeader` or `Transferring`: try again later.
    pub fn propose_nothing(&mut self, shard: ShardId) -> Result<Index, Error> {
        let local = self.replicas.get_mut(&shard).ok_or(Error::NotLeader(shard))?;
        local.consensus.propose_nothing()?;
        self.dirty.insert(shard);
        Ok(local.consensus.last())
    }

    /// Lets the replica of `shard` start an election now, if the others would vote for it.
    pub fn campaign(&mut self, shard: ShardId) {
        if self.replicas.get_mut(&shard).is_some_and(|local| !local.is_silent() && local.consensus.campaign())
        {
            self.dirty.insert(shard);
        }
    }

    /// Hands over the leadership to another replica. Gives up after an election timeout.
    ///
    /// # Errors
    /// `NotLeader`, or `Refused` or `CannotTakeOver` with the reason.
    pub fn transfer_leader(&mut self, shard: ShardId, replica: u64) -> Result<(), Error> {
        let local = self.replicas.get_mut(&shard).ok_or(Error::NotLeader(shard))?;

        // It would ignore the hand-over, and the shard would take no writes until we give up.
        let impairment =
            self.post.host_of(shard, replica).and_then(|host| self.monitor.verdicts().others.get(host));
        if impairment.is_some_and(|impairment| impairment.is_outlier) {
            return Err(Error::CannotTakeOver(shard, "that host is impaired"));
        }
        local.consensus.transfer_leader(replica)?;
        self.dirty.insert(shard);
        Ok(())
    }

    /// Hands over the leadership of all shards, each to the voter that has the most entries. Returns how many
    /// shards are still led here although another host could lead them. Call this again until it returns zero.
    pub fn hand_over(&mut self) -> usize {
        let unwell = self.unwell_hosts();
        let mut left = 0;
        for (shard, local) in &mut self.replicas {
            let own = local.consensus.replica();
            let voters = local.consensus.voters();
            let is_well =
                |replica| self.post.host_of(*shard, replica).is_none_or(|host| !unwell.contains(host));
            let furthest = local
                .consensus
                .progress()
                .into_iter()
                .filter(|peer| peer.replica != own && peer.recent_active && voters.contains(&peer.replica))
                .max_by_key(|peer| (is_well(peer.replica), peer.matched, peer.replica));
            let Some(furthest) = furthest else { continue };
            left += 1;
            // This is refused only if the other replica is gone. The next call notices that.
            if !local.consensus.is_transferring() && local.consensus.transfer_leader(furthest.replica).is_ok()
            {
                self.dirty.insert(*shard);
            }
        }
        left
    }

    /// Removes a replica from this host: first from the log, with the next batch, and then from the database. Its
    /// requests are refused.
    pub fn remove(&mut self, shard: ShardId) {
        let Some(mut local) = self.replicas.remove(&shard) else { return };
        local.close();
        self.machines.jobs.extend(local.close_machine(true));
        if let Some(lent) = self.turns.lent.get_mut(&shard) {
            lent.removed = Some(local.machine);
        }
        self.collected.records.retain(|record| record.shard != shard);
        self.collected_promises.retain(|promise| promise.shard != shard);
        self.dirty.remove(&shard);
        self.deadlines.remove(&shard);
        self.hibernation.withdraw(shard);
        self.memory.forget(shard);
        self.post.forget(shard);
        self.leaders.remove(shard);
        self.peers.remove(shard);
    }

    /// Returns whether the log or the database still has data of a replica that was removed. The shard cannot get a
    /// new replica here before that is gone.
    #[must_use]
    pub fn is_removing(&self, shard: ShardId) -> bool {
        self.peers.is_removing(shard)
            || self.turns.lent.get(&shard).is_some_and(|lent| lent.removed.is_some())
    }
}
