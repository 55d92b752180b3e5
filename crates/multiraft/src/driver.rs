//! The driver: one loop that runs all Raft groups of a host.
//!
//! # The problem
//! A host has replicas of many shards, perhaps of a thousand. Each shard is a Raft group of its own: its leader writes
//! commands to a log and sends them to followers on other hosts, which write them too. Once a majority has a command on
//! disk, it is *committed* and can be applied. All shards of a host have to share one disk, one network card and a few
//! cores.
//!
//! # The simplest solution
//! Give each shard a thread that does exactly this in a loop: take a command, append it to the log file of the shard,
//! call `fsync`, send the command to the followers, wait for their answers, apply it. This is easy to read, and fine
//! for three shards.
//!
//! # Why that is not enough
//! - **The disk.** An `fsync` takes about the same time for one command as for a thousand. If a disk can do 7,000 of
//!   them per second, then all shards together get 7,000 commands per second.
//! - **The network.** A leader tells its followers ten times a second that it is still alive. With a thousand shards,
//!   that is twenty thousand packets per second just to say that nothing has happened.
//! - **The threads.** Waking up another thread takes 5 to 50 µs. Applying a command takes 3 µs.
//!
//! # Our solution
//! There is one loop for all shards. In each pass it asks every shard that has something to do, and collects what they
//! want: everything for the disk becomes one batch, written with a single `fsync`. Everything for the same host becomes
//! one frame.
//!
//! While a batch is being written, nothing new is proposed. Commands that arrive in the meantime wait, and then share
//! one log entry. So the size of the batches follows the load by itself. A single command does not wait for others, and
//! a thousand commands share one `fsync`. There is no timer to tune.
//!
//! # An example
//! This host leads the shards A, B and C. Two commands for A have arrived, and one for C.
//! ```text
//! pass 1   prepare    A proposes [a1 a2], C proposes [c1]  ──> one frame to the host with the followers
//!                                                          ──> one batch for our own log, one fsync
//!          …          meanwhile 40 commands for A arrive, and one for B: they wait
//!          persisted  our batch is on disk, and a follower has confirmed the same entries: a1, a2 and c1 are committed
//! pass 2   prepare    A proposes [40 commands], B proposes [b1]  ──> one frame, one batch, one fsync
//!          apply      while the disk is busy with that: run a1, a2 and c1, and answer their three callers
//! ```
//! The first three commands took one `fsync`, and the next 41 commands another one.
//!
//! # How it is used
//! The driver is a plain value without threads. Somebody calls [`Driver::prepare`], writes the batch that it returns,
//! and then calls [`Driver::persisted`] and [`Driver::apply`]. On a real host this is `runner.rs`. In the simulator it
//! is a loop that cuts the power at bad moments. Messages to other hosts are collected in frames
//! ([`Driver::take_frames`]). Take them after `prepare`, and send them before the batch is written, so that followers
//! write at the same time. Take them again after `persisted`: these had to wait for the disk.
//!
//! # Invariants
//! - There is at most one batch at a time. `persisted` ends it.
//! - There is at most one checkpoint at a time.
//! - A shard without input, tick or answer costs nothing in a pass. An idle shard gets no ticks (`hibernation.rs`).
//!
//! # Not here
//! - Checkpoints: `driver/checkpoints.rs`. Full disks: `driver/admission.rs`. Frames and snapshots: `driver/peers.rs`.
//!   Members and leaders: `driver/members.rs`. Users' state machines: `driver/machines.rs`. Damage:
//!   `driver/healing.rs`. Hosts that hang: `driver/failover.rs`. Work that takes long: `driver/turns.rs`.
//! - Threads and sleeping: `runner.rs`. Whoever writes the batch ends the process if the disk fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_consensus::Message;
use z4_env::Clock;
use z4_store::Store;
use z4_types::{DurationMs, LogEntry, Millis, ReplicaFault, ShardId};
use z4_wal::WriteBatch;

use crate::clock::WallClock;
use crate::deadlines::Deadlines;
use crate::frame_part::FramePart;
use crate::hibernation::Hibernation;
use crate::host_health::{HealthMonitor, HostHealthTable};
use crate::leaders::{ShardLeader, ShardLeaders};
use crate::machine::{
    AppliedState, LinearizableRead, RefusableWrite, RefusalReason, StateMachine, WriteAdmission, refuse,
};
use crate::outgoing::OutgoingMessages;
use crate::replica::{Replica, ReplicaStatus};
use memory::WorkingSetMemory;
use write_throttle::WriteThrottle;

mod admission;
mod checkpoints;
mod failover;
mod healing;
mod machines;
mod members;
mod memory;
mod peers;
mod probes;
mod progress;
mod recovery;
mod retention;
mod stalls;
mod ticks;
mod turns;
mod write_throttle;

pub use peers::LogInstruction;
pub use recovery::loaded_meta;

/// How often to check for free memory while changes wait for it, nanoseconds.
const ROOM_NS: u64 = 5_000_000;
/// If a state machine expects its next entry within this time, that entry tells the followers what is committed
/// (ADR-0036). It is the longest round of timers (ADR-0088).
const ANNOUNCE_WAIT: DurationMs = DurationMs(8);

/// When the driver ticks and starts checkpoints. All sizes count changes that are only in memory, for all shards
/// together.
#[derive(Debug, Clone)]
pub struct DriverSettings {
    /// Nanoseconds between ticks.
    pub tick_ns: u64,
    /// A checkpoint starts when this many bytes of changes are only in memory.
    pub checkpoint_bytes: usize,
    /// A checkpoint starts when a change has been only in memory for this long, nanoseconds.
    pub checkpoint_age_ns: u64,
    /// How many bytes can change while a checkpoint is written. They are allowed gradually, as the checkpoint
    /// proceeds. When they are used up, nothing is proposed or applied until the checkpoint has ended.
    pub stall_bytes: usize,
    /// How many more bytes can change while checkpoints fail because the disk is full. They are for acks and cancels,
    /// which free space.
    pub reserve_bytes: usize,
}

impl Default for DriverSettings {
    fn default() -> Self {
        Self {
            tick_ns: 100_000_000,
            checkpoint_bytes: 64 << 20,
            checkpoint_age_ns: 60_000_000_000,
            stall_bytes: 80 << 20,
            reserve_bytes: 32 << 20,
        }
    }
}

/// A request for a shard.
pub enum ShardRequest<M: StateMachine> {
    /// A write to a shard.
    Write(ShardId, M::Write),
    /// A linearizable read from a shard.
    Read(ShardId, LinearizableRead<M>),
}

/// Called for every entry that is applied, with the shard, the entry, and the digest of the state after it.
pub type DigestObserver = Box<dyn FnMut(ShardId, &LogEntry, u64) + Send>;

impl<M: StateMachine> ShardRequest<M> {
    /// Refuses the request.
    pub fn refuse(self, why: RefusalReason) {
        match self {
            Self::Write(shard, write) => write.refuse(shard, why),
            Self::Read(_, read) => refuse(read, why),
        }
    }
}

/// A record that is being written to the log.
struct Promise {
    shard: ShardId,
    replica: u64,
    number: u64,
    /// Messages that must wait until the record is on disk.
    messages: Vec<Message>,
}

/// The driver of a host. See the documentation of the module.
pub struct Driver<M: StateMachine> {
    settings: DriverSettings,
    clock: Arc<dyn Clock>,
    wall: WallClock,
    store: Store,
    replicas: BTreeMap<ShardId, Replica<M>>,
    dirty: BTreeSet<ShardId>,
    /// Shards that had something to propose when nothing could be proposed. They get their turn as soon as that is
    /// possible again.
    deferred: BTreeSet<ShardId>,
    /// The shard in which the last pass has run out of time. The next pass begins after it.
    interrupted_at: Option<ShardId>,
    /// The wall time at which the state machine of each shard wants to be asked again.
    deadlines: Deadlines,
    stalls: stalls::StallDetector,
    hibernation: Hibernation,
    /// How many ticks there have been.
    ticks: u64,
    memory: WorkingSetMemory,
    collected: WriteBatch,
    collected_promises: Vec<Promise>,
    /// The records in the batch that is being written.
    writing: Option<Vec<Promise>>,
    /// Whether a checkpoint is being written.
    checkpointing: bool,
    pace: WriteThrottle,
    checkpoint_wanted: bool,
    /// If the last checkpoint found the disk full: the monotonic time in nanoseconds at which to try again.
    checkpoint_failed: Option<u64>,
    checkpointed_ns: u64,
    next_tick_ns: u64,
    /// The wall time at the last [`Driver::advance`]. All steps of a pass use this same time.
    now: Millis,
    mono_ns: u64,
    /// The same moment by [`Clock::unmoved_ns`].
    unmoved_ns: u64,
    /// Which writes this host accepts, depending on its free disk space.
    admission: WriteAdmission,
    /// Which writes the other hosts of a shard accept. Shards whose hosts accept all writes are left out.
    others_admission: BTreeMap<ShardId, WriteAdmission>,
    /// The size of the largest snapshot that the disk has room for, bytes.
    snapshot_bytes_max: u64,
    compress_from: Option<usize>,
    stopping: bool,
    watch: Option<DigestObserver>,
    post: OutgoingMessages,
    leaders: Arc<ShardLeaders>,
    peers: peers::Peers,
    machines: machines::Machines,
    turns: turns::Turns<M>,
    healing: healing::HealingState,
    monitor: HealthMonitor,
    progress: progress::LeaderProgress,
    health: Arc<HostHealthTable>,
}

impl<M: StateMachine> Driver<M> {
    /// Returns a driver without shards.
    #[must_use]
    pub fn new(settings: DriverSettings, clock: Arc<dyn Clock>, store: Store) -> Self {
        let mono_ns = clock.monotonic_ns();
        let unmoved_ns = clock.unmoved_ns();
        let mut wall = WallClock::new(&*clock);

        Self {
            next_tick_ns: mono_ns + settings.tick_ns,
            settings,
            now: wall.now(&*clock),
            mono_ns,
            wall,
            clock,
            store,
            replicas: BTreeMap::new(),
            dirty: BTreeSet::new(),
            deferred: BTreeSet::new(),
            interrupted_at: None,
            deadlines: Deadlines::default(),
            stalls: stalls::StallDetector::default(),
            unmoved_ns,
            hibernation: Hibernation::default(),
            ticks: 0,
            memory: WorkingSetMemory::default(),
            collected: WriteBatch::default(),
            collected_promises: Vec::new(),
            writing: None,
            checkpointing: false,
            pace: WriteThrottle::new(),
            checkpoint_wanted: false,
            checkpoint_failed: None,
            checkpointed_ns: mono_ns,
            admission: WriteAdmission::All,
            others_admission: BTreeMap::new(),
            snapshot_bytes_max: u64::MAX,
            compress_from: None,
            stopping: false,
            watch: None,
            post: OutgoingMessages::default(),
            leaders: Arc::default(),
            peers: peers::Peers::default(),
            machines: machines::Machines::default(),
            turns: turns::Turns::default(),
            healing: healing::HealingState::default(),
            monitor: HealthMonitor::default(),
            progress: progress::LeaderProgress::default(),
            health: Arc::default(),
        }
    }

    /// Adds a replica, before the driver runs or between two passes.
    ///
    /// # Panics
    /// If there is a replica of the same shard already.
    pub fn add(&mut self, mut replica: Replica<M>) {
        replica.has_turns = self.turns.are_on;
        let shard = replica.shard;
        // If the log was opened before this replica existed, it does not know yet what the base has.
        self.peers.release(shard, replica.durable);
        // After a slow start, a tick comes before the first pass. It must not take the log for rebuilt.
        self.healing.shards.extend((!replica.health.is_quiet()).then_some(shard));
        self.dirty.insert(shard);
        self.leaders.set(shard, ShardLeader { replica: 0, here: false, term: replica.consensus.term() });
        let before = self.replicas.insert(shard, replica);
        assert!(before.is_none(), "a shard has one replica on a host");
        self.tell_admission(shard..=shard);
    }

    /// Takes a read or write request for a shard.
    pub fn input(&mut self, input: ShardRequest<M>) {
        if self.stopping {
            return input.refuse(RefusalReason::Stopping);
        }
        match input {
            ShardRequest::Write(shard, write) => match self.replicas.get_mut(&shard) {
                Some(local) if local.is_leading() && !local.installing => {
                    local.machine.tell(move |machine| machine.write(write));
                    self.dirty.insert(shard);
                }
                Some(local) if local.stopped().is_some() => write.refuse(shard, RefusalReason::Stopped),
                Some(_) => write.refuse(shard, RefusalReason::NotLeader),
                None => write.refuse(shard, RefusalReason::NoSuchShard),
            },
            ShardRequest::Read(shard, read) => match self.replicas.get_mut(&shard) {
                Some(local) => {
                    local.take_read(read);
                    self.dirty.insert(shard);
                }
                None => refuse(read, RefusalReason::NoSuchShard),
            },
        }
    }

    /// Updates the time: runs the ticks that are due, and wakes the state machines whose deadline has come. Call this
    /// before every pass.
    pub fn advance(&mut self) {
        self.advance_wall();
        self.monitor.advance(self.unmoved_ns);
        let mono = self.mono_ns;
        if mono >= self.next_tick_ns {
            // There is one tick, however late it is. If this host has slept, it must not think that the others were
            // silent for long.
            self.next_tick_ns = mono + self.settings.tick_ns;
            self.tick_health();
            self.tick_progress();
            self.tick_replicas();
            self.tick_snapshots();
            self.tick_machines();
            self.healing.is_due = true;
            self.post.has_ticked = true;
        }
        self.dirty.extend(self.deadlines.due(self.now));
    }

    fn advance_wall(&mut self) {
        (self.mono_ns, self.unmoved_ns) = (self.clock.monotonic_ns(), self.clock.unmoved_ns());
        self.stalls.pass(self.unmoved_ns, self.settings.tick_ns);
        let steps = self.wall.steps();
        self.now = self.wall.now(&*self.clock);
        if self.wall.steps() != steps {
            let seconds = self.wall.steps().1 as f64 / 1e3;
            tracing::warn!(
                seconds,
                "the wall clock was changed: due times now follow the new time, and leases are not affected"
            );
            // This matters to every shard that waits for a date, and to every leader.
            self.dirty.extend(self.replicas.keys());
        }
    }

    /// Proposes what is waiting, and collects what is ready. Returns a batch for the log if none is being written.
    /// Write and sync it, then call [`Driver::persisted`].
    ///
    /// # Errors
    /// If storage fails. The host must stop.
    pub fn prepare(&mut self) -> Result<Option<WriteBatch>, ReplicaFault> {
        let now = self.now;
        let mono_ns = self.mono_ns;
        if std::mem::take(&mut self.healing.is_due) {
            self.peers.check_refetches()?;
            self.tick_healing()?;
        }

        // While the log is busy, commands wait and then share one entry (group commit). While memory is full, they wait
        // for the checkpoint.
        let stalled = self.is_stalled();
        if stalled {
            self.pace.hold_up();
        }
        self.monitor.set_awaits_checkpoint(stalled);
        let may_propose = self.writing.is_none() && !stalled;
        if !may_propose {
            self.deferred.extend(&self.dirty);
        }

        let dirty = std::mem::take(&mut self.dirty);
        for &shard in &dirty {
            let Some(local) = self.replicas.get_mut(&shard) else { continue };
            self.hibernation.touch(shard);
            self.memory.count(&local.store);
            if !local.stale_reads.is_empty() {
                let now = local.time(now, mono_ns);
                local.serve_stale_reads(now)?;
            }
            if local.installing {
                continue;
            }

            local.confirm_time(&self.wall, mono_ns);
            if may_propose && !local.is_lent() {
                let now = local.time(now, mono_ns);
                if local.is_leading() && self.stalls.has_stalled(shard, self.unmoved_ns) {
                    local.machine.stalled();
                }
                local.propose(now, self.compress_from)?;
            }
            local.confirm_reads();
            if local.health.has_urgent_messages() {
                self.heal(shard);
            }
            self.collect(shard)?;
        }

        // These shards stay dirty, because `apply` has to visit them too.
        let marked = std::mem::replace(&mut self.dirty, dirty);
        self.dirty.extend(marked);

        // The news that we have stepped down must follow our last heartbeats, or these would contradict it.
        self.send_health_reports();

        // Only one batch is written at a time. A removed replica or a test of the disk needs one even without records.
        let is_needed =
            !self.collected.records.is_empty() || self.peers.takes_forgets() || self.monitor.wants_write();
        if self.writing.is_some() || !is_needed {
            return Ok(None);
        }
        self.monitor.write_began();
        self.peers.began_write();
        self.turns.batch_began();
        self.writing = Some(std::mem::take(&mut self.collected_promises));
        Ok(Some(std::mem::take(&mut self.collected)))
    }

    /// Collects what a replica has ready: messages, a record for the next batch, a snapshot to install.
    fn collect(&mut self, shard: ShardId) -> Result<(), ReplicaFault> {
        let Some(local) = self.replicas.get_mut(&shard) else { return Ok(()) };
        let collected = local.collect();
        if !local.health.is_quiet() {
            self.healing.shards.insert(shard);
        }
        self.checkpoint_wanted |= local.consensus.skip_target().is_some() && !self.checkpointing;
        let replica = local.consensus.replica();
        let term = local.consensus.term();
        let leader = ShardLeader { replica: local.consensus.leader(), here: local.is_leading(), term };
        if self.peers.seen_leader(shard, leader) {
            self.leaders.set(shard, leader);
        }
        for message in collected.messages {
            self.say(shard, message)?;
        }
        let Some((record, number, messages)) = collected.record else { return Ok(()) };
        let promise = Promise { shard, replica, number, messages };
        match collected.snapshot {
            // No part of the record may be on disk before the rows are.
            Some(mark) => self.install(shard, &mark, record, promise)?,
            None => {
                self.collected.records.push(record);
                self.collected_promises.push(promise);
            }
        }
        Ok(())
    }

    /// Tells the driver that the last batch is on disk.
    ///
    /// # Errors
    /// If storage fails. The host must stop.
    pub fn persisted(&mut self) -> Result<(), ReplicaFault> {
        self.monitor.advance(self.clock.unmoved_ns());
        self.monitor.write_ended();

        for promise in self.writing.take().expect("a batch is under way") {
            let Promise { shard, replica, number, messages } = promise;
            // The replica may have been removed in the meantime.
            let local = self.replicas.get_mut(&shard).filter(|local| local.consensus.replica() == replica);
            let Some(local) = local else { continue };
            local.consensus.persisted(number);
            for message in messages {
                self.say(shard, message)?;
            }
            self.collect(shard)?;
            self.dirty.insert(shard);
        }
        self.peers.ended_write();
        self.healing.aside = self.healing.aside.map(|batches| batches.saturating_sub(1));
        // Requests that arrived while the batch was being written can be proposed now.
        self.dirty.append(&mut self.deferred);
        Ok(())
    }

    /// Applies committed entries and answers reads. Returns whether there is more to do.
    ///
    /// # Errors
    /// If storage fails or an entry cannot be understood. The host must stop.
    pub fn apply(&mut self) -> Result<bool, ReplicaFault> {
        let now = self.now;
        let mono_ns = self.mono_ns;
        if self.is_stalled() {
            // The working sets are full, for example because a restart applies many entries again. When the
            // checkpoint ends, every shard gets its turn. Reads take no memory, so they are still answered.
            for shard in &self.dirty {
                let Some(local) = self.replicas.get_mut(shard) else { continue };
                let now = local.time(now, mono_ns);
                local.serve_reads(now)?;
                self.machines.serve(local, now, false);
            }
            return Ok(false);
        }

        // No heartbeat leaves this host while we apply. So a pass ends after half a tick, and the shards take turns.
        let until_ns = self.clock.unmoved_ns() + self.settings.tick_ns / 2;
        let is_late = || self.clock.unmoved_ns() >= until_ns;
        let mut served_last = std::mem::take(&mut self.dirty);
        let served_first = self.interrupted_at.take().map(|at| served_last.split_off(&ShardId(at.0 + 1)));

        let mut progress = false;
        let mut still_dirty = BTreeSet::new();
        for shard in served_first.into_iter().flatten().chain(served_last) {
            if self.interrupted_at.is_some() {
                still_dirty.insert(shard);
                continue;
            }
            let Some(local) = self.replicas.get_mut(&shard) else { continue };
            if local.installing {
                continue;
            }

            // Its deadline is asked for when the turn is back. If that takes long, its clients could not be heard.
            if local.is_lent() {
                let last = local.has_taken_over().then(|| local.consensus.last());
                self.stalls.progress(shard, local.store.meta().applied, last, self.unmoved_ns);
                self.deadlines.remove(&shard);
                continue;
            }
            if self.turns.is_interrupted {
                still_dirty.insert(shard);
            }

            // A shard applies a limited amount in each pass, so that it cannot hold up the others.
            if local.apply(now, mono_ns, &mut self.watch, &is_late)? {
                self.interrupted_at = is_late().then_some(shard);
                self.memory.count(&local.store);
                progress = true;
                still_dirty.insert(shard);
            }

            // Followers compare the leader's digest with their own, to notice if they differ (P11).
            if let Some((index, digest)) = local.digests.take_news()
                && local.is_leading()
            {
                let own = local.consensus.replica();
                for to in local.consensus.progress().iter().map(|peer| peer.replica).filter(|id| *id != own) {
                    self.post.put(shard, &FramePart::Digest { to, index, digest });
                }
            }

            let shard_now = local.time(now, mono_ns);
            self.machines.serve(local, shard_now, true);
            let deadline = local.deadline(shard_now)?;
            let last = local.has_taken_over().then(|| local.consensus.last());
            self.stalls.progress(shard, local.store.meta().applied, last, self.unmoved_ns);
            self.stalls.expect(shard, deadline, shard_now.wall, self.unmoved_ns);

            // If an entry is due soon, it carries the commit index, which saves a message.
            if deadline.is_none_or(|at| at > shard_now.wall + ANNOUNCE_WAIT)
                && local.consensus.announce_commit()
            {
                progress = true;
                still_dirty.insert(shard);
            }

            match deadline {
                Some(at) => {
                    if at <= shard_now.wall {
                        // The deadline has come already. The next pass proposes it, or the end of the current batch
                        // does.
                        still_dirty.insert(shard);
                    }
                    self.deadlines.insert(shard, at);
                }
                None => {
                    self.deadlines.remove(&shard);
                }
            }
        }

        self.dirty = still_dirty;
        Ok(progress)
    }

    /// Lets leaders compress new entries of at least so many bytes, or none.
    pub fn compress_entries(&mut self, from_bytes: Option<usize>) {
        self.compress_from = from_bytes;
    }

    /// Calls `watch` with the digest after each entry from now on. At the same index the digest must be the same, on
    /// every replica and after every restart.
    pub fn watch_digests(&mut self, watch: DigestObserver) {
        self.watch = Some(watch);
    }

    /// Refuses new requests, closes the streams of consumers, and asks for a last checkpoint. What is in flight
    /// continues.
    pub fn stop(&mut self) {
        self.stopping = true;
        self.want_checkpoint();
        for (shard, local) in &mut self.replicas {
            local.machine.tell(M::stop);
            self.dirty.insert(*shard);
        }
    }

    /// Returns for how many nanoseconds there is nothing to do. If a deadline has come but must wait for a batch
    /// or a checkpoint, the driver is woken when the batch or checkpoint ends.
    #[must_use]
    pub fn idle_ns(&self) -> u64 {
        let mono = self.clock.monotonic_ns();
        let mut until = self.next_tick_ns;
        if !self.checkpointing {
            until = until.min(self.checkpoint_failed.unwrap_or(u64::MAX));
        }
        if self.is_stalled() {
            // While a checkpoint proceeds, a little more memory becomes available all the time.
            until = until.min(if self.checkpointing { mono + ROOM_NS } else { u64::MAX });
        } else if self.is_interrupted() {
            return 0;
        } else if !self.is_writing() {
            if !self.dirty.is_empty() || self.monitor.wants_write() {
                return 0;
            }
            let deadline = self.deadlines.first();
            until = until.min(deadline.map_or(u64::MAX, |at| self.wall.monotonic_of(at)));
        }
        until.saturating_sub(mono)
    }

    /// Returns whether the last pass has run out of time, and the next one can go on at once. Take the messages of
    /// other hosts first, or this one will think that they are silent.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        (self.interrupted_at.is_some() || self.turns.is_interrupted) && !self.is_stalled()
    }

    /// Returns whether a batch is being written.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Returns the leaders of all shards. Any thread can read them.
    #[must_use]
    pub fn leaders(&self) -> Arc<ShardLeaders> {
        Arc::clone(&self.leaders)
    }

    /// Returns the state of every replica.
    #[must_use]
    pub fn status(&self) -> Vec<ReplicaStatus> {
        self.replicas.values().map(Replica::status).collect()
    }

    /// Returns the state that the replica of `shard` has applied, whether or not the shard has a leader. Returns None
    /// if there is no replica here, or if it has no complete data because it waits for a snapshot or is installing
    /// one. It is also None during a turn, so call this in [`Driver::between_turns`].
    pub fn applied(&mut self, shard: ShardId) -> Option<AppliedState<'_, M>> {
        let local = self.replicas.get_mut(&shard)?;
        let now = local.time(self.now, self.mono_ns);
        if local.is_threaded() {
            // The caller may leave questions for the machine.
            self.dirty.insert(shard);
        }
        local.applied(now)
    }

    /// Returns the store that all shards share.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Calls `visit` with the state machine and the rows of every replica, except those that a turn has.
    pub fn for_each(&mut self, mut visit: impl FnMut(ShardId, &mut M, &mut z4_store::ShardStore)) {
        for (shard, local) in self.replicas.iter_mut().filter(|(_, local)| !local.is_lent()) {
            visit(*shard, &mut local.machine, &mut local.store);
        }
    }

    /// Sets the wall clocks of all other hosts that have answered lately. Each is the difference to the monotonic
    /// clock of this host, in nanoseconds. `hosts` is the number of all hosts in the cluster.
    pub fn hear_clocks(&mut self, others: Vec<i128>, hosts: usize) {
        self.wall.hear(others, hosts);
        // A new leader must not take its time as confirmed by clocks that it was not compared with yet.
        self.advance_wall();
    }

    /// Returns how many milliseconds the host's own wall clock is ahead of the wall time that the host uses for
    /// its shards.
    #[must_use]
    pub fn wall_ahead_ms(&self) -> i64 {
        self.wall.own_ahead_ms(&*self.clock)
    }
}
