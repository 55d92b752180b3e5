//! Calls about tasks. Leasing and consuming are in `consumers.rs`.

mod blocked_groups;
mod dependents;
mod erasure;
mod filters;
mod list;
mod pending;
mod push;
mod removal;
mod search;
mod selection;
mod settle;
mod sorted;
mod split;
mod stale;
mod wait;
mod withdrawal;
mod workflows;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use z4_access::{Resource, TargetKind, Verb};
use z4_host::Idempotency;
use z4_task_shard::TaskExplanation;
use z4_tasks::command::{Command, LeaseVerdict, Settlement, TargetTask, TaskRef, UpdateTask};
use z4_tasks::outcome::{CommandRefusal, UpdatedTask};
use z4_tasks::{AttemptInfo, FailureCause, TaskInfo};
use z4_types::{BucketId, DurationMs, Failure, Millis, QueueName, TaskId};

use crate::admission::Admitted;
use crate::call::CallContext;
use crate::refusals::{in_part, of_task, valid};
use crate::rpc::{Rpc, outcome};
use crate::service::Service;
use crate::session::Session;
pub use erasure::{ErasureItem, ErasurePlan, ErasureResult};
pub use list::{DueFilter, TaskListQuery, TaskPage};
pub use pending::{PendingTaskInfo, PendingTaskPage};
pub use removal::{RemovalPlan, RemovalRequest};
pub use search::SearchPage;
pub use selection::{BulkAction, BulkProgress, RedriveRate, TaskChange, TaskSelection};
pub(crate) use settle::{WorkerAnswer, WorkerSettlement};
pub use sorted::{SortedPage, TaskOrder};
pub(crate) use split::ITEM_OVERHEAD;
use split::each;
pub use stale::Staleness;
pub use wait::WaitResult;
pub use workflows::{TaskSummaries, TaskSummary};

/// The answers of a call about several tasks, in their order. Each succeeds or is refused alone; see
/// [`crate::refused`].
pub(crate) type PerTaskResults<T> = Vec<Result<T, CommandRefusal>>;

/// The calls about tasks. See [`CallContext::tasks`]. Payloads and results are left out unless
/// [`CallContext::shows_payloads`].
#[derive(Clone, Copy)]
pub struct TaskApi<'a>(pub(crate) CallContext<'a>);

/// Everything that is known about a task.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TaskLookup {
    /// The task.
    pub task: TaskInfo,
    /// The result that was sent with its ack, as long as that is kept.
    pub result: Option<Bytes>,
    /// The wall time of the answer. It decides whether a waiting task is due.
    pub now: Millis,
    /// Set if the read was stale.
    pub staleness: Option<Staleness>,
    /// Its first attempt and the last few.
    pub attempts: Vec<AttemptInfo>,
}

static GET: Rpc<TaskRef, TaskLookup> = Rpc::new("tasks.get", |context, which| {
    Box::pin(async move {
        let asked = which.clone();
        let (now, found) = context
            .read([which.bucket()], move |tasks| stale::find(&tasks.rows(), &asked, Millis(0)))
            .await?;
        Ok(TaskLookup { now, ..of_task(&which, found)? })
    })
});

static EXPLAIN: Rpc<TaskRef, (Millis, Option<TaskExplanation>)> =
    Rpc::new("tasks.explain", |context, which| {
        Box::pin(
            context
                .read([which.bucket()], move |tasks| tasks.shard.explain(&tasks.rows(), &which, tasks.now)),
        )
    });

static FIRST_DELIVERIES: Rpc<Vec<TaskId>, BTreeMap<TaskId, Millis>> =
    Rpc::new("tasks.first_deliveries", |context, ids| {
        Box::pin(context.view(ids.iter().map(|id| id.bucket()).collect(), move |rows, _| {
            let mut times = BTreeMap::new();
            for &id in &ids {
                times.extend(z4_tasks::attempts(rows, id)?.first().map(|first| (id, first.started_at)));
            }
            Ok(times)
        }))
    });

pub(crate) fn offer(service: &Service) {
    GET.offer(service);
    EXPLAIN.offer(service);
    FIRST_DELIVERIES.offer(service);
    dependents::AWAITED.offer(service);
    dependents::DEPENDENTS.offer(service);
    pending::FIND_PENDING.offer(service);
    removal::EXPORT.offer(service);
    withdrawal::WITHDRAWABLE.offer(service);
    list::LIST.offer(service);
    search::SEARCH.offer(service);
    stale::GET.offer(service);
    stale::LIST.offer(service);
    workflows::SUMMARIES.offer(service);
    wait::WAIT.offer(service);
}

impl<'a> CallContext<'a> {
    /// Returns the calls about tasks.
    #[must_use]
    pub fn tasks(self) -> TaskApi<'a> {
        TaskApi(self)
    }
}

impl TaskApi<'_> {
    /// Returns a task in any state. Linearizable.
    pub async fn get(self, which: TaskRef) -> Result<TaskLookup, Failure> {
        self.may(Verb::Read, [&which]).await?;
        Ok(self.shown(self.0.ask(which.bucket(), &GET, which).await?))
    }

    /// Returns a task as the nearest replica knows it. This works without a leader.
    pub async fn get_stale(self, id: TaskId) -> Result<TaskLookup, Failure> {
        self.0.authorize(Verb::Read, Resource::Any(TargetKind::Queues))?;
        match self.0.run(self.0.route(id.bucket(), Idempotency::Reads).stale(), &stale::GET, || id).await {
            Ok(found) if self.0.session.allows(Verb::Read, Resource::Queue(found.task.queue.as_str())) => {
                Ok(self.shown(found))
            }
            // The answer must not tell whether a task of a forbidden queue exists.
            other => self.may(Verb::Read, [&TaskRef::Id(id)]).await.and(other).map(|found| self.shown(found)),
        }
    }

    /// Returns why a task is not running, and the wall time of the answer. Linearizable.
    pub async fn explain(self, which: TaskRef) -> Result<(Millis, TaskExplanation), Failure> {
        self.may(Verb::Read, [&which]).await?;
        let (now, found) = self.0.ask(which.bucket(), &EXPLAIN, which.clone()).await?;
        let mut explained = of_task(&which, found)?;
        self.hide_payloads([&mut explained.task]);
        Ok((now, explained))
    }

    /// Tells a consumer when these tasks of a queue were first delivered.
    pub async fn first_deliveries(
        self,
        queue: &QueueName,
        ids: Vec<TaskId>,
    ) -> Result<BTreeMap<TaskId, Millis>, Failure> {
        self.0.authorize_tasks(&[Verb::Consume], ids.clone().into_iter()).await?;
        self.0.ask(BucketId::of(queue), &FIRST_DELIVERIES, ids).await
    }

    /// Cancels tasks, whatever their state. If an etag is given, the task must have it.
    pub async fn cancel(self, tasks: Vec<TargetTask>) -> Result<PerTaskResults<()>, Failure> {
        self.begin_change(("tasks-cancelled", "cancel"), tasks.iter().collect()).await?;
        // Ids alone take less room in the log.
        let command = |tasks: Vec<TargetTask>| {
            let id = |task: &TargetTask| {
                if let (TaskRef::Id(id), None) = (&task.which, task.etag) { Some(*id) } else { None }
            };
            tasks.iter().map(id).collect::<Option<_>>().map_or(Command::CancelIf(tasks), Command::Cancel)
        };
        each(self.0, tasks, |task| task.which.bucket(), command, outcome!(Cancelled)).await
    }

    /// Makes waiting tasks due now.
    pub async fn run_now(self, tasks: Vec<TargetTask>) -> Result<PerTaskResults<UpdatedTask>, Failure> {
        self.begin_change(("tasks-run", "run"), tasks.iter().collect()).await?;
        each(self.0, tasks, |task| task.which.bucket(), Command::RunNow, outcome!(MadeDue)).await
    }

    /// Gives dead tasks all their attempts again. Each is due after its delay. Returns when that is.
    pub async fn redrive(
        self,
        tasks: Vec<(TargetTask, DurationMs)>,
    ) -> Result<PerTaskResults<Millis>, Failure> {
        self.begin_change(("tasks-redriven", "redrive"), tasks.iter().map(|task| &task.0).collect()).await?;
        each(self.0, tasks, |task| task.0.which.bucket(), Command::Redrive, outcome!(Redriven)).await
    }

    /// Frees a key that is still reserved after the end of its task.
    pub async fn free_key(self, queue: QueueName, key: String) -> Result<(), Failure> {
        let which = TaskRef::Key { queue: queue.clone(), key: key.clone() };
        self.begin_change(("tasks-keys-freed", "free the key of"), vec![&TargetTask { which, etag: None }])
            .await?;
        let command = Command::FreeKey { queue: queue.clone(), key };
        self.0
            .manage(&queue, Idempotency::Unsafe, command, outcome!(KeyFreed))
            .await?
            .map_err(|why| crate::refused(&why))
    }

    /// Changes tasks that are waiting. After `OutcomeUnknown`, compare their etags to find out which were changed.
    pub async fn update(self, updates: Vec<UpdateTask>) -> Result<PerTaskResults<UpdatedTask>, Failure> {
        let updates = self.0.admit_updates(updates).await?;
        let targets = Vec::from_iter(updates.iter().map(|update| &update.target));
        self.0.audit_named("tasks-updated", "update", &targets).await;

        // An update contains a payload, so each is a command of its own. They still share a log entry.
        let prepare = |update: Admitted<UpdateTask>| {
            let bucket = update.target.which.bucket();
            Ok((bucket, self.0.prepare(&Admitted::update(update), ITEM_OVERHEAD, false)?))
        };
        let prepared: Vec<_> = updates.into_iter().map(prepare).collect::<Result<_, Failure>>()?;
        let propose =
            |(bucket, proposal)| self.0.propose(bucket, Idempotency::Unsafe, proposal, outcome!(Updated));
        let answers = join_all(prepared.into_iter().map(propose)).await;
        let is_partial = answers.iter().any(|answer| {
            answer.as_ref().err().is_none_or(|failure| failure.kind == z4_types::ErrorKind::OutcomeUnknown)
        });
        answers
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|failure| if is_partial { in_part(failure) } else { failure })
    }

    /// Checks a change of named tasks, and enters it into the audit trail.
    async fn begin_change(
        self,
        (kind, verb): (&'static str, &str),
        tasks: Vec<&TargetTask>,
    ) -> Result<(), Failure> {
        self.may(Verb::Change, Vec::from_iter(tasks.iter().map(|task| &task.which))).await?;
        tasks.iter().try_for_each(|task| valid(task.check()))?;
        self.0.audit_named(kind, verb, &tasks).await;
        Ok(())
    }

    pub(crate) async fn may(
        self,
        verb: Verb,
        tasks: impl IntoIterator<Item = &TaskRef>,
    ) -> Result<(), Failure> {
        let mut ids = Vec::new();
        for task in tasks {
            match task {
                TaskRef::Id(id) => ids.push(*id),
                TaskRef::Key { queue, .. } => self.0.authorize(verb, Resource::Queue(queue.as_str()))?,
            }
        }
        self.0.authorize_tasks(&[verb], ids.into_iter()).await
    }

    fn shown(self, mut found: TaskLookup) -> TaskLookup {
        if !self.0.shows_payloads(&found.task.queue) {
            found.task.payload.clear();
            found.result = None;
            for attempt in &mut found.attempts {
                attempt.stack_trace.clear();
                attempt.log.clear();
            }
        }
        found
    }

    /// Empties the payloads that the caller may not see.
    fn hide_payloads<'t>(self, tasks: impl IntoIterator<Item = &'t mut TaskInfo>) {
        tasks
            .into_iter()
            .filter(|task| !self.0.shows_payloads(&task.queue))
            .for_each(|task| task.payload.clear());
    }
}

impl Session {
    /// Adds the cause of a failure, and drops what cannot be stored. A settlement is never refused for its report.
    pub(crate) fn prepare_report(&self, Settlement { verdict, report, .. }: &mut Settlement) {
        if let LeaseVerdict::Nack { reason, .. } | LeaseVerdict::NackDead { reason } = verdict {
            let output = report.output.get_or_insert_default();
            output.cause = Some(FailureCause::of(reason, &output.stack_trace));
        }

        let Some(output) = &mut report.output else { return };
        // An ack has a trace only if its handler has failed, and has pushed a retry. The log then has the code
        // location.
        if output.cause.is_none() && !output.stack_trace.is_empty() {
            output.cause = Some(FailureCause::of(&output.stack_trace, &output.log));
        }
        if self.count_results(output.stack_trace.len() + output.log.len()).is_err() {
            output.stack_trace.clear();
            output.log = "[not stored, because the quota is used up]".to_owned();
        }
    }
}
