//! How the queues of a pool share its slots: which subscription gets credit, and whose task begins next.
//!
//! Credit cannot be taken back, and we do not know which queues have tasks. If we split the free slots among all
//! subscriptions, empty queues would keep slots idle. If we offered every slot to every subscription, order and weights
//! would mean nothing. So we guess from the last delivery:
//!
//! - A *wet* subscription has used up what it was given, so it probably has more. Credit for it reserves a slot. The
//!   free slots are dealt to the wet subscriptions by rank and weight.
//! - A *dry* subscription has left credit unused. It may fill all free slots, and reserves none. If several dry
//!   subscriptions deliver at once, the pool holds too much for a moment, and gives back what it does not begin soon.
//!
//! A dry subscription gets no credit while a subscription of a better rank is wet, or is new and has not shown yet
//! whether it has tasks.
//!
//! With one subscription, both cases are the same: its credit is the number of free slots.

use std::collections::{BTreeMap, VecDeque};

use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{DurationMs, Millis};

use crate::{Delivery, IsolationMode, LeaseKey, PoolAction, SubscriptionId, SubscriptionPriority};

/// A queue with tasks answers within one commit. So a subscription is dry if its credit has been unused for two round
/// trips, but at least and at most for this many milliseconds.
const DRY_AFTER_MS: (u64, u64) = (50, 1_000);

/// How long a new subscription may take to connect and deliver, before subscriptions of worse ranks stop waiting for
/// it.
const TRIAL: DurationMs = DurationMs(300);

/// A task that has not begun.
#[derive(Debug)]
pub(crate) struct ReadyTask<T, P> {
    pub(crate) lease: LeaseKey,
    pub(crate) care: IsolationMode,
    pub(crate) interruptions: u32,
    pub(crate) expires_soon: bool,
    pub(crate) has_time_limit: bool,
    pub(crate) time_limit: Option<DurationMs>,
    pub(crate) since: Millis,
    pub(crate) payload: P,
    pub(crate) task: T,
}

impl<T, P> ReadyTask<T, P> {
    pub(crate) fn new(delivery: Delivery<T, P>, subscription: SubscriptionId, since: Millis) -> Self {
        Self {
            lease: LeaseKey { id: delivery.id, subscription, token: delivery.token },
            care: delivery.care,
            interruptions: delivery.interruptions,
            expires_soon: delivery.expires_soon,
            has_time_limit: delivery.has_time_limit,
            time_limit: delivery.time_limit,
            since,
            payload: delivery.payload,
            task: delivery.task,
        }
    }

    /// Returns whether it should run alone. `care` is not enough, because a forking handler ignores two interruptions.
    pub(crate) fn is_suspect(&self) -> bool {
        self.care == IsolationMode::Isolate && self.interruptions >= INTERRUPTIONS_TO_ISOLATE.into()
    }
}

/// The two things for which subscriptions take turns. Each has its own round.
#[derive(Debug, Clone, Copy)]
enum Turn {
    Credit,
    Begin,
}

#[derive(Debug)]
struct Subscription<T, P> {
    share: SubscriptionPriority,
    connected: bool,
    wet: bool,
    /// Until when the subscription is new, unless it delivers. `None`: it has not been dealt with yet.
    new_until: Option<Millis>,
    dry_after: DurationMs,
    /// The unused credit, as it was given: when and how much, the oldest first.
    grants: VecDeque<(Millis, u32)>,
    /// Invariant: the sum of `grants`.
    credit: u32,
    /// The oldest first.
    ready: VecDeque<ReadyTask<T, P>>,
    /// For each kind of turn, how far the subscription is behind its share.
    owed: [i64; 2],
}

impl<T, P> Subscription<T, P> {
    fn wants(&self, turn: Turn) -> bool {
        match turn {
            Turn::Credit => self.wet,
            Turn::Begin => !self.ready.is_empty(),
        }
    }

    fn dries_at(&self) -> Option<Millis> {
        self.grants.front().filter(|_| self.wet).map(|(since, _)| *since + self.dry_after)
    }
}

#[derive(Debug)]
pub(crate) struct Subscriptions<T, P> {
    subscriptions: BTreeMap<SubscriptionId, Subscription<T, P>>,
    next: u64,
}

impl<T, P> Subscriptions<T, P> {
    pub(crate) fn new() -> Self {
        Self { subscriptions: BTreeMap::new(), next: 0 }
    }

    pub(crate) fn add(&mut self, share: SubscriptionPriority) -> SubscriptionId {
        let id = SubscriptionId(self.next);
        self.next += 1;
        let subscription = Subscription {
            share: SubscriptionPriority { weight: share.weight.max(1), ..share },
            connected: false,
            wet: false,
            new_until: None,
            dry_after: DurationMs(DRY_AFTER_MS.0),
            grants: VecDeque::new(),
            credit: 0,
            ready: VecDeque::new(),
            owed: [0; 2],
        };
        self.subscriptions.insert(id, subscription);
        id
    }

    pub(crate) fn set_share(&mut self, subscription: SubscriptionId, share: SubscriptionPriority) {
        self.subscriptions.entry(subscription).and_modify(|subscription| {
            subscription.share = SubscriptionPriority { weight: share.weight.max(1), ..share }
        });
    }

    pub(crate) fn remove(&mut self, subscription: SubscriptionId) {
        self.subscriptions.remove(&subscription);
    }

    pub(crate) fn has(&self, subscription: SubscriptionId) -> bool {
        self.subscriptions.contains_key(&subscription)
    }

    /// Notes that a stream has begun or ended. Credit belongs to one stream.
    pub(crate) fn set_connected(&mut self, subscription: SubscriptionId, connected: bool) {
        if let Some(subscription) = self.subscriptions.get_mut(&subscription) {
            (subscription.connected, subscription.wet, subscription.credit) = (connected, false, 0);
            subscription.grants.clear();
        }
    }

    pub(crate) fn round_trip(&mut self, subscription: SubscriptionId, took: DurationMs) {
        if let Some(subscription) = self.subscriptions.get_mut(&subscription) {
            // It rises at once and falls slowly, because round trips vary.
            let wanted = took.0.saturating_mul(2).max(subscription.dry_after.0 * 7 / 8);
            subscription.dry_after = DurationMs(wanted.clamp(DRY_AFTER_MS.0, DRY_AFTER_MS.1));
        }
    }

    /// Notes that one delivery has used the credit for `tasks`.
    pub(crate) fn used(&mut self, subscription: SubscriptionId, mut tasks: u32) {
        let Some(subscription) = self.subscriptions.get_mut(&subscription) else { return };
        subscription.new_until = Some(Millis(0));
        // Later grants may not have reached the server yet. So only a grant that is used in part shows an empty queue.
        while tasks > 0
            && let Some((_, left)) = subscription.grants.front_mut()
        {
            let used = tasks.min(*left);
            (tasks, *left, subscription.credit) = (tasks - used, *left - used, subscription.credit - used);
            subscription.wet = *left == 0;
            if subscription.wet {
                subscription.grants.pop_front();
            }
        }
    }

    /// Gives credit for `free` slots.
    pub(crate) fn deal(&mut self, free: u32, now: Millis, actions: &mut Vec<PoolAction<T>>) {
        let mut given = BTreeMap::new();
        let (mut room, mut wet) = (free, 0);
        let mut best = None;
        for subscription in self.subscriptions.values_mut() {
            subscription.wet &= subscription.dries_at().is_none_or(|at| now < at);
            let new_until = subscription.new_until.get_or_insert(now + TRIAL);
            if *new_until <= now {
                *new_until = Millis(0);
            }
            if subscription.wet || *new_until > now {
                best = Some(best.map_or(subscription.share.rank, |best| subscription.share.rank.min(best)));
            }
        }
        for (id, subscription) in &self.subscriptions {
            if subscription.wet {
                room = room.saturating_sub(subscription.credit);
                wet += 1;
            } else if subscription.connected
                && subscription.credit < free
                && best.is_none_or(|best| subscription.share.rank <= best)
            {
                given.insert(*id, free - subscription.credit);
            }
        }
        while room > 0
            && let Some(id) = self.take_turn(Turn::Credit)
        {
            let tasks = if wet == 1 { room } else { 1 };
            *given.entry(id).or_default() += tasks;
            room -= tasks;
        }
        for (id, tasks) in given {
            let subscription = self.subscriptions.get_mut(&id).expect("it was just seen");
            subscription.credit += tasks;
            subscription.grants.push_back((now, tasks));
            actions.push(PoolAction::Credit { subscription: id, tasks });
        }
    }

    /// Returns when a wet or new subscription becomes dry, so that its slots can go to another subscription.
    pub(crate) fn dries_at(&self) -> Option<Millis> {
        let new = self
            .subscriptions
            .values()
            .filter_map(|subscription| subscription.new_until)
            .filter(|until| until.0 > 0);
        self.subscriptions
            .values()
            .filter_map(Subscription::dries_at)
            .chain(new)
            .min()
            .filter(|_| self.subscriptions.len() > 1)
    }

    pub(crate) fn ready(&self) -> usize {
        self.subscriptions.values().map(|subscription| subscription.ready.len()).sum()
    }

    /// Returns since when the oldest ready task has been waiting.
    pub(crate) fn oldest(&self) -> Option<Millis> {
        self.subscriptions
            .values()
            .filter_map(|subscription| subscription.ready.front())
            .map(|ready| ready.since)
            .min()
    }

    pub(crate) fn push(&mut self, ready: ReadyTask<T, P>) {
        self.subscriptions
            .get_mut(&ready.lease.subscription)
            .expect("the pool has checked the subscription")
            .ready
            .push_back(ready);
    }

    /// Returns the task that `pop` would return.
    pub(crate) fn peek(&self) -> Option<&ReadyTask<T, P>> {
        self.subscriptions[&self.whose_turn(Turn::Begin)?].ready.front()
    }

    pub(crate) fn pop(&mut self) -> Option<ReadyTask<T, P>> {
        let id = self.take_turn(Turn::Begin)?;
        self.subscriptions.get_mut(&id)?.ready.pop_front()
    }

    /// Forgets a ready task.
    pub(crate) fn forget(&mut self, lease: LeaseKey) {
        if let Some(subscription) = self.subscriptions.get_mut(&lease.subscription)
            && let Some(index) = subscription.ready.iter().position(|ready| ready.lease == lease)
        {
            subscription.ready.remove(index);
        }
    }

    /// Gives back the oldest tasks of each subscription, as long as they are `unwanted`. Returns whether there were
    /// any.
    pub(crate) fn give_back(
        &mut self,
        unwanted: impl Fn(&ReadyTask<T, P>) -> bool,
        actions: &mut Vec<PoolAction<T>>,
    ) -> bool {
        let before = actions.len();
        for subscription in self.subscriptions.values_mut() {
            while let Some(ready) = subscription.ready.front().filter(|ready| unwanted(ready)) {
                actions.push(PoolAction::GiveBack(ready.lease));
                subscription.ready.pop_front();
            }
        }
        actions.len() > before
    }

    /// Returns the subscription of the best rank that is furthest behind its share.
    fn whose_turn(&self, turn: Turn) -> Option<SubscriptionId> {
        let wanting = self.subscriptions.iter().filter(|(_, subscription)| subscription.wants(turn));
        let order = |subscription: &Subscription<T, P>| {
            (
                subscription.share.rank,
                -subscription.owed[turn as usize] - i64::from(subscription.share.weight),
            )
        };
        wanting.min_by_key(|(_, subscription)| order(subscription)).map(|(id, _)| *id)
    }

    /// Smooth weighted round robin, as in nginx: every rival gains its weight, and the chosen one pays for all.
    fn take_turn(&mut self, turn: Turn) -> Option<SubscriptionId> {
        let chosen = self.whose_turn(turn)?;
        let rank = self.subscriptions[&chosen].share.rank;
        let mut total = 0;
        for subscription in self
            .subscriptions
            .values_mut()
            .filter(|subscription| subscription.wants(turn) && subscription.share.rank == rank)
        {
            subscription.owed[turn as usize] += i64::from(subscription.share.weight);
            total += i64::from(subscription.share.weight);
        }
        self.subscriptions.get_mut(&chosen)?.owed[turn as usize] -= total;
        Some(chosen)
    }
}
