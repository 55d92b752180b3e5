//! What a state machine is told after a rescue or a restore has taken it back in time (ADR-0038).

use crate::Millis;

/// 2025-01-01. Counted from then, floors fit the numbers of JavaScript for more than two centuries.
const EPOCH: Millis = Millis(1_735_689_600_000);

/// The shard may have forgotten numbers that it has given out, such as tokens and revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CounterFloor {
    /// Numbers that must never go back continue above this one.
    pub floor: u64,
    /// Whether the rows come from a backup. Otherwise only the end of the log may be lost.
    pub is_restore: bool,
}

impl CounterFloor {
    /// Returns when a floor was chosen.
    #[must_use]
    pub fn time_of(floor: u64) -> Millis {
        Millis(EPOCH.0 + floor / 1_000)
    }

    /// Returns the floor for the wall time `now`. It grows by a million a second, which is faster than any counter. So
    /// numbers do not go back even if the same backup is restored twice. `before` is the last floor, in case the clock
    /// is wrong.
    #[must_use]
    pub fn floor_at(now: Millis, before: u64) -> u64 {
        (now.since(EPOCH).0 * 1_000).max(before + 1_000_000_000)
    }
}
