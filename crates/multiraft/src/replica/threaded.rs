//! The part of a replica whose state machine runs on other threads: when jobs start, what becomes of their results, and
//! what the replica does if there are none. `worker.rs` explains the idea.
//!
//! A replica *stops* when its machine fails or differs from the others, and while a single call of it takes longer than
//! five seconds. It then refuses callers and hands over its leadership. After that it is silent, like a replica on a
//! host that is down. Raft knows how to deal with that, and a silent replica collects no more entries. Its log and its
//! rows stay as they are, so a restart with a mended machine goes on at the entry that failed. A replica that
//! waits for a copy of the leader's state (`divergence.rs`) has stopped too, but is not silent.
//!
//! If a machine's own files lack disk space or file descriptors, the replica opens the machine again every few seconds,
//! as a restart would. It stays stopped until a round succeeds.
//!
//! # Invariants
//! - An entry stays in `committed` until its changes are in the rows.
//! - A follower takes no entries while [`BACKLOG_BYTES_MAX`] of them wait for its machine.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use z4_store::SnapshotReader;
use z4_types::{EntryKind, Index, LogEntry, Millis, ReplicaFault, ShardId, ShardTime};

use super::Replica;
use super::divergence::{DigestAgreement, DivergenceVerdict, PeerDigest};
use crate::frame_part::FramePart;
use crate::machine::{RefusalReason, StateMachine};
use crate::replicated::{QueryCallback, QueryError, ReplicatedMachine};
use crate::worker::{
    JobOutput, LoadedMachine, MachineFactory, MachineJob, MachineJobResult, MachineSetup, Readers, Round,
    RoundDone, Watchdog,
};

/// A round gets entries until they have this many bytes, and at most so many entries.
const ROUND_BYTES: usize = 2 << 20;
const ROUND_ENTRIES_MAX: usize = 256;
/// How many bytes of committed entries a follower keeps for a slow machine. It gets the later ones when there is room
/// again, or a snapshot.
const BACKLOG_BYTES_MAX: usize = 8 << 20;
/// The same for a replica that is paused for a repair, or waits for a long turn.
const PAUSED_BYTES_MAX: usize = 128 << 20;
/// The memory that a waiting entry takes besides its bytes.
const ENTRY_OVERHEAD: usize = 256;
/// How many reads can wait until a slow machine has applied the entries before them.
const READS_MAX: usize = 8_192;
/// A machine is reported as slow when an entry or a question has waited for it for this many ticks.
const SLOW_TICKS: u32 = 10;
/// A machine hangs when a single call has taken this many ticks.
const HANG_TICKS: u32 = 50;
/// The same for a call that has said that it may take long, such as saving a large value: ten minutes.
const LONG_HANG_TICKS: u32 = 6_000;
/// For this many ticks, a machine that is opening is only reported as slow: ten minutes. Loading a large state can
/// take that long.
const OPEN_TICKS_MAX: u32 = 6_000;
/// For how many ticks a stopped leader tries to hand over, before it just steps down.
const HAND_OVER_TICKS: u32 = 10;
/// The pause before a machine that lacked disk space or file descriptors is opened again.
const RETRY_TICKS: u32 = 50;

/// What a replica knows about its machine. See the documentation of the module.
pub(super) struct ThreadedMachine<M> {
    setup: Arc<MachineSetup>,
    /// Finds the part of `M` that deals with callers.
    callers: fn(&mut M) -> &mut ReplicatedMachine,
    /// The machine, while no job has it.
    loaded: Option<Box<LoadedMachine>>,
    /// Whether the next round creates the machine anew. If a round is running, its results are then out of date.
    opens: bool,
    running: Option<Running>,
    /// Whether a round has succeeded since the host was started.
    has_run: bool,
    readers: Readers,
    /// Whether the next round saves the state for a snapshot.
    saves: bool,
    agreement: DigestAgreement,
    /// At which entry and why the replica has stopped. Unless `has_failed` is set, it goes on when the machine does.
    stop: Option<(Index, String)>,
    has_failed: bool,
    /// Whether the replica has failed, but goes on when a snapshot has replaced its state.
    awaits_copy: bool,
    /// Whether the last round lacked disk space or file descriptors.
    awaits_retry: bool,
    stopped_ticks: u32,
    /// A committed entry that is not applied yet, and for how many ticks it has waited.
    waited: (Index, u32),
}

/// The driver's side of a round.
struct Running {
    watchdog: Watchdog,
    /// Who waits for the answers to its questions. Empty if they were told that there will be none.
    replies: Vec<QueryCallback>,
    saves: bool,
}

impl<M: StateMachine> Replica<M> {
    /// Lets the machine of this replica run in jobs ([`crate::Driver::machine_jobs`]). `callers` must return the
    /// [`ReplicatedMachine::threaded`] that the replica was opened with.
    #[must_use]
    pub fn threaded(mut self, setup: MachineSetup, callers: fn(&mut M) -> &mut ReplicatedMachine) -> Self {
        let missing =
            if let MachineFactory::Missing(why) = &setup.factory { Some(why.clone()) } else { None };

        // If log recovery gave up entries that the machine's own files contain, the machine would skip the new
        // entries with the same indexes. Only a rescue avoids those indexes.
        if let Some(recovery) = &mut self.health.log_recovery {
            recovery.note_committed(setup.last_synced().unwrap_or_default());
        }

        // A new shard begins with entry 1.
        let mut agreement = DigestAgreement::new(self.consensus.last() > Index(1));
        if self.store.meta().applied > Index(0) {
            // The replica may have differed before the restart, and the next entry may be days away.
            agreement.applied(self.store.meta().applied, self.store.digest());
        }
        self.threaded = Some(Box::new(ThreadedMachine {
            setup: Arc::new(setup),
            callers,
            loaded: None,
            opens: true,
            running: None,
            has_run: false,
            readers: Readers::default(),
            saves: false,
            agreement,
            stop: None,
            has_failed: false,
            awaits_copy: false,
            awaits_retry: false,
            stopped_ticks: 0,
            waited: (Index(0), 0),
        }));
        if let Some(why) = missing {
            self.fail(self.store.meta().applied, why);
        }
        self
    }

    /// Returns a round, if the machine is free and there is something to do. Entries wait unless `has_memory`.
    pub(crate) fn next_round(&mut self, now: ShardTime, has_memory: bool) -> Option<MachineJob> {
        let (limit, is_stuck) = (self.apply_limit(), self.is_stuck());
        let this = self.threaded.as_mut().filter(|_| !is_stuck)?;
        let callers = (this.callers)(&mut self.machine);
        if let Some(last) = self.committed.back() {
            callers.committed(last.index);
        }
        let applied = self.store.meta().applied;

        // Opening a machine deletes its stored outcomes up to `applied`, so a checkpoint must have those entries.
        let is_retry_due = this.awaits_retry && this.stopped_ticks >= RETRY_TICKS && self.durable >= applied;
        let is_active = this.stop.is_none() || is_retry_due && !this.has_failed;
        let can_run = this.running.is_none() && is_active && !self.installing && applied > Index(0);
        let has_entries = has_memory && !self.committed.is_empty() && applied < limit;
        if !(can_run && (has_entries || this.opens || this.saves || callers.needs_machine(now))) {
            return None;
        }
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            bytes += entry.data.len();
            entry.index <= limit && has_memory && bytes - entry.data.len() < ROUND_BYTES
        };
        let (questions, replies) = callers.questions.take().into_iter().unzip();
        let round = Round {
            setup: Arc::clone(&this.setup),
            loaded: this.loaded.take(),
            opens: std::mem::take(&mut this.opens),
            draft: self.store.draft(),
            durable: self.durable,
            entries: self.committed.iter().take(ROUND_ENTRIES_MAX).take_while(fits).cloned().collect(),
            questions,
            now,
            led_since: callers.led_since(),
            saves: std::mem::take(&mut this.saves),
        };
        let running =
            this.running.insert(Running { watchdog: Watchdog::default(), replies, saves: round.saves });
        running.watchdog.progress.index.store(applied.0, Relaxed);
        running.watchdog.progress.is_opening.store(round.opens, Relaxed);
        Some(MachineJob::new(self.shard, &running.watchdog.progress, |progress| round.run(progress)))
    }

    /// Takes the result of a job, and adds the jobs that follow from it. `watch` sees each entry that was applied.
    /// Returns a snapshot if one has become ready.
    pub(crate) fn job_done(
        &mut self,
        result: MachineJobResult,
        (wall, mono_ns): (Millis, u64),
        watch: impl FnMut(ShardId, &LogEntry, u64),
        jobs: &mut Vec<MachineJob>,
    ) -> Result<Option<SnapshotReader>, ReplicaFault> {
        let Some(this) = &mut self.threaded else { return Ok(None) };
        let JobOutput::Round(mut done) = result.done else { return Ok(this.readers.done(result)) };
        let Some(running) = this.running.take_if(|running| running.watchdog.watches(&result.progress)) else {
            // It belongs to an earlier replica of this shard.
            jobs.push(MachineJob::dispose_removed(self.shard, done));
            return Ok(None);
        };
        this.loaded = done.round.loaded.take();
        (this.callers)(&mut self.machine).is_slow = false;
        if this.has_failed || this.opens || self.installing {
            running
                .replies
                .into_iter()
                .for_each(|reply| reply(Err(QueryError::Refused(RefusalReason::NotLeader))));
            jobs.push(MachineJob::dispose(self.shard, done, None));
        } else {
            let has_applied = !done.applied.is_empty();
            let is_own = self.has_taken_over();
            self.end_round(*done, running, watch, jobs)?;
            if has_applied && !is_own {
                self.clock.applied(self.machine.time(), wall, mono_ns);
            }
        }
        self.resume();
        Ok(None)
    }

    fn end_round(
        &mut self,
        done: RoundDone,
        running: Running,
        mut watch: impl FnMut(ShardId, &LogEntry, u64),
        jobs: &mut Vec<MachineJob>,
    ) -> Result<(), ReplicaFault> {
        let RoundDone { round, applied, answers, shown, report, saved, failure, is_shortage } = done;

        // The entries that were applied count, even if the machine has failed at a later one.
        self.store.accept(round.draft);
        for (digest, executed) in applied {
            let entry = self.take_committed().expect("the entries of a round stay until it ends");
            if entry.kind == EntryKind::Membership {
                self.apply_membership(&entry)?;
            }
            self.consensus.applied(entry.index);
            self.store.note_entry(&entry);
            let this = self.threaded.as_mut().expect("it has started a round");
            this.agreement.applied(entry.index, digest);
            if let Some(executed) = executed {
                (this.callers)(&mut self.machine).executed(&entry, executed);
            }
            // Only for `ReplicaStatus`: no digests of the leader wait there.
            let _ = self.digests.applied(entry.index, digest);
            watch(self.shard, &entry, digest);
            self.skip_lost_indexes(&entry)?;
        }

        self.digests.take_news();
        let this = self.threaded.as_mut().expect("it has started a round");
        this.awaits_retry = is_shortage;

        // Dropping what the machine has made can run the user's code, so that is a job too.
        if let Some(why) = failure {
            for reply in running.replies {
                reply(Err(QueryError::Refused(RefusalReason::Stopped)));
            }
            jobs.push(MachineJob::dispose(self.shard, (answers, this.loaded.take()), None));
            let failed_at = Index(running.watchdog.progress.index.load(Relaxed));
            if is_shortage {
                this.opens = true;
                self.stop_at(failed_at, format!("{why}; z4 retries automatically"));
            } else if self.store.is_damaged() {
                // If the damage was not the cause, the machine fails again after the repair.
                this.opens = true;
                this.refuse(&mut self.machine, RefusalReason::NotLeader);
                self.get_stuck(self.store.meta().applied.next());
            } else {
                self.fail(failed_at, why);
            }
            return Ok(());
        }

        (this.callers)(&mut self.machine).report = report;
        this.has_run = true;

        let mut replies = running.replies.into_iter();
        for (found, asked) in answers.into_iter().zip(&round.questions) {
            match (found, replies.next()) {
                (Ok(found), Some(reply)) => {
                    jobs.extend(this.readers.answer(&mut self.store, shown, found, asked.caller(), reply)?)
                }
                (Err(why), Some(reply)) => reply(Err(QueryError::Failed(why))),
                (found, None) => jobs.push(MachineJob::dispose(self.shard, found, None)),
            }
        }

        if let Some(state) = saved {
            jobs.push(this.readers.save(&mut self.store, this.setup.store.clone(), state)?);
        }
        Ok(())
    }

    /// Called at every tick while [`Replica::machine_needs_ticks`]. Returns messages for other replicas.
    pub(crate) fn tick_machine(&mut self) -> Vec<FramePart> {
        let Some(this) = &mut self.threaded else { return Vec::new() };
        this.readers.tick();
        let (applied, (entry, ticks)) = (self.store.meta().applied, this.waited);
        let newest = self.committed.back().map_or(applied, |entry| entry.index);
        this.waited = if entry > applied { (entry, ticks.saturating_add(1)) } else { (newest, 0) };
        let sends = self.tick_agreement();
        self.watch_round();
        self.give_up_leading();
        let is_backed = self.threaded.as_ref().is_some_and(|this| this.agreement.is_backed);
        let (from, digest, members) =
            (self.consensus.replica(), self.store.digest(), self.consensus.membership());
        let others = members.voters.iter().chain(&members.learners).filter(|to| sends && **to != from);
        others.map(|&to| FramePart::Compare { to, from, index: applied, digest, is_backed }).collect()
    }

    /// Acts on differences between the replicas. Returns whether to send our digest now.
    fn tick_agreement(&mut self) -> bool {
        let (Some(this), node) = (&mut self.threaded, &mut self.consensus) else { return false };
        let voters = &node.membership().voters;
        let sends = this.agreement.tick(node.replica(), node.leader(), voters);
        let verdict = this.agreement.verdict(voters).filter(|_| !this.has_failed);
        let answers = |id| node.progress().iter().any(|peer| peer.replica == id && peer.recent_active);
        if this.awaits_copy {
            node.request_snapshot();
        } else if this.agreement.copying().any(answers) {
            // A snapshot must be newer than the state that it replaces. If this is refused, it is tried again.
            drop(node.propose_nothing());
        }
        let Some((verdict, index)) = verdict else { return sends };
        this.awaits_copy = verdict == DivergenceVerdict::Copy;
        let why = match verdict {
            DivergenceVerdict::Copy => {
                "its state has differed from that of other replicas since before the restart; it is being \
                replaced with a copy of the leader's"
            }
            DivergenceVerdict::Stop => {
                "the hash of its state differs from that of other replicas, so the state machine is not deterministic or \
                the hosts run different versions of it; fix that and restart the host, which then copies the leader's state"
            }
        };
        self.fail(index, why.into());
        true
    }

    /// Stops the replica while its machine hangs.
    fn watch_round(&mut self) {
        let Some(ThreadedMachine { running: Some(running), stop, callers, .. }) =
            self.threaded.as_deref_mut()
        else {
            return;
        };
        running.watchdog.tick();
        callers(&mut self.machine).is_slow = running.watchdog.ticks >= SLOW_TICKS;
        let (ticks_max, time) = if running.watchdog.expects_long_call() {
            (LONG_HANG_TICKS, "ten minutes")
        } else {
            (HANG_TICKS, "five seconds")
        };
        if running.watchdog.call_ticks < ticks_max || stop.is_some() {
            return;
        }
        let progress = &running.watchdog.progress;
        let caller = progress.caller.load(Relaxed).checked_sub(1).filter(|at| *at < running.replies.len());
        let call = if caller.is_some() { "a query" } else { "a call" };
        let why = format!("the state machine is hung: {call} has not returned for {time}");
        if let Some(at) = caller {
            // This caller must not try the next replica, which would hang as well.
            running.replies.remove(at)(Err(QueryError::Failed(why.clone())));
        }
        let index = Index(progress.index.load(Relaxed));
        self.stop_at(index, why);
    }

    /// Stops the replica until the host is started again.
    fn fail(&mut self, index: Index, why: String) {
        self.stop_at(index, why);
        self.threaded.as_mut().expect("only such replicas fail alone").has_failed = true;
    }

    fn stop_at(&mut self, index: Index, why: String) {
        let Some(this) = &mut self.threaded else { return };
        tracing::error!(shard = %self.shard, entry = %index, "a replica has stopped: {why}");
        (this.stop, this.stopped_ticks, this.saves) = (Some((index, why)), 0, false);
        this.refuse(&mut self.machine, RefusalReason::Stopped);
        (this.callers)(&mut self.machine).dismiss_watchers(self.store.meta().applied);
        self.follow_role();
        self.give_up_leading();
    }

    /// Lets the replica go on, if it has stopped only because its machine hung or had to be retried.
    fn resume(&mut self) {
        if let Some(this) = &mut self.threaded
            && this.stop.take_if(|_| !this.has_failed && !this.awaits_retry).is_some()
        {
            tracing::info!(shard = %self.shard, "the state machine is responding again, so the replica has resumed");
            self.consensus.step_down();
        }
    }

    /// Takes the next step towards silence, if the replica has stopped.
    fn give_up_leading(&mut self) {
        let Some(this) = self.threaded.as_mut().filter(|this| this.stop.is_some()) else { return };
        this.stopped_ticks = this.stopped_ticks.saturating_add(1);
        let node = &mut self.consensus;
        if this.awaits_copy && !node.is_leader() {
            return;
        }
        if !node.is_leader() || this.stopped_ticks > HAND_OVER_TICKS {
            return node.step_down();
        }
        let others = node.progress().into_iter().filter(|peer| peer.replica != node.replica());
        let best = others.filter(|peer| peer.recent_active && !peer.learner).max_by_key(|peer| peer.matched);
        if let Some(best) = best.filter(|_| !node.is_transferring()) {
            // If this is refused, the next tick tries again.
            drop(node.transfer_leader(best.replica));
        }
    }

    /// Returns a job that drops the machine. If the replica `is_removed`, the job also deletes its files.
    pub(crate) fn close_machine(&mut self, is_removed: bool) -> Option<MachineJob> {
        let this = self.threaded.as_mut()?;
        this.refuse(
            &mut self.machine,
            if is_removed { RefusalReason::NotLeader } else { RefusalReason::Stopping },
        );
        Some(MachineJob::dispose(self.shard, this.loaded.take(), is_removed.then(|| Arc::clone(&this.setup))))
    }

    /// Notes the digest of another replica.
    pub(crate) fn hear_digest(&mut self, from: u64, theirs: PeerDigest) {
        if let Some(this) = &mut self.threaded {
            this.agreement.heard(from, theirs);
        }
    }

    /// Asks the machine for the state in its own files. [`Replica::job_done`] returns the snapshot.
    pub(crate) fn start_saving(&mut self) {
        if let Some(this) = &mut self.threaded {
            this.saves = this.stop.is_none() && !this.readers.is_full();
        }
    }

    /// Returns whether a snapshot is still to be expected from [`Replica::start_saving`].
    pub(crate) fn is_saving(&self) -> bool {
        self.threaded.as_ref().is_some_and(|this| {
            let is_asked = this.saves || this.running.as_ref().is_some_and(|running| running.saves);
            is_asked && this.stop.is_none() || this.readers.is_saving()
        })
    }

    pub(crate) fn is_threaded(&self) -> bool {
        self.threaded.is_some()
    }

    pub(crate) fn has_own_files(&self) -> bool {
        self.threaded.as_ref().is_some_and(|this| matches!(this.setup.factory, MachineFactory::Files(_)))
    }

    /// Returns whether the machine's own files may contain entries after `index`, which no checkpoint has yet.
    pub(super) fn has_synced_beyond(&self, index: Index) -> bool {
        self.threaded.as_ref().is_some_and(|this| this.setup.last_synced() > Some(index))
    }

    /// Returns at which entry and why the replica has stopped, if it has.
    pub(crate) fn stopped(&self) -> Option<&(Index, String)> {
        self.health.stop().or_else(|| self.threaded.as_ref()?.stop.as_ref())
    }

    /// Returns the same as [`Replica::stopped`], unless the machine is just taking long to open.
    pub(crate) fn reported_stop(&self) -> Option<&(Index, String)> {
        let Some(this) = self.threaded.as_ref().filter(|_| self.health.stop().is_none()) else {
            return self.health.stop();
        };
        let is_opening = this.running.as_ref().is_some_and(|Running { watchdog, .. }| {
            let has_time = watchdog.progress.is_opening.load(Relaxed) && watchdog.call_ticks < OPEN_TICKS_MAX;
            has_time || watchdog.call_ticks < HANG_TICKS
        });
        this.stop.as_ref().filter(|_| this.has_failed || this.awaits_retry || !is_opening)
    }

    /// Returns whether the replica takes no part in Raft at the moment.
    pub(crate) fn is_silent(&self) -> bool {
        let is_out = |this: &ThreadedMachine<M>| this.stop.is_some() && !this.awaits_copy;
        self.health.is_silent() || self.threaded.as_deref().is_some_and(is_out) && !self.consensus.is_leader()
    }

    /// Returns whether the replica drops `part`: because it is silent, or has too many entries already.
    pub(crate) fn ignores(&self, part: &FramePart) -> bool {
        let is_append = matches!(part, FramePart::Message(message) if !message.is_urgent());
        let backlog = self.committed_bytes + self.committed.len() * ENTRY_OVERHEAD;
        // To ask for a snapshot, a paused replica needs an entry of the leader's term.
        let is_full = match self.is_paused() {
            true => backlog >= PAUSED_BYTES_MAX && self.consensus.end().term == self.consensus.term(),
            false if self.is_lent() => backlog >= PAUSED_BYTES_MAX,
            false => backlog >= BACKLOG_BYTES_MAX && self.is_threaded(),
        };
        self.is_silent()
            || is_append && is_full
            || self.health.log_recovery.as_ref().is_some_and(|recovery| !recovery.is_informed)
    }

    /// Returns why the replica takes no more reads, if so.
    pub(super) fn refuses_reads(&self) -> Option<RefusalReason> {
        if self.stopped().is_some() {
            return Some(RefusalReason::Stopped);
        }
        self.threaded.as_ref()?;
        let waiting: usize = self.confirmed_reads.iter().map(|(.., reads)| reads.len()).sum();
        (waiting >= READS_MAX).then_some(RefusalReason::Overloaded)
    }

    /// Returns for how many ticks work has waited for the machine, if that is long and the replica has not stopped.
    pub(crate) fn slow_ticks(&self) -> Option<u32> {
        let this = self.threaded.as_ref().filter(|_| self.reported_stop().is_none())?;
        Some(this.waited.1.max(this.running.as_ref()?.watchdog.ticks)).filter(|ticks| *ticks >= SLOW_TICKS)
    }

    /// Returns whether the replica waits for a round that can be expected to end.
    pub(crate) fn awaits_machine(&self) -> bool {
        self.threaded.as_ref().is_some_and(|this| this.running.is_some() && this.stop.is_none())
    }

    /// Returns whether the machine is open and healthy, and has applied the entry `index`.
    pub(crate) fn has_passed(&self, index: Index) -> bool {
        let is_well = |this: &ThreadedMachine<M>| this.stop.is_none() && this.has_run;
        self.store.meta().applied >= index && self.threaded.as_deref().is_none_or(is_well)
    }

    pub(crate) fn machine_needs_ticks(&self) -> bool {
        self.threaded.as_ref().is_some_and(|this| {
            this.running.is_some()
                || this.stop.is_some()
                || this.readers.is_busy()
                || this.agreement.needs_ticks()
        })
    }
}

impl<M> ThreadedMachine<M> {
    /// Notes that a snapshot has replaced the rows with those at `index`.
    pub(super) fn replaced(&mut self, index: Index, digest: u64) {
        (self.opens, self.agreement) = (true, DigestAgreement::new(self.agreement.is_inherited));
        if std::mem::take(&mut self.awaits_copy) {
            (self.stop, self.has_failed) = (None, false);
        }
        self.agreement.applied(index, digest);
    }

    /// Refuses all questions, wherever they wait.
    fn refuse(&mut self, machine: &mut M, why: RefusalReason) {
        (self.callers)(machine).questions.refuse(why);
        let replies = self.running.iter_mut().flat_map(|running| running.replies.drain(..));
        replies.for_each(|reply| reply(Err(QueryError::Refused(why))));
        self.readers.refuse(why);
    }
}
