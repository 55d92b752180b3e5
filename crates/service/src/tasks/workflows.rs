//! Calls for work of several steps: the results of predecessors, and sending dead letters back.

use std::collections::BTreeMap;
use std::iter::once;

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use z4_access::{Resource, Verb};
use z4_tasks::command::{TargetTask, TaskRef};
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{RowReader, TaskInfo};
use z4_types::{
    BucketId, ErrorKind, Failure, Millis, QueueName, ReplicaFault, TaskId, TaskState, labels, reason,
};

use super::split::each;
use super::{GET, TaskApi};
use crate::admission::{Admitted, TaskMove};
use crate::refusals::{bad_token, refused};
use crate::rpc::{Rpc, outcome};

/// How many tasks are read at a time. With the largest results, that is below 4 MiB.
const PAGE: usize = 50;
/// How many tasks one call can send back.
const SENT_BACK_MAX: usize = 1_000;

/// How a task stands, without its payload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TaskSummary {
    /// Its queue.
    pub queue: QueueName,
    /// Its type, or an empty text.
    pub task_type: String,
    /// Its state.
    pub state: TaskState,
    /// When it is tried next, if it is waiting.
    pub next_try: Option<Millis>,
    /// Its result, which is empty if it has none. `None`: the caller may not see it.
    pub result: Option<Bytes>,
    /// The reason for its last failure, or an empty text.
    pub last_error: String,
    /// For a dead letter: the queue in which it first died.
    origin: Option<QueueName>,
}

/// Tasks by their ids. `None`: the task has finished, and is no longer kept.
pub type TaskSummaries = Vec<(TaskId, Option<TaskSummary>)>;

pub(super) static SUMMARIES: Rpc<Vec<TaskId>, TaskSummaries> = Rpc::new("tasks.summaries", |context, ids| {
    Box::pin(context.view(ids.iter().map(|id| id.bucket()).collect(), move |rows, _| {
        let read = |id| z4_tasks::get(rows, id)?.map(|task| TaskSummary::of(rows, task)).transpose();
        ids.iter().map(|id| Ok((*id, read(*id)?))).collect()
    }))
});

impl TaskSummary {
    fn of(rows: &dyn RowReader, task: TaskInfo) -> Result<Self, ReplicaFault> {
        Ok(Self {
            task_type: z4_types::task_type(&task.metadata).unwrap_or_default().to_owned(),
            state: task.state,
            next_try: task.next_try(),
            result: Some(z4_tasks::result(rows, task.id)?.unwrap_or_default()),
            origin: labels::origin(&task.metadata),
            last_error: task.last_error.unwrap_or_default(),
            queue: task.queue,
        })
    }
}

impl TaskApi<'_> {
    /// Returns a page of the tasks in the `after` of a task, and the token of the next page.
    pub async fn predecessors(
        self,
        id: TaskId,
        page_token: &str,
    ) -> Result<(TaskSummaries, String), Failure> {
        let verbs = [Verb::Read, Verb::Push, Verb::Consume];
        self.0.authorize_tasks(&verbs, once(id)).await?;
        let from: usize =
            if page_token.is_empty() { 0 } else { page_token.parse().map_err(|_| bad_token())? };

        let after = self.0.ask(id.bucket(), &GET, TaskRef::Id(id)).await?.task.after;
        let ids = Vec::from_iter(after.iter().skip(from).take(PAGE).copied());
        self.0.authorize_tasks(&verbs, ids.clone().into_iter()).await?;

        let next = Some(from + ids.len()).filter(|next| *next < after.len());
        Ok((self.summaries(&ids).await?, next.map(|next| next.to_string()).unwrap_or_default()))
    }

    /// Moves dead letters back to the queues in which they first died. Returns that queue for each.
    pub async fn send_back(self, ids: &[TaskId]) -> Result<Vec<Result<QueueName, Failure>>, Failure> {
        self.0.authorize_tasks(&[Verb::Change], ids.iter().copied()).await?;
        if ids.len() > SENT_BACK_MAX {
            let what = format!("has {} tasks; send back at most {SENT_BACK_MAX} at a time", ids.len());
            return Err(Failure::invalid("ids", reason::BATCH_TOO_LARGE, what));
        }

        let mut answers = Vec::new();
        let mut moves = Vec::new();
        for page in ids.chunks(PAGE) {
            for (id, task) in self.summaries(page).await? {
                let admitted = self.move_to_origin(id, task);
                answers.push(admitted.clone().map(|task| task.to.clone()));
                moves.extend(admitted.ok());
            }
        }
        if moves.is_empty() {
            return Ok(answers);
        }

        let targets = Vec::from_iter(moves.iter().map(|task| TargetTask::id(task.id, None)));
        self.0.audit_named("tasks-sent-back", "send back", &Vec::from_iter(&targets)).await;
        let sent =
            each(self.0, moves, |task| task.id.bucket(), Admitted::send_back, outcome!(Cancelled)).await?;
        for (answer, sent) in answers.iter_mut().filter(|answer| answer.is_ok()).zip(sent) {
            if let Err(why) = sent {
                *answer = Err(refused(&why));
            }
        }
        Ok(answers)
    }

    /// Returns where a dead letter goes back to, if the caller may send it there.
    fn move_to_origin(self, id: TaskId, task: Option<TaskSummary>) -> Result<Admitted<TaskMove>, Failure> {
        let task = task.ok_or_else(|| refused(&CommandRefusal::NotFound(id)))?;
        let origin = task.origin.ok_or_else(|| {
            let what = format!("task {id} is not a dead letter; if it is dead, redrive it instead");
            Failure::new(ErrorKind::Conflict, reason::TASK_STATE, what)
        })?;
        self.0.session.admit_send_back(id, &task.queue, origin)
    }

    async fn summaries(self, ids: &[TaskId]) -> Result<TaskSummaries, Failure> {
        let mut by_bucket = BTreeMap::<BucketId, Vec<TaskId>>::new();
        for id in ids {
            by_bucket.entry(id.bucket()).or_default().push(*id);
        }
        let asked = Vec::from_iter(
            by_bucket.into_iter().map(|(bucket, ids)| self.0.aside().ask(bucket, &SUMMARIES, ids)),
        );
        let mut found = BTreeMap::from_iter(try_join_all(asked).await?.into_iter().flatten());

        for TaskSummary { queue, result, .. } in found.values_mut().flatten() {
            let is_consumer = self.0.session.allows(Verb::Consume, Resource::Queue(queue.as_str()));
            result.take_if(|_| !is_consumer && !self.0.shows_payloads(queue));
        }
        Ok(ids.iter().map(|id| (*id, found.get(id).cloned().flatten())).collect())
    }
}
