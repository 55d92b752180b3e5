//! Checkpoints: when one starts, what it contains, and what happens when it ends.
//!
//! # Invariants
//! - Entries are dropped from the log, and from the memory of the engine, only when a checkpoint has them on disk.

use z4_store::{CompletedCheckpoint, FrozenChanges, ShardStore};
use z4_types::{Index, ReplicaFault, ShardId};

use super::{Driver, DriverSettings};
use crate::machine::StateMachine;
use crate::worker::MachineJob;

/// The pause after a checkpoint that found the disk full.
const CHECKPOINT_RETRY_NS: u64 = 1_000_000_000;

impl<M: StateMachine> Driver<M> {
    /// Returns the changes that a new checkpoint must write, if one should start now. Write them with
    /// [`z4_store::Store::checkpoint`], then call [`Driver::checkpointed`].
    pub fn checkpoint_due(&mut self) -> Option<Vec<FrozenChanges>> {
        let waits_since_ns = self.turns.checkpoint_waits_since_ns.take();
        if self.checkpointing {
            return None;
        }
        let mono = self.mono_ns;
        match self.checkpoint_failed {
            Some(retry) if mono < retry => return None,
            Some(_) => self.checkpoint_wanted = true,
            None => {}
        }
        let aged = mono.saturating_sub(self.checkpointed_ns) >= self.settings.checkpoint_age_ns;
        if !self.checkpoint_wanted && !aged && self.delta_bytes() < self.settings.checkpoint_bytes {
            return None;
        }
        if self.checkpoint_must_wait(waits_since_ns.unwrap_or(self.unmoved_ns)) {
            return None;
        }
        self.checkpoint_wanted = false;
        self.checkpointed_ns = mono;
        let mut frozen = Vec::new();
        for local in self.replicas.values_mut() {
            // Rows that are being replaced are not worth writing.
            if !local.installing
                && let Some(set) = local.store.freeze()
            {
                frozen.push(set);
                self.memory.count(&local.store);
            }
        }
        if frozen.is_empty() {
            self.checkpoint_failed = None;
            self.tell_admission(..);
            return None;
        }
        self.checkpointing = true;
        self.pace.begin(self.frozen_bytes(), mono);
        Some(frozen)
    }

    /// Asks for a checkpoint as soon as possible, whatever the sizes: because the log is too long, or the host is
    /// stopping. It also drops the entries that were kept for other replicas.
    pub fn want_checkpoint(&mut self) {
        self.checkpoint_wanted = true;
        self.peers.retention.give_up();
    }

    /// Releases the entries that were kept for replicas which have caught up since, or for all replicas if
    /// `is_overdue`. An idle host has no next checkpoint to do that.
    pub(crate) fn release_kept_log(&mut self, is_overdue: bool) {
        if is_overdue {
            self.peers.retention.forget_followers();
        }
        for (shard, through) in self.peers.retention.compact(&mut self.replicas) {
            self.peers.release(shard, through);
        }
    }

    /// If checkpoints leave entries in the log because replicas will need them after their snapshots, returns how many
    /// bytes of these snapshots were sent.
    #[must_use]
    pub fn keeps_log_for(&self) -> Option<u64> {
        self.peers.retention.keeps_log_for()
    }

    /// Tells the driver the result of a checkpoint. Returns the indexes up to which the log is not needed any
    /// more. If the checkpoint failed, there are none, and the next checkpoint writes the same changes again.
    ///
    /// # Errors
    /// If the database cannot be read any more.
    pub fn checkpointed(
        &mut self,
        frozen: Vec<FrozenChanges>,
        done: Option<&CompletedCheckpoint>,
    ) -> Result<Vec<(ShardId, Index)>, ReplicaFault> {
        assert!(std::mem::take(&mut self.checkpointing), "a checkpoint is under way");
        let ended = self.clock.monotonic_ns();
        let retry = ended + CHECKPOINT_RETRY_NS;
        self.checkpoint_failed = done.is_none().then_some(retry);
        self.tell_admission(..);

        // There may be writes that waited for memory.
        self.dirty.extend(self.replicas.keys());

        // After a failure, the shards take their changes back for the next attempt.
        let Some(done) = done else {
            for set in frozen {
                self.between_turns(set.shard(), move |driver| {
                    driver.change_store(set.shard(), |store| store.abandoned(set));
                    Ok(())
                })?;
            }
            return Ok(Vec::new());
        };

        // The base has the frozen changes now, so their memory no longer counts.
        self.pace.end(ended);
        for local in self.replicas.values_mut() {
            local.store.installed(done);
            self.memory.count(&local.store);
        }
        for shard in done.frozen().iter().map(FrozenChanges::shard) {
            if self.is_lent(shard) {
                let done = done.clone();
                self.between_turns(shard, move |driver| {
                    driver.change_store(shard, |store| store.installed(&done));
                    // Freeing so many rows takes long, so another thread does it.
                    driver.machines.jobs.push(MachineJob::dispose(shard, done, None));
                    Ok(())
                })?;
            }
        }

        // A restart begins at these indexes, so only followers can still need the log before them.
        for set in done.frozen() {
            let shard = set.shard();
            let meta = set.meta();
            // The replica may have been removed, or may have received a newer snapshot.
            if let Some(local) = self.replicas.get_mut(&shard)
                && !local.installing
                && local.durable <= meta.applied
                && meta.applied <= local.store.meta().applied
            {
                local.durable = meta.applied;
                if local.consensus.skip_target() == Some(meta.applied) {
                    local.consensus.finish_skip();
                    self.peers.release(shard, meta.applied);
                } else {
                    self.peers.retention.checkpointed(shard, meta.applied, meta.term);
                }
            }
        }
        Ok(self.peers.retention.compact(&mut self.replicas))
    }

    /// Changes the working set of `shard`, unless its replica was removed in the meantime.
    fn change_store(&mut self, shard: ShardId, change: impl FnOnce(&mut ShardStore)) {
        if let Some(local) = self.replicas.get_mut(&shard) {
            change(&mut local.store);
            self.memory.count(&local.store);
        }
    }

    /// Returns whether the changes in memory have used up the space that they may use by now. If so, nothing is
    /// proposed or applied until the checkpoint has proceeded, or one succeeds.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        let DriverSettings { checkpoint_bytes, stall_bytes, reserve_bytes, .. } = self.settings;
        let max = checkpoint_bytes + stall_bytes;
        match (self.checkpoint_failed.is_some(), self.checkpointing) {
            (true, _) => self.delta_bytes() + self.frozen_bytes() >= max + reserve_bytes,
            (false, true) => {
                // A single large delete can take more than all the memory. The other shards must go on meanwhile.
                let room = max.saturating_sub(self.frozen_bytes()).max(stall_bytes / 8);
                self.delta_bytes() >= self.pace.share(room, self.mono_ns)
            }
            // The next pass starts a checkpoint.
            (false, false) => false,
        }
    }

    /// Returns whether memory fills up while a checkpoint is being written, or has just done so. Checkpoints should
    /// then hurry.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        if self.pace.is_flooded(self.mono_ns) {
            return true;
        }
        self.checkpointing
            && (self.pace.is_awaited() || self.delta_bytes() >= self.settings.checkpoint_bytes / 2)
    }

    /// Returns how many bytes of changes are only in memory, without those that a checkpoint is writing now.
    #[must_use]
    pub fn delta_bytes(&self) -> usize {
        self.memory.changed_bytes()
    }

    /// Returns the bytes of all changes that are not in the database on disk yet.
    #[must_use]
    pub fn unwritten_bytes(&self) -> usize {
        self.delta_bytes() + self.frozen_bytes()
    }

    /// Returns how many bytes the current checkpoint writes.
    fn frozen_bytes(&self) -> usize {
        self.memory.frozen_bytes()
    }
}
