//! What the simulation can ask about a running host.

use super::*;

impl SimulatedHost {
    /// Returns whether a read has failed since the start. A replica then goes back to its checkpoint, and applies
    /// entries again.
    #[must_use]
    pub fn has_seen_damage(&self) -> bool {
        self.driver.store().damage_found() > 0
    }

    /// Returns whether the host leads all its shards and has applied all their entries.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.driver.status().iter().all(|status| status.leading && status.applied == status.last)
    }

    /// Returns how far writing the oldest batch of log records has come, or `None` if there is no batch.
    #[must_use]
    pub fn stage(&self) -> Option<LogWriteStage> {
        (!self.batches.is_empty()).then_some(self.stage)
    }

    /// Returns whether a checkpoint is being written.
    #[must_use]
    pub fn is_checkpointing(&self) -> bool {
        !matches!(self.checkpoint, Checkpoint::Nothing)
    }

    /// Returns whether the log was sealed after its last batch, which proves that this batch was synced.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.sealed && self.batches.is_empty()
    }

    /// Returns whether creates are refused because the disk is nearly full.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.room.fullness() >= DiskFullness::Full
    }

    /// Returns how many segments of the log were reused since the start.
    #[must_use]
    pub fn recycled(&self) -> u64 {
        self.wal.stats().recycled
    }

    /// Returns a time that the clocks of all shards have certainly reached.
    #[must_use]
    pub fn earliest(&self) -> Millis {
        Millis(self.clock.wall().0.saturating_add_signed(-self.driver.wall_ahead_ms()).saturating_sub(2))
    }

    /// Returns a time that no shard's clock has reached yet.
    #[must_use]
    pub fn latest(&self) -> Millis {
        // When a clock is adjusted gradually, it runs at most 5 % faster.
        let undisturbed = self.latest.0 + (self.clock.monotonic_ns() - self.booted_ns) / 1_000_000 * 21 / 20;
        Millis(undisturbed.max(self.clock.wall().0).max(self.earliest().0) + 4)
    }
}
