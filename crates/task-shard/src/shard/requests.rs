//! Requests to a task shard, and their answers.
//!
//! Answers go to boxed functions instead of channels. So doors can use the channels of their runtime, and the
//! simulator needs none.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_multiraft::{RefusableWrite, RefusalReason};
use z4_tasks::command::Command;
use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{
    DependencyNotice, DueCounts, EventFilter, EventStart, LeaseOwner, QueueConfig, QueueHoldReason,
    QueueStats, RevocationReason, SettingFields, TaskBody, TaskInfo, TaskTypes, Tenant, WaitReason, encode,
};
use z4_types::{BucketSet, DurationMs, LeaseToken, Millis, QueueName, ShardId, TaskId};

use super::delivery::{ConsumerId, DeliverySink};
use super::rates::QueueRates;
use super::watchers::{WatcherId, WatcherWaker};
use z4_host::{Error, MemoryPermit, ReplySender};

/// Bytes that each task counts in addition to its payload and metadata: the most that its other fields need, not
/// counting texts that users choose. So a message can also be full with empty tasks.
const TASK_OVERHEAD: usize = 128;
/// Bytes that each pair of metadata counts in addition to its texts.
const PAIR_OVERHEAD: usize = 8;

/// A command for a task shard.
pub struct TaskProposal {
    /// The bytes of the command.
    pub encoded: Bytes,
    /// Whether the command takes disk space for good ([`Command::grows`]). If so, the command is refused while the
    /// disk is full.
    pub grows: bool,
    /// If the command creates tasks that are due now: their queue, and how many. Consumers that wait there can
    /// lease these tasks with the same log entry.
    pub due_now: Option<(QueueName, u32)>,
    /// Whose share of queues and groups the command uses, if anybody's.
    pub tenant: Option<Arc<Tenant>>,
    /// The digest of the caller's name, or 0. It is recorded if the command triggers a bug.
    pub user: u64,
    /// Receives the outcome of the command.
    pub reply: ReplySender<CommandOutcome>,
    /// The memory that is reserved for the request. None for the few small commands of z4 itself.
    pub permit: Option<Arc<dyn Send + Sync>>,
}

impl TaskProposal {
    /// Returns the proposal for a command that creates no tasks that are due now.
    #[must_use]
    pub fn new(
        command: &Command,
        reply: ReplySender<CommandOutcome>,
        permit: Option<Arc<dyn Send + Sync>>,
    ) -> Self {
        Self {
            encoded: encode(command),
            grows: command.grows(),
            due_now: None,
            tenant: None,
            user: 0,
            reply,
            permit,
        }
    }
}

/// A request to a task shard that is not a read.
pub enum WriteRequest {
    /// Proposes a command.
    Propose(TaskProposal),
    /// Proposes the step that freezes the buckets of a move, as soon as no lease is on its way for them.
    Freeze(TaskProposal),
    /// Adds a consumer. It has no credit yet.
    Open {
        /// The id of the consumer. The caller chooses it, and it must be unique on this host.
        consumer: ConsumerId,
        /// The queue whose tasks the consumer wants.
        queue: QueueName,
        /// The name of the consumer, which `explain` shows.
        name: String,
        /// The duration of the consumer's leases, or zero for that of the queue.
        lease: DurationMs,
        /// Further settings of the consumer.
        terms: ConsumerOptions,
        /// Receives the tasks of the consumer.
        sink: Box<dyn DeliverySink>,
    },
    /// Allows a consumer to get more tasks. If the consumer is not known, it was closed in the meantime.
    Credit {
        /// The consumer.
        consumer: ConsumerId,
        /// How many more tasks the consumer can take.
        tasks: u32,
        /// How many more payload bytes the consumer can take.
        bytes: u64,
    },
    /// Stops the delivery of tasks to a consumer. The consumer keeps the tasks that it has. Tasks that were leased
    /// for it but not delivered yet go back to the queue. Its sink is still told if it has to connect again.
    Close {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Removes a consumer, whether or not it was closed. `lease_owners.rs` decides when its leases end.
    Leave {
        /// The consumer.
        consumer: ConsumerId,
        /// How it has gone.
        how: DisconnectReason,
    },
    /// Adds a watcher for the events of a queue. The queue does not have to exist.
    Watch {
        /// The id of the watcher. The caller chooses it, and it must be unique on this host.
        watcher: WatcherId,
        /// The queue.
        queue: QueueName,
        /// Wakes the watcher.
        bell: Arc<WatcherWaker>,
    },
    /// Waits until the shard has notices for other buckets, and returns some. It replaces an earlier request of this
    /// kind, whose reply is dropped.
    AwaitNotices {
        /// The buckets whose notices are not wanted now.
        busy: Box<BucketSet>,
        /// Receives the notices, or an error if this host does not lead the shard any more.
        reply: ReplySender<Vec<DependencyNotice>>,
    },
    /// Waits until buckets have new outgoing rows or changed batches.
    AwaitJobs {
        /// Whether the caller knows of none yet, and so also wants the buckets with old ones.
        is_first: bool,
        /// Receives the buckets, or an error if this host does not lead the shard any more.
        reply: ReplySender<BucketSet>,
    },
    /// Removes a caller who waits for a task ([`crate::TaskShard::wait`]).
    StopWaiting {
        /// The task.
        task: TaskId,
        /// The caller.
        waiter: WatcherId,
    },
    /// Removes a watcher.
    Unwatch {
        /// The watcher.
        watcher: WatcherId,
    },
}

/// Settings of a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerOptions {
    /// The owner of the consumer's leases. If another consumer with the same owner is connected, that one is closed.
    pub owner: LeaseOwner,
    /// Grows with each connection of the owner. One that arrives after a newer one is refused. Zero is never refused.
    pub epoch: u64,
    /// If the consumer was connected before: the leases that it knows. Other leases of the same owner are given
    /// back. None: all leases of the owner stay.
    pub held: Option<Vec<LeaseToken>>,
    /// Whether the consumer wants only one delivery, with as many tasks as its credit allows.
    pub once: bool,
    /// Whether the consumer is managed (ADR-0032). Whoever has opened it must then close it if its connection falls
    /// silent.
    pub is_managed: bool,
    /// Who the consumer is.
    pub origin: ConsumerOrigin,
    /// Whether the consumer takes several tasks of a serial group at a time.
    pub in_runs: bool,
    /// The task types that the consumer handles.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub types: TaskTypes,
    /// The managed consumers of a shard that have the same number here share their credit for tasks (ADR-0087).
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub credit_group: Option<u64>,
}

/// Who a consumer is, for people who look at the list of them. Texts are empty if they are not known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerOrigin {
    /// The name of its machine, as it says itself.
    pub machine: String,
    /// The id of its process, as it says itself, or 0.
    pub process: u32,
    /// The address that it calls from.
    pub address: String,
    /// The user that it is logged in as.
    pub user: String,
    /// When it has opened its stream or last polled, by the wall clock. 0 if that is not known.
    pub connected_at: Millis,
}

/// A consumer: somebody who asks for tasks, or holds leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerInfo {
    /// The queue that it consumes.
    pub queue: QueueName,
    /// Its name.
    pub name: String,
    /// The owner of its leases.
    pub owner: LeaseOwner,
    /// Who it is.
    pub origin: ConsumerOrigin,
    /// How many more tasks it has asked for.
    pub credit: u32,
    /// Whether it wants no more tasks.
    pub is_draining: bool,
    /// How many tasks it holds.
    pub held: u32,
    /// Some of these tasks.
    pub tasks: Vec<TaskId>,
    /// Whether it polls, or is known only by its leases.
    pub is_without_stream: bool,
    /// How many of its latest attempts have failed in a row.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub consecutive_failures: u32,
    /// Whether it fails tasks that other consumers complete.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub is_failing: bool,
}

impl ConsumerInfo {
    /// Returns a consumer that has no stream, and whose tasks are not counted yet.
    #[must_use]
    pub fn without_stream(queue: QueueName, name: String, origin: ConsumerOrigin) -> Self {
        Self {
            queue,
            name,
            owner: LeaseOwner::NONE,
            origin,
            credit: 0,
            is_draining: false,
            held: 0,
            tasks: Vec::new(),
            is_without_stream: true,
            consecutive_failures: 0,
            is_failing: false,
        }
    }
}

/// How a consumer has gone. Unless it has said goodbye, it may come back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DisconnectReason {
    /// It has said goodbye.
    Goodbye,
    /// Its connection has broken. It may have crashed, or a proxy may be restarting.
    Broken,
    /// We have not heard it for a whole lease duration, or it has lost the right to its queue.
    Silent,
    /// The host through which it was connected is lost, or has sent it on. It needs time to find another one. Hosts do
    /// not send this to each other: it is what follows when they say nothing.
    #[serde(skip)]
    Displaced,
}

/// A message to a managed consumer about tasks that it holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseRecall {
    /// These leases have ended.
    Revoked(Vec<(LeaseToken, RevocationReason)>),
    /// The queue was paused, so tasks that have not begun should be given back.
    Paused,
    /// The consumer's credit group has lost a member, and with it all unused credit.
    CreditReset,
}

/// A request for events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsRequest {
    /// The queue.
    pub queue: QueueName,
    /// With which event the answer begins.
    pub start: EventStart,
    /// Which events to return.
    pub filter: EventFilter,
    /// The largest number of events to return.
    pub limit: usize,
}

/// The settings of a queue, the values that result from them, and where each of them comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedQueueConfig {
    /// Whether the queue has settings of its own. If not, policies may still apply.
    pub exists: bool,
    /// The settings, and the values that result from them.
    pub config: QueueConfig,
    /// For each field that does not have its default value: the pattern of the policy that has set it, or None if
    /// the queue itself has.
    pub sources: Vec<(SettingFields, Option<String>)>,
    /// An id that the next task could have. All existing tasks have smaller ones.
    pub next_task: TaskId,
}

/// Why a task is not running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExplanation {
    /// Why the task is not running.
    pub why: WaitReason,
    /// The task that is not running.
    pub task: TaskInfo,
    /// The consumers that could take the task.
    pub waiting: ConsumerCounts,
    /// How many further consumers the queue has, which do not handle the task's type.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub other_consumers: u64,
}

/// What keeps the tasks of a queue from running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueExplanation {
    /// The obstacles, in the order in which they must be removed. If there are none, a consumer would get a task.
    pub holds: Vec<QueueHoldReason>,
    /// The consumers that could take a task.
    pub waiting: ConsumerCounts,
    /// Some types of due tasks that none of the consumers handles. The empty name stands for tasks without a type.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub unhandled_types: Vec<String>,
    /// A consumer that gets few tasks, because its attempts keep failing.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub throttled_consumer: Option<String>,
}

/// The consumers of a queue, as the leader of its shard knows them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerCounts {
    /// Number of consumers.
    pub consumers: u64,
    /// How many of the consumers would take a task now.
    pub hungry: u64,
}

/// The counters of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct QueueCounts {
    /// The numbers of tasks in the queue, and its totals.
    pub stats: QueueStats,
    /// How many tasks of the queue are due now, and how many will be due soon.
    pub due: DueCounts,
    /// How many tasks were created, delivered and acknowledged per second, over the last minute.
    pub rates: QueueRates,
}

/// A task that is delivered to a consumer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Delivery {
    /// The id of the task, its lease and its number of attempts.
    pub pick: z4_tasks::outcome::LeasedTask,
    /// When the lease of the task ends.
    pub until: Millis,
    /// The parts of the task that never change, such as payload and metadata.
    pub body: TaskBody,
    /// The memory that is reserved for the delivery. Dropping this value gives the memory back.
    #[serde(skip)]
    pub held: Option<Arc<MemoryPermit>>,
}

impl Delivery {
    /// Returns the bytes of the task's payload and metadata.
    #[must_use]
    pub fn size(&self) -> usize {
        self.body.payload.len() + self.body.metadata.text_bytes()
    }

    /// Returns the bytes of the task in a message.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.size() + TASK_OVERHEAD + self.body.metadata.count() * PAIR_OVERHEAD
    }
}

impl RefusableWrite for WriteRequest {
    fn refuse(self, shard: ShardId, why: RefusalReason) {
        self.answer(Error::from_refused(why, shard));
    }
}

impl WriteRequest {
    pub(crate) fn answer(self, error: Error) {
        match self {
            Self::Propose(proposal) | Self::Freeze(proposal) => (proposal.reply)(Err(error)),
            Self::AwaitNotices { reply, .. } => reply(Err(error)),
            Self::AwaitJobs { reply, .. } => reply(Err(error)),
            Self::Open { mut sink, .. } => sink.closed(error),
            // Nobody waits for an answer to these.
            Self::Credit { .. }
            | Self::Close { .. }
            | Self::Leave { .. }
            | Self::Unwatch { .. }
            | Self::StopWaiting { .. } => {}
            Self::Watch { bell, .. } => bell.close(error),
        }
    }
}
