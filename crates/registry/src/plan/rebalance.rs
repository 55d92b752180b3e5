//! Levelling: moves voters from fuller hosts to emptier ones, by their number and by their measured load.
//!
//! *By number*, a voter moves if its host has at least two replicas more than another one. But equal numbers are not
//! enough, because one host may have all the busy shards. So *by load*, a voter moves if its host is clearly busier
//! than another one, and the move makes the difference clearly smaller.
//!
//! Two goals could push a replica back and forth for ever. They do not, because load comes first: a move by number is
//! allowed only if it does not make the loads less even. So while the loads stay the same, every move lowers the sum
//! of the squares of the loads, or keeps it and lowers the sum of the squares of the numbers. That must end.
//!
//! Loads do change, though. Therefore the plan never moves by load on its own. The controller asks for the next move
//! once a minute, and makes it only if the same host was too full the minute before.
//!
//! Levelling is never urgent. It waits for repairs and for missing hosts, takes only healthy shards, and moves one
//! voter of a shard at a time. It leaves pinned voters alone and never makes the spread over zones worse.

use std::collections::{BTreeSet, VecDeque};

use z4_types::{HostId, ShardId};

use super::host_selection::PlacementChoice;
use crate::host::{HostLiveness, HostRecord};
use crate::limits::{LEVELLING_MOVES_MAX, MOVES_MAX};
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};
use crate::shards::HostUsage;

/// Hosts whose loads differ by less than this many KiB/s count as equally busy. It is about a thousand small writes a
/// second, which is not worth copying a shard for.
const LOAD_GAP_MIN: u64 = 256;

/// The move of a voter from one host to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterMove {
    /// The shard whose voter moves.
    pub shard: ShardId,
    /// The host that has the voter now.
    pub from: HostId,
    /// The host that gets it.
    pub to: HostId,
}

impl Registry {
    /// Returns the move that would make the hosts more even, if there is one and nothing else is moving.
    #[must_use]
    pub fn next_levelling(&self) -> Option<VoterMove> {
        if !self.may_level() || self.moves() > 0 {
            return None;
        }
        self.move_by_load().or_else(|| self.move_by_count(ShardId(0)))
    }

    /// Begins `step` if it is still the right one.
    pub(crate) fn level(&mut self, step: &VoterMove) {
        if self.next_levelling().as_ref() == Some(step) {
            self.begin(step.clone());
        }
    }

    /// Levels with the voters that this command has placed, whose ids begin at `first_new`. Repair has chosen their
    /// hosts one shard at a time. They have no data yet, so choosing again is free, and saves real moves later.
    pub(super) fn level_new(&mut self, first_new: u64) {
        while let Some(chain) = self.chain_of_new(first_new) {
            for step in chain {
                self.shards.update(step.shard, |shard| {
                    shard.replicas.last_mut().expect("the new voter").host = step.to
                });
            }
        }
    }

    /// Returns moves of new voters that together take one from a fuller host and give one to an emptier host, perhaps
    /// over hosts in between. A breadth-first search finds the shortest chain.
    fn chain_of_new(&self, first_new: u64) -> Option<Vec<VoterMove>> {
        let idle = self.shards.unsettled().filter(|shard| shard.load == 0 && self.is_copying(shard));
        let newest = idle.filter_map(|shard| Some((shard, shard.replicas.last()?)));
        let new: Vec<_> = newest
            .filter(|(_, each)| each.id >= first_new && each.role == ReplicaRole::Voter)
            .take(MOVES_MAX)
            .collect();
        let hosts = self.hosts_by(|usage| usage.replicas as u64);
        hosts.iter().rev().find_map(|(start, full)| {
            let mut reached = BTreeSet::from([&start.id]);
            let mut next = VecDeque::from([(*start, Vec::new())]);
            while let Some((from, chain)) = next.pop_front() {
                if self.shards.usage(&from.id).replicas + 1 < full.replicas {
                    return Some(chain);
                }
                for (shard, _) in new.iter().filter(|(_, replica)| replica.host == from.id) {
                    for (to, _) in hosts
                        .iter()
                        .filter(|(to, _)| self.can_move(shard, from, to) && reached.insert(&to.id))
                    {
                        let step = VoterMove { shard: shard.id, from: from.id.clone(), to: to.id.clone() };
                        next.push_back((to, [&chain[..], &[step]].concat()));
                    }
                }
            }
            None
        })
    }

    /// Begins as many moves by number as are allowed at once. The search begins near the shard `start`.
    pub(super) fn level_counts(&mut self, start: ShardId) {
        while self.may_level()
            && self.moves() < LEVELLING_MOVES_MAX
            && let Some(step) = self.move_by_count(start)
        {
            self.begin(step);
        }
    }

    fn may_level(&self) -> bool {
        !self.backlog
            && !self.is_majority_missing()
            && self.active_hosts().all(|host| host.liveness != HostLiveness::Missing)
    }

    fn begin(&mut self, VoterMove { shard, from, to }: VoterMove) {
        let new = Replica::new(self.draw_replica(), to, ReplicaRole::Voter);
        self.shards.update(shard, |shard| {
            shard.set_role(&from, ReplicaRole::Leaving);
            shard.replicas.push(new);
        });
    }

    fn move_by_count(&self, start: ShardId) -> Option<VoterMove> {
        let hosts = self.hosts_by(|usage| usage.replicas as u64);
        hosts.iter().rev().find_map(|(from, full)| {
            let emptier = hosts.iter().take_while(|(_, empty)| empty.replicas + 1 < full.replicas);
            let shards = self.movable(from, start, emptier.clone().count());
            emptier.into_iter().find_map(|(to, empty)| {
                let keeps_loads =
                    |shard: &ShardRecord| shard.load == 0 || empty.load + u64::from(shard.load) <= full.load;
                let shard =
                    shards.iter().find(|shard| keeps_loads(shard) && self.can_move(shard, from, to))?;
                Some(VoterMove { shard: shard.id, from: from.id.clone(), to: to.id.clone() })
            })
        })
    }

    fn move_by_load(&self) -> Option<VoterMove> {
        let hosts = self.hosts_by(|usage| usage.load);
        hosts.iter().rev().find_map(|(from, full)| {
            let gap_min = LOAD_GAP_MIN.max(full.load / 4);
            let emptier = hosts.iter().take_while(|(_, empty)| empty.load + gap_min <= full.load);
            let shards = self.movable(from, ShardId(0), emptier.clone().count());
            emptier.into_iter().find_map(|(to, empty)| {
                // Half of the gap would be ideal. Nearly all of it would only turn the gap around.
                let gap = full.load - empty.load;
                let helps = |shard: &ShardRecord| (1..=gap * 2 / 3).contains(&u64::from(shard.load));
                let possible = shards.iter().filter(|shard| helps(shard) && self.can_move(shard, from, to));
                let shard = possible.min_by_key(|shard| u64::from(shard.load).abs_diff(gap / 2))?;
                Some(VoterMove { shard: shard.id, from: from.id.clone(), to: to.id.clone() })
            })
        })
    }

    /// Returns the hosts that take part in levelling, the emptiest first.
    fn hosts_by(&self, fullness: impl Fn(&HostUsage) -> u64) -> Vec<(&HostRecord, HostUsage)> {
        let working = self.active_hosts().filter(|host| host.is_up());
        let mut hosts: Vec<_> = working.map(|host| (host, self.shards.usage(&host.id))).collect();
        hosts.sort_by_key(|(_, usage)| (fullness(usage), usage.replicas, usage.load));
        hosts
    }

    /// Returns the settled shards that have a voter on `from`, the least busy first. Saves the search if
    /// there are no `destinations`.
    fn movable(&self, from: &HostRecord, start: ShardId, destinations: usize) -> Vec<&ShardRecord> {
        if destinations == 0 {
            return Vec::new();
        }
        let votes_there = |shard: &&ShardRecord| {
            shard.is_settled() && !shard.is_registry() && shard.voters().any(|each| each.host == from.id)
        };
        let mut shards: Vec<_> = self.shards.starting_near(start).filter(votes_there).collect();
        shards.sort_by_key(|shard| shard.load);
        shards
    }

    fn can_move(&self, shard: &ShardRecord, from: &HostRecord, to: &HostRecord) -> bool {
        let choice = PlacementChoice::new(self, shard);
        let should_lead =
            shard.on(&from.id).is_some_and(|replica| Some(replica.id) == shard.preferred_leader);
        let is_bound = should_lead || choice.rules.pinned.contains_key(&from.id) || choice.covers(from);
        if is_bound || shard.on(&to.id).is_some() || !choice.welcomes(to) {
            return false;
        }
        let others = choice.voters_besides(&from.id);
        choice.obstacle(to, ReplicaRole::Voter).or_else(|| choice.crowding(to, &others)).is_none()
            && choice.neighbours(to, &others) <= choice.neighbours(from, &others)
            && !choice.is_for_learners(to)
            && shard.voters().all(|replica| self.works(replica))
    }
}
