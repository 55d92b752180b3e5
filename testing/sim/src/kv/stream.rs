//! A client that watches keys, and the stream that serves it on some host.
//!
//! The host's side is the real `z4_kv::Watchers`, which gets the events and the history of a real replica, whether that
//! leads or not. The client's side does what etcd's clients do: it remembers the next revision that each watcher needs,
//! and when its host is gone, it continues from there on another one. That host may be far behind, or far ahead.
//!
//! Every notice is compared with the model. Events must be exactly those that the watcher wants, from its next revision
//! up to that of the last event. A progress report claims that there are none up to its revision.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use z4_env::{Rng, SeededRng};
use z4_kv::{
    Event, ReadRequest, ResponseBody, Revision, RevisionEvents, WatchNotice, WatchNoticeKind, WatchRequest,
    Watchers,
};
use z4_multiraft::{FeedCursor, FeedUpdate};

use super::generator::RequestGenerator;
use super::host::{Host, decode};
use super::model::Model;
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

/// How many watchers a stream has.
const WATCHERS: usize = 3;
/// The most changes that are read from the history at a time. There are few, so that new events come in between.
const HISTORY_CHANGES_MAX: u64 = 12;
/// At the end of a simulation, a client tries another host after this many steps. Its host may have been removed.
const CALM_TIMEOUT: u32 = 20;

/// A client with a watch stream.
#[derive(Default)]
pub(super) struct Stream {
    /// The watchers by their ids. `start` is the next revision that a watcher needs.
    watches: BTreeMap<i64, WatchRequest>,
    last_id: i64,
    connection: Option<Connection>,
    /// For how many more steps the client does not read.
    asleep: u64,
    calm_steps: u32,
}

/// The host's side of a stream.
struct Connection {
    /// The number of the host, and how often it had been started.
    host: (usize, u64),
    place: FeedCursor,
    watchers: Watchers,
    /// Whether the events that are waiting are dropped, as the door does when a client is too slow.
    has_overflowed: bool,
}

impl Stream {
    /// Sometimes lets the client disconnect, stop reading, or cancel a watcher.
    pub(super) fn disturb(&mut self, rng: &mut SeededRng) {
        let Some(connection) = &mut self.connection else { return };
        match rng.below(400) {
            0 => self.connection = None,
            1 => (self.asleep, connection.has_overflowed) = (rng.below(100), rng.chance(1, 2)),
            2..5 => {
                if let Some((id, _)) = self.watches.pop_last() {
                    connection.watchers.cancel(id);
                }
            }
            _ => {}
        }
    }

    /// Prepares a step at the end of a simulation.
    pub(super) fn calm(&mut self) {
        (self.asleep, self.calm_steps) = (0, self.calm_steps + 1);
        if self.calm_steps.is_multiple_of(CALM_TIMEOUT) {
            self.connection = None;
        }
    }

    /// Returns whether all watchers know that they have got everything.
    pub(super) fn has_all(&self, model: &Model) -> bool {
        self.watches.values().all(|watch| next(watch) > model.revision())
    }

    /// Connects if necessary, receives notices, and checks them.
    pub(super) fn step(
        &mut self,
        hosts: &mut [Host<'_>],
        draw: &mut RequestGenerator<'_>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if self.asleep > 0 {
            self.asleep -= 1;
            return Ok(());
        }
        let Some(mut connection) = self.connection.take() else { return self.connect(hosts, draw, reached) };
        let Some(host) = hosts.iter_mut().find(|host| (host.at, host.lives) == connection.host) else {
            reached.reach("kv watcher lost its host");
            return Ok(());
        };
        let Some(mut notices) = connection.receive(host, reached)? else { return Ok(()) };
        if self.watches.len() < WATCHERS {
            self.last_id += 1;
            let watch = WatchRequest { id: self.last_id, ..draw.watch() };
            self.watches.insert(watch.id, watch.clone());
            notices.push(connection.watchers.create(watch));
        }
        notices.extend(connection.catch_up(host, draw.rng, reached)?);
        notices.drain(..).try_for_each(|notice| self.check(notice, draw.model, reached))?;
        if self.calm_steps > 0 || draw.rng.chance(1, 20) {
            notices.extend(self.watches.keys().filter_map(|id| connection.watchers.progress_of(*id)));
        } else if draw.rng.chance(1, 20)
            && let Some(all) = connection.watchers.progress()
        {
            notices.extend(self.watches.keys().map(|id| WatchNotice { id: *id, ..all.clone() }));
        }
        self.connection = Some(connection);
        notices.into_iter().try_for_each(|notice| self.check(notice, draw.model, reached))
    }

    /// Tries to open a stream on a random host, and to continue all watchers there.
    fn connect(
        &mut self,
        hosts: &mut [Host<'_>],
        draw: &mut RequestGenerator<'_>,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let at = draw.rng.below(hosts.len().max(1) as u64) as usize;
        let Some(host) = hosts.get_mut(at) else { return Ok(()) };
        let Some(mut place) = host.subscribe() else { return Ok(()) };
        let Some(revision) = skip_to_present(&mut place, host)? else { return Ok(()) };
        let mut watchers = Watchers::new(revision);
        for watch in self.watches.clone().into_values() {
            let is_ahead = next(&watch) > revision.next();
            reached.reach(if is_ahead {
                "kv watcher resumed ahead of its host"
            } else {
                "kv watcher resumed"
            });
            self.check(watchers.create(watch), draw.model, reached)?;
        }
        self.connection =
            Some(Connection { host: (host.at, host.lives), place, watchers, has_overflowed: false });
        Ok(())
    }

    fn check(&mut self, notice: WatchNotice, model: &Model, reached: &mut CoverageCounts) -> CheckResult {
        let unexpected = || Violation::new("KV-WATCH", format!("a client did not expect {notice:?}"));
        let watch = self.watches.get_mut(&notice.id).ok_or_else(unexpected)?;
        match &notice.kind {
            WatchNoticeKind::Created if watch.start == 0 => {
                watch.start = notice.revision.next().0.cast_signed()
            }
            WatchNoticeKind::Created => {}
            WatchNoticeKind::Events(events) => {
                advance(watch, events.last().ok_or_else(unexpected)?.pair.modified, events, model)?;
            }
            WatchNoticeKind::Progress => {
                advance(watch, notice.revision, &[], model)?;
                reached.reach("kv progress reported");
            }
            WatchNoticeKind::Compacted(oldest) if next(watch) < *oldest && *oldest <= model.compacted => {
                self.watches.remove(&notice.id);
                reached.reach("kv watcher overtaken by compaction");
            }
            _ => return Err(unexpected()),
        }
        Ok(())
    }
}

impl Connection {
    /// Gives the new events of the replica to the watchers. Returns None if the stream has ended.
    fn receive(
        &mut self,
        host: &mut Host<'_>,
        reached: &mut CoverageCounts,
    ) -> Result<Option<Vec<WatchNotice>>, Violation> {
        let (mut notices, mut has_missed) = (Vec::new(), std::mem::take(&mut self.has_overflowed));
        while !has_missed
            && let Poll::Ready(news) = self.place.poll_next(&mut Context::from_waker(Waker::noop()))
        {
            match news {
                None => return Ok(None),
                Some(FeedUpdate::Missed(_)) => {
                    reached.reach("kv watcher's replica got a snapshot");
                    has_missed = true;
                }
                Some(FeedUpdate::Events { events, .. }) => {
                    for bytes in events.iter() {
                        let events =
                            RevisionEvents::decode(bytes).expect("the store can read its own events");
                        notices.extend(self.watchers.notify(&events));
                    }
                }
            }
        }
        if has_missed {
            let Some(revision) = skip_to_present(&mut self.place, host)? else { return Ok(None) };
            self.watchers.fall_behind();
            self.watchers.skip_to(revision);
        }
        if !notices.is_empty() {
            reached.reach(if host.leads() { "kv events from a leader" } else { "kv events from a follower" });
        }
        Ok(Some(notices))
    }

    /// Reads a part of the history for the watchers that are behind.
    fn catch_up(
        &mut self,
        host: &mut Host<'_>,
        rng: &mut SeededRng,
        reached: &mut CoverageCounts,
    ) -> Result<Vec<WatchNotice>, Violation> {
        let Some(question) = self.watchers.missing(1 + rng.below(HISTORY_CHANGES_MAX)) else {
            return Ok(Vec::new());
        };
        let Some(answer) = host.ask(&question)? else { return Ok(Vec::new()) };
        let Ok(ResponseBody::History(history)) = decode(&answer).map(|answer| answer.body) else {
            return Err(Violation::new("KV-WATCH", format!("{question:?} returned {:?}", decode(&answer))));
        };
        if !history.events.is_empty() {
            reached.reach("kv events from the history");
        }
        Ok(self.watchers.catch_up(&history).collect())
    }
}

/// Skips all events that the replica has had so far. Returns its revision, or None if it cannot be read.
fn skip_to_present(place: &mut FeedCursor, host: &mut Host<'_>) -> Result<Option<Revision>, Violation> {
    let Some(answer) = host.ask(&ReadRequest::Status)? else { return Ok(None) };
    place.skip_to(answer.index);
    Ok(Some(decode(&answer).expect("there is always a status").revision))
}

/// Returns the next revision that a watcher needs.
fn next(watch: &WatchRequest) -> Revision {
    Revision(watch.start.cast_unsigned())
}

/// Checks that `events` are all that a watcher has to get up to the revision `last`, and moves the watcher there.
fn advance(watch: &mut WatchRequest, last: Revision, events: &[Event], model: &Model) -> CheckResult {
    let is_possible = next(watch) <= last.next() && last <= model.revision();
    ensure!(
        is_possible,
        "KV-WATCH",
        "{watch:?} was told of revision {last}; the store is at {}",
        model.revision()
    );
    let is_wanted = |event: &&Event| {
        watch.range.contains(&event.pair.key) && if event.deleted { watch.deletes } else { watch.puts }
    };
    let expected: Vec<&Event> = model.events(next(watch), last).filter(is_wanted).collect();
    let is_same = |(found, expected): (&Event, &&Event)| {
        // The pair before a compacted revision may be gone.
        let is_gone = found.previous.is_none() && found.pair.modified <= model.compacted;
        (&found.pair, found.deleted) == (&expected.pair, expected.deleted)
            && (is_gone || found.previous.as_ref() == expected.previous.as_ref().filter(|_| watch.previous))
    };
    ensure!(
        events.len() == expected.len() && events.iter().zip(&expected).all(is_same),
        "KV-WATCH",
        "up to revision {last}, {watch:?} got {events:?}, but the model says {expected:?}"
    );
    watch.start = last.next().0.cast_signed();
    Ok(())
}
