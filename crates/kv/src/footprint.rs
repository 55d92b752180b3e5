//! To which key or lease the bytes of each row belong, so that a quota can count them (ADR-0050).
//!
//! Old versions count too, until they are compacted.

use z4_machine::ReplicaFault;

use crate::changes;
use crate::pair::LeaseId;
use crate::rows::{self, ANCHOR, ATTACHED, EXISTENCE, LEASE, PRESENT, UPDATE, VALUE, unreadable};

/// What some stored bytes belong to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowOwner<'a> {
    /// A version of this key.
    Key(&'a [u8]),
    /// This lease.
    Lease(LeaseId),
}

/// Returns ranges of rows that contain all leases, and all versions of these ranges of keys. They contain old and large
/// values of other keys too, because those are sorted by revision.
#[must_use]
pub fn footprint(keys: &[(Vec<u8>, Option<Vec<u8>>)]) -> Vec<[Vec<u8>; 2]> {
    let shared = [VALUE, EXISTENCE, UPDATE, ATTACHED, LEASE];
    let mut ranges = Vec::from(shared.map(|letter| [vec![letter], vec![letter + 1]]));
    for (from, to) in keys {
        ranges.push([rows::present(from), to.as_deref().map_or(vec![PRESENT + 1], rows::present)]);
        ranges.push([rows::anchors_from(from), to.as_deref().map_or(vec![ANCHOR + 1], rows::anchors_from)]);
    }
    ranges
}

/// Calls `count` with each thing that a row of the [`footprint`] stores, and its bytes.
///
/// # Errors
/// If the row cannot be read.
pub fn weigh(
    row: &[u8],
    value: &[u8],
    mut count: impl FnMut(RowOwner<'_>, usize),
) -> Result<(), ReplicaFault> {
    let bytes = row.len() + value.len();
    let numbered = || row[1..].split_first_chunk::<8>().ok_or_else(|| unreadable("value or lease"));
    match row[0] {
        PRESENT => count(RowOwner::Key(&row[1..]), bytes),
        ANCHOR => count(RowOwner::Key(&rows::unescape(rows::read_anchor(row)?.0)), bytes),
        VALUE | ATTACHED => count(RowOwner::Key(numbered()?.1), bytes),
        // A second row says when it ends.
        LEASE => count(RowOwner::Lease(LeaseId(u64::from_be_bytes(*numbered()?.0))), 2 * bytes),
        _ => {
            for change in changes::of(value) {
                let change = change?;
                count(
                    RowOwner::Key(change.key),
                    changes::FIXED_BYTES + change.key.len() + change.previous.len(),
                );
            }
        }
    }
    Ok(())
}
