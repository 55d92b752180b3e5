//! Tells whether a read from the disk hangs, without a clock and without a list of all reads.
//!
//! Each read counts itself in the current *round*. The driver begins the next round as soon as all reads of the
//! round before the current one have ended. So one read that hangs stops the rounds, however many others succeed, and
//! reads that merely overlap do not. Sleepable RCU waits for its readers in the same way.
//!
//! A merge can wait seconds for a busy disk. But a read that blocks a whole shard is *urgent*, and has a shorter
//! timeout. So urgent reads are also counted separately.
//!
//! The rounds also tell whether lookups have often had to wait for the disk lately.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The base is cold if lookups wait this often in one round. Below that, reading ahead is not worth its CPU time.
const COLD_WAITS: usize = 8;
/// It stays cold for so many rounds. With one for each tick, that is half a minute.
const COLD_ROUNDS: usize = 300;

thread_local! {
    static IS_URGENT: Cell<bool> = const { Cell::new(false) };
}

/// See the documentation of the module.
#[derive(Default)]
pub(super) struct PendingReads {
    all: Rounds,
    urgent: Rounds,
    waits_in_round: AtomicUsize,
    cold_until_round: AtomicUsize,
}

#[derive(Default)]
struct Rounds {
    round: AtomicUsize,
    /// The unfinished reads of the even round and of the odd one.
    counts: [AtomicUsize; 2],
}

/// Runs `work`, and marks its reads as urgent for [`crate::Store::check_urgent_reads`]. `work` must not panic.
pub fn with_urgent_reads<T>(work: impl FnOnce() -> T) -> T {
    let was_urgent = IS_URGENT.replace(true);
    let result = work();
    IS_URGENT.set(was_urgent);
    result
}

impl PendingReads {
    /// Counts `read` while it runs.
    pub(super) fn during<T>(&self, read: impl FnOnce() -> T) -> T {
        self.all.during(|| if IS_URGENT.get() { self.urgent.during(read) } else { read() })
    }

    pub(super) fn note_wait(&self) {
        if self.waits_in_round.fetch_add(1, Relaxed) + 1 >= COLD_WAITS {
            self.cold_until_round.store(self.all.round.load(Relaxed) + COLD_ROUNDS, Relaxed);
        }
    }

    pub(super) fn is_cold(&self) -> bool {
        self.all.round.load(Relaxed) < self.cold_until_round.load(Relaxed)
    }

    pub(super) fn advance(&self) -> bool {
        let has_drained = self.all.advance();
        if has_drained {
            self.waits_in_round.store(0, Relaxed);
        }
        has_drained
    }

    pub(super) fn advance_urgent(&self) -> bool {
        self.urgent.advance()
    }
}

impl Rounds {
    fn during<T>(&self, read: impl FnOnce() -> T) -> T {
        let count = &self.counts[self.round.load(Relaxed) % 2];
        count.fetch_add(1, Relaxed);
        let result = read();
        count.fetch_sub(1, Relaxed);
        result
    }

    /// Begins the next round, unless a read of the previous one is still pending. Returns false in that case.
    fn advance(&self) -> bool {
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

    #[test]
    fn an_urgent_read_is_told_apart_from_others() {
        let reads = PendingReads::default();
        let hang = || reads.during(|| [reads.advance_urgent(), reads.advance_urgent()]);
        assert_eq!(with_urgent_reads(hang), [true, false]);
        assert_eq!(hang(), [true, true]);
    }
}
