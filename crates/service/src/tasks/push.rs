//! Creates tasks. If they wait for tasks of other buckets, the links come first, and then the tasks (ADR-0026).

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_host::{Error, Idempotency, PoolKind, RETRY_AFTER, RetryBackoff};
use z4_tasks::command::{CreatePrecondition, NewTask};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal, CreatedTask};
use z4_types::limits::BATCH_LINKS_MAX;
use z4_types::{BucketId, Failure, QueueName, RequestId, TaskId, reason};

use super::TaskApi;
use crate::leader_jobs::link;
use crate::refusals::{in_part, refused};
use crate::rpc::{Proposal, outcome};

/// How many times a push tries to link a task to its predecessors. It tries again only if one of them has ended
/// meanwhile.
const LINK_ATTEMPTS: u32 = 16;

impl<'a> TaskApi<'a> {
    /// Creates tasks in a queue, and returns an answer for each. With a request id, for the batch or for each task, the
    /// call is safe to repeat, and the loss of a leader only delays it.
    ///
    /// The tasks are encoded at once, so the future does not borrow them. Its first poll queues them at their shard.
    pub fn push(
        self,
        queue: QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> impl Future<Output = Result<Vec<Result<CreatedTask, CommandRefusal>>, Failure>> + Send + use<'a>
    {
        let bucket = BucketId::of(&queue);
        let repeat =
            Idempotency::safe_if(request.is_some() || tasks.iter().all(|task| task.request.is_some()));
        let count = tasks.len();
        let admission = self.0.admit_push(queue, request, tasks);
        async move {
            let (proposal, after) = admission.await?;
            let again = (repeat == Idempotency::Safe && count > 1).then(|| proposal.clone());
            let mut made = if after.is_empty() {
                self.0.propose(bucket, repeat, proposal, outcome!(Created)).await?
            } else {
                Box::pin(self.push_after(bucket, repeat, proposal, after.clone())).await?
            };
            if let Some(proposal) = again.filter(|_| over_budget(&made) > 0) {
                Box::pin(self.push_rest(bucket, proposal, after, &mut made)).await.map_err(in_part)?;
            }
            self.count_refused(&made);

            // A push that only adds to a finished batch fails as a whole.
            if let Some(Err(refusal @ CommandRefusal::BatchFinished(_))) = made.first()
                && made.iter().all(|task| task.as_ref().err() == Some(refusal))
            {
                return Err(refused(refusal));
            }
            Ok(made)
        }
    }

    /// Does the same as [`TaskApi::push`] if the queue exists and has not changed. Otherwise all tasks are refused.
    /// They can neither wait for others nor join a batch.
    pub async fn push_if(
        self,
        queue: QueueName,
        condition: CreatePrecondition,
        tasks: &[NewTask],
    ) -> Result<Vec<Result<CreatedTask, CommandRefusal>>, Failure> {
        if tasks.iter().any(|task| !task.after.is_empty() || task.batch().is_some()) {
            return Err(Failure::invalid(
                "tasks",
                reason::FIELD_INVALID,
                "use `after` or a batch, which a conditional push does not support; push them without a condition",
            ));
        }

        let bucket = BucketId::of(&queue);
        let (mut proposal, _) = self.0.admit_push(queue, None, tasks).await?;
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        proposal.encoded = proposal.encoded.with_condition(condition);
        let repeat = Idempotency::safe_if(tasks.iter().all(|task| task.request.is_some()));
        self.0
            .propose(bucket, repeat, proposal, outcome!(Created))
            .await
            .inspect(|made| self.count_refused(made))
    }

    fn count_refused(self, made: &[Result<CreatedTask, CommandRefusal>]) {
        let refusals = made.iter().filter_map(|made| made.as_ref().err());
        let full = refusals
            .filter(|why| {
                matches!(why, CommandRefusal::BacklogFull { .. } | CommandRefusal::TooManyGroups(_))
            })
            .count();
        if full > 0 {
            self.0.session.service().0.denials.counts().tasks += full as u64;
        }
    }

    /// Repeats a push whose last tasks were over the work budget. Its request ids make the shard skip the others.
    async fn push_rest(
        self,
        bucket: BucketId,
        create: Proposal,
        after: BTreeSet<TaskId>,
        made: &mut [Result<CreatedTask, CommandRefusal>],
    ) -> Result<(), Failure> {
        let mut pauses = RetryBackoff::default();
        while self.0.pause(&mut pauses, refused(&CommandRefusal::OverBudget)).await.is_ok() {
            let before = over_budget(made);
            let answers = if after.is_empty() {
                self.0.propose(bucket, Idempotency::Safe, create.clone(), outcome!(Created)).await?
            } else {
                self.push_after(bucket, Idempotency::Safe, create.clone(), after.clone()).await?
            };

            // Only the first answer for a task says whether it existed.
            for (earlier, answer) in made.iter_mut().zip(answers) {
                if earlier.is_err() && answer != Err(CommandRefusal::OverBudget) {
                    *earlier = answer;
                }
            }

            // Tasks that are refused for another reason are tried each time, and may use up every budget.
            let left = over_budget(made);
            if left == 0 || left == before {
                break;
            }
        }
        Ok(())
    }

    async fn push_after(
        self,
        bucket: BucketId,
        repeat: Idempotency,
        create: Proposal,
        mut predecessors: BTreeSet<TaskId>,
    ) -> Result<Vec<Result<CreatedTask, CommandRefusal>>, Failure> {
        // The shard sees tasks of the same bucket itself. Only the others need links (ADR-0026).
        predecessors.retain(|id| id.bucket() != bucket);
        if predecessors.is_empty() {
            return self.0.propose(bucket, repeat, create, outcome!(Created)).await;
        }
        if predecessors.len() > BATCH_LINKS_MAX {
            return Err(Failure::from(Error::BadCall(format!(
                "the tasks in this batch depend on {} tasks in other queues, but the limit is {BATCH_LINKS_MAX}; send smaller batches",
                predecessors.len()
            ))));
        }

        let take = |outcome| match outcome {
            CommandOutcome::Created(made) => Some(Some(made)),
            CommandOutcome::LinksTooOld => Some(None),
            _ => None,
        };

        // A shard looks at the links before the request id. So "too old" can be the answer to a repeat of what it has
        // created.
        let mut may_be_done = false;
        let attempts = async {
            for _ in 0..LINK_ATTEMPTS {
                let encoded =
                    create.encoded.with_standings(&link(self.0.aside(), bucket, &predecessors).await?);
                // The batch was admitted already. So its copy is counted, but never refused.
                let mut copy = self.0.session.take(PoolKind::Inbox, 0)?;
                copy.force(encoded.len());
                let held = Some(Arc::new(copy));
                match self
                    .0
                    .propose(bucket, repeat, Proposal { encoded, held, ..create.clone() }, take)
                    .await?
                {
                    Some(made) => return Ok(made),
                    None => may_be_done = repeat == Idempotency::Safe,
                }
            }
            Err(Failure::from(Error::Overloaded(RETRY_AFTER)))
        };
        attempts.await.map_err(|failure| if may_be_done { Error::Unknown.into() } else { failure })
    }
}

/// Returns how many tasks of a batch were over the work budget.
fn over_budget(made: &[Result<CreatedTask, CommandRefusal>]) -> usize {
    made.iter().filter(|made| matches!(made, Err(CommandRefusal::OverBudget))).count()
}
