//! The command ReplaceHost: a member has lost its disk and comes back under its old name with an empty one.
//!
//! An empty disk has forgotten how the old replicas voted, so it must not answer under their ids. That is why the old
//! replicas are deleted at once, instead of leaving step by step, and new replicas with new ids take their places.
//!
//! The old disk may be intact and just not mounted. So it is kept while a shard has no majority without it (ADR-0025).
//!
//! It is harder if the member's data directory was never recorded. There are two possibilities, and the registry
//! cannot tell which one is true:
//! - The member has voted, and then lost its disk before its announcement was committed. Then it needs new replicas.
//! - The member has never run. It is one of the hosts that form the cluster together, and starts last. Then new
//!   replicas do no harm, as long as the other hosts can elect leaders without it. If they cannot, its own vote is
//!   needed, and it has to keep the replicas that it has.
//!
//! So the member gets new replicas if the other hosts can do without it, and keeps its old ones otherwise.
//!
//! # Caveats
//! - Suppose that a member loses its disk before it was recorded, while most other members are not recorded
//!   either. Then it is treated like one that has never run.
//! - The registry hears of a failure only after ten seconds. So whoever proposes this command first asks the other
//!   voters, and checks their answers with [`Registry::lacks_majority_without`].

use z4_types::HostId;

use crate::command::check;
use crate::host::HostRecord;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};

/// Returns whether `shard` would be lost with the disk of `host`. Learners cannot elect a leader, so they do not save
/// it. The registry is an exception: it runs this command, so it has a leader.
fn depends_on(shard: &ShardRecord, host: &HostId) -> bool {
    let only_learns = |replica: &Replica| {
        !shard.is_registry()
            && replica.role == ReplicaRole::Learner
            && replica.observed != Some(ReplicaRole::Voter)
    };
    shard.on(host).is_some() && shard.replicas.iter().all(|each| each.host == *host || only_learns(each))
}

impl Registry {
    pub(crate) fn replace_host(
        &mut self,
        host: &HostId,
        instance: u64,
        address: &str,
    ) -> Result<(), RegistryRefusal> {
        check::instance(instance)?;
        check::address(address)?;
        self.require_free(address, host)?;
        self.withdraw(address);

        // A member whose directory was never recorded keeps its replicas if the others need its vote (see the module's
        // essay).
        let needed = !self.can_do_without(host);
        let member = self.member_mut(host)?;
        let never_there = member.instance == 0 && needed;
        let again = member.instance == instance;

        // A directory that was replaced once never comes back.
        if member.is_former(instance) {
            return Err(RegistryRefusal::Removed(host.clone()));
        }
        if !again {
            member.retire_instance();
            member.instance = instance;
        }
        if member.address != address {
            member.address = address.into();
            // The host will announce its doors again.
            member.doors.clear();
        }

        // The same directory asks again, because the answer was lost. It has its new replicas already.
        if again {
            return Ok(());
        }

        // The old disk may be intact and just not mounted, so we do not give it up while a shard depends on it.
        let needs_disk =
            |shard: &&ShardRecord| depends_on(shard, host) || !never_there && self.needs_vote_of(shard, host);
        if let Some(shard) = self.shards.iter().find(needs_disk) {
            return Err(RegistryRefusal::DiskNeeded { host: host.clone(), shard: shard.id });
        }
        if !never_there {
            self.renew_replicas(host);
        }
        Ok(())
    }

    /// Returns whether every shard would still have a leader if the replicas of `host` were replaced by new ones.
    pub(crate) fn can_renew_replicas(&self, host: &HostId) -> bool {
        let needs_disk = |shard: &ShardRecord| depends_on(shard, host) || self.needs_vote_of(shard, host);
        self.can_do_without(host) && !self.shards.iter().any(needs_disk)
    }

    /// Returns whether the other hosts can elect leaders without `host`. For this, each shard with a replica on
    /// `host` needs most of its voters on other hosts whose data directories are recorded. Replicas that are leaving
    /// count as voters, and so do the replicas of the registry on hosts that are being drained, because their votes
    /// may still be needed.
    fn can_do_without(&self, host: &HostId) -> bool {
        self.shards.iter().filter(|shard| shard.on(host).is_some()).all(|shard| {
            let is_there = |other: &HostId| self.host(other).is_some_and(|known| known.instance != 0);
            let leaves = |other: &HostId| {
                self.host(other).is_some_and(|known| !known.is_active() && !known.is_standby())
            };
            let counts = || {
                shard.replicas.iter().filter(|each| each.role != ReplicaRole::Learner || leaves(&each.host))
            };
            let there = counts().filter(|each| each.host != *host && is_there(&each.host)).count();
            2 * there > counts().count()
        })
    }

    /// Returns whether `shard` has too few other voters to elect a leader. Those on missing hosts may never come back.
    /// One that was replaced a moment ago still counts in the Raft group; it is no longer listed, but its successor is.
    fn needs_vote_of(&self, shard: &ShardRecord, host: &HostId) -> bool {
        self.lacks_majority_without(shard, host, |_| true)
    }

    /// Returns whether `shard` needs the vote of `host`, if other voters count only when they are up and `is_working`.
    pub fn lacks_majority_without(
        &self,
        shard: &ShardRecord,
        host: &HostId,
        is_working: impl Fn(&Replica) -> bool,
    ) -> bool {
        let voting = || shard.replicas.iter().filter(|replica| replica.observed == Some(ReplicaRole::Voter));
        let helps = |replica: &&Replica| {
            replica.host != *host
                && self.host(&replica.host).is_some_and(HostRecord::is_up)
                && is_working(replica)
        };
        let all = voting().count().max(shard.voters().count());
        !shard.is_registry()
            && voting().any(|replica| replica.host == *host)
            && 2 * voting().filter(helps).count() <= all
    }

    fn renew_replicas(&mut self, host: &HostId) {
        for shard in &self.shards.clone() {
            let Some(old) = shard.on(host) else { continue };
            let mut shard = shard.clone();
            shard.replicas.retain(|replica| replica.id != old.id);
            if old.is_wanted() {
                let new = Replica::new(self.draw_replica(), host.clone(), old.role);
                shard.replicas.push(Replica { group: old.group.clone(), ..new });
            }
            self.shards.insert(shard);
        }
    }
}
