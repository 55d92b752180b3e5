//! Checks the edges between tasks: each one leads to a blocked task, from one that is open or has just ended.

use std::collections::BTreeMap;

use z4_types::{BucketId, TaskId};

use super::rows;
use crate::bucket::Bucket;
use crate::codec::RawTask;
use crate::command::OnDependencyFailure;
use crate::counts::stats::QueueStats;
use crate::rows::{State, key};
use crate::workflow::dependencies::{read_edge, read_ending, read_linked_edge};
use crate::workflow::link::DependencyNotice;
use crate::{ReplicaFault, RowReader};

/// Compares the dependencies between tasks (edges) of a bucket with its tasks, one task at a time.
pub(super) struct Seen {
    /// All dependencies of the bucket: the task that is waited for, the task that waits, and what happens to the
    /// latter if the former fails.
    edges: BTreeMap<(TaskId, TaskId), OnDependencyFailure>,
    /// Number of dependencies that belong to the tasks that were checked so far.
    met: usize,
    /// The ended tasks for which some dependents still have to be updated. Each with its bound, a task id: only
    /// dependents that are older than that are affected.
    endings: BTreeMap<TaskId, TaskId>,
    /// All tasks that were checked so far, and whether they are open.
    pub(super) open: BTreeMap<TaskId, bool>,
}

impl Seen {
    pub(super) fn read(bucket: BucketId, store: &dyn RowReader) -> Result<Self, ReplicaFault> {
        let (mut edges, mut endings) = (BTreeMap::new(), BTreeMap::new());
        for (key, value) in rows(store, b'A', bucket)? {
            edges.insert(key::read_edge(&key)?, read_edge(&value)?);
        }
        for (key, value) in rows(store, b'a', bucket)? {
            edges.insert(key::read_linked_edge(&key)?, read_linked_edge(&value)?.0);
        }
        for (key, value) in rows(store, b'o', bucket)? {
            let notice @ DependencyNotice { task, to, link, bound, .. } = DependencyNotice::read_row(&value)?;
            if key != key::notice(task.bucket(), to, link) || (link >= bound && !notice.is_result_query()) {
                return Err(ReplicaFault::corrupt(format!("the notice of link {link} does not fit its row")));
            }
        }
        for (key, value) in rows(store, b'Y', bucket)? {
            let (predecessor, bound) = key::read_ending(&key)?;
            read_ending(&value)?;
            endings.insert(predecessor, bound);
        }
        Ok(Self { edges, met: 0, endings, open: BTreeMap::new() })
    }

    /// Checks the dependencies of a task that waits for other tasks.
    pub(super) fn task(&mut self, id: TaskId, item: &RawTask<'_>, state: &State) -> Result<(), String> {
        let after =
            item.after.ok_or_else(|| format!("task {id} is blocked, but does not wait for any task"))?;
        let mut named: Vec<TaskId> = after.awaited().collect();
        named.sort_unstable();
        named.dedup();
        let edges = named.iter().filter_map(|predecessor| self.edges.get(&(*predecessor, id)));
        let policies: Vec<_> = edges.collect();
        ensure!(
            policies.len() == state.blockers() as usize && !policies.is_empty(),
            "task {id} waits for {} others, but {} edges lead to it",
            state.blockers(),
            policies.len()
        );
        ensure!(
            policies.iter().all(|policy| **policy == after.on_failure),
            "an edge to task {id} has the wrong failure policy"
        );
        self.met += policies.len();
        Ok(())
    }

    /// Called after all tasks were checked. Checks the rest: every dependency has a waiting task, and the task that
    /// it waits for is either open, or recorded as ended. Adds the number of dependencies to the statistics of each
    /// queue.
    pub(super) fn check(&self, machine: &Bucket, counted: &mut [QueueStats]) -> Result<(), String> {
        let inward = self.edges.keys().filter(|(_, dependent)| dependent.bucket() == machine.id).count();
        ensure!(
            self.met == inward,
            "there are {inward} edges, but {} of them lead to blocked tasks",
            self.met
        );
        for &(predecessor, dependent) in self.edges.keys().filter(|(from, _)| from.bucket() == machine.id) {
            let ended =
                self.endings.get(&predecessor).is_some_and(|bound| dependent.counter() < bound.counter());
            match self.open.get(&predecessor) {
                Some(is_open) => ensure!(
                    *is_open || ended,
                    "task {predecessor} has ended, but task {dependent} will never be told"
                ),
                None => ensure!(ended, "task {dependent} waits for task {predecessor}, which does not exist"),
            }
            let counted = counted.get_mut(usize::from(predecessor.queue() as u16));
            counted
                .ok_or_else(|| {
                    format!("the queue of task {predecessor} does not exist, but the task has an edge")
                })?
                .awaited += 1;
        }
        ensure!(
            !machine.quarantine.is_empty()
                || machine.endings.cached().is_none_or(|known| known != self.endings.is_empty()),
            "whether there are endings is {:?} in memory, but there are {}",
            machine.endings.cached(),
            self.endings.len()
        );
        Ok(())
    }
}
