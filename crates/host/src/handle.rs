//! The interface of a host for doors and for programs that embed it. Each call goes to the right shard, and its
//! memory is limited.
//!
//! Dropping the future of a call does not undo what it has proposed. The futures have no deadlines; doors set them.
//!
//! # Not here
//! - Reads through the leader: `handle/reads.rs`. Reads without it: `handle/stale.rs`. Changes of existing tasks:
//!   `handle/tasks.rs`. Queues: `handle/queues.rs`. The cluster: `handle/cluster.rs`. Other state machines:
//!   `handle/machines.rs`.
//! # Caveats
//! - A list shows a single point in time of one shard, but different shards are read at different times.

mod buckets;
mod changes;
mod cluster;
mod draining;
mod events;
mod keys;
mod links;
mod machines;
mod operating;
mod overview;
mod queues;
mod reads;
mod routing;
mod schedules;
mod stale;
mod tasks;
mod views;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};

use tokio::sync::oneshot;
use z4_env::Clock;
use z4_multiraft::{Input, Metrics, ReplicaStatus, Runner};
use z4_registry::Registry;
use z4_tasks::command::{Command, Due, NewTask, Settlement, Verdict};
use z4_tasks::outcome::{Made, Outcome, Refusal, Settled};
use z4_tasks::{DueCounts, QueueStats, encode_create};
use z4_types::limits::CONSUMERS_MAX;
use z4_types::{BucketId, Duration, Millis, QueueName, RequestId, ShardId, TaskId};

use crate::budget::{Budget, Permit};
use crate::calls::CallCounts;
use crate::cluster::Cluster;
use crate::error::{Error, RETRY_AFTER};
use crate::identity::Identity;
use crate::machine::{HostMachine, HostWrite};
use crate::machine_calls::MachineCalls;
use crate::rows::RowsRef;
use crate::shard::{ConsumerId, Deliver, Rates, Reply, TaskMetrics, TaskProposal, Terms, Write, reply};

pub use changes::Changes;
pub use cluster::Route;
pub use events::Watcher;
pub use machines::Watch;
pub use overview::{Overview, ReplicaState, ShardHealth, ShardState};
pub use reads::{ListRequest, Test};
pub use schedules::{ScheduleChange, SchedulePause, next_slots, preview_slots};
pub use stale::Freshness;
pub(crate) use stale::applied;

/// A host has at most this many watchers, including those for clients of other hosts. Every log entry with events
/// wakes the watchers of its queue.
const WATCHERS_MAX: usize = 4_096;
/// The memory that is counted for a request besides its payload, bytes.
const REQUEST_OVERHEAD: usize = 512;
/// The memory that is counted for each task, ack or nack of a request besides its payload, bytes.
const ITEM_OVERHEAD: usize = 96;
/// The memory that is counted for each id in `after`, bytes. Even the largest batch must still fit into the budget.
const AFTER_OVERHEAD: usize = 32;
/// A snapshot of the host's state contains at most this many queues.
const SNAPSHOT_QUEUES_MAX: usize = 1_000;
/// For how many queues a snapshot of the host's state tells when tasks are due. Each takes some hundred rows, which
/// are read on the driver's thread.
const SNAPSHOT_DUE_MAX: usize = 20;

/// The answers of a call about several items, in the order of the items.
type Each<T> = Vec<Result<T, Refusal>>;

/// How to find the shard of a task.
enum Place<'a> {
    /// The task has this id, which determines its shard.
    Task(TaskId),
    /// The task is in this queue.
    Queue(&'a QueueName),
}

/// The interface of a host. See the documentation of the module. Clones are cheap.
#[derive(Clone)]
pub struct Handle {
    shared: Arc<Shared>,
}

struct Shared {
    runner: Arc<Runner<HostMachine>>,
    registry: Arc<RwLock<Arc<Registry>>>,
    identity: Identity,
    metrics: Arc<TaskMetrics>,
    calls: CallCounts,
    budget: Arc<Budget>,
    clock: Arc<dyn Clock>,
    next_consumer: AtomicU64,
    /// Number of open consumers.
    consumers: AtomicUsize,
    next_watcher: AtomicU64,
    /// Number of open watchers.
    watchers: AtomicUsize,
    stopping: AtomicBool,
    /// What the program around the host has found wrong. See [`Handle::add_warning`].
    warnings: RwLock<Vec<String>>,
    machines: Arc<MachineCalls>,
    /// The part that connects this host to its cluster. None if the host has no port for other hosts.
    cluster: Option<Arc<Cluster>>,
}

/// The state of a host, for `info`, `diagnostic` and metrics.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// All replicas on this host.
    pub replicas: Vec<ReplicaStatus>,
    /// The counters of the queues with the largest backlogs, largest first. At most a thousand.
    pub queues: Vec<(QueueName, QueueStats)>,
    /// How many tasks per second were created, delivered and acknowledged in the queues with the largest backlogs.
    /// Contains only queues that this host leads and that were in use lately.
    pub rates: BTreeMap<QueueName, Rates>,
    /// How many tasks are due now and soon, for the first twenty of the queues in `queues`.
    pub due: Vec<(QueueName, DueCounts)>,
    /// The number of queues on this host.
    pub queues_total: usize,
    /// The sum of the counters of all queues.
    pub totals: QueueStats,
    /// The size of the database file after the last checkpoint, bytes.
    pub base_bytes: u64,
}

/// A consumer that is connected to this host. Dropping it means that its connection was lost.
pub struct Consumer {
    handle: Handle,
    id: ConsumerId,
    shard: ShardId,
    in_order: bool,
}

impl Handle {
    pub(crate) fn new(
        runner: Arc<Runner<HostMachine>>,
        registry: Arc<RwLock<Arc<Registry>>>,
        identity: Identity,
        metrics: Arc<TaskMetrics>,
        budget: Arc<Budget>,
        machines: Arc<MachineCalls>,
        cluster: Option<Arc<Cluster>>,
    ) -> Self {
        let shared = Shared {
            runner,
            registry,
            identity,
            metrics,
            calls: CallCounts::default(),
            budget,
            clock: Arc::clone(&machines.clock),
            next_consumer: AtomicU64::new(1),
            consumers: AtomicUsize::new(0),
            next_watcher: AtomicU64::new(1),
            watchers: AtomicUsize::new(0),
            stopping: AtomicBool::new(false),
            warnings: RwLock::default(),
            machines,
            cluster,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Creates tasks in a queue. Returns an answer for each task. The tasks are encoded at once, so the future does
    /// not borrow them. If they wait for tasks of other buckets, these are asked first.
    ///
    /// # Errors
    /// `Overloaded`, `DiskFull`, `NotLeader`, `BucketMoved`, `Stopping`: nothing was done. `Unknown`: try again with the same
    /// `request`.
    pub fn create(
        &self,
        queue: QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> impl Future<Output = Result<Vec<Result<Made, Refusal>>, Error>> + Send + use<> {
        let weight = |task: &NewTask| task.weight() + ITEM_OVERHEAD + AFTER_OVERHEAD * task.after.len();
        let bytes = tasks.iter().map(weight).sum::<usize>();
        let prepared = self.permit(bytes).map(|permit| {
            let now = self.shared.clock.wall();
            let due_now = tasks.iter().filter(|task| task.after.is_empty() && is_due(task.due, now)).count();
            (permit, u32::try_from(due_now).unwrap_or(u32::MAX), encode_create(&queue, request, tasks))
        });
        let elsewhere = links::predecessors_elsewhere(&queue, tasks);
        let handle = self.clone();
        async move {
            let (permit, due_now, encoded) = prepared?;
            if let Some(cluster) = handle.shared.cluster.as_ref().filter(|_| !elsewhere.is_empty()) {
                let created =
                    Box::pin(handle.create_linked(cluster, (queue, due_now), &encoded, elsewhere)).await;
                drop(permit);
                return created;
            }
            let shard = handle.shard_of(&queue);
            let due_now = Some((queue, due_now));
            let proposal = |reply| TaskProposal { encoded, grows: true, due_now, reply, permit };
            let take = |outcome| if let Outcome::Created(made) = outcome { Some(made) } else { None };
            handle.ask(shard, take, proposal).await
        }
    }

    /// Ends or extends leases, as their consumers ask (ack, nack and so on). The leases can belong to any shards.
    /// Returns an answer for each of them, in the same order.
    ///
    /// # Errors
    /// As [`Handle::create`], for the whole call. Some shards may have settled their leases. It is safe to repeat the
    /// call: for those leases the answer is then `LeaseLost` or `NotFound`.
    pub async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<Result<Settled, Refusal>>, Error> {
        self.by_shard(
            settlements,
            |settlement| Place::Task(settlement.id),
            |settlement| match &settlement.verdict {
                Verdict::Nack { reason, .. } | Verdict::NackDead { reason } => reason.len(),
                Verdict::AckWith { result } => result.len(),
                Verdict::ExtendWith { progress, .. } => progress.len(),
                _ => 0,
            },
            Command::Settle,
            |outcome| if let Outcome::Settled(settled) = outcome { Some(settled) } else { None },
        )
        .await
    }

    /// Cancels tasks, whatever their state. Returns an answer for each of them, in the same order.
    ///
    /// # Errors
    /// As [`Handle::settle`].
    pub async fn cancel(&self, ids: Vec<TaskId>) -> Result<Vec<Result<(), Refusal>>, Error> {
        self.by_shard(
            ids,
            |id| Place::Task(*id),
            |_| 0,
            Command::Cancel,
            |outcome| if let Outcome::Cancelled(cancelled) = outcome { Some(cancelled) } else { None },
        )
        .await
    }

    /// Opens a consumer. It gets no tasks until it has credit. `sink` gets them on the driver's thread, and must not
    /// block.
    ///
    /// # Errors
    /// `Stopping`, `Overloaded`, `NotJoined`, `Removed`.
    pub fn consume(
        &self,
        queue: QueueName,
        name: String,
        lease: Duration,
        terms: Terms,
        sink: Box<dyn Deliver>,
    ) -> Result<Consumer, Error> {
        self.refuse_if_idle()?;
        let shared = &self.shared;
        if shared.consumers.fetch_add(1, Relaxed) >= CONSUMERS_MAX {
            shared.consumers.fetch_sub(1, Relaxed);
            return Err(Error::Overloaded(RETRY_AFTER));
        }
        let consumer = ConsumerId(self.shared.next_consumer.fetch_add(1, Relaxed));
        let shard = self.shard_of(&queue);
        self.send(shard, Write::Open { consumer, queue, name, lease, terms, sink });
        Ok(Consumer { handle: self.clone(), id: consumer, shard, in_order: false })
    }

    /// Returns the state of all replicas and queues of this host.
    ///
    /// # Errors
    /// `Stopping` if the host has ended.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let (reply, answer) = oneshot::channel();
        let base_bytes = self.runner_metrics().base_bytes.load(Relaxed);
        let now = self.shared.clock.wall();
        self.shared.runner.look(move |driver| {
            let (mut queues, mut queues_total, mut totals) = (Vec::new(), 0, QueueStats::default());
            driver.for_each(|_, machine, _| {
                if let HostMachine::Tasks(shard) = machine {
                    let machine = shard.machine();
                    queues.extend(machine.largest(SNAPSHOT_QUEUES_MAX));
                    queues_total += machine.queue_count();
                    totals = totals.plus(&machine.totals());
                }
            });
            queues.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.backlog()));
            queues.truncate(SNAPSHOT_QUEUES_MAX);
            let (mut due, mut rates) = (Vec::new(), BTreeMap::new());
            driver.for_each(|_, machine, store| {
                if let HostMachine::Tasks(shard) = machine {
                    let here = queues.iter().map(|(queue, _)| (queue.clone(), shard.rates(queue, now)));
                    rates.extend(here.filter(|(_, rates)| *rates != Rates::default()));
                    let (machine, rows) = (shard.machine(), RowsRef(store));
                    // The result is None if the queue belongs to another shard. Queues that cannot be read now are
                    // left out.
                    let here = queues.iter().take(SNAPSHOT_DUE_MAX).filter_map(|(queue, _)| {
                        let counts = machine.due(&rows, queue, now).ok()??;
                        Some((queue.clone(), counts))
                    });
                    due.extend(here);
                }
            });
            let replicas = driver.status();
            let _ = reply.send(Snapshot { replicas, queues, rates, due, queues_total, totals, base_bytes });
        });
        answer.await.map_err(|_| Error::Stopping)
    }

    /// Returns the state of all replicas on this host.
    ///
    /// # Errors
    /// `Stopping` if the host has ended.
    pub async fn replicas(&self) -> Result<Vec<ReplicaStatus>, Error> {
        let (reply, answer) = oneshot::channel();
        self.shared.runner.status(move |replicas| drop(reply.send(replicas)));
        answer.await.map_err(|_| Error::Stopping)
    }

    /// Returns the registry as this host knows it.
    #[must_use]
    pub fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.shared.registry.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the name and the ids of this host.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        self.shared.cluster.as_ref().map_or(&self.shared.identity, |cluster| cluster.identity())
    }

    /// Returns whether this host belongs to a cluster and knows its registry. Before that, all calls fail with
    /// `NotJoined`. After it was removed, they fail with `Removed`.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        self.registry().is_known() && !self.is_removed()
    }

    /// Returns whether this host knows that it was removed from its cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.shared.cluster.as_ref().is_some_and(|cluster| cluster.is_removed())
    }

    /// Returns the time of the wall clock of this host.
    #[must_use]
    pub fn wall(&self) -> Millis {
        self.shared.clock.wall()
    }

    /// Returns the counters of the task shards of this host.
    #[must_use]
    pub fn task_metrics(&self) -> &TaskMetrics {
        &self.shared.metrics
    }

    /// Returns the counters of API calls. The servers of the APIs update them.
    #[must_use]
    pub fn calls(&self) -> &CallCounts {
        &self.shared.calls
    }

    /// Returns the counters of the threads of this host.
    #[must_use]
    pub fn runner_metrics(&self) -> &Metrics {
        self.shared.runner.metrics()
    }

    /// Returns the bytes of all requests that are not answered yet.
    #[must_use]
    pub fn request_bytes(&self) -> usize {
        self.shared.budget.used()
    }

    /// Returns whether the host is stopping and refuses new calls.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.shared.stopping.load(Relaxed)
    }

    /// Refuses all new calls. Calls that have started are still answered.
    pub fn refuse_new_calls(&self) {
        self.shared.stopping.store(true, Relaxed);
    }

    /// Returns the shard of a queue.
    #[must_use]
    pub fn shard_of(&self, queue: &QueueName) -> ShardId {
        self.registry().shard_of(queue)
    }

    /// Returns the shard of a bucket. If this host has not joined a cluster, that shard does not exist.
    #[must_use]
    pub fn shard_of_bucket(&self, bucket: BucketId) -> ShardId {
        self.registry().buckets.holder(bucket).unwrap_or(ShardId(1))
    }

    /// Returns the shard of a task.
    ///
    /// # Errors
    /// `NotJoined`.
    pub fn task_shard(&self, id: TaskId) -> Result<ShardId, Error> {
        self.registry().buckets.holder(id.bucket()).ok_or(Error::NotJoined)
    }

    fn permit(&self, bytes: usize) -> Result<Permit, Error> {
        self.refuse_if_idle()?;
        self.shared.budget.take(bytes + REQUEST_OVERHEAD).ok_or(Error::Overloaded(RETRY_AFTER))
    }

    /// Returns an error if the host is stopping or does not belong to a cluster.
    fn refuse_if_idle(&self) -> Result<(), Error> {
        if self.is_stopping() {
            Err(Error::Stopping)
        } else if self.is_removed() {
            Err(Error::Removed)
        } else if self.is_joined() {
            Ok(())
        } else {
            Err(Error::NotJoined)
        }
    }

    fn send(&self, shard: ShardId, write: Write) {
        self.shared.runner.send(Input::Write(shard, HostWrite::Task(write)));
    }

    /// Proposes a command about tasks. `take` extracts the answer from its outcome.
    async fn ask<T: Send + 'static>(
        &self,
        shard: ShardId,
        take: fn(Outcome) -> Option<T>,
        proposal: impl FnOnce(Reply<Outcome>) -> TaskProposal,
    ) -> Result<T, Error> {
        let (reply, answer) = reply(take);
        self.send(shard, Write::Propose(proposal(reply)));
        // If the host stops, the reply is dropped. The command may have been proposed.
        answer.await.unwrap_or(Err(Error::Unknown)).map_err(Error::about_bucket)
    }

    /// Splits items by shard, proposes a command with its items to each shard, and returns the answers in the
    /// original order.
    async fn by_shard<I, T>(
        &self,
        items: Vec<I>,
        place_of: impl Fn(&I) -> Place<'_>,
        weight: impl Fn(&I) -> usize,
        command: impl Fn(Vec<I>) -> Command,
        take: fn(Outcome) -> Option<Each<T>>,
    ) -> Result<Each<T>, Error>
    where
        T: Send + 'static,
    {
        self.refuse_if_idle()?;
        let registry = self.registry();
        let count = items.len();
        let mut shards: Vec<(ShardId, Vec<usize>, Vec<I>)> = Vec::new();
        let mut answers: Vec<Option<Result<T, Refusal>>> = (0..count).map(|_| None).collect();
        for (at, item) in items.into_iter().enumerate() {
            let shard = shard_at(&registry, place_of(&item));
            match shards.iter_mut().find(|(known, ..)| *known == shard) {
                Some((_, positions, items)) => {
                    positions.push(at);
                    items.push(item);
                }
                None => shards.push((shard, vec![at], vec![item])),
            }
        }
        // Memory is reserved for all shards before the first call. So if the answer is "overloaded", nothing was
        // proposed.
        let mut permits = Vec::with_capacity(shards.len());
        for (.., items) in &shards {
            let bytes =
                items.iter().map(|item| weight(item) + ITEM_OVERHEAD).sum::<usize>() + REQUEST_OVERHEAD;
            permits.push(self.shared.budget.take_freeing(bytes).ok_or(Error::Overloaded(RETRY_AFTER))?);
        }
        let mut waiting = Vec::with_capacity(shards.len());
        for ((shard, positions, items), permit) in shards.into_iter().zip(permits) {
            let (reply, answer) = reply(take);
            self.send(shard, Write::Propose(TaskProposal::new(&command(items), reply, permit)));
            waiting.push((positions, answer));
        }
        for (positions, answer) in waiting {
            let results = answer.await.unwrap_or(Err(Error::Unknown)).map_err(Error::about_bucket)?;
            for (at, result) in positions.into_iter().zip(results) {
                answers[at] = Some(result);
            }
        }
        unless_all_moved(answers.into_iter().map(|a| a.expect("every item went to one shard")).collect())
    }
}

impl Consumer {
    /// Allows the consumer to get more tasks. A task is delivered if there is credit for both the task and its bytes.
    pub fn credit(&self, tasks: u32, bytes: u64) {
        self.handle.send(self.shard, Write::Credit { consumer: self.id, tasks, bytes });
    }

    /// Stops the delivery of new tasks. The consumer keeps the leases that it has.
    pub fn close(&self) {
        self.handle.send(self.shard, Write::Close { consumer: self.id });
    }

    /// Disconnects the consumer. Tasks that it still has are given to others.
    pub fn leave(mut self) {
        self.in_order = true;
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.handle.shared.consumers.fetch_sub(1, Relaxed);
        self.handle.send(self.shard, Write::Leave { consumer: self.id, in_order: self.in_order });
    }
}

/// Turns the answers into one error if nothing was done because of a move. The whole call can be repeated then.
fn unless_all_moved<T>(answers: Each<T>) -> Result<Each<T>, Error> {
    let all_moved = answers.iter().all(|answer| matches!(answer, Err(Refusal::BucketMoved(_))));
    match answers.first() {
        Some(Err(Refusal::BucketMoved(bucket))) if all_moved => Err(Error::BucketMoved(*bucket)),
        _ => Ok(answers),
    }
}

/// Returns the shard that holds a task.
fn shard_at(registry: &Registry, place: Place<'_>) -> ShardId {
    match place {
        Place::Task(id) => registry.shard_of_task(id),
        Place::Queue(queue) => registry.shard_of(queue),
    }
}

fn is_due(due: Due, now: Millis) -> bool {
    match due {
        Due::Now => true,
        Due::At(at) => at <= now,
        Due::After(delay) => delay.0 == 0,
    }
}
