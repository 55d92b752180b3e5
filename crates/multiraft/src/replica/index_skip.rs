//! Keeps a rescue from using the indexes of lost entries again.
//!
//! Callers of a user's state machine store indexes, for example to resume a watch. If a new entry got the index of a
//! lost one, nobody could tell which of the two a caller means. Worse, a machine's own files may contain the lost
//! entry, and would then seem to contain the new one. So the log continues at the rescue's floor, as after a restore.
//!
//! ```text
//! … 99 100 takeover │ 102 103 are lost │ … floor │ floor + 1 …
//! ```
//! A Raft log can have a gap only behind a snapshot. So the replica that has taken over gives its rows the index of the
//! floor, writes a checkpoint, and then treats that checkpoint as a received snapshot. It starts no election before
//! then. Other survivors get a real snapshot.
//!
//! # Invariants
//! - The rows get the new index in the same step that applies the takeover. So after a crash, the base either has the
//!   new index, or the takeover is applied again.
//!
//! Sources: ADR-0038.

use z4_consensus::ForcedMembership;
use z4_types::{Index, LogEntry, ReplicaFault};

use super::Replica;
use crate::machine::StateMachine;

impl<M: StateMachine> Replica<M> {
    /// Begins to skip indexes if `entry`, which was just applied, is a takeover at the end of the log.
    pub(super) fn skip_lost_indexes(&mut self, entry: &LogEntry) -> Result<(), ReplicaFault> {
        let Some(takeover) = ForcedMembership::of(entry) else { return Ok(()) };
        let floor = Index(takeover.renewal.floor);

        // Damaged rows can be repaired only from a survivor that reaches the same index, which takes the log. But
        // damage that stays and is reported is better than a machine that silently skips new commands.
        let needs_survivor = self.store.is_damaged() && !takeover.learners.is_empty();
        let should_skip =
            self.machine.exposes_indexes() && (!needs_survivor || self.has_synced_beyond(entry.index));
        if !should_skip || entry.index != self.consensus.last() || !self.consensus.begin_skip(floor) {
            return Ok(());
        }

        // As after a snapshot, the machine must tell its watchers that they have missed events.
        self.store.set_applied(floor, entry.term);
        self.load_machine()
    }
}
