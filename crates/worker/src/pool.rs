//! The pool: every task that it holds is ready, a suspect, waiting for the answer to `alone`, running, or a twin.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{DurationMs, LeaseToken, Millis, TaskId};

use crate::isolation::{Isolation, LONG_RUN, SUSPECT_HOLD_MAX, SuspectAge, grown};
use crate::process::PoolId;
use crate::subscriptions::{ReadyTask, Subscriptions};
use crate::{
    CreditGroup, Delivery, IsolationCoordinator, IsolationMode, LeaseKey, PoolAction, PoolLimits, StopReason,
    SubscriptionId, SubscriptionPriority,
};

/// A task that has waited this long for a slot is given back, because another worker may be idle. This also limits how
/// late a task can begin after a cancel whose message was lost.
pub const READY_WAIT_MAX: DurationMs = DurationMs(200);
/// A task that is still held after this time has begun. If it has a time limit, its lease is extended then, to tell the
/// server.
pub const BEGUN_AFTER: DurationMs = DurationMs(READY_WAIT_MAX.0 + 20);
/// How long a handler can clean up after its time limit.
pub const TIME_LIMIT_GRACE: DurationMs = DurationMs(5_000);
/// How long the process stands still for an answer about `alone`. That is enough for a change of leader.
pub const ANSWER_WAIT_MAX: DurationMs = DurationMs(10_000);
/// How much of its time limit a task may lose while it waits for an answer about `alone`.
pub const START_DELAY_MAX: DurationMs = DurationMs(1_000);
/// Beyond its slots, a pool holds as many tasks as it begins in this many microseconds. That hides a few commits.
const AHEAD_US: u64 = 50_000;
/// After a shorter run, the estimate moves towards it by one part in this many.
const ESTIMATE_INERTIA: u64 = 8;

/// A handler that runs.
#[derive(Debug)]
struct Run<T, P> {
    since: Millis,
    /// From then on, nobody waits for its end.
    long_at: Millis,
    time_limit: Option<DurationMs>,
    /// Its entry in `SlotPool::overdue`.
    overdue_at: Option<Millis>,
    payload: P,
    told: Option<StopReason>,
    /// A later delivery of the same task, which waits for this run.
    twin: Option<ReadyTask<T, P>>,
    /// Whether the queue was paused since the twin arrived, so that it must not begin.
    twin_paused: bool,
}

/// A task of which we have said that it runs alone.
#[derive(Debug)]
struct Claim<T, P> {
    lease: LeaseKey,
    isolated: bool,
    /// The task, until it begins.
    ready: Option<ReadyTask<T, P>>,
    /// Since when we wait for the answer. Before the task begins, that is the answer to `alone`. Later, it is the
    /// answer to taking that back.
    asked: Option<Millis>,
}

/// The state of one worker. `T` is what a handler gets, and `P` a payload. See the [crate] for the rules.
///
/// Call [`SlotPool::step`] after any other call, at [`SlotPool::timer`], and when
/// [`IsolationCoordinator::take_changed`] says so.
#[derive(Debug)]
pub struct SlotPool<T, P = ()> {
    id: PoolId,
    rules: PoolLimits,
    /// How many more tasks may begin. It is 0 when the pool is stopping.
    left: u64,
    is_draining: bool,
    subscriptions: Subscriptions<T, P>,
    /// Tasks that wait for isolation, the oldest first. They have no slots.
    suspects: Vec<ReadyTask<T, P>>,
    /// Whether the process begins nothing, so that the first suspect can run alone.
    makes_room: bool,
    isolation: Isolation,
    /// The time of the last step.
    stepped_at: Millis,
    claim: Option<Claim<T, P>>,
    /// Whether the last claim with a time limit has taken more than [`START_DELAY_MAX`].
    was_claim_late: bool,
    /// Tasks that were alone, and whose settlements are not answered yet, with the time since when. If another task
    /// crashed the process now, they would be blamed.
    unsettled: BTreeMap<LeaseKey, Option<Millis>>,
    running: BTreeMap<LeaseKey, Run<T, P>>,
    /// How many of `running` the process knows of.
    counted: usize,
    /// Timers for runs whose lease has ended. Each one signals the time limit, or abandons the run.
    overdue: BTreeSet<(Millis, LeaseKey)>,
    /// How long a handler takes, in microseconds.
    estimate_us: Option<u64>,
    actions: Vec<PoolAction<T>>,
}

impl<T, P: PartialEq> SlotPool<T, P> {
    /// Creates a pool without subscriptions.
    pub fn new(rules: PoolLimits, process: &mut IsolationCoordinator) -> Self {
        let concurrency = rules.concurrency.max(1);
        Self {
            id: process.join(),
            rules: PoolLimits { concurrency, hold: rules.hold.max(concurrency), ..rules },
            left: rules.total.unwrap_or(u64::MAX),
            is_draining: false,
            subscriptions: Subscriptions::new(),
            suspects: Vec::new(),
            makes_room: false,
            isolation: Isolation::default(),
            stepped_at: Millis(0),
            claim: None,
            was_claim_late: false,
            unsettled: BTreeMap::new(),
            running: BTreeMap::new(),
            counted: 0,
            overdue: BTreeSet::new(),
            estimate_us: None,
            actions: Vec::new(),
        }
    }

    /// Adds a subscription, which is not connected yet.
    pub fn add_subscription(&mut self, share: SubscriptionPriority) -> SubscriptionId {
        self.subscriptions.add(share)
    }

    /// Takes no more tasks from a subscription, and gives back those that have not begun.
    pub fn remove_subscription(&mut self, subscription: SubscriptionId) {
        self.paused(subscription);
        self.subscriptions.remove(subscription);
    }

    /// Notes that the subscription has a new stream, which can be given credit.
    pub fn connected(&mut self, subscription: SubscriptionId) {
        self.subscriptions.connect(subscription, None);
    }

    /// Notes that the subscription's stream delivers no more. Its credit is gone, and its leases stay.
    pub fn disconnected(&mut self, subscription: SubscriptionId) {
        self.subscriptions.credit.disconnect(subscription);
    }

    /// Takes the tasks of one message.
    pub fn delivered(
        &mut self,
        subscription: SubscriptionId,
        tasks: impl IntoIterator<Item = Delivery<T, P>>,
        now: Millis,
    ) {
        let mut count = 0;
        for delivery in tasks {
            count += 1;
            let ready = ReadyTask::new(delivery, subscription, now);
            match self.old_run(ready.lease.id, subscription) {
                Some(old) => {
                    // The new delivery proves that the old lease is over, even if we have not heard of it yet.
                    self.revoked(old, StopReason::LeaseLost, now);
                    let run = self.running.get_mut(&old).expect("it was just found");
                    run.twin_paused = false;
                    self.actions
                        .extend(run.twin.replace(ready).map(|older| PoolAction::GiveBack(older.lease)));
                }
                None => self.admit(ready),
            }
        }
        self.subscriptions.credit.used(subscription, count);
    }

    /// Notes that a handler has ended. Returns the lease to settle with its verdict, which is that of a twin if there
    /// is one. Returns `None` if the verdict must not be reported, because the lease is over.
    pub fn finished(&mut self, lease: LeaseKey, succeeded: bool, now: Millis) -> Option<LeaseKey> {
        let run = self.running.remove(&lease)?;
        self.isolation.ended(run.long_at);
        if let Some(at) = run.overdue_at {
            self.overdue.remove(&(at, lease));
        }

        let took_us = now.since(run.since).0.saturating_mul(1_000);
        self.estimate_us = Some(estimate_after(self.estimate_us, took_us));
        if self.claim.take_if(|claim| claim.lease == lease).is_some() {
            self.unsettled.insert(lease, None);
        }
        let may_count = succeeded && run.told == Some(StopReason::LeaseLost);
        match &run.twin {
            None => (may_count || matches!(run.told, None | Some(StopReason::Stopping))).then_some(lease),
            Some(twin) if may_count && twin.payload == run.payload => Some(twin.lease),
            Some(_) => {
                self.free_twin(run, now);
                None
            }
        }
    }

    /// Notes that the server has ended a lease: it has said so, or has refused to extend it. Unknown leases are
    /// ignored.
    pub fn revoked(&mut self, lease: LeaseKey, stop: StopReason, now: Millis) {
        self.subscriptions.forget(lease);
        self.suspects.retain(|suspect| suspect.lease != lease);
        self.claim.take_if(|claim| claim.lease == lease);
        self.unsettled.remove(&lease);
        let is_it = |twin: &mut ReadyTask<T, P>| twin.lease == lease;
        // An old run works for its twin, so what ends the twin is meant for that run.
        let mut runs = self.running.range_mut(leases_of(lease.id, lease.subscription));
        let found = runs.find_map(|(key, run)| {
            (*key == lease || run.twin.take_if(is_it).is_some()).then_some((*key, run))
        });
        let Some((lease, run)) = found else { return };
        if run.told != Some(stop)
            && matches!(run.told, None | Some(StopReason::Stopping | StopReason::LeaseLost))
        {
            run.told = Some(stop);
            self.actions.push(PoolAction::Tell { lease, stop });

            // This run can no longer settle its twin, which would only use up its own time limit while it waits.
            let twin = run.twin.take_if(|_| stop == StopReason::TimeLimit);
            self.actions.extend(twin.map(|twin| PoolAction::GiveBack(twin.lease)));

            // Without a lease, the server will not say when the time is over. A hung handler would keep its slot.
            let limit_at = run.time_limit.map(|limit| (run.since + limit).max(now));
            let overdue_at = match stop {
                StopReason::TimeLimit => Some(now + TIME_LIMIT_GRACE),
                StopReason::Cancelled | StopReason::Expired => limit_at.map(|at| at + TIME_LIMIT_GRACE),
                StopReason::LeaseLost => limit_at,
                StopReason::Stopping => None,
            };
            if let Some(before) = std::mem::replace(&mut run.overdue_at, overdue_at) {
                self.overdue.remove(&(before, lease));
            }
            self.overdue.extend(overdue_at.map(|at| (at, lease)));
        }
    }

    /// Notes that the subscription's queue was paused, and gives back its tasks that have not begun.
    pub fn paused(&mut self, subscription: SubscriptionId) {
        self.give_back(|ready| ready.lease.subscription == subscription);
        for (_, run) in self.running.iter_mut().filter(|(lease, _)| lease.subscription == subscription) {
            run.twin_paused = true;
        }
    }

    /// Notes that the server has confirmed a [`PoolAction::Alone`].
    pub fn alone_answered(&mut self, lease: LeaseKey) {
        let Some(claim) = self.claim.as_mut().filter(|claim| claim.lease == lease) else { return };
        if claim.asked.take().is_some() && claim.ready.is_none() {
            self.claim = None;
        }
    }

    /// Notes that the server has answered an ack, nack or release, whether it has accepted it or not.
    pub fn settled(&mut self, lease: LeaseKey) {
        self.unsettled.remove(&lease);
    }

    /// Notes how long the server has taken to answer some settlements. Without this, the queues of a slow or distant
    /// server look empty, and their order and weights are lost.
    pub fn round_trip(&mut self, subscription: SubscriptionId, took: DurationMs) {
        self.subscriptions.credit.round_trip(subscription, took);
    }

    /// Begins no more tasks, and tells the running handlers that the worker is stopping.
    pub fn drain(&mut self) {
        self.left = 0;
        self.is_draining = true;
        for (lease, run) in self.running.iter_mut().filter(|(_, run)| run.told.is_none()) {
            run.told = Some(StopReason::Stopping);
            self.actions.push(PoolAction::Tell { lease: *lease, stop: StopReason::Stopping });
        }
    }

    /// Decides what to do now.
    pub fn step(&mut self, process: &mut IsolationCoordinator, now: Millis) -> Vec<PoolAction<T>> {
        self.stepped_at = now;
        self.expire(now);
        self.give_back_late_claim(now);
        self.choose_suspect(process, now);
        self.publish(process);
        let waits = self.begin(process, now);
        if self.left == 0 {
            self.give_back(|_| true);
        }
        process.set_waiting(self.id, waits);
        self.publish(process);
        for since in self.unsettled.values_mut() {
            since.get_or_insert(now);
        }
        let free = if process.isolator.is_some() { 0 } else { self.free() };
        self.subscriptions.credit.deal(free, now, &mut self.actions);
        std::mem::take(&mut self.actions)
    }

    /// Returns when the next step is needed, if nothing happens before.
    #[must_use]
    pub fn timer(&self) -> Option<Millis> {
        let asked = self.claim.iter().map(|claim| &claim.asked).chain(self.unsettled.values());
        let timers = [
            self.subscriptions.oldest().map(|since| since + READY_WAIT_MAX),
            self.subscriptions.dries_at(),
            self.overdue.first().map(|(at, _)| *at),
            self.isolation.timer(self.stepped_at),
            self.suspects.first().filter(|_| !self.makes_room).map(|first| first.since + SUSPECT_HOLD_MAX),
            asked.flatten().min().map(|since| *since + ANSWER_WAIT_MAX),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns whether the pool begins no more tasks, because it drains or has begun its total.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.left == 0
    }

    /// Returns how many tasks wait or run. A twin shares the slot of its old run, and is not counted.
    #[must_use]
    pub fn held(&self) -> usize {
        self.waiting() + self.running.len()
    }

    /// Removes the pool from its process, so that the other pools do not wait for it. Do not use it afterwards.
    pub fn leave(&mut self, process: &mut IsolationCoordinator) {
        process.count(std::mem::take(&mut self.counted), 0);
        process.set_claimant(self.id, false);
        process.set_isolator(self.id, false);
        process.set_waiting(self.id, false);
        process.set_suspecting(self.id, false);
        process.set_objecting(self.id, false);
    }

    /// Like [`SlotPool::connected`], for a stream that may share its credit.
    pub(crate) fn connected_in(&mut self, subscription: SubscriptionId, group: Option<CreditGroup>) {
        self.subscriptions.connect(subscription, group);
    }

    /// Notes that the leader has dropped the credit of a subscription's group.
    pub(crate) fn credit_reset(&mut self, subscription: SubscriptionId) {
        self.subscriptions.credit.reset(subscription);
    }

    /// Changes the number of slots, which may be 0. Runs beyond it go on.
    pub(crate) fn resize(&mut self, concurrency: u32, hold: u32) {
        self.rules = PoolLimits { concurrency, hold: hold.max(concurrency), ..self.rules };
    }

    /// Returns the microseconds between the ends of two runs, if all slots are taken.
    pub(crate) fn interval_us(&self) -> Option<u64> {
        self.estimate_us?.checked_div(self.rules.concurrency.into())
    }

    pub(crate) fn set_share(&mut self, subscription: SubscriptionId, share: SubscriptionPriority) {
        self.subscriptions.set_share(subscription, share);
    }

    /// Takes over a handler that another pool has begun. It may have been running for long. `time_limit` counts from
    /// `now`.
    pub(crate) fn adopt(
        &mut self,
        lease: LeaseKey,
        payload: P,
        time_limit: Option<DurationMs>,
        told: Option<StopReason>,
        now: Millis,
    ) {
        self.enter(lease, payload, time_limit, DurationMs(0), now);
        if let Some(stop) = told {
            self.revoked(lease, stop, now);
        }
    }

    /// Notes that a task which we have begun has not run, and so does not count for the total.
    pub(crate) fn refund(&mut self) {
        self.left = self.left.saturating_add(u64::from(!self.is_draining));
    }

    /// Returns the run of this task whose result may still count.
    fn old_run(&self, id: TaskId, subscription: SubscriptionId) -> Option<LeaseKey> {
        let mut runs = self.running.range(leases_of(id, subscription));
        let found = runs
            .find(|(_, run)| matches!(run.told, None | Some(StopReason::Stopping | StopReason::LeaseLost)));
        found.map(|(lease, _)| *lease)
    }

    fn admit(&mut self, ready: ReadyTask<T, P>) {
        if !self.subscriptions.has(ready.lease.subscription) {
            self.actions.push(PoolAction::GiveBack(ready.lease));
        } else if ready.is_suspect() {
            match self.isolation.met(ready.lease.id, ready.interruptions, ready.since) {
                SuspectAge::NotYet => {
                    self.actions.push(PoolAction::Suspect(ready.lease));
                    self.suspects.push(ready);
                }
                SuspectAge::AWhile if !ready.expires_soon => self.suspects.push(ready),
                SuspectAge::AWhile | SuspectAge::TooLong => self.subscriptions.push(ready),
            }
        } else {
            self.subscriptions.push(ready);
        }
    }

    /// Makes an ordinary task of the twin of a run that has ended without settling it.
    fn free_twin(&mut self, run: Run<T, P>, now: Millis) {
        // Its time limit has run while it waited. The next delivery has the full time again.
        let has_lost_time =
            |twin: &ReadyTask<T, P>| twin.has_time_limit && twin.since + READY_WAIT_MAX <= now;
        match run.twin {
            Some(twin) if run.twin_paused || has_lost_time(&twin) => {
                self.actions.push(PoolAction::GiveBack(twin.lease))
            }
            Some(twin) => self.admit(ReadyTask { since: now, ..twin }),
            None => {}
        }
    }

    /// Gives back the tasks that have not begun and are `unwanted`, except twins.
    fn give_back(&mut self, unwanted: impl Fn(&ReadyTask<T, P>) -> bool) {
        if let Some(claim) = self.claim.take_if(|claim| claim.ready.as_ref().is_some_and(&unwanted)) {
            self.unsettled.insert(claim.lease, claim.asked);
            self.actions.push(PoolAction::GiveBack(claim.lease));
        }
        let suspects = self.suspects.extract_if(.., |suspect| unwanted(suspect));
        self.actions.extend(suspects.map(|suspect| PoolAction::GiveBack(suspect.lease)));
        self.subscriptions.give_back(unwanted, &mut self.actions);
    }

    /// Ends every wait that has lasted too long.
    fn expire(&mut self, now: Millis) {
        while let Some(&(at, lease)) = self.overdue.first()
            && at <= now
        {
            self.overdue.pop_first();
            let Some(run) = self.running.get(&lease) else { continue };
            if run.told == Some(StopReason::LeaseLost) {
                // It was allowed to go on until now, so it still needs time to clean up.
                self.revoked(lease, StopReason::TimeLimit, now);
            } else {
                self.finished(lease, false, now);
                self.actions.push(PoolAction::Abandon(lease));
            }
        }
        if self.subscriptions.give_back(|ready| ready.since + READY_WAIT_MAX <= now, &mut self.actions) {
            self.estimate_us = None;
        }
        let is_late = |since: Option<Millis>| since.is_some_and(|since| since + ANSWER_WAIT_MAX <= now);
        if let Some(claim) = self.claim.take_if(|claim| is_late(claim.asked)) {
            self.actions.extend(claim.ready.map(|ready| PoolAction::GiveBack(ready.lease)));
        }
        self.unsettled.retain(|_, since| !is_late(*since));
    }

    /// Gives back a task that could begin now, if its time limit has been running during an outage. The next delivery
    /// has the full time again.
    fn give_back_late_claim(&mut self, now: Millis) {
        let answered = self.claim.as_ref().filter(|claim| claim.asked.is_none() && self.unsettled.is_empty());
        let Some(&ReadyTask { lease, since, has_time_limit: true, .. }) =
            answered.and_then(|claim| claim.ready.as_ref())
        else {
            return;
        };

        // If the server is always this slow, the task would never run.
        let is_late = since + START_DELAY_MAX < now;
        if is_late && !self.was_claim_late {
            self.give_back(|ready| ready.lease == lease);
        }
        self.was_claim_late = is_late;
    }

    /// Decides whether the process makes room for a suspect, and gives back those that other workers may run sooner.
    fn choose_suspect(&mut self, process: &mut IsolationCoordinator, now: Millis) {
        // A long suspect stays alone only until another task wants to begin.
        if let Some(claim) = self.claim.as_mut().filter(|_| self.isolation.has_long_run(now)) {
            claim.isolated = false;
        }
        self.isolation.set_isolated(self.runs_isolated(), now);
        process.set_objecting(self.id, self.isolation.objects(now));

        let is_taken = process.isolator.is_some_and(|pool| pool != self.id) || self.runs_isolated();
        let could_isolate = !self.suspects.is_empty() && self.rules.concurrency > 0;
        self.makes_room = could_isolate && !is_taken && process.objecting.is_empty();
        let unwanted = if is_taken {
            0..self.suspects.len()
        } else if self.makes_room {
            1..self.suspects.len()
        } else {
            0..self.suspects.partition_point(|suspect| suspect.since + SUSPECT_HOLD_MAX <= now)
        };
        self.actions.extend(self.suspects.drain(unwanted).map(|suspect| PoolAction::GiveBack(suspect.lease)));
    }

    fn runs_isolated(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.isolated)
    }

    fn publish(&mut self, process: &mut IsolationCoordinator) {
        self.makes_room &= !self.suspects.is_empty();
        process.set_suspecting(self.id, !self.suspects.is_empty());
        process.set_isolator(self.id, self.makes_room || self.runs_isolated());
        process.set_claimant(self.id, self.claim.is_some() || !self.unsettled.is_empty());
        process.count(self.counted, self.running.len());
        self.counted = self.running.len();
    }

    /// Begins what may begin, or asks the server for leave to do so. Returns whether another pool's claim is in the
    /// way.
    fn begin(&mut self, process: &IsolationCoordinator, now: Millis) -> bool {
        if self.left > 0
            && self.unsettled.is_empty()
            && let Some(claim) = self.claim.as_mut().filter(|claim| claim.asked.is_none())
            && let Some(ready) = claim.ready.take()
        {
            let long_after = grown(LONG_RUN, ready.interruptions);
            self.run(ready, long_after, now);
        }

        let slots = (self.rules.concurrency as usize).saturating_sub(self.running.len());
        let could_begin =
            slots.min(self.subscriptions.ready()).min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let others_wait = process.waiting.iter().any(|pool| *pool != self.id);
        if process.claimant.is_some_and(|pool| pool != self.id) {
            return could_begin > 0 && process.isolator.is_none();
        }
        if let Some(claim) = &mut self.claim {
            let is_in_the_way = (could_begin > 0 || others_wait) && process.isolator.is_none();
            // A worker that is stopping may soon be killed, which is not the fault of its last task.
            if (is_in_the_way || self.is_draining) && claim.ready.is_none() && claim.asked.is_none() {
                claim.asked = Some(now);
                self.actions.push(PoolAction::Alone { lease: claim.lease, alone: false });
            }
            return false;
        }
        let is_idle = process.running == 0 && self.left > 0;
        // Tasks that begin together are not alone. Neither is one that begins just before those of a waiting pool.
        let would_be_alone = is_idle && could_begin == 1 && !others_wait;
        let claimed = if process.isolator.is_some() {
            if is_idle { self.suspects.pop() } else { None }
        } else if would_be_alone
            && self.subscriptions.peek().is_some_and(|next| next.care != IsolationMode::Ordinary)
        {
            self.subscriptions.pop()
        } else {
            for _ in 0..if self.unsettled.is_empty() { could_begin } else { 0 } {
                let ready = self.subscriptions.pop().expect("the ready tasks were counted");
                if ready.care == IsolationMode::Isolate {
                    self.actions.push(PoolAction::Beside(ready.lease));
                }
                self.run(ready, LONG_RUN, now);
            }
            None
        };
        if let Some(ready) = claimed {
            let (lease, isolated) = (ready.lease, ready.is_suspect());
            let ready = ReadyTask { since: now, ..ready };
            self.claim = Some(Claim { lease, isolated, ready: Some(ready), asked: Some(now) });
            self.isolation.set_isolated(isolated, now);
            self.actions.push(PoolAction::Alone { lease, alone: true });
        }
        false
    }

    fn run(&mut self, ready: ReadyTask<T, P>, long_after: DurationMs, now: Millis) {
        let ReadyTask { lease, payload, time_limit, task, .. } = ready;
        self.left -= 1;
        self.enter(lease, payload, time_limit, long_after, now);
        self.actions.push(PoolAction::Begin { lease, task });
    }

    fn enter(
        &mut self,
        lease: LeaseKey,
        payload: P,
        time_limit: Option<DurationMs>,
        long_after: DurationMs,
        now: Millis,
    ) {
        let long_at = now + long_after;
        self.isolation.begun(long_at);
        let run = Run {
            since: now,
            long_at,
            time_limit,
            overdue_at: None,
            payload,
            told: None,
            twin: None,
            twin_paused: false,
        };
        self.running.insert(lease, run);
    }

    /// Returns how many tasks wait for a slot, for isolation, or for the answer to `alone`.
    fn waiting(&self) -> usize {
        let claimed = self.claim.as_ref().is_some_and(|claim| claim.ready.is_some());
        self.subscriptions.ready() + self.suspects.len() + usize::from(claimed)
    }

    /// Returns how many more tasks the pool should hold.
    fn free(&self) -> u32 {
        let (slots, hold) = (u64::from(self.rules.concurrency), u64::from(self.rules.hold));
        let ahead = self.estimate_us.map_or(0, |took_us| slots * AHEAD_US / took_us.max(1));
        // Suspects are first in their queue. If they took slots, the tasks behind them would never come.
        let wanted = slots + ahead + self.suspects.len() as u64;
        let free = hold.min(wanted).saturating_sub(self.held() as u64);
        u32::try_from(free.min(self.left.saturating_sub(self.waiting() as u64))).expect("at most `hold`")
    }
}

/// Returns how long a handler is expected to take after another run. That rises at once, and falls slowly.
pub(crate) fn estimate_after(estimate_us: Option<u64>, took_us: u64) -> u64 {
    let before = estimate_us.unwrap_or(0).max(took_us);
    before - (before - took_us).div_ceil(ESTIMATE_INERTIA)
}

/// Returns the range of all leases of one task.
fn leases_of(id: TaskId, subscription: SubscriptionId) -> std::ops::RangeInclusive<LeaseKey> {
    LeaseKey { id, subscription, token: LeaseToken(0) }..=LeaseKey {
        id,
        subscription,
        token: LeaseToken(u64::MAX),
    }
}
