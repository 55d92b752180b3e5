//! A simulated clock. It moves only when it is told to, and its wall time can be wrong.
//!
//! Monotonic time is the sum of all [`SimClock::step`]s. Wall time starts at a fixed date and advances by the same
//! steps, but can run faster or slower and can jump. In a simulation of several hosts, each has its own clock.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use z4_env::{Clock, MemoryDisk};
use z4_types::Millis;

/// Wall time of a new clock: 2024-01-01T00:00:00Z.
const START_MS: i128 = 1_704_067_200_000;
const NS_PER_MS: i128 = 1_000_000;

#[derive(Debug)]
struct ClockState {
    monotonic_ns: u64,
    /// The wall time, in nanoseconds since 1970. It can be set back, even to before 1970, but then readers get 0.
    wall_ns: i128,
    drift_ppm: i64,
}

/// A simulated clock. Clones show the same time.
#[derive(Debug, Clone)]
pub struct SimClock(Arc<Mutex<ClockState>>);

impl SimClock {
    /// Returns a clock whose monotonic time is zero and whose wall time starts in 2024.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(ClockState {
            monotonic_ns: 0,
            wall_ns: START_MS * NS_PER_MS,
            drift_ppm: 0,
        })))
    }

    fn face(&self) -> MutexGuard<'_, ClockState> {
        self.0.lock()
    }

    /// Lets `ns` nanoseconds pass.
    pub fn step(&self, ns: u64) {
        let mut face = self.face();
        face.monotonic_ns += ns;
        face.wall_ns += i128::from(ns) * i128::from(1_000_000 + face.drift_ppm) / 1_000_000;
    }

    /// Lets `ms` milliseconds pass.
    pub fn step_ms(&self, ms: u64) {
        self.step(ms * 1_000_000);
    }

    /// Lets time pass whenever a call to `disk` takes long.
    pub fn follow_stalls(&self, disk: &MemoryDisk) {
        let clock = self.clone();
        disk.on_stall(move |ns| clock.step(ns));
    }

    /// Makes the wall clock run faster by `ppm` millionths, or slower if negative. At -1,000,000 it stands still.
    pub fn set_drift_ppm(&self, ppm: i64) {
        self.face().drift_ppm = ppm;
    }

    /// Sets the wall clock forward or back by `ms` milliseconds.
    pub fn jump_wall_ms(&self, ms: i64) {
        self.face().wall_ns += i128::from(ms) * NS_PER_MS;
    }
}

impl Default for SimClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SimClock {
    fn wall(&self) -> Millis {
        Millis(u64::try_from(self.face().wall_ns / NS_PER_MS).unwrap_or(0))
    }

    fn monotonic_ns(&self) -> u64 {
        self.face().monotonic_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_only_moves_when_told_to_and_monotonic_time_ignores_clock_changes() {
        let clock = SimClock::new();
        let (wall, mono) = (clock.wall(), clock.monotonic_ns());
        assert_eq!((clock.wall(), clock.monotonic_ns()), (wall, mono));
        clock.step_ms(250);
        clock.jump_wall_ms(-3_600_000);
        assert_eq!(clock.monotonic_ns() - mono, 250_000_000);
        assert_eq!(clock.wall().0, wall.0 + 250 - 3_600_000);
    }

    #[test]
    fn a_drifting_wall_clock_runs_fast_slow_or_not_at_all() {
        for (ppm, passed) in [(200_000, 1_200), (-200_000, 800), (-1_000_000, 0)] {
            let clock = SimClock::new();
            let start = clock.wall().0;
            clock.set_drift_ppm(ppm);
            clock.step_ms(1_000);
            assert_eq!(clock.wall().0 - start, passed);
        }
    }
}
