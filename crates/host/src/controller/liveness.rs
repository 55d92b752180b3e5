//! Finds out which hosts are missing, lost or back.
//!
//! Every host has a replica of the registry, so the leader of shard 0 exchanges heartbeats with all of them anyway.
//! A host whose replica has not answered for ten seconds is *missing*. If it stays missing for the grace, it is
//! *lost*, and the plan replaces its replicas. One answer makes it *up* again.
//!
//! The answers of an outlier do not count (ADR-0045). A replica whose disk hangs protects nothing, and changes of
//! members would wait for it for ever.
//!
//! Only the leader reports, and a leader has a majority. So a host that is cut off cannot declare the others missing.
//! But all hosts count the grace, so that it does not begin again with every new leader.
//!
//! The grace does not run while the registry has no leader, and begins again when a missing majority has come back.
//! After a large outage hosts return one by one, and the last ones should not find their replicas gone.

use std::collections::{BTreeMap, BTreeSet};

use z4_multiraft::MembershipStatus;
use z4_registry::{HostLiveness, HostRecord, Registry, RegistryCommand, Replica, ReplicaRole, ShardRecord};
use z4_types::{HostId, ShardId};

/// After this much silence a host is missing. A restart or an election takes less.
const MISSING_MS: u64 = 10_000;
/// How long a new leader waits before it reports a silent host as lost. The leader's registry may be a moment behind.
const CONFIRM_MS: u64 = 2_000;

/// The failure detector. See the documentation of the module.
#[derive(Default)]
pub(super) struct FailureDetector(BTreeMap<HostId, Timers>);

#[derive(Default)]
struct Timers {
    /// For how long the host has not answered this leader.
    silent_ms: u64,
    /// How much of its grace the host has used.
    missing_ms: u64,
}

impl FailureDetector {
    /// Lets time pass, and returns what to tell the registry. `members` are those of shard 0.
    pub(super) fn pass(
        &mut self,
        registry: &Registry,
        members: &MembershipStatus,
        outliers: &BTreeSet<HostId>,
        passed_ms: u64,
    ) -> Option<RegistryCommand> {
        let is_outage = registry.is_majority_missing();
        let replicas = registry.replicas_of(ShardId(0));
        self.0.retain(|host, _| replicas.iter().any(|replica| replica.host == *host));
        let mut hosts = Vec::new();
        for replica in replicas {
            let Some(host) = registry.host(&replica.host) else { continue };
            let timers = self.0.entry(host.id.clone()).or_default();

            let is_heard =
                members.progress.iter().any(|peer| peer.replica == replica.id && peer.recent_active);
            let answers = is_heard && !is_dispensable_outlier(registry, outliers, &host.id);

            timers.silent_ms = if answers || !members.leading { 0 } else { timers.silent_ms + passed_ms };
            if host.is_up() || is_outage {
                timers.missing_ms = 0;
            } else if members.leader != 0 {
                timers.missing_ms += passed_ms;
            }

            let is_overdue =
                !is_outage && timers.missing_ms >= registry.grace_ms && timers.silent_ms >= CONFIRM_MS;
            let next = match host.liveness {
                HostLiveness::Missing | HostLiveness::Lost if answers => HostLiveness::Up,
                HostLiveness::Up if timers.silent_ms >= MISSING_MS => HostLiveness::Missing,
                HostLiveness::Missing if is_overdue => HostLiveness::Lost,
                _ => continue,
            };
            hosts.push((host.id.clone(), next));
        }
        (members.leading && !hosts.is_empty()).then_some(RegistryCommand::SetLiveness { hosts })
    }
}

/// Returns whether `host` is an outlier that no shard needs for its majority. If one does, a slow host is better than a
/// missing one: its replicas can still be moved away.
fn is_dispensable_outlier(registry: &Registry, outliers: &BTreeSet<HostId>, host: &HostId) -> bool {
    let is_well = |voter: &&Replica| {
        !outliers.contains(&voter.host) && registry.host(&voter.host).is_some_and(HostRecord::is_up)
    };
    let needs_host = |shard: &ShardRecord| {
        let voters = shard.replicas.iter().filter(|replica| replica.observed == Some(ReplicaRole::Voter));
        voters.clone().any(|voter| voter.host == *host)
            && 2 * voters.clone().filter(is_well).count() <= voters.count()
    };
    outliers.contains(host) && !registry.shards.iter().any(needs_host)
}
