//! Parses times (RFC 3339, `now`, `now-5m`, `+90m`) and durations (`1h30m`).
//!
//! # Caveats
//! - Times in z4 are whole milliseconds. A more precise one is refused: if we rounded it, either `<` or `<=` would be
//!   wrong.
//! - Times before 1970 become 1970, and durations that lead past the year 9999 end there. No task has such a time.

use z4_types::{Duration, InvalidDuration, InvalidTime, Millis, SubMillis};

/// Parses a time. `now` and the result are at most `MAX_NAMEABLE`. The error is a part of a sentence, which the
/// caller completes.
pub(crate) fn parse(text: &str, now: Millis) -> Result<Millis, String> {
    let from_now = text.strip_prefix("now").unwrap_or(text);
    if from_now.is_empty() && !text.is_empty() {
        return Ok(now);
    }
    if let Some(ago) = from_now.strip_prefix('-') {
        return span(ago).map(|span| now - span);
    }
    if let Some(ahead) = from_now.strip_prefix('+') {
        return span(ahead).map(|span| (now + span).min(Millis::MAX_NAMEABLE));
    }
    rfc3339(text)
}

/// Parses a duration: whole numbers with units.
fn span(text: &str) -> Result<Duration, String> {
    text.parse().map_err(|invalid| match invalid {
        InvalidDuration::Malformed => {
            format!("{text:?} is not a duration; write numbers with the units ms, s, m, h, d or w, such as now-1h30m")
        }
        InvalidDuration::TooLong => format!("{text:?} is too long"),
    })
}

/// Parses a time in the format of RFC 3339.
fn rfc3339(text: &str) -> Result<Millis, String> {
    let wrong = |why: &str| {
        format!(
            "{text:?} {why}; write RFC 3339 such as 2030-01-31T09:30:00Z, or a time from now such as now-5m or +90m"
        )
    };
    Millis::from_rfc3339(text, SubMillis::Refuse).map_err(|invalid| match invalid {
        InvalidTime::Malformed => wrong("is not a time"),
        InvalidTime::OnlyDate => {
            format!("{text:?} is only a date; add the time and its offset, such as {text}T00:00:00Z")
        }
        InvalidTime::TooPrecise => {
            format!("{text:?} is more precise than milliseconds; write at most three digits after the point")
        }
        InvalidTime::NoOffset => {
            format!("{text:?} has no offset; add Z for UTC, or an offset such as +01:00")
        }
        InvalidTime::NoSuchDate => wrong("has a date that does not exist"),
        InvalidTime::NoSuchTime => wrong("has a time that does not exist"),
        InvalidTime::TooLate => wrong("is after the year 9999 in UTC"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(1_700_000_000_000);

    #[test]
    fn times_are_absolute_or_relative_to_now() {
        let at = |text| parse(text, NOW).map(|time| time.0);
        assert_eq!(at("now"), Ok(NOW.0));
        assert_eq!(at("now-5m"), Ok(NOW.0 - 300_000));
        assert_eq!(at("now+1h30m"), Ok(NOW.0 + 5_400_000));
        assert_eq!(at("-250ms"), Ok(NOW.0 - 250));
        assert_eq!(at("+90m"), at("now+1h30m"));
        assert_eq!(at("now-9999w"), Ok(0), "times before 1970 count as 1970");
        assert_eq!(at("+999999w"), Ok(Millis::MAX_NAMEABLE.0));
        assert_eq!(at("2001-09-09T01:46:40Z"), Ok(1_000_000_000_000));
        assert_eq!(at("2001-09-09t03:46:40.5000+02:00"), Ok(1_000_000_000_500));
        assert_eq!(at("2016-12-31T23:59:60Z"), at("2017-01-01 00:00:00z"));
        assert_eq!(at("9999-12-31T23:59:59.999Z"), Ok(Millis::MAX_NAMEABLE.0));
        assert_eq!(at("0001-01-01T00:00:00Z"), Ok(0));
    }

    #[test]
    fn invalid_times_are_refused() {
        let bad = [
            "",
            "x",
            "nows",
            "now-",
            "now 5m",
            "+5",
            "+m",
            "+5x",
            "+99999999999999999999s",
            "+18446744073709551615w",
            "--5m",
            "1700000000",
            "2024-01-01",
            "2024-01-01T00:00:00",
            "2024-01-01T00:00:00.0005Z",
            "2023-02-29T00:00:00Z",
            "2024-13-01T00:00:00Z",
            "2024-01-00T00:00:00Z",
            "2024-01-01T24:00:00Z",
            "2024-01-01T00:00:61Z",
            "2024-01-01T00:00:00.Z",
            "2024-01-01T00:00:00+1:00",
            "2024-01-01T00:00:00+24:00",
            "2024-01-01T00:00:00Zx",
            "9999-12-31T23:59:59-01:00",
            "2024-01-01T00:00:00é",
            "２024-01-01T00:00:00Z",
            "2024-01-01T00:00:00+éé",
        ];
        for text in bad {
            assert!(parse(text, NOW).is_err(), "{text:?}");
        }
    }

    #[test]
    fn every_day_can_be_printed_as_a_date_and_read_back() {
        for day in (0..2_932_897).step_by(17) {
            let time = Millis(day * 86_400_000);
            assert_eq!(parse(&time.rfc3339(), NOW), Ok(time));
        }
        for ms in [0, 951_782_399_999, 951_782_400_000, 1_709_164_800_000, Millis::MAX_NAMEABLE.0] {
            assert_eq!(parse(&Millis(ms).rfc3339(), NOW), Ok(Millis(ms)));
        }
    }
}
