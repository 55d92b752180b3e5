//! Reads the next tasks of several lines ahead, so that a lease of a thousand tasks does not need a thousand scans.
//!
//! This is used within a single lease command. Meanwhile no rows change: the chosen tasks are removed from their
//! lines at the end.
//!
//! # Invariants
//! - The rows of a line are returned in order and once each, together with the place of the following one.

use std::ops::Range;

use super::{GroupNumber, Groups, NextDelivery};
use crate::ReplicaFault;
use crate::rows::cached_map::CachedMap;
use crate::rows::head::IndexPoint;

/// The largest number of rows that one scan reads. With so many, the cost of starting a scan does not matter, and
/// little work is wasted if the rows are not needed.
const AHEAD_MAX: usize = 64;

/// The rows of waiting tasks that were read ahead, for one lease of many tasks. `T` is the value of a row.
#[derive(Debug)]
pub(crate) struct ReadAhead<T> {
    /// Which rows were read so far, for each group and priority.
    lines: CachedMap<(GroupNumber, u8), Rows>,
    /// The rows of all groups. Rows of the same scan are next to each other.
    read: Vec<(IndexPoint, T)>,
}

/// Which waiting tasks of a group and priority were read ahead.
#[derive(Debug)]
struct Rows {
    /// The position in `read` of the rows that were read but not taken yet. Invariant: the first one is the task
    /// that the group gets next.
    at: Range<usize>,
    /// How many more rows are in storage.
    left: usize,
    /// How many rows the next scan reads.
    next: usize,
}

impl<T: Copy> ReadAhead<T> {
    /// Creates the value at the start of a lease, when no rows have been read yet.
    pub(crate) fn new() -> Self {
        Self { lines: CachedMap::new(), read: Vec::new() }
    }

    /// Takes the row of the chosen task. Also returns the due time and id of the task that follows it in the same
    /// group and priority. `left` is how many tasks the lease may still take. `fetch(choice, from, count, rows)`
    /// appends up to `count` rows of the same group and priority, starting with the one at `from`. If it appends
    /// fewer, there are no more.
    ///
    /// # Errors
    /// `Corrupt`, if the chosen task is not the first of its line. Errors of `fetch`.
    pub(crate) fn take(
        &mut self,
        groups: &Groups,
        choice: &NextDelivery,
        left: usize,
        mut fetch: impl FnMut(
            &NextDelivery,
            IndexPoint,
            usize,
            &mut Vec<(IndexPoint, T)>,
        ) -> Result<(), ReplicaFault>,
    ) -> Result<(T, Option<IndexPoint>), ReplicaFault> {
        let make = || {
            // Assume that all ready groups get the same number of tasks. We need one row more, to know what
            // follows, and another one because the shares are not exactly equal.
            let next = left / groups.ready.len().max(1) + 2;
            let waiting = groups.get(choice.group).map_or(0, |group| group.waiting_in(choice.priority));
            let left = usize::try_from(waiting).unwrap_or(usize::MAX);
            Ok::<_, ReplicaFault>(Rows { at: 0..0, left, next: next.min(AHEAD_MAX) })
        };
        let rows = self.lines.get_or_create((choice.group, choice.priority), choice.group.0, make)?;
        if rows.at.len() < 2 && rows.left > 0 {
            // The last row was kept, because it is the one that follows. It is read again, so that all rows are
            // next to each other.
            let again = rows.at.len();
            let from = self.read[rows.at.clone()].first().map_or(choice.head, |(point, _)| *point);
            let more = rows.next.min(rows.left);
            let start = self.read.len();
            fetch(choice, from, more + again, &mut self.read)?;
            rows.at = start..self.read.len();
            rows.left = if rows.at.len() < more + again { 0 } else { rows.left - more };
            rows.next = (rows.next * 2).min(AHEAD_MAX);
        }
        match self.read[rows.at.clone()] {
            [(point, row), ref behind @ ..] if point == choice.head => {
                rows.at.start += 1;
                Ok((row, behind.first().map(|(next, _)| *next)))
            }
            _ => Err(ReplicaFault::corrupt(format!(
                "the first task of a line is not the one that the group with number {} has chosen",
                choice.group.0
            ))),
        }
    }
}
