//! Clocks: the wall clock for dates, the monotonic clock for durations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use z4_types::Millis;

/// Tells the time in two ways. The wall clock can jump, because people and programs can set it; the monotonic
/// clock never goes back.
pub trait Clock: Send + Sync {
    /// Returns the time of the wall clock, milliseconds since 1970.
    fn wall(&self) -> Millis;
    /// Returns the nanoseconds since some fixed moment of this process.
    fn monotonic_ns(&self) -> u64;

    /// Returns the monotonic time without the jumps of a [`MovableClock`]. It tells whether the process has stood
    /// still.
    fn unmoved_ns(&self) -> u64 {
        self.monotonic_ns()
    }

    /// Returns this clock if it can be moved.
    fn movable(&self) -> Option<&MovableClock> {
        None
    }
}

/// The operating system's clocks.
#[derive(Debug, Clone)]
pub struct RealClock {
    origin: Instant,
}

impl RealClock {
    /// Creates a clock whose monotonic time starts at zero now.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the real clock's home")]
    pub fn new() -> Self {
        Self { origin: Instant::now() }
    }
}

impl Default for RealClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for RealClock {
    #[expect(clippy::disallowed_methods, reason = "the real clock's home")]
    fn wall(&self) -> Millis {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn monotonic_ns(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// A clock that runs with the real one, and that a test can also move forward. Clones show the same time.
#[derive(Debug, Clone, Default)]
pub struct MovableClock {
    real: RealClock,
    ahead_ns: Arc<AtomicU64>,
}

impl MovableClock {
    /// Lets `span` pass at once, both on the wall clock and on the monotonic clock. It wakes nobody: a thread that
    /// sleeps sees the new time when it next looks.
    ///
    /// # Panics
    /// Panics if `span` is longer than 584 years.
    pub fn advance(&self, span: Duration) {
        self.ahead_ns.fetch_add(u64::try_from(span.as_nanos()).expect("at most 584 years"), Relaxed);
    }
}

impl Clock for MovableClock {
    fn movable(&self) -> Option<&MovableClock> {
        Some(self)
    }

    fn wall(&self) -> Millis {
        Millis(self.real.wall().0 + self.ahead_ns.load(Relaxed) / 1_000_000)
    }

    fn monotonic_ns(&self) -> u64 {
        self.real.monotonic_ns() + self.ahead_ns.load(Relaxed)
    }

    fn unmoved_ns(&self) -> u64 {
        self.real.monotonic_ns()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_movable_clock_moves_both_times_for_all_clones_and_keeps_running() {
        let clock = MovableClock::default();
        let (wall, monotonic_ns) = (clock.wall(), clock.monotonic_ns());
        clock.clone().advance(Duration::from_secs(3_600));
        assert_eq!((clock.wall().0 - wall.0) / 60_000, 60);
        assert_eq!((clock.monotonic_ns() - monotonic_ns) / 60_000_000_000, 60);
        let moved_ns = clock.monotonic_ns();
        assert!((0..1_000_000).any(|_| clock.monotonic_ns() > moved_ns));
    }
}
