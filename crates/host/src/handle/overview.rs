//! The state of each shard and replica in one word, for operators.
//!
//! The facts come from several places. The registry knows which hosts are missing, which replicas have stopped and
//! which placements cannot be met. Raft knows the leaders. Only a replica's own host knows that its state machine
//! hangs, and tells the others when they ask about its disk. A [`ClusterOverview`] combines these, so that `z4t`, the
//! metrics and the SQL tables agree.
//!
//! It asks no other host and does not wait. So it also works without a majority, which is when it is needed most.
//!
//! # Caveats
//! - It can take three seconds until other hosts know that a state machine hangs, or has recovered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_multiraft::HostImpairment;
use z4_registry::{BucketProgress, HostLiveness, HostRecord, Registry, Replica, ReplicaRole, ShardRecord};
use z4_types::{HostId, ShardId, ShardKind};

use super::HostHandle;
use crate::disks::HangingShards;

/// A host is only ready while its shards of these kinds have leaders. A user's state machine that fails must not make
/// a load balancer take all hosts out of service.
const VITAL_KINDS: [&str; 3] = ["registry", "tasks", "kv"];

/// The state of a shard. If several apply, it has the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardState {
    /// All replicas have stopped at the same entry.
    Failed,
    /// This host knows no leader.
    Leaderless,
    /// A replica has stopped, hangs, or is on a host that is missing, is impaired or has a full disk.
    Degraded,
    /// Replicas or buckets are on their way.
    Moving,
    /// The placement cannot be met.
    Misplaced,
    /// Nothing is wrong.
    Ok,
}

/// The state of a replica. If several apply, it has the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaState {
    /// Its state machine has panicked, or has computed another state than the others.
    Stopped,
    /// Its host hangs, or is very slow.
    Impaired,
    /// Its host is missing, or is cut off from another voter.
    Missing,
    /// A call of its state machine does not return.
    Hanging,
    /// The disk of its host is full, so it may not get new data.
    Full,
    /// It is being removed.
    Leaving,
    /// It does not have the data yet.
    Copying,
    /// It is about to get or lose its vote.
    Changing,
    /// Nothing is wrong.
    Ok,
}

/// What this host knows about a shard.
#[derive(Debug, Clone)]
pub struct ShardHealth {
    /// The host that leads the shard.
    pub leader: Option<HostId>,
    /// The state in one word.
    pub state: ShardState,
    /// What is wrong, one sentence each.
    pub problems: Vec<String>,
    /// The buckets that a task shard holds, and those that still have to move.
    pub buckets: BucketProgress,
    /// Whether all replicas and buckets are where they belong, as far as that is possible.
    pub is_settled: bool,
}

/// What this host knows about its cluster at one moment. See [`HostHandle::overview`].
pub struct ClusterOverview<'a> {
    /// The hosts, shards and replicas.
    pub registry: Arc<Registry>,
    handle: &'a HostHandle,
    hanging: BTreeMap<HostId, HangingShards>,
    impaired: BTreeMap<HostId, HostImpairment>,
    silent: BTreeSet<HostId>,
    full: BTreeSet<HostId>,
    cut_links: BTreeSet<[HostId; 2]>,
}

impl HostHandle {
    /// Returns what this host knows about the health of all shards, without asking another host.
    #[must_use]
    pub fn overview(&self) -> ClusterOverview<'_> {
        let hanging = self.shared.cluster.as_ref().map(|cluster| cluster.all_hanging()).unwrap_or_default();
        ClusterOverview {
            registry: self.registry(),
            handle: self,
            hanging,
            impaired: self.impaired_hosts(),
            silent: self.silent_hosts(),
            full: self.full_hosts(),
            cut_links: self.cut_links(),
        }
    }

    /// Returns the shards that keep this host from being ready: the built-in ones that have a working replica here, and
    /// whose leader it does not know. A new task shard has no queues yet, so no client waits for its first election.
    #[must_use]
    pub fn shards_awaited(&self) -> Vec<ShardId> {
        let (registry, identity) = (self.registry(), self.identity());
        let is_needed = |shard: &&ShardRecord| {
            let works = |replica: &Replica| {
                replica.is_wanted() && replica.observed.is_some() && replica.stopped.is_none()
            };
            shard.id == ShardId(0)
                || VITAL_KINDS.contains(&shard.kind.as_str()) && shard.on(&identity.host).is_some_and(works)
        };
        let needed = registry.shards.iter().filter(is_needed).map(|shard| shard.id);
        let is_empty = |shard| registry.has_task_shard(shard) && registry.buckets.of(shard).next().is_none();
        needed.filter(|shard| self.router().local.elected(*shard).is_none() && !is_empty(*shard)).collect()
    }
}

impl ClusterOverview<'_> {
    /// Returns the hosts that are missing, if a shard has no majority without them. The `connected` ones are running,
    /// whatever else is wrong.
    pub(super) fn needed_hosts(&self, connected: &BTreeSet<HostId>) -> Vec<&str> {
        let is_missing = |host: &HostRecord| {
            let is_running = connected.contains(&host.id) || host.id == self.handle.identity().host;
            !is_running && self.liveness(host) != HostLiveness::Up
        };
        let lacks_majority = |shard: &ShardRecord| {
            let voters = shard.replicas.iter().filter(|replica| replica.observed == Some(ReplicaRole::Voter));
            let missing = voters
                .clone()
                .filter(|voter| self.registry.host(&voter.host).is_some_and(is_missing))
                .count();
            // A leader steps down without a majority. So if we hear one, only our own links are broken.
            let is_led =
                self.leader(shard).is_some_and(|leader| connected.contains(&leader)) && !self.is_on_standby();
            missing > 0 && 2 * missing >= voters.count() && !is_led
        };
        let missing: Vec<_> = self
            .registry
            .hosts
            .iter()
            .filter(|host| is_missing(host) && self.registry.holds_replicas(&host.id))
            .map(|host| &*host.id.0)
            .collect();
        if !missing.is_empty() && self.registry.shards.iter().any(lacks_majority) {
            missing
        } else {
            Vec::new()
        }
    }

    /// Returns whether a host is up. One that this host cannot reach counts as missing at once, because without a
    /// majority the registry would never say so.
    #[must_use]
    pub fn liveness(&self, host: &HostRecord) -> HostLiveness {
        if host.is_up() && self.silent.contains(&host.id) { HostLiveness::Missing } else { host.liveness }
    }

    /// Returns the health of a shard of [`ClusterOverview::registry`].
    #[must_use]
    pub fn shard(&self, shard: &ShardRecord) -> ShardHealth {
        let leader = self.leader(shard);
        // Counting buckets would take too long for thousands of shards that have none.
        let has_buckets = shard.kind == ShardKind::TASKS;
        let buckets =
            if has_buckets { self.registry.buckets.progress(shard.id) } else { BucketProgress::default() };
        let is_settled = self.registry.is_placed(shard) && buckets.is_done();
        let mut problems = self.failures(shard);
        let has_stopped = shard.replicas.iter().any(|replica| replica.stopped.is_some());
        let unmet = self.registry.problems(shard);
        let state = match () {
            () if shard.failed_at().is_some() => ShardState::Failed,
            () if leader.is_none() => ShardState::Leaderless,
            () if !problems.is_empty() || has_stopped => ShardState::Degraded,
            () if !is_settled => ShardState::Moving,
            () if !unmet.is_empty() => ShardState::Misplaced,
            () => ShardState::Ok,
        };
        problems.extend(unmet);
        ShardHealth { leader, state, problems, buckets, is_settled }
    }

    /// Returns the state of a replica of `shard`. If it has stopped or hangs, also returns the details.
    #[must_use]
    pub fn replica(&self, shard: ShardId, replica: &Replica) -> (ReplicaState, Option<String>) {
        if let Some(stop) = &replica.stopped {
            return (
                ReplicaState::Stopped,
                Some(format!("stopped at entry {}: {}", stop.index.0, stop.text)),
            );
        }
        // An outlier soon counts as missing too, but this says more.
        if let Some(impairment) = self.impaired.get(&replica.host) {
            return (ReplicaState::Impaired, Some(impairment.to_string()));
        }
        if self.registry.host(&replica.host).is_some_and(|host| self.liveness(host) != HostLiveness::Up) {
            return (ReplicaState::Missing, None);
        }
        if let Some(other) = self.unreached_voter(shard, replica) {
            return (ReplicaState::Missing, Some(format!("host {} cannot reach host {other}", replica.host)));
        }
        let mut hanging = self.hanging.get(&replica.host).into_iter().flatten();
        if let Some((_, seconds)) = hanging.find(|(id, _)| *id == shard) {
            return (
                ReplicaState::Hanging,
                Some(format!("the state machine has not answered for {seconds} s")),
            );
        }
        let state = match replica.observed {
            _ if replica.role == ReplicaRole::Leaving => ReplicaState::Leaving,
            // The registry goes on whatever the disk says.
            _ if shard != ShardId(0) && self.full.contains(&replica.host) => ReplicaState::Full,
            None => ReplicaState::Copying,
            Some(role) if role != replica.role => ReplicaState::Changing,
            Some(_) => ReplicaState::Ok,
        };
        (state, None)
    }

    /// Returns how many more hosts can fail, whichever they are, without any shard losing its majority.
    #[must_use]
    pub fn failures_tolerated(&self) -> usize {
        let spare = |shard: &ShardRecord| {
            let voters = shard.replicas.iter().filter(|replica| replica.role == ReplicaRole::Voter);
            // These get their votes later.
            let states: Vec<_> = voters
                .map(|replica| self.replica(shard.id, replica).0)
                .filter(|state| !matches!(state, ReplicaState::Copying | ReplicaState::Changing))
                .collect();
            let working = states.iter().filter(|state| **state == ReplicaState::Ok).count();
            working.saturating_sub(states.len() / 2 + 1)
        };
        self.registry.shards.iter().map(spare).min().unwrap_or(0)
    }

    /// Returns the host of a voter to which the voter `replica` has no link. The two cannot form a majority together,
    /// so one of them must not count: the end that we cannot reach either, or else the one with the greater name.
    fn unreached_voter(&self, shard: ShardId, replica: &Replica) -> Option<&HostId> {
        let votes =
            |host| self.registry.replica_on(shard, host).is_some_and(|it| it.role == ReplicaRole::Voter);
        let own = &self.handle.identity().host;
        self.cut_links.iter().find_map(|[first, second]| {
            let (counted, uncounted) = if second == own { (second, first) } else { (first, second) };
            (*uncounted == replica.host && votes(counted) && votes(uncounted)).then_some(counted)
        })
    }

    fn leader(&self, shard: &ShardRecord) -> Option<HostId> {
        let reported = || self.handle.router().reported_leader(shard.id);
        let id = self.handle.router().local.elected(shard.id).or_else(reported)?;
        let replica = shard.replicas.iter().find(|replica| replica.id == id && replica.stopped.is_none())?;
        // A learner holds no elections, so it never forgets its last leader.
        let is_outdated = self.is_on_standby() && self.silent.contains(&replica.host);
        (!is_outdated).then(|| replica.host.clone())
    }

    fn is_on_standby(&self) -> bool {
        self.registry.is_standby(&self.handle.identity().host)
    }

    /// Returns a sentence for each replica that is missing, hangs or is full. The registry describes those that have
    /// stopped.
    fn failures(&self, shard: &ShardRecord) -> Vec<String> {
        let failure = |replica: &Replica| match self.replica(shard.id, replica) {
            // Every member has a copy of the registry, however long it is away. The shard does not need it.
            (ReplicaState::Missing | ReplicaState::Impaired, _)
                if shard.id == ShardId(0) && replica.role == ReplicaRole::Learner =>
            {
                None
            }
            (ReplicaState::Missing, None) => Some(format!("host {} is missing", replica.host)),
            (ReplicaState::Missing, details) => details,
            (ReplicaState::Impaired, _) => Some(format!("host {} is impaired", replica.host)),
            (ReplicaState::Hanging, details) => Some(format!("on host {}, {}", replica.host, details?)),
            (ReplicaState::Full, _) => Some(format!("the disk of host {} is full", replica.host)),
            _ => None,
        };
        // Trouble on the standby shows as its lag.
        shard
            .replicas
            .iter()
            .filter(|replica| !self.registry.is_standby(&replica.host))
            .filter_map(failure)
            .collect()
    }
}

impl ShardState {
    /// All states, the worst first.
    pub const ALL: [Self; 6] =
        [Self::Failed, Self::Leaderless, Self::Degraded, Self::Moving, Self::Misplaced, Self::Ok];

    /// Returns the name of the state in lower case.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Leaderless => "leaderless",
            Self::Degraded => "degraded",
            Self::Moving => "moving",
            Self::Misplaced => "misplaced",
            Self::Ok => "ok",
        }
    }
}

impl ReplicaState {
    /// All states, the worst first.
    pub const ALL: [Self; 9] = [
        Self::Stopped,
        Self::Missing,
        Self::Impaired,
        Self::Hanging,
        Self::Full,
        Self::Leaving,
        Self::Copying,
        Self::Changing,
        Self::Ok,
    ];

    /// Returns the name of the state in lower case.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Missing => "missing",
            Self::Impaired => "impaired",
            Self::Hanging => "hanging",
            Self::Full => "full",
            Self::Leaving => "leaving",
            Self::Copying => "copying",
            Self::Changing => "changing",
            Self::Ok => "ok",
        }
    }
}
