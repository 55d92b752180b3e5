//! Times and durations as people write and read them: `2030-01-31T09:30:00Z`, `+90m`, `1h30m`, `2m ago`.

use std::time::Duration;

use z4_client::{Client, Millis};
use z4_types::{InvalidDuration, InvalidTime, SubMillis};

use crate::output::Format;

/// Times that are further away than this are shown as a date, because `in 73d` is hard to understand.
const DATE_AFTER_MS: u64 = 60 * 86_400_000;

/// A time as the user has written it: fixed, or relative to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Time {
    /// A fixed time. Times before 1970 become 1970, which makes no difference for z4, since both are in the past.
    At(Millis),
    /// A time relative to now. If the server needs the time, its own clock says what now is.
    In(Duration),
}

impl Time {
    /// Converts to a fixed time. A relative time is added to this machine's clock.
    pub(crate) fn resolve(self) -> Millis {
        match self {
            Self::At(time) => time,
            Self::In(span) => {
                let ms = since_1970().saturating_add(span).as_millis();
                Millis(u64::try_from(ms).unwrap_or(u64::MAX)).min(Millis::MAX_NAMEABLE)
            }
        }
    }
}

/// Returns the time of this machine's clock, as the duration since 1970.
fn since_1970() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
}

/// Parses a time: RFC 3339, `now`, or `+` and a duration, such as `+90m`.
pub(crate) fn parse_time(text: &str) -> Result<Time, String> {
    if text == "now" {
        return Ok(Time::In(Duration::ZERO));
    }
    if let Some(span) = text.strip_prefix('+') {
        return parse_span(span).map(Time::In);
    }
    parse_rfc3339(text).map(Time::At).map_err(|why| {
        format!("{why}; write it as 2030-01-31T09:30:00Z, or as a time from now, such as +90m")
    })
}

/// Parses a time like [`parse_time`], but also accepts `-` and a duration for a time in the past, such as `-1h`.
pub(crate) fn parse_moment(text: &str) -> Result<Time, String> {
    let Some(span) = text.strip_prefix('-') else { return parse_time(text) };
    let at = since_1970().saturating_sub(parse_span(span)?).as_millis();
    Ok(Time::At(Millis(u64::try_from(at).unwrap_or(u64::MAX))))
}

/// Reads a duration: whole numbers with units, such as `1h30m`, `250ms` or `7d`.
pub(crate) fn parse_span(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') {
        return Err("a duration cannot be negative".to_owned());
    }
    let bad = || match text.parse::<u64>() {
        Ok(number) => format!("{text:?} has no unit; write {number}s or {number}m"),
        Err(_) => {
            format!("{text:?} is not a duration; write 250ms, 30s, 5m, 2h or 7d, or several together: 1h30m")
        }
    };
    match text.parse() {
        Ok(z4_types::Duration(ms)) => Ok(Duration::from_millis(ms)),
        Err(InvalidDuration::Malformed) => Err(bad()),
        Err(InvalidDuration::TooLong) => Err(format!("{text:?} is too long")),
    }
}

/// Writes a time as RFC 3339 in UTC with milliseconds.
pub(crate) fn format_time(time: Millis) -> String {
    time.rfc3339_with_millis()
}

/// Formats a duration roughly, as a whole number of one unit: `4m` or `36h`.
pub(crate) fn format_span(span: Duration) -> String {
    let seconds = span.as_secs();
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Adds half of the unit in which [`format_span`] writes a duration, so that the result is rounded and not cut.
/// Otherwise a delay of 5m would be shown as "in 4m" a moment later.
fn rounded(ms: u64) -> u64 {
    let unit = match ms {
        0..120_000 => 1_000,
        120_000..7_200_000 => 60_000,
        7_200_000..172_800_000 => 3_600_000,
        _ => 86_400_000,
    };
    ms + unit / 2
}

/// The current time, used to print other times relative to it, such as `2m ago`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    now: Millis,
    /// Whether times are printed in full, and not relative to now.
    exact: bool,
}

impl Clock {
    /// Returns a clock with the server's time. The server decides by its own clock which tasks are due, and this
    /// machine's clock may be wrong.
    pub(crate) async fn of(client: &Client, format: Option<Format>) -> Self {
        let now = match client.ping().await {
            Ok(ping) => ping.time,
            Err(_) => Time::In(Duration::ZERO).resolve(),
        };
        Self { now, exact: format == Some(Format::Wide) }
    }

    #[cfg(test)]
    pub(crate) fn at(now: Millis) -> Self {
        Self { now, exact: false }
    }

    /// Returns a time relative to now, such as `2m ago` or `in 5m`. If it is more than some weeks away, returns
    /// the date.
    pub(crate) fn when(self, time: Millis) -> String {
        let (past, future) = (self.now.0.saturating_sub(time.0), time.0.saturating_sub(self.now.0));
        if self.exact {
            return format_time(time);
        }
        match (past, future) {
            (DATE_AFTER_MS.., _) | (_, DATE_AFTER_MS..) => format_time(time)[..10].to_owned(),
            (0..1_000, 0) | (0, 0..1_000) => "now".to_owned(),
            (past @ 1.., _) => format!("{} ago", format_span(Duration::from_millis(past))),
            (_, future) => format!("in {}", format_span(Duration::from_millis(rounded(future)))),
        }
    }

    /// Returns how long something that began at `since` has lasted, such as `4m`.
    pub(crate) fn age(self, since: Millis) -> String {
        if self.exact { format_time(since) } else { format_span(self.since(since)) }
    }

    /// Returns the current time of this clock.
    pub(crate) fn now(self) -> Millis {
        self.now
    }

    /// Returns how much time has passed since `time`.
    pub(crate) fn since(self, time: Millis) -> Duration {
        Duration::from_millis(self.now.0.saturating_sub(time.0))
    }

    /// Returns a time in full and relative to now, for places where there is enough room for both.
    pub(crate) fn both(self, time: Millis) -> String {
        if self.exact { format_time(time) } else { format!("{} ({})", format_time(time), self.when(time)) }
    }
}

/// Formats a duration exactly, so that [`parse_span`] can read it back.
pub(crate) fn format_exact(span: Duration) -> String {
    let mut ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let mut text = String::new();
    for (unit, length) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
        if ms >= length {
            text.push_str(&format!("{}{unit}", ms / length));
            ms %= length;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Parses a time in the format of RFC 3339. Fractions of a millisecond are rounded up, so that no task is
/// delivered early.
fn parse_rfc3339(text: &str) -> Result<Millis, String> {
    Millis::from_rfc3339(text, SubMillis::RoundUp).map_err(|invalid| {
        let why = match invalid {
            InvalidTime::Malformed | InvalidTime::OnlyDate | InvalidTime::TooPrecise => "is not a time",
            InvalidTime::NoOffset => "has no time zone; add Z for UTC, or an offset such as +01:00",
            InvalidTime::NoSuchDate => "is not a day of the years 0001 to 9999",
            InvalidTime::NoSuchTime => "is not a time of day",
            InvalidTime::TooLate => "is after the year 9999 in UTC",
        };
        format!("{text:?} {why}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Option<u64> {
        match parse_time(text) {
            Ok(Time::At(time)) => Some(time.0),
            _ => None,
        }
    }

    #[test]
    fn rfc_3339_times_are_read() {
        assert_eq!(at("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(at("2001-09-09T01:46:40Z"), Some(1_000_000_000_000));
        assert_eq!(at("2001-09-09t03:46:40.5+02:00"), Some(1_000_000_000_500));
        assert_eq!(at("2001-09-08 20:16:40.000001-05:30"), Some(1_000_000_000_001), "rounded up");
        assert_eq!(at("2024-02-29T00:00:00Z"), Some(1_709_164_800_000));
        assert_eq!(at("2016-12-31T23:59:60Z"), at("2017-01-01T00:00:00Z"));
        assert_eq!(at("0001-01-01T00:00:00Z"), Some(0), "before 1970 is simply past");
        assert_eq!(at("9999-12-31T23:59:59.999Z"), Some(Millis::MAX_NAMEABLE.0));
    }

    #[test]
    fn what_is_no_time_is_refused() {
        let bad = [
            "",
            "x",
            "2024-01-01",
            "2024-01-01T00:00:00",
            "2023-02-29T00:00:00Z",
            "1900-02-29T00:00:00Z",
            "2024-13-01T00:00:00Z",
            "2024-00-01T00:00:00Z",
            "2024-01-32T00:00:00Z",
            "2024-01-01T24:00:00Z",
            "2024-01-01T00:60:00Z",
            "2024-01-01T00:00:61Z",
            "2024-01-01T00:00:00.Z",
            "2024-01-01T00:00:00+1:00",
            "2024-01-01T00:00:00+24:00",
            "2024-01-01T00:00:00Zx",
            "0000-01-01T00:00:00Z",
            "+2024",
            "-5m",
            "+",
            "9999-12-31T23:59:59-01:00",
            "2024-01-01T00:00:00é",
            "２024-01-01T00:00:00Z",
            "2024-01-01T00:00:00+éé",
        ];
        for text in bad {
            assert!(parse_time(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn printed_times_can_be_read_back() {
        for ms in [0, 951_782_399_999, 951_782_400_000, 1_709_164_800_000, Millis::MAX_NAMEABLE.0] {
            assert_eq!(at(&format_time(Millis(ms))), Some(ms));
        }
        assert_eq!(format_time(Millis(1_709_164_800_001)), "2024-02-29T00:00:00.001Z");
    }

    #[test]
    fn spans_are_read_with_their_units() {
        let ms = |text: &str| parse_span(text).map(|span| span.as_millis()).ok();
        assert_eq!(ms("250ms"), Some(250));
        assert_eq!(ms("30s"), Some(30_000));
        assert_eq!(ms("5m"), Some(300_000));
        assert_eq!(ms("2h"), Some(7_200_000));
        assert_eq!(ms("7d"), Some(604_800_000));
        assert_eq!(ms("1h30m"), Some(5_400_000));
        assert_eq!(ms("0s"), Some(0));
        for bad in [
            "",
            "5",
            "s",
            "-5s",
            "5 s",
            "1.5h",
            "5x",
            "5sm",
            "99999999999999999999s",
            "18446744073709551615w",
            "é",
        ] {
            assert!(parse_span(bad).is_err(), "{bad:?}");
        }
        assert_eq!(parse_time("+90m"), Ok(Time::In(Duration::from_secs(5_400))));
        assert_eq!(parse_moment("+90m"), parse_time("+90m"));
        assert_eq!(parse_moment("-5000w"), Ok(Time::At(Millis(0))), "before 1970 is 1970");
        assert!(parse_moment("-5").is_err() && parse_moment("--to").is_err());
    }

    #[test]
    fn an_error_says_what_to_write() {
        let error = |text| parse_span(text).expect_err("no duration");
        assert_eq!(error("90"), "\"90\" has no unit; write 90s or 90m");
        assert!(error("soon").contains("1h30m"));
    }

    #[test]
    fn times_are_said_as_people_say_them() {
        let (now, minute) = (1_709_164_800_000, 60_000);
        let clock = Clock::at(Millis(now));
        let when = |ms: i64| clock.when(Millis(now.checked_add_signed(ms).expect("near now")));
        assert_eq!([when(0), when(-999), when(5)], ["now"; 3]);
        assert_eq!([when(-5_000), when(-2 * minute), when(5 * minute)], ["5s ago", "2m ago", "in 5m"]);
        assert_eq!([when(5 * minute - 900), when(61 * minute)], ["in 5m", "in 61m"]);
        assert_eq!([when(-90 * 60 * minute), when(400 * 1_440 * minute)], ["3d ago", "2025-04-04"]);
        assert_eq!(clock.age(Millis(now - 240_000)), "4m");
        assert_eq!(clock.both(Millis(now - 240_000)), "2024-02-28T23:56:00.000Z (4m ago)");
        let exact = Clock { exact: true, ..clock };
        assert_eq!(exact.when(Millis(now)), "2024-02-29T00:00:00.000Z");
    }
}
