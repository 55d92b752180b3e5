//! Runs a state machine with the trait [`RowMachine`]: the leader's part, written once for all of them.
//!
//! The machine says what a command does. Everything around that is the same for all machines, and easy to get wrong:
//! callers wait while the log is busy; many commands then share one entry; when the entry is applied, each answer must
//! go to the right caller. And if another host becomes the leader in the meantime, each caller must learn whether it
//! can simply try again. A command that was never proposed has not happened. Of one that was proposed, nobody knows.
//!
//! ```text
//! Proposal ──> waiting ──entry()──> packed ──proposed()──> in flight ──apply()──> answer
//!                 │                                            │
//!                 └── leadership lost: refused                 └── leadership lost: unknown, repeat it with its request id
//! ```
//! # Invariants
//! - `inflight` has one item for each entry that was proposed in this leadership and is not applied yet, in log order.
//! - Every proposal is answered exactly once.
//!
//! # Not here
//! - Running the commands of an entry: `replicated/executor.rs`. Doing that on another thread: `worker.rs`.
//! - Limits for the number of waiting calls: callers reserve memory before they call (`host/src/budget.rs`).
//!
//! Sources: ADR-0014.

mod batch;
mod containable;
mod entry;
mod executor;
mod feed;
mod history;
mod queries;
mod request_ids;
mod rows;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use z4_machine::{LeaderTime, LongQuery, RowMachine, ScheduledCommand};
use z4_store::ShardStore;
use z4_types::limits::{BATCH_BYTES_MAX, ENTRY_BYTES_TARGET};
use z4_types::{
    DurationMs, ErrorKind, Index, LogEntry, Millis, PlantedBug, ReplicaFault, RequestId, ShardId, ShardTime,
    Term, VersionGate,
};

use crate::clock::STEP_MS;
use crate::containment::BugContainment;
use crate::machine::{RefusableWrite, RefusalReason, StateMachine, WriteAdmission};
use entry::EntryBuilder;
use queries::{CALL_OVERHEAD, PendingQueries, WAITING_BYTES_MAX};

pub use batch::{QUERY_ANSWERS_BYTES_MAX, collect_answers, pack, unpack};
pub use entry::{EntryCommands, LoggedCommand};
pub(crate) use executor::{ExecutedEntry, Executor};
pub use feed::{EventFeed, FeedCursor, FeedUpdate};
pub(crate) use queries::QueryRequest;
pub use queries::{QueryCallback, QueryError, StreamSink};
pub use rows::{MachineRows, machine_key};

/// The pause after an alarm, a command that the state machine asks for itself, has changed nothing. Without it, a
/// machine that asks for the same command again and again would fill the log.
const ALARM_REST: DurationMs = DurationMs(100);
/// The pause after an alarm was rejected because of a bug.
const REJECTED_ALARM_REST: DurationMs = DurationMs(1_000);
/// The pause after an alarm was too large to propose. Each attempt logs an error.
const OVERSIZED_ALARM_REST: DurationMs = DurationMs(10_000);

/// A command that a caller wants to be applied.
pub struct Proposal {
    /// The command. Only the machine understands it.
    pub command: Bytes,
    /// Whether the command takes disk space for good. If so, it is refused while the disk is full.
    pub grows: bool,
    /// Identifies the request. Another proposal with the same id changes nothing and gets the same answer.
    pub request: Option<RequestId>,
    /// Whether the command is a batch, and when it is answered.
    pub mode: ProposalMode,
    /// The digest of the caller's name, or 0. It is recorded if the command triggers a bug.
    pub user: u64,
    /// Takes the answer. Called once, on the driver's thread, so it must not block.
    pub reply: Box<dyn FnOnce(Result<MachineResponse, ProposalError>) + Send>,
}

/// How a proposal is treated. By default it is a single command, which is answered when it has been applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProposalMode {
    /// Whether the command is a list of commands (see [`pack`]). The answer is then the list of their answers.
    pub batch: bool,
    /// Whether to answer as soon as the entry is committed. The answer then has an index but no bytes.
    pub at_commit: bool,
}

/// The answer of a machine to a command or a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineResponse {
    /// The entry that contained the command, or the last entry that was applied when the question was answered.
    pub index: Index,
    /// The answer. Only the machine understands it.
    pub bytes: Bytes,
}

/// Why a proposal has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalError {
    /// The command was not proposed, for this reason.
    Refused(RefusalReason),
    /// The command was proposed, and then this replica stopped leading. Repeat the command with the same request id.
    Unknown,
    /// The command was applied, but its answer is too long to be sent, or was too long to be kept for a repeat.
    AnswerNotKept,
    /// The request id was used before for another command. This one was not applied.
    IdReused,
    /// The command triggers a bug, so the replicas have rejected it. It had no effect.
    Rejected,
}

impl RefusableWrite for Proposal {
    fn refuse(self, _: ShardId, why: RefusalReason) {
        (self.reply)(Err(ProposalError::Refused(why)));
    }
}

/// Who waits for the result of a command.
enum Waiter {
    Caller(Box<dyn FnOnce(Result<MachineResponse, ProposalError>) + Send>),
    /// A caller that only waits until the entry is committed.
    Commit(Box<dyn FnOnce(Result<MachineResponse, ProposalError>) + Send>),
    Alarm,
    /// The caller has its answer already.
    Nobody,
}

/// An entry of this leader that is not applied yet.
#[derive(Default)]
struct Proposed {
    at: (Index, Term),
    /// Who waits for each of its commands.
    waiters: Vec<Waiter>,
    /// The [`Proposal::user`] of each command.
    users: Vec<u64>,
    /// The memory that its proposals take.
    bytes: usize,
    is_committed: bool,
}

/// What the leader's part needs to know about the machine. One that runs on other threads sends this after each job.
#[derive(Default)]
pub(crate) struct MachineReport {
    /// The next alarm of a machine on other threads.
    pub(crate) alarm: Option<ScheduledCommand>,
    /// What `alarm` depends on besides the state: the start of the leadership, and how far the wall clock is ahead.
    pub(crate) alarm_for: Option<(Millis, i64)>,
    /// The elapsed time before which there is no room for more request ids.
    pub(crate) crowded_until: Millis,
    pub(crate) lacks_history: bool,
}

/// Runs a state machine as a replica of a shard. Does the leader's work for it: packs commands into log entries, and
/// answers callers.
pub struct ReplicatedMachine {
    shard: ShardId,
    /// The machine, if it runs on the driver's thread.
    inline: Option<(Box<dyn RowMachine>, Executor)>,
    gate: VersionGate,
    pub(crate) report: MachineReport,
    /// The questions for a machine on other threads.
    pub(crate) questions: PendingQueries,
    /// See [`ReplicatedMachine::is_slow`].
    pub(crate) is_slow: bool,
    /// The elapsed time at which the leader was last asked for an entry.
    now: Millis,
    /// The memory of all proposals that are waiting or in flight.
    proposal_bytes: usize,
    /// The time of the last log entry.
    time: ShardTime,
    /// The time of the last entry that was built in this leadership.
    proposed_time: Option<ShardTime>,
    feed: Arc<EventFeed>,
    /// The last entry that the feed was told of.
    fed: Index,
    admission: WriteAdmission,
    waiting: VecDeque<Proposal>,
    /// Who waits for the results of the log entry that was built last. Its index is not known yet.
    packed: Proposed,
    inflight: VecDeque<Proposed>,
    leading: bool,
    /// The elapsed time at which this replica could propose its first entry as the leader, or after a stall.
    led_since: Option<Millis>,
    /// Whether the shard has stalled since the leader was last asked for an entry.
    has_stalled: bool,
    /// Whether the command of an alarm is proposed and not applied yet. There is at most one.
    ringing: bool,
    /// The elapsed time before which no alarm is proposed.
    rest_until: Millis,
}

impl ReplicatedMachine {
    /// Opens a machine that runs on the driver's thread. It is not told to load its rows if the replica
    /// still waits for its first snapshot.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn open(machine: Box<dyn RowMachine>, store: &ShardStore) -> Result<Self, ReplicaFault> {
        let mut this = Self::threaded(store)?;
        this.report.lacks_history = !machine.keeps_history();
        this.inline = Some((machine, Executor::default()));
        if store.meta().applied > Index(0) {
            this.read_rows(store)?;
        }
        Ok(this)
    }

    /// Returns the leader's part for a machine that runs on other threads. See [`crate::Replica::threaded`].
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn threaded(store: &ShardStore) -> Result<Self, ReplicaFault> {
        Ok(Self {
            shard: store.id(),
            inline: None,
            gate: Arc::new(Default::default),
            report: MachineReport::default(),
            questions: PendingQueries::default(),
            is_slow: false,
            now: Millis(0),
            proposal_bytes: 0,
            time: executor::stored_time(store)?,
            proposed_time: None,
            feed: Arc::new(EventFeed::new(store.meta().applied)),
            fed: Index(0),
            admission: WriteAdmission::All,
            waiting: VecDeque::new(),
            packed: Proposed::default(),
            inflight: VecDeque::new(),
            leading: false,
            led_since: None,
            has_stalled: false,
            ringing: false,
            rest_until: Millis(0),
        })
    }

    /// Lets `gate` say which versions new entries have. Without it, they have the first.
    #[must_use]
    pub fn with_gate(mut self, gate: VersionGate) -> Self {
        self.gate = gate;
        self
    }

    /// Returns the shard's id.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.shard
    }

    /// Returns whether the machine runs on the driver's thread.
    #[must_use]
    pub fn is_inline(&self) -> bool {
        self.inline.is_some()
    }

    /// Returns whether a machine on other threads has been in one job for long, so that another replica would answer
    /// sooner.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Asks the machine, wherever it runs. All answers show the same state, which is that of `store` or a later one.
    pub fn ask(&mut self, store: &ShardStore, now: ShardTime, questions: Vec<Bytes>, reply: QueryCallback) {
        if !self.is_inline() {
            return self.questions.push(QueryRequest::Questions(questions, None), reply);
        }
        let answers = collect_answers(questions.iter().map(|each| self.query(store, now, each)), Bytes::len);
        reply(
            answers
                .map(|answers| (store.meta().applied, answers))
                .map_err(|fault| QueryError::Failed(fault.what)),
        );
    }

    /// Asks a machine on other threads. Once `caller` is dropped, the questions are skipped, and their reads fail.
    pub fn ask_for_caller(&mut self, questions: Vec<Bytes>, caller: Weak<()>, reply: QueryCallback) {
        debug_assert!(!self.is_inline(), "nobody would take the questions");
        self.questions.push(QueryRequest::Questions(questions, Some(caller)), reply);
    }

    /// Asks for a stream, whose items go to `sink`. `reply` only gets the index of the state that they show.
    pub fn ask_for_stream(&mut self, question: Bytes, sink: Arc<dyn StreamSink>, reply: QueryCallback) {
        if self.is_inline() {
            return reply(Err(QueryError::Failed("a machine on the driver's thread has no streams".into())));
        }
        self.questions.push(QueryRequest::Stream(question, sink), reply);
    }

    /// Asks a machine that runs on the driver's thread.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood. `Unsupported` if the machine runs on other threads.
    pub fn query(&self, store: &ShardStore, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        let Some((machine, _)) = &self.inline else {
            return Err(ReplicaFault {
                kind: ErrorKind::Unsupported,
                what: "this machine runs on other threads; use `ask`".into(),
            });
        };
        machine.query(&MachineRows(store), now, question)
    }

    /// Answers a question if that needs only a few rows. See [`RowMachine::short_query`].
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn short_query(
        &self,
        store: &ShardStore,
        now: ShardTime,
        question: &Bytes,
    ) -> Result<Option<Bytes>, ReplicaFault> {
        let Some((machine, _)) = &self.inline else { return Ok(None) };
        machine.short_query_at(&MachineRows(store), now, question)
    }

    /// Returns a function that answers `question` from a view, if that takes long. See [`RowMachine::long_query`].
    #[must_use]
    pub fn long_query(&self, now: ShardTime, question: &Bytes) -> Option<LongQuery> {
        self.inline.as_ref()?.0.long_query(now, question)
    }

    /// Returns the stored events of some entries that follow `after`, or [`FeedUpdate::Missed`] if they are no longer
    /// kept.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn history(&self, store: &ShardStore, after: Index) -> Result<Vec<FeedUpdate>, ReplicaFault> {
        let applied = store.meta().applied;
        if self.report.lacks_history && after < applied {
            return Ok(vec![FeedUpdate::Missed(applied)]);
        }
        history::read(store, after, executor::restored_at(store)?)
    }

    /// Returns the events of this replica, for watchers.
    #[must_use]
    pub fn feed(&self) -> &Arc<EventFeed> {
        &self.feed
    }

    pub(crate) fn led_since(&self) -> Option<Millis> {
        self.led_since
    }

    /// Returns whether a machine on other threads has questions to answer, or must be asked for its alarm.
    pub(crate) fn needs_machine(&self, now: ShardTime) -> bool {
        !self.questions.is_empty()
            || self.led_since.is_some_and(|since| self.report.alarm_for != Some((since, now.ahead_ms())))
    }

    /// Answers the callers that only wait until their entry is committed, which all up to `index` are.
    pub(crate) fn committed(&mut self, index: Index) {
        for entry in self.inflight.iter_mut().filter(|entry| !entry.is_committed && entry.at.0 <= index) {
            entry.is_committed = true;
            for waiter in entry.waiters.iter_mut().filter(|waiter| matches!(waiter, Waiter::Commit(_))) {
                if let Waiter::Commit(reply) = std::mem::replace(waiter, Waiter::Nobody) {
                    reply(Ok(MachineResponse { index: entry.at.0, bytes: Bytes::new() }));
                }
            }
        }
    }

    /// Passes the results of an entry to its callers and to watchers. Its changes are in the rows.
    pub(crate) fn executed(&mut self, entry: &LogEntry, executed: ExecutedEntry) {
        (self.time, self.fed) = (executed.time, entry.index);
        match executed.events {
            Some(events) => self.feed.applied(entry.index, events),
            None => self.feed.jumped(entry.index),
        }
        if !self.is_awaited(entry) {
            return;
        }
        let Proposed { waiters, bytes, .. } = self.inflight.pop_front().expect("it is awaited");
        assert_eq!(waiters.len(), executed.answers.len(), "each command has an answer");
        self.proposal_bytes -= bytes;
        for (waiter, answer) in waiters.into_iter().zip(executed.answers) {
            match waiter {
                Waiter::Caller(reply) | Waiter::Commit(reply) => reply(answer),
                Waiter::Alarm if answer.is_err() => {
                    (self.ringing, self.rest_until) = (false, self.time.elapsed + REJECTED_ALARM_REST);
                }
                Waiter::Alarm if executed.first_changed_nothing => {
                    (self.ringing, self.rest_until) = (false, self.time.elapsed + ALARM_REST);
                }
                Waiter::Alarm => self.ringing = false,
                Waiter::Nobody => {}
            }
        }
    }

    /// Ends all watches, so that they continue on another replica. This one has stopped at `applied`.
    pub(crate) fn dismiss_watchers(&mut self, applied: Index) {
        std::mem::replace(&mut self.feed, Arc::new(EventFeed::new(applied))).close();
    }

    /// Returns whether the wall clock was set since the last entry. Even an idle shard must record that, or a restart
    /// would take the jump for elapsed time.
    fn has_unrecorded_clock_jump(&self, now: ShardTime) -> bool {
        self.proposed_time.unwrap_or(self.time).ahead_ms().abs_diff(now.ahead_ms()) >= STEP_MS
    }

    /// Returns whether there is no room for another request id.
    fn is_crowded(&self) -> bool {
        self.now.max(self.time.elapsed) < self.report.crowded_until
    }

    fn read_rows(&mut self, store: &ShardStore) -> Result<(), ReplicaFault> {
        self.time = executor::stored_time(store)?;
        if let Some((machine, executor)) = &mut self.inline {
            *executor = Executor::load(&mut **machine, store)?;
            self.report.crowded_until = executor.crowded_until();
        }
        Ok(())
    }

    /// Returns the next alarm of the machine, unless one is in the log already or the disk has no room for it.
    fn next_alarm(
        &self,
        store: &ShardStore,
        now: ShardTime,
        since: Millis,
    ) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        if self.ringing {
            return Ok(None);
        }
        let alarm = match &self.inline {
            Some((machine, _)) => machine.alarm(&MachineRows(store), &LeaderTime { now, since })?,
            None => {
                self.report.alarm.clone().filter(|_| self.report.alarm_for == Some((since, now.ahead_ms())))
            }
        };
        let alarm = alarm.filter(|alarm| !alarm.grows || self.admission == WriteAdmission::All);
        Ok(alarm.map(|alarm| ScheduledCommand { at: alarm.at.max(self.rest_until), ..alarm }))
    }

    /// Returns whether callers wait for the results of `entry`. There are none if another leader proposed the
    /// entry, or if this replica proposed it before it lost its leadership.
    fn is_awaited(&self, entry: &LogEntry) -> bool {
        self.inflight.front().is_some_and(|next| next.at == (entry.index, entry.term))
    }
}

impl StateMachine for ReplicatedMachine {
    type Write = Proposal;

    fn write(&mut self, proposal: Proposal) {
        let why = if proposal.grows && self.admission != WriteAdmission::All {
            RefusalReason::DiskFull
        } else if proposal.request.is_some() && self.is_crowded()
            || !self.is_inline() && self.proposal_bytes >= WAITING_BYTES_MAX
        {
            RefusalReason::Overloaded
        } else {
            self.proposal_bytes += proposal.command.len() + CALL_OVERHEAD;
            return self.waiting.push_back(proposal);
        };
        (proposal.reply)(Err(ProposalError::Refused(why)));
    }

    fn admit(&mut self, admission: WriteAdmission) {
        self.admission = admission;
    }

    fn entry(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Bytes>, ReplicaFault> {
        assert!(
            self.packed.waiters.is_empty(),
            "the driver says the index of an entry before it asks for the next one"
        );
        self.now = now.elapsed;

        // For clients, a stall is like a time without a leader. The rest lets the commands that have waited go first,
        // even if the machine ignores `LeaderTime::since`.
        if std::mem::take(&mut self.has_stalled) {
            self.led_since = Some(now.elapsed);
            self.rest_until = now.elapsed + ALARM_REST;
        }

        let since = *self.led_since.get_or_insert(now.elapsed);
        let mut alarm = self.next_alarm(store, now, since)?.filter(|alarm| alarm.at <= now.elapsed);

        // An entry that cannot be replicated would block all later ones.
        if let Some(oversized) = alarm.take_if(|alarm| alarm.command.len() > BATCH_BYTES_MAX) {
            let (shard, bytes) = (self.shard, oversized.command.len());
            tracing::error!(%shard, bytes, "an alarm's command is too large to run; split its work");
            self.rest_until = now.elapsed + OVERSIZED_ALARM_REST;
        }

        if alarm.is_none() && self.waiting.is_empty() && !self.has_unrecorded_clock_jump(now) {
            return Ok(None);
        }
        self.proposed_time = Some(now);
        let mut entry = EntryBuilder::new(now, (self.gate)());
        if let Some(alarm) = alarm {
            entry.push(None, false, &alarm.command);
            self.packed.waiters.push(Waiter::Alarm);
            self.packed.users.push(0);
            self.ringing = true;
        }
        while let Some(next) = self.waiting.front()
            && (entry.is_empty() || entry.bytes() + next.command.len() <= ENTRY_BYTES_TARGET)
        {
            let next = self.waiting.pop_front().expect("looked at above");
            entry.push(next.request, next.mode.batch, &next.command);
            let waiter = if next.mode.at_commit { Waiter::Commit } else { Waiter::Caller };
            self.packed.waiters.push(waiter(next.reply));
            self.packed.users.push(next.user);
            self.packed.bytes += next.command.len() + CALL_OVERHEAD;
        }
        Ok(Some(entry.finish()))
    }

    fn proposed(&mut self, index: Index, term: Term) {
        self.inflight.push_back(Proposed { at: (index, term), ..std::mem::take(&mut self.packed) });
    }

    fn apply(
        &mut self,
        store: &mut ShardStore,
        entry: &LogEntry,
        _leading: bool,
    ) -> Result<(), ReplicaFault> {
        // A command that may still be rejected must not be confirmed early.
        if self.containable().is_none() {
            self.committed(entry.index);
        }
        let is_awaited = self.is_awaited(entry);
        let (machine, executor) = self.inline.as_mut().expect("other machines get their entries in jobs");
        let executed = executor.run(&mut **machine, store, entry, is_awaited)?;
        machine.entry_applied();
        self.report.crowded_until = executor.crowded_until();
        self.executed(entry, executed);
        Ok(())
    }

    fn containable(&mut self) -> Option<&mut dyn BugContainment> {
        self.inline.as_ref()?.0.operation_names()?;
        Some(self)
    }

    fn reload(&mut self, store: &ShardStore) -> Result<(), ReplicaFault> {
        if store.meta().applied < std::mem::take(&mut self.fed) {
            // The rows were rewound, and watchers must not get their events twice.
            self.dismiss_watchers(store.meta().applied);
        }
        self.read_rows(store)?;
        self.feed.jumped(store.meta().applied);
        Ok(())
    }

    fn renew(&mut self, store: &mut ShardStore, renewal: z4_types::CounterFloor) -> Result<(), ReplicaFault> {
        self.dismiss_watchers(store.meta().applied);
        let (machine, executor) = self.inline.as_mut().expect("other machines get their entries in jobs");
        executor.renew(&mut **machine, store, renewal)
    }

    fn exposes_indexes(&self) -> bool {
        // The key-value store keeps no history, and shows revisions instead.
        !self.is_inline() || !self.report.lacks_history
    }

    fn lead(&mut self) {
        assert!(self.inflight.is_empty(), "a new leader has proposed nothing");
        self.leading = true;
    }

    fn follow(&mut self) {
        (self.leading, self.led_since, self.ringing, self.proposal_bytes) = (false, None, false, 0);
        self.proposed_time = None;
        // A bug may have interrupted the building of an entry.
        let packed = std::mem::take(&mut self.packed);
        for waiter in self.inflight.drain(..).chain([packed]).flat_map(|entry| entry.waiters) {
            if let Waiter::Caller(reply) | Waiter::Commit(reply) = waiter {
                let lies = PlantedBug::UnknownCalledRefused.is_on();
                reply(Err(if lies {
                    ProposalError::Refused(RefusalReason::NotLeader)
                } else {
                    ProposalError::Unknown
                }));
            }
        }
        for proposal in self.waiting.drain(..) {
            (proposal.reply)(Err(ProposalError::Refused(RefusalReason::NotLeader)));
        }
    }

    fn stalled(&mut self) {
        self.has_stalled = true;
    }

    fn stop(&mut self) {
        self.feed.close();
    }

    fn deadline(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Millis>, ReplicaFault> {
        if !self.leading {
            return Ok(None);
        }
        match self.led_since {
            Some(since) if self.waiting.is_empty() && !self.has_unrecorded_clock_jump(now) => {
                Ok(self.next_alarm(store, now, since)?.map(|alarm| now.wall_at(alarm.at)))
            }
            _ => Ok(Some(Millis(0))),
        }
    }

    fn may_hibernate(&self) -> bool {
        // Without ticks, a leader would not notice that old request ids can be forgotten.
        self.waiting.is_empty() && !(self.leading && self.is_crowded())
    }

    fn time(&self) -> ShardTime {
        self.time
    }
}

impl Drop for ReplicatedMachine {
    fn drop(&mut self) {
        // The replica was removed from this host, or the host stops.
        self.feed.close();
    }
}
