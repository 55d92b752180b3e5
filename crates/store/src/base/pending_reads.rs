//! Tells whether a read from the disk hangs, without a clock and without a list of all reads.
//!
//! Each read counts itself in the current *round*. The driver begins the next round as soon as all reads of the
//! round before the current one have ended. So one read that hangs stops the rounds, however many others succeed, and
//! reads that merely overlap do not. Sleepable RCU waits for its readers in the same way.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct PendingReads {
    round: AtomicUsize,
    /// The unfinished reads of the even round and of the odd one.
    counts: [AtomicUsize; 2],
}

impl PendingReads {
    /// Counts `read` while it runs.
    pub(super) fn during<T>(&self, read: impl FnOnce() -> T) -> T {
        let count = &self.counts[self.round.load(Relaxed) % 2];
        count.fetch_add(1, Relaxed);
        let result = read();
        count.fetch_sub(1, Relaxed);
        result
    }

    /// Begins the next round, unless a read of the previous one is still pending. Returns false in that case.
    pub(super) fn advance(&self) -> bool {
        let next = self.round.load(Relaxed).wrapping_add(1);
        let has_drained = self.counts[next % 2].load(Relaxed) == 0;
        if has_drained {
            self.round.store(next, Relaxed);
        }
        has_drained
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_outlasts_a_round_stops_the_rounds() {
        let reads = PendingReads::default();
        for _ in 0..3 {
            assert!(reads.during(|| reads.advance()), "there is always a read, but always a new one");
        }

        reads.during(|| {
            assert!(reads.advance());
            for _ in 0..3 {
                reads.during(|| ());
                assert!(!reads.advance(), "other reads do not hide the one that hangs");
            }
        });
        assert!(reads.advance());
    }
}
