//! The controller's work that depends on time: it watches hosts, loads and stopped replicas, and tells the registry.
//!
//! Nothing here remembers what it has reported. It compares what it sees with what the registry says, so a report
//! that was lost is made again.

use std::collections::BTreeSet;

use z4_registry::{Registry, RegistryCommand, ReplicaFailure};
use z4_types::{HostId, ShardId};

use super::liveness::FailureDetector;
use super::loads::{LoadBalancer, LoadMeter};
use super::{ControllerAction, ReplicaControl};
use crate::records::ReplicaRecords;

/// A longer time between two passes counts as this much. This host was frozen then, which says nothing about others.
const PASS_MS_MAX: u64 = 1_000;
/// The time between two looks at all local replicas, for those that run again or belong to deleted shards.
const SWEEP_MS: u64 = 1_000;

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct Reporter {
    /// The monotonic time of the last pass.
    last_ms: Option<u64>,
    /// The monotonic time of the next look at all local replicas.
    sweep_ms: u64,
    detector: FailureDetector,
    meter: LoadMeter,
    leveller: LoadBalancer,
}

impl Reporter {
    pub(super) fn pass(
        &mut self,
        replicas: &dyn ReplicaControl,
        registry: &Registry,
        records: &ReplicaRecords,
        outliers: &BTreeSet<HostId>,
    ) -> Vec<ControllerAction> {
        let now_ms = replicas.now_ns() / 1_000_000;
        let passed_ms = self.last_ms.replace(now_ms).map_or(0, |last| now_ms.saturating_sub(last));
        let mut commands = Vec::new();
        if let Some(members) = replicas.members(ShardId(0)) {
            commands.extend(self.detector.pass(registry, &members, outliers, passed_ms.min(PASS_MS_MAX)));
            commands.extend(self.leveller.pass(registry, members.leading, passed_ms.min(PASS_MS_MAX)));
        }
        commands.extend(self.meter.pass(registry, passed_ms, || replicas.log_bytes()));
        let mut errands: Vec<ControllerAction> =
            commands.into_iter().map(ControllerAction::Command).collect();
        let mut stopped = replicas.stopped();
        let shards: Vec<ShardId> = if now_ms >= self.sweep_ms {
            self.sweep_ms = now_ms + SWEEP_MS;
            records.keys().copied().collect()
        } else {
            stopped.keys().copied().collect()
        };
        for shard in shards {
            let Some(record) = records.get(&shard).filter(|record| record.replica > 0) else { continue };
            errands.extend(compare(replicas, registry, shard, record.replica, stopped.remove(&shard)));
        }
        errands
    }
}

/// Compares one local replica with the registry. `stop` says why it has stopped, if it has.
fn compare(
    replicas: &dyn ReplicaControl,
    registry: &Registry,
    shard: ShardId,
    replica: u64,
    stop: Option<ReplicaFailure>,
) -> Option<ControllerAction> {
    if registry.is_deleted(shard) {
        return Some(ControllerAction::Remove(shard, replica));
    }
    let known = &registry.replicas_of(shard).iter().find(|each| each.id == replica)?.stopped;
    let is_news = match (known, &stop) {
        // After a restart the replica runs, but it has not shown yet that it gets past the entry.
        (Some(known), None) => replicas.has_applied(shard, known.index),
        _ => *known != stop,
    };
    is_news.then_some(ControllerAction::Command(RegistryCommand::SetStopped { shard, replica, stop }))
}
