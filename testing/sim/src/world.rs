//! The simulation of one host: its disk, its clock, its clients, and everything that happens to them.
//!
//! The seed chooses one event after the other. Between two events the host is in a state in which a real one could
//! crash: a batch may be written but not synced, a checkpoint half finished, answers on their way. After each event the
//! answers are read and compared with the model. If the host has died, it is started again.
//!
//! The phases are: events with faults → all faults end → every request without an answer is repeated → all tasks are
//! delivered in time → a power failure → everything is listed and counted.
//!
//! # Invariants
//! - The host may only fail to start, or end by itself, if a fault was injected.

use std::fmt::Write as _;

use xxhash_rust::xxh3::Xxh3;
use z4_env::disk::{DiskFaults, InjectedFault, MemoryDisk};
use z4_env::{Clock, Rng, SeededRng};
use z4_host::{Config, Error, change_registry};
use z4_multiraft::{ReplicaFault, ShardRequest};
use z4_tasks::QueueStats;
use z4_tasks::outcome::SettleResult;
use z4_types::{ErrorKind, Millis, ShardId};

use crate::checks::{CheckResult, RaftProgress, StateDigests, Violation, check_machines, ensure};
use crate::client::Clients;
use crate::clock::SimClock;
use crate::faults::{self, StoppedHost};
use crate::full_api::FullApiWorkload;
use crate::model::ClientModel;
use crate::report::{CoverageCounts, Outcome};
use crate::simulated_host::{LogWriteStage, SimulatedHost, WriteStepResult};
use crate::swarm::HostSimConfig;
use crate::versions::VersionPlan;

mod drain;
mod full_api;
mod messages;

/// After this many failed starts in a row, the next starts of the host get no more faults.
const BAD_STARTS_MAX: u32 = 6;
/// How often all rows of the host are checked: on average after one in this many events. When the faults have ended,
/// each settlement is a step of its own, and the check is ten times rarer.
const CHECK_EVERY: u64 = 24;
/// How many events pass between two looks at the version, so that the log is not full of repeated reports.
const VERSIONS_EVERY: u32 = 8;

/// What can happen in a simulation of one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it; `HostSimulation::act` does it")]
pub enum Event {
    Create,
    Retry,
    Open,
    Close,
    Credit,
    Settle,
    Cancel,
    Get,
    List,
    Pass,
    Time,
    Persist,
    Checkpoint,
    WantCheckpoint,
    Abandon,
    Spare,
    Seal,
    Kill,
    PowerLoss,
    CrashSoon,
    Eio,
    FullDisk,
    Stop,
    WallJump,
}

/// How the host ended last time.
#[derive(Debug, Clone, Copy, Default)]
struct Death {
    /// Whether the log was sealed after its last batch, which proves that this batch was synced.
    sealed: bool,
    /// Whether the power failed while a batch of log records was written but not synced.
    torn: bool,
}

/// The simulation of one host. See the module documentation.
pub struct HostSimulation {
    swarm: HostSimConfig,
    config: Config,
    rng: SeededRng,
    disk: MemoryDisk,
    clock: SimClock,
    shell: Option<SimulatedHost>,
    clients: Clients,
    model: ClientModel,
    full_api: FullApiWorkload,
    digests: StateDigests,
    progress: RaftProgress,
    reached: CoverageCounts,
    hash: Xxh3,
    trace: bool,
    life: u64,
    /// Whether the host has applied everything that its log had when it was last started.
    recovered: bool,
    formed: bool,
    healed: bool,
    /// Number of disk errors when the host was last started.
    errors_before: u64,
    /// Number of disk errors when the host was last started, without those because the disk was full. A host
    /// survives a full disk, but no other error.
    eios_before: u64,
    last_death: Death,
    /// The counters that the host has reported at the end, summed over all queues.
    counted: QueueStats,
    /// Set at the end of the simulation: all tasks that were due before this time have been delivered.
    none_due_before: Option<Millis>,
}

/// Simulates one host with the random seed `seed`. If `trace` is set, prints what happens.
#[must_use]
pub fn run(seed: u64, trace: bool) -> Outcome {
    let mut world = HostSimulation::new(HostSimConfig::draw(seed), trace);
    let violation = world.live().err();
    world.finish(violation)
}

impl HostSimulation {
    fn new(swarm: HostSimConfig, trace: bool) -> Self {
        let rng = SeededRng::new(swarm.seed);
        let (disk, clock) = (MemoryDisk::new(rng.fork(2).next_u64()), SimClock::new());
        clock.follow_stalls(&disk);
        disk.set_faults(DiskFaults {
            writeback_ppm: swarm.faults.writeback_ppm,
            stall_ppm: swarm.faults.stall_ppm,
            stall_ms_max: 2_000,
            ..DiskFaults::default()
        });
        let config = swarm.config("sim".as_ref());
        let digests = StateDigests::default();
        let full_api = FullApiWorkload::new(swarm.seed, &swarm.work, &digests.tap);
        Self {
            config,
            full_api,
            clients: Clients::new(&swarm.work, rng.fork(3), &clock),
            rng: rng.fork(4),
            swarm,
            disk,
            clock,
            shell: None,
            model: ClientModel::default(),
            digests,
            progress: RaftProgress::default(),
            reached: CoverageCounts::default(),
            hash: Xxh3::new(),
            trace,
            life: 0,
            recovered: false,
            formed: false,
            healed: false,
            errors_before: 0,
            eios_before: 0,
            last_death: Death::default(),
            counted: QueueStats::default(),
            none_due_before: None,
        }
    }

    fn finish(mut self, violation: Option<Violation>) -> Outcome {
        drop(self.shell.take());
        self.hash.update(&self.disk.digest().to_le_bytes());
        if let Some(violation) = &violation {
            self.hash.update(violation.what.as_bytes());
        }
        let mut disk = self.disk.counters();
        // Damage is done to copies of the disk, which have counters of their own.
        for _ in 0..self.reached.count("damage refused") + self.reached.count("damage without effect") {
            disk.fired(InjectedFault::Rot);
        }
        Outcome {
            seed: self.swarm.seed,
            digest: self.hash.digest(),
            violation,
            reached: self.reached,
            disk,
            simulated_ms: self.clock.monotonic_ns() / 1_000_000,
            calls: self.clients.calls + self.full_api.counts().0,
            tasks: self.model.created() + self.full_api.counts().2,
            entries: (self.digests.entries(), self.digests.repeated()),
            boots: self.life,
        }
    }

    /// Adds `line` to the digest of the run. Also prints it if `trace` is on.
    fn note(&mut self, line: std::fmt::Arguments<'_>) {
        let mut text = String::new();
        let _ = write!(text, "{line}");
        self.hash.update(text.as_bytes());
        if self.trace {
            println!(
                "{:>12} life {} ops {:>6}  {text}",
                self.clock.monotonic_ns() / 1_000_000,
                self.life,
                self.disk.counters().ops()
            );
        }
    }

    fn live(&mut self) -> CheckResult {
        self.start()?;
        let registry = self.shell().registry();
        self.full_api.place(|queue| registry.shard_of(queue));
        for number in 0..self.swarm.events {
            if number.is_multiple_of(VERSIONS_EVERY) {
                self.follow_version_plan();
            }
            let event = self.draw_event();
            self.note(format_args!("{event:?}"));
            let result = self.act(event);
            self.after(result)?;
            self.act_full_api();
            if self.rng.chance(self.swarm.work.eager, 100) {
                let result = self.shell().pass();
                self.after(result)?;
            }
        }
        self.drain()
    }

    fn follow_version_plan(&mut self) {
        let plan = VersionPlan::of(self.swarm.seed);
        let shell = self.shell.as_mut().expect("a host that died was started again");
        if let Some(command) = plan
            .next_step(&self.config.host, &shell.registry(), &shell.driver, |state| self.reached.reach(state))
        {
            shell.driver.input(ShardRequest::Write(ShardId(0), change_registry(&command, Box::new(drop))));
        }
        plan.share_recent_bytes(&shell.registry(), &mut shell.driver);
    }

    fn draw_event(&mut self) -> Event {
        let weights = &self.swarm.work.weights;
        let mut at = self.rng.below(weights.iter().map(|(_, weight)| weight).sum());
        for (event, weight) in weights {
            if at < *weight {
                return *event;
            }
            at -= weight;
        }
        unreachable!("drawn below the sum of the weights")
    }

    fn shell(&mut self) -> &mut SimulatedHost {
        self.shell.as_mut().expect("a host that died was started again")
    }

    fn act(&mut self, event: Event) -> Result<(), ReplicaFault> {
        let Self { clients, model, reached, rng, .. } = self;
        let shell = self.shell.as_mut().expect("a host that died was started again");
        match event {
            Event::Create => clients.create(shell, model, self.life, reached),
            Event::Retry => clients.retry(shell, model, reached),
            Event::Open => {
                let id = clients.open(shell, None);
                clients.credit(shell, Some(id), None);
            }
            Event::Close => clients.close(shell),
            Event::Credit => clients.credit(shell, None, None),
            Event::Settle => clients.settle(shell),
            Event::Cancel => clients.cancel(shell, model),
            Event::Get => clients.get(shell, model, None),
            Event::List => clients.list(shell, None),
            Event::Pass => {
                shell.pass()?;
                if shell.driver.is_stalled() {
                    reached.reach("stalled by a full working set");
                }
            }
            Event::Time => {
                let bits = rng.below(self.swarm.work.step_bits + 1);
                self.clock.step_ms(1 + rng.below(1 << bits));
            }
            Event::Persist => {
                for _ in 0..=rng.below(3) {
                    if shell.log_step()? == WriteStepResult::Full {
                        reached.reach("full disk held a batch");
                    }
                }
            }
            Event::Checkpoint => {
                if shell.checkpoint_step()? == WriteStepResult::Full {
                    reached.reach("full disk failed a checkpoint");
                }
            }
            Event::WantCheckpoint => shell.driver.want_checkpoint(),
            Event::Abandon => {
                if shell.abandon_checkpoint()? {
                    reached.reach("checkpoint abandoned");
                }
            }
            Event::Spare => shell.make_spare(),
            Event::Seal => shell.seal()?,
            Event::Kill => self.disk.kill(),
            Event::PowerLoss => self.disk.crash(),
            Event::CrashSoon => faults::crash_soon(&self.disk, rng),
            Event::Eio => faults::eio_soon(&self.disk, rng),
            Event::FullDisk => {
                let room = rng.below(2 * self.swarm.host.reserve_bytes);
                let full = rng.chance(2, 3);
                self.disk.set_capacity(full.then(|| self.disk.used_bytes() + room));
            }
            Event::Stop => {
                shell.stop()?;
                reached.reach("clean stop");
                // After the host was stopped properly, both a power failure and a kill must be harmless.
                if rng.chance(1, 2) { self.disk.crash() } else { self.disk.kill() }
            }
            Event::WallJump => {
                let ms = rng.below(7_200_000).cast_signed() - 3_600_000;
                self.clock.jump_wall_ms(ms);
                reached.reach("wall clock jumped");
            }
        }
        match event {
            Event::Kill => reached.reach("kill while running"),
            Event::PowerLoss => reached.reach("power loss while running"),
            _ => {}
        }
        Ok(())
    }

    /// Reads the answers after an event. If the host has died, checks that there was a reason, and starts it again.
    fn after(&mut self, result: Result<(), ReplicaFault>) -> CheckResult {
        self.read_messages()?;
        self.digests.check()?;
        match result {
            Ok(()) if self.disk.is_up() => return self.look(),
            Ok(()) => {}
            Err(fault) if self.disk.is_up() => {
                self.note(format_args!("ended: {fault}"));
                let full = fault.kind == ErrorKind::Overloaded
                    && faults::errors(&self.disk.counters()) > self.errors_before;
                ensure!(
                    full || self.has_eio(),
                    "FAULT",
                    "the host ended although no fault was injected: {}",
                    fault.what
                );
                self.reached.reach("EIO ended the host");
            }
            Err(fault) => {
                self.note(format_args!("crashed: {fault}"));
                self.reached.reach("crash at a disk call");
            }
        }
        self.clean_up();
        self.start()
    }

    /// Checks that the terms and indexes of a running host do not go back. Sometimes also checks all its rows.
    fn look(&mut self) -> CheckResult {
        let shell = self.shell.as_mut().expect("it runs");
        self.recovered = self.recovered || shell.is_recovered();
        self.progress.check(&shell.driver.status(), self.recovered && !shell.has_seen_damage())?;
        if self.rng.chance(1, if self.healed { 10 * CHECK_EVERY } else { CHECK_EVERY }) {
            self.check_rows()?;
        }
        Ok(())
    }

    fn check_rows(&mut self) -> CheckResult {
        let shell = self.shell.as_mut().expect("it runs");
        match check_machines(&mut shell.driver) {
            // The check reads from the disk itself, so it can fail because of an injected fault.
            Err(_) if !self.disk.is_up() || self.has_eio() => return Ok(()),
            result => result.map_err(|what| Violation::new("STATE", what))?,
        }
        self.compare_full_api()
    }

    /// Returns whether the disk has failed since the last start, other than by being full.
    fn has_eio(&self) -> bool {
        faults::eios(&self.disk.counters()) > self.eios_before
    }

    /// Cleans up after a host that has died.
    fn clean_up(&mut self) {
        let shell = self.shell.take().expect("it lived");
        let mut lost_power = !self.disk.is_up();
        if self.disk.is_up() {
            lost_power = self.rng.chance(self.swarm.faults.power_after_fault, 100);
            if lost_power { self.disk.crash() } else { self.disk.kill() }
        }
        match shell.stage() {
            Some(LogWriteStage::Written) => self.reached.reach("crash with an unsynced batch"),
            Some(LogWriteStage::Synced) => self.reached.reach("crash between sync and reply"),
            _ => {}
        }
        if shell.is_checkpointing() {
            self.reached.reach("crash during a checkpoint");
        }
        if shell.recycled() > 0 {
            self.reached.reach("segment recycled, then crash");
        }
        self.last_death = Death { sealed: shell.is_sealed(), torn: lost_power && shell.stage().is_some() };
        drop(shell);
        self.clients.host_died(&mut self.model);
        self.full_api.host_died(0);
    }

    /// Starts the host. If the start fails because of a fault, repeats it until it succeeds.
    fn start(&mut self) -> CheckResult {
        let mut bad_starts = 0;
        loop {
            self.disk.restart();
            let calm = self.healed || bad_starts >= BAD_STARTS_MAX;
            if self.formed && !calm && self.rng.chance(self.swarm.faults.rot, 100) {
                self.try_damage()?;
            }
            let tail = if self.last_death.torn { faults::newest_segment(&self.disk) } else { None };
            if !calm && self.rng.chance(self.swarm.faults.bad_boots, 100) {
                faults::spoil_start(&self.disk, &mut self.rng);
            }
            let counters = self.disk.counters();
            (self.errors_before, self.eios_before) = (faults::errors(&counters), faults::eios(&counters));
            let Self { swarm, config, disk, clock, digests, model, .. } = self;
            match SimulatedHost::start(swarm, config, disk, clock, digests, true, model.latest()) {
                Ok(shell) => {
                    if shell.replayed > 0 {
                        self.reached.reach("replayed entries");
                    }
                    self.shell = Some(shell);
                    if tail.is_some() && faults::newest_segment(&self.disk) != tail {
                        self.reached.reach("torn tail cut");
                    }
                    break;
                }
                Err(refusal) => {
                    bad_starts += 1;
                    self.note(format_args!("no start: {refusal}"));
                    self.excuse(&refusal.to_string())?;
                }
            }
            self.last_death = Death::default();
        }
        self.life += 1;
        if self.life > 1 {
            self.reached.reach("restart");
        }
        (self.recovered, self.formed) = (false, true);
        self.note(format_args!("started"));
        Ok(())
    }

    fn excuse(&mut self, refusal: &str) -> CheckResult {
        if !self.disk.is_up() {
            self.reached.reach(if self.formed { "crash while starting" } else { "crash while forming" });
            return Ok(());
        }
        let counters = self.disk.counters();
        ensure!(
            faults::errors(&counters) > self.errors_before,
            "P8",
            "the host refuses to start from undamaged directories: {refusal}"
        );
        self.disk.set_capacity(None);
        self.reached.reach("EIO refused a start");
        if self.rng.chance(1, 2) {
            self.disk.crash()
        } else {
            self.disk.kill()
        }
        Ok(())
    }

    fn try_damage(&mut self) -> CheckResult {
        let Self { swarm, config, disk, clock, digests, model, rng, reached, .. } = self;
        let stopped =
            StoppedHost { swarm, config, disk, clock, digests, model, sealed: self.last_death.sealed };
        stopped.try_damage(rng, reached)
    }
}
