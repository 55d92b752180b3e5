//! Concurrency and rate limits, for groups and for whole queues.
//!
//! A token bucket is usually stored as a number of tokens and the time of the last update. We store a single time
//! instead: when the bucket will be full again. Taking a token moves this time into the future, by as long as the
//! bucket needs for one new token. A token is available if the bucket, after giving it away, would be full again
//! within the time that an empty bucket needs. This is the generic cell rate algorithm of ATM networks. There are
//! no rounding errors that add up, and nothing has to be converted when the rate changes.
//!
//! For example, take a rate of 10 per second and a burst of 5. An empty bucket is full after 500 ms. If 3 tokens
//! are taken from a full bucket at time 0, it will be full again at 300 ms. Another two can be taken, and then the
//! bucket is full at 500 ms. A sixth one would make that 600 ms, so it has to wait until 100 ms have passed.
//!
//! # Invariants
//! - In any span of time `t`, at most `burst + rate · t` tokens are taken. To make sure of that, the time for one
//!   token is rounded up.
//!
//! Sources: ITU-T I.371, annex A; ADR-0011 item 8.

use z4_types::PlantedBug;

use super::{STRIDE, WEIGHT_MAX};
use crate::clock::Elapsed;
use crate::settings::RateLimit;

/// Number of ticks in a millisecond. Token buckets count time in ticks: rates up to 30,000 per second are then
/// exact to 1 %, and the year 9999 still fits into 64 bits.
const TICKS_PER_MS: u64 = 10_000;

/// Converts a time to ticks, the unit of token buckets.
fn ticks(at: Elapsed) -> u64 {
    at.0.saturating_mul(TICKS_PER_MS)
}

/// How fast a token bucket gets new tokens. Settings do not allow a rate or burst of 0. If one is 0 anyway, the
/// smallest possible value is used.
impl RateLimit {
    /// Returns how many ticks it takes until the token bucket gets one new token.
    fn token(self) -> u64 {
        (1_000 * 1_000_000_000 * TICKS_PER_MS).div_ceil(self.billionths.max(1))
    }

    /// Returns how many ticks it takes to fill an empty token bucket.
    fn whole(self) -> u64 {
        self.token().saturating_mul(self.burst.max(1).into())
    }
}

/// A token bucket: it limits how many tasks can start per second. Each task takes a token. A new bucket is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct TokenBucket {
    /// When the bucket will be full if no more tokens are taken, in ticks of elapsed time.
    pub(crate) full_at: u64,
}

impl TokenBucket {
    /// Returns how many tokens are available at `now`.
    pub(crate) fn tokens(self, rate: RateLimit, now: Elapsed) -> u64 {
        rate.whole().saturating_sub(self.full_at.saturating_sub(ticks(now))) / rate.token()
    }

    /// Returns the time from which on a token is available. The time may be in the past.
    pub(crate) fn next_token(self, rate: RateLimit) -> Elapsed {
        Elapsed(self.full_at.saturating_sub(rate.whole().saturating_sub(rate.token())).div_ceil(TICKS_PER_MS))
    }

    /// Takes `count` tokens from the bucket. So many must be available.
    pub(crate) fn take(&mut self, rate: RateLimit, now: Elapsed, count: u64) {
        debug_assert!(count <= self.tokens(rate, now), "the caller asked before");
        self.full_at = self.full_at.max(ticks(now)).saturating_add(rate.token().saturating_mul(count));
    }

    /// Returns a token to the bucket, because it was not used.
    pub(crate) fn give_back(&mut self, rate: RateLimit) {
        self.full_at = self.full_at.saturating_sub(rate.token());
    }

    /// Adapts the bucket to a new rate, so that the time until the next token is not longer than the new rate
    /// requires. Otherwise, a faster rate would have no effect until the waiting time of the old rate is over.
    pub(crate) fn clamp(&mut self, rate: RateLimit, now: Elapsed) {
        self.full_at = self.full_at.min(ticks(now).saturating_add(rate.whole()));
    }

    /// Returns the time from which on the bucket is full. Then the bucket need not be remembered, because a new one
    /// is full, too. Without a rate limit, the time is 0.
    pub(crate) fn full_from(self, rate: Option<RateLimit>) -> Elapsed {
        rate.map_or(Elapsed(0), |_| Elapsed(self.full_at.div_ceil(TICKS_PER_MS)))
    }
}

/// The limits of a group or of a whole queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Limits {
    /// How many tasks can be leased at the same time. `None`: no limit. Settings do not allow 0, which would
    /// deliver nothing.
    pub(crate) concurrency: Option<u32>,
    /// How many tasks can be leased per second. `None`: no limit.
    pub(crate) rate: Option<RateLimit>,
}

/// Whether the limits of a group or queue allow another lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitStatus {
    /// Another task can be leased.
    Open,
    /// No task can be leased until a lease ends, because the concurrency limit is reached.
    Full {
        /// The concurrency limit.
        limit: u32,
    },
    /// No task can be leased before a certain time, because the rate limit is reached.
    Token {
        /// When the rate limit allows the next task.
        at: Elapsed,
    },
}

impl Limits {
    /// Returns whether another task can be leased, when `leased` tasks are leased already.
    pub(crate) fn gate(&self, leased: u64, bucket: TokenBucket, now: Elapsed) -> LimitStatus {
        if let Some(limit) = self.concurrency
            && leased >= limit.into()
        {
            return LimitStatus::Full { limit };
        }
        match self.rate.map(|rate| bucket.next_token(rate)) {
            Some(at) if at > now => LimitStatus::Token { at },
            _ => LimitStatus::Open,
        }
    }

    /// Returns how many more tasks the limits allow to lease at `now`.
    pub(crate) fn room(&self, leased: u64, bucket: TokenBucket, now: Elapsed) -> u64 {
        let concurrency = self.concurrency.map_or(u64::MAX, |limit| u64::from(limit).saturating_sub(leased));
        concurrency.min(self.rate.map_or(u64::MAX, |rate| bucket.tokens(rate, now)))
    }
}

/// The settings of a group that its scheduling depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupLimits {
    /// The share of the group compared to other groups, 1 to [`WEIGHT_MAX`].
    pub(crate) weight: u32,
    /// Whether the tasks of the group run one at a time, in order. The concurrency limit is then ignored.
    pub(crate) serial: bool,
    /// The concurrency limit and the rate limit of the group.
    pub(crate) limits: Limits,
}

impl Default for GroupLimits {
    fn default() -> Self {
        Self { weight: 1, serial: false, limits: Limits::default() }
    }
}

impl GroupLimits {
    /// Returns how far each task of the group moves the group back in the order of turns. The larger the group's
    /// weight, the smaller this step. Rounded to the nearest integer.
    pub(super) fn stride(&self) -> u64 {
        let weight = u64::from(self.weight.clamp(1, WEIGHT_MAX));
        (STRIDE + weight / 2) / weight
    }

    /// Returns the limits, with a concurrency of 1 if the group is serial.
    pub(super) fn effective(&self) -> Limits {
        let serial = self.serial && !PlantedBug::SerialGroupOverlaps.is_on();
        let concurrency = if serial { Some(1) } else { self.limits.concurrency };
        Limits { concurrency, ..self.limits }
    }
}

#[cfg(test)]
mod tests {
    use z4_types::DurationMs;

    use super::*;

    const DAY: Elapsed = Elapsed(1_800_000_000_000);

    fn rate(thousandths: u64, burst: u32) -> RateLimit {
        RateLimit { billionths: thousandths * 1_000_000, burst }
    }

    #[test]
    fn a_bucket_gives_its_burst_and_then_its_rate() {
        // Whatever the rate is, and however often we ask: never more than `burst + rate · t`, and hardly less.
        for (rate, step) in [
            (rate(3_000, 2), 1),
            (rate(1_667, 10), 7),
            (rate(1, 1), 60_000),
            (rate(30_000_000, 40), 1),
            (rate(538_461, 3), 1),
        ] {
            let mut bucket = TokenBucket::default();
            assert_eq!(bucket.tokens(rate, DAY), u64::from(rate.burst));
            let mut taken = 0;
            for round in 0..10_000_u64 {
                let now = DAY + DurationMs(round * step);
                let tokens = bucket.tokens(rate, now);
                bucket.take(rate, now, tokens);
                taken += tokens;
                let most = u64::from(rate.burst) + round * step * (rate.billionths / 1_000_000) / 1_000_000;
                assert!(taken <= most, "{rate:?}: {taken} of {most} after {round} steps");
                // The bucket does not lose tokens between two questions, unless it is full.
                let lossless = rate.billionths / 1_000_000 * step < u64::from(rate.burst) * 1_000_000;
                assert!(!lossless || taken + 2 >= most - most / 50, "{rate:?}: only {taken} of {most}");
            }
        }
    }

    #[test]
    fn a_rate_of_a_minute_an_hour_or_a_day_is_met_and_not_exceeded() {
        for span in [60_u64, 3_600 / 5, 86_400] {
            let rate = RateLimit { billionths: 1_000_000_000 / span, burst: 1 };
            let mut bucket = TokenBucket::default();
            bucket.take(rate, DAY, 1);
            let waited = bucket.next_token(rate).since(DAY).0;
            let wanted = span * 1_000;
            assert!((wanted..=wanted + wanted / 10_000 + 1).contains(&waited), "{waited} ms, not {wanted}");
        }
    }

    #[test]
    fn the_next_token_is_there_when_it_was_said() {
        let rate = rate(3_000, 2);
        let mut bucket = TokenBucket::default();
        bucket.take(rate, DAY, 2);
        let at = bucket.next_token(rate);
        assert_eq!(at, DAY + DurationMs(334));
        assert_eq!(bucket.tokens(rate, at - DurationMs(1)), 0);
        assert_eq!(bucket.tokens(rate, at), 1);
        assert_eq!(bucket.full_from(Some(rate)), DAY + DurationMs(667));
    }

    #[test]
    fn a_faster_rate_does_not_wait_out_the_slow_one() {
        let mut bucket = TokenBucket::default();
        bucket.take(rate(1, 1), DAY, 1);
        let fast = rate(10_000, 5);
        bucket.clamp(fast, DAY);
        assert_eq!(bucket.next_token(fast), DAY + DurationMs(100));
    }

    #[test]
    fn limits_that_settings_refuse_still_do_no_harm() {
        let zero = rate(0, 0);
        let mut bucket = TokenBucket::default();
        bucket.take(zero, Elapsed::MAX_NAMEABLE, 1);
        assert!(bucket.tokens(zero, Elapsed::MAX_NAMEABLE) <= 1);
        let huge = RateLimit { billionths: u64::MAX, burst: u32::MAX };
        let mut bucket = TokenBucket::default();
        bucket.take(huge, DAY, 1);
        let _ = (bucket.tokens(huge, DAY), bucket.next_token(huge));
        assert_eq!(GroupLimits { weight: 0, ..GroupLimits::default() }.stride(), STRIDE);
        let none = Limits { concurrency: Some(0), rate: None };
        assert_eq!(none.room(0, TokenBucket::default(), DAY), 0);
        assert_eq!(none.gate(0, TokenBucket::default(), DAY), LimitStatus::Full { limit: 0 });
    }
}
