//! The settings of a simulation: sizes, features and faults. The seed decides them before anything else happens.
//!
//! This is called swarm testing. A run that leaves out half of all features reaches states that a run with all features
//! never does, for example a queue that only grows, or a log that is never sealed. Rates differ by orders of magnitude
//! and limits are tiny. So situations that take hours on a real host happen every few events.
//!
//! Sources: Groce et al., "Swarm testing" (ISSTA 2012).

use std::fmt;
use std::path::Path;

use z4_env::{Rng, SeededRng};
use z4_host::Config;
use z4_multiraft::{DriverSettings, LogMode};

/// The settings of one simulation, all chosen from its seed. They are printed if the simulation finds a bug.
#[derive(Debug, Clone)]
pub struct HostSimConfig {
    /// The random seed of the simulation.
    pub seed: u64,
    /// Number of events before all faults end.
    pub events: u32,
    /// Sizes and limits of the host.
    pub host: HostSizes,
    /// What clients do.
    pub work: WorkloadConfig,
    /// Which faults happen.
    pub faults: FaultRates,
}

/// Sizes and limits of the simulated host.
#[derive(Debug, Clone)]
pub struct HostSizes {
    /// Number of shards with tasks.
    pub task_shards: u32,
    /// Whether the log has a thread of its own, so that the driver goes on while a batch is being written.
    pub log_thread: bool,
    /// Size of a log segment, bytes.
    pub segment_bytes: u64,
    /// Number of spare log segments.
    pub spares: usize,
    /// Size of the cache for blocks of the base, bytes.
    pub cache_bytes: usize,
    /// The usual size of a section of the base, bytes.
    pub section_bytes: u64,
    /// Memory for requests, bytes.
    pub inbox_bytes: usize,
    /// Memory for deliveries on their way to consumers, bytes.
    pub outbox_bytes: usize,
    /// How much data may have changed in memory since the last checkpoint before the next one starts, bytes.
    pub checkpoint_bytes: usize,
    /// How old a change in memory may get before a checkpoint starts, milliseconds.
    pub checkpoint_age_ms: u64,
    /// How much data may have changed in memory before new requests must wait for the running checkpoint, bytes.
    pub stall_bytes: usize,
    /// Time between two ticks of Raft, milliseconds.
    pub tick_ms: u64,
    /// Number of log segments at which a checkpoint starts.
    pub segments_max: usize,
    /// If less disk space than this is free, the host accepts only work that frees space, bytes.
    pub reserve_bytes: u64,
}

/// What clients do. Chances are percentages, for each task or call. 0 turns a thing off.
#[derive(Debug, Clone)]
pub struct WorkloadConfig {
    /// Number of queues.
    pub queues: u32,
    /// How many tasks a create request has at most.
    pub batch_max: u64,
    /// How many bytes a payload has at most, in addition to the tag at its start.
    pub payload_max: u64,
    /// Chance that a create request has a request id.
    pub batch_requests: u64,
    /// Chance that each task of a create request has a request id of its own.
    pub task_requests: u64,
    /// Chance that a task is not due at its creation, but later.
    pub delayed: u64,
    /// The longest time after which a delayed task is due, milliseconds.
    pub delay_max_ms: u64,
    /// Chance that a task has a priority of its own.
    pub priorities: u64,
    /// Chance that a task has a maximum of attempts, between 1 and 4.
    pub few_attempts: u64,
    /// Chance that a task has a TTL.
    pub ttls: u64,
    /// Shortest and longest lease duration, milliseconds.
    pub lease_ms: (u64, u64),
    /// How often consumers ack, nack, release, extend, and do nothing, as weights.
    pub verdicts: [u64; 5],
    /// Chance that a consumer also settles a lease that is over.
    pub stale: u64,
    /// How often each event happens, as weights.
    pub weights: Vec<(crate::world::Event, u64)>,
    /// Chance that the host finishes all its work after an event. Otherwise requests pile up.
    pub eager: u64,
    /// The longest time step, as a power of two: 10 means 1,024 milliseconds.
    pub step_bits: u64,
}

/// How often faults happen.
#[derive(Debug, Clone)]
pub struct FaultRates {
    /// Chance that a write or sync takes very long, per million calls.
    pub stall_ppm: u32,
    /// Chance that the kernel writes some data to the disk on its own, per million writes.
    pub writeback_ppm: u32,
    /// Chance that the power fails or the disk returns an error while the host starts, percent.
    pub bad_boots: u64,
    /// Chance that a copy of the stopped host's disk is damaged, to test that this is noticed, percent.
    pub rot: u64,
    /// Chance that the power fails after a fault has ended the host, percent.
    pub power_after_fault: u64,
}

/// Returns a random number between `low` and `high`. Each order of magnitude is equally likely.
pub(crate) fn spread(rng: &mut SeededRng, low: u64, high: u64) -> u64 {
    let (from, to) = (low.max(1).ilog2(), high.max(1).ilog2());
    let bits = u64::from(from) + rng.below(u64::from(to - from) + 1);
    ((1 << bits) + rng.below(1 << bits)).clamp(low, high)
}

/// Returns `value` in half of all cases, and 0 otherwise.
pub(crate) fn half(rng: &mut SeededRng, value: u64) -> u64 {
    if rng.chance(1, 2) { value } else { 0 }
}

impl HostSimConfig {
    /// Chooses the settings for `seed`.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed).fork(1);
        let host = HostSizes::draw(&mut rng);
        let work = WorkloadConfig::draw(&mut rng);
        let faults = FaultRates {
            stall_ppm: if rng.chance(1, 4) { 20_000 } else { 0 },
            writeback_ppm: if rng.chance(1, 2) { 50_000 } else { 0 },
            bad_boots: half(&mut rng, 30),
            rot: half(&mut rng, 25),
            power_after_fault: 50,
        };
        let events = u32::try_from(spread(&mut rng, 300, 3_000)).expect("a few thousand");
        Self { seed, events, host, work, faults }
    }

    /// Returns the configuration of a host whose data is in `dir`.
    #[must_use]
    pub fn config(&self, dir: &Path) -> Config {
        let mut config = Config::single("sim1", dir);
        self.host.configure(&mut config);
        config
    }
}

impl HostSizes {
    /// Adds these sizes to a host's configuration.
    pub(crate) fn configure(&self, config: &mut Config) {
        *config = z4_task_shard::with_tasks(config.clone(), self.task_shards);
        config.log_mode = if self.log_thread { LogMode::Thread } else { LogMode::Inline };
        config.sizes.segment_bytes = self.segment_bytes;
        config.sizes.spare_segments = self.spares;
        config.sizes.log_segments_max = self.segments_max as u64;
        config.sizes.cache_bytes = self.cache_bytes;
        config.sizes.section_bytes = self.section_bytes;
        config.sizes.inbox_bytes = self.inbox_bytes;
        config.sizes.outbox_bytes = self.outbox_bytes;
        config.sizes.driver = DriverSettings {
            tick_ns: self.tick_ms * 1_000_000,
            checkpoint_bytes: self.checkpoint_bytes,
            checkpoint_age_ns: self.checkpoint_age_ms * 1_000_000,
            stall_bytes: self.stall_bytes,
            reserve_bytes: self.stall_bytes / 4,
        };
    }

    /// Chooses the sizes and limits of a host. They are so small that the limits are often reached.
    pub(crate) fn draw(rng: &mut SeededRng) -> Self {
        let checkpoint_bytes = spread(rng, 2 << 10, 64 << 10) as usize;
        Self {
            task_shards: 1 + rng.below(4) as u32,
            log_thread: rng.chance(2, 3),
            segment_bytes: spread(rng, 5 << 10, 64 << 10) & !511,
            spares: rng.below(3) as usize,
            cache_bytes: spread(rng, 4 << 10, 1 << 20) as usize,
            section_bytes: checkpoint_bytes as u64 / 2,
            inbox_bytes: spread(rng, 4 << 10, 256 << 10) as usize,
            outbox_bytes: spread(rng, 512, 64 << 10) as usize,
            checkpoint_bytes,
            checkpoint_age_ms: spread(rng, 1_000, 3_600_000),
            stall_bytes: checkpoint_bytes + checkpoint_bytes / 2,
            tick_ms: spread(rng, 100, 60_000),
            segments_max: 2 + rng.below(8) as usize,
            reserve_bytes: spread(rng, 32 << 10, 256 << 10),
        }
    }
}

impl WorkloadConfig {
    /// Chooses what clients do.
    pub(crate) fn draw(rng: &mut SeededRng) -> Self {
        use crate::world::Event as E;
        let lease_low = spread(rng, 100, 60_000);
        let mut weights = vec![
            (E::Create, 10 + rng.below(30)),
            (E::Retry, half(rng, 8)),
            (E::Open, 4),
            (E::Close, 1 + half(rng, 3)),
            (E::Credit, 5 + rng.below(20)),
            (E::Settle, 10 + rng.below(30)),
            (E::Cancel, half(rng, 4)),
            (E::Get, 3),
            (E::List, half(rng, 3)),
            (E::Pass, 10 + rng.below(20)),
            (E::Time, 2 + rng.below(20)),
            (E::Persist, 20 + rng.below(20)),
            (E::Checkpoint, 1 + rng.below(12)),
            (E::WantCheckpoint, half(rng, 4)),
            (E::Abandon, half(rng, 2)),
            (E::Spare, 2),
            (E::Seal, half(rng, 4)),
        ];
        // At least one of these is used, because a simulation without a restart tests little.
        let mut deaths = vec![
            (E::Kill, half(rng, 2)),
            (E::PowerLoss, half(rng, 3)),
            (E::CrashSoon, half(rng, 3)),
            (E::Eio, half(rng, 2)),
            (E::FullDisk, half(rng, 2)),
            (E::Stop, half(rng, 1)),
            (E::WallJump, half(rng, 1)),
        ];
        if deaths[..4].iter().all(|(_, weight)| *weight == 0) {
            deaths[1].1 = 3;
        }
        weights.append(&mut deaths);
        Self {
            queues: 1 + rng.below(5) as u32,
            batch_max: spread(rng, 1, 24),
            payload_max: spread(rng, 1, 2_000),
            batch_requests: half(rng, 50),
            task_requests: half(rng, 40),
            delayed: half(rng, 40),
            delay_max_ms: spread(rng, 1_000, 3 * 86_400_000),
            priorities: half(rng, 50),
            few_attempts: half(rng, 60),
            ttls: half(rng, 20),
            lease_ms: (lease_low, (lease_low * 4).min(600_000)),
            verdicts: [4 + rng.below(20), rng.below(10), half(rng, 5), half(rng, 3), rng.below(8)],
            stale: half(rng, 10),
            weights,
            eager: 20 + rng.below(80),
            step_bits: 6 + rng.below(18),
        }
    }
}

impl fmt::Display for HostSimConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {} events", self.seed, self.events)?;
        writeln!(f, "  {:?}", self.host)?;
        let WorkloadConfig { weights, .. } = &self.work;
        let mut work = self.work.clone();
        work.weights = Vec::new();
        writeln!(f, "  {work:?}")?;
        write!(f, "  events:")?;
        for (event, weight) in weights.iter().filter(|(_, weight)| *weight > 0) {
            write!(f, " {event:?}={weight}")?;
        }
        write!(f, "\n  {:?}", self.faults)
    }
}
