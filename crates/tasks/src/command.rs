//! Commands: what callers can ask of the state machine, such as creating tasks or leasing them.
//!
//! Callers build these values, check them against the limits, and encode them. The bytes go into
//! a log entry. When the state machine applies the entry, it reads the bytes in place and does not build these
//! values again.
//!
//! # Not here
//! - The encoding: `codec.rs`, and `docs/FORMATS.md`, "Log entry".

mod check;
mod erase;
mod growth;
mod purge;
mod schedule;

pub use erase::{EraseTasks, ErasureProgress, ErasureTarget};
pub(crate) use purge::{IN_GROUPS, KEYS, LEASED, WALK};
pub use purge::{PurgeCursor, PurgeQueue};
pub use schedule::{
    FireSchedule, PauseSchedule, RunSchedule, ScheduleFiring, SetSchedule, check_schedule_name,
};

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_types::{BucketId, DurationMs, LeaseToken, Priority, QueueName, RequestId, TaskId};

use crate::lifecycle::lease_owner::LeaseOwner;
use crate::settings::{Policies, SettingsPatch};
use crate::task_types::LeaseFilter;
use crate::transfer::MoveCommand;
use crate::workflow::batch::{BatchCommand, OpenBatch};
use crate::workflow::hand_over::{HandOverOffer, HandOverWithdrawal, SourceRowId};
use crate::workflow::link::{DependencyLinkCommand, DependencyStatuses};
use crate::workflow::requeue::RequeueCommand;

pub use crate::settings::SetGroup;
pub use crate::task::check::InvalidField;
pub use crate::task::{
    CreatePrecondition, DueTime, FollowUp, NewTask, OnDependencyFailure, OnKeyConflict, RetryPolicy,
    UniqueKey,
};

/// What became of a leased task. In most cases the consumer reports it; the others come from the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseVerdict {
    /// The task is done. It is deleted, or kept for as long as the queue keeps finished tasks.
    Ack,
    /// The task is done, and its result is kept with it. If the task is not kept, only those who wait for it
    /// get the result.
    AckWith {
        /// The result of the task, as bytes that z4 does not interpret. At most `RESULT_BYTES_MAX`.
        result: Bytes,
    },
    /// The task is done, and further tasks are created. Needs cluster version 2.
    AckThen {
        /// As in `AckWith`. Empty: there is none.
        result: Bytes,
        /// The tasks to create.
        follow_ups: Vec<FollowUp>,
    },
    /// The task has failed. It is tried again, or it is dead if it has no attempts left.
    Nack {
        /// How long to wait before the next try. `None`: as the retry policy says.
        delay: Option<DurationMs>,
        /// For how long no task of the same group may be delivered. For consumers that were told to wait, for
        /// example by a server's Retry-After header.
        slow_group: Option<DurationMs>,
        /// The error message, which is kept with the task. Cut to `REASON_BYTES_MAX` bytes.
        reason: String,
    },
    /// The task has failed, and another try would be pointless. It is dead now, even if it has attempts left.
    NackDead {
        /// The error message, which is kept with the task. Cut to `REASON_BYTES_MAX` bytes.
        reason: String,
    },
    /// The consumer gives the task back. This is not a failure.
    Release {
        /// How long to wait before the next delivery. Zero: the task returns to its old place in the queue.
        delay: DurationMs,
    },
    /// The task never reached its consumer, or that has not begun it. So the lease is undone.
    Unsent,
    /// The consumer has disappeared. The task has failed or is interrupted, as after an expired lease. Only the leader
    /// reports this.
    Lost,
    /// Like `Lost`, but nothing shows that the consumer has crashed: it may be busy, or cut off. Only the leader
    /// reports this.
    Silent,
    /// The lease has expired, and ends as it would by an `Advance`. Refused if it has been extended since. Only the
    /// leader reports this.
    Overdue,
    /// The consumer is connected, but has not extended the lease. Only the leader reports this.
    Renew {
        /// How long the lease lasts from now on.
        ttl: DurationMs,
    },
    /// An outage may have kept the consumer from reporting. So neither the lease nor the time limit ends before `ttl`
    /// from now. Only z4 itself reports this. It also does so while an ack has to wait.
    Spare {
        /// How long the lease lasts at least from now on.
        ttl: DurationMs,
    },
    /// The consumer says whether this task is the only one that runs in its process, and needs more time.
    Alone {
        /// How long the lease lasts from now on. Zero: the lease duration of the queue.
        ttl: DurationMs,
        /// If true, the task has failed if its lease ends without a report. If false, it is only interrupted.
        is_alone: bool,
    },
    /// The consumer needs more time.
    Extend {
        /// How long the lease lasts from now on. Zero: the lease duration of the queue.
        ttl: DurationMs,
    },
    /// The consumer needs more time, and reports its progress.
    ExtendWith {
        /// How long the lease lasts from now on. Zero: the lease duration of the queue.
        ttl: DurationMs,
        /// A text that is kept with the task until the next report, even if another consumer continues. Cut to
        /// `PROGRESS_BYTES_MAX` bytes.
        progress: String,
    },
    /// Like `Ack`, but refused once the lease has ended. This and the next one need cluster version 2.
    AckIfLeased,
    /// Nobody else should get the task for a while. Unlike `Extend`, this counts as long as a late ack would. With
    /// the token 0, it applies to the task's latest lease, if that is a visibility timeout.
    Withhold {
        /// How long from now on. Zero: the lease ends as if it had expired.
        span: DurationMs,
    },
    /// The task met backpressure, so its group is temporarily limited to the number of other leases that it holds.
    /// The lease goes on until another verdict ends it. Only the webhook worker sends this, from cluster version 3 on.
    Throttle {
        /// For how long no task of the group may be delivered at all.
        pause: DurationMs,
    },
}

/// Whether a [`SetQueue`] or [`SetSchedule`] may create something, change something, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetMode {
    /// Create the queue or schedule. Refused if it exists.
    Create,
    /// Change the queue or schedule. Refused if it does not exist.
    Update,
    /// Create the queue or schedule, or change it if it exists.
    Upsert,
}

/// Creates a queue or changes its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetQueue {
    /// The queue to create or change.
    pub queue: QueueName,
    /// Whether the queue must exist already, or must not.
    pub mode: SetMode,
    /// The etag that the queue must have, or the command is refused. 0: the queue must have no settings yet, or not
    /// exist. `None`: any.
    pub etag: Option<u64>,
    /// The settings to change.
    pub patch: SettingsPatch,
}

/// Pauses a queue, so that it delivers no tasks, or resumes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PauseQueue {
    /// The queue to pause or resume.
    pub queue: QueueName,
    /// True to pause, false to resume. Resuming deletes the note and the author.
    pub paused: bool,
    /// The reason, for people who look at the queue. Cut to `NOTE_BYTES_MAX` bytes.
    pub note: String,
    /// Who pauses the queue. Cut to `NOTE_BYTES_MAX` bytes.
    pub author: String,
}

/// How a caller names a task: by its id or by its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskRef {
    /// The task with this id.
    Id(TaskId),
    /// The task of a queue that has this key and has not finished.
    Key {
        /// The queue of the task.
        queue: QueueName,
        /// The key of the task.
        key: String,
    },
}

impl TaskRef {
    /// Returns the bucket that has this task.
    #[must_use]
    pub fn bucket(&self) -> BucketId {
        match self {
            Self::Id(id) => id.bucket(),
            Self::Key { queue, .. } => BucketId::of(queue),
        }
    }
}

/// A task that a command is about, and optionally the version of it that the caller has seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetTask {
    /// The id or the key of the task.
    pub which: TaskRef,
    /// The etag that the task must have, or the command is refused. `None`: any.
    pub etag: Option<u64>,
}

impl TargetTask {
    /// Names a task by its id, and optionally by the etag that it must have.
    #[must_use]
    pub fn id(id: TaskId, etag: Option<u64>) -> Self {
        Self { which: TaskRef::Id(id), etag }
    }
}

/// Changes a task that is waiting. Fields that are `None` stay as they are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateTask {
    /// The task to change.
    pub target: TargetTask,
    /// The new due time. If it is later than the old one, the task also expires later by the same amount.
    pub due: Option<DueTime>,
    /// The new priority, which orders tasks that are due.
    pub priority: Option<Priority>,
    /// The new payload.
    pub payload: Option<Bytes>,
    /// The new metadata, which replaces the old completely. Sorted by key, and each key only once.
    pub metadata: Option<Vec<(String, String)>>,
}

/// A report by a consumer about one task that it has leased.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settlement {
    /// The task that was leased.
    pub id: TaskId,
    /// The token of the lease, which the consumer got with the task.
    pub token: LeaseToken,
    /// What became of the task.
    pub verdict: LeaseVerdict,
    /// What else the consumer says about the attempt. Needs cluster version 2, unless it is empty.
    pub report: AttemptReport,
}

impl Settlement {
    /// Creates a settlement with an empty report.
    #[must_use]
    pub fn new(id: TaskId, token: LeaseToken, verdict: LeaseVerdict) -> Self {
        Self { id, token, verdict, report: AttemptReport::default() }
    }
}

/// What a consumer says about an attempt when it acknowledges or fails the task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptReport {
    /// How long the handler ran, in microseconds. 0: the time since the delivery.
    pub run_micros: u64,
    /// What the handler has left behind. Most attempts have nothing.
    pub output: Option<Box<AttemptOutput>>,
}

/// The texts of an attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptOutput {
    /// The cause of the failure. `None`: it follows from the error alone. With an ack, a cause means that the handler
    /// has failed and has pushed its own retry, and `stack_trace` is the error.
    pub cause: Option<crate::FailureCause>,
    /// The stack trace, at most `STACK_TRACE_BYTES_MAX`.
    pub stack_trace: String,
    /// The lines that the handler has logged, at most `ATTEMPT_LOG_BYTES_MAX`.
    pub log: String,
}

/// Creates tasks with their ids and their past. A task that is there already stays as it is. From cluster version 3
/// on, a task whose request id was imported before is skipped, even if it has finished since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportTasks {
    /// The queue that gets the tasks.
    pub queue: QueueName,
    /// How the tasks of other buckets stand that they wait for.
    pub standings: DependencyStatuses,
    /// The tasks.
    pub tasks: Vec<(NewTask, ExportedState)>,
}

/// What had become of a task when it was exported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedState {
    /// The id that the task has had.
    pub id: TaskId,
    /// The state that the task was in.
    pub state: z4_types::TaskState,
    /// When it is tried next, or when it has ended.
    pub(crate) at: z4_types::Millis,
    pub(crate) deliveries: u32,
    pub(crate) failures: u32,
    pub(crate) last_error: String,
    pub(crate) progress: String,
    pub(crate) result: Option<Vec<u8>>,
    /// The tasks in its `after` that had succeeded already. Needs cluster version 3, unless it is empty.
    pub done_dependencies: BTreeSet<TaskId>,
    /// Whether it was dead, and on its way to the dead-letter queue. Needs cluster version 3.
    pub is_dead_letter: bool,
}

/// A command in a log entry. The types of the answers are in [`CommandOutcome`](crate::outcome::CommandOutcome).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Creates tasks in a queue. If the queue does not exist, it is created too. If a caller repeats a `request` id
    /// within the deduplication window, it gets the answer to the first request, and nothing is created.
    Create {
        /// The queue that gets the tasks.
        queue: QueueName,
        /// An id that the caller gives to this batch, so that it can safely repeat the request.
        request: Option<RequestId>,
        /// The tasks to create.
        tasks: Vec<NewTask>,
    },
    /// Leases the next due tasks to a consumer, ordered by priority, then due time, then creation. If tasks have
    /// groups, the groups take turns within each priority.
    Lease {
        /// The queue to take tasks from. If it does not exist, the answer is empty.
        queue: QueueName,
        /// The name of the consumer. It is shown to people who ask who is working on a task.
        consumer: String,
        /// Identifies the consumer by a number. If it disconnects and does not return, the leader finds its leases
        /// by this number.
        owner: LeaseOwner,
        /// Whether the consumer helps to find out which task has crashed it (ADR-0032). If not, every lease that ends
        /// without a report is a failure.
        is_managed: bool,
        /// Whether the consumer expects the behaviour of SQS. In a serial queue, it gets a *run* of consecutive tasks
        /// from a group, instead of one. Needs cluster version 2. In other queues, from version 3 on, its leases are
        /// visibility timeouts (`apply/visibility.rs`).
        in_runs: bool,
        /// Which tasks the consumer accepts.
        filter: LeaseFilter,
        /// The largest number of tasks to lease.
        max: u32,
        /// The largest sum of payload bytes. The first task is leased even if its payload is larger.
        max_bytes: u64,
        /// How long the leases last. Zero: the lease duration of the queue.
        ttl: DurationMs,
    },
    /// Reports what became of leased tasks. Each report succeeds or fails on its own.
    Settle(Vec<Settlement>),
    /// Cancels tasks that have not finished yet, by their ids.
    Cancel(Vec<TaskId>),
    /// Does everything that has become necessary because time has passed: ends leases, lets tasks expire, and
    /// deletes old data.
    Advance {
        /// The largest number of stored rows to handle with this command.
        limit: u32,
    },
    /// Creates a queue or changes its settings.
    SetQueue(Box<SetQueue>),
    /// Deletes a queue that has no tasks and no schedules.
    DeleteQueue {
        /// The queue to delete.
        queue: QueueName,
        /// The etag that the queue must have, or the command is refused. `None`: any.
        etag: Option<u64>,
    },
    /// Replaces all policies, unless the shard already has a newer version of them.
    SetPolicies(Policies),
    /// Pauses a queue, so that it delivers no tasks, or resumes it.
    Pause(PauseQueue),
    /// Cancels unfinished tasks of a queue, and deletes finished ones.
    Purge(PurgeQueue),
    /// Cancels tasks that are named by id or key. If an etag is given, only a task that still has this etag is
    /// cancelled.
    CancelIf(Vec<TargetTask>),
    /// Purges exactly these tasks, in any state, if they still have their etags. Needs cluster version 2.
    PurgeIf(Vec<TargetTask>),
    /// Gives dead tasks all their attempts again. Each becomes due after the delay that is listed with it.
    Redrive(Vec<(TargetTask, DurationMs)>),
    /// Changes a task that is waiting.
    UpdateTask(Box<UpdateTask>),
    /// Makes waiting tasks due now.
    RunNow(Vec<TargetTask>),
    /// Frees a key that is still reserved after the end of its task.
    FreeKey {
        /// The queue of the key.
        queue: QueueName,
        /// The key.
        key: String,
    },
    /// Sets the limits of one group of a queue.
    SetGroup(SetGroup),
    /// Creates or changes a schedule.
    SetSchedule(Box<SetSchedule>),
    /// Deletes a schedule and its history. The tasks that it has created stay.
    DeleteSchedule {
        /// The queue of the schedule.
        queue: QueueName,
        /// The name of the schedule.
        name: String,
        /// The etag that the schedule must have, or the command is refused. `None`: any.
        etag: Option<u64>,
    },
    /// Pauses a schedule or resumes it.
    PauseSchedule(PauseSchedule),
    /// Creates the task of a schedule now, outside of its usual times.
    RunSchedule(RunSchedule),
    /// Creates or skips the task of a schedule, when the time for it has come. Only the leader proposes this.
    Fire(FireSchedule),
    /// Takes a step of moving buckets to another shard, after all other commands of the log entry.
    Move(Box<MoveCommand>),
    /// Takes a step of linking tasks of different buckets.
    Link(DependencyLinkCommand),
    /// Brings back tasks that were exported.
    Import(Box<ImportTasks>),
    /// Like `Create`, for tasks that wait for tasks of other buckets.
    CreateLinked {
        /// The answers of those buckets to [`DependencyLinkCommand::Link`].
        standings: DependencyStatuses,
        /// The queue that gets the tasks.
        queue: QueueName,
        /// An id that the caller gives to this batch, so that it can safely repeat the request.
        request: Option<RequestId>,
        /// The tasks to create.
        tasks: Vec<NewTask>,
    },
    /// Creates tasks from the rows of a source. This and the following ones need cluster version 2.
    Offer(Box<HandOverOffer>),
    /// Deletes outgoing rows of a bucket, because their tasks were created.
    ForgetOutgoing(BucketId, Vec<SourceRowId>),
    /// Moves each of these dead letters to the queue that is listed with it.
    SendBack(Vec<(TargetTask, QueueName)>),
    /// Opens a batch.
    OpenBatch(Box<OpenBatch>),
    /// Changes the batch with this id.
    Batch(TaskId, BatchCommand),
    /// Like `Create`, but all tasks are refused unless the condition holds.
    CreateIf(QueueName, CreatePrecondition, Vec<NewTask>),
    /// Begins, continues or ends a requeue of this queue's tasks.
    Requeue(QueueName, RequeueCommand),
    /// Deletes tasks in any state, with everything that quotes them. Needs cluster version 3.
    Erase(EraseTasks),
    /// Makes sure that follow-ups never arrive. Needs cluster version 3.
    Withdraw(HandOverWithdrawal),
}
