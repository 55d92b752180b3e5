//! Reads that need more than the rows of a task shard: settings and where they come from, waiting consumers, rates.
//!
//! # Not here
//! - Reads that need only rows. Callers use the functions of `z4-tasks` for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use z4_tasks::command::TaskRef;
use z4_tasks::{
    FailingAttempts, FailureRatio, QueueConfig, QueueSample, QueueSettings, ReplicaFault, SettingFields,
    TaskInfo, TypeHash,
};
use z4_types::{BucketId, Millis, QueueName, ShardTime};

use super::TaskShard;
use super::requests::{
    ConsumerCounts, ConsumerInfo, QueueCounts, QueueExplanation, ResolvedQueueConfig, TaskExplanation,
};
use crate::rows::ShardRowsRef;

/// How many of the types without a consumer an explanation names. Each costs a read.
const UNHANDLED_TYPES_SHOWN_MAX: usize = 5;

impl TaskShard {
    /// Returns the settings of a queue, the values that result from them, and where each field comes from.
    pub fn setup(&self, queue: &QueueName) -> ResolvedQueueConfig {
        let found = self.machine.config(queue);
        let exists = found.is_some();
        let config = found.unwrap_or_else(|| QueueConfig {
            etag: 0,
            settings: QueueSettings::default(),
            effective: Arc::new(self.machine.policies().resolve(queue.as_str(), None)),
            paused: None,
            requeues: Vec::new(),
        });
        let own = config.settings.fields();
        let source = |field: SettingFields| {
            if own.contains(field) {
                return Some((field, None));
            }
            let mut policies = self.machine.policies().matching(queue.as_str());
            let (pattern, _) = policies.find(|(_, policy)| policy.fields().contains(field))?;
            Some((field, Some(pattern.to_owned())))
        };
        let sources =
            SettingFields::ALL.names().filter_map(SettingFields::named).filter_map(source).collect();
        ResolvedQueueConfig { exists, config, sources, next_task: self.machine.next_id(queue) }
    }

    /// Returns why a task is not running, or None if it does not exist.
    pub fn explain(
        &self,
        rows: &ShardRowsRef<'_>,
        which: &TaskRef,
        now: ShardTime,
    ) -> Result<Option<TaskExplanation>, ReplicaFault> {
        let task = match which {
            TaskRef::Id(id) => z4_tasks::get(rows, *id)?,
            TaskRef::Key { queue, key } => z4_tasks::by_key(rows, queue, key)?,
        };
        let Some(task) = task else { return Ok(None) };
        let why = z4_tasks::explain(rows, &self.machine, task.id, now)?;

        let all = self.waiters(rows, &task.queue, now.wall);
        let others = match self.machine.version() >= z4_types::ClusterVersion::THIRD {
            true => self.consumers.not_handling(&task.queue, TypeHash::of(type_of(&task))),
            false => ConsumerCounts::default(),
        };
        let waiting = ConsumerCounts {
            consumers: all.consumers.saturating_sub(others.consumers),
            hungry: all.hungry.saturating_sub(others.hungry),
        };
        Ok(why.map(|why| TaskExplanation { why, task, waiting, other_consumers: others.consumers }))
    }

    /// Returns what keeps the tasks of a queue from running, or None if there is no such queue.
    pub fn held(
        &self,
        rows: &ShardRowsRef<'_>,
        queue: &QueueName,
        now: ShardTime,
    ) -> Result<Option<QueueExplanation>, ReplicaFault> {
        let Some(holds) = z4_tasks::explain_queue(rows, &self.machine, queue, now)? else { return Ok(None) };
        let waiting = self.waiters(rows, queue, now.wall);

        let parked = self.machine.parked(rows, queue)?.into_iter().flat_map(|parked| parked.ready);
        let is_unhandled =
            |task_type| self.consumers.not_handling(queue, task_type).consumers >= waiting.consumers.max(1);
        let mut unhandled_types = Vec::new();
        for (_, first) in
            parked.filter(|(task_type, _)| is_unhandled(*task_type)).take(UNHANDLED_TYPES_SHOWN_MAX)
        {
            unhandled_types.extend(z4_tasks::get(rows, first)?.map(|task| type_of(&task).to_owned()));
        }
        unhandled_types.sort_unstable();
        let throttled_consumer = self.consumers.throttled(queue).map(str::to_owned);
        Ok(Some(QueueExplanation { holds, waiting, unhandled_types, throttled_consumer }))
    }

    /// Returns the streams and the pollers of one queue or of all, without the tasks that they hold.
    pub fn consumers(&self, of: Option<&QueueName>, now: Millis) -> Vec<ConsumerInfo> {
        let (mut polls, mut all): (Vec<_>, Vec<_>) = self
            .consumers
            .list(of, self.machine.time().elapsed_at(now))
            .into_iter()
            .partition(|consumer| consumer.is_without_stream);
        let is_wanted =
            |queue: &&QueueName| of.is_none_or(|of| of == *queue) && self.machine.serves(BucketId::of(queue));
        for queue in self.pollers.queues().filter(is_wanted) {
            for (name, origin) in self.pollers.of(queue, now) {
                polls.push(ConsumerInfo::without_stream(queue.clone(), name.clone(), origin.clone()));
            }
        }

        // A poll that is waiting comes first, and has the credit.
        let mut pollers = BTreeMap::new();
        for poll in polls {
            pollers.entry((poll.queue.clone(), poll.name.clone())).or_insert(poll);
        }
        all.extend(pollers.into_values());
        all
    }

    /// Counts the consumers of a queue: its streams, and all other names that poll or hold leases.
    pub fn waiters(&self, rows: &ShardRowsRef<'_>, queue: &QueueName, now: Millis) -> ConsumerCounts {
        // If a row is damaged, the others are still worth counting.
        let holders = self.machine.holders(rows, queue).unwrap_or_default();
        let mut others: BTreeSet<&str> = holders.iter().map(String::as_str).collect();

        // The survey asks every few seconds, and an idle fleet must not cost it a visit to each worker.
        let mut streams = self.consumers.waiting(queue).consumers;
        if !others.is_empty() || self.consumers.has_polls(queue) {
            for (name, _) in self.consumers.names(queue).filter(|(_, is_poll)| !is_poll) {
                others.remove(name);
            }
            for (name, _) in self.consumers.names(queue).filter(|(_, is_poll)| *is_poll) {
                others.insert(name);
                streams -= 1;
            }
        }
        others.extend(self.pollers.of(queue, now).map(|(name, _)| name.as_str()));

        let consumers = streams + others.len() as u64;
        ConsumerCounts { consumers, hungry: self.consumers.waiting(queue).hungry.min(consumers) }
    }

    /// Adds to a reading what only the leader knows: which consumer or type fails. That may be too few tasks for the
    /// whole queue to count as failing.
    pub fn judge_types(&self, rows: &ShardRowsRef<'_>, queue: &mut QueueSample, now: Millis) {
        if queue.stats.failed + queue.stats.lease_expired == 0 {
            return;
        }
        if let Some((name, failures)) =
            self.consumers.outlier(&queue.name, self.machine.time().elapsed_at(now))
        {
            let failing = &mut queue.troubles.get_or_insert_default().failing;
            let share = FailureRatio { count: failures.into(), of: failures.into() };
            let error = failing.take().and_then(|whole| whole.error);
            *failing =
                Some(FailingAttempts { share, task_type: None, error, consumer: Some(name.to_owned()) });
            return;
        }

        let types =
            self.metrics.work.failing(&queue.name, queue.tolerance, now, &|id| z4_tasks::is_open(rows, id));
        let Some(worst) = types.into_iter().max_by_key(|failing| failing.share.count) else { return };

        // If other types fail just as much, naming one would point the wrong way.
        let failing = &mut queue.troubles.get_or_insert_default().failing;
        let has_name = worst.task_type.as_deref() != Some("");
        if failing.as_ref().is_none_or(|whole| has_name && 4 * worst.share.count >= 3 * whole.share.count) {
            *failing = Some(worst);
        }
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
        rows: &ShardRowsRef<'_>,
        queue: &QueueName,
        now: ShardTime,
    ) -> Result<Option<QueueCounts>, ReplicaFault> {
        let due = self.machine.due(rows, queue, now.wall)?;
        let rates = self.activity.rates(queue, now.elapsed, &self.machine);
        let stats = self.machine.stats(queue);
        Ok(stats.zip(due).map(|(stats, due)| QueueCounts { stats, due, rates }))
    }
}

fn type_of(task: &TaskInfo) -> &str {
    z4_types::task_type(&task.metadata).unwrap_or_default()
}
