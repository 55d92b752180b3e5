//! A simulated worker: a process with a real [`SlotPool`], handlers that only take time, and a connection to the
//! leader.
//!
//! It is a managed `Pull` consumer, in the simplest way: one batch of settlements is on its way at a
//! time, and all leases are extended together. It leaves a silent host after four seconds, and starts again after a
//! crash.

use std::collections::{BTreeMap, BTreeSet};

use z4_env::SeededRng;
use z4_task_shard::{
    ConsumerId, ConsumerOptions, Delivery, LeaseRecall, TaskProposal, WriteRequest, arrived,
};
use z4_tasks::command::{Command, LeaseVerdict, Settlement};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal};
use z4_tasks::{LeaseOwner, RevocationReason};
use z4_types::{DurationMs, Millis, QueueName, TaskId};
use z4_worker::{
    LeaseKey, PoolAction, PoolLimits, SlotPool, StopReason, SubscriptionId, SubscriptionPriority,
};

use super::ClusterSimulation;
use super::oracle::{AttemptOracle, HandlerBehavior};
use super::process::{HostMessage, Inbox, RESTART, Running, SILENCE, Sink};
use crate::calls::settled;
use crate::checks::CheckResult;
use crate::client::CREDIT_BYTES;
use crate::cluster::swarm::choose;

/// A connection to one life of a host.
struct Link {
    host: usize,
    life: u64,
    streams: BTreeMap<SubscriptionId, ConsumerId>,
    inbox: Inbox<HostMessage>,
    heard_at: Millis,
    /// How many of the worker's settlements are on their way.
    in_flight: usize,
}

/// One life of a worker.
struct Life {
    id: String,
    process: z4_worker::IsolationCoordinator,
    pool: SlotPool<Delivery, u64>,
    subscriptions: Vec<SubscriptionId>,
    link: Option<Link>,
    /// The leases that the worker knows, until their settlement is answered.
    held: BTreeSet<LeaseKey>,
    /// When to extend each of them.
    extensions: BTreeMap<LeaseKey, Millis>,
    running: BTreeMap<LeaseKey, Running>,
    /// The task of which the server may believe that it runs alone.
    alone: BTreeSet<LeaseKey>,
    outbox: Vec<(LeaseKey, LeaseVerdict)>,
}

/// See the documentation of the module.
pub(super) struct Worker {
    number: u64,
    queues: Vec<QueueName>,
    concurrency: u32,
    lease: DurationMs,
    /// Until this time the worker does nothing: it is starting, or a handler keeps it from running.
    busy_until: Millis,
    /// When it last read its mail. Tasks may have been waiting since then.
    read_at: Millis,
    /// Counts its lives and streams, which gives them their ids.
    counter: u64,
    life: Life,
}

impl Life {
    fn new(id: String, concurrency: u32, queues: usize) -> Self {
        let mut process = z4_worker::IsolationCoordinator::default();
        let mut pool =
            SlotPool::new(PoolLimits { concurrency, hold: 2 * concurrency, total: None }, &mut process);
        let subscriptions =
            (0..queues).map(|_| pool.add_subscription(SubscriptionPriority::default())).collect();
        let (held, running, alone, outbox) = Default::default();
        Self {
            id,
            process,
            pool,
            subscriptions,
            link: None,
            held,
            running,
            alone,
            outbox,
            extensions: BTreeMap::new(),
        }
    }
}

impl Worker {
    pub(super) fn new(number: u64, queues: &[QueueName], rng: &mut SeededRng) -> Self {
        let concurrency = choose(rng, &[(1, 1), (4, 1), (16, 1)]);
        let lease = DurationMs(choose(rng, &[(1_000, 1), (5_000, 1)]));
        let life = Life::new(format!("{number}"), concurrency, queues.len());
        Self {
            number,
            queues: queues.to_vec(),
            concurrency,
            lease,
            busy_until: Millis(0),
            read_at: Millis(0),
            counter: 0,
            life,
        }
    }

    /// Blocks the worker, like a handler that holds the GIL.
    ///
    /// It cannot report what it has finished, or begin what it has said to run alone. If such a task has a time limit,
    /// the server cannot tell that from a handler that hangs.
    pub(super) fn keep_busy(&mut self, truth: &mut AttemptOracle, until: Millis) {
        self.busy_until = until;
        for lease in self.life.alone.iter().chain(self.life.outbox.iter().map(|(lease, _)| lease)) {
            if truth.job(lease.id).limit.is_some() && !self.life.running.contains_key(lease) {
                truth.failed(lease.id);
            }
        }
        self.life.running.values_mut().for_each(|run| run.outlived = Some("run outlived a busy worker"));
    }

    pub(super) fn note_outage(&mut self) {
        self.life.running.values_mut().for_each(|run| run.outlived = Some("run outlived an outage"));
    }

    /// Ends the process, because of a `poison` task or from outside.
    pub(super) fn die(
        &mut self,
        world: &mut ClusterSimulation,
        truth: &mut AttemptOracle,
        poison: Option<TaskId>,
    ) {
        world.note(format_args!("worker {} dies of {poison:?}", self.number));
        self.disconnect(world);
        self.counter += 1;
        let next =
            Life::new(format!("{}.{}", self.number, self.counter), self.concurrency, self.queues.len());
        let life = std::mem::replace(&mut self.life, next);
        life.held.iter().for_each(|lease| truth.dropped(lease.id));
        let is_sole = |lease: &&LeaseKey| life.running.keys().all(|other| other == *lease);
        let blamed: Vec<TaskId> = match poison {
            Some(id) => vec![id],
            None => life.alone.iter().filter(is_sole).map(|lease| lease.id).collect(),
        };
        blamed.into_iter().for_each(|id| truth.failed(id));
        self.busy_until = world.now_ms() + RESTART;
    }

    pub(super) fn act(&mut self, world: &mut ClusterSimulation, truth: &mut AttemptOracle) -> CheckResult {
        let now = world.now_ms();
        self.life.running.iter_mut().for_each(|(lease, run)| run.watch_limit(lease.id, truth, now));
        if now < self.busy_until {
            return Ok(());
        }
        self.keep_connected(world, now);
        self.read_mail(world, truth, now)?;
        self.read_at = now;
        if let Some(poison) = self.finish_handlers(world, truth, now) {
            self.die(world, truth, Some(poison));
            return Ok(());
        }
        for action in self.life.pool.step(&mut self.life.process, now) {
            self.carry_out(action, world, truth)?;
        }
        self.send(world, now);
        Ok(())
    }

    pub(super) fn disconnect(&mut self, world: &mut ClusterSimulation) {
        let Some(streams) = self.life.link.as_ref().map(|link| link.streams.clone()) else { return };
        for (subscription, consumer) in streams {
            self.write(world, WriteRequest::Leave { consumer, how: z4_task_shard::DisconnectReason::Broken });
            self.life.pool.disconnected(subscription);
        }
        self.life.link = None;
    }

    pub(super) fn host(&self) -> Option<usize> {
        self.life.link.as_ref().map(|link| link.host)
    }
}

impl Worker {
    fn keep_connected(&mut self, world: &mut ClusterSimulation, now: Millis) {
        if let Some(link) = &mut self.life.link {
            let node = &world.nodes[link.host];
            if node.is_up() && node.lives == link.life && world.now() >= node.paused_until {
                link.heard_at = now;
            } else if link.heard_at + SILENCE <= now {
                self.disconnect(world);
            }
        }
        let Some(host) = world.task_leader().filter(|_| self.life.link.is_none()) else { return };
        let (life, inbox) = (&mut self.life, Inbox::default());
        let mut streams = BTreeMap::new();
        for (&subscription, queue) in life.subscriptions.iter().zip(&self.queues) {
            self.counter += 1;
            let consumer = ConsumerId(self.number << 32 | self.counter);
            let held = life
                .held
                .iter()
                .filter(|lease| lease.subscription == subscription)
                .map(|lease| lease.token)
                .collect();
            let terms = ConsumerOptions {
                owner: LeaseOwner::of(queue, &life.id),
                held: Some(held),
                is_managed: true,
                ..ConsumerOptions::default()
            };
            let sink = Box::new(Sink(subscription, inbox.clone()));
            let (queue, name) = (queue.clone(), life.id.clone());
            world
                .write_to(host, WriteRequest::Open { consumer, queue, name, lease: self.lease, terms, sink });
            world.write_to(host, WriteRequest::Credit { consumer, tasks: 0, bytes: CREDIT_BYTES });
            streams.insert(subscription, consumer);
            life.pool.connected(subscription);
        }
        life.link =
            Some(Link { host, life: world.nodes[host].lives, streams, inbox, heard_at: now, in_flight: 0 });
        life.extensions.values_mut().for_each(|at| *at = now);
        self.read_at = now;
    }

    /// Sends a request, which is lost if the host has died.
    fn write(&self, world: &mut ClusterSimulation, write: WriteRequest) {
        let is_alive =
            |link: &&Link| world.nodes[link.host].is_up() && world.nodes[link.host].lives == link.life;
        if let Some(host) = self.life.link.as_ref().filter(is_alive).map(|link| link.host) {
            world.write_to(host, write);
        }
    }

    fn read_mail(
        &mut self,
        world: &mut ClusterSimulation,
        truth: &mut AttemptOracle,
        now: Millis,
    ) -> CheckResult {
        for mail in self.life.link.as_ref().map(|link| link.inbox.take()).unwrap_or_default() {
            match mail {
                HostMessage::Tasks(subscription, tasks) => {
                    self.delivered(subscription, &tasks, world, truth)?
                }
                HostMessage::Recall(subscription, LeaseRecall::Paused) => self.life.pool.paused(subscription),
                HostMessage::Recall(_, LeaseRecall::CreditReset) => unreachable!("it shares no credit"),
                HostMessage::Recall(subscription, LeaseRecall::Revoked(leases)) => {
                    for (token, why) in leases {
                        let stop = if why == RevocationReason::TimeLimit {
                            StopReason::TimeLimit
                        } else {
                            StopReason::LeaseLost
                        };
                        let found = self
                            .life
                            .held
                            .iter()
                            .find(|lease| (lease.subscription, lease.token) == (subscription, token));
                        let Some(&lease) = found else { continue };
                        if stop == StopReason::TimeLimit {
                            world.reached.reach("time limit reached");
                        }
                        self.revoked(lease, stop, now);
                    }
                }
                HostMessage::Settled(Ok(outcome)) => self.answered(outcome, now),
                HostMessage::Settled(Err(_)) | HostMessage::Closed => {
                    self.disconnect(world);
                    break;
                }
            }
        }
        Ok(())
    }

    fn delivered(
        &mut self,
        subscription: SubscriptionId,
        tasks: &[Delivery],
        world: &mut ClusterSimulation,
        truth: &AttemptOracle,
    ) -> CheckResult {
        for Delivery { pick, body, .. } in tasks {
            world.note(format_args!("worker {} gets {pick:?} {:?}", self.number, body.care));
            truth.counted(pick.id, pick.failures)?;
            let lease = LeaseKey { id: pick.id, subscription, token: pick.token };
            let first =
                if pick.has_time_limit { z4_worker::BEGUN_AFTER } else { DurationMs(self.lease.0 / 2) };
            self.life.held.insert(lease);
            self.life.extensions.insert(lease, world.now_ms() + first);
            match (pick.interruptions, body.care) {
                (0, _) => {}
                (_, z4_tasks::IsolationMode::Isolate) => world.reached.reach("task isolated"),
                _ => world.reached.reach("task interrupted"),
            }
        }
        let convert = |task: &Delivery| arrived(task.clone()).delivery;
        self.life.pool.delivered(subscription, tasks.iter().map(convert), self.read_at);
        Ok(())
    }

    fn revoked(&mut self, lease: LeaseKey, stop: StopReason, now: Millis) {
        self.life.held.remove(&lease);
        self.life.pool.revoked(lease, stop, now);
    }

    fn answered(&mut self, outcome: CommandOutcome, now: Millis) {
        let count = std::mem::take(&mut self.life.link.as_mut().expect("the answer came over it").in_flight);
        let sent: Vec<_> = self.life.outbox.drain(..count).collect();
        for ((lease, verdict), answer) in sent.into_iter().zip(settled(outcome)) {
            match (verdict, answer) {
                (LeaseVerdict::Extend { .. } | LeaseVerdict::Alone { .. }, Err(why)) => {
                    let stop = if matches!(why, CommandRefusal::NotFound(_)) {
                        StopReason::Cancelled
                    } else {
                        StopReason::LeaseLost
                    };
                    self.revoked(lease, stop, now);
                }
                (LeaseVerdict::Extend { .. }, Ok(_)) => {}
                (LeaseVerdict::Alone { is_alone, .. }, Ok(_)) => {
                    self.life.alone.retain(|other| is_alone || *other != lease);
                    self.life.pool.alone_answered(lease);
                }
                _ => {
                    self.life.held.remove(&lease);
                    self.life.alone.remove(&lease);
                    self.life.pool.settled(lease);
                }
            }
        }
    }

    /// Ends the handlers whose time has come. Returns a task that crashes the process, if there is one.
    fn finish_handlers(
        &mut self,
        world: &mut ClusterSimulation,
        truth: &mut AttemptOracle,
        now: Millis,
    ) -> Option<TaskId> {
        let is_over = |(lease, run): &(&LeaseKey, &Running)| run.is_over(lease.id, truth, now);
        let over: Vec<LeaseKey> = self.life.running.iter().filter(is_over).map(|(lease, _)| *lease).collect();
        for lease in over {
            if truth.job(lease.id).nature == HandlerBehavior::Poison {
                return Some(lease.id);
            }
            let run = self.life.running.remove(&lease).expect("it was found there");
            let verdict = run.verdict(lease.id, world, truth);
            let reported = self.life.pool.finished(lease, verdict == LeaseVerdict::Ack, now);
            self.life.outbox.extend(reported.map(|lease| (lease, verdict)));
        }
        None
    }

    fn carry_out(
        &mut self,
        action: PoolAction<Delivery>,
        world: &mut ClusterSimulation,
        truth: &mut AttemptOracle,
    ) -> CheckResult {
        if !matches!(action, PoolAction::Credit { .. }) {
            world.note(format_args!("worker {}: {action:?}", self.number));
        }
        match action {
            PoolAction::Begin { lease, .. } => {
                truth.begun(lease.id)?;
                self.life.running.insert(lease, Running::new(world.now_ms()));
            }
            PoolAction::GiveBack(lease) => {
                world.reached.reach("task given back unstarted");
                self.life.outbox.push((lease, LeaseVerdict::Unsent));
            }
            PoolAction::Alone { lease, alone } => {
                world.reached.reach(if alone { "task said to be alone" } else { "alone taken back" });
                self.life.alone.insert(lease);
                self.life.outbox.push((lease, LeaseVerdict::Alone { ttl: self.lease, is_alone: alone }));
            }
            PoolAction::Credit { subscription, tasks } => {
                let consumer =
                    self.life.link.as_ref().expect("only connected subscriptions get credit").streams
                        [&subscription];
                self.write(world, WriteRequest::Credit { consumer, tasks, bytes: 0 });
            }
            PoolAction::Beside(lease) => {
                let verdicts =
                    [true, false].map(|is_alone| (lease, LeaseVerdict::Alone { ttl: self.lease, is_alone }));
                self.life.outbox.extend(verdicts);
            }
            PoolAction::Tell { .. } | PoolAction::Suspect(_) => {}
            PoolAction::Abandon(lease) => _ = self.life.running.remove(&lease),
        }
        Ok(())
    }

    fn send(&mut self, world: &mut ClusterSimulation, now: Millis) {
        let life = &mut self.life;
        let Some(link) = life.link.as_mut().filter(|link| link.in_flight == 0) else { return };
        life.extensions.retain(|lease, _| life.held.contains(lease));
        for (lease, at) in life.extensions.iter_mut().filter(|(_, at)| **at <= now) {
            *at = now + DurationMs(self.lease.0 / 2);
            if life.outbox.iter().all(|(other, _)| other != lease) {
                life.outbox.push((*lease, LeaseVerdict::Extend { ttl: self.lease }));
            }
        }
        link.in_flight = life.outbox.len();
        let word = |(lease, verdict): &(LeaseKey, LeaseVerdict)| {
            Settlement::new(lease.id, lease.token, verdict.clone())
        };
        let command = Command::Settle(life.outbox.iter().map(word).collect());
        if link.in_flight > 0 {
            let proposal = TaskProposal::new(&command, link.inbox.reply(HostMessage::Settled), None);
            self.write(world, WriteRequest::Propose(proposal));
        }
    }
}
