//! Times as the visitor reads them: by the server's clock, which decides what is due, and in the visitor's time zone.

use jiff::ZonedDateTime;
use jiff::civil::DateTime;
use z4_cron::Zone;
use z4_proto::Timestamp;
use z4_types::values::TimeSpec;
use z4_types::{DurationMs, Millis, SubMillisPolicy};

use crate::formatting::roughly;
use crate::parts::{Line, Span};

const DATE_WITH_YEAR: &str = "%a %-d %b %Y, %H:%M:%S";

/// The time of a request, and a time zone.
#[derive(Clone)]
pub(crate) struct Clock {
    pub(crate) now: Millis,
    pub(crate) zone: Zone,
}

/// Returns a time of the API, if it is set.
pub(crate) fn millis(time: Option<Timestamp>) -> Option<Millis> {
    z4_proto::convert::millis(time?, "").ok()
}

impl Clock {
    /// Returns this clock in another zone, if there is one with that name.
    pub(crate) fn in_zone(&self, name: &str) -> Self {
        Self { now: self.now, zone: Zone::named(name).unwrap_or_else(|_| self.zone.clone()) }
    }

    pub(crate) fn local(&self, time: Millis) -> ZonedDateTime {
        let instant = i64::try_from(time.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        instant.unwrap_or(jiff::Timestamp::MAX).to_zoned_datetime(self.zone.tables().clone())
    }

    /// Formats a time as C's `strftime` does.
    pub(crate) fn format(&self, time: Millis, pattern: &str) -> String {
        self.local(time).strftime(pattern).to_string()
    }

    /// Returns a time with its day, and with its year if that is another one: `Mon 28 Dec, 14:00:05`.
    pub(crate) fn date(&self, time: Millis) -> String {
        let is_this_year = self.local(time).year() == self.local(self.now).year();
        self.format(time, if is_this_year { "%a %-d %b, %H:%M:%S" } else { DATE_WITH_YEAR })
    }

    /// Returns `in 4 min` or `4 min ago`.
    pub(crate) fn distance(&self, time: Millis) -> String {
        match (time.since(self.now), self.now.since(time)) {
            (ahead @ DurationMs(500..), _) => format!("in {}", roughly(ahead)),
            (_, past @ DurationMs(500..)) => format!("{} ago", roughly(past)),
            _ => "now".to_owned(),
        }
    }

    /// Returns the distance of a time for a table. The date shows when one points at it.
    pub(crate) fn relative(&self, time: Option<Timestamp>) -> Span {
        millis(time).map_or_else(Span::nothing, |time| Span::whole(self.distance(time)).hint(self.date(time)))
    }

    /// Returns a date, and after it its distance.
    pub(crate) fn both(&self, time: Millis) -> Line {
        [Span::whole(self.date(time)).hint(time.rfc3339()), Span::whole(self.distance(time)).faint()].into()
    }

    /// Returns how long ago a time was, or zero.
    pub(crate) fn age(&self, time: Option<Timestamp>) -> DurationMs {
        millis(time).map_or(DurationMs(0), |time| self.now.since(time))
    }

    /// Returns when the day began that is `days` after today.
    pub(crate) fn midnight(&self, days: i64) -> Millis {
        let day = self.local(self.now).date().saturating_add(jiff::Span::new().days(days));
        self.instant(day.into()).unwrap_or(self.now)
    }

    /// Reads a time that somebody has typed: what `z4t` takes, a duration from now, or a local time.
    pub(crate) fn read(&self, text: &str) -> Option<Millis> {
        let text = text.trim();
        if let Ok(delay) = text.trim_start_matches('+').parse::<DurationMs>() {
            return Some(self.now + delay);
        }
        if let Ok(moment) = TimeSpec::parse(text, SubMillisPolicy::RoundUp) {
            return Some(moment.resolve(self.now));
        }
        self.instant(text.parse().ok().or_else(|| self.read_date(text))?)
    }

    /// Reads what [`Clock::date`] writes.
    fn read_date(&self, text: &str) -> Option<DateTime> {
        let in_this_year = text.replace(',', &self.format(self.now, " %Y,"));
        [text, &in_this_year].into_iter().find_map(|text| DateTime::strptime(DATE_WITH_YEAR, text).ok())
    }

    fn instant(&self, local: DateTime) -> Option<Millis> {
        u64::try_from(self.zone.tables().to_timestamp(local).ok()?.as_millisecond()).ok().map(Millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_and_typed_times_are_those_of_the_zone_also_when_clocks_change() {
        let at = |text| Millis::from_rfc3339(text, SubMillisPolicy::RoundUp).expect("a time");
        let clock = Clock { now: at("2026-03-28T23:30:00Z"), zone: Zone::utc() }.in_zone("Europe/Berlin");
        assert_eq!(
            [0, 1].map(|days| clock.midnight(days)),
            ["2026-03-28T23:00:00Z", "2026-03-29T22:00:00Z"].map(at)
        );
        assert_eq!(clock.date(clock.now), "Sun 29 Mar, 00:30:00");
        for text in ["2026-03-29 08:00", "2026-03-29T06:00:00Z", "+6h30m"] {
            assert_eq!(clock.read(text), Some(at("2026-03-29T06:00:00Z")), "{text}");
        }
        assert_eq!(clock.read("soon"), None);
    }

    #[test]
    fn every_time_that_is_shown_can_be_typed() {
        let clock = Clock { now: Millis(1_780_400_000_000), zone: Zone::utc() }.in_zone("Europe/Berlin");
        for distance in [0, 240, 1_200 * 86_400].map(DurationMs::from_secs) {
            for time in [clock.now + distance, clock.now - distance] {
                for text in [clock.date(time), clock.distance(time)] {
                    assert_eq!(clock.read(&text), Some(time), "{text}");
                }
            }
        }
    }
}
