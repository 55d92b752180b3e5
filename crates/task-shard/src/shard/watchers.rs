//! Watchers: clients that wait for events of a queue, on the leader of its shard.
//!
//! A watcher reads events at its own speed, and waits only when it has read all of them. Waking it carries no
//! information: it simply reads again from where it was. So any number of events needs only one wake-up, and a
//! wake-up too many costs one read.
//!
//! # Invariants
//! - A watcher is listed under its queue, and nowhere else, until it is closed or leadership is lost.
//! # Not here
//! - Reading events: `z4_tasks::events`. Limits for the number of watchers: the handle.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use z4_types::{BucketId, BucketSet, QueueName};

use z4_host::Error;

/// The id of a watcher. It is unique on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatcherId(pub u64);

/// Wakes a watcher. If the bell rings before the watcher starts to wait, the watcher does not wait at all.
#[derive(Debug, Default)]
pub struct WatcherWaker {
    rung: Notify,
    closed: Mutex<Option<Error>>,
}

impl WatcherWaker {
    /// Wakes the watcher.
    fn ring(&self) {
        self.rung.notify_one();
    }

    /// Tells the watcher that there will be no more wake-ups, and why.
    pub(crate) fn close(&self, why: Error) {
        *self.closed.lock() = Some(why);
        self.rung.notify_one();
    }

    /// Waits until something has happened since the last call. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The reason, if there will be no more wake-ups.
    pub async fn rung(&self) -> Result<(), Error> {
        self.rung.notified().await;
        match &*self.closed.lock() {
            Some(why) => Err(why.clone()),
            None => Ok(()),
        }
    }
}

/// The watchers of a shard.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_queue: BTreeMap<QueueName, BTreeMap<WatcherId, Arc<WatcherWaker>>>,
    queues: BTreeMap<WatcherId, QueueName>,
}

impl Watchers {
    pub(crate) fn open(&mut self, id: WatcherId, queue: QueueName, bell: Arc<WatcherWaker>) {
        self.queues.insert(id, queue.clone());
        self.by_queue.entry(queue).or_default().insert(id, bell);
    }

    pub(crate) fn close(&mut self, id: WatcherId) {
        let Some(queue) = self.queues.remove(&id) else { return };
        if let Some(watchers) = self.by_queue.get_mut(&queue) {
            watchers.remove(&id);
            if watchers.is_empty() {
                self.by_queue.remove(&queue);
            }
        }
    }

    pub(crate) fn close_all(&mut self, why: &Error) {
        self.queues.clear();
        for bell in std::mem::take(&mut self.by_queue).values().flat_map(BTreeMap::values) {
            bell.close(why.clone());
        }
    }

    /// Closes the watchers of queues in buckets that the shard no longer serves.
    pub(crate) fn close_buckets(&mut self, closed: &BucketSet) {
        self.queues.retain(|_, queue| !closed.contains(BucketId::of(queue)));
        self.by_queue.retain(|queue, watchers| {
            let bucket = BucketId::of(queue);
            if closed.contains(bucket) {
                watchers.values().for_each(|bell| bell.close(Error::BucketMoved(bucket)));
            }
            !closed.contains(bucket)
        });
    }

    /// Wakes the watchers of a queue that has new events, or whose settings for events have changed.
    pub(crate) fn happened(&self, queue: &QueueName) {
        for bell in self.by_queue.get(queue).into_iter().flat_map(BTreeMap::values) {
            bell.ring();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    fn poll(bell: &WatcherWaker) -> Poll<Result<(), Error>> {
        std::pin::pin!(bell.rung()).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn the_watchers_of_a_queue_are_woken_once_for_any_number_of_events() {
        let queue = |name| QueueName::new(name).expect("valid");
        let (mut all, bells) = (Watchers::default(), [0, 1, 2].map(|_| Arc::new(WatcherWaker::default())));
        for (id, (name, bell)) in (0..).zip(["a", "a", "b"].into_iter().zip(&bells)) {
            all.open(WatcherId(id), queue(name), Arc::clone(bell));
        }
        all.happened(&queue("a"));
        all.happened(&queue("a"));
        all.happened(&queue("c"));
        assert_eq!(bells.each_ref().map(|bell| poll(bell).is_ready()), [true, true, false]);
        assert!(bells.iter().all(|bell| poll(bell).is_pending()), "one wake");
        all.close(WatcherId(0));
        all.happened(&queue("a"));
        assert_eq!(bells.each_ref().map(|bell| poll(bell).is_ready()), [false, true, false]);
        all.close_all(&Error::Stopping);
        assert!(poll(&bells[0]).is_pending(), "the watcher was removed before");
        assert_eq!(poll(&bells[2]), Poll::Ready(Err(Error::Stopping)));
        assert!(all.by_queue.is_empty() && all.queues.is_empty());
    }
}
