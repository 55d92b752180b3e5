//! Reads the state at an old revision.
//!
//! Each version of a key says which change has made it, and that change contains the version before. So we can start at
//! the current version and go back until we reach the revision. But a deleted key has no current version, and a busy
//! key would need thousands of steps. Therefore some old versions are stored by key instead: the last one before a
//! delete, and every [`ANCHOR_EVERY`]th. We call them *anchors*. A search starts at the first anchor that was still
//! current after the revision, or at the current version if there is no such anchor.
//!
//! ```text
//! revision        5         6         7         8        9          at revision 7:
//! a               put ──────────────────────────────────────→       the current version, from revision 5
//! b               put ────→ put ────────────────→ put ──────→       one step back from the current version
//! c               put ──────────────────────────→ put ──→ deleted   one step back from the anchor
//! d               put ────────────────→ deleted                     does not exist: its anchor ended in revision 7
//! ```
//! Current versions and anchors are both in the order of keys. We read a batch from each and merge them, until the
//! reader has enough.

use z4_machine::{ReplicaFault, RowReader};

use crate::batch::Batch;
use crate::changes;
use crate::pair::Revision;
use crate::rows::{self, Span, UPDATE, Version, scan};

/// A replaced version becomes an anchor if its number is a multiple of this. An anchor makes its update about twice
/// as expensive, and a search takes fewer steps than this number.
pub(crate) const ANCHOR_EVERY: u64 = if cfg!(test) { 3 } else { 16 };
/// How many versions are skipped one by one, before we seek to the one that we want. A step costs about a tenth of
/// a seek.
const STEPS_MAX: usize = if cfg!(test) { 2 } else { 10 };

/// Visits a key and its version. Returns false to end the scan.
pub(crate) type VisitPair<'v> = dyn FnMut(&[u8], &Version<'_>) -> Result<bool, ReplicaFault> + 'v;

/// A key, and its encoded version.
type EncodedPair = (Vec<u8>, Vec<u8>);

/// How to read an old revision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OldRead {
    pub(crate) revision: Revision,
    /// How much is read at a time: this much from the current versions, and this much from the anchors.
    pub(crate) batch: Batch,
}

impl OldRead {
    pub(crate) fn at(revision: Revision) -> Self {
        Self { revision, batch: Batch::default() }
    }
}

/// Visits the pairs that existed at an old revision, in the order of their keys.
pub(crate) fn visit(
    rows: &dyn RowReader,
    span: Span,
    old: OldRead,
    visit: &mut VisitPair<'_>,
) -> Result<(), ReplicaFault> {
    let Span { mut from, to } = span;
    while from < to {
        let mut found = Vec::new();
        let mut end = current(rows, &from, &to, old, &mut found)?;
        let present = found.len();
        end = anchors(rows, &from[1..], end, old, &mut found)?;
        if found.len() > present {
            // The sort is stable. So if a key has both, its anchor comes first and is kept.
            found.rotate_left(present);
            found.sort_by(|a, b| a.0.cmp(&b.0));
            found.dedup_by(|a, b| a.0 == b.0);
        }
        for (key, version) in found {
            if key.as_slice() >= &end[1..] && end != to {
                break;
            }
            if !visit(&key, &Version::read(&go_back(rows, &key, version, old.revision)?)?)? {
                return Ok(());
            }
        }
        from = end;
    }
    Ok(())
}

/// Returns the encoded version of a key that was modified in a certain revision, which must not be compacted.
pub(crate) fn version(rows: &dyn RowReader, key: &[u8], modified: Revision) -> Result<Vec<u8>, ReplicaFault> {
    let mut start = match rows.get(&rows::present(key))? {
        Some(row) if Version::read(&row)?.modified == modified => return Ok(row.into_owned()),
        row => row.map(|row| row.into_owned()),
    };
    // The same revision may have deleted the version again.
    scan(rows, &rows::anchor(key, modified, modified), &rows::anchors_after(key), |_, anchor| {
        start = Some(anchor.to_vec());
        Ok(false)
    })?;
    go_back(rows, key, start.ok_or_else(missing)?, modified)
}

/// Goes back from the encoded version `row` to the one that was current at `revision`.
fn go_back(
    rows: &dyn RowReader,
    key: &[u8],
    mut row: Vec<u8>,
    revision: Revision,
) -> Result<Vec<u8>, ReplicaFault> {
    for _ in 0..ANCHOR_EVERY {
        let Version { modified, part, .. } = Version::read(&row)?;
        if modified <= revision {
            return Ok(row);
        }
        let part = rows.get(&changes::row_key(UPDATE, modified, part))?.ok_or_else(missing)?;
        let change = changes::of(&part).flatten().find(|change| change.key == key).ok_or_else(missing)?;
        change.previous.clone_into(&mut row);
    }
    Err(missing())
}

pub(crate) fn missing() -> ReplicaFault {
    ReplicaFault::corrupt("an old version of a key is missing")
}

/// Finds the current versions of keys that have existed since `revision`. Returns where it stopped.
fn current(
    rows: &dyn RowReader,
    from: &[u8],
    to: &[u8],
    OldRead { revision, mut batch }: OldRead,
    found: &mut Vec<EncodedPair>,
) -> Result<Vec<u8>, ReplicaFault> {
    let mut end = to.to_vec();
    scan(rows, from, to, |row, value| {
        if Version::read(value)?.created <= revision {
            found.push((row[1..].to_vec(), value.to_vec()));
        }
        if !batch.add(row.len() + value.len()) {
            end = [row, &[0]].concat();
        }
        Ok(!batch.is_full())
    })?;
    Ok(end)
}

/// Finds the first anchor after `revision` of each key that existed then, up to the row key `end` of the current
/// versions. Returns where it stopped.
fn anchors(
    rows: &dyn RowReader,
    from: &[u8],
    mut end: Vec<u8>,
    OldRead { revision, mut batch }: OldRead,
    found: &mut Vec<EncodedPair>,
) -> Result<Vec<u8>, ReplicaFault> {
    let is_last = end == [rows::PRESENT + 1];
    let to = if is_last { vec![rows::ANCHOR + 1] } else { rows::anchors_from(&end[1..]) };
    let mut next = Some(rows::anchors_from(from));
    while let Some(start) = next.take() {
        let (mut steps, mut decided) = (0, Vec::new());
        scan(rows, &start, &to, |row, value| {
            let (key, until) = rows::read_anchor(row)?;
            let is_decided = key == decided;
            if is_decided || until <= revision {
                steps += 1;
                if steps > STEPS_MAX {
                    // Seek the next key, or the version of this key that we want.
                    let wanted = if is_decided { Revision(u64::MAX) } else { revision.next() };
                    next = Some(rows::anchor(&rows::unescape(key), wanted, Revision(0)));
                }
                return Ok(steps <= STEPS_MAX);
            }
            steps = 0;
            decided.clear();
            decided.extend_from_slice(key);
            if Version::read(value)?.created <= revision {
                found.push((rows::unescape(key), value.to_vec()));
                if !batch.add(row.len() + value.len()) {
                    end = [&[rows::PRESENT], &rows::unescape(key)[..], &[0]].concat();
                }
            }
            Ok(!batch.is_full())
        })?;
    }
    Ok(end)
}
