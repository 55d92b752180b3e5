//! Says in words what is wrong with a shard or with the cluster, and why the plan cannot repair it.
//!
//! The texts are computed when somebody asks, from the same rules that choose the hosts. So they are never out of date.

use std::collections::BTreeSet;

use z4_types::alerts::{Alert, Condition};
use z4_types::needs_rescue;

use super::host_selection::{PlacementChoice, PlacementObstacle};
use crate::host::{HostLiveness, HostRecord};
use crate::registry::Registry;
use crate::role::ReplicaRole;
use crate::shard::ShardRecord;

/// How many hosts one sentence lists, and how many shards the warnings list. The rest is only counted.
const LISTED_MAX: usize = 8;

impl Registry {
    /// Returns what keeps `shard` from having the working replicas that its placement asks for, one sentence each.
    /// A move that is under way, or waits for its turn, is not a problem.
    #[must_use]
    pub fn problems(&self, shard: &ShardRecord) -> Vec<String> {
        let mut problems = stops(shard);
        if !self.has_majority(shard) && shard.failed_at().is_none() {
            problems.push("most voters are missing or stopped; no replica moves until they are back".into());
        }
        let choice = PlacementChoice::new(self, shard);
        problems.extend(choice.lack_of_voters());
        if choice.target().is_none() {
            problems.extend(choice.lack_of_learners());
            problems.extend(choice.unserved_hosts());
            let avoided = choice.voters().into_iter().filter(|host| choice.avoids(host));
            problems.extend(
                avoided.map(|host| format!("{} is avoided, but no other host can take its voter", host.id)),
            );
        } else if self.is_majority_missing() && problems.is_empty() {
            problems.push("no replica moves while most hosts are missing".into());
        }
        problems.extend(self.held_up_buckets(shard));
        problems
    }

    /// Returns which other shard keeps buckets from moving to or from `shard`.
    fn held_up_buckets(&self, shard: &ShardRecord) -> Option<String> {
        if !self.has_task_shard(shard.id) || self.buckets.progress(shard.id).is_done() {
            return None;
        }
        if self.is_majority_missing() {
            return Some("buckets cannot move while most hosts are missing".into());
        }
        if let Some(host) = self.standby_hosts().find(|host| !host.is_up()) {
            return Some(format!("buckets cannot move until standby host {} is back or removed", host.id));
        }
        let running = self.buckets.current_move().map(|running| [running.from, running.to]);
        let own = self.buckets.ways().filter(|way| way.contains(&shard.id));
        let mut needed = running.into_iter().chain(own).flatten().filter_map(|id| self.shard(id));
        let other = needed.find(|other| other.id != shard.id && !self.has_majority(other))?;
        Some(format!("buckets cannot move until {other} has a working majority again"))
    }

    /// Returns the texts of [`Registry::alerts`].
    #[cfg(test)]
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.alerts().into_iter().map(|alert| alert.text).collect()
    }

    /// Returns what an operator should know about hosts and shards, one sentence each.
    #[must_use]
    pub fn alerts(&self) -> Vec<Alert> {
        let mut alerts = Vec::new();
        let degraded = |text: String| Condition::ShardsDegraded.alert("", text);
        if self.is_majority_missing() {
            alerts.push(degraded(
                "most hosts are missing; no replica moves until they are back or removed".into(),
            ));
        }
        alerts.extend(self.recovery_warning().map(|text| Condition::RecoveryNeeded.alert("", text)));
        let upgrade = self.upgrade_state().filter(|_| !self.is_new());
        alerts.extend(upgrade.map(|text| Condition::UpgradeUnfinished.alert("", text)));
        if self.members().any(|host| host.secured) {
            alerts.extend(self.open_hosts().map(|host| {
                let text = format!("host {} has no cluster secret yet, so the peer ports of all hosts are still open to anybody", host.id);
                Condition::Security.alert("", text)
            }));
        }

        let kinds: BTreeSet<_> = self.shards.iter().map(|shard| shard.kind).collect();
        alerts.extend(self.standby_warnings().map(degraded));
        for host in self.main_hosts() {
            alerts.extend(
                (!host.is_up()).then(|| Condition::HostDown.alert(&host.id.0, self.liveness_text(host))),
            );
            for kind in kinds.iter().filter(|kind| host.announced && !host.runs(**kind)) {
                let lack = PlacementObstacle::LacksKind(*kind);
                let text = format!("host {} {lack}, so it gets no replicas of such shards", host.id);
                alerts.push(Condition::HostMisconfigured.alert(&host.id.0, text));
            }
        }

        let all = self.shards.iter().map(|shard| (shard, self.problems(shard)));
        let mut troubled = all.filter(|(_, problems)| !problems.is_empty());
        for (shard, problems) in troubled.by_ref().take(LISTED_MAX) {
            alerts.extend(problems.iter().map(|problem| degraded(format!("{shard}: {problem}"))));
        }
        let more = troubled.count();
        alerts.extend(
            (more > 0).then(|| degraded(format!("{more} more shards have problems; see `z4t shard list`"))),
        );
        alerts
    }

    /// Returns the members that have announced that they run without TLS.
    pub fn open_hosts(&self) -> impl Iterator<Item = &HostRecord> {
        self.members().filter(|host| host.announced && !host.secured)
    }
}

fn stops(shard: &ShardRecord) -> Vec<String> {
    let mut stopped = shard.replicas.iter().filter_map(|each| Some((&each.host, each.stopped.as_ref()?)));
    if let Some(index) = shard.failed_at() {
        let text = stopped.find(|(_, stop)| stop.index == index).map_or("", |(_, stop)| &stop.text);
        // Damage and forks come with their own advice.
        let advice =
            if needs_rescue(text) { "" } else { "; start a corrected program, which continues from there" };
        return vec![format!("all replicas failed at entry {index}: {text}{advice}")];
    }
    stopped
        .map(|(host, stop)| format!("the replica on {host} stopped at entry {}: {}", stop.index, stop.text))
        .collect()
}

impl<'a> PlacementChoice<'a> {
    /// Returns the hosts that should have a voter, without those that only keep one because nobody else can take it.
    pub(crate) fn fit_voters(&self) -> Vec<&'a HostRecord> {
        let mut fit = Vec::new();
        for host in self.voters() {
            let obstacle = self.misfit(host, ReplicaRole::Voter).or_else(|| self.crowding(host, &fit));
            if host.liveness != HostLiveness::Lost && obstacle.is_none() {
                fit.push(host);
            }
        }
        fit
    }

    /// Returns why there are not enough hosts for the voters. None if there are enough.
    pub(crate) fn lack_of_voters(&self) -> Option<String> {
        // The default adapts to a small cluster. A number that somebody has asked for does not.
        let hosts =
            if self.rules.voters.is_some() { usize::MAX } else { self.registry.active_hosts().count() };
        let (wanted, fit) = (self.voters_wanted().min(hosts), self.fit_voters());
        (fit.len() < wanted).then(|| {
            let others = self.registry.members().filter(|host| fit.iter().all(|each| each.id != host.id));
            let why = reasons(others.filter_map(|host| {
                let obstacle =
                    self.obstacle(host, ReplicaRole::Voter).or_else(|| self.crowding(host, &fit))?;
                Some(format!("{} {obstacle}", host.id))
            }));
            format!("{} of {wanted} voters can be placed: {why}", fit.len())
        })
    }

    fn lack_of_learners(&self) -> impl Iterator<Item = String> {
        self.rules.learners.iter().filter_map(|(name, learners)| {
            let (placed, others): (Vec<&HostRecord>, Vec<&HostRecord>) =
                self.registry.members().partition(|host| {
                    host.liveness != HostLiveness::Lost
                        && self.shard.on(&host.id).is_some_and(|each| each.group == *name)
                });
            let why = others.into_iter().map(|host| {
                let lacking = learners.tags.iter().find(|(key, value)| host.tags.get(*key) != Some(value));
                let lacking = lacking.map(|(key, value)| PlacementObstacle::LacksTag(key, value));
                match lacking.or_else(|| self.obstacle(host, ReplicaRole::Learner)) {
                    Some(obstacle) => format!("{} {obstacle}", host.id),
                    None if self.shard.on(&host.id).is_some() => format!("{} has a replica already", host.id),
                    None if host.announced => format!("{} is avoided", host.id),
                    None => format!("{} {}", host.id, PlacementObstacle::NotAnnounced),
                }
            });
            let (placed, wanted) = (placed.len(), learners.count as usize);
            (placed < wanted)
                .then(|| format!("{placed} of {wanted} learners {name:?} can be placed: {}", reasons(why)))
        })
    }

    /// Returns why hosts that are pinned or covered have no replica, or only a learner instead of a voter.
    fn unserved_hosts(&self) -> impl Iterator<Item = String> {
        self.registry.active_hosts().filter_map(|host| {
            let pinned = self.rules.pinned.get(&host.id).copied();
            if self.shard.on(&host.id).is_some_and(|replica| {
                (pinned, replica.role) != (Some(ReplicaRole::Voter), ReplicaRole::Learner)
            }) {
                return None;
            }
            let role = pinned.or_else(|| self.covers(host).then_some(ReplicaRole::Learner))?;
            let obstacle =
                self.obstacle(host, role).or_else(|| self.crowding(host, &self.voters_besides(&host.id)))?;
            // A forbidden tag is the way to leave a host out of the cover.
            (pinned.is_some() || !matches!(obstacle, PlacementObstacle::ForbiddenTag(..)))
                .then(|| format!("{} should have a {role}, but it {obstacle}", host.id))
        })
    }
}

fn reasons(mut all: impl Iterator<Item = String>) -> String {
    let listed = all.by_ref().take(LISTED_MAX).collect::<Vec<_>>().join("; ");
    match all.count() {
        0 if listed.is_empty() => "the cluster has no more hosts".into(),
        0 => listed,
        more => format!("{listed}; and {more} more hosts"),
    }
}
