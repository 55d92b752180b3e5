//! What the driver's thread does twice a second: it updates metrics, and asks for checkpoints and log files.

use std::sync::atomic::Ordering::Relaxed;

use super::{RunnerConfig, Shell};
use crate::IncidentKind;
use crate::disk_space::DiskFullness;
use crate::machine::StateMachine;

/// How often metrics are updated.
const HOUSEKEEPING_NS: u64 = 500_000_000;
/// While a replica needs the log after a snapshot, it may be this many times as long as the usual log and the snapshot
/// together.
const KEPT_LOG_FACTOR: u64 = 4;
/// How often a checkpoint is written while the disk is nearly full. The checkpoint frees the space of finished
/// tasks.
const LOW_CHECKPOINT_NS: u64 = 5_000_000_000;

impl<M: StateMachine> Shell<'_, M> {
    pub(super) fn housekeep(&mut self) {
        let now = self.shared.clock.monotonic_ns();
        let shared = self.shared;
        let metrics = &shared.metrics;
        match (self.driver.is_stalled(), self.stalled_since_ns) {
            (true, None) => self.stalled_since_ns = Some(now),
            (false, Some(since)) => {
                metrics.stalled_ns.fetch_add(now - since, Relaxed);
                self.stalled_since_ns = None;
            }
            _ => {}
        }
        self.hurry_checkpoints();
        self.look_at_disks(now);
        if now < self.housekept_ns {
            return;
        }
        self.housekept_ns = now + HOUSEKEEPING_NS;
        metrics.delta_bytes.store(self.driver.delta_bytes() as u64, Relaxed);
        metrics.wall_ahead_ms.store(self.driver.wall_ahead_ms().cast_unsigned(), Relaxed);
        let RunnerConfig { log_segments_max: usual, segment_bytes, .. } = self.config;
        let kept = |sent: u64| usual.saturating_add(sent / segment_bytes).saturating_mul(KEPT_LOG_FACTOR);
        if metrics.log_segments.load(Relaxed) > self.driver.keeps_log_for().map_or(usual, kept) {
            self.driver.want_checkpoint();
        }
        *metrics.slow_machines.lock() = self.driver.slow().collect();
        *metrics.troubles.lock() = self.driver.troubles();
        *metrics.bugs.lock() = self.driver.bugs();
        metrics.damage_found.store(self.driver.incidents(IncidentKind::Damaged), Relaxed);
        metrics.damage_repaired.store(self.driver.incidents(IncidentKind::Repaired), Relaxed);
        let fullness = self.room.fullness();
        if fullness >= DiskFullness::Full && now >= self.low_checkpoint_ns {
            self.low_checkpoint_ns = now + LOW_CHECKPOINT_NS;
            self.driver.want_checkpoint();
        }
        self.say_fullness(now);
        self.want_spares();
    }

    /// Asks for new log files, unless the disk is nearly full. The log can work without them.
    pub(super) fn want_spares(&self) {
        if self.room.fullness() < DiskFullness::Full {
            self.spares.send(());
        }
    }
}
