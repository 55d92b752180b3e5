//! Reads the numbers of all queues of a bucket, for those who watch every queue (ADR-0033).
//!
//! This is called every few seconds for each of many thousand queues. For most of them it reads only memory, because
//! the first waiting task and the counts by due time are remembered (`head.rs`, `steps.rs`).

use z4_types::{BucketId, Millis, QueueName};

use crate::machine::Machine;
use crate::stats::{DueCounts, QueueStats};
use crate::{Fault, Read};

/// The numbers of one queue at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueReading {
    /// The number of the queue. It is the same on all replicas, and another queue may get it when this one is deleted.
    pub number: u32,
    /// The name of the queue.
    pub name: QueueName,
    /// The counters.
    pub stats: QueueStats,
    /// How many tasks are due now and soon.
    pub due: DueCounts,
    /// Whether a person or the circuit breaker has paused the queue. It stays paused while the breaker tries a
    /// delivery.
    pub is_paused: bool,
    /// Whether it was the circuit breaker.
    pub is_paused_by_breaker: bool,
    /// Whether tasks are due, but a consumer would get none of them because of a pause or a limit.
    pub is_held: bool,
}

impl Machine {
    /// Calls `visit` with the numbers of each queue in a bucket at `now`, in the order of their numbers. A closed
    /// bucket has no queues.
    ///
    /// # Errors
    /// If storage fails.
    pub fn survey(
        &self,
        store: &dyn Read,
        bucket: BucketId,
        now: Millis,
        visit: &mut dyn FnMut(QueueReading),
    ) -> Result<(), Fault> {
        let Some(bucket) = self.bucket(bucket) else { return Ok(()) };
        let now = now.max(bucket.time().wall);
        for (number, queue) in bucket.queues.iter() {
            let due = bucket.due_of(store, number, now)?;
            let paused = queue.config.as_ref().and_then(|config| config.paused.as_ref());
            visit(QueueReading {
                number,
                name: queue.name.clone(),
                stats: queue.stats,
                due,
                is_paused: paused.is_some(),
                is_paused_by_breaker: paused.is_some_and(|paused| paused.until.is_some()),
                is_held: due.oldest_due.is_some()
                    && bucket.next_due(store, &queue.name)?.is_none_or(|at| at > now),
            });
        }
        Ok(())
    }
}
