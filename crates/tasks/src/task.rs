//! A new task, as its creator describes it.
//!
//! # Not here
//! - Its limits: `task/check.rs`. Its encoding: `codec/item.rs`.

pub(crate) mod check;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_types::{DurationMs, Millis, Priority, QueueName, RequestId, TaskId};

/// When a new task should be delivered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DueTime {
    /// As soon as the task is created.
    #[default]
    Now,
    /// When the wall clock shows this time. If it has passed already, the task is due at once, and comes before
    /// tasks that became due later.
    At(Millis),
    /// This long after the task is created.
    After(DurationMs),
}

/// How failures are retried. The wait after each failure is `initial * multiplier^(failures - 1)`, at most `cap`,
/// minus a random part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    /// How long a task waits after its first failure.
    pub initial: DurationMs,
    /// The longest time that a task waits after a failure.
    pub cap: DurationMs,
    /// The factor from one wait to the next, in percent. 200 doubles the wait each time.
    pub multiplier_percent: u32,
    /// How much of a wait can be random, in percent. With 20, the real wait is between 80 % and 100 % of the
    /// calculated one.
    pub jitter_percent: u8,
}

impl Default for RetryPolicy {
    /// Returns the default: waits of one second, two, four and so on, up to an hour, each shortened by up to 20 %
    /// at random.
    fn default() -> Self {
        Self {
            initial: DurationMs::from_secs(1),
            cap: DurationMs::from_secs(3_600),
            multiplier_percent: 200,
            jitter_percent: 20,
        }
    }
}

/// What happens to a new task if an unfinished task already has its key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnKeyConflict {
    /// The new task is refused, and the caller learns the id of the existing one.
    #[default]
    Fail,
    /// No new task is created, and the caller gets the id of the existing one. If the existing task is dead, it is
    /// replaced, because nobody would work on it.
    Keep,
    /// The existing task is cancelled, and the new one created. Refused while the existing task is leased.
    Replace,
    /// The existing task gets the payload, metadata and due time of the new one, and no new task is created. The
    /// due time can only become later, never earlier. A dead task is replaced. If the existing task is leased, the
    /// new one waits behind it, as with `Coalesce`. Cluster version 1 refuses it then.
    Debounce,
    /// At most one task with this key runs, and one more waits. If the existing task is waiting, it gets the
    /// payload and metadata of the new one. If the existing task is leased, the new one is created, and waits until
    /// the existing one has ended. A dead task is replaced.
    Coalesce,
}

/// What happens to a task if another task that it waits for fails, which means that the other one is dead,
/// cancelled, purged or expired.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnDependencyFailure {
    /// The waiting task is cancelled, too. So are the tasks that wait for the cancelled task in turn, if they have
    /// the same policy.
    #[default]
    Cancel,
    /// The waiting task runs anyway, as soon as all the tasks that it waits for have ended.
    Run,
    /// The waiting task goes on waiting while the other one is dead, because that can be redriven. Otherwise as
    /// `Cancel`. Needs cluster version 2.
    Wait,
}

/// A name for a task. Of all unfinished tasks of a queue, only one can have a given key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UniqueKey {
    /// The text of the key, 1 to `KEY_BYTES_MAX` bytes.
    pub name: String,
    /// What happens if an unfinished task already has the key. Dead tasks count as unfinished, because they can be
    /// redriven.
    pub on_conflict: OnKeyConflict,
    /// How long the key stays reserved after the task has ended. Until then, `Keep` returns the ended task, and
    /// the other policies refuse new tasks. Zero: the key is free at once.
    pub window: DurationMs,
    /// With `Debounce`: the existing task is not postponed beyond this long after its creation. `None`: no limit.
    pub max_wait: Option<DurationMs>,
}

/// A new task, as its creator describes it. Call [`NewTask::check`] before encoding it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTask {
    /// The data for the consumer. z4 does not look into it.
    pub payload: Bytes,
    /// Short labels as pairs of key and value, sorted by key. Each key occurs once.
    pub metadata: Vec<(String, String)>,
    /// When the task should be delivered.
    pub due: DueTime,
    /// The priority: tasks with lower numbers go first. `None`: the default of the queue.
    pub priority: Option<Priority>,
    /// After how many failures the task is dead. `None`: the default of the queue.
    pub max_attempts: Option<u32>,
    /// How long the task waits after each failure before it is retried. `None`: the default of the queue.
    pub retry: Option<RetryPolicy>,
    /// How long after its creation the task expires if it has not finished. `None`: the default of the queue.
    pub ttl: Option<DurationMs>,
    /// How long one attempt may take. `None`: the setting of the queue.
    pub time_limit: Option<DurationMs>,
    /// How long the task is kept after its end. `None`: as the retention of the queue says.
    pub keep: Option<DurationMs>,
    /// An id that the caller gives to this task, so that it can safely repeat the request. A whole batch can have
    /// an id too: see [`Command::Create`](crate::command::Command::Create).
    pub request: Option<RequestId>,
    /// The group of the task, such as a tenant or customer. Groups take turns, and each can have limits. `None`:
    /// no group.
    pub group: Option<String>,
    /// The key of the task, which is unique among the unfinished tasks of the queue.
    pub key: Option<Box<UniqueKey>>,
    /// Tasks that must end before this one can run. At most `AFTER_TASKS_MAX`.
    pub after: Vec<TaskId>,
    /// What happens to this task if one of the tasks in `after` fails.
    pub on_failure: OnDependencyFailure,
}

/// What the creator of tasks relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatePrecondition {
    /// The queue must exist, and have this etag.
    pub etag: u64,
    /// The request id of a task marks a repeat only for this long. At most `REQUEST_WINDOW_MS`.
    pub request_window: DurationMs,
}

/// A task that is created by a hand-over, after an ack or for a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowUp {
    /// The queue that gets the task.
    pub queue: QueueName,
    /// The task.
    pub task: NewTask,
}

impl NewTask {
    /// Creates a task with no payload, which is due at once and has the defaults of its queue.
    #[must_use]
    pub fn empty() -> Self {
        Self {
            payload: Bytes::new(),
            metadata: Vec::new(),
            due: DueTime::Now,
            priority: None,
            max_attempts: None,
            retry: None,
            ttl: None,
            time_limit: None,
            keep: None,
            request: None,
            group: None,
            key: None,
            after: Vec::new(),
            on_failure: OnDependencyFailure::default(),
        }
    }
}
