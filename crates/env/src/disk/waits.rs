//! How long each thread has waited for reads from a real disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

thread_local! {
    static OWN: DiskWaitTime = DiskWaitTime(Arc::default());
}

/// The time that one thread has waited in [`File::read_noting_wait`](super::File::read_noting_wait). Other threads can
/// read it. Only finished reads are counted, so a read that hangs adds nothing.
#[derive(Debug, Clone)]
pub struct DiskWaitTime(Arc<AtomicU64>);

impl DiskWaitTime {
    /// Returns the counter of the calling thread.
    #[must_use]
    pub fn of_this_thread() -> Self {
        OWN.with(Self::clone)
    }

    /// Returns the total time in nanoseconds.
    #[must_use]
    pub fn total_ns(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Adds a wait of the calling thread.
    pub fn add(time: Duration) {
        OWN.with(|own| own.0.fetch_add(time.as_nanos() as u64, Relaxed));
    }
}
