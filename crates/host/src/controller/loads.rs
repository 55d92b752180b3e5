//! Measures how busy the shards are, and decides when a replica moves because of that.
//!
//! The load of a shard is how fast its log grows. Every replica has to receive, write and apply that log, so this is
//! the work that moves with a replica. It also means the same for every kind of shard.
//!
//! Three things keep replicas from moving back and forth. A measurement is averaged with the earlier ones. It is
//! reported only if it differs clearly from what the registry has, so a steady cluster writes nothing. And a move is
//! made only if the same host was too full a minute earlier, so a short burst moves nothing.
//!
//! # Caveats
//! - Reads are not counted, and neither is the time that a state machine needs for a command.

use std::collections::BTreeMap;

use z4_registry::{Registry, RegistryCommand, VoterMove};
use z4_types::ShardId;

/// The time between two measurements.
const MEASURE_MS: u64 = 10_000;
/// The time between two searches for a move.
const LEVEL_MS: u64 = 60_000;
/// A shard with fewer KiB/s than this counts as idle.
const LOAD_MIN: u32 = 16;

/// Measures the loads of the replicas on this host.
#[derive(Default)]
pub(super) struct LoadMeter {
    waited_ms: u64,
    /// For each shard: its count of log bytes at the last measurement, and its average load.
    shards: BTreeMap<ShardId, (u64, u32)>,
}

impl LoadMeter {
    /// Lets time pass, and returns the loads to report. `read` returns for each replica its shard, its count of log
    /// bytes, and whether it leads. Followers measure too, so that a new leader knows the load.
    pub(super) fn pass(
        &mut self,
        registry: &Registry,
        passed_ms: u64,
        read: impl FnOnce() -> Vec<(ShardId, u64, bool)>,
    ) -> Option<RegistryCommand> {
        self.waited_ms += passed_ms;
        if self.waited_ms < MEASURE_MS {
            return None;
        }
        let Self { waited_ms, shards: before } = std::mem::take(self);
        let mut loads = Vec::new();
        for (id, bytes, leading) in read() {
            let Some(known) = registry.shard(id).filter(|_| id.0 != 0).map(|shard| shard.load) else {
                continue;
            };
            let average = before.get(&id).map_or(known, |(earlier, average)| {
                let rate = bytes.saturating_sub(*earlier) * 1000 / 1024 / waited_ms;
                u32::try_from(rate).unwrap_or(u32::MAX).midpoint(*average)
            });
            self.shards.insert(id, (bytes, average));
            let load = if average < LOAD_MIN / 2 { 0 } else { average };
            let differs = if load == 0 { known > 0 } else { load.abs_diff(known) >= LOAD_MIN.max(known / 4) };
            loads.extend((leading && differs).then_some((id, load)));
        }
        (!loads.is_empty()).then_some(RegistryCommand::SetLoads { loads })
    }
}

/// Asks for the next levelling move, on the host that leads the registry.
#[derive(Default)]
pub(super) struct LoadBalancer {
    waited_ms: u64,
    /// The result of the last search.
    candidate: Option<VoterMove>,
}

impl LoadBalancer {
    /// Lets time pass, and returns the move to make.
    pub(super) fn pass(
        &mut self,
        registry: &Registry,
        leading: bool,
        passed_ms: u64,
    ) -> Option<RegistryCommand> {
        self.waited_ms += passed_ms;
        if !leading {
            *self = Self::default();
        }
        if self.waited_ms < LEVEL_MS {
            return None;
        }
        self.waited_ms = 0;
        let earlier = std::mem::replace(&mut self.candidate, registry.next_levelling())?;
        // Among equally busy shards the best one changes with every report. What must last is the host's excess.
        self.candidate.take_if(|step| step.from == earlier.from).map(|step| RegistryCommand::Level { step })
    }
}
