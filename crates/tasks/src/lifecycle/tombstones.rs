//! How a task has ended that is no longer stored.
//!
//! A program pushes a task, and then another one that must run after it. Meanwhile a worker has finished the first, and
//! it was deleted. Was it done, or cancelled? A row for every ended task would double the cost of an ack. But nearly
//! all tasks end by an ack, and the id of a task tells whether it has ever existed. So we note only the exceptions, for
//! ten minutes, among the request ids (`request_ids.rs`): a row for each task that was cancelled or has expired, and one for
//! each purged queue, with the range of the purged ids. Every other task that is gone counts as done.
//!
//! # Caveats
//! - After ten minutes, a cancelled task that was not kept looks like one that was done.
//! - A purge leaves in doubt the tasks in its range that were done before.

use z4_types::{RequestId, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::request_ids::EarlierRequest;
use crate::rows::key::Scope;
use crate::{Fault, Machine, Read, Store};

/// The ends that are remembered.
const FAILED: [(Scope, TaskState); 3] = [
    (Scope::Cancelled, TaskState::Cancelled),
    (Scope::Expired, TaskState::Expired),
    (Scope::Dead, TaskState::Dead),
];

impl Machine {
    /// Returns how a task has ended that is not stored. `None`: it has never existed, or we cannot tell. `Done` is
    /// certain only if the task was open within the last `REQUEST_WINDOW_MS`.
    ///
    /// # Errors
    /// If storage fails.
    pub fn ending(&self, store: &dyn Read, id: TaskId) -> Result<Option<TaskState>, Fault> {
        self.bucket(id.bucket()).map_or(Ok(None), |bucket| bucket.ending(store, id))
    }
}

impl Bucket {
    /// See [`Machine::ending`].
    pub(crate) fn ending(&self, store: &dyn Read, id: TaskId) -> Result<Option<TaskState>, Fault> {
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
            self.recall(store, Scope::Purged, RequestId(id.queue().into()))?
            && let [first, last] = purged.ids[..]
            && (first.counter()..=last.counter()).contains(&id.counter())
        {
            return Ok(None);
        }
        Ok(Some(TaskState::Done))
    }

    /// Notes that a task was cancelled, has expired, or was dead when its retention ended.
    pub(crate) fn write_tombstone(&mut self, store: &mut dyn Store, id: TaskId, phase: TaskState) {
        let (scope, _) = FAILED.into_iter().find(|(_, of)| *of == phase).expect("the task has failed");
        self.remember(store, scope, RequestId(id.0), None, std::iter::empty(), None);
    }

    /// Forgets how a task has ended, because it is imported.
    pub(crate) fn delete_tombstone(&mut self, store: &mut dyn Store, id: TaskId) -> Result<(), Fault> {
        for (scope, _) in FAILED {
            let at = match self.recall(store, scope, RequestId(id.0))? {
                EarlierRequest::Answered(answer) => answer.at,
                EarlierRequest::TooOld(at) => at,
                EarlierRequest::Unknown => continue,
            };
            store.delete(&crate::rows::key::request(self.id, scope, RequestId(id.0)));
            self.forget_eviction(store, at, RequestId(id.0), scope);
        }
        Ok(())
    }

    /// Notes that these open tasks of a queue were purged.
    pub(crate) fn remember_purged(
        &mut self,
        store: &mut dyn Store,
        queue: u32,
        ids: impl Iterator<Item = TaskId>,
    ) -> Result<(), Fault> {
        let (mut ids, request) = (ids.collect::<Vec<_>>(), RequestId(queue.into()));
        if ids.is_empty() {
            return Ok(());
        }
        let stale = match self.recall(store, Scope::Purged, request)? {
            EarlierRequest::Answered(earlier) => {
                ids.extend(earlier.ids);
                Some(earlier.at)
            }
            EarlierRequest::TooOld(at) => Some(at),
            EarlierRequest::Unknown => None,
        };
        ids.sort_unstable_by_key(|id| id.counter());
        self.remember(store, Scope::Purged, request, stale, [ids[0], ids[ids.len() - 1]].into_iter(), None);
        Ok(())
    }
}
