//! The host's side of a worker that has no rules of its own (ADR-0054).
//!
//! Such a worker only runs what it is told to. A [`Dispatcher`] stands between it and the leaders of its queues:
//!
//! ```text
//!           Instruction                                         Request
//!   worker <─────────── Dispatcher ── handler ── pool ── subscription ─> leader
//!          ───────────>                                       <─────────
//!     finished, progress                                 delivered, answered
//! ```
//! Like a pool, it does no I/O. Its driver tells it what has happened, calls [`Dispatcher::step`], and carries out the
//! [`DispatchEffects`]. The drivers are `z4-service` and the simulator.
//!
//! A dispatcher lives as long as one stream, and a handler may run much longer. So each run has a [`RunResumeInfo`],
//! with which the next dispatcher [adopts](Dispatcher::adopt) it.
//!
//! # Invariants
//! - Each run ends with one of `Confirmed`, `Lost` and `Abandon`, unless the stream ends first.
//! - Nothing begins while a leader may believe that an adopted run is alone, for at most three seconds.
//! - Nothing that a worker says makes a dispatcher panic.
//!
//! # Not here
//! - Patterns, rights, and credit for bytes: the driver sees to these.

mod handler;
mod subscription;
mod table;
#[cfg(test)]
mod tests;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{DurationMs, LeaseToken, Millis, QueueName};

use crate::{CreditGroup, IsolationCoordinator, StopReason, SubscriptionPriority};
use handler::{Handler, HandlerSummary, Runs};
pub use types::{
    ArrivedTask, DispatchEffects, DispatchFootprint, FinishedRun, HandlerId, HandlerOptions, LeaderRequest,
    LeaseVerdict, RetryCause, RunId, RunOutcome, RunResumeInfo, SettleResponse, SubscriptionKey,
    WORKER_QUEUES_MAX, WorkerInstruction,
};

/// Runs the rules for one stream of a worker. `T` is a task, and `O` the outcome of a run.
#[derive(Debug)]
pub struct Dispatcher<T, O> {
    process: IsolationCoordinator,
    handlers: BTreeMap<HandlerId, Handler<T, O>>,
    /// The handlers that need a step. A worker can have a thousand idle ones, which a step does not visit.
    changed: BTreeSet<HandlerId>,
    timers: BTreeSet<(Millis, HandlerId)>,
    /// The sums of the handlers' summaries.
    footprint: DispatchFootprint,
    waiting_bytes: usize,
    runs: Runs,
    /// Set while we take back that adopted runs are alone. Nothing begins until then.
    held_until: Option<Millis>,
    effects: DispatchEffects<T, O>,
}

/// What the worker says.
impl<T, O: Clone> Dispatcher<T, O> {
    /// Creates the dispatcher for a worker's stream. `epoch` counts the streams of that worker from 1.
    #[must_use]
    pub fn new(epoch: u32) -> Self {
        Self {
            process: IsolationCoordinator::default(),
            handlers: BTreeMap::new(),
            changed: BTreeSet::new(),
            timers: BTreeSet::new(),
            footprint: DispatchFootprint::default(),
            waiting_bytes: 0,
            runs: Runs::new(epoch),
            held_until: None,
            effects: DispatchEffects::default(),
        }
    }

    /// Adds a handler, or changes its rules.
    pub fn set_handler(&mut self, id: HandlerId, rules: HandlerOptions) {
        let handler = self.handlers.entry(id).or_insert_with(|| Handler::new(id, rules, &mut self.process));
        handler.set_rules(rules);
        self.changed.insert(id);
    }

    /// Sets the queues of a handler. Runs from other queues go on.
    pub fn set_queues(
        &mut self,
        id: HandlerId,
        queues: &BTreeMap<QueueName, SubscriptionPriority>,
        now: Millis,
    ) {
        self.with(id, |handler, _| handler.set_queues(queues, now));
    }

    /// Notes that a search for a handler's queues has ended. If a leader has not answered, name one of its patterns.
    pub fn searched(&mut self, id: HandlerId, incomplete_pattern: Option<QueueName>, now: Millis) {
        self.with(id, |handler, _| handler.searched(incomplete_pattern, now));
    }

    /// Opens the consumers of a handler again, because they have new options. Its tasks are not affected.
    pub fn reopen(&mut self, id: HandlerId, now: Millis) {
        self.with(id, |handler, _| handler.reopen(now));
    }

    /// Takes over a run from an earlier stream, before the first step. Its handler was `told` to stop, or not.
    pub fn adopt(&mut self, run: RunId, ticket: &RunResumeInfo, told: Option<StopReason>, now: Millis) {
        // The outcome still counts if the worker no longer has the handler.
        if !self.handlers.contains_key(&ticket.handler) {
            self.set_handler(ticket.handler, HandlerOptions::DRAINING);
        }
        let handler = self.handlers.get_mut(&ticket.handler).expect("it was just added");
        handler.adopt(&mut self.runs, run, ticket, told, now);
        self.changed.insert(ticket.handler);

        if ticket.was_alone {
            self.held_until = Some(now + subscription::OUTAGE_MAX);
        }
    }

    /// Notes that the handler of a run has been called.
    pub fn begun(&mut self, run: RunId) {
        let Some((id, lease)) = self.runs.get(run) else { return };
        self.with(id, |handler, _| handler.subscription(lease).begun(lease.token));
    }

    /// Notes how far a run has got.
    pub fn progress(&mut self, run: RunId, text: String) {
        let Some((id, lease)) = self.runs.get(run) else { return };
        self.with(id, |handler, _| handler.subscription(lease).progress(lease.token, text));
    }

    /// Notes that a run has ended.
    pub fn finished(&mut self, run: RunId, finished: FinishedRun<O>, now: Millis) {
        match self.runs.remove(run) {
            Some((id, lease)) => {
                self.with(id, |handler, effects| handler.finished(lease, finished, now, effects))
            }
            None => self.effects.instructions.push(WorkerInstruction::Lost(run)),
        }
    }

    /// Notes that the stream has ended. From now on, the dispatcher only stores outcomes and gives back the tasks that
    /// have not begun. All else is left to the next one, which may be at work already.
    pub fn close(&mut self) {
        self.handlers.values_mut().for_each(Handler::close);
        self.changed.extend(self.handlers.keys());
    }
}

/// What the leaders say. A subscription that has left is ignored.
impl<T, O: Clone> Dispatcher<T, O> {
    /// Notes that a [`LeaderRequest::Open`] has succeeded, how long its leases last, and whether it shares credit.
    pub fn opened(
        &mut self,
        key: SubscriptionKey,
        lease: DurationMs,
        group: Option<CreditGroup>,
        now: Millis,
    ) {
        self.with(key.handler, |handler, _| handler.opened(key.subscription, lease, group, now));
    }

    /// Notes that a leader has dropped the credit of a subscription's group.
    pub fn credit_reset(&mut self, key: SubscriptionKey) {
        self.with(key.handler, |handler, _| handler.credit_reset(key.subscription));
    }

    /// Notes that a [`LeaderRequest::Open`] has failed, or that its consumer has ended.
    pub fn disconnected(&mut self, key: SubscriptionKey, setback: RetryCause, now: Millis) {
        self.with(key.handler, |handler, _| handler.disconnected(key.subscription, setback, now));
    }

    /// Takes the tasks of one delivery.
    pub fn delivered(&mut self, key: SubscriptionKey, tasks: Vec<ArrivedTask<T>>, now: Millis) {
        self.with(key.handler, |handler, _| handler.delivered(key.subscription, tasks, now));
    }

    /// Notes that a leader has ended a lease.
    pub fn revoked(&mut self, key: SubscriptionKey, token: LeaseToken, stop: StopReason, now: Millis) {
        self.with(key.handler, |handler, _| handler.revoked(key.subscription, token, stop, now));
    }

    /// Notes that a queue was paused.
    pub fn paused(&mut self, key: SubscriptionKey) {
        self.with(key.handler, |handler, effects| handler.paused(key.subscription, effects));
    }

    /// Takes the answers to a [`LeaderRequest::Settle`], in its order. After a setback, the batch is sent again.
    pub fn answered(
        &mut self,
        key: SubscriptionKey,
        answers: Result<Vec<SettleResponse>, RetryCause>,
        now: Millis,
    ) {
        self.with(key.handler, |handler, effects| handler.answered(key.subscription, answers, now, effects));
    }

    /// Visits the outcomes that wait for their retry after [`SettleResponse::TryAgain`], each with its size in bytes.
    pub fn visit_waiting_acks(&mut self, key: SubscriptionKey, mut visit: impl FnMut(&mut O, usize)) {
        self.with(key.handler, |handler, _| {
            if let Some(subscription) = handler.subscriptions.get_mut(key.subscription) {
                subscription.parked_outcomes().for_each(|(outcome, bytes)| visit(outcome, bytes));
            }
        });
    }

    /// Like [`Self::visit_waiting_acks`], for the outcomes in the outbox.
    pub fn visit_queued_outcomes(&mut self, key: SubscriptionKey, mut visit: impl FnMut(&mut O, usize)) {
        self.with(key.handler, |handler, _| {
            if let Some(subscription) = handler.subscriptions.get_mut(key.subscription) {
                subscription.queued_outcomes().for_each(|(outcome, bytes)| visit(outcome, bytes));
            }
        });
    }
}

impl<T, O: Clone> Dispatcher<T, O> {
    /// Decides what to do now. Call it after any of the other calls, and at [`Dispatcher::timer`].
    pub fn step(&mut self, now: Millis) -> DispatchEffects<T, O> {
        let is_over =
            |until: &mut Millis| *until <= now || !self.handlers.values().any(Handler::may_be_alone);
        let mut concerns_all = self.held_until.take_if(is_over).is_some();
        let may_begin = self.held_until.is_none();

        loop {
            self.changed.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| *id));
            if concerns_all {
                self.changed.extend(self.handlers.keys());
            }
            while let Some(id) = self.changed.pop_first() {
                self.step_handler(id, may_begin, now);
            }

            concerns_all = self.process.take_changed();
            if !concerns_all {
                return std::mem::take(&mut self.effects);
            }
        }
    }

    /// Returns when the next step is needed, if nothing happens before.
    #[must_use]
    pub fn timer(&self) -> Option<Millis> {
        let first =
            if self.changed.is_empty() { self.timers.first().map(|(at, _)| *at) } else { Some(Millis(0)) };
        first.into_iter().chain(self.held_until).min()
    }

    /// Returns a queue whose leader has been out of reach for so long that the worker should try another host. This
    /// looks at all subscriptions, so ask about once a second.
    ///
    /// If this host `is_isolated`, a lost leader counts at once, because the host cannot learn who leads next.
    #[must_use]
    pub fn unreachable(&self, now: Millis, is_isolated: impl FnOnce() -> bool) -> Option<&QueueName> {
        let subscriptions = || self.handlers.values().flat_map(Handler::subscriptions);
        let is_searching = self.handlers.values().any(Handler::awaits_queues);
        let none_works = !is_searching && subscriptions().all(|subscription| !subscription.is_open());
        let overdue = subscriptions().find(|subscription| subscription.is_unreachable(none_works, now));
        let hopeless = || {
            subscriptions().find(|subscription| subscription.has_lost_its_leader()).filter(|_| is_isolated())
        };

        // A pattern has no subscriptions for queues that the search cannot see, so the search stands in for them.
        // There may be no such queues, so it is no reason to put the leases of working ones at risk.
        let may_move = none_works || subscriptions().all(subscription::Subscription::is_idle);
        let limit = if none_works { subscription::OUTAGE_MAX } else { subscription::IDLE_OUTAGE_MAX };
        let mut searches = self.handlers.values().filter_map(Handler::search_outage).filter(|_| may_move);
        let overdue_search = searches.find(|(_, since)| *since + limit <= now);

        let queue = overdue.or_else(hopeless).map(|subscription| &subscription.queue);
        queue.or(overdue_search.map(|(pattern, _)| pattern))
    }

    /// Returns whether a consumer that was opened may start to get tasks. It can use the credit that its group already
    /// has, so the driver withholds its credit for bytes until then. Ask after `opened` and after `answered`.
    #[must_use]
    pub fn may_start_deliveries(&self, key: SubscriptionKey) -> bool {
        let handler = self.handlers.get(&key.handler);
        let subscription = handler.and_then(|handler| handler.subscriptions.get(key.subscription));
        subscription.is_some_and(subscription::Subscription::may_start_deliveries)
    }

    /// Returns whether all settlements were answered.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.handlers.values().flat_map(Handler::subscriptions).all(subscription::Subscription::is_settled)
    }

    /// Returns whether some ack has yet to be stored.
    #[must_use]
    pub fn has_unstored_acks(&self) -> bool {
        self.handlers
            .values()
            .flat_map(Handler::subscriptions)
            .any(subscription::Subscription::has_unstored_acks)
    }

    /// Returns whether any ack is pending on a queue that is rejecting verdicts.
    #[must_use]
    pub fn is_waiting_for_room(&self) -> bool {
        self.handlers
            .values()
            .flat_map(Handler::subscriptions)
            .any(subscription::Subscription::is_waiting_for_room)
    }

    /// Returns the runs whose outcome the worker has not reported yet.
    pub fn unfinished_runs(&self) -> impl Iterator<Item = RunId> {
        self.runs.ids()
    }

    /// Returns whether every handler is ready and reaches its leaders, and none has a task or an unanswered verdict, as
    /// of the last step.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.handlers.values().all(Handler::is_idle)
    }

    /// Returns the size of the tasks that wait here, as of the last step.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Returns what the dispatcher holds besides payloads, as of the last step.
    #[must_use]
    pub fn footprint(&self) -> DispatchFootprint {
        self.footprint
    }

    /// Returns how many queues the handlers have right now.
    #[must_use]
    pub fn subscription_count(&self) -> usize {
        self.handlers.values().map(|handler| handler.subscriptions.len()).sum()
    }

    /// Returns whether a run has begun or was adopted, and has not ended.
    #[must_use]
    pub fn has_run(&self, run: RunId) -> bool {
        self.runs.get(run).is_some()
    }

    /// Steps a handler, and replaces its part of the timers and sums.
    fn step_handler(&mut self, id: HandlerId, may_begin: bool, now: Millis) {
        let handler = self.handlers.get_mut(&id).expect("only known handlers change");
        let old = handler.summary;
        handler.step(&mut self.process, &mut self.runs, may_begin, now, &mut self.effects);
        let mut new = handler.summary;
        if handler.has_ended() {
            self.handlers.remove(&id);
            new = HandlerSummary::default();
        }

        if old.timer != new.timer {
            if let Some(at) = old.timer {
                self.timers.remove(&(at, id));
            }
            self.timers.extend(new.timer.map(|at| (at, id)));
        }
        self.waiting_bytes = self.waiting_bytes + new.waiting_bytes - old.waiting_bytes;
        self.footprint = DispatchFootprint {
            handlers: self.handlers.len(),
            subscriptions: self.footprint.subscriptions + new.subscriptions - old.subscriptions,
            tasks: self.footprint.tasks + new.tasks - old.tasks,
            verdicts: self.footprint.verdicts + new.verdicts - old.verdicts,
        };
    }

    /// Changes a handler, if it exists, and makes it due for a step.
    fn with(&mut self, id: HandlerId, change: impl FnOnce(&mut Handler<T, O>, &mut DispatchEffects<T, O>)) {
        if let Some(handler) = self.handlers.get_mut(&id) {
            self.changed.insert(id);
            change(handler, &mut self.effects);
        }
    }
}
