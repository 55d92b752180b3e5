//! When a call has to be answered: by the client's timeout, or by a default of the server (P9).
//!
//! The answer is sent a little earlier than the client stops waiting. Otherwise nobody would hear that there was no
//! leader, or that the outcome is unknown.

use std::time::Duration;

use tokio::time::Instant;

/// How much time a call has if its client sets no deadline.
pub const CALL_DEFAULT: Duration = Duration::from_secs(10);
/// The longest time that a call can take, whatever its client allows. That is enough for a long poll of a minute.
pub const CALL_MAX: Duration = Duration::from_secs(70);
/// We answer a little before the client's own deadline: earlier by its timeout divided by this number, but at most
/// by `MARGIN_MAX`. The client learns more from an answer ("there is no leader, nothing was done") than from its
/// own timer.
const MARGIN_PART: u32 = 10;
const MARGIN_MAX: Duration = Duration::from_millis(100);

/// When a call has to be answered.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    at: Instant,
}

impl Deadline {
    /// Returns the deadline of a call that begins now. If the client has set no `timeout`, it gets the default, and in
    /// addition the time for which it can `wait` on purpose.
    #[must_use]
    pub fn of(timeout: Option<Duration>, wait: Duration) -> Self {
        Self {
            at: Instant::now()
                + timeout.map_or(CALL_DEFAULT + wait, |timeout| with_margin(timeout.min(CALL_MAX))),
        }
    }

    /// Returns how long a long poll may still wait, so that its answer arrives in time. It began to wait for `wait` at
    /// `began`.
    pub(crate) fn wait_left(self, wait: Duration, began: Instant) -> Duration {
        wait.saturating_sub(began.elapsed()).min(with_margin(self.left()))
    }

    /// Divides the time that is left into `parts`, and returns when the first one ends.
    #[must_use]
    pub fn part(self, parts: u32) -> Self {
        Self { at: Instant::now() + self.left() / parts.max(1) }
    }

    /// Returns a deadline that is `span` earlier than this one.
    #[must_use]
    pub fn earlier(self, span: Duration) -> Self {
        Self { at: self.at - span }
    }

    /// Returns this deadline, or `span` from now if that is earlier.
    #[must_use]
    pub fn sooner(self, span: Duration) -> Self {
        Self { at: self.within(span) }
    }

    /// Returns this deadline, or `span` from now if that is earlier, as a point in time.
    #[must_use]
    pub fn within(self, span: Duration) -> Instant {
        self.at.min(Instant::now() + span)
    }

    /// Returns the deadline as a point in time.
    #[must_use]
    pub fn at(self) -> Instant {
        self.at
    }

    /// Returns how much time is left.
    #[must_use]
    pub fn left(self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

fn with_margin(span: Duration) -> Duration {
    span - (span / MARGIN_PART).min(MARGIN_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn p9_a_call_ends_before_its_client_gives_up_and_a_long_poll_before_its_call() {
        let (ms, wait) = (Duration::from_millis, Duration::from_secs(60));
        let left = |timeout| Deadline::of(timeout, wait).left();
        assert_eq!(
            [Some(ms(500)), Some(ms(5_000)), Some(Duration::MAX), None].map(left),
            [450, 4_900, 69_900, 70_000].map(ms)
        );
        assert_eq!(Deadline::of(Some(ms(5_000)), wait).wait_left(wait, Instant::now()), ms(4_800));
    }
}
