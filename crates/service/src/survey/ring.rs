//! The past of one queue or shard, in steps of ten seconds for an hour, or of five minutes for a day.
//!
//! Most queues are idle most of the time. So a ring has a *point* only for a step in which something has changed. In a
//! step without a point, nothing has happened, and the queue has stayed as the point before has left it:
//! ```text
//! step       1    2    3    4    5    6
//! points     ●              ●    ●
//! created    5    0    0    2    0    0
//! waiting    5    5    5    7    0    0
//! ```
//! A stuck queue needs no points either. Its lateness follows from the time since which its oldest task is due.
//!
//! Steps are counted from 1970, so those of all shards begin at the same times.
//!
//! # Not here
//! - Which steps were watched at all: `history.rs`. A ring cannot tell an idle step from an unknown one.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use z4_types::{DurationMs, Millis};

/// How far a history goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistorySpan {
    /// An hour, in steps of ten seconds.
    Hour,
    /// A day, in steps of five minutes.
    Day,
}

/// What happened in one step of a history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryStep {
    /// When the step began.
    pub at: Millis,
    /// Tasks that were created.
    pub created_per_second: f64,
    /// Tasks that were acknowledged.
    pub acked_per_second: f64,
    /// Attempts that have failed.
    pub failed_per_second: f64,
    /// Tasks that were waiting at the end of the step.
    pub waiting: u64,
    /// The most tasks that were seen to be due.
    pub due: u64,
    /// Tasks that were dead at the end of the step.
    pub dead: u64,
    /// The greatest age that the oldest due task was seen to have.
    pub lateness: DurationMs,
}

/// Numbers of creations, acks and failed attempts.
pub(super) type Counts = [u64; 3];

/// The state of a queue at one moment. The numbers stop at four billion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueLevel {
    pub(super) waiting: u32,
    pub(super) due: u32,
    pub(super) dead: u32,
    pub(super) is_paused: bool,
    /// `Millis::NEVER` if no task is due.
    pub(super) oldest_due: Millis,
}

/// The part of a step that was watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ObservedSpan {
    pub(super) step: u32,
    /// For how long it was watched. Not zero.
    pub(super) length: DurationMs,
    /// When it was last watched.
    pub(super) until: Millis,
}

/// The changes of one span. See the documentation of the module.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct HistoryRing {
    /// Invariant: in the order of their steps, at most one for each.
    points: VecDeque<Point>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Point {
    step: u32,
    counts: [u32; 3],
    /// The last level that was seen.
    level: QueueLevel,
    due_max: u32,
    lateness_max: DurationMs,
}

impl HistorySpan {
    pub(super) const ALL: [Self; 2] = [Self::Hour, Self::Day];

    /// Returns the length of a step.
    #[must_use]
    pub const fn step(self) -> DurationMs {
        match self {
            Self::Hour => DurationMs(10_000),
            Self::Day => DurationMs(300_000),
        }
    }

    /// Returns the number of the step that contains `at`.
    pub(super) const fn step_at(self, at: Millis) -> u32 {
        (at.0 / self.step().0) as u32
    }

    pub(super) const fn start_of(self, step: u32) -> Millis {
        Millis(step as u64 * self.step().0)
    }

    /// Returns the first step of the span that ends at `now`.
    pub(super) const fn first_step(self, now: Millis) -> u32 {
        let steps = match self {
            Self::Hour => 360,
            Self::Day => 288,
        };
        (self.step_at(now) + 1).saturating_sub(steps)
    }
}

impl HistoryStep {
    /// Adds what happened elsewhere in the same step.
    pub(super) fn add(&mut self, other: &Self) {
        self.created_per_second += other.created_per_second;
        self.acked_per_second += other.acked_per_second;
        self.failed_per_second += other.failed_per_second;
        self.waiting += other.waiting;
        self.due += other.due;
        self.dead += other.dead;
        self.lateness = self.lateness.max(other.lateness);
    }
}

impl QueueLevel {
    pub(super) const EMPTY: Self =
        Self { waiting: 0, due: 0, dead: 0, is_paused: false, oldest_due: Millis::NEVER };
}

impl Point {
    fn see(&mut self, level: QueueLevel, at: Millis) {
        self.level = level;
        self.due_max = self.due_max.max(level.due);
        self.lateness_max = self.lateness_max.max(at.since(level.oldest_due));
    }

    fn count(&mut self, counts: Counts) {
        for (count, more) in self.counts.iter_mut().zip(counts) {
            *count = count.saturating_add(clamped(more));
        }
    }
}

pub(super) fn clamped(number: u64) -> u32 {
    if number > u32::MAX as u64 { u32::MAX } else { number as u32 }
}

impl HistoryRing {
    /// Notes what has happened between the readings at `from` and `to`, and the level at `to`. If there is a step's end
    /// in between, the counts are divided in proportion to the time. `from` must not be before the `to` of the last
    /// call.
    pub(super) fn record(
        &mut self,
        span: HistorySpan,
        (from, to): (Millis, Millis),
        counts: Counts,
        level: QueueLevel,
    ) {
        let last = span.step_at(to);
        let (before, is_open) = match self.points.back() {
            Some(point) => (point.level, point.step == last),
            None => (QueueLevel::EMPTY, false),
        };
        if self.points.len() > 1 {
            self.forget_before(span.first_step(to));
        }
        if counts == [0; 3] && level == before && !is_open {
            return;
        }
        let (first, mut given) = (span.step_at(from), [0; 3]);
        for step in first..last {
            // Each share is rounded together with those before it, so that small counts are spread evenly too.
            let (part, whole) = (span.start_of(step + 1).since(from).0, to.since(from).0);
            let so_far = counts.map(|count| (count * part + whole / 2) / whole);
            if so_far != given {
                let point = self.point(step, before);
                point.count(std::array::from_fn(|at| so_far[at] - given[at]));
                point.see(before, from);
            }
            given = so_far;
        }
        let point = self.point(last, before);
        if first == last && from < to {
            point.see(before, from);
        }
        point.count(std::array::from_fn(|at| counts[at] - given[at]));
        point.see(level, to);
    }

    /// Returns the point of the newest step, and creates it if it is missing.
    fn point(&mut self, step: u32, level: QueueLevel) -> &mut Point {
        if self.points.back().is_none_or(|point| point.step < step) {
            // Most rings never have more than one point, so they should not begin with room for four.
            self.points.reserve_exact(usize::from(self.points.is_empty()));
            self.points.push_back(Point {
                step,
                counts: [0; 3],
                level,
                due_max: 0,
                lateness_max: DurationMs(0),
            });
        }
        self.points.back_mut().expect("there is one now")
    }

    /// Returns what happened in each of these steps, which must be in order. With each comes whether the queue was
    /// paused at its end.
    pub(super) fn read(
        &self,
        span: HistorySpan,
        steps: &[ObservedSpan],
    ) -> impl Iterator<Item = (HistoryStep, bool)> {
        let (mut points, mut level) = (self.points.iter().peekable(), QueueLevel::EMPTY);
        steps.iter().map(move |seen| {
            let mut own = None;
            while let Some(point) = points.next_if(|point| point.step <= seen.step) {
                (level, own) = (point.level, Some(point).filter(|point| point.step == seen.step));
            }
            let (counts, due, lateness) = match own {
                Some(point) => (point.counts, point.due_max, point.lateness_max),
                None => ([0; 3], level.due, seen.until.since(level.oldest_due)),
            };
            let per_second = |count: u32| f64::from(count) * 1_000.0 / seen.length.0 as f64;
            let step = HistoryStep {
                at: span.start_of(seen.step),
                created_per_second: per_second(counts[0]),
                acked_per_second: per_second(counts[1]),
                failed_per_second: per_second(counts[2]),
                waiting: level.waiting.into(),
                due: due.into(),
                dead: level.dead.into(),
                lateness,
            };
            (step, level.is_paused)
        })
    }

    /// Returns the sum of the counts from this step on.
    pub(super) fn counts_from(&self, step: u32) -> Counts {
        let mut sums = [0; 3];
        if self.points.back().is_some_and(|point| point.step >= step) {
            for point in self.points.iter().rev().take_while(|point| point.step >= step) {
                (0..3).for_each(|at| sums[at] += u64::from(point.counts[at]));
            }
        }
        sums
    }

    /// Returns the number of points.
    pub(super) fn len(&self) -> usize {
        self.points.len()
    }

    /// Drops the points that are not needed for this step and later ones.
    pub(super) fn forget_before(&mut self, step: u32) {
        while self.points.get(1).is_some_and(|next| next.step <= step) {
            self.points.pop_front();
        }
        if self.points.len() < self.points.capacity() / 3 {
            self.points.shrink_to_fit();
        }
    }

    /// Drops this step and all later ones, because the clock was set back.
    pub(super) fn forget_from(&mut self, step: u32) {
        self.points.retain(|point| point.step < step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(waiting: u32, due: u32, oldest_due: u64) -> QueueLevel {
        let oldest_due = if due == 0 { Millis::NEVER } else { Millis(oldest_due) };
        QueueLevel { waiting, due, oldest_due, ..QueueLevel::EMPTY }
    }

    /// Returns the created tasks, the waiting and the due ones, and the lateness in some whole steps of the hour.
    fn read(ring: &HistoryRing, steps: std::ops::Range<u32>) -> Vec<[u64; 4]> {
        let whole = |step| ObservedSpan {
            step,
            length: DurationMs(10_000),
            until: HistorySpan::Hour.start_of(step + 1),
        };
        let steps: Vec<_> = steps.map(whole).collect();
        let row = |(step, _): (HistoryStep, _)| {
            [(step.created_per_second * 10.0).round() as u64, step.waiting, step.due, step.lateness.0]
        };
        ring.read(HistorySpan::Hour, &steps).map(row).collect()
    }

    #[test]
    fn counts_are_divided_among_steps_by_time_and_none_is_lost() {
        let mut ring = HistoryRing::default();
        ring.record(HistorySpan::Hour, (Millis(5_000), Millis(30_000)), [101, 0, 0], level(101, 0, 0));
        ring.record(HistorySpan::Hour, (Millis(30_000), Millis(39_000)), [9, 0, 0], level(7, 0, 0));
        assert_eq!(
            read(&ring, 0..5),
            [[20, 0, 0, 0], [41, 0, 0, 0], [40, 0, 0, 0], [9, 7, 0, 0], [0, 7, 0, 0]]
        );
        assert_eq!((ring.counts_from(0), ring.counts_from(2)), ([110, 0, 0], [49, 0, 0]));
    }

    #[test]
    fn a_stuck_queue_needs_one_point_and_gets_later_all_the_same() {
        let mut ring = HistoryRing::default();
        for at in (4_000..600_000).step_by(5_000) {
            ring.record(HistorySpan::Hour, (Millis(at - 4_000), Millis(at)), [0; 3], level(3, 1, 1_000));
        }
        assert_eq!(ring.len(), 1);
        assert_eq!(read(&ring, 0..2), [[0, 3, 1, 8_000], [0, 3, 1, 19_000]]);
        // The peaks of a step stay when its tasks are done.
        ring.record(HistorySpan::Hour, (Millis(599_000), Millis(604_000)), [0; 3], level(3, 1, 1_000));
        ring.record(HistorySpan::Hour, (Millis(604_000), Millis(609_000)), [0, 1, 0], level(2, 0, 0));
        assert_eq!(read(&ring, 60..62), [[0, 2, 1, 603_000], [0, 2, 0, 0]]);
    }

    #[test]
    fn a_task_that_is_seen_once_is_not_late_for_the_rest_of_its_step() {
        let mut ring = HistoryRing::default();
        ring.record(HistorySpan::Hour, (Millis(0), Millis(4_000)), [1, 0, 0], level(1, 1, 3_990));
        ring.record(HistorySpan::Hour, (Millis(4_000), Millis(11_000)), [0; 3], QueueLevel::EMPTY);
        assert_eq!(read(&ring, 0..2), [[1, 1, 1, 10], [0, 0, 0, 0]]);
    }

    #[test]
    fn a_ring_holds_its_span_and_no_more() {
        let mut ring = HistoryRing::default();
        for step in 0..1_000 {
            let at = HistorySpan::Hour.start_of(step);
            ring.record(HistorySpan::Hour, (at, at + DurationMs(1)), [1, 0, 0], level(step, 0, 0));
        }
        assert_eq!((ring.len(), read(&ring, 640..641)), (360, vec![[1, 640, 0, 0]]));
        // After an idle day, only the last level is left.
        ring.record(HistorySpan::Hour, (Millis(86_400_000), Millis(86_405_000)), [0; 3], level(999, 0, 0));
        assert_eq!((ring.len(), read(&ring, 8_640..8_641)), (1, vec![[0, 999, 0, 0]]));
    }
}
