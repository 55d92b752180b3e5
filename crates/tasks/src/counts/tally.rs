//! What one entry did to a queue. This feeds metrics, and is not part of the replicated state.

use crate::queue::Queue;

/// Counts what happened to the tasks of a queue, for example during one log entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ActivityCounts {
    /// How many tasks were created.
    pub pushed: u64,
    /// How many times a task was delivered to a consumer.
    pub delivered: u64,
    /// How many deliveries were repeated: the task had been delivered before.
    pub redelivered: u64,
    /// How many tasks consumers reported as done.
    pub acked: u64,
    /// How many failures consumers reported, including those after which a task was dead.
    pub failed: u64,
    /// How many tasks have died: they failed or their lease expired, and they had no attempts left.
    pub dead: u64,
}

impl ActivityCounts {
    /// Returns the present counters of a queue. The difference between two of these shows what has happened in between.
    pub(crate) fn of(queue: &Queue) -> Self {
        let stats = &queue.stats;
        Self {
            pushed: stats.pushed,
            delivered: stats.deliveries,
            redelivered: stats.redelivered,
            acked: stats.acked,
            failed: stats.failed,
            dead: queue.deaths,
        }
    }

    /// Adds the numbers of two tallies.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.with(other, |mine, theirs| mine + theirs)
    }

    /// Returns what has happened since the `earlier` tally: the differences of all counters.
    pub(crate) fn since(self, earlier: Self) -> Self {
        self.with(earlier, |now, then| now.saturating_sub(then))
    }

    fn with(self, other: Self, both: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            pushed: both(self.pushed, other.pushed),
            delivered: both(self.delivered, other.delivered),
            redelivered: both(self.redelivered, other.redelivered),
            acked: both(self.acked, other.acked),
            failed: both(self.failed, other.failed),
            dead: both(self.dead, other.dead),
        }
    }
}
