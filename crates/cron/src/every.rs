//! Reads the period of `@every`: `90s`, `1h30m`, `1w`.

use z4_types::{DurationMs, InvalidDuration};

use crate::error::{Error, QuotedInput};

/// Shortest period of `@every`. Each run of a schedule writes to disk, and schedules are not meant to generate load.
const PERIOD_MIN: DurationMs = DurationMs::from_secs(1);

/// Longest period of `@every`, ten years. Anything longer is most likely a typing error.
const PERIOD_MAX: DurationMs = DurationMs::from_secs(3_650 * 86_400);

const INSTEAD: &str = "write a period such as 90s, 15m, 1h30m or 2d";

/// Reads a period that begins at byte `at` of the expression.
///
/// # Errors
/// [`Error::Syntax`] if it is not a duration in whole seconds, or is too short or too long.
pub(crate) fn period(text: &str, at: usize) -> Result<DurationMs, Error> {
    if text.is_empty() {
        return Err(Error::syntax(at, None, "@every needs a period", INSTEAD));
    }

    // Case matters nowhere in a cron expression.
    let problem = match text.to_ascii_lowercase().parse::<DurationMs>() {
        Err(InvalidDuration::Malformed) => "is not a duration",
        Err(InvalidDuration::NoUnit(_)) => "has no unit",
        Ok(period) if period < PERIOD_MIN => "is shorter than 1s",
        Ok(period) if !period.0.is_multiple_of(1_000) => "is not a whole number of seconds",
        Ok(period) if period <= PERIOD_MAX => return Ok(period),
        Ok(_) | Err(InvalidDuration::TooLong) => "is longer than 3650d",
    };
    Err(Error::syntax(at, None, format!("{} {problem}", QuotedInput(text)), INSTEAD))
}

/// Returns whether release 0.1.0 can read a valid period. It knows whole numbers with the units d, h, m and s, each at
/// most once and in this order.
pub(crate) fn is_portable(period: &str) -> bool {
    let mut units_left = ["d", "h", "m", "s"].into_iter();
    let mut units = period.split(|c: char| c.is_ascii_digit()).filter(|unit| !unit.is_empty());
    units.all(|unit| units_left.any(|known| known.eq_ignore_ascii_case(unit)))
}
