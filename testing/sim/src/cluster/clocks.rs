//! A cluster whose clocks are set by hours and whose hosts are suspended, while consumers wait for tasks with dates.
//!
//! Normal seeds set clocks too, but their other faults can delay a task for any time, and they compare dates with the
//! time in the log. Here nothing else goes wrong, and each delivery is compared with the clock that most hosts show,
//! which is the clock of the simulation itself:
//! - No task comes before its date. After most clocks were set back, the old time may be used for `FOLLOW_NS`.
//! - No task comes more than `FOLLOW_NS` after that clock has reached its date.
//!
//! A real host with a wrong clock soon hands over its shards. Here it goes on leading them, which is harder.
//!
//! # Not here
//! - Leases, retries and schedules while clocks are set: the judge of normal seeds checks them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use z4_env::{Clock, Rng};
use z4_task_shard::{ConsumerId, ConsumerOptions, TaskProposal, WriteRequest};
use z4_tasks::command::{Command, DueTime, LeaseVerdict, NewTask, Settlement};
use z4_tasks::encode_create;
use z4_types::{DurationMs, Millis, QueueName, ShardId, TaskId};

use super::ClusterSimulation;
use super::messages::{ConsumerSink, Message, Messages};
use super::swarm::ClusterSimConfig;
use crate::calls::{create_tasks, made};
use crate::checks::{CheckResult, Violation, ensure};
use crate::client::{CREDIT_BYTES, REQUEST_OVERHEAD, ids};
use crate::simulated_host::SimulatedHost;

/// What happens to the clocks. The numbers are hours; a negative number sets a clock back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockFault {
    /// The clocks of all hosts are set.
    SetAll(i64),
    /// All clocks are set but that of the leader.
    SetOthers(i64),
    /// The clock of the leader is set.
    SetLeader(i64),
    /// The power of all hosts fails, and one of them starts again with a wrong clock.
    RestartWithOneWrong(i64),
    /// All hosts are suspended: their monotonic clocks stand still, and their wall clocks go on.
    SuspendAll(i64),
    /// The leader is suspended, and the others go on without it.
    SuspendLeader(i64),
}

/// How long hosts may take to follow a clock that was set, nanoseconds.
const FOLLOW_NS: u64 = 10_000_000_000;
/// The length of a time step, nanoseconds.
const MOMENT_NS: u64 = 20_000_000;
/// Hosts that have started hear other clocks within this time, nanoseconds. An election can be faster.
const FIRST_HEARD_NS: u64 = 1_800_000_000;
const HOUR_MS: i64 = 3_600_000;
/// The dates of new tasks, in seconds from now: some come while the hosts follow a step, and some a step jumps over.
const DATES: [u64; 6] = [4, 8, 12, 1_800, 5_400, 36_000];
/// The only shard with tasks.
const SHARD: ShardId = ShardId(1);

/// Forms a cluster of `hosts` hosts and upsets its clocks again and again. Returns how many tasks were delivered.
///
/// # Errors
/// A task that came early or late, or another broken promise.
pub fn upset(seed: u64, hosts: usize, upsets: &[ClockFault]) -> Result<usize, Violation> {
    let mut swarm = ClusterSimConfig::draw(seed);
    (swarm.hosts, swarm.replication) = (hosts, hosts as u32);
    (swarm.sizes.task_shards, swarm.sizes.tick_ms) = (1, 100);
    (swarm.host_changes, swarm.has_counter) = Default::default();
    let mut world = ClusterSimulation::new(swarm, false);
    world.heal();
    world.converge()?;
    let mut watch = Watch::new(world);
    for upset in upsets {
        watch.round(*upset).map_err(|why| Violation::new(why.promise, format!("{upset:?}: {}", why.what)))?;
    }
    Ok(watch.delivered)
}

/// A cluster with one client, which creates tasks and notes when they come.
struct Watch {
    world: ClusterSimulation,
    queue: QueueName,
    messages: Messages,
    /// The tasks that have not come yet: their dates, and since when they are due, in real time.
    awaited: BTreeMap<TaskId, (Millis, Option<u64>)>,
    /// The host that the consumer is connected to.
    connected: Option<usize>,
    consumer: ConsumerId,
    /// By how many milliseconds most clocks were set back, and until when the old time may be used, in real time.
    set_back: (u64, u64),
    delivered: usize,
}

impl Watch {
    fn new(world: ClusterSimulation) -> Self {
        Self {
            world,
            queue: QueueName::new("dates").expect("a valid name"),
            messages: Messages::default(),
            awaited: BTreeMap::new(),
            connected: None,
            consumer: ConsumerId(0),
            set_back: (0, 0),
            delivered: 0,
        }
    }

    fn round(&mut self, upset: ClockFault) -> CheckResult {
        self.create()?;
        let ns = 500_000_000 + self.world.rng.below(3_000_000_000);
        self.run(ns)?;
        self.strike(upset)?;
        self.run(FOLLOW_NS + MOMENT_NS)?;
        // A host that has not followed a step back delivers these at once.
        self.create()?;
        self.run(FOLLOW_NS / 2)?;
        let right = self.world.time.wall().0.cast_signed();
        for node in &self.world.nodes {
            node.clock.jump_wall_ms(right - node.clock.wall().0.cast_signed());
        }
        self.run(FOLLOW_NS)
    }

    fn strike(&mut self, upset: ClockFault) -> CheckResult {
        let leader = self.find_leader()?;
        let all: Vec<usize> = (0..self.world.nodes.len()).collect();
        match upset {
            // A host cannot tell whether it was suspended or its clock was set, unless others went on meanwhile.
            ClockFault::SetAll(hours) | ClockFault::SuspendAll(hours) => self.set_most(hours, None),
            ClockFault::SetOthers(hours) => self.set_most(hours, Some(leader)),
            ClockFault::SetLeader(hours) => self.world.nodes[leader].clock.jump_wall_ms(hours * HOUR_MS),
            ClockFault::RestartWithOneWrong(hours) => {
                let at = self.world.rng.below(all.len() as u64) as usize;
                self.world.lose_power(&all)?;
                self.world.nodes[at].clock.jump_wall_ms(hours * HOUR_MS);
                self.world.clocks_unheard_until = self.world.now() + self.world.rng.below(FIRST_HEARD_NS);
                self.connected = None;
            }
            ClockFault::SuspendLeader(hours) => {
                let node = &mut self.world.nodes[leader];
                (node.paused_until, node.rate_ppm) = (u64::MAX, -1_000_000);
                self.run(FOLLOW_NS + FOLLOW_NS / 2)?;
                self.world.pass_time((hours * HOUR_MS).unsigned_abs() * 1_000_000);
                let node = &mut self.world.nodes[leader];
                (node.paused_until, node.rate_ppm) = (0, 0);
                node.clock.jump_wall_ms((self.world.time.wall().0 - node.clock.wall().0).cast_signed());
            }
        }
        Ok(())
    }

    fn set_most(&mut self, hours: i64, but: Option<usize>) {
        let ms = hours * HOUR_MS;
        self.world.time.jump_wall_ms(ms);
        for node in self.world.nodes.iter().filter(|node| Some(node.at) != but) {
            node.clock.jump_wall_ms(ms);
        }
        self.set_back = (ms.min(0).unsigned_abs(), self.world.now() + FOLLOW_NS);
    }

    fn leader(&self) -> Option<usize> {
        self.world.nodes.iter().position(|node| node.paused_until == 0 && node.leads(SHARD))
    }

    fn find_leader(&mut self) -> Result<usize, Violation> {
        for _ in 0..FOLLOW_NS / MOMENT_NS {
            match self.leader() {
                Some(at) => return Ok(at),
                None => self.run(MOMENT_NS)?,
            }
        }
        Err(Violation::new("LIVE", "the shard has no leader"))
    }

    fn shell(&mut self, at: usize) -> &mut SimulatedHost {
        self.world.nodes[at].shell.as_mut().expect("it leads")
    }

    fn create(&mut self) -> CheckResult {
        let leader = self.find_leader()?;
        for seconds in DATES {
            let date = Millis(self.world.time.wall().0 + seconds * 1_000);
            let encoded =
                encode_create(&self.queue, None, &[NewTask { due: DueTime::At(date), ..NewTask::default() }]);
            // The date serves as the number of the request.
            let reply = self.messages.reply(move |answer| Message::Created(date.0, ids(answer.map(made))));
            let permit = self.shell(leader).budget.take(REQUEST_OVERHEAD).expect("the host is idle");
            let write = create_tasks(self.queue.clone(), encoded, 0, reply, permit);
            self.shell(leader).write(SHARD, write);
        }
        Ok(())
    }

    fn run(&mut self, ns: u64) -> CheckResult {
        for _ in 0..ns / MOMENT_NS {
            self.connect();
            self.world.moment(MOMENT_NS)?;
            self.read_messages()?;
            let (wall, now) = (self.world.time.wall(), self.world.now());
            for (id, (date, due_since)) in &mut self.awaited {
                *due_since = (*date <= wall).then(|| due_since.unwrap_or(now));
                let late_ns = due_since.map_or(0, |since| now - since);
                ensure!(
                    late_ns <= FOLLOW_NS,
                    "P12",
                    "task {id} has been due for {late_ns} ns and has not come"
                );
            }
        }
        Ok(())
    }

    /// Connects the consumer to the leader, unless it is connected there already.
    fn connect(&mut self) {
        let Some(at) = self.leader().filter(|at| self.connected != Some(*at)) else { return };
        let consumer = ConsumerId(self.consumer.0 + 1);
        (self.consumer, self.connected) = (consumer, Some(at));
        let alive = Arc::new(AtomicBool::new(true));
        let open = WriteRequest::Open {
            consumer,
            queue: self.queue.clone(),
            name: "watch".into(),
            // A delivery can be lost when the leader changes. Then it is repeated soon.
            lease: DurationMs::from_secs(1),
            terms: ConsumerOptions::default(),
            sink: Box::new(ConsumerSink { id: consumer, messages: self.messages.clone(), alive }),
        };
        self.shell(at).write(SHARD, open);
        self.shell(at).write(SHARD, WriteRequest::Credit { consumer, tasks: 1_000, bytes: CREDIT_BYTES });
    }

    fn read_messages(&mut self) -> CheckResult {
        for message in self.messages.take() {
            match message {
                Message::Created(date, Ok(ids)) => {
                    self.awaited.extend(ids.into_iter().flatten().map(|id| (id, (Millis(date), None))));
                }
                Message::Closed(consumer) if consumer == self.consumer => self.connected = None,
                Message::Delivered(_, tasks) => {
                    let mut acks = Vec::new();
                    for task in tasks {
                        self.came(task.pick.id)?;
                        acks.push(Settlement::new(task.pick.id, task.pick.token, LeaseVerdict::Ack));
                    }
                    self.settle(acks);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn came(&mut self, id: TaskId) -> CheckResult {
        let Some((date, _)) = self.awaited.remove(&id) else { return Ok(()) };
        let (back_ms, until) = self.set_back;
        let excused_ms = if self.world.now() < until { back_ms } else { 0 };
        let early_ms = date.0.saturating_sub(self.world.time.wall().0);
        ensure!(
            early_ms <= excused_ms,
            "P2",
            "task {id} came {early_ms} ms early by the clock of most hosts"
        );
        self.delivered += 1;
        Ok(())
    }

    fn settle(&mut self, settlements: Vec<Settlement>) {
        let Some(at) = self.leader() else { return };
        let permit = self.shell(at).budget.take_freeing(REQUEST_OVERHEAD).expect("the host is idle");
        let proposal =
            TaskProposal::new(&Command::Settle(settlements), Box::new(drop), Some(Arc::new(permit)));
        self.shell(at).write(SHARD, WriteRequest::Propose(proposal));
    }
}
