//! The settings of a cluster simulation: hosts, shards, sizes, links, work and faults. The seed decides them before
//! anything else happens.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::Path;

use z4_env::{Rng, SeededRng};
use z4_host::Config;
use z4_types::HostId;

use super::counter::{CounterMachine, KIND};
use super::register::{self, Defect};
use crate::kv;
use crate::net::LinkConfig;
use crate::swarm::{HostSizes, WorkloadConfig, half, spread};

/// The number of the random stream that chooses the [`HostChanges`] of a simulation. This number was chosen so that
/// old seeds in `regressions-cluster.txt`, from before there were host changes, still have none.
const HOST_CHANGES_STREAM: u64 = 5_083;
/// The number of the random stream that decides whether a simulation has a counter. It was chosen in the same way as
/// `HOST_CHANGES_STREAM`.
const COUNTER_STREAM: u64 = 5_192;
/// The number of the random stream that chooses the style of the registers, and what the operator does.
const OPERATOR_STREAM: u64 = 5_300;
/// The seeds that have no key-value store: 1000000082 is seed 82 without it. One more shard changes the whole course of
/// a simulation, so this is how `regressions-cluster.txt` names the seeds from before there was a store.
const WITHOUT_KV: Range<u64> = 1_000_000_000..1_000_010_000;
/// How many hosts a cluster can have.
const HOSTS_MAX: usize = 7;

/// A fault in the cluster, or a change of its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it; `faults.rs` does it")]
pub enum Fault {
    /// A host is cut off from all others.
    Isolate,
    /// A host can send messages but not receive any, or the other way round.
    OneWay,
    /// The hosts are split into two halves.
    Split,
    /// The hosts are split into two halves, and one host reaches both.
    Bridge,
    Kill,
    PowerLoss,
    PowerLossOfMany,
    PowerLossOfAll,
    KillLeader,
    CrashSoon,
    Eio,
    FullDisk,
    /// The disk of a host is frozen for a while: its log, checkpoints and snapshots make no progress.
    SlowDisk,
    /// The process of a host is frozen for a while. Its clock goes on.
    Pause,
    WallJump,
    /// The clock of a host runs too fast or too slow.
    ClockRate,
    HandOver,
    /// An operator drains a host, so that its replicas move away, or allows replicas on a drained host again.
    DrainHost,
    /// The desired number of replicas changes.
    Replication,
}

/// Something that happens to a host as a member: it joins, leaves, stops, or loses its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostChange {
    /// A new host with empty directories asks to join.
    Join,
    /// A member loses its disk. It starts with an empty one and asks to join.
    LoseDisk,
    /// A member is removed from the cluster. It is not told, and goes on running.
    Remove,
    /// A removed host gets empty directories and asks to join.
    Empty,
    /// A host is added with its current directories, even if it was removed.
    Add,
    /// A host is told to stop. It hands over leadership, finishes its work, and ends.
    Stop,
    /// Clients cannot reach a host for a while, but other hosts can.
    CutOff,
}

/// Which changes to hosts happen in a simulation. They use random streams of their own, so that old seeds without
/// them still behave as before.
#[derive(Debug, Clone, Default)]
pub struct HostChanges {
    /// The kinds of changes that can happen, with their weights. Empty: none happen.
    pub weights: Vec<(HostChange, u64)>,
    /// How often something happens to a host: on average in one of this many steps.
    pub every: u64,
    /// How many hosts can join after the cluster was formed.
    pub more: usize,
    /// Whether hosts accept messages from hosts that are not members. This happens on connections that were opened
    /// before a host was removed.
    pub lax: bool,
}

/// Something that gives the coordinator work. See `operator.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorAction {
    /// The operator changes a shard, a replica or the tags of a host.
    Command,
    /// All callers pause, so that the next calls and faults meet hibernating shards.
    Rest,
    /// A host is down for longer than its grace.
    StayAway,
    /// The registers of a host hang for a while.
    Hang,
    /// The registers of a host panic at their next command.
    Panic,
    /// The registers of all hosts panic at their next command.
    PanicEverywhere,
    /// Hosts whose registers panic are restarted with a mended program.
    Mend,
}

/// What a client can do in one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it; `clients.rs` does it")]
pub enum ClientCall {
    Create,
    Retry,
    Open,
    Close,
    Credit,
    Settle,
    Cancel,
    Get,
    List,
}

/// The settings of one simulation, all chosen from its seed.
#[derive(Debug, Clone)]
pub struct ClusterSimConfig {
    /// The random seed of the simulation.
    pub seed: u64,
    /// Number of steps before all faults end.
    pub steps: u32,
    /// Number of hosts that form the cluster.
    pub hosts: usize,
    /// Number of voters of a shard.
    pub replication: u32,
    /// Sizes and limits of each host.
    pub sizes: HostSizes,
    /// How large and how frequent tasks are, and what consumers do.
    pub work: WorkloadConfig,
    /// What clients do, and how often, as weights.
    pub calls: Vec<(ClientCall, u64)>,
    /// How many requests clients can send in one step.
    pub calls_max: u64,
    /// The kinds of faults, with their weights.
    pub faults: Vec<(Fault, u64)>,
    /// How often there is a fault: on average in one of this many steps.
    pub fault_every: u64,
    /// Which hosts join, leave or lose their disks.
    pub host_changes: HostChanges,
    /// Whether there is a shard with a counter (see `counter.rs`).
    pub has_counter: bool,
    /// Whether there is a shard with a key-value store (see `kv.rs`).
    pub has_kv: bool,
    /// Whether a slow disk may be a small MTU instead.
    pub has_mtu_faults: bool,
    /// Whether the registers keep their state in memory, and not in rows.
    pub registers_in_memory: bool,
    /// Whether they keep it in files of their own instead.
    pub registers_in_files: bool,
    /// What gives the coordinator work, with weights. If this is empty, there is no operator, and hosts have no tags.
    pub actions: Vec<(OperatorAction, u64)>,
    /// How often there is such an action: on average in one of this many steps.
    pub action_every: u64,
    /// How the network delays and loses messages.
    pub links: LinkConfig,
    /// The longest time step, milliseconds.
    pub step_ms: u64,
    /// Two chances in percent: that a host runs in a step, and that each of its threads that use the disk runs.
    pub runs: (u64, u64),
    /// How long a client waits for an answer, milliseconds.
    pub timeout_ms: u64,
    /// How long a partition, a pause or a slow disk can last, milliseconds.
    pub trouble_ms: u64,
}

impl ClusterSimConfig {
    /// Chooses the settings for `seed`.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        if WITHOUT_KV.contains(&seed) {
            return Self { has_kv: false, has_mtu_faults: false, ..Self::draw(seed - WITHOUT_KV.start) };
        }
        let mut rng = SeededRng::new(seed).fork(11);
        let rng = &mut rng;
        let hosts = [1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 7][rng.below(12) as usize];
        let mut sizes = HostSizes::draw(rng);
        sizes.tick_ms = [50, 100, 100, 250][rng.below(4) as usize];
        sizes.task_shards = if rng.chance(3, 4) { 1 + rng.below(3) } else { 1 + rng.below(16) } as u32;
        sizes.inbox_bytes = sizes.inbox_bytes.max(32 << 10);
        let mut work = WorkloadConfig::draw(rng);
        work.queues = 1 + rng.below(6) as u32;
        work.payload_max = work.payload_max.min(1_000);
        work.lease_ms.0 = work.lease_ms.0.min(20_000);
        work.lease_ms.1 = work.lease_ms.1.min(60_000);
        let (loss, twice) = (spread(rng, 1_000, 200_000), spread(rng, 1_000, 200_000));
        let (loss, twice) = (half(rng, loss) as u32, half(rng, twice) as u32);
        let delay_min = spread(rng, 50_000, 20_000_000);
        let delay_max = delay_min + spread(rng, 50_000, 800_000_000);
        let mut operator = SeededRng::new(seed).fork(OPERATOR_STREAM);
        Self {
            seed,
            steps: spread(rng, 300, 2_000) as u32,
            hosts,
            replication: if hosts >= 5 && rng.chance(1, 2) { 5 } else { 3 },
            calls: ClientCall::draw(rng),
            calls_max: 1 + rng.below(4),
            faults: Fault::draw(rng),
            fault_every: spread(rng, 8, 200),
            host_changes: HostChanges::draw(seed, hosts),
            has_counter: SeededRng::new(seed).fork(COUNTER_STREAM).chance(1, 2),
            has_kv: true,
            has_mtu_faults: seed.is_multiple_of(2),
            registers_in_files: seed % 3 == 2,
            registers_in_memory: operator.chance(1, 3),
            action_every: spread(&mut operator, 8, 80),
            actions: OperatorAction::draw(&mut operator),
            links: LinkConfig {
                loss_ppm: loss,
                duplicate_ppm: twice,
                delay_ns_min: delay_min,
                delay_ns_max: delay_max,
            },
            step_ms: spread(rng, 5, 200),
            runs: (50 + rng.below(51), 20 + rng.below(81)),
            timeout_ms: spread(rng, 500, 20_000),
            trouble_ms: spread(rng, 500, 40_000),
            sizes,
            work,
        }
    }

    /// Returns the name of a host.
    #[must_use]
    pub fn host(at: usize) -> HostId {
        HostId(format!("h{}", at + 1))
    }

    /// Returns the configuration of a host.
    #[must_use]
    pub fn config(&self, at: usize) -> Config {
        self.config_with(at, Defect::default(), None)
    }

    /// Returns the configuration of a host whose registers panic when `defect` is set. To run them, it needs its
    /// `disk`.
    pub(super) fn config_with(
        &self,
        at: usize,
        defect: Defect,
        disk: Option<z4_env::disk::MemoryDisk>,
    ) -> Config {
        let address = |at: usize| format!("{}:4790", Self::host(at));
        let mut config = Config::single(&Self::host(at).0, Path::new("sim"));
        self.sizes.configure(&mut config);
        config.bootstrap = false;
        config.advertise = address(at);
        config.doors = BTreeMap::from([("api".into(), format!("{}:4791", Self::host(at)))]);
        config.initial_peers = (0..self.hosts).map(|at| (Self::host(at), address(at))).collect();
        config.replication = self.replication;
        if self.has_counter {
            config.machines = config.machines.with_inline(KIND, |_| CounterMachine).with_first_shard(KIND);
        }
        if self.has_kv {
            config.machines =
                config.machines.with_inline(kv::KIND, |_| z4_kv::KvMachine::new()).with_first_shard(kv::KIND);
        }
        config.machines = register::add_to(
            config.machines,
            self.registers_in_memory,
            disk.filter(|_| self.registers_in_files),
            defect,
        );
        if !self.actions.is_empty() {
            let disk = if at % 4 == 1 { "hdd" } else { "ssd" };
            config.tags = [("zone".into(), zone(at)), ("disk".into(), disk.into())].into();
        }
        config
    }

    /// Returns the id of the last shard that the cluster begins with, which is a register.
    #[must_use]
    pub fn last_shard(&self) -> u32 {
        self.sizes.task_shards + u32::from(self.has_counter) + u32::from(self.has_kv) + 1
    }
}

impl Fault {
    fn draw(rng: &mut SeededRng) -> Vec<(Self, u64)> {
        use Fault as F;
        let mut faults = vec![
            (F::Isolate, half(rng, 6)),
            (F::OneWay, half(rng, 4)),
            (F::Split, half(rng, 4)),
            (F::Bridge, half(rng, 3)),
            (F::Kill, half(rng, 4)),
            (F::PowerLoss, half(rng, 5)),
            (F::PowerLossOfMany, half(rng, 2)),
            (F::PowerLossOfAll, half(rng, 1)),
            (F::KillLeader, half(rng, 4)),
            (F::CrashSoon, half(rng, 4)),
            (F::Eio, half(rng, 2)),
            (F::FullDisk, half(rng, 1)),
            (F::SlowDisk, half(rng, 4)),
            (F::Pause, half(rng, 5)),
            (F::WallJump, half(rng, 1)),
            (F::ClockRate, half(rng, 2)),
            (F::HandOver, half(rng, 4)),
            (F::DrainHost, half(rng, 4)),
            (F::Replication, half(rng, 2)),
        ];
        if faults.iter().all(|(_, weight)| *weight == 0) {
            faults[0].1 = 1;
        }
        faults
    }
}

impl HostChanges {
    fn draw(seed: u64, hosts: usize) -> Self {
        use HostChange as T;
        let mut rng = SeededRng::new(seed).fork(HOST_CHANGES_STREAM);
        let rng = &mut rng;
        if !rng.chance(3, 5) {
            return Self::default();
        }
        let mut weights = vec![
            (T::Join, half(rng, 4)),
            (T::LoseDisk, half(rng, 8)),
            (T::Remove, half(rng, 5)),
            (T::Empty, 6),
            (T::Add, half(rng, 3)),
            (T::Stop, half(rng, 4)),
            (T::CutOff, half(rng, 3)),
        ];
        if weights.iter().map(|(_, weight)| weight).sum::<u64>() == 6 {
            weights[1].1 = 1;
        }
        let more = if weights[0].1 > 0 { 1 + rng.below(3) as usize } else { 0 };
        Self { weights, every: spread(rng, 8, 100), more: more.min(HOSTS_MAX - hosts), lax: rng.chance(1, 3) }
    }
}

impl OperatorAction {
    fn draw(rng: &mut SeededRng) -> Vec<(Self, u64)> {
        if rng.chance(1, 2) {
            return Vec::new();
        }
        vec![
            (Self::Command, 24),
            (Self::Rest, 3),
            (Self::StayAway, half(rng, 8)),
            (Self::Hang, half(rng, 4)),
            (Self::Panic, half(rng, 1)),
            (Self::PanicEverywhere, half(rng, 1)),
            (Self::Mend, 3),
        ]
    }
}

/// Returns the zone in which host `at` begins. There are three.
pub(super) fn zone(at: usize) -> String {
    ["a", "b", "c"][at % 3].into()
}

impl ClientCall {
    fn draw(rng: &mut SeededRng) -> Vec<(Self, u64)> {
        vec![
            (Self::Create, 10 + rng.below(30)),
            (Self::Retry, half(rng, 8)),
            (Self::Open, 4),
            (Self::Close, 1 + half(rng, 3)),
            (Self::Credit, 5 + rng.below(20)),
            (Self::Settle, 10 + rng.below(30)),
            (Self::Cancel, half(rng, 4)),
            (Self::Get, 4),
            (Self::List, half(rng, 3)),
        ]
    }
}

/// Returns a random one of `choices`, each of which has a weight.
pub(super) fn choose<T: Copy>(rng: &mut SeededRng, choices: &[(T, u64)]) -> T {
    let mut at = rng.below(choices.iter().map(|(_, weight)| weight).sum());
    for (choice, weight) in choices {
        if at < *weight {
            return *choice;
        }
        at -= weight;
    }
    unreachable!("drawn below the sum of the weights")
}

impl fmt::Display for ClusterSimConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.clone();
        writeln!(f, "seed {}: {} hosts, {} steps", self.seed, self.hosts, self.steps)?;
        writeln!(f, "  {:?}", self.sizes)?;
        rest.work.weights.clear();
        writeln!(f, "  {:?}", rest.work)?;
        writeln!(
            f,
            "  replication {}, steps of {} ms, hosts run {:?} %, timeout {} ms, trouble {} ms, a fault every {}",
            self.replication, self.step_ms, self.runs, self.timeout_ms, self.trouble_ms, self.fault_every
        )?;
        writeln!(f, "  {:?}", self.links)?;
        writeln!(f, "  {:?}", self.host_changes)?;
        writeln!(f, "  counter: {}, key-value store: {}", self.has_counter, self.has_kv)?;
        writeln!(
            f,
            "  registers in memory: {}, in files: {}",
            self.registers_in_memory, self.registers_in_files
        )?;
        writeln!(f, "  every {} steps one of {:?}", self.action_every, self.actions)?;
        write!(f, "  faults:")?;
        for (fault, weight) in self.faults.iter().filter(|(_, weight)| *weight > 0) {
            write!(f, " {fault:?}={weight}")?;
        }
        Ok(())
    }
}
