//! Recent tasks: the latest finished tasks, which a queue keeps unless somebody has set its retention.
//!
//! "Did my task run?" should have an answer without any setting. A retention would give one, but it adds three rows to
//! each task and removes them again, and it has no limit in bytes. So a recent task only keeps its body and its state
//! row. The tasks that end in one log entry share a row of the index, and are deleted together.
//!
//! The oldest row of a queue goes when it is a day old, or when the queue has too many tasks. The shard also has a
//! limit in bytes, which is its share of that for the cluster. Above it, the queue with the most bytes loses its oldest
//! row. So a busy queue cannot push out the one task of a nightly job.
//!
//! An ack must not read the body of its task, which a follower would have to fetch from the disk. But only the size of
//! the payload is known without it. So each queue remembers how much its tasks have at most besides that, and we count
//! this much for each. Only if it is large do we read the body.
//!
//! # Invariants
//! - A task is in the index exactly if its state has a `recent_row`, which is the number of its row there.
//! - Between entries, no queue has unwritten tasks.
//! # Not here
//! - Which queue has to delete tasks next because of their age or number: `lifecycle/retention.rs`.
//!
//! Sources: ADR-0052.

use std::collections::BinaryHeap;

use z4_machine::bug_log::WorkScope;
use z4_types::limits::{RECENT_MS_MAX, RECENT_TASKS_MAX};
use z4_types::{BucketId, DurationMs, Millis, TaskId};

use crate::bucket::Bucket;
use crate::codec::RawTask;
use crate::lifecycle::index::delete_attempts;
use crate::queue::{Queue, UnwrittenRecent};
use crate::rows::{QueueRecord, RecentRow, RecentTask, State, key};
use crate::{ReplicaFault, RowReader, RowStore, TaskMachine};

/// The tasks of a row are deleted together, so a row ends when they have this many bytes. That is at most 250 tasks.
const ROW_BYTES: u32 = 48 << 10;
/// What we count for each task besides its body and its texts: keys, the numbers of its state, and its place in the
/// index.
const TASK_OVERHEAD: usize = 192;
/// If the tasks of a queue have more than this besides their payloads, we read their exact size.
const ESTIMATED_EXTRAS_MAX: u32 = 1_024;
/// A full shard frees this part of its bytes at once, because it has to look at all queues to find the largest.
const FREED_PART: u64 = 64;
/// How many tasks an entry deletes at most to get below the limit in bytes, besides two for each that it has ended.
const TRIMMED_PER_ENTRY: u32 = 4_096;

/// Returns the recent tasks of a queue, in the order in which they have ended.
pub(crate) fn recent_tasks(store: &dyn RowReader, queue: u32) -> Result<Vec<RecentTask>, ReplicaFault> {
    // The record can be behind during an entry. Starting there still skips most of what was deleted.
    let record = store.get(&key::queue(queue))?.map(|value| QueueRecord::read(&value)).transpose()?;
    let rows = read_rows(store, queue, record.map_or(0, |record| record.recent.first_row), usize::MAX)?;
    Ok(rows.into_iter().flat_map(|(_, row)| row.tasks).collect())
}

/// Returns up to `limit` rows of a queue's index with their numbers, from the number `first` on.
pub(crate) fn read_rows(
    store: &dyn RowReader,
    queue: u32,
    first: u64,
    limit: usize,
) -> Result<Vec<(u64, RecentRow)>, ReplicaFault> {
    let mut rows = Vec::new();
    store.scan(&key::recent(queue, first), Some(&key::recent(queue, u64::MAX)), &mut |key, value| {
        rows.push(key::read_recent(key).and_then(|number| Ok((number, RecentRow::read(value)?))));
        rows.len() < limit
    })?;
    Ok(rows.into_iter().collect::<Result<_, _>>()?)
}

impl Queue {
    /// Returns when the first row of recent tasks must go, or an earlier time. `None`: there is none.
    pub(crate) fn evicts_recent_at(&self) -> Option<Millis> {
        let mut age = DurationMs(RECENT_MS_MAX);
        let mut has_too_many = self.stats.recent > RECENT_TASKS_MAX;

        // A retention that was set later also limits the tasks from before.
        if !self.effective.keeps_recent {
            let retention = self.effective.retention;
            age = age.min(retention.age);
            has_too_many |= retention.count.is_some_and(|count| self.stats.finished > count);
        }
        (self.stats.recent > 0).then(|| if has_too_many { Millis(0) } else { self.recent.oldest + age })
    }

    /// Puts the unwritten tasks of this queue, which has the given number, into a row.
    pub(crate) fn write_recent(&mut self, store: &mut dyn RowStore, number: u32) {
        if let Some(unwritten) = self.unwritten_recent.take() {
            // Put, because a deleted queue may have had the same number.
            store.put(&key::recent(number, self.recent.next_row), &unwritten.row.encode());
            self.recent.next_row += 1;
        }
    }
}

impl Bucket {
    /// Notes the size of a body that is being written. Call it before a new task is counted.
    #[inline]
    pub(crate) fn note_body(&mut self, number: u32, item: &RawTask<'_>) -> Result<(), ReplicaFault> {
        let keeps_recent = self.policies.recent_bytes > 0;
        // In cluster version 1 the queue must not be touched, because that changes the order of the writes.
        if !keeps_recent && self.queue(number)?.recent.extras_max == 0 {
            return Ok(());
        }

        let extras = (item.raw.len() - item.payload.len()) as u32;
        let Queue { stats, recent, .. } = self.queue_mut(number)?;

        if stats.backlog() + stats.dead == 0 {
            recent.extras_max = extras;
        } else if recent.extras_max > 0 {
            recent.extras_max = recent.extras_max.max(extras);
        }
        Ok(())
    }

    /// Adds a finished task to the index, and notes its row in `state`. `text_bytes` is the size of the state's texts.
    pub(crate) fn add_recent(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &mut State,
        text_bytes: usize,
    ) -> Result<(), ReplicaFault> {
        let queue = self.queue_mut(state.queue)?;
        let ended_at = state.ended_at().expect("a recent task has ended");
        let attempt_rows = state.history.places_used();

        let size_of =
            |key: &[u8]| Ok::<_, ReplicaFault>(store.get(key)?.map_or(0, |value| key.len() + value.len()));
        let mut bytes = TASK_OVERHEAD + text_bytes + state.result_bytes.unwrap_or(0) as usize;
        bytes += match queue.recent.extras_max {
            extras @ 1..=ESTIMATED_EXTRAS_MAX => (state.payload_bytes + extras) as usize,
            _ => size_of(&key::body(id))?,
        };
        for place in 0..attempt_rows {
            bytes += size_of(&key::attempt(id, place))?;
        }
        let bytes = bytes as u32;

        // Only a salvage adds tasks that have ended at different times.
        let is_closed =
            |open: &UnwrittenRecent| open.bytes + bytes > ROW_BYTES || open.row.ended_at != ended_at;
        if queue.unwritten_recent.as_deref().is_some_and(is_closed) {
            queue.write_recent(store, state.queue);
        }
        let (deliver_at, phase) = (state.deliver_at, state.phase());
        let has_result = state.result_bytes.is_some();
        let unwritten = queue.unwritten_recent.get_or_insert_default();
        unwritten.row.ended_at = ended_at;
        unwritten.row.tasks.push(RecentTask { id, deliver_at, bytes, phase, has_result, attempt_rows });
        unwritten.bytes += bytes;
        state.history.recent_row = Some(queue.recent.next_row);

        if queue.stats.recent == 0 {
            queue.recent.oldest = ended_at;
        }
        queue.stats.finished += 1;
        queue.stats.recent += 1;
        queue.recent.bytes += u64::from(bytes);
        let evict_at = queue.evicts_recent_at().expect("the queue has a recent task");
        self.recent_bytes += u64::from(bytes);
        self.evict_no_later(state.queue, evict_at)
    }

    /// Takes one task out of the row `number` of the index.
    pub(crate) fn forget_recent(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        number: u64,
    ) -> Result<(), ReplicaFault> {
        self.queue_mut(id.queue())?.write_recent(store, id.queue());
        let key = key::recent(id.queue(), number);
        let missing = || ReplicaFault::corrupt(format!("the recent task {id} is not in their index"));
        let mut row = RecentRow::read(&store.get(&key)?.ok_or_else(missing)?)?;

        let at = row.tasks.iter().position(|task| task.id == id).ok_or_else(missing)?;
        let task = row.tasks.remove(at);
        if row.tasks.is_empty() {
            store.delete(&key);
        } else {
            store.put(&key, &row.encode());
        }
        self.uncount_recent(id.queue(), &[task])
    }

    /// Deletes the first row of a queue's index with its tasks, and returns how many these were. With `only_if_due`,
    /// it may just find out that the row is newer than the record has said.
    pub(crate) fn evict_recent(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        only_if_due: bool,
    ) -> Result<u32, ReplicaFault> {
        let now = self.time().wall;
        let queue = self.queue_mut(number)?;
        queue.write_recent(store, number);
        let Some((first, row)) = read_rows(store, number, queue.recent.first_row, 1)?.pop() else {
            return Err(ReplicaFault::corrupt(format!(
                "queue {} counts recent tasks, but has none",
                queue.name
            )));
        };
        // The time never goes back, even if the clock has: the order of evictions relies on that.
        queue.recent.oldest = queue.recent.oldest.max(row.ended_at);
        if only_if_due && queue.evicts_recent_at().is_some_and(|at| at > now) {
            return Ok(0);
        }

        queue.recent.first_row = first + 1;
        store.delete(&key::recent(number, first));
        for task in &row.tasks {
            store.delete(&key::body(task.id));
        }
        for task in &row.tasks {
            store.delete(&key::state(task.id));
            delete_attempts(store, task.id, task.attempt_rows);
            if task.has_result {
                store.delete(&key::result(task.id));
            }
        }
        self.uncount_recent(number, &row.tasks)?;
        Ok(row.tasks.len() as u32)
    }

    fn uncount_recent(&mut self, number: u32, tasks: &[RecentTask]) -> Result<(), ReplicaFault> {
        let bytes: u64 = tasks.iter().map(|task| u64::from(task.bytes)).sum();
        let queue = self.queue_mut(number)?;
        if queue.stats.recent < tasks.len() as u64 || queue.recent.bytes < bytes {
            return Err(ReplicaFault::corrupt("more recent tasks than the queue record counts"));
        }

        queue.stats.recent -= tasks.len() as u64;
        queue.stats.finished -= tasks.len() as u64;
        queue.recent.bytes -= bytes;
        if queue.stats.finished == 0 {
            self.evict_by(number, None);
        }
        self.recent_bytes -= bytes;
        Ok(())
    }
}

impl TaskMachine {
    /// Returns whether the recent tasks have more bytes than the shard may keep.
    pub(crate) fn has_too_many_recent(&self) -> bool {
        self.counts.recent_bytes - self.quarantined_recent_bytes() > self.policies.recent_bytes
    }

    /// Deletes the oldest recent tasks of the largest queues, if the shard has too many.
    pub(crate) fn trim_recent(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        if !self.has_too_many_recent() {
            return Ok(());
        }
        let goal = self.policies.recent_bytes - self.policies.recent_bytes / FREED_PART
            + self.quarantined_recent_bytes();
        let ended: u32 = self
            .active
            .iter()
            .filter_map(|id| self.bucket(*id))
            .map(|bucket| bucket.evictions.kept_in_entry())
            .sum();
        let mut left = TRIMMED_PER_ENTRY + 2 * ended;

        let buckets = self
            .buckets
            .iter()
            .flatten()
            .filter(|bucket| !self.quarantine.covers(WorkScope::Cleanup(bucket.id)));
        let queues = buckets.flat_map(|bucket| bucket.queues.iter());
        let mut largest: BinaryHeap<_> = queues.map(|(number, queue)| (queue.recent.bytes, number)).collect();
        while self.counts.recent_bytes > goal && left > 0 {
            let (_, number) = largest.pop().expect("the bytes belong to some queue");
            self.visit(store, BucketId::of_queue(number), |bucket, store| {
                let evicted = bucket.isolated(WorkScope::Cleanup(bucket.id), |bucket| {
                    bucket.evict_recent(store, number, false)
                })?;
                left = left.saturating_sub(evicted.expect("quarantined buckets were left out"));
                largest.push((bucket.queue(number)?.recent.bytes, number));
                Ok(())
            })?;
        }
        Ok(())
    }
}
