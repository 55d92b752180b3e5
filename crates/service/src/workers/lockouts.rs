//! The workers that this host keeps refusing because it has no memory for their runs (ADR-0092).
//!
//! A refused worker will lose its leases unless it reconnects soon. A waiting ack is cheaper to give up, because its
//! worker can resend it. We therefore shed the same user's waiting acks to make room.
//!
//! # Invariants
//! - There is at most one entry for each user: the largest worker that was refused recently.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// If a worker doesn't retry within this time, we assume that it has stopped or moved to another host.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The refused workers, by user.
#[derive(Default)]
pub(crate) struct LockedOutWorkers(Mutex<BTreeMap<u64, RefusedWorker>>);

struct RefusedWorker {
    id: String,
    bytes: usize,
    refused_at: Instant,
    /// Whether it returned after we refused it. Workers try the other hosts first, so none of them took it.
    has_come_back: bool,
}

impl LockedOutWorkers {
    /// Notes that a worker was refused, and that its runs need this many bytes.
    pub(super) fn refused(&self, user: u64, id: &str, bytes: usize) {
        let mut workers = self.0.lock();
        workers.retain(|_, worker| worker.is_recent());

        let previous = workers.get(&user);
        let has_come_back = previous.is_some_and(|previous| previous.id == id);
        if has_come_back || previous.is_none_or(|previous| previous.bytes < bytes) {
            let worker =
                RefusedWorker { id: id.to_owned(), bytes, refused_at: Instant::now(), has_come_back };
            workers.insert(user, worker);
        }
    }

    pub(super) fn admitted(&self, user: u64, id: &str) {
        self.0.lock().extract_if(user..=user, |_, worker| worker.id == id).for_each(drop);
    }

    /// Returns how many bytes the user's waiting acks have to leave free, if one of its workers is locked out.
    pub(super) fn bytes_needed(&self, user: u64) -> Option<usize> {
        let workers = self.0.lock();
        workers
            .get(&user)
            .filter(|worker| worker.has_come_back && worker.is_recent())
            .map(|worker| worker.bytes)
    }
}

impl RefusedWorker {
    fn is_recent(&self) -> bool {
        self.refused_at.elapsed() < FORGET_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_largest_worker_that_keeps_coming_back_is_locked_out() {
        let lockouts = LockedOutWorkers::default();
        lockouts.refused(1, "large", 100);
        lockouts.refused(1, "small", 10);
        assert_eq!(lockouts.bytes_needed(1), None, "another host may accept it");

        lockouts.refused(1, "large", 100);
        lockouts.admitted(1, "small");
        assert_eq!((lockouts.bytes_needed(1), lockouts.bytes_needed(2)), (Some(100), None));
        lockouts.admitted(1, "large");
        assert_eq!(lockouts.bytes_needed(1), None);

        (0..2).for_each(|_| lockouts.refused(1, "small", 10));
        assert_eq!(lockouts.bytes_needed(1), Some(10));
        tokio::time::advance(FORGET_AFTER).await;
        assert_eq!(lockouts.bytes_needed(1), None);
    }
}
