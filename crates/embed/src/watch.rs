//! Follows the events of a shard: each of them once, and in order.
//!
//! A subscription that lives on a replica is lost with that replica, along with whatever it had not sent yet. So a
//! watcher here is only a number: the last entry whose events it has. It asks any replica for the events after that
//! entry, and the replica answers as soon as it has some. All replicas have the same events at the same index, so it
//! does not matter which one answers next time. A slow watcher costs the replicas nothing.

use std::collections::VecDeque;
use std::pin::Pin;

use bytes::Bytes;
use z4_multiraft::FeedUpdate;
use z4_types::{Index, ShardId};

use crate::host::HostHandle;

use z4_host::{Error, EventCursor};

type Asking = Pin<Box<dyn Future<Output = Result<(EventCursor, Vec<FeedUpdate>), Error>> + Send>>;

/// Receives the events of a shard, whichever hosts fail. See [`Shard::watch`](crate::Shard::watch).
///
/// A shard keeps its last 16 MiB of events. A watcher that is further behind reads the state again:
/// ```no_run
/// # use z4_embed::{Error, Shard};
/// # async fn follow(shard: Shard) -> Result<(), Error> {
/// loop {
///     let state = shard.query("all").await?;
///     let mut watch = shard.watch(state.index);
///     loop {
///         match watch.next().await {
///             Ok(events) => println!("entry {} has changed {:?}", events.index, events.items),
///             Err(Error::EventsGone { .. }) => break,
///             Err(error) => return Err(error),
///         }
///     }
/// }
/// # }
/// ```
pub struct ShardWatch<E = Bytes> {
    handle: HostHandle,
    shard: ShardId,
    /// Invariant: the events up to this entry were returned or are in `received`.
    cursor: EventCursor,
    received: VecDeque<FeedUpdate>,
    /// The call in progress. It is kept here so that a `select!` loop does not start it again and again.
    asking: Option<Asking>,
    decode: fn(&Bytes) -> Result<E, Error>,
}

/// The events of all commands in one entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryEvents<E = Bytes> {
    /// The index of the entry. A new watcher can continue after it, on any host.
    pub index: Index,
    /// The events in the order in which they happened. There is at least one.
    pub items: Vec<E>,
}

impl<E> ShardWatch<E> {
    pub(crate) fn new(
        handle: HostHandle,
        shard: ShardId,
        after: Index,
        decode: fn(&Bytes) -> Result<E, Error>,
    ) -> Self {
        Self {
            handle,
            shard,
            cursor: EventCursor::new(after),
            received: VecDeque::new(),
            asking: None,
            decode,
        }
    }

    /// Waits for the next entry that has events. Dropping the future loses nothing, and neither does an error: the next
    /// call continues at the same place.
    ///
    /// # Errors
    /// `EventsGone` if the next events are no longer kept, or the shard was rescued or restored. Otherwise as other
    /// calls of a [`Shard`](crate::Shard).
    pub async fn next(&mut self) -> Result<EntryEvents<E>, Error> {
        loop {
            match self.received.front() {
                None => self.receive().await?,
                Some(FeedUpdate::Missed(gone)) => {
                    return Err(Error::EventsGone { shard: self.shard, up_to: *gone });
                }
                Some(FeedUpdate::Events { index, events }) => {
                    let items = events.iter().map(self.decode).collect::<Result<_, _>>()?;
                    let events = EntryEvents { index: *index, items };
                    self.received.pop_front();
                    return Ok(events);
                }
            }
        }
    }

    async fn receive(&mut self) -> Result<(), Error> {
        let (handle, shard, cursor) = (self.handle.clone(), self.shard, self.cursor);
        let ask = async move { handle.0.router().events(shard, cursor).await };
        let answer = self.asking.get_or_insert_with(|| Box::pin(ask)).await;
        self.asking = None;
        let (cursor, news) = answer.map_err(|error| self.handle.simplified(error, shard))?;
        (self.cursor, self.received) = (cursor, news.into());
        Ok(())
    }
}
