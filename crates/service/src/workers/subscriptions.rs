//! Carries out the requests of a dispatcher: a consumer for each subscription, and calls that settle its leases.
//!
//! # Invariants
//! - After a subscription has left or was opened again, nothing more is heard from its old consumer.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::{self, BoxStream, FuturesUnordered, SelectAll};
use tokio::time::Instant;
use z4_task_shard::{ConsumerOrigin, DisconnectReason};
use z4_tasks::TaskTypes;
use z4_tasks::outcome::CommandRefusal;
use z4_types::limits::{CONSUMER_OUTBOX_BYTES_MAX, CONSUMER_SILENCE_MS_MIN};
use z4_types::{DurationMs, Failure, LeaseToken, QueueName};
use z4_worker::dispatch::{self, HandlerId, LeaderRequest, SettleResponse, SubscriptionKey};
use z4_worker::{CreditGroup, LeaseKey, SubscriptionPriority};

use super::outcome::Outcome;
use crate::consumers::{Consumer, ConsumerEvent, DeliveryStream, SubscribeRequest, release};
use crate::session::Session;
use crate::tasks::{WorkerAnswer, WorkerSettlement};

/// A consumer's credit for bytes. It is filled up when half is used, because the outbox is what limits memory here.
const CREDIT_BYTES: u64 = 2 * CONSUMER_OUTBOX_BYTES_MAX as u64;
/// Small tasks count as this many bytes, so that the memory pool is checked every few thousand tasks.
const TASK_WEIGHT_MIN: usize = 8 << 10;
/// After an ack hits the follow-up limit, we check for room before each proposal for this long.
const BACKED_UP_FOR: Duration = Duration::from_secs(10);

/// How the consumers of a handler are opened.
#[derive(Debug, Clone, Default)]
pub struct ConsumeOptions {
    /// The name that `explain` shows. If it is empty, it is made from the worker's origin.
    pub name: String,
    /// The duration of the leases, or zero for that of each queue.
    pub lease: DurationMs,
    /// The task types that the handler takes.
    pub types: TaskTypes,
}

/// What has happened to a subscription.
pub(super) enum Event {
    /// Its consumer is open, with leases of this duration, and perhaps with shared credit.
    Opened(DurationMs, Option<CreditGroup>),
    Arrived(ConsumerEvent),
    /// Tasks have arrived, but there was no memory for any of them.
    Throttled,
    Closed(Failure),
    Answered(Result<SettleResponses, Failure>),
}

/// What a call has answered to some settlements.
pub(super) struct SettleResponses {
    pub(super) each: Vec<SettleResponse>,
    /// Why an ack does not count. The handler has returned by then, so only the worker's log can say it.
    pub(super) refused_follow_ups: Option<String>,
    /// What an ack is waiting for, if any has to wait.
    pub(super) obstacle: Option<AckObstacle>,
}

/// Why an ack has to wait.
pub(super) enum AckObstacle {
    DiskFull,
    FollowUpsBackedUp,
    Quota(Failure),
}

impl SettleResponses {
    fn of(answers: &[WorkerAnswer]) -> Self {
        let refused_follow_ups = answers.iter().find_map(|answer| match answer {
            WorkerAnswer::Settled(Err(CommandRefusal::FollowUpsRefused(why))) => Some(why.clone()),
            _ => None,
        });
        let obstacle = answers.iter().find_map(|answer| match answer {
            WorkerAnswer::Settled(Err(CommandRefusal::NoRoomForResult(_))) => Some(AckObstacle::DiskFull),
            WorkerAnswer::Settled(Err(CommandRefusal::FollowUpsBackedUp(_))) => {
                Some(AckObstacle::FollowUpsBackedUp)
            }
            WorkerAnswer::OverQuota(failure) => Some(AckObstacle::Quota(failure.clone())),
            WorkerAnswer::Settled(_) | WorkerAnswer::AwaitsResend => None,
        });
        let each = answers.iter().map(|answer| match answer {
            WorkerAnswer::Settled(settled) => z4_task_shard::answer_of(settled),
            WorkerAnswer::OverQuota(_) | WorkerAnswer::AwaitsResend => SettleResponse::TryAgain,
        });
        Self { each: each.collect(), refused_follow_ups, obstacle }
    }
}

/// What becomes of the tasks whose acks were shed.
#[derive(Clone, Copy)]
pub(super) enum ShedAckAction {
    /// They stay leased until the worker sends the acks again.
    AwaitResend,
    /// They are released, because the worker has said goodbye.
    Release,
    /// We leave them alone, because the worker may have taken its acks to another host.
    Forget,
}

/// A consumer that is open, or is being opened.
struct Subscription {
    consumer: Option<Consumer>,
    /// Ends the opening, and later the arrivals.
    abort: AbortHandle,
    /// Whether its byte credit has been granted.
    has_started: bool,
    /// How much of its credit for bytes it has used.
    used_bytes: u64,
    /// The priority of its credit group, if it has one.
    shared_at: Option<SubscriptionPriority>,
}

/// Credit that was used by tasks which we gave back. The dispatcher still counts it as unused.
#[derive(Default)]
struct OwedCredit {
    tasks: u32,
    /// Whether we have already granted part of the owed credit, and are waiting for a delivery to use it.
    has_granted: bool,
}

type Call<T> = BoxFuture<'static, (SubscriptionKey, Result<T, Failure>)>;

/// The consumers and calls of one worker.
pub(super) struct Subscriptions {
    pub(super) session: Session,
    id: String,
    origin: ConsumerOrigin,
    /// The epoch of the last consumer. That of the worker is in the upper half, so its next host always wins.
    epoch: u64,
    pub(super) shortest_lease: Option<DurationMs>,
    /// How many more tasks fit in memory. Excess tasks are released, so that other workers can run them.
    task_room: usize,
    owed_credit: BTreeMap<SubscriptionKey, OwedCredit>,
    /// When an ack last had to wait because too many follow-ups were pending.
    backed_up_at: Option<Instant>,
    pub(super) shed_ack_action: ShedAckAction,
    may_open: bool,

    subscriptions: BTreeMap<SubscriptionKey, Subscription>,
    opening: FuturesUnordered<Abortable<Call<(Consumer, DeliveryStream)>>>,
    settling: FuturesUnordered<Call<SettleResponses>>,
    arrivals: SelectAll<BoxStream<'static, (SubscriptionKey, Result<ConsumerEvent, Failure>)>>,
}

impl Subscriptions {
    pub(super) fn new(session: Session, id: String, epoch: u32, origin: ConsumerOrigin) -> Self {
        Self {
            session,
            id,
            origin,
            epoch: u64::from(epoch) << 32,
            shortest_lease: None,
            task_room: 0,
            owed_credit: BTreeMap::new(),
            backed_up_at: None,
            shed_ack_action: ShedAckAction::AwaitResend,
            may_open: true,
            subscriptions: BTreeMap::new(),
            opening: FuturesUnordered::new(),
            settling: FuturesUnordered::new(),
            arrivals: SelectAll::new(),
        }
    }

    pub(super) fn carry_out(
        &mut self,
        key: SubscriptionKey,
        request: LeaderRequest<Outcome>,
        consuming: Option<&ConsumeOptions>,
        shares_credit: bool,
    ) {
        let consumer = self.subscriptions.get(&key).and_then(|subscription| subscription.consumer.as_ref());
        match request {
            LeaderRequest::Open { .. } if !self.may_open => {}
            LeaderRequest::Open { queue, held, priority } => self.open(
                key,
                queue,
                held,
                shares_credit.then_some(priority),
                consuming.cloned().unwrap_or_default(),
            ),
            LeaderRequest::Credit(tasks) => {
                consumer.into_iter().for_each(|consumer| consumer.grant(tasks, 0))
            }
            LeaderRequest::Drain => consumer.into_iter().for_each(Consumer::close),
            LeaderRequest::Settle(verdicts) => {
                self.settle(key, verdicts, consuming.map_or(DurationMs(0), |consuming| consuming.lease));
            }
            LeaderRequest::Leave => self.close(key, DisconnectReason::Goodbye),
        }
    }

    /// Grants an open consumer its byte credit, once. It gets no tasks until then.
    pub(super) fn start_deliveries(&mut self, key: SubscriptionKey) {
        if let Some(Subscription { consumer: Some(consumer), has_started, .. }) =
            self.subscriptions.get_mut(&key)
            && !std::mem::replace(has_started, true)
        {
            consumer.grant(0, CREDIT_BYTES);
        }
    }

    /// Sets how many more tasks the stream may accept, and restores credit within that limit.
    pub(super) fn set_task_room(&mut self, tasks: usize) {
        self.task_room = tasks;
        if tasks == 0 {
            return;
        }
        self.owed_credit.retain(|key, owed| {
            let Some(Subscription { consumer: Some(consumer), .. }) = self.subscriptions.get(key) else {
                return false;
            };
            if !std::mem::replace(&mut owed.has_granted, true) {
                let granted = owed.tasks.min(u32::try_from(tasks).unwrap_or(u32::MAX));
                consumer.grant(granted, 0);
                owed.tasks -= granted;
            }
            owed.tasks > 0
        });
    }

    pub(super) fn is_throttled(&self) -> bool {
        !self.owed_credit.is_empty()
    }

    /// Opens no more consumers, because the worker may have moved to another host. A new leader would not know that we
    /// are outdated, and would take back the leases that the worker has received since.
    pub(super) fn stop_opening(&mut self) {
        self.may_open = false;
        for (_, opening) in self.subscriptions.extract_if(.., |_, each| each.consumer.is_none()) {
            opening.abort.abort();
        }
    }

    /// Closes all consumers. Tasks that were not taken from them are given back.
    pub(super) fn depart(&mut self, how: DisconnectReason) {
        let silence = self.shortest_lease.unwrap_or_default().max(DurationMs(CONSUMER_SILENCE_MS_MIN));
        while let Some((&key, subscription)) = self.subscriptions.first_key_value() {
            // A worker counts as silent after its shortest lease duration. Its longer leases have time left.
            let lease = subscription.consumer.as_ref().map(|consumer| consumer.lease);
            let has_time_left = how == DisconnectReason::Silent && lease > Some(silence);
            self.close(key, if has_time_left { DisconnectReason::Displaced } else { how });
        }
        self.arrivals.clear();
    }

    /// Returns the next event. It takes tasks only while there is `room`, and subtracts their bytes.
    pub(super) fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
        room: &mut usize,
    ) -> Poll<(SubscriptionKey, Event)> {
        // A revocation says more than the refusal that follows it, so these come first.
        if *room > 0
            && let Poll::Ready(Some((key, arrival))) = self.arrivals.poll_next_unpin(cx)
        {
            let event = arrival.map(|arrival| self.arrived(key, arrival, room));
            return Poll::Ready((key, event.unwrap_or_else(|failure| self.failed(key, failure))));
        }

        while let Poll::Ready(Some(opened)) = self.opening.poll_next_unpin(cx) {
            match opened {
                Ok((key, Ok((consumer, arrivals)))) => {
                    return Poll::Ready((key, self.opened(key, consumer, arrivals)));
                }
                Ok((key, Err(failure))) => return Poll::Ready((key, self.failed(key, failure))),
                Err(_aborted) => {}
            }
        }

        let Poll::Ready(Some((key, answers))) = self.settling.poll_next_unpin(cx) else {
            return Poll::Pending;
        };
        if let Ok(SettleResponses { obstacle: Some(AckObstacle::FollowUpsBackedUp), .. }) = answers {
            self.backed_up_at = Some(Instant::now());
        }
        Poll::Ready((key, Event::Answered(answers)))
    }

    fn open(
        &mut self,
        key: SubscriptionKey,
        queue: QueueName,
        held: Option<Vec<LeaseToken>>,
        shared_at: Option<SubscriptionPriority>,
        consuming: ConsumeOptions,
    ) {
        self.close(key, DisconnectReason::Displaced);
        self.epoch += 1;
        let request = SubscribeRequest {
            queue,
            name: consuming.name,
            id: format!("{}/{}", self.id, key.handler.0),
            lease: consuming.lease,
            epoch: self.epoch,
            keep_leases: false,
            held,
            is_managed: true,
            types: consuming.types,
            credit_group: shared_at.map(|priority| self.credit_group(key.handler, priority)),
            origin: self.origin.clone(),
        };

        let session = self.session.clone();
        let call: Call<_> = Box::pin(async move { (key, session.call().tasks().consume(request).await) });
        let (call, abort) = abortable(call);
        self.opening.push(call);
        self.subscriptions.insert(
            key,
            Subscription { consumer: None, abort, has_started: false, used_bytes: 0, shared_at },
        );
    }

    /// Returns a number that no other stream, handler or priority has. Nobody can guess it without the worker's id.
    fn credit_group(&self, handler: HandlerId, priority: SubscriptionPriority) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.session.claim().user, &self.id, self.epoch >> 32, handler.0, priority).hash(&mut hasher);
        hasher.finish()
    }

    fn opened(&mut self, key: SubscriptionKey, consumer: Consumer, mut arrivals: DeliveryStream) -> Event {
        let lease = consumer.lease;
        self.shortest_lease = Some(self.shortest_lease.map_or(lease, |shortest| shortest.min(lease)));

        let (arrivals, abort) = stream::abortable(stream::poll_fn(move |cx| arrivals.poll_next(cx)));
        self.arrivals.push(arrivals.map(move |arrival| (key, arrival)).boxed());

        let shared_at = self.subscriptions.get(&key).and_then(|opening| opening.shared_at);
        let group = shared_at.map(|priority| CreditGroup { shard: consumer.shard, priority });
        self.subscriptions.insert(
            key,
            Subscription { consumer: Some(consumer), abort, has_started: false, used_bytes: 0, shared_at },
        );
        Event::Opened(lease, group)
    }

    fn arrived(&mut self, key: SubscriptionKey, arrival: ConsumerEvent, room: &mut usize) -> Event {
        let ConsumerEvent::Tasks(mut tasks) = arrival else { return Event::Arrived(arrival) };
        if let Some(Subscription { consumer: Some(consumer), used_bytes, .. }) =
            self.subscriptions.get_mut(&key)
        {
            *room = room.saturating_sub(tasks.iter().map(|task| task.weight().max(TASK_WEIGHT_MIN)).sum());
            *used_bytes += tasks.iter().map(|task| task.body.payload.len() as u64).sum::<u64>();
            if *used_bytes >= CREDIT_BYTES / 2 {
                consumer.grant(0, std::mem::take(used_bytes));
            }
        }

        self.note_credit_used(key);
        if tasks.len() > self.task_room {
            let excess = tasks.split_off(self.task_room);
            self.owed_credit.entry(key).or_default().tasks += excess.len() as u32;
            release(self.session.service(), excess);
            if tasks.is_empty() {
                return Event::Throttled;
            }
        }
        self.task_room -= tasks.len();
        Event::Arrived(ConsumerEvent::Tasks(tasks))
    }

    /// Lets more owed credit follow after a delivery. In a group, any member may have used what was granted.
    fn note_credit_used(&mut self, receiver: SubscriptionKey) {
        let group_of = |key: &SubscriptionKey| {
            let subscription = self.subscriptions.get(key)?;
            Some((key.handler, subscription.shared_at?, subscription.consumer.as_ref()?.shard))
        };
        for (key, owed) in self.owed_credit.iter_mut().filter(|(_, owed)| owed.has_granted) {
            let shares_credit = group_of(key).is_some_and(|group| Some(group) == group_of(&receiver));
            owed.has_granted = *key != receiver && !shares_credit;
        }
    }

    fn failed(&mut self, key: SubscriptionKey, failure: Failure) -> Event {
        self.close(key, DisconnectReason::Displaced);
        Event::Closed(failure)
    }

    fn close(&mut self, key: SubscriptionKey, how: DisconnectReason) {
        let Some(Subscription { consumer, abort, .. }) = self.subscriptions.remove(&key) else { return };
        abort.abort();
        self.owed_credit.remove(&key);
        if let Some(consumer) = consumer {
            consumer.depart(how);
        }
    }

    fn settle(
        &mut self,
        key: SubscriptionKey,
        verdicts: Vec<(LeaseKey, dispatch::LeaseVerdict<Outcome>)>,
        ttl: DurationMs,
    ) {
        let convert = |(lease, verdict): (LeaseKey, dispatch::LeaseVerdict<Outcome>)| {
            let is_shed = matches!(&verdict, dispatch::LeaseVerdict::Outcome(outcome) if outcome.is_shed());
            match self.shed_ack_action {
                ShedAckAction::AwaitResend if is_shed => WorkerSettlement::KeepLease(lease.id, lease.token),
                ShedAckAction::Forget if is_shed => WorkerSettlement::Forget(lease.id, lease.token),
                _ => {
                    let unpack = |outcome: Outcome| (outcome.verdict, outcome.report);
                    WorkerSettlement::Store(z4_task_shard::settlement_of(lease, verdict, ttl, unpack))
                }
            }
        };
        let settlements = verdicts.into_iter().map(convert).collect();

        let may_be_backed_up = self.backed_up_at.is_some_and(|at| at.elapsed() < BACKED_UP_FOR);
        let session = self.session.clone();
        self.settling.push(Box::pin(async move {
            let answers = session.call().tasks().settle_for_worker(settlements, ttl, may_be_backed_up).await;
            (key, answers.map(|answers| SettleResponses::of(&answers)))
        }));
    }
}
