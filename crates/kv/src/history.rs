//! Reads what has happened since some revision, for watchers that start at an old revision or were disconnected.
//!
//! The change rows contain the keys that each revision has changed. The value is where a reader of that revision finds
//! it: it is the current value if the key has not changed since, and an old version otherwise. So a watcher that was
//! away for a minute gets the same events that it has missed, in the same order.
//!
//! # Caveats
//! - All events of a revision are returned together, even if there are very many.

use z4_machine::{ReplicaFault, RowReader};

use crate::budget::ANSWER_BYTES_MAX;
use crate::changes::{self, Change};
use crate::event::{Event, RevisionEvents};
use crate::old_revisions;
use crate::pair::{KeyValuePair, Revision};
use crate::range::pair;
use crate::request::KeyRange;
use crate::rows::{EXISTENCE, Meta, UPDATE, Version};
use crate::txn_limits::{self, QUESTION_ROWS_MAX};
use crate::unchanged_ranges::{self, UnchangedRange};

/// An answer about the history ends after the revision in which its values exceed this many bytes.
const HISTORY_BYTES_MAX: usize = 1 << 20;

/// A part of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPage {
    /// The newest revision of the store.
    pub revision: Revision,
    /// The oldest revision whose changes are stored. If the history was requested from an earlier revision, there
    /// are no events.
    pub oldest: Revision,
    /// The revisions that have events, in order. Each one is complete.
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
) -> Result<HistoryPage, ReplicaFault> {
    let (revision, oldest) = (meta.revision, meta.compacted);
    if from < oldest {
        let (mut quiet, mut room) = (Vec::<UnchangedRange>::new(), ANSWER_BYTES_MAX / 2);
        // The watchers of ranges that we do not reach are told "compacted", as etcd would tell them.
        let mut left = QUESTION_ROWS_MAX;
        for range in ranges {
            if left > 0 && quiet.iter().all(|known| known.range != *range) {
                quiet.extend(txn_limits::within(&mut left, rows, |rows| {
                    unchanged_ranges::read(rows, meta, range, &mut room)
                })?);
            }
        }
        return Ok(HistoryPage { revision, oldest, events: Vec::new(), next: from, quiet });
    }
    let mut next = revision.next().max(from);
    let parts = parts(rows, from, &mut next, changes_max, ranges)?;
    let mut wanted = Vec::new();
    for (revision, part) in parts.iter().filter(|(revision, _)| *revision < next) {
        let changes = changes::of(part).flatten().filter(|change| is_wanted(ranges, change));
        wanted.extend(changes.map(|change| (*revision, change)));
    }
    wanted.sort_unstable_by_key(|(revision, change)| (*revision, change.operation, change.key));
    let (mut events, mut bytes) = (Vec::new(), 0);
    for changes in wanted.chunk_by(|a, b| a.0 == b.0) {
        let revision = changes[0].0;
        if bytes >= HISTORY_BYTES_MAX {
            next = revision;
            break;
        }
        let all = changes.iter().map(|(_, change)| event(rows, meta, revision, change));
        let all = all.collect::<Result<Vec<_>, _>>()?;
        let pairs = all.iter().flat_map(|event| event.previous.iter().chain([&event.pair]));
        bytes += pairs.map(|pair| pair.value.len()).sum::<usize>();
        events.push(RevisionEvents { revision, events: Some(all) });
    }
    Ok(HistoryPage { revision, oldest, events, next, quiet: Vec::new() })
}

/// Returns the parts that have changes of the wanted keys. If it stops early, it lowers `next`. Some of the parts may
/// then belong to `next` or later revisions.
fn parts(
    rows: &dyn RowReader,
    from: Revision,
    next: &mut Revision,
    changes_max: usize,
    ranges: &[KeyRange],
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
                is_needed |= is_wanted(ranges, &change?);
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

fn is_wanted(ranges: &[KeyRange], change: &Change<'_>) -> bool {
    ranges.iter().any(|range| range.contains(change.key))
}

fn event(
    rows: &dyn RowReader,
    meta: &Meta,
    revision: Revision,
    change: &Change<'_>,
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
        // If the previous version was compacted, it may have been removed.
        _ if before == Revision(0) || revision <= meta.compacted => None,
        Some(anchor) => Some(read(&rows.get(&anchor)?.ok_or_else(old_revisions::missing)?)?),
        None => Some(read(change.previous)?),
    };
    Ok(Event { pair: now, deleted, previous })
}
