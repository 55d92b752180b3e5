//! Fixed times at which to send requests, whether or not answers have come.
//!
//! Latency counts from the planned time. If the server stalls for a second, all tasks of that second are late. If the
//! load waited for the server instead, only one task would seem late; this mistake is called "coordinated omission".
//!
//! Source: Gil Tene, "How NOT to measure latency" (2013).

/// The times at which a benchmark sends its requests, at a fixed rate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Schedule {
    start_ns: u64,
    per_second: u64,
}

impl Schedule {
    /// Creates a schedule that begins at `start_ns` and has `per_second` evenly spaced times in each second.
    ///
    /// # Panics
    /// Panics if the rate is zero.
    pub(crate) fn new(start_ns: u64, per_second: u64) -> Self {
        assert!(per_second > 0, "a load that sends nothing never ends");
        Self { start_ns, per_second }
    }

    /// Returns the rate, in requests per second.
    pub(crate) fn per_second(self) -> u64 {
        self.per_second
    }

    /// Blocks the thread until it is time for request number `n`, and returns that time.
    pub(crate) fn wait_for(self, n: u64) -> u64 {
        let at = self.at(n);
        while let Some(wait) = at.checked_sub(crate::load_streams::now_ns()).filter(|wait| *wait > 0) {
            std::thread::sleep(std::time::Duration::from_nanos(wait));
        }
        at
    }

    /// Returns when to send request number `n`. This is always computed from the start, so that errors do not add up.
    pub(crate) fn at(self, n: u64) -> u64 {
        let since = u128::from(n) * 1_000_000_000 / u128::from(self.per_second);
        self.start_ns + u64::try_from(since).expect("a run of less than 584 years")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_exact_over_any_time() {
        let schedule = Schedule::new(500, 3_000);
        assert_eq!(schedule.at(0), 500);
        assert_eq!(schedule.at(3_000), 500 + 1_000_000_000);
        assert_eq!(schedule.at(3_000 * 86_400 * 365), 500 + 86_400 * 365 * 1_000_000_000);
    }

    #[test]
    fn times_grow_evenly_whatever_happened_before() {
        let schedule = Schedule::new(0, 7);
        let gaps: Vec<u64> = (0..700).map(|n| schedule.at(n + 1) - schedule.at(n)).collect();
        assert!(gaps.iter().all(|gap| (142_857_142..=142_857_143).contains(gap)));
    }
}
