//! Chooses the hosts for the replicas of one shard.
//!
//! Voters are chosen one after the other, each time the best host that is left ([`Rank`]). Hosts that have a voter
//! now take part like all others, but win when nothing more important speaks against them. So one rule adds missing
//! voters, removes surplus ones, replaces lost ones and spreads them over zones, and moves no data without a reason.
//!
//! A voter on a lost host, or on one that no longer fits the placement, is kept if no other host can take it. It may
//! come back, and a misplaced copy is better than none. Only an operator makes a shard smaller: by asking for fewer
//! voters, or by draining or removing a host.
//!
//! Since cluster version 3, that applies only to replicas that really vote. A host that is lost before its replica got
//! its vote would hold up the change forever, so that replica is given up. If it was the only wanted voter, the voter
//! that it should have replaced stays.
//!
//! Learners are chosen afterwards, among the hosts without a voter.
//!
//! # The registry
//! Every member has a replica of the registry, because it needs it to route calls. Its voters are chosen as above, and
//! all other members have learners. A removed host keeps its learner until its replicas of all other shards have left.
//! It may have been offline during its removal, and start again as the leader of such a shard. Then it must learn
//! that it has to hand over.

use std::collections::BTreeMap;
use std::fmt;

use z4_types::{ClusterVersion, HostId, ShardKind};

use crate::host::{HostLiveness, HostRecord, HostStatus};
use crate::placement::{LearnerRule, PlacementRules};
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::{Replica, ShardRecord};

/// The replicas that a shard should have, by host: the role, and the name under which the placement lists a learner.
pub(crate) type Target = BTreeMap<HostId, (ReplicaRole, String)>;

/// One shard, and everything that its choice of hosts depends on.
pub(crate) struct PlacementChoice<'a> {
    pub(super) registry: &'a Registry,
    pub(super) shard: &'a ShardRecord,
    pub(super) rules: &'a PlacementRules,
}

/// Why a host cannot get a replica. It is displayed as the rest of a sentence that begins with the host.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PlacementObstacle<'a> {
    Status(HostStatus),
    Away(HostLiveness),
    NotAnnounced,
    LacksKind(ShardKind),
    LacksTag(&'a str, &'a str),
    ForbiddenTag(&'a str, &'a str),
    NoZone(&'a str),
    ZoneIsFull(&'a str, &'a str),
    PinnedLearner,
    StillLeaving,
    Stopped,
}

/// How good a host is for the next voter. Smaller is better, and earlier fields matter more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    tier: Tier,
    /// How many of the voters chosen so far are in the same zone.
    neighbours: usize,
    is_new: bool,
    is_down: bool,
    /// Whether the placement wants learners on hosts like this one.
    is_for_learners: bool,
    lacks_data: bool,
    /// The number of replicas on the host. For the registry it is the id of the replica, so that the oldest wins.
    fullness: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Pinned,
    Fit,
    /// The host has a voter, but the placement avoids it.
    Avoided,
    /// The host is avoided, or its tags are not known yet. It can fill a gap, but no working voter moves to it.
    LastResort,
    /// The host has a voter that should move if it can.
    Misplaced,
    Lost,
}

impl<'a> PlacementChoice<'a> {
    pub(crate) fn new(registry: &'a Registry, shard: &'a ShardRecord) -> Self {
        Self { registry, shard, rules: shard.rules() }
    }

    /// Returns the replicas that the shard should have. None if it has them already.
    pub(super) fn target(&self) -> Option<Target> {
        let mut voters: Vec<&HostId> = self.voters().into_iter().map(|host| &host.id).collect();
        if voters.is_empty() {
            voters.extend(self.shard.voters().map(|replica| &replica.host));
        }
        let mut target: Target =
            voters.into_iter().map(|host| (host.clone(), (ReplicaRole::Voter, String::new()))).collect();
        for (name, learners) in &self.rules.learners {
            for host in self.learners(name, learners, &target) {
                target.insert(host.id.clone(), (ReplicaRole::Learner, name.clone()));
            }
        }
        for host in self.registry.hosts.iter().filter(|host| self.needs_replica(host)) {
            target.entry(host.id.clone()).or_insert((ReplicaRole::Learner, String::new()));
        }
        let wanted = || self.shard.replicas.iter().filter(|replica| replica.is_wanted());
        let is_reached = wanted().count() == target.len()
            && wanted().all(|each| {
                target.get(&each.host).is_some_and(|to| (to.0, &to.1) == (each.role, &each.group))
            });
        (!is_reached).then_some(target)
    }

    /// Returns the hosts that should have a voter.
    pub(crate) fn voters(&self) -> Vec<&'a HostRecord> {
        let mut chosen: Vec<&HostRecord> = Vec::new();
        let wanted = self.voters_wanted();
        while chosen.len() < wanted {
            let free =
                self.registry.active_hosts().filter(|host| chosen.iter().all(|other| other.id != host.id));
            let ranked = free.filter_map(|host| Some((self.rank(host, &chosen)?, host)));
            let Some((_, best)) = ranked.min_by(|a, b| a.0.cmp(&b.0)) else { break };
            chosen.push(best);
        }
        if chosen.is_empty() {
            chosen.extend(self.recalled_voter());
        }
        chosen
    }

    /// Returns the host of a leaving voter that must stay, because all its successors have failed before they voted.
    fn recalled_voter(&self) -> Option<&'a HostRecord> {
        let host_of = |replica: &Replica| self.registry.host(&replica.host);
        let has_failed =
            |voter: &Replica| !is_voting(voter) && host_of(voter).is_some_and(|host| !host.is_up());
        if !self.registry.has_version(ClusterVersion::THIRD) || !self.shard.voters().all(has_failed) {
            return None;
        }
        let leaving = self.shard.with_role(ReplicaRole::Leaving).filter(|replica| is_voting(replica));
        leaving.filter_map(host_of).find(|host| host.is_active() && host.is_up())
    }

    /// Returns whether `host` has a voter that the shard should keep if no other host can take it.
    pub(super) fn keeps_voter(&self, host: &HostRecord) -> bool {
        let Some(voter) = self.shard.on(&host.id).filter(|replica| replica.role == ReplicaRole::Voter) else {
            return false;
        };
        let never_arrives = host.liveness == HostLiveness::Lost && !is_voting(voter);
        !never_arrives || !self.registry.has_version(ClusterVersion::THIRD)
    }

    pub(super) fn voters_wanted(&self) -> usize {
        let default = || self.shard.placement.pinned_voters().max(self.default_voters());
        self.rules.voters.map_or_else(default, |voters| voters as usize)
    }

    /// Returns how good `host` is for a voter besides those in `chosen`. None if it cannot have one.
    fn rank(&self, host: &'a HostRecord, chosen: &[&HostRecord]) -> Option<Rank> {
        let replica = self.shard.on(&host.id);
        let is_new = !self.keeps_voter(host);
        let fits = self.misfit(host, ReplicaRole::Voter).or_else(|| self.crowding(host, chosen)).is_none();
        if is_new && (!fits || self.unavailable(host).is_some()) {
            return None;
        }
        let tier = if host.liveness == HostLiveness::Lost {
            Tier::Lost
        } else if !fits {
            Tier::Misplaced
        } else if self.rules.pinned.contains_key(&host.id) {
            Tier::Pinned
        } else if is_new && !self.welcomes(host) && !self.may_take_back(host) {
            Tier::LastResort
        } else if self.avoids(host) {
            Tier::Avoided
        } else {
            Tier::Fit
        };
        Some(Rank {
            tier,
            neighbours: self.neighbours(host, chosen),
            is_new,
            is_down: !host.is_up() || replica.is_some_and(|replica| replica.stopped.is_some()),
            is_for_learners: self.is_for_learners(host),
            lacks_data: replica.is_none_or(|replica| replica.observed.is_none()),
            fullness: if self.shard.is_registry() {
                replica.map_or(u64::MAX, |replica| replica.id)
            } else {
                self.registry.shards.usage(&host.id).replicas as u64
            },
        })
    }

    /// Returns the hosts for the learners that the placement lists under `name`, among those that are not in `taken`.
    fn learners(&self, name: &str, learners: &LearnerRule, taken: &Target) -> Vec<&'a HostRecord> {
        let rank = |host: &'a HostRecord| {
            let listed = self.shard.on(&host.id).map_or("", |replica| &replica.group);
            let is_pinned = self.rules.pinned.contains_key(&host.id);
            let is_free = !is_pinned && !self.rules.learners.contains_key(listed) && self.welcomes(host);
            let stays = listed == name;
            let possible = if stays {
                is_pinned || host.has(&learners.tags) && !self.avoids(host)
            } else {
                is_free && host.has(&learners.tags) && self.unavailable(host).is_none()
            };
            let fullness = self.registry.shards.usage(&host.id).replicas;
            (possible && !taken.contains_key(&host.id) && self.misfit(host, ReplicaRole::Learner).is_none())
                .then_some(((host.liveness == HostLiveness::Lost, !stays, !is_pinned, fullness), host))
        };
        let mut hosts: Vec<_> = self.registry.active_hosts().filter_map(rank).collect();
        hosts.sort_by_key(|(rank, _)| *rank);
        hosts.into_iter().take(learners.count as usize).map(|(_, host)| host).collect()
    }

    /// Returns whether this very host should have a replica, so that no other host could take its place.
    fn needs_replica(&self, host: &'a HostRecord) -> bool {
        let has_one = self.shard.on(&host.id).is_some_and(|replica| replica.is_wanted());
        if self.shard.is_registry() {
            return host.is_member() || has_one && self.registry.holds_data(&host.id);
        }
        let is_asked = match host.status {
            HostStatus::Active => {
                self.rules.pinned.get(&host.id) == Some(&ReplicaRole::Learner) || self.covers(host)
            }
            HostStatus::Learner => self.shard.is_kv(),
            HostStatus::Standby => true,
            HostStatus::Draining | HostStatus::Removed => false,
        };
        let can_begin = host.is_up() && self.shard.on(&host.id).is_none();
        is_asked && (has_one || can_begin) && self.misfit(host, ReplicaRole::Learner).is_none()
    }

    pub(super) fn covers(&self, host: &HostRecord) -> bool {
        self.rules.cover.as_ref().is_some_and(|tags| host.has(tags)) && self.welcomes(host)
    }

    /// Returns whether `host` may get a replica that the shard could do without.
    pub(super) fn welcomes(&self, host: &HostRecord) -> bool {
        host.announced && !self.rules.avoided.contains(&host.id)
    }

    /// Returns whether the placement itself avoids `host`, and not only because a replica was taken from it by hand.
    pub(super) fn avoids(&self, host: &HostRecord) -> bool {
        self.rules.avoided.contains(&host.id) && self.shard.placement.avoided.contains(&host.id)
    }

    /// Returns whether `host` is as good as any other again, because a voter was moved by hand to a host that is gone.
    /// It may be the only host that is left in its zone.
    fn may_take_back(&self, host: &HostRecord) -> bool {
        let pinned = self.shard.voters().filter(|voter| self.rules.pinned.contains_key(&voter.host));
        let mut pinned = pinned.filter_map(|voter| self.registry.host(&voter.host));
        host.announced
            && !self.avoids(host)
            && pinned.any(|other| !other.is_active() || other.liveness == HostLiveness::Lost)
    }

    pub(super) fn is_for_learners(&self, host: &HostRecord) -> bool {
        self.rules.learners.values().any(|learners| !learners.tags.is_empty() && host.has(&learners.tags))
    }

    /// Returns why `host` cannot get a new replica with this role, wherever the other replicas are.
    pub(crate) fn obstacle(&self, host: &'a HostRecord, role: ReplicaRole) -> Option<PlacementObstacle<'a>> {
        self.unavailable(host).or_else(|| self.misfit(host, role))
    }

    /// Returns why `host` cannot get a new replica at the moment, whatever the placement says.
    fn unavailable(&self, host: &HostRecord) -> Option<PlacementObstacle<'a>> {
        match self.shard.on(&host.id) {
            _ if !host.is_active() => Some(PlacementObstacle::Status(host.status)),
            _ if !host.is_up() => Some(PlacementObstacle::Away(host.liveness)),
            Some(replica) if !replica.is_wanted() => Some(PlacementObstacle::StillLeaving),
            Some(replica) if replica.stopped.is_some() => Some(PlacementObstacle::Stopped),
            _ => None,
        }
    }

    /// Returns why a replica with this role does not belong on `host`.
    pub(crate) fn misfit(&self, host: &HostRecord, role: ReplicaRole) -> Option<PlacementObstacle<'a>> {
        let rules = self.rules;
        let has = |key: &String, value: &String| host.tags.get(key) == Some(value);
        if !host.runs(self.shard.kind) {
            return Some(if host.announced {
                PlacementObstacle::LacksKind(self.shard.kind)
            } else {
                PlacementObstacle::NotAnnounced
            });
        }
        if !host.announced && !rules.forbidden.is_empty() {
            return Some(PlacementObstacle::NotAnnounced);
        }
        if let Some((key, value)) = rules.forbidden.iter().find(|(key, value)| has(key, value)) {
            return Some(PlacementObstacle::ForbiddenTag(key, value));
        }
        if role != ReplicaRole::Voter {
            return None;
        }
        if let Some((key, value)) = rules.required.iter().find(|(key, value)| !has(key, value)) {
            return Some(PlacementObstacle::LacksTag(key, value));
        }
        if rules.pinned.get(&host.id) == Some(&ReplicaRole::Learner) {
            return Some(PlacementObstacle::PinnedLearner);
        }
        rules.spread.as_deref().filter(|key| !host.tags.contains_key(*key)).map(PlacementObstacle::NoZone)
    }

    /// Returns an obstacle if the spread is strict, and a voter on `host` would give its zone a majority.
    pub(crate) fn crowding(
        &self,
        host: &'a HostRecord,
        others: &[&HostRecord],
    ) -> Option<PlacementObstacle<'a>> {
        let (key, value) = host.tags.get_key_value(self.rules.spread.as_ref()?)?;
        let per_zone_max = (self.voters_wanted() / 2).max(1);
        (self.neighbours(host, others) >= per_zone_max).then_some(PlacementObstacle::ZoneIsFull(key, value))
    }

    /// Returns how many of `others` are in the same zone as `host`. A host without the tag is a zone of its own.
    pub(super) fn neighbours(&self, host: &HostRecord, others: &[&HostRecord]) -> usize {
        let key = self.rules.spread_key();
        let Some(zone) = host.tags.get(key) else { return 0 };
        others.iter().filter(|other| other.tags.get(key) == Some(zone)).count()
    }

    /// Returns the hosts of the wanted voters, without `host`.
    pub(crate) fn voters_besides(&self, host: &HostId) -> Vec<&'a HostRecord> {
        let others = self.shard.voters().filter(|replica| replica.host != *host);
        others.filter_map(|replica| self.registry.host(&replica.host)).collect()
    }
}

/// Returns whether the shard's leader has reported that `replica` votes.
fn is_voting(replica: &Replica) -> bool {
    replica.observed == Some(ReplicaRole::Voter)
}

impl fmt::Display for PlacementObstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(HostStatus::Learner) => f.write_str("has not been promoted yet"),
            Self::Status(status) => write!(f, "is {status}"),
            Self::Away(liveness) => write!(f, "is {liveness}"),
            Self::NotAnnounced => f.write_str("has not started yet"),
            Self::LacksKind(kind) => write!(f, "has no state machine of the kind {kind}"),
            Self::LacksTag(key, value) => write!(f, "lacks the required tag {key}={value}"),
            Self::ForbiddenTag(key, value) => write!(f, "has the forbidden tag {key}={value}"),
            Self::NoZone(key) => write!(f, "has no tag {key} to spread over"),
            Self::ZoneIsFull(key, value) => {
                write!(f, "is in {key}={value}, which has its share of the voters")
            }
            Self::PinnedLearner => f.write_str("is pinned as a learner"),
            Self::StillLeaving => f.write_str("still has an earlier replica, which is leaving"),
            Self::Stopped => f.write_str("has a replica that has stopped"),
        }
    }
}
