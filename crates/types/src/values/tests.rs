//! What is written, what is read, and that all that is written can be read.

use super::*;
use crate::{DurationMs, Millis};

/// Numbers of every magnitude: the round ones of each unit, and their neighbours.
fn numbers() -> impl Iterator<Item = u64> {
    let units = [1, 1_000, 1 << 10, 60_000, 1 << 20, 3_600_000, 86_400_000, 1 << 30, 1 << 40, 1 << 50];
    let round =
        units.into_iter().flat_map(|unit| (1..130).chain([999, 1_500]).map(move |times| times * unit));
    round.flat_map(|number| [number - 1, number, number + 1])
}

#[test]
fn every_duration_that_is_shown_can_be_typed() {
    for duration in numbers().map(DurationMs) {
        let exact = duration.in_one_unit();
        for text in [duration.to_string(), duration.text(), exact.to_string(), exact.spaced()] {
            assert_eq!(text.parse(), Ok(duration), "{text}");
        }
        for rough in [duration.rounded(), duration.rounded_down()] {
            let typed: DurationMs = rough.spaced().parse().expect("a duration");
            assert_eq!(rough.to_string().parse(), Ok(typed));
            assert_eq!(typed.rounded(), rough);
        }
    }
}

#[test]
fn every_count_size_and_rate_that_is_shown_can_be_typed() {
    for number in numbers() {
        assert_eq!(parse_count(&count(number)), Some(number));
        assert_eq!(parse_size(&size_text(number)), Ok(number));

        let rough = rough_size(number);
        assert!(parse_size(&rough).expect(&rough).abs_diff(number) <= number / 20, "{rough}");

        let rate = (number + 1) as f64 / 1e9;
        for text in [rate_text(rate), rate_in_words(rate)] {
            assert!((parse_rate(&text).expect(&text) / rate - 1.0).abs() < 1e-3, "{text}");
        }
    }
}

#[test]
fn values_are_written_in_the_unit_that_fits() {
    let durations = [0, 1_500, 299_000, 5_400_000].map(DurationMs);
    assert_eq!(durations.map(DurationMs::text), ["0s", "1s500ms", "4m59s", "1h30m"]);
    assert_eq!(durations.map(|it| it.in_one_unit().spaced()), ["0 s", "1,500 ms", "299 s", "90 min"]);
    assert_eq!(durations.map(|it| it.rounded().to_string()), ["0s", "2s", "5m", "90m"]);
    assert_eq!(durations.map(|it| it.rounded_down().to_string()), ["0s", "1s", "4m", "90m"]);

    assert_eq!([0, 7, 500_000_000, 1_536 << 20].map(size_text), ["0B", "7B", "500MB", "1536MiB"]);
    assert_eq!([0, 1_023, 1_536, 50 << 30].map(rough_size), ["0 B", "1023 B", "1.5 KiB", "50 GiB"]);
    assert_eq!([100.0, 2.3, 0.016_666_666, 0.000_011_574].map(rate_text), ["100/s", "138/m", "1/m", "1/d"]);
    assert_eq!([0.5, 5.0 / 3_600.0].map(rate_in_words), ["30 a minute", "5 an hour"]);
    assert_eq!([0, 1, 1_000_050].map(|it| things(it, "task")), ["0 tasks", "1 task", "1,000,050 tasks"]);
}

#[test]
fn other_spellings_are_read() {
    for (text, ms) in [("1w", 604_800_000), ("1 hour 2 minutes", 3_720_000), ("1.100s", 1_100), ("0.1ms", 1)]
    {
        assert_eq!(text.parse(), Ok(DurationMs(ms)), "{text}");
    }
    for (text, bytes) in [("0", 0), (" 2 kb ", 2_000), ("+2KB", 2_000), ("1.5TiB", 3 << 39)] {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    assert_eq!(["2.5", "1e3/s", "1,200/min"].map(parse_rate), [2.5, 1_000.0, 20.0].map(Ok));
}

#[test]
fn what_is_unclear_or_too_large_is_refused() {
    for text in
        ["", "s", "-5s", "5x", "5sm", "1h30", "1M", "1,5h", "0,500s", "1.s", ".5s", "1.2.3s", "1 0s", "é"]
    {
        assert_eq!(text.parse::<DurationMs>(), Err(InvalidDuration::Malformed), "{text}");
    }
    for text in ["99999999999999999999s", "18446744073709551615ms1ms", &format!("{}w", "9".repeat(50))] {
        assert_eq!(text.parse::<DurationMs>(), Err(InvalidDuration::TooLong), "{text}");
    }
    assert_eq!("90".parse::<DurationMs>(), Err(InvalidDuration::NoUnit(90)));

    for text in ["", "GB", "1.5", "1,5GB", "-1", "2X", "99999999999TiB"] {
        assert_eq!(parse_size(text), Err(InvalidSize), "{text}");
    }
    for text in ["", "/s", "0/s", "-1/s", "1/y", "1,5/s", "NaN", "inf/s"] {
        assert_eq!(parse_rate(text), Err(InvalidRate), "{text}");
    }
}

const NOW: Millis = Millis(1_700_000_000_000);

fn at(text: &str) -> Result<Millis, InvalidTime> {
    TimeSpec::parse(text, SubMillisPolicy::RoundUp).map(|moment| moment.resolve(NOW))
}

#[test]
fn every_time_that_is_shown_can_be_typed() {
    for time in (0..2_932_897).step_by(17).map(|day| Millis(day * 86_400_000 + day % 2)) {
        assert_eq!(at(&time.rfc3339()), Ok(time));
    }
    assert_eq!(at(&NOW.rfc3339_with_millis()), Ok(NOW));
    assert_eq!(at("now"), Ok(NOW));
    assert_eq!(["in 5m", "in 5 min", "now+5m", "+5m"].map(at), [Ok(NOW + DurationMs(300_000)); 4]);
    assert_eq!(["5m ago", "5 min ago", "now-5m", "-5m"].map(at), [Ok(NOW - DurationMs(300_000)); 4]);
}

#[test]
fn times_have_offsets_and_stay_within_the_calendar() {
    assert_eq!(at("2001-09-09t03:46:40.5000+02:00"), Ok(Millis(1_000_000_000_500)));
    assert_eq!(at("2001-09-08 20:16:40.000001-05:30"), Ok(Millis(1_000_000_000_001)), "rounded up");
    assert_eq!(["2016-12-31T23:59:60Z", "2017-01-01 00:00:00z"].map(at), [Ok(Millis(1_483_228_800_000)); 2]);
    assert_eq!(["0001-01-01T00:00:00Z", "now-9999w"].map(at), [Ok(Millis(0)); 2]);
    assert_eq!(["9999-12-31T23:59:59.999Z", "+999999w"].map(at), [Ok(Millis::MAX_NAMEABLE); 2]);
}

#[test]
fn what_is_no_time_is_refused() {
    for text in
        ["", "x", "nows", "now-", "now 5m", "5m", "+5", "--5m", "in 5m ago", "1700000000", "2024-01-01"]
    {
        assert!(at(text).is_err(), "{text}");
    }
    for date in
        ["2023-02-29", "1900-02-29", "2024-13-01", "2024-00-01", "2024-01-00", "0000-01-01", "２024-01-01"]
    {
        assert!(at(&format!("{date}T00:00:00Z")).is_err(), "{date}");
    }
    for time in ["24:00:00", "00:60:00", "00:00:61", "00:00:00."] {
        assert!(at(&format!("2024-01-01T{time}Z")).is_err(), "{time}");
    }
    for offset in ["", "+1:00", "+24:00", "Zx", "é", "+éé"] {
        assert!(at(&format!("2024-01-01T00:00:00{offset}")).is_err(), "{offset}");
    }
    assert_eq!(at("9999-12-31T23:59:59-01:00"), Err(InvalidTime::TooLate));
    assert_eq!(
        TimeSpec::parse("2024-01-01T00:00:00.0005Z", SubMillisPolicy::Refuse),
        Err(InvalidTime::TooPrecise)
    );
}
