//! Dates and times: the Gregorian calendar in UTC, and MySQL's ways to write it.
//!
//! Inside the engine a time is a number of microseconds since 1970, so SQLite compares and sorts times as integers.
//!
//! # Caveats
//! - MySQL reads almost anything as a date, such as `22@4@16` or `2022-00-00`. We read only the usual forms.
//!   Any other is an error in a statement, and NULL in a row.

use jiff::SignedDuration;
use jiff::civil::{Date, date};

use crate::error::{Error, Result};

pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

const EPOCH: Date = date(1970, 1, 1);
/// The calendar repeats after 400 years, which have this many days. `jiff` knows only years with four digits, but
/// arithmetic can lead beyond them. So we always ask it about the same day in another cycle.
const CYCLE_DAYS: i64 = 146_097;

/// A time as a calendar and a clock show it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CivilDateTime {
    /// 1 to 9999.
    pub year: i64,
    /// 1 to 12.
    pub month: i64,
    /// 1 to 31.
    pub day: i64,
    /// 0 to 23.
    pub hour: i64,
    /// 0 to 59.
    pub minute: i64,
    /// 0 to 59.
    pub second: i64,
    /// 0 to 999,999.
    pub micro: i64,
}

impl CivilDateTime {
    /// Returns the time that is this many microseconds after the start of 1970.
    pub fn from_micros(micros: i64) -> Self {
        let (days, time) = (micros.div_euclid(DAY), micros.rem_euclid(DAY));
        let date = EPOCH + SignedDuration::from_hours(24 * days.rem_euclid(CYCLE_DAYS));
        let year = i64::from(date.year()) + 400 * days.div_euclid(CYCLE_DAYS);
        Self { year, month: date.month().into(), day: date.day().into(), ..Self::clock(time) }
    }

    /// Returns the parts of a duration that is not negative. Its hours may exceed 23.
    pub(crate) fn clock(time: i64) -> Self {
        Self {
            hour: time / HOUR,
            minute: time / MINUTE % 60,
            second: time / SECOND % 60,
            micro: time % SECOND,
            ..Self::default()
        }
    }

    /// Returns the microseconds since 1970, or `None` if there is no such time.
    pub fn to_micros(self) -> Option<i64> {
        let Self { year, month, day, hour, minute, second, micro } = self;
        let date = (1..=9999).contains(&year)
            && (1..=12).contains(&month)
            && (1..=month_days(year, month)).contains(&day);
        let time = [(hour, 24), (minute, 60), (second, 60), (micro, SECOND)];
        (date && time.iter().all(|(part, end)| (0..*end).contains(part))).then(|| {
            (first_of(year, month) + day - 1) * DAY + hour * HOUR + minute * MINUTE + second * SECOND + micro
        })
    }

    pub(crate) fn day_of_year(self) -> i64 {
        first_of(self.year, self.month) - new_year(self.year) + self.day
    }

    pub(crate) fn write_date(self, out: &mut Vec<u8>) {
        write_digits(self.year, 4, out);
        for part in [self.month, self.day] {
            out.push(b'-');
            write_digits(part, 2, out);
        }
    }

    pub(crate) fn write(self, digits: u8, out: &mut Vec<u8>) {
        self.write_date(out);
        out.push(b' ');
        self.write_clock(digits, out);
    }

    fn write_clock(self, digits: u8, out: &mut Vec<u8>) {
        write_digits(self.hour, 2, out);
        for part in [self.minute, self.second] {
            out.push(b':');
            write_digits(part, 2, out);
        }
        if digits > 0 {
            out.push(b'.');
            write_digits(self.micro / resolution(digits), digits.into(), out);
        }
    }
}

/// Appends a number that is not negative, with zeros in front up to `width`.
pub(crate) fn write_digits(mut number: i64, width: usize, out: &mut Vec<u8>) {
    let start = out.len();
    while number > 0 || out.len() < start + width {
        out.push(b'0' + number.rem_euclid(10) as u8);
        number /= 10;
    }
    out[start..].reverse();
}

pub(crate) fn write_time(micros: i64, digits: u8, out: &mut Vec<u8>) {
    if micros < 0 {
        out.push(b'-');
    }
    CivilDateTime::clock(micros.saturating_abs()).write_clock(digits, out);
}

/// Returns the microseconds that the last of so many digits of a second stands for.
pub(crate) fn resolution(digits: u8) -> i64 {
    10_i64.pow(6 - u32::from(digits.min(6)))
}

/// Returns the first of January, in days since 1970.
pub(crate) fn new_year(year: i64) -> i64 {
    first_of(year, 1)
}

/// Returns the first day of a month, which is 1 to 12, in days since 1970.
fn first_of(year: i64, month: i64) -> i64 {
    let first = date(year.rem_euclid(400) as i16, month as i8, 1);
    first.duration_since(EPOCH).as_hours() / 24 + CYCLE_DAYS * year.div_euclid(400)
}

/// Returns the length of a month, which is 1 to 12.
pub(crate) fn month_days(year: i64, month: i64) -> i64 {
    date(year.rem_euclid(400) as i16, month as i8, 1).days_in_month().into()
}

/// Returns 0 for a Monday and 6 for a Sunday.
pub(crate) fn weekday(days: i64) -> i64 {
    (days + 3).rem_euclid(7)
}

/// Returns the day on which week 1 of a year starts, in one of the eight modes of `WEEK()`.
pub(crate) fn first_week(year: i64, mode: i64) -> i64 {
    let starts_on_monday = mode & 1 == 1;
    let four_days_suffice = starts_on_monday != (mode & 4 == 4);
    let first = new_year(year);
    let into_week = weekday(first + i64::from(!starts_on_monday));
    if into_week == 0 || four_days_suffice && into_week <= 3 {
        first - into_week
    } else {
        first - into_week + 7
    }
}

/// Returns the year and the number of the week. In modes with bit 2, a week at the turn of the year is not split.
pub(crate) fn week(micros: i64, mode: i64) -> (i64, i64) {
    let (days, mut year) = (micros.div_euclid(DAY), CivilDateTime::from_micros(micros).year);
    if mode & 2 == 2 {
        year += i64::from(days >= first_week(year + 1, mode)) - i64::from(days < first_week(year, mode));
    }
    (year, (days - first_week(year, mode)).div_euclid(7) + 1)
}

/// Reads a date with or without a time, and converts it to UTC if it has an offset. Returns `None` if MySQL would not
/// accept it either.
pub(crate) fn parse(text: &str) -> Result<Option<i64>> {
    if !text.contains(|c: char| c.is_ascii_digit()) {
        return Ok(None);
    }
    let (local, offset) = split_offset(text.trim_ascii());
    match parse_civil(local) {
        Some(civil) if civil.year > 0 && civil.month > 0 && civil.day > 0 => {
            let years = new_year(1) * DAY..new_year(10_000) * DAY;
            Ok(civil.to_micros().map(|micros| micros - offset).filter(|utc| years.contains(utc)))
        }
        _ => Err(Error::unreadable(format!("the date '{text:.100}': write it as '2022-04-16 06:00:00'"))),
    }
}

/// Takes `Z`, `UTC`, `+02:00`, `+0200` or `+02` off the end of a time, and returns how far that is ahead of UTC.
fn split_offset(text: &str) -> (&str, i64) {
    let text = text.strip_suffix(['Z', 'z']).or(text.strip_suffix(" UTC")).unwrap_or(text);
    let split = || {
        let (local, offset) = text.split_at(text.rfind(['+', '-'])?);
        let offset = match offset.len() {
            3 => format!("{offset}:00"),
            5 => format!("{}:{}", offset.get(..3)?, offset.get(3..)?),
            _ => offset.to_owned(),
        };
        Some((local.trim_end(), parse_offset(&offset).filter(|_| local.contains(':'))?))
    };
    split().unwrap_or((text, 0))
}

/// Reads an offset such as `+02:00`, and returns how far it is ahead of UTC.
pub(crate) fn parse_offset(text: &str) -> Option<i64> {
    let offset = parse_duration(text.strip_prefix('+').unwrap_or(text))?;
    (text.starts_with(['+', '-']) && text.len() <= 6 && (1 - 14 * HOUR..=14 * HOUR).contains(&offset))
        .then_some(offset)
}

fn parse_civil(text: &str) -> Option<CivilDateTime> {
    if matches!(text.len(), 8 | 14) && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let part = |at: usize| text.get(at..at + 2).and_then(|part| part.parse().ok()).unwrap_or(0);
        let (year, month, day) = (part(0) * 100 + part(2), part(4), part(6));
        return Some(CivilDateTime {
            year,
            month,
            day,
            hour: part(8),
            minute: part(10),
            second: part(12),
            micro: 0,
        });
    }
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "0"));
    let mut parts = date.splitn(3, ['-', '/']);
    let year = digits(parts.next().filter(|year| year.len() == 4)?, 4)?;
    Some(CivilDateTime {
        year,
        month: digits(parts.next()?, 2)?,
        day: digits(parts.next()?, 2)?,
        ..parse_clock(time)?
    })
}

fn parse_clock(text: &str) -> Option<CivilDateTime> {
    let mut parts = text.splitn(3, ':');
    let (hour, minute) = (digits(parts.next()?, 3)?, digits(parts.next().unwrap_or("0"), 2)?);
    let rest = parts.next().unwrap_or("0");
    let (second, fraction) = rest.split_once('.').unwrap_or((rest, "0"));
    let micro = digits(fraction, 9)? * SECOND / 10_i64.pow(fraction.len() as u32);
    Some(CivilDateTime { hour, minute, second: digits(second, 2)?, micro, ..CivilDateTime::default() })
}

/// Reads a duration such as `-12:30:00`.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    let (sign, rest) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let CivilDateTime { hour, minute, second, micro, .. } = parse_clock(rest)?;
    (rest.contains(':') && hour < 839 && minute < 60 && second < 60)
        .then_some(sign * (hour * HOUR + minute * MINUTE + second * SECOND + micro))
}

/// Reads a duration, or the time of day of a date with a time.
pub(crate) fn parse_time(text: &str) -> Result<i64> {
    let of_day = || Some(parse(text).ok()?.filter(|_| text.contains(':'))?.rem_euclid(DAY));
    parse_duration(text)
        .or_else(of_day)
        .ok_or_else(|| Error::unreadable(format!("the time '{text:.100}': write it as '06:30:00'")))
}

fn digits(text: &str, length_max: usize) -> Option<i64> {
    (text.len() <= length_max && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().ok())?
}

/// The parts of units such as `HOUR_MINUTE`, each with how many of it make the one before. Days make no month.
pub(crate) const UNIT_PARTS: [(&str, i64); 7] = [
    ("year", 0),
    ("month", 12),
    ("day", 0),
    ("hour", 24),
    ("minute", 60),
    ("second", 60),
    ("microsecond", SECOND),
];

/// Reads an interval such as `1:30`, and returns it in the last of its `parts`. The first ones may be missing.
pub(crate) fn parse_interval(text: &str, parts: &[(&str, i64)]) -> Option<i64> {
    let runs = text.split(|one: char| !one.is_ascii_digit()).filter(|digits| !digits.is_empty());
    let numbers = Vec::from_iter(runs.take(parts.len() + 1));

    let mut sum = 0_i64;
    for (digits, &(_, radix)) in numbers.iter().zip(&parts[parts.len().checked_sub(numbers.len())?..]) {
        let number = if radix == SECOND { format!("{digits:0<6}").parse() } else { digits.parse() };
        sum = sum.checked_mul(radix)?.checked_add(number.ok()?)?;
    }
    Some(if text.trim_start().starts_with('-') { -sum } else { sum })
}
