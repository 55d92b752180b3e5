//! Times and durations as people write them: `2030-01-31T09:30:00Z` (RFC 3339) and `1h30m`.
//!
//! `jiff` knows the calendar. We read the texts ourselves, because it accepts many more forms than we want to promise.
//! We use its `DateTime`, because its `Timestamp` ends a day before [`Millis::MAX_NAMEABLE`].
//!
//! # Not here
//! - The texts of errors. What to write instead is different in a filter and on the command line.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime};

use crate::time::{Duration, Millis};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Why a text is not a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidTime {
    /// The text does not have the form of RFC 3339.
    Malformed,
    /// The text ends after the date.
    OnlyDate,
    /// The time has a fraction of a millisecond. See [`SubMillis::Refuse`].
    TooPrecise,
    /// The text ends with neither `Z` nor an offset.
    NoOffset,
    /// The date is not a day of the years 1 to 9999.
    NoSuchDate,
    /// The hour, minute or second is too large.
    NoSuchTime,
    /// The time is after [`Millis::MAX_NAMEABLE`].
    TooLate,
}

/// What to do with a time that has a fraction of a millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubMillis {
    /// Return [`InvalidTime::TooPrecise`].
    Refuse,
    /// Return the next whole millisecond.
    RoundUp,
}

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidDuration {
    /// The text is not a list of whole numbers with units.
    Malformed,
    /// The milliseconds do not fit into 64 bits.
    TooLong,
}

impl Millis {
    /// Returns the time as RFC 3339 text in UTC, with milliseconds if they are not zero. Times after the year 9999
    /// are shown as the last possible one.
    #[must_use]
    pub fn rfc3339(self) -> String {
        let time = self.utc();
        if time.millisecond() == 0 { format!("{time:.0}Z") } else { self.rfc3339_with_millis() }
    }

    /// Like [`Millis::rfc3339`], but always shows the milliseconds.
    #[must_use]
    pub fn rfc3339_with_millis(self) -> String {
        format!("{:.3}Z", self.utc())
    }

    fn utc(self) -> DateTime {
        EPOCH + std::time::Duration::from_millis(self.min(Self::MAX_NAMEABLE).0)
    }

    /// Reads a time in the format of RFC 3339. Times before 1970 become 1970.
    ///
    /// # Errors
    /// The first thing that is wrong with the form of the text, or else with its numbers.
    pub fn from_rfc3339(text: &str, sub_millis: SubMillis) -> Result<Self, InvalidTime> {
        let ([year, month, day], rest) = numbers(text, "0000-00-00")?;
        let rest = match rest.strip_prefix(['T', 't', ' ']) {
            Some(rest) => rest,
            None if rest.is_empty() => return Err(InvalidTime::OnlyDate),
            None => return Err(InvalidTime::Malformed),
        };
        let ([hour, minute, second], rest) = numbers(rest, "00:00:00")?;
        let (fraction_ms, rest) =
            rest.strip_prefix('.').map_or(Ok((0, rest)), |rest| fraction(rest, sub_millis))?;
        let offset_minutes = offset_minutes(rest)?;
        // Four digits fit into an i16, and two into an i8.
        let date = Date::new(year as i16, month as i8, day as i8).ok().filter(|_| year > 0);
        let midnight = DateTime::from(date.ok_or(InvalidTime::NoSuchDate)?).duration_since(EPOCH);
        // The second 60 is a leap second. It counts as the second after it.
        if hour > 23 || minute > 59 || second > 60 {
            return Err(InvalidTime::NoSuchTime);
        }
        let of_day = ((hour * 60 + minute - offset_minutes) * 60 + second) * 1_000 + fraction_ms;
        let time = Self((midnight + SignedDuration::from_millis(of_day)).as_millis().try_into().unwrap_or(0));
        if time > Self::MAX_NAMEABLE { Err(InvalidTime::TooLate) } else { Ok(time) }
    }
}

/// Reads the numbers at the start of `text`, which must look like `pattern` with any digit for each 0. Returns the rest
/// of the text too.
fn numbers<'t, const N: usize>(text: &'t str, pattern: &str) -> Result<([i64; N], &'t str), InvalidTime> {
    let (start, rest) = text.split_at_checked(pattern.len()).ok_or(InvalidTime::Malformed)?;
    if !start.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte }).eq(pattern.bytes()) {
        return Err(InvalidTime::Malformed);
    }
    let mut numbers = start.split(['-', ':']).flat_map(str::parse);
    Ok(([(); N].map(|()| numbers.next().expect("the pattern has N numbers")), rest))
}

/// Reads the digits after the point as milliseconds. Returns the rest of the text too.
fn fraction(text: &str, sub_millis: SubMillis) -> Result<(i64, &str), InvalidTime> {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let ms = digits.bytes().zip([100, 10, 1]).map(|(digit, worth)| i64::from(digit - b'0') * worth).sum();
    match (digits.bytes().skip(3).any(|digit| digit != b'0'), sub_millis) {
        _ if digits.is_empty() => Err(InvalidTime::Malformed),
        (false, _) => Ok((ms, rest)),
        (true, SubMillis::RoundUp) => Ok((ms + 1, rest)),
        (true, SubMillis::Refuse) => Err(InvalidTime::TooPrecise),
    }
}

/// Reads `Z` or an offset such as `+01:00`, and returns how many minutes that is ahead of UTC.
fn offset_minutes(text: &str) -> Result<i64, InvalidTime> {
    let (sign, rest) = match text.split_at_checked(1) {
        Some(("Z" | "z", "")) => return Ok(0),
        Some(("+", rest)) => (1, rest),
        Some(("-", rest)) => (-1, rest),
        _ if text.is_empty() => return Err(InvalidTime::NoOffset),
        _ => return Err(InvalidTime::Malformed),
    };
    match numbers(rest, "00:00")? {
        ([hours @ ..24, minutes @ ..60], "") => Ok(sign * (hours * 60 + minutes)),
        _ => Err(InvalidTime::Malformed),
    }
}

impl std::str::FromStr for Duration {
    type Err = InvalidDuration;

    /// Reads whole numbers with units, such as `1h30m`, `250ms` or `7d`.
    fn from_str(mut rest: &str) -> Result<Self, InvalidDuration> {
        let mut total: u64 = 0;
        loop {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            let letters = rest[digits..].bytes().take_while(u8::is_ascii_alphabetic).count();
            let unit: u64 = match &rest[digits..digits + letters] {
                _ if digits == 0 => return Err(InvalidDuration::Malformed),
                "ms" => 1,
                "s" => 1_000,
                "m" => 60_000,
                "h" => 3_600_000,
                "d" => 86_400_000,
                "w" => 7 * 86_400_000,
                _ => return Err(InvalidDuration::Malformed),
            };
            let ms = rest[..digits].parse().ok().and_then(|number| unit.checked_mul(number));
            total = ms.and_then(|ms| total.checked_add(ms)).ok_or(InvalidDuration::TooLong)?;
            rest = &rest[digits + letters..];
            if rest.is_empty() {
                return Ok(Self(total));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_shown_in_utc_up_to_the_end_of_the_calendar() {
        let shown = |ms| Millis(ms).rfc3339();
        assert_eq!(shown(0), "1970-01-01T00:00:00Z");
        assert_eq!(shown(951_782_399_999), "2000-02-28T23:59:59.999Z");
        assert_eq!(shown(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(shown(1_709_164_800_001), "2024-02-29T00:00:00.001Z");
        assert_eq!(shown(4_107_542_400_000), "2100-03-01T00:00:00Z", "no leap year");
        assert_eq!(shown(Millis::MAX_NAMEABLE.0), "9999-12-31T23:59:59.999Z");
        assert_eq!(shown(u64::MAX), shown(Millis::MAX_NAMEABLE.0));
    }
}
