//! The answers to reads: tasks, queues, and how up to date an answer is.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use z4_proto::convert;
use z4_proto::v1::{self, AttemptOutcome, TaskState};
use z4_types::{LeaseToken, Millis, TaskId, labels};

use crate::task::pb_duration;
use crate::{Error, NewTask, RetryPolicy};

/// A task as the server stores it, with its state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredTask {
    /// The id of the task.
    pub id: TaskId,
    /// The name of the task's queue.
    pub queue: String,
    /// The type of the task, if it has one.
    pub task_type: Option<String>,
    /// The state of the task, such as due or leased.
    pub state: TaskState,
    /// The payload: the data for the consumer.
    pub payload: Bytes,
    /// Whether `payload` and `result` were left out, because the caller lacks the verb `read-payloads`.
    pub payload_hidden: bool,
    /// The labels of the task as they are stored, including `z4-string`.
    pub metadata: BTreeMap<String, String>,
    /// The priority. Tasks with lower numbers go first.
    pub priority: u8,
    /// The delivery time that was requested for the task. Retries after failures do not change it.
    pub deliver_at: Millis,
    /// When the task was created.
    pub created_at: Millis,
    /// When the task expires, if it has a TTL. If it is dead, or has ended and has a `keep`: when it is deleted.
    pub expire_at: Option<Millis>,
    /// How often the task was delivered.
    pub deliveries: u32,
    /// How often the task has failed.
    pub failures: u32,
    /// How often in a row its lease has ended without a report, for example because its worker has crashed.
    pub interruptions: u32,
    /// The task's own time limit for an attempt. None if that of the queue applies.
    pub time_limit: Option<Duration>,
    /// How long the task is kept after its end. None if the retention of the queue applies.
    pub keep: Option<Duration>,
    /// How many failures make the task dead.
    pub max_attempts: u32,
    /// How the task is retried. None if the server is an older version that does not say.
    pub retry: Option<RetryPolicy>,
    /// For a waiting task: when it is delivered next, which is later than `deliver_at` after a failure.
    pub next_try: Option<Millis>,
    /// For a leased task: when the lease ends.
    pub lease_until: Option<Millis>,
    /// For a leased task: the name of the consumer that holds it.
    pub consumer: Option<String>,
    /// For a leased task: the token of the lease.
    pub token: Option<LeaseToken>,
    /// Why the task has failed the last time.
    pub last_error: Option<String>,
    /// A token for the current version of the task. It is another one after each change of the task.
    pub etag: String,
    /// The key of the task. No other open task of the same queue has this key.
    pub key: Option<String>,
    /// The tasks that have to end before this one is delivered. Some of them may have ended already.
    pub after: Vec<TaskId>,
    /// For a blocked task: how many tasks in `after` have not ended yet.
    pub blockers: u32,
    /// The last progress report of a consumer.
    pub progress: Option<String>,
    /// When the task ended, if it is done, cancelled or expired.
    pub ended_at: Option<Millis>,
    /// When the task failed for the last time, if it is dead.
    pub dead_since: Option<Millis>,
    /// The group of the task, if it has one.
    pub group: Option<String>,
    /// The result that the consumer returned with its ack. A list has it only with
    /// [`ListTasks::include_results`](crate::ListTasks::include_results).
    pub result: Option<Bytes>,
    /// The length of the result, also if `result` was left out.
    pub result_bytes: u32,
    /// When the latest attempt began.
    pub started_at: Option<Millis>,
    /// How long the latest attempt took. None while it is running.
    pub run_time: Option<Duration>,
    /// Names the cause of `last_error`, for the filter `cause = "…"`.
    pub cause: Option<String>,
    /// The first attempt and the last few, oldest first. Lists leave them out.
    pub attempts: Vec<StoredAttempt>,
}

/// One run of a task by a consumer, as the server has recorded it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredAttempt {
    /// Counts the attempts of the task from 1. A gap shows how many are not kept.
    pub number: u32,
    /// When the attempt began, if that is known.
    pub started_at: Option<Millis>,
    /// How long it took. None while it is running.
    pub duration: Option<Duration>,
    /// The name of the consumer.
    pub consumer: String,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// Why it failed.
    pub error: Option<String>,
    /// Where it failed. It needs the verb `read-payloads`.
    pub stack_trace: Option<String>,
    /// What the handler has logged. It needs the verb `read-payloads`.
    pub log: Option<String>,
}

impl StoredAttempt {
    fn from_pb(attempt: v1::Attempt) -> Result<Self, Error> {
        Ok(Self {
            outcome: attempt.outcome(),
            number: attempt.number,
            started_at: attempt.started_at.map(|at| convert::millis(at, "attempt.started_at")).transpose()?,
            duration: attempt.duration.and_then(|span| span.try_into().ok()),
            consumer: attempt.consumer,
            error: Some(attempt.error).filter(|text| !text.is_empty()),
            stack_trace: Some(attempt.stack_trace).filter(|text| !text.is_empty()),
            log: Some(attempt.log).filter(|text| !text.is_empty()),
        })
    }
}

impl StoredTask {
    /// Returns a new task that does the same work and is due now, or `None` if the payload is hidden. It has no key, no
    /// TTL of its own and no tasks to wait for, and does not belong to the same trace, batch or schedule.
    #[must_use]
    pub fn copy(&self) -> Option<NewTask> {
        if self.payload_hidden {
            return None;
        }

        let mut metadata = self.metadata.clone();
        metadata.retain(|name, _| labels::is_copied(name));
        Some(NewTask(v1::NewTask {
            payload: self.payload.clone(),
            metadata,
            r#type: self.task_type.clone().unwrap_or_default(),
            group: self.group.clone().unwrap_or_default(),
            priority: Some(self.priority.into()),
            max_attempts: Some(self.max_attempts),
            retry: self.retry.map(RetryPolicy::to_pb),
            time_limit: self.time_limit.map(pb_duration),
            keep: self.keep.map(pb_duration),
            ..Default::default()
        }))
    }

    pub(crate) fn from_pb(task: v1::Task) -> Result<Self, Error> {
        let state = task.state();
        let optional = |at: Option<_>, field| at.map(|at| convert::millis(at, field)).transpose();
        Ok(Self {
            id: convert::task_id(&task.id, "task.id")?,
            state,
            priority: u8::try_from(task.priority).unwrap_or(u8::MAX),
            deliver_at: time(task.deliver_at, "task.deliver_at")?,
            created_at: time(task.created_at, "task.created_at")?,
            expire_at: optional(task.expire_at, "task.expire_at")?,
            deliveries: task.deliveries,
            failures: task.failures,
            interruptions: task.interruptions,
            time_limit: span(task.time_limit, "task.time_limit")?,
            keep: span(task.keep, "task.keep")?,
            max_attempts: task.max_attempts,
            retry: task.retry.map(RetryPolicy::try_from).transpose()?,
            next_try: optional(task.next_try, "task.next_try")?,
            lease_until: optional(task.lease_until, "task.lease_until")?,
            consumer: Some(task.consumer).filter(|name| !name.is_empty()),
            token: Some(LeaseToken(task.token)).filter(|token| token.0 != 0),
            last_error: Some(task.last_error).filter(|text| !text.is_empty()),
            etag: task.etag,
            key: Some(task.key).filter(|key| !key.is_empty()),
            after: task
                .after
                .iter()
                .map(|id| convert::task_id(id, "task.after"))
                .collect::<Result<_, _>>()?,
            blockers: task.blockers,
            progress: Some(task.progress).filter(|text| !text.is_empty()),
            ended_at: optional(task.ended_at, "task.ended_at")?,
            dead_since: optional(task.dead_since, "task.dead_since")?,
            group: Some(task.group).filter(|group| !group.is_empty()),
            result: Some(task.result).filter(|result| !result.is_empty()),
            result_bytes: task.result_bytes,
            task_type: Some(task.r#type).filter(|name| !name.is_empty()),
            started_at: optional(task.started_at, "task.started_at")?,
            run_time: task.run_time.and_then(|span| span.try_into().ok()),
            cause: Some(task.cause).filter(|cause| !cause.is_empty()),
            attempts: task.attempts.into_iter().map(StoredAttempt::from_pb).collect::<Result<_, _>>()?,
            queue: task.queue,
            payload: task.payload,
            payload_hidden: task.payload_hidden,
            metadata: task.metadata,
        })
    }
}

/// How up to date a stale answer is. Of two answers about the same shard, the one with the larger `applied` is newer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadFreshness {
    /// The host that answered from its own replica.
    pub host: String,
    /// The index of the last entry in the shard's log that the answer includes.
    pub applied: u64,
    /// The time of the newest change that the answer includes, by the shard's clock. `None` if there was no change
    /// yet.
    pub time: Option<Millis>,
}

impl ReadFreshness {
    pub(crate) fn from_pb(freshness: v1::Freshness) -> Result<Self, Error> {
        let time = freshness.time.map(|at| convert::millis(at, "freshness.time")).transpose()?;
        Ok(Self { host: freshness.host, applied: freshness.applied, time })
    }
}

/// A queue with its counts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queue {
    /// The name of the queue.
    pub name: String,
    /// The shard that stores the queue.
    pub shard: u32,
    /// How many tasks are scheduled or due.
    pub waiting: u64,
    /// How many tasks are leased to consumers.
    pub leased: u64,
    /// How many tasks are dead, because they have failed for the last time.
    pub dead: u64,
    /// How many tasks have ended and are still kept.
    pub finished: u64,
    /// When the oldest due task became due. Only [`Client::get_queue`](crate::Client::get_queue) sets this.
    pub oldest_due_at: Option<Millis>,
}

impl Queue {
    pub(crate) fn from_pb(queue: v1::Queue) -> Result<Self, Error> {
        Ok(Self {
            oldest_due_at: queue
                .oldest_due_at
                .map(|at| convert::millis(at, "queue.oldest_due_at"))
                .transpose()?,
            name: queue.name,
            shard: queue.shard,
            waiting: queue.waiting,
            leased: queue.leased,
            dead: queue.dead,
            finished: queue.finished,
        })
    }
}

pub(crate) fn span(span: Option<z4_proto::Duration>, field: &str) -> Result<Option<Duration>, Error> {
    let millis = span.map(|span| convert::duration(span, field)).transpose()?;
    Ok(millis.map(|millis| Duration::from_millis(millis.0)))
}

pub(crate) fn time(at: Option<z4_proto::Timestamp>, field: &str) -> Result<Millis, Error> {
    Ok(at.map_or(Ok(Millis(0)), |at| convert::millis(at, field))?)
}
