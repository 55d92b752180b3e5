//! Latency limits, which are enforced only with `CHECK_LATENCY=1`.
//!
//! On a busy machine, a slow response says nothing about the code. So an ordinary test run asserts only outcomes, and
//! `.ci/long` runs the same tests with their latency limits.

use std::time::Duration;

/// Returns whether this run enforces latency limits.
#[must_use]
pub fn checks_latency() -> bool {
    std::env::var_os("CHECK_LATENCY").is_some_and(|value| value == "1")
}

/// Asserts that `what` took no longer than `limit`, if this run enforces latency limits.
///
/// # Panics
/// Panics if `elapsed` exceeds `limit` and [`checks_latency`] is true.
#[track_caller]
pub fn assert_latency(what: &str, elapsed: Duration, limit: Duration) {
    if checks_latency() {
        assert!(elapsed <= limit, "{what} took {elapsed:?}, but the limit is {limit:?}");
    }
}
