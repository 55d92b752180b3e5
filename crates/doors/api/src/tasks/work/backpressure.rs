//! Stops reading a worker's requests while too many of its outcomes are unstored.
//!
//! An outcome keeps the memory of its request until it is stored. After a reconnect, a worker sends all its unconfirmed
//! outcomes at once. If we read them faster than we store them, the pool `request_bytes` would refuse one and end the
//! stream, and the next stream would end the same way.
//!
//! # Invariants
//! - A stream waits only for its own requests, so streams cannot wait for each other.

use std::sync::Arc;

use tokio::sync::watch;
use z4_port::MessagePermit;
use z4_service::{ClaimPurpose, PoolKind, Session};

/// A stream that holds less is always read, so that the user's other calls don't slow down its acks.
const HELD_BYTES_MIN: usize = 1 << 20;
/// Above that, it is read only while its user holds at most this much of its share. The pool refuses new messages from
/// 50% on. We don't pause sooner, because outcomes for a slow shard then hold up those for other shards.
const SHARE_PERCENT_MAX: usize = 25;

/// How much memory the requests of one stream still hold.
#[derive(Default)]
pub(super) struct HeldRequests {
    bytes: watch::Sender<usize>,
}

struct HeldRequest {
    permit: Option<MessagePermit>,
    total: watch::Sender<usize>,
}

impl HeldRequests {
    /// Counts a request until the returned value is dropped.
    pub(super) fn hold(&self, permit: Option<MessagePermit>) -> Arc<dyn Send + Sync> {
        let request = HeldRequest { permit, total: self.bytes.clone() };
        self.bytes.send_modify(|total| *total += request.bytes());
        Arc::new(request)
    }

    /// Returns whether the stream's next request has to wait.
    pub(super) fn must_pause(&self, session: &Session) -> bool {
        let has_room = || {
            let claim = session.claim().to(ClaimPurpose::Load);
            session.service().pool(PoolKind::Requests).has_room_within(claim, 0, SHARE_PERCENT_MAX)
        };
        *self.bytes.borrow() >= HELD_BYTES_MIN && !has_room()
    }

    /// Waits until a request has been freed, and the next one may be read.
    pub(super) async fn until_room(&self, session: &Session) {
        let mut changes = self.bytes.subscribe();
        while self.must_pause(session) {
            changes.changed().await.expect("we hold a sender");
        }
    }
}

impl HeldRequest {
    fn bytes(&self) -> usize {
        self.permit.as_ref().map_or(0, MessagePermit::bytes)
    }
}

impl Drop for HeldRequest {
    fn drop(&mut self) {
        self.total.send_modify(|total| *total -= self.bytes());
    }
}
