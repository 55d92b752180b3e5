//! A worker whose rules this host runs (ADR-0054). The rules are a [`Dispatcher`], and this module is its driver.
//!
//! The door tells a [`WorkerSession`] what the process has said, and takes its instructions from
//! [`WorkerSession::next`]. The consumers and calls of all its queues make progress within that one future. So under
//! load, many tasks share one step and one message.
//!
//! # Not here
//! - The stream, and noticing that it has fallen silent: the door.

pub(crate) mod lockouts;
mod memory;
pub(crate) mod orphans;
mod outcome;
mod search;
pub(crate) mod search_table;
mod sources;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::{Instant, Sleep, sleep, timeout};
use z4_access::{Resource, TargetKind, Verb};
use z4_host::PoolKind;
use z4_task_shard::{ConsumerOrigin, Delivery, DisconnectReason, LeaseRecall, arrived, stop_of};
use z4_tasks::command::{AttemptReport, LeaseVerdict};
use z4_types::{ClusterVersion, ErrorKind, Failure, Millis, QueueName, reason};
use z4_worker::StopReason;
use z4_worker::dispatch::{
    DispatchEffects, Dispatcher, FinishedRun, HandlerId, HandlerOptions, RetryCause, RunId, RunOutcome,
    RunResumeInfo, SubscriptionKey, WORKER_QUEUES_MAX, WorkerInstruction,
};

use crate::consumers::ConsumerEvent;
use crate::session::Session;
pub use memory::ResumedWork;
use memory::{HANDLER_BYTES, NAME_BYTES, SUBSCRIPTION_BYTES, WorkerMemory};
use orphans::StreamId;
use outcome::Outcome;
use search::SearchResults;
use search_table::{MatchedQueues, SearchResult};
pub use sources::QueueSources;
use sources::share_queues;
pub use subscriptions::ConsumeOptions;
use subscriptions::{AckObstacle, Event, SettleResponses, ShedAckAction, Subscriptions};

/// While tasks of this size wait here, further ones stay with their leaders.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// How often we check that the leaders can be reached. The door asks at least for each of its signs of life.
const CHECK_EVERY: z4_types::DurationMs = z4_types::DurationMs(500);
/// A trouble that lasts is mentioned again after this time.
const WARN_EVERY: z4_types::DurationMs = z4_types::DurationMs(60_000);
/// The pause after a refusal that names none.
const REFUSAL_PAUSE: z4_types::DurationMs = z4_types::DurationMs(1_000);
/// How long we go on storing outcomes after the stream has ended.
const LEAVE_WAIT: Duration = Duration::from_secs(1);
/// How long we keep a worker's waiting acks after it has disconnected.
const ORPHANED_ACK_WAIT: Duration = Duration::from_hours(1);
/// How long we wait after shedding an ack before we ask for a resend, provided that memory is available again.
/// A worker whose stream has broken gets as long to bring its shed acks back.
const RESEND_AFTER: z4_types::DurationMs = z4_types::DurationMs(10_000);
/// The delay if memory is still short. It is long, because a resend holds up the worker's other outcomes.
const BLIND_RESEND_AFTER: z4_types::DurationMs = z4_types::DurationMs(300_000);

/// A handler, as its worker describes it.
#[derive(Debug, Clone)]
pub struct HandlerSpec {
    /// Its queues and patterns.
    pub sources: QueueSources,
    /// Its slots.
    pub rules: HandlerOptions,
    /// How its consumers are opened.
    pub consuming: ConsumeOptions,
}

impl HandlerSpec {
    /// Returns how much of [`WORKER_QUEUES_MAX`] it uses.
    fn source_count(&self) -> usize {
        self.sources.count().max(1)
    }
}

/// One stream of a worker process. Dropping it counts as a crash, so call [`WorkerSession::leave`].
pub struct WorkerSession {
    session: Session,
    stream: StreamId,
    dispatcher: Dispatcher<Delivery, Outcome>,
    subscriptions: Subscriptions,
    handlers: BTreeMap<HandlerId, HandlerSpec>,
    /// Whether the dispatcher has yet to hear of a change in `handlers` or `found`.
    has_new_queues: bool,
    /// Whether `search` may be for other patterns than those of `handlers`.
    has_new_patterns: bool,
    /// Whether there was no room for some queues that match.
    has_left_out_queues: bool,
    /// Why handlers cannot work, until the door has asked.
    failures: BTreeMap<HandlerId, Failure>,
    /// When and how the worker disconnected. Set while the session stays alive to store its waiting acks.
    orphaned: Option<(Millis, DisconnectReason)>,
    /// When we last had to shed a waiting ack for lack of memory.
    shed_at: Option<Millis>,
    /// Whether new outcomes are copied out of their requests.
    copies_outcomes: bool,

    /// The queues that match the patterns. `None` before the first search has ended.
    found: Option<BTreeSet<QueueName>>,
    search: Option<SearchResults>,
    /// The new handlers whose patterns `found` does not cover yet.
    awaiting_search: BTreeSet<HandlerId>,

    memory: WorkerMemory,
    /// How many queue names and patterns the handlers have. Their task types count as names of the same total size.
    source_count: usize,
    /// The cluster version with which the consumers were opened. Version 2 has no types and no shared credit.
    version: ClusterVersion,

    warnings: Vec<String>,
    /// When each reason was last mentioned.
    warned: BTreeMap<String, Millis>,

    /// The time at which the dispatcher's clock shows zero.
    start: Instant,
    alarm: Pin<Box<Sleep>>,
    checked_at: Millis,
}

/// What the worker says.
impl WorkerSession {
    /// Begins to serve a stream. `id` is the same for all streams of the process, and `epoch` counts them from 1.
    ///
    /// # Errors
    /// `Denied` if the user may consume no queue. `Unavailable` if this host is stopping. `Overloaded` if the
    /// user's share of `stream_bytes` is used up.
    pub fn open(session: Session, id: String, epoch: u32, origin: ConsumerOrigin) -> Result<Self, Failure> {
        session.call().authorize(Verb::Consume, Resource::Any(TargetKind::Queues))?;
        if session.service().is_stopping() {
            return Err(z4_host::Error::Stopping.into());
        }

        // If this stream is refused for lack of memory, the orphans' memory will be free for the next attempt.
        let stream = StreamId { user: session.claim().user, worker: id.clone(), epoch };
        session.service().0.orphans.end_older_than(&stream);

        Ok(Self {
            stream,
            memory: WorkerMemory::new(session.service().pool(PoolKind::StreamMemory), session.claim())?,
            source_count: 0,
            version: session.service().handle().registry().version_in_use(),
            subscriptions: Subscriptions::new(session.clone(), id, epoch, origin),
            session,
            dispatcher: Dispatcher::new(epoch),
            handlers: BTreeMap::new(),
            has_new_queues: false,
            has_new_patterns: false,
            has_left_out_queues: false,
            failures: BTreeMap::new(),
            orphaned: None,
            shed_at: None,
            copies_outcomes: false,
            found: None,
            search: None,
            awaiting_search: BTreeSet::new(),
            warnings: Vec::new(),
            warned: BTreeMap::new(),
            start: Instant::now(),
            alarm: Box::pin(sleep(Duration::ZERO)),
            checked_at: Millis(0),
        })
    }

    /// Notes that a worker's stream was refused. If there is repeatedly no memory for its runs, other workers' waiting
    /// acks make room for it.
    pub fn note_refusal(session: &Session, id: &str, resumed: &ResumedWork, failure: &Failure) {
        let bytes = resumed.bytes(resumed.handlers.len());
        let could_fit = memory::could_admit(session.service().pool(PoolKind::StreamMemory), bytes);
        if failure.kind == ErrorKind::Overloaded && resumed.runs > 0 && could_fit {
            session.service().0.lockouts.refused(session.claim().user, id, bytes);
        }
    }

    /// Adds or changes a handler. One that cannot work ends alone; see [`WorkerSession::take_failure`].
    ///
    /// # Errors
    /// `Invalid` if too many handlers have failed at once. `Overloaded` if there is no memory for the handler.
    /// `Unauthenticated` or `Unavailable` if the user's rights cannot be checked.
    pub fn set_handler(
        &mut self,
        id: HandlerId,
        handler: Result<HandlerSpec, Failure>,
    ) -> Result<(), Failure> {
        if !self.handlers.contains_key(&id) {
            self.memory.reserve(HANDLER_BYTES)?;
        }

        match handler.and_then(|handler| self.check(id, &handler).map(|()| handler)) {
            // That is not the handler's fault, and another stream may work.
            Err(failure) if matches!(failure.kind, ErrorKind::Unauthenticated | ErrorKind::Unavailable) => {
                return Err(self.session.stream_failure(failure));
            }
            Err(failure) => self.fail(id, failure),
            Ok(handler) => {
                if handler.sources.has_patterns() && !self.handlers.contains_key(&id) {
                    self.awaiting_search.insert(id);
                }
                self.dispatcher.set_handler(id, handler.rules);
                if self.handlers.get(&id).is_none_or(|before| before.sources != handler.sources) {
                    self.has_new_queues = true;
                    let had_patterns =
                        self.handlers.get(&id).is_some_and(|before| before.sources.has_patterns());
                    self.has_new_patterns |= had_patterns || handler.sources.has_patterns();
                }
                if self
                    .handlers
                    .get(&id)
                    .is_some_and(|before| before.consuming.types != handler.consuming.types)
                {
                    self.dispatcher.reopen(id, self.now());
                }
                self.has_new_queues |= self.has_left_out_queues && handler.rules.is_draining;
                self.handlers.insert(id, handler);
            }
        }

        if self.failures.len() > WORKER_QUEUES_MAX {
            return Err(too_many_queues());
        }

        let sources: usize = self.handlers.values().map(HandlerSpec::source_count).sum();
        let types: usize =
            self.handlers.values().map(|handler| size_of_val(handler.consuming.types.listed())).sum();
        let names = sources + types.div_ceil(NAME_BYTES);
        let before = std::mem::replace(&mut self.source_count, names);
        self.memory.reserve(names.saturating_sub(before) * NAME_BYTES)
    }

    /// Checks that a handler may have its queues, beside those of the other handlers.
    fn check(&self, id: HandlerId, handler: &HandlerSpec) -> Result<(), Failure> {
        let others = self.handlers.iter().filter(|(other, _)| **other != id);
        let taken: usize = others.map(|(_, other)| other.source_count()).sum();
        if taken + handler.source_count() > WORKER_QUEUES_MAX {
            return Err(too_many_queues());
        }
        handler.sources.authorize(&self.session)
    }

    /// Reserves memory for the runs that will be adopted, and for the queues that they come from.
    ///
    /// # Errors
    /// `Overloaded` if the user's share of `stream_bytes` has no room for them.
    pub fn reserve_resumed_work(&mut self, resumed: &ResumedWork) -> Result<(), Failure> {
        let removed_handlers = resumed.handlers.iter().filter(|id| !self.handlers.contains_key(id));
        self.memory.reserve(resumed.bytes(removed_handlers.count()))?;

        // Adopting takes a while. If the worker still counted as locked out, acks would make room for it twice.
        self.session.service().0.lockouts.admitted(self.stream.user, &self.stream.worker);
        Ok(())
    }

    /// Takes over a run from an earlier stream, before the first [`WorkerSession::next`].
    pub fn adopt(&mut self, run: RunId, ticket: &RunResumeInfo, told: Option<StopReason>) {
        self.dispatcher.adopt(run, ticket, told, self.now());
    }

    /// Notes that the handler of a run has been called.
    pub fn begun(&mut self, run: RunId) {
        self.dispatcher.begun(run);
    }

    /// Notes how far a run has got.
    pub fn progress(&mut self, run: RunId, text: String) {
        // Progress is only informative, so it is dropped if there is no memory for it.
        if self.memory.reserve_progress(text.len()).is_ok() {
            self.dispatcher.progress(run, text);
        }
    }

    /// Sets whether [`WorkerSession::finished`] frees a request at once, provided that `stream_bytes` has room for a
    /// copy of the outcome.
    pub fn set_copies_outcomes(&mut self, copies_outcomes: bool) {
        self.copies_outcomes = copies_outcomes;
    }

    /// Notes that a run has ended with a valid ack, nack or release. `memory` is kept until that is stored.
    ///
    /// # Errors
    /// `Overloaded` if the run is unknown, and there is no memory for the instruction that says so.
    pub fn finished(
        &mut self,
        run: RunId,
        verdict: LeaseVerdict,
        report: AttemptReport,
        memory: Arc<dyn Send + Sync>,
    ) -> Result<(), Failure> {
        if !self.dispatcher.has_run(run) {
            // A growing buffer doubles its capacity.
            self.memory.reserve_for_run(2 * size_of::<WorkerInstruction<Delivery>>())?;
        }

        let (ending, verdict_bytes) = match &verdict {
            LeaseVerdict::Ack => (RunOutcome::Done, 0),
            LeaseVerdict::AckWith { result } => (RunOutcome::Done, result.len()),
            LeaseVerdict::AckThen { result, follow_ups } => (
                RunOutcome::Done,
                result.len() + follow_ups.iter().map(memory::follow_up_bytes).sum::<usize>(),
            ),
            LeaseVerdict::Nack { reason, .. } | LeaseVerdict::NackDead { reason } => {
                (RunOutcome::NotDone, reason.len())
            }
            LeaseVerdict::Unsent => (RunOutcome::Unstarted, 0),
            _ => (RunOutcome::NotDone, 0),
        };
        let report_bytes =
            report.output.as_ref().map_or(0, |output| output.stack_trace.len() + output.log.len());

        let (bytes, run_micros) = (verdict_bytes + report_bytes, report.run_micros);

        let mut outcome = Outcome::new(verdict, report, memory);
        if self.copies_outcomes && self.memory.has_room_for_ack(bytes) {
            outcome.keep(self.memory.take_for_outcome(bytes));
        }
        self.dispatcher.finished(run, FinishedRun { ending, run_micros, bytes, outcome }, self.now());
        Ok(())
    }

    /// Warns that an ack was turned into a failure. Its handler has succeeded, so nothing else in the worker's log
    /// would show that.
    pub fn warn_of_refused_ack(&mut self, why: &str) {
        self.warn(reason::FOLLOW_UPS_REFUSED, format!("an ack was not accepted, because {why}"));
    }

    /// Ends the stream. For a moment, it still stores outcomes and gives back the tasks that have not begun. If the
    /// worker has left acks behind that wait for room, this takes up to an hour.
    pub async fn leave(mut self, how: DisconnectReason) {
        let keeps_acks = match how {
            DisconnectReason::Goodbye => self.dispatcher.has_unstored_acks(),
            // If a handler was running, the leader has to hear of the crash at once.
            DisconnectReason::Broken => {
                self.dispatcher.unfinished_runs().next().is_none() && self.dispatcher.is_waiting_for_room()
            }
            _ => false,
        };
        if keeps_acks {
            let (service, stream) = (self.session.service().clone(), self.stream.clone());
            tokio::select! {
                () = self.store_orphaned_acks(how) => {}
                () = service.stopping() => {}
                () = service.0.orphans.until_reconnected(&stream) => {
                    return self.subscriptions.depart(DisconnectReason::Displaced);
                }
            }
        }

        // A goodbye ends all leases, so it must not overtake their outcomes.
        if how != DisconnectReason::Goodbye {
            self.subscriptions.depart(how);
        }

        // The worker is about to send all its acks again, and they need the memory of our copies.
        if how == DisconnectReason::Displaced && self.shed_at.is_some() {
            return;
        }

        self.dispatcher.close();
        _ = timeout(LEAVE_WAIT, self.until_settled(false)).await;
        self.subscriptions.depart(how);
    }

    /// Retries the waiting acks until they are stored, or a leader says that the worker has reconnected (ADR-0092).
    async fn store_orphaned_acks(&mut self, how: DisconnectReason) {
        self.orphaned = Some((self.now(), how));
        if how == DisconnectReason::Broken {
            self.subscriptions.stop_opening();
        }
        for (id, handler) in &mut self.handlers {
            handler.rules = HandlerOptions::DRAINING;
            self.dispatcher.set_handler(*id, handler.rules);
        }

        // The goodbye would have released these.
        for run in Vec::from_iter(self.dispatcher.unfinished_runs()) {
            let release = LeaseVerdict::Release { delay: z4_types::DurationMs(0) };
            self.finished(run, release, AttemptReport::default(), Arc::new(())).expect("the run is known");
        }

        // Unused credit can still fetch tasks. We have to accept them in order to give them back.
        _ = timeout(ORPHANED_ACK_WAIT, self.until_settled(true)).await;
    }

    /// Runs until all verdicts are answered or the session fails, and discards the instructions for the worker.
    async fn until_settled(&mut self, takes_tasks: bool) {
        poll_fn(|cx| {
            while let Poll::Ready(next) = self.poll_next(cx, takes_tasks) {
                if next.is_err() {
                    return Poll::Ready(());
                }
            }
            if self.dispatcher.is_settled() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// What the worker is told.
impl WorkerSession {
    /// Waits for instructions. Pass `takes_tasks` only if they can be sent soon. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Why the worker has to open another stream.
    pub async fn next(&mut self, takes_tasks: bool) -> Result<Vec<WorkerInstruction<Delivery>>, Failure> {
        poll_fn(|cx| self.poll_next(cx, takes_tasks)).await
    }

    /// Charges the stream for the door's buffer of unsent instructions, which has this capacity.
    pub fn set_unsent_capacity(&mut self, instructions: usize) {
        self.memory.set_unsent(instructions * size_of::<WorkerInstruction<Delivery>>());
    }

    /// Returns why a handler that has ended could not work, if that is why it has ended.
    pub fn take_failure(&mut self, id: HandlerId) -> Option<Failure> {
        self.failures.remove(&id)
    }

    /// Returns whether the worker only waits for tasks: it holds none, and all its outcomes are stored.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.dispatcher.is_idle() && !self.subscriptions.is_throttled()
    }

    /// Returns the shortest duration that any of the worker's leases has had.
    #[must_use]
    pub fn shortest_lease(&self) -> Option<z4_types::DurationMs> {
        self.subscriptions.shortest_lease
    }

    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        takes_tasks: bool,
    ) -> Poll<Result<Vec<WorkerInstruction<Delivery>>, Failure>> {
        loop {
            let now = self.now();
            self.find_queues(cx, now)?;
            // Nothing wakes the stream when there is room again, but the door polls it after each heartbeat.
            self.subscriptions.set_task_room(self.memory.room_for_tasks());

            // All that has arrived is read first, so that a task does not begin if its cancel is here already.
            let mut room = if takes_tasks {
                WAITING_BYTES_MAX.saturating_sub(self.dispatcher.waiting_bytes())
            } else {
                0
            };
            while let Poll::Ready((key, event)) = self.subscriptions.poll_event(cx, &mut room) {
                self.happened(key, event, now)?;
            }
            self.check_stream(now)?;
            if self.subscriptions.is_throttled() {
                let text = "taking fewer tasks: the host's pool `stream_bytes` is low; raise its Z4_MEMORY";
                self.warn(reason::HOST_FULL, text.to_owned());
            }

            let DispatchEffects { requests, mut instructions } = self.dispatcher.step(now);
            self.update_memory();

            let has_requests = !requests.is_empty();
            for (key, request) in requests {
                let handler = self.handlers.get(&key.handler);
                let shares_credit = self.version >= ClusterVersion::THIRD
                    && handler.is_some_and(|handler| handler.sources.may_have_several_queues());
                self.subscriptions.carry_out(
                    key,
                    request,
                    handler.map(|handler| &handler.consuming),
                    shares_credit,
                );
            }

            instructions.extend(self.warnings.drain(..).map(WorkerInstruction::Warning));
            for instruction in &instructions {
                if let WorkerInstruction::Ended(id) = instruction {
                    if self.handlers.remove(id).is_some_and(|handler| handler.sources.has_patterns()) {
                        self.has_new_patterns = true;
                    }
                    self.awaiting_search.remove(id);
                    self.has_new_queues |= self.has_left_out_queues;
                }
            }
            if !instructions.is_empty() {
                return Poll::Ready(Ok(instructions));
            }

            // New calls begin only when they are polled, and with room again, we must listen for tasks again.
            let has_new_room =
                takes_tasks && room == 0 && self.dispatcher.waiting_bytes() < WAITING_BYTES_MAX;
            if !has_requests && !has_new_room && self.poll_alarm(cx).is_pending() {
                return Poll::Pending;
            }
        }
    }

    fn update_memory(&mut self) {
        let mut footprint = self.dispatcher.footprint();
        footprint.handlers += self.failures.len();
        self.memory.update(footprint, self.source_count + self.found.as_ref().map_or(0, BTreeSet::len));
    }

    fn poll_alarm(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.dispatcher.timer() else { return Poll::Pending };
        let at = self.start + Duration::from_millis(at.0);

        // An alarm that rings too early costs one step. Setting it anew for every step would cost more.
        if at < self.alarm.deadline() || self.alarm.is_elapsed() {
            self.alarm.as_mut().reset(at);
        }
        self.alarm.as_mut().poll(cx)
    }

    fn happened(&mut self, key: SubscriptionKey, event: Event, now: Millis) -> Result<(), Failure> {
        let may_unblock = matches!(event, Event::Opened(..) | Event::Answered(_));
        match event {
            Event::Throttled => {}
            Event::Opened(lease, group) => self.dispatcher.opened(key, lease, group, now),
            Event::Arrived(ConsumerEvent::Tasks(tasks)) => {
                self.dispatcher.delivered(key, tasks.into_iter().map(arrived).collect(), now);
            }
            Event::Arrived(ConsumerEvent::Recall(LeaseRecall::Paused)) => self.dispatcher.paused(key),
            Event::Arrived(ConsumerEvent::Recall(LeaseRecall::CreditReset)) => {
                self.dispatcher.credit_reset(key)
            }
            Event::Arrived(ConsumerEvent::Recall(LeaseRecall::Revoked(leases))) => {
                for (token, why) in leases {
                    self.dispatcher.revoked(key, token, stop_of(why), now);
                }
            }
            // The worker has gone on at another host.
            Event::Closed(failure) if failure.reason == reason::CONSUMER_REPLACED => return Err(failure),
            Event::Closed(failure) => {
                let setback = self.setback("cannot take tasks", &failure);
                self.dispatcher.disconnected(key, setback, now);
            }
            Event::Answered(answers) => {
                if let Ok(answers) = &answers {
                    self.warn_of_unstored_acks(answers);
                }
                let has_failed = answers.is_err();
                let answers = answers.map_err(|failure| self.setback("cannot store outcomes", &failure));
                self.dispatcher.answered(key, answers.map(|answers| answers.each), now);
                self.keep_or_shed_waiting_acks(key, has_failed, now);
            }
        }

        if may_unblock && self.dispatcher.may_start_deliveries(key) {
            self.subscriptions.start_deliveries(key);
        }
        Ok(())
    }

    /// Moves waiting acks out of the pool for requests, which is small, and which all other calls have to pass through.
    fn keep_or_shed_waiting_acks(&mut self, key: SubscriptionKey, has_call_failed: bool, now: Millis) {
        // Nobody would send an orphaned ack again, so it doesn't make room for a worker that is locked out.
        let lockouts = &self.session.service().0.lockouts;
        let lockout_bytes = lockouts.bytes_needed(self.stream.user).filter(|_| self.orphaned.is_none());

        let mut keep_or_shed = |ack: &mut Outcome, bytes| {
            // An ack that is kept has been charged already.
            let uncharged_bytes = if ack.is_in_request() { bytes } else { 0 };
            let is_over_limit = ack.is_in_request() && !self.memory.has_room_for_ack(bytes);
            let locks_out =
                lockout_bytes.is_some_and(|needed| !self.memory.would_admit(needed + uncharged_bytes));

            if ack.has_contents() && (is_over_limit || locks_out) {
                ack.shed();
                self.shed_at = Some(now);
            } else if ack.is_in_request() {
                ack.keep(self.memory.take_for_outcome(bytes));
            }
        };
        self.dispatcher.visit_waiting_acks(key, &mut keep_or_shed);

        // A connected worker would take its outcomes to another host within seconds. Orphaned ones stay for an hour.
        if has_call_failed && self.orphaned.is_some() {
            self.dispatcher.visit_queued_outcomes(key, keep_or_shed);
        }
    }

    /// Keeps a search going while there are patterns, and tells the dispatcher of new queues.
    fn find_queues(&mut self, cx: &mut Context<'_>, now: Millis) -> Result<(), Failure> {
        if std::mem::take(&mut self.has_new_patterns) {
            let prefixes: BTreeSet<String> =
                self.handlers.values().flat_map(|handler| handler.sources.patterns.keys().cloned()).collect();
            self.search = (!prefixes.is_empty()).then(|| search::follow(self.session.clone(), prefixes));
        }
        while let Some(Poll::Ready(Some(found))) =
            self.search.as_mut().map(|search| search.poll_next_unpin(cx))
        {
            self.searched(found, now);
        }
        if !std::mem::take(&mut self.has_new_queues) {
            return Ok(());
        }

        let no_sources = QueueSources::default();
        let (ids, sources): (Vec<_>, Vec<_>) = self
            .handlers
            .iter()
            .filter(|(id, handler)| {
                let is_searched = self.found.is_some() && !self.awaiting_search.contains(id);
                is_searched || !handler.sources.has_patterns()
            })
            .map(|(id, handler)| {
                (*id, if handler.rules.is_draining { &no_sources } else { &handler.sources })
            })
            .unzip();
        let named: usize = self.handlers.values().map(|handler| handler.sources.named.len()).sum();
        let (shares, is_cut) =
            share_queues(&sources, self.found.as_ref(), WORKER_QUEUES_MAX.saturating_sub(named));

        let mut already_charged = self.dispatcher.subscription_count();
        for (id, queues) in ids.into_iter().zip(shares) {
            self.memory.reserve_for_run(queues.len().saturating_sub(already_charged) * SUBSCRIPTION_BYTES)?;
            already_charged = already_charged.saturating_sub(queues.len());
            self.dispatcher.set_queues(id, &queues, now);
        }
        self.has_left_out_queues = is_cut;
        if is_cut {
            let text = format!(
                "more than {WORKER_QUEUES_MAX} queues match (a queue counts once for each handler), so the rest are ignored; use narrower patterns"
            );
            self.warn("too many queues", text);
        }
        Ok(())
    }

    fn searched(&mut self, found: SearchResult, now: Millis) {
        let found = Arc::unwrap_or_clone(found);
        let lacks_leader = found.as_ref().map_or_else(is_outage, |found| !found.without_leader.is_empty());
        for (id, handler) in &self.handlers {
            self.dispatcher.searched(*id, handler.sources.any_pattern().filter(|_| lacks_leader), now);
        }

        let is_complete = found.is_ok() && !lacks_leader;
        let MatchedQueues { mut queues, without_leader } = found.unwrap_or_else(|failure| {
            self.warn(&failure.reason, format!("cannot look for new queues, and will try again: {failure}"));
            MatchedQueues::default()
        });
        if let Some(shard) = without_leader.first() {
            let text = format!("cannot look for new queues in shard {shard}, whose leader is unreachable");
            self.warn(reason::NO_LEADER, text);
        }

        // A queue that we could not see is not gone.
        if !is_complete {
            let room = 2 * WORKER_QUEUES_MAX + 1;
            queues.extend(self.found.iter().flatten().take(room).cloned());
        }
        self.has_new_queues |= self.found.as_ref() != Some(&queues) || !self.awaiting_search.is_empty();
        self.awaiting_search.clear();
        self.found = Some(queues);
    }

    /// Returns an error if the worker needs a new stream, mostly because this host may be the one that is cut off.
    fn check_stream(&mut self, now: Millis) -> Result<(), Failure> {
        if now < self.checked_at + CHECK_EVERY {
            return Ok(());
        }
        self.checked_at = now;
        self.reopen_after_upgrade(now);
        if let Some((orphaned_at, how)) = self.orphaned {
            if self.shed_at.is_some() && orphaned_at + RESEND_AFTER <= now {
                self.give_up_shed_acks(how);
            }

            // We accepted these acks from a valid token. Its rotation is a normal part of a deployment.
            if self.session.owner_of_revoked_token().is_some() {
                self.session = self.session.service().session_of(self.session.name())?;
                self.subscriptions.session = self.session.clone();
            }

            // No other host has them, so we wait out an outage. But a removed user will not come back.
            return self.session.account().map(drop);
        }
        let resend_after = || if self.memory.is_ample() { RESEND_AFTER } else { BLIND_RESEND_AFTER };
        if self.shed_at.is_some_and(|at| at + resend_after() <= now) {
            let what =
                "this host had no memory for some acks that were waiting for room; send them on a new stream";
            return Err(Failure::new(ErrorKind::Unavailable, reason::HOST_FULL, what));
        }

        // The registry stands for the whole cluster, because a worker has queues in many shards.
        let is_isolated = || self.session.service().handle().router().is_isolated(z4_types::ShardId(0));
        let Some(queue) = self.dispatcher.unreachable(now, is_isolated) else { return Ok(()) };
        let what =
            format!("this host cannot reach the leader of queue {queue}; open the stream on another host");
        Err(Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, what))
    }

    fn give_up_shed_acks(&mut self, how: DisconnectReason) {
        if how == DisconnectReason::Goodbye {
            self.subscriptions.shed_ack_action = ShedAckAction::Release;
        } else {
            // The leases have to be able to expire, and a leader renews those of an open consumer.
            self.subscriptions.shed_ack_action = ShedAckAction::Forget;
            self.subscriptions.depart(how);
        }
    }

    fn reopen_after_upgrade(&mut self, now: Millis) {
        let version = self.session.service().handle().registry().version_in_use();
        if std::mem::replace(&mut self.version, version) == version {
            return;
        }
        for (id, handler) in &self.handlers {
            if !handler.consuming.types.is_all() || handler.sources.may_have_several_queues() {
                self.dispatcher.reopen(*id, now);
            }
        }
    }

    fn setback(&mut self, trouble: &str, failure: &Failure) -> RetryCause {
        if is_outage(failure) {
            return RetryCause::Outage;
        }
        self.warn(&failure.reason, format!("{trouble}, and will try again: {failure}"));
        RetryCause::Refused(failure.retry_after.map_or(REFUSAL_PAUSE, Into::into))
    }

    fn warn_of_unstored_acks(&mut self, answers: &SettleResponses) {
        if let Some(why) = &answers.refused_follow_ups {
            self.warn_of_refused_ack(why);
        }

        let trouble = "cannot store a result or follow-ups, and will try again";
        match &answers.obstacle {
            None => {}
            Some(AckObstacle::Quota(failure)) => self.warn(&failure.reason, format!("{trouble}: {failure}")),
            Some(AckObstacle::DiskFull) => {
                self.warn(reason::DISK_FULL, format!("{trouble}: the disk is full"))
            }
            Some(AckObstacle::FollowUpsBackedUp) => {
                let why = "too many follow-ups are waiting to leave the task's queue; see `z4t status`";
                self.warn(reason::QUEUE_FULL, format!("{trouble}: {why}"));
            }
        }
    }

    fn warn(&mut self, reason: &str, text: String) {
        let now = self.now();
        if self.warned.get(reason).is_none_or(|at| *at + WARN_EVERY <= now) {
            self.warned.insert(reason.to_owned(), now);
            self.warnings.push(text);
        }
    }

    fn fail(&mut self, id: HandlerId, failure: Failure) {
        self.dispatcher.set_handler(id, HandlerOptions::DRAINING);
        self.failures.insert(id, failure);
    }

    fn now(&self) -> Millis {
        Millis(self.start.elapsed().as_millis() as u64)
    }
}

fn too_many_queues() -> Failure {
    let what = format_args!("have more than {WORKER_QUEUES_MAX} queues; split them among several processes");
    Failure::invalid("handlers", reason::FIELD_INVALID, what)
}

fn is_outage(failure: &Failure) -> bool {
    matches!(failure.kind, ErrorKind::Unavailable | ErrorKind::OutcomeUnknown)
}
