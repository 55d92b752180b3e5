//! A turn: some reads and entries of one shard, together with the machine and the rows that they need.
//!
//! A turn owns all that it uses, so the driver can go on while it runs. The replica has *lent* its machine then. It
//! still sends heartbeats, votes and stores entries. But it proposes nothing, and its reads wait.
//!
//! # Invariants
//! - A replica has at most one turn at a time.
//! - An entry stays in `committed` until its turn has come back.
//!
//! # Not here
//! - Which shard is next: `driver/turns.rs`. On which thread a turn runs: `runner/deputy.rs`.

use std::panic::{AssertUnwindSafe, catch_unwind};

use z4_store::{ShardStore, with_urgent_reads};
use z4_types::{EntryKind, ErrorKind, LogEntry, Millis, ReplicaFault, ShardId, ShardTime};

use super::remedies::Remedies;
use super::{APPLIED_BYTES_MAX, Replica};
use crate::containment::ApplyError;
use crate::driver::DigestObserver;
use crate::machine::{AppliedState, LinearizableRead, RefusalReason, StateMachine, refuse};

/// A turn gets at most this many entries. A leader has no more in flight.
const ENTRIES_MAX: usize = z4_types::limits::PROPOSALS_INFLIGHT_MAX;

/// Work of one shard that can run on any thread. See [`crate::Driver::next_turn`].
pub struct ShardWork<M> {
    pub(crate) machine: M,
    store: ShardStore,
    now: ShardTime,
    is_leading: bool,
    reads: Vec<LinearizableRead<M>>,
    entries: Vec<LogEntry>,
    remedies: Remedies,
    /// The digest after each entry that was applied.
    digests: Vec<u64>,
    read_faults: Vec<ReplicaFault>,
    /// Why the next entry could not be applied.
    error: Option<ApplyError>,
    /// Before the turn: whether it is expected to take long. Whoever runs it sets whether it did.
    pub is_long: bool,
    /// Whether a proposal or a checkpoint waits for the shard, so that a short turn should not go to another thread.
    pub is_needed_soon: bool,
}

impl<M: StateMachine> ShardWork<M> {
    /// Returns the shard whose turn it is.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.store.id()
    }

    /// Answers the reads, and applies the entries. `is_late` is asked after each entry, and leaves the rest for the
    /// next turn.
    pub fn run(&mut self, is_late: &dyn Fn() -> bool) {
        let what = "a state machine panicked; see its message above";
        self.error = match with_urgent_reads(|| catch_unwind(AssertUnwindSafe(|| self.try_run(is_late)))) {
            Ok(result) => result.err(),
            Err(_) => Some(ReplicaFault { kind: ErrorKind::Internal, what: what.into() }.into()),
        };
    }

    fn try_run(&mut self, is_late: &dyn Fn() -> bool) -> Result<(), ApplyError> {
        for read in self.reads.drain(..) {
            let shown = AppliedState { machine: &mut self.machine, store: &mut self.store, now: self.now };
            self.read_faults.extend(read(Ok(shown)).err());
        }

        for entry in &self.entries {
            self.remedies.apply(&mut self.machine, &mut self.store, entry, self.is_leading)?;
            self.store.set_applied(entry.index, entry.term);
            self.store.note_entry(entry);
            self.digests.push(self.store.digest());
            if is_late() {
                break;
            }
        }

        if self.machine.must_read_ahead(&self.store) {
            self.machine.read_ahead(&self.store);
        }
        Ok(())
    }
}

impl<M: StateMachine> Replica<M> {
    /// Returns whether a turn has the machine and the rows.
    pub(crate) fn is_lent(&self) -> bool {
        self.store.is_lent()
    }

    /// Returns whether the replica does its work in turns. The registry does not, because the host reads it all the
    /// time, and its size is limited. A repair needs the rows at each of its steps.
    pub(crate) fn takes_turns(&self) -> bool {
        let is_special = self.shard == ShardId(0) || self.is_threaded();
        let is_in_repair = self.health.is_damaged() || self.is_paused();
        self.has_turns && !is_special && !is_in_repair
    }

    /// Returns a turn, if there is anything to do. Entries wait unless `has_memory`.
    pub(crate) fn begin_turn(&mut self, now: ShardTime, has_memory: bool) -> Option<ShardWork<M>> {
        let mut reads = Vec::new();
        if self.is_readable() {
            reads.append(&mut self.stale_reads);
        }
        while let Some(confirmed) = self.take_ready_reads() {
            reads.extend(confirmed);
        }

        // A change of members needs the consensus engine, so the driver applies it between two turns.
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.committed.iter().take(if has_memory { ENTRIES_MAX } else { 0 }) {
            if entry.kind != EntryKind::Normal
                || bytes >= APPLIED_BYTES_MAX
                || !self.health.bugs.admits(entry)
            {
                break;
            }
            bytes += entry.data.len();
            entries.push(entry.clone());
        }
        if reads.is_empty() && entries.is_empty() && !self.machine.must_read_ahead(&self.store) {
            return None;
        }

        Some(ShardWork {
            machine: self.machine.lend(),
            store: self.store.lend(),
            now,
            is_leading: self.leading,
            reads,
            entries,
            remedies: self.health.bugs.remedies.clone(),
            digests: Vec::new(),
            read_faults: Vec::new(),
            error: None,
            is_long: false,
            is_needed_soon: false,
        })
    }

    /// Takes back the machine and the rows, and notes what `turn` has applied.
    pub(crate) fn end_turn(
        &mut self,
        turn: ShardWork<M>,
        (wall, mono_ns): (Millis, u64),
        watch: &mut Option<DigestObserver>,
    ) -> Result<(), ReplicaFault> {
        // A machine that has failed halfway may not be fit for the calls that have waited.
        if let Some(ApplyError::Fault(fault)) = &turn.error
            && fault.kind != ErrorKind::Corrupt
        {
            return Err(fault.clone());
        }

        let is_own = self.has_taken_over();
        self.store = turn.store;
        self.machine.put_back(turn.machine);
        self.has_progressed = true;
        if self.installing {
            // A snapshot has arrived meanwhile. It replaces these rows, and contains these entries.
            return Ok(());
        }

        for &digest in &turn.digests {
            let entry = self.take_committed().expect("the entries of a turn stay until it is back");
            self.consensus.applied(entry.index);
            self.note_digest(&entry, digest, watch);
        }
        if !turn.digests.is_empty() && !is_own {
            self.clock.applied(self.machine.time(), wall, mono_ns);
        }

        for fault in turn.read_faults {
            self.survive_read(fault)?;
        }
        if let Some(error) = turn.error {
            self.entry_failed(error)?;
        }
        self.follow_remedies();
        Ok(())
    }

    /// Answers or refuses the stale reads that no turn will take.
    pub(crate) fn serve_stale_reads(&mut self, now: ShardTime) -> Result<(), ReplicaFault> {
        let is_for_turn = self.is_readable() && (self.takes_turns() || self.is_lent());
        if is_for_turn {
            return Ok(());
        }

        let why = if self.stopped().is_some() { RefusalReason::Stopped } else { RefusalReason::NoSuchShard };
        for read in std::mem::take(&mut self.stale_reads) {
            match self.applied(now) {
                Some(shown) => read(Ok(shown)).or_else(|fault| self.survive_read(fault))?,
                None => refuse(read, why),
            }
        }
        Ok(())
    }
}
