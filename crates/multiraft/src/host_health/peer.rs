//! What the monitor knows about one other host, and about the link to it.
//!
//! TCP delivers in order, so one large packet that never arrives blocks the whole bulk lane. The urgent lane goes on,
//! and each report on it names a probe that was sent on the bulk lane. If that probe is missing and nothing else
//! arrives either, the lane is blocked. A lane that is only full keeps delivering something.

use super::report::{HealthReport, LinkProbe};

/// A host is silent after this long without a report. That is three reports.
const SILENT_MS: u64 = 700;
/// A lane is blocked after this long. TCP has repeated a lost packet by then.
const BLOCKED_MS: u64 = 400;
/// The same after a silence, because the two lanes do not connect again at the same moment.
const RECONNECT_MS: u64 = 3_000;
/// The padding of the probes on a broken link. It is more than a jumbo frame, so their arrival proves the repair.
pub(super) const JUMBO_BYTES: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Its last report, and when that arrived, unless the host is silent.
    pub(super) report: HealthReport,
    heard_ms: Option<u64>,
    /// If it waits for a test write: how many of our writes had begun when it asked.
    pub(super) awaits_write: Option<u64>,
    /// See [`HealthReport::answered`].
    pub(super) answered: u32,
    /// The number of its last probe.
    probe: u32,
    /// Since when a probe is missing, and nothing else has arrived on the bulk lane.
    missing_since_ms: Option<u64>,
    /// Whether the bulk lane has delivered anything since the host was last silent.
    is_connected: bool,
    /// Whether the bulk lane from it is blocked. A new connection delivers small messages again, so only a large probe
    /// ends this.
    pub(super) is_blocked: bool,
}

impl Peer {
    pub(super) fn hear_report(&mut self, report: HealthReport, now_ms: u64) {
        self.heard_ms = Some(now_ms);
        if report.is_of_watchdog() {
            self.report.impairment = report.impairment;
            return;
        }

        self.report = report;
        if report.probe != self.probe {
            self.missing_since_ms.get_or_insert(now_ms);
        }
    }

    pub(super) fn hear_probe(&mut self, probe: LinkProbe) {
        self.probe = probe.number;
        self.is_blocked &= probe.padding_bytes < JUMBO_BYTES;
        self.hear_bulk();
    }

    pub(super) fn hear_bulk(&mut self) {
        self.missing_since_ms = None;
        self.is_connected = true;
    }

    /// Returns whether the bulk lane has just been found blocked.
    pub(super) fn check_link(&mut self, now_ms: u64) -> bool {
        let has_fallen_silent = self.heard_ms.take_if(|heard| now_ms - *heard >= SILENT_MS).is_some();
        if has_fallen_silent {
            self.missing_since_ms = None;
            self.is_connected = false;
        }
        let Some(since) = self.missing_since_ms.filter(|_| !self.is_blocked) else { return false };

        // Without a later report, the whole host may have paused between a report and its probe.
        let limit = if self.is_connected { BLOCKED_MS } else { RECONNECT_MS };
        let has_spoken_since = self.heard_ms >= Some(since + limit * 3 / 4);
        self.is_blocked = now_ms - since >= limit && has_spoken_since;
        self.is_blocked
    }

    pub(super) fn is_heard(&self, now_ms: u64) -> bool {
        self.heard_ms.is_some_and(|heard| now_ms - heard < SILENT_MS)
    }

    /// Returns whether small messages arrive, but the bulk lane is blocked in some direction.
    pub(super) fn has_broken_link(&self, now_ms: u64) -> bool {
        self.is_heard(now_ms) && (self.is_blocked || self.report.misses_bulk)
    }
}
