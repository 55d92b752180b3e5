//! What users rely on, checked by comparing the tasks before and after each entry.
//!
//! Consistent rows are not enough. A task that has lost its dependencies, for example, has perfectly consistent rows.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{TaskId, TaskState};

use super::cluster::{Cluster, buckets};
use crate::codec::StoredValue as _;
use crate::command::{Command, OnDependencyFailure};
use crate::workflow::dependencies::{blockers_of, final_end, is_awaited};

use crate::rows::key;
use crate::workflow::outgoing::moving_to;
use crate::{RowReader as _, TaskInfo, task_of};

/// A task with its ties to others.
pub(super) struct StoredTask {
    pub(super) info: TaskInfo,
    pub(super) blockers: Vec<TaskId>,
    pub(super) batch: Option<TaskId>,
    pub(super) has_dependents: bool,
    pub(super) is_moving: bool,
}

pub(super) type Tasks = BTreeMap<TaskId, StoredTask>;

impl Cluster<'_> {
    /// Reads all tasks again, and returns them as they were before.
    pub(super) fn read_tasks(&mut self) -> Tasks {
        let mut tasks = Tasks::new();
        for bucket in buckets() {
            let store = &self.replica(bucket).store;
            let [from, to] = key::span(b'B', bucket);
            let mut read = |row: &[u8], _: &[u8]| {
                let id = key::read_id(row).expect("is a body row");
                let task = StoredTask {
                    info: crate::get(store, id).expect("reads").expect("has a body"),
                    blockers: blockers_of(store, id).expect("reads"),
                    batch: TaskId::load(store, &key::member(id)).expect("reads"),
                    has_dependents: [id, final_end(id)]
                        .into_iter()
                        .any(|end| is_awaited(store, end).expect("reads")),
                    is_moving: moving_to(store, id).expect("reads").is_some(),
                };
                tasks.insert(id, task);
                true
            };
            store.scan(&from, Some(&to), &mut read).expect("reads");
        }
        self.seen.ids.extend(tasks.keys().filter(|id| !self.seen.tasks.contains_key(id)));
        std::mem::replace(&mut self.seen.tasks, tasks)
    }

    pub(super) fn check_promises(&self, before: &Tasks, commands: &[Command]) {
        let mut running = BTreeSet::new();
        for task in self.tasks().filter(|task| task.state == TaskState::Leased && task.key.is_some()) {
            assert!(running.insert((&task.queue, &task.key)), "two tasks with one key run at once");
        }

        // Within such an entry, a task can end and be imported with other options.
        if commands.len() > 1 && commands.iter().any(|command| matches!(command, Command::Import(_))) {
            return;
        }
        for (id, old) in before.iter().filter(|(_, task)| !task.info.state.is_finished()) {
            if let Some(new) = self.seen.tasks.get(id).filter(|task| !task.info.state.is_finished()) {
                self.check_open_task(old, new);

                // The copy in the other queue is a new task, with none of the ties of this one.
                if matches!(commands, [Command::SendBack(_) | Command::Requeue(..)])
                    && new.is_moving
                    && !old.is_moving
                {
                    assert!(old.blockers.is_empty(), "a move has dropped the dependencies of a task");
                    assert!(!old.has_dependents, "a move has failed the dependents of a task");
                    assert!(old.batch.is_none(), "a move has taken a task out of its batch");
                    assert!(old.info.key.is_none(), "a move has dropped the key of a task");
                }
            }
        }
    }

    fn check_open_task(&self, old: &StoredTask, new: &StoredTask) {
        assert_eq!(old.batch, new.batch, "an open task has changed its batch");
        assert_eq!(old.info.after, new.info.after, "an open task has changed its dependencies");
        assert!(!old.is_moving || new.is_moving, "a task stays although its copy may exist");

        if old.info.on_failure != OnDependencyFailure::Run {
            for gone in old.blockers.iter().filter(|id| !new.blockers.contains(id)) {
                let has_succeeded = self.seen.acked.contains(&task_of(*gone));
                assert!(has_succeeded, "a task no longer waits for a dependency that has not succeeded");
            }
        }
    }
}
