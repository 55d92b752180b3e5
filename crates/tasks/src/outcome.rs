//! Outcomes: the answers of the state machine to commands. They are the same on every replica.

use serde::{Deserialize, Serialize};
use z4_types::{BucketId, DurationMs, LeaseToken, Millis, QueueName, TaskId};

use crate::command::PurgeCursor;
use crate::settings::GroupSettings;
use crate::transfer::MoveState;
use crate::workflow::hand_over::{HandOverReceipt, SourceRowId};
use crate::workflow::link::DependencyLinkResult;
use crate::workflow::requeue::RequeueJob;

/// The answer to one command of a log entry. The answers are in the order of the commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// Answer to `Create` and `CreateLinked`: the result for each task.
    Created(Vec<Result<CreatedTask, CommandRefusal>>),
    /// Answer to `Lease`. It can contain fewer tasks than the caller asked for.
    Leased(LeaseResult),
    /// Answer to `Settle`: the result for each settlement.
    Settled(Vec<Result<SettleResult, CommandRefusal>>),
    /// Answer to `Cancel`, `CancelIf`, `PurgeIf` and `SendBack`: the result for each task.
    Cancelled(Vec<Result<(), CommandRefusal>>),
    /// Answer to `Advance`.
    Advanced {
        /// Whether there is more urgent work, which was not done because of the limit on rows.
        more: bool,
        /// How many tasks have died because a lease expired and no attempts were left.
        dead: u32,
    },
    /// Answer to `SetQueue`.
    QueueSet(Result<SetQueueResult, CommandRefusal>),
    /// Answer to `DeleteQueue`.
    QueueDeleted(Result<(), CommandRefusal>),
    /// Answer to `SetPolicies`: the version of the policies that the shard has now. If it is higher than the one
    /// in the command, the shard had newer policies and has kept them.
    PoliciesSet(u64),
    /// Answer to `Pause`, both for pausing and for resuming.
    QueuePaused(Result<(), CommandRefusal>),
    /// Answer to `Purge`.
    Purged(Result<PurgeResult, CommandRefusal>),
    /// Answer to `Redrive`: for each task, when it is due.
    Redriven(Vec<Result<Millis, CommandRefusal>>),
    /// Answer to `UpdateTask`.
    Updated(Result<UpdatedTask, CommandRefusal>),
    /// Answer to `RunNow`: the result for each task.
    MadeDue(Vec<Result<UpdatedTask, CommandRefusal>>),
    /// Answer to `FreeKey`.
    KeyFreed(Result<(), CommandRefusal>),
    /// Answer to `SetSchedule`.
    ScheduleSet(Result<SetScheduleResult, CommandRefusal>),
    /// Answer to `DeleteSchedule`.
    ScheduleDeleted(Result<(), CommandRefusal>),
    /// Answer to `PauseSchedule`, both for pausing and for resuming: the schedule's new etag.
    SchedulePaused(Result<u64, CommandRefusal>),
    /// Answer to `RunSchedule`.
    ScheduleRun(Result<RunScheduleResult, CommandRefusal>),
    /// Answer to `Fire`.
    SlotFired(FireScheduleResult),
    /// Answer to `SetGroup`: all settings of the group after the change.
    GroupSet(Result<GroupSettings, CommandRefusal>),
    /// Answer to `Move`: the state of the shard after the step.
    MoveState(Box<MoveState>),
    /// Answer to `Link`.
    Linked(DependencyLinkResult),
    /// Answer to `CreateLinked` if the notice of one of its links may have arrived before it. Nothing was done.
    LinksTooOld,
    /// Answer to any command about a single bucket that this shard does not serve. Nothing was done.
    BucketMoved(BucketId),
    /// Answer to `Offer`.
    Taken(Box<OfferResult>),
    /// Answer to `OpenBatch`: the id of the batch.
    BatchOpened(Result<TaskId, CommandRefusal>),
    /// Answer to `Batch` and `ForgetOutgoing`.
    Changed(Result<(), CommandRefusal>),
    /// The answer to `Requeue`: how it stands after the step.
    Requeued(Result<Box<RequeueJob>, CommandRefusal>),
    /// Answer to any command that is left out because of a bug (ADR-0067). Nothing was done.
    Rejected,
    /// Answer to any command about a single bucket that has used up its work budget for this entry. Nothing was done.
    OverBudget,
    /// Answer to `Erase`.
    Erased(Result<crate::command::ErasureProgress, CommandRefusal>),
    /// Answer to `Withdraw`. If nothing was withdrawn, this has the current receipt.
    Withdrawn(Result<(), HandOverReceipt>),
}

/// The answer to one new task of a `Create` command: the task that now exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedTask {
    /// The id of the task.
    pub id: TaskId,
    /// True if no new task was created, because this one already had the same key. Always false in the answer to a
    /// repeated request.
    pub existed: bool,
}

impl From<TaskId> for CreatedTask {
    fn from(id: TaskId) -> Self {
        Self { id, existed: false }
    }
}

/// What a `SetQueue` command has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetQueueResult {
    /// Whether the queue is new.
    pub created: bool,
    /// The queue's etag after the command.
    pub etag: u64,
}

/// What a `SetSchedule` command has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetScheduleResult {
    /// Whether the schedule is new.
    pub created: bool,
    /// The schedule's etag after the command.
    pub etag: u64,
}

/// What a `RunSchedule` command has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunScheduleResult {
    /// The task that was created for this request. If the request is a repeated one, the task was created when it
    /// first arrived.
    Created(TaskId),
    /// The schedule's last task has not finished. The new one will be created as soon as it has.
    Buffered {
        /// The task that has not finished.
        open: TaskId,
    },
}

/// What a `Fire` command has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FireScheduleResult {
    /// Nothing: the schedule was deleted or changed, or it is waiting for another time.
    Stale,
    /// The schedule's time has come, and this task was created.
    Created(TaskId),
    /// The schedule's last task has not finished. The next one will be created as soon as it has.
    Buffered,
    /// The schedule's last task has not finished, so no task was created this time.
    Overlapped,
    /// The schedule has missed this many of its planned times, and they were too long ago. No tasks were created
    /// for them.
    Late(u64),
    /// The queue refused the task, for example because the queue is full.
    Refused,
}

/// A task after `UpdateTask` or `RunNow` has changed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdatedTask {
    /// The id of the task, also if the caller named it by its key.
    pub id: TaskId,
    /// The task's etag after the change.
    pub etag: u64,
    /// When the task is due after the change.
    pub next_try: Millis,
}

/// What a `Purge` command has done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeResult {
    /// How many tasks the command has cancelled or deleted.
    pub count: u32,
    /// Where the next batch must continue. `None`: the purge is complete.
    pub next: Option<PurgeCursor>,
}

/// The tasks that a `Lease` command has leased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseResult {
    /// The queue of the tasks.
    pub queue: QueueName,
    /// When the leases end, by the wall clock. A time limit can end one earlier.
    pub until: Millis,
    /// The leased tasks, in the order in which the consumer should get them.
    pub picks: Vec<LeasedTask>,
    /// Why the lease has stopped at a task that its filter rejects, if it has. Only the leader needs this.
    #[serde(skip)]
    pub stop: Option<LeaseStop>,
}

/// Why a lease has stopped at a due task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStop {
    /// The task has failed before, and is left to another consumer.
    LeftRetry,
    /// The consumer does not handle the task's type, and the queue cannot park any more types.
    CannotPark,
}

/// A task that has been leased to a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedTask {
    /// The id of the task.
    pub id: TaskId,
    /// The token of the lease. The consumer needs it to settle the task.
    pub token: LeaseToken,
    /// The delivery time that the creator of the task asked for.
    pub deliver_at: Millis,
    /// When the task was due. This is later than `deliver_at` if the task is being retried.
    pub due: Millis,
    /// How many times the task has been delivered, including this time.
    pub deliveries: u32,
    /// How many times the task has failed.
    pub failures: u32,
    /// How often in a row a lease of the task has ended without a report.
    pub interruptions: u8,
    /// Whether the time limit of the attempt is running.
    pub has_time_limit: bool,
    /// After how many failures the task is dead, if a redrive has replaced the number in its body.
    pub max_attempts: Option<u32>,
    /// The size of the payload in bytes.
    pub payload_bytes: u32,
    /// Whether its TTL leaves no time to wait for a chance to run alone.
    pub expires_soon: bool,
    /// How long the attempt may take, also if that time has not started yet.
    pub time_limit: Option<DurationMs>,
}

/// What a settlement has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleResult {
    /// The task is done. It has been deleted, unless its queue keeps finished tasks.
    Acked,
    /// The task has failed and will be due again at this time.
    Retried(Millis),
    /// The task was given back and will be due again at this time.
    Released(Millis),
    /// The task has failed and has no attempts left. It is kept as a dead task.
    Dead,
    /// The lease was extended until this time.
    Extended(Millis),
}

/// The answer to a [`HandOverOffer`](crate::HandOverOffer).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferResult {
    /// The current receipt. It may be that of another sender.
    pub receipt: HandOverReceipt,
    /// Rows of an outbox that were refused, and would be again.
    pub refused: Vec<(SourceRowId, CommandRefusal)>,
    /// Why the remaining rows have to wait.
    pub obstacle: Option<CommandRefusal>,
}

/// Why the state machine refuses a command. Every replica gives the same answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CommandRefusal {
    /// The task does not exist: it was never created, or it has finished.
    #[error(
        "task {0} has finished or does not exist: it was acked, was cancelled, expired, or was never created"
    )]
    NotFound(TaskId),
    /// The shard has reached its limit of queues (this many), so it cannot create another one.
    #[error("the shard already has {0} queues, which is the limit; delete queues that are no longer used")]
    TooManyQueues(usize),
    /// The queue has reached its limit of tasks that are waiting, blocked or leased.
    #[error(
        "queue {queue} has reached its max_backlog of {limit} tasks; try again when some are done, or raise \
         the limit"
    )]
    BacklogFull {
        /// The queue that is full.
        queue: QueueName,
        /// The `max_backlog` in the settings of the queue.
        limit: u64,
    },
    /// The shard has reached its limit of groups, and the new task would create another one.
    #[error(
        "the shard already has {0} groups with unfinished tasks, which is the limit; try again when some \
         are done, or use fewer groups"
    )]
    TooManyGroups(usize),
    /// The queue has reached its limit of groups with settings of their own.
    #[error(
        "queue {queue} already has {limit} groups with settings of their own, which is the limit; clear the settings of some groups, or change the queue's settings instead"
    )]
    TooManyGroupsSet {
        /// The queue that has too many groups.
        queue: QueueName,
        /// The largest number of groups with settings of their own in a queue.
        limit: usize,
    },
    /// The queue does not exist, and this command does not create it.
    #[error("queue {0} does not exist; create it first")]
    QueueNotFound(QueueName),
    /// The command should create the queue, but the queue exists already.
    #[error("queue {0} already exists; update it instead")]
    QueueExists(QueueName),
    /// Somebody has changed the queue's settings since the caller read them.
    #[error(
        "queue {queue} has been changed: its etag is {etag}, not {given}; read it again and repeat your \
         change"
    )]
    QueueChanged {
        /// The queue that was changed.
        queue: QueueName,
        /// The queue's present etag.
        etag: u64,
        /// The etag that the caller expected.
        given: u64,
    },
    /// The queue cannot be deleted, because it has tasks.
    #[error("queue {queue} still has {tasks} tasks, including retained finished tasks; purge it first")]
    QueueNotEmpty {
        /// The queue that has tasks.
        queue: QueueName,
        /// How many tasks the queue has, in all states.
        tasks: u64,
    },
    /// The queue cannot be deleted, because it has schedules.
    #[error("queue {queue} still has schedules, for example {schedule:?}; delete them first")]
    QueueHasSchedules {
        /// The queue that has schedules.
        queue: QueueName,
        /// The name of one of the schedules.
        schedule: String,
    },
    /// The queue has no schedule with this name.
    #[error(
        "queue {queue} has no schedule {schedule:?}; list the queue's schedules, or create the schedule first"
    )]
    ScheduleNotFound {
        /// The queue that was searched.
        queue: QueueName,
        /// The name that was not found.
        schedule: String,
    },
    /// The command should create the schedule, but the schedule exists already.
    #[error("queue {queue} already has a schedule {schedule:?}; update it instead")]
    ScheduleExists {
        /// The queue of the schedule.
        queue: QueueName,
        /// The name of the schedule.
        schedule: String,
    },
    /// Somebody has changed the schedule since the caller read it.
    #[error(
        "schedule {schedule:?} of queue {queue} has been changed: its etag is {etag}, not {given}; read \
         it again and repeat your change"
    )]
    ScheduleChanged {
        /// The queue of the schedule.
        queue: QueueName,
        /// The name of the schedule.
        schedule: String,
        /// The schedule's present etag.
        etag: u64,
        /// The etag that the caller expected.
        given: u64,
    },
    /// The schedule cannot be changed now, because it has just created a task. The next time that was computed for
    /// this change is therefore outdated. The caller can try again.
    #[error("schedule {schedule:?} of queue {queue} fired while it was being changed; try again")]
    ScheduleMoved {
        /// The queue of the schedule.
        queue: QueueName,
        /// The name of the schedule.
        schedule: String,
    },
    /// The schedule's last task has not finished, and its overlap policy does not allow another one.
    #[error(
        "the previous task of schedule {schedule:?} of queue {queue}, {open}, has not finished; wait for it, cancel it, or change the schedule's overlap policy"
    )]
    ScheduleOverlaps {
        /// The queue of the schedule.
        queue: QueueName,
        /// The name of the schedule.
        schedule: String,
        /// The task that has not finished.
        open: TaskId,
    },
    /// The shard has reached its limit of schedules.
    #[error("the shard already has {0} schedules, which is the limit; delete some that are no longer needed")]
    TooManySchedules(u64),
    /// The request id was used before, for a batch with a different number of tasks.
    #[error(
        "this request id was already used for a batch of {then} tasks, and this batch has {now}; use a new \
         id for each new batch"
    )]
    RequestReused {
        /// How many tasks the first batch had.
        then: usize,
        /// How many tasks this batch has.
        now: usize,
    },
    /// Somebody has changed the task since the caller read it.
    #[error(
        "task {id} has been changed: its etag is {etag}, not {given}; read it again and repeat your \
         change"
    )]
    TaskChanged {
        /// The task that was changed.
        id: TaskId,
        /// The task's present etag.
        etag: u64,
        /// The etag that the caller expected.
        given: u64,
    },
    /// The task cannot be changed while a consumer is working on it.
    #[error(
        "task {id} is leased until {}; change it when its lease has ended, or cancel it",
        until.rfc3339()
    )]
    TaskLeased {
        /// The task that is leased.
        id: TaskId,
        /// When the lease ends, if the consumer does not extend it.
        until: Millis,
    },
    /// The task is dead, so it must be redriven before it can be changed.
    #[error("task {0} is dead; redrive it first")]
    TaskDead(TaskId),
    /// The task cannot be made due, because it is waiting for other tasks to end.
    #[error(
        "task {id} is waiting for {blockers} dependencies, starting with {first}; it becomes due when they finish"
    )]
    TaskBlocked {
        /// The task that is waiting.
        id: TaskId,
        /// How many other tasks the blocked task is waiting for.
        blockers: u32,
        /// One of the tasks that the blocked task is waiting for.
        first: TaskId,
    },
    /// The new task names a task in `after` that does not exist, and of which we cannot tell how it has ended.
    #[error(
        "task {0} in `after` was never created, or its queue has just been purged or was deleted; remove it from `after`"
    )]
    AfterUnknown(TaskId),
    /// The new task names a task in `after` that has not been created yet. That could be the new task itself.
    #[error(
        "task {0} in `after` has not been created yet; a task can only wait for tasks that already exist"
    )]
    AfterFuture(TaskId),
    /// The new task names a task in `after` that is in another bucket, and the command has no link to it.
    #[error(
        "task {0} in `after` belongs to another queue, which a host without a peer port cannot query; use \
         tasks of the same queue, or run `z4 server`"
    )]
    AfterElsewhere(TaskId),
    /// The new task names a task in `after` that has already failed. According to its `on_failure` policy, the new
    /// task would be cancelled at once.
    #[error(
        "task {0} in `after` did not succeed: it is dead, or was cancelled, expired, moved or superseded; redrive it \
         first, or set on_failure to run"
    )]
    AfterFailed(TaskId),
    /// The disk is nearly full, and the result of a task would need space. The host refuses this, not the state
    /// machine.
    #[error(
        "the disk is full, so the result of task {0} cannot be stored; ack it without a result or \
         follow-ups, or try again when there is space"
    )]
    NoRoomForResult(TaskId),
    /// The queue cannot be deleted yet. Tasks of this queue have ended, and some tasks that waited for them still
    /// have to be updated.
    #[error(
        "tasks that depend on tasks in queue {0} are still being notified that their dependencies have \
         finished; try again in a moment"
    )]
    QueueAwaited(QueueName),
    /// This shard does not serve the bucket of the task. Nothing was done.
    #[error("bucket {0} is moving to another shard, so nothing was done; try again")]
    BucketMoved(BucketId),
    /// The task is not dead, and only dead tasks can be redriven.
    #[error("task {0} is not dead, so it cannot be redriven")]
    TaskNotDead(TaskId),
    /// An unfinished task already has the key.
    #[error(
        "the key {key} is taken by task {id}, which has not finished; wait for it, redrive or cancel it \
         if it is dead, or use another key policy: keep, replace, debounce or coalesce"
    )]
    KeyTaken {
        /// The key that is taken.
        key: Box<str>,
        /// The task that has the key.
        id: TaskId,
    },
    /// The task with this key is leased, so it cannot be replaced or changed.
    #[error(
        "the key {key} is taken by task {id}, which is leased until {}; try again when it has finished",
        until.rfc3339()
    )]
    KeyLeased {
        /// The key that is taken.
        key: Box<str>,
        /// The task that has the key.
        id: TaskId,
        /// When the lease of that task ends, if the consumer does not extend it.
        until: Millis,
    },
    /// The task with this key has finished, but the key is still reserved for a while.
    #[error(
        "the key {key} is reserved until {} by task {id}, which has finished; try again then, or use \
         another key",
        until.rfc3339()
    )]
    KeyUsed {
        /// The key that is reserved.
        key: Box<str>,
        /// The finished task that had the key.
        id: TaskId,
        /// When the key can be used again.
        until: Millis,
    },
    /// No unfinished task of the queue has this key.
    #[error("queue {queue} has no unfinished task with the key {key}")]
    KeyNotFound {
        /// The queue that was searched.
        queue: QueueName,
        /// The key that was not found.
        key: Box<str>,
    },
    /// The key cannot be freed, because it is free.
    #[error("the key {key} of queue {queue} is not taken, so there is nothing to free")]
    KeyFree {
        /// The queue that was searched.
        queue: QueueName,
        /// The key that is free.
        key: Box<str>,
    },
    /// The queue cannot be deleted, because too many keys of its finished tasks are still reserved.
    #[error(
        "many keys of finished tasks are still reserved in queue {0}; purge its finished tasks first, or \
         wait until the keys are free"
    )]
    KeysNotEmpty(QueueName),
    /// The lease has ended: it has expired or was settled, or the task has been leased again.
    #[error(
        "lease {token} of task {id} has ended, and the task may have been delivered again; do not retry this call"
    )]
    LeaseLost {
        /// The task that was leased.
        id: TaskId,
        /// The token that the caller sent.
        token: LeaseToken,
    },
    /// The follow-ups of an ack cannot be accepted for this reason, so its attempt has failed.
    #[error("{0}")]
    FollowUpsRefused(String),
    /// The dead task cannot be redriven, changed or cancelled, because its copy may exist already.
    #[error(
        "task {id} is being moved to queue {to}; wait until it arrives, and repeat the call for its copy there"
    )]
    TaskMoving {
        /// The dead task.
        id: TaskId,
        /// The queue that it moves to.
        to: QueueName,
    },
    /// The queue cannot be deleted, because it has outgoing rows or unfinished batches.
    #[error(
        "queue {0} still has unfinished batches, or follow-ups in transit to other queues; cancel the \
         batches, and see `z4t status` if this persists"
    )]
    QueueHasJobs(QueueName),
    /// A task of a batch would be merged into one that the batch does not wait for.
    #[error(
        "the key {key} is taken by task {id}, which is not in this batch; use the key policy replace, or no key"
    )]
    KeyOutsideBatch {
        /// The key that is taken.
        key: Box<str>,
        /// The task that has the key.
        id: TaskId,
    },
    /// The batch does not exist.
    #[error("batch {0} does not exist: it was never opened, or it has finished and is no longer kept")]
    BatchNotFound(TaskId),
    /// The batch cannot be changed any more.
    #[error("batch {0} has finished or was cancelled; open a new batch")]
    BatchFinished(TaskId),
    /// The batch has reached its limit of queues.
    #[error("batch {0} has reached its limit of queues; use groups instead, or several batches")]
    BatchTooWide(TaskId),
    /// The queue has reached its limit of batches.
    #[error("queue {0} has reached its limit of unfinished batches; close or cancel some (`z4t batch list`)")]
    TooManyBatches(QueueName),
    /// A queue can have one requeue at a time.
    #[error("the tasks of queue {0} are already being moved; wait until that is done, or cancel it")]
    RequeueRunning(QueueName),
    /// The requeue is not running.
    #[error("this move of tasks out of queue {0} has ended, or was never started")]
    NoRequeue(QueueName),
    /// The task or its queue is quarantined (ADR-0067). Needs cluster version 3.
    #[error(
        "task {0} is quarantined because of a bug in z4, so this report had no effect. The task will be delivered \
         again; see `z4t status`"
    )]
    Quarantined(TaskId),
    /// The bucket has used up its work budget for this entry. Nothing was done, and a later entry can succeed.
    #[error(
        "the shard is busy with large tasks or long `after` lists, so nothing was done for this task; try again, \
         with a smaller batch if it happens often"
    )]
    OverBudget,
    /// The task cannot move to another queue, because its copy would be a new task without these ties.
    #[error(
        "task {0} cannot move to another queue, because it would lose its key, its batch, its dependencies or its \
         dependents; let it run here, or cancel it and push a new task"
    )]
    TaskNotMovable(TaskId),
    /// This offered row is quarantined, and stays at its source (ADR-0067). Needs cluster version 3.
    #[error(
        "a task on its way to this queue triggers a bug in z4, and is waiting for a fix; run `z4t bug-report`"
    )]
    RowQuarantined(SourceRowId),
    /// Merging with the task that has the key, or replacing it, would break a relationship (ADR-0072).
    #[error("the key {key} is taken by task {id}, {conflict}")]
    KeyConflict {
        /// The key that is taken.
        key: Box<str>,
        /// The task that has the key.
        id: TaskId,
        /// What would be lost.
        conflict: KeyConflict,
    },
    /// A task in `after` has finished, but its outcome is no longer known.
    #[error(
        "task {0} in `after` is no longer stored, and z4 cannot tell whether it succeeded; if you know that it did, \
         remove it from `after`"
    )]
    AfterForgotten(TaskId),
    /// An imported task was removed from this batch, which has finished since.
    #[error(
        "the task belongs to batch {0}, which has already finished without this task, so `on_success` would never fire; \
         to run the task anyway, pass --without-batch, or remove its metadata key z4.batch"
    )]
    BatchNotRejoinable(TaskId),
    /// An imported task from another queue would get the id of a different task. Needs cluster version 3.
    #[error(
        "the task would get the ID {0} in this queue, but a different task has that ID; import it into another queue, \
         or push it as a new task"
    )]
    IdTaken(TaskId),
    /// The task's queue has reached its limit on pending follow-ups. Nothing was done, and the lease is still valid.
    /// Needs cluster version 3.
    #[error(
        "task {0} cannot be acked yet, because too many follow-ups are waiting to leave its queue; make room in the \
         queue that `z4t status` names, and repeat the ack"
    )]
    FollowUpsBackedUp(TaskId),
}

impl CommandRefusal {
    /// Returns whether the ack can be retried once there is room for its result or follow-ups.
    #[must_use]
    pub fn is_lack_of_room(&self) -> bool {
        matches!(self, Self::NoRoomForResult(_) | Self::FollowUpsBackedUp(_))
    }
}

/// Why a task cannot share or take over the key of another task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum KeyConflict {
    /// The two tasks have different dependencies.
    #[error("which has different dependencies; give the same `after`, or use the key policy replace")]
    Dependencies,
    /// Replacing the task would fail its dependents.
    #[error(
        "and other tasks depend on that task; cancel it first, or use the key policy debounce or coalesce"
    )]
    Dependents,
    /// The task is in a batch, and the new task is not in the same batch.
    #[error(
        "which belongs to a batch that the new task is not in; push into that batch, or wait until the task has finished"
    )]
    Batch,
    /// Another task has the key that the redriven task has given up.
    #[error(
        "so this dead task cannot get its key back; wait for that task to finish or cancel it, and then redrive again"
    )]
    TakenWhileDead,
}
