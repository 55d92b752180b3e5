//! Points and spans of time, in whole milliseconds.
//!
//! People mean two things by time. A date is what the clock on the wall shows; a lease of thirty seconds ends when
//! thirty seconds have passed, whatever somebody does to that clock meanwhile. So log entries carry a [`ShardTime`]:
//! the wall clock, which may be set forward or back, and elapsed time, which only goes on (ADR-0012).

use std::fmt;
use std::ops::{Add, Sub};

use serde::{Deserialize, Serialize};

/// A point in time: milliseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Millis(pub u64);

/// A span of time in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DurationMs(pub u64);

/// A moment, as shown by both clocks of a shard: the wall clock, and a clock for elapsed time.
///
/// Elapsed time is also in milliseconds since 1970: it is what the wall clock would show if nobody had ever set it
/// to another time. So the difference between the two only changes when somebody changes the wall clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardTime {
    /// The time of the wall clock, which is used for dates. It can go back.
    pub wall: Millis,
    /// Elapsed time, which is used for durations, such as those of leases and back-off. It never goes back.
    pub elapsed: Millis,
}

impl ShardTime {
    /// Returns the moment at `elapsed`, if the wall clock is `ahead_ms` milliseconds ahead of elapsed time.
    #[must_use]
    pub fn new(elapsed: Millis, ahead_ms: i64) -> Self {
        Self { wall: shift(elapsed, ahead_ms), elapsed }
    }

    /// Returns how many milliseconds the wall clock is ahead of elapsed time.
    #[must_use]
    pub fn ahead_ms(self) -> i64 {
        self.wall.0.wrapping_sub(self.elapsed.0).cast_signed()
    }

    /// Converts elapsed time to the time that the wall clock will show then, if nobody changes the clock until
    /// then.
    #[must_use]
    pub fn wall_at(self, elapsed: Millis) -> Millis {
        shift(elapsed, self.ahead_ms())
    }

    /// Converts a wall-clock time to the elapsed time at that moment, if nobody changes the clock until then.
    #[must_use]
    pub fn elapsed_at(self, wall: Millis) -> Millis {
        shift(wall, -self.ahead_ms())
    }
}

impl From<Millis> for ShardTime {
    /// Returns a moment for which both clocks show `now`, as if nobody had ever changed the wall clock.
    fn from(now: Millis) -> Self {
        Self { wall: now, elapsed: now }
    }
}

/// Moves a point in time by `by_ms` milliseconds. Zero and [`Millis::NEVER`] stay as they are, because they mean
/// "no time".
fn shift(at: Millis, by_ms: i64) -> Millis {
    if at == Millis(0) || at == Millis::NEVER { at } else { Millis(at.0.saturating_add_signed(by_ms)) }
}

impl Millis {
    /// Stands for "never". Later than every real point in time, and later than every time that a user can set.
    pub const NEVER: Self = Self(u64::MAX);
    /// The last time that a user can set: 9999-12-31T23:59:59.999Z. RFC 3339 and `google.protobuf.Timestamp` cannot
    /// express later ones.
    pub const MAX_NAMEABLE: Self = Self(253_402_300_799_999);

    /// Returns the time between `earlier` and `self`. Zero if `earlier` is in fact later.
    #[must_use]
    pub fn since(self, earlier: Self) -> DurationMs {
        DurationMs(self.0.saturating_sub(earlier.0))
    }
}

impl DurationMs {
    /// Returns a duration of this many seconds.
    #[must_use]
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds * 1_000)
    }
}

impl Add<DurationMs> for Millis {
    type Output = Self;
    /// Adds a duration. If the result is too large, it is [`Millis::NEVER`].
    fn add(self, span: DurationMs) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl Sub<DurationMs> for Millis {
    type Output = Self;
    /// Subtracts a duration. The result is never before 1970.
    fn sub(self, span: DurationMs) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

impl fmt::Display for DurationMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clocks_name_the_same_moment() {
        let now = ShardTime::new(Millis(10_000), -3_000);
        assert_eq!((now.wall, now.ahead_ms()), (Millis(7_000), -3_000));
        assert_eq!(now.wall_at(Millis(12_000)), Millis(9_000));
        assert_eq!(now.elapsed_at(Millis(9_000)), Millis(12_000));
        assert_eq!(now.wall_at(Millis::NEVER), Millis::NEVER);
        assert_eq!(now.elapsed_at(Millis(0)), Millis(0));
        assert_eq!(ShardTime::from(Millis(5)).ahead_ms(), 0);
    }
}
