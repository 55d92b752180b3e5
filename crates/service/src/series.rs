//! Decides which calls of a series get an entry in the audit trail (ADR-0050).
//!
//! An export has many pages, and a program may cancel tasks by id all day. An entry for each call would soon push
//! everything else out of the trail. So within a minute, a series gets one entry at first, and another one whenever it
//! has become ten times as large.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// After this time, a series begins anew.
const WINDOW: Duration = Duration::from_secs(60);
/// By which factor a series must grow to get another entry.
const GROWTH: u64 = 10;
/// How many series of a user are remembered. If we forget one, the audit trail only gets an extra entry.
const SERIES_MAX: usize = 256;

/// The recent series of one user on this host, by their kind and subject.
#[derive(Default)]
pub(crate) struct Series(BTreeMap<(&'static str, String), Tally>);

struct Tally {
    began: Instant,
    total: u64,
    /// The total at the last entry.
    entered: u64,
}

impl Series {
    /// Adds `count` things to a series. If that needs an entry, returns how many it has now. With fewer than `least` it
    /// needs none.
    pub(crate) fn add(
        &mut self,
        name: (&'static str, String),
        count: u64,
        least: u64,
        now: Instant,
    ) -> Option<u64> {
        self.0.retain(|_, tally| now < tally.began + WINDOW);
        if self.0.len() >= SERIES_MAX {
            self.0.retain(|_, tally| tally.entered == 0);
        }

        let tally = self.0.entry(name).or_insert(Tally { began: now, total: 0, entered: 0 });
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
    fn a_long_series_has_few_entries_each_minute() {
        let mut series = Series::default();
        let began = Instant::now();
        let add = |ms| series.add(("a", String::new()), 1, 100, began + Duration::from_millis(ms));
        assert_eq!(Vec::from_iter((0..60_500).filter_map(add)), [100, 1_000, 10_000, 100]);
    }
}
