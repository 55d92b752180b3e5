//! Lets a few acks wait for the entry of the next timer or push, so that they need no commit of their own.
//!
//! Dense timers are leased in rounds (`delivery/timers.rs`). Their acks arrive in between, and would at least double
//! the number of commits.
//!
//! The same holds for a steady flow of pushes that go straight to their consumers. There a commit for acks alone also
//! delays the next push, which finds the log busy. In any other shard, acks never wait.
//!
//! # Invariants
//! - An ack waits at most [`WAIT_MAX`], or one round if the shard delivers nothing but timers. A consumer with a
//!   backlog may take its next task only after the answer, so a longer wait would slow it down.
//! - Nothing else waits behind an ack.
//!
//! Sources: ADR-0036, ADR-0063, ADR-0088.

use z4_types::{DurationMs, Millis};

use super::delivery::ROUND_MAX;
use super::{TaskShard, Waiter};

const WAIT_MAX: DurationMs = DurationMs(2);
/// More commands than this are worth a commit, and so is one with more bytes.
const COMMANDS_MAX: usize = 64;
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// Acks begin to wait after this many entries with pushes in a row. The number is high because a caller may push only
/// when its ack is answered. Such a caller then loses [`WAIT_MAX`] only once in this many tasks.
pub(super) const STEADY_ENTRIES: u32 = 64;

/// The latest series of entries with pushes that followed each other within [`WAIT_MAX`].
#[derive(Default)]
pub(super) struct PushBurst {
    entries: u32,
    /// The elapsed time at which the series ends, unless another push comes.
    ends_at: Millis,
}

impl PushBurst {
    /// Notes the commands of a new entry.
    pub(super) fn note(&mut self, entry: &[Waiter], now: Millis) {
        let has_pushes =
            entry.iter().any(|one| matches!(one, Waiter::Caller { due_now: Some((_, 1..)), .. }));
        let has_leases = entry.iter().any(|one| matches!(one, Waiter::Lease(_)));
        match (has_pushes, has_leases) {
            (true, true) => {
                self.entries = if now < self.ends_at { self.entries.saturating_add(1) } else { 1 };
                self.ends_at = now + WAIT_MAX;
            }
            (false, false) => {}
            // Tasks have had to wait for a consumer, so acks that wait might slow the queue down.
            _ => self.entries = 0,
        }
    }
}

impl TaskShard {
    /// Returns whether a few acks, nacks or extensions wait for the next entry, and nothing else does.
    pub(super) fn has_only_acks(&self) -> bool {
        let is_small_ack =
            |encoded: &[u8]| encoded.len() <= COMMAND_BYTES_MAX && z4_tasks::is_settle(encoded);
        (1..=COMMANDS_MAX).contains(&self.pending.len())
            && self.pending.iter().all(|pending| is_small_ack(&pending.encoded))
    }

    /// Returns whether those acks should wait at the elapsed time `now`.
    pub(super) fn hold_acks(&mut self, now: Millis) -> bool {
        let next_lease = self.consumers.next_look().filter(|at| now < *at);
        let next_lease = next_lease.and_then(|at| self.wait_for_lease(at, now));
        let next_push = (self.flow.entries >= STEADY_ENTRIES).then_some(self.flow.ends_at);

        let until = self.acks_held_until.or(next_lease).or(next_push);
        self.acks_held_until = until.filter(|until| now < *until);
        self.acks_held_until.is_some()
    }

    /// Returns until when acks should wait if the next lease is proposed at `lease_at`.
    fn wait_for_lease(&self, lease_at: Millis, now: Millis) -> Option<Millis> {
        let rounds = &self.consumers.rounds;
        let is_next_round = rounds.is_running(now) && lease_at <= now + ROUND_MAX;
        if lease_at <= now + WAIT_MAX || is_next_round && !rounds.is_busy(now) {
            return Some(lease_at);
        }
        // The round is too far away, but the acks of its predecessor can still share a commit with each other.
        is_next_round.then_some(now + WAIT_MAX)
    }
}
