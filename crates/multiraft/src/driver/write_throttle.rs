//! How fast memory may fill up while a checkpoint is being written.
//!
//! A flood of changes would use up the free memory within a second. Then everybody would wait for seconds until the
//! checkpoint has ended. So the memory is released gradually: after half of the time that the checkpoint is expected
//! to take, half of it can be used. The duration of earlier checkpoints tells how long that is.
//!
//! # Not here
//! - How much memory there is, and who has to wait: `checkpoints.rs`.

/// While a checkpoint is written, the free memory becomes available gradually. The free memory divided by this
/// number is available at once, for bursts.
const BURST: usize = 4;
/// How long a checkpoint is expected to take until one was measured, in nanoseconds per MiB. `NS_PER_MIB` limits
/// what was measured.
const FIRST_NS_PER_MIB: u64 = 30_000_000;
const NS_PER_MIB: std::ops::RangeInclusive<u64> = 1_000_000..=1_000_000_000;
/// After a checkpoint that somebody has waited for, the flood of changes is assumed to go on for this long.
const FLOOD_NS: u64 = 1_000_000_000;

/// Decides how fast changes may fill the memory while a checkpoint is written. All times are monotonic, in
/// nanoseconds.
#[derive(Debug)]
pub(super) struct WriteThrottle {
    ns_per_mib: u64,
    began_ns: u64,
    bytes: usize,
    /// Whether somebody has waited for the current checkpoint.
    is_awaited: bool,
    /// The time until which the last flood is assumed to go on.
    flood_until_ns: u64,
}

impl WriteThrottle {
    pub(super) fn new() -> Self {
        Self { ns_per_mib: FIRST_NS_PER_MIB, began_ns: 0, bytes: 0, is_awaited: false, flood_until_ns: 0 }
    }

    /// Notes that a checkpoint of `bytes` begins.
    pub(super) fn begin(&mut self, bytes: usize, now_ns: u64) {
        (self.began_ns, self.bytes, self.is_awaited) = (now_ns, bytes, false);
    }

    /// Notes that somebody waits for the current checkpoint.
    pub(super) fn hold_up(&mut self) {
        self.is_awaited = true;
    }

    /// Returns whether somebody has waited for the checkpoint under way.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Returns whether somebody has waited for a checkpoint that has just ended. The next one should then hurry from
    /// its beginning.
    pub(super) fn is_flooded(&self, now_ns: u64) -> bool {
        now_ns < self.flood_until_ns
    }

    /// Notes that the checkpoint has ended. If nobody waited for it, it had a low disk priority, so its duration
    /// says nothing about the next one.
    pub(super) fn end(&mut self, now_ns: u64) {
        if !std::mem::take(&mut self.is_awaited) {
            return;
        }
        self.flood_until_ns = now_ns.saturating_add(FLOOD_NS);
        let took = u128::from(now_ns.saturating_sub(self.began_ns));
        let measured = u64::try_from((took << 20) / self.bytes.max(1) as u128).unwrap_or(u64::MAX);
        let measured = measured.clamp(*NS_PER_MIB.start(), *NS_PER_MIB.end());
        self.ns_per_mib = self.ns_per_mib.midpoint(measured);
    }

    /// Returns how many of the `room` free bytes changes may have used by now.
    pub(super) fn share(&self, room: usize, now_ns: u64) -> usize {
        let took = u128::from(now_ns.saturating_sub(self.began_ns)) << 20;
        let whole = (self.bytes as u128 * u128::from(self.ns_per_mib)).max(1);
        let burst = room / BURST;
        burst + ((room - burst) as u128 * took.min(whole) / whole) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn the_room_opens_evenly_over_the_time_that_the_last_checkpoints_took() {
        let mut pace = WriteThrottle::new();
        for _ in 0..30 {
            pace.begin(100 << 20, SECOND);
            pace.hold_up();
            pace.end(6 * SECOND);
        }
        pace.begin(100 << 20, SECOND);
        pace.end(60 * SECOND);
        pace.begin(200 << 20, 20 * SECOND);
        let shares = [20, 25, 30, 40].map(|second| pace.share(1_000, second * SECOND));
        assert_eq!(shares, [250, 625, 1_000, 1_000], "10 s are expected");
    }

    #[test]
    fn a_checkpoint_hurries_from_its_beginning_only_just_after_one_that_was_waited_for() {
        let mut pace = WriteThrottle::new();
        pace.begin(1 << 20, 0);
        pace.end(SECOND);
        assert!(!pace.is_flooded(SECOND));
        pace.begin(1 << 20, SECOND);
        pace.hold_up();
        pace.end(2 * SECOND);
        assert_eq!([2, 3].map(|second| pace.is_flooded(second * SECOND)), [true, false]);
    }

    #[test]
    fn no_measurement_shuts_the_room_for_good() {
        let mut pace = WriteThrottle::new();
        pace.begin(0, 0);
        pace.hold_up();
        pace.end(u64::MAX);
        pace.begin(1 << 20, 0);
        assert_eq!(pace.share(1_000, SECOND), 1_000);
        pace.begin(0, SECOND);
        assert_eq!(pace.share(0, 0), 0);
        assert_eq!(pace.share(usize::MAX, u64::MAX), usize::MAX);
    }
}
