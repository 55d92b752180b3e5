//! The rows that say what each revision has changed.
//!
//! A row costs much more than its bytes, in memory, in a checkpoint, and again when it is removed. So the changes of a
//! revision are packed into *parts* of about one disk page. The change of an update usually contains the version that
//! it has replaced. These rows are sorted by revision, so they are only appended, and removed from the front.
//!
//! ```text
//! updates     revision 7, part 0:   a, was 1 since 4 · b, was 5 since 6 · …        revision 7, part 1: …
//! existence   revision 7, part 0:   c is new · d is deleted, was there since 3
//! ```
//! Changes that create or delete a key have rows of their own, because counting keys at an old revision needs only
//! these.
//!
//! # Not here
//! - How to find an old version by its key: `past`.

use z4_machine::{ReplicaFault, RowReader, RowStore};
use z4_types::{ByteReader, MalformedBytes, put_long_bytes, put_u32, put_u64};

use crate::codec::{flag, flags};
use crate::pair::Revision;
use crate::rows::{self, unreadable};

/// The most bytes in a part, unless it has only one change. With its key, it then fits into a page of 4 KiB.
const PART_BYTES_MAX: usize = if cfg!(test) { 100 } else { 4_000 };
/// The bytes of a change besides its key and the previous version.
pub(crate) const FIXED_BYTES: usize = 21;
/// For the pace of sweeping, this many bytes count as one more change.
const WEIGHT_BYTES: u64 = 512;

/// A change of a key in a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change<'a> {
    /// The number of the operation within its revision.
    pub(crate) operation: u32,
    pub(crate) key: &'a [u8],
    pub(crate) deleted: bool,
    /// The revision in which the previous version was modified. 0 if the key is new.
    pub(crate) before: Revision,
    /// Whether the value of the previous version is stored in its own row.
    pub(crate) before_apart: bool,
    /// The previous version, encoded. Empty if there is none, or if it is an anchor, which has its own row.
    pub(crate) previous: &'a [u8],
}

impl<'a> Change<'a> {
    /// Returns the row key of the previous version, if it is an anchor. `revision` is that of this change.
    pub(crate) fn anchor(&self, revision: Revision) -> Option<Vec<u8>> {
        let is_anchor = self.before != Revision(0) && self.previous.is_empty();
        is_anchor.then(|| rows::anchor(self.key, revision, self.before))
    }

    /// Returns how many changes this one counts as for the pace of sweeping. A large one takes longer to read.
    pub(crate) fn weight(&self) -> u64 {
        1 + (self.key.len() + self.previous.len()) as u64 / WEIGHT_BYTES
    }

    fn write(&self, part: &mut Vec<u8>) {
        part.push(flags([self.deleted, self.before_apart]));
        put_u32(part, self.operation);
        put_u64(part, self.before.0);
        put_long_bytes(part, self.key);
        put_long_bytes(part, self.previous);
    }

    fn read(part: &mut ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let (flags, operation, before) =
            (part.u8("flags")?, part.u32("operation")?, Revision(part.u64("revision")?));
        let (key, previous) = (part.long_bytes("key")?, part.long_bytes("version")?);
        Ok(Self { operation, key, deleted: flag(flags, 0), before, before_apart: flag(flags, 1), previous })
    }
}

/// Returns the changes in a part. An error is the last item.
pub(crate) fn of(mut part: &[u8]) -> impl Iterator<Item = Result<Change<'_>, ReplicaFault>> {
    std::iter::from_fn(move || {
        (!part.is_empty()).then(|| {
            let mut reader = ByteReader::new(std::mem::take(&mut part));
            let change = Change::read(&mut reader).map_err(|_| unreadable("change"))?;
            part = reader.rest();
            Ok(change)
        })
    })
}

/// Returns the row key of a part. `letter` is [`rows::EXISTENCE`] or [`rows::UPDATE`].
pub(crate) fn row_key(letter: u8, revision: Revision, part: u32) -> [u8; 13] {
    let mut key = [letter; 13];
    key[1..9].copy_from_slice(&revision.0.to_be_bytes());
    key[9..].copy_from_slice(&part.to_be_bytes());
    key
}

/// Returns the number of the part that has the row key `row`.
pub(crate) fn part_number(row: &[u8]) -> Result<u32, ReplicaFault> {
    row.last_chunk().copied().map(u32::from_be_bytes).ok_or_else(|| unreadable("change"))
}

/// Visits the parts from the row key `from` up to the revision `until`, without it. `visit` gets the revision, the
/// row key and the part, and returns false to end the scan.
pub(crate) fn scan(
    rows: &dyn RowReader,
    from: &[u8],
    until: Revision,
    mut visit: impl FnMut(Revision, &[u8], &[u8]) -> Result<bool, ReplicaFault>,
) -> Result<(), ReplicaFault> {
    rows::scan(rows, from, &row_key(from[0], until, 0), |row, part| {
        let revision = row[1..].first_chunk().ok_or_else(|| unreadable("change"))?;
        visit(Revision(u64::from_be_bytes(*revision)), row, part)
    })
}

/// Packs one kind of changes of the new revision into parts.
pub(crate) struct PartWriter {
    letter: u8,
    /// The number of the part that is not written yet, and its changes.
    number: u32,
    open: Vec<u8>,
}

impl PartWriter {
    pub(crate) fn new(letter: u8) -> Self {
        Self { letter, number: 0, open: Vec::new() }
    }

    /// Adds a change, and returns the number of its part.
    pub(crate) fn add(&mut self, rows: &mut dyn RowStore, revision: Revision, change: &Change<'_>) -> u32 {
        let bytes = FIXED_BYTES + change.key.len() + change.previous.len();
        if self.open.len() + bytes > PART_BYTES_MAX {
            self.flush(rows, revision);
        }
        self.open.reserve(bytes);
        change.write(&mut self.open);
        self.number
    }

    /// Writes the changes so far, so that they can be read.
    pub(crate) fn flush(&mut self, rows: &mut dyn RowStore, revision: Revision) {
        if !self.open.is_empty() {
            rows.insert(&row_key(self.letter, revision, self.number), &self.open);
            self.open.clear();
            self.number += 1;
        }
    }

    /// Writes the last part of a revision.
    pub(crate) fn finish(&mut self, rows: &mut dyn RowStore, revision: Revision) {
        self.flush(rows, revision);
        self.number = 0;
    }
}
