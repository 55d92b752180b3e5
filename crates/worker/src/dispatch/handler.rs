//! One handler of a worker: a pool with its subscriptions. This turns the pool's actions into requests and
//! instructions.

use std::collections::BTreeMap;

use z4_types::{DurationMs, LeaseToken, Millis, QueueName};

use super::subscription::{ActiveRun, PendingVerdict, Subscription};
use super::table::SubscriptionTable;
use super::types::{
    ArrivedTask, DispatchEffects, FinishedRun, HandlerId, HandlerOptions, LeaderRequest, LeaseVerdict,
    RetryCause, RunId, RunOutcome, RunResumeInfo, SettleResponse, SubscriptionKey, WorkerInstruction,
};
use crate::pool::estimate_after;
use crate::{
    BESIDE_WARNING, CreditGroup, IsolationCoordinator, IsolationMode, LeaseKey, PoolAction, READY_WAIT_MAX,
    SUSPECT_WARNING, SlotPool, StopReason, SubscriptionId, SubscriptionPriority,
};

/// Beyond its slots, a buffered handler gets as many runs as it finishes in this many microseconds.
const BUFFER_US: u64 = 5_000;
/// So many interruptions of a task do not count for a forking handler.
const INTERRUPTIONS_EXCUSED: u32 = 2;
/// The number of a run has the epoch above so many bits. With [`EPOCHS`] that makes the 53 bits of JavaScript.
const RUN_BITS: u32 = 36;
const EPOCHS: u32 = 1 << 17;

/// The runs of all handlers that have not finished.
#[derive(Debug)]
pub(super) struct Runs {
    leases: BTreeMap<RunId, (HandlerId, LeaseKey)>,
    next: u64,
    /// Whether the worker may have had another stream.
    is_back: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// It has not been told its queues.
    New,
    Opening,
    Ready,
    /// It was ready, and the worker was told that a leader is missing.
    Leaderless,
    /// The stream is over.
    Closed,
    Ended,
}

#[derive(Debug)]
pub(super) struct Handler<T, O> {
    id: HandlerId,
    rules: HandlerOptions,
    phase: Phase,
    pool: SlotPool<T, u64>,
    /// Invariant: a subscription stays while the pool has a task of it.
    pub(super) subscriptions: SubscriptionTable<O>,
    /// Whether some subscription may be wanted.
    wants_any: bool,
    /// Invariant: names exactly the `subscriptions`.
    by_queue: BTreeMap<QueueName, SubscriptionId>,
    /// Set while the queue search cannot reach some leader: a pattern to name in messages, and when the outage began.
    search_outage: Option<(QueueName, Millis)>,
    /// How long the handler takes by the worker's clock, in microseconds. The pool's estimate includes the network.
    estimate_us: Option<u64>,
    /// Until then, a task that needs care may wait in the pool.
    careful_until: Millis,
    pub(super) summary: HandlerSummary,
}

/// What a handler holds, and when it needs its next step, as of its last one.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HandlerSummary {
    pub(super) timer: Option<Millis>,
    pub(super) waiting_bytes: usize,
    pub(super) subscriptions: usize,
    pub(super) tasks: usize,
    pub(super) verdicts: usize,
}

impl Runs {
    /// Each stream has numbers of its own, because the worker may still mention a run that was abandoned.
    pub(super) fn new(epoch: u32) -> Self {
        let next = u64::from(epoch.saturating_sub(1) % EPOCHS) << RUN_BITS;
        Self { leases: BTreeMap::new(), next, is_back: epoch > 1 }
    }

    pub(super) fn get(&self, run: RunId) -> Option<(HandlerId, LeaseKey)> {
        self.leases.get(&run).copied()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = RunId> {
        self.leases.keys().copied()
    }

    pub(super) fn remove(&mut self, run: RunId) -> Option<(HandlerId, LeaseKey)> {
        self.leases.remove(&run)
    }

    fn add(&mut self, handler: HandlerId, lease: LeaseKey) -> RunId {
        self.next += 1;
        while self.leases.contains_key(&RunId(self.next)) {
            self.next += 1;
        }
        self.leases.insert(RunId(self.next), (handler, lease));
        RunId(self.next)
    }
}

/// What the worker says.
impl<T, O: Clone> Handler<T, O> {
    pub(super) fn new(id: HandlerId, rules: HandlerOptions, process: &mut IsolationCoordinator) -> Self {
        Self {
            id,
            rules,
            phase: Phase::New,
            pool: SlotPool::new(rules.size, process),
            subscriptions: SubscriptionTable::new(),
            wants_any: false,
            by_queue: BTreeMap::new(),
            search_outage: None,
            estimate_us: None,
            careful_until: Millis(0),
            summary: HandlerSummary::default(),
        }
    }

    pub(super) fn set_rules(&mut self, rules: HandlerOptions) {
        self.rules = HandlerOptions { is_draining: self.rules.is_draining || rules.is_draining, ..rules };
        if self.rules.is_draining {
            self.pool.drain();
        }
    }

    pub(super) fn set_queues(&mut self, queues: &BTreeMap<QueueName, SubscriptionPriority>, now: Millis) {
        if self.phase == Phase::New {
            self.phase = Phase::Opening;
        }
        for (queue, share) in queues {
            let id = self.subscription_of(queue, now);
            if self.subscriptions.get(id).is_some_and(|subscription| subscription.priority != *share) {
                self.set_priority(id, *share, now);
            }
        }
        self.wants_any = true;
        self.want(|queue| queues.contains_key(queue));
    }

    pub(super) fn searched(&mut self, incomplete_pattern: Option<QueueName>, now: Millis) {
        let since = self.search_outage.take().map_or(now, |(_, since)| since);
        self.search_outage = incomplete_pattern.map(|pattern| (pattern, since));
    }

    pub(super) fn awaits_queues(&self) -> bool {
        self.phase == Phase::New && !self.rules.is_draining
    }

    pub(super) fn search_outage(&self) -> Option<&(QueueName, Millis)> {
        self.search_outage.as_ref().filter(|_| !self.rules.is_draining)
    }

    /// Returns a queue whose leader was lost, or a pattern for which queues may be missing.
    fn leaderless_source(&self) -> Option<&QueueName> {
        let lost = self.subscriptions.first_leaderless();
        lost.map(|subscription| &subscription.queue).or(self.search_outage().map(|(pattern, _)| pattern))
    }

    pub(super) fn reopen(&mut self, now: Millis) {
        for id in self.by_queue.values() {
            self.subscriptions.get_mut(*id).expect("each name has a subscription").reopen(now);
            self.pool.disconnected(*id);
        }
    }

    pub(super) fn adopt(
        &mut self,
        runs: &mut Runs,
        run: RunId,
        ticket: &RunResumeInfo,
        told: Option<StopReason>,
        now: Millis,
    ) {
        let lease = LeaseKey {
            id: ticket.id,
            subscription: self.subscription_of(&ticket.queue, now),
            token: ticket.token,
        };
        let subscription = self.subscription(lease);
        if runs.get(run).is_some() || subscription.running.contains_key(&lease) {
            return;
        }

        subscription.running.insert(lease, ActiveRun { run, is_adopted: true });
        if told.is_none() {
            subscription.adopt(lease, ticket, now);
        }
        runs.leases.insert(run, (self.id, lease));
        self.pool.adopt(lease, ticket.payload_hash, ticket.time_limit, told, now);
    }

    pub(super) fn finished(
        &mut self,
        lease: LeaseKey,
        finished: FinishedRun<O>,
        now: Millis,
        effects: &mut DispatchEffects<T, O>,
    ) {
        let FinishedRun { ending, run_micros, outcome, bytes } = finished;
        let ActiveRun { run, is_adopted } =
            self.subscription(lease).running.remove(&lease).expect("a run is in its subscription");

        if ending == RunOutcome::Unstarted {
            self.estimate_us = None;
            self.pool.refund();
        } else if run_micros > 0 {
            self.estimate_us = Some(estimate_after(self.estimate_us, run_micros));
        } else {
            // The worker has not measured it, so we judge by how often a run ends.
            self.estimate_us =
                self.pool.interval_us().map(|each| each * u64::from(self.rules.size.concurrency));
        }

        let Some(lease) = self.pool.finished(lease, ending == RunOutcome::Done, now) else {
            return effects.instructions.push(WorkerInstruction::Lost(run));
        };
        let verdict = LeaseVerdict::Outcome(outcome);
        let subscription = self.subscription(lease);
        subscription.end(PendingVerdict {
            lease,
            verdict,
            run: Some((run, ending)),
            bytes,
            is_in_doubt: is_adopted,
            is_late_ack: ending == RunOutcome::Done && (is_adopted || !subscription.holds(lease.token)),
        });
    }

    pub(super) fn close(&mut self) {
        self.phase = Phase::Closed;
        self.set_rules(HandlerOptions::DRAINING);
    }

    fn set_priority(&mut self, id: SubscriptionId, priority: SubscriptionPriority, now: Millis) {
        let Some(subscription) = self.subscriptions.get_mut(id) else { return };
        subscription.priority = priority;
        self.pool.set_share(id, priority);
        if subscription.is_in_wrong_group() {
            subscription.reopen(now);
            self.pool.disconnected(id);
        }
    }

    /// Returns the subscription of a queue, which is added if there is none.
    fn subscription_of(&mut self, queue: &QueueName, now: Millis) -> SubscriptionId {
        *self.by_queue.entry(queue.clone()).or_insert_with(|| {
            let subscription = self.pool.add_subscription(SubscriptionPriority::default());
            self.subscriptions.insert(
                subscription,
                Subscription::new(SubscriptionKey { handler: self.id, subscription }, queue.clone(), now),
            );
            subscription
        })
    }

    /// Takes tasks only from the queues that are wanted, and gives back those of the others.
    fn want(&mut self, is_wanted: impl Fn(&QueueName) -> bool) {
        let changed = self.subscriptions.iter().filter(|(_, each)| each.is_wanted != is_wanted(&each.queue));
        for id in Vec::from_iter(changed.map(|(id, _)| id)) {
            let subscription = self.subscriptions.get_mut(id).expect("it was just seen");
            subscription.is_wanted = !subscription.is_wanted;
            if subscription.takes_credit() {
                self.pool.connected_in(id, subscription.group);
            } else if !subscription.is_wanted {
                self.pool.disconnected(id);
                self.pool.paused(id);
            }
        }
    }
}

/// What the leaders say.
impl<T, O: Clone> Handler<T, O> {
    pub(super) fn opened(
        &mut self,
        id: SubscriptionId,
        lease_duration: DurationMs,
        group: Option<CreditGroup>,
        now: Millis,
    ) {
        let Some(subscription) = self.subscriptions.get_mut(id) else { return };
        if subscription.is_closed() {
            // Its options have changed meanwhile, so the next step opens it again.
            return;
        }

        subscription.opened(lease_duration, group);
        if subscription.is_in_wrong_group() {
            subscription.reopen(now);
        } else if subscription.takes_credit() {
            self.pool.connected_in(id, group);
        }
    }

    pub(super) fn credit_reset(&mut self, id: SubscriptionId) {
        self.pool.credit_reset(id);
    }

    pub(super) fn disconnected(&mut self, id: SubscriptionId, setback: RetryCause, now: Millis) {
        if let Some(subscription) = self.subscriptions.get_mut(id) {
            subscription.disconnected(setback, now);
        }
        self.pool.disconnected(id);
    }

    pub(super) fn delivered(&mut self, id: SubscriptionId, mut tasks: Vec<ArrivedTask<T>>, now: Millis) {
        let Some(subscription) = self.subscriptions.get_mut(id) else { return };
        // Only a forged ticket can have named a lease before it was given.
        tasks.retain(|ArrivedTask { delivery, .. }| {
            !subscription.running.contains_key(&LeaseKey {
                id: delivery.id,
                subscription: id,
                token: delivery.token,
            })
        });

        if tasks.iter().any(|task| task.delivery.care != IsolationMode::Ordinary) {
            self.careful_until = now + READY_WAIT_MAX;
        }
        let excused = if self.rules.is_forking { INTERRUPTIONS_EXCUSED } else { 0 };
        for task in &mut tasks {
            task.delivery.interruptions = task.delivery.interruptions.saturating_sub(excused);
            subscription.hold(task, now);
        }
        self.pool.delivered(id, tasks.into_iter().map(|task| task.delivery), now);
        if !subscription.is_wanted {
            self.pool.paused(id);
        }
    }

    pub(super) fn revoked(&mut self, id: SubscriptionId, token: LeaseToken, stop: StopReason, now: Millis) {
        // If we no longer hold it, its last verdict gets an answer of its own.
        if let Some(lease) =
            self.subscriptions.get_mut(id).and_then(|subscription| subscription.forget(token))
        {
            self.pool.revoked(lease, stop, now);
        }
    }

    pub(super) fn paused(&mut self, id: SubscriptionId, effects: &mut DispatchEffects<T, O>) {
        let Some(subscription) = self.subscriptions.get(id) else { return };
        self.pool.paused(id);
        effects
            .instructions
            .extend(subscription.running.values().map(|running| WorkerInstruction::Paused(running.run)));
    }

    pub(super) fn answered(
        &mut self,
        id: SubscriptionId,
        answers: Result<Vec<SettleResponse>, RetryCause>,
        now: Millis,
        effects: &mut DispatchEffects<T, O>,
    ) {
        let Some(subscription) = self.subscriptions.get_mut(id) else { return };
        let was_suspended = subscription.is_suspended();
        let answers = match answers {
            Ok(answers) => answers,
            Err(setback) => {
                subscription.not_answered(setback, now);
                if subscription.is_suspended() {
                    self.pool.disconnected(id);
                }
                return;
            }
        };
        let (batch, took) = subscription.answered(answers, now);
        // The leader knows that these tasks no longer run alone, so others need not wait for their acks.
        subscription.parked_leases().for_each(|lease| self.pool.settled(lease));
        if subscription.is_suspended() {
            self.pool.disconnected(id);
        } else if was_suspended && subscription.takes_credit() {
            // It has just been opened, so no step has drained it.
            self.pool.connected_in(id, subscription.group);
        }
        self.pool.round_trip(id, took);

        for (pending, answer) in batch {
            let lease = pending.lease;
            match (&pending.verdict, answer) {
                (LeaseVerdict::Outcome(_) | LeaseVerdict::GiveBack, _) => {
                    self.pool.settled(lease);
                    report_fate(&pending, answer, &mut effects.instructions);
                }
                (_, SettleResponse::LeaseLost) => self.revoked(id, lease.token, StopReason::LeaseLost, now),
                (_, SettleResponse::NotFound) => self.revoked(id, lease.token, StopReason::Cancelled, now),
                (LeaseVerdict::Alone(_), _) => self.pool.alone_answered(lease),
                (LeaseVerdict::Extend(_), _) => self.subscription(lease).extended(lease.token),
            }
        }
    }
}

impl<T, O: Clone> Handler<T, O> {
    pub(super) fn step(
        &mut self,
        process: &mut IsolationCoordinator,
        runs: &mut Runs,
        may_begin: bool,
        now: Millis,
        effects: &mut DispatchEffects<T, O>,
    ) {
        // A run can come back unstarted, so the total is reached only when all have finished.
        self.rules.is_draining |= self.pool.is_closing() && self.pool.held() == 0;
        if self.rules.is_draining && std::mem::take(&mut self.wants_any) {
            self.want(|_| false);
        }

        self.pool.resize(if may_begin { self.slots(now) } else { 0 }, self.rules.size.hold);
        for action in self.pool.step(process, now) {
            self.carry_out(action, runs, effects);
        }
        self.step_subscriptions(runs.is_back, now, &mut effects.requests);

        if self.rules.is_draining && self.by_queue.is_empty() {
            self.phase = Phase::Ended;
            self.pool.leave(process);
            effects.instructions.push(WorkerInstruction::Ended(self.id));
        } else {
            effects.instructions.extend(std::iter::from_fn(|| self.update_readiness()));
        }

        self.summary = HandlerSummary {
            timer: self.subscriptions.timer().into_iter().chain(self.pool.timer()).min(),
            waiting_bytes: self.subscriptions.waiting_bytes,
            subscriptions: self.subscriptions.len(),
            tasks: self.pool.held(),
            verdicts: self.subscriptions.outbox_capacity,
        };
    }

    /// Returns what to tell the worker if the handler has become ready, or has lost or found a leader.
    fn update_readiness(&mut self) -> Option<WorkerInstruction<T>> {
        let (phase, instruction) = match (self.phase, self.leaderless_source()) {
            (Phase::Opening, _) if self.subscriptions.are_all_open() => {
                (Phase::Ready, WorkerInstruction::Ready(self.id))
            }
            (Phase::Ready, Some(queue)) => {
                (Phase::Leaderless, WorkerInstruction::Leaderless(self.id, Some(queue.clone())))
            }
            (Phase::Leaderless, None) => (Phase::Ready, WorkerInstruction::Leaderless(self.id, None)),
            _ => return None,
        };
        self.phase = phase;
        Some(instruction)
    }

    /// Returns how many runs the worker may have.
    fn slots(&self, now: Millis) -> u32 {
        let HandlerOptions { size, is_buffered, .. } = self.rules;

        // With one slot, each task runs alone. The pool would not see that if it began several.
        let must_see_alone = size.concurrency == 1 && now < self.careful_until;
        let took_us = self.estimate_us.filter(|_| is_buffered && !must_see_alone);
        let rounds_ahead = took_us.map_or(0, |took_us| BUFFER_US / took_us.max(1));
        let wanted = size.concurrency.saturating_mul(1 + rounds_ahead as u32);

        // The other half is for the tasks that are on their way from the leader.
        wanted.min(size.hold / 2).max(size.concurrency)
    }

    fn carry_out(&mut self, action: PoolAction<T>, runs: &mut Runs, effects: &mut DispatchEffects<T, O>) {
        let instructions = &mut effects.instructions;
        match action {
            PoolAction::Begin { lease, task } => {
                let run = runs.add(self.id, lease);
                instructions.push(WorkerInstruction::Begin(
                    run,
                    self.subscription(lease).begin(lease, run),
                    task,
                ));
            }
            PoolAction::GiveBack(lease) => {
                self.subscription(lease).end(PendingVerdict::new(lease, LeaseVerdict::GiveBack))
            }
            PoolAction::Alone { lease, alone } => self.subscription(lease).say_alone(lease, alone),
            PoolAction::Suspect(lease) => {
                instructions.push(WorkerInstruction::Warning(format!("task {} {SUSPECT_WARNING}", lease.id)));
            }
            PoolAction::Beside(lease) => {
                if !self.rules.is_forking {
                    instructions
                        .push(WorkerInstruction::Warning(format!("task {} {BESIDE_WARNING}", lease.id)));
                }
                self.subscription(lease).say_alone(lease, true);
                self.subscription(lease).say_alone(lease, false);
            }
            PoolAction::Credit { subscription, tasks } => {
                if let Some(subscription) = self.subscriptions.get_mut(subscription) {
                    subscription.credit += tasks;
                }
            }
            // The worker knows best that it is stopping.
            PoolAction::Tell { stop: StopReason::Stopping, .. } => {}
            PoolAction::Tell { lease, stop } => {
                // A twin can show that the lease is over before its leader says so.
                let subscription = self.subscription(lease);
                subscription.forget(lease.token);
                instructions.extend(
                    subscription
                        .running
                        .get(&lease)
                        .map(|running| WorkerInstruction::Stop(running.run, stop)),
                );
            }
            PoolAction::Abandon(lease) => {
                if let Some(ActiveRun { run, .. }) = self.subscription(lease).running.remove(&lease) {
                    runs.remove(run);
                    instructions.push(WorkerInstruction::Abandon(run));
                }
            }
        }
    }

    /// Lets the subscriptions make their requests, and removes those that are not needed any more.
    fn step_subscriptions(
        &mut self,
        is_back: bool,
        now: Millis,
        requests: &mut Vec<(SubscriptionKey, LeaderRequest<O>)>,
    ) {
        let is_closed = self.phase == Phase::Closed;
        self.subscriptions.step(now, |subscription| {
            let key = subscription.key;
            if !subscription.is_wanted && subscription.is_idle() {
                self.pool.remove_subscription(key.subscription);
                self.by_queue.remove(&subscription.queue);
                requests.push((key, LeaderRequest::Leave));
                return false;
            }

            subscription.sweep(now);
            requests.extend(subscription.send(is_closed, now).map(|request| (key, request)));
            if !is_closed {
                requests.extend(subscription.connect(is_back, now).map(|request| (key, request)));
            }
            true
        });
        if !is_closed {
            self.subscriptions.send_credit(requests);
        }
    }

    pub(super) fn subscription(&mut self, lease: LeaseKey) -> &mut Subscription<O> {
        self.subscriptions
            .get_mut(lease.subscription)
            .expect("a subscription stays until its tasks have ended")
    }

    pub(super) fn subscriptions(&self) -> impl Iterator<Item = &Subscription<O>> {
        self.subscriptions.iter().map(|(_, subscription)| subscription)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.phase == Phase::Ready && self.summary.tasks == 0 && self.subscriptions.are_all_settled()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    pub(super) fn may_be_alone(&self) -> bool {
        self.subscriptions().any(Subscription::may_be_alone)
    }
}

/// Tells the worker whether its outcome counted, based on the leader's response.
fn report_fate<T, O>(
    pending: &PendingVerdict<O>,
    answer: SettleResponse,
    instructions: &mut Vec<WorkerInstruction<T>>,
) {
    let Some((run, ending)) = pending.run else { return };
    if answer == SettleResponse::AckRefused {
        instructions.push(WorkerInstruction::AckRefused(run));
    }

    // A repeated outcome finds its own effect: after an ack the task has ended, and after the others the lease.
    let has_counted = match answer {
        SettleResponse::Accepted | SettleResponse::AckRefused => true,
        SettleResponse::NotFound => pending.is_in_doubt,
        SettleResponse::LeaseLost => pending.is_in_doubt && ending != RunOutcome::Done,
        SettleResponse::TryAgain => unreachable!("such a verdict is parked"),
    };
    instructions.push(if has_counted {
        WorkerInstruction::Confirmed(run)
    } else {
        WorkerInstruction::Lost(run)
    });
}
