//! Remembers the first row of an index, so that nobody has to search for it.
//!
//! Many questions are about the first row: which task is due next, which lease ends next? Scanning the index from
//! its start would be slow. Storage keeps a tombstone for each deleted row until the next checkpoint, and the
//! deleted rows are mostly those at the start. Each scan would step over all of these tombstones again.
//!
//! So for each index we keep a position with no row before it, the *head*. A new row before the head moves it back,
//! and a scan moves it forward. Often we even know that there is a row exactly at the head. Then nothing has to be
//! read at all.
//!
//! # Invariants
//! - There is no row before `low`. If `known` is set, there is a row at `low`.
//! - This is only a cache. Losing it in a restart does not affect any result. To check that, the golden scripts
//!   also run with a restart after every command.

use std::cell::Cell;

use z4_machine::ReadExt as _;
use z4_types::Millis;

use crate::clock::Elapsed;
use crate::codec::MalformedBytes;
use crate::{ReplicaFault, RowReader};

/// A position in an index that is sorted by time: a time in milliseconds, then a task id or lease token.
pub(crate) type IndexPoint = (u64, u128);

/// The clock by which an index is sorted.
pub(crate) trait IndexTime: Copy + Ord {
    fn of(point: IndexPoint) -> Self;
}

impl IndexTime for Millis {
    fn of((at, _): IndexPoint) -> Self {
        Self(at)
    }
}

impl IndexTime for Elapsed {
    fn of((at, _): IndexPoint) -> Self {
        Self(at)
    }
}

/// What we know about the first row of an index. This often saves us from searching for the row in storage.
/// The default is [`IndexHead::UNKNOWN`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IndexHead {
    /// The index has no row before this position. If `known` is set, it has one exactly at this position.
    low: IndexPoint,
    /// Whether there is a row exactly at `low`.
    known: bool,
}

/// What an [`IndexHead`] says about the first row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstRow {
    /// The index is empty.
    Nothing,
    /// The first row of the index is exactly at this position.
    At(IndexPoint),
    /// The index has no row before this position. To find its first row, scan storage from here.
    From(IndexPoint),
}

impl IndexHead {
    /// A position that is after all possible rows of an index.
    const END: IndexPoint = (u64::MAX, u128::MAX);

    /// Nothing is known about the index yet, as after a restart.
    pub(crate) const UNKNOWN: Self = Self { low: (0, 0), known: false };

    /// The index has no rows.
    pub(crate) const EMPTY: Self = Self { low: Self::END, known: false };

    /// Creates the head of an index whose first row is at `point`.
    pub(crate) fn at(point: IndexPoint) -> Self {
        Self { low: point, known: true }
    }

    /// Returns what is known about the first row of the index.
    pub(crate) fn first(self) -> FirstRow {
        match self {
            Self { low: Self::END, .. } => FirstRow::Nothing,
            Self { low, known: true } => FirstRow::At(low),
            Self { low, known: false } => FirstRow::From(low),
        }
    }

    /// Returns a position such that the index has no row before it.
    pub(crate) fn low(self) -> IndexPoint {
        self.low
    }

    /// Notes that a row was inserted into the index at `point`.
    pub(crate) fn inserted(&mut self, point: IndexPoint) {
        if point <= self.low {
            *self = Self::at(point);
        }
    }

    /// Notes that the rows from `point` on may still be there, although a scan has moved the head past them.
    pub(crate) fn rewind(&mut self, point: IndexPoint) {
        *self = Self { low: self.low.min(point), known: false };
    }

    /// Notes that the row at `point` was deleted from the index.
    pub(crate) fn deleted(&mut self, point: IndexPoint) {
        if point == self.low {
            self.known = false;
        }
    }
}

/// Returns the earlier of two times. `None` means that there is no such time.
pub(crate) fn sooner<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

/// Returns the time of the first row of an index, or `None` if it is empty. Reads from storage only if `head` does
/// not have the answer, and then stores the answer in `head`.
pub(crate) fn locate<T: IndexTime, K: AsRef<[u8]>>(
    store: &dyn RowReader,
    head: &Cell<IndexHead>,
    from: impl FnOnce(IndexPoint) -> K,
    to: &[u8],
    read: impl Fn(&[u8]) -> Result<IndexPoint, MalformedBytes>,
) -> Result<Option<T>, ReplicaFault> {
    let low = match head.get().first() {
        FirstRow::Nothing => return Ok(None),
        FirstRow::At(point) => return Ok(Some(T::of(point))),
        FirstRow::From(low) => low,
    };
    let mut first = None;
    store.scan(from(low).as_ref(), Some(to), &mut |key, _| {
        first = Some(read(key));
        false
    })?;
    let first = first.transpose()?;
    head.set(first.map_or(IndexHead::EMPTY, IndexHead::at));
    Ok(first.map(|point| T::of(point)))
}

/// Returns up to `limit` due rows of an index that is sorted by time. Sets `head` to the first row that is not
/// returned. The caller must delete the returned rows.
pub(crate) fn collect_due<T, Clock: IndexTime, K: AsRef<[u8]>>(
    store: &dyn RowReader,
    head: &Cell<IndexHead>,
    from: impl FnOnce(IndexPoint) -> K,
    to: &[u8],
    now: Clock,
    limit: u32,
    read: impl Fn(&[u8], &[u8]) -> Result<(IndexPoint, T), MalformedBytes>,
) -> Result<Vec<T>, ReplicaFault> {
    let low = match head.get().first() {
        FirstRow::Nothing => return Ok(Vec::new()),
        FirstRow::At(point) if Clock::of(point) > now => return Ok(Vec::new()),
        FirstRow::At(point) | FirstRow::From(point) => point,
    };
    let mut rows = Vec::new();
    let mut next = IndexHead::EMPTY;
    store.try_scan(from(low).as_ref(), to, |key, value| {
        let (point, row) = read(key, value)?;
        if Clock::of(point) <= now && rows.len() < limit as usize {
            rows.push(row);
            return Ok(true);
        }
        next = IndexHead::at(point);
        Ok(false)
    })?;
    head.set(next);
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_never_above_a_live_row() {
        let mut head = IndexHead::EMPTY;
        assert_eq!(head.first(), FirstRow::Nothing);
        head.inserted((5, 1));
        head.inserted((7, 1));
        assert_eq!(head.first(), FirstRow::At((5, 1)));
        head.inserted((3, 1));
        head.deleted((5, 1));
        assert_eq!(head.first(), FirstRow::At((3, 1)));
        head.deleted((3, 1));
        assert_eq!(head.first(), FirstRow::From((3, 1)));
        assert_eq!(IndexHead::UNKNOWN.first(), FirstRow::From((0, 0)));
    }
}
