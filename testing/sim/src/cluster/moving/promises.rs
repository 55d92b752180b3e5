//! Checks P20: each committed outbox row, each follow-up of an ack that has counted, and each task that has died in a
//! queue with a dead-letter queue becomes exactly one task.

use std::collections::BTreeSet;

use z4_tasks::TaskInfo;
use z4_tasks::command::NewTask;
use z4_types::{TaskId, labels};

use crate::checks::{CheckResult, ensure};

#[derive(Default)]
pub(super) struct Promises {
    /// The tasks that must still appear: by their payload, or by the id of the dead task.
    open: BTreeSet<Vec<u8>>,
    /// The tasks that have appeared.
    pub(super) kept: BTreeSet<TaskId>,
    /// How many offers and deletes were applied. None may be while a backup takes its views.
    pub(super) steps: u64,
}

impl Promises {
    pub(super) fn make(&mut self, task: &NewTask) {
        self.open.insert(task.payload.to_vec());
    }

    pub(super) fn make_for_dead(&mut self, id: TaskId) {
        self.open.insert(id.to_string().into_bytes());
    }

    pub(super) fn keep(&mut self, task: &TaskInfo) -> CheckResult {
        let name = labels::get(&task.metadata, labels::DEAD_TASK).map_or(&task.payload[..], str::as_bytes);
        ensure!(self.open.remove(name), "P20", "task {} was created twice, or without a promise", task.id);
        self.kept.insert(task.id);
        Ok(())
    }

    pub(super) fn end(&self) -> CheckResult {
        ensure!(self.open.is_empty(), "P20", "{} promised tasks were never created", self.open.len());
        Ok(())
    }
}
