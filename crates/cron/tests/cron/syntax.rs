//! Expressions that are refused: where the error is, what is wrong, and what to write instead.

use std::assert_matches;

use z4_cron::{EXPRESSION_BYTES_MAX, Error, Expression, Field};
use z4_types::ErrorKind;

/// Checks that `text` is refused at byte `at`, and that the message contains `problem` and `instead`.
fn refused(text: &str, at: usize, field: Option<Field>, problem: &str, instead: &str) {
    let error = Expression::parse(text).expect_err(text);
    assert_eq!(error.kind(), ErrorKind::Invalid);
    let place = error.place().unwrap_or_else(|| panic!("{text}: {error} has no place"));
    assert_eq!((place.at, place.field), (at, field), "{text}: {error}");
    assert!(place.problem.contains(problem), "{text}: {error}");
    assert!(place.instead.contains(instead), "{text}: {error}");
    assert_eq!(place.column, text[..at].chars().count() + 1, "{text}");
}

#[test]
fn values_and_lists() {
    use Field::{DayOfMonth, DayOfWeek, Hours, Minutes, Month, Seconds};
    refused("60 * * * *", 0, Some(Minutes), "`60` is out of range", "0 to 59");
    refused("60 * * * * *", 0, Some(Seconds), "`60` is out of range", "0 to 59");
    refused("0  24 * * *", 3, Some(Hours), "`24` is out of range", "0 to 23");
    refused("0 0 0 * *", 4, Some(DayOfMonth), "`0` is out of range", "1 to 31");
    refused("0 0 * 13 *", 6, Some(Month), "`13` is out of range", "JAN");
    refused("0 0 * * 8", 8, Some(DayOfWeek), "`8` is out of range", "SUN");
    refused("0 0 * * MONDAY", 8, Some(DayOfWeek), "`MONDAY`", "write MON");
    refused("0 0 * januar *", 6, Some(Month), "`januar`", "write JAN");
    refused("0 0 * MON *", 6, Some(Month), "`MON`", "JAN to DEC");
    refused("1,2,,3 * * * *", 4, Some(Minutes), "empty item", "remove the comma");
    refused("1, * * * *", 2, Some(Minutes), "empty item", "remove the comma");
    refused("-5 * * * *", 0, Some(Minutes), "missing", "0 to 59");
    refused("5- * * * *", 2, Some(Minutes), "missing", "0 to 59");
    refused("+5 * * * *", 0, Some(Minutes), "`+5`", "0 to 59");
    refused("1.5 * * * *", 0, Some(Minutes), "`1.5`", "0 to 59");
    refused("99999999999999999999 * * * *", 0, Some(Minutes), "is out of range", "0 to 59");
    refused("ä 0 * * *", 0, Some(Minutes), "`ä`", "0 to 59");
    refused("0,ä,x 0 * * *", 2, Some(Minutes), "`ä`", "0 to 59");
    refused("** * * * *", 0, Some(Minutes), "`**`", "0 to 59");
    refused("H * * * *", 0, Some(Minutes), "`H`", "0 to 59");
}

#[test]
fn ranges_and_steps() {
    use Field::{DayOfMonth, DayOfWeek, Hours, Minutes, Month};
    refused("0 22-2 * * *", 2, Some(Hours), "`22-2` runs backward", "write 22-23,0-2");
    refused("0 0 * 11-1 *", 6, Some(Month), "runs backward", "write 11-12,1");
    refused("0 0 * * FRI-MON", 8, Some(DayOfWeek), "`FRI-MON` runs backward", "write 5-7,1");
    refused("*/0 * * * *", 2, Some(Minutes), "`0` is not a step", "1 or more");
    refused("*/ * * * *", 2, Some(Minutes), "`` is not a step", "1 or more");
    refused("*/x * * * *", 2, Some(Minutes), "`x` is not a step", "1 or more");
    refused("*/90 * * * *", 2, Some(Minutes), "matches only 0 in the range 0 to 59", "@every 90m");
    refused("0 */36 * * *", 4, Some(Hours), "matches only 0", "@every 36h");
    refused("0 0 1-5/9 * *", 8, Some(DayOfMonth), "matches only 1 in the range 1 to 5", "write 1");
    refused("0 0 * * 7/2", 10, Some(DayOfWeek), "matches only 7", "write 7");
    refused("1/2/3 * * * *", 2, Some(Minutes), "`2/3` is not a step", "1 or more");
    refused("1-2-3 * * * *", 2, Some(Minutes), "`2-3`", "0 to 59");
}

#[test]
fn what_only_days_know() {
    use Field::{DayOfMonth, DayOfWeek, Hours, Month};
    refused("0 ? * * *", 2, Some(Hours), "`?` is allowed only for the day", "write `*`");
    refused("0 0 ?,3 * *", 4, Some(DayOfMonth), "`?` must be alone", "remove");
    refused("0 0 3,? * *", 6, Some(DayOfMonth), "`?` must be alone", "remove");
    refused("0 0 * L *", 6, Some(Month), "`L`", "1 to 12");
    refused("0 0 L-31 * *", 6, Some(DayOfMonth), "at most 30", "L-1 to L-30");
    refused("0 0 L-0 * *", 6, Some(DayOfMonth), "not a number of days", "1 or more");
    refused("0 0 1-5W * *", 4, Some(DayOfMonth), "follow a single day", "15W");
    refused("0 0 32W * *", 4, Some(DayOfMonth), "`32` is out of range", "1 to 31");
    refused("0 0 W * *", 4, Some(DayOfMonth), "`W`", "1 to 31");
    refused("0 0 * * L", 8, Some(DayOfWeek), "follow a weekday", "FRIL");
    refused("0 0 * * MON#6", 12, Some(DayOfWeek), "at most five", "#1 to #5");
    refused("0 0 * * MON#0", 12, Some(DayOfWeek), "not a number from 1 to 5", "1 or more");
    refused("0 0 * * #2", 8, Some(DayOfWeek), "missing", "SUN to SAT");
    refused("0 0 * * 1-5L", 8, Some(DayOfWeek), "`1-5`", "SUN to SAT");
}

#[test]
fn the_whole() {
    refused("", 0, None, "empty", "five fields");
    refused(" \t ", 0, None, "empty", "@every 90s");
    refused("* * * *", 7, None, "4 fields", "five fields");
    refused("0 0 0 1 1 ? 2027", 12, None, "years", "remove it");
    refused("0 0 0 1 1 ? 1 2", 12, None, "8 fields", "five fields");
    refused("CRON_TZ=Europe/Berlin 0 0 * * *", 0, None, "CRON_TZ", "time zone");
    refused("@reboot", 0, None, "`@reboot`", "push a task");
    refused("@hourli", 0, None, "`@hourli`", "@hourly");
    refused("@daily 5", 7, None, "`5`", "remove it");
    refused(&"*".repeat(EXPRESSION_BYTES_MAX + 1), 0, None, "257 bytes", "several schedules");
    // A no-break space does not separate fields.
    refused("0\u{a0}0 * * * *", 0, Some(Field::Minutes), "`0\\u{a0}0`", "0 to 59");
}

#[test]
fn periods() {
    for (text, at, problem) in [
        ("@every", 6, "needs a period"),
        ("@every ", 6, "needs a period"),
        ("@every 90", 7, "no unit"),
        ("@every 90x", 7, "`90x` is not a duration"),
        ("@every 90ä", 7, "`90ä` is not a duration"),
        ("@every 100ms", 7, "shorter than 1s"),
        ("@every 1s500MS", 7, "not a whole number of seconds"),
        ("@every 1h30", 7, "not a duration"),
        ("@every 1hm", 7, "not a duration"),
        ("@every  h", 8, "not a duration"),
        ("@every -5s", 7, "not a duration"),
        ("@every 0s", 7, "shorter than 1s"),
        ("@every 4000d", 7, "longer than 3650d"),
        ("@every 99999999999999999999s", 7, "longer than 3650d"),
        ("@every 1h sharp", 7, "not a duration"),
    ] {
        refused(text, at, None, problem, "90s");
    }
    let error = Expression::parse("@every 90").expect_err("no unit");
    assert_matches!(error, Error::Syntax(_));
}

#[test]
fn only_periods_that_the_first_release_cannot_read_are_rewritten() {
    for text in [" @EVERY  90M ", "@every 1d2h3m4s", "@every soon", "@weekly", "0 0 1W * *"] {
        assert_eq!(z4_cron::portable_expression(text), text);
    }
    for (typed, stored) in [
        ("1w", "7d"),
        ("4 min", "4m"),
        ("1.5h", "1h30m"),
        ("1h 30m", "1h30m"),
        ("1m1h", "1h1m"),
        ("1h1h", "2h"),
        ("2000ms", "2s"),
    ] {
        assert_eq!(z4_cron::portable_expression(&format!("@every {typed}")), format!("@every {stored}"));
    }
}

#[test]
fn what_is_accepted_keeps_its_text() {
    for text in ["  */5 * * * *\t", "@EVERY 2d", "0 0 12 ? * MON-FRI", "0 0 l * fril", "05 08 * * *"] {
        let expression = Expression::parse(text).expect(text);
        assert_eq!(expression.to_string(), text.trim());
        assert_eq!(expression.as_str().parse(), Ok(expression.clone()));
    }
    for (text, interval) in [
        ("0 * * * *", true),
        ("*/5 2 * * *", true),
        ("0/5 2 * * *", true),
        ("0-59 2 * * *", false),
        ("@every 1h", false),
    ] {
        assert_eq!(Expression::parse(text).expect(text).is_interval(), interval, "{text}");
    }
}
