//! The two clocks of a bucket, as types that cannot be mixed up.
//!
//! Due times and TTLs are dates on the wall clock ([`Millis`]), which an operator can set. Leases, back-offs, rate
//! limits and key windows run on [`Elapsed`] time, which only moves forward. Both clocks usually show the same number,
//! so comparing one with the other would pass most tests.
//!
//! # Not here
//! - Reordering waiting tasks after the wall clock was set: `clock/change.rs`.
//! # Caveats
//! - A shard's [`ShardTime`] is a released API, and uses `Millis` for both clocks. So does `PauseInfo::until`.
//!
//! Sources: ADR-0012.

mod change;

use std::fmt;
use std::ops::{Add, Sub};

use z4_types::{DurationMs, Millis, ShardTime};

/// An instant on a bucket's monotonic clock, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Elapsed(pub(crate) u64);

/// The same moment on both clocks of a bucket. After a bucket move, its elapsed time differs from its shard's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BucketTime {
    pub(crate) wall: Millis,
    pub(crate) elapsed: Elapsed,
}

impl Elapsed {
    /// Later than any real instant.
    pub(crate) const NEVER: Self = Self(Millis::NEVER.0);
    /// The latest instant that is stored.
    pub(crate) const MAX_NAMEABLE: Self = Self(Millis::MAX_NAMEABLE.0);

    /// Returns the time since `earlier`, or zero if that is in the future.
    pub(crate) fn since(self, earlier: Self) -> DurationMs {
        DurationMs(self.0.saturating_sub(earlier.0))
    }

    /// Returns `None` for zero, which rows store for "no instant".
    pub(crate) fn nonzero(self) -> Option<Self> {
        (self.0 > 0).then_some(self)
    }
}

impl BucketTime {
    /// Returns how many milliseconds the wall clock is ahead of elapsed time.
    pub(crate) fn ahead_ms(self) -> i64 {
        self.untyped().ahead_ms()
    }

    /// Returns what the wall clock shows at an instant, unless it is set in the meantime.
    pub(crate) fn wall_at(self, elapsed: Elapsed) -> Millis {
        self.untyped().wall_at(Millis(elapsed.0))
    }

    /// The inverse of [`BucketTime::wall_at`].
    pub(crate) fn elapsed_at(self, wall: Millis) -> Elapsed {
        Elapsed(self.untyped().elapsed_at(wall).0)
    }

    fn untyped(self) -> ShardTime {
        ShardTime { wall: self.wall, elapsed: Millis(self.elapsed.0) }
    }
}

impl Add<DurationMs> for Elapsed {
    type Output = Self;

    fn add(self, span: DurationMs) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl Sub<DurationMs> for Elapsed {
    type Output = Self;

    fn sub(self, span: DurationMs) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
}

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

#[cfg(test)]
impl From<Elapsed> for BucketTime {
    fn from(elapsed: Elapsed) -> Self {
        Self { wall: Millis(elapsed.0), elapsed }
    }
}
