//! What the attempts of each task have really done, and whether the server's count agrees.
//!
//! An attempt has really failed if its handler has said so, has run past its time limit, or was the only one in a
//! process that died. For a process that was killed from outside, it is enough that it had said so: no protocol can
//! tell whether the handler had begun or was over already.
//!
//! # Invariants
//! - P13: a task never has more failures than attempts that have really failed.
//! - A task is begun again only if its last run has failed, or its process has died before the ack was answered.

use std::collections::BTreeMap;

use z4_tasks::TaskInfo;
use z4_types::{DurationMs, TaskId, TaskState};

use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// What a handler does with a task, after some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandlerBehavior {
    Healthy,
    Fails,
    /// It never returns.
    Hangs,
    /// It crashes its process.
    Poison,
}

/// A task to be created.
#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    pub(super) nature: HandlerBehavior,
    pub(super) takes: DurationMs,
    pub(super) attempts: u32,
    pub(super) limit: Option<DurationMs>,
}

#[derive(Debug)]
struct Record {
    job: Job,
    /// How many attempts have really failed.
    failed: u32,
    /// Whether the task has no run that should still count.
    may_begin: bool,
    has_ended: bool,
}

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct AttemptOracle(BTreeMap<TaskId, Record>);

impl AttemptOracle {
    pub(super) fn created(&mut self, jobs: impl Iterator<Item = (TaskId, Job)>) {
        self.0
            .extend(jobs.map(|(id, job)| (id, Record { job, failed: 0, may_begin: true, has_ended: false })));
    }

    /// Returns the tasks that were not seen to be done or dead.
    pub(super) fn open(&self) -> Vec<TaskId> {
        self.0.iter().filter(|(_, record)| !record.has_ended).map(|(id, _)| *id).collect()
    }

    pub(super) fn job(&self, id: TaskId) -> Job {
        self.0[&id].job
    }

    fn record(&mut self, id: TaskId) -> &mut Record {
        self.0.get_mut(&id).expect("only tasks that were created are delivered")
    }

    pub(super) fn begun(&mut self, id: TaskId) -> CheckResult {
        let record = self.record(id);
        ensure!(
            record.may_begin,
            "P13",
            "task {id} was begun again, although its last run is well: {record:?}"
        );
        record.may_begin = false;
        Ok(())
    }

    /// Notes that an attempt has really failed.
    pub(super) fn failed(&mut self, id: TaskId) {
        let record = self.record(id);
        (record.failed, record.may_begin) = (record.failed + 1, true);
    }

    /// Notes that a process has died while it held a task.
    pub(super) fn dropped(&mut self, id: TaskId) {
        self.record(id).may_begin = true;
    }

    /// Checks the number of failures that the server has counted.
    pub(super) fn counted(&self, id: TaskId, failures: u32) -> CheckResult {
        let record = &self.0[&id];
        ensure!(failures <= record.failed, "P13", "task {id} has {failures} failures, but it is {record:?}");
        Ok(())
    }

    /// Checks a task as the server stores it.
    pub(super) fn stored(&mut self, task: &TaskInfo, reached: &mut CoverageCounts) -> CheckResult {
        self.counted(task.id, task.failures)?;
        let record = self.record(task.id);
        record.has_ended = task.ended_at.is_some();
        let (id, nature) = (task.id, record.job.nature);
        ensure!(
            task.state != TaskState::Done || nature == HandlerBehavior::Healthy,
            "P4",
            "task {id} is done, but it is {record:?}"
        );
        if task.state == TaskState::Dead && nature == HandlerBehavior::Poison {
            reached.reach("poison dead");
        }
        Ok(())
    }
}
