//! The last events of a shard, for clients that watch it.
//!
//! The simplest way to inform watchers is a queue for each of them. But the queue of a slow watcher either grows
//! without a limit, or blocks the writer. And ten thousand watchers mean ten thousand copies of each event. So there is
//! a single list of the last events, and each watcher has a position in it.
//!
//! ```text
//! dropped │ 811: a, b │ 814: c │ 815: d, e │            new events are added at the end, old ones dropped from the front
//!         ▲ floor          ▲ one watcher   ▲ another one has received everything and sleeps
//! ```
//! The list is short. A watcher whose position has been dropped is told that it missed events. That is no loss, because
//! the state itself is in the rows: the watcher reads it and continues from there. A new watcher starts in the same
//! way, so clients need this code anyway.
//!
//! # Invariants
//! - A watcher receives the events of each entry exactly once, complete and in order, or is told that it missed some.
//! - Adding events never waits for a watcher.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use z4_types::Index;

/// How many bytes of events are kept for a shard. The events of the last entry are kept even if they are larger.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The memory that an event takes besides its bytes.
const EVENT_OVERHEAD: usize = 64;

/// What a watcher is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedUpdate {
    /// The events of one entry.
    Events {
        /// The index of the log entry.
        index: Index,
        /// All events of the entry, at least one.
        events: Arc<[Bytes]>,
    },
    /// Events up to this entry were missed: the watcher is new or was too slow, or the replica received a snapshot
    /// instead of entries. Read the state at this entry or a later one. The next events come from later entries.
    Missed(Index),
}

/// The last events of a shard on this host. See the documentation of the module.
#[derive(Debug)]
pub struct EventFeed(Mutex<List>);

#[derive(Debug)]
struct List {
    entries: VecDeque<(Index, Arc<[Bytes]>, usize)>,
    bytes: usize,
    /// The events up to this entry were dropped. Invariant: the list has all events after it.
    floor: Index,
    applied: Index,
    next_watcher: u64,
    /// The watchers that have received everything and wait for more.
    asleep: BTreeMap<u64, Waker>,
    is_closed: bool,
}

/// The position of a watcher in an [`EventFeed`].
#[derive(Debug)]
pub struct FeedCursor {
    feed: Arc<EventFeed>,
    watcher: u64,
    /// The last entry whose events the watcher has received.
    heard: Option<Index>,
}

impl EventFeed {
    /// Returns the feed of a replica that has applied the entries up to `applied`.
    pub(super) fn new(applied: Index) -> Self {
        Self(Mutex::new(List {
            entries: VecDeque::new(),
            bytes: 0,
            floor: applied,
            applied,
            next_watcher: 0,
            asleep: BTreeMap::new(),
            is_closed: false,
        }))
    }

    /// Adds the events of an entry.
    pub(super) fn applied(&self, index: Index, events: Vec<Bytes>) {
        let mut list = self.list();
        list.applied = index;
        if events.is_empty() {
            return;
        }
        let bytes = events.iter().map(|event| event.len() + EVENT_OVERHEAD).sum();
        list.entries.push_back((index, events.into(), bytes));
        list.bytes += bytes;
        while list.bytes > KEPT_BYTES_MAX && list.entries.len() > 1 {
            let (index, _, bytes) = list.entries.pop_front().expect("there are two");
            (list.floor, list.bytes) = (index, list.bytes - bytes);
        }
        wake(list);
    }

    /// Drops all events, because a snapshot has replaced the rows, or those of the entry `applied` are too large.
    pub(super) fn jumped(&self, applied: Index) {
        let mut list = self.list();
        list.entries.clear();
        (list.bytes, list.floor, list.applied) = (0, applied, applied);
        wake(list);
    }

    /// Ends the feed. Watchers still receive the events that it has.
    pub(super) fn close(&self) {
        let mut list = self.list();
        list.is_closed = true;
        wake(list);
    }

    /// Adds a watcher. `heard` is the last entry whose events it has received, perhaps on another host.
    #[must_use]
    pub fn watch(self: &Arc<Self>, heard: Option<Index>) -> FeedCursor {
        let mut list = self.list();
        list.next_watcher += 1;
        FeedCursor { feed: Arc::clone(self), watcher: list.next_watcher, heard }
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.0.lock()
    }
}

/// Wakes all watchers. The lock is released first, because they need it.
fn wake(mut list: MutexGuard<'_, List>) {
    let asleep = std::mem::take(&mut list.asleep);
    drop(list);
    asleep.into_values().for_each(Waker::wake);
}

impl FeedCursor {
    /// Returns the next news, or None if the feed has ended. If there is nothing new, the task of `context` is woken
    /// later.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<FeedUpdate>> {
        let mut list = self.feed.list();
        // A watcher that was on another host can be ahead of this replica. It then waits.
        let Some(heard) = self.heard.filter(|heard| *heard >= list.floor) else {
            self.heard = Some(list.applied);
            return Poll::Ready(Some(FeedUpdate::Missed(list.applied)));
        };
        let next = list.entries.partition_point(|(index, ..)| *index <= heard);
        if let Some((index, events, _)) = list.entries.get(next) {
            self.heard = Some(*index);
            return Poll::Ready(Some(FeedUpdate::Events { index: *index, events: Arc::clone(events) }));
        }
        if list.is_closed {
            return Poll::Ready(None);
        }
        list.asleep.insert(self.watcher, context.waker().clone());
        Poll::Pending
    }

    /// Skips the events of all entries up to `index`, because the watcher has read the state at that entry.
    pub fn skip_to(&mut self, index: Index) {
        self.heard = self.heard.max(Some(index));
    }
}

impl Drop for FeedCursor {
    fn drop(&mut self) {
        self.feed.list().asleep.remove(&self.watcher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(cursor: &mut FeedCursor) -> Option<FeedUpdate> {
        match cursor.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(news) => Some(news.expect("not closed")),
            Poll::Pending => None,
        }
    }

    fn events(index: u64, events: &[&'static str]) -> FeedUpdate {
        FeedUpdate::Events {
            index: Index(index),
            events: events.iter().map(|event| (*event).into()).collect(),
        }
    }

    fn add(feed: &EventFeed, index: u64, events: &[&'static str]) {
        feed.applied(Index(index), events.iter().map(|event| (*event).into()).collect());
    }

    #[test]
    fn a_new_watcher_is_told_to_read_the_state_and_then_gets_every_event_once() {
        let feed = Arc::new(EventFeed::new(Index(5)));
        add(&feed, 6, &["old"]);
        let mut cursor = feed.watch(None);
        assert_eq!([next(&mut cursor), next(&mut cursor)], [Some(FeedUpdate::Missed(Index(6))), None]);
        add(&feed, 7, &["a", "b"]);
        add(&feed, 8, &[]);
        add(&feed, 9, &["c"]);
        add(&feed, 10, &["d"]);
        assert_eq!(next(&mut cursor), Some(events(7, &["a", "b"])));
        cursor.skip_to(Index(9));
        cursor.skip_to(Index(2));
        assert_eq!([next(&mut cursor), next(&mut cursor)], [Some(events(10, &["d"])), None]);
        let mut moved = feed.watch(Some(Index(7)));
        assert_eq!(next(&mut moved), Some(events(9, &["c"])), "it was on another host before");
        let mut ahead = feed.watch(Some(Index(11)));
        assert_eq!(next(&mut ahead), None);
        add(&feed, 11, &["heard of"]);
        add(&feed, 12, &["e"]);
        assert_eq!(next(&mut ahead), Some(events(12, &["e"])));
    }

    #[test]
    fn a_slow_watcher_or_one_whose_replica_got_a_snapshot_is_told_what_it_missed() {
        let feed = Arc::new(EventFeed::new(Index(1)));
        let mut cursor = feed.watch(Some(Index(1)));
        for index in 2..=40 {
            feed.applied(Index(index), vec![vec![0; KEPT_BYTES_MAX / 10].into()]);
        }
        assert!(feed.list().bytes <= KEPT_BYTES_MAX);
        assert_eq!([next(&mut cursor), next(&mut cursor)], [Some(FeedUpdate::Missed(Index(40))), None]);
        feed.applied(Index(41), vec![vec![0; 3 * KEPT_BYTES_MAX].into()]);
        assert!(
            matches!(next(&mut cursor), Some(FeedUpdate::Events { index: Index(41), .. })),
            "however large"
        );
        feed.jumped(Index(90));
        assert_eq!(next(&mut cursor), Some(FeedUpdate::Missed(Index(90))));
        add(&feed, 91, &["last"]);
        feed.close();
        assert_eq!(next(&mut cursor), Some(events(91, &["last"])));
        assert_eq!(cursor.poll_next(&mut Context::from_waker(Waker::noop())), Poll::Ready(None));
        drop(cursor);
        assert!(feed.list().asleep.is_empty());
    }
}
