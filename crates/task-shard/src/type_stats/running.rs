//! Remembers the type and the consumer of each task that a leader has delivered, until its attempt ends.
//!
//! A map with an entry for each task would cost more than all the counting. But the tasks of one delivery have
//! nearly consecutive tokens, and usually end together. So there is one entry for each such batch, and it is looked up
//! once for a run of acks.
//!
//! # Caveats
//! - A new leader does not know the types of the tasks that are running. They count as the other types of their queue.
//! - We do not hear of a task that is cancelled or expires while it runs. Its batch stays until room is needed.

use std::collections::BTreeMap;

use z4_tasks::{AttemptOutcome, EndedAttempt, TypeHash};
use z4_types::{BucketId, BucketSet, LeaseToken, Millis, QueueName, TaskId};

use super::{RowId, TypeStatsTable};
use crate::ConsumerId;

/// How much memory the batches of a shard may take. Beyond that, the older half is forgotten.
const BYTES_MAX: usize = 8 << 20;
/// What a batch takes besides its rows.
const BATCH_BYTES: usize = 128;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct RunningTasks {
    /// By the number of the queue, and the first token.
    batches: BTreeMap<(u32, LeaseToken), Batch>,
    /// Invariant: the sum of [`Batch::bytes`].
    bytes: usize,
}

#[derive(Debug)]
struct Batch {
    consumer: ConsumerId,
    delivered_at: Millis,
    /// The row for each token. `None`: that attempt has ended, or the token was skipped.
    rows: Vec<Option<RowId>>,
    /// How many of them have not ended.
    open: usize,
}

impl RunningTasks {
    /// Notes the tasks of one delivery, each with its token and its type.
    pub(crate) fn delivered<'a>(
        &mut self,
        work: &TypeStatsTable,
        (number, queue): (u32, &QueueName),
        consumer: ConsumerId,
        tasks: impl ExactSizeIterator<Item = (LeaseToken, &'a str)>,
        now: Millis,
    ) {
        let mut table = work.0.lock();
        table.remove_idle(now);

        let mut tasks = tasks.peekable();
        while let Some(&(first, _)) = tasks.peek() {
            let mut rows = Vec::with_capacity(tasks.len() + tasks.len() / 16);
            let mut known = table.queues.get(queue);
            let mut open = 0;
            // A large lease skips a token now and then, which names a row of its own.
            while let Some((token, name)) =
                tasks.next_if(|(token, _)| token.0 <= first.0 + rows.len() as u64 + 1)
            {
                rows.resize((token.0 - first.0) as usize, None);
                open += 1;
                match known.and_then(|known| known.types.get(name)) {
                    Some(id) => rows.push(Some(*id)),
                    None => {
                        rows.push(Some(table.find_or_add(queue, Some(name), now)));
                        known = table.queues.get(queue);
                    }
                }
            }
            rows.shrink_to_fit();
            let batch = Batch { consumer, delivered_at: now, open, rows };
            self.bytes += batch.bytes();
            self.bytes -= self.batches.insert((number, first), batch).map_or(0, |old| old.bytes());
        }

        if self.bytes > BYTES_MAX {
            let mut times: Vec<_> = self.batches.values().map(|batch| batch.delivered_at).collect();
            let median = *times.select_nth_unstable(self.batches.len() / 2).1;
            self.retain(|_, batch| batch.delivered_at > median);
        }
    }

    /// Counts the attempts that a log entry has ended. Calls `judge` for those whose consumer is known, and gives it
    /// the type of a task that has failed, if the statistics have a row for that type.
    pub(crate) fn ended<'a>(
        &mut self,
        work: &TypeStatsTable,
        attempts: impl Iterator<Item = &'a EndedAttempt>,
        queue_of: impl Fn(TaskId) -> Option<&'a QueueName>,
        mut judge: impl FnMut(ConsumerId, AttemptOutcome, Option<TypeHash>),
        now: Millis,
    ) {
        let mut attempts = attempts.peekable();
        if attempts.peek().is_none() {
            return;
        }
        let mut table = work.0.lock();
        let mut count = |attempt: &EndedAttempt, delivery: Option<(ConsumerId, RowId)>| {
            if let Some((consumer, id)) = delivery {
                // A retry that was pushed says nothing about its worker: tasks that poll do that all the time.
                let outcome =
                    if attempt.has_pushed_retry { AttemptOutcome::Succeeded } else { attempt.outcome };
                let failed_row = table.row(id).filter(|_| outcome == AttemptOutcome::Failed);
                let failed_type = failed_row.and_then(|row| row.key.task_type.as_deref());
                judge(consumer, outcome, failed_type.map(TypeHash::of));
            }

            let id = delivery.map(|(_, id)| id).filter(|id| table.row(*id).is_some());
            if let Some(id) = id.or_else(|| Some(table.find_or_add(queue_of(attempt.id)?, None, now))) {
                table.count(id, attempt, now);
            }
        };

        while let Some(attempt) = attempts.next() {
            let queue = attempt.id.queue();
            let found = self.batches.range_mut((queue, LeaseToken(0))..=(queue, attempt.token)).next_back();
            let Some((&(_, first), batch)) = found else {
                count(attempt, None);
                continue;
            };

            let tokens = first.0..first.0 + batch.rows.len() as u64;
            let mut end = |attempt: &EndedAttempt| {
                let row = batch.take(attempt.token.0 - first.0);
                count(attempt, row.map(|row| (batch.consumer, row)));
            };
            end(attempt);
            while let Some(next) =
                attempts.next_if(|next| next.id.queue() == queue && tokens.contains(&next.token.0))
            {
                end(next);
            }
            if batch.open == 0 {
                self.bytes -= batch.bytes();
                self.batches.remove(&(queue, first));
            }
        }
    }

    /// Forgets a delivery that has not reached its consumer.
    pub(crate) fn unsent(&mut self, queue: u32, first: LeaseToken) {
        self.bytes -= self.batches.remove(&(queue, first)).map_or(0, |batch| batch.bytes());
    }

    /// Forgets the tasks of buckets that this replica no longer leads.
    pub(crate) fn forget(&mut self, buckets: &BucketSet) {
        self.retain(|queue, _| !buckets.contains(BucketId::of_queue(queue)));
    }

    fn retain(&mut self, keep: impl Fn(u32, &Batch) -> bool) {
        self.batches.retain(|(queue, _), batch| keep(*queue, batch));
        self.bytes = self.batches.values().map(Batch::bytes).sum();
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.bytes == 0
    }
}

impl Batch {
    fn take(&mut self, offset: u64) -> Option<RowId> {
        let id = self.rows.get_mut(usize::try_from(offset).ok()?)?.take()?;
        self.open -= 1;
        Some(id)
    }

    fn bytes(&self) -> usize {
        BATCH_BYTES + size_of_val(self.rows.as_slice())
    }
}
