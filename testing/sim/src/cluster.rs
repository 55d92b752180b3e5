//! The simulation of a cluster: hosts with their own disks and clocks, a network, clients, and everything that
//! happens to them.
//!
//! Time passes in small steps. In each step messages arrive, the threads of the hosts run or are delayed, clients send
//! requests, and now and then there is a fault. The hosts run the same code as in the simulation of a single host
//! (`simulated_host.rs`). `z4_host::boot` opens them from their list of initial peers, and `z4_host::Controller`
//! controls them.
//!
//! ```text
//! seed ─> config ──> world ──step──> Node × 1…7 (SimulatedHost, Controller) ──frames──> SimNet ──> Node
//!                      │               ├──records, status──> ConsensusChecker (C1…C10)
//!                      │               └──messages, with places in the log──> Clients, history ──> model: fine, or Violation
//!                      ├──faults──> SimNet, MemoryDisk, SimClock, the registry
//!                      └──host changes──> hosts join, lose their disks, are removed, added again, stop
//! ```
//!
//! Most seeds also have *host changes*: hosts join, lose their disks, or are removed. These use a random stream of
//! their own. So do the clients of the key-value store (`kv.rs`) and of the registers (`register.rs`), and the
//! operator who changes shards and placements in half of the seeds (`operator.rs`).
//!
//! The phases are: faults → all faults end → the hosts agree within a limited time → all requests without an
//! answer are repeated → all tasks are delivered → the power of all hosts fails → they agree again → everything is
//! listed and counted → everything that clients were told is checked.
//!
//! # Invariants
//! - A host may only fail to start, or end by itself, if a fault was injected.
//! # Not here
//! - The connections between real hosts. So hosts do not look for a cluster to join (`joining.rs` replaces that),
//!   and do not forward requests: clients find the leader themselves.
//! - Damaged disks, and the loss of a majority: `disasters.rs`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;
use z4_env::disk::DiskFaults;
use z4_env::{Clock, Rng, SeededRng};
use z4_multiraft::ReplicaFault;
use z4_registry::{Registry, RegistryRefusal};
use z4_tasks::QueueStats;
use z4_types::{ErrorKind, Millis, ShardId};

use crate::checks::{CheckResult, StateDigests, Violation, check_machines, ensure};
use crate::clock::SimClock;
use crate::faults as disk_faults;
use crate::full_api::FullApiWorkload;
use crate::kv::{self, KvClients};
use crate::net::SimNet;
use crate::report::CoverageCounts;

pub mod clients;
pub mod clocks;
pub mod consensus;
pub mod counter;
pub mod disasters;
mod faults;
mod full_api;
mod hibernation;
pub mod history;
mod hosts;
mod joining;
mod losses;
pub mod many_shards;
pub mod messages;

pub mod node;
mod operator;
mod placement;
mod quiesce;
mod register;
mod report;
mod responses;
pub mod scenario;
pub mod shrinking;
pub mod stalls;
pub mod swarm;
mod trace;
pub mod workers;

use clients::{ClientContext, Clients};
use consensus::ConsensusChecker;
use counter::CounterClients;
use history::ClientHistory;
use joining::Answers;
use node::Node;
use register::RegisterClients;

pub use report::{Outcome, REACHED, Totals};
pub use swarm::ClusterSimConfig;

/// How often all rows of a host are checked: on average after one in this many steps. When the faults have ended,
/// steps are much shorter, and the check is ten times rarer.
const CHECK_EVERY: u64 = 200;
/// Time between two comparisons of the hosts' clocks, nanoseconds.
const COMPARE_NS: u64 = 5_000_000_000;
/// How fast a shard's time can run, in millionths of real time: as fast as the fastest clock, and 5 % faster still
/// while that is being adjusted.
const SHARD_TIME_PPM: u128 = 1_000_000 * 126 / 100;
/// How often the start of a host is disturbed by a fault: one in this many starts, until all faults end.
const SPOIL_EVERY: u64 = 8;

/// The simulation of a cluster. See the module documentation.
pub struct ClusterSimulation {
    swarm: ClusterSimConfig,
    rng: SeededRng,
    /// Random numbers for everything that concerns hosts that join, leave or lose their disks.
    changes_rng: SeededRng,
    /// The registry's answers to requests that add or remove hosts.
    answers: Answers,
    time: SimClock,
    net: SimNet,
    nodes: Vec<Node>,
    clients: Clients,
    history: ClientHistory,
    full_api: FullApiWorkload,
    /// The clients of the counter. None if this seed has no counter.
    counter: Option<CounterClients>,
    /// The clients of the key-value store. None if this seed has no store.
    kv: Option<KvClients>,
    registers: RegisterClients,
    operator_rng: SeededRng,
    /// The newest registry that any host has had.
    registry: Arc<Registry>,
    /// How many bytes the hosts have received from each other.
    received_bytes: u64,
    consensus: ConsensusChecker,
    digests: StateDigests,
    reached: CoverageCounts,
    hash: Xxh3,
    trace: bool,
    /// When the network links that were cut are repaired, real time in nanoseconds.
    mend_at: u64,
    /// A time that no shard's clock has reached yet.
    latest: Millis,
    /// A time that no shard's clock has reached yet, in nanoseconds.
    latest_ns: u128,
    /// When the hosts compare their clocks next, real time in nanoseconds.
    compare_at: u64,
    /// Until when hosts get no answers when they ask for clocks, real time in nanoseconds.
    clocks_unheard_until: u64,
    healed: bool,
    /// Whether clients are asking for the counters of all shards, which happens at the end. `scanned` is the number
    /// of answers so far.
    scanning: bool,
    scanned: usize,
    counted: BTreeMap<ShardId, QueueStats>,
    /// What the trace last printed about each replica, to print only changes.
    shown: BTreeMap<(usize, ShardId), String>,
    tasks: u64,
    /// How long it took until all hosts agreed after the faults had ended, milliseconds.
    converged_ms: u64,
}

/// Simulates a cluster with the random seed `seed`. If `trace` is set, prints what happens.
#[must_use]
pub fn run(seed: u64, trace: bool) -> Outcome {
    let mut world = ClusterSimulation::new(ClusterSimConfig::draw(seed), trace);
    let lived = world.live();
    world.clients.end(&mut world.history);
    let judged = world.history.judge(&world.digests.tap, &mut world.reached);
    let judged = world.registers.judge(&mut world.reached).and(judged);
    // A wrong answer to a client explains more than the fact that something took too long.
    let violation = match (lived, judged) {
        (Err(lived), Err(judged)) if lived.promise == "LIVE" => Some(judged),
        (Err(lived), _) => Some(lived),
        (Ok(()), Err(judged)) => Some(judged),
        (Ok(()), Ok(tasks)) => {
            world.tasks = tasks;
            None
        }
    };
    Outcome { seed, ..world.finish(violation) }
}

impl ClusterSimulation {
    fn new(swarm: ClusterSimConfig, trace: bool) -> Self {
        let rng = SeededRng::new(swarm.seed);
        let time = SimClock::new();
        let net = SimNet::new(rng.fork(12).next_u64(), &time);
        net.set_links(swarm.links.clone());
        let first_registry: Registry =
            swarm.config(0).first_registry().expect("the drawn peers can form a cluster");
        let clients = Clients::new(&swarm, rng.fork(13), |queue| first_registry.shard_of(queue));
        let digests = StateDigests::default();
        let counter = first_registry.shard_named(counter::KIND).map(|shard| shard.id);
        let mut full_api = FullApiWorkload::new(swarm.seed, &swarm.work, &digests.tap);
        let kv = first_registry.shard_named(kv::KIND).map(|shard| shard.id);
        full_api.other_entries = counter.into_iter().chain(kv).map(|shard| (shard, Vec::new())).collect();
        full_api.last_shard = ShardId(swarm.sizes.task_shards);
        full_api.place(|queue| first_registry.shard_of(queue));
        let hosts = swarm.hosts + swarm.host_changes.more;
        let nodes: Vec<Node> = (0..hosts).map(|at| Node::new(&swarm, at, &rng)).collect();
        for node in &nodes {
            node.disk.set_faults(DiskFaults { writeback_ppm: 20_000, ..DiskFaults::default() });
        }
        Self {
            latest: time.wall(),
            latest_ns: u128::from(time.wall().0) * 1_000_000,
            compare_at: 0,
            clocks_unheard_until: 0,
            rng: rng.fork(14),
            changes_rng: rng.fork(15),
            answers: Answers::default(),
            kv: kv.map(|shard| KvClients::new(shard, swarm.steps, rng.fork(17))),
            swarm,
            time,
            net,
            nodes,
            clients,
            history: ClientHistory::default(),
            full_api,
            counter: counter.map(|shard| CounterClients::new(shard, rng.fork(16))),
            registers: RegisterClients::new(rng.fork(18)),
            operator_rng: rng.fork(19),
            registry: Arc::new(first_registry),
            received_bytes: 0,
            consensus: ConsensusChecker::default(),
            digests,
            reached: CoverageCounts::default(),
            hash: Xxh3::new(),
            trace,
            mend_at: 0,
            healed: false,
            scanning: false,
            scanned: 0,
            counted: BTreeMap::new(),
            shown: BTreeMap::new(),
            tasks: 0,
            converged_ms: 0,
        }
    }

    fn finish(mut self, violation: Option<Violation>) -> Outcome {
        let mut disk = z4_env::disk::DiskCounters::default();
        for node in &mut self.nodes {
            drop(node.shell.take());
            self.hash.update(&node.disk.digest().to_le_bytes());
            disk.add(&node.disk.counters());
            disk.add(&node.lost);
        }
        if let Some(violation) = &violation {
            self.hash.update(violation.what.as_bytes());
        }
        let simulated_ms = self.now() / 1_000_000;
        Outcome {
            seed: self.swarm.seed,
            digest: self.hash.digest(),
            violation,
            reached: self.reached,
            disk,
            net: self.net.counters(),
            simulated_ms,
            hosts: self.nodes.iter().filter(|node| node.lives > 0).count() as u64,
            calls: self.clients.calls + self.full_api.counts().0,
            facts: self.history.facts_told + self.full_api.counts().1,
            tasks: self.tasks + self.full_api.counts().2,
            entries: (self.digests.entries(), self.digests.repeated()),
            boots: self.nodes.iter().map(|node| node.lives).sum(),
            converged_ms: self.converged_ms,
        }
    }

    /// Adds `line` to the digest of the run. Also prints it if `trace` is on.
    fn note(&mut self, line: std::fmt::Arguments<'_>) {
        let mut text = String::new();
        let _ = write!(text, "{line}");
        self.hash.update(text.as_bytes());
        if self.trace {
            println!("{:>12.3}  {text}", self.now() as f64 / 1e6);
        }
    }

    /// Returns the real time of the simulation, nanoseconds.
    fn now(&self) -> u64 {
        self.time.monotonic_ns()
    }

    fn live(&mut self) -> CheckResult {
        for _ in 0..self.swarm.steps {
            self.step()?;
            let Self { clients, nodes, history, reached, time, rng, swarm, .. } = self;
            let mut context = ClientContext { nodes, history, reached, now: time.monotonic_ns() };
            for _ in 0..rng.below(swarm.calls_max + 1) {
                clients.act(&mut context);
            }
            self.act_full_api();
            self.act_counter();
            self.registers.act(&mut self.nodes, &mut self.reached);
            self.with_kv(KvClients::act)?;
            if self.rng.chance(1, self.swarm.fault_every) {
                let fault = swarm::choose(&mut self.rng, &self.swarm.faults.clone());
                self.strike(fault)?;
            }
            self.change_a_host()?;
            self.operate()?;
        }
        self.end()
    }

    /// Checks what the clients of the key-value store were told, and then lets them `act` on the hosts that they can
    /// reach. Returns None if this seed has no store.
    fn with_kv<T>(
        &mut self,
        act: impl FnOnce(&mut KvClients, &mut [kv::Host<'_>], &mut CoverageCounts) -> Result<T, Violation>,
    ) -> Result<Option<T>, Violation> {
        let now = self.now();
        let Self { kv: Some(clients), full_api, digests, nodes, reached, .. } = self else { return Ok(None) };
        full_api.follow(reached)?;
        let (shard, is_reached) = (clients.shard, |host: usize| now >= nodes[host].cut_off_until);
        let lines =
            clients.follow(&full_api.take_entries(shard), digests.last(shard), is_reached, reached)?;
        let mut hosts: Vec<_> = nodes.iter_mut().filter_map(|node| node.kv_host(shard, now)).collect();
        let result = act(clients, &mut hosts, reached);
        lines.iter().for_each(|line| self.note(format_args!("{line}")));
        result.map(Some)
    }

    /// Lets a short time pass. Messages arrive, hosts run, and clients give up waiting.
    fn step(&mut self) -> CheckResult {
        let ns = 1 + self.rng.below(self.swarm.step_ms * 1_000_000);
        self.step_by(ns)
    }

    fn step_by(&mut self, ns: u64) -> CheckResult {
        self.pass_time(ns);
        let now = self.now();
        if self.mend_at > 0 && now >= self.mend_at {
            self.note(format_args!("mended"));
            self.net.heal();
            self.mend_at = 0;
        }
        self.move_on()?;
        let timeout = self.swarm.timeout_ms * 1_000_000;
        let now = self.now();
        self.clients.give_up(&mut self.history, now, timeout, &mut self.reached);
        Ok(())
    }

    fn pass_time(&mut self, ns: u64) {
        self.time.step(ns);
        self.nodes.iter().for_each(|node| node.step_clock(ns));
        self.latest_ns += u128::from(ns) * SHARD_TIME_PPM / 1_000_000 + 1;
        let latest = self.nodes.iter().map(|node| u128::from(node.clock.wall().0 + 1) * 1_000_000).max();
        self.latest_ns = self.latest_ns.max(latest.unwrap_or(0));
        self.latest = Millis(u64::try_from(self.latest_ns / 1_000_000).expect("some centuries") + 2);
    }

    /// Every five seconds, lets the hosts that can reach each other compare their clocks. A host that has not heard
    /// all others keeps asking.
    fn compare_clocks(&mut self) {
        let now = self.now();
        let is_time = now >= self.compare_at;
        if is_time {
            self.compare_at = now + COMPARE_NS;
        }
        let is_there = |node: &Node| node.is_up() && now >= node.paused_until;
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            if !is_there(node) || !is_time && node.clocks_heard == Some(self.nodes.len() - 1) {
                continue;
            }
            let mono = i128::from(node.clock.monotonic_ns());
            let hears = |other: &&Node| {
                let is_cut =
                    self.net.is_cut(&node.name, &other.name) || self.net.is_cut(&other.name, &node.name);
                other.at != at && is_there(other) && !is_cut && now >= self.clocks_unheard_until
            };
            let others = self.nodes.iter().filter(hears);
            let walls: Vec<i128> =
                others.map(|other| i128::from(other.clock.wall().0) * 1_000_000 - mono).collect();
            let node = &mut self.nodes[at];
            if is_time || node.clocks_heard < Some(walls.len()) {
                node.clocks_heard = Some(walls.len());
                let shell = node.shell.as_mut().expect("it is up");
                let hosts = shell.registry().members().count();
                shell.driver.hear_clocks(walls, hosts);
            }
        }
    }

    /// Starts hosts, delivers messages, and runs each host once.
    fn move_on(&mut self) -> CheckResult {
        self.compare_clocks();
        let now = self.now();
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            if !node.is_up() && node.may_start() && now >= node.down_until {
                self.start(at)?;
            }
        }
        self.let_join()?;
        while let Some(delivery) = self.net.deliver() {
            let at = self.node_of(&delivery.to);
            let paused = now < self.nodes[at].paused_until;
            if !self.is_admitted(at, &delivery) {
                self.reached.reach("frame refused");
                continue;
            }
            let Some(shell) = self.nodes[at].shell.as_mut().filter(|_| !paused) else { continue };
            self.received_bytes += delivery.frame.body.len() as u64;
            let result = shell.receive(&delivery.from, delivery.frame.body);
            if result.is_err() {
                self.after(at, result)?;
            }
        }
        let first = self.rng.below(self.nodes.len() as u64) as usize;
        let runs = if self.healed { (100, 100) } else { self.swarm.runs };
        for n in 0..self.nodes.len() {
            let at = (first + n) % self.nodes.len();
            let node = &mut self.nodes[at];
            if !node.is_up() || now < node.paused_until {
                continue;
            }
            let slow = now < node.slow_until;
            match node.run(runs, slow, &mut self.reached) {
                Ok(false) if node.disk.is_up() => {}
                result => self.after(at, result.map(drop))?,
            }
            self.carry_commands(at);
            if self.nodes[at].stop.is_some() && self.nodes[at].is_up() {
                self.stop_on(at)?;
            }
        }
        Ok(())
    }

    /// Sends the commands that the controller of host `at` has asked for to the leader of the registry.
    fn carry_commands(&mut self, at: usize) {
        let commands = std::mem::take(&mut self.nodes[at].commands);
        if commands.is_empty() {
            return;
        }
        if self.trace {
            println!("{:>12.3}  the controller of host {at} wants {commands:?}", self.now() as f64 / 1e6);
        }
        let (name, instance) = (self.nodes[at].name.clone(), self.nodes[at].instance);
        if let Some(leader) = self.nodes.iter_mut().find(|node| node.leads(ShardId(0))) {
            let refusal = leader.registry().and_then(|registry| registry.admit(&name, instance).err());
            match refusal {
                None | Some(RegistryRefusal::NotFound(_)) => {
                    commands.into_iter().for_each(|command| leader.change(command));
                }
                Some(_) => self.reached.reach("command of a removed host refused"),
            }
        }
    }

    /// Checks a host after something has happened to it, and cleans up if it has died.
    fn after(&mut self, at: usize, result: Result<(), ReplicaFault>) -> CheckResult {
        if !self.nodes[at].is_up() {
            return Ok(());
        }
        self.note_synced(at)?;
        self.read_messages(at)?;
        self.follow_full_api()?;
        self.follow_counter()?;
        self.follow_registry(at)?;
        self.digests.check()?;
        match result {
            Ok(()) if self.nodes[at].disk.is_up() => return self.look(at),
            Ok(()) => {}
            Err(fault) if self.nodes[at].disk.is_up() => {
                self.note(format_args!("host {at} ended: {fault}"));
                let node = &self.nodes[at];
                let full = fault.kind == ErrorKind::Overloaded && node.has_errors();
                ensure!(
                    full || node.has_eio(),
                    "FAULT",
                    "host {} ended although no fault was injected: {}",
                    node.name,
                    fault.what
                );
                self.reached.reach("EIO ended a host");
            }
            Err(fault) => {
                self.note(format_args!("host {at} crashed: {fault}"));
                self.reached.reach("crash at a disk call");
            }
        }
        self.clean_up(at);
        Ok(())
    }

    /// Tells the checker of consensus which log records a running host has synced since the last call.
    fn note_synced(&mut self, at: usize) -> CheckResult {
        let shell = self.nodes[at].shell.as_mut().expect("it is up");
        let records = shell.take_synced();
        // The replica may have been removed right after it had written and confirmed these records.
        let replica_of = |shard| shell.records.get(&shard).map(|record| record.replica.max(record.removed));
        self.consensus.synced(&records, &shell.uninstalled_snapshots(), replica_of)
    }

    /// Checks the replicas of a running host, and what its disk says about them.
    fn look(&mut self, at: usize) -> CheckResult {
        self.check_consensus(at)?;
        if self.rng.chance(1, if self.healed { 10 * CHECK_EVERY } else { CHECK_EVERY }) {
            self.check_rows(at)?;
        }
        Ok(())
    }

    fn check_consensus(&mut self, at: usize) -> CheckResult {
        let (replicas, terms) = self.nodes[at].replicas();
        if self.trace {
            self.show(at, &replicas);
        }
        let disk = self.nodes[at].disk_id();
        if self.nodes[at].shell.as_ref().is_some_and(|shell| shell.has_seen_damage()) {
            self.consensus.allow_rewind(&replicas);
        }
        self.consensus.look(disk, &replicas, &terms, &mut self.reached)
    }

    fn check_rows(&mut self, at: usize) -> CheckResult {
        let Some(shell) = self.nodes[at].shell.as_mut() else { return Ok(()) };
        match check_machines(&mut shell.driver) {
            Err(_) if !self.nodes[at].disk.is_up() || self.nodes[at].has_eio() => return Ok(()),
            result => result.map_err(|what| Violation::new("STATE", what))?,
        }
        self.compare_full_api(at)
    }

    /// Cleans up after a host that has died.
    fn clean_up(&mut self, at: usize) {
        let led = self.leads_something(at);
        if led {
            self.reached.reach("leader died");
        }
        let node = &mut self.nodes[at];
        node.stop = None;
        let shell = node.shell.take().expect("it lived");
        if node.disk.is_up() {
            if self.rng.chance(1, 2) { node.disk.crash() } else { node.disk.kill() }
        }
        if shell.stage().is_some() {
            self.reached.reach("crash with a batch under way");
        }
        if shell.is_checkpointing() {
            self.reached.reach("crash during a checkpoint");
        }
        if shell.snapshot_works() > 0 {
            self.reached.reach("crash during a snapshot");
        }
        drop(shell);
        let name = node.name.clone();
        self.net.forget(&name);
        self.clients.host_died(&mut self.history, at);
        self.full_api.host_died(at);
        let trouble = if self.healed || self.rng.chance(1, 3) { 0 } else { self.swarm.trouble_ms };
        self.nodes[at].down_until = self.now() + self.rng.below(trouble + 1) * 1_000_000;
        self.note(format_args!("host {at} is down"));
    }

    /// Starts a host. If the start fails because of a fault, it is tried again later.
    fn start(&mut self, at: usize) -> CheckResult {
        let Self { nodes, swarm, net, digests, latest_ns, rng, .. } = self;
        let node = &mut nodes[at];
        node.disk.restart();
        if !self.healed && rng.chance(1, SPOIL_EVERY) {
            disk_faults::spoil_start(&node.disk, rng);
        }
        *latest_ns = (*latest_ns).max(u128::from(node.clock.wall().0 + 1) * 1_000_000);
        self.latest = self.latest.max(Millis((*latest_ns / 1_000_000) as u64 + 2));
        match node.start(swarm, net, digests, self.latest) {
            Ok(()) => {
                if node.lives > 1 {
                    self.reached.reach("restart");
                }
                let (replicas, _) = node.replicas();
                let (disk, name) = (node.disk_id(), node.name.clone());
                self.note(format_args!("host {at} started"));
                let known =
                    self.newest_registry().and_then(|registry| Some(registry.host(&name)?.is_member()));
                if known == Some(false) {
                    self.reached.reach("removed host restarted");
                }
                self.consensus.restarted(disk, &replicas)
            }
            Err(refusal) => {
                let (up, errors, name) = (node.disk.is_up(), node.has_errors(), node.name.clone());
                if up {
                    node.disk.set_capacity(None);
                    if rng.chance(1, 2) { node.disk.crash() } else { node.disk.kill() }
                }
                self.note(format_args!("host {at} does not start: {refusal}"));
                ensure!(
                    !up || errors,
                    "P8",
                    "host {name} refuses to start from undamaged directories: {refusal}"
                );
                self.reached.reach("a start failed");
                Ok(())
            }
        }
    }
}
