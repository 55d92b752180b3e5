//! Decides which calls of a series get an entry in the audit trail (ADR-0050).
//!
//! An export has many pages, and a program may cancel tasks by id all day. An entry for each call would soon push
//! everything else out of the trail. So within a minute, a series gets one entry at first, and another one whenever it
//! has become ten times as large.
//!
//! But people ask who has cancelled a task, and a person cancels only now and then. So a user's first cancels in each
//! hour get entries of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// After this time, a series begins anew.
const WINDOW: Duration = Duration::from_secs(60);
/// By which factor a series must grow to get another entry.
const GROWTH: u64 = 10;
/// How many series of a user are remembered. If we forget one, the audit trail only gets an extra entry.
const SERIES_MAX: usize = 256;
/// How many cancels get entries of their own in an hour. A program that cancels all day makes half as many of these as
/// its series does.
const OWN_ENTRIES_MAX: u32 = 30;
const HOUR: Duration = Duration::from_secs(3_600);

/// The recent series of one user on this host, by their kind and subject.
#[derive(Default)]
pub(crate) struct AuditSeries {
    tallies: BTreeMap<(&'static str, String), Tally>,
    /// When the present hour began, and how many calls have had an entry of their own since.
    own_entries: Option<(Instant, u32)>,
}

struct Tally {
    began: Instant,
    total: u64,
    /// The total at the last entry.
    entered: u64,
}

impl AuditSeries {
    /// Returns whether a call may have an entry of its own, and counts it if so.
    pub(crate) fn take_own_entry(&mut self, now: Instant) -> bool {
        self.own_entries.take_if(|(began, _)| now >= *began + HOUR);
        let (_, taken) = self.own_entries.get_or_insert((now, 0));
        let has_room = *taken < OWN_ENTRIES_MAX;
        *taken += u32::from(has_room);
        has_room
    }

    /// Adds `count` things to a series. If that needs an entry, returns how many it has now. With fewer than `least` it
    /// needs none.
    pub(crate) fn add(
        &mut self,
        name: (&'static str, String),
        count: u64,
        least: u64,
        now: Instant,
    ) -> Option<u64> {
        self.tallies.retain(|_, tally| now < tally.began + WINDOW);
        if self.tallies.len() >= SERIES_MAX {
            self.tallies.retain(|_, tally| tally.entered == 0);
        }

        let tally = self.tallies.entry(name).or_insert(Tally { began: now, total: 0, entered: 0 });
        tally.total += count;
        if tally.total < least.max(tally.entered * GROWTH) {
            return None;
        }
        tally.entered = tally.total;
        Some(tally.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_calls_of_each_hour_have_their_own_entries() {
        let mut series = AuditSeries::default();
        let began = Instant::now();
        let own = (0..7_200).filter(|second| series.take_own_entry(began + Duration::from_secs(*second)));
        assert!(own.eq((0..30).chain(3_600..3_630)));
    }

    #[test]
    fn a_long_series_has_few_entries_each_minute() {
        let mut series = AuditSeries::default();
        let began = Instant::now();
        let add = |ms| series.add(("a", String::new()), 1, 100, began + Duration::from_millis(ms));
        assert_eq!(Vec::from_iter((0..60_500).filter_map(add)), [100, 1_000, 10_000, 100]);
    }
}
