//! A consumer's pool as a member of this process. All consumers of a program share one [`IsolationCoordinator`],
//! because one crash ends them all.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use z4_types::Millis;
use z4_worker::{IsolationCoordinator, PoolAction, PoolLimits, SlotPool};

use super::ConsumerCounts;
use crate::Task;

#[derive(Default)]
struct Shared {
    process: Mutex<IsolationCoordinator>,
    /// Wakes all consumers when something has happened that one of them may wait for.
    changed: watch::Sender<()>,
}

impl Shared {
    #[cfg(not(test))]
    fn get() -> Arc<Self> {
        static SHARED: std::sync::LazyLock<Arc<Shared>> = std::sync::LazyLock::new(Arc::default);
        Arc::clone(&SHARED)
    }

    /// Each test is a program of its own.
    #[cfg(test)]
    fn get() -> Arc<Self> {
        thread_local!(static SHARED: Arc<Shared> = Arc::default());
        SHARED.with(Arc::clone)
    }

    fn with<R>(&self, change: impl FnOnce(&mut IsolationCoordinator) -> R) -> R {
        let mut process = self.process.lock();
        let result = change(&mut process);
        if process.take_changed() {
            self.changed.send_replace(());
        }
        result
    }
}

/// What the driver and all its subscriptions write to: the pool and the counts. Dropping it takes the pool out of the
/// process.
pub(super) struct ConsumerState {
    pub(super) pool: SlotPool<Task, Bytes>,
    pub(super) counts: ConsumerCounts,
    shared: Arc<Shared>,
    /// The time at which the pool's clock shows zero.
    start: Instant,
}

impl ConsumerState {
    pub(super) fn new(rules: PoolLimits) -> Self {
        let shared = Shared::get();
        let pool = shared.with(|process| SlotPool::new(rules, process));
        Self { pool, counts: ConsumerCounts::default(), shared, start: Instant::now() }
    }

    /// Returns a channel that changes when the pool needs a step because of another one.
    pub(super) fn neighbours(&self) -> watch::Receiver<()> {
        self.shared.changed.subscribe()
    }

    pub(super) fn step(&mut self, now: Instant) -> Vec<PoolAction<Task>> {
        let now = self.millis(now);
        self.shared.with(|process| self.pool.step(process, now))
    }

    pub(super) fn timer(&self) -> Option<Instant> {
        self.pool.timer().map(|at| self.start + Duration::from_millis(at.0))
    }

    /// Returns what the pool's clock shows at `time`.
    pub(super) fn millis(&self, time: Instant) -> Millis {
        Millis(u64::try_from((time - self.start).as_millis()).unwrap_or(u64::MAX))
    }
}

impl Drop for ConsumerState {
    fn drop(&mut self) {
        self.shared.with(|process| self.pool.leave(process));
    }
}
