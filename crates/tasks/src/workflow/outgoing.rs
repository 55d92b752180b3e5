//! Outgoing rows: tasks on their way from a queue of this bucket to another queue.
//!
//! An entry can change only one bucket. So one that must create a task elsewhere writes a row here, and the leader
//! hands it over (`workflow/hand_over.rs`). The rows from one queue to another are next to each other, the oldest
//! first. So a target that is full costs one seek, however many rows wait for it.
//!
//! # Invariants
//! - A queue counts its outgoing rows and their bytes.
//! - A row that names a dead task has a second row that finds it by that task. Both end with the task.
//! # Not here
//! - Which dead tasks move, and what their copies look like: `workflow/dead_letters.rs`.
//!
//! Sources: ADR-0057.

use std::collections::BTreeSet;

use z4_types::limits::{ENTRY_BYTES_TARGET, OUTGOING_BYTES_MAX};
use z4_types::{BucketId, BucketSet, Millis, QueueName, TaskId};

use crate::bucket::Bucket;
use crate::codec::StoredValue as _;
use crate::command::{ErasureTarget, FollowUp, NewTask};
use crate::queue::decrease;
use crate::rows::key;
use crate::rows::stored_texts::StoredText;
use crate::workflow::dead_letters;
use crate::workflow::hand_over::{OutgoingContent, OutgoingRow, SourceRow, SourceRowId};
use crate::{ReplicaFault, RowReader, RowStore, TaskMachine};

/// How many rows are selected at a time.
const SELECTED_ROWS_MAX: usize = 1_000;
/// At how many targets of a queue the survey looks.
const SURVEYED_TARGETS_MAX: usize = 32;

/// Returns the next outgoing rows of a bucket at the wall time `now`, without those for `skipped`. Pass the last row of
/// the call before as `last`, so that all targets get their turn.
///
/// # Errors
/// If storage fails.
pub fn outgoing(
    store: &dyn RowReader,
    bucket: BucketId,
    skipped: &BTreeSet<QueueName>,
    last: Option<SourceRowId>,
    now: Millis,
) -> Result<Vec<SourceRow>, ReplicaFault> {
    let [start, end] = key::span(b'p', bucket).map(Vec::from);
    let middle = last.map_or(start.clone(), key::next_target);

    let mut selected = Vec::new();
    let mut bytes = 0;
    for (mut from, to) in [(middle.clone(), end), (start, middle)] {
        while selected.len() < SELECTED_ROWS_MAX
            && bytes < ENTRY_BYTES_TARGET
            && let Some((id, row)) = first_row(store, &from, &to)?
        {
            if skipped.contains(&row.to) {
                from = key::next_target(id);
                continue;
            }
            from = key::outgoing(SourceRowId { number: id.number + 1, ..id });

            let mut task = row.content.into_task(store, &row.to)?;
            task.count_wait(now.since(row.since));
            bytes += task.weight();
            selected.push(SourceRow { id, queue: row.to, task });
        }
    }
    Ok(selected)
}

/// Returns the row of each of the first `targets`, if it is on its way to `queue` and a withdrawal may take it. A
/// target is a follow-up, or a dead task that is moving.
///
/// # Errors
/// If storage fails.
pub fn withdrawable(
    store: &dyn RowReader,
    queue: &QueueName,
    targets: &[ErasureTarget],
) -> Result<Vec<Option<SourceRowId>>, ReplicaFault> {
    let mut answers = Vec::new();
    let mut bytes = 0;
    for &target in targets.iter().take(SELECTED_ROWS_MAX) {
        // One command deletes all rows of a receipt, so they have the limits of an offer.
        if bytes >= ENTRY_BYTES_TARGET {
            break;
        }
        let (id, dead_task) = match target {
            ErasureTarget::Outgoing(id) => (Some(id), None),
            ErasureTarget::Task(task) => (SourceRowId::load(store, &key::moving(task))?, Some(task)),
            ErasureTarget::SuccessCallback(_) | ErasureTarget::EndCallback(_) => (None, None),
        };
        let row = id.map(|id| OutgoingRow::load(store, &key::outgoing(id))).transpose()?.flatten();
        let Some(row) = row.filter(|row| row.content.dead_task() == dead_task) else {
            answers.push(None);
            continue;
        };

        // A batch would not learn that the follow-up is missing, and could succeed without it.
        answers.push(id.filter(|_| row.to == *queue && row.content.batch().is_none()));
        bytes += row.content.into_task(store, &row.to)?.weight();
    }
    Ok(answers)
}

impl OutgoingContent {
    /// Returns the task that the queue `to` gets.
    fn into_task(self, store: &dyn RowReader, to: &QueueName) -> Result<NewTask, ReplicaFault> {
        match self {
            Self::New(task) => Ok(*task),
            Self::DeadLetter(task) => dead_letters::copy(store, task, to),
            Self::SentBack(task) => dead_letters::original(store, task),
        }
    }
}

/// Returns since when the oldest outgoing row of a queue has been waiting, and for which queue.
pub(crate) fn oldest(store: &dyn RowReader, queue: u32) -> Result<Option<(Millis, QueueName)>, ReplicaFault> {
    let [mut from, to] = key::of_queue(b'p', queue);
    let mut firsts = Vec::new();
    while firsts.len() < SURVEYED_TARGETS_MAX
        && let Some((id, row)) = first_row(store, &from, &to)?
    {
        firsts.push((row.since, row.to));
        from = key::next_target(id);
    }
    Ok(firsts.into_iter().min())
}

/// Returns the queue that a dead task is on its way to.
pub(crate) fn moving_to(store: &dyn RowReader, task: TaskId) -> Result<Option<QueueName>, ReplicaFault> {
    Ok(row_of_move(store, task)?.map(|row| row.to))
}

/// Returns the outgoing row of a dead task, if it is moving.
pub(crate) fn row_of_move(store: &dyn RowReader, task: TaskId) -> Result<Option<OutgoingRow>, ReplicaFault> {
    let Some(row) = SourceRowId::load(store, &key::moving(task))? else { return Ok(None) };
    OutgoingRow::load(store, &key::outgoing(row))
}

fn first_row(
    store: &dyn RowReader,
    from: &[u8],
    to: &[u8],
) -> Result<Option<(SourceRowId, OutgoingRow)>, ReplicaFault> {
    let Some((key, row)) = OutgoingRow::scan(store, from, to, 1)?.pop() else { return Ok(None) };
    Ok(Some((key::read_outgoing(&key)?, row)))
}

impl TaskMachine {
    /// Returns the buckets with outgoing rows, batches, requeues or webhooks. Their leader has work to do for them.
    #[must_use]
    pub fn buckets_with_jobs(&self) -> BucketSet {
        let has_jobs = |bucket: &Bucket| {
            bucket.queues.iter().any(|(_, queue)| queue.stats.has_jobs())
                || self.queues_with_jobs(bucket.id).next().is_some()
        };
        self.buckets.iter().flatten().filter(|bucket| has_jobs(bucket)).map(|bucket| bucket.id).collect()
    }

    /// Returns the queues of a bucket that have a webhook, or a requeue that is running.
    pub fn queues_with_jobs(&self, bucket: BucketId) -> impl Iterator<Item = &QueueName> {
        let queues = self.bucket(bucket).into_iter().flat_map(|bucket| bucket.queues.iter());
        queues.filter_map(|(_, queue)| queue.config.as_ref()?.has_jobs().then_some(&queue.name))
    }

    /// Returns the buckets to which the last entry has added such work.
    pub fn buckets_with_new_jobs(&self) -> impl Iterator<Item = BucketId> {
        self.active
            .iter()
            .copied()
            .filter(|id| self.bucket(*id).is_some_and(|bucket| bucket.entry.has_new_jobs))
    }
}

impl Bucket {
    /// Returns why the ack of a task cannot have these follow-ups.
    pub(crate) fn refuse_follow_ups(
        &self,
        store: &dyn RowReader,
        task: TaskId,
        follow_ups: &[FollowUp],
    ) -> Result<Option<StoredText<'static>>, ReplicaFault> {
        if self.queue(task.queue())?.stats.outgoing_bytes >= OUTGOING_BYTES_MAX {
            return Ok(Some(StoredText::TooManyOutgoing));
        }

        // Only the task's own batch is certain not to finish while they are on their way.
        let own = self.batch_of(store, task)?;
        let mut batches = follow_ups.iter().filter_map(|follow_up| follow_up.task.batch());
        Ok(batches.find(|batch| Some(*batch) != own).map(StoredText::NotInBatch))
    }

    /// Sends a new task from the queue `from`.
    pub(crate) fn send(
        &mut self,
        store: &mut dyn RowStore,
        from: u32,
        follow_up: FollowUp,
    ) -> Result<(), ReplicaFault> {
        self.add_outgoing(store, from, follow_up.queue, OutgoingContent::New(Box::new(follow_up.task)))?;
        self.budget.end_step(store);
        Ok(())
    }

    pub(crate) fn add_outgoing(
        &mut self,
        store: &mut dyn RowStore,
        from: u32,
        to: QueueName,
        content: OutgoingContent,
    ) -> Result<(), ReplicaFault> {
        let id = key::outgoing_id(from, &to, self.next_token().0);
        if let Some(task) = content.dead_task() {
            id.save(store, &key::moving(task));
            self.queue_mut(from)?.stats.moving += 1;
        }
        if let Some(batch) = content.batch() {
            self.count_in_part(store, batch, |counts| counts.open += 1)?;
        }

        let value = OutgoingRow { to, since: self.time().wall, content }.to_row();
        store.insert(&key::outgoing(id), &value);
        let stats = &mut self.queue_mut(from)?.stats;
        stats.outgoing += 1;
        stats.outgoing_bytes += value.len() as u64;
        self.entry.has_new_jobs = true;
        Ok(())
    }

    /// Deletes rows whose tasks were created. Some may be gone already.
    pub(crate) fn forget_outgoing(
        &mut self,
        store: &mut dyn RowStore,
        rows: &[SourceRowId],
    ) -> Result<(), ReplicaFault> {
        let mut sent_back = Vec::new();
        for &id in rows {
            if let Some(row) = self.remove_outgoing(store, id)?
                && let Some(task) = row.content.dead_task()
            {
                self.end_moved(store, task, &row.to)?;
                if matches!(row.content, OutgoingContent::SentBack(_)) {
                    sent_back.push((task, id));
                }
            }
            // The sender relies on all rows being gone, so we go on in any case. Its offers have limited their size.
            self.budget.end_step(store);
        }
        self.count_arrivals(store, &sent_back)
    }

    /// Deletes a follow-up that is on its way, and returns whether it was there. Its batch counts it as cancelled.
    pub(crate) fn cancel_follow_up(
        &mut self,
        store: &mut dyn RowStore,
        id: SourceRowId,
    ) -> Result<bool, ReplicaFault> {
        let Some(OutgoingRow { content: OutgoingContent::New(task), .. }) =
            OutgoingRow::load(store, &key::outgoing(id))?
        else {
            return Ok(false);
        };
        self.remove_outgoing(store, id)?;
        if let Some(batch) = task.batch() {
            self.count_in_part(store, batch, |counts| counts.cancelled += 1)?;
        }
        Ok(true)
    }

    /// Calls off the move of a dead task that is ending.
    pub(crate) fn stop_moving(&mut self, store: &mut dyn RowStore, task: TaskId) -> Result<(), ReplicaFault> {
        if let Some(id) = SourceRowId::load(store, &key::moving(task))? {
            self.remove_outgoing(store, id)?;
        }
        Ok(())
    }

    fn remove_outgoing(
        &mut self,
        store: &mut dyn RowStore,
        id: SourceRowId,
    ) -> Result<Option<OutgoingRow>, ReplicaFault> {
        let row_key = key::outgoing(id);
        if key::read_bucket(&row_key) != Ok(self.id) {
            return Ok(None);
        }
        let Some(value) = store.get(&row_key)? else { return Ok(None) };
        let row = OutgoingRow::from_row(&value)?;

        let stats = &mut self.queue_mut(key::read_queue(&row_key)?)?.stats;
        decrease(&mut stats.outgoing, "outgoing")?;
        stats.outgoing_bytes = stats.outgoing_bytes.saturating_sub(value.len() as u64);
        drop(value);
        store.delete(&row_key);

        if let Some(task) = row.content.dead_task() {
            store.delete(&key::moving(task));
            decrease(&mut stats.moving, "moving")?;
        }
        if let Some(batch) = row.content.batch() {
            self.count_in_part(store, batch, |counts| counts.open = counts.open.saturating_sub(1))?;
        }
        Ok(Some(row))
    }
}
