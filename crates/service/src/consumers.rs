//! The two ways to get tasks. A *consumer* stays connected, and gets tasks as long as it has credit. A *lease* call is,
//! to the shard, a consumer that exists as long as the call and gets one delivery.
//!
//! Both work on any host. Tasks that were leased but never handed to the caller go back to their queue at once, as if
//! they had not been leased (`deliveries.rs`).
//!
//! # Caveats
//! - A consumer belongs to one leader. If the leader changes or the bucket moves, its arrivals end with `Unavailable`,
//!   and it must connect again to keep its leases (ADR-0013, ADR-0032).
//! - A lease call returns nothing only if nothing is due. If something is, it waits for the commit of its lease, even
//!   beyond its `wait`, and fails at its deadline (ADR-0077).

mod credit;
mod deliveries;
mod list;
mod local;
mod remote;
mod table;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, timeout};
use z4_access::{Resource, Verb};
use z4_host::{ClaimPurpose, Error, Idempotency, RouteAttempt};
use z4_task_shard::{ConsumerOptions, ConsumerOrigin, Delivery, DisconnectReason, ShardReadContext};
use z4_tasks::{LeaseOwner, TaskTypes};
use z4_types::limits::{CONSUMER_CREDIT_BYTES_MAX, CONSUMER_CREDIT_TASKS_MAX, LEASE_TASKS_MAX};
use z4_types::{BucketId, Failure, Index, LeaseToken, QueueName, ReplicaFault, ShardId, reason};

use crate::queue_owners::owner_of;
use crate::rpc::{Rpc, RpcContext};
use crate::service::Service;
use crate::session::Session;
use crate::tasks::TaskApi;
pub(crate) use deliveries::release;
pub use deliveries::{ConsumerEvent, DeliveryStream};
use deliveries::{MESSAGE_BYTES_TARGET, UnusedCredit, arrivals};
pub use list::ConsumerList;
use local::{ConsumerCommand, LocalConsumer, OpenConsumer};
pub(crate) use table::ConsumerTable;

/// How long a lease call can wait for the first task.
pub const LEASE_WAIT_MAX: Duration = Duration::from_secs(60);

/// While tasks are due, a lease call whose wait is over checks this often whether other consumers have taken them.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How many bytes of tasks a lease call can ask for.
const LEASE_BYTES_MAX: u64 = 16 << 20;

/// The name of all who poll without giving one. With a new name for each poll, one worker would look like hundreds.
const UNNAMED: &str = "unnamed";

/// A request to lease tasks once.
#[derive(Debug, Clone)]
pub struct LeaseRequest {
    /// The queue.
    pub queue: QueueName,
    /// The name of the consumer, which `explain` shows. If it is empty, it is "unnamed".
    pub consumer: String,
    /// The duration of the leases, or zero for that of the queue.
    pub duration: z4_types::DurationMs,
    /// The largest number of tasks. Zero means one.
    pub tasks: u32,
    /// About how many bytes the tasks may have together. Zero means 2 MiB.
    pub bytes: u64,
    /// How long to wait for the first task.
    pub wait: Duration,
    /// Whether the caller expects the behaviour of SQS: runs in a serial queue, and visibility timeouts in any other.
    pub in_runs: bool,
}

impl LeaseRequest {
    /// Returns a request that has the defaults of the queue, and does not wait.
    #[must_use]
    pub fn new(queue: QueueName) -> Self {
        Self {
            queue,
            consumer: String::new(),
            duration: z4_types::DurationMs(0),
            tasks: 0,
            bytes: 0,
            wait: Duration::ZERO,
            in_runs: false,
        }
    }
}

/// A request to open a consumer.
#[derive(Debug, Clone)]
pub struct SubscribeRequest {
    /// The queue.
    pub queue: QueueName,
    /// The name of the consumer, which `explain` shows. If it is empty, it is made from `origin`.
    pub name: String,
    /// The id with which the consumer connects again. If it is empty, the host chooses one.
    pub id: String,
    /// The duration of the leases, or zero for that of the queue.
    pub lease: z4_types::DurationMs,
    /// Grows with each connection of this id; see [`ConsumerOptions::epoch`].
    pub epoch: u64,
    /// Whether the leases stay valid when the consumer is gone.
    pub keep_leases: bool,
    /// If the consumer was connected before: the leases that it knows. Its others are given back.
    pub held: Option<Vec<LeaseToken>>,
    /// Whether the consumer is managed (ADR-0032). The door must then drop it if its connection falls silent.
    pub is_managed: bool,
    /// The task types that the consumer handles.
    pub types: TaskTypes,
    /// See [`ConsumerOptions::credit_group`]. It needs cluster version 3.
    pub credit_group: Option<u64>,
    /// Where the consumer runs. The service fills in the user and the time.
    pub origin: ConsumerOrigin,
}

/// An open consumer. Dropping it means that its connection was lost.
pub struct Consumer {
    /// Its name.
    pub name: String,
    /// The id with which it can connect again.
    pub id: String,
    /// The duration of its leases. It stays the same, because clients extend their leases by it.
    pub lease: z4_types::DurationMs,
    /// The shard that serves it.
    pub(crate) shard: ShardId,
    unused: Arc<UnusedCredit>,
    seat: ConsumerLocation,
    session: Session,
    queue: QueueName,
}

/// Where the shard of a consumer is led.
enum ConsumerLocation {
    Here(LocalConsumer),
    There(Arc<remote::PendingOrders>),
}

/// The arguments are the consumer, its credit, and how long it waits.
static LEASE: Rpc<(OpenConsumer, u32, u64, Duration), Vec<Delivery>> =
    Rpc::new("tasks.lease", |context, (opening, tasks, bytes, wait)| {
        Box::pin(lease(context, opening, (tasks, bytes), wait))
    });

static LEASE_DURATION: Rpc<QueueName, z4_types::DurationMs> =
    Rpc::new("queues.lease_duration", |context, queue| {
        Box::pin(async move {
            let (_, setup) =
                context.read([BucketId::of(&queue)], move |tasks| Ok(tasks.shard.setup(&queue))).await?;
            Ok(setup.config.effective.lease_duration)
        })
    });

pub(crate) fn offer(service: &Service) {
    LEASE.offer(service);
    LEASE_DURATION.offer(service);
    remote::offer(service);
    list::LIST.offer(service);
}

impl TaskApi<'_> {
    /// Leases the tasks that are due, or waits for the first one. Returns none if nothing is due when the wait is
    /// over, or if the host stops during the wait.
    pub async fn lease(self, lease: LeaseRequest) -> Result<Vec<Delivery>, Failure> {
        let (call, began, LeaseRequest { queue, consumer, duration, tasks, bytes, wait, in_runs }) =
            (self.0, Instant::now(), lease);
        call.authorize(Verb::Consume, Resource::Queue(queue.as_str()))?;
        call.queues().refuse_pattern(&queue).await?;
        if tasks > LEASE_TASKS_MAX {
            let what = format_args!("{tasks} is over the limit of {LEASE_TASKS_MAX}");
            return Err(Failure::invalid("max_tasks", reason::FIELD_INVALID, what));
        }
        if call.service().is_stopping() {
            return Err(Error::Stopping.into());
        }
        let way = call.route(BucketId::of(&queue), Idempotency::Unsafe);
        let name = if consumer.is_empty() { UNNAMED.to_owned() } else { consumer };
        let checked = call.checked_queue(&queue);
        let origin = ConsumerOrigin {
            user: self.user(),
            connected_at: call.handle().wall(),
            ..ConsumerOrigin::default()
        };
        let opening = OpenConsumer {
            queue,
            name,
            lease: duration,
            terms: ConsumerOptions { once: true, origin, in_runs, ..ConsumerOptions::default() },
        };
        let bytes = if bytes == 0 { MESSAGE_BYTES_TARGET as u64 } else { bytes.min(LEASE_BYTES_MAX) };
        let arguments = || {
            (opening.clone(), tasks.max(1), bytes, call.deadline.wait_left(wait.min(LEASE_WAIT_MAX), began))
        };

        // If the leader hangs, the poll goes on at the next one. Tasks that the old one has leased stay leased for a
        // while, but an error would not change that.
        let leasing = async {
            let has_outlier = || call.handle().impaired_hosts().values().any(|host| host.is_outlier);
            match call.run(way, &LEASE, arguments).await {
                Err(doubt)
                    if doubt.reason == reason::OUTCOME_UNKNOWN && began.elapsed() < wait && has_outlier() =>
                {
                    call.run(way, &LEASE, arguments).await.or(Err(doubt))
                }
                leased => leased,
            }
        };
        let tasks = tokio::select! {
            biased;
            leased = leasing => leased?,
            () = call.service().stopping(), if !wait.is_zero() => Vec::new(),
        };
        checked.iter().for_each(|queue| call.service().0.task_queues.delivered(queue, &tasks));
        Ok(tasks)
    }

    /// Opens a consumer. It gets no tasks until it has credit.
    pub async fn consume(
        self,
        subscription: SubscribeRequest,
    ) -> Result<(Consumer, DeliveryStream), Failure> {
        let call = self.0;
        let service = self.0.service();
        let SubscribeRequest {
            queue,
            name,
            id,
            lease,
            epoch,
            keep_leases,
            held,
            is_managed,
            types,
            credit_group,
            origin,
        } = subscription;
        call.authorize(Verb::Consume, Resource::Queue(queue.as_str()))?;
        call.queues().refuse_pattern(&queue).await?;
        if service.is_stopping() {
            return Err(Error::Stopping.into());
        }

        // The user and the time are set here, because a client could claim anything.
        let origin = ConsumerOrigin { user: self.user(), connected_at: call.handle().wall(), ..origin };
        let name = match (name.is_empty(), origin.machine.is_empty()) {
            (false, _) => name,
            (true, false) => format!("{}:{}", origin.machine, origin.process),
            (true, true) => origin.address.clone(),
        };

        let bucket = BucketId::of(&queue);
        let name = service.0.consumers.name(name);
        let id = service.0.consumers.id(id);
        let lease =
            if lease.0 > 0 { lease } else { call.ask(bucket, &LEASE_DURATION, queue.clone()).await? };

        // Leases without an owner outlive the connection.
        let owner = if keep_leases { LeaseOwner::NONE } else { LeaseOwner::of(&queue, &id) };
        let opening = &OpenConsumer {
            queue,
            name: name.clone(),
            lease,
            terms: ConsumerOptions {
                owner,
                epoch,
                held,
                once: false,
                is_managed,
                origin,
                in_runs: false,
                types,
                credit_group,
            },
        };

        // The host consumes for webhooks. Without a share, one tenant's webhooks could fill the pool of consumers.
        let mut claim = call.session.claim().to(ClaimPurpose::Load);
        if claim.user == 0
            && let Some((_, owner)) = owner_of(service, &opening.queue)
        {
            claim.user = owner.user;
        }

        // Each attempt gets its own channel, so that one that has failed cannot end the next.
        let open = |RouteAttempt { shard, host }| async move {
            let unused = Arc::new(UnusedCredit::default());
            let (sink, arrivals) = arrivals(service.clone(), Arc::clone(&unused));
            let seat = match host {
                None => ConsumerLocation::Here(LocalConsumer::open(
                    RpcContext { service, shard, is_sent: false, claim },
                    opening.clone(),
                    sink,
                )?),
                Some(host) => ConsumerLocation::There(
                    remote::open(service, claim, (host, shard), opening.clone(), sink).await?,
                ),
            };
            Ok((seat, unused, arrivals))
        };

        // A consumer without credit changes nothing, so it can be opened again like a read.
        let opened = call.handle().router().route(call.route(bucket, Idempotency::Reads), open).await;
        let ((seat, unused, mut arrivals), at) = opened.map_err(|error| service.failure(error))?;
        let shard = at.shard;
        let lost = call.handle().router().leader_lost(at.clone());
        arrivals.leader_lost = Some(lost.map(move |()| Error::NotLeader(shard)).boxed());
        call.note(at.host);
        arrivals.checked = call.checked_queue(&opening.queue);
        Ok((
            Consumer {
                name,
                id,
                lease,
                shard,
                unused,
                seat,
                session: call.session.clone(),
                queue: opening.queue.clone(),
            },
            arrivals,
        ))
    }

    /// Returns the caller's name, or an empty text if it is anonymous.
    fn user(self) -> String {
        let session = self.0.session;
        if session.is_named() { session.name().to_owned() } else { String::new() }
    }
}

async fn lease(
    context: RpcContext<'_>,
    opening: OpenConsumer,
    (tasks, bytes): (u32, u64),
    wait: Duration,
) -> Result<Vec<Delivery>, Error> {
    let (queue, (sink, mut arrived)) =
        (opening.queue.clone(), arrivals(context.service.clone(), Arc::default()));
    let consumer = LocalConsumer::open(context, opening, sink)?;
    consumer.tell(ConsumerCommand::Credit(tasks, bytes));
    let waited = await_delivery(context, &queue, wait, &mut arrived).await;

    // The credit is for payloads, but metadata needs room as well. What does not fit is given back.
    let tasks = arrived.take(usize::try_from(bytes).unwrap_or(usize::MAX));
    // The consumer is closed before `arrived` is dropped, so that nothing more is leased for it.
    drop(consumer);
    // Tasks that were leased just before their bucket or its leader changed are still valid.
    if tasks.is_empty() { waited.map(|()| tasks) } else { Ok(tasks) }
}

/// Waits until tasks have arrived, or until `wait` is over and no task is due.
async fn await_delivery(
    context: RpcContext<'_>,
    queue: &QueueName,
    mut wait: Duration,
    arrived: &mut DeliveryStream,
) -> Result<(), Error> {
    if wait.is_zero() {
        let name = queue.clone();
        let (_, is_due) =
            context.read([BucketId::of(queue)], move |tasks| has_due_task(&tasks, &name)).await?;
        if !is_due {
            return Ok(());
        }
        wait = RECHECK_INTERVAL;
    }

    // The caller's deadline ends this loop.
    loop {
        if let Ok(arrival) = timeout(wait, arrived.some()).await {
            return arrival.unwrap_or(Err(Error::Stopping));
        }

        // Tasks stay due until their lease is applied, and that also delivers them. This read asks no other host,
        // because every idle long poll ends with it. A deposed leader closes its consumers anyway.
        let (name, shard) = (queue.clone(), context.shard);
        let is_due = context.local().read_stale(shard, Index(0), move |_, shown| {
            let tasks = shown.machine.native().ok_or(Error::NoSuchShard(shard))?;
            let tasks = ShardReadContext { shard: tasks, store: shown.store, now: shown.now };
            has_due_task(&tasks, &name).map_err(|fault| Error::Storage(fault.kind, fault.what))
        });
        if !is_due.await? {
            return Ok(());
        }
        wait = RECHECK_INTERVAL;
    }
}

fn has_due_task(tasks: &ShardReadContext<'_>, queue: &QueueName) -> Result<bool, ReplicaFault> {
    let due = tasks.shard.machine().next_due(&tasks.rows(), queue)?;
    Ok(due.is_some_and(|at| at <= tasks.now.wall))
}

impl Consumer {
    /// Allows the consumer to get more tasks. A task is delivered if there is credit for both the task and its bytes.
    ///
    /// # Errors
    /// `Invalid` if the consumer would have too much unused credit.
    pub fn credit(&self, tasks: u32, bytes: u64) -> Result<(), Failure> {
        let more = [
            ("credit.tasks", &self.unused.tasks, u64::from(tasks), u64::from(CONSUMER_CREDIT_TASKS_MAX)),
            ("credit.bytes", &self.unused.bytes, bytes, CONSUMER_CREDIT_BYTES_MAX),
        ];
        for (field, unused, more, limit) in more {
            // Deliveries can only lower this number meanwhile.
            let sum = unused.load(Relaxed).saturating_add_unsigned(more);
            if sum > limit.cast_signed() {
                let what = format_args!("the stream's unused credit would be {sum}; the limit is {limit}");
                return Err(Failure::invalid(field, reason::CREDIT_TOO_LARGE, what));
            }
        }
        self.grant(tasks, bytes);
        Ok(())
    }

    /// Does the same as [`Consumer::credit`] for a caller who keeps the limits.
    pub(crate) fn grant(&self, tasks: u32, bytes: u64) {
        self.unused.tasks.fetch_add(tasks.into(), Relaxed);
        self.unused.bytes.fetch_add(bytes.cast_signed(), Relaxed);

        // Idle workers send empty credit as a sign of life. A large fleet would keep the driver awake with it.
        if tasks > 0 || bytes > 0 {
            self.seat.tell(ConsumerCommand::Credit(tasks, bytes));
        }
    }

    /// Stops the delivery of new tasks. The consumer keeps the leases that it has.
    pub fn close(&self) {
        self.seat.tell(ConsumerCommand::Close);
    }

    /// Disconnects the consumer. Tasks that it still has are given to others at once, as nobody's fault.
    pub fn leave(self) {
        self.seat.tell(ConsumerCommand::Leave(DisconnectReason::Goodbye));
    }

    /// Disconnects a consumer that has fallen silent. Unlike a broken connection, that is no sign of a crash.
    pub fn give_up(self) {
        self.seat.tell(ConsumerCommand::Leave(DisconnectReason::Silent));
    }

    /// Disconnects the consumer, and tells its shard why.
    pub(crate) fn depart(self, how: DisconnectReason) {
        // Dropping it reports a broken connection, or that its user has lost the right to the queue.
        if how == DisconnectReason::Goodbye || (how != DisconnectReason::Broken && self.is_allowed()) {
            self.seat.tell(ConsumerCommand::Leave(how));
        }
    }

    /// Returns whether its user may keep the leases. After a token rotation, the worker comes back for them.
    fn is_allowed(&self) -> bool {
        let queue = Resource::Queue(self.queue.as_str());
        self.session.allows(Verb::Consume, queue)
            || self
                .session
                .owner_of_revoked_token()
                .is_some_and(|user| user.rights.allows(Verb::Consume, queue))
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        // If its user has lost the right, we have broken the connection ourselves. That is no sign of a crash.
        if !self.is_allowed() {
            self.seat.tell(ConsumerCommand::Leave(DisconnectReason::Silent));
        }
    }
}

impl ConsumerLocation {
    fn tell(&self, order: ConsumerCommand) {
        match self {
            Self::Here(consumer) => consumer.tell(order),
            // If the visit is over, the arrivals say why.
            Self::There(orders) => orders.push(order),
        }
    }
}

impl Drop for ConsumerLocation {
    fn drop(&mut self) {
        self.tell(ConsumerCommand::Leave(DisconnectReason::Broken));
    }
}
