//! Calls that wait: for a leader, for a bucket that moves, for a task or an event.
//!
//! Most calls end within milliseconds. Those that wait may use only a part of a host's places, so that there is always
//! room for short ones, even while a shard has no leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep};
use z4_types::{Failure, Kind, reason};

/// How many calls and streams can wait at the same time. A port has a third more places than this.
const WAITING_MAX: usize = 6_144;

/// The first pause before a call is tried again. A new leader usually announces itself within this time.
const PAUSE_FIRST: Duration = Duration::from_millis(5);

/// The pauses double up to this. It is short compared with an election, and cheap even for thousands of calls.
const PAUSE_MAX: Duration = Duration::from_millis(40);

/// If less time than this is left until the deadline, no further attempt begins. It might not be answered in time,
/// and then we would not know whether it was done.
const ATTEMPT_MIN: Duration = Duration::from_millis(50);

/// The places for clients' calls that wait. It closes when the host begins to stop. Clones share the places.
#[derive(Debug, Clone)]
pub struct WaitingRoom {
    places: Arc<Semaphore>,
    closed: watch::Receiver<bool>,
}

/// A place in the [`WaitingRoom`]. Dropping this value frees it.
#[derive(Debug)]
pub struct Waiting(
    #[expect(dead_code, reason = "gives the place back when it is dropped")] OwnedSemaphorePermit,
);

/// The pauses of a call that cannot be answered yet.
#[derive(Debug, Default)]
pub struct Pauses {
    last: Duration,
    /// The sum of all pauses so far.
    pub(super) total: Duration,
    place: Option<Waiting>,
}

impl WaitingRoom {
    /// Returns a room that closes when `closed` becomes true.
    #[must_use]
    pub fn new(closed: watch::Receiver<bool>) -> Self {
        Self { places: Arc::new(Semaphore::new(WAITING_MAX)), closed }
    }

    /// Takes a place. Keep it while the call waits.
    ///
    /// # Errors
    /// `Overloaded` if all places are taken.
    pub fn enter(&self) -> Result<Waiting, Failure> {
        Arc::clone(&self.places).try_acquire_owned().map(Waiting).map_err(|_| {
            let what = format!(
                "{WAITING_MAX} calls and streams are waiting on this host, the limit; use another host, or try again later"
            );
            Failure::new(Kind::Overloaded, reason::OVERLOADED, what).with_retry_after(Duration::from_millis(100))
        })
    }

    /// Returns how many places are taken.
    #[must_use]
    pub fn taken(&self) -> usize {
        WAITING_MAX - self.places.available_permits()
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

impl Pauses {
    /// Waits until it is time to try again. Returns false instead if the deadline is too close, or the room closes.
    ///
    /// # Errors
    /// `Overloaded` if the room has no place.
    pub async fn wait(&mut self, deadline: Instant, room: Option<&WaitingRoom>) -> Result<bool, Failure> {
        self.last = (self.last * 2).clamp(PAUSE_FIRST, PAUSE_MAX);
        self.total += self.last;
        if Instant::now() + self.last + ATTEMPT_MIN >= deadline {
            return Ok(false);
        }
        let Some(room) = room else {
            sleep(self.last).await;
            return Ok(true);
        };
        if self.place.is_none() {
            self.place = Some(room.enter()?);
        }
        Ok(tokio::time::timeout(self.last, room.closed()).await.is_err())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_room_refuses_until_somebody_leaves() {
        let room = WaitingRoom::new(watch::channel(false).1);
        let mut waiting: Vec<_> = std::iter::from_fn(|| room.enter().ok()).collect();
        assert_eq!((waiting.len(), room.enter().expect_err("is full").kind), (WAITING_MAX, Kind::Overloaded));
        waiting.pop();
        assert!(room.enter().is_ok());
    }
}
