//! Calls that wait for a leader, or for a bucket that moves.
//!
//! Most calls end within milliseconds. Those that wait may use only a part of a host's places, so that there is always
//! room for short ones, even while a shard has no leader.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use z4_types::Failure;

use crate::pool::{PoolClaim, PoolPermit, ResourcePool};

/// The first pause before a call is tried again. A new leader usually announces itself within this time.
const PAUSE_FIRST: Duration = Duration::from_millis(5);

/// The pauses double up to this. It is short compared with an election, and cheap even for thousands of calls.
const PAUSE_MAX: Duration = Duration::from_millis(40);

/// If less time than this is left until the deadline, no further attempt begins. It might not be answered in time,
/// and then we would not know whether it was done.
const ATTEMPT_MIN: Duration = Duration::from_millis(50);

/// The places for clients' calls that wait. It closes when the host begins to stop. Clones share the places.
#[derive(Debug, Clone)]
pub struct LongPollSlots {
    places: ResourcePool,
    closed: watch::Receiver<bool>,
}

/// The pauses of a call that cannot be answered yet.
#[derive(Debug, Default)]
pub struct RetryBackoff {
    last: Duration,
    /// The sum of all pauses so far.
    pub(super) total: Duration,
    place: Option<PoolPermit>,
}

impl LongPollSlots {
    /// Returns a room that closes when `closed` becomes true.
    #[must_use]
    pub fn new(places: ResourcePool, closed: watch::Receiver<bool>) -> Self {
        Self { places, closed }
    }

    /// Returns whether the host is stopping, so that calls should not wait any longer.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Waits until the room closes.
    pub async fn closed(&self) {
        // Without a sender, nobody will ever close it.
        if self.closed.clone().wait_for(|closed| *closed).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl RetryBackoff {
    /// Waits until it is time to try again. Returns false instead if the deadline is too close, or the room closes.
    ///
    /// # Errors
    /// `Overloaded` if the room has no place.
    pub async fn wait(
        &mut self,
        deadline: Instant,
        room: Option<(&LongPollSlots, PoolClaim)>,
    ) -> Result<bool, Failure> {
        self.last = (self.last * 2).clamp(PAUSE_FIRST, PAUSE_MAX);
        self.total += self.last;
        if Instant::now() + self.last + ATTEMPT_MIN >= deadline {
            return Ok(false);
        }
        let Some((room, claim)) = room else {
            sleep(self.last).await;
            return Ok(true);
        };
        if self.place.is_none() {
            self.place = Some(room.places.take(claim, 1)?);
        }
        Ok(tokio::time::timeout(self.last, room.closed()).await.is_err())
    }
}
