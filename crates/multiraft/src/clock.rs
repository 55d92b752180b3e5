//! The time: wall time as most hosts see it, and the elapsed time of each shard.
//!
//! Sometimes a clock is set by an hour, a laptop wakes up, or NTP corrects the time late. Dates must then be right
//! within seconds. But durations, such as those of leases, must not change. So there are two kinds of time
//! (ADR-0012):
//!
//! ```text
//! own wall clock ─────┐
//! wall clocks of the ─┴─▶ median ──▶ WallClock ──▶ wall time ──┐
//! other hosts                                                  ├─▶ ShardClock ──▶ Time { wall, elapsed } ──▶ entries
//!                monotonic clock, the log of the shard ────────┘
//! ```
//! [`WallClock`] uses the median of all clocks. So a single wrong clock changes nothing, even if it is our own and
//! other hosts are down. Small differences are corrected slowly. A large difference means that clocks were set. It is
//! accepted after [`BELIEVED_AFTER_NS`].
//!
//! A host that has just started has only its own clock. It can win an election before it
//! learns that this clock is wrong. So a new leader proposes nothing until other clocks confirm its time
//! ([`ClockConfirmation`]).
//!
//! [`ShardClock`] measures the elapsed time of a shard. While the replica follows the log or leads, it uses the
//! monotonic clock, so it notices when the wall clock is set. After a restart only the wall clock can tell how long
//! the host was away.
//!
//! # Invariants
//! - As long as no clock is set, the difference between the wall time and the elapsed time of a shard is constant.
//! # Not here
//! - Asking other hosts for their clocks: `z4-host`. What happens to tasks when a clock is set: `z4-tasks`.

use z4_env::Clock;
use z4_types::{Millis, ShardTime};

/// To correct a small difference between clocks, time runs faster or slower by 1 / `SLEW_PARTS`.
const SLEW_PARTS: u64 = 20;
/// Differences between clocks that are smaller than this are not corrected, nanoseconds.
const DEADBAND_NS: i128 = 500_000;
/// If clocks differ by more than this, somebody has set one of them, nanoseconds.
const STEP_NS: i128 = 1_000_000_000;
pub(crate) const STEP_MS: u64 = 1_000;
/// How long a large difference between clocks must last before it is accepted, nanoseconds. Clocks are sometimes set
/// twice in a row.
const BELIEVED_AFTER_NS: u64 = 2_000_000_000;
/// How long a new leader waits at most for other clocks to confirm its time, nanoseconds. That is enough to ask the
/// other hosts and to accept a large difference.
const CONFIRMED_WITHIN_NS: u64 = 2_000_000_000 + BELIEVED_AFTER_NS;

/// The wall time as most hosts see it. See the documentation of the module.
#[derive(Debug, Clone)]
pub struct WallClock {
    /// The difference between the wall time of this clock and the monotonic clock, nanoseconds.
    offset_ns: i128,
    /// Monotonic time of the last correction.
    corrected_ns: u64,
    /// The wall clocks of the other hosts, minus our monotonic clock, nanoseconds.
    others: Vec<i128>,
    /// How many hosts the cluster has. 0 if this host does not ask others for their clocks.
    hosts: usize,
    /// Whether the clock of another host has ever agreed with this one.
    is_seconded: bool,
    /// A large difference that is not accepted yet: when it was first seen (monotonic time), and the difference.
    /// Nanoseconds.
    doubted: Option<(u64, i128)>,
    /// How often a large difference was accepted, and the last one in milliseconds.
    steps: (u64, i64),
}

impl WallClock {
    /// Returns a clock that starts with the time of the host's own clock.
    #[must_use]
    pub fn new(clock: &dyn Clock) -> Self {
        let (offset_ns, corrected_ns) = (own_offset(clock), clock.monotonic_ns());
        Self {
            offset_ns,
            corrected_ns,
            others: Vec::new(),
            hosts: 0,
            is_seconded: false,
            doubted: None,
            steps: (0, 0),
        }
    }

    /// Sets the wall clocks of all other hosts that have answered lately. Each is the difference to our monotonic
    /// clock, in nanoseconds. `hosts` is the number of all hosts in the cluster.
    pub fn hear(&mut self, others: Vec<i128>, hosts: usize) {
        (self.others, self.hosts) = (others, hosts);
        self.is_seconded |= self.agreeing() > 0;
    }

    /// Returns the time in milliseconds. It is rounded down, so that nothing is due too early.
    pub fn now(&mut self, clock: &dyn Clock) -> Millis {
        let mono = clock.monotonic_ns();
        let elapsed = mono.saturating_sub(self.corrected_ns);
        self.corrected_ns = mono;
        let error = self.median(own_offset(clock)) - self.offset_ns;
        if error.abs() >= STEP_NS {
            match self.doubted {
                Some((since, before)) if (error - before).abs() < STEP_NS => {
                    if mono.saturating_sub(since) >= BELIEVED_AFTER_NS {
                        self.offset_ns += error;
                        let ms = i64::try_from(error / 1_000_000).unwrap_or(i64::MAX);
                        (self.doubted, self.steps) = (None, (self.steps.0 + 1, ms));
                    }
                }
                _ => self.doubted = Some((mono, error)),
            }
        } else {
            self.doubted = None;
            // The wall clock is read in whole milliseconds, so a smaller difference is only rounding.
            if error.abs() > DEADBAND_NS + 1_000_000 {
                let step = i128::from(elapsed / SLEW_PARTS);
                self.offset_ns += error.clamp(-step, step);
            }
        }
        let now = Millis(u64::try_from((i128::from(mono) + self.offset_ns) / 1_000_000).unwrap_or(0));
        // Entries cannot have a time after the year 9999. A broken clock must not write entries that cannot be read.
        now.min(Millis::MAX_NAMEABLE)
    }

    /// Returns how often a large difference was accepted, and by how many milliseconds the last one moved the time
    /// forward. When this changes, everything that waits for a date must be checked again.
    #[must_use]
    pub fn steps(&self) -> (u64, i64) {
        self.steps
    }

    /// Returns how many milliseconds the host's own wall clock is ahead of this `WallClock`.
    #[must_use]
    pub fn own_ahead_ms(&self, clock: &dyn Clock) -> i64 {
        i64::try_from((own_offset(clock) - self.offset_ns) / 1_000_000).unwrap_or(i64::MAX)
    }

    /// Returns the monotonic time in nanoseconds at which this clock will show `at`, if nothing is corrected before.
    #[must_use]
    pub fn monotonic_of(&self, at: Millis) -> u64 {
        let ns = i128::from(at.0) * 1_000_000 - self.offset_ns;
        u64::try_from(ns.max(0)).unwrap_or(u64::MAX)
    }

    /// Returns whether the time is good enough for a new leader of a shard with this many voters: no step is about to
    /// be accepted, and either most clocks agree or there are no more to hear.
    fn is_confirmed(&self, voters: usize) -> bool {
        if self.hosts == 0 {
            return true;
        }
        // Any two hosts can outvote our clock, even if they have no replica of the shard.
        let clocks = if self.hosts >= 3 { voters.max(3) } else { voters };
        self.doubted.is_none() && (self.agreeing() >= clocks / 2 || self.others.len() + 1 >= clocks)
    }

    /// Returns how many other hosts agree with the present time.
    fn agreeing(&self) -> usize {
        self.others.iter().filter(|other| (*other - self.offset_ns).abs() < STEP_NS).count()
    }

    /// Returns the median of all clocks. A host that we don't hear counts as agreeing with the present time, so only a
    /// majority of all hosts can move it. Two hosts have no way to tell who is right, so each follows its own clock.
    fn median(&self, own: i128) -> i128 {
        let mut all = self.others.clone();
        all.push(own);

        // A time that comes only from our own clock may have been wrong from the start, so two others can outvote it.
        if self.is_seconded || self.others.len() < 2 {
            all.resize(all.len().max(self.hosts), self.offset_ns);
        }
        all.sort_unstable();

        let tie_breaker = if self.hosts > 2 { self.offset_ns } else { own };
        let (low, high) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
        if (tie_breaker - low).abs() <= (tie_breaker - high).abs() { low } else { high }
    }
}

/// Returns the difference between the host's own wall clock and its monotonic clock, nanoseconds.
fn own_offset(clock: &dyn Clock) -> i128 {
    i128::from(clock.wall().0) * 1_000_000 - i128::from(clock.monotonic_ns())
}

/// Whether a new leader may use the wall time of its host. See the documentation of the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClockConfirmation {
    /// The leader was just elected.
    Wanted,
    /// The leader has been waiting since this monotonic time, nanoseconds.
    Awaited(u64),
    /// The time is confirmed, or the leader has waited long enough and its own time counts.
    Done,
}

impl ClockConfirmation {
    /// Ends the wait if `wall` is confirmed for a shard with this many voters, or if the wait has been long enough.
    pub(crate) fn check(&mut self, wall: &WallClock, voters: usize, mono_ns: u64) {
        let since = match *self {
            Self::Wanted => mono_ns,
            Self::Awaited(since) => since,
            Self::Done => return,
        };
        let done = wall.is_confirmed(voters) || mono_ns.saturating_sub(since) >= CONFIRMED_WITHIN_NS;
        *self = if done { Self::Done } else { Self::Awaited(since) };
    }
}

/// The time of a shard. See the documentation of the module.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ShardClock {
    /// How far the wall time is ahead of the elapsed time. Only valid if `passed` is set.
    ahead_ms: i64,
    /// An elapsed time, and the monotonic time in nanoseconds when it was current. None until this process knows it.
    passed: Option<(Millis, u64)>,
}

impl ShardClock {
    /// Returns the time of a shard. `last` is the time of its last entry, and `wall` the current wall time. The
    /// elapsed time is never before that of the last entry.
    pub(crate) fn time(&self, last: ShardTime, wall: Millis, mono_ns: u64) -> ShardTime {
        let set = |elapsed: Millis| ShardTime { wall, elapsed };
        let by_wall = |ahead_ms: i64| Millis(wall.0.saturating_add_signed(-ahead_ms));
        let Some((elapsed, at_ns)) = self.passed else {
            // Only the wall clock knows how long this host was away, and only if it was not set back.
            return set(by_wall(last.ahead_ms()).max(last.elapsed));
        };
        let by_wall = by_wall(self.ahead_ms);
        let passed = Millis(elapsed.0 + mono_ns.saturating_sub(at_ns) / 1_000_000).max(last.elapsed);
        if by_wall.0.abs_diff(passed.0) < STEP_MS {
            ShardTime::new(by_wall.max(last.elapsed), self.ahead_ms)
        } else {
            set(passed)
        }
    }

    /// Sets the shard's time at the monotonic time `mono_ns`. From then on it follows the monotonic clock.
    pub(crate) fn hold(&mut self, time: ShardTime, mono_ns: u64) {
        (self.ahead_ms, self.passed) = (time.ahead_ms(), Some((time.elapsed, mono_ns)));
    }

    /// Updates the time while nothing else happens, so that small errors of the monotonic clock do not add up.
    pub(crate) fn tick(&mut self, last: ShardTime, wall: Millis, mono_ns: u64) {
        if self.passed.is_some() {
            self.hold(self.time(last, wall, mono_ns), mono_ns);
        }
    }

    /// Updates the time of the shard after an entry with the time `entry` was applied. `wall` is the current wall time.
    pub(crate) fn applied(&mut self, entry: ShardTime, wall: Millis, mono_ns: u64) {
        self.ahead_ms = entry.ahead_ms();
        // An old entry that is applied again after a restart, or one of a leader with another wall time, does not
        // tell the current time.
        if entry.wall.0.abs_diff(wall.0) < STEP_MS {
            self.hold(self.time(entry, wall, mono_ns), mono_ns);
        }
    }
}

#[cfg(test)]
mod tests;
