//! How a task has ended that is no longer stored.
//!
//! A program pushes a task, and then another one that must run after it. Meanwhile a worker has finished the first, and
//! it was deleted. Was it done, or cancelled? A row for every ended task would double the cost of an ack. But nearly
//! all tasks end by an ack, and the id of a task tells whether it has ever existed. So we note only the exceptions, for
//! ten minutes, among the request ids (`request_ids.rs`): a row for each task that was cancelled or has expired, and
//! one for each purged queue, with the range of the purged ids.
//!
//! When such a *tombstone* expires, its id moves into a bounded summary (`counter_ranges.rs`). Other summaries have the
//! ids that the bucket has skipped, which belong to tasks that a restore has lost or an import has left out. A task
//! that is gone counts as done only if it has no tombstone and is in no summary.
//!
//! An id cannot leave a summary. So if an import brings such a task back, a row overrides the summary for ten minutes,
//! while the import adds the task's dependents. If the task fails again, its new tombstone outlasts that row.
//!
//! # Invariants
//! - A summary can err in one direction only: it may turn a success into an unknown outcome.
//! # Caveats
//! - A purge leaves in doubt the tasks in its range that were done before.
//! - Failures whose tombstones expired before cluster version 3 count as done.
//!
//! Sources: ADR-0072.

use std::collections::BTreeMap;

use z4_types::{ClusterVersion, RequestId, TaskId, TaskState};

use super::counter_ranges::{self, CounterRange};
use super::index::state_row;
use crate::bucket::Bucket;
use crate::request_ids::EarlierRequest;
use crate::rows::key::RequestScope;
use crate::rows::{RememberedResponse, key};
use crate::{ReplicaFault, RowReader, RowStore, TaskMachine};

/// The ends that are remembered.
const FAILED: [(RequestScope, TaskState); 3] = [
    (RequestScope::Cancelled, TaskState::Cancelled),
    (RequestScope::Expired, TaskState::Expired),
    (RequestScope::Dead, TaskState::Dead),
];

impl TaskMachine {
    /// Returns how a task has ended that is not stored. `None`: it has never existed, or we cannot tell. `Done` is
    /// certain only if the task was open within the last `REQUEST_WINDOW_MS`.
    ///
    /// # Errors
    /// If storage fails.
    pub fn ending(&self, store: &dyn RowReader, id: TaskId) -> Result<Option<TaskState>, ReplicaFault> {
        let Some(bucket) = self.bucket(id.bucket()) else { return Ok(None) };
        let ending = bucket.ending(store, id)?;
        let is_in_doubt =
            ending == Some(TaskState::Done) && bucket.is_outcome_forgotten(store, id, self.version)?;
        Ok(ending.filter(|_| !is_in_doubt))
    }
}

impl Bucket {
    /// See [`TaskMachine::ending`].
    pub(crate) fn ending(
        &self,
        store: &dyn RowReader,
        id: TaskId,
    ) -> Result<Option<TaskState>, ReplicaFault> {
        let was_created =
            (1..self.meta.next_counter).contains(&id.counter()) && id.created_at() <= self.meta.latest;
        if !was_created || self.queues.get(id.queue()).is_none() {
            return Ok(None);
        }
        // The id of a batch looks like that of a task that was done.
        let stats = &self.queue(id.queue())?.stats;
        if stats.batches + stats.finished_batches > 0 && crate::batch(store, id)?.is_some() {
            return Ok(None);
        }

        for (scope, phase) in FAILED {
            if let EarlierRequest::Answered(_) = self.recall(store, scope, RequestId(id.0))? {
                return Ok(Some(phase));
            }
        }
        if let EarlierRequest::Answered(purged) =
            self.recall(store, RequestScope::Purged, RequestId(id.queue().into()))?
            && let [first, last] = purged.ids[..]
            && (first.counter()..=last.counter()).contains(&id.counter())
        {
            return Ok(None);
        }
        Ok(Some(TaskState::Done))
    }

    /// Notes that a task was cancelled, has expired, or was dead when its retention ended.
    pub(crate) fn write_tombstone(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        phase: TaskState,
    ) -> Result<(), ReplicaFault> {
        let (scope, _) = FAILED.into_iter().find(|(_, of)| *of == phase).expect("the task has failed");
        self.remember(store, scope, RequestId(id.0), None, std::iter::empty(), None)
    }

    /// Makes sure that a finished task has a tombstone, unless it was done.
    pub(crate) fn ensure_tombstone(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        phase: TaskState,
    ) -> Result<(), ReplicaFault> {
        let Some((scope, _)) = FAILED.into_iter().find(|(_, of)| *of == phase) else { return Ok(()) };
        let stale = match self.recall(store, scope, RequestId(id.0))? {
            EarlierRequest::Answered(_) => return Ok(()),
            EarlierRequest::TooOld(at) => Some(at),
            EarlierRequest::Unknown => None,
        };
        self.remember(store, scope, RequestId(id.0), stale, std::iter::empty(), None)
    }

    /// Forgets how a task has ended, because it is imported.
    pub(crate) fn delete_tombstone(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
    ) -> Result<(), ReplicaFault> {
        for (scope, _) in FAILED {
            let at = match self.recall(store, scope, RequestId(id.0))? {
                EarlierRequest::Answered(answer) => answer.at,
                EarlierRequest::TooOld(at) => at,
                EarlierRequest::Unknown => continue,
            };
            store.delete(&key::request(self.id, scope, RequestId(id.0)));
            self.forget_eviction(store, at, RequestId(id.0), scope)?;
        }

        if self.version < ClusterVersion::THIRD || !self.was_ever_given_up(store, id)? {
            return Ok(());
        }
        let stale = match self.recall(store, RequestScope::Revived, RequestId(id.0))? {
            EarlierRequest::Answered(answer) => Some(answer.at),
            EarlierRequest::TooOld(at) => Some(at),
            EarlierRequest::Unknown => None,
        };
        self.remember(store, RequestScope::Revived, RequestId(id.0), stale, std::iter::empty(), None)
    }

    /// Notes that these open tasks of a queue were purged.
    pub(crate) fn remember_purged(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        ids: impl Iterator<Item = TaskId>,
    ) -> Result<(), ReplicaFault> {
        let (mut ids, request) = (ids.collect::<Vec<_>>(), RequestId(queue.into()));
        if ids.is_empty() {
            return Ok(());
        }
        let stale = match self.recall(store, RequestScope::Purged, request)? {
            EarlierRequest::Answered(earlier) => {
                ids.extend(earlier.ids);
                Some(earlier.at)
            }
            EarlierRequest::TooOld(at) => {
                self.summarize_tombstones(store, [(request, RequestScope::Purged)])?;
                Some(at)
            }
            EarlierRequest::Unknown => None,
        };
        ids.sort_unstable_by_key(|id| id.counter());
        self.remember(
            store,
            RequestScope::Purged,
            request,
            stale,
            [ids[0], ids[ids.len() - 1]].into_iter(),
            None,
        )
    }

    /// For a task that seems to be done: returns whether that is only because we no longer know better.
    pub(crate) fn is_outcome_forgotten(
        &self,
        store: &dyn RowReader,
        id: TaskId,
        version: ClusterVersion,
    ) -> Result<bool, ReplicaFault> {
        if version < ClusterVersion::THIRD || state_row(store, id)?.is_some() {
            return Ok(false);
        }
        let was_skipped = counter_ranges::contains(store, &key::skipped_ids(id.bucket()), id.counter())?;
        if was_skipped || self.predates_unrecorded_restore(store, id.counter())? {
            return Ok(true);
        }
        let revival = || self.recall(store, RequestScope::Revived, RequestId(id.0));
        Ok(self.was_ever_given_up(store, id)? && !matches!(revival()?, EarlierRequest::Answered(_)))
    }

    /// Returns whether a task may have failed, or an import may have refused it.
    fn was_ever_given_up(&self, store: &dyn RowReader, id: TaskId) -> Result<bool, ReplicaFault> {
        Ok(self.may_have_failed(store, id)?
            || counter_ranges::contains(store, &key::refused_ids(id.queue()), id.counter())?)
    }

    /// Returns whether a task may have finished in this bucket without success, however long ago.
    pub(crate) fn may_have_failed(&self, store: &dyn RowReader, id: TaskId) -> Result<bool, ReplicaFault> {
        for (scope, _) in FAILED {
            if !matches!(self.recall(store, scope, RequestId(id.0))?, EarlierRequest::Unknown) {
                return Ok(true);
            }
        }
        let was_purged = self
            .purged_range(store, id.queue())?
            .is_some_and(|(first, last)| (first..=last).contains(&id.counter()));
        Ok(was_purged || counter_ranges::contains(store, &key::forgotten_failures(id.queue()), id.counter())?)
    }

    /// Adds the tombstones among these request rows to the summaries of their queues. Call it before deleting the rows.
    pub(crate) fn summarize_tombstones(
        &self,
        store: &mut dyn RowStore,
        rows: impl IntoIterator<Item = (RequestId, RequestScope)>,
    ) -> Result<(), ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(());
        }

        let mut by_queue = BTreeMap::<u32, Vec<CounterRange>>::new();
        for (request, scope) in rows {
            match scope {
                RequestScope::Cancelled | RequestScope::Expired | RequestScope::Dead => {
                    let id = TaskId(request.0);
                    by_queue.entry(id.queue()).or_default().push((id.counter(), id.counter()));
                }
                RequestScope::Purged => {
                    let queue = request.0 as u32;
                    by_queue.entry(queue).or_default().extend(self.purged_range(store, queue)?);
                }
                RequestScope::Batch
                | RequestScope::Task
                | RequestScope::Notice
                | RequestScope::Opened
                | RequestScope::DeduplicationReset
                | RequestScope::DroppedPart
                | RequestScope::Withdrawn
                | RequestScope::Revived => {}
            }
        }

        // These rows outlive their queues, because a new queue can get the same number.
        for (queue, ranges) in by_queue {
            counter_ranges::add(store, &key::forgotten_failures(queue), ranges)?;
        }
        Ok(())
    }

    /// Records ids that may belong to tasks which this bucket does not know.
    pub(crate) fn skip_ids(
        &self,
        store: &mut dyn RowStore,
        ranges: Vec<CounterRange>,
    ) -> Result<(), ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(());
        }
        counter_ranges::add(store, &key::skipped_ids(self.id), ranges)
    }

    /// Records the ids that an import has refused. Other queues may have tasks with the same counters.
    pub(crate) fn refuse_ids(
        &self,
        store: &mut dyn RowStore,
        queue: u32,
        ranges: Vec<CounterRange>,
    ) -> Result<(), ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(());
        }
        counter_ranges::add(store, &key::refused_ids(queue), ranges)
    }

    /// Returns whether an id is older than a restore or a rescue that ran before cluster version 3, and so has left no
    /// record of the ids that it skipped.
    pub(crate) fn predates_unrecorded_restore(
        &self,
        store: &dyn RowReader,
        counter: u64,
    ) -> Result<bool, ReplicaFault> {
        let first_new = self.meta.counter_floor();
        Ok(counter < first_new
            && !counter_ranges::contains(store, &key::skipped_ids(self.id), first_new - 1)?)
    }

    /// Returns the range in a queue's purge tombstone, even if that has expired.
    fn purged_range(&self, store: &dyn RowReader, queue: u32) -> Result<Option<CounterRange>, ReplicaFault> {
        let Some(row) = store.get(&key::request(self.id, RequestScope::Purged, RequestId(queue.into())))?
        else {
            return Ok(None);
        };
        let ids = RememberedResponse::read(&row)?.ids;
        Ok(ids.first().zip(ids.last()).map(|(first, last)| (first.counter(), last.counter())))
    }
}
