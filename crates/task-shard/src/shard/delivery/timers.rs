//! Notices when the tasks of a queue come due one after the other, and then asks for them in steady rounds.
//!
//! Until a lease is applied, its tasks still look due. For a backlog, it is right to propose the next lease meanwhile.
//! For timers, that lease finds nothing, and costs a commit. So if a queue has nothing left that is due, and only time
//! brings more, it gets one round of leases in each [`ROUND`].
//!
//! # Invariants
//! - A task waits less than a round for this, and only if its queue had a lease less than a round ago.
//!
//! Sources: ADR-0036.

use z4_types::{DurationMs, Millis};

/// The time between two rounds. Longer rounds would save more CPU time, but make tasks later.
const ROUND: DurationMs = DurationMs(2);
/// How long the rounds are suspended after a queue was disturbed.
const QUIET: DurationMs = DurationMs(10);
/// A round asks no more consumers once it has leases for this many tasks.
pub(super) const ROUND_TASKS: u64 = 256;

/// The rounds of one queue. All times are elapsed times.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// When the last lease was proposed.
    pub(super) asked_at: Millis,
    /// Whether the last lease found fewer tasks than it had room for.
    pub(super) is_caught_up: bool,
    /// Whether the queue has got a task or a consumer, or one of its limits has changed, since the last call of
    /// `next_round`.
    pub(super) is_disturbed: bool,
    quiet_from: Millis,
}

impl Timers {
    /// Returns when the next round begins, if there should be no lease before that.
    pub(super) fn next_round(&mut self, now: Millis) -> Option<Millis> {
        if std::mem::take(&mut self.is_disturbed) {
            self.quiet_from = now + QUIET;
        }
        Some(self.asked_at + ROUND)
            .filter(|next| self.is_caught_up && (self.quiet_from..*next).contains(&now))
    }
}
