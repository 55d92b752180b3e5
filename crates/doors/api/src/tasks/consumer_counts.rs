//! Counts the managed consumers of each queue on this host, to tell them how far to spread out when they reconnect.
//!
//! When a host dies, all its consumers connect to the next one. Ten thousand handshakes take longer than their timeout,
//! so they are repeated, and the consumers that hold tasks do not get through before their leases end.
//!
//! A random wait solves that, but only the host knows how long it must be. We count for each queue, because the only
//! consumer of a queue must come back at once, however many others there are. Of a crowd, some draw a short wait.
//!
//! Sources: ADR-0049.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use z4_types::DurationMs;

/// So many idle consumers of a queue come back in a second. Their handshakes take about a quarter of a core.
const RETURNS_PER_SECOND: u64 = 250;
const SPREAD_SECONDS_MAX: u64 = 60;

/// The number of members of each queue that has any. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ConsumerCounts(Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>);

/// A consumer. It counts until this is dropped.
pub(super) struct CountedConsumer {
    crowds: ConsumerCounts,
    queue: String,
    /// Changes only under the lock of `crowds`.
    members: Arc<AtomicU64>,
    told: DurationMs,
}

impl ConsumerCounts {
    pub(super) fn join(&self, queue: String) -> CountedConsumer {
        let mut crowds = self.0.lock();
        let members = Arc::clone(crowds.entry(queue.clone()).or_default());
        members.fetch_add(1, Relaxed);
        CountedConsumer { crowds: self.clone(), queue, members, told: DurationMs(0) }
    }
}

impl CountedConsumer {
    /// Returns the longest wait, if the consumer has not been told it yet.
    pub(super) fn new_spread(&mut self) -> Option<DurationMs> {
        let seconds = (self.members.load(Relaxed) / RETURNS_PER_SECOND).min(SPREAD_SECONDS_MAX);
        let spread = DurationMs(seconds * 1_000);
        (std::mem::replace(&mut self.told, spread) != spread).then_some(spread)
    }
}

impl Drop for CountedConsumer {
    fn drop(&mut self) {
        let mut crowds = self.crowds.0.lock();
        if self.members.fetch_sub(1, Relaxed) == 1 {
            crowds.remove(&self.queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crowd_spreads_out_and_only_while_it_lasts() {
        let crowds = ConsumerCounts::default();
        let mut first = crowds.join("mail".into());
        assert_eq!(first.new_spread(), None);

        let others = Vec::from_iter((0..1_000).map(|_| crowds.join("mail".into())));
        assert_eq!(first.new_spread(), Some(DurationMs(4_000)));
        assert_eq!(first.new_spread(), None);
        assert_eq!(crowds.join("sms".into()).new_spread(), None);

        drop(others);
        assert_eq!(first.new_spread(), Some(DurationMs(0)));
        drop(first);
        assert!(crowds.0.lock().is_empty());
    }
}
