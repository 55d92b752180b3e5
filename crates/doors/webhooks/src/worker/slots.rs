//! The slots that a queue has in the host's pool `webhook_bytes`: one for each request, and each idle connection.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use z4_service::{
    ClaimPurpose, PoolClaim, PoolKind, PoolPermit, ResourcePool, Service, WEBHOOK_CONNECTION_BYTES,
};
use z4_types::QueueName;

use crate::http::Connection;
use crate::url::Origin;

/// Many servers close an idle connection after five seconds.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// A connection that is always busy must still follow a change in DNS.
const AGE_MAX: Duration = Duration::from_secs(60);
/// For each so many bytes that a queue uses, it leaves one to the other queues of its user.
const USED_PER_FREE: usize = 3;

pub(super) struct RequestSlots {
    pool: ResourcePool,
    queue: QueueName,
    /// The bytes of the slots that are not idle.
    in_use: usize,
    /// Each with the time since when it is idle, the oldest first.
    idle: VecDeque<(Instant, RequestSlot)>,
}

pub(super) struct RequestSlot {
    pub(super) origin: Origin,
    pub(super) connection: Option<Connection>,
    taken_at: Instant,
    held: PoolPermit,
}

impl RequestSlots {
    pub(super) fn new(service: &Service, queue: &QueueName) -> Self {
        let pool = service.pool(PoolKind::Webhooks).clone();
        Self { pool, queue: queue.clone(), in_use: 0, idle: VecDeque::new() }
    }

    /// Returns a slot for a task of this size, if possible with a connection. `None` if the queue has its share.
    pub(super) fn take(
        &mut self,
        origin: &Origin,
        payer: Option<&str>,
        task_bytes: usize,
    ) -> Option<RequestSlot> {
        let owner = payer.unwrap_or(self.queue.as_str());
        let user = xxhash_rust::xxh3::xxh3_64_with_seed(owner.as_bytes(), payer.is_some().into()).max(1);
        let claim = PoolClaim { user, is_admin: false, purpose: ClaimPurpose::Load };

        let position = self.idle.iter().rposition(|(_, slot)| slot.origin == *origin);
        let mut slot = match position.and_then(|position| self.idle.remove(position)) {
            Some((_, slot)) => slot,
            None => RequestSlot {
                origin: origin.clone(),
                connection: None,
                taken_at: Instant::now(),
                held: self.pool.nothing(claim),
            },
        };

        let missing = WEBHOOK_CONNECTION_BYTES + task_bytes - slot.held.amount();
        let has_room = || self.pool.has_room(claim, missing + self.in_use / USED_PER_FREE);
        while !has_room() && self.idle.pop_front().is_some() {}
        if payer.is_some() && self.in_use > 0 && !has_room() {
            return None;
        }

        slot.held.grow(missing).ok()?;
        self.in_use += slot.held.amount();
        Some(slot)
    }

    pub(super) fn give_back(&mut self, mut slot: RequestSlot) {
        self.in_use -= slot.held.amount();
        if slot.connection.is_some() && slot.taken_at.elapsed() < AGE_MAX {
            slot.held.shrink(slot.held.amount() - WEBHOOK_CONNECTION_BYTES);
            self.idle.push_back((Instant::now(), slot));
        }
    }

    pub(super) fn close_old(&mut self) {
        let old = self.idle.iter().take_while(|(since, _)| since.elapsed() > IDLE_MAX).count();
        self.idle.drain(..old);
    }

    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }
}
