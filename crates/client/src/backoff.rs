//! Back-off: how long to wait before the next attempt. The wait doubles each time and has a random part, and it is
//! never shorter than the server asked for.
//!
//! Half of each wait is random. Otherwise, if a server refuses a thousand clients at the same moment, all of them
//! would come back at the same moment too.

use std::time::Duration;

use crate::random;

/// How long to wait after the first failure. A few fsyncs take about this long.
const FIRST: Duration = Duration::from_millis(20);
/// The longest wait that we choose ourselves. If the server asks for a longer one, we wait that long.
const LONGEST: Duration = Duration::from_secs(2);

/// The client's pauses between attempts.
#[derive(Debug)]
pub(crate) struct Backoff(z4_net::Backoff);

impl Default for Backoff {
    fn default() -> Self {
        Self(z4_net::Backoff::new(FIRST, LONGEST))
    }
}

impl Backoff {
    /// Counts a failure and returns how long to wait before the next attempt. This is at least `asked`, the time
    /// that the server asked for.
    pub(crate) fn next(&mut self, asked: Option<Duration>) -> Duration {
        self.next_within(LONGEST, asked)
    }

    /// Like [`Backoff::next`], but our own wait is never longer than `longest`.
    pub(crate) fn next_within(&mut self, longest: Duration, asked: Option<Duration>) -> Duration {
        let own = self.0.next_pause().min(longest);
        z4_net::with_jitter(asked.unwrap_or_default().max(own / 2), random::below)
    }

    /// Call this after a success: the next wait is the shortest one again.
    pub(crate) fn reset(&mut self) {
        self.0.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_to_a_limit_and_are_never_shorter_than_the_server_asked() {
        let mut backoff = Backoff::default();
        for failures in 0..100u32 {
            let own = FIRST.saturating_mul(1 << failures.min(16)).min(LONGEST);
            let wait = backoff.next(None);
            assert!(wait >= own / 2 && wait <= own, "{wait:?} after {failures} failures");
        }
        let asked = Duration::from_secs(10);
        let wait = backoff.next(Some(asked));
        assert!(wait >= asked && wait <= asked * 2, "{wait:?}");
        backoff.reset();
        assert!(backoff.next(None) <= FIRST);
    }
}
