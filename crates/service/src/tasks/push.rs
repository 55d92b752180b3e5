//! Creates tasks. If they wait for tasks of other buckets, the links come first, and then the tasks (ADR-0026).

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_access::{Resource, Verb};
use z4_host::{Error, Pauses, PoolKind, Purpose, RETRY_AFTER, Repeat};
use z4_tasks::command::{Condition, Due, NewTask};
use z4_tasks::outcome::{Made, Outcome, Refusal};
use z4_tasks::{encode_create, task_of, with_condition, with_standings};
use z4_types::limits::{BATCH_LINKS_MAX, BATCH_TASKS_MAX};
use z4_types::{BucketId, Failure, Millis, QueueName, RequestId, TaskId, reason};

use super::Tasks;
use super::split::ITEM_OVERHEAD;
use crate::leading::link;
use crate::ledger::{Area, ROW_OVERHEAD};
use crate::refusals::{in_part, refused, valid};
use crate::step::{Proposal, outcome};
use crate::usage::Amount;

/// The memory that is counted for each id in `after`, bytes. Even the largest batch must still fit into the budget.
const AFTER_OVERHEAD: usize = 32;

/// How many times a push tries to link a task to its predecessors. It tries again only if one of them has ended
/// meanwhile.
const LINK_ATTEMPTS: u32 = 16;

impl<'a> Tasks<'a> {
    /// Creates tasks in a queue, and returns an answer for each. With a request id, for the batch or for each task, the
    /// call is safe to repeat, and the loss of a leader only delays it.
    ///
    /// The tasks are encoded at once, so the future does not borrow them. Its first poll queues them at their shard.
    pub fn push(
        self,
        queue: QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> impl Future<Output = Result<Vec<Result<Made, Refusal>>, Failure>> + Send + use<'a> {
        let bucket = BucketId::of(&queue);
        let repeat = Repeat::safe_if(request.is_some() || tasks.iter().all(|task| task.request.is_some()));
        let after: BTreeSet<TaskId> = tasks.iter().flat_map(NewTask::awaited).collect();
        let batches: BTreeSet<TaskId> = tasks.iter().filter_map(NewTask::batch).collect();
        let joining = (!batches.is_empty()).then(|| queue.clone());
        let count = tasks.len();
        let proposal = self.encode(queue, request, tasks);
        async move {
            let proposal = proposal?;
            if let Some(queue) = joining {
                for batch in batches {
                    Box::pin(self.0.batches().admit_push(batch, &queue)).await?;
                }
            }

            let again = (repeat == Repeat::Safe && count > 1).then(|| proposal.clone());
            let mut made = if after.is_empty() {
                self.0.propose(bucket, repeat, proposal, outcome!(Created)).await?
            } else {
                Box::pin(self.push_after(bucket, repeat, proposal, after.clone())).await?
            };
            if let Some(proposal) = again.filter(|_| over_budget(&made) > 0) {
                Box::pin(self.push_rest(bucket, proposal, after, &mut made)).await.map_err(in_part)?;
            }
            self.count_refused(&made);
            Ok(made)
        }
    }

    /// Does the same as [`Tasks::push`] if the queue exists and has not changed. Otherwise all tasks are refused. They
    /// can neither wait for others nor join a batch.
    pub async fn push_if(
        self,
        queue: QueueName,
        condition: Condition,
        tasks: &[NewTask],
    ) -> Result<Vec<Result<Made, Refusal>>, Failure> {
        if tasks.iter().any(|task| !task.after.is_empty() || task.batch().is_some()) {
            return Err(Failure::invalid(
                "tasks",
                reason::FIELD_INVALID,
                "have `after` or a batch; push them without a condition",
            ));
        }

        let bucket = BucketId::of(&queue);
        let mut proposal = self.encode(queue, None, tasks)?;
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        proposal.encoded = with_condition(&proposal.encoded, condition);
        let repeat = Repeat::safe_if(tasks.iter().all(|task| task.request.is_some()));
        self.0
            .propose(bucket, repeat, proposal, outcome!(Created))
            .await
            .inspect(|made| self.count_refused(made))
    }

    /// Checks that the caller may create tasks that wait for these ids of [`NewTask::awaited`].
    pub(crate) async fn may_wait_for(self, awaited: &BTreeSet<TaskId>) -> Result<(), Failure> {
        // Whoever waits for a task learns when and how it ends.
        let tasks = awaited.clone().into_iter().map(task_of);
        self.0.authorize_tasks(&[Verb::Read, Verb::Push, Verb::Consume], tasks).await
    }

    fn count_refused(self, made: &[Result<Made, Refusal>]) {
        let refusals = made.iter().filter_map(|made| made.as_ref().err());
        let full = refusals
            .filter(|why| matches!(why, Refusal::BacklogFull { .. } | Refusal::TooManyGroups(_)))
            .count();
        if full > 0 {
            self.0.session.service().0.denials.counts().tasks += full as u64;
        }
    }

    fn encode(
        self,
        queue: QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> Result<Proposal, Failure> {
        self.0.authorize(Verb::Push, Resource::Queue(queue.as_str()))?;
        if tasks.len() > BATCH_TASKS_MAX {
            let what =
                format_args!("holds {}; split it into batches of at most {BATCH_TASKS_MAX}", tasks.len());
            return Err(Failure::invalid("tasks", reason::BATCH_TOO_LARGE, what));
        }
        let (mut bytes, mut due_now, now) = (0, 0, self.0.handle().wall());
        for task in tasks {
            valid(task.check())?;
            self.admit_labels(task)?;
            bytes += task.weight() + ITEM_OVERHEAD + AFTER_OVERHEAD * task.after.len();
            due_now += u32::from(task.after.is_empty() && is_due(task.due, now));
        }
        let held =
            Some(self.0.handle().router().local.reserve(self.0.session.claim().to(Purpose::Load), bytes)?);
        self.0.session.count_push(Amount::of(tasks))?;
        let encoded = encode_create(&queue, request, tasks);
        self.0.session.count_growth(Area::Queues, encoded.len() + ROW_OVERHEAD * tasks.len())?;
        Ok(Proposal {
            encoded,
            grows: true,
            due_now: Some((queue, due_now)),
            weight: Some((bytes, false)),
            tenant: self.0.session.account()?.tenant.clone(),
            held,
        })
    }

    /// Repeats a push whose last tasks were over the work budget. Its request ids make the shard skip the others.
    async fn push_rest(
        self,
        bucket: BucketId,
        create: Proposal,
        after: BTreeSet<TaskId>,
        made: &mut [Result<Made, Refusal>],
    ) -> Result<(), Failure> {
        let mut pauses = Pauses::default();
        while self.0.pause(&mut pauses, refused(&Refusal::OverBudget)).await.is_ok() {
            let before = over_budget(made);
            let answers = if after.is_empty() {
                self.0.propose(bucket, Repeat::Safe, create.clone(), outcome!(Created)).await?
            } else {
                self.push_after(bucket, Repeat::Safe, create.clone(), after.clone()).await?
            };

            // Only the first answer for a task says whether it existed.
            for (earlier, answer) in made.iter_mut().zip(answers) {
                if earlier.is_err() && answer != Err(Refusal::OverBudget) {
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
        repeat: Repeat,
        create: Proposal,
        mut predecessors: BTreeSet<TaskId>,
    ) -> Result<Vec<Result<Made, Refusal>>, Failure> {
        self.may_wait_for(&predecessors).await?;

        // The shard sees tasks of the same bucket itself. Only the others need links (ADR-0026).
        predecessors.retain(|id| id.bucket() != bucket);
        if predecessors.is_empty() {
            return self.0.propose(bucket, repeat, create, outcome!(Created)).await;
        }
        if predecessors.len() > BATCH_LINKS_MAX {
            return Err(Failure::from(Error::BadCall(format!(
                "the batch waits for {} tasks of other queues, but the limit is {BATCH_LINKS_MAX}; send smaller batches",
                predecessors.len()
            ))));
        }

        let take = |outcome| match outcome {
            Outcome::Created(made) => Some(Some(made)),
            Outcome::LinksTooOld => Some(None),
            _ => None,
        };

        // A shard looks at the links before the request id. So "too old" can be the answer to a repeat of what it has
        // created.
        let mut may_be_done = false;
        let attempts = async {
            for _ in 0..LINK_ATTEMPTS {
                let encoded =
                    with_standings(&create.encoded, &link(self.0.aside(), bucket, &predecessors).await?);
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
                    None => may_be_done = repeat == Repeat::Safe,
                }
            }
            Err(Failure::from(Error::Overloaded(RETRY_AFTER)))
        };
        attempts.await.map_err(|failure| if may_be_done { Error::Unknown.into() } else { failure })
    }
}

/// Returns how many tasks of a batch were over the work budget.
fn over_budget(made: &[Result<Made, Refusal>]) -> usize {
    made.iter().filter(|made| matches!(made, Err(Refusal::OverBudget))).count()
}

fn is_due(due: Due, now: Millis) -> bool {
    match due {
        Due::Now => true,
        Due::At(at) => at <= now,
        Due::After(delay) => delay.0 == 0,
    }
}
