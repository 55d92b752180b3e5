//! Reads what has happened since some revision, for watchers that start at an old revision or were disconnected.
//!
//! The change rows contain the keys that each revision has changed. The value is where a reader of that revision finds
//! it: it is the current value if the key has not changed since, and an old version otherwise. So a watcher that was
//! away for a minute gets the same events that it has missed, in the same order.
//!
//! A page has whole revisions. A revision that is too large for that is read in parts. A revision can have
//! gigabytes of changes, so a reader holds only a batch of them at a time.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use z4_machine::{ReplicaFault, RowReader};

use crate::batch::Batch;
use crate::budget::{ANSWER_BYTES_MAX, LIST_PART_BYTES};
use crate::changes::{self, Change};
use crate::codec::NUMBERS_BYTES;
use crate::event::{Event, RevisionEvents};
use crate::pair::{KeyValuePair, Revision};
use crate::range::pair;
use crate::request::{KeyRange, QUESTION_ROWS_MAX, RevisionOffset};
use crate::rows::{EXISTENCE, Meta, UPDATE, Version};
use crate::unchanged_ranges::{self, UnchangedRange};
use crate::{Error, meter, old_revisions};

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
                quiet.extend(meter::within(&mut left, rows, |rows| {
                    unchanged_ranges::read(rows, meta, range, &mut room)
                })?);
            }
        }
        return Ok(Ok(HistoryPage { revision, oldest, events: Vec::new(), next: from, quiet }));
    }
    let revisions = from..revision.next().max(from);
    let mut changes = WantedChanges::new(rows, ranges, revisions, RevisionOffset::default(), changes_max);
    let (mut events, mut bytes) = (Vec::new(), 0);
    let next = loop {
        let Some(revision) = changes.peek()?.map(|change| change.revision) else { break changes.until };
        if bytes >= HISTORY_BYTES_MAX {
            break revision;
        }

        let (all, size) = read_events(meta, &mut changes, revision, true, ANSWER_BYTES_MAX - bytes)?;
        bytes += size;
        let fits = !changes.have_more_in(revision)? && (events.is_empty() || bytes <= ANSWER_BYTES_MAX);
        if !fits && revision == from {
            return Ok(Err(Error::AnswerTooLarge));
        }
        if !fits {
            break revision;
        }
        events.push(RevisionEvents { revision, events: Some(all) });
    };
    Ok(Ok(HistoryPage { revision, oldest, events, next, quiet: Vec::new() }))
}

/// Returns some events of one revision, and where the others begin. See [`crate::ReadRequest::RevisionPart`].
pub(crate) fn read_part(
    rows: &dyn RowReader,
    meta: &Meta,
    revision: Revision,
    from: RevisionOffset,
    with_previous: bool,
    ranges: &[KeyRange],
) -> Result<(HistoryPage, RevisionOffset), ReplicaFault> {
    let mut page = HistoryPage {
        revision: meta.revision,
        oldest: meta.compacted,
        events: Vec::new(),
        next: revision,
        quiet: Vec::new(),
    };
    if !(meta.compacted..=meta.revision).contains(&revision) {
        return Ok((page, from));
    }

    let mut changes = WantedChanges::new(rows, ranges, revision..revision.next(), from, usize::MAX);
    let (events, _) = read_events(meta, &mut changes, revision, with_previous, LIST_PART_BYTES)?;
    if !changes.have_more_in(revision)? {
        page.next = revision.next();
    }
    page.events.push(RevisionEvents { revision, events: Some(events) });
    Ok((page, changes.offset()))
}

/// Returns the next event of `revision`, the following ones that fit into `bytes_max`, and their size.
fn read_events(
    meta: &Meta,
    changes: &mut WantedChanges<'_>,
    revision: Revision,
    with_previous: bool,
    bytes_max: usize,
) -> Result<(Vec<Event>, usize), ReplicaFault> {
    let rows = changes.rows;
    let (mut events, mut bytes) = (Vec::new(), 0);
    while let Some(change) = changes.peek()?.filter(|change| change.revision == revision) {
        let event = event(rows, meta, change, with_previous)?;
        let pairs = event.previous.iter().chain([&event.pair]);
        let size = change.key.len() + pairs.map(|pair| pair.value.len() + NUMBERS_BYTES).sum::<usize>();
        if !events.is_empty() && bytes + size > bytes_max {
            break;
        }
        bytes += size;
        events.push(event);
        changes.advance();
    }
    Ok((events, bytes))
}

/// Reads the changes of some keys in the order in which they happened. Each kind of rows has that order, so this merges
/// the two kinds.
struct WantedChanges<'r> {
    rows: &'r dyn RowReader,
    keys: WantedKeys<'r>,
    /// The first revision that is not read. It is lowered when one kind has had enough changes for a page.
    until: Revision,
    changes_max: usize,
    kinds: [ChangeCursor; 2],
}

/// How far one kind of changes has been read.
struct ChangeCursor {
    batch: VecDeque<CopiedChange>,
    /// The row key at which the next batch begins, if there can be one.
    rest: Option<Vec<u8>>,
    /// The changes before this offset belong to an earlier answer. It is zero unless a single revision is read.
    first_offset: u64,
    /// The revision of the last part that was read.
    last: Revision,
    /// How many changes were read, including those of other keys.
    seen: usize,
    /// The size of the parts that have had wanted changes.
    bytes: usize,
}

/// A [`Change`] that outlives the scan of its row.
struct CopiedChange {
    revision: Revision,
    /// See [`RevisionOffset`].
    offset: u64,
    key: Bytes,
    previous: Vec<u8>,
    /// The other fields. Its key and its previous version are empty.
    numbers: Change<'static>,
}

impl<'r> WantedChanges<'r> {
    fn new(
        rows: &'r dyn RowReader,
        ranges: &'r [KeyRange],
        revisions: Range<Revision>,
        RevisionOffset([in_existence, in_updates]): RevisionOffset,
        changes_max: usize,
    ) -> Self {
        let kinds =
            [(EXISTENCE, in_existence), (UPDATE, in_updates)].map(|(letter, first_offset)| ChangeCursor {
                batch: VecDeque::new(),
                rest: Some(changes::row_key(letter, revisions.start, (first_offset >> 32) as u32).to_vec()),
                first_offset,
                last: revisions.start,
                seen: 0,
                bytes: 0,
            });
        Self { rows, keys: WantedKeys::new(ranges), until: revisions.end, changes_max, kinds }
    }

    /// Returns the next change, without moving on.
    fn peek(&mut self) -> Result<Option<&CopiedChange>, ReplicaFault> {
        for cursor in self.kinds.iter_mut().filter(|cursor| cursor.batch.is_empty()) {
            cursor.fill(self.rows, &self.keys, &mut self.until, self.changes_max)?;
        }
        let first = self.kinds[self.earlier_kind()].batch.front();
        Ok(first.filter(|change| change.revision < self.until))
    }

    /// Moves past the change that [`Self::peek`] has returned.
    fn advance(&mut self) {
        self.kinds[self.earlier_kind()].batch.pop_front();
    }

    /// Returns where the unread changes begin. Call it after [`Self::peek`]: only then is an empty batch the end.
    fn offset(&self) -> RevisionOffset {
        RevisionOffset(
            self.kinds.each_ref().map(|cursor| cursor.batch.front().map_or(u64::MAX, |change| change.offset)),
        )
    }

    fn have_more_in(&mut self, revision: Revision) -> Result<bool, ReplicaFault> {
        Ok(self.peek()?.is_some_and(|change| change.revision == revision))
    }

    /// Returns the index of the kind that has the next change. All changes of an operation are of one kind.
    fn earlier_kind(&self) -> usize {
        let position = |change: &CopiedChange| (change.revision, change.numbers.operation);
        match self.kinds.each_ref().map(|cursor| cursor.batch.front().map(position)) {
            [Some(first), second] if second.is_none_or(|second| first < second) => 0,
            _ => 1,
        }
    }
}

impl ChangeCursor {
    /// Reads the next batch. Lowers `until` if the page ends there.
    fn fill(
        &mut self,
        rows: &dyn RowReader,
        keys: &WantedKeys<'_>,
        until: &mut Revision,
        changes_max: usize,
    ) -> Result<(), ReplicaFault> {
        let Some(from) = self.rest.take() else { return Ok(()) };
        let mut batch = Batch::default();
        changes::scan(rows, &from, *until, |revision, row, part| {
            if (self.seen >= changes_max || self.bytes >= HISTORY_BYTES_MAX) && revision > self.last {
                *until = revision;
                return Ok(false);
            }
            self.last = revision;

            let copied_before = self.batch.len();
            let part_offset = u64::from(changes::part_number(row)?) << 32;
            for (offset, change) in (part_offset..).zip(changes::of(part)) {
                let change = change?;
                self.seen += 1;
                if offset >= self.first_offset && keys.contain(change.key) {
                    batch.add(change.key.len() + change.previous.len());
                    self.batch.push_back(CopiedChange::new(revision, offset, &change));
                }
            }
            if self.batch.len() > copied_before {
                self.bytes += part.len();
            }
            self.rest = batch.is_full().then(|| [row, &[0]].concat());
            Ok(!batch.is_full())
        })
    }
}

impl CopiedChange {
    fn new(revision: Revision, offset: u64, change: &Change<'_>) -> Self {
        let Change { operation, key, deleted, before, before_apart, previous } = *change;
        let numbers = Change { operation, key: &[], deleted, before, before_apart, previous: &[] };
        Self { revision, offset, key: Bytes::copy_from_slice(key), previous: previous.to_vec(), numbers }
    }

    fn as_change(&self) -> Change<'_> {
        Change { key: &self.key, previous: &self.previous, ..self.numbers }
    }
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
    copied: &CopiedChange,
    with_previous: bool,
) -> Result<Event, ReplicaFault> {
    let change = copied.as_change();
    let Change { key, deleted, before, .. } = change;
    let revision = copied.revision;
    // Both pairs share the key, which can be long.
    let read = |row: &[u8]| -> Result<KeyValuePair, ReplicaFault> {
        let version = Version::read(row)?;
        let value = version.value(rows, key)?.into_owned().into();
        Ok(KeyValuePair { key: copied.key.clone(), ..pair(&[], &version, value) })
    };
    let now = if deleted {
        KeyValuePair { key: copied.key.clone(), modified: revision, ..KeyValuePair::default() }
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
