//! Functions that take dates apart and compute with them.
//!
//! All of them work on microseconds. How many digits of a second a result shows depends on the types of the arguments,
//! which is the compiler's business. A result after the year 9999 is NULL, as in MySQL.

use super::call::{Arguments, Cell, DATETIME, DECIMAL, Function, IntoCell, TIME, function, typed_value};
use crate::calendar::{
    self, CivilDateTime, DAY, HOUR, SECOND, month_days, new_year, resolution, week, weekday,
};
use crate::error::{Error, Result};
use crate::number::Decimal;
use crate::value::Type::{self, Date, Int, Text};
use crate::zone::Zone;

/// What `TO_DAYS` gives for 1970-01-01.
const EPOCH_TO_DAYS: i64 = 719_528;
/// Where MySQL's Unix times end: in January of the year 3001.
const UNIX_END: i64 = 32_536_771_200 * SECOND;

/// The longest TIME: 838:59:59.
const TIME_MAX: i64 = 839 * HOUR - SECOND;

pub(super) const ALL: &[Function] = &[
    function("year", &[DATETIME], Int, |a| civil(a).year.cell()),
    function("quarter", &[DATETIME], Int, |a| ((civil(a).month + 2) / 3).cell()),
    function("month", &[DATETIME], Int, |a| civil(a).month.cell()),
    function("day", &[DATETIME], Int, |a| civil(a).day.cell()),
    function("dayofyear", &[DATETIME], Int, |a| civil(a).day_of_year().cell()),
    function("dayofweek", &[DATETIME], Int, |a| (weekday(days(a, 0) + 1) + 1).cell()),
    function("weekday", &[DATETIME], Int, |a| weekday(days(a, 0)).cell()),
    function("week", &[DATETIME, Int], Int, |a| week(a.int(0), a.int_or(1, 0)).1.cell()).optional(),
    function("weekofyear", &[DATETIME], Int, |a| week(a.int(0), 3).1.cell()),
    function("yearweek", &[DATETIME, Int], Int, |a| {
        let (year, week) = week(a.int(0), a.int_or(1, 0) | 2);
        (year * 100 + week).cell()
    })
    .optional(),
    function("hour", &[TIME], Int, |a| clock(a).hour.cell()),
    function("minute", &[TIME], Int, |a| clock(a).minute.cell()),
    function("second", &[TIME], Int, |a| clock(a).second.cell()),
    function("microsecond", &[TIME], Int, |a| clock(a).micro.cell()),
    function("date", &[DATETIME], Date, |a| (days(a, 0) * DAY).cell()),
    function("last_day", &[DATETIME], Date, |a| {
        let CivilDateTime { year, month, day, .. } = civil(a);
        ((days(a, 0) - day + month_days(year, month)) * DAY).cell()
    }),
    function("makedate", &[Int, Int], Date, |a| {
        let year = match a.int(0) {
            short @ 0..70 => short + 2000,
            short @ 70..100 => short + 1900,
            year => year,
        };
        match (year, a.int(1)) {
            (100..10_000, day @ 1..) => {
                moment((i128::from(new_year(year) - 1) + i128::from(day)) * i128::from(DAY))
            }
            _ => Ok(Cell::Null),
        }
    }),
    function("to_days", &[DATETIME], Int, |a| (days(a, 0) + EPOCH_TO_DAYS).cell()),
    function("datediff", &[DATETIME, DATETIME], Int, |a| (days(a, 0) - days(a, 1)).cell()),
    function("_add_micros", &[DATETIME, Int, Int], DATETIME, |a| {
        moment(i128::from(a.int(0)) + i128::from(a.int(1)) * i128::from(a.int(2)))
    }),
    function("_interval", &[Text, Int, Int], Int, |a| {
        let parts = calendar::UNIT_PARTS.get(a.int(1) as usize..=a.int(2) as usize);
        parts.and_then(|parts| calendar::parse_interval(a.text(0), parts)).cell()
    }),
    function("_add_months", &[DATETIME, Int, Int], DATETIME, add_months),
    function("_micros_between", &[DATETIME, DATETIME, Int], Int, |a| {
        ((a.int(1) - a.int(0)) / a.int(2)).cell()
    }),
    function("_months_between", &[DATETIME, DATETIME, Int], Int, |a| {
        (months_between(a.int(0), a.int(1)) / a.int(2)).cell()
    }),
    function("_convert_tz", &[DATETIME, Text, Text], DATETIME, |a| {
        let (utc, to) = (Zone::named(a.text(1))?.utc(a.int(0)), Zone::named(a.text(2))?);
        if (SECOND..UNIX_END).contains(&utc) { to.local(utc) } else { a.int(0) }.cell()
    }),
    function("_unix_range", &[Int], Int, |a| (0..UNIX_END).contains(&a.int(0)).then(|| a.int(0)).cell()),
    function("_time_range", &[Int], TIME, |a| a.int(0).clamp(-TIME_MAX, TIME_MAX).cell()),
    function("_micros_to_seconds", &[Int], DECIMAL, |a| Decimal::new(a.int(0).into(), 6).cell()),
    function("_seconds_to_micros", &[DECIMAL], Int, |a| a.decimal(0).digits(6).cell()),
    function("_round_datetime", &[DATETIME, Int], DATETIME, |a| {
        let unit = resolution(a.int(1) as u8);
        moment(((a.int(0) + unit / 2).div_euclid(unit) * unit).into())
    }),
    function("_round_time", &[TIME, Int], TIME, |a| {
        let unit = resolution(a.int(1) as u8);
        ((a.int(0) + unit / 2 * a.int(0).signum()) / unit * unit).cell()
    }),
    function("_cut_time", &[TIME, Int], TIME, |a| (a.int(0) - a.int(0) % resolution(a.int(1) as u8)).cell()),
    function("_time_of_day", &[DATETIME], TIME, |a| a.int(0).rem_euclid(DAY).cell()),
    function("_text_to_time", &[Text], TIME, |a| calendar::parse_time(a.text(0)).cell()),
    function("_text_to_datetime", &[Text], DATETIME, |a| calendar::parse(a.text(0)).cell()),
    function("_require_datetime", &[Text], DATETIME, |a| {
        let wrong = || Error::new(1525, "HY000", format!("Incorrect DATETIME value: '{:.100}'", a.text(0)));
        calendar::parse(a.text(0))?.ok_or_else(wrong).cell()
    }),
    function("_date_to_text", &[DATETIME], Text, |a| show(a, Date)),
    function("_datetime_to_text", &[DATETIME, Int], Text, |a| show(a, Type::DateTime(a.int(1) as u8))),
    function("_time_to_text", &[TIME, Int], Text, |a| show(a, Type::Time(a.int(1) as u8))),
];

fn civil(a: Arguments<'_>) -> CivilDateTime {
    CivilDateTime::from_micros(a.int(0))
}

fn clock(a: Arguments<'_>) -> CivilDateTime {
    CivilDateTime::clock(a.int(0).abs())
}

fn days(a: Arguments<'_>, at: usize) -> i64 {
    a.int(at).div_euclid(DAY)
}

fn moment(micros: i128) -> Result<Cell> {
    if micros < i128::from(new_year(1) * DAY) {
        return Err(Error::unreadable("dates before the year 1"));
    }
    (micros < i128::from(new_year(10_000) * DAY)).then_some(micros).cell()
}

/// A day that the new month does not have becomes its last day.
fn add_months(a: Arguments<'_>) -> Result<Cell> {
    let old = civil(a);
    let months = old.year * 12 + old.month - 1 + a.int(1).clamp(-1_000_000, 1_000_000) * a.int(2);
    let (year, month) = (months / 12, months % 12 + 1);
    if year < 1 {
        return Err(Error::unreadable("dates before the year 1"));
    }
    CivilDateTime { year, month, day: old.day.min(month_days(year, month)), ..old }.to_micros().cell()
}

fn months_between(from: i64, to: i64) -> i64 {
    if to < from {
        return -months_between(to, from);
    }
    let (first, last) = (CivilDateTime::from_micros(from), CivilDateTime::from_micros(to));
    let incomplete = (last.day, to.rem_euclid(DAY)) < (first.day, from.rem_euclid(DAY));
    (last.year - first.year) * 12 + last.month - first.month - i64::from(incomplete)
}

fn show(a: Arguments<'_>, ty: Type) -> Result<Cell> {
    let mut text = Vec::new();
    typed_value(a.0[0], ty)?.write_text(ty, &mut text);
    String::from_utf8_lossy(&text).cell()
}
