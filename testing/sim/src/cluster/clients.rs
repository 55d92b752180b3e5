//! The clients of a cluster. They send requests to the host that they believe to be the leader. If it is not, or does
//! not answer in time, they try another host with the same request id.
//!
//! When a host names the leader of a shard, the client asks that one next, as a real host would when it forwards a
//! request. If a host dies or does not answer, the request may still have taken effect. So creates are repeated if they
//! have request ids, and some settlements are repeated too. When a host stops leading a shard, it closes its consumers,
//! and they connect to another host. If clients are cut off from a host, messages in both directions are lost, and so
//! are its consumers.
//!
//! # Not here
//! - Checks: see `history.rs`. Reading answers: see `responses.rs`.

mod unanswered;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use z4_env::{Clock, Rng, SeededRng};
use z4_host::{HostRead, read_view};
use z4_task_shard::{ConsumerId, ConsumerOptions, TaskProposal, WriteRequest};
use z4_tasks::command::{Command, LeaseVerdict, NewTask, Settlement};
use z4_tasks::encode_create;
use z4_types::{BucketId, DurationMs, Index, QueueName, RequestId, ShardId, TaskId};

use super::history::{ClientHistory, UnansweredRequest};
use super::messages::{CallId, ConsumerSink, Message};
use super::node::Node;
use super::swarm::{ClientCall, ClusterSimConfig, choose};
use crate::calls::{cancelled, create_tasks, get_task, made, read_stats, settled};
use crate::client::{
    CREDIT_BYTES, CreateRequest, HeldLease, ITEM_OVERHEAD, REQUEST_OVERHEAD, draw_lease, draw_task,
    draw_verdict, ids, is_due,
};
use crate::model::TaskTag;
use crate::report::CoverageCounts;
use crate::simulated_host::SimulatedHost;
use crate::swarm::WorkloadConfig;

/// How many ended leases are remembered, so that clients can try to use them.
const OLD_LEASES_MAX: usize = 64;
/// How many create requests are remembered, so that they can be sent again.
const CREATES_MAX: usize = 64;
/// How many task ids are remembered. Clients ask for these tasks, or cancel them.
const IDS_MAX: usize = 512;

/// What a client's request asks for.
#[derive(Debug, Clone)]
pub enum RequestKind {
    /// The client has asked to create tasks.
    Create(CreateRequest),
    /// The client has asked to settle tasks.
    Settle(Vec<Settlement>),
    /// The client has asked to cancel tasks.
    Cancel(Vec<TaskId>),
    /// The client has asked for a task.
    Get(TaskId),
    /// The client has asked for a list of the tasks of the queue with this number.
    List(usize),
    /// The client has asked for the counters of a shard.
    Count,
}

/// A request that waits for its answer.
#[derive(Debug, Clone)]
pub struct PendingRequest {
    /// What the request asks for.
    pub asked: RequestKind,
    /// The shard that the request is about.
    pub shard: ShardId,
    /// The host that the request was sent to.
    pub node: usize,
    /// When the request was sent, real time in nanoseconds.
    pub since: u64,
    /// The newest log entry of the shard that any client knew of when the request was sent.
    pub floor: Index,
    /// Whether the client has stopped waiting for the answer.
    pub given_up: bool,
    /// Whether the request or its answer was lost on the way, so that the client will never get an answer.
    pub unheard: bool,
}

/// A connected consumer.
pub struct Consumer {
    /// The host that the consumer is connected to.
    pub node: usize,
    /// The shard of the consumer's queue.
    pub shard: ShardId,
    /// The number of the consumer's queue.
    pub queue: usize,
    /// The duration of the consumer's leases.
    pub lease: DurationMs,
    alive: Arc<AtomicBool>,
}

impl Consumer {
    /// Returns whether the consumer still accepts deliveries.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Relaxed)
    }
}

/// All clients of plain queues, which have no groups, limits or other settings. See the module documentation.
pub struct Clients {
    /// Requests without an answer.
    pub waiting: BTreeMap<CallId, PendingRequest>,
    /// Create requests that got no answer. They should be sent again.
    pub unfinished: Vec<CreateRequest>,
    /// Create requests that were answered. They can be sent again to test that this changes nothing.
    pub finished: Vec<CreateRequest>,
    /// Connected consumers.
    pub consumers: BTreeMap<ConsumerId, Consumer>,
    /// Leases that clients have and can settle.
    pub held: Vec<HeldLease>,
    /// Leases that have ended. Clients sometimes try to use them, which must fail.
    old: Vec<HeldLease>,
    /// The ids of some tasks. Clients ask for these tasks, or cancel them.
    ids: Vec<TaskId>,
    /// The queues with their shards.
    pub queues: Vec<(QueueName, ShardId)>,
    /// For each shard, the host that clients believe to be its leader.
    leaders: BTreeMap<ShardId, usize>,
    /// Number of requests so far.
    pub calls: u64,
    rng: SeededRng,
    work: WorkloadConfig,
    choices: Vec<(ClientCall, u64)>,
    next_tag: TaskTag,
    next_consumer: u64,
}

/// Everything that the clients need when they act.
pub struct ClientContext<'a> {
    /// All hosts of the simulated cluster.
    pub nodes: &'a mut [Node],
    /// Everything that clients were told so far.
    pub history: &'a mut ClientHistory,
    /// Counts how often each interesting state was reached.
    pub reached: &'a mut CoverageCounts,
    /// The real time of the simulation now, in nanoseconds. The hosts' clocks can differ from it.
    pub now: u64,
}

impl ClientContext<'_> {
    /// Returns whether clients cannot reach this host at the moment.
    fn is_cut_off(&self, node: usize) -> bool {
        self.now < self.nodes[node].cut_off_until
    }

    /// Sends a write, unless it is lost on the way.
    fn write(&mut self, node: usize, shard: ShardId, write: WriteRequest) {
        if !self.is_cut_off(node) {
            running(self.nodes, node).write(shard, write);
        }
    }

    /// Sends a read, unless it is lost on the way.
    fn read(&mut self, node: usize, shard: ShardId, read: HostRead) {
        if !self.is_cut_off(node) {
            running(self.nodes, node).read(shard, read);
        }
    }
}

impl Clients {
    /// Returns new clients. `shard_of` returns the shard of a queue.
    #[must_use]
    pub fn new(swarm: &ClusterSimConfig, rng: SeededRng, shard_of: impl Fn(&QueueName) -> ShardId) -> Self {
        let queue = |n| {
            let name = QueueName::new(&format!("team-{n}/mail")).expect("a valid name");
            let shard = shard_of(&name);
            (name, shard)
        };
        Self {
            waiting: BTreeMap::new(),
            unfinished: Vec::new(),
            finished: Vec::new(),
            consumers: BTreeMap::new(),
            held: Vec::new(),
            old: Vec::new(),
            ids: Vec::new(),
            queues: (0..swarm.work.queues).map(queue).collect(),
            leaders: BTreeMap::new(),
            calls: 0,
            rng,
            work: swarm.work.clone(),
            choices: swarm.calls.clone(),
            next_tag: 1,
            next_consumer: 1,
        }
    }

    /// Sends a random request, if a host can be reached.
    pub fn act(&mut self, context: &mut ClientContext<'_>) {
        match choose(&mut self.rng, &self.choices.clone()) {
            ClientCall::Create => self.create(context),
            ClientCall::Retry => self.retry(context),
            ClientCall::Open => {
                let queue = self.some_queue();
                self.open(context, queue);
            }
            ClientCall::Close => self.close(context),
            ClientCall::Credit => self.credit(context),
            ClientCall::Settle => self.settle(context),
            ClientCall::Cancel => self.cancel(context),
            ClientCall::Get => self.get(context),
            ClientCall::List => {
                let queue = self.some_queue();
                self.list(context, queue);
            }
        }
    }

    /// Returns how many tasks clients have tried to create.
    #[must_use]
    pub fn wanted(&self) -> u64 {
        self.next_tag
    }

    fn some_queue(&mut self) -> usize {
        self.rng.below(self.queues.len() as u64) as usize
    }

    fn percent(&mut self, chance: u64) -> bool {
        chance > 0 && self.rng.chance(chance, 100)
    }

    /// Returns the host to which a request about `shard` is sent: the one that clients believe to be the leader, or
    /// else the one that a random host names as the leader.
    fn route(&mut self, nodes: &[Node], shard: ShardId) -> Option<usize> {
        if let Some(at) = self.leaders.get(&shard).copied() {
            if nodes[at].is_up() {
                return Some(at);
            }
            self.leaders.remove(&shard);
        }
        let up: Vec<usize> = nodes.iter().filter(|node| node.is_up()).map(|node| node.at).collect();
        if up.is_empty() {
            return None;
        }
        let first = up[self.rng.below(up.len() as u64) as usize];
        let shell = nodes[first].shell.as_ref().expect("it is up");
        let leader = shell.driver.leaders().of(shard);
        let named = leader.and_then(|leader| {
            let registry = shell.registry();
            let host = &registry.host_of_replica(shard, leader.replica)?.id;
            nodes.iter().find(|node| node.name == *host && node.is_up()).map(|node| node.at)
        });
        let at = named.unwrap_or(first);
        self.leaders.insert(shard, at);
        Some(at)
    }

    /// Notes that a host is not the leader that clients believed it to be.
    pub fn not_leader(&mut self, shard: ShardId, node: usize) {
        if self.leaders.get(&shard) == Some(&node) {
            self.leaders.remove(&shard);
        }
    }

    fn call(
        &mut self,
        context: &ClientContext<'_>,
        node: usize,
        shard: ShardId,
        asked: RequestKind,
    ) -> CallId {
        self.calls += 1;
        let floor = context.history.known(shard);
        let unheard = context.is_cut_off(node);
        let waiting =
            PendingRequest { asked, shard, node, since: context.now, floor, given_up: false, unheard };
        self.waiting.insert(self.calls, waiting);
        self.calls
    }

    fn create(&mut self, context: &mut ClientContext<'_>) {
        let queue = self.some_queue();
        let count = 1 + self.rng.below(self.work.batch_max);
        let each = self.percent(self.work.task_requests);
        let request =
            (!each && self.percent(self.work.batch_requests)).then(|| RequestId(self.next_tag.into()));
        let now = context.nodes[0].clock.wall();
        let mut tasks = Vec::new();
        for _ in 0..count {
            let tag = self.next_tag;
            self.next_tag += 1;
            tasks.push(draw_task(&mut self.rng, &self.work, now, tag, each));
        }
        let tasks: Arc<[NewTask]> = tasks.into();
        self.send_create(
            context,
            CreateRequest { queue, request, tasks, life: 0, named: each || request.is_some() },
        );
    }

    fn send_create(&mut self, context: &mut ClientContext<'_>, create: CreateRequest) {
        let (queue, shard) = self.queues[create.queue].clone();
        let bytes =
            create.tasks.iter().map(|t| t.payload.len() + ITEM_OVERHEAD).sum::<usize>() + REQUEST_OVERHEAD;
        let node = self.route(context.nodes, shard);
        let permit = node.and_then(|at| running(context.nodes, at).budget.take(bytes));
        let (Some(node), Some(permit)) = (node, permit) else { return self.again(create) };
        let now = context.nodes[node].clock.wall();
        let due_now = create.tasks.iter().filter(|task| is_due(task.due, now)).count() as u32;
        let encoded = encode_create(&queue, create.request, &create.tasks);
        let call = self.call(context, node, shard, RequestKind::Create(create.clone()));
        context.history.creating(shard, call, create.queue, &create.tasks, create.named);
        let messages = context.nodes[node].messages.clone();
        let reply = messages.reply(move |answer| Message::Created(call, ids(answer.map(made))));
        let write = create_tasks(queue, encoded, due_now, reply, permit);
        context.write(node, shard, write);
    }

    /// Remembers a create request, so that it is sent again. Does nothing if it has no request ids, because then it
    /// must not be repeated.
    pub fn again(&mut self, create: CreateRequest) {
        if create.named && self.unfinished.len() < CREATES_MAX {
            self.unfinished.push(create);
        }
    }

    /// Repeats an earlier create request: one without a result if there is any, otherwise an answered one.
    pub fn retry(&mut self, context: &mut ClientContext<'_>) {
        if !self.unfinished.is_empty() {
            let at = self.rng.below(self.unfinished.len() as u64) as usize;
            let create = self.unfinished.swap_remove(at);
            context.reached.reach("unanswered create repeated");
            self.send_create(context, create);
        } else if !self.finished.is_empty() {
            let at = self.rng.below(self.finished.len() as u64) as usize;
            let create = self.finished[at].clone();
            self.send_create(context, create);
        }
    }

    /// Connects a consumer to `queue`.
    pub fn open(&mut self, context: &mut ClientContext<'_>, queue: usize) -> Option<ConsumerId> {
        let (name, shard) = self.queues[queue].clone();
        let node = self.route(context.nodes, shard)?;
        if context.is_cut_off(node) {
            self.not_leader(shard, node);
            return None;
        }
        let id = ConsumerId(self.next_consumer);
        self.next_consumer += 1;
        let lease = draw_lease(&mut self.rng, &self.work);
        let alive = Arc::new(AtomicBool::new(true));
        let messages = context.nodes[node].messages.clone();
        let sink = Box::new(ConsumerSink { id, messages, alive: Arc::clone(&alive) });
        self.consumers.insert(id, Consumer { node, shard, queue, lease, alive });
        let shell = running(context.nodes, node);
        let write = WriteRequest::Open {
            consumer: id,
            queue: name,
            name: format!("c{}", id.0),
            lease,
            terms: ConsumerOptions::default(),
            sink,
        };
        shell.write(shard, write);
        let tasks = 1 + self.rng.below(20) as u32;
        shell.write(shard, WriteRequest::Credit { consumer: id, tasks, bytes: CREDIT_BYTES });
        Some(id)
    }

    fn some_consumer(&mut self) -> Option<ConsumerId> {
        let count = self.consumers.len() as u64;
        (count > 0)
            .then(|| *self.consumers.keys().nth(self.rng.below(count) as usize).expect("below the count"))
    }

    fn close(&mut self, context: &mut ClientContext<'_>) {
        let Some(id) = self.some_consumer() else { return };
        if self.rng.chance(1, 2) {
            self.consumers[&id].alive.store(false, Ordering::Relaxed);
        } else {
            let consumer = self.consumers.remove(&id).expect("looked at above");
            // Deliveries that arrive before its host has noticed are not accepted.
            consumer.alive.store(false, Ordering::Relaxed);
            context.write(consumer.node, consumer.shard, WriteRequest::Close { consumer: id });
        }
    }

    /// Disconnects all consumers.
    pub fn close_all(&mut self, context: &mut ClientContext<'_>) {
        for (id, consumer) in std::mem::take(&mut self.consumers) {
            consumer.alive.store(false, Ordering::Relaxed);
            context.write(consumer.node, consumer.shard, WriteRequest::Close { consumer: id });
        }
    }

    fn credit(&mut self, context: &mut ClientContext<'_>) {
        let Some(id) = self.some_consumer() else { return };
        let tasks = 1 + self.rng.below(20) as u32;
        self.give_credit(context, id, tasks);
    }

    /// Gives a consumer credit for `tasks` more tasks.
    pub fn give_credit(&mut self, context: &mut ClientContext<'_>, id: ConsumerId, tasks: u32) {
        let Consumer { node, shard, .. } = self.consumers[&id];
        let write = WriteRequest::Credit { consumer: id, tasks, bytes: CREDIT_BYTES };
        context.write(node, shard, write);
    }

    fn settle(&mut self, context: &mut ClientContext<'_>) {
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
            if let Some(verdict) = draw_verdict(&mut self.rng, &self.work) {
                settlements.push(Settlement::new(held.id, held.token, verdict));
            }
            self.remember(held);
        }
        self.send_settle(context, settlements);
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
    pub fn ack_all(&mut self, context: &mut ClientContext<'_>) {
        let held = std::mem::take(&mut self.held);
        let ack = |held: &HeldLease| Settlement::new(held.id, held.token, LeaseVerdict::Ack);
        self.send_settle(context, held.iter().map(ack).collect());
    }

    fn send_settle(&mut self, context: &mut ClientContext<'_>, settlements: Vec<Settlement>) {
        let mut by_shard: BTreeMap<ShardId, Vec<Settlement>> = BTreeMap::new();
        for settlement in settlements {
            by_shard.entry(self.shard_of(settlement.id)).or_default().push(settlement);
        }
        for (shard, settlements) in by_shard {
            let bytes = REQUEST_OVERHEAD + settlements.len() * ITEM_OVERHEAD;
            let node = self.route(context.nodes, shard);
            let permit = node.and_then(|at| running(context.nodes, at).budget.take_freeing(bytes));
            let (Some(node), Some(permit)) = (node, permit) else {
                self.hold(&settlements);
                continue;
            };
            let call = self.call(context, node, shard, RequestKind::Settle(settlements.clone()));
            let messages = context.nodes[node].messages.clone();
            let reply = messages.reply(move |answer| Message::Settled(call, answer.map(settled)));
            let proposal = TaskProposal::new(&Command::Settle(settlements), reply, Some(Arc::new(permit)));
            context.write(node, shard, WriteRequest::Propose(proposal));
        }
    }

    /// Takes back settlements that perhaps had no effect: their leases count again as leases that clients have.
    pub fn hold(&mut self, settlements: &[Settlement]) {
        self.held.extend(settlements.iter().map(|one| HeldLease { id: one.id, token: one.token }));
    }

    /// Remembers the id of a task, so that clients can ask for the task or cancel it.
    pub fn learn(&mut self, id: TaskId) {
        if self.ids.len() < IDS_MAX {
            self.ids.push(id);
        } else {
            let at = self.rng.below(IDS_MAX as u64) as usize;
            self.ids[at] = id;
        }
    }

    /// Returns the shard of a task. The task must belong to one of the clients' queues.
    fn shard_of(&self, id: TaskId) -> ShardId {
        let queue = self.queues.iter().find(|(name, _)| BucketId::of(name) == id.bucket());
        queue.expect("clients know their queues").1
    }

    fn some_task(&mut self) -> Option<TaskId> {
        let count = self.ids.len() as u64;
        (count > 0).then(|| self.ids[self.rng.below(count) as usize])
    }

    fn cancel(&mut self, context: &mut ClientContext<'_>) {
        let Some(id) = self.some_task() else { return };
        let shard = self.shard_of(id);
        let Some(node) = self.route(context.nodes, shard) else { return };
        let bytes = REQUEST_OVERHEAD + ITEM_OVERHEAD;
        let Some(permit) = running(context.nodes, node).budget.take_freeing(bytes) else { return };
        let call = self.call(context, node, shard, RequestKind::Cancel(vec![id]));
        let messages = context.nodes[node].messages.clone();
        let reply = messages.reply(move |answer| Message::Cancelled(call, answer.map(cancelled)));
        let proposal = TaskProposal::new(&Command::Cancel(vec![id]), reply, Some(Arc::new(permit)));
        context.write(node, shard, WriteRequest::Propose(proposal));
    }

    /// Returns the host to which a read is sent. Sometimes this is any host: one that is not the leader must refuse
    /// the read.
    fn route_read(&mut self, nodes: &[Node], shard: ShardId) -> Option<usize> {
        if self.rng.chance(1, 4) {
            let any = self.rng.below(nodes.len() as u64) as usize;
            return nodes[any].is_up().then_some(any);
        }
        self.route(nodes, shard)
    }

    fn get(&mut self, context: &mut ClientContext<'_>) {
        let Some(id) = self.some_task() else { return };
        let shard = self.shard_of(id);
        let Some(node) = self.route_read(context.nodes, shard) else { return };
        let call = self.call(context, node, shard, RequestKind::Get(id));
        let messages = context.nodes[node].messages.clone();
        let reply = messages.reply(move |answer| Message::got(call, answer));
        context.read(node, shard, get_task(shard, id, reply));
    }

    /// Lists all tasks of a queue.
    pub fn list(&mut self, context: &mut ClientContext<'_>, queue: usize) {
        let shard = self.queues[queue].1;
        let Some(node) = self.route_read(context.nodes, shard) else { return };
        let call = self.call(context, node, shard, RequestKind::List(queue));
        let messages = context.nodes[node].messages.clone();
        let reply = messages.reply(move |answer| Message::Viewed(call, answer));
        context.read(node, shard, read_view(shard, reply));
    }

    /// Asks for the counters of a shard.
    pub fn count(&mut self, context: &mut ClientContext<'_>, shard: ShardId) {
        let Some(node) = self.route(context.nodes, shard) else { return };
        let call = self.call(context, node, shard, RequestKind::Count);
        let messages = context.nodes[node].messages.clone();
        let reply = messages.reply(move |answer| Message::Counted(call, answer));
        context.read(node, shard, read_stats(shard, reply));
    }
}

fn running(nodes: &mut [Node], at: usize) -> &mut SimulatedHost {
    nodes[at].shell.as_mut().expect("it is up")
}
