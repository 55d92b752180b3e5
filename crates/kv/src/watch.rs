//! The watchers of a client's stream.
//!
//! A client opens a stream and creates watchers on it. Each watcher must get every revision that changes its keys:
//! once, complete and in order, from the revision that the client asks for.
//!
//! Most watchers are *live*. They get the events that the machine creates. But a client can also ask for an old
//! revision, or a host can miss events. Then the watcher is *behind*, and reads the missing revisions from the rows
//! until it is live. Each watcher stores the next revision that it needs. So it neither loses nor repeats anything when
//! it becomes live.
//!
//! ```text
//!  create ──> behind ── catch_up(history) ──> live ── notify(events)
//!                ▲                             │
//!                └────── fall_behind() ────────┘     events were missed, or there were too many
//! ```
//! # Invariants
//! - A live watcher has got all its events up to the revision `notified`.
//!
//! # Not here
//! - Finding the streams that an event concerns, and limits for clients that read slowly: the etcd door.
//! - Regular progress reports, which need a clock: the etcd door.

use std::collections::BTreeMap;

use bytes::Bytes;
use z4_types::PlantedBug;

use crate::event::{Event, RevisionEvents};
use crate::history::HistoryPage;
use crate::pair::Revision;
use crate::request::{KeyRange, ReadRequest};

/// The watcher id in a notice that is not about a single watcher.
pub const NO_WATCHER: i64 = -1;

/// What a client wants to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchRequest {
    /// The keys to watch. An empty first key means the key that consists of one zero byte.
    pub range: KeyRange,
    /// The first revision whose events the watcher gets. 0 for the next one.
    pub start: i64,
    /// The id of the watcher on its stream. If it is 0, the stream chooses one.
    pub id: i64,
    /// Whether the watcher gets an event when a key is set.
    pub puts: bool,
    /// Whether the watcher gets an event when a key is deleted.
    pub deletes: bool,
    /// Whether events contain the previous pair.
    pub previous: bool,
}

impl WatchRequest {
    /// Returns a watch for all changes of some keys from now on.
    #[must_use]
    pub fn new(range: KeyRange) -> Self {
        Self { range, start: 0, id: 0, puts: true, deletes: true, previous: false }
    }
}

/// A message to the client of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchNotice {
    /// The id of the watcher, or [`NO_WATCHER`].
    pub id: i64,
    /// The revision of the store at the time of the notice.
    pub revision: Revision,
    /// What the notice says.
    pub kind: WatchNoticeKind,
}

/// What a notice is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchNoticeKind {
    /// The watcher was created.
    Created,
    /// The watcher was refused.
    Refused(WatchRefusal),
    /// The watcher was cancelled by the client.
    Canceled,
    /// The watcher was cancelled, because the next revision that it needs was compacted. The value is the oldest
    /// revision from which it can continue.
    Compacted(Revision),
    /// The events of one or more revisions. Each revision is complete.
    Events(Vec<Event>),
    /// The watcher has received all events up to the revision of the notice.
    Progress,
}

/// The reason why a watcher is refused, with the text of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WatchRefusal {
    /// There is already a watcher with this id.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The range cannot contain any key.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The first revision is negative.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
}

/// The watchers of a stream.
#[derive(Debug, Default)]
pub struct Watchers {
    /// All revisions up to this one have been sent to the live watchers that want them.
    notified: Revision,
    next_id: i64,
    watchers: BTreeMap<i64, Watcher>,
}

#[derive(Debug)]
struct Watcher {
    watch: WatchRequest,
    /// The next revision whose events the watcher needs.
    next: Revision,
    state: WatcherState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatcherState {
    /// The watcher gets new events as they happen.
    Live,
    /// The watcher has missed events, and must read them from the history.
    Behind,
    /// The watcher's missing events were requested from the history, and the answer has not come yet.
    Reading,
}

impl WatcherState {
    /// Returns whether a watcher that needs the events from `next` on has missed some. All events up to `notified`
    /// were sent already.
    fn at(next: Revision, notified: Revision) -> Self {
        if next > notified { Self::Live } else { Self::Behind }
    }
}

impl Watcher {
    fn is_live(&self) -> bool {
        self.state == WatcherState::Live
    }

    /// Returns the events that the client wants, from the revision `first` on, in their order.
    fn pick(&self, events: &EventsByKey<'_>, first: Revision) -> Vec<Event> {
        let mut matching = self.watch.range.slice_of(&events.0, |(_, event)| &event.pair.key).to_vec();
        matching.sort_unstable_by_key(|(position, _)| *position);

        let is_wanted = |event: &&Event| {
            let is_wanted_kind = if event.deleted { self.watch.deletes } else { self.watch.puts };
            is_wanted_kind && event.pair.modified >= first
        };
        let wanted = matching.into_iter().map(|(_, event)| event).filter(is_wanted).cloned();
        wanted
            .map(|event| Event { previous: event.previous.filter(|_| self.watch.previous), ..event })
            .collect()
    }
}

/// Events with their positions, sorted by key. So a watcher finds its events without looking at all the others.
struct EventsByKey<'e>(Vec<(usize, &'e Event)>);

impl<'e> EventsByKey<'e> {
    fn new(events: impl Iterator<Item = &'e Event>) -> Self {
        let mut events = Vec::from_iter(events.enumerate());
        events.sort_unstable_by_key(|(_, event)| &event.pair.key);
        Self(events)
    }
}

impl WatchNotice {
    fn of_events(id: i64, revision: Revision, events: Vec<Event>) -> Option<Self> {
        (!events.is_empty()).then_some(Self { id, revision, kind: WatchNoticeKind::Events(events) })
    }
}

impl Watchers {
    /// Returns a stream without watchers. `notified` is the current revision.
    #[must_use]
    pub fn new(notified: Revision) -> Self {
        Self { notified, ..Self::default() }
    }

    /// Returns whether the stream has no watchers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Returns whether any watcher wants the events of a key.
    #[must_use]
    pub fn want(&self, key: &[u8]) -> bool {
        self.watchers.values().any(|watcher| watcher.watch.range.contains(key))
    }

    /// Creates a watcher.
    pub fn create(&mut self, mut watch: WatchRequest) -> WatchNotice {
        if watch.range.key.is_empty() {
            watch.range.key = Bytes::from_static(&[0]);
        }
        let refusal = if watch.range.is_empty() {
            Some(WatchRefusal::EmptyRange)
        } else if watch.start < 0 {
            Some(WatchRefusal::Compacted)
        } else if watch.id != 0 && self.watchers.contains_key(&watch.id) {
            Some(WatchRefusal::DuplicateId)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            return WatchNotice {
                id: NO_WATCHER,
                revision: self.notified,
                kind: WatchNoticeKind::Refused(refusal),
            };
        }
        let id = if watch.id == 0 { self.free_id() } else { watch.id };
        let next = match watch.start.cast_unsigned() {
            0 => self.notified.next(),
            start => Revision(start),
        };
        self.watchers.insert(id, Watcher { watch, next, state: WatcherState::at(next, self.notified) });
        WatchNotice { id, revision: self.notified, kind: WatchNoticeKind::Created }
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Cancels a watcher. There is no answer for an unknown one.
    pub fn cancel(&mut self, id: i64) -> Option<WatchNotice> {
        self.watchers.remove(&id)?;
        Some(WatchNotice { id, revision: self.notified, kind: WatchNoticeKind::Canceled })
    }

    /// Returns the question whose answer [`Watchers::catch_up`] needs, or None if all watchers are live. The answer
    /// will have about `changes_max` changes.
    #[must_use]
    pub fn missing(&mut self, changes_max: u64) -> Option<ReadRequest> {
        let (mut from, mut ranges) = (None, Vec::new());
        for watcher in self.watchers.values_mut().filter(|watcher| !watcher.is_live()) {
            watcher.state = WatcherState::Reading;
            from = Some(from.map_or(watcher.next, |from: Revision| from.min(watcher.next)));
            ranges.push(watcher.watch.range.clone());
        }
        Some(ReadRequest::History { from: from?, changes_max, ranges })
    }

    /// Returns whether a watcher that waits for the answer to [`Watchers::missing`] wants previous pairs.
    #[must_use]
    pub fn miss_previous_pairs(&self) -> bool {
        self.watchers.values().any(|watcher| watcher.state == WatcherState::Reading && watcher.watch.previous)
    }

    /// Sends the events of a revision to the live watchers. The caller may leave out revisions that nobody on this
    /// stream wants. If the events are missing because there were too many bytes, the watchers fall behind and read
    /// them from the rows.
    ///
    /// Each notice is built when it is taken, because all of them together can be huge.
    pub fn notify<'w>(&'w mut self, events: &'w RevisionEvents) -> impl Iterator<Item = WatchNotice> + 'w {
        let is_new = events.revision > self.notified;
        let all = events.events.as_ref().filter(|_| is_new);
        if all.is_some() {
            self.notified = events.revision;
        } else if is_new {
            self.fall_behind();
        }

        let sorted = EventsByKey::new(all.into_iter().flatten());
        let live = self.watchers.iter().filter(|(_, watcher)| watcher.is_live());
        live.filter_map(move |(id, watcher)| {
            WatchNotice::of_events(*id, events.revision, watcher.pick(&sorted, watcher.next))
        })
    }

    /// Notes that there are no events for this stream up to a revision.
    pub fn skip_to(&mut self, revision: Revision) {
        self.notified = self.notified.max(revision);
    }

    /// Notes that events were missed. All watchers continue by reading them from the rows.
    pub fn fall_behind(&mut self) {
        for watcher in self.watchers.values_mut().filter(|watcher| watcher.is_live()) {
            watcher.next = watcher.next.max(self.notified.next());
            if PlantedBug::WatchEventLost.is_on() {
                watcher.next = watcher.next.next();
            }
            watcher.state = WatcherState::Behind;
        }
    }

    /// Sends missing revisions to the watchers that are behind. Repeat this until nothing is [missing](Self::missing).
    ///
    /// As in [`Watchers::notify`], the notices with events are built when they are taken.
    pub fn catch_up<'w>(&'w mut self, history: &'w HistoryPage) -> impl Iterator<Item = WatchNotice> + 'w {
        let mut notices = Vec::new();
        let quiet_ranges = BTreeMap::from_iter(history.quiet.iter().map(|quiet| (&quiet.range, quiet)));
        self.watchers.retain(|id, watcher| {
            let quiet = quiet_ranges.get(&watcher.watch.range);
            if let Some(quiet) =
                quiet.filter(|quiet| watcher.state == WatcherState::Reading && quiet.since <= watcher.next)
            {
                let written =
                    quiet.written.clone().map(|pair| Event { pair, deleted: false, previous: None });
                let events = watcher.pick(&EventsByKey::new(written.iter()), watcher.next);
                notices.extend(WatchNotice::of_events(*id, history.revision, events));
                watcher.next = watcher.next.max(history.oldest);
            }
            let is_too_late = watcher.state == WatcherState::Reading && watcher.next < history.oldest;
            if is_too_late {
                let kind = WatchNoticeKind::Compacted(history.oldest);
                notices.push(WatchNotice { id: *id, revision: Revision(0), kind });
            }
            !is_too_late
        });

        let mut readers = Vec::new();
        for (id, watcher) in
            self.watchers.iter_mut().filter(|(_, watcher)| watcher.state == WatcherState::Reading)
        {
            readers.push((*id, watcher.next));
            watcher.next = watcher.next.max(history.next);
            watcher.state = WatcherState::at(watcher.next, self.notified);
        }

        let sorted =
            EventsByKey::new(history.events.iter().flat_map(|events| events.events.iter().flatten()));
        let watchers = &self.watchers;
        notices.into_iter().chain(readers.into_iter().filter_map(move |(id, first)| {
            WatchNotice::of_events(id, history.revision, watchers[&id].pick(&sorted, first))
        }))
    }

    /// Returns a progress report for one watcher. None if the watcher has not received all its events yet.
    #[must_use]
    pub fn progress_of(&self, id: i64) -> Option<WatchNotice> {
        self.watchers.get(&id).filter(|watcher| self.is_complete(watcher))?;
        Some(WatchNotice { id, revision: self.notified, kind: WatchNoticeKind::Progress })
    }

    /// Returns the answer to a progress request. None if there is no watcher, or if some watcher does not have all
    /// its events yet.
    #[must_use]
    pub fn progress(&self) -> Option<WatchNotice> {
        let are_all = !self.is_empty() && self.watchers.values().all(|watcher| self.is_complete(watcher));
        are_all.then_some(WatchNotice {
            id: NO_WATCHER,
            revision: self.notified,
            kind: WatchNoticeKind::Progress,
        })
    }

    /// Returns whether a watcher has received all events up to `notified`.
    fn is_complete(&self, watcher: &Watcher) -> bool {
        // The reported revision must not be lower than the first one that the client has asked for.
        let is_begun = self.notified.0.cast_signed() >= watcher.watch.start;
        watcher.is_live() && is_begun && watcher.next <= self.notified.next()
    }
}
