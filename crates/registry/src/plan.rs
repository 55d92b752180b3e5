//! The plan decides on which hosts the replicas of every shard should be. It runs after every command.
//!
//! It has two parts. *Repair* gives each shard the replicas that its placement asks for (`plan/host_selection.rs`).
//! *Levelling* then moves voters from fuller hosts to emptier ones, within the same rules (`plan/rebalance.rs`).
//!
//! Most commands concern one shard, and only that one is planned again. All shards are looked at when a host changes.
//!
//! # How much moves at once
//! If a host with a thousand replicas is lost, a thousand snapshots at once would harm the hosts that are left. So at
//! most [`MOVES_MAX`] shards copy data at the same time. The others wait ([`Registry::backlog`]), and the next one
//! begins when a leader reports that its copy is complete. A copy that cannot go on, because its host is missing or
//! its shard has no majority, does not count. Otherwise a few stuck shards would hold up all others.
//!
//! # When nothing moves
//! A shard whose majority is missing is left as it is. Its Raft group could not change its members anyway, and the
//! missing replicas may have the only copies of some entries. If most hosts of the cluster are missing, no data moves
//! at all: that is probably a fault of the network, and the few hosts that are left could not take everything.
//!
//! # Invariants
//! - Running the plan again changes nothing.
//! - A shard always has a voter. A replica that has begun to leave is never wanted again, unless it still votes and
//!   all its successors have failed before they got their votes (ADR-0019).
//! # Not here
//! - The order in which members are changed so that a majority always works: `membership_steps.rs`.
//! # Caveats
//! - Every replica of shard 0 runs the plan by itself. Hosts with different plans would place replicas differently
//!   for the same command. So a new version of the plan needs new commands that use it.

pub(crate) mod host_selection;
mod problems;
mod rebalance;
mod voter_count;

use std::collections::BTreeSet;

use z4_types::{ClusterVersion, HostId, ShardId};

use crate::host::{HostRecord, HostStatus};
use crate::limits::MOVES_MAX;
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};

use host_selection::{PlacementChoice, Target};
pub use rebalance::VoterMove;
pub use voter_count::voters_for;

impl Registry {
    /// Returns whether `shard` has arrived: the plan has nothing more to repair, and its Raft group has the wanted
    /// members. It may still lack replicas for which there is no host: see [`Registry::problems`].
    #[must_use]
    pub fn is_placed(&self, shard: &ShardRecord) -> bool {
        // Nobody should have to wait for a standby whose link is cut.
        let is_cut_off = |host: &HostRecord| host.is_standby() && !host.is_up();
        let is_done = |replica: &Replica| {
            replica.observed == Some(replica.role) || self.host(&replica.host).is_some_and(is_cut_off)
        };
        shard.replicas.iter().all(is_done) && PlacementChoice::new(self, shard).target().is_none()
    }

    /// Returns the hosts that will have the voters of `shard` once its leaving replicas are gone. It is empty if no
    /// replica is leaving.
    #[must_use]
    pub fn eventual_voters(&self, shard: &ShardRecord) -> BTreeSet<HostId> {
        if shard.replicas.iter().all(Replica::is_wanted) {
            return BTreeSet::new();
        }
        let mut later = shard.clone();
        later.replicas.retain(Replica::is_wanted);
        PlacementChoice::new(self, &later).voters().into_iter().map(|host| host.id.clone()).collect()
    }

    /// Returns how many shards are copying their data to a new replica.
    #[must_use]
    pub fn moves(&self) -> usize {
        self.shards.unsettled().filter(|shard| self.is_copying(shard)).count()
    }

    /// Returns whether more than half of the members are missing or lost. The standby does not count. Since cluster
    /// version 3, neither does a drained host that is down, because it was drained in order to be stopped.
    #[must_use]
    pub fn is_majority_missing(&self) -> bool {
        let is_excused = |host: &HostRecord| {
            host.status == HostStatus::Draining && !host.is_up() && self.has_version(ClusterVersion::THIRD)
        };
        let expected = || self.main_hosts().filter(|host| !is_excused(host));
        2 * expected().filter(|host| !host.is_up()).count() > expected().count()
    }

    /// Places replicas after a command. `before` is the registry without that command.
    pub(crate) fn plan(&mut self, before: &Self) {
        let changed = self.shards.changed_since(&before.shards);
        let start = changed.last().copied().unwrap_or(ShardId(0));
        let concerns_all = self.hosts != before.hosts
            || self.replication != before.replication
            || self.is_replication_automatic != before.is_replication_automatic;
        let mut moves = self.moves();
        // A shard that is restored has a replica already, which waits for its rows.
        let new: Vec<_> = changed
            .iter()
            .filter(|id| id.0 >= before.next_shard && self.replicas_of(**id).is_empty())
            .collect();
        self.repair(ShardId(0), &mut moves);
        for shard in &changed {
            self.repair(*shard, &mut moves);
        }
        if concerns_all || self.backlog && moves < MOVES_MAX {
            self.backlog = false;
            for shard in self.shards.clone().starting_near(start) {
                self.repair(shard.id, &mut moves);
                if self.backlog && !concerns_all {
                    break;
                }
            }
        }
        for shard in new {
            self.shards.update(*shard, |shard| shard.start(before.is_known()));
        }
        // A new shard goes to the emptiest hosts anyway, and searching all shards would make creating them slow.
        if self.next_shard == before.next_shard && (concerns_all || !changed.is_empty()) {
            self.level_new(before.next_replica);
            self.level_counts(start);
        }
    }

    /// Gives one shard the replicas that its placement asks for, unless it has to wait. `moves` is kept equal to
    /// [`Registry::moves`].
    fn repair(&mut self, id: ShardId, moves: &mut usize) {
        let Some(shard) = self.shard(id) else { return };
        let Some(target) = PlacementChoice::new(self, shard).target() else { return };
        // A new shard has no data to copy, and every member has the registry already.
        if shard.replicas.is_empty() || shard.is_registry() {
            return self.adopt(id, target);
        }
        if self.is_majority_missing() || !self.has_majority(shard) {
            return;
        }
        let was_copying = self.is_copying(shard);
        if *moves >= MOVES_MAX && !was_copying && target.keys().any(|host| shard.on(host).is_none()) {
            self.backlog = true;
            return;
        }

        let mut in_groups = shard.replicas.iter().filter(|replica| !replica.group.is_empty());
        let frees_learner =
            in_groups.any(|one| target.get(&one.host).is_some_and(|(_, group)| group.is_empty()));
        self.adopt(id, target);
        *moves = *moves + usize::from(self.is_copying(&self.shards[id])) - usize::from(was_copying);

        // A learner that leaves its group but stays can serve in another one. No report follows that would plan again.
        if frees_learner && self.has_version(ClusterVersion::SECOND) {
            self.repair(id, moves);
        }
    }

    /// Makes `target` the wanted replicas of a shard. All others leave.
    fn adopt(&mut self, id: ShardId, mut target: Target) {
        let mut shard = self.shards[id].clone();
        for replica in &mut shard.replicas {
            (replica.role, replica.group) =
                target.remove(&replica.host).unwrap_or((ReplicaRole::Leaving, String::new()));
        }
        for (host, (role, group)) in target {
            shard.replicas.push(Replica { group, ..Replica::new(self.draw_replica(), host, role) });
        }
        self.shards.insert(shard);
    }

    pub(crate) fn is_copying(&self, shard: &ShardRecord) -> bool {
        let copies =
            |replica: &Replica| replica.is_wanted() && replica.observed.is_none() && self.works(replica);
        !shard.is_registry() && shard.replicas.iter().any(copies) && self.has_majority(shard)
    }

    /// Returns whether most of the replicas that really vote are working, as far as the registry knows.
    pub(crate) fn has_majority(&self, shard: &ShardRecord) -> bool {
        self.most_work(shard.replicas.iter().filter(|replica| replica.observed == Some(ReplicaRole::Voter)))
    }

    pub(crate) fn most_work<'a>(&self, replicas: impl Iterator<Item = &'a Replica>) -> bool {
        replicas.map(|replica| if self.works(replica) { 1 } else { -1 }).sum::<i32>() > 0
    }

    fn works(&self, replica: &Replica) -> bool {
        replica.stopped.is_none() && self.host(&replica.host).is_some_and(HostRecord::is_up)
    }
}
