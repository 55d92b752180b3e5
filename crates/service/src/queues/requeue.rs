//! Starts and cancels requeues (`requeue.rs` in `z4-tasks`). The leader carries them out: `leader_jobs/requeues.rs`.

use z4_access::{Resource, Verb};
use z4_host::Idempotency;
use z4_tasks::command::Command;
use z4_tasks::{RequeueCommand, RequeueJob, RequeueState};
use z4_types::{Failure, QueueName};

use super::QueueApi;
use crate::admission::Proposable;
use crate::rpc::outcome;

impl QueueApi<'_> {
    /// Begins to move the due tasks of a queue to another one. Without `to`, each dead letter goes back to its origin.
    pub async fn start_requeue(
        self,
        queue: &QueueName,
        to: Option<QueueName>,
        per_second: Option<u32>,
    ) -> Result<RequeueJob, Failure> {
        let target = to.as_ref().map_or("where they came from".to_owned(), |to| format!("queue {to}"));
        let start = self.0.session.admit_requeue(queue, to, per_second.map(|rate| rate.max(1).into()))?;
        self.requeue(
            ("requeue-started", format!("move the tasks of queue {queue} to {target}")),
            queue,
            start,
        )
        .await
    }

    /// Stops a requeue. The tasks that have begun to move still arrive.
    pub async fn cancel_requeue(self, queue: &QueueName, id: u64) -> Result<RequeueJob, Failure> {
        let cancel =
            Command::Requeue(queue.clone(), RequeueCommand::End { id, state: RequeueState::Cancelled });
        self.requeue(("requeue-cancelled", format!("stop moving the tasks of queue {queue}")), queue, cancel)
            .await
    }

    async fn requeue(
        self,
        note: (&str, String),
        queue: &QueueName,
        command: impl Proposable,
    ) -> Result<RequeueJob, Failure> {
        self.0.authorize(Verb::Change, Resource::Queue(queue.as_str()))?;
        Ok(*self.0.manage_audited(note, queue, Idempotency::Unsafe, command, outcome!(Requeued)).await?)
    }
}
