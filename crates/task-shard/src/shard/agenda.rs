//! The queues that may have a task for a waiting consumer, now or later. Only these are checked for each entry.
//!
//! A host can have thousands of consumers that wait at idle queues. They must cost nothing while nothing happens
//! there. So whenever something changes that matters to a queue's line of consumers, the line is marked. If a check
//! finds nothing due, it notes when the next task will be.
//!
//! # Invariants
//! - A line is marked at most once. It is either marked or has a time, but not both.
//! - Marked lines are checked in the order in which they were marked, so every line gets its turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use z4_types::Millis;

/// Identifies the line in which the consumers of a queue wait for tasks. The id is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LineId(pub(crate) u64);

/// Says which lines of waiting consumers must be checked for due tasks, and when. See the documentation of the
/// module.
#[derive(Debug, Default)]
pub(crate) struct DeliveryAgenda {
    marked: VecDeque<LineId>,
    /// The same lines of consumers as in `marked`, for lookup. A line that is in `marked` but not here was removed.
    is_marked: BTreeSet<LineId>,
    calendar: BTreeSet<(Millis, LineId)>,
    /// When each line of consumers must be checked again.
    times: BTreeMap<LineId, Millis>,
}

impl DeliveryAgenda {
    /// Marks a line of consumers to be checked soon, because something has changed.
    pub(crate) fn mark(&mut self, line: LineId) {
        if self.is_marked.insert(line) {
            self.unschedule(line);
            self.marked.push_back(line);
        }
    }

    /// Marks a line of consumers that should be checked before all others.
    pub(crate) fn mark_first(&mut self, line: LineId) {
        self.forget(line);
        self.is_marked.insert(line);
        self.marked.push_front(line);
    }

    /// Notes that no task is due for this line of consumers before `at`. Does nothing if the line is marked.
    pub(crate) fn at(&mut self, line: LineId, at: Millis) {
        if !self.is_marked.contains(&line) {
            self.unschedule(line);
            self.calendar.insert((at, line));
            self.times.insert(line, at);
        }
    }

    /// Removes a line of consumers.
    pub(crate) fn forget(&mut self, line: LineId) {
        self.unschedule(line);
        if self.is_marked.remove(&line) {
            self.marked.retain(|other| *other != line);
        }
    }

    /// Marks the lines of consumers that have to be checked again by now.
    pub(crate) fn advance(&mut self, now: Millis) {
        while let Some(&(at, line)) = self.calendar.first()
            && at <= now
        {
            self.mark(line);
        }
    }

    /// Returns the lines of consumers that are not marked, but have to be checked before `end`.
    pub(crate) fn before(&self, end: Millis) -> impl Iterator<Item = LineId> {
        self.calendar.range(..(end, LineId(0))).map(|(_, line)| *line)
    }

    /// Returns how many lines of consumers are marked to be checked.
    pub(crate) fn marks(&self) -> usize {
        self.marked.len()
    }

    /// Takes the line of consumers that was marked first.
    pub(crate) fn next(&mut self) -> Option<LineId> {
        let line = self.marked.pop_front()?;
        self.is_marked.remove(&line);
        Some(line)
    }

    /// Returns when a line of consumers has to be checked next. If one is marked already, the result is 0, which is
    /// always in the past.
    pub(crate) fn first(&self) -> Option<Millis> {
        if self.marked.is_empty() { self.calendar.first().map(|(at, _)| *at) } else { Some(Millis(0)) }
    }

    fn unschedule(&mut self, line: LineId) {
        if let Some(at) = self.times.remove(&line) {
            self.calendar.remove(&(at, line));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: LineId = LineId(1);
    const B: LineId = LineId(2);

    #[test]
    fn marked_lines_are_checked_once_in_the_order_of_their_first_marks() {
        let mut agenda = DeliveryAgenda::default();
        for line in [B, A, B] {
            agenda.mark(line);
        }
        assert_eq!((agenda.first(), agenda.marks()), (Some(Millis(0)), 2));
        assert_eq!([agenda.next(), agenda.next(), agenda.next()], [Some(B), Some(A), None]);
        assert_eq!(agenda.first(), None);
    }

    #[test]
    fn a_line_is_checked_at_its_time_or_earlier_if_it_is_marked() {
        let mut agenda = DeliveryAgenda::default();
        agenda.at(A, Millis(10));
        agenda.at(B, Millis(20));
        agenda.at(A, Millis(30));
        assert_eq!(agenda.first(), Some(Millis(20)));
        agenda.advance(Millis(25));
        assert_eq!([agenda.next(), agenda.next()], [Some(B), None]);
        agenda.mark(A);
        agenda.at(A, Millis(30));
        assert_eq!(agenda.first(), Some(Millis(0)), "a line that was marked stays marked");
        agenda.mark(B);
        agenda.mark_first(B);
        agenda.forget(A);
        assert_eq!([agenda.next(), agenda.next()], [Some(B), None]);
    }
}
