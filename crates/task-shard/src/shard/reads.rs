//! Reads that need more than the rows of a task shard: settings and where they come from, waiting consumers, rates.
//!
//! # Not here
//! - Reads that need only rows. Callers use the functions of `z4-tasks` for them.

use std::sync::Arc;

use z4_tasks::command::Which;
use z4_tasks::{Fault, Fields, QueueConfig, Settings};
use z4_types::{QueueName, Time};

use super::TaskShard;
use super::requests::{ConsumerInfo, Explained, Held, QueueCounts, QueueSetup};
use crate::rows::RowsRef;

impl TaskShard {
    /// Returns the settings of a queue, the values that result from them, and where each field comes from.
    pub fn setup(&self, queue: &QueueName) -> QueueSetup {
        let found = self.machine.config(queue);
        let exists = found.is_some();
        let config = found.unwrap_or_else(|| QueueConfig {
            etag: 0,
            settings: Settings::default(),
            effective: Arc::new(self.machine.policies().resolve(queue.as_str(), None)),
            paused: None,
        });
        let own = config.settings.fields();
        let source = |field: Fields| {
            if own.contains(field) {
                return Some((field, None));
            }
            let mut policies = self.machine.policies().matching(queue.as_str());
            let (pattern, _) = policies.find(|(_, policy)| policy.fields().contains(field))?;
            Some((field, Some(pattern.to_owned())))
        };
        let sources = Fields::ALL.names().filter_map(Fields::named).filter_map(source).collect();
        QueueSetup { exists, config, sources, next_task: self.machine.next_id(queue) }
    }

    /// Returns why a task is not running, or None if it does not exist.
    pub fn explain(&self, rows: &RowsRef<'_>, which: &Which, now: Time) -> Result<Option<Explained>, Fault> {
        let task = match which {
            Which::Id(id) => z4_tasks::get(rows, *id)?,
            Which::Key { queue, key } => z4_tasks::by_key(rows, queue, key)?,
        };
        let Some(task) = task else { return Ok(None) };
        let why = z4_tasks::explain(rows, &self.machine, task.id, now)?;
        let waiting = self.consumers.waiting(&task.queue);
        Ok(why.map(|why| Explained { why, task, waiting }))
    }

    /// Returns what keeps the tasks of a queue from running, or None if there is no such queue.
    pub fn held(&self, rows: &RowsRef<'_>, queue: &QueueName, now: Time) -> Result<Option<Held>, Fault> {
        let holds = z4_tasks::explain_queue(rows, &self.machine, queue, now)?;
        Ok(holds.map(|holds| Held { holds, waiting: self.consumers.waiting(queue) }))
    }

    /// Returns the consumers of one queue or of all, without the tasks that they hold.
    pub fn consumers(&self, of: Option<&QueueName>) -> Vec<ConsumerInfo> {
        self.consumers.list(of)
    }

    /// Returns how many consumers of a queue are connected, including long polls that wait now.
    pub fn consumer_count(&self, queue: &QueueName) -> u64 {
        self.consumers.waiting(queue).consumers
    }

    /// Returns the queues that have a consumer, and at least `waiting_min` waiting tasks.
    #[must_use]
    pub fn consumed_queues(&self, waiting_min: u64) -> Vec<QueueName> {
        let is_large =
            |queue: &&QueueName| self.machine.stats(queue).is_some_and(|stats| stats.waiting >= waiting_min);
        self.consumers.queues().filter(is_large).cloned().collect()
    }

    /// Returns the counters of a queue, or None if there is no such queue.
    pub fn counts(
        &mut self,
        rows: &RowsRef<'_>,
        queue: &QueueName,
        now: Time,
    ) -> Result<Option<QueueCounts>, Fault> {
        let due = self.machine.due(rows, queue, now.wall)?;
        let rates = self.activity.rates(queue, now.elapsed, &self.machine);
        let stats = self.machine.stats(queue);
        Ok(stats.zip(due).map(|(stats, due)| QueueCounts { stats, due, rates }))
    }
}
