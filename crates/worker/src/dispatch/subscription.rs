//! One queue of one handler: its consumer, its leases, and the verdicts that its leader has not answered yet.
//!
//! One batch of verdicts is in flight at a time, and it is repeated until it is answered. That keeps their order, and
//! under load it makes the batches large. Verdicts do not need the consumer, so they also go out while that is closed.
//!
//! # Invariants
//! - A lease is in `held` until it is revoked or its last verdict is in the outbox.
//! - A task with a time limit is not extended before it has begun, because the leader takes that for its beginning.

use std::collections::{BTreeMap, VecDeque};

use z4_types::limits::{LEASE_MS_DEFAULT, SETTLE_BATCH_MAX};
use z4_types::{DurationMs, LeaseToken, Millis, QueueName};

use super::types::{
    ArrivedTask, LeaderRequest, LeaseVerdict, RetryCause, RunId, RunOutcome, RunResumeInfo, SettleResponse,
    SubscriptionKey,
};
use crate::{BEGUN_AFTER, CreditGroup, IsolationMode, LeaseKey, SubscriptionPriority};

/// The largest batch. It is a tenth of what a leader takes, so that it is answered soon.
const BATCH_MAX: usize = SETTLE_BATCH_MAX / 10;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The shortest pause before a request is repeated. It can be short, because a request waits for a leader by itself.
const RETRY_PAUSE: DurationMs = DurationMs(50);
/// How long to wait before retrying verdicts that could not be stored for lack of room.
const TRY_AGAIN_PAUSE: DurationMs = DurationMs(1_000);
/// Leases are looked through at most so often, however many there are.
const SWEEP_PAUSE: DurationMs = DurationMs(20);
/// A subscription that matters may be without a leader for this long. An election takes less.
pub(super) const OUTAGE_MAX: DurationMs = DurationMs(3_000);
/// The same for an idle subscription beside others that work. If its shard is down for all hosts, moving on only
/// disturbs them.
pub(super) const IDLE_OUTAGE_MAX: DurationMs = DurationMs(30_000);
/// The same for an answer to verdicts, which may also wait for a slow disk.
const ANSWER_OUTAGE_MAX: DurationMs = DurationMs(8_000);

/// The state of a subscription's consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    ClosedUntil(Millis),
    Opening,
    Open,
    /// It keeps its leases, but can get no more tasks.
    Drained,
}

/// A lease that is valid, as far as we know.
#[derive(Debug)]
struct Held {
    lease: LeaseKey,
    since: Millis,
    payload_hash: u64,
    /// The size of its task, while that waits here.
    bytes: usize,
    has_time_limit: bool,
    time_limit: Option<DurationMs>,
    was_alone: bool,
    /// `Millis::NEVER` while it must not be extended.
    extend_at: Millis,
    /// Whether an extension is in the outbox. There is at most one, however long the leader is silent.
    is_extending: bool,
    /// The latest progress that is not in the outbox.
    progress: Option<String>,
}

/// A verdict that was not answered yet.
#[derive(Debug)]
pub(super) struct PendingVerdict<O> {
    pub(super) lease: LeaseKey,
    pub(super) verdict: LeaseVerdict<O>,
    /// The run whose outcome this is.
    pub(super) run: Option<(RunId, RunOutcome)>,
    pub(super) bytes: usize,
    /// Whether it may have taken effect already, through us or through an earlier host.
    pub(super) is_in_doubt: bool,
    /// Whether it is an ack whose lease may be over. It counts only if the task has not been leased again.
    pub(super) is_late_ack: bool,
}

/// A run that has not finished.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActiveRun {
    pub(super) run: RunId,
    pub(super) is_adopted: bool,
}

#[derive(Debug)]
pub(super) struct Subscription<O> {
    pub(super) key: SubscriptionKey,
    pub(super) queue: QueueName,
    /// Whether the handler wants tasks from this queue. If not, the subscription leaves when it is idle.
    pub(super) is_wanted: bool,
    pub(super) priority: SubscriptionPriority,
    /// The group with which its consumer shares credit.
    pub(super) group: Option<CreditGroup>,
    /// Credit that the pool has given, and the leader has not got yet.
    pub(super) credit: u32,
    /// These may have lost their leases.
    pub(super) running: BTreeMap<LeaseKey, ActiveRun>,
    /// Invariant: the sum of `bytes` in `held`.
    pub(super) waiting_bytes: usize,

    link: Link,
    was_open: bool,
    /// Since when we have tried in vain to reach a leader for the consumer.
    down_since: Option<Millis>,

    lease_duration: DurationMs,
    held: BTreeMap<LeaseToken, Held>,
    /// When to look for leases that need an extension.
    sweep_at: Millis,

    /// The oldest first. The first `in_flight` of them were sent at `sent_at`.
    outbox: VecDeque<PendingVerdict<O>>,
    in_flight: usize,
    /// How many of them are late acks.
    late_acks: usize,
    sent_at: Millis,
    /// Since when no leader has answered them.
    unanswered_since: Option<Millis>,
    send_at: Millis,
    /// Whether they were refused, and not answered since. The outcomes of further tasks would only wait behind them.
    is_refused: bool,

    /// The verdicts that could not be stored yet. They wait outside the outbox, so that they delay no others. That
    /// order is safe, because each is the last verdict of its lease.
    parked: VecDeque<PendingVerdict<O>>,
    /// When the next round of retries may begin.
    unpark_at: Millis,
    /// How many of the first parked verdicts the current round has yet to retry.
    retries_left: usize,
}

impl<O> PendingVerdict<O> {
    pub(super) fn new(lease: LeaseKey, verdict: LeaseVerdict<O>) -> Self {
        Self { lease, verdict, run: None, bytes: 0, is_in_doubt: false, is_late_ack: false }
    }

    fn outcome(&mut self) -> Option<(&mut O, usize)> {
        let LeaseVerdict::Outcome(outcome) = &mut self.verdict else { return None };
        Some((outcome, self.bytes))
    }

    pub(super) fn ends_lease(&self) -> bool {
        matches!(self.verdict, LeaseVerdict::Outcome(_) | LeaseVerdict::GiveBack)
    }
}

/// The consumer.
impl<O: Clone> Subscription<O> {
    pub(super) fn new(key: SubscriptionKey, queue: QueueName, now: Millis) -> Self {
        Self {
            key,
            queue,
            is_wanted: false,
            priority: SubscriptionPriority::default(),
            group: None,
            credit: 0,
            running: BTreeMap::new(),
            waiting_bytes: 0,
            link: Link::ClosedUntil(now),
            was_open: false,
            down_since: Some(now),
            lease_duration: DurationMs(LEASE_MS_DEFAULT),
            held: BTreeMap::new(),
            sweep_at: Millis::NEVER,
            outbox: VecDeque::new(),
            in_flight: 0,
            late_acks: 0,
            sent_at: now,
            unanswered_since: None,
            send_at: now,
            is_refused: false,
            parked: VecDeque::new(),
            unpark_at: Millis::NEVER,
            retries_left: 0,
        }
    }

    pub(super) fn opened(&mut self, lease_duration: DurationMs, group: Option<CreditGroup>) {
        self.link = Link::Open;
        self.group = group;
        self.was_open = true;
        self.down_since = None;
        self.lease_duration = lease_duration;

        // The refusals tell us which leases have ended while nobody listened.
        for held in self.held.values_mut().filter(|held| held.extend_at != Millis::NEVER) {
            held.extend_at = Millis(0);
            self.sweep_at = Millis(0);
        }
    }

    pub(super) fn disconnected(&mut self, setback: RetryCause, now: Millis) {
        self.link = Link::ClosedUntil(now + pause_after(setback));
        self.credit = 0;
        // It has no consumer that could use the group's credit, so its verdicts must not hold that credit back.
        self.group = None;
        self.down_since = (setback == RetryCause::Outage).then(|| self.down_since.unwrap_or(now));
    }

    pub(super) fn reopen(&mut self, now: Millis) {
        self.link = Link::ClosedUntil(now);
        self.credit = 0;
    }

    /// Opens or drains the consumer. `is_back` says whether the worker had a stream before.
    pub(super) fn connect(&mut self, is_back: bool, now: Millis) -> Option<LeaderRequest<O>> {
        let must_open = match self.link {
            Link::ClosedUntil(at) => at <= now,
            Link::Drained => self.wants_tasks(),
            Link::Opening | Link::Open => false,
        };
        if must_open {
            self.link = Link::Opening;
            let unanswered = self.outbox.iter().chain(&self.parked).map(|pending| pending.lease.token);
            let held =
                (is_back || self.was_open).then(|| self.held.keys().copied().chain(unanswered).collect());
            return Some(LeaderRequest::Open { queue: self.queue.clone(), held, priority: self.priority });
        }

        if self.link == Link::Open && !self.wants_tasks() {
            self.link = Link::Drained;
            self.credit = 0;
            return Some(LeaderRequest::Drain);
        }
        None
    }

    /// Returns whether more credit would do harm now.
    pub(super) fn refuses_credit(&self, now: Millis) -> bool {
        // A leader that does not take our verdicts gets no more credit. That bounds the outbox.
        let is_congested = self.outbox.len() >= 2 * BATCH_MAX;
        let is_backing_off = now < self.send_at;
        // Credit could overtake a late ack, and fetch its task again.
        let has_late_acks = self.late_acks > 0;

        match self.group {
            // One queue whose verdicts are refused must not stop its whole group.
            Some(_) if self.is_suspended() => false,
            Some(_) => is_congested || has_late_acks,
            None => is_congested || has_late_acks || is_backing_off || self.is_refused,
        }
    }

    /// Returns whether the consumer is in the credit group of another priority than its own.
    pub(super) fn is_in_wrong_group(&self) -> bool {
        self.is_open() && self.group.is_some_and(|group| group.priority != self.priority)
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.link, Link::Open | Link::Drained)
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.link, Link::ClosedUntil(_))
    }

    pub(super) fn takes_credit(&self) -> bool {
        self.link == Link::Open && self.wants_tasks()
    }

    /// Returns whether it has to leave its group, whose credit it would otherwise go on using.
    pub(super) fn is_suspended(&self) -> bool {
        self.is_refused && self.group.is_some()
    }

    fn wants_tasks(&self) -> bool {
        self.is_wanted && !self.is_suspended()
    }

    /// Returns whether tasks are wanted, and no late ack could be overtaken by another delivery of its task.
    pub(super) fn may_start_deliveries(&self) -> bool {
        self.takes_credit() && self.late_acks == 0
    }

    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.running.is_empty() && self.is_settled()
    }

    pub(super) fn has_lost_its_leader(&self) -> bool {
        self.was_open && self.down_since.is_some()
    }

    pub(super) fn is_unreachable(&self, none_works: bool, now: Millis) -> bool {
        // If it has never worked here, the worker may have come from a host where it did not work either.
        let is_urgent = none_works || (self.was_open && !self.is_idle());
        let limit = if is_urgent { OUTAGE_MAX } else { IDLE_OUTAGE_MAX };
        self.down_since.is_some_and(|since| since + limit <= now)
            || self.unanswered_since.is_some_and(|since| since + limit.max(ANSWER_OUTAGE_MAX) <= now)
    }

    /// Returns when the subscription has something to do after `now`.
    pub(super) fn timer(&self, now: Millis) -> Option<Millis> {
        let open_at = if let Link::ClosedUntil(at) = self.link { at } else { Millis::NEVER };
        [open_at, self.sweep_at, self.send_at, self.unpark_at]
            .into_iter()
            .filter(|at| now < *at && *at != Millis::NEVER)
            .min()
    }
}

/// The leases.
impl<O: Clone> Subscription<O> {
    pub(super) fn hold<T>(&mut self, task: &ArrivedTask<T>, now: Millis) {
        let ArrivedTask { delivery, bytes } = task;
        let lease = LeaseKey { id: delivery.id, subscription: self.key.subscription, token: delivery.token };
        let mut held = Held {
            bytes: *bytes,
            time_limit: delivery.time_limit,
            ..Held::new(lease, delivery.payload, delivery.has_time_limit, now)
        };

        // The time limit of a suspect has not started, and the leader does not renew its lease for us.
        if !delivery.has_time_limit || delivery.care == IsolationMode::Isolate {
            held.extend_at = now + DurationMs(self.lease_duration.0 / 2);
        }
        self.insert(held);
    }

    pub(super) fn adopt(&mut self, lease: LeaseKey, ticket: &RunResumeInfo, now: Millis) {
        let mut held = Held::new(lease, ticket.payload_hash, ticket.has_time_limit, now);
        if !ticket.has_time_limit {
            held.extend_at = now + DurationMs(self.lease_duration.0 / 2);
        }
        self.insert(held);

        if ticket.was_alone {
            self.say_alone(lease, false);
        }
    }

    /// Notes that a task goes to the worker, and returns its ticket.
    pub(super) fn begin(&mut self, lease: LeaseKey, run: RunId) -> RunResumeInfo {
        self.running.insert(lease, ActiveRun { run, is_adopted: false });

        // The lease is missing only if a forged ticket had the same token.
        let held = self.held.entry(lease.token).or_insert_with(|| Held::new(lease, 0, false, Millis(0)));
        self.waiting_bytes -= std::mem::take(&mut held.bytes);
        RunResumeInfo {
            handler: self.key.handler,
            queue: self.queue.clone(),
            id: lease.id,
            token: lease.token,
            payload_hash: held.payload_hash,
            has_time_limit: held.has_time_limit,
            time_limit: held.time_limit,
            was_alone: held.was_alone,
        }
    }

    /// Notes that the handler was called. The leader hears of it only if the task is not over in a moment.
    pub(super) fn begun(&mut self, token: LeaseToken) {
        if let Some(held) = self.held.get_mut(&token).filter(|held| held.extend_at == Millis::NEVER) {
            held.extend_at = held.since + BEGUN_AFTER;
            self.sweep_at = self.sweep_at.min(held.extend_at);
        }
    }

    pub(super) fn progress(&mut self, token: LeaseToken, text: String) {
        if let Some(held) = self.held.get_mut(&token) {
            held.progress = Some(text);
            self.outbox.extend(held.extension());
        }
    }

    /// Notes that an extension was answered or need not be waited for, and sends the progress that has come since.
    pub(super) fn extended(&mut self, token: LeaseToken) {
        let Some(held) = self.held.get_mut(&token) else { return };
        held.is_extending = false;
        if held.progress.is_some() {
            self.outbox.extend(held.extension());
        }
    }

    pub(super) fn say_alone(&mut self, lease: LeaseKey, is_alone: bool) {
        self.held.entry(lease.token).and_modify(|held| held.was_alone |= is_alone);
        self.outbox.push_back(PendingVerdict::new(lease, LeaseVerdict::Alone(is_alone)));
    }

    /// Extends the leases of which half is over.
    pub(super) fn sweep(&mut self, now: Millis) {
        if now < self.sweep_at {
            return;
        }
        for held in self.held.values_mut().filter(|held| held.extend_at <= now) {
            held.extend_at = now + DurationMs(self.lease_duration.0 / 2);
            self.outbox.extend(held.extension());
        }
        let next = self.held.values().map(|held| held.extend_at).min();
        self.sweep_at = next.unwrap_or(Millis::NEVER).max(now + SWEEP_PAUSE);
    }

    /// Ends a lease with its last verdict.
    pub(super) fn end(&mut self, last: PendingVerdict<O>) {
        // The last progress of a failed attempt says how far it has got.
        self.extended(last.lease.token);
        self.forget(last.lease.token);
        self.late_acks += usize::from(last.is_late_ack);
        self.outbox.push_back(last);
    }

    pub(super) fn holds(&self, token: LeaseToken) -> bool {
        self.held.contains_key(&token)
    }

    /// Forgets a lease, and returns it if it was held.
    pub(super) fn forget(&mut self, token: LeaseToken) -> Option<LeaseKey> {
        let held = self.held.remove(&token)?;
        self.waiting_bytes -= held.bytes;
        Some(held.lease)
    }

    fn insert(&mut self, held: Held) {
        self.waiting_bytes += held.bytes;
        self.sweep_at = self.sweep_at.min(held.extend_at);
        if let Some(forged) = self.held.insert(held.lease.token, held) {
            self.waiting_bytes -= forged.bytes;
        }
    }
}

/// The outbox.
impl<O: Clone> Subscription<O> {
    /// Returns the next batch, if one can be sent. With `only_ends`, the verdicts that extend a lease are dropped.
    pub(super) fn send(&mut self, only_ends: bool, now: Millis) -> Option<LeaderRequest<O>> {
        if self.in_flight > 0 || now < self.send_at {
            return None;
        }
        if only_ends {
            self.outbox.retain(PendingVerdict::ends_lease);
        }
        self.unpark(now);

        let mut batch = Vec::with_capacity(self.outbox.len().min(BATCH_MAX));
        let mut bytes = 0;
        for pending in &self.outbox {
            // `alone` may be taken back at once, and the two must take effect together.
            let is_full = batch.len() >= BATCH_MAX || bytes >= BATCH_BYTES_MAX;
            if is_full && !matches!(batch.last(), Some((_, LeaseVerdict::Alone(true)))) {
                break;
            }
            bytes += pending.bytes;
            batch.push((pending.lease, pending.verdict.clone()));
        }
        if batch.is_empty() {
            return None;
        }

        self.in_flight = batch.len();
        self.sent_at = now;
        self.unanswered_since.get_or_insert(now);
        Some(LeaderRequest::Settle(batch))
    }

    /// Fills up the next batch with retries. New verdicts go first, because their time limits are still running.
    fn unpark(&mut self, now: Millis) {
        if self.retries_left == 0 && self.unpark_at <= now {
            (self.retries_left, self.unpark_at) = (self.parked.len(), Millis::NEVER);
        }
        if self.retries_left == 0 || self.outbox.len() >= BATCH_MAX {
            return;
        }

        let mut bytes: usize = self.outbox.iter().map(|pending| pending.bytes).sum();
        while self.retries_left > 0 && self.outbox.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX {
            let retry = self.parked.pop_front().expect("a round counts only parked verdicts");
            self.retries_left -= 1;
            bytes += retry.bytes;
            self.outbox.push_back(retry);
        }
    }

    /// Handles the leader's answers to a batch. Returns each verdict with its answer, and the round-trip time.
    /// Verdicts that need a retry are parked instead.
    pub(super) fn answered(
        &mut self,
        answers: Vec<SettleResponse>,
        now: Millis,
    ) -> (Vec<(PendingVerdict<O>, SettleResponse)>, DurationMs) {
        self.unanswered_since = None;
        let count = std::mem::take(&mut self.in_flight);
        let mut batch: Vec<_> = self.outbox.drain(..count).zip(answers).collect();

        let refused = batch.extract_if(.., |(_, answer)| *answer == SettleResponse::TryAgain);
        self.parked.extend(refused.map(|(pending, _)| pending));
        if self.parked.len() > self.retries_left {
            self.unpark_at = self.unpark_at.min(now + TRY_AGAIN_PAUSE);
        }

        self.is_refused = !self.parked.is_empty();
        self.late_acks -= batch.iter().filter(|(pending, _)| pending.is_late_ack).count();

        // The buffer is charged to a pool, so it must not keep the size of a burst.
        let needed = count + self.outbox.len();
        if self.outbox.capacity() > 8 * needed {
            self.outbox.shrink_to(2 * needed);
        }
        if self.parked.is_empty() {
            self.parked.shrink_to_fit();
        }
        (batch, now.since(self.sent_at))
    }

    pub(super) fn parked_leases(&self) -> impl Iterator<Item = LeaseKey> {
        self.parked.iter().map(|pending| pending.lease)
    }

    /// Returns the parked outcomes, each with its size.
    pub(super) fn parked_outcomes(&mut self) -> impl Iterator<Item = (&mut O, usize)> {
        self.parked.iter_mut().filter_map(PendingVerdict::outcome)
    }

    /// Returns the outcomes in the outbox, each with its size.
    pub(super) fn queued_outcomes(&mut self) -> impl Iterator<Item = (&mut O, usize)> {
        self.outbox.iter_mut().filter_map(PendingVerdict::outcome)
    }

    pub(super) fn outbox_capacity(&self) -> usize {
        self.outbox.capacity() + self.parked.capacity()
    }

    pub(super) fn not_answered(&mut self, setback: RetryCause, now: Millis) {
        let count = std::mem::take(&mut self.in_flight);
        self.send_at = now + pause_after(setback);
        match setback {
            RetryCause::Outage => {
                self.outbox.range_mut(..count).for_each(|pending| pending.is_in_doubt = true)
            }
            RetryCause::Refused(_) => {
                self.unanswered_since = None;
                self.is_refused = true;
            }
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.outbox.is_empty() && self.parked.is_empty()
    }

    pub(super) fn has_unstored_acks(&self) -> bool {
        let is_ack = |pending: &PendingVerdict<O>| matches!(pending.run, Some((_, RunOutcome::Done)));
        self.outbox.iter().chain(&self.parked).any(is_ack)
    }

    pub(super) fn is_waiting_for_room(&self) -> bool {
        self.is_refused && self.has_unstored_acks()
    }

    /// Returns whether the leader has yet to hear that a task is not alone.
    pub(super) fn may_be_alone(&self) -> bool {
        self.outbox.iter().any(|pending| matches!(pending.verdict, LeaseVerdict::Alone(false)))
    }
}

impl Held {
    fn new(lease: LeaseKey, payload_hash: u64, has_time_limit: bool, since: Millis) -> Self {
        Self {
            lease,
            since,
            payload_hash,
            bytes: 0,
            has_time_limit,
            time_limit: None,
            was_alone: false,
            extend_at: Millis::NEVER,
            is_extending: false,
            progress: None,
        }
    }

    fn extension<O>(&mut self) -> Option<PendingVerdict<O>> {
        let was_extending = std::mem::replace(&mut self.is_extending, true);
        (!was_extending).then(|| PendingVerdict::new(self.lease, LeaseVerdict::Extend(self.progress.take())))
    }
}

fn pause_after(setback: RetryCause) -> DurationMs {
    match setback {
        RetryCause::Outage => RETRY_PAUSE,
        RetryCause::Refused(pause) => pause.max(RETRY_PAUSE),
    }
}
