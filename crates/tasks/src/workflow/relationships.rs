//! The rule for combining features: **an operation keeps a task's dependencies, dependents, batch and key, or it is
//! refused.**
//!
//! Several operations let one task stand in for another. A debounced push merges into a waiting task, a newer task
//! supersedes a failed one, and a copy in another queue replaces its original. The stand-in has a different id, so it
//! inherits no relationships. Each of these operations therefore asks this module first.
//!
//! # Not here
//! - Whether an imported task can rejoin its batch: `batch/part.rs`. Unknown outcomes: `lifecycle/tombstones.rs`.
//! # Caveats
//! - A dependent in another bucket still counts after it was cancelled, because its link remains.
//!
//! Sources: ADR-0070, ADR-0072.

use std::collections::BTreeSet;

use z4_machine::ReadExt as _;
use z4_types::{ClusterVersion, TaskId, TaskState};

use super::dependencies::{blockers_of, final_end, is_awaited, task_of};
use super::link::DependencyStatuses;
use crate::bucket::Bucket;
use crate::codec::RawTask;
use crate::command::OnDependencyFailure;
use crate::outcome::{CommandRefusal, KeyConflict};
use crate::rows::{State, key, read_unlabelled_body};
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Returns why `push` cannot be merged into the task `id`, which has its key.
    pub(crate) fn refuse_merge(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        push: &RawTask<'_>,
        standings: &DependencyStatuses,
    ) -> Result<Option<CommandRefusal>, ReplicaFault> {
        let key = || push.key.expect("only a push with a key is merged").name.into();
        let batch = self.batch_of(store, id)?;
        let leaves_batch =
            self.version >= ClusterVersion::SECOND && push.batch().is_some_and(|own| batch != Some(own));
        if leaves_batch && self.is_unfinished(store, id)? {
            return Ok(Some(CommandRefusal::KeyOutsideBatch { key: key(), id }));
        }
        if self.version < ClusterVersion::THIRD {
            return Ok(None);
        }

        // The push would vanish in a key window, so its batch would succeed without that work.
        if leaves_batch && !self.has_succeeded(store, id)? {
            return Ok(Some(CommandRefusal::KeyOutsideBatch { key: key(), id }));
        }

        // Cancelling the batch would discard a push that never asked to be in it.
        if batch.is_some() && batch != push.batch() {
            return Ok(Some(CommandRefusal::KeyConflict { key: key(), id, conflict: KeyConflict::Batch }));
        }

        let may_have_dependencies = push.after.is_some() || self.queue(id.queue())?.stats.blocked > 0;
        let differs = may_have_dependencies
            && self.is_unfinished(store, id)?
            && !self.has_same_dependencies(store, id, push, standings)?;
        Ok(differs.then(|| CommandRefusal::KeyConflict {
            key: key(),
            id,
            conflict: KeyConflict::Dependencies,
        }))
    }

    /// Returns whether a task waits for all that `push` would, and for nothing else that could cancel it.
    fn has_same_dependencies(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        push: &RawTask<'_>,
        standings: &DependencyStatuses,
    ) -> Result<bool, ReplicaFault> {
        let body = store
            .get(&key::body(id))?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body row")))?;
        let Some(stored) = read_unlabelled_body(&body)?.after else { return Ok(push.after.is_none()) };
        let policy = stored.on_failure;
        let wanted = BTreeSet::from_iter(push.after.iter().flat_map(|after| after.ids()));

        // Finished dependencies count too, because the handler may read their results.
        let has_same_policy = push.after.is_none_or(|after| after.on_failure == policy);
        if !has_same_policy || !wanted.is_subset(&stored.ids().collect()) {
            return Ok(false);
        }
        drop(body);

        let pending = BTreeSet::from_iter(blockers_of(store, id)?);
        if policy != OnDependencyFailure::Run {
            return Ok(pending.is_subset(&wanted));
        }

        // The task has stopped waiting for a dependency that died, but after a redrive the push would wait for it.
        let open = self.blockers(store, push, None, standings, &mut BTreeSet::new())?;
        Ok(open.is_ok_and(|open| open.iter().all(|blocker| pending.contains(&task_of(blocker.id)))))
    }

    /// Returns what would break if the task `id` were cancelled in favour of `push`.
    pub(crate) fn replacement_conflict(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        push: &RawTask<'_>,
    ) -> Result<Option<KeyConflict>, ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(None);
        }
        if self.batch_of(store, id)?.is_some_and(|batch| push.batch() != Some(batch)) {
            return Ok(Some(KeyConflict::Batch));
        }
        Ok(self.has_dependents(store, id, None)?.then_some(KeyConflict::Dependents))
    }

    /// Returns whether a task can be cancelled instead of retried, because `next` waits for its key.
    pub(super) fn can_be_superseded(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        next: TaskId,
    ) -> Result<bool, ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(true);
        }

        // If `next` were cancelled with its batch, the work of both tasks would be lost.
        let involves_batch = self.batch_of(store, id)?.is_some() || self.batch_of(store, next)?.is_some();
        Ok(!involves_batch && !self.has_dependents(store, id, Some(next))?)
    }

    /// Returns whether a task has a key, dependencies, dependents or a batch. A real dead letter arrives with none of
    /// these, but any task can be requeued, or be given the labels of a dead letter.
    pub(super) fn has_relationships(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<bool, ReplicaFault> {
        if state.has_key || state.phase() == TaskState::Blocked {
            return Ok(true);
        }
        Ok(is_awaited(store, id)? || self.is_needed(store, id)?)
    }

    /// Returns whether a batch or a dependent waits until this task succeeds, also if that takes a redrive.
    pub(crate) fn is_needed(&self, store: &dyn RowStore, id: TaskId) -> Result<bool, ReplicaFault> {
        let may_have_dependents = self.queue(id.queue())?.stats.awaited > 0;
        Ok(self.batch_of(store, id)?.is_some() || (may_have_dependents && is_awaited(store, final_end(id))?))
    }

    fn has_dependents(
        &self,
        store: &dyn RowStore,
        id: TaskId,
        except: Option<TaskId>,
    ) -> Result<bool, ReplicaFault> {
        if self.queue(id.queue())?.stats.awaited == 0 {
            return Ok(false);
        }
        let mut found = false;
        let (from, to) = key::edges(id);
        store.try_scan(&from, &to, |row, _| {
            let (_, dependent) = key::read_edge(row)?;
            found = Some(dependent) != except;
            Ok(!found)
        })?;
        Ok(found || is_awaited(store, final_end(id))?)
    }

    fn has_succeeded(&self, store: &dyn RowStore, id: TaskId) -> Result<bool, ReplicaFault> {
        Ok(self.phase(store, id)? == Some(TaskState::Done)
            && !self.is_outcome_forgotten(store, id, self.version)?)
    }

    fn is_unfinished(&self, store: &dyn RowStore, id: TaskId) -> Result<bool, ReplicaFault> {
        Ok(self.find(store, id)?.is_some_and(|found| !found.state.phase().is_finished()))
    }
}
