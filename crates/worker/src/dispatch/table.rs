//! The subscriptions of a handler, indexed so that a step visits only those that have changed or are due.
//!
//! # Invariants
//! - Every mutable access marks its subscription as changed.
//! - The indexes and totals describe each subscription as of its last step.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::Millis;

use super::subscription::Subscription;
use super::types::{LeaderRequest, SubscriptionKey};
use crate::SubscriptionId;

/// What one subscription contributes to the timers and totals.
#[derive(Debug, Clone, Copy, Default)]
struct SubscriptionSummary {
    timer: Option<Millis>,
    waiting_bytes: usize,
    outbox_capacity: usize,
}

#[derive(Debug)]
pub(super) struct SubscriptionTable<O> {
    all: BTreeMap<SubscriptionId, (Subscription<O>, SubscriptionSummary)>,
    changed: BTreeSet<SubscriptionId>,
    timers: BTreeSet<(Millis, SubscriptionId)>,
    unopened: BTreeSet<SubscriptionId>,
    unsettled: BTreeSet<SubscriptionId>,
    leaderless: BTreeSet<SubscriptionId>,
    /// The subscriptions with credit that their leaders have not got yet.
    with_credit: BTreeSet<SubscriptionId>,
    refusing_credit: BTreeSet<SubscriptionId>,
    pub(super) waiting_bytes: usize,
    pub(super) outbox_capacity: usize,
    /// How often a subscription was stepped.
    #[cfg(test)]
    pub(super) visits: usize,
}

impl<O: Clone> SubscriptionTable<O> {
    pub(super) fn new() -> Self {
        Self {
            all: BTreeMap::new(),
            changed: BTreeSet::new(),
            timers: BTreeSet::new(),
            unopened: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            leaderless: BTreeSet::new(),
            with_credit: BTreeSet::new(),
            refusing_credit: BTreeSet::new(),
            waiting_bytes: 0,
            outbox_capacity: 0,
            #[cfg(test)]
            visits: 0,
        }
    }

    pub(super) fn insert(&mut self, id: SubscriptionId, subscription: Subscription<O>) {
        self.all.insert(id, (subscription, SubscriptionSummary::default()));
        self.changed.insert(id);
    }

    pub(super) fn get(&self, id: SubscriptionId) -> Option<&Subscription<O>> {
        self.all.get(&id).map(|(subscription, _)| subscription)
    }

    pub(super) fn get_mut(&mut self, id: SubscriptionId) -> Option<&mut Subscription<O>> {
        let (subscription, _) = self.all.get_mut(&id)?;
        self.changed.insert(id);
        Some(subscription)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (SubscriptionId, &Subscription<O>)> {
        self.all.iter().map(|(id, (subscription, _))| (*id, subscription))
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn are_all_open(&self) -> bool {
        self.unopened.is_empty()
    }

    pub(super) fn are_all_settled(&self) -> bool {
        self.unsettled.is_empty()
    }

    pub(super) fn first_leaderless(&self) -> Option<&Subscription<O>> {
        self.get(*self.leaderless.first()?)
    }

    pub(super) fn timer(&self) -> Option<Millis> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Calls `step` for each subscription that has changed or is due, and removes those for which it returns false.
    pub(super) fn step(&mut self, now: Millis, mut step: impl FnMut(&mut Subscription<O>) -> bool) {
        self.changed.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| *id));
        while let Some(id) = self.changed.pop_first() {
            #[cfg(test)]
            {
                self.visits += 1;
            }
            let (subscription, summary) = self.all.get_mut(&id).expect("only known subscriptions change");
            let stays = step(subscription);

            let mut new = SubscriptionSummary::default();
            if stays {
                new.timer = subscription.timer(now);
                new.waiting_bytes = subscription.waiting_bytes;
                new.outbox_capacity = subscription.outbox_capacity();
            }
            let old = std::mem::replace(summary, new);
            self.waiting_bytes = self.waiting_bytes + new.waiting_bytes - old.waiting_bytes;
            self.outbox_capacity = self.outbox_capacity + new.outbox_capacity - old.outbox_capacity;
            if old.timer != new.timer {
                if let Some(at) = old.timer {
                    self.timers.remove(&(at, id));
                }
                self.timers.extend(new.timer.map(|at| (at, id)));
            }

            set_member(&mut self.unopened, id, stays && !subscription.is_open());
            set_member(&mut self.unsettled, id, stays && !subscription.is_settled());
            set_member(&mut self.leaderless, id, stays && subscription.has_lost_its_leader());
            set_member(&mut self.with_credit, id, stays && subscription.credit > 0);
            set_member(&mut self.refusing_credit, id, stays && subscription.refuses_credit(now));
            if !stays {
                self.all.remove(&id);
            }
        }
    }

    /// Passes credit on to the leaders, unless a subscription that could use it refuses that. Call it after a step.
    pub(super) fn send_credit(&mut self, requests: &mut Vec<(SubscriptionKey, LeaderRequest<O>)>) {
        self.with_credit.retain(|id| {
            let is_refused = match self.all[id].0.group {
                None => self.refusing_credit.contains(id),
                group => self.refusing_credit.iter().any(|other| self.all[other].0.group == group),
            };
            if !is_refused {
                let (subscription, _) = self.all.get_mut(id).expect("it was just seen");
                requests.push((
                    subscription.key,
                    LeaderRequest::Credit(std::mem::take(&mut subscription.credit)),
                ));
            }
            is_refused
        });
    }
}

fn set_member(set: &mut BTreeSet<SubscriptionId>, id: SubscriptionId, is_member: bool) {
    if is_member {
        set.insert(id);
    } else {
        set.remove(&id);
    }
}
