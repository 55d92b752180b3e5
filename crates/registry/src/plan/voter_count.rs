//! How many voters a shard gets if nobody has chosen a number.
//!
//! People who run five hosts expect that two may fail, as with etcd. So the number follows the hosts: three voters,
//! five from five hosts on, and seven from seven on. An even number would tolerate no more than the odd one below it.
//!
//! Counting all hosts is not enough, though. A shard may require a tag that only three of them have, or want two of
//! them for learners. And more voters can make a shard weaker: with three hosts in one zone and one each in two others,
//! three voters survive the loss of any zone, but five do not. So each shard counts the hosts that it can use, and
//! grows only as far as its zones allow.
//!
//! # Invariants
//! - The failure of a host never lowers the number below the voters that a shard has. Only an operator does that.
//!
//! Sources: ADR-0047.

use std::collections::BTreeMap;

use super::host_selection::PlacementChoice;
use crate::host::{HostLiveness, HostRecord};
use crate::limits::{REPLICATION_DEFAULT, REPLICATION_MAX};
use crate::role::ReplicaRole;

/// With fewer zones than this, one of them always has half of the voters.
const ZONES_MIN: usize = 3;

/// Returns the automatic number of voters for this many hosts: 3, 5 or 7.
#[must_use]
pub fn voters_for(hosts: usize) -> u32 {
    let most = hosts.clamp(REPLICATION_DEFAULT as usize, REPLICATION_MAX as usize) as u32;
    if most.is_multiple_of(2) { most - 1 } else { most }
}

impl PlacementChoice<'_> {
    /// Returns how many voters the shard should have if its placement names no number.
    pub(super) fn default_voters(&self) -> usize {
        if !self.registry.is_replication_automatic {
            return self.registry.replication as usize;
        }
        let usable = Vec::from_iter(self.registry.active_hosts().filter(|host| self.could_vote(host)));

        // A lost host counts until its voter is replaced. After that, its successor must not make the shard grow.
        let hosts = usable
            .iter()
            .filter(|host| host.liveness != HostLiveness::Lost || self.keeps_voter(host))
            .count();
        let anywhere = self.rules.learners.values().filter(|learners| learners.tags.is_empty());
        let for_learners: usize = anywhere.map(|learners| learners.count as usize).sum();

        let mut voters = voters_for(hosts.saturating_sub(for_learners)) as usize;
        while voters > REPLICATION_DEFAULT as usize && !self.zones_allow(&usable, voters) {
            voters -= 2;
        }
        voters
    }

    fn could_vote(&self, host: &HostRecord) -> bool {
        let fits = self.misfit(host, ReplicaRole::Voter).is_none();
        fits && !self.avoids(host) && !self.is_for_learners(host)
    }

    /// Returns whether so many `voters` fit on `hosts` without a majority in one zone, or no number of them would.
    fn zones_allow(&self, hosts: &[&HostRecord], voters: usize) -> bool {
        let mut zones = BTreeMap::<_, usize>::new();
        for zone in hosts.iter().filter_map(|host| host.tags.get(self.rules.spread_key())) {
            *zones.entry(zone).or_default() += 1;
        }
        if zones.len() < ZONES_MIN && self.rules.spread.is_none() {
            return true;
        }
        let surplus: usize = zones.values().map(|size| size.saturating_sub(voters / 2)).sum();
        hosts.len() - surplus >= voters
    }
}
