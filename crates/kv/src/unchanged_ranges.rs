//! Lets a watcher continue from a compacted revision, if none of its keys has changed since.
//!
//! A client that loses its connection watches again from the revision after its last event. For keys that seldom
//! change, that revision can be weeks old. etcd still has it, because it compacts only when it is told to. We compact
//! after ten minutes, and would have to say "compacted" to a watcher that has missed nothing.
//!
//! Keys that exist show when they were last changed. But deleted keys leave no trace once they are swept, and a trace
//! for each would grow for ever. So one row keeps a few hundred *prefixes*, each with the last revision that deleted a
//! key that begins with it. When there are too many, neighbours are replaced by their common prefix, the longest first:
//!
//! ```text
//! config/old 7 · locks/a1 12 · locks/a7 31 · locks/b2 20     ──>     config/old 7 · locks/ 31
//! ```
//!
//! Until its first event, Go's client continues from the revision *at* which it began, not the one after. That revision
//! has often written the very key that it watches. The key still has that version, so we make the event again from it.
//!
//! # Invariants
//! - Every delete that was swept is covered by a prefix with its revision or a later one. No prefix begins with
//!   another.
//!
//! # Caveats
//! - The row errs on the safe side. A watcher among many deleted keys can be told "compacted" although its own keys
//!   have not changed.
//! - Nobody continues from before a compaction that a client has asked for. It expects what etcd does.
//!
//! Source: the timestamp cache of CockroachDB, which forgets in the same way.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use z4_machine::{ReplicaFault, RowReader, RowStore};

use crate::budget::cost;
use crate::codec::{Decoder, Encoder};
use crate::old_revisions::OldRead;
use crate::pair::{KeyValuePair, Revision};
use crate::request::KeyRange;
use crate::rows::{EXISTENCE, FORGOTTEN, Meta};
use crate::{changes, range};

/// If there are more prefixes than this, they are reduced to half as many. This is part of the data format.
const PREFIXES_MAX: usize = if cfg!(test) { 4 } else { 256 };
/// Longer keys are cut to this many bytes. This is part of the data format.
const PREFIX_BYTES_MAX: usize = 96;

/// What is left of compacted revisions. See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct CompactedSummary {
    /// The revision up to which a client has compacted.
    pub(crate) requested: Revision,
    /// The last revision that has deleted a key with each prefix.
    deleted: BTreeMap<Bytes, Revision>,
}

impl CompactedSummary {
    pub(crate) fn read(rows: &dyn RowReader) -> Result<Self, ReplicaFault> {
        let Some(row) = rows.get(FORGOTTEN)? else { return Ok(Self::default()) };
        let row = Bytes::from(row.into_owned());
        let mut input = Decoder::new(&row, "row of deleted keys");
        let requested = Revision(input.number()?);
        let deleted = input.list(|input| Ok((input.bytes()?, Revision(input.number()?))))?;
        input.end()?;
        Ok(Self { requested, deleted: deleted.into_iter().collect() })
    }

    pub(crate) fn write(&self, rows: &mut dyn RowStore) {
        let mut out = Encoder::default();
        out.number(self.requested.0);
        out.number(self.deleted.len() as u64);
        for (prefix, revision) in &self.deleted {
            out.bytes(prefix);
            out.number(revision.0);
        }
        rows.put(FORGOTTEN, &out.0);
    }

    /// Notes that `key` was deleted in `revision`.
    pub(crate) fn add(&mut self, key: &[u8], revision: Revision) {
        self.cover(&key[..key.len().min(PREFIX_BYTES_MAX)], revision);
        if self.deleted.len() <= PREFIXES_MAX {
            return;
        }
        let prefixes: Vec<Bytes> = self.deleted.keys().cloned().collect();
        let common = |pair: &[Bytes]| {
            pair[0].slice(..pair[0].iter().zip(&pair[1]).take_while(|(a, b)| a == b).count())
        };
        let mut shared: Vec<Bytes> = prefixes.windows(2).map(common).collect();
        shared.sort_by_key(Bytes::len);
        while self.deleted.len() > PREFIXES_MAX / 2
            && let Some(longest) = shared.pop()
        {
            self.cover(&longest, Revision(0));
        }
    }

    /// Notes that a key with `prefix` may have been deleted up to `revision`. Replaces the prefixes that begin with it.
    fn cover(&mut self, prefix: &[u8], mut revision: Revision) {
        let before =
            self.deleted.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(prefix))).next_back();
        if let Some((_, last)) = before.filter(|(known, _)| prefix.starts_with(known)) {
            *last = revision.max(*last);
            return;
        }
        let after = self.deleted.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        let longer: Vec<Bytes> =
            after.map(|(known, _)| known.clone()).take_while(|known| known.starts_with(prefix)).collect();
        for known in longer {
            revision = revision.max(self.deleted.remove(&known).unwrap_or_default());
        }
        self.deleted.insert(Bytes::copy_from_slice(prefix), revision);
    }

    /// Returns the last revision that may have deleted a key of `range`.
    fn last_delete(&self, range: &KeyRange) -> Revision {
        let touches = |prefix: &[u8]| range.key.starts_with(prefix) || range.contains(prefix);
        self.deleted
            .iter()
            .filter(|(prefix, _)| touches(prefix))
            .map(|(_, last)| *last)
            .max()
            .unwrap_or_default()
    }
}

/// From where a watcher of some keys can continue, although that revision was compacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnchangedRange {
    /// The keys.
    pub range: KeyRange,
    /// The first revision from which a watcher misses nothing. No later revision that was compacted has changed the
    /// keys.
    pub since: Revision,
    /// The pair that this revision itself has written, if any.
    pub written: Option<KeyValuePair>,
}

/// Returns from where a watcher of `range` can continue. The pair in the result can take `room` bytes, which is
/// reduced.
pub(crate) fn read(
    rows: &dyn RowReader,
    meta: &Meta,
    range: &KeyRange,
    room: &mut usize,
) -> Result<UnchangedRange, ReplicaFault> {
    let (forgotten, oldest) = (
        CompactedSummary::read(rows)?,
        Some(meta.compacted).filter(|old| *old < meta.revision).map(OldRead::at),
    );
    let (mut modified, mut last) = (Revision(0), Revision(0));
    // A key that the oldest revision has changed hides the change before it. That is fine, as the result is then no
    // older.
    range::visit(rows, range, oldest, &mut |_, version| {
        modified = modified.max(version.modified);
        Ok(true)
    })?;
    // A single key that exists was not deleted since it was written.
    if modified == Revision(0) || !range.end.is_empty() {
        last = forgotten.last_delete(range);
        let unswept = changes::row_key(EXISTENCE, meta.swept, 0);
        changes::scan(rows, &unswept, meta.compacted.next(), |revision, _, part| {
            for change in changes::of(part) {
                if change.map(|change| change.deleted && range.contains(change.key))? {
                    last = last.max(revision);
                }
            }
            Ok(true)
        })?;
    }
    let without_deletes = last.next().max(forgotten.requested);
    let mut written = Vec::new();
    if (without_deletes..meta.compacted).contains(&modified) {
        range::visit(rows, range, oldest, &mut |key, version| {
            if version.modified == modified {
                written.push(range::pair(key, version, version.value(rows, key)?.into_owned().into()));
            }
            Ok(written.len() < 2)
        })?;
    }
    // Of several, we would not know the order.
    if let [only] = &written[..]
        && let Some(left) = room.checked_sub(cost(only))
    {
        *room = left;
        return Ok(UnchangedRange { range: range.clone(), since: modified, written: written.pop() });
    }
    let since = modified.next().max(without_deletes).min(meta.compacted);
    Ok(UnchangedRange { range: range.clone(), since, written: None })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn many_deleted_keys_become_their_prefix_and_leave_others_alone() {
        let mut forgotten = CompactedSummary::default();
        forgotten.add(b"config/old", Revision(7));
        (10..100).for_each(|number| forgotten.add(format!("locks/{number}").as_bytes(), Revision(number)));
        let last = |prefix: &[u8]| forgotten.last_delete(&KeyRange::prefix(prefix)).0;
        assert_eq!([b"config/", b"config.", b"locks/9"].map(|prefix| last(prefix)), [7, 0, 99]);
    }

    proptest! {
        #[test]
        fn no_delete_is_ever_lost(keys in prop::collection::vec("[ab/]{1,5}", 1..40)) {
            let mut forgotten = CompactedSummary::default();
            keys.iter().zip(2..).for_each(|(key, revision)| forgotten.add(key.as_bytes(), Revision(revision)));
            prop_assert!(forgotten.deleted.len() <= PREFIXES_MAX);
            for (key, revision) in keys.iter().zip(2..) {
                let around = KeyRange::new("!", format!("{key}!"));
                for range in [KeyRange::key(key.clone()), KeyRange::prefix(&key.as_bytes()[..1]), around] {
                    prop_assert!(forgotten.last_delete(&range) >= Revision(revision));
                }
            }
        }
    }
}
