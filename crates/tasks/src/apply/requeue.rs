//! Requeue: applies one step of moving tasks to other queues (`workflow/requeue.rs`).

use z4_types::{ClusterVersion, QueueName, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::command::TargetTask;
use crate::outcome::CommandRefusal;
use crate::workflow::hand_over::SourceRowId;
use crate::workflow::requeue::{RequeueCommand, RequeueJob, RequeueState};
use crate::{ReplicaFault, RowStore};

/// How many requeues a queue remembers.
const KEPT_MAX: usize = 10;

impl Bucket {
    pub(super) fn requeue(
        &mut self,
        store: &mut dyn RowStore,
        name: &QueueName,
        step: RequeueCommand,
    ) -> Result<Result<RequeueJob, CommandRefusal>, ReplicaFault> {
        let Some((number, queue)) = self.named(name.as_str()) else {
            return Ok(Err(CommandRefusal::QueueNotFound(name.clone())));
        };
        let total = queue.stats.waiting;
        let mut all = queue.config.as_ref().map(|config| config.requeues.clone()).unwrap_or_default();

        let requeue = match (step, all.pop_if(|last| last.is_running())) {
            (RequeueCommand::Start(_), Some(_)) => {
                return Ok(Err(CommandRefusal::RequeueRunning(name.clone())));
            }
            (RequeueCommand::Start(order), None) => {
                self.entry.has_new_jobs = true;
                let before = self.next_id(number);
                RequeueJob {
                    id: self.next_token().0,
                    order,
                    before,
                    total,
                    moved: 0,
                    state: RequeueState::Running,
                }
            }
            (RequeueCommand::Send { id, tasks }, Some(mut running)) if running.id == id => {
                for (task, to) in tasks {
                    let is_waiting = self
                        .find(store, task)?
                        .is_some_and(|found| found.state.phase() == TaskState::Waiting);
                    if is_waiting && running.includes(task) {
                        let has_left = self.send_back(store, &TargetTask::id(task, None), to)?.is_ok();
                        running.moved += u64::from(has_left && self.version < ClusterVersion::THIRD);
                    }
                }
                running
            }
            (RequeueCommand::End { id, state }, Some(running)) if running.id == id => {
                RequeueJob { state, ..running }
            }
            _ => return Ok(Err(CommandRefusal::NoRequeue(name.clone()))),
        };

        all.push(requeue.clone());
        all.drain(..all.len().saturating_sub(KEPT_MAX));
        self.configure(store, number, |config| config.requeues = all)?;
        Ok(Ok(requeue))
    }

    /// Counts tasks that have arrived in other queues, each for the requeue that wrote its outgoing row.
    pub(crate) fn count_arrivals(
        &mut self,
        store: &mut dyn RowStore,
        arrivals: &[(TaskId, SourceRowId)],
    ) -> Result<(), ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(());
        }

        // The row with a queue's settings can be large, so it is not written for each task.
        for of_queue in arrivals.chunk_by(|(one, _), (next, _)| one.queue() == next.queue()) {
            let number = of_queue[0].0.queue();
            if self.queue(number)?.config.as_ref().is_none_or(|config| config.requeues.is_empty()) {
                continue;
            }
            self.configure(store, number, |config| {
                for &(task, row) in of_queue {
                    if let Some(requeue) = sender(&mut config.requeues, task, row) {
                        requeue.moved += 1;
                    }
                }
            })?;
        }
        Ok(())
    }
}

/// Returns the requeue that can have sent a task. Requeues and outgoing rows take their numbers from the same counter.
fn sender(requeues: &mut [RequeueJob], task: TaskId, row: SourceRowId) -> Option<&mut RequeueJob> {
    let requeue = requeues.iter_mut().rfind(|requeue| requeue.id < row.number)?;
    // In the other states, all its tasks had arrived before it ended.
    let has_tasks_in_flight = matches!(requeue.state, RequeueState::Running | RequeueState::Cancelled);
    (has_tasks_in_flight && requeue.includes(task)).then_some(requeue)
}
