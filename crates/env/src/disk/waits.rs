//! How long each thread has waited for reads from a real disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

thread_local! {
    static OWN: DiskWaits = DiskWaits(Arc::default());
}

/// Tells any thread how long one thread has waited in [`File::read_noting_wait`](super::File::read_noting_wait). A read
/// counts when it has ended, so one that hangs does not.
#[derive(Debug, Clone)]
pub struct DiskWaits(Arc<AtomicU64>);

impl DiskWaits {
    /// Returns those of the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        OWN.with(Self::clone)
    }

    /// Returns their sum in nanoseconds.
    #[must_use]
    pub fn total_ns(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Adds a wait of the calling thread.
    pub fn add(time: Duration) {
        OWN.with(|own| own.0.fetch_add(time.as_nanos() as u64, Relaxed));
    }
}
