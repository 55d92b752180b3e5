//! Rates as text: `30/m` and `30 a minute`.

use super::duration::{DAY, HOUR, MINUTE, SECOND, Unit};
use super::number::parse_count;

/// How far from a whole number a rate may be, relative to its size, and still be shown as that number. The server
/// keeps billionths per second, so `1/d` does not come back exactly.
const TOLERANCE: f64 = 1e-4;

/// A text is not a rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not a rate above 0; write 100/s, 30/m, 5/h or 1/d")]
pub struct InvalidRate;

/// Reads a rate such as `100/s` or `5 an hour`, and returns it per second. A number alone is per second, too.
///
/// # Errors
/// If the text is something else, or the rate is not above zero.
pub fn parse_rate(text: &str) -> Result<f64, InvalidRate> {
    let parts = ["/", " a ", " an "].into_iter().find_map(|per| text.split_once(per));
    let (number, unit) = parts.unwrap_or((text, SECOND.short));
    let unit = Unit::named(unit.trim()).ok_or(InvalidRate)?;
    let number = match parse_count(number) {
        Some(whole) => whole as f64,
        None => number.trim().parse().map_err(|_| InvalidRate)?,
    };

    let per_second = number / seconds(unit);
    if per_second.is_finite() && per_second > 0.0 { Ok(per_second) } else { Err(InvalidRate) }
}

/// Returns a rate as one word: `30/m`.
#[must_use]
pub fn rate_text(per_second: f64) -> String {
    let (number, unit) = in_best_unit(per_second);
    format!("{number}/{}", unit.short)
}

/// Returns a rate for a sentence: `30 a minute`.
#[must_use]
pub fn rate_in_words(per_second: f64) -> String {
    let (number, unit) = in_best_unit(per_second);
    let article = if unit == HOUR { "an" } else { "a" };
    format!("{number} {article} {}", unit.word)
}

/// Returns the rate in the smallest unit that gives a whole number, or else per second.
fn in_best_unit(per_second: f64) -> (f64, Unit) {
    for unit in [SECOND, MINUTE, HOUR, DAY] {
        let number = per_second * seconds(unit);
        if (number - number.round()).abs() < number * TOLERANCE {
            return (number.round(), unit);
        }
    }
    (per_second, SECOND)
}

fn seconds(unit: Unit) -> f64 {
    unit.ms as f64 / SECOND.ms as f64
}
