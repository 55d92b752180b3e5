//! Works out what stopping a host would do to its shards, from what all hosts report about their replicas.
//!
//! Only a shard's leader knows who votes and who is up to date. But it may not have noticed yet that a follower is
//! gone, so a voter counts only if it has also reported itself. The voters that remain must also be able to work
//! together: they need room for new tasks, and a leader that reaches them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use z4_host::{HostHandle, Registry, ReplicaStatus};
use z4_types::{HostId, ShardId};

/// A host that has claimed the permit to stop reports this id for all its replicas. No real replica has it, so they
/// don't count towards any majority, while the reports of its leaders remain useful.
const STOPPING: u64 = 0;
/// A shard with fewer voters pauses whenever one of them restarts.
pub(crate) const FAULT_TOLERANT_VOTERS: usize = 3;

/// A replica that works and knows a leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct WorkingReplica {
    shard: ShardId,
    replica: u64,
    /// The voters, and during a change also the former ones.
    voters: [Vec<u64>; 2],
    /// The members that are up to date. Empty unless this replica leads, and is sure who votes.
    caught_up: Vec<u64>,
}

/// What stopping a host does to a shard, in ascending order of concern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StopImpact {
    /// The shard goes on, and lacks no other voter.
    Harmless,
    /// The shard goes on, although it already lacks another voter.
    Survivable,
    /// The shard is unavailable afterwards, and waiting is unlikely to change that.
    Unavoidable,
    /// The shard works now, and would lose its majority.
    Outage,
}

/// The reports of all hosts that have answered.
pub(super) struct ReplicaSurvey {
    registry: Arc<Registry>,
    reports: BTreeMap<ShardId, BTreeMap<HostId, WorkingReplica>>,
    full_hosts: BTreeSet<HostId>,
    cut_links: BTreeSet<[HostId; 2]>,
}

/// One shard, as it would be without one replica.
struct ShardWithout<'a> {
    stopping: u64,
    reports: Vec<&'a WorkingReplica>,
    /// The replicas that will be promoted to voters, or already are, and whose hosts are about to stop.
    stopping_voters: Vec<u64>,
    /// The replicas that have no room for new tasks.
    full: Vec<u64>,
    /// The pairs of replicas that cannot reach each other.
    cut_links: Vec<[u64; 2]>,
}

impl WorkingReplica {
    pub(super) fn of(status: ReplicaStatus, is_host_stopping: bool) -> Option<Self> {
        let caught_up = status
            .progress
            .iter()
            .filter(|peer| !status.has_pending_change && peer.has_caught_up(status.commit));
        (status.leader > 0 && !status.stopped && status.trouble.is_none()).then(|| Self {
            shard: status.shard,
            replica: if is_host_stopping { STOPPING } else { status.replica },
            caught_up: caught_up.map(|peer| peer.replica).collect(),
            voters: [status.membership.voters, status.membership.voters_outgoing],
        })
    }

    /// Returns the sets of voters that each need a majority: two during a change, and otherwise one.
    fn voter_sets(&self) -> impl Iterator<Item = &Vec<u64>> {
        self.voters.iter().filter(|voters| !voters.is_empty())
    }
}

impl StopImpact {
    /// Returns why a host hesitates to stop, as the end of a sentence.
    pub(super) fn explain(self, shard: &str) -> String {
        let situation = match self {
            Self::Harmless => "is being checked",
            Self::Survivable => "already lacks another voter",
            Self::Unavoidable => "has no working majority, or fewer than three voters",
            Self::Outage => "would lose its majority",
        };
        format!("shard {shard} {situation} (see `z4t shard show {shard}`)")
    }
}

impl ReplicaSurvey {
    pub(super) fn new(
        handle: &HostHandle,
        answers: impl IntoIterator<Item = (HostId, Vec<WorkingReplica>)>,
    ) -> Self {
        let mut reports = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (host, replicas) in answers {
            for replica in replicas {
                reports.entry(replica.shard).or_default().insert(host.clone(), replica);
            }
        }
        Self {
            registry: handle.registry(),
            reports,
            full_hosts: handle.full_hosts(),
            cut_links: handle.cut_links(),
        }
    }

    /// Returns the names of the shards that would have no majority of up-to-date replicas without `host`.
    pub(super) fn shards_needing(&self, host: &HostId) -> Vec<String> {
        let needing = self.impacts(host).filter(|(impact, _)| *impact > StopImpact::Survivable);
        needing.map(|(_, name)| name.to_owned()).collect()
    }

    /// Returns the worst impact on any shard, and the name of the first such shard.
    pub(super) fn impact_of_stopping(&self, host: &HostId) -> (StopImpact, String) {
        let worst = self.impacts(host).min_by_key(|(impact, _)| std::cmp::Reverse(*impact));
        worst.map_or((StopImpact::Harmless, String::new()), |(impact, name)| (impact, name.to_owned()))
    }

    fn impacts(&self, host: &HostId) -> impl Iterator<Item = (StopImpact, &str)> {
        self.registry.shards.iter().filter_map(move |shard| {
            let reports = self.reports.get(&shard.id);
            let has_claim = |other: &HostId| {
                reports.and_then(|all| all.get(other)).is_some_and(|report| report.replica == STOPPING)
            };
            let stopping_voters =
                shard.voters().filter(|voter| voter.host == *host || has_claim(&voter.host));
            let id_on = |host| shard.on(host).map(|replica| replica.id);

            // The registry goes on whatever the disk says.
            let full = self.full_hosts.iter().filter(|_| shard.id != ShardId(0));
            let cut_links =
                self.cut_links.iter().filter_map(|[one, other]| Some([id_on(one)?, id_on(other)?]));
            let without = ShardWithout {
                stopping: shard.on(host)?.id,
                full: full.filter_map(id_on).collect(),
                cut_links: cut_links.collect(),
                reports: reports.into_iter().flat_map(BTreeMap::values).collect(),
                stopping_voters: stopping_voters.map(|voter| voter.id).collect(),
            };
            Some((without.impact(), shard.name.as_str()))
        })
    }
}

impl ShardWithout<'_> {
    fn impact(&self) -> StopImpact {
        // For a moment after an election, the previous leader may still report too.
        let leaders = self.reports.iter().filter(|report| !report.caught_up.is_empty());
        let by_leader = leaders.map(|leader| {
            leader
                .voter_sets()
                .map(|voters| self.impact_on(voters, leader))
                .max()
                .unwrap_or(StopImpact::Harmless)
        });
        by_leader.max().unwrap_or(StopImpact::Unavoidable)
    }

    fn impact_on(&self, voters: &[u64], leader: &WorkingReplica) -> StopImpact {
        // If most disks are full, new tasks are refused anyway, and enlarging the disks may take restarts.
        let accepts_tasks = 2 * voters.iter().filter(|id| !self.full.contains(id)).count() > voters.len();
        let remains = |id: &u64| {
            let has_reported = self.reports.iter().any(|report| report.replica == *id);
            let lacks_room = accepts_tasks && self.full.contains(id);
            *id != self.stopping && has_reported && leader.caught_up.contains(id) && !lacks_room
        };
        let candidates = Vec::from_iter(voters.iter().copied().filter(remains));

        // Only those count that the best-connected one reaches.
        let is_cut =
            |one, other| self.cut_links.contains(&[one, other]) || self.cut_links.contains(&[other, one]);
        let reach = |one: &u64| candidates.iter().filter(|other| !is_cut(*one, **other)).count();
        let remaining = candidates.iter().map(reach).max().unwrap_or(0);

        // A learner can be promoted between getting its permit and stopping, so it counts as a missing voter already.
        let promoted = self.stopping_voters.iter().filter(|id| !voters.contains(id)).count();
        let total = voters.len() + promoted;
        let is_voter = voters.contains(&self.stopping) || self.stopping_voters.contains(&self.stopping);

        let keeps_majority = 2 * remaining > total;
        let lacks_other_voter = remaining + 1 < total;
        match keeps_majority {
            true if is_voter && lacks_other_voter => StopImpact::Survivable,
            true => StopImpact::Harmless,
            false if is_voter && total >= FAULT_TOLERANT_VOTERS => StopImpact::Outage,
            false => StopImpact::Unavoidable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StopImpact::{Harmless, Outage, Survivable, Unavoidable};
    use super::*;

    /// Returns the impact of stopping replica 1, where each letter describes one replica: a voter that is `u`p, `d`own,
    /// `b`ehind, `f`ull, cut off from replica 2 (`x`), or has `c`laimed the permit; a `l`earner; or a `p`ending voter
    /// whose host is stopping. Replica 1 leads.
    fn impact(replicas: &str) -> StopImpact {
        let ids = |letters: &str| -> Vec<u64> {
            (1..).zip(replicas.chars()).filter(|(_, it)| letters.contains(*it)).map(|(id, _)| id).collect()
        };
        let report = |id, caught_up| WorkingReplica {
            shard: ShardId(1),
            replica: if ids("cp").contains(&id) { STOPPING } else { id },
            voters: [ids("udbcfx"), vec![]],
            caught_up,
        };
        let reports =
            ids("ubclpfx").into_iter().map(|id| report(id, if id == 1 { ids("udclpfx") } else { vec![] }));
        let reports = Vec::from_iter(reports);
        ShardWithout {
            stopping: 1,
            reports: reports.iter().collect(),
            stopping_voters: ids("cp"),
            full: ids("f"),
            cut_links: ids("x").into_iter().map(|id| [2, id]).collect(),
        }
        .impact()
    }

    #[test]
    fn only_voters_that_answer_are_up_to_date_and_stay_count() {
        for (replicas, expected) in [
            ("uuu", Harmless),
            ("cuu", Harmless),
            ("uud", Outage),
            ("uub", Outage),
            ("uuc", Outage),
            ("uuf", Outage),
            ("fuu", Harmless),
            ("uff", Harmless),
            ("uux", Outage),
            ("uuuux", Harmless),
            ("uuul", Harmless),
            ("uuup", Outage),
            ("luud", Harmless),
            ("ludd", Unavoidable),
            ("puuu", Harmless),
            ("puuc", Outage),
            ("uuuuu", Harmless),
            ("uuuuc", Survivable),
            ("uuudc", Outage),
            ("u", Unavoidable),
            ("uu", Unavoidable),
            ("duu", Unavoidable),
        ] {
            assert_eq!(impact(replicas), expected, "{replicas}");
        }
    }
}
