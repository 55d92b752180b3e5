//! Durations as text: `1h30m`, `90m` and `90 min`.

use std::fmt;

use super::number::{Decimal, count};
use crate::DurationMs;

/// A unit of time, and its names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) ms: u64,
    /// Directly after a number: `4m`.
    pub(super) short: &'static str,
    /// After a space: `4 min`.
    spaced: &'static str,
    pub(super) word: &'static str,
}

const MILLISECOND: Unit = Unit { ms: 1, short: "ms", spaced: "ms", word: "millisecond" };
pub(super) const SECOND: Unit = Unit { ms: 1_000, short: "s", spaced: "s", word: "second" };
pub(super) const MINUTE: Unit = Unit { ms: 60 * SECOND.ms, short: "m", spaced: "min", word: "minute" };
pub(super) const HOUR: Unit = Unit { ms: 60 * MINUTE.ms, short: "h", spaced: "h", word: "hour" };
pub(super) const DAY: Unit = Unit { ms: 24 * HOUR.ms, short: "d", spaced: "d", word: "day" };
const WEEK: Unit = Unit { ms: 7 * DAY.ms, short: "w", spaced: "w", word: "week" };

/// The units that we write, the largest first. Weeks are only read, because `30d` is clearer than `4w2d`.
const WRITTEN: [Unit; 5] = [DAY, HOUR, MINUTE, SECOND, MILLISECOND];

impl Unit {
    /// Returns the unit with this name. Case matters, because whoever writes `1M` may mean a month.
    pub(super) fn named(name: &str) -> Option<Self> {
        let singular = name.strip_suffix('s').unwrap_or(name);
        let has_name = |unit: &Self| [unit.short, unit.spaced].contains(&name) || unit.word == singular;
        WRITTEN.into_iter().chain([WEEK]).find(has_name)
    }
}

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDuration {
    /// The text is not a list of numbers with units.
    #[error("is not a duration; write 250ms, 30s, 5m, 2h or 7d, or several together: 1h30m")]
    Malformed,
    /// The text is only this number.
    #[error("has no unit; write {0}s or {0}m")]
    NoUnit(u64),
    /// The milliseconds do not fit into 64 bits.
    #[error("is too long")]
    TooLong,
}

impl std::str::FromStr for DurationMs {
    type Err = InvalidDuration;

    /// Reads numbers with units, such as `1h30m`, `4 min` or `1.5 days`.
    fn from_str(text: &str) -> Result<Self, InvalidDuration> {
        let mut rest = text.trim();
        if let Ok(number) = rest.parse() {
            return Err(InvalidDuration::NoUnit(number));
        }

        let mut total: u64 = 0;
        loop {
            let (number, after_number) = Decimal::split(rest).ok_or(InvalidDuration::Malformed)?;
            let letters = after_number.bytes().take_while(u8::is_ascii_alphabetic).count();
            let (name, after_unit) = after_number.split_at(letters);
            let unit = Unit::named(name).ok_or(InvalidDuration::Malformed)?;

            let sum = number.times(unit.ms).and_then(|ms| total.checked_add(ms));
            total = sum.ok_or(InvalidDuration::TooLong)?;
            rest = after_unit.trim_start();
            if rest.is_empty() {
                return Ok(Self(total));
            }
        }
    }
}

impl From<std::time::Duration> for DurationMs {
    /// Drops a fraction of a millisecond. A duration that is too long becomes the longest one.
    fn from(duration: std::time::Duration) -> Self {
        Self(duration.as_millis().try_into().unwrap_or(u64::MAX))
    }
}

impl DurationMs {
    /// Returns the exact duration, in as many units as it needs: `1h30m`. Every release reads this spelling.
    #[must_use]
    pub fn text(self) -> String {
        let mut text = String::new();
        let mut rest = self.0;
        for unit in WRITTEN {
            if rest >= unit.ms {
                text += &SingleUnitDuration { number: rest / unit.ms, unit }.to_string();
                rest %= unit.ms;
            }
        }
        if text.is_empty() { "0s".to_owned() } else { text }
    }

    /// Returns the exact duration, in the largest unit that divides it: `90m`.
    #[must_use]
    pub fn in_one_unit(self) -> SingleUnitDuration {
        let divides = |unit: &Unit| self.0 > 0 && self.0.is_multiple_of(unit.ms);
        let unit = WRITTEN.into_iter().find(divides).unwrap_or(SECOND);
        SingleUnitDuration { number: self.0 / unit.ms, unit }
    }

    /// Returns the duration roughly, rounded down as ages are: `90s`, `4m`, `36h`.
    #[must_use]
    pub fn rounded_down(self) -> SingleUnitDuration {
        let unit = self.rough_unit();
        SingleUnitDuration { number: self.0 / unit.ms, unit }
    }

    /// Returns the duration roughly, rounded to the nearest. So a delay of `5m` is still `5m` a moment later.
    #[must_use]
    pub fn rounded(self) -> SingleUnitDuration {
        Self(self.0.saturating_add(self.rough_unit().ms / 2)).rounded_down()
    }

    /// Returns the largest unit of which there are two. With only one, rounding could lose half of the duration.
    fn rough_unit(self) -> Unit {
        [DAY, HOUR, MINUTE].into_iter().find(|unit| self.0 >= 2 * unit.ms).unwrap_or(SECOND)
    }
}

/// A duration as a whole number of one unit. It is displayed as one word, which suits a terminal: `4m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SingleUnitDuration {
    number: u64,
    unit: Unit,
}

impl SingleUnitDuration {
    /// Returns the spelling for web pages: `4 min`, `1,500 ms`.
    #[must_use]
    pub fn spaced(self) -> String {
        format!("{} {}", count(self.number), self.unit.spaced)
    }
}

impl fmt::Display for SingleUnitDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.number, self.unit.short)
    }
}
