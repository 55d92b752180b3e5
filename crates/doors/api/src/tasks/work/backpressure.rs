//! Prevents a burst of outcomes from exhausting the request pool.
//!
//! An outcome keeps the memory of its request until it is stored. After a reconnect, a worker sends all its unconfirmed
//! outcomes at once. If we read them faster than we store them, the pool `request_bytes` would refuse one and end the
//! stream, and the next stream would end the same way.
//!
//! So during a burst, outcomes are copied to the much larger pool `stream_bytes`. The same happens when many streams
//! fill the request pool together, for example while a shard is down. If a burst doesn't fit into `stream_bytes`, we
//! pause reading. That is a last resort, because the outcomes behind the burst can then miss their time limits.
//!
//! # Invariants
//! - A stream waits only for its own requests, so streams cannot wait for each other.

use std::sync::Arc;

use tokio::sync::watch;
use z4_port::MessagePermit;
use z4_service::{ClaimPurpose, PoolKind, Session};

/// A stream is in a burst if its requests hold more than this.
const BURST_BYTES: usize = 1 << 20;
/// A user's share of `request_bytes` is filling up above this. The pool refuses new messages from 50% on.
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

    /// Returns whether the outcomes of the latest request should be copied out of it.
    pub(super) fn must_copy(&self, session: &Session) -> bool {
        self.is_burst() || is_filling_up(session)
    }

    /// Returns whether the stream's next request has to wait.
    pub(super) fn must_pause(&self, session: &Session) -> bool {
        self.is_burst() && is_filling_up(session)
    }

    /// Waits until a request has been freed, and the next one may be read.
    pub(super) async fn until_room(&self, session: &Session) {
        let mut changes = self.bytes.subscribe();
        while self.must_pause(session) {
            changes.changed().await.expect("we hold a sender");
        }
    }

    fn is_burst(&self) -> bool {
        *self.bytes.borrow() > BURST_BYTES
    }
}

fn is_filling_up(session: &Session) -> bool {
    let claim = session.claim().to(ClaimPurpose::Load);
    !session.service().pool(PoolKind::Requests).has_room_within(claim, 0, SHARE_PERCENT_MAX)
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
