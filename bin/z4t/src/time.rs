//! Connects the times and durations of `z4_types::values` to clocks: this machine's, and the server's.

use std::time::Duration;

use z4_client::{Client, Millis};
use z4_types::SubMillisPolicy;
use z4_types::values::TimeSpec;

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
            Self::In(span) => TimeSpec::In(span.into()).resolve(local_now()),
        }
    }
}

/// Returns the time of this machine's clock.
pub(crate) fn local_now() -> Millis {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Millis(0) + since_1970.into()
}

/// Parses a time. Fractions of a millisecond are rounded up, so that no task is delivered early.
pub(crate) fn parse_time(text: &str) -> Result<Time, String> {
    match TimeSpec::parse(text, SubMillisPolicy::RoundUp).map_err(|why| format!("{text:?} {why}"))? {
        TimeSpec::At(time) => Ok(Time::At(time)),
        TimeSpec::In(span) => Ok(Time::In(Duration::from_millis(span.0))),
        // The API has no negative delays, so the server's clock cannot be used for this.
        TimeSpec::Ago(span) => Ok(Time::At(local_now() - span)),
    }
}

/// Reads a duration, such as `1h30m` or `4 min`.
pub(crate) fn parse_span(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') {
        return Err("a duration cannot be negative".to_owned());
    }
    let span: z4_types::DurationMs = text.parse().map_err(|why| format!("{text:?} {why}"))?;
    Ok(Duration::from_millis(span.0))
}

/// Writes a time as RFC 3339 in UTC with milliseconds.
pub(crate) fn format_time(time: Millis) -> String {
    time.rfc3339_with_millis()
}

/// Formats a duration roughly, as a whole number of one unit: `4m` or `36h`.
pub(crate) fn format_span(span: Duration) -> String {
    z4_types::DurationMs::from(span).rounded_down().to_string()
}

/// Formats how long an attempt took: `0.4ms`, `35ms`, `2.5s` or `4m`.
pub(crate) fn format_run_time(span: Duration) -> String {
    match span.as_millis() {
        0..10 => format!("{:.1}ms", span.as_secs_f64() * 1e3),
        ms @ 10..1_000 => format!("{ms}ms"),
        1_000..120_000 => format!("{:.1}s", span.as_secs_f64()),
        _ => format_span(span),
    }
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
            Err(_) => local_now(),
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
            (_, future) => format!("in {}", z4_types::DurationMs(future).rounded()),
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
    z4_types::DurationMs::from(span).text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_times_to_come_are_left_to_the_clock_of_the_server() {
        assert_eq!(parse_time("now+90m"), Ok(Time::In(Duration::from_secs(5_400))));
        assert_eq!(parse_time("-9000w"), Ok(Time::At(Millis(0))), "before 1970 is 1970");
        assert_eq!(parse_time("1970-01-01T00:00:00.0001Z"), Ok(Time::At(Millis(1))));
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
