//! The part of a batch in one bucket: its counts, and the sweeps that cancel or retry its tasks.
//!
//! Each open or dead task of a batch has a small row that names the batch. So an ack need not read the task's labels,
//! and changing them changes nothing here. In a queue without such rows, the end of a task costs one comparison.

use z4_types::{BucketId, ClusterVersion, DurationMs, RequestId, TaskId, TaskState};

use super::{BatchCounts, BucketBatchState};
use crate::bucket::Bucket;
use crate::codec::StoredValue as _;
use crate::command::{NewTask, TargetTask};
use crate::queue::decrease;
use crate::request_ids::EarlierRequest;
use crate::rows::key::RequestScope;
use crate::rows::{Meta, key};
use crate::{ReplicaFault, RowReader, RowStore};

/// At how many tasks a step of a sweep looks. This takes a few milliseconds.
const SWEPT_PER_STEP: usize = 1_000;

/// Returns the part that a batch has in a bucket.
///
/// # Errors
/// If storage fails.
pub fn batch_part(
    store: &dyn RowReader,
    bucket: BucketId,
    batch: TaskId,
) -> Result<Option<BucketBatchState>, ReplicaFault> {
    BucketBatchState::load(store, &key::part(bucket, batch))
}

impl BatchCounts {
    pub(crate) fn of_state(&mut self, state: TaskState) -> &mut u64 {
        match state {
            TaskState::Waiting | TaskState::Blocked | TaskState::Leased => &mut self.open,
            TaskState::Done => &mut self.succeeded,
            TaskState::Dead => &mut self.dead,
            TaskState::Cancelled | TaskState::Expired => &mut self.cancelled,
        }
    }
}

impl Bucket {
    pub(super) fn open_part(&mut self, store: &mut dyn RowStore, batch: TaskId) -> Result<(), ReplicaFault> {
        // The caller may have read the batch just before it finished.
        let dropped = self.recall(store, RequestScope::DroppedPart, RequestId(batch.0))?;
        if batch_part(store, self.id, batch)?.is_none() && matches!(dropped, EarlierRequest::Unknown) {
            BucketBatchState::default().save(store, &key::part(self.id, batch));
            // The bucket may have no queue yet. It has rows now, so its counters must be stored.
            self.meta.next_counter = self.meta.next_counter.max(Meta::NEW.next_counter + 1);
        }
        Ok(())
    }

    pub(super) fn seal_part(
        &self,
        store: &mut dyn RowStore,
        batch: TaskId,
        revision: u64,
    ) -> Result<(), ReplicaFault> {
        if let Some(part) = batch_part(store, self.id, batch)?.filter(|part| part.revision == revision) {
            BucketBatchState { is_sealed: true, ..part }.save(store, &key::part(self.id, batch));
        }
        Ok(())
    }

    pub(super) fn unseal_part(
        &self,
        store: &mut dyn RowStore,
        batch: TaskId,
        reopening: u64,
    ) -> Result<(), ReplicaFault> {
        if let Some(part) = batch_part(store, self.id, batch)?.filter(|part| part.reopening < reopening) {
            // The new revision voids the seals that are still on their way.
            let revision = part.revision + 1;
            BucketBatchState { is_sealed: false, reopening, revision, ..part }
                .save(store, &key::part(self.id, batch));
        }
        Ok(())
    }

    /// Deletes some rows of the part's cancelled members, and the part itself when none is left.
    pub(super) fn drop_part(&mut self, store: &mut dyn RowStore, batch: TaskId) -> Result<(), ReplicaFault> {
        let Some(part) = batch_part(store, self.id, batch)? else { return Ok(()) };

        // The rows are sorted by queue, so that quotas count them. We seek to the batch in each queue that has any.
        let [mut from, end] = key::span(b'y', self.id).map(Vec::from);
        let mut left = SWEPT_PER_STEP;
        while part.counts.cancelled > 0
            && let Some((row, ())) = <()>::scan(store, &from, &end, 1)?.pop()
        {
            let queue = key::read_queue(&row)?;
            let [first, last] = [0, u128::MAX].map(|task| key::cancelled_member(queue, batch, TaskId(task)));
            for (member, ()) in <()>::scan(store, &first, &last, left)? {
                store.delete(&member);
                left -= 1;
            }
            if left == 0 {
                return Ok(());
            }
            [_, from] = key::of_queue(b'y', queue);
        }

        store.delete(&key::part(self.id, batch));
        if self.version < ClusterVersion::THIRD {
            return Ok(());
        }
        self.remember(store, RequestScope::DroppedPart, RequestId(batch.0), None, std::iter::empty(), None)
    }

    /// Returns whether a batch would wait for a task that is pushed or imported now.
    pub(crate) fn accepts_members(&self, store: &dyn RowReader, batch: TaskId) -> Result<bool, ReplicaFault> {
        Ok(batch_part(store, self.id, batch)?.is_some_and(|part| !part.is_sealed && !part.is_cancelled))
    }

    /// Counts an arriving task as cancelled if its batch is. It then needs no room, and disturbs no task with its key.
    pub(crate) fn drop_if_batch_is_cancelled(
        &self,
        store: &mut dyn RowStore,
        task: &NewTask,
    ) -> Result<bool, ReplicaFault> {
        let Some(batch) = task.batch().filter(|_| self.version >= ClusterVersion::THIRD) else {
            return Ok(false);
        };
        let is_cancelled = batch_part(store, self.id, batch)?.is_some_and(|part| part.is_cancelled);
        if is_cancelled {
            self.count_in_part(store, batch, |counts| counts.cancelled += 1)?;
        }
        Ok(is_cancelled)
    }

    /// Returns whether a batch counts this task as cancelled, and deletes that record.
    pub(crate) fn take_cancelled_member(
        &self,
        store: &mut dyn RowStore,
        batch: TaskId,
        task: TaskId,
    ) -> Result<bool, ReplicaFault> {
        Ok(<()>::take(store, &key::cancelled_member(task.queue(), batch, task))?.is_some())
    }

    /// Counts a new task in its batch, unless that has finished. One that `is_back` was counted as cancelled.
    pub(crate) fn join_batch(
        &mut self,
        store: &mut dyn RowStore,
        task: TaskId,
        batch: TaskId,
        is_back: bool,
    ) -> Result<(), ReplicaFault> {
        let Some(found) = self.find(store, task)?.filter(|found| !found.state.phase().is_finished()) else {
            return Ok(());
        };
        let count = |counts: &mut BatchCounts| {
            *counts.of_state(found.state.phase()) += 1;
            counts.cancelled = counts.cancelled.saturating_sub(is_back.into());
        };
        let Some(part) = self.count_in_part(store, batch, count)? else { return Ok(()) };

        // An imported task may have had this row before.
        if is_back || (self.version >= ClusterVersion::THIRD && found.state.may_be_imported()) {
            batch.save(store, &key::member(task));
        } else {
            store.insert(&key::member(task), &batch.to_row());
        }
        self.queue_mut(task.queue())?.stats.in_batches += 1;
        if part.is_cancelled {
            self.cancel_one(store, task, &found)?;
        }
        Ok(())
    }

    /// Returns the batch of an open or dead task.
    #[inline]
    pub(crate) fn batch_of(
        &self,
        store: &dyn RowReader,
        task: TaskId,
    ) -> Result<Option<TaskId>, ReplicaFault> {
        if self.queue(task.queue())?.stats.in_batches == 0 {
            return Ok(None);
        }
        TaskId::load(store, &key::member(task))
    }

    /// Counts that a task dies, is redriven or finishes.
    #[inline]
    pub(crate) fn count_in_batch(
        &mut self,
        store: &mut dyn RowStore,
        task: TaskId,
        from: TaskState,
        to: TaskState,
    ) -> Result<(), ReplicaFault> {
        let Some(batch) = self.batch_of(store, task)? else { return Ok(()) };
        let part = self.count_in_part(store, batch, |counts| {
            *counts.of_state(from) = counts.of_state(from).saturating_sub(1);
            *counts.of_state(to) += 1;
        })?;

        // An undo may bring the task back, long after its tombstone has expired.
        let can_return = matches!(to, TaskState::Cancelled | TaskState::Expired)
            && part.is_some_and(|part| !part.is_cancelled);
        if can_return && self.version >= ClusterVersion::THIRD {
            ().save(store, &key::cancelled_member(task.queue(), batch, task));
        }

        if to.is_finished() {
            store.delete(&key::member(task));
            decrease(&mut self.queue_mut(task.queue())?.stats.in_batches, "batch member")?;
        }
        Ok(())
    }

    /// Changes the counts of a part, if it exists, and returns it.
    pub(crate) fn count_in_part(
        &self,
        store: &mut dyn RowStore,
        batch: TaskId,
        change: impl FnOnce(&mut BatchCounts),
    ) -> Result<Option<BucketBatchState>, ReplicaFault> {
        let Some(mut part) = batch_part(store, self.id, batch)? else { return Ok(None) };
        change(&mut part.counts);
        part.revision += 1;
        part.save(store, &key::part(self.id, batch));
        Ok(Some(part))
    }

    pub(super) fn sweep(
        &mut self,
        store: &mut dyn RowStore,
        batch: TaskId,
        number: u64,
        cancels: bool,
    ) -> Result<(), ReplicaFault> {
        let Some(mut part) = batch_part(store, self.id, batch)? else { return Ok(()) };
        let [start, end] = key::span(b'g', self.id);
        let from = match part.sweep_from {
            _ if number > part.sweep => start.to_vec(),
            Some(task) => key::member(task),
            None => return Ok(()),
        };
        part.sweep = part.sweep.max(number);
        part.is_cancelled |= cancels;

        // The rows of all batches are mixed. A small one need not walk through the rest when it is done.
        let has_work = part.counts.dead > 0 || (part.is_cancelled && part.counts.open > 0);
        let members = TaskId::scan(store, &from, &end, if has_work { SWEPT_PER_STEP + 1 } else { 0 })?;
        part.sweep_from = members.get(SWEPT_PER_STEP).map(|(row, _)| key::read_id(row)).transpose()?;
        part.save(store, &key::part(self.id, batch));

        let own = members.iter().take(SWEPT_PER_STEP).filter(|(_, of)| *of == batch);
        let tasks = own.map(|(row, _)| key::read_id(row)).collect::<Result<Vec<_>, _>>()?;
        let done = self.each_within_budget(store, &tasks, |bucket, store, id| {
            let task = TargetTask::id(id, None);
            // A redrive refuses the tasks that are not dead, as it should.
            if part.is_cancelled {
                bucket.cancel_if(store, &task).map(drop)
            } else {
                bucket.redrive(store, &task, DurationMs(0)).map(drop)
            }
        })?;

        // The next step continues where the budget has run out. The counts have changed, so we read the part again.
        if let Some(&next) = tasks.get(done)
            && let Some(part) = batch_part(store, self.id, batch)?
        {
            BucketBatchState { sweep_from: Some(next), ..part }.save(store, &key::part(self.id, batch));
        }
        Ok(())
    }
}
