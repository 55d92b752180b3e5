//! Reads what has happened since some revision, for watchers that start at an old revision or were disconnected.
//!
//! The change rows contain the keys that each revision has changed. The value is where a reader of that revision finds
//! it: it is the current value if the key has not changed since, and an old version otherwise. So a watcher that was
//! away for a minute gets the same events that it has missed, in the same order.
//!
//! A page has whole revisions. A revision that is too large for that is read in parts.

use std::collections::BTreeSet;

use z4_machine::{ReplicaFault, RowReader};

use crate::Error;
use crate::budget::{ANSWER_BYTES_MAX, LIST_PART_BYTES};
use crate::changes::{self, Change};
use crate::codec::NUMBERS_BYTES;
use crate::event::{Event, RevisionEvents};
use crate::old_revisions;
use crate::pair::{KeyValuePair, Revision};
use crate::range::pair;
use crate::request::KeyRange;
use crate::rows::{EXISTENCE, Meta, UPDATE, Version};
use crate::txn_limits::{self, QUESTION_ROWS_MAX};
use crate::unchanged_ranges::{self, UnchangedRange};

/// An answer about the history ends after the revision in which its events exceed this many bytes.
const HISTORY_BYTES_MAX: usize = 1 << 20;

/// A part of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPage {
    /// The newest revision of the store.
    pub revision: Revision,
    /// The oldest revision whose changes are stored. If the history was requested from an earlier revision, there
    /// are no events.
    pub oldest: Revision,
    /// The revisions that have events, in order. Each one is complete, unless a part was requested.
    pub events: Vec<RevisionEvents>,
    /// The first revision that was not read. The next call should begin there.
    pub next: Revision,
    /// If the history was requested from before `oldest`: from where a watcher of each range can continue all the same.
    pub quiet: Vec<UnchangedRange>,
}

/// Returns the events of some keys from a revision on. It reads at least one revision, and stops after about
/// `changes_max` changes, which include those of other keys.
pub(crate) fn read(
    rows: &dyn RowReader,
    meta: &Meta,
    from: Revision,
    changes_max: usize,
    ranges: &[KeyRange],
) -> Result<Result<HistoryPage, Error>, ReplicaFault> {
    let (revision, oldest) = (meta.revision, meta.compacted);
    if from < oldest {
        let (mut quiet, mut room) = (Vec::<UnchangedRange>::new(), ANSWER_BYTES_MAX / 2);
        // The watchers of ranges that we do not reach are told "compacted", as etcd would tell them.
        let mut left = QUESTION_ROWS_MAX;
        let mut seen = BTreeSet::new();
        for range in ranges {
            if left > 0 && seen.insert(range) {
                quiet.extend(txn_limits::within(&mut left, rows, |rows| {
                    unchanged_ranges::read(rows, meta, range, &mut room)
                })?);
            }
        }
        return Ok(Ok(HistoryPage { revision, oldest, events: Vec::new(), next: from, quiet }));
    }
    let mut next = revision.next().max(from);
    let keys = WantedKeys::new(ranges);
    let parts = parts(rows, from, &mut next, changes_max, &keys)?;

    let (mut events, mut bytes) = (Vec::new(), 0);
    for changes in wanted_changes(&parts, next, &keys).chunk_by(|a, b| a.0 == b.0) {
        let revision = changes[0].0;
        if bytes >= HISTORY_BYTES_MAX {
            next = revision;
            break;
        }

        let (all, size) = read_events(rows, meta, changes, true, ANSWER_BYTES_MAX - bytes)?;
        bytes += size;
        let fits = all.len() == changes.len() && (events.is_empty() || bytes <= ANSWER_BYTES_MAX);
        if !fits && revision == from {
            return Ok(Err(Error::AnswerTooLarge));
        }
        if !fits {
            next = revision;
            break;
        }
        events.push(RevisionEvents { revision, events: Some(all) });
    }
    Ok(Ok(HistoryPage { revision, oldest, events, next, quiet: Vec::new() }))
}

/// Returns some events of one revision, after the first `skip`. See [`crate::ReadRequest::RevisionPart`].
pub(crate) fn read_part(
    rows: &dyn RowReader,
    meta: &Meta,
    revision: Revision,
    skip: usize,
    with_previous: bool,
    ranges: &[KeyRange],
) -> Result<HistoryPage, ReplicaFault> {
    let mut page = HistoryPage {
        revision: meta.revision,
        oldest: meta.compacted,
        events: Vec::new(),
        next: revision,
        quiet: Vec::new(),
    };
    if !(meta.compacted..=meta.revision).contains(&revision) {
        return Ok(page);
    }

    let keys = WantedKeys::new(ranges);
    let parts = parts(rows, revision, &mut revision.next(), usize::MAX, &keys)?;
    let changes = wanted_changes(&parts, revision.next(), &keys);
    let changes = changes.get(skip..).unwrap_or_default();
    let (events, _) = read_events(rows, meta, changes, with_previous, LIST_PART_BYTES)?;
    if events.len() == changes.len() {
        page.next = revision.next();
    }
    page.events.push(RevisionEvents { revision, events: Some(events) });
    Ok(page)
}

/// Returns the wanted changes of the revisions before `next`, in the order in which they happened.
fn wanted_changes<'p>(
    parts: &'p [(Revision, Vec<u8>)],
    next: Revision,
    keys: &WantedKeys<'_>,
) -> Vec<(Revision, Change<'p>)> {
    let mut wanted = Vec::new();
    for (revision, part) in parts.iter().filter(|(revision, _)| *revision < next) {
        let changes = changes::of(part).flatten().filter(|change| keys.contain(change.key));
        wanted.extend(changes.map(|change| (*revision, change)));
    }
    wanted.sort_unstable_by_key(|(revision, change)| (*revision, change.operation, change.key));
    wanted
}

/// Returns the event of the first change, those of the next ones that fit into `bytes_max`, and their size.
fn read_events(
    rows: &dyn RowReader,
    meta: &Meta,
    changes: &[(Revision, Change<'_>)],
    with_previous: bool,
    bytes_max: usize,
) -> Result<(Vec<Event>, usize), ReplicaFault> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    for (revision, change) in changes {
        let event = event(rows, meta, *revision, change, with_previous)?;
        let pairs = event.previous.iter().chain([&event.pair]);
        let size = change.key.len() + pairs.map(|pair| pair.value.len() + NUMBERS_BYTES).sum::<usize>();
        if !events.is_empty() && bytes + size > bytes_max {
            break;
        }
        bytes += size;
        events.push(event);
    }
    Ok((events, bytes))
}

/// Returns the parts that have changes of the wanted keys. If it stops early, it lowers `next`. Some of the parts may
/// then belong to `next` or later revisions.
fn parts(
    rows: &dyn RowReader,
    from: Revision,
    next: &mut Revision,
    changes_max: usize,
    keys: &WantedKeys<'_>,
) -> Result<Vec<(Revision, Vec<u8>)>, ReplicaFault> {
    let mut parts = Vec::new();
    for letter in [EXISTENCE, UPDATE] {
        let (mut seen, mut bytes, mut last) = (0, 0, from);
        changes::scan(rows, &changes::row_key(letter, from, 0), *next, |revision, _, part| {
            if (seen >= changes_max || bytes >= HISTORY_BYTES_MAX) && revision > last {
                *next = revision;
                return Ok(false);
            }
            let mut is_needed = false;
            for change in changes::of(part) {
                is_needed |= keys.contain(change?.key);
                seen += 1;
            }
            if is_needed {
                bytes += part.len();
                parts.push((revision, part.to_vec()));
            }
            last = revision;
            Ok(true)
        })?;
    }
    Ok(parts)
}

/// The first keys of some ranges in order. Each comes with the range that reaches furthest among those so far.
struct WantedKeys<'r>(Vec<(&'r [u8], &'r KeyRange)>);

impl<'r> WantedKeys<'r> {
    fn new(ranges: &'r [KeyRange]) -> Self {
        let mut starts = Vec::from_iter(ranges.iter().map(|range| (&range.key[..], range)));
        starts.sort_unstable_by_key(|(key, _)| *key);
        for at in 1..starts.len() {
            if starts[at - 1].1.ends_after(starts[at].1) {
                starts[at].1 = starts[at - 1].1;
            }
        }
        Self(starts)
    }

    fn contain(&self, key: &[u8]) -> bool {
        let begun = &self.0[..self.0.partition_point(|(first, _)| *first <= key)];
        begun.last().is_some_and(|(_, furthest)| furthest.contains(key))
    }
}

fn event(
    rows: &dyn RowReader,
    meta: &Meta,
    revision: Revision,
    change: &Change<'_>,
    with_previous: bool,
) -> Result<Event, ReplicaFault> {
    let Change { key, deleted, before, .. } = *change;
    let read = |row: &[u8]| -> Result<KeyValuePair, ReplicaFault> {
        let version = Version::read(row)?;
        Ok(pair(key, &version, version.value(rows, key)?.into_owned().into()))
    };
    let now = if deleted {
        KeyValuePair { key: key.to_vec().into(), modified: revision, ..KeyValuePair::default() }
    } else {
        read(&old_revisions::version(rows, key, revision)?)?
    };
    let previous = match change.anchor(revision) {
        _ if !with_previous => None,
        // If the previous version was compacted, it may have been removed.
        _ if before == Revision(0) || revision <= meta.compacted => None,
        Some(anchor) => Some(read(&rows.get(&anchor)?.ok_or_else(old_revisions::missing)?)?),
        None => Some(read(change.previous)?),
    };
    Ok(Event { pair: now, deleted, previous })
}
