//! Simulates hosts that are half dead, and judges for how long they interrupt service (P17).
//!
//! A client pushes to each shard all the time. In each round there is one fault or two, on a leader or a follower, and
//! a healthy majority is left. Then:
//! - no push takes longer than that fault allows;
//! - each healthy host names the impaired ones, and no other;
//! - the impaired ones lead nothing, and nobody is impaired if all disks are slow;
//! - afterwards all hosts are well again, and have every task that was confirmed.
//!
//! # Not here
//! - These faults among all others, with all checks of what clients are told: `faults.rs`.
//! - A driver that hangs. Its watchdog is a thread, so the report card tests it.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, channel};

use z4_env::Rng;
use z4_host::Error;
use z4_tasks::command::NewTask;
use z4_tasks::encode_create;
use z4_types::{HostId, QueueName, ShardId, TaskId, Term};

use super::ClusterSimulation;
use super::scenario::{self, Scenario};
use super::swarm::{ClusterSimConfig, choose};
use crate::calls::{create_tasks, get_task, made};
use crate::checks::{CheckResult, Violation, ensure};
use crate::client::REQUEST_OVERHEAD;
use crate::full_api::{EntryCollector, FullApiWorkload};

const ROUNDS: usize = 2;
/// The length of a time step. A message and a write each take one.
const MOMENT_MS: u64 = 20;
/// How long a fault lasts, and how long hosts may take afterwards to be well.
const FAULT_MS: u64 = 6_000;
const RECOVERY_MS: u64 = 10_000;

/// The longest push after a kill. It is less than any election timeout.
const KILL_PAUSE_MS: u64 = 800;
/// The longest push after a stall.
const STALL_PAUSE_MS: u64 = 1_500;
/// What an election adds if its vote is split, or if its winner is the next host to fail.
const ELECTION_MS: u64 = 1_800;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Kill,
    /// Each write takes so many milliseconds.
    SlowDisk(u64),
    /// Large frames are lost in some direction.
    SmallMtu,
}

/// What has happened in one simulation of stalls.
pub type Outcome = scenario::Outcome<StallScenario>;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub struct StallScenario;

impl Scenario for StallScenario {
    const COMMAND: &str = "stalls";
    const REACHED: &[&str] = crate::report::REACHED_BY_STALLS;

    fn swarm(seed: u64) -> ClusterSimConfig {
        let mut swarm = ClusterSimConfig::draw(seed);
        swarm.hosts = if seed.is_multiple_of(4) { 5 } else { 3 };
        swarm.replication = swarm.hosts as u32;
        (swarm.host_changes, swarm.actions, swarm.has_counter, swarm.has_kv) = Default::default();

        // Times are judged here, so these are as on a real host.
        swarm.sizes.tick_ms = 100;
        swarm.sizes.log_thread = true;
        swarm.sizes.stall_bytes = 80 << 20;
        swarm.sizes.inbox_bytes = 1 << 20;
        swarm.sizes.checkpoint_bytes = swarm.sizes.checkpoint_bytes.max(64 << 10);
        swarm.sizes.task_shards = swarm.sizes.task_shards.min(2);
        swarm
    }

    fn run(seed: u64, trace: bool) -> super::Outcome {
        let mut world = ClusterSimulation::new(Self::swarm(seed), trace);
        // The other judges do not know our pushes, so they get no entries.
        world.full_api = FullApiWorkload::new(seed, &world.swarm.work, &EntryCollector::default());
        let producers =
            (1..=world.swarm.sizes.task_shards).map(|id| Producer::new(&world, ShardId(id))).collect();
        let mut run = Run { write_ms: vec![0; world.nodes.len()], world, producers };
        let violation = run.live().err();
        run.world.finish(violation)
    }
}

struct Run {
    world: ClusterSimulation,
    producers: Vec<Producer>,
    /// How long a write takes on each host.
    write_ms: Vec<u64>,
}

/// A client that pushes one task after the other to a shard.
struct Producer {
    shard: ShardId,
    queue: QueueName,
    /// When the current push began, and the longest time that one has taken in this round.
    began_ms: u64,
    longest_ms: u64,
    /// The term of the leader that has the current push, and its answer.
    attempt: Option<(Term, Receiver<Result<z4_tasks::outcome::CommandOutcome, Error>>)>,
    confirmed: Vec<TaskId>,
}

impl Run {
    fn live(&mut self) -> CheckResult {
        self.world.heal();
        self.world.converge()?;
        self.run(2_000)?;

        for _ in 0..ROUNDS {
            let ms = 500 + self.world.rng.below(500);
            self.run(ms)?;
            if self.world.rng.chance(1, 6) { self.slow_down_all() } else { self.impair_some() }?;
            self.recover()?;
        }

        self.producers.iter().try_for_each(|producer| producer.check_tasks(&mut self.world))
    }

    fn slow_down_all(&mut self) -> CheckResult {
        self.world.note(format_args!("all disks are slow"));
        self.world.reached.reach("all disks slow");
        self.write_ms.fill(700);

        for _ in 0..FAULT_MS / 100 {
            self.run(100)?;
            let impaired = self.impaired();
            ensure!(impaired.is_empty(), "P17", "all disks are equally slow, but {impaired:?} are impaired");
        }
        Ok(())
    }

    fn impair_some(&mut self) -> CheckResult {
        let hosts = self.world.nodes.len();
        let terms = self.terms();
        self.producers.iter_mut().for_each(|producer| producer.longest_ms = 0);

        // Of three hosts only one may fail, so that one gets both faults.
        let mut victim = self.world.rng.below(hosts as u64) as usize;
        let mut allowed_ms = self.strike(victim)?;
        let mut victims = BTreeSet::from([victim]);
        if self.world.rng.chance(1, 2) {
            self.world.reached.reach("two faults at a time");
            victim = if hosts == 3 { victim } else { self.world.rng.below(hosts as u64) as usize };
            allowed_ms += self.strike(victim)?;
            victims.insert(victim);
        }
        self.run(FAULT_MS)?;

        for (producer, (before, after)) in self.producers.iter().zip(terms.into_iter().zip(self.terms())) {
            let Producer { shard, longest_ms, .. } = *producer;
            let elections = after.0 - before.0;
            let allowed_ms = allowed_ms + if elections > 1 { ELECTION_MS } else { 0 };
            ensure!(
                longest_ms <= allowed_ms,
                "P17",
                "a push to shard {shard} has taken {longest_ms} ms, with faults on {victims:?}"
            );
            ensure!(elections <= 4, "P17", "shard {shard} has had {elections} elections");
        }
        self.check_verdicts(&victims)
    }

    /// Gives a host a fault. Returns how long a push may take because of it.
    fn strike(&mut self, at: usize) -> Result<u64, Violation> {
        use Fault::{Kill, SlowDisk, SmallMtu};

        let world = &mut self.world;
        let faults =
            [(Kill, 1), (SlowDisk(FAULT_MS), 2), (SlowDisk(3_000), 1), (SlowDisk(260), 1), (SmallMtu, 3)];
        let fault = choose(&mut world.rng, &faults);
        world.note(format_args!("{fault:?} on host {at}"));
        let leads = self.producers.iter().any(|producer| world.nodes[at].leads(producer.shard));
        world.reached.reach(if leads { "fault on a leader" } else { "fault on a follower" });

        match fault {
            Kill => {
                world.kill(at)?;
                world.nodes[at].down_until = u64::MAX;
                return Ok(KILL_PAUSE_MS);
            }
            SlowDisk(ms) => self.write_ms[at] = ms,
            SmallMtu => world.lose_large_frames(at),
        }
        Ok(STALL_PAUSE_MS)
    }

    fn check_verdicts(&self, victims: &BTreeSet<usize>) -> CheckResult {
        let running = || self.world.nodes.iter().filter_map(|node| Some((node, node.shell.as_ref()?)));
        let impaired = running().filter(|(node, _)| victims.contains(&node.at));
        let impaired: Vec<HostId> = impaired.map(|(node, _)| node.name.clone()).collect();

        for (node, shell) in running() {
            if victims.contains(&node.at) {
                ensure!(
                    !self.world.leads_something(node.at),
                    "P17",
                    "host {} is impaired, and leads",
                    node.at
                );
            } else {
                let named = Vec::from_iter(shell.driver.health().others().into_keys());
                ensure!(named == impaired, "P17", "host {} names {named:?} instead of {impaired:?}", node.at);
            }
        }
        Ok(())
    }

    fn recover(&mut self) -> CheckResult {
        self.world.heal();
        self.write_ms.fill(0);

        // A host that was killed has to compare clocks and find its peers first.
        self.run(1_500)?;
        for _ in 0..RECOVERY_MS / 100 {
            if self.impaired().is_empty() {
                return Ok(());
            }
            self.run(100)?;
        }
        ensure!(false, "P17", "{:?} are still impaired without any fault", self.impaired());
        Ok(())
    }

    fn impaired(&self) -> Vec<usize> {
        let nodes = self.world.nodes.iter();
        nodes.filter_map(|node| node.shell.as_ref()?.driver.health().own().map(|_| node.at)).collect()
    }

    /// Returns the term of the last leader of each producer's shard.
    fn terms(&self) -> Vec<Term> {
        let term =
            |producer: &Producer| self.world.consensus.newest_leader(producer.shard).unwrap_or_default().0;
        self.producers.iter().map(term).collect()
    }

    fn run(&mut self, ms: u64) -> CheckResult {
        for _ in 0..ms.div_ceil(MOMENT_MS) {
            // A slow disk stands still from the beginning of a write until its time is over.
            let now = self.world.now();
            for (node, write_ms) in self.world.nodes.iter_mut().zip(&self.write_ms) {
                let is_writing = node.shell.as_ref().is_some_and(|shell| shell.stage().is_some());
                if is_writing && now >= node.slow_until {
                    node.slow_until = now + write_ms * 1_000_000;
                }
            }

            self.world.moment(MOMENT_MS * 1_000_000)?;
            self.producers.iter_mut().for_each(|producer| producer.act(&mut self.world));
        }
        Ok(())
    }
}

impl Producer {
    fn new(world: &ClusterSimulation, shard: ShardId) -> Self {
        let mut queues =
            (0..1_000).map(|number| QueueName::new(&format!("q{number}")).expect("a valid name"));
        let queue =
            queues.find(|queue| world.registry.shard_of(queue) == shard).expect("each shard has many");
        Self { shard, queue, began_ms: 0, longest_ms: 0, attempt: None, confirmed: Vec::new() }
    }

    fn act(&mut self, world: &mut ClusterSimulation) {
        let now_ms = world.now() / 1_000_000;
        self.longest_ms = self.longest_ms.max(now_ms - self.began_ms);
        if let Some(answer) = self.attempt.as_ref().and_then(|(_, answer)| answer.try_recv().ok()) {
            self.attempt = None;
            if let Ok(outcome) = answer {
                self.confirmed
                    .extend(made(outcome).into_iter().map(|made| made.expect("nothing is refused").id));
                self.began_ms = now_ms;
            }
        }

        // As the router does, we stop waiting for a leader that has been replaced.
        let Some((leader, members)) = world.newest_leader(self.shard) else { return };
        if self.attempt.as_ref().is_some_and(|(term, _)| *term == members.term) {
            return;
        }

        let bytes = if world.rng.chance(1, 20) { 6_000 } else { 10 };
        let task = NewTask { payload: vec![7; bytes].into(), ..NewTask::default() };
        let (reply, answer) = channel();
        let reply = Box::new(move |outcome| drop(reply.send(outcome)));
        let shell = world.nodes[leader].shell.as_mut().expect("it leads");
        let permit = shell.budget.take(REQUEST_OVERHEAD).expect("the host has few requests");
        let encoded = encode_create(&self.queue, None, &[task]);
        shell.write(self.shard, create_tasks(self.queue.clone(), encoded, 1, reply, permit));
        self.attempt = Some((members.term, answer));
    }

    fn check_tasks(&self, world: &mut ClusterSimulation) -> CheckResult {
        // A hand-over can come in between, and refuse the reads.
        let mut missing = BTreeSet::from_iter(self.confirmed.iter().copied());
        for _ in 0..3 {
            world.converge()?;
            let Some((leader, _)) = world.newest_leader(self.shard) else { continue };
            let shell = world.nodes[leader].shell.as_mut().expect("it leads");
            let (reply, answers) = channel();
            for &id in &missing {
                let reply = reply.clone();
                shell.read(
                    self.shard,
                    get_task(self.shard, id, Box::new(move |found| drop(reply.send(found)))),
                );
            }

            world.tick()?;
            for task in answers.try_iter().filter_map(|found| found.ok()?.1) {
                missing.remove(&task.id);
            }
        }
        ensure!(missing.is_empty(), "P1", "these tasks were confirmed, and are not found: {missing:?}");
        Ok(())
    }
}
