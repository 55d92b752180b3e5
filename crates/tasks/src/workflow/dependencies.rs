//! Dependencies between tasks: a task can wait until others have ended.
//!
//! A task can name other tasks as its *predecessors* (`after`). As long as one of them is open, the
//! task is *blocked*. It is in no line and no group, and can only be found by its id and in lists. For each
//! predecessor there is a row, an *edge* from the predecessor to its dependent.
//!
//! A task can have a million dependents, so we cannot tell them all in the entry that ends the task. Instead, that
//! entry only adds a row which says how the task has ended, its *ending*. Its edges are then processed in small
//! steps: a few at the end of each entry, and many by each Advance. Each processed edge is deleted, and its
//! dependent waits for one task less. With the last one, the dependent becomes due. If a predecessor has failed,
//! the dependent is cancelled or continues, as its creator has chosen.
//! ```text
//!   ack of a ──▶ ending of a: done   ──▶ edge a → b1: b1 still waits for another task
//!                                        edge a → b2: that was the last one, b2 is due
//!                                        no edges left: the ending is deleted
//! ```
//! The ending also has a bound: the next unused task id. A dead task can be redriven and end again. Only dependents
//! that were created before the bound belong to this ending.
//!
//! A dependent with the policy `Wait` does not care about deaths. Its edge comes from the *final end* of the task,
//! which has an id of its own ([`final_end`]), and gets its ending only when the task finishes (ADR-0058).
//!
//! # Invariants
//! - A blocked task has at least one edge that leads to it, and counts them. Other tasks have none.
//! - The predecessor of an edge is open, or it has an ending whose bound is above the dependent, or it is in
//!   another bucket.
//! - Only tasks that were created before can be predecessors. So there are no cycles.
//! - In a queue whose tasks have no dependents, the end of a task costs only one comparison more.
//! # Not here
//! - Predecessors that have ended and are no longer stored: `lifecycle/tombstones.rs`.
//! - How the end of a task gets to a dependent in another bucket: `workflow/link.rs`.
//! # Caveats
//! - A task still counts as blocked until the edges of its predecessors have been processed.
//! - When a blocked task becomes due, its group is created even if the shard has too many groups already.

mod state;

use std::collections::BTreeSet;

use z4_machine::ReadExt as _;
use z4_machine::bug_log::WorkScope;
use z4_types::{BucketId, ClusterVersion, Millis, PlantedBug, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::codec::{ByteReader, MalformedBytes, RawTask, on_failure_byte, read_on_failure};
use crate::command::{NewTask, OnDependencyFailure};
use crate::outcome::CommandRefusal;
use crate::queue::decrease;
use crate::rows::stored_texts::StoredText;
use crate::rows::{State, key, read_unlabelled_body};
use crate::workflow::link::{DependencyStatus, DependencyStatuses};
use crate::{ReplicaFault, RowReader, RowStore};
pub(crate) use state::PendingEndings;

/// How many dependents are told at the end of each entry that a task has ended. `Advance` commands tell the rest.
const EDGES_PER_ENTRY: u32 = 64;

/// How many of the tasks that a blocked task waits for are named when somebody asks why it does not run.
pub const BLOCKERS_SHOWN_MAX: usize = 8;

/// The highest bit of the time in an id. No task has it before the year 6429.
const FINAL_END: u128 = 1 << 127;

/// Returns the id that stands for the final end of a task in edges, links and notices.
pub(crate) fn final_end(task: TaskId) -> TaskId {
    TaskId(task.0 | FINAL_END)
}

/// Returns the task that an id of [`NewTask::awaited`] is about.
#[must_use]
pub fn task_of(awaited: TaskId) -> TaskId {
    TaskId(awaited.0 & !FINAL_END)
}

impl OnDependencyFailure {
    /// Returns what a task with this policy waits for: the next end of its predecessor, or the final one.
    pub(crate) fn awaited(self, predecessor: TaskId) -> TaskId {
        if self == Self::Wait { final_end(predecessor) } else { predecessor }
    }
}

impl NewTask {
    /// Returns the ids under which the tasks in `after` are linked. They have the same queues as these.
    pub fn awaited(&self) -> impl Iterator<Item = TaskId> {
        self.after.iter().map(|id| self.on_failure.awaited(*id))
    }
}

/// Returns whether there is an edge from this id.
pub(crate) fn is_awaited(store: &dyn RowReader, id: TaskId) -> Result<bool, ReplicaFault> {
    let mut is_awaited = false;
    let (from, to) = key::edges(id);
    store.scan(&from, Some(&to), &mut |_, _| {
        is_awaited = true;
        false
    })?;
    Ok(is_awaited)
}

/// How a task has ended, from the view of the tasks that wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DependencyOutcome {
    /// A consumer has acked the task.
    Done = 1,
    /// The task is dead, was cancelled or purged, or has expired.
    Failed = 2,
}

/// An open task for which a new task has to wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenDependency {
    pub(crate) id: TaskId,
    /// The number of its link, if it is in another bucket.
    pub(crate) link: Option<u64>,
}

/// Reads the value of an edge from a task of another bucket: what happens if that task fails, and the number of the
/// link.
pub(crate) fn read_linked_edge(value: &[u8]) -> Result<(OnDependencyFailure, u64), MalformedBytes> {
    let mut reader = ByteReader::new(value);
    let edge = (read_on_failure(reader.u8("failure policy")?)?, reader.u64("link")?);
    reader.end("bytes behind an edge").map(|()| edge)
}

/// Reads the value of the row that links a task to one that waits for it: what happens to the waiting task if the
/// other one fails.
pub(crate) fn read_edge(value: &[u8]) -> Result<OnDependencyFailure, MalformedBytes> {
    match value {
        [byte] => read_on_failure(*byte),
        _ => Err(MalformedBytes("the value of a dependency edge must be one byte")),
    }
}

/// Reads the value of the row that says how a task has ended.
pub(crate) fn read_ending(value: &[u8]) -> Result<DependencyOutcome, MalformedBytes> {
    match value {
        [1] => Ok(DependencyOutcome::Done),
        [2] => Ok(DependencyOutcome::Failed),
        _ => Err(MalformedBytes("unknown ending")),
    }
}

impl Bucket {
    /// Returns which tasks a new task has to wait for, without those that have ended, or the reason why the task
    /// cannot be created. `replaced` is a task that will be cancelled because the new one has the same key.
    ///
    /// `known_open` collects the tasks that this command has found open. Each lookup can read a payload, and all tasks
    /// of a batch may wait for the same ones.
    pub(crate) fn blockers(
        &mut self,
        store: &mut dyn RowStore,
        item: &RawTask<'_>,
        replaced: Option<TaskId>,
        standings: &DependencyStatuses,
        known_open: &mut BTreeSet<TaskId>,
    ) -> Result<Result<Vec<OpenDependency>, CommandRefusal>, ReplicaFault> {
        let mut open: Vec<OpenDependency> = Vec::new();
        let Some(after) = &item.after else { return Ok(Ok(open)) };
        // A predecessor that is named twice has only one edge.
        let mut seen = BTreeSet::new();
        for task in after.ids().filter(|task| seen.insert(after.on_failure.awaited(*task))) {
            let id = after.on_failure.awaited(task);
            if id.bucket() != self.id {
                match standings.get(&id) {
                    None => return Ok(Err(CommandRefusal::AfterElsewhere(task))),
                    Some(DependencyStatus::Unknown) => return Ok(Err(CommandRefusal::AfterUnknown(task))),
                    Some(DependencyStatus::Failed) if after.on_failure != OnDependencyFailure::Run => {
                        return Ok(Err(CommandRefusal::AfterFailed(task)));
                    }
                    Some(DependencyStatus::Forgotten) if after.on_failure != OnDependencyFailure::Run => {
                        return Ok(Err(CommandRefusal::AfterForgotten(task)));
                    }
                    Some(DependencyStatus::Failed | DependencyStatus::Forgotten | DependencyStatus::Done) => {
                    }
                    Some(DependencyStatus::Open(link)) => open.push(OpenDependency { id, link: Some(*link) }),
                }
                continue;
            }
            if id.counter() >= self.meta.next_counter {
                return Ok(Err(CommandRefusal::AfterFuture(task)));
            }
            // A caller can forge the id of a final end. It would name a task without being equal to `replaced`.
            if task != task_of(task) && self.version >= ClusterVersion::THIRD {
                return Ok(Err(CommandRefusal::AfterUnknown(task)));
            }
            if known_open.contains(&id) && replaced != Some(task) {
                open.push(OpenDependency { id, link: None });
                continue;
            }
            let Some(phase) = self.phase_for_dependent(store, id)? else {
                return Ok(Err(CommandRefusal::AfterUnknown(task)));
            };
            match phase {
                _ if replaced == Some(task) => {}
                TaskState::Leased if PlantedBug::BlockedTaskRuns.is_on() => continue,
                TaskState::Waiting | TaskState::Leased | TaskState::Blocked => {
                    known_open.insert(id);
                    open.push(OpenDependency { id, link: None });
                    continue;
                }
                TaskState::Done
                    if after.on_failure != OnDependencyFailure::Run
                        && self.is_outcome_forgotten(store, task, self.version)? =>
                {
                    return Ok(Err(CommandRefusal::AfterForgotten(task)));
                }
                TaskState::Done => continue,
                TaskState::Dead | TaskState::Cancelled | TaskState::Expired => {}
            }
            if after.on_failure != OnDependencyFailure::Run {
                return Ok(Err(CommandRefusal::AfterFailed(task)));
            }
        }
        Ok(Ok(open))
    }

    /// Returns the state of a task, also if it has ended and is no longer stored. For its final end, a dead task is
    /// still waiting.
    pub(crate) fn phase(&self, store: &dyn RowStore, id: TaskId) -> Result<Option<TaskState>, ReplicaFault> {
        let task = task_of(id);
        if task != id && self.version >= ClusterVersion::SECOND {
            let phase = self.phase(store, task)?;
            let can_be_redriven = phase == Some(TaskState::Dead)
                && self.find(store, task)?.is_some()
                && self.refuse_if_moving(store, task)?.is_none();
            return Ok(if can_be_redriven { Some(TaskState::Waiting) } else { phase });
        }
        self.find(store, id)?.map_or_else(|| self.ending(store, id), |found| Ok(Some(found.state.phase())))
    }

    /// Does the same as [`Bucket::phase`] for a new dependent, which may need the task's result.
    pub(crate) fn phase_for_dependent(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
    ) -> Result<Option<TaskState>, ReplicaFault> {
        let phase = self.phase(store, id)?;
        if phase == Some(TaskState::Done) && id == final_end(id) {
            self.keep_result(store, task_of(id))?;
        }
        Ok(phase)
    }

    /// Adds an edge from each of a new task's open dependencies.
    pub(crate) fn add_edges(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        blockers: &[OpenDependency],
        on_failure: OnDependencyFailure,
    ) -> Result<(), ReplicaFault> {
        let policy = [on_failure_byte(on_failure)];
        for &OpenDependency { id: predecessor, link } in blockers {
            if let Some(link) = link {
                store.insert(
                    &key::linked_edge(self.id, predecessor, id),
                    &[&policy[..], &link.to_le_bytes()].concat(),
                );
            } else {
                store.insert(&key::edge(predecessor, id), &policy);
                self.queue_mut(predecessor.queue())?.stats.awaited += 1;
            }
        }

        Ok(())
    }

    /// Removes the edges from other tasks to a blocked task, because it no longer waits for them.
    pub(crate) fn remove_edges(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        decrease(&mut self.queue_mut(state.queue)?.stats.blocked, "blocked")?;
        for predecessor in edges_to(store, id, usize::MAX)? {
            self.remove_edge(store, predecessor, id)?;
        }
        Ok(())
    }

    /// Deletes the row that links a task to one that waits for it, and returns its value. `None` if there is no such
    /// row.
    pub(crate) fn remove_edge(
        &mut self,
        store: &mut dyn RowStore,
        predecessor: TaskId,
        id: TaskId,
    ) -> Result<Option<OnDependencyFailure>, ReplicaFault> {
        let Some(edge) = find_edge(store, self.id, predecessor, id)? else { return Ok(None) };
        if predecessor.bucket() == self.id {
            store.delete(&key::edge(predecessor, id));
            decrease(&mut self.queue_mut(predecessor.queue())?.stats.awaited, "edge")?;
        } else {
            store.delete(&key::linked_edge(self.id, predecessor, id));
        }
        Ok(Some(edge))
    }

    /// Notes that a task has ended or is dead, so that the tasks which wait for it will be told.
    #[inline(always)]
    pub(crate) fn notify_dependents(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        queue: u32,
        ending: DependencyOutcome,
    ) -> Result<(), ReplicaFault> {
        if self.queue(queue)?.stats.awaited == 0 {
            return Ok(());
        }
        self.add_ending(store, id, ending)
    }

    #[inline(never)]
    fn add_ending(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        ending: DependencyOutcome,
    ) -> Result<(), ReplicaFault> {
        if is_awaited(store, id)? {
            // Tasks that are created from now on do not belong to this ending: a dead task can be redriven and end
            // again. The bound has no time, so that the endings of a task stay in order if the clock is set back.
            let bound = TaskId::new(Millis(0), id.queue(), self.meta.next_counter);
            store.put(&key::ending(id, bound), &[ending as u8]);
            // A quarantine may hide the new row.
            self.endings.exist.set(self.quarantine.is_empty().then_some(true));
        }
        Ok(())
    }

    /// Deletes the endings of a task that a quarantine has kept after their dependents were removed. An import gives
    /// tasks their old ids, so these endings would apply to the dependents that it brings back.
    pub(crate) fn delete_unneeded_endings(
        &mut self,
        store: &mut dyn RowStore,
        task: TaskId,
    ) -> Result<(), ReplicaFault> {
        for id in [task, final_end(task)] {
            let mut rows = Vec::new();
            store.scan(
                &key::ending(id, TaskId(0)),
                Some(&key::ending(id, TaskId(u128::MAX))),
                &mut |key, _| {
                    rows.push(key.to_vec());
                    true
                },
            )?;
            if !rows.is_empty() && !is_awaited(store, id)? {
                rows.iter().for_each(|row| store.delete(row));
                self.endings.invalidate();
            }
        }
        Ok(())
    }

    /// Returns whether tasks have ended and those that wait for them must still be told.
    pub(crate) fn has_endings(&self, store: &dyn RowReader) -> Result<bool, ReplicaFault> {
        if let Some(known) = self.endings.exist.get() {
            return Ok(known);
        }
        let found = self.first_ending(store)?.is_some();
        self.endings.exist.set(Some(found));
        Ok(found)
    }

    /// Returns the first task that has ended and whose dependents must still be told, and how it has ended. The
    /// second id is a bound: only dependents that were created before it are meant.
    fn first_ending(
        &self,
        store: &dyn RowReader,
    ) -> Result<Option<(TaskId, TaskId, DependencyOutcome)>, ReplicaFault> {
        let mut first = None;
        let [from, to] = key::span(b'Y', self.id);
        self.runnable(store, None).scan(&from, Some(&to), &mut |key, value| {
            first = Some(key::read_ending(key).and_then(|(id, bound)| Ok((id, bound, read_ending(value)?))));
            false
        })?;
        Ok(first.transpose()?)
    }

    /// Tells a limited number of waiting tasks that others have ended. This is done at the end of each entry.
    pub(crate) fn process_some_endings(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        self.isolated(WorkScope::Timers(self.id), |bucket| bucket.process_endings(store, EDGES_PER_ENTRY))
            .map(|_| ())
    }

    /// Tells up to `limit` waiting tasks that one of the tasks they wait for has ended. Returns how many were told.
    pub(crate) fn process_endings(
        &mut self,
        store: &mut dyn RowStore,
        limit: u32,
    ) -> Result<u32, ReplicaFault> {
        let mut left = limit;
        while left > 0 && !self.budget.is_used_up() && self.has_endings(store)? {
            let Some((predecessor, bound, ending)) = self.first_ending(store)? else {
                self.endings.exist.set(Some(false));
                break;
            };

            let (from, to) = key::edges(predecessor);
            let mut found = Vec::new();
            let mut all = true;
            store.try_scan(&from, &to, |key, _| {
                let (_, dependent) = key::read_edge(key)?;
                // Compares only the counters. Ids start with a time, and the clock may have been set back.
                if dependent.counter() < bound.counter() {
                    all = found.len() < left as usize;
                    found.extend(all.then_some(dependent));
                }
                Ok(all)
            })?;

            let done = self.each_within_budget(store, &found, |bucket, store, dependent| {
                bucket.isolated(WorkScope::TaskDependents(task_of(predecessor), bucket.id), |bucket| {
                    if dependent.bucket() == bucket.id {
                        bucket.process_edge(store, predecessor, dependent, ending)
                    } else {
                        bucket.end_link(store, (predecessor, dependent), bound, ending)
                    }
                })?;
                Ok(())
            })?;
            left -= done as u32;
            if all && done == found.len() {
                store.delete(&key::ending(predecessor, bound));
                self.endings.invalidate();
                self.budget.end_step(store);
            }
        }
        Ok(limit - left)
    }

    /// Tells a waiting task that one of the tasks it waits for has ended.
    pub(crate) fn process_edge(
        &mut self,
        store: &mut dyn RowStore,
        predecessor: TaskId,
        id: TaskId,
        ending: DependencyOutcome,
    ) -> Result<(), ReplicaFault> {
        let on_failure = self.remove_edge(store, predecessor, id)?;
        self.failpoint("dependent", id.queue())?;
        let on_failure = on_failure.ok_or_else(|| {
            ReplicaFault::corrupt(format!("there is no edge from task {predecessor} to task {id}"))
        })?;
        let found = self.find(store, id)?.filter(|found| found.state.phase() == TaskState::Blocked);
        let found = found.ok_or_else(|| {
            ReplicaFault::corrupt(format!(
                "there is an edge from task {predecessor} to task {id}, which is not blocked"
            ))
        })?;
        if ending == DependencyOutcome::Failed && on_failure != OnDependencyFailure::Run {
            let reason = StoredText::PredecessorFailed(task_of(predecessor));
            self.cancel_because(store, id, &found, &reason)?;
            return Ok(());
        }
        self.remove_blocker(store, id, &found)
    }
}

/// Returns the failure policy of the edge between two tasks, if `bucket` has that edge.
fn find_edge(
    store: &dyn RowReader,
    bucket: BucketId,
    predecessor: TaskId,
    id: TaskId,
) -> Result<Option<OnDependencyFailure>, ReplicaFault> {
    let edge = if predecessor.bucket() == bucket {
        store.get(&key::edge(predecessor, id))?.map(|value| read_edge(&value))
    } else {
        store
            .get(&key::linked_edge(bucket, predecessor, id))?
            .map(|value| read_linked_edge(&value).map(|edge| edge.0))
    };
    Ok(edge.transpose()?)
}

/// Returns the tasks that a blocked task still waits for, in the order in which its creator listed them.
pub(crate) fn blockers_of(store: &dyn RowReader, id: TaskId) -> Result<Vec<TaskId>, ReplicaFault> {
    first_blockers(store, id, usize::MAX)
}

/// Returns the first `limit` tasks of [`blockers_of`], without looking for the others.
pub(crate) fn first_blockers(
    store: &dyn RowReader,
    id: TaskId,
    limit: usize,
) -> Result<Vec<TaskId>, ReplicaFault> {
    Ok(edges_to(store, id, limit)?.into_iter().map(task_of).collect())
}

/// Returns where the first `limit` edges to a blocked task come from.
fn edges_to(store: &dyn RowReader, id: TaskId, limit: usize) -> Result<Vec<TaskId>, ReplicaFault> {
    let value = store
        .get(&key::body(id))?
        .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body row")))?;
    let item = read_unlabelled_body(&value)?;
    let named: Vec<TaskId> = item.after.iter().flat_map(|after| after.awaited()).collect();
    drop(value);
    let (mut open, mut seen) = (Vec::with_capacity(named.len()), BTreeSet::new());
    for predecessor in named {
        if open.len() == limit {
            break;
        }
        if seen.insert(predecessor) && find_edge(store, id.bucket(), predecessor, id)?.is_some() {
            open.push(predecessor);
        }
    }
    Ok(open)
}
