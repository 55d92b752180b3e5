//! Exponential backoff: how long to pause before the next attempt to reach a host, or to run a job.
//!
//! # Not here
//! - The source of jitter. Callers bring their own, so that a simulation can seed it.
//! - The retry delays of tasks, which are part of the replicated state: `z4-tasks`.

use std::time::Duration;

/// Counts consecutive failures. The pause doubles with each of them, up to a limit.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    /// Returns a backoff that has seen no failure yet.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, failures: 0 }
    }

    /// Returns the pause after a failure that follows `earlier_failures` others.
    #[must_use]
    pub fn pause_after(&self, earlier_failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.longest)
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause_after(self.failures);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Forgets the failures, so that the next pause is the first one again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Returns a random pause from `shortest` to twice as long, so that callers who failed together don't return together.
///
/// `random_below` returns a random number below its argument, which is never zero.
pub fn with_jitter(shortest: Duration, random_below: impl FnOnce(u64) -> u64) -> Duration {
    let nanos = u64::try_from(shortest.as_nanos()).unwrap_or(u64::MAX);
    shortest.saturating_add(Duration::from_nanos(random_below(nanos.max(1))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_start_over_after_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(300));
        let pauses = Vec::from_iter((0..100).map(|_| backoff.next_pause().as_millis()));
        assert_eq!(pauses[..3], [50, 100, 200]);
        assert_eq!(pauses[3..], [300; 97]);

        backoff.reset();
        assert_eq!(backoff.next_pause().as_millis(), 50);
    }

    #[test]
    fn jitter_at_most_doubles_a_pause() {
        for shortest in [Duration::ZERO, Duration::from_secs(1), Duration::MAX] {
            assert_eq!(with_jitter(shortest, |_| 0), shortest);
            assert!(with_jitter(shortest, |bound| bound - 1) <= shortest.saturating_mul(2));
        }
    }
}
