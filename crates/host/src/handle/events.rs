//! Events of queues: reading them page by page, and waiting for new ones.
//!
//! A page is read on the driver's thread. That is quick, because readers usually want the newest events, which are in
//! memory. A reader starts to watch before it reads the page that may be empty. Both requests go through the same
//! inbox, so no event is missed in between.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use z4_tasks::Events;
use z4_types::{BucketId, QueueName, ShardId};

use super::{Handle, WATCHERS_MAX};
use crate::error::{Error, RETRY_AFTER};
use crate::machine::TasksShown;
use crate::shard::{Bell, EventsRequest, WatcherId, Write};

/// Tells when a queue has new events.
pub struct Watcher {
    handle: Handle,
    id: WatcherId,
    shard: ShardId,
    bell: Arc<Bell>,
}

impl Handle {
    /// Returns a page of events of a queue. It can be empty. Linearizable.
    ///
    /// # Errors
    /// As [`Handle::create`]. If the queue does not keep the requested events, that is not an error.
    pub async fn events(&self, request: EventsRequest) -> Result<Events, Error> {
        let bucket = BucketId::of(&request.queue);
        let page = move |tasks: TasksShown<'_>| {
            let EventsRequest { queue, start, filter, limit } = &request;
            z4_tasks::events(&tasks.rows(), queue, *start, filter, *limit)
        };
        Ok(self.read(bucket, page).await?.1)
    }

    /// Starts to watch a queue for new events. Pages that are read after this call miss nothing.
    ///
    /// # Errors
    /// `Stopping`, `Overloaded`.
    pub fn watch_events(&self, queue: QueueName) -> Result<Watcher, Error> {
        self.refuse_if_idle()?;
        if self.shared.watchers.fetch_add(1, Relaxed) >= WATCHERS_MAX {
            self.shared.watchers.fetch_sub(1, Relaxed);
            return Err(Error::Overloaded(RETRY_AFTER));
        }
        let id = WatcherId(self.shared.next_watcher.fetch_add(1, Relaxed));
        let (shard, bell) = (self.shard_of(&queue), Arc::new(Bell::default()));
        self.send(shard, Write::Watch { watcher: id, queue, bell: Arc::clone(&bell) });
        Ok(Watcher { handle: self.clone(), id, shard, bell })
    }
}

impl Watcher {
    /// Waits until the queue may have new events, or until its settings for events have changed. Dropping the
    /// future loses nothing.
    ///
    /// # Errors
    /// `NotLeader`, `Stopping`: continue on another host.
    pub async fn happened(&self) -> Result<(), Error> {
        self.bell.rung().await
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.handle.shared.watchers.fetch_sub(1, Relaxed);
        self.handle.send(self.shard, Write::Unwatch { watcher: self.id });
    }
}
