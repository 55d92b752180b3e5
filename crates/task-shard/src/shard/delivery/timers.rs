//! Notices when tasks come due one after the other, and then leases them in steady rounds.
//!
//! A commit costs as much CPU time as thirty tasks. So if a queue has nothing left that is due, and only time brings
//! more, its tasks wait for the shard's next round. All such queues share the entry of that round.
//!
//! Rounds begin when the wall time is a multiple of their length. All shards of a host have the same wall time, so
//! their entries share one write to the log, and one frame to each other host.
//!
//! ```text
//! wall time   0     8     16    24    32    40
//! due         · ·· ···· ·· ·          ·        ·
//! leased      ^     ^     ^           ^        ^      the last two follow a round without a lease, and do not wait
//! ```
//!
//! The wait, the commit and the delivery must fit into the 10 ms of P2. So where commits are slow, rounds are shorter.
//!
//! # Invariants
//! - A task waits less than a round for this, and only if the shard has leased another timer in the same round.
//! - The first timer of a queue after [`LONE_AFTER`] never waits.
//!
//! Sources: ADR-0036, ADR-0088.

use z4_types::{DurationMs, Millis, ShardTime};

/// The shortest round. It prevents a second lease while the first is not applied, and its tasks still look due.
const ROUND_MIN: DurationMs = DurationMs(2);
/// The longest round. A task waits up to 7 ms for it, which leaves 3 ms of P2's limit for the commit and the delivery.
pub(crate) const ROUND_MAX: DurationMs = DurationMs(8);
/// The time for a round and a slow commit together, microseconds. The last millisecond of P2 is for the delivery.
const ROUND_AND_COMMIT_US: u64 = 9_000;
/// Roughly how many commits the moving average covers.
const COMMITS_AVERAGED: u64 = 16;
/// How quickly the peak commit time decays, in microseconds per millisecond. The longest stall is forgotten in about
/// two seconds.
const PEAK_DECAY_US_PER_MS: u64 = 4;
/// Delivering this many tasks takes about a millisecond, so their round is shortened by that much.
const TASKS_PER_MS: u64 = 100;
/// A round is shortened by at most this much for its deliveries.
const DELIVERY_MS_MAX: u64 = 3;
/// How long the rounds of a queue are suspended after it was disturbed.
const QUIET: DurationMs = DurationMs(10);
/// A timer is a lone one if its queue has had no lease for this long.
const LONE_AFTER: DurationMs = DurationMs(1_000);
/// For how long a shard counts as busy after a lease for a backlog or a push.
const BUSY_FOR: DurationMs = DurationMs(50);
/// A round asks a queue for this many times the tasks of its last round, and at least for the minimum. Asking for all
/// that wait would let a few queues fill the entry.
const ROUND_TASKS_GROWTH: u64 = 4;
const ROUND_TASKS_MIN: u64 = 16;

/// The rounds of a shard. All times are elapsed times.
#[derive(Debug, Default)]
pub(crate) struct TimerRounds {
    /// The shard's time at the last call of `observe`. It converts between the two clocks.
    now: ShardTime,
    /// When the first lease of the last round was proposed.
    pub(super) began_at: Millis,
    /// When that round ends. This stays fixed, so that no queue waits twice if the length of rounds changes.
    ends_at: Millis,
    busy_until: Millis,
    /// The time of the last entry that is part of `commit_us`.
    applied_at: Millis,
    /// The average time from the proposal of an entry until it is applied, microseconds.
    commit_us: u64,
    /// The same for the slowest recent entry. P2 is about the 99th percentile, which an average hides.
    peak_commit_us: u64,
    /// How many tasks the last round has delivered from the queues that begin the next one.
    tasks: u64,
    /// The same for the largest recent round. A single round can be short, because it ends at a multiple of its length.
    peak_tasks: u64,
}

impl TimerRounds {
    /// Notes the present time, and that of the last applied entry. Call this right after entries were applied.
    pub(crate) fn observe(&mut self, now: ShardTime, applied_at: Millis) {
        let passed = now.elapsed.since(std::mem::replace(&mut self.now, now).elapsed);
        self.peak_commit_us =
            self.peak_commit_us.saturating_sub(passed.0.saturating_mul(PEAK_DECAY_US_PER_MS));
        if std::mem::replace(&mut self.applied_at, applied_at) == applied_at {
            return;
        }
        // A single stall must not shorten the rounds for long.
        let took_us = now.elapsed.since(applied_at).0.saturating_mul(1_000).min(ROUND_AND_COMMIT_US);
        self.commit_us = (self.commit_us * (COMMITS_AVERAGED - 1) + took_us) / COMMITS_AVERAGED;
        self.peak_commit_us = self.peak_commit_us.max(took_us);
    }

    /// Returns whether the shard has lately leased tasks that are not timers.
    pub(crate) fn is_busy(&self, now: Millis) -> bool {
        now < self.busy_until
    }

    /// Returns whether timers were leased in the current round.
    pub(crate) fn is_running(&self, now: Millis) -> bool {
        now < self.ends_at
    }

    /// Begins a round, unless one is running. Returns when it ends.
    pub(super) fn begin(&mut self, now: Millis) -> Option<Millis> {
        if self.is_running(now) {
            return None;
        }
        self.began_at = now;
        self.peak_tasks = std::mem::take(&mut self.tasks).max(self.peak_tasks * 15 / 16);
        self.ends_at = self.round_after(now);
        Some(self.ends_at)
    }

    /// Notes a lease for tasks that are not timers.
    pub(super) fn note_busy(&mut self, now: Millis) {
        self.busy_until = now + BUSY_FOR;
    }

    /// Returns when the first round after `at` begins.
    fn round_after(&self, at: Millis) -> Millis {
        if self.is_running(at) {
            return self.ends_at;
        }
        let slow_commit_us = (self.commit_us * 3 / 2).max(self.peak_commit_us);
        let delivery_ms = (self.peak_tasks / TASKS_PER_MS).min(DELIVERY_MS_MAX);
        let room_ms =
            (ROUND_AND_COMMIT_US.saturating_sub(slow_commit_us) / 1_000).saturating_sub(delivery_ms);
        let length = room_ms.clamp(ROUND_MIN.0, ROUND_MAX.0);
        at + DurationMs(length - self.now.wall_at(at).0 % length)
    }
}

/// A queue's part in the rounds. All times are elapsed times.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// When the last lease was proposed.
    pub(super) asked_at: Millis,
    /// Whether the last lease has left nothing that was due.
    pub(super) is_caught_up: bool,
    /// Whether the queue has got a push or a consumer since the last call of `settle`.
    pub(super) is_disturbed: bool,
    /// The same for other changes that can make a task due, such as a retry or the end of a lease in a group.
    pub(super) is_touched: bool,
    /// The last round that timers of this queue have had to wait for.
    pub(super) held_until: Millis,
    quiet_from: Millis,
    /// How many tasks were delivered since the last round began.
    delivered: u64,
}

impl Timers {
    /// Suspends the rounds if the queue was disturbed.
    pub(super) fn settle(&mut self, now: Millis) {
        // If timers are waiting for a round anyway, whatever else has become due goes with them.
        let is_touched = std::mem::take(&mut self.is_touched) && now > self.held_until;
        if std::mem::take(&mut self.is_disturbed) || is_touched {
            self.quiet_from = now + QUIET;
        }
    }

    /// Returns whether the queue has neither a backlog nor new tasks, so that only time makes tasks due.
    pub(super) fn has_only_timers(&self, now: Millis) -> bool {
        self.is_caught_up && now >= self.quiet_from
    }

    /// Returns whether the queue's tasks are leased in rounds.
    pub(super) fn is_dense(&self, now: Millis) -> bool {
        self.has_only_timers(now) && now < self.asked_at + LONE_AFTER
    }

    /// Returns the start of the next round if the queue has to wait for it, or `None` if it may lease now.
    pub(super) fn next_round(&self, rounds: &TimerRounds, now: Millis) -> Option<Millis> {
        Some(rounds.round_after(self.asked_at.max(rounds.began_at)))
            .filter(|next| self.is_dense(now) && now < *next)
    }

    /// Begins a round, and returns how many tasks to ask for. If more are due, the next lease follows at once.
    pub(super) fn begin_round(&mut self, rounds: &mut TimerRounds) -> u64 {
        rounds.tasks += self.delivered;
        (std::mem::take(&mut self.delivered) * ROUND_TASKS_GROWTH).max(ROUND_TASKS_MIN)
    }

    /// Notes that a lease has delivered `tasks` tasks, and whether it had room for more.
    pub(super) fn answered(&mut self, tasks: u32, has_room_left: bool) {
        self.delivered += u64::from(tasks);
        self.is_caught_up = has_room_left;
        // Leases are the last commands of an entry, so this one has also taken what the others have made due.
        self.is_touched &= !has_room_left;
    }
}
