//! A replica: the copy of a shard on this host. It connects the consensus engine, the state machine and its rows, and
//! keeps what waits between them.
//!
//! # Invariants
//! - An entry is applied exactly once, in order, and only when a majority has it on disk.
//! - A read is answered only when the index that a majority has confirmed for it is applied.
//! - At most [`PROPOSALS_INFLIGHT_MAX`] entries are proposed and not applied yet.
//! - While a snapshot is being installed (`installing`), nothing is handed out, applied or answered.
//!
//! # Not here
//! - How a snapshot gets to this host: `snapshot/`. Sending messages: `outgoing.rs`.

mod bugs;
mod divergence;
mod health;
mod index_skip;
pub(crate) mod log_recovery;
mod machine_slot;
mod remedies;
mod repair;
mod status;
#[cfg(test)]
mod tests;
mod threaded;
mod turn;

pub(crate) use divergence::PeerDigest;
pub use health::{DamageIncident, IncidentKind};
pub(crate) use machine_slot::MachineSlot;
pub use repair::{SalvageRequest, SalvageStatus};
pub use status::{MembershipStatus, ReplicaCondition, ReplicaStatus};
pub use turn::ShardWork;

use std::collections::VecDeque;

use z4_consensus::{
    Config, Error, ForcedMembership, LogReader, Membership, Message, Node, RecoveredState, SnapshotMeta,
};
use z4_store::ShardStore;
use z4_types::limits::PROPOSALS_INFLIGHT_MAX;
use z4_types::{
    CaughtFault, EntryKind, ErrorKind, HardState, Index, LogEntry, Millis, PlantedBug, ReplicaFault, ShardId,
    ShardTime, Term,
};
use z4_wal::ShardRecord;

use crate::clock::{ClockConfirmation, ShardClock, WallClock};
use crate::containment::ApplyError;
use crate::digests::Digests;
use crate::driver::DigestObserver;
use crate::machine::{AppliedState, LinearizableRead, RefusalReason, StateMachine, WriteAdmission, refuse};

/// Bytes of committed entries that are kept in memory until they are applied. The consensus engine keeps the others.
const COMMITTED_BYTES_MAX: usize = 16 << 20;
/// How many groups of reads can wait for a majority at the same time. More reads wait, and are then confirmed
/// together. A group costs as much CPU time as several reads, so few large groups are faster than many small ones.
const READS_INFLIGHT_MAX: usize = 1;
/// Bytes of entries that are applied in one pass. After that, other shards, new requests and checkpoints get their
/// turn.
const APPLIED_BYTES_MAX: usize = 8 << 20;
/// What an entry adds to the load of its shard besides its bytes. Even an empty one needs messages and a write.
const ENTRY_WEIGHT_BYTES: u64 = 256;

/// What a replica needs to start.
pub struct ReplicaConfig {
    /// The shard that the replica belongs to.
    pub shard: ShardId,
    /// The id of this replica.
    pub replica: u64,
    /// Decides how long the replica waits before it starts an election, together with the shard, the replica id and
    /// the term. All replicas can use the same seed.
    pub election_seed: u64,
    /// The term, vote and commit index from the log.
    pub hard_state: HardState,
    /// The log entries that are not in the database yet: [`z4_consensus::UsableLogSuffix::entries`].
    pub entries: Vec<LogEntry>,
    /// The first record of this replica must delete the log from here on:
    /// [`z4_consensus::UsableLogSuffix::forget_from`].
    pub forget_from: Option<Index>,
    /// Reads older entries from the log.
    pub read_back: Box<dyn LogReader>,
    /// Set if the log was damaged: what is left of it.
    pub remains: Option<z4_wal::SalvagedShardLog>,
}

/// What a replica wants the driver to do next: write to the log, send messages, or install a snapshot.
#[derive(Default)]
pub(crate) struct ReplicaOutput {
    /// The record for the log, with its number and the messages that must wait until the record is on disk.
    pub(crate) record: Option<(ShardRecord, u64, Vec<Message>)>,
    /// Messages that can be sent at once.
    pub(crate) messages: Vec<Message>,
    /// A snapshot whose rows must be installed before the record is written.
    pub(crate) snapshot: Option<SnapshotMeta>,
}

/// The copy of a shard on this host. See the documentation of the module.
pub struct Replica<M: StateMachine> {
    pub(crate) shard: ShardId,
    pub(crate) consensus: Node,
    pub(crate) store: ShardStore,
    pub(crate) machine: MachineSlot<M>,
    /// Whether the driver hands out turns (`turn.rs`).
    pub(crate) has_turns: bool,
    /// Whether a turn has come back since the last [`Replica::apply`].
    has_progressed: bool,
    /// Reads that need no leader, and only wait for the next turn.
    pub(crate) stale_reads: Vec<LinearizableRead<M>>,
    /// Set if the state machine runs on other threads.
    threaded: Option<Box<threaded::ThreadedMachine<M>>>,
    committed: VecDeque<LogEntry>,
    /// How much log this replica has committed since it started, bytes. Each entry counts [`ENTRY_WEIGHT_BYTES`] more.
    pub(crate) log_bytes: u64,
    /// Total size of the entries in `committed`, bytes.
    committed_bytes: usize,
    leading: bool,
    /// The term in which this replica is the leader.
    lead_term: Term,
    /// Whether other clocks have confirmed the time of this leader.
    confirmation: ClockConfirmation,
    /// Entries that this leader has proposed and that are not applied yet.
    inflight: usize,
    waiting_reads: Vec<LinearizableRead<M>>,
    confirmed_reads: VecDeque<(u64, Option<Index>, Vec<LinearizableRead<M>>)>,
    next_context: u64,
    /// The last entry whose changes are in the database on disk.
    pub(crate) durable: Index,
    /// The index from which the next record deletes the log, or None.
    forget_from: Option<Index>,
    /// Whether a snapshot is being installed.
    pub(crate) installing: bool,
    pub(crate) digests: Digests,
    pub(crate) health: health::Health,
    pub(crate) clock: ShardClock,
    /// Which writes the state machine was told to accept.
    pub(crate) admission: WriteAdmission,
}

impl<M: StateMachine> Replica<M> {
    /// Opens a replica. Entries that are not in the database yet are applied again as soon as they are known to be
    /// committed.
    ///
    /// # Errors
    /// If the log does not fit the database, or the members cannot be read.
    pub fn open(config: ReplicaConfig, store: ShardStore, machine: M) -> Result<Self, ReplicaFault> {
        let meta = store.meta();
        let membership = Membership::decode(&meta.conf).ok_or_else(|| ReplicaFault {
            kind: z4_types::ErrorKind::Corrupt,
            what: format!("shard {}: the membership list in the stored state cannot be read", config.shard),
        })?;
        let durable = meta.applied;

        // Committed entries can reveal a fork before they are applied again.
        let committed = config.entries.iter().take_while(|entry| entry.index <= config.hard_state.commit);
        let mut health = health::Health::new(meta.history.clone(), committed);
        health.bugs = bugs::Bugs::new(remedies::Remedies::in_log(&config.entries, config.hard_state.commit));

        // A single voter usually elects itself at once. With a damaged log, it must first know what it has lost.
        let open = if config.remains.is_some() { Node::open_quietly } else { Node::open };
        let recovered = RecoveredState {
            hard_state: config.hard_state,
            membership,
            applied: (meta.applied, meta.term),
            entries: config.entries,
            read_back: config.read_back,
        };
        let raft_config =
            Config { shard: config.shard, replica: config.replica, election_seed: config.election_seed };

        let mut this = Self {
            shard: config.shard,
            consensus: open(&raft_config, recovered)?.with_quiet_commits(),
            store,
            machine: MachineSlot::Here(machine),
            has_turns: false,
            has_progressed: false,
            stale_reads: Vec::new(),
            threaded: None,
            log_bytes: 0,
            committed: VecDeque::new(),
            committed_bytes: 0,
            leading: false,
            lead_term: Term(0),
            confirmation: ClockConfirmation::Done,
            inflight: 0,
            waiting_reads: Vec::new(),
            confirmed_reads: VecDeque::new(),
            next_context: 1,
            clock: ShardClock::default(),
            durable,
            forget_from: config.forget_from,
            installing: false,
            digests: Digests::default(),
            admission: WriteAdmission::All,
            health,
        };

        this.load_bug_log();
        this.follow_remedies();
        if this.store.checkpointed().is_discarded() {
            this.await_salvaged_rows();
        }
        if let Some(remains) = config.remains {
            this.begin_log_recovery(remains);
        }
        Ok(this)
    }

    /// Receives a message from another replica. Messages for another replica id are ignored.
    ///
    /// # Errors
    /// If the consensus engine has failed.
    pub(crate) fn step(&mut self, message: Message) -> Result<(), ReplicaFault> {
        let is_answer = message.is_answer();
        match self.consensus.step(message) {
            Ok(()) => Ok(()),
            // A follower that has committed more than its leader has is on the other side of a fork, and will find that
            // out.
            Err(Error::Inconsistent(..)) if is_answer => Ok(()),
            Err(Error::Inconsistent(_, why)) => {
                self.recover_log(&why);
                Ok(())
            }
            Err(error @ (Error::NotMine { .. } | Error::Refused(..))) => {
                tracing::debug!(%error, "a message was ignored");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Adds a read. It is answered when a majority has confirmed that this replica is still the leader.
    pub(crate) fn take_read(&mut self, read: LinearizableRead<M>) {
        if let Some(why) = self.refuses_reads() {
            return refuse(read, why);
        }
        if PlantedBug::StaleReadFromFollower.is_on() && !self.leading {
            return self.confirmed_reads.push_back((0, Some(Index(1)), vec![read]));
        }
        self.waiting_reads.push(read);
    }

    /// Proposes an entry with everything that is waiting, unless too many are in flight.
    pub(crate) fn propose(
        &mut self,
        now: ShardTime,
        compress_from: Option<usize>,
    ) -> Result<(), ReplicaFault> {
        if !self.has_taken_over() || self.inflight >= PROPOSALS_INFLIGHT_MAX || !self.consensus.may_propose()
        {
            return Ok(());
        }
        if self.health.bugs.has_failed() || self.takes_turns() && self.machine.must_read_ahead(&self.store) {
            return Ok(());
        }

        let data = match CaughtFault::catch(|| self.machine.entry(&self.store, now)) {
            Ok(data) => data,
            Err(failure) => return self.machine_failed(failure),
        };
        if let Some(data) = data {
            assert!(!data.is_empty(), "an empty entry is the engine's own");
            let is_large = compress_from.is_some_and(|bytes| data.len() >= bytes);
            let data = if is_large { self.machine.compress(data) } else { data };
            let (index, term) = self.consensus.propose(data)?;
            self.machine.proposed(index, term);
            self.health.bugs.proposed_in = term;
            self.inflight += 1;
        } else if self.consensus.wants_confirmation() {
            self.consensus.propose_nothing()?;
        }
        Ok(())
    }

    /// Returns whether this replica is the leader, has applied all earlier entries, and may use its wall time. Until
    /// then it does not know the time of the shard or its leases, so it proposes nothing.
    pub(crate) fn has_taken_over(&self) -> bool {
        self.leading
            && self.store.meta().term == self.lead_term
            && self.confirmation == ClockConfirmation::Done
    }

    /// Returns the wall time at which this leader should propose, even if no write arrives.
    pub(crate) fn deadline(&mut self, now: ShardTime) -> Result<Option<Millis>, ReplicaFault> {
        if self.is_paused() || self.health.bugs.has_failed() {
            return Ok(None);
        }
        match CaughtFault::catch(|| self.machine.deadline(&self.store, now)) {
            Ok(at) => Ok(at.filter(|_| self.has_taken_over())),
            Err(failure) => self.machine_failed(failure).map(|()| None),
        }
    }

    /// Returns whether this replica has nothing to do and waits for nothing, so that it could hibernate.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_lent()
            && self.machine.may_hibernate()
            && self.health.is_quiet()
            && self.stopped().is_none()
            && self.consensus.is_idle()
            && (self.has_taken_over() || !self.consensus.is_leader())
            && !self.installing
            && self.waiting_reads.is_empty()
            && self.confirmed_reads.is_empty()
    }

    /// Lets a new leader check whether other clocks confirm its time.
    pub(crate) fn confirm_time(&mut self, wall: &WallClock, mono_ns: u64) {
        if self.leading {
            self.confirmation.check(wall, self.consensus.membership().voters.len(), mono_ns);
        }
    }

    /// Takes everything that the consensus engine has ready.
    pub(crate) fn collect(&mut self) -> ReplicaOutput {
        let mut out = ReplicaOutput::default();
        // After a restart there can be many entries to apply again. They are taken in portions, so that checkpoints
        // can keep up. But messages must not wait for a machine on another thread, which has its own limit.
        let has_own_limit = self.is_threaded() || self.is_paused() || self.is_lent();
        let awaits_remedy = self.health.bugs.barrier().is_some();
        while (self.committed_bytes < COMMITTED_BYTES_MAX || has_own_limit || awaits_remedy)
            && !self.installing
            && let Some(ready) = self.consensus.ready()
        {
            out.messages.extend(ready.messages);
            let mut truncate = None;
            if let Some(mark) = ready.snapshot {
                // The snapshot contains these entries.
                self.committed.clear();
                self.committed_bytes = 0;
                truncate = Some(mark.index);
                // After skipping indexes, the base has the rows already.
                self.installing = mark.index > self.durable;
                out.snapshot = self.installing.then_some(mark);
            }

            self.committed_bytes += ready.committed.iter().map(|entry| entry.data.len()).sum::<usize>();
            self.log_bytes +=
                ready.committed.iter().map(|entry| entry.data.len() as u64 + ENTRY_WEIGHT_BYTES).sum::<u64>();
            self.note_committed(&ready.committed);
            self.committed.extend(ready.committed);

            for read in ready.reads {
                if let Some((_, index, _)) =
                    self.confirmed_reads.iter_mut().find(|(context, ..)| *context == read.context)
                {
                    *index = Some(read.index);
                }
            }

            // All writes of this pass become one record, so that a crash keeps the hard state and the entries together.
            if let Some(number) = ready.number {
                let (record, newest, after_persist) = out.record.get_or_insert_with(|| {
                    let truncate = self.forget_from.take();
                    (
                        ShardRecord { shard: self.shard, hard_state: None, truncate, entries: Vec::new() },
                        number,
                        Vec::new(),
                    )
                });
                record.hard_state = ready.hard_state.or(record.hard_state);
                record.truncate = record.truncate.into_iter().chain(truncate).min();
                if let Some(mark) = truncate {
                    record.entries.retain(|entry| entry.index < mark);
                }
                merge_entries(&mut record.entries, ready.entries);
                after_persist.extend(ready.after_persist);
                *newest = number;
            }

            self.follow_remedies();
            self.follow_role();
        }
        out
    }

    /// Continues with the rows of a snapshot that was installed.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub(crate) fn installed(&mut self) -> Result<(), ReplicaFault> {
        self.store.reset_to_base()?;
        self.repaired("with a copy of the leader's rows");
        self.forget_failed_entry();
        self.health.history = self.store.meta().history.clone();
        self.load_machine()?;
        self.durable = self.store.meta().applied;
        self.digests = Digests::default();
        self.installing = false;
        if let Some(threaded) = &mut self.threaded {
            threaded.replaced(self.durable, self.store.digest());
        }
        Ok(())
    }

    /// Asks a majority to confirm the waiting reads, or refuses them if this replica is not the leader.
    pub(crate) fn confirm_reads(&mut self) {
        if self.waiting_reads.is_empty() {
            return;
        }
        if !self.leading {
            for read in self.waiting_reads.drain(..) {
                refuse(read, RefusalReason::NotLeader);
            }
        } else if self.confirmed_reads.iter().filter(|(_, index, _)| index.is_none()).count()
            < READS_INFLIGHT_MAX
            && self.consensus.read_index(self.next_context)
        {
            let reads = std::mem::take(&mut self.waiting_reads);
            self.confirmed_reads.push_back((self.next_context, None, reads));
            self.next_context += 1;
        }
    }

    /// Returns the time of the shard. `wall` is the current wall time.
    pub(crate) fn time(&mut self, wall: Millis, mono_ns: u64) -> ShardTime {
        let time = self.clock.time(self.machine.time(), wall, mono_ns);
        if self.has_taken_over() {
            // Until the wall clock is set again, all entries have the same difference between wall time and elapsed
            // time.
            self.clock.hold(time, mono_ns);
        }
        time
    }

    /// Called at every tick. Updates the time of the shard, and lets the consensus engine count the ticks until its
    /// next heartbeat or election.
    pub(crate) fn tick(&mut self, wall: Millis, mono_ns: u64) {
        if !self.is_silent() {
            self.consensus.tick();
        }
        self.clock.tick(self.machine.time(), wall, mono_ns);
    }

    /// Applies committed entries, and answers the reads that waited for them. `wall` is the current wall time.
    /// `is_late` is asked after each entry, and leaves the rest for the next call. Returns whether there was anything
    /// to do.
    pub(crate) fn apply(
        &mut self,
        wall: Millis,
        mono_ns: u64,
        watch: &mut Option<DigestObserver>,
        is_late: &dyn Fn() -> bool,
    ) -> Result<bool, ReplicaFault> {
        // The leader learns nothing from the time in its own entries, and it may be older than the last change of the
        // clock.
        let is_own = self.has_taken_over();
        let mut progress = false;
        let mut bytes = 0;
        while bytes < APPLIED_BYTES_MAX
            && !self.is_threaded()
            && self.store.meta().applied < self.apply_limit()
            && let Some(entry) = self.committed.front()
            && self.health.bugs.admits(entry)
            && (entry.kind != EntryKind::Normal || !self.takes_turns())
        {
            let entry = entry.clone();
            progress = true;
            bytes += entry.data.len();
            if let Err(error) = self.apply_entry(&entry) {
                return self.entry_failed(error).map(|()| true);
            }
            self.take_committed();
            self.follow_remedies();
            self.note_digest(&entry, self.store.digest(), watch);
            self.skip_lost_indexes(&entry)?;
            if is_late() {
                break;
            }
        }
        if progress && !is_own {
            self.clock.applied(self.machine.time(), wall, mono_ns);
        }
        let now = self.time(wall, mono_ns);
        progress |= self.serve_reads(now)?;
        progress |= std::mem::take(&mut self.has_progressed);
        Ok(progress)
    }

    fn note_digest(&mut self, entry: &LogEntry, digest: u64, watch: &mut Option<DigestObserver>) {
        if self.digests.applied(entry.index, digest).is_err() {
            self.diverged(entry.index);
        }
        if let Some(watch) = watch {
            watch(self.shard, entry, digest);
        }
    }

    fn apply_entry(&mut self, entry: &LogEntry) -> Result<(), ApplyError> {
        let is_unloaded = self.health.repair.as_ref().is_some_and(|repair| repair.is_unloaded);
        match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => {}
            _ if is_unloaded => {
                return Err(ReplicaFault::corrupt("the state machine has not read its rows").into());
            }
            EntryKind::Normal => {
                self.health.bugs.remedies.apply(&mut *self.machine, &mut self.store, entry, self.leading)?
            }
            EntryKind::Membership => {
                if let Some(takeover) = ForcedMembership::of(entry) {
                    self.machine.renew(&mut self.store, takeover.renewal)?;
                }
                self.apply_membership(entry)?;
            }
        }
        self.store.set_applied(entry.index, entry.term);
        self.store.note_entry(entry);
        if entry.index > self.health.replays_until {
            self.consensus.applied(entry.index);
        }
        Ok(())
    }

    /// Makes `entry` the next one to be applied.
    fn put_back(&mut self, entry: LogEntry) {
        self.committed_bytes += entry.data.len();
        self.committed.push_front(entry);
    }

    /// Removes the next committed entry from those that wait to be applied.
    fn take_committed(&mut self) -> Option<LogEntry> {
        let entry = self.committed.pop_front()?;
        self.committed_bytes -= entry.data.len();
        // Only entries of this leadership were counted here. Others came from an earlier leader, or are applied again.
        let is_own = self.leading && entry.term == self.consensus.term();
        if is_own && bugs::has_commands(&entry) {
            self.inflight = self.inflight.saturating_sub(1);
        }
        Some(entry)
    }

    fn apply_membership(&mut self, entry: &LogEntry) -> Result<(), ReplicaFault> {
        let membership = if entry.index > self.health.replays_until {
            self.consensus.apply_membership(entry)?
        } else {
            Membership::decode(&self.store.meta().conf)
                .and_then(|before| before.after(entry))
                .expect("it was applied before")
        };
        tracing::info!(shard = %self.shard, index = %entry.index, ?membership, "members have changed");
        self.store.set_conf(membership.encode());
        Ok(())
    }

    /// Answers the reads whose index is applied, unless a turn will. Returns whether there were any.
    pub(crate) fn serve_reads(&mut self, now: ShardTime) -> Result<bool, ReplicaFault> {
        if self.takes_turns() || self.is_lent() {
            return Ok(false);
        }

        let mut progress = false;
        while let Some(reads) = self.take_ready_reads() {
            progress = true;
            for read in reads {
                let done =
                    read(Ok(AppliedState { machine: &mut *self.machine, store: &mut self.store, now }));
                done.or_else(|fault| self.survive_read(fault))?;
            }
        }
        Ok(progress)
    }

    /// Returns the next group of reads, if its index is applied.
    fn take_ready_reads(&mut self) -> Option<Vec<LinearizableRead<M>>> {
        let (_, index, _) = self.confirmed_reads.front()?;
        index.filter(|index| *index <= self.store.meta().applied)?;
        self.confirmed_reads.pop_front().map(|(_, _, reads)| reads)
    }

    /// A read changes nothing, so damage only fails that read. Returns any other fault.
    fn survive_read(&mut self, fault: ReplicaFault) -> Result<(), ReplicaFault> {
        if fault.kind == ErrorKind::Corrupt && self.finds_damage() { Ok(()) } else { Err(fault) }
    }

    /// Returns false before the first snapshot has arrived, while one is being installed, and if the replica has
    /// stopped or is paused.
    fn is_readable(&self) -> bool {
        let has_rows = !self.installing && self.store.meta().applied > Index(0);
        has_rows && self.stopped().is_none() && !self.is_paused()
    }

    /// Returns the applied state, if it can be read and is not lent.
    pub(crate) fn applied(&mut self, now: ShardTime) -> Option<AppliedState<'_, M>> {
        if !self.is_readable() || self.is_lent() {
            return None;
        }
        Some(AppliedState { machine: &mut *self.machine, store: &mut self.store, now })
    }

    /// Compares the state at `index` with that of the leader, now or as soon as it is applied here.
    pub(crate) fn compare(&mut self, index: Index, digest: u64) {
        // A replica that has missed a remedy is known to differ, and is being repaired.
        if !self.health.bugs.has_failed() && self.digests.compare(index, digest).is_err() {
            self.diverged(index);
        }
    }

    fn diverged(&mut self, index: Index) {
        self.differ(index, &format!("at entry {index} its rows differ from the leader's"));
    }

    /// Refuses everything that waits, because the replica is removed from this host.
    pub(crate) fn close(&mut self) {
        if std::mem::take(&mut self.leading) {
            self.machine.tell(M::follow);
        }
        for read in self.stale_reads.drain(..) {
            refuse(read, RefusalReason::NoSuchShard);
        }
        let confirmed = self.confirmed_reads.drain(..).flat_map(|(_, _, reads)| reads);
        for read in self.waiting_reads.drain(..).chain(confirmed) {
            refuse(read, RefusalReason::NotLeader);
        }
    }

    /// Returns whether this replica is the leader and accepts writes.
    pub(crate) fn is_leading(&self) -> bool {
        self.leading
    }

    /// Stops leading, without choosing a successor.
    pub(crate) fn step_down(&mut self) {
        self.consensus.step_down();
        self.follow_role();
    }

    fn follow_role(&mut self) {
        let (leads, term) = (self.consensus.is_leader() && self.may_lead(), self.consensus.term());
        if leads == self.leading && (!leads || term == self.lead_term) {
            return;
        }

        // For a single voter this is no news.
        if self.consensus.membership().voters.len() > 1 {
            let what = if leads { "leads" } else { "no longer leads" };
            tracing::info!(shard = %self.shard, %term, "this host {what} the shard");
        }

        if self.leading {
            // This is also right if it has become the leader again: everything in flight belongs to the old term.
            self.machine.tell(M::follow);
            for (_, _, reads) in self.confirmed_reads.drain(..) {
                for read in reads {
                    refuse(read, RefusalReason::NotLeader);
                }
            }
        }
        self.leading = leads;
        self.lead_term = term;
        self.confirmation = ClockConfirmation::Wanted;
        self.inflight = 0;
        if leads {
            self.machine.tell(M::lead);
        }
    }
}

/// Appends newer entries. They replace older ones with the same index and everything after those.
fn merge_entries(into: &mut Vec<LogEntry>, newer: Vec<LogEntry>) {
    if let Some(first) = newer.first() {
        let keep = into.partition_point(|e| e.index < first.index);
        into.truncate(keep);
    }
    into.extend(newer);
}
