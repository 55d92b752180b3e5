//! Dates and local times without time zones, as days and seconds since 1970-01-01.
//!
//! A *local time* is what a clock on the wall shows, as seconds since that clock showed 1970-01-01T00:00:00. It is a
//! moment plus the offset of the time zone. Dates are those of the proleptic Gregorian calendar.

use jiff::SignedDuration;
use jiff::civil::{Date, date};

/// Seconds in a day. Clock changes are handled in `zone.rs`.
pub(crate) const DAY_SECONDS: i64 = 86_400;
/// The calendar repeats after 400 years, which have this many days.
const CYCLE_DAYS: i64 = 146_097;
const EPOCH: Date = date(1970, 1, 1);

/// A month of a certain year, such as March 2026.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Month {
    pub(crate) year: i64,
    /// The number of the month. Invariant: 1 to 12.
    pub(crate) month: u32,
    pub(crate) days: u32,
    /// The day number of the last day of the month before.
    before: i64,
}

impl Month {
    pub(crate) fn next(self) -> Self {
        date_of(self.day_number(self.days + 1)).0
    }

    /// Returns the day number, since 1970-01-01, of `day`, which counts from 1.
    pub(crate) fn day_number(self, day: u32) -> i64 {
        self.before + i64::from(day)
    }
}

/// Returns the month and the day in it, counted from 1, for a day number.
pub(crate) fn date_of(day_number: i64) -> (Month, u32) {
    // A search can pass the year 9999, where `jiff` ends. So we ask it for the same day in the cycle that began
    // in 1970.
    let date = EPOCH + SignedDuration::from_hours(24 * day_number.rem_euclid(CYCLE_DAYS));
    let year = i64::from(date.year()) + 400 * day_number.div_euclid(CYCLE_DAYS);
    let [month, day, days] =
        [date.month(), date.day(), date.days_in_month()].map(|n| n.unsigned_abs().into());
    (Month { year, month, days, before: day_number - i64::from(day) }, day)
}

/// Returns the day of the week for a day number: Sunday is 0.
pub(crate) fn weekday_of(day_number: i64) -> u32 {
    // 1970-01-01 was a Thursday.
    u32::try_from((day_number + 4).rem_euclid(7)).expect("a remainder of 7")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_go_on_before_1970_and_after_9999() {
        let shown = |number| {
            let (month, day) = date_of(number);
            assert_eq!(month.day_number(day), number);
            (month.year, month.month, day, weekday_of(number))
        };
        assert_eq!([shown(-1), shown(0)], [(1969, 12, 31, 3), (1970, 1, 1, 4)]);
        assert_eq!([shown(2_932_896), shown(2_932_956)], [(9999, 12, 31, 5), (10_000, 2, 29, 2)]);
        assert_eq!(date_of(2_932_896).0.next(), date_of(2_932_897).0);
    }
}
