//! Counters of tasks on the leader, for `/metrics`. Nothing depends on them.
//!
//! # Not here
//! - Backlogs. They are part of the state, and the state machine counts them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use z4_multiraft::Histogram;
use z4_tasks::ActivityCounts;
use z4_tasks::outcome::{CommandRefusal, FireScheduleResult, LeasedTask, SettleResult};
use z4_types::{Millis, QueueName};

use crate::type_stats::TypeStatsTable;

/// For how many queues there are separate counters, besides those that the operator has named.
const QUEUES_MAX: usize = 100;

/// Counters of all shards that this host leads, since the host was started.
#[derive(Debug, Default)]
pub struct TaskMetrics {
    queues: Mutex<Queues>,
    /// How many acks, nacks and the like were refused because the lease had ended, although the task still exists.
    pub stale: AtomicU64,
    /// How often a schedule has created a task.
    pub slots_fired: AtomicU64,
    /// How often a schedule has created no task, because its last task had not finished yet.
    pub slots_overlapped: AtomicU64,
    /// How often a schedule has created no task, because its time was missed by too much.
    pub slots_late: AtomicU64,
    /// How often a schedule has created no task, because its queue refused it.
    pub slots_refused: AtomicU64,
    /// The time from when a task was created or due, whichever is later, to its delivery.
    pub lateness: Histogram,
    /// The attempts, by queue and type.
    pub work: TypeStatsTable,
}

/// What happened to tasks, by queue.
///
/// The first hundred queues have counters of their own, and so have those that the operator has named. All others share
/// one. Otherwise a program that invents queue names could fill the memory of the monitoring system. A queue never
/// loses its counter again, because its count would have to vanish, or make the shared counter jump.
#[derive(Debug, Default)]
struct Queues {
    named: BTreeMap<QueueName, ActivityCounts>,
    /// How many queues in `named` got their place because they came first.
    first: usize,
    others: ActivityCounts,
}

impl Queues {
    fn count(&mut self, queue: &QueueName, tally: ActivityCounts) {
        let counted = if let Some(counted) = self.named.get_mut(queue) {
            counted
        } else if self.first < QUEUES_MAX {
            self.first += 1;
            self.named.entry(queue.clone()).or_default()
        } else {
            &mut self.others
        };
        *counted = counted.plus(tally);
    }
}

impl TaskMetrics {
    /// Counts what a log entry did to the tasks of each queue.
    pub(crate) fn applied<'a>(&self, tallies: impl Iterator<Item = (&'a QueueName, ActivityCounts)>) {
        let mut queues = None;
        for (queue, tally) in tallies {
            // The lock is taken only if there is something to count. Most entries have nothing.
            queues.get_or_insert_with(|| self.queues()).count(queue, tally);
        }
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock()
    }

    /// Gives these queues counters of their own from now on, however many other queues there are.
    pub fn always_count(&self, names: &[QueueName]) {
        let mut queues = self.queues();
        for name in names {
            queues.named.entry(name.clone()).or_default();
        }
    }

    /// Returns the counters of the queues that have their own, and those of all others together.
    #[must_use]
    pub fn by_queue(&self) -> (Vec<(QueueName, ActivityCounts)>, ActivityCounts) {
        let queues = self.queues();
        (queues.named.iter().map(|(queue, tally)| (queue.clone(), *tally)).collect(), queues.others)
    }

    /// Returns the counters of all queues together.
    #[must_use]
    pub fn totals(&self) -> ActivityCounts {
        let queues = self.queues();
        queues.named.values().fold(queues.others, |sum, tally| sum.plus(*tally))
    }

    pub(crate) fn settled(&self, results: &[Result<SettleResult, CommandRefusal>]) {
        // For the other refusals, the task had ended before: by an ack whose answer was lost, or by a cancel request.
        let stale = results.iter().filter(|result| matches!(result, Err(CommandRefusal::LeaseLost { .. })));
        self.stale.fetch_add(stale.count() as u64, Relaxed);
    }

    pub(crate) fn fired(&self, fired: FireScheduleResult) {
        match fired {
            FireScheduleResult::Created(_) => {
                self.slots_fired.fetch_add(1, Relaxed);
            }
            FireScheduleResult::Overlapped => {
                self.slots_overlapped.fetch_add(1, Relaxed);
            }
            FireScheduleResult::Late(slots) => {
                self.slots_late.fetch_add(slots, Relaxed);
            }
            FireScheduleResult::Refused => {
                self.slots_refused.fetch_add(1, Relaxed);
            }
            // A time that is kept for later is counted when it fires. One that had fired already was counted then.
            FireScheduleResult::Buffered | FireScheduleResult::Stale => {}
        }
    }

    pub(crate) fn delivered(&self, now: Millis, picks: &[LeasedTask]) {
        for pick in picks {
            let due = pick.due.max(pick.id.created_at());
            self.lateness.record_ns(now.since(due).0.saturating_mul(1_000_000));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_hundred_queues_and_the_named_ones_have_their_own_counters() {
        let metrics = TaskMetrics::default();
        let names: Vec<QueueName> =
            (0..150).map(|n| QueueName::new(&format!("q{n}")).expect("valid")).collect();
        metrics.always_count(&names[149..]);
        let one = ActivityCounts { pushed: 1, ..ActivityCounts::default() };
        for _ in 0..2 {
            metrics.applied(names.iter().map(|name| (name, one)));
        }
        let (named, others) = metrics.by_queue();
        assert_eq!((named.len(), named[0].1.pushed, others.pushed), (QUEUES_MAX + 1, 2, 98));
        assert!(named.iter().any(|(name, tally)| *name == names[149] && tally.pushed == 2));
        assert_eq!(metrics.totals().pushed, 300);
    }
}
