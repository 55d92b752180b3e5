//! The rows of the store. `docs/FORMATS.md` describes them under "Key-value rows".

use std::borrow::Cow;

use z4_machine::{Millis, ReadExt as _, ReplicaFault, RowReader};
use z4_types::{ByteReader, MalformedBytes};

use crate::codec::{flag, flags};
use crate::pair::{LeaseId, Revision};
use crate::request::{KeyRange, RevisionRetention};

/// Values with more bytes than this are stored in rows of their own.
pub(crate) const VALUE_INLINE_MAX: usize = 4 << 10;

const ROWS_VERSION: u8 = 3;
/// The last version in which keys of any length are markers. Cluster version 2 writes it.
const LONG_MARKERS_VERSION: u8 = 2;

pub(crate) const META: &[u8] = b"M";
pub(crate) const RETENTION: &[u8] = b"G";
/// What compaction has forgotten: see `unchanged_ranges.rs`.
pub(crate) const FORGOTTEN: &[u8] = b"F";
pub(crate) const PRESENT: u8 = b'K';
pub(crate) const ANCHOR: u8 = b'H';
pub(crate) const VALUE: u8 = b'V';
/// The first byte of the rows with changes that create or delete a key.
pub(crate) const EXISTENCE: u8 = b'E';
/// The first byte of the rows with changes that replace a value.
pub(crate) const UPDATE: u8 = b'U';
pub(crate) const COUNT: u8 = b'N';
pub(crate) const LEASE: u8 = b'L';
pub(crate) const LEASE_END: u8 = b'X';
pub(crate) const ATTACHED: u8 = b'A';
pub(crate) const MARK: u8 = b'T';
/// The first byte of the rows that say how far a sweep has come within the compacted revision.
pub(crate) const SWEEP: u8 = b'S';

/// Returns the key of a row: a letter and some parts.
pub(crate) fn row(letter: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut row = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
    row.push(letter);
    parts.iter().for_each(|part| row.extend_from_slice(part));
    row
}

pub(crate) fn present(key: &[u8]) -> Vec<u8> {
    row(PRESENT, &[key])
}

/// Returns the row key of an anchor: an old version that can be found by its key. It was current from `modified` up to
/// `until`. Newer anchors of the same key come after it.
pub(crate) fn anchor(key: &[u8], until: Revision, modified: Revision) -> Vec<u8> {
    let mut row = Vec::with_capacity(key.len() + 19);
    row.push(ANCHOR);
    escape(&mut row, key);
    row.extend_from_slice(&until.0.to_be_bytes());
    row.extend_from_slice(&modified.0.to_be_bytes());
    row
}

/// Returns a row key that comes before all anchors of `key` and of later keys.
pub(crate) fn anchors_from(key: &[u8]) -> Vec<u8> {
    anchor(key, Revision(0), Revision(0))
}

/// Returns a row key that comes after all anchors of `key`, and before those of later keys.
pub(crate) fn anchors_after(key: &[u8]) -> Vec<u8> {
    anchor(key, Revision(u64::MAX), Revision(0))
}

fn escape(row: &mut Vec<u8>, key: &[u8]) {
    for (at, part) in key.split(|byte| *byte == 0).enumerate() {
        if at > 0 {
            row.extend_from_slice(&[0, 255]);
        }
        row.extend_from_slice(part);
    }
    row.extend_from_slice(&[0, 1]);
}

/// Decodes the row key of an anchor. Returns the user's key, still escaped, and the revision that has replaced or
/// deleted the version.
pub(crate) fn read_anchor(row: &[u8]) -> Result<(&[u8], Revision), ReplicaFault> {
    let fields = row[1..].split_last_chunk::<8>().and_then(|(rest, _)| rest.split_last_chunk());
    let (key, until) = fields.ok_or_else(|| unreadable("past version"))?;
    Ok((key, Revision(u64::from_be_bytes(*until))))
}

/// Decodes an escaped key.
pub(crate) fn unescape(escaped: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped[..escaped.len().saturating_sub(2)].iter();
    while let Some(byte) = bytes.next() {
        key.push(*byte);
        if *byte == 0 {
            bytes.next();
        }
    }
    key
}

pub(crate) fn value(modified: Revision, key: &[u8]) -> Vec<u8> {
    row(VALUE, &[&modified.0.to_be_bytes(), key])
}

pub(crate) fn lease(id: LeaseId) -> Vec<u8> {
    row(LEASE, &[&id.0.to_be_bytes()])
}

pub(crate) fn lease_end(end: Millis, id: LeaseId) -> Vec<u8> {
    row(LEASE_END, &[&end.0.to_be_bytes(), &id.0.to_be_bytes()])
}

pub(crate) fn attached(id: LeaseId, key: &[u8]) -> Vec<u8> {
    row(ATTACHED, &[&id.0.to_be_bytes(), key])
}

pub(crate) fn mark(at: Millis) -> Vec<u8> {
    row(MARK, &[&at.0.to_be_bytes()])
}

/// Returns the range of the rows that say which keys are attached to a lease. The keys of these rows begin with the
/// `from` of the range.
pub(crate) fn attached_to(id: LeaseId) -> Span {
    let to = id.0.checked_add(1).map_or(vec![ATTACHED + 1], |next| attached(LeaseId(next), &[]));
    Span { from: attached(id, &[]), to }
}

/// The state of the whole store. The machine keeps it in memory too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The current revision. An empty store is at 1.
    pub(crate) revision: Revision,
    /// The oldest revision that can be read. 0 if nothing was compacted yet.
    pub(crate) compacted: Revision,
    /// All changes before this revision have been removed. Invariant: `swept <= compacted`.
    pub(crate) swept: Revision,
    /// How many new changes the sweeps, which remove old rows, have not made up for. It only sets their pace.
    pub(crate) written: u64,
    /// The number of leases whose id was chosen by the store.
    pub(crate) granted: u64,
    /// The time of the newest mark. A mark records when a revision was current.
    pub(crate) marked: Millis,
    /// Which keys can be markers in the counts.
    pub(crate) markers: MarkerRule,
}

/// Which keys can be markers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkerRule {
    /// The rule of cluster version 2.
    AnyKey,
    /// Only keys of up to `MARKER_BYTES_MAX`, and not all of those that the hash selects.
    ShortKeys,
}

impl Default for Meta {
    fn default() -> Self {
        let (first, none) = (Revision(1), Revision(0));
        Self {
            revision: first,
            compacted: none,
            swept: none,
            written: 0,
            granted: 0,
            marked: Millis(0),
            markers: MarkerRule::AnyKey,
        }
    }
}

impl Meta {
    pub(crate) fn read(rows: &dyn RowReader) -> Result<Self, ReplicaFault> {
        let Some(row) = rows.get(META)? else { return Ok(Self::default()) };
        let [version @ LONG_MARKERS_VERSION..=ROWS_VERSION, fields @ ..] = &row[..] else {
            return Err(ReplicaFault::corrupt(format!(
                "the key-value store has format {}, and this z4 reads formats {LONG_MARKERS_VERSION} to \
                 {ROWS_VERSION}: use the z4 that wrote it",
                row.first().unwrap_or(&0)
            )));
        };
        let [revision, compacted, swept, written, granted, marked] = numbers(fields, "meta")?;
        Ok(Self {
            revision: Revision(revision),
            compacted: Revision(compacted),
            swept: Revision(swept),
            written,
            granted,
            marked: Millis(marked),
            markers: if *version == LONG_MARKERS_VERSION {
                MarkerRule::AnyKey
            } else {
                MarkerRule::ShortKeys
            },
        })
    }

    pub(crate) fn to_row(self) -> Vec<u8> {
        let fields =
            [self.revision.0, self.compacted.0, self.swept.0, self.written, self.granted, self.marked.0];
        let mut row = Vec::with_capacity(1 + size_of_val(&fields));
        row.push(match self.markers {
            MarkerRule::AnyKey => LONG_MARKERS_VERSION,
            MarkerRule::ShortKeys => ROWS_VERSION,
        });
        fields.iter().for_each(|field| row.extend_from_slice(&field.to_le_bytes()));
        row
    }
}

/// Decodes a row that consists of numbers.
pub(crate) fn numbers<const N: usize>(row: &[u8], what: &str) -> Result<[u64; N], ReplicaFault> {
    let (numbers, rest) = row.as_chunks::<8>();
    let numbers: &[[u8; 8]; N] = numbers.try_into().map_err(|_| unreadable(what))?;
    if rest.is_empty() { Ok(numbers.map(u64::from_le_bytes)) } else { Err(unreadable(what)) }
}

pub(crate) fn read_retention(rows: &dyn RowReader) -> Result<RevisionRetention, ReplicaFault> {
    let Some(row) = rows.get(RETENTION)? else { return Ok(RevisionRetention::default()) };
    let [revisions, age_ms] = numbers(&row, "retention")?;
    Ok(RevisionRetention { revisions, age_ms })
}

/// A version of a key, as stored in a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version<'a> {
    pub(crate) modified: Revision,
    pub(crate) created: Revision,
    pub(crate) version: u64,
    /// Which part of the updates of `modified` has the change that made this version. 0 for the first version.
    pub(crate) part: u32,
    /// The lease that the key is attached to. 0 if there is none.
    pub(crate) lease: LeaseId,
    pub(crate) value: Value<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    Here(&'a [u8]),
    /// The value is stored in a row of its own.
    Apart,
}

impl<'a> Version<'a> {
    pub(crate) fn read(row: &'a [u8]) -> Result<Self, ReplicaFault> {
        Self::read_fields(ByteReader::new(row)).map_err(|_| unreadable("pair"))
    }

    fn read_fields(mut row: ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let flags = row.u8("flags")?;
        let (modified, created) = (Revision(row.u64("modified")?), Revision(row.u64("created")?));
        let version = row.u64("version")?;
        let lease = LeaseId(if flag(flags, 0) { row.u64("lease")? } else { 0 });
        let part = row.u32("part")?;
        let value = if flag(flags, 1) { Value::Apart } else { Value::Here(row.rest()) };
        Ok(Self { modified, created, version, part, lease, value })
    }

    pub(crate) fn write(&self, row: &mut Vec<u8>) {
        let is_apart = self.value == Value::Apart;
        let has_lease = self.lease != LeaseId(0);
        row.push(flags([has_lease, is_apart]));
        row.extend_from_slice(&self.modified.0.to_le_bytes());
        // A first version could do without these. But then the first update would grow the row, and split its page.
        row.extend_from_slice(&self.created.0.to_le_bytes());
        row.extend_from_slice(&self.version.to_le_bytes());
        if has_lease {
            row.extend_from_slice(&self.lease.0.to_le_bytes());
        }
        row.extend_from_slice(&self.part.to_le_bytes());
        if let Value::Here(value) = self.value {
            row.extend_from_slice(value);
        }
    }

    /// Returns the value. If it is stored in its own row, this reads it.
    pub(crate) fn value(&self, rows: &'a dyn RowReader, key: &[u8]) -> Result<Cow<'a, [u8]>, ReplicaFault> {
        match self.value {
            Value::Here(value) => Ok(Cow::Borrowed(value)),
            Value::Apart => {
                let value = rows.get(&value(self.modified, key))?;
                value.ok_or_else(|| ReplicaFault::corrupt("the value of a key is missing"))
            }
        }
    }
}

pub(crate) fn unreadable(what: &str) -> ReplicaFault {
    ReplicaFault::corrupt(format!(
        "the row of a {what} cannot be read: it was written by a newer z4, or is damaged"
    ))
}

/// A range of rows.
pub(crate) struct Span {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
}

impl Span {
    /// Returns the rows with the current pairs of `range`.
    pub(crate) fn present(range: &KeyRange) -> Self {
        let to = match &range.end[..] {
            [] => row(PRESENT, &[&range.key, &[0]]),
            [0] => vec![PRESENT + 1],
            end => present(end),
        };
        Self { from: present(&range.key), to }
    }
}

/// Visits rows in order. A client can send a reversed range, which has no rows.
pub(crate) fn scan(
    rows: &dyn RowReader,
    from: &[u8],
    to: &[u8],
    visit: impl FnMut(&[u8], &[u8]) -> Result<bool, ReplicaFault>,
) -> Result<(), ReplicaFault> {
    if from >= to { Ok(()) } else { rows.try_scan(from, to, visit) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::fixed;

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0, 1, 2, 254, 255]), 0..6)
    }

    proptest! {
        #![proptest_config(fixed(2_000))]
        #[test]
        fn anchors_are_sorted_by_key_and_then_oldest_first(a in keys(), b in keys(), at in 1_u64..4, bt in 1_u64..4) {
            let order = a.cmp(&b).then(at.cmp(&bt));
            let (row, other) = (anchor(&a, Revision(at), Revision(1)), anchor(&b, Revision(bt), Revision(1)));
            prop_assert_eq!(row.cmp(&other), order);
            prop_assert_eq!(anchors_from(&a) <= other, a <= b);
            prop_assert_eq!(anchors_after(&a) <= other, a < b);
            let (key, revision) = read_anchor(&row).expect("written above");
            prop_assert_eq!((unescape(key), revision), (a, Revision(at)));
        }

        #[test]
        fn malformed_rows_cause_an_error_and_no_panic(key in prop::collection::vec(any::<u8>(), 1..24), value in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = (Version::read(&value), crate::changes::of(&value).count());
            if let Ok((key, _)) = read_anchor(&key) {
                unescape(key);
            }
        }
    }
}
