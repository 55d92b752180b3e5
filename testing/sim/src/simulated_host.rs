//! A running host without threads. On a real host, `multiraft::Runner` uses several threads; here the simulation takes
//! each step itself.
//!
//! The calls come in the same order as in the runner: inputs, `advance`, then passes of prepare, write and apply, then
//! a checkpoint if one is due. Where the runner gives work to another thread, the shell keeps it until the simulation
//! asks for the next step. So anything can happen in between: calls, passing time, a crash.
//!
//! ```text
//! batch:       waiting ──append──> written ──sync──> synced ──persisted──> answers are sent
//! checkpoint:  frozen ──checkpoint──> done ──checkpointed, release, recycle──> nothing
//! ```
//!
//! # Invariants
//! - Any error of the log and any [`ReplicaFault`] ends the host, as it would end a real process.
//! # Not here
//! - Restarts: see `world.rs`.

mod machines;
mod turns;
mod views;

pub use turns::FIRST_SEED_WITH_TURNS;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;
use z4_env::{Clock, DirLock, Disk, MemoryDisk, PeerNetwork};
use z4_host::{
    BootError, Config, HostMachine, HostRead, MemoryBudget, OpenedHost, PublishedRegistry, ReplicaOpener,
    ReplicaRecords, boot,
};
use z4_multiraft::{
    DiskFullness, DiskReserve, DiskSpace, Driver, HostDisks, LogInstruction, ReplicaFault, ShardRequest,
    SnapshotJob, StorageUsage, WriteAdmission,
};
use z4_registry::Registry;
use z4_store::{CompletedCheckpoint, FrozenChanges};
use z4_task_shard::WriteRequest;
use z4_tasks::command::Command;
use z4_tasks::{decode_entry, encode};
use z4_types::{EntryKind, ErrorKind, HostId, Index, LogEntry, Millis, PlantedBug, ShardId, Term};
use z4_wal::{SegmentPreallocator, ShardRecord, Wal, WriteBatch};

use crate::checks::StateDigests;
use crate::clock::SimClock;
use crate::net::SimPort;
use crate::swarm::{HostSimConfig, HostSizes};

/// If the host still has work to do after this many passes, it will never finish.
const PASSES_MAX: u32 = 10_000;

/// How far writing the oldest batch of log records has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogWriteStage {
    /// There is no batch, or it was not written yet.
    Waiting,
    /// The batch was written.
    Written,
    /// The batch was written and synced.
    Synced,
}

enum Checkpoint {
    Nothing,
    Frozen(Vec<FrozenChanges>),
    Done(Vec<FrozenChanges>, CompletedCheckpoint),
}

/// The result of one step in writing a checkpoint or the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStepResult {
    /// The thread had nothing to do.
    Nothing,
    /// The step was taken.
    Done,
    /// The disk was full. The work will be tried again.
    Full,
}

/// A running host in a simulation. See the module documentation.
pub struct SimulatedHost {
    /// Runs the replicas of the host.
    pub driver: Driver<HostMachine>,
    /// The registry as the host knew it after its last pass. It tells which shard a queue belongs to.
    pub registry: Arc<Registry>,
    /// Limits the memory of requests, as on a real host.
    pub budget: Arc<MemoryBudget>,
    /// How many log entries had to be applied again at the start, because the database on disk did not have their
    /// changes yet.
    pub replayed: usize,
    wal: Wal,
    spares: SegmentPreallocator,
    batches: VecDeque<WriteBatch>,
    stage: LogWriteStage,
    checkpoint: Checkpoint,
    releases: Vec<(ShardId, Index)>,
    /// What the log should do after the current batch, such as deleting old segments.
    orders: Vec<LogInstruction>,
    /// What the snapshot thread should do, in order.
    works: VecDeque<SnapshotJob>,
    /// Jobs for users' state machines that have not run yet, and results that the driver has not seen yet.
    machine_work: Vec<machines::Work>,
    turns: Option<turns::Turns>,
    /// The connection to other hosts, if there are any.
    port: Option<SimPort>,
    /// Log records that became durable since the last call of [`Self::take_synced`]. None if nobody wants to know
    /// them.
    synced: Option<Vec<ShardRecord>>,
    published: PublishedRegistry,
    /// The record of the replicas that run on this host.
    pub records: ReplicaRecords,
    opener: ReplicaOpener,
    sealed: bool,
    threaded: bool,
    segments_max: usize,
    room: DiskSpace,
    /// Whether the disk was already full when the last batch was written.
    wrote_full: bool,
    /// Hashes of the commands that clients have sent while the disk had room. They may be proposed much later.
    admitted: Vec<u64>,
    data_dir: PathBuf,
    disk: MemoryDisk,
    clock: SimClock,
    /// When the host was started, monotonic time in nanoseconds.
    booted_ns: u64,
    /// A time that the shards' clocks had not passed yet when the host was started.
    latest: Millis,
    _locks: Vec<Box<dyn DirLock>>,
}

impl SimulatedHost {
    /// Starts the host. `latest` is a time that the shards' clocks have not passed yet. `digests` compares every
    /// entry that the host applies. `learn` is false for a host that is started from a copy only as a test; then its
    /// entries are not added to the history.
    ///
    /// # Errors
    /// See `z4_host::boot`.
    pub fn start(
        swarm: &HostSimConfig,
        config: &Config,
        disk: &MemoryDisk,
        clock: &SimClock,
        digests: &StateDigests,
        learn: bool,
        latest: Millis,
    ) -> Result<Self, BootError> {
        let draw = u128::from(swarm.seed) << 64 | 1;
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let booted = (clock.monotonic_ns(), clock.wall());
        let mut boot = boot(config, shared, Arc::new(clock.clone()), draw)?;
        boot.driver.watch_digests(digests.watch(learn));
        Ok(Self::around(boot, &swarm.host, config, disk, clock, booted, latest))
    }

    /// Returns the simulated host for `boot`, which was just opened. `booted` is the monotonic and the wall time of
    /// its start.
    #[must_use]
    pub fn around(
        boot: OpenedHost,
        sizes: &HostSizes,
        config: &Config,
        disk: &MemoryDisk,
        clock: &SimClock,
        booted: (u64, Millis),
        latest: Millis,
    ) -> Self {
        let OpenedHost { driver, wal, registry: published, replayed, locks, records, opener, .. } = boot;
        let registry = Arc::clone(&published.read());
        Self {
            driver,
            registry,
            budget: MemoryBudget::new(config.sizes.inbox_bytes),
            replayed,
            spares: wal.spare_maker(),
            wal,
            batches: VecDeque::new(),
            stage: LogWriteStage::Waiting,
            checkpoint: Checkpoint::Nothing,
            releases: Vec::new(),
            orders: Vec::new(),
            works: VecDeque::new(),
            machine_work: Vec::new(),
            turns: None,
            port: None,
            synced: None,
            published,
            records,
            opener,
            sealed: false,
            threaded: sizes.log_thread,
            segments_max: sizes.segments_max,
            room: DiskSpace::new(DiskReserve { log: sizes.reserve_bytes / 4, base: sizes.reserve_bytes }),
            wrote_full: false,
            admitted: Vec::new(),
            data_dir: config.data_dir.clone(),
            disk: disk.clone(),
            clock: clock.clone(),
            booted_ns: booted.0,
            latest: latest.max(booted.1),
            _locks: locks,
        }
    }

    /// Connects the host to the network. From now on, [`Self::take_synced`] returns the log records that become
    /// durable.
    pub fn connect(&mut self, port: SimPort) {
        self.port = Some(port);
        self.synced = Some(Vec::new());
    }

    /// Handles a frame from another host.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn receive(&mut self, from: &HostId, body: Vec<u8>) -> Result<(), ReplicaFault> {
        self.driver.receive(from, body.into())
    }

    /// Returns the newest registry that the host knows.
    #[must_use]
    pub fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.published.read())
    }

    /// Creates replicas on this host and starts them.
    ///
    /// # Errors
    /// A fault that ends the host. `Overloaded` means that the disk is full, which does not end it.
    pub fn create(&mut self, replicas: &[(ShardId, u64)]) -> Result<(), ReplicaFault> {
        let opened = self.opener.create(&mut self.records, replicas)?;
        opened.into_iter().for_each(|replica| self.driver.add(replica));
        Ok(())
    }

    /// Removes a shard's replica from this host.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub fn remove(&mut self, shard: ShardId) -> Result<(), ReplicaFault> {
        self.opener.remove(&mut self.records, shard)?;
        self.driver.remove(shard);
        Ok(())
    }

    /// Returns the log records that became durable since the last call.
    pub fn take_synced(&mut self) -> Vec<ShardRecord> {
        self.synced.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Passes a write request to the driver, which runs the replicas of the host.
    pub fn write(&mut self, shard: ShardId, write: WriteRequest) {
        if let (WriteRequest::Propose(proposal), false) = (&write, self.is_nearly_full()) {
            self.admitted.push(xxh3_64(&proposal.encoded));
        }
        self.driver.input(ShardRequest::Write(shard, write.into()));
    }

    /// Passes a read request to the driver, which runs the replicas of the host.
    pub fn read(&mut self, shard: ShardId, read: HostRead) {
        self.driver.input(ShardRequest::Read(shard, read));
    }

    /// Runs the driver, which runs the replicas of the host, until it has nothing to do but wait.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn pass(&mut self) -> Result<(), ReplicaFault> {
        self.registry = self.registry();
        self.housekeep();
        self.passes()?;
        self.check_bugs()?;
        if matches!(self.checkpoint, Checkpoint::Nothing)
            && let Some(frozen) = self.driver.checkpoint_due()
        {
            self.checkpoint = Checkpoint::Frozen(frozen);
        }
        Ok(())
    }

    /// The replicas contain a bug in `apply`, which must not hide it from the simulator.
    fn check_bugs(&mut self) -> Result<(), ReplicaFault> {
        for bugs in self.driver.bugs() {
            let contained = bugs.log.records.iter().map(|record| (&record.message, &record.location));
            let others = bugs.unremedied.iter().map(|(failure, _)| (&failure.fault.what, &failure.location));
            if let Some((message, location)) =
                contained.chain(others).find(|(text, _)| !text.contains("failpoint."))
            {
                let what = format!("shard {} has hit a bug: {message} ({location})", bugs.shard);
                return Err(ReplicaFault { kind: ErrorKind::Internal, what });
            }
        }
        Ok(())
    }

    fn passes(&mut self) -> Result<(), ReplicaFault> {
        for _ in 0..PASSES_MAX {
            self.driver.advance();
            let batch = self.driver.prepare()?;
            let written = batch.is_some();
            self.send();
            self.order();
            if let Some(batch) = batch {
                self.check_room(&batch)?;
                self.batches.push_back(batch);
                if PlantedBug::OkBeforeFsync.is_on() {
                    self.driver.persisted()?;
                } else if !self.threaded {
                    self.finish_batches()?;
                }
            }
            self.take_turns()?;
            let progress = self.driver.apply()?;
            if PlantedBug::OkBeforeFsync.is_on() && !self.threaded {
                self.finish_batches()?;
            }
            self.send();
            self.works.extend(self.driver.snapshot_work());
            self.machine_work.extend(self.driver.machine_jobs().into_iter().map(machines::Work::Job));
            if self.threaded && written || !written && !progress {
                return Ok(());
            }
        }
        Err(ReplicaFault {
            kind: ErrorKind::Internal,
            what: format!("the host still has work to do after {PASSES_MAX} passes"),
        })
    }

    /// If the disk is nearly full, checks that the host does not let schedules create tasks. They take as much space
    /// as those of clients.
    fn check_room(&mut self, batch: &WriteBatch) -> Result<(), ReplicaFault> {
        let is_full = self.is_nearly_full();
        let was_full = std::mem::replace(&mut self.wrote_full, is_full);
        // The first batch after the disk became full can contain older proposals.
        if !was_full || !is_full {
            return Ok(());
        }
        let holds_tasks = |shard| self.registry.has_task_shard(shard);
        let leads =
            self.driver.status().into_iter().filter(|status| status.leading && holds_tasks(status.shard));
        let terms: BTreeMap<ShardId, Term> = leads.map(|status| (status.shard, status.term)).collect();
        // A follower must write all entries that another leader sends.
        let is_own = |record: &&ShardRecord, entry: &&LogEntry| terms.get(&record.shard) == Some(&entry.term);
        let entries = batch
            .records
            .iter()
            .flat_map(|record| record.entries.iter().filter(move |entry| is_own(&record, entry)));
        for entry in entries.filter(|entry| entry.kind == EntryKind::Normal && !entry.data.is_empty()) {
            let commands = decode_entry(&entry.data)
                .map_err(|error| ReplicaFault { kind: ErrorKind::Internal, what: error.to_string() })?;
            let mut fires = commands.1.iter().filter(|each| matches!(each, Command::Fire(_)) && each.grows());
            if let Some(fire) = fires.find(|fire| !self.admitted.contains(&xxh3_64(&encode(fire)))) {
                let what = format!("a schedule created a task although the disk is full: {fire:?}");
                return Err(ReplicaFault { kind: ErrorKind::Internal, what });
            }
        }
        Ok(())
    }

    fn send(&mut self) {
        let mut lost: Vec<HostId> = Vec::new();
        for (to, frame) in self.driver.take_frames() {
            let taken = self.port.as_mut().is_some_and(|port| port.send(&to, frame));
            if !taken && !lost.contains(&to) {
                lost.push(to);
            }
        }
        for host in lost {
            self.driver.unreachable(&host);
        }
    }

    fn order(&mut self) {
        self.orders.extend(self.driver.log_orders());
        if self.batches.is_empty() {
            self.carry_out_orders();
        }
    }

    fn carry_out_orders(&mut self) {
        for order in self.orders.drain(..) {
            match order {
                LogInstruction::Release(shard, index) => self.wal.release(shard, index),
                LogInstruction::Forget(shard) => self.wal.forget(shard),
                LogInstruction::DropAside => drop(self.wal.drop_aside()),
            }
        }
    }

    /// Takes the next step of the snapshot thread. If it replaced the rows of a shard, returns that shard.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn snapshot_step(&mut self) -> Result<Option<ShardId>, ReplicaFault> {
        let Some(work) = self.works.pop_front() else { return Ok(None) };
        let replaced = match &work {
            SnapshotJob::Install(staged) => Some(staged.shard()),
            _ => None,
        };
        let store = self.driver.store().clone();
        self.driver.snapshot_done(work.run(&store))?;
        Ok(replaced)
    }

    /// Returns the shard and the index of each snapshot whose rows are waiting to be installed.
    #[must_use]
    pub fn uninstalled_snapshots(&self) -> Vec<(ShardId, Index)> {
        let uninstalled = |work: &SnapshotJob| match work {
            SnapshotJob::Install(staged) => Some((staged.shard(), staged.meta().applied)),
            _ => None,
        };
        self.works.iter().filter_map(uninstalled).collect()
    }

    /// Returns how much work is waiting for the snapshot thread.
    #[must_use]
    pub fn snapshot_works(&self) -> usize {
        self.works.len()
    }

    /// Takes the next step of the log thread. If the disk is full, the batch is kept and tried again.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn log_step(&mut self) -> Result<WriteStepResult, ReplicaFault> {
        let Some(batch) = self.batches.front() else { return Ok(WriteStepResult::Nothing) };
        match self.stage {
            LogWriteStage::Waiting => match self.wal.append(batch) {
                Ok(()) => (self.stage, self.sealed) = (LogWriteStage::Written, false),
                Err(error) if error.kind() == ErrorKind::Overloaded => {
                    self.driver.want_checkpoint();
                    return Ok(WriteStepResult::Full);
                }
                Err(error) => return Err(log_fault(&error)),
            },
            LogWriteStage::Written => {
                self.wal.sync().map_err(|error| log_fault(&error))?;
                self.stage = LogWriteStage::Synced;
                if let Some(synced) = &mut self.synced {
                    synced.extend_from_slice(&batch.records);
                }
            }
            LogWriteStage::Synced => {
                self.batches.pop_front();
                self.stage = LogWriteStage::Waiting;
                self.carry_out_orders();
                self.release()?;
                if !PlantedBug::OkBeforeFsync.is_on() {
                    self.driver.persisted()?;
                }
            }
        }
        Ok(WriteStepResult::Done)
    }

    fn finish_batches(&mut self) -> Result<(), ReplicaFault> {
        while self.log_step()? == WriteStepResult::Done {}
        Ok(())
    }

    /// Takes the next step of the checkpoint thread.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn checkpoint_step(&mut self) -> Result<WriteStepResult, ReplicaFault> {
        match std::mem::replace(&mut self.checkpoint, Checkpoint::Nothing) {
            // Nobody waits for merges, so they do not count as a step.
            Checkpoint::Nothing => self.merge_step().map(|()| WriteStepResult::Nothing),
            Checkpoint::Frozen(frozen) => match self.driver.store().clone().checkpoint(&frozen) {
                Ok(done) => {
                    self.checkpoint = Checkpoint::Done(frozen, done);
                    Ok(WriteStepResult::Done)
                }
                Err(error) if error.kind() == ErrorKind::Overloaded => {
                    self.driver.checkpointed(frozen, None)?;
                    Ok(WriteStepResult::Full)
                }
                Err(error) => {
                    // This tells the simulation that the host crashed during a checkpoint.
                    self.checkpoint = Checkpoint::Frozen(frozen);
                    Err(error.into())
                }
            },
            Checkpoint::Done(frozen, done) => {
                let released = self.driver.checkpointed(frozen, Some(&done))?;
                self.releases.extend(released);
                if self.stage != LogWriteStage::Written {
                    self.release()?;
                }
                self.merge_step()?;
                Ok(WriteStepResult::Done)
            }
        }
    }

    /// Gives up the current checkpoint before it writes anything. Returns whether there was one.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn abandon_checkpoint(&mut self) -> Result<bool, ReplicaFault> {
        match std::mem::replace(&mut self.checkpoint, Checkpoint::Nothing) {
            Checkpoint::Frozen(frozen) => {
                self.driver.checkpointed(frozen, None)?;
                Ok(true)
            }
            other => {
                self.checkpoint = other;
                Ok(false)
            }
        }
    }

    fn release(&mut self) -> Result<(), ReplicaFault> {
        if self.releases.is_empty() {
            return Ok(());
        }
        for (shard, index) in self.releases.drain(..) {
            self.wal.release(shard, index);
        }
        self.wal.recycle().map(drop).map_err(|error| log_fault(&error))
    }

    fn housekeep(&mut self) {
        if self.wal.stats().segments > self.segments_max {
            self.driver.want_checkpoint();
        }
        if let Ok(space) = self.disk.space(&self.data_dir) {
            let in_memory = self.driver.unwritten_bytes() as u64;
            let holding = StorageUsage { log_room: self.wal.room(), in_memory };
            self.room.look(&HostDisks { log: space, base: space }, &holding);
            // If there was room in between, schedules could create tasks, and these may be in the next batch.
            self.wrote_full &= self.is_nearly_full();
        }
        // The simulation does not test that settlements are refused too when even the reserve is used up; unit tests
        // do. Here every settlement must be in the log as it was sent.
        self.driver.admit(self.room.fullness().admission().min(WriteAdmission::FreeingOnly));
    }

    /// Takes a step of the thread that creates spare log segments. A real host only logs its errors.
    pub fn make_spare(&mut self) {
        let _ = self.spares.make();
    }

    /// Seals the log if no batch is being written: adds a record which proves that the last batch was synced.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn seal(&mut self) -> Result<(), ReplicaFault> {
        if self.batches.is_empty() && !self.sealed {
            match self.wal.seal() {
                Ok(()) => self.sealed = true,
                // The disk is full. The log continues without the seal.
                Err(error) if error.kind() == ErrorKind::Overloaded => {}
                Err(error) => return Err(log_fault(&error)),
            }
        }
        Ok(())
    }

    /// Stops the host as on SIGTERM: finishes the work, writes a checkpoint, and seals the log.
    ///
    /// # Errors
    /// A fault that ends the host earlier.
    pub fn stop(&mut self) -> Result<(), ReplicaFault> {
        self.driver.stop();
        self.rest()?;
        self.seal()
    }

    /// Stops a host of a cluster, as soon as nothing is being written. Unlike [`Self::stop`], it does not wait for
    /// other hosts, because everything that was answered is in the log.
    ///
    /// # Errors
    /// A fault that ends the host earlier.
    pub fn end(&mut self) -> Result<(), ReplicaFault> {
        self.driver.stop();
        for _ in 0..PASSES_MAX {
            self.pass()?;
            self.finish_batches()?;
            let full = !self.batches.is_empty();
            match self.checkpoint_step()? {
                WriteStepResult::Nothing if !full => return self.seal(),
                WriteStepResult::Nothing | WriteStepResult::Full => return Ok(()),
                WriteStepResult::Done => {}
            }
        }
        Err(ReplicaFault {
            kind: ErrorKind::Internal,
            what: format!("the host has not stopped after {PASSES_MAX} passes"),
        })
    }

    /// Runs the driver and all other threads until there is nothing left to do, or until work waits because the disk is
    /// full.
    ///
    /// # Errors
    /// A fault that ends the host.
    pub fn rest(&mut self) -> Result<(), ReplicaFault> {
        for _ in 0..PASSES_MAX {
            self.pass()?;
            self.finish_batches()?;
            if self.checkpoint_step()? == WriteStepResult::Done {
                continue;
            }
            let full = !self.batches.is_empty();
            if full {
                // The host has asked for a checkpoint, which may free log segments. The next pass starts it.
                self.pass()?;
            }
            if !self.is_checkpointing() && (full || self.driver.idle_ns() > 0) {
                return Ok(());
            }
        }
        Err(ReplicaFault {
            kind: ErrorKind::Internal,
            what: format!("the host still has work to do after {PASSES_MAX} rounds"),
        })
    }
}

fn log_fault(error: &z4_wal::Error) -> ReplicaFault {
    ReplicaFault { kind: error.kind(), what: format!("the log cannot be written: {error}") }
}
