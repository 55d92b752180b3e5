//! Remembers which queues the numbers in task ids stand for.
//!
//! An id has the number of its queue, and a counter that grows within its bucket. Numbers are used again, but only
//! after their queue was deleted with all its tasks. So the fact "this number was that queue when the counter was *c*"
//! stays true: every task with the number and a lower counter is in that queue, or is gone. Deliveries give us such
//! facts for free, so acks need no lookup.
//!
//! Only an import breaks this rule, because it can give old counters to a new queue. So facts expire.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use z4_task_shard::Delivery;
use z4_types::{QueueName, TaskId};

/// For how many queues a fact is kept. When there are more, all are forgotten.
const FACTS_MAX: usize = 16_384;
/// How long a fact is used after it was last confirmed.
const FACT_AGE_MAX: Duration = Duration::from_secs(10);

/// For each queue number, the queue and the first counter about which nothing is known, and when that was so.
#[derive(Default)]
pub(crate) struct TaskQueues(Mutex<Facts>);

type Facts = BTreeMap<u32, (QueueName, u64, Instant)>;

impl TaskQueues {
    /// Remembers that these tasks are in `queue`.
    pub(crate) fn delivered(&self, queue: &QueueName, tasks: &[Delivery]) {
        if let Some(id) = tasks.iter().map(|task| task.pick.id).max_by_key(|id| id.counter()) {
            self.learn(id.queue(), queue, id.counter() + 1);
        }
    }

    /// Returns the queue of `id` and the first counter about which nothing is known, if that is above the counter of
    /// `id`.
    pub(crate) fn fact(&self, id: TaskId) -> Option<(QueueName, u64)> {
        let (queue, next, confirmed) = self.0.lock().get(&id.queue())?.clone();
        (id.counter() < next && confirmed.elapsed() < FACT_AGE_MAX).then_some((queue, next))
    }

    pub(crate) fn learn(&self, number: u32, queue: &QueueName, next: u64) {
        let mut facts = self.0.lock();
        if facts.len() >= FACTS_MAX {
            facts.clear();
        }
        let known = facts.get(&number).filter(|(known, ..)| known == queue).map_or(0, |(_, next, _)| *next);
        facts.insert(number, (queue.clone(), next.max(known), Instant::now()));
    }
}
