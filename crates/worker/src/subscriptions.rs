//! The queues of a pool, and whose task begins next.
//!
//! A pool can have two thousand queues, of which few have tasks. So nothing here visits the idle ones.
//!
//! # Not here
//! - Which subscription gets credit: `credit.rs`.

use std::collections::{BTreeMap, VecDeque};

use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{DurationMs, Millis};

use crate::credit::CreditLanes;
use crate::round_robin::{next_turn, take_turn};
use crate::{
    CreditGroup, Delivery, IsolationMode, LeaseKey, PoolAction, SubscriptionId, SubscriptionPriority,
};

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

#[derive(Debug)]
struct Subscription {
    share: SubscriptionPriority,
    /// How far the subscription is behind its share of the tasks that begin. Not used while it has a [`Backlog`].
    owed: i64,
}

/// The tasks of one subscription that have not begun.
#[derive(Debug)]
struct Backlog<T, P> {
    share: SubscriptionPriority,
    owed: i64,
    /// The oldest first. Invariant: not empty.
    tasks: VecDeque<ReadyTask<T, P>>,
}

#[derive(Debug)]
pub(crate) struct Subscriptions<T, P> {
    pub(crate) credit: CreditLanes,
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
    backlogs: BTreeMap<SubscriptionId, Backlog<T, P>>,
    next: u64,
}

impl<T, P> Subscriptions<T, P> {
    pub(crate) fn new() -> Self {
        Self {
            credit: CreditLanes::default(),
            subscriptions: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            next: 0,
        }
    }

    pub(crate) fn add(&mut self, share: SubscriptionPriority) -> SubscriptionId {
        let id = SubscriptionId(self.next);
        self.next += 1;
        self.subscriptions.insert(id, Subscription { share, owed: 0 });
        self.credit.begin_trial(id);
        self.set_share(id, share);
        id
    }

    pub(crate) fn set_share(&mut self, id: SubscriptionId, share: SubscriptionPriority) {
        let share = SubscriptionPriority { weight: share.weight.max(1), ..share };
        self.subscriptions.entry(id).and_modify(|subscription| subscription.share = share);
        self.backlogs.entry(id).and_modify(|backlog| backlog.share = share);
        self.credit.set_share(id, share);
    }

    pub(crate) fn remove(&mut self, id: SubscriptionId) {
        self.subscriptions.remove(&id);
        self.backlogs.remove(&id);
        self.credit.remove(id);
    }

    pub(crate) fn has(&self, id: SubscriptionId) -> bool {
        self.subscriptions.contains_key(&id)
    }

    pub(crate) fn connect(&mut self, id: SubscriptionId, group: Option<CreditGroup>) {
        if let Some(subscription) = self.subscriptions.get(&id) {
            self.credit.connect(id, subscription.share, group);
        }
    }

    /// Returns when a wet or new subscription becomes dry, so that its slots can go to another subscription.
    pub(crate) fn dries_at(&self) -> Option<Millis> {
        self.credit.dries_at().filter(|_| self.subscriptions.len() > 1)
    }

    pub(crate) fn ready(&self) -> usize {
        self.backlogs.values().map(|backlog| backlog.tasks.len()).sum()
    }

    /// Returns since when the oldest ready task has been waiting.
    pub(crate) fn oldest(&self) -> Option<Millis> {
        self.backlogs.values().filter_map(|backlog| backlog.tasks.front()).map(|ready| ready.since).min()
    }

    pub(crate) fn push(&mut self, ready: ReadyTask<T, P>) {
        let backlog = self.backlogs.entry(ready.lease.subscription).or_insert_with_key(|id| {
            let Subscription { share, owed } = self.subscriptions[id];
            Backlog { share, owed, tasks: VecDeque::new() }
        });
        backlog.tasks.push_back(ready);
    }

    /// Returns the task that `pop` would return.
    pub(crate) fn peek(&self) -> Option<&ReadyTask<T, P>> {
        let id = next_turn(self.backlogs.iter().map(|(id, backlog)| (*id, backlog.share, backlog.owed)))?;
        self.backlogs[&id].tasks.front()
    }

    pub(crate) fn pop(&mut self) -> Option<ReadyTask<T, P>> {
        let id = take_turn(&mut self.backlogs, |backlog| Some((backlog.share, &mut backlog.owed)))?;
        let ready = self.backlogs.get_mut(&id)?.tasks.pop_front();
        self.drop_if_empty(id);
        ready
    }

    /// Forgets a ready task.
    pub(crate) fn forget(&mut self, lease: LeaseKey) {
        if let Some(backlog) = self.backlogs.get_mut(&lease.subscription)
            && let Some(index) = backlog.tasks.iter().position(|ready| ready.lease == lease)
        {
            backlog.tasks.remove(index);
            self.drop_if_empty(lease.subscription);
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
        let mut emptied = Vec::new();
        for (id, backlog) in &mut self.backlogs {
            while let Some(ready) = backlog.tasks.front().filter(|ready| unwanted(ready)) {
                actions.push(PoolAction::GiveBack(ready.lease));
                backlog.tasks.pop_front();
            }
            emptied.extend(backlog.tasks.is_empty().then_some(*id));
        }
        for id in emptied {
            self.drop_if_empty(id);
        }
        actions.len() > before
    }

    fn drop_if_empty(&mut self, id: SubscriptionId) {
        if let Some(owed) =
            self.backlogs.get(&id).filter(|backlog| backlog.tasks.is_empty()).map(|backlog| backlog.owed)
        {
            self.backlogs.remove(&id);
            self.subscriptions.entry(id).and_modify(|subscription| subscription.owed = owed);
        }
    }
}
