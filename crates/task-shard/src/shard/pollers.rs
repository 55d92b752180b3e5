//! The workers that have polled for tasks lately.
//!
//! A worker that polls is connected only while its call waits, and a busy one hardly ever waits. So the leader
//! remembers its name for a while. If a task takes longer than that, the worker is still known by its lease
//! (`reads.rs`).

use std::collections::BTreeMap;

use z4_types::{DurationMs, Millis, QueueName};

use super::requests::ConsumerOrigin;

/// For how long a worker is remembered after the beginning of its last poll.
const REMEMBERED_FOR: DurationMs = DurationMs::from_secs(15);
/// How many workers are remembered in a shard, and in a queue. One might use a new name for each poll.
const POLLERS_MAX: usize = 4_096;
const POLLERS_PER_QUEUE_MAX: usize = 256;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct Pollers {
    queues: BTreeMap<QueueName, BTreeMap<String, ConsumerOrigin>>,
    /// Invariant: the number of names in `queues`.
    count: usize,
    /// When old names were last removed.
    swept_at: Millis,
}

impl Pollers {
    /// Notes a poll, which began at `origin.connected_at`.
    pub(super) fn polled(&mut self, queue: &QueueName, name: &str, origin: &ConsumerOrigin) {
        // A host of 0.1.0 does not send the time.
        if origin.connected_at.0 == 0 {
            return;
        }
        self.sweep(origin.connected_at);

        let names = self.queues.get_mut(queue);
        let has_room = names.as_ref().is_none_or(|names| names.len() < POLLERS_PER_QUEUE_MAX);
        if let Some(known) = names.and_then(|names| names.get_mut(name)) {
            known.clone_from(origin);
        } else if has_room && self.count < POLLERS_MAX {
            self.queues.entry(queue.clone()).or_default().insert(name.to_owned(), origin.clone());
            self.count += 1;
        }
    }

    /// Returns the queues that may have pollers.
    pub(super) fn queues(&self) -> impl Iterator<Item = &QueueName> {
        self.queues.keys()
    }

    /// Returns the pollers of a queue with their names.
    pub(super) fn of(
        &self,
        queue: &QueueName,
        now: Millis,
    ) -> impl Iterator<Item = (&String, &ConsumerOrigin)> {
        self.queues
            .get(queue)
            .into_iter()
            .flatten()
            .filter(move |(_, origin)| is_recent(origin.connected_at, now))
    }

    fn sweep(&mut self, now: Millis) {
        if is_recent(self.swept_at, now) {
            return;
        }
        self.swept_at = now;
        self.queues.retain(|_, names| {
            names.retain(|_, origin| is_recent(origin.connected_at, now));
            !names.is_empty()
        });
        self.count = self.queues.values().map(BTreeMap::len).sum();
    }
}

/// The times come from the clocks of several hosts, so either may be the later one.
fn is_recent(at: Millis, now: Millis) -> bool {
    now.0.abs_diff(at.0) < REMEMBERED_FOR.0
}
