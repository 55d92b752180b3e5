//! The failed tasks of a queue, counted by the cause of their last failure.
//!
//! Whoever may list the tasks sees their errors there, so only the line of code needs another right. With many failed
//! tasks, the answer is used again for some seconds (`response_cache.rs`).

use z4_access::{Resource, Verb};
use z4_tasks::FailureSummary;
use z4_types::{BucketId, Failure, QueueName};

use super::QueueApi;
use crate::refusals::of_queue;
use crate::rpc::Rpc;

/// How many different causes an answer has at most.
const ERRORS_MAX: usize = 50;
/// How many dead tasks are read at most, and how many waiting ones. Each takes a microsecond or two.
const TASKS_MAX: usize = 100_000;
/// Reading a task takes about as long as reading so many rows in order.
const TASK_WORK: u64 = 4;

pub(super) static FAILURES: Rpc<QueueName, FailureSummary> = Rpc::new("queues.failures", |context, queue| {
    Box::pin(context.view(BucketId::of(&queue).into(), move |rows, _| {
        Ok(of_queue(&queue, z4_tasks::failures(rows, &queue, ERRORS_MAX, TASKS_MAX)?)?)
    }))
});

impl QueueApi<'_> {
    /// Counts the dead tasks of a queue, and those that wait for another try, by their cause. If they are more
    /// than a thousand, the answer can be some seconds old.
    pub async fn failures(self, queue: QueueName) -> Result<FailureSummary, Failure> {
        self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        let compute = async {
            let found = self.0.ask(BucketId::of(&queue), &FAILURES, queue.clone()).await?;
            let work = found.tasks_read * TASK_WORK;
            Ok((found, work))
        };
        let mut found =
            self.0.service().0.failures.answer((queue.clone(), ()), self.0.deadline, compute).await?;

        // Callers with different rights share the stored answer.
        if !self.0.shows_payloads(&queue) {
            for details in found.errors.iter_mut().filter_map(|count| count.details.as_mut()) {
                details.location = None;
            }
        }
        Ok(found)
    }
}
