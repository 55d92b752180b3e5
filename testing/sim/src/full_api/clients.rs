//! The clients of full-API queues. They send commands to the host that they believe to be the leader, remember the
//! calls that wait for an answer, and consume tasks.
//!
//! # Not here
//! - Checks: the ledger and the judge do them. The choice of commands: see `generator.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use z4_env::{Rng, SeededRng};
use z4_host::Error;
use z4_task_shard::{ConsumerId, ConsumerOptions, Delivery, DeliverySink, TaskProposal, WriteRequest};
use z4_tasks::command::{Command, LeaseVerdict, NewTask, PurgeCursor, RunSchedule, Settlement};
use z4_tasks::outcome::{CommandOutcome, PurgeResult, SettleResult};
use z4_tasks::{LeaseOwner, encode};
use z4_types::{BucketId, DurationMs, QueueName, RequestId, ShardId, TaskId, TaskStates};

use super::HostAccess;
use super::generator::{ClientAction, CommandGenerator, QueueFeatures};
use super::ledger::ClientLedger;
use super::oracle::TaskOracle;
use super::reference_shard::ReferenceShard;
use crate::checks::{CheckResult, Violation, ensure};
use crate::client::{CREDIT_BYTES, HeldLease, ITEM_OVERHEAD, REQUEST_OVERHEAD, draw_task, is_due};
use crate::model::{TaskTag, read_tag};
use crate::swarm::WorkloadConfig;

/// The id of the first consumer. Consumers of other queues in the same simulation have smaller ids.
const CONSUMERS_FROM: u64 = 1 << 40;
/// How many calls can wait for an answer at the same time.
const WAITING_MAX: usize = 64;
/// How many leases that are over, repeatable commands, and interrupted purges clients remember: this many of each.
const KEPT_MAX: usize = 64;

/// A message from a host to a client.
enum Message {
    Answer(u64, Result<CommandOutcome, Error>),
    Delivered(ConsumerId, Vec<Delivery>),
    Closed(ConsumerId),
}

/// Messages to clients in order, each with the number of the host that sent it.
type Messages = Arc<Mutex<Vec<(usize, Message)>>>;

/// A call that waits for its answer.
struct Call {
    host: usize,
    shard: ShardId,
    command: Command,
    encoded: Bytes,
}

struct Consumer {
    host: usize,
    shard: ShardId,
    queue: QueueName,
    alive: Arc<AtomicBool>,
    /// Whether the consumer asks for tasks only once, like a LeaseTasks call, and not through a stream.
    once: bool,
}

struct Sink {
    host: usize,
    id: ConsumerId,
    messages: Messages,
    alive: Arc<AtomicBool>,
}

fn put(messages: &Messages, host: usize, message: Message) {
    messages.lock().push((host, message));
}

impl DeliverySink for Sink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        let alive = self.alive.load(Ordering::Relaxed);
        if alive {
            put(&self.messages, self.host, Message::Delivered(self.id, tasks));
        }
        alive
    }

    fn closed(&mut self, _why: Error) {
        put(&self.messages, self.host, Message::Closed(self.id));
    }
}

/// Everything that the clients need when they act.
pub(super) struct Context<'a> {
    pub(super) hosts: &'a mut dyn HostAccess,
    pub(super) twins: &'a BTreeMap<ShardId, ReferenceShard>,
    pub(super) ledger: &'a mut ClientLedger,
}

/// All clients of the full-API queues, on which they use every kind of command. See the module documentation.
pub struct Clients {
    pub(super) queues: Vec<(QueueName, ShardId)>,
    messages: Messages,
    waiting: BTreeMap<u64, Call>,
    consumers: BTreeMap<ConsumerId, Consumer>,
    pub(super) held: Vec<HeldLease>,
    old: Vec<HeldLease>,
    /// Commands that create tasks and have request ids, so that clients can send them again.
    repeatable: Vec<(ShardId, Command)>,
    /// Where purges have stopped at their limit, so that clients can continue them.
    cursors: Vec<(QueueName, TaskStates, PurgeCursor)>,
    pub(super) calls: u64,
    next_tag: TaskTag,
    next_consumer: u64,
    work: WorkloadConfig,
    pub(super) rng: SeededRng,
    nothing: TaskOracle,
}

impl Clients {
    /// Returns the clients of these queues.
    #[must_use]
    pub(super) fn new(queues: Vec<(QueueName, ShardId)>, work: &WorkloadConfig, rng: SeededRng) -> Self {
        Self {
            queues,
            messages: Messages::default(),
            waiting: BTreeMap::new(),
            consumers: BTreeMap::new(),
            held: Vec::new(),
            old: Vec::new(),
            repeatable: Vec::new(),
            cursors: Vec::new(),
            calls: 0,
            next_tag: 1,
            next_consumer: CONSUMERS_FROM,
            work: work.clone(),
            rng,
            nothing: TaskOracle::default(),
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn act(
        &mut self,
        hosts: &mut dyn HostAccess,
        twins: &BTreeMap<ShardId, ReferenceShard>,
        ledger: &mut ClientLedger,
        features: &QueueFeatures,
    ) {
        let mut at = self.rng.below(features.weights.iter().map(|(_, weight)| weight).sum());
        let action = features.weights.iter().find(|(_, weight)| {
            let found = at < *weight;
            at = at.saturating_sub(*weight);
            found
        });
        let Some((action, _)) = action else { return };
        let context = &mut Context { hosts, twins, ledger };
        let (queue, shard) = self.queues[self.rng.below(self.queues.len() as u64) as usize].clone();
        match action {
            ClientAction::Create => self.create(context, features, &queue, shard),
            ClientAction::Again => self.again(context, |_| true),
            ClientAction::RunAgain => {
                self.again(context, |command| matches!(command, Command::RunSchedule(_)))
            }
            ClientAction::Open => {
                let tasks = 1 + self.rng.below(20) as u32;
                self.open(context, &queue, shard, tasks);
            }
            ClientAction::Close => self.close(context),
            ClientAction::Credit => self.credit(context),
            ClientAction::Settle => self.settle(context, features),
            _ => {
                self.next_tag += 1;
                let cursor = self.cursor(&queue);
                let (tag, rng, work) = (self.next_tag, &mut self.rng, &self.work);
                let judge = context.twins.get(&shard).map_or(&self.nothing, |twin| &twin.judge);
                let command =
                    CommandGenerator { rng, features, work, judge }.command(*action, &queue, tag, cursor);
                if let Some(command) = command {
                    if let Command::RunSchedule(RunSchedule { request: Some(_), .. }) = command {
                        keep(&mut self.repeatable, (shard, command.clone()), &mut self.rng);
                    }
                    self.send(context, shard, command);
                }
            }
        }
    }

    /// Repeats a random earlier command that has a request id. Chooses only among those for which `wanted` returns
    /// true.
    fn again(&mut self, context: &mut Context<'_>, wanted: impl Fn(&Command) -> bool) {
        let fits: Vec<usize> =
            (0..self.repeatable.len()).filter(|at| wanted(&self.repeatable[*at].1)).collect();
        if !fits.is_empty() {
            let (shard, command) = self.repeatable[fits[self.rng.below(fits.len() as u64) as usize]].clone();
            self.send(context, shard, command);
        }
    }

    fn cursor(&mut self, queue: &QueueName) -> Option<(TaskStates, PurgeCursor)> {
        let at = self.cursors.iter().position(|cursor| cursor.0 == *queue)?;
        let (_, states, after) = self.cursors.swap_remove(at);
        self.rng.chance(2, 3).then_some((states, after))
    }

    /// Sends a command. Returns false if too many calls are waiting, no host responds, or the host has no memory left.
    pub(super) fn send(&mut self, context: &mut Context<'_>, shard: ShardId, command: Command) -> bool {
        let encoded = encode(&command);
        let bytes = match &command {
            Command::Create { tasks, .. } => {
                tasks.iter().map(|task| task.payload.len() + ITEM_OVERHEAD).sum::<usize>() + REQUEST_OVERHEAD
            }
            _ => encoded.len() + REQUEST_OVERHEAD,
        };
        let freeing = !matches!(command, Command::Create { .. });
        let Some(host) = context.hosts.leader(shard, &mut self.rng) else { return false };
        let permit = (self.waiting.len() < WAITING_MAX).then(|| context.hosts.permit(host, bytes, freeing));
        let Some(permit) = permit.flatten() else { return false };
        self.calls += 1;
        let id = self.calls;
        let due_now = match &command {
            Command::Create { queue, tasks, .. } => {
                let now = context.hosts.wall();
                let due = tasks.iter().filter(|task| is_due(task.due, now)).count();
                Some((queue.clone(), due as u32))
            }
            _ => None,
        };
        let messages = Arc::clone(&self.messages);
        let reply = Box::new(move |answer| put(&messages, host, Message::Answer(id, answer)));
        let (encoded_here, grows) = (encoded.clone(), command.grows());
        let write = WriteRequest::Propose(TaskProposal {
            user: 0,
            encoded: encoded_here,
            tenant: None,
            grows,
            due_now,
            reply,
            permit: Some(Arc::new(permit)),
        });
        if is_own(&command) {
            context.ledger.sending(shard, &encoded);
        }
        if context.hosts.write(host, shard, write) {
            self.waiting.insert(id, Call { host, shard, command, encoded });
        }
        true
    }

    fn create(
        &mut self,
        context: &mut Context<'_>,
        features: &QueueFeatures,
        queue: &QueueName,
        shard: ShardId,
    ) {
        let percent = |rng: &mut SeededRng, chance: u64| chance > 0 && rng.chance(chance, 100);
        let count = 1 + self.rng.below(self.work.batch_max.min(8));
        let each = percent(&mut self.rng, self.work.task_requests);
        let batch = !each && percent(&mut self.rng, self.work.batch_requests);
        let now = context.hosts.wall();
        let mut tasks: Vec<NewTask> = Vec::new();
        for _ in 0..count {
            self.next_tag += 1;
            let mut task = draw_task(&mut self.rng, &self.work, now, self.next_tag, false);
            // Request ids are remembered per shard, and the plain queues of the same shard have some, too.
            task.request = each.then(|| request(self.next_tag));
            task.payload.truncate(200);
            let judge = context.twins.get(&shard).map_or(&self.nothing, |twin| &twin.judge);
            let (rng, work) = (&mut self.rng, &self.work);
            let mut generator = CommandGenerator { rng, features, work, judge };
            (task.group, task.key) = (generator.group(), generator.key());
            (task.after, task.on_failure) = generator.after(queue);
            tasks.push(task);
        }
        let request = batch.then(|| request(self.next_tag));
        let create = Command::Create { queue: queue.clone(), request, tasks };
        if each || batch {
            keep(&mut self.repeatable, (shard, create.clone()), &mut self.rng);
        }
        self.send(context, shard, create);
    }

    /// Connects a consumer with credit for `tasks` tasks.
    pub(super) fn open(&mut self, context: &mut Context<'_>, queue: &QueueName, shard: ShardId, tasks: u32) {
        let Some(host) = context.hosts.leader(shard, &mut self.rng) else { return };
        let id = ConsumerId(self.next_consumer);
        self.next_consumer += 1;
        let alive = Arc::new(AtomicBool::new(true));
        let sink = Sink { host, id, messages: Arc::clone(&self.messages), alive: Arc::clone(&alive) };
        let of_queue = self.rng.chance(1, 2);
        let (low, high) = self.work.lease_ms;
        let lease = if of_queue { DurationMs(0) } else { DurationMs(low + self.rng.below(high - low + 1)) };
        let (name, queue) = (format!("l{}", id.0 - CONSUMERS_FROM), queue.clone());
        // Only a few consumer ids, so that some consumers reconnect, and some replace others.
        let owner = match id.0 % 4 {
            0 => LeaseOwner::NONE,
            _ => LeaseOwner::of(&queue, &(id.0 % 5).to_string()),
        };
        let once = id.0.is_multiple_of(6);
        let terms = ConsumerOptions {
            owner,
            held: id.0.is_multiple_of(7).then(Vec::new),
            once,
            ..ConsumerOptions::default()
        };
        let write = WriteRequest::Open {
            consumer: id,
            queue: queue.clone(),
            name,
            lease,
            terms,
            sink: Box::new(sink),
        };
        if context.hosts.write(host, shard, write) {
            self.consumers.insert(id, Consumer { host, shard, queue, alive, once });
            self.give(context, id, tasks);
        }
    }

    fn give(&mut self, context: &mut Context<'_>, id: ConsumerId, tasks: u32) {
        let Consumer { host, shard, .. } = self.consumers[&id];
        context.hosts.write(host, shard, WriteRequest::Credit { consumer: id, tasks, bytes: CREDIT_BYTES });
    }

    fn some_consumer(&mut self) -> Option<ConsumerId> {
        let count = self.consumers.len() as u64;
        let at = (count > 0).then(|| self.rng.below(count) as usize)?;
        self.consumers.keys().nth(at).copied()
    }

    fn close(&mut self, context: &mut Context<'_>) {
        let Some(id) = self.some_consumer() else { return };
        if self.rng.chance(1, 2) {
            self.consumers[&id].alive.store(false, Ordering::Relaxed);
        } else {
            self.close_one(context, id);
        }
    }

    fn close_one(&mut self, context: &mut Context<'_>, id: ConsumerId) {
        let Some(consumer) = self.consumers.remove(&id) else { return };
        consumer.alive.store(false, Ordering::Relaxed);
        let write = match id.0 % 3 {
            // The consumer is closed without leaving: it takes no more tasks, but keeps its leases.
            0 => WriteRequest::Close { consumer: id },
            1 => WriteRequest::Leave { consumer: id, how: z4_task_shard::DisconnectReason::Goodbye },
            _ => WriteRequest::Leave { consumer: id, how: z4_task_shard::DisconnectReason::Broken },
        };
        context.hosts.write(consumer.host, consumer.shard, write);
    }

    /// Disconnects all consumers.
    pub(super) fn close_all(&mut self, context: &mut Context<'_>) {
        let all: Vec<ConsumerId> = self.consumers.keys().copied().collect();
        all.into_iter().for_each(|id| self.close_one(context, id));
    }

    fn credit(&mut self, context: &mut Context<'_>) {
        if let Some(id) = self.some_consumer() {
            let tasks = 1 + self.rng.below(20) as u32;
            self.give(context, id, tasks);
        }
    }

    /// Makes sure that a queue has a consumer that is connected to the leader, with credit for `plenty` tasks.
    pub(super) fn serve(
        &mut self,
        context: &mut Context<'_>,
        queue: &QueueName,
        shard: ShardId,
        plenty: u32,
    ) {
        let leader = context.hosts.leader(shard, &mut self.rng);
        let serves = |consumer: &Consumer| {
            // Such consumers never get more tasks than they have asked for at first.
            !consumer.once
                && consumer.queue == *queue
                && Some(consumer.host) == leader
                && consumer.alive.load(Ordering::Relaxed)
        };
        match self.consumers.iter().find(|(_, consumer)| serves(consumer)).map(|(id, _)| *id) {
            Some(id) => self.give(context, id, plenty),
            None => self.open(context, queue, shard, plenty),
        }
    }

    fn settle(&mut self, context: &mut Context<'_>, features: &QueueFeatures) {
        let mut leases = Vec::new();
        for _ in 0..=self.rng.below(6) {
            if !self.held.is_empty() {
                leases.push(self.held.swap_remove(self.rng.below(self.held.len() as u64) as usize));
            }
        }
        if !self.old.is_empty() && self.rng.chance(1, 10) {
            leases.push(self.old[self.rng.below(self.old.len() as u64) as usize]);
        }
        let mut by_shard: BTreeMap<ShardId, Vec<Settlement>> = BTreeMap::new();
        for held in leases {
            let (rng, work, judge) = (&mut self.rng, &self.work, &self.nothing);
            if let Some(verdict) = (CommandGenerator { rng, features, work, judge }).verdict() {
                let one = Settlement::new(held.id, held.token, verdict);
                by_shard.entry(self.shard_of(held.id)).or_default().push(one);
            }
            keep(&mut self.old, held, &mut self.rng);
        }
        for (shard, settlements) in by_shard {
            self.send_settle(context, shard, settlements);
        }
    }

    /// Returns the shard of a task. The task must belong to one of the clients' queues.
    pub(super) fn shard_of(&self, id: TaskId) -> ShardId {
        let queue = self.queues.iter().find(|(name, _)| BucketId::of(name) == id.bucket());
        queue.expect("clients know their queues").1
    }

    /// Sends settlements. If that is impossible now, keeps their leases so that they can be settled later.
    pub(super) fn send_settle(&mut self, context: &mut Context<'_>, shard: ShardId, all: Vec<Settlement>) {
        if !self.send(context, shard, Command::Settle(all.clone())) {
            self.held.extend(all.iter().map(|one| HeldLease { id: one.id, token: one.token }));
        }
    }

    pub(super) fn listen(
        &mut self,
        ledger: &mut ClientLedger,
        heard: impl Fn(usize) -> bool,
    ) -> Result<Vec<String>, Violation> {
        let messages = std::mem::take(&mut *self.messages.lock());
        let mut said = Vec::new();
        for (host, message) in messages {
            if heard(host) {
                self.read(ledger, host, message, &mut said)?;
            } else if let Message::Answer(id, _) = message {
                self.waiting.remove(&id);
            }
        }
        Ok(said)
    }

    fn read(
        &mut self,
        ledger: &mut ClientLedger,
        host: usize,
        message: Message,
        said: &mut Vec<String>,
    ) -> CheckResult {
        match message {
            Message::Answer(id, answer) => {
                let Some(call) = self.waiting.remove(&id) else { return Ok(()) };
                said.push(format!("full-API {id} by {host}: {answer:?} to {:?}", call.command));
                match answer {
                    _ if !is_own(&call.command) => {}
                    Ok(outcome) => {
                        self.learn(&call, &outcome);
                        ledger.told(call.shard, &call.encoded, outcome);
                    }
                    // If it had an effect, its outcome is in the log.
                    Err(Error::Unknown) => {}
                    Err(_) => {
                        ledger.failed(call.shard, &call.encoded);
                        if let Command::Settle(all) = &call.command {
                            self.held
                                .extend(all.iter().map(|one| HeldLease { id: one.id, token: one.token }));
                        }
                    }
                }
            }
            Message::Delivered(consumer, tasks) => {
                for task in tasks {
                    let (id, token) = (task.pick.id, task.pick.token);
                    said.push(format!(
                        "full-API {consumer:?} by {host}: {:?} until {}",
                        task.pick, task.until
                    ));
                    ensure!(
                        read_tag(&task.body.payload).is_some(),
                        "T1",
                        "task {id} was delivered with a wrong payload of {} bytes",
                        task.body.payload.len()
                    );
                    ledger.delivered(token, id, task.until)?;
                    self.held.push(HeldLease { id, token });
                }
            }
            Message::Closed(id) => drop(self.consumers.remove(&id)),
        }
        Ok(())
    }

    /// Remembers what a client needs later from an answer: which leases were extended, and where a purge has
    /// stopped.
    fn learn(&mut self, call: &Call, outcome: &CommandOutcome) {
        match (&call.command, outcome) {
            (Command::Settle(asked), CommandOutcome::Settled(answers)) => {
                let extended =
                    |answer: &&Result<SettleResult, _>| matches!(answer, Ok(SettleResult::Extended(_)));
                let again = asked.iter().zip(answers).filter(|(_, answer)| extended(answer));
                self.held.extend(again.map(|(one, _)| HeldLease { id: one.id, token: one.token }));
            }
            (Command::Purge(purge), CommandOutcome::Purged(Ok(PurgeResult { next: Some(next), .. }))) => {
                let stopped = (purge.queue.clone(), purge.states, next.clone());
                keep(&mut self.cursors, stopped, &mut self.rng);
            }
            _ => {}
        }
    }

    /// Notes that a host has died. It will not answer its calls, and its consumers are gone.
    pub(super) fn host_died(&mut self, host: usize) {
        self.waiting.retain(|_, call| call.host != host);
        self.consumers.retain(|_, consumer| consumer.host != host);
    }

    pub(super) fn cut_off(&mut self, host: usize) {
        for consumer in self.consumers.values().filter(|consumer| consumer.host == host) {
            consumer.alive.store(false, Ordering::Relaxed);
        }
        self.consumers.retain(|_, consumer| consumer.host != host);
    }
}

/// Returns whether only clients send commands like this one, and hosts never do so by themselves. Then the log
/// contains the command at most as often as clients have sent it.
fn is_own(command: &Command) -> bool {
    match command {
        Command::Fire(_) => false,
        // Hosts release the tasks of consumers that have left.
        Command::Settle(all) => {
            !all.iter().all(|one| one.verdict == LeaseVerdict::Release { delay: DurationMs(0) })
        }
        _ => true,
    }
}

/// Returns a request id made from `tag`. It is larger than all request ids that are used on other queues.
pub(super) fn request(tag: TaskTag) -> RequestId {
    RequestId(1 << 64 | u128::from(tag))
}

fn keep<T>(all: &mut Vec<T>, one: T, rng: &mut SeededRng) {
    if all.len() < KEPT_MAX {
        all.push(one);
    } else {
        let at = rng.below(KEPT_MAX as u64) as usize;
        all[at] = one;
    }
}
