//! The clients of the plain queues of one host. They send requests and remember what they are waiting for.
//!
//! The host answers by calling closures. These put the answers into a shared list, which the simulation empties after
//! each step. If the host dies, all open requests have an unknown outcome. Then creates with a request id are repeated
//! later, and consumers reconnect. Old leases are remembered too, so that clients can try to use them although they are
//! over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use z4_env::{Clock, Rng, SeededRng};
use z4_host::{Error, ReplySender, read_view};
use z4_store::ReadView;
use z4_task_shard::{ConsumerId, ConsumerOptions, Delivery, DeliverySink, TaskProposal, WriteRequest};
use z4_tasks::command::{Command, DueTime, LeaseVerdict, NewTask, RetryPolicy, Settlement};
use z4_tasks::outcome::{CommandRefusal, CreatedTask, SettleResult};
use z4_tasks::{QueueStats, TaskInfo, encode_create};
use z4_types::{DurationMs, LeaseToken, Millis, Priority, QueueName, RequestId, ShardId, TaskId};

use crate::calls::{cancelled, create_tasks, get_task, made, read_stats, settled};
use crate::clock::SimClock;
use crate::model::{ClientModel, TAG_BYTES, TaskTag};
use crate::report::CoverageCounts;
use crate::simulated_host::SimulatedHost;
use crate::swarm::WorkloadConfig;

/// Memory that is reserved for each request, in bytes. It is the same as in a real host.
pub(crate) const REQUEST_OVERHEAD: usize = 512;
/// Memory that is reserved for each item of a request, in addition to its payload, bytes.
pub(crate) const ITEM_OVERHEAD: usize = 96;
/// How many bytes of credit each consumer gets: more than it can ever use.
pub(crate) const CREDIT_BYTES: u64 = 1 << 30;
/// How many ended leases are remembered, so that clients can try to use them.
const OLD_LEASES_MAX: usize = 64;

/// The number of a client's call.
pub type CallId = u64;

type All<T> = Result<Vec<Result<T, CommandRefusal>>, Error>;

/// Returns the ids from the answer to a create request.
pub(crate) fn ids(answer: All<CreatedTask>) -> All<TaskId> {
    answer.map(|made| made.into_iter().map(|made| made.map(|made| made.id)).collect())
}

/// An answer or a delivery from the host.
pub enum Message {
    /// The answer to a create request.
    Created(CallId, All<TaskId>),
    /// The answer to a settle request.
    Settled(CallId, All<SettleResult>),
    /// The answer to a cancel request.
    Cancelled(CallId, All<()>),
    /// The answer to a get request.
    Got(CallId, Result<(Millis, Option<Box<TaskInfo>>), Error>),
    /// The answer to a list request: a view of the data, from which the tasks are then read.
    Viewed(CallId, Result<(Millis, ReadView), Error>),
    /// The answer to a request for the counters of a shard.
    Counted(CallId, Result<Vec<(QueueName, QueueStats)>, Error>),
    /// Tasks for a consumer of the queue with this number, and the duration of their leases.
    Delivered(usize, DurationMs, Vec<Delivery>),
    /// The host has disconnected a consumer.
    Closed(ConsumerId),
}

/// The answers and deliveries that have arrived. Clones share them.
#[derive(Clone, Default)]
pub struct Messages(Arc<Mutex<Vec<Message>>>);

impl Message {
    /// Returns the message that tells a client the answer to a get request.
    #[must_use]
    pub fn got(call: CallId, answer: Result<(Millis, Option<TaskInfo>), Error>) -> Self {
        Self::Got(call, answer.map(|(now, info)| (now, info.map(Box::new))))
    }
}

impl Messages {
    fn put(&self, message: Message) {
        self.0.lock().push(message);
    }

    /// Returns everything that has arrived since the last call.
    #[must_use]
    pub fn take(&self) -> Vec<Message> {
        std::mem::take(&mut *self.0.lock())
    }

    fn reply<T: Send + 'static>(
        &self,
        message: impl FnOnce(Result<T, Error>) -> Message + Send + 'static,
    ) -> ReplySender<T> {
        let messages = self.clone();
        Box::new(move |answer| messages.put(message(answer)))
    }
}

/// A create request, which may be sent several times.
#[derive(Debug, Clone)]
pub struct CreateRequest {
    /// The number of the queue in which the tasks are created.
    pub queue: usize,
    /// The request id of the whole batch.
    pub request: Option<RequestId>,
    /// The tasks that the request creates.
    pub tasks: Arc<[NewTask]>,
    /// How often the host had been started when this create request was first sent.
    pub life: u64,
    /// Whether the create request has request ids, so that it can be sent again.
    pub named: bool,
}

/// A call without an answer so far.
#[derive(Debug, Clone)]
pub enum PendingCall {
    /// The client has asked to create tasks.
    Create(CreateRequest),
    /// The client has settled tasks.
    Settle(Vec<Settlement>),
    /// The client has asked to cancel tasks.
    Cancel(Vec<TaskId>),
    /// The client has asked for a task.
    Get(TaskId),
    /// The client has asked for a list of the tasks of this queue.
    List(usize),
    /// The client has asked for counters.
    Count,
}

/// A lease that a client has, or had.
#[derive(Debug, Clone, Copy)]
pub struct HeldLease {
    /// The id of the leased task.
    pub id: TaskId,
    /// The token of the lease.
    pub token: LeaseToken,
}

/// A connected consumer.
pub struct Consumer {
    shard: ShardId,
    alive: Arc<AtomicBool>,
}

struct Sink {
    id: ConsumerId,
    queue: usize,
    lease: DurationMs,
    messages: Messages,
    alive: Arc<AtomicBool>,
}

impl DeliverySink for Sink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        let alive = self.alive.load(Ordering::Relaxed);
        if alive {
            self.messages.put(Message::Delivered(self.queue, self.lease, tasks));
        }
        alive
    }

    fn closed(&mut self, _why: Error) {
        self.messages.put(Message::Closed(self.id));
    }
}

/// All clients of plain queues, which have no groups, limits or other settings. See the module documentation.
pub struct Clients {
    /// Answers and deliveries that were not read yet.
    pub messages: Messages,
    /// Calls without an answer.
    pub waiting: BTreeMap<CallId, PendingCall>,
    /// Create requests that got no answer. They should be sent again.
    pub unfinished: Vec<CreateRequest>,
    /// Create requests that were answered. They can be sent again to test that this changes nothing.
    pub finished: Vec<CreateRequest>,
    /// Connected consumers.
    pub consumers: BTreeMap<ConsumerId, Consumer>,
    /// Leases that clients have and can settle.
    pub held: Vec<HeldLease>,
    /// Leases that have ended. Clients sometimes try to use them, which must fail.
    pub old: Vec<HeldLease>,
    /// Names of the queues.
    pub queues: Vec<QueueName>,
    /// Number of calls so far.
    pub calls: u64,
    rng: SeededRng,
    work: WorkloadConfig,
    clock: SimClock,
    next_tag: TaskTag,
    next_consumer: u64,
}

impl Clients {
    /// Returns the clients of a new simulation.
    #[must_use]
    pub fn new(work: &WorkloadConfig, rng: SeededRng, clock: &SimClock) -> Self {
        let queues = (0..work.queues)
            .map(|n| QueueName::new(&format!("team-{n}/mail")).expect("a valid name"))
            .collect();
        Self {
            messages: Messages::default(),
            waiting: BTreeMap::new(),
            unfinished: Vec::new(),
            finished: Vec::new(),
            consumers: BTreeMap::new(),
            held: Vec::new(),
            old: Vec::new(),
            queues,
            calls: 0,
            rng,
            work: work.clone(),
            clock: clock.clone(),
            next_tag: 1,
            next_consumer: 1,
        }
    }

    fn call(&mut self, waiting: PendingCall) -> CallId {
        self.calls += 1;
        self.waiting.insert(self.calls, waiting);
        self.calls
    }

    fn percent(&mut self, chance: u64) -> bool {
        chance > 0 && self.rng.chance(chance, 100)
    }

    fn some_queue(&mut self) -> usize {
        self.rng.below(self.queues.len() as u64) as usize
    }

    fn some_lease(&mut self) -> DurationMs {
        draw_lease(&mut self.rng, &self.work)
    }

    /// Sends a random request to create tasks.
    pub fn create(
        &mut self,
        shell: &mut SimulatedHost,
        model: &mut ClientModel,
        life: u64,
        reached: &mut CoverageCounts,
    ) {
        let queue = self.some_queue();
        let count = 1 + self.rng.below(self.work.batch_max);
        let each = self.percent(self.work.task_requests);
        let request =
            (!each && self.percent(self.work.batch_requests)).then(|| RequestId(self.next_tag.into()));
        let tasks: Arc<[NewTask]> = (0..count).map(|_| self.new_task(each)).collect();
        let create = CreateRequest { queue, request, tasks, life, named: each || request.is_some() };
        self.send_create(shell, model, create, reached);
    }

    fn new_task(&mut self, named: bool) -> NewTask {
        let tag = self.next_tag;
        self.next_tag += 1;
        draw_task(&mut self.rng, &self.work, self.clock.wall(), tag, named)
    }

    fn send_create(
        &mut self,
        shell: &mut SimulatedHost,
        model: &mut ClientModel,
        create: CreateRequest,
        reached: &mut CoverageCounts,
    ) {
        let bytes =
            create.tasks.iter().map(|t| t.payload.len() + ITEM_OVERHEAD).sum::<usize>() + REQUEST_OVERHEAD;
        let Some(permit) = shell.budget.take(bytes) else {
            reached.reach("budget refused a create");
            if create.named && self.unfinished.len() < 32 {
                self.unfinished.push(create);
            }
            return;
        };
        model.creating(create.queue, &create.tasks, create.named);
        let queue = self.queues[create.queue].clone();
        let now = self.clock.wall();
        let due_now = create.tasks.iter().filter(|task| is_due(task.due, now)).count() as u32;
        let encoded = encode_create(&queue, create.request, &create.tasks);
        let shard = shell.registry.shard_of(&queue);
        let call = self.call(PendingCall::Create(create));
        let reply = self.messages.reply(move |answer| Message::Created(call, ids(answer.map(made))));
        shell.write(shard, create_tasks(queue, encoded, due_now, reply, permit));
    }

    /// Repeats an earlier create request: one without a result if there is any, otherwise an answered one.
    pub fn retry(
        &mut self,
        shell: &mut SimulatedHost,
        model: &mut ClientModel,
        reached: &mut CoverageCounts,
    ) {
        if !self.unfinished.is_empty() {
            let create = self.unfinished.swap_remove(self.rng.below(self.unfinished.len() as u64) as usize);
            reached.reach("unanswered create repeated");
            self.send_create(shell, model, create, reached);
        } else if !self.finished.is_empty() {
            let create = self.finished[self.rng.below(self.finished.len() as u64) as usize].clone();
            self.send_create(shell, model, create, reached);
        }
    }

    /// Connects a consumer to a queue, by default a random one.
    pub fn open(&mut self, shell: &mut SimulatedHost, queue: Option<usize>) -> ConsumerId {
        let queue = queue.unwrap_or_else(|| self.some_queue());
        let (id, lease, alive) =
            (ConsumerId(self.next_consumer), self.some_lease(), Arc::new(AtomicBool::new(true)));
        self.next_consumer += 1;
        let sink =
            Box::new(Sink { id, queue, lease, messages: self.messages.clone(), alive: Arc::clone(&alive) });
        let name = self.queues[queue].clone();
        let shard = shell.registry.shard_of(&name);
        self.consumers.insert(id, Consumer { shard, alive });
        shell.write(
            shard,
            WriteRequest::Open {
                consumer: id,
                queue: name,
                name: format!("c{}", id.0),
                lease,
                terms: ConsumerOptions::default(),
                sink,
            },
        );
        id
    }

    fn some_consumer(&mut self) -> Option<ConsumerId> {
        let count = self.consumers.len() as u64;
        (count > 0)
            .then(|| *self.consumers.keys().nth(self.rng.below(count) as usize).expect("below the count"))
    }

    /// Disconnects a random consumer. Sometimes the consumer tells the host before, and sometimes it just vanishes.
    pub fn close(&mut self, shell: &mut SimulatedHost) {
        let Some(id) = self.some_consumer() else { return };
        if self.rng.chance(1, 2) {
            self.consumers[&id].alive.store(false, Ordering::Relaxed);
        } else {
            let consumer = self.consumers.remove(&id).expect("looked at above");
            shell.write(consumer.shard, WriteRequest::Close { consumer: id });
        }
    }

    /// Gives a consumer more credit. By default, both the consumer and the number of tasks are random.
    pub fn credit(&mut self, shell: &mut SimulatedHost, id: Option<ConsumerId>, tasks: Option<u32>) {
        let Some(id) = id.or_else(|| self.some_consumer()) else { return };
        let tasks = tasks.unwrap_or(1 + self.rng.below(20) as u32);
        shell.write(
            self.consumers[&id].shard,
            WriteRequest::Credit { consumer: id, tasks, bytes: CREDIT_BYTES },
        );
    }

    /// Settles some of the leases that clients have, and sometimes one that is over.
    pub fn settle(&mut self, shell: &mut SimulatedHost) {
        let mut leases = Vec::new();
        for _ in 0..=self.rng.below(8) {
            if !self.held.is_empty() {
                leases.push(self.held.swap_remove(self.rng.below(self.held.len() as u64) as usize));
            }
        }
        if !self.old.is_empty() && self.percent(self.work.stale) {
            leases.push(self.old[self.rng.below(self.old.len() as u64) as usize]);
        }
        let mut settlements = Vec::new();
        for held in leases {
            let verdict = draw_verdict(&mut self.rng, &self.work);
            if let Some(verdict) = verdict {
                settlements.push(Settlement::new(held.id, held.token, verdict));
            }
            self.remember(held);
        }
        self.send_settle(shell, settlements);
    }

    fn remember(&mut self, held: HeldLease) {
        if self.old.len() < OLD_LEASES_MAX {
            self.old.push(held);
        } else {
            let at = self.rng.below(OLD_LEASES_MAX as u64) as usize;
            self.old[at] = held;
        }
    }

    /// Acknowledges all leases that clients have.
    pub fn ack_all(&mut self, shell: &mut SimulatedHost) {
        let held = std::mem::take(&mut self.held);
        let ack = |held: &HeldLease| Settlement::new(held.id, held.token, LeaseVerdict::Ack);
        self.send_settle(shell, held.iter().map(ack).collect());
    }

    fn send_settle(&mut self, shell: &mut SimulatedHost, settlements: Vec<Settlement>) {
        let mut by_shard: BTreeMap<ShardId, Vec<Settlement>> = BTreeMap::new();
        for settlement in settlements {
            by_shard.entry(shell.registry.shard_of_task(settlement.id)).or_default().push(settlement);
        }
        for (shard, settlements) in by_shard {
            let bytes = REQUEST_OVERHEAD + settlements.len() * ITEM_OVERHEAD;
            let Some(permit) = shell.budget.take_freeing(bytes) else {
                self.held.extend(settlements.iter().map(|s| HeldLease { id: s.id, token: s.token }));
                continue;
            };
            let call = self.call(PendingCall::Settle(settlements.clone()));
            let reply = self.messages.reply(move |answer| Message::Settled(call, answer.map(settled)));
            shell.write(
                shard,
                WriteRequest::Propose(TaskProposal::new(
                    &Command::Settle(settlements),
                    reply,
                    Some(Arc::new(permit)),
                )),
            );
        }
    }

    fn some_task(&mut self, model: &ClientModel) -> Option<TaskId> {
        let count = model.created();
        (count > 0).then(|| model.ids().nth(self.rng.below(count) as usize).expect("below the count"))
    }

    /// Cancels a random task.
    pub fn cancel(&mut self, shell: &mut SimulatedHost, model: &ClientModel) {
        let Some(id) = self.some_task(model) else { return };
        let Some(permit) = shell.budget.take_freeing(REQUEST_OVERHEAD + ITEM_OVERHEAD) else { return };
        let call = self.call(PendingCall::Cancel(vec![id]));
        let reply = self.messages.reply(move |answer| Message::Cancelled(call, answer.map(cancelled)));
        let proposal = TaskProposal::new(&Command::Cancel(vec![id]), reply, Some(Arc::new(permit)));
        shell.write(shell.registry.shard_of_task(id), WriteRequest::Propose(proposal));
    }

    /// Asks for a task, by default a random one.
    pub fn get(&mut self, shell: &mut SimulatedHost, model: &ClientModel, id: Option<TaskId>) {
        let Some(id) = id.or_else(|| self.some_task(model)) else { return };
        let call = self.call(PendingCall::Get(id));
        let reply = self.messages.reply(move |answer| Message::got(call, answer));
        let shard = shell.registry.shard_of_task(id);
        shell.read(shard, get_task(shard, id, reply));
    }

    /// Lists the tasks of a queue, by default of a random one.
    pub fn list(&mut self, shell: &mut SimulatedHost, queue: Option<usize>) {
        let queue = queue.unwrap_or_else(|| self.some_queue());
        let shard = shell.registry.shard_of(&self.queues[queue]);
        let call = self.call(PendingCall::List(queue));
        let reply = self.messages.reply(move |answer| Message::Viewed(call, answer));
        shell.read(shard, read_view(shard, reply));
    }

    /// Asks all shards with tasks for their counters.
    pub fn count(&mut self, shell: &mut SimulatedHost) {
        let shards: Vec<ShardId> = shell.registry.task_shards().map(|shard| shard.id).collect();
        for shard in shards {
            let call = self.call(PendingCall::Count);
            let reply = self.messages.reply(move |answer| Message::Counted(call, answer));
            shell.read(shard, read_stats(shard, reply));
        }
    }

    /// Notes that the host has died, so open calls will not be answered.
    pub fn host_died(&mut self, model: &mut ClientModel) {
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            match waiting {
                PendingCall::Create(create) => {
                    model.create_unknown(&create.tasks);
                    if create.named {
                        self.unfinished.push(create);
                    }
                }
                PendingCall::Settle(settlements) => settlements.iter().for_each(|s| model.settle_unknown(s)),
                PendingCall::Cancel(ids) => ids.iter().for_each(|id| model.cancel_unknown(*id)),
                PendingCall::Get(_) | PendingCall::List(_) | PendingCall::Count => {}
            }
        }
        self.consumers.clear();
    }
}

/// Returns a random task to create. Its payload contains `tag`. If `named` is set, it has a request id of its own.
pub(crate) fn draw_task(
    rng: &mut SeededRng,
    work: &WorkloadConfig,
    now: Millis,
    tag: TaskTag,
    named: bool,
) -> NewTask {
    let percent = |rng: &mut SeededRng, chance: u64| chance > 0 && rng.chance(chance, 100);
    let filler = rng.below(work.payload_max + 1) as usize;
    let mut payload = Vec::with_capacity(TAG_BYTES + filler);
    payload.extend_from_slice(&tag.to_le_bytes());
    payload.resize(TAG_BYTES + filler, tag as u8);
    let delay = 1 + rng.below(work.delay_max_ms);
    let due = match rng.below(3) {
        _ if !percent(rng, work.delayed) => DueTime::Now,
        0 => DueTime::After(DurationMs(delay)),
        1 => DueTime::At(Millis(now.0 + delay)),
        _ => DueTime::At(Millis(now.0.saturating_sub(delay))),
    };
    NewTask {
        payload: Bytes::from(payload),
        metadata: if tag.is_multiple_of(5) { vec![("tag".into(), tag.to_string())] } else { Vec::new() },
        due,
        priority: if percent(rng, work.priorities) {
            Some(Priority([0, 64, 200][rng.below(3) as usize]))
        } else {
            None
        },
        max_attempts: percent(rng, work.few_attempts).then(|| 1 + rng.below(4) as u32),
        retry: rng
            .chance(1, 4)
            .then(|| RetryPolicy { initial: DurationMs(1 + delay % 5_000), ..RetryPolicy::default() }),
        ttl: percent(rng, work.ttls).then(|| DurationMs(1 + rng.below(600_000))),
        request: named.then(|| RequestId(tag.into())),
        ..NewTask::default()
    }
}

/// Returns at random what a consumer does with a leased task, such as an ack. `None`: it does nothing.
pub(crate) fn draw_verdict(rng: &mut SeededRng, work: &WorkloadConfig) -> Option<LeaseVerdict> {
    let weights = work.verdicts;
    let mut at = rng.below(weights.iter().sum());
    let mut choice = 0;
    while at >= weights[choice] {
        at -= weights[choice];
        choice += 1;
    }
    let delay = DurationMs(rng.below(work.delay_max_ms));
    match choice {
        0 => Some(LeaseVerdict::Ack),
        1 => Some(LeaseVerdict::Nack {
            delay: rng.chance(1, 2).then_some(delay),
            slow_group: None,
            reason: "no".into(),
        }),
        2 => Some(LeaseVerdict::Release { delay: if rng.chance(1, 2) { DurationMs(0) } else { delay } }),
        3 => Some(LeaseVerdict::Extend { ttl: draw_lease(rng, work) }),
        _ => None,
    }
}

/// Returns a random lease duration.
pub(crate) fn draw_lease(rng: &mut SeededRng, work: &WorkloadConfig) -> DurationMs {
    let (low, high) = work.lease_ms;
    DurationMs(low + rng.below(high - low + 1))
}

/// Returns whether a task with this due time is due at `now`.
pub(crate) fn is_due(due: DueTime, now: Millis) -> bool {
    match due {
        DueTime::Now => true,
        DueTime::At(at) => at <= now,
        DueTime::After(delay) => delay.0 == 0,
    }
}
