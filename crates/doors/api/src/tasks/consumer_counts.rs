//! Counts the managed consumers of each queue on this host, to tell them how far to spread out when they reconnect.
//!
//! When a host dies, all its consumers connect to the next one. Ten thousand handshakes take longer than their timeout,
//! so they are repeated, and the consumers that hold tasks do not get through before their leases end.
//!
//! A random wait solves that, but only the host knows how long it must be. We count for each queue, because the only
//! consumer of a queue must come back at once, however many others there are. Of a crowd, some draw a short wait.
//!
//! The same counts decide how long an idle worker may be quiet. A quiet worker is slow to notice a host that hangs, so
//! it needs others with the same queues, whose quiet times end at other moments.
//!
//! Sources: ADR-0049, ADR-0087.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use z4_types::DurationMs;

/// So many idle consumers of a queue come back in a second. Their handshakes take about a quarter of a core.
const RETURNS_PER_SECOND: u64 = 250;
const SPREAD_SECONDS_MAX: u64 = 60;
/// Quiet times grow so that a host exchanges signs of life with about this many idle workers in a second.
const HEARTBEATS_PER_SECOND: u64 = 100;
/// In each second, the quiet times of at least this many members of a crowd end.
const WATCHERS_PER_SECOND: u64 = 2;
/// The longest quiet time. It is well below the idle timeouts of proxies.
pub(super) const QUIET_SECONDS_MAX: u64 = 15;

/// The number of members of each queue that has any. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ConsumerCounts {
    by_queue: Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>,
    total: Arc<AtomicU64>,
    /// How many first quiet times were given.
    first_quiets: Arc<AtomicU64>,
}

/// A consumer. It counts until this is dropped.
pub(super) struct CountedConsumer {
    crowds: ConsumerCounts,
    queue: String,
    /// Changes only under the lock of `crowds`.
    members: Arc<AtomicU64>,
    told: DurationMs,
    was_quiet: bool,
}

impl ConsumerCounts {
    pub(super) fn join(&self, queue: String) -> CountedConsumer {
        let mut crowds = self.by_queue.lock();
        self.total.fetch_add(1, Relaxed);
        let members = Arc::clone(crowds.entry(queue.clone()).or_default());
        members.fetch_add(1, Relaxed);
        CountedConsumer { crowds: self.clone(), queue, members, told: DurationMs(0), was_quiet: false }
    }
}

impl CountedConsumer {
    /// Counts the consumer for another queue from now on.
    pub(super) fn move_to(&mut self, queue: String) {
        if queue != self.queue {
            let mut moved = self.crowds.join(queue);
            (moved.told, moved.was_quiet) = (self.told, self.was_quiet);
            *self = moved;
        }
    }

    /// Returns the longest wait, if the consumer has not been told it yet.
    pub(super) fn new_spread(&mut self) -> Option<DurationMs> {
        let seconds = (self.members.load(Relaxed) / RETURNS_PER_SECOND).min(SPREAD_SECONDS_MAX);
        let spread = DurationMs(seconds * 1_000);
        (std::mem::replace(&mut self.told, spread) != spread).then_some(spread)
    }

    /// Returns for how many seconds the consumer may be quiet, now that it is idle.
    pub(super) fn next_quiet_seconds(&mut self) -> u64 {
        let for_host = self.crowds.total.load(Relaxed) / HEARTBEATS_PER_SECOND;
        let for_crowd = self.members.load(Relaxed) / WATCHERS_PER_SECOND;
        // The usual time between two heartbeats follows each quiet time.
        let seconds = for_host.min(for_crowd).saturating_sub(1).min(QUIET_SECONDS_MAX);

        // A fleet often connects all at once, and must not stay in step.
        let is_first = seconds > 0 && !std::mem::replace(&mut self.was_quiet, true);
        if is_first { 1 + self.crowds.first_quiets.fetch_add(1, Relaxed) % seconds } else { seconds }
    }
}

impl Drop for CountedConsumer {
    fn drop(&mut self) {
        let mut crowds = self.crowds.by_queue.lock();
        self.crowds.total.fetch_sub(1, Relaxed);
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
        assert!(crowds.by_queue.lock().is_empty());
    }

    /// Returns how many quiet times end in a second, if a host has this many crowds of this size.
    fn heartbeats_per_second(crowd_count: usize, size: usize) -> f64 {
        let crowds = ConsumerCounts::default();
        let mut all = Vec::from_iter((0..crowd_count * size).map(|at| crowds.join((at / size).to_string())));
        all.iter_mut().for_each(|member| _ = member.next_quiet_seconds());
        all.iter_mut().map(|member| 1.0 / (member.next_quiet_seconds() as f64 + 1.5)).sum()
    }

    #[test]
    fn a_large_idle_fleet_exchanges_few_heartbeats() {
        assert!(heartbeats_per_second(1, 500) < 110.0);
        assert!(heartbeats_per_second(1, 20_000) < 1_250.0);
        assert!(heartbeats_per_second(500, 40) < 1_250.0);
    }

    #[test]
    fn some_worker_of_each_queue_soon_notices_a_host_that_hangs() {
        let crowds = ConsumerCounts::default();
        let mut fleet = Vec::from_iter((0..100).map(|_| crowds.join("mail".into())));
        assert_eq!(fleet[0].next_quiet_seconds(), 0, "a small fleet costs little");

        fleet.extend((0..5_000).map(|_| crowds.join("mail".into())));
        assert_eq!(crowds.join("sms".into()).next_quiet_seconds(), 0, "nobody else watches for this queue");

        let first: Vec<u64> = fleet.iter_mut().map(CountedConsumer::next_quiet_seconds).collect();
        assert!((1..=QUIET_SECONDS_MAX).all(|seconds| first.contains(&seconds)));
    }
}
