//! Counts the tasks that schedules will create in a row of periods.
//!
//! The times of a cron expression can only be found one by one, and a queue may have thousands of schedules. So the
//! work has a limit. Schedules with the same times are counted together, and we always go on with the one that fires
//! first. If the limit is reached, the early periods are complete.
//!
//! # Caveats
//! - Every time counts, although a schedule may skip it because its last task is still open.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use z4_tasks::{ForecastPeriods, ScheduleInfo};
use z4_types::{DurationMs, Millis};

use crate::firing_times::FiringTimes;

/// The expression of a schedule, its zone, its end and its next time.
type Likeness = (String, String, Option<Millis>, Millis);

/// Collects schedules, and then counts when they fire.
#[derive(Debug, Default)]
pub struct ScheduleForecaster {
    /// For schedules that are alike: how many they are, and the anchor of one of them.
    alike: BTreeMap<Likeness, (u64, Millis)>,
}

/// How often schedules fire in each period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FiringCounts {
    /// The number for each period.
    pub periods: Vec<u64>,
    /// Set if the limit was reached. Then the numbers of later periods are too low.
    pub is_cut: bool,
    /// How many times were computed. This tells how expensive the answer was.
    pub computed: u64,
}

impl ScheduleForecaster {
    /// Adds a schedule, unless it is paused or has ended.
    pub fn add(&mut self, info: ScheduleInfo) {
        let (Some(next), schedule) = (info.next, info.schedule) else { return };
        let times = (schedule.cron, schedule.zone, schedule.end, next);
        self.alike.entry(times).or_insert((0, schedule.anchor)).0 += 1;
    }

    /// Counts the times from `now` on, and computes about `most` of them at most. `@every` needs only one for each
    /// period.
    #[must_use]
    pub fn count(self, periods: ForecastPeriods, now: Millis, most: u64) -> FiringCounts {
        let start = now.max(periods.start_of(0));
        let (mut all, mut first) = (Vec::new(), BinaryHeap::new());
        for ((cron, zone, end, next), (schedules, anchor)) in self.alike {
            // A schedule that cannot be read creates nothing: the leader pauses it.
            let Ok(times) = FiringTimes::read(&cron, &zone, anchor, end) else { continue };
            let slot = if next >= start { Some(next) } else { times.next(start - DurationMs(1)) };
            first.extend(slot.map(|slot| Reverse((slot, all.len()))));
            all.push((times, schedules));
        }
        let mut counts =
            FiringCounts { periods: vec![0; periods.count()], is_cut: false, computed: all.len() as u64 };
        while let Some(Reverse((slot, which))) = first.pop()
            && let Some(period) = periods.containing(slot)
        {
            if counts.computed >= most {
                counts.is_cut = true;
                break;
            }
            let (times, schedules) = &all[which];
            let (slots, last) = times.count(slot, periods.start_of(period + 1) - DurationMs(1), 1);
            counts.periods[period] += slots * schedules;
            counts.computed += 1;
            first.extend(times.next(last).map(|next| Reverse((next, which))));
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use z4_tasks::{Schedule, SchedulePatch};
    use z4_types::QueueName;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Returns what schedules that were created at the time 0 create in three hours from `from`.
    fn count(schedules: &[(&str, Option<u64>)], from: u64, now: u64, most: u64) -> (Vec<u64>, bool) {
        let mut upcoming = ScheduleForecaster::default();
        for (cron, end) in schedules {
            let patch = SchedulePatch { cron: Some((*cron).into()), ..SchedulePatch::default() };
            let mut schedule = Schedule { end: end.map(Millis), ..patch.applied_to(None) };
            let times = crate::firing_times::anchored(&mut schedule, None, Millis(0)).expect("valid");
            upcoming.add(ScheduleInfo {
                queue: QueueName::new("q").expect("valid"),
                name: String::new(),
                schedule,
                etag: 1,
                created_at: Millis(0),
                paused: None,
                next: times.next(Millis(0)),
                passed: Millis(0),
                buffered: None,
                last: None,
                counts: Default::default(),
            });
        }
        let counts =
            upcoming.count(ForecastPeriods::new(Millis(from), DurationMs(HOUR), 3), Millis(now), most);
        (counts.periods, counts.is_cut)
    }

    #[test]
    fn times_are_counted_from_now_to_the_end_of_the_schedule() {
        let quarters = ("*/15 * * * *", None);
        assert_eq!(count(&[quarters], 0, 0, 100), (vec![3, 4, 4], false));
        assert_eq!(count(&[quarters], 0, HOUR + 1, 100), (vec![0, 3, 4], false));
        assert_eq!(count(&[quarters], 5 * HOUR, 0, 100), (vec![4, 4, 4], false));
        assert_eq!(count(&[quarters, ("@every 10m", Some(HOUR))], 0, 0, 100), (vec![8, 5, 4], false));
    }

    #[test]
    fn the_limit_cuts_the_late_periods_and_equal_schedules_cost_as_much_as_one() {
        let minutes = ("* * * * *", None);
        assert_eq!(count(&[minutes, ("30 * * * *", None)], 0, 0, 72), (vec![60, 10, 0], true));
        assert_eq!(count(&[minutes; 1_000], 0, 0, 200), (vec![59_000, 60_000, 60_000], false));
        assert_eq!(count(&[("@every 1s", None)], 0, 0, 4), (vec![3_599, 3_600, 3_600], false));
    }
}
