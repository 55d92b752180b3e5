//! Computes the slots of a schedule from local times and the offsets of its time zone.
//!
//! A time zone is a sequence of segments, each with a constant offset from UTC. The two rules of the crate's essay are
//! two searches over these segments:
//! ```text
//! fixed times   what is the latest time the clock has shown so far? ──> the next matching time after it
//!               ──> the first moment when the clock shows that time or a later one
//! intervals     in each segment, from its start: the next matching time; if it is still in the segment, it is the slot
//! ```
//! So the first rule needs no special case for clock changes. In spring the clock jumps past a time, and that runs it.
//! In autumn the clock shows nothing later than it already has, so nothing runs twice.

use z4_types::{DurationMs, Millis};

use crate::calendar::Calendar;
use crate::expression::{Expression, Rule};
use crate::zone::{OFFSET_SECONDS_MAX, Zone};

/// How many periods between two clock changes are searched for the next run of a schedule. With two clock changes
/// a year, these are 256 years.
pub const SEGMENTS_MAX: u32 = 512;

/// A schedule: a cron expression with a time zone and a start.
///
/// ```
/// use z4_cron::{Expression, Schedule, Zone};
/// use z4_types::Millis;
/// let start = Millis(1_774_656_000_000); // 2026-03-28T00:00:00Z
/// let nightly = Schedule::new("30 2 * * *".parse()?, Zone::named("Europe/Berlin")?, start);
/// let shown: Vec<String> = nightly.after(start).take(3).map(|slot| nightly.zone().show(slot)).collect();
/// // On the 29th there is no 02:30: the clock goes from 02:00 to 03:00.
/// assert_eq!(shown, ["2026-03-28T02:30:00+01:00", "2026-03-29T03:00:00+02:00", "2026-03-30T02:30:00+02:00"]);
/// # Ok::<(), z4_cron::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    expression: Expression,
    zone: Zone,
    start: Millis,
}

/// The result of [`Schedule::slots_between`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotsInRange {
    /// The first slots (times at which the schedule runs) of the period, in order, at most as many as were asked for.
    pub slots: Vec<Millis>,
    /// Whether there are more slots in the period.
    pub more: bool,
}

/// Iterates over the slots of a schedule: the times at which it runs. There is no end unless the schedule has one.
#[derive(Debug, Clone)]
pub struct SlotIter<'a> {
    schedule: &'a Schedule,
    last: Millis,
}

impl Schedule {
    /// Creates a schedule. It runs only after `start`, which is when it was created or its expression was last
    /// changed. `@every` counts from there and ignores the zone.
    #[must_use]
    pub fn new(expression: Expression, zone: Zone, start: Millis) -> Self {
        Self { expression, zone, start }
    }

    /// Returns the cron expression of the schedule.
    #[must_use]
    pub fn expression(&self) -> &Expression {
        &self.expression
    }

    /// Returns the time zone of the schedule.
    #[must_use]
    pub fn zone(&self) -> &Zone {
        &self.zone
    }

    /// Returns the start of the schedule. It runs only after this time.
    #[must_use]
    pub fn start(&self) -> Millis {
        self.start
    }

    /// Returns when the schedule runs next: its first slot after `instant`, and after the start.
    ///
    /// Returns `None` if there is no further slot before the year 10000, or none within [`SEGMENTS_MAX`] clock changes.
    /// The latter happens to an interval that matches only times which are always skipped in its time zone.
    ///
    #[must_use]
    pub fn next_after(&self, instant: Millis) -> Option<Millis> {
        let after = instant.max(self.start);
        if after >= Millis::MAX_NAMEABLE {
            return None;
        }
        let slot = match &self.expression.rule {
            Rule::Every(period) => next_period(self.start, *period, after)?,
            Rule::Calendar(calendar) => {
                // Slots are whole seconds, so the search begins at the next one.
                let from = i64::try_from(after.0 / 1_000).expect("before the year 10000") + 1;
                let second = match calendar.interval {
                    true => next_shown(calendar, &self.zone, from)?,
                    false => next_reached(calendar, &self.zone, from)?,
                };
                Millis(u64::try_from(second).ok()?.checked_mul(1_000)?)
            }
        };
        debug_assert!(slot > after, "{slot} is not after {after}");
        (slot <= Millis::MAX_NAMEABLE).then_some(slot)
    }

    /// Returns the slots after `instant`. Each one costs as much as [`Schedule::next_after`].
    #[must_use]
    pub fn after(&self, instant: Millis) -> SlotIter<'_> {
        SlotIter { schedule: self, last: instant }
    }

    /// Returns the slots after `after` up to and including `until`, but only the first `limit` of them. Used to find
    /// the runs that were missed since the last one.
    #[must_use]
    pub fn slots_between(&self, after: Millis, until: Millis, limit: usize) -> SlotsInRange {
        let mut window = self.after(after).take_while(|slot| *slot <= until);
        let slots = window.by_ref().take(limit).collect();
        SlotsInRange { slots, more: window.next().is_some() }
    }
}

impl Iterator for SlotIter<'_> {
    type Item = Millis;
    fn next(&mut self) -> Option<Millis> {
        let slot = self.schedule.next_after(self.last)?;
        self.last = slot;
        Some(slot)
    }
}

/// Returns the first time after `after` that is one or more whole periods after `start`.
fn next_period(start: Millis, period: DurationMs, after: Millis) -> Option<Millis> {
    let periods = after.since(start).0 / period.0 + 1;
    start.0.checked_add(periods.checked_mul(period.0)?).map(Millis)
}

/// Finds the next run of an expression with fixed times: the first second from `from` on at which the local clock
/// reaches a matching time.
fn next_reached(calendar: &Calendar, zone: &Zone, from: i64) -> Option<i64> {
    let time = calendar.at_or_after(furthest_before(zone, from) + 1)?;
    Some(first_reaching(zone, time))
}

/// Returns the latest local time that the clock showed before the second `from`.
fn furthest_before(zone: &Zone, from: i64) -> i64 {
    // Whatever it showed earlier than this, it has shown a later time since, as offsets are limited.
    let mut second = from - 2 * OFFSET_SECONDS_MAX;
    let mut furthest = i64::MIN;
    while second < from {
        let segment = zone.segment(second);
        let end = segment.until.unwrap_or(from).min(from);
        furthest = furthest.max(end - 1 + segment.offset);
        second = end;
    }
    furthest
}

/// Returns the first second at which the local clock of `zone` shows `time` or a later time.
fn first_reaching(zone: &Zone, time: i64) -> i64 {
    let mut second = time - OFFSET_SECONDS_MAX;
    // This loop ends: each round goes on to the next clock change, up to `time` plus the largest offset.
    loop {
        let segment = zone.segment(second);
        let shown_at = (time - segment.offset).max(second);
        match segment.until {
            Some(until) if shown_at >= until => second = until,
            _ => return shown_at,
        }
    }
}

/// Finds the next run of an expression for an interval: the first second from `from` on at which the local clock
/// shows a matching time.
fn next_shown(calendar: &Calendar, zone: &Zone, from: i64) -> Option<i64> {
    let mut second = from;
    // The matching time found last stays valid until the clock has passed it, or was set back to before the search
    // began.
    let (mut searched_from, mut time) = (i64::MAX, i64::MIN);
    for _ in 0..SEGMENTS_MAX {
        let segment = zone.segment(second);
        let begin = second + segment.offset;
        if begin < searched_from || begin > time {
            (searched_from, time) = (begin, calendar.at_or_after(begin)?);
        }
        match segment.until {
            Some(until) if time - segment.offset >= until => second = until,
            _ => return Some(time - segment.offset),
        }
    }
    None
}
