//! The slots that a queue has in the host's pool `webhook_bytes`: one for each request, and each idle connection.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;
use z4_service::{Delivery, PoolKind, PoolPermit, ResourcePool, Service, WEBHOOK_CONNECTION_BYTES};

use super::receivers::Receivers;
use super::refusals::Refusals;
use crate::http::Connection;
use crate::target::Target;
use crate::url::Origin;

/// Many servers close an idle connection after five seconds.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// A connection that is always busy must still follow a change in DNS.
const AGE_MAX: Duration = Duration::from_secs(60);
/// For each so many bytes that a queue uses, it leaves one to the other queues of its user.
const USED_PER_FREE: usize = 3;

pub(super) struct RequestSlots {
    pool: ResourcePool,
    pub(super) receivers: Receivers,
    pub(super) refusals: Refusals,
    /// How many requests the receivers share. `None` if the queue has a single receiver.
    pub(super) shared_concurrency: Option<usize>,
    /// The number of open requests of each group that has any.
    open_by_group: BTreeMap<String, usize>,
    /// The bytes of the slots that are not idle.
    in_use: usize,
    /// Each with the time since when it is idle, the oldest first.
    idle: VecDeque<(Instant, RequestSlot)>,
}

pub(super) struct RequestSlot {
    origin: Origin,
    pub(super) connection: Option<Connection>,
    /// The group of the task that uses the slot, or an empty text.
    group: String,
    taken_at: Instant,
    held: PoolPermit,
}

impl RequestSlots {
    pub(super) fn new(service: &Service) -> Self {
        Self {
            pool: service.pool(PoolKind::Webhooks).clone(),
            receivers: Receivers::default(),
            refusals: Refusals::default(),
            shared_concurrency: None,
            open_by_group: BTreeMap::new(),
            in_use: 0,
            idle: VecDeque::new(),
        }
    }

    /// Returns a slot for a task, if possible with a connection. `None` if the receiver or the queue has its share.
    pub(super) fn take(&mut self, origin: &Origin, target: &Target, task: &Delivery) -> Option<RequestSlot> {
        let now = Instant::now();
        let percent = self.receivers.pool_percent(origin, self.shared_concurrency, now)?;

        // An idle connection has its slot already, so reusing it takes no connection from anybody.
        let position = self.idle.iter().rposition(|(_, slot)| slot.origin == *origin);
        let (mut slot, percent) = match position.and_then(|position| self.idle.remove(position)) {
            Some((_, slot)) => (slot, 100),
            None => (RequestSlot::empty(origin, self.pool.nothing(target.claim)), percent),
        };

        // A low limit on open files shrinks the pool. A task that exceeds a user's share would then never start.
        let missing = WEBHOOK_CONNECTION_BYTES + task.size().min(self.pool.size() / 4) - slot.held.amount();
        while !self.has_room(target, missing, percent) {
            if self.idle.pop_front().is_none() {
                self.pool.count_refusal();
                return None;
            }
        }
        slot.held.grow(missing).ok()?;

        slot.group = group_of(task).to_owned();
        *self.open_by_group.entry(slot.group.clone()).or_default() += 1;
        self.receivers.request_started(origin, now);
        self.in_use += slot.held.amount();
        Some(slot)
    }

    pub(super) fn give_back(&mut self, mut slot: RequestSlot, answered_after: Option<Duration>) {
        let now = Instant::now();
        self.in_use -= slot.held.amount();
        self.receivers.request_ended(&slot.origin, answered_after, now);
        match self.open_by_group.get_mut(&slot.group) {
            Some(open @ 2..) => *open -= 1,
            _ => drop(self.open_by_group.remove(&slot.group)),
        }

        if slot.connection.is_some() && now < slot.taken_at + AGE_MAX {
            slot.held.shrink(slot.held.amount() - WEBHOOK_CONNECTION_BYTES);
            self.idle.push_back((now, slot));
        }
    }

    /// Returns whether another task of the same group is being posted.
    pub(super) fn is_group_busy(&self, task: &Delivery) -> bool {
        self.open_by_group.contains_key(group_of(task))
    }

    /// Closes the connections and forgets the receivers that have been idle for too long.
    pub(super) fn expire_idle(&mut self) {
        let old = self.idle.iter().take_while(|(since, _)| since.elapsed() > IDLE_MAX).count();
        self.idle.drain(..old);
        self.receivers.forget_idle(Instant::now());
    }

    /// Returns whether there is nothing that could expire.
    pub(super) fn is_empty(&self) -> bool {
        self.idle.is_empty() && self.receivers.is_empty()
    }

    /// Returns whether both the pool and the user's share of it would be at most `percent` full with `bytes` more.
    fn has_room(&self, target: &Target, bytes: usize, percent: usize) -> bool {
        // Each queue of an admin has a share of its own, so shares alone would let many queues fill the pool.
        let fits_pool = self.pool.used() + bytes <= self.pool.size() * percent / 100;
        let left_free = if target.payer().is_some() { self.in_use / USED_PER_FREE } else { 0 };
        fits_pool
            && self.pool.has_room_within(target.claim, bytes, percent)
            && self.pool.has_room(target.claim, bytes + left_free)
    }
}

impl RequestSlot {
    fn empty(origin: &Origin, held: PoolPermit) -> Self {
        Self {
            origin: origin.clone(),
            connection: None,
            group: String::new(),
            taken_at: Instant::now(),
            held,
        }
    }
}

fn group_of(task: &Delivery) -> &str {
    task.body.group.as_deref().unwrap_or_default()
}
