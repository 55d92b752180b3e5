//! Checks where the registry puts replicas (`PLACE`). The rules are written here a second time, as a user would check
//! them, without the code that plans.
//!
//! At any time the registry must be consistent. When the faults have ended and the hosts agree, each shard must follow
//! its placement, or the registry must say why it does not. That the Raft groups really have these members is part of
//! agreeing (`quiesce.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_registry::{HostLiveness, HostRecord, HostTags, Registry, ReplicaRole, ShardRecord};
use z4_types::ShardId;

use super::ClusterSimulation;
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

impl ClusterSimulation {
    /// Checks the registry of host `at` if it is newer than all before it, and counts what has happened.
    pub(super) fn follow_registry(&mut self, at: usize) -> CheckResult {
        let is_newer = |registry: &Arc<Registry>| registry.sequence > self.registry.sequence;
        let Some(registry) = self.nodes[at].registry().filter(is_newer) else { return Ok(()) };
        registry.check().map_err(|what| Violation::new("PLACE", what))?;
        let before = std::mem::replace(&mut self.registry, Arc::clone(&registry));
        count_host_changes(&before, &registry, &mut self.reached);
        for id in registry.shards.changed_since(&before.shards) {
            if self.trace {
                println!(
                    "{:>12.3}  registry: shard {id}: {:?}",
                    self.now() as f64 / 1e6,
                    registry.replicas_of(id)
                );
            }
            match (before.shard(id), registry.shard(id)) {
                (Some(old), Some(new)) => count_shard_changes(&registry, old, new, &mut self.reached),
                (None, _) => self.reached.reach("shard created"),
                (_, None) => self.reached.reach("shard deleted"),
            }
        }
        Ok(())
    }

    /// Checks the placement of every shard, after the hosts have come to agree.
    pub(super) fn check_placements(&mut self) -> CheckResult {
        let Some(registry) = self.newest_registry() else { return Ok(()) };
        for shard in &registry.shards {
            let (voters, rules) = (shard.voters().count(), shard.rules());
            let wanted = voters_wanted(&registry, shard);
            ensure!(voters <= wanted, "PLACE", "{shard} has {voters} voters, but \"{rules}\"");
            let fitting = registry.active_hosts().filter(|host| may_vote(shard, host)).count();
            // Without rules about zones, only a lack of hosts is an excuse.
            ensure!(
                rules.spread.is_some() || voters >= wanted.min(fitting),
                "PLACE",
                "{shard} has {voters} voters, but {fitting} hosts fit \"{rules}\""
            );
            match broken_rule(&registry, shard) {
                None => self.reached.reach("placement met"),
                Some(rule) => {
                    let is_explained = !registry.problems(shard).is_empty();
                    ensure!(
                        is_explained,
                        "PLACE",
                        "{shard} with \"{rules}\" {rule}, and nothing says why: {:?}",
                        shard.replicas
                    );
                    self.reached.reach("placement not met, and explained");
                }
            }
        }
        Ok(())
    }

    /// Returns something that the coordinator still has to do after the faults, or None if it has finished.
    pub(super) fn coordinator_lags(&self, registry: &Registry) -> Option<String> {
        if let Some(shard) = registry.shards.iter().find(|shard| !registry.is_placed(shard)) {
            return Some(format!("{shard} is not placed: {:?}", shard.replicas));
        }
        if let Some(replica) =
            registry.shards.iter().flat_map(|shard| &shard.replicas).find(|each| each.stopped.is_some())
        {
            return Some(format!("a replica is marked as stopped: {replica:?}"));
        }
        registry.members().find_map(|host| {
            let shell = self.nodes[self.node_of(&host.id)].shell.as_ref()?;
            if !host.is_up() || !host.announced {
                return Some(format!("host {} runs, but the registry has {host:?}", host.id));
            }
            let stored = shell.driver.store().shards().unwrap_or_default();
            let is_surplus =
                |id: &ShardId| id.0 < registry.next_shard && registry.replica_on(*id, &host.id).is_none();
            let surplus = shell.driver.shards().chain(stored.into_keys()).find(is_surplus)?;
            Some(format!("host {} still has data of shard {surplus}", host.id))
        })
    }
}

fn voters_wanted(registry: &Registry, shard: &ShardRecord) -> usize {
    let pinned = shard.placement.pinned.values().filter(|role| **role == ReplicaRole::Voter).count();
    shard.rules().voters.map_or(pinned.max(registry.replication as usize), |voters| voters as usize)
}

fn has_tags(host: &HostRecord, tags: &HostTags) -> bool {
    tags.iter().all(|(key, value)| host.tags.get(key) == Some(value))
}

fn is_allowed(shard: &ShardRecord, host: &HostRecord) -> bool {
    shard.rules().forbidden.iter().all(|(key, value)| host.tags.get(key) != Some(value))
}

fn may_vote(shard: &ShardRecord, host: &HostRecord) -> bool {
    let rules = shard.rules();
    is_allowed(shard, host)
        && has_tags(host, &rules.required)
        && rules.pinned.get(&host.id) != Some(&ReplicaRole::Learner)
}

/// Returns a rule of its placement that a shard does not follow, as the rest of a sentence.
fn broken_rule(registry: &Registry, shard: &ShardRecord) -> Option<&'static str> {
    let rules = shard.rules();
    let hosts = |role| shard.with_role(role).filter_map(|replica| registry.host(&replica.host));
    let zones = |hosts: &mut dyn Iterator<Item = &HostRecord>| {
        hosts.map(|host| host.tags.get("zone")).collect::<BTreeSet<_>>().len()
    };
    let voters = shard.voters().count();
    let zones_possible = zones(&mut registry.active_hosts().filter(|host| may_vote(shard, host)));
    let is_free = rules.pinned.is_empty() && rules.avoided.is_empty();
    let in_zone_of = |host: &HostRecord| {
        hosts(ReplicaRole::Voter).filter(|other| other.tags.get("zone") == host.tags.get("zone")).count()
    };
    let zone_max = (voters_wanted(registry, shard) / 2).max(1);
    let is_uncovered = |host: &HostRecord| {
        let matches =
            rules.cover.as_ref().is_some_and(|tags| has_tags(host, tags)) && is_allowed(shard, host);
        matches && !rules.avoided.contains(&host.id) && shard.on(&host.id).is_none()
    };
    let lacks_pin = |host: &HostRecord| {
        rules
            .pinned
            .get(&host.id)
            .is_some_and(|role| shard.on(&host.id).is_none_or(|replica| replica.role != *role))
    };
    // Moving a voter pins it. If the operator asks for fewer voters after that, there can be more pins than voters.
    let is_full_of_pins = voters == voters_wanted(registry, shard)
        && rules.pinned.values().filter(|role| **role == ReplicaRole::Voter).count() > voters
        && hosts(ReplicaRole::Voter).all(|host| rules.pinned.contains_key(&host.id));
    let learners: usize = rules.learners.values().map(|learners| learners.count as usize).sum();
    let broken = [
        (rules.voters.is_some_and(|wanted| voters < wanted as usize), "lacks voters"),
        (
            hosts(ReplicaRole::Voter).any(|host| !host.is_active() || !may_vote(shard, host)),
            "has a voter on a wrong host",
        ),
        (
            hosts(ReplicaRole::Learner).any(|host| !is_allowed(shard, host)) && shard.id.0 > 0,
            "has a learner on a wrong host",
        ),
        (
            is_free && zones(&mut hosts(ReplicaRole::Voter)) < voters.min(zones_possible),
            "could use more zones",
        ),
        (
            rules.spread.is_some() && hosts(ReplicaRole::Voter).any(|host| in_zone_of(host) > zone_max),
            "depends on one zone",
        ),
        (hosts(ReplicaRole::Learner).count() < learners, "lacks learners"),
        (registry.active_hosts().any(is_uncovered), "does not cover a host"),
        (registry.active_hosts().any(lacks_pin) && !is_full_of_pins, "is not on a pinned host"),
    ];
    broken.into_iter().find_map(|(is_broken, rule)| is_broken.then_some(rule))
}

fn count_host_changes(before: &Registry, after: &Registry, reached: &mut CoverageCounts) {
    for (old, new) in after.hosts.iter().filter_map(|new| Some((before.host(&new.id)?, new))) {
        match (old.liveness, new.liveness) {
            (HostLiveness::Up, HostLiveness::Missing) => reached.reach("host missing"),
            (HostLiveness::Missing, HostLiveness::Lost) => reached.reach("host missing beyond its grace"),
            (HostLiveness::Lost, HostLiveness::Up) => reached.reach("host back after its grace"),
            _ if new.tagged_by_operator && old.tags != new.tags => reached.reach("host tagged"),
            _ => {}
        }
    }
}

fn count_shard_changes(
    registry: &Registry,
    old: &ShardRecord,
    new: &ShardRecord,
    reached: &mut CoverageCounts,
) {
    let mut count = |has_happened: bool, what| has_happened.then(|| reached.reach(what));
    count(old.placement != new.placement, "placement updated");
    count(new.adjusted.is_some() && old.adjusted != new.adjusted, "replica changed by the operator");
    count(old.failed_at().is_none() && new.failed_at().is_some(), "all replicas stopped at one entry");
    for was in &old.replicas {
        let Some(is) = new.replicas.iter().find(|replica| replica.id == was.id) else {
            let is_lost = registry.host(&was.host).is_some_and(|host| host.liveness == HostLiveness::Lost);
            count(is_lost, "replica of a lost host replaced");
            continue;
        };
        let has_arrived = was.observed.is_none() && is.observed.is_some();
        count(has_arrived && is.role == ReplicaRole::Learner && new.id.0 > 0, "read replica caught up");
        match (&was.stopped, &is.stopped) {
            (None, Some(stop)) if stop.text.contains("panic") => count(true, "machine panicked"),
            (None, Some(_)) => count(true, "machine hung"),
            (stopped, now) => count(stopped.is_some() && now.is_none(), "stopped replica runs again"),
        };
    }
}
