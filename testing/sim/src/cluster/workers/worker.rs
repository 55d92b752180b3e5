//! A simulated worker: a process with a real [`Pool`], handlers that only take time, and a connection to the leader.
//!
//! It does what the driver of the client library does, in the simplest way: one batch of settlements is on its way at a
//! time, and all leases are extended together. It leaves a silent host after four seconds, and starts again after a
//! crash.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use z4_env::SeededRng;
use z4_host::{Error, Reply};
use z4_task_shard::{ConsumerId, Deliver, Delivery, Recall, TaskProposal, Terms, Write};
use z4_tasks::command::{Command, Settlement, Verdict};
use z4_tasks::outcome::{Outcome, Refusal};
use z4_tasks::{Owner, Revocation};
use z4_types::{Duration, Millis, QueueName, TaskId};
use z4_worker::{Action, Care, LaneId, Lease, Pool, Process, Rules, Share, Stop};

use super::World;
use super::truth::{Nature, Truth};
use crate::calls::settled;
use crate::checks::Checked;
use crate::client::CREDIT_BYTES;
use crate::cluster::swarm::choose;

/// How long a client needs to give up a host that does not answer.
const SILENCE: Duration = Duration(4_000);
/// How long a worker needs to start again.
const RESTART: Duration = Duration(500);

/// Collects what a host sends. Clones share it.
pub(super) struct Inbox<T>(Arc<Mutex<Vec<T>>>);

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Inbox<T> {
    fn put(&self, mail: T) {
        self.0.lock().push(mail);
    }

    pub(super) fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<T: Send + 'static> Inbox<T> {
    /// Returns a reply that puts its answer here, converted by `wrap`.
    pub(super) fn reply<A>(&self, wrap: impl FnOnce(Result<A, Error>) -> T + Send + 'static) -> Reply<A> {
        let inbox = Self(Arc::clone(&self.0));
        Box::new(move |answer| inbox.put(wrap(answer)))
    }
}

enum Mail {
    Tasks(LaneId, Vec<Delivery>),
    Recall(LaneId, Recall),
    Settled(Result<Outcome, Error>),
    Closed,
}

struct Sink(LaneId, Inbox<Mail>);

impl Deliver for Sink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        self.1.put(Mail::Tasks(self.0, tasks));
        true
    }

    fn recall(&mut self, recall: Recall) {
        self.1.put(Mail::Recall(self.0, recall));
    }

    fn closed(&mut self, _why: Error) {
        self.1.put(Mail::Closed);
    }
}

/// A connection to one life of a host.
struct Link {
    host: usize,
    life: u64,
    streams: BTreeMap<LaneId, ConsumerId>,
    inbox: Inbox<Mail>,
    heard_at: Millis,
    /// How many of the worker's settlements are on their way.
    in_flight: usize,
}

struct Running {
    since: Millis,
    /// Whether its failure was reported to the truth already.
    is_overdue: bool,
    outlived: Option<&'static str>,
}

/// One life of a worker.
struct Life {
    id: String,
    process: Process,
    pool: Pool<()>,
    lanes: Vec<LaneId>,
    link: Option<Link>,
    /// The leases that the worker knows, until their settlement is answered.
    held: BTreeSet<Lease>,
    /// When to extend each of them.
    extensions: BTreeMap<Lease, Millis>,
    running: BTreeMap<Lease, Running>,
    /// The task of which the server may believe that it runs alone.
    alone: BTreeSet<Lease>,
    outbox: Vec<(Lease, Verdict)>,
}

/// See the documentation of the module.
pub(super) struct Worker {
    number: u64,
    queues: Vec<QueueName>,
    concurrency: u32,
    lease: Duration,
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
        let mut process = Process::default();
        let mut pool = Pool::new(Rules { concurrency, hold: 2 * concurrency, total: None }, &mut process);
        let lanes = (0..queues).map(|_| pool.add_lane(Share::default())).collect();
        let (held, running, alone, outbox) = Default::default();
        Self {
            id,
            process,
            pool,
            lanes,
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
        let lease = Duration(choose(rng, &[(1_000, 1), (5_000, 1)]));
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

    /// Keeps the worker from doing anything, as a handler does that holds the GIL. Its connection stays.
    ///
    /// It cannot report what it has finished, or begin what it has said to run alone. If such a task has a time limit,
    /// the server cannot tell that from a handler that hangs.
    pub(super) fn keep_busy(&mut self, truth: &mut Truth, until: Millis) {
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
    pub(super) fn die(&mut self, world: &mut World, truth: &mut Truth, poison: Option<TaskId>) {
        world.note(format_args!("worker {} dies of {poison:?}", self.number));
        self.disconnect(world);
        self.counter += 1;
        let next =
            Life::new(format!("{}.{}", self.number, self.counter), self.concurrency, self.queues.len());
        let life = std::mem::replace(&mut self.life, next);
        life.held.iter().for_each(|lease| truth.dropped(lease.id));
        let is_sole = |lease: &&Lease| life.running.keys().all(|other| other == *lease);
        let blamed: Vec<TaskId> = match poison {
            Some(id) => vec![id],
            None => life.alone.iter().filter(is_sole).map(|lease| lease.id).collect(),
        };
        blamed.into_iter().for_each(|id| truth.failed(id));
        self.busy_until = world.now_ms() + RESTART;
    }

    /// Does what the worker does in one moment.
    pub(super) fn act(&mut self, world: &mut World, truth: &mut Truth) -> Checked {
        let now = world.now_ms();
        self.watch_limits(truth, now);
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

    /// Notes attempts that have run past their time limit.
    fn watch_limits(&mut self, truth: &mut Truth, now: Millis) {
        for (lease, run) in self.life.running.iter_mut().filter(|(_, run)| !run.is_overdue) {
            let job = truth.job(lease.id);
            run.is_overdue =
                job.nature == Nature::Hangs || job.limit.is_some_and(|limit| run.since + limit <= now);
            if run.is_overdue {
                truth.failed(lease.id);
            }
        }
    }

    fn keep_connected(&mut self, world: &mut World, now: Millis) {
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
        for (&lane, queue) in life.lanes.iter().zip(&self.queues) {
            self.counter += 1;
            let consumer = ConsumerId(self.number << 32 | self.counter);
            let held = life.held.iter().filter(|lease| lease.lane == lane).map(|lease| lease.token).collect();
            let terms = Terms {
                owner: Owner::of(queue, &life.id),
                held: Some(held),
                is_managed: true,
                ..Terms::default()
            };
            let sink = Box::new(Sink(lane, Inbox(Arc::clone(&inbox.0))));
            let (queue, name) = (queue.clone(), life.id.clone());
            world.write_to(host, Write::Open { consumer, queue, name, lease: self.lease, terms, sink });
            world.write_to(host, Write::Credit { consumer, tasks: 0, bytes: CREDIT_BYTES });
            streams.insert(lane, consumer);
            life.pool.connected(lane);
        }
        life.link =
            Some(Link { host, life: world.nodes[host].lives, streams, inbox, heard_at: now, in_flight: 0 });
        life.extensions.values_mut().for_each(|at| *at = now);
        self.read_at = now;
    }

    fn disconnect(&mut self, world: &mut World) {
        let Some(streams) = self.life.link.as_ref().map(|link| link.streams.clone()) else { return };
        for (lane, consumer) in streams {
            self.write(world, Write::Leave { consumer, how: z4_task_shard::Departure::Broken });
            self.life.pool.disconnected(lane);
        }
        self.life.link = None;
    }

    /// Sends a request, which is lost if the host has died.
    fn write(&self, world: &mut World, write: Write) {
        let is_alive =
            |link: &&Link| world.nodes[link.host].is_up() && world.nodes[link.host].lives == link.life;
        if let Some(host) = self.life.link.as_ref().filter(is_alive).map(|link| link.host) {
            world.write_to(host, write);
        }
    }

    fn read_mail(&mut self, world: &mut World, truth: &mut Truth, now: Millis) -> Checked {
        for mail in self.life.link.as_ref().map(|link| link.inbox.take()).unwrap_or_default() {
            match mail {
                Mail::Tasks(lane, tasks) => self.delivered(lane, &tasks, world, truth)?,
                Mail::Recall(lane, Recall::Paused) => self.life.pool.paused(lane),
                Mail::Recall(lane, Recall::Revoked(leases)) => {
                    for (token, why) in leases {
                        let stop =
                            if why == Revocation::TimeLimit { Stop::TimeLimit } else { Stop::LeaseLost };
                        let found =
                            self.life.held.iter().find(|lease| (lease.lane, lease.token) == (lane, token));
                        let Some(&lease) = found else { continue };
                        if stop == Stop::TimeLimit {
                            world.reached.reach("time limit reached");
                        }
                        self.revoked(lease, stop, now);
                    }
                }
                Mail::Settled(Ok(outcome)) => self.answered(outcome, now),
                Mail::Settled(Err(_)) | Mail::Closed => {
                    self.disconnect(world);
                    break;
                }
            }
        }
        Ok(())
    }

    fn delivered(&mut self, lane: LaneId, tasks: &[Delivery], world: &mut World, truth: &Truth) -> Checked {
        for Delivery { pick, body, .. } in tasks {
            world.note(format_args!("worker {} gets {pick:?} {:?}", self.number, body.care));
            truth.counted(pick.id, pick.failures)?;
            let lease = Lease { id: pick.id, lane, token: pick.token };
            let first = if pick.has_time_limit { z4_worker::BEGUN_AFTER } else { Duration(self.lease.0 / 2) };
            self.life.held.insert(lease);
            self.life.extensions.insert(lease, world.now_ms() + first);
            match (pick.interruptions, body.care) {
                (0, _) => {}
                (_, z4_tasks::Care::Isolate) => world.reached.reach("task isolated"),
                _ => world.reached.reach("task interrupted"),
            }
        }
        let convert = |Delivery { pick, body, .. }: &Delivery| {
            let care = match body.care {
                z4_tasks::Care::Ordinary => Care::Ordinary,
                z4_tasks::Care::Confirm => Care::Confirm,
                z4_tasks::Care::Isolate => Care::Isolate,
            };
            z4_worker::Delivery { id: pick.id, token: pick.token, care, payload: (), task: () }
        };
        self.life.pool.delivered(lane, tasks.iter().map(convert), self.read_at);
        Ok(())
    }

    fn revoked(&mut self, lease: Lease, stop: Stop, now: Millis) {
        self.life.held.remove(&lease);
        self.life.pool.revoked(lease, stop, now);
    }

    fn answered(&mut self, outcome: Outcome, now: Millis) {
        let count = std::mem::take(&mut self.life.link.as_mut().expect("the answer came over it").in_flight);
        let sent: Vec<_> = self.life.outbox.drain(..count).collect();
        for ((lease, verdict), answer) in sent.into_iter().zip(settled(outcome)) {
            match (verdict, answer) {
                (Verdict::Extend { .. } | Verdict::Alone { .. }, Err(why)) => {
                    let stop =
                        if matches!(why, Refusal::NotFound(_)) { Stop::Cancelled } else { Stop::LeaseLost };
                    self.revoked(lease, stop, now);
                }
                (Verdict::Extend { .. }, Ok(_)) => {}
                (Verdict::Alone { is_alone, .. }, Ok(_)) => {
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
    fn finish_handlers(&mut self, world: &mut World, truth: &mut Truth, now: Millis) -> Option<TaskId> {
        let is_over = |(lease, run): &(&Lease, &Running)| run.since + truth.job(lease.id).takes <= now;
        let over: Vec<Lease> = self.life.running.iter().filter(is_over).map(|(lease, _)| *lease).collect();
        for lease in over {
            let verdict = match truth.job(lease.id).nature {
                Nature::Hangs => continue,
                Nature::Poison => return Some(lease.id),
                Nature::Healthy => Verdict::Ack,
                Nature::Fails => {
                    truth.failed(lease.id);
                    Verdict::Nack { delay: None, slow_group: None, reason: String::new() }
                }
            };
            let run = self.life.running.remove(&lease).expect("it was found there");
            run.outlived.into_iter().for_each(|state| world.reached.reach(state));
            let reported = self.life.pool.finished(lease, verdict == Verdict::Ack, now);
            self.life.outbox.extend(reported.map(|lease| (lease, verdict)));
        }
        None
    }

    fn carry_out(&mut self, action: Action<()>, world: &mut World, truth: &mut Truth) -> Checked {
        if !matches!(action, Action::Credit { .. }) {
            world.note(format_args!("worker {}: {action:?}", self.number));
        }
        match action {
            Action::Begin { lease, .. } => {
                truth.begun(lease.id)?;
                self.life
                    .running
                    .insert(lease, Running { since: world.now_ms(), is_overdue: false, outlived: None });
            }
            Action::GiveBack(lease) => {
                world.reached.reach("task given back unstarted");
                self.life.outbox.push((lease, Verdict::Unsent));
            }
            Action::Alone { lease, alone } => {
                world.reached.reach(if alone { "task said to be alone" } else { "alone taken back" });
                self.life.alone.insert(lease);
                self.life.outbox.push((lease, Verdict::Alone { ttl: self.lease, is_alone: alone }));
            }
            Action::Credit { lane, tasks } => {
                let consumer =
                    self.life.link.as_ref().expect("only connected lanes get credit").streams[&lane];
                self.write(world, Write::Credit { consumer, tasks, bytes: 0 });
            }
            Action::Tell { .. } => {}
            Action::Abandon(lease) => drop(self.life.running.remove(&lease)),
        }
        Ok(())
    }

    fn send(&mut self, world: &mut World, now: Millis) {
        let life = &mut self.life;
        let Some(link) = life.link.as_mut().filter(|link| link.in_flight == 0) else { return };
        life.extensions.retain(|lease, _| life.held.contains(lease));
        for (lease, at) in life.extensions.iter_mut().filter(|(_, at)| **at <= now) {
            *at = now + Duration(self.lease.0 / 2);
            if life.outbox.iter().all(|(other, _)| other != lease) {
                life.outbox.push((*lease, Verdict::Extend { ttl: self.lease }));
            }
        }
        link.in_flight = life.outbox.len();
        let word =
            |(lease, verdict): &(Lease, Verdict)| Settlement::new(lease.id, lease.token, verdict.clone());
        let command = Command::Settle(life.outbox.iter().map(word).collect());
        if link.in_flight > 0 {
            let proposal = TaskProposal::new(&command, link.inbox.reply(Mail::Settled), None);
            self.write(world, Write::Propose(proposal));
        }
    }
}
