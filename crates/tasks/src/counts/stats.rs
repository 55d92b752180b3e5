//! The counters of a queue.

use serde::{Deserialize, Serialize};

/// The counters of one queue, or the sums for a shard. They are part of the replicated state, so they are equal on
/// every replica.
///
/// Invariant: `pushed == waiting + blocked + leased + dead + acked + expired + cancelled`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStats {
    /// Tasks that now wait for their due time or for a consumer.
    pub waiting: u64,
    /// Tasks that consumers are working on now.
    pub leased: u64,
    /// Tasks that have failed too often and are now kept for inspection.
    pub dead: u64,
    /// Tasks that were created since the queue exists.
    pub pushed: u64,
    /// Number of times that a task was leased to a consumer, since the queue exists. This includes a few tasks that
    /// did not reach their consumer.
    pub deliveries: u64,
    /// Number of times that a task was leased again after an earlier lease, since the queue exists.
    pub redelivered: u64,
    /// Tasks that consumers have reported as done, since the queue exists.
    pub acked: u64,
    /// Number of failures that consumers have reported, since the queue exists. Together with `lease_expired` these
    /// are all failures.
    pub failed: u64,
    /// Number of leases that have expired, or whose consumer has disappeared, since the queue exists.
    pub lease_expired: u64,
    /// Tasks whose TTL has passed before they were finished, since the queue exists.
    pub expired: u64,
    /// Tasks that were cancelled or purged, since the queue exists.
    pub cancelled: u64,
    /// Finished tasks that are still stored. They are also counted in `acked`, `expired` or `cancelled`.
    pub finished: u64,
    /// Tasks that now wait for other tasks to end.
    pub blocked: u64,
    /// How many dependencies on tasks of this queue exist now. A task that waits for three others counts three
    /// times. Tasks of another bucket that were created together count as one.
    pub awaited: u64,
    /// The bytes of the payloads of all tasks that are now waiting, blocked, leased or dead.
    pub bytes: u64,
    /// How many of the `finished` tasks are kept only by default, without a retention.
    pub recent: u64,
    /// Follow-ups, callbacks and dead tasks that are now on their way to another queue.
    pub outgoing: u64,
    /// The size of their rows.
    pub outgoing_bytes: u64,
    /// Open and dead tasks that belong to a batch.
    pub in_batches: u64,
    /// Unfinished batches whose home is this queue.
    pub batches: u64,
    /// Finished batches that are still kept.
    pub finished_batches: u64,
    /// How many of the `dead` tasks are on their way to another queue. They need nobody.
    pub moving: u64,
}

impl QueueStats {
    /// How many counters a queue has.
    pub(crate) const COUNTERS: usize = 22;
    /// How many of them cluster version 1 knows.
    pub(crate) const FIRST_COUNTERS: usize = 15;
    /// The kinds of rows that the counters of outgoing rows and batches stand for.
    pub(crate) const JOB_LETTERS: [u8; 5] = *b"cgjpq";

    /// Returns the counters in the order in which they are stored.
    pub(crate) fn counters(&self) -> [u64; Self::COUNTERS] {
        let Self {
            waiting,
            leased,
            dead,
            pushed,
            deliveries,
            redelivered,
            acked,
            failed,
            lease_expired,
            expired,
            cancelled,
            finished,
            blocked,
            awaited,
            bytes,
            recent,
            outgoing,
            outgoing_bytes,
            in_batches,
            batches,
            finished_batches,
            moving,
        } = *self;
        [
            waiting,
            leased,
            dead,
            pushed,
            deliveries,
            redelivered,
            acked,
            failed,
            lease_expired,
            expired,
            cancelled,
            finished,
            blocked,
            awaited,
            bytes,
            recent,
            outgoing,
            outgoing_bytes,
            in_batches,
            batches,
            finished_batches,
            moving,
        ]
    }

    pub(crate) fn from_counters(counters: [u64; Self::COUNTERS]) -> Self {
        let [
            waiting,
            leased,
            dead,
            pushed,
            deliveries,
            redelivered,
            acked,
            failed,
            lease_expired,
            expired,
            cancelled,
            finished,
            blocked,
            awaited,
            bytes,
            recent,
            outgoing,
            outgoing_bytes,
            in_batches,
            batches,
            finished_batches,
            moving,
        ] = counters;
        Self {
            waiting,
            leased,
            dead,
            pushed,
            deliveries,
            redelivered,
            acked,
            failed,
            lease_expired,
            expired,
            cancelled,
            finished,
            blocked,
            awaited,
            bytes,
            recent,
            outgoing,
            outgoing_bytes,
            in_batches,
            batches,
            finished_batches,
            moving,
        }
    }

    /// Returns whether the leader has outgoing rows to send or batches to watch.
    pub(crate) fn has_jobs(&self) -> bool {
        self.outgoing > 0 || self.batches > 0
    }

    /// Returns the counters without those of outgoing rows and batches.
    pub(crate) fn without_jobs(self) -> Self {
        Self {
            outgoing: 0,
            outgoing_bytes: 0,
            in_batches: 0,
            batches: 0,
            finished_batches: 0,
            moving: 0,
            ..self
        }
    }

    /// Counts a row with one of the [`QueueStats::JOB_LETTERS`].
    pub(crate) fn count_job_row(&mut self, letter: u8, value: &[u8]) {
        match letter {
            b'c' => self.batches += 1,
            b'g' => self.in_batches += 1,
            b'j' => self.finished_batches += 1,
            b'q' => self.moving += 1,
            _ => {
                self.outgoing += 1;
                self.outgoing_bytes += value.len() as u64;
            }
        }
    }

    /// Subtracts a payload from `bytes`. Rows from before that counter existed have 0 there.
    pub(crate) fn forget_payload(&mut self, bytes: u32) {
        self.bytes = self.bytes.saturating_sub(bytes.into());
    }

    /// Returns the number of tasks that are still to be done: waiting, blocked or leased.
    #[must_use]
    pub fn backlog(&self) -> u64 {
        self.waiting + self.blocked + self.leased
    }

    /// Returns the sums of both sets of counters.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let (mine, theirs) = (self.counters(), other.counters());
        Self::from_counters(std::array::from_fn(|counter| mine[counter] + theirs[counter]))
    }
}

/// How many waiting tasks of a queue are due now, and how many will be due soon. The ends of these periods are
/// rounded up to steps of ten seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueCounts {
    /// Tasks that are due now. The number is exact, unless thousands of tasks become due within the present ten
    /// seconds. It can then include some that are due a few seconds from now.
    pub due: u64,
    /// Tasks that will become due within a minute.
    pub in_1_minute: u64,
    /// Tasks that will become due within five minutes, including those of the first minute.
    pub in_5_minutes: u64,
    /// Tasks that will become due within an hour, including those of the first five minutes.
    pub in_60_minutes: u64,
    /// Since when the oldest due task has been due. `None`: no task is due.
    pub oldest_due: Option<z4_types::Millis>,
}
