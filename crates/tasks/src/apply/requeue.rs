//! Requeue: applies one step of moving tasks to other queues (`workflow/requeue.rs`).

use z4_types::{QueueName, TaskState};

use crate::bucket::Bucket;
use crate::command::TargetTask;
use crate::outcome::CommandRefusal;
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
                        running.moved +=
                            u64::from(self.send_back(store, &TargetTask::id(task, None), to)?.is_ok());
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
}
