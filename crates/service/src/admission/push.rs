//! Admits a push. Pushes are the hot path, so their tasks are encoded in place and never copied into a `Command`.

use std::collections::BTreeSet;

use bytes::Bytes;
use z4_access::Verb;
use z4_host::ClaimPurpose;
use z4_tasks::command::{CreatePrecondition, DueTime, NewTask};
use z4_tasks::{DependencyStatuses, encode_create, task_of, with_condition, with_standings};
use z4_types::limits::BATCH_TASKS_MAX;
use z4_types::{Failure, Millis, QueueName, RequestId, TaskId, reason};

use super::rules::{QuotaRule, without_trusted_labels};
use super::{Admitted, stored_size};
use crate::call::CallContext;
use crate::rpc::Proposal;
use crate::storage_ledger::StorageArea;
use crate::tasks::ITEM_OVERHEAD;

/// The memory that is counted for each id in `after`, bytes. Even the largest batch must still fit into the budget.
const AFTER_OVERHEAD: usize = 32;

impl<'a> CallContext<'a> {
    /// Admits a push. Returns its proposal and the dependencies of its tasks.
    ///
    /// The future does not borrow the tasks. It is ready at once unless they have dependencies or join a batch.
    pub(crate) fn admit_push(
        self,
        queue: QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> impl Future<Output = Result<(Proposal, BTreeSet<TaskId>), Failure>> + Send + use<'a> {
        let after: BTreeSet<TaskId> = tasks.iter().flat_map(NewTask::awaited).collect();
        let batches: BTreeSet<TaskId> = tasks.iter().filter_map(NewTask::batch).collect();
        let joining = (!batches.is_empty()).then(|| queue.clone());
        let proposal = self.encode_push(queue, request, &without_trusted_labels(tasks));
        async move {
            let proposal = proposal?;
            if !after.is_empty() {
                Box::pin(self.authorize_dependencies(&after)).await?;
            }
            if let Some(queue) = joining {
                for batch in batches {
                    Box::pin(self.batches().admit_push(batch, &queue)).await?;
                }
            }
            Ok((proposal, after))
        }
    }

    /// Checks that the caller may create tasks that wait for these ids of [`NewTask::awaited`].
    pub(super) async fn authorize_dependencies(self, awaited: &BTreeSet<TaskId>) -> Result<(), Failure> {
        // Whoever waits for a task learns when and how it ends.
        let tasks = awaited.clone().into_iter().map(task_of);
        self.authorize_tasks(&[Verb::Read, Verb::Push, Verb::Consume], tasks).await
    }

    fn encode_push(
        self,
        queue: QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> Result<Proposal, Failure> {
        // Even an empty push needs permission.
        self.session.authorize_push(&queue)?;
        if tasks.len() > BATCH_TASKS_MAX {
            let what =
                format_args!("holds {}; split it into batches of at most {BATCH_TASKS_MAX}", tasks.len());
            return Err(Failure::invalid("tasks", reason::BATCH_TOO_LARGE, what));
        }

        let now = self.handle().wall();
        let mut bytes = 0;
        let mut due_now = 0;
        for task in tasks {
            bytes += task.weight() + ITEM_OVERHEAD + AFTER_OVERHEAD * task.after.len();
            due_now += u32::from(task.after.is_empty() && is_due(task.due, now));
        }

        // Memory is reserved first, so that retries against a busy host do not use up the quota.
        let held =
            self.handle().router().local.reserve(self.session.claim().to(ClaimPurpose::Load), bytes)?;
        self.session.admit(QuotaRule::Strict, tasks.iter().map(|task| (&queue, task)))?;

        let encoded = encode_create(&queue, request, tasks);
        self.session.count_growth(StorageArea::Queues, stored_size(&encoded, tasks.len()))?;
        Ok(Proposal {
            encoded: Admitted(encoded),
            grows: true,
            due_now: Some((queue, due_now)),
            weight: Some((bytes, false)),
            tenant: self.session.account()?.tenant.clone(),
            held: Some(held),
            request: request.or_else(|| tasks.first()?.request),
        })
    }
}

impl Admitted<Bytes> {
    /// Makes an encoded push conditional.
    pub(crate) fn with_condition(&self, condition: CreatePrecondition) -> Self {
        Self(with_condition(&self.0, condition))
    }

    /// Adds the status of its dependencies in other buckets to an encoded push.
    pub(crate) fn with_standings(&self, standings: &DependencyStatuses) -> Self {
        Self(with_standings(&self.0, standings))
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        self.0
    }
}

fn is_due(due: DueTime, now: Millis) -> bool {
    match due {
        DueTime::Now => true,
        DueTime::At(at) => at <= now,
        DueTime::After(delay) => delay.0 == 0,
    }
}
