//! Starts and cancels requeues (`requeue.rs` in `z4-tasks`). The leader carries them out: `leading/requeues.rs`.

use z4_access::{Resource, Verb};
use z4_host::Repeat;
use z4_tasks::command::Command;
use z4_tasks::{Requeue, RequeueOrder, RequeueState, RequeueStep};
use z4_types::{Failure, QueueName, reason};

use super::Queues;
use crate::step::outcome;

impl Queues<'_> {
    /// Begins to move the due tasks of a queue to another one. Without `to`, each dead letter goes back to its origin.
    pub async fn start_requeue(
        self,
        queue: &QueueName,
        to: Option<QueueName>,
        per_second: Option<u32>,
    ) -> Result<Requeue, Failure> {
        // Whoever sends a task to a queue of their own can read it there. A consumer could do that anyway.
        let source = Resource::Queue(queue.as_str());
        if !self.0.session.allows(Verb::Consume, source) {
            self.0.authorize(Verb::ReadPayloads, source)?;
        }
        if let Some(to) = &to {
            self.0.authorize(Verb::Push, Resource::Queue(to.as_str()))?;
        }
        if to.as_ref() == Some(queue) {
            return Err(Failure::invalid(
                "destination",
                reason::FIELD_INVALID,
                "is the source; name another queue",
            ));
        }

        let target = to.as_ref().map_or("where they came from".to_owned(), |to| format!("queue {to}"));
        let is_checked = to.is_some() || self.0.session.allows(Verb::Push, Resource::Queues("*"));
        let user = (!is_checked).then(|| self.0.session.name().to_owned());
        let start = RequeueStep::Start(RequeueOrder {
            to,
            per_second: per_second.map(|rate| rate.max(1).into()),
            user,
        });
        self.requeue(
            ("requeue-started", format!("move the tasks of queue {queue} to {target}")),
            queue,
            start,
        )
        .await
    }

    /// Stops a requeue. The tasks that have begun to move still arrive.
    pub async fn cancel_requeue(self, queue: &QueueName, id: u64) -> Result<Requeue, Failure> {
        let cancel = RequeueStep::End { id, state: RequeueState::Cancelled };
        self.requeue(("requeue-cancelled", format!("stop moving the tasks of queue {queue}")), queue, cancel)
            .await
    }

    async fn requeue(
        self,
        note: (&str, String),
        queue: &QueueName,
        step: RequeueStep,
    ) -> Result<Requeue, Failure> {
        self.0.authorize(Verb::Change, Resource::Queue(queue.as_str()))?;
        let command = Command::Requeue(queue.clone(), step);
        Ok(*self.0.manage_audited(note, queue, Repeat::Unsafe, command, outcome!(Requeued)).await?)
    }
}
