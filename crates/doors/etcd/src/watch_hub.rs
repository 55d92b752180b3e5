//! Distributes the events of the store to the watch streams of this host.
//!
//! One task reads the events of the store (`feed.rs`). For each revision, it finds the streams that watch one of
//! the changed keys, and puts the events into their inboxes. Streams that watch something else are not even woken.
//!
//! ```text
//! store ──events──> Hub ──interest──> inbox ──> stream ──> client
//!                                     full: emptied, and the stream reads the history instead
//! ```
//! A client that reads slowly must not slow down others, or fill the memory. So each inbox is small. If it is full, the
//! hub empties it and says so. The stream then reads what it has missed from the store, when its client is ready for
//! it.
//!
//! # Invariants
//! - A stream gets all events that it wants up to the revision that [`WatchHub::take`] returns, or learns that some are
//!   missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use z4_kv::{KeyRange, Revision, RevisionEvents};

use crate::watch_index::{StreamId, WatchIndex};

/// How many revisions can wait in the inbox of a watch stream.
const INBOX_MAX: usize = 256;
/// How many bytes of keys and values can wait in the inbox of a watch stream. A single revision can have more.
const INBOX_BYTES_MAX: usize = 128 << 10;

/// Distributes the events of the key-value store to the watch streams of this host.
#[derive(Debug, Default)]
pub(crate) struct WatchHub {
    state: Mutex<State>,
    /// The same revision as in `state`, for callers that wait until it is new enough. It is updated after the
    /// events were put into the inboxes.
    reached: watch::Sender<Revision>,
    /// The queue of streams that have events to send. See [`WatchHub::turn`].
    line: tokio::sync::Mutex<()>,
    /// Notified for each new stream.
    subscribed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// All events up to this revision have been distributed. 0: we do not know the current revision yet.
    revision: Revision,
    next: StreamId,
    inboxes: BTreeMap<StreamId, Inbox>,
    interest: WatchIndex,
}

#[derive(Debug, Default)]
struct Inbox {
    events: Vec<Arc<RevisionEvents>>,
    bytes: usize,
    missed: bool,
    filled: Arc<Notify>,
    /// How many watchers the stream has, for the metrics.
    watchers: u64,
}

/// What a watch stream takes out of its inbox.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct InboxBatch {
    /// The events of the next revisions that change a watched key.
    pub(crate) events: Vec<Arc<RevisionEvents>>,
    /// Whether the stream has missed events, up to `revision` at the latest.
    pub(crate) missed: bool,
    /// The stream has now got all events up to this revision, except those that are missing.
    pub(crate) revision: Revision,
}

/// Connects a watch stream to the hub. When this is dropped, the stream gets no more events.
#[derive(Debug)]
pub(crate) struct Subscription {
    hub: Arc<WatchHub>,
    stream: StreamId,
    /// The ranges that the stream watches, each with the number of its watchers.
    ranges: BTreeMap<KeyRange, usize>,
    filled: Arc<Notify>,
}

impl WatchHub {
    /// Puts the events of a revision into the inboxes of all streams that watch one of its keys.
    pub(crate) fn distribute(&self, events: RevisionEvents) {
        let (revision, mut state) = (events.revision, self.state.lock());
        // After a change of the source, the new one can be behind the old one.
        if revision > state.revision {
            state.distribute(events);
            drop(state);
            self.reached.send_replace(revision);
        }
    }

    /// Skips the events up to this revision if there are no streams, and returns whether it did.
    pub(crate) fn skip_unwatched(&self, revision: Revision) -> bool {
        let mut state = self.state.lock();
        if !state.inboxes.is_empty() {
            return false;
        }
        state.revision = state.revision.max(revision);
        self.reached.send_replace(state.revision);
        true
    }

    /// Forgets the current revision if there are no streams, and returns whether it did. Then no events need to be
    /// read.
    pub(crate) fn rest(&self) -> bool {
        let mut state = self.state.lock();
        if state.inboxes.is_empty() {
            state.revision = Revision(0);
            self.reached.send_replace(Revision(0));
        }
        state.inboxes.is_empty()
    }

    /// Waits until a stream has been added since the last call.
    pub(crate) async fn subscribed(&self) {
        self.subscribed.notified().await;
    }

    /// Tells all streams that events up to this revision are missing, so that they have to read the history.
    pub(crate) fn miss(&self, revision: Revision) {
        let mut state = self.state.lock();
        state.revision = state.revision.max(revision);
        state.inboxes.values_mut().for_each(Inbox::miss);
        let revision = state.revision;
        drop(state);
        self.reached.send_replace(revision);
    }

    /// Waits until all events up to a revision have been distributed.
    pub(crate) async fn reached(&self, revision: Revision) {
        let reached = self.reached.subscribe().wait_for(|reached| *reached >= revision).await.map(|_| ());
        reached.expect("the hub has the sender");
    }

    /// Waits until it is the caller's turn to send events.
    ///
    /// One change can wake thousands of streams, and a request that arrives then would wait behind all of them. So
    /// the streams go one after the other, and each lets the other tasks of the host run first. The turn is over when
    /// this returns, so a slow client cannot keep it.
    pub(crate) async fn turn(&self) {
        let _first = self.line.lock().await;
        tokio::task::yield_now().await;
    }

    /// Adds a watch stream, which watches nothing yet.
    pub(crate) fn subscribe(self: &Arc<Self>) -> Subscription {
        let mut state = self.state.lock();
        state.next += 1;
        let (stream, inbox) = (state.next, Inbox::default());
        let filled = Arc::clone(&inbox.filled);
        state.inboxes.insert(stream, inbox);
        self.subscribed.notify_one();
        Subscription { hub: Arc::clone(self), stream, ranges: BTreeMap::new(), filled }
    }

    /// Returns the numbers of streams, of their watchers, and of the streams that have missed events.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        self.state.lock().inboxes.values().fold((0, 0, 0), |(streams, watchers, behind), inbox| {
            (streams + 1, watchers + inbox.watchers, behind + u64::from(inbox.missed))
        })
    }
}

impl State {
    fn distribute(&mut self, events: RevisionEvents) {
        self.revision = events.revision;
        let Some(all) = &events.events else {
            // There were too many bytes. We do not know the keys, so every stream has to look.
            self.inboxes.values_mut().for_each(Inbox::miss);
            return;
        };
        let mut keys = Vec::from_iter(all.iter().map(|event| &event.pair.key[..]));
        keys.sort_unstable();
        let streams = self.interest.find(&keys);
        if streams.is_empty() {
            return;
        }
        let bytes = all.iter().map(event_bytes);
        let (bytes, events) = (bytes.sum(), Arc::new(events));
        for stream in streams {
            let inbox = self.inboxes.get_mut(&stream).expect("a stream with an interest has an inbox");
            inbox.add(Arc::clone(&events), bytes);
        }
    }

    fn take(&mut self, stream: StreamId) -> InboxBatch {
        let inbox = self.inboxes.get_mut(&stream).expect("a stream has an inbox until it is dropped");
        inbox.bytes = 0;
        let (events, missed) = (std::mem::take(&mut inbox.events), std::mem::take(&mut inbox.missed));
        InboxBatch { events, missed, revision: self.revision }
    }
}

impl Inbox {
    fn add(&mut self, events: Arc<RevisionEvents>, bytes: usize) {
        if self.missed {
            return;
        }
        if !self.events.is_empty() && (self.events.len() >= INBOX_MAX || self.bytes + bytes > INBOX_BYTES_MAX)
        {
            return self.miss();
        }
        self.events.push(events);
        self.bytes += bytes;
        self.filled.notify_one();
    }

    fn miss(&mut self) {
        (self.missed, self.bytes) = (true, 0);
        self.events.clear();
        self.filled.notify_one();
    }
}

impl Subscription {
    /// Returns the events that have arrived since the last call, and empties the inbox.
    pub(crate) fn take(&self) -> InboxBatch {
        self.hub.state.lock().take(self.stream)
    }

    /// Starts to watch a range. Returns the events that have arrived for the other ranges so far. The events of
    /// the new range come after these.
    pub(crate) fn watch(&mut self, range: KeyRange) -> InboxBatch {
        let mut state = self.hub.state.lock();
        state.interest.add(self.stream, &range);
        state.inboxes.entry(self.stream).and_modify(|inbox| inbox.watchers += 1);
        let taken = state.take(self.stream);
        drop(state);
        *self.ranges.entry(range).or_default() += 1;
        taken
    }

    /// Stops watching a range, unless the stream has asked for it more than once.
    pub(crate) fn unwatch(&mut self, range: &KeyRange) {
        let Some(watchers) = self.ranges.get_mut(range) else { return };
        *watchers -= 1;
        let mut state = self.hub.state.lock();
        state.inboxes.entry(self.stream).and_modify(|inbox| inbox.watchers -= 1);
        if *watchers == 0 {
            self.ranges.remove(range);
            state.interest.remove(self.stream, range);
        }
    }

    /// Waits until there is something in the inbox of this stream.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.hub.state.lock();
        self.ranges.keys().for_each(|range| state.interest.remove(self.stream, range));
        state.inboxes.remove(&self.stream);
    }
}

/// Returns the size of the keys and values in an event.
pub(crate) fn event_bytes(event: &z4_kv::Event) -> usize {
    event.pair.key.len() + event.pair.value.len() + event.previous.as_ref().map_or(0, |pair| pair.value.len())
}

#[cfg(test)]
mod tests {
    use z4_kv::{Event, KeyValuePair};

    use super::*;

    fn events(revision: u64, key: &'static str, value_bytes: usize) -> RevisionEvents {
        let revision = Revision(revision);
        let pair = KeyValuePair {
            key: key.into(),
            value: vec![0; value_bytes].into(),
            modified: revision,
            ..KeyValuePair::default()
        };
        RevisionEvents { revision, events: Some(vec![Event { pair, deleted: false, previous: None }]) }
    }

    fn revisions(taken: &InboxBatch) -> (Vec<u64>, bool, u64) {
        let revisions = taken.events.iter().map(|events| events.revision.0).collect();
        (revisions, taken.missed, taken.revision.0)
    }

    #[test]
    fn a_stream_gets_what_it_watches_and_learns_how_far_the_hub_is() {
        let hub = Arc::new(WatchHub::default());
        let mut stream = hub.subscribe();
        hub.distribute(events(2, "a", 1));
        assert_eq!(revisions(&stream.watch(KeyRange::key("a"))), (vec![], false, 2));
        hub.distribute(events(3, "a", 1));
        hub.distribute(events(4, "b", 1));
        assert_eq!(revisions(&stream.watch(KeyRange::key("a"))), (vec![3], false, 4));
        stream.unwatch(&KeyRange::key("a"));
        hub.distribute(events(5, "a", 1));
        assert_eq!(revisions(&stream.take()), (vec![5], false, 5), "it has asked for the key twice");
        stream.unwatch(&KeyRange::key("a"));
        hub.distribute(events(6, "a", 1));
        assert_eq!(revisions(&stream.take()), (vec![], false, 6));
        drop(stream);
        assert!(hub.state.lock().inboxes.is_empty());
    }

    #[test]
    fn a_full_inbox_is_emptied_and_others_do_not_notice() {
        let hub = Arc::new(WatchHub::default());
        let (mut slow, mut other) = (hub.subscribe(), hub.subscribe());
        slow.watch(KeyRange::key("a"));
        other.watch(KeyRange::key("b"));
        for revision in 1..=INBOX_MAX as u64 + 1 {
            hub.distribute(events(revision, "a", 1));
        }
        assert_eq!(revisions(&slow.take()), (vec![], true, INBOX_MAX as u64 + 1));
        hub.distribute(events(900, "a", 5 * INBOX_BYTES_MAX));
        assert_eq!(revisions(&slow.take()), (vec![900], false, 900), "one revision may be large");
        hub.distribute(events(901, "a", INBOX_BYTES_MAX / 2));
        hub.distribute(events(902, "a", INBOX_BYTES_MAX));
        assert_eq!(revisions(&slow.take()), (vec![], true, 902));
        assert_eq!(revisions(&other.take()), (vec![], false, 902));
        hub.distribute(RevisionEvents { revision: Revision(903), events: None });
        hub.miss(Revision(910));
        assert_eq!(revisions(&other.take()), (vec![], true, 910));
    }
}
