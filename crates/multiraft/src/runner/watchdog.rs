//! Notices that the driver's thread stands still, and says so in its place.
//!
//! The driver reads rows from the disk itself, so a read that hangs stops all replicas of the host. The followers would
//! elect new leaders after their timeout. But nobody would know why, and the clients of this host would keep waiting.
//!
//! If a shard's turn hangs in a read on another thread, only that shard stops. The watchdog then tells the driver.
//!
//! The watchdog counts its own checks, not time. So it does not blame the driver for a pause of the whole process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use parking_lot::Mutex;
use z4_env::thread::Receiver;
use z4_env::{Frame, PeerNetwork, ThreadState};
use z4_store::Store;
use z4_types::ShardId;

use super::LogMode;
use crate::frame_part::FramePart;
use crate::host_health::{HealthReport, HostHealthTable, HostImpairment, ImpairmentCause};

/// The time between two checks.
const CHECK_MS: u32 = 100;
/// The driver hangs when it was blocked at so many checks in one pass. An election could begin soon after anyway.
const BLOCKED_CHECKS: u32 = 6;
/// The same if it computes, or waits for a core. The next leader would have the same work, so we wait longer.
const BUSY_CHECKS: u32 = 50;

/// What the driver's thread shows to the watchdog.
#[derive(Default)]
pub(super) struct Progress {
    /// Changes with each pass. It is odd while the driver sleeps.
    passes: AtomicU64,
}

/// See the documentation of the module.
pub(super) struct Watchdog {
    pub(super) progress: Arc<Progress>,
    pub(super) health: Arc<HostHealthTable>,
    pub(super) store: Store,
    pub(super) net: Arc<Mutex<Box<dyn PeerNetwork>>>,
    pub(super) log_mode: LogMode,
}

impl Progress {
    /// Notes that the driver has woken up, or has finished a piece of work.
    pub(super) fn note(&self) {
        self.passes.store((self.passes.load(Relaxed) | 1) + 1, Relaxed);
    }

    pub(super) fn note_sleep(&self) {
        self.passes.fetch_or(1, Relaxed);
    }
}

impl Watchdog {
    /// Watches the thread that `driver` names, until the channel is closed.
    pub(super) async fn run(&self, mut driver: Receiver<ThreadState>) {
        let Some(thread) = driver.recv().await else { return };
        // Computing takes no simulated time, so a simulated driver that stands still is blocked.
        let is_blocked = || z4_env::simulation::is_active() || thread.is_blocked();
        let mut seen = 0;
        let mut checks = 0_u32;
        let mut blocked = 0_u32;
        let mut read_checks = 0_u32;

        while matches!(
            driver.recv_timeout(Duration::from_millis(CHECK_MS.into())).await,
            Err(RecvTimeoutError::Timeout)
        ) {
            // A read can be pending at a check that succeeds, so that one counts too.
            read_checks = if self.store.check_urgent_reads() { 1 } else { read_checks.saturating_add(1) };
            let has_hung_turn = read_checks >= BLOCKED_CHECKS;
            self.health.has_hung_turn.store(has_hung_turn, Relaxed);

            let passes = self.progress.passes.load(Relaxed);
            if std::mem::replace(&mut seen, passes) != passes || passes % 2 == 1 {
                checks = 0;
                blocked = 0;
                continue;
            }

            // A driver that writes the log itself is blocked by each fsync, also when all disks are slow.
            checks += 1;
            blocked += u32::from(self.log_mode == LogMode::Thread && is_blocked());

            // If the driver runs into the same disk as the turn, the time must not begin again.
            let blocked_max = if has_hung_turn { 1 } else { BLOCKED_CHECKS };
            if blocked >= blocked_max || checks >= BUSY_CHECKS {
                self.report(checks.saturating_mul(CHECK_MS));
            }
        }
    }

    fn report(&self, delay_ms: u32) {
        let successors = self.health.verdicts.read().successors.clone();
        let impairment =
            HostImpairment { cause: ImpairmentCause::Driver, delay_ms, is_outlier: !successors.is_empty() };
        let is_new = self.health.hang.write().replace(impairment).is_none();

        let mut body = Vec::new();
        FramePart::Health(HealthReport { impairment: Some(impairment), ..HealthReport::default() })
            .encode(ShardId(0), &mut body);
        for host in &successors {
            self.net.lock().send(host, Frame { urgent: true, body: body.clone() });
        }

        // This comes last, because the log may be what hangs.
        if is_new {
            tracing::warn!("this host is impaired: {impairment}");
        }
    }
}
