//! Lets a backup see all task shards at one moment, as far as they depend on each other.
//!
//! Views of two shards are never taken at the same time. A moving bucket is in neither if its source is read after the
//! release, and its target before the adoption. A task waits for ever if it is read before its notice, and the sender
//! after that.
//!
//! So the backup first *holds* every shard: its leader refuses steps of moves, links, hand-overs and batches, whose
//! senders try again. Then it takes the views, and then it asks whether all holds have lasted. Other calls go on
//! meanwhile. A hold is only in the leader's memory.

use z4_types::{DurationMs, Millis, PlantedBug};

use super::{TaskProposal, TaskShard};

/// A hold ends by itself after this time. That is less than a push waits for its links.
const HOLD_MAX: DurationMs = DurationMs(2_000);

impl TaskShard {
    /// Begins a hold at the elapsed time `now`. Steps that were accepted before are applied before any later command.
    pub fn begin_hold(&mut self, backup: u64, now: Millis) {
        self.holds.push((backup, now + HOLD_MAX));
    }

    /// Ends a hold, and returns whether it has lasted until now.
    pub fn end_hold(&mut self, backup: u64) -> bool {
        self.holds.extract_if(.., |(id, _)| *id == backup).count() > 0
    }

    /// Ends the holds whose time is over at the elapsed time `now`.
    pub(super) fn expire_holds(&mut self, now: Millis) {
        self.holds.retain_mut(|(_, until)| {
            // A new leader answers reads before other hosts have confirmed its clock, which may have been far ahead.
            *until = (*until).min(now + HOLD_MAX);
            now < *until
        });
    }

    pub(super) fn holds_back(&self, proposal: &TaskProposal) -> bool {
        !self.holds.is_empty()
            && z4_tasks::involves_other_shard(&proposal.encoded)
            && !PlantedBug::BackupHoldsNothing.is_on()
    }
}
