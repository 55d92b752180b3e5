//! Lets a few acks wait for the entry of the next timer, so that they need no commit of their own.
//!
//! If tasks come due every millisecond, there is an entry with leases every millisecond. The acks arrive in between,
//! and would double the number of commits. In a shard without such timers, acks never wait.
//!
//! # Invariants
//! - An ack waits at most [`WAIT_MAX`], and nothing else waits behind it.
//!
//! Sources: ADR-0036.

use z4_types::{Duration, Millis};

use super::TaskShard;

const WAIT_MAX: Duration = Duration(2);
/// More commands than this are worth a commit, and so is one with more bytes.
const COMMANDS_MAX: usize = 32;
const COMMAND_BYTES_MAX: usize = 4 << 10;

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
        let until = self.acks_held_until.or_else(|| self.consumers.next_look());
        self.acks_held_until = until.filter(|until| now < *until && *until <= now + WAIT_MAX);
        self.acks_held_until.is_some()
    }
}
