//! The values that a dispatcher and its driver exchange.

use z4_types::{DurationMs, LeaseToken, QueueName, TaskId};

use crate::{Delivery, LeaseKey, PoolLimits, StopReason, SubscriptionId, SubscriptionPriority};

/// How many handlers a worker can have, and how many queues in all of them.
pub const WORKER_QUEUES_MAX: usize = 2_000;

/// Names a handler within its worker, which chooses the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HandlerId(pub u32);

/// Names a run within its worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId(pub u64);

/// Names one queue of one handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionKey {
    /// The handler.
    pub handler: HandlerId,
    /// The subscription within its pool.
    pub subscription: SubscriptionId,
}

/// How a handler wants to get tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandlerOptions {
    /// Its size. Here the concurrency may be 0, and the total counts only when the handler is added.
    pub size: PoolLimits,
    /// Whether it takes more runs than it has slots, while they are very short.
    pub is_buffered: bool,
    /// Whether its tasks run in child processes, so that they can hardly crash the worker.
    pub is_forking: bool,
    /// Whether it ends when its runs have ended. This cannot be taken back.
    pub is_draining: bool,
}

impl HandlerOptions {
    /// The rules of a handler that only finishes what it has.
    pub const DRAINING: Self = Self {
        size: PoolLimits { concurrency: 0, hold: 0, total: None },
        is_buffered: false,
        is_forking: false,
        is_draining: true,
    };
}

/// What a dispatcher needs to adopt a run. The worker keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunResumeInfo {
    /// The handler that runs the task.
    pub handler: HandlerId,
    /// The queue of the task.
    pub queue: QueueName,
    /// The task.
    pub id: TaskId,
    /// The token of its lease.
    pub token: LeaseToken,
    /// A hash of its payload, to compare it with a twin.
    pub payload_hash: u64,
    /// Whether the time limit started at delivery. A suspect's limit starts later.
    pub has_time_limit: bool,
    /// How much longer the attempt may take. `None` if there is no limit, or if the server runs 0.1.0.
    pub time_limit: Option<DurationMs>,
    /// Whether its leader was told that it runs alone.
    pub was_alone: bool,
}

/// A task that a leader has delivered.
#[derive(Debug)]
pub struct ArrivedTask<T> {
    /// The task, with a hash in place of its payload.
    pub delivery: Delivery<T, u64>,
    /// How much memory it takes.
    pub bytes: usize,
}

/// How a run has ended, as far as the rules care.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunOutcome {
    /// The task is done.
    Done,
    /// The task has failed, or was given back after it had begun.
    NotDone,
    /// The handler was not called.
    Unstarted,
}

/// What a worker says about a run that has ended.
#[derive(Debug, Clone)]
pub struct FinishedRun<O> {
    /// How it has ended.
    pub ending: RunOutcome,
    /// How long the handler ran, in microseconds. 0: not known.
    pub run_micros: u64,
    /// What the leader gets.
    pub outcome: O,
    /// The size of `outcome`.
    pub bytes: usize,
}

/// What a leader is told about a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseVerdict<O> {
    /// The outcome of its run.
    Outcome(O),
    /// It is released as unstarted.
    GiveBack,
    /// It is extended, perhaps with progress.
    Extend(Option<String>),
    /// It is extended, and runs alone or not.
    Alone(bool),
}

/// A leader's answer to one verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettleResponse {
    /// It has taken effect.
    Accepted,
    /// The ack was recorded as a failure, because its follow-ups were refused.
    AckRefused,
    /// The lease was over.
    LeaseLost,
    /// The task has ended.
    NotFound,
    /// The verdict was not stored, but the lease is still valid, so it must be retried. Otherwise the task would stay
    /// leased forever, because the leader keeps renewing a connected worker's leases. The task no longer counts as
    /// running alone.
    TryAgain,
}

/// Why a request has failed, so that it is made again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryCause {
    /// No leader has answered. Another host might reach one.
    Outage,
    /// It was refused, and should not be repeated for this long.
    Refused(DurationMs),
}

/// What the driver has to ask of the leader of a subscription's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderRequest<O> {
    /// Open a managed consumer, in place of the one that the subscription may have. Then call `opened` or
    /// `disconnected`.
    Open {
        /// The queue.
        queue: QueueName,
        /// The leases that we know, if the leader may have others for this consumer.
        held: Option<Vec<LeaseToken>>,
        /// Only consumers of the same handler and priority may share their credit.
        priority: SubscriptionPriority,
    },
    /// Ask for so many more tasks, for the subscription or its credit group.
    Credit(u32),
    /// Ask for no more tasks.
    Drain,
    /// Send these verdicts as one batch, and call `answered`. A subscription has one batch in flight at most.
    Settle(Vec<(LeaseKey, LeaseVerdict<O>)>),
    /// Say goodbye, and forget the subscription with all that it still waits for.
    Leave,
}

/// What the worker has to be told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerInstruction<T> {
    /// All queues of the handler are open.
    Ready(HandlerId),
    /// A ready handler has lost the leader of this queue. With `None`, it has all its leaders again.
    Leaderless(HandlerId, Option<QueueName>),
    /// Run a task.
    Begin(RunId, RunResumeInfo, T),
    /// Tell a run to stop.
    Stop(RunId, StopReason),
    /// Give a run back if its handler has not been called, because its queue was paused.
    Paused(RunId),
    /// Forget a run that has ignored its time limit.
    Abandon(RunId),
    /// The ack of a run was turned into a failure. `Confirmed` or `Lost` follows.
    AckRefused(RunId),
    /// The outcome of a run is stored.
    Confirmed(RunId),
    /// The outcome of a run does not count.
    Lost(RunId),
    /// The handler has ended.
    Ended(HandlerId),
    /// Log this.
    Warning(String),
}

/// What the driver has to do after a step. Both lists are in order.
#[derive(Debug)]
pub struct DispatchEffects<T, O> {
    /// For the leaders.
    pub requests: Vec<(SubscriptionKey, LeaderRequest<O>)>,
    /// For the worker.
    pub instructions: Vec<WorkerInstruction<T>>,
}

impl<T, O> Default for DispatchEffects<T, O> {
    fn default() -> Self {
        Self { requests: Vec::new(), instructions: Vec::new() }
    }
}

/// What a dispatcher holds. Its driver estimates the memory from this.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DispatchFootprint {
    /// Handlers that have not ended.
    pub handlers: usize,
    /// The queues of all handlers.
    pub subscriptions: usize,
    /// Tasks that wait or run.
    pub tasks: usize,
    /// The capacity of the buffers for unanswered verdicts.
    pub verdicts: usize,
}
