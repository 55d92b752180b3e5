//! Which days match an expression: the two day fields, and how they are combined.
//!
//! Each field is a set of plain values, one bit each, and of days that depend on the month: its last day, the working
//! day nearest to a date, its second Monday. They are combined as in crontab: if both fields are restricted, one match
//! is enough; otherwise both must match.

use crate::civil::{Month, weekday_of};

/// The values that the day-of-month field of a cron expression allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DaysOfMonth {
    /// Bit `d` stands for day `d`, 1 to 31.
    pub(crate) days: u32,
    /// Bit `n` stands for the day `n` days before the last one, 0 to 30.
    pub(crate) before_last: u32,
    /// Bit `d` stands for the working day (Monday to Friday) nearest to day `d`, within the month.
    pub(crate) near: u32,
    /// Whether the last working day (Monday to Friday) of the month matches.
    pub(crate) last_working: bool,
    /// Whether the field has `*`, `*/n` or `?`. If so, a day must match both the day of month and the day of week.
    pub(crate) star: bool,
}

/// The values that the day-of-week field of a cron expression allows. Sunday is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DaysOfWeek {
    /// Bit `w` stands for weekday `w`, 0 to 6.
    pub(crate) days: u32,
    /// Bit `w` stands for the last weekday `w` of the month.
    pub(crate) last: u32,
    /// Entry `w` is for weekday `w`: its bit `n` stands for the `n`th such day of the month, 1 to 5.
    pub(crate) nth: [u32; 7],
    /// Whether the field has `*`, `*/n` or `?`. If so, a day must match both the day of month and the day of week.
    pub(crate) star: bool,
}

const SUNDAY: u32 = 0;
const SATURDAY: u32 = 6;

fn has(bits: u32, value: u32) -> bool {
    bits & (1 << value) != 0
}

impl DaysOfMonth {
    fn holds(&self, month: Month, day: u32) -> bool {
        let days = month.days;
        has(self.days, day)
            || has(self.before_last, days - day)
            || (self.last_working && day == last_working(month))
            || (self.near != 0
                && (1..=days).any(|wanted| has(self.near, wanted) && day == near(month, wanted)))
    }
}

impl DaysOfWeek {
    fn holds(&self, month: Month, day: u32) -> bool {
        let weekday = weekday_of(month.day_number(day));
        let nth = self.nth.get(weekday as usize).copied().unwrap_or(0);
        has(self.days, weekday)
            || has(nth, (day - 1) / 7 + 1)
            || (has(self.last, weekday) && day + 7 > month.days)
    }
}

/// Returns the working day (Monday to Friday) nearest to `day` within the same month.
fn near(month: Month, day: u32) -> u32 {
    match weekday_of(month.day_number(day)) {
        SATURDAY if day == 1 => 3,
        SATURDAY => day - 1,
        SUNDAY if day == month.days => day - 2,
        SUNDAY => day + 1,
        _ => day,
    }
}

fn last_working(month: Month) -> u32 {
    let last = month.days;
    match weekday_of(month.day_number(last)) {
        SATURDAY => last - 1,
        SUNDAY => last - 2,
        _ => last,
    }
}

/// Returns whether a day matches the day-of-month field and the day-of-week field together.
pub(crate) fn hold(of_month: &DaysOfMonth, of_week: &DaysOfWeek, month: Month, day: u32) -> bool {
    if of_month.star || of_week.star {
        of_month.holds(month, day) && of_week.holds(month, day)
    } else {
        of_month.holds(month, day) || of_week.holds(month, day)
    }
}
