//! Watches the free space of the disks, warns when it runs out, and lets the log give space back.
//! `disk_space.rs` decides how full a disk is.

use std::sync::atomic::Ordering::Relaxed;

use z4_types::ReplicaFault;

use super::{Log, Shell, nanoseconds};
use crate::disk_space::{DiskFullness, StorageUsage};
use crate::machine::StateMachine;
use crate::threads::{self, LogJob};

/// How often the disks are checked while the driver has work. The reserve of a small disk can be written in a tenth
/// of a second.
const LOOK_NS: u64 = 20_000_000;
/// How often the log gives back files: usually, and while the disk is nearly full or a file is damaged.
const SHRINK_NS: u64 = 15_000_000_000;
const SHRINK_FULL_NS: u64 = 500_000_000;
/// How often the warning about a full disk is repeated.
const SAY_AGAIN_NS: u64 = 60_000_000_000;

impl<M: StateMachine> Shell<'_, M> {
    /// Checks how full the disks are, unless that was just done. If it fails, the last state is kept.
    pub(super) fn look_at_disks(&mut self, now: u64) {
        if now < self.disks_due_ns {
            return;
        }
        self.disks_due_ns = now + LOOK_NS;
        let Ok(disks) = (self.config.disks)() else { return };
        let metrics = &self.shared.metrics;
        self.room.look(
            &disks,
            &StorageUsage {
                log_room: metrics.log_room_bytes.load(Relaxed),
                in_memory: self.driver.unwritten_bytes() as u64,
            },
        );
        metrics.set_disk(self.room.fullness(), self.room.left());
        metrics.disk_size_bytes.store(disks.base.total, Relaxed);
        *metrics.fuller_disk.lock() = Some(disks.fuller());
        self.driver.admit(self.room.fullness().admission());
        self.driver.admit_snapshots(self.room.snapshot_bytes_max());
    }

    /// Lets the log remove the files that it has not needed since the last time, unless that was just done.
    pub(super) fn shrink_log(&mut self) -> Result<(), ReplicaFault> {
        let now = self.shared.clock.monotonic_ns();
        let every = if self.room.fullness() == DiskFullness::Ample
            && !self.shared.metrics.is_log_damaged.load(Relaxed)
        {
            // This also does the log's part of a vacuum.
            nanoseconds(self.config.vacuum_interval).clamp(SHRINK_FULL_NS, SHRINK_NS)
        } else {
            SHRINK_FULL_NS
        };
        if now < self.log_shrunk_ns + every {
            return Ok(());
        }
        self.log_shrunk_ns = now;
        match &mut self.log {
            Log::Inline(wal) => threads::shrink(wal, &self.shared.metrics)?,
            Log::Thread(jobs) => jobs.send(LogJob::Shrink),
        }
        Ok(())
    }

    /// Logs a warning when the disks fill up, and a message when there is space again. At the limit, every checkpoint
    /// can change the level, so each warning is given once a minute at most.
    pub(super) fn say_fullness(&mut self, now: u64) {
        let fullness = self.room.fullness();
        let changed = std::mem::replace(&mut self.fullness_seen, fullness) != fullness;
        let left_mib = self.room.left() >> 20;
        let Some(warning) = fullness.warning() else {
            if changed {
                tracing::info!(left_mib, "the disk has room again");
            }
            return;
        };
        let said_ns = &mut self.fullness_said_ns[fullness as usize];
        let due = said_ns.is_none_or(|said| now >= said + SAY_AGAIN_NS);
        if due && (changed || fullness >= DiskFullness::Full) {
            *said_ns = Some(now);
            tracing::warn!(left_mib, "{warning}");
        }
    }
}
