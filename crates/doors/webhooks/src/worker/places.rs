//! The places that a queue has in the host's pool `webhook_bytes`: one for each request, and each idle connection.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use z4_service::{Claim, Held, Pool, PoolKind, Purpose, Service, WEBHOOK_CONNECTION_BYTES};
use z4_types::QueueName;

use crate::http::Connection;
use crate::url::Origin;

/// Many servers close an idle connection after five seconds.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// A connection that is always busy must still follow a change in DNS.
const AGE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Places {
    pool: Pool,
    claim: Claim,
    /// Each with the time since when it is idle, the oldest first.
    idle: VecDeque<(Instant, Place)>,
}

pub(super) struct Place {
    pub(super) origin: Origin,
    pub(super) connection: Option<Connection>,
    taken_at: Instant,
    held: Held,
}

impl Places {
    pub(super) fn new(service: &Service, queue: &QueueName) -> Self {
        let user = xxhash_rust::xxh3::xxh3_64(queue.as_str().as_bytes()).max(1);
        let claim = Claim { user, is_admin: false, purpose: Purpose::Load };
        Self { pool: service.pool(PoolKind::Webhooks).clone(), claim, idle: VecDeque::new() }
    }

    /// Returns a place for a task of this size, if possible with a connection. `None` if the queue has its share.
    pub(super) fn take(&mut self, origin: &Origin, task_bytes: usize) -> Option<Place> {
        let position = self.idle.iter().rposition(|(_, place)| place.origin == *origin);
        let mut place = match position.and_then(|position| self.idle.remove(position)) {
            Some((_, place)) => place,
            None => Place {
                origin: origin.clone(),
                connection: None,
                taken_at: Instant::now(),
                held: self.pool.nothing(self.claim),
            },
        };

        let missing = WEBHOOK_CONNECTION_BYTES + task_bytes - place.held.amount();
        while !self.pool.has_room(self.claim, missing) && self.idle.pop_front().is_some() {}
        place.held.grow(missing).ok().map(|()| place)
    }

    pub(super) fn give_back(&mut self, mut place: Place) {
        if place.connection.is_some() && place.taken_at.elapsed() < AGE_MAX {
            place.held.shrink(place.held.amount() - WEBHOOK_CONNECTION_BYTES);
            self.idle.push_back((Instant::now(), place));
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
