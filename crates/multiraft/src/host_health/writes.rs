//! How long the writes to this host's log take. All times are milliseconds of the monitor's clock.

/// A write that takes this long is slow. A busy spinning disk needs a third of it.
pub(super) const SLOW_MS: u64 = 100;
/// After this long without a write, the last one says nothing about the disk any more.
const IDLE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct LogWriteTimes {
    /// How many writes have begun.
    pub(super) begun: u64,
    /// When the pending write began.
    began_ms: Option<u64>,
    /// When the last write ended, and how long it took.
    ended_ms: u64,
    took_ms: u64,
}

impl LogWriteTimes {
    pub(super) fn begin(&mut self, now_ms: u64) {
        self.begun += 1;
        self.began_ms = Some(now_ms);
    }

    pub(super) fn end(&mut self, now_ms: u64) {
        self.took_ms = self.pending_ms(now_ms);
        self.ended_ms = now_ms;
        self.began_ms = None;
    }

    /// Returns how many writes have ended.
    pub(super) fn ended(&self) -> u64 {
        self.begun - u64::from(self.began_ms.is_some())
    }

    /// Returns how long the pending write has taken so far, or 0.
    pub(super) fn pending_ms(&self, now_ms: u64) -> u64 {
        self.began_ms.map_or(0, |began| now_ms - began)
    }

    /// Returns for how long nothing has been written.
    pub(super) fn unused_ms(&self, now_ms: u64) -> u64 {
        if self.began_ms.is_some() { 0 } else { now_ms - self.ended_ms }
    }

    pub(super) fn is_idle(&self, now_ms: u64) -> bool {
        self.unused_ms(now_ms) >= IDLE_MS
    }

    /// Returns how long the last write took, or the pending one if that is longer.
    pub(super) fn delay_ms(&self, now_ms: u64) -> u64 {
        self.took_ms.max(self.pending_ms(now_ms))
    }
}
