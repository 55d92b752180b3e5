//! Disks that rot, old copies of disks, and rescues (P14; ADR-0037, ADR-0038).
//!
//! This scenario runs the hosts itself, and judges the outcome: all replicas are equal and well-formed, and have every
//! confirmed task of which a copy was left.
//!
//! The checkers of consensus run after each step too, and digests are compared after each entry. Rot excuses only that
//! a replica starts with less than it had. A fork or a rescue gives up committed entries, so the checkers then begin a
//! new history, without the hosts that are left with the old one.
//!
//! # Not here
//! - Rot in a batch that was written within 50 ms of a power cut. It looks like a torn write (ADR-0037).
//! - The calls with which a host leads a rescue, and the fence on the peer port. This scenario takes the same steps on
//!   the drivers; `cargo xtask e2e disasters` uses real programs.

pub mod containment;

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, Sender, channel};

use z4_env::Rng as _;
use z4_host::{ForcedMembership, HostMachine, RescueAction, SurvivingReplica, failpoint};
use z4_multiraft::{Driver, IncidentKind, ReplicaCondition};
use z4_registry::RecoveryCommand;
use z4_task_shard::{ShardRowsRef, TaskProposal, WriteRequest};
use z4_tasks::command::NewTask;
use z4_types::{CounterFloor, QueueName, ShardId, TaskId, Term};

use super::scenario::{self, Scenario};
use super::{ClusterSimConfig, ClusterSimulation};
use crate::checks::{CheckResult, StateDigests, Violation, check_machines, ensure};

const STEP_NS: u64 = 20_000_000;
/// Anything that happens by itself does so within this many steps.
const STEPS_MAX: u64 = 6_000;
const REGISTRY: ShardId = ShardId(0);
const TASKS: ShardId = ShardId(1);

/// See the documentation of the module.
#[derive(Debug, Default)]
pub struct DisasterScenario;

/// What has happened in one run.
pub type Outcome = scenario::Outcome<DisasterScenario>;

impl Scenario for DisasterScenario {
    const COMMAND: &str = "disasters";
    const REACHED: &[&str] = crate::report::REACHED_BY_DISASTERS;

    fn swarm(seed: u64) -> ClusterSimConfig {
        let (mut swarm, hosts) = (ClusterSimConfig::draw(seed), if seed.is_multiple_of(8) { 5 } else { 3 });
        (swarm.hosts, swarm.replication, swarm.sizes.task_shards, swarm.sizes.tick_ms) =
            (hosts, hosts as u32, 1, 100);
        (swarm.host_changes, swarm.has_counter, swarm.has_kv) = Default::default();
        swarm.links.delay_ns_max = swarm.links.delay_ns_max.min(STEP_NS);
        swarm
    }

    fn run(seed: u64, trace: bool) -> super::Outcome {
        let mut run = Run::new(Self::swarm(seed), trace);
        let ended = (0..run.world.nodes.len())
            .try_for_each(|at| run.start(at))
            .and_then(|()| run.judge())
            .and_then(|()| match seed % 4 {
                0 => run.lose_majority(),
                1 => run.fork(),
                _ => (0..4).try_for_each(|_| run.rot()),
            });
        run.world.finish(ended.err())
    }
}

struct Run {
    world: ClusterSimulation,
    answers: (Sender<TaskId>, Receiver<TaskId>),
    /// The tasks that must exist.
    confirmed: BTreeSet<TaskId>,
    /// The hosts that the operator has given up.
    lost: Vec<usize>,
    /// The digests of the current history.
    digests: StateDigests,
    /// The hosts that have an earlier history. They are not compared with the others.
    left_behind: Vec<usize>,
    /// The hosts whose failpoints are armed.
    buggy: Vec<usize>,
}

impl Run {
    fn new(swarm: ClusterSimConfig, trace: bool) -> Self {
        Self {
            world: ClusterSimulation::new(swarm, trace),
            answers: channel(),
            confirmed: BTreeSet::new(),
            lost: Vec::new(),
            digests: StateDigests::default(),
            left_behind: Vec::new(),
            buggy: Vec::new(),
        }
    }

    fn rot(&mut self) -> CheckResult {
        let first = self.world.rng.below(3) as usize;
        let [victim, second, third] = [0, 1, 2].map(|next| (first + next) % 3);
        if self.world.rng.chance(1, 2) {
            // Only `third` is left with some entries, and the two others must wait for it.
            self.stop(second);
            self.push()?;
            self.stop(third);
            self.damage(victim)?;
            self.start(second)?;
            (0..200).try_for_each(|_| self.step())?;
            self.start(third)?;
        } else {
            self.judge()?;
            self.damage(victim)?;
            self.damage(second)?;
            self.world.reached.reach("two hosts damaged");
        }
        if self.world.rng.chance(1, 2) {
            (0..self.world.rng.below(100)).try_for_each(|_| self.step())?;
            self.stop(victim);
            self.start(victim)?;
        }
        self.judge()
    }

    fn damage(&mut self, at: usize) -> CheckResult {
        if self.world.rng.chance(1, 2) {
            // A real host seals its log when it has been idle for 50 ms.
            self.until("the log is idle", |run| !run.driver(at).is_writing())?;
            self.world.nodes[at]
                .shell
                .as_mut()
                .expect("it is up")
                .seal()
                .map_err(|fault| ended(at, fault))?;
            self.stop(at);
        } else {
            self.world.nodes[at].disk.kill();
            self.world.nodes[at].shell = None;
            self.world.net.forget(&ClusterSimConfig::host(at));
        }
        self.world.nodes[at].disk.restart();
        for _ in 0..=self.world.rng.below(4) {
            let kind = if self.world.rng.chance(1, 2) { "wal" } else { "runs" };
            let rot = self.world.nodes[at]
                .disk
                .rot_random(|path| path.extension().is_some_and(|extension| extension == kind));
            self.world.note(format_args!("host {at}: {rot:?}"));
        }
        self.world.consensus.damaged(self.world.nodes[at].disk_id());
        self.start(at)
    }

    fn fork(&mut self) -> CheckResult {
        [1, 2].into_iter().for_each(|at| self.stop(at));
        let (old, common) =
            (self.world.nodes[1].disk.copy(self.world.rng.next_u64()), self.confirmed.clone());
        self.start(1)?;
        self.push()?;
        self.until("the first host has the tasks", |run| {
            run.tasks_on(0, &run.confirmed.clone()) == run.confirmed
        })?;
        // It writes its commit index two ticks after its last entry.
        (0..50).try_for_each(|_| self.step())?;
        [0, 1].into_iter().for_each(|at| self.stop(at));
        let of_first = std::mem::replace(&mut self.confirmed, common);
        self.world.nodes[1].disk = old;
        self.world.consensus.rolled_back(self.world.nodes[1].disk_id());
        self.begin_history(vec![0]);
        // Let the messages of the first side get lost.
        (0..50).try_for_each(|_| self.step())?;
        [1, 2].into_iter().try_for_each(|at| self.start(at))?;
        self.push()?;
        self.start(0)?;

        let had = &self.tasks_on(0, &of_first) - &self.confirmed;
        ensure!(!had.is_empty(), "P14", "a power cut has made a host forget what is committed");
        self.until("the fork is noticed", |run| {
            run.survivors().iter().filter(|copy| copy.shard == TASKS && copy.trouble.is_some()).count() >= 2
        })?;
        ensure!(self.tasks_on(0, &had) == had, "P14", "a copy that differs was overwritten");
        self.world.reached.reach("fork noticed");
        self.lost = vec![0];
        if self.world.rng.chance(1, 2) {
            (self.lost, self.confirmed) = (vec![1, 2], of_first);
        }
        self.rescue()
    }

    fn begin_history(&mut self, left_behind: Vec<usize>) {
        self.world.consensus.forget_history();
        self.digests = StateDigests::default();
        self.left_behind = left_behind;
    }

    fn lose_majority(&mut self) -> CheckResult {
        let hosts = self.world.nodes.len();

        // The survivors are behind, each by another amount.
        for at in 0..hosts / 2 {
            self.stop(at);
            self.push()?;
        }
        self.lost = (hosts / 2..hosts).collect();
        let (given, all) = (self.confirmed.iter().map(|id| id.counter()).max(), self.confirmed.clone());
        self.lost.clone().into_iter().for_each(|at| self.stop(at));
        (0..hosts / 2).try_for_each(|at| self.start(at))?;
        self.confirmed = (0..hosts / 2).flat_map(|at| self.tasks_on(at, &all)).collect();
        self.rescue()?;
        ensure!(
            self.confirmed.difference(&all).all(|id| Some(id.counter()) > given),
            "P14",
            "the counter of ids has gone back"
        );
        Ok(())
    }

    /// The first attempt may end with a power cut, and the last one finds nothing to do.
    fn rescue(&mut self) -> CheckResult {
        self.lost.clone().into_iter().for_each(|at| self.stop(at));
        self.begin_history(self.lost.clone());
        // On real hosts, the fence drops these messages.
        (0..50).try_for_each(|_| self.step())?;
        let steps = self.world.rng.below(4) as usize;
        self.attempt(steps)?;
        (0..self.world.rng.below(5)).try_for_each(|_| self.step())?;
        for at in self.members() {
            self.stop(at);
            self.start(at)?;
        }
        self.world.reached.reach("rescue interrupted");
        for _ in 0..2 {
            self.attempt(usize::MAX)?;
            self.judge()?;
        }
        self.lost.clone().into_iter().try_for_each(|at| self.start(at))?;
        self.world.reached.reach("lost host returned");
        (0..200).try_for_each(|_| self.step())?;
        self.judge()
    }

    /// Rescues the registry, and then takes so many more steps.
    fn attempt(&mut self, steps: usize) -> CheckResult {
        let registries: Vec<_> = self.world.nodes.iter().filter_map(|node| node.registry()).collect();
        let floor = CounterFloor::floor_at(
            self.world.latest,
            registries.iter().map(|registry| registry.policies.floor).max().unwrap_or(0) + self.world.now(),
        );
        let all = self.survivors();
        let copies = |shard| Vec::from_iter(all.iter().filter(|copy| copy.shard == shard).cloned());
        let shards: Vec<_> = registries[0].shards.iter().map(|shard| shard.id).collect();
        self.take_over(&copies(REGISTRY), floor)?;
        let Some(steps) = steps.checked_sub(1) else { return Ok(()) };
        let lost = self.lost.iter().map(|at| ClusterSimConfig::host(*at)).collect();
        self.record(
            &RecoveryCommand::Rescue {
                floor,
                lost,
                shards: shards
                    .iter()
                    .filter_map(|shard| RescueAction::of(&copies(*shard)).survivors(*shard))
                    .collect(),
            },
            (floor, true),
        )?;
        shards[1..].iter().take(steps).try_for_each(|shard| self.take_over(&copies(*shard), floor))?;
        if steps < shards.len() {
            Ok(())
        } else {
            self.record(&RecoveryCommand::Finish { floor }, (floor, false))
        }
    }

    fn record(&mut self, command: &RecoveryCommand, wanted: (u64, bool)) -> CheckResult {
        self.until("the registry records the rescue", |run| {
            run.world.nodes.iter_mut().filter(|node| node.leads(REGISTRY)).any(|node| {
                node.change(z4_registry::RegistryCommand::Recovery(command.clone()));
                node.registry().is_some_and(|registry| {
                    (registry.policies.floor, registry.recovery.is_settling) == wanted
                })
            })
        })
    }

    fn take_over(&mut self, copies: &[SurvivingReplica], floor: u64) -> CheckResult {
        let (mut followers, mut term) = (copies.to_vec(), Some(Term(0)));
        match RescueAction::of(copies) {
            RescueAction::Intact => {}
            RescueAction::Continues(chosen) => {
                followers = chosen[1..].to_vec();
                let takeover = ForcedMembership {
                    voter: chosen[0].replica,
                    learners: followers.iter().map(|copy| copy.replica).collect(),
                    renewal: CounterFloor { floor, is_restore: false },
                };
                let at = self.world.node_of(&chosen[0].host);
                self.until("a replica takes over", |run| {
                    term = run.driver(at).take_over(chosen[0].shard, &takeover);
                    term.is_some()
                })?;
            }
            fate => return Err(Violation::new("P14", format!("the plan says {fate:?} about {copies:?}"))),
        }
        for copy in followers {
            self.driver(self.world.node_of(&copy.host)).follow_takeover(copy.shard, term.unwrap_or_default());
        }
        Ok(())
    }

    /// Pushes, scrubs, waits until all is well, and checks the rows.
    fn judge(&mut self) -> CheckResult {
        self.push()?;
        self.judge_replicas()
    }

    fn judge_replicas(&mut self) -> CheckResult {
        for at in self.members() {
            self.driver(at).store().scrub(&mut |_| true);
        }
        self.until("all replicas are healthy and equal", |run| {
            let is_well = run.members().into_iter().all(|at| run.driver(at).troubles().is_empty());
            let all: Vec<_> = run.members().into_iter().flat_map(|at| run.driver(at).status()).collect();
            is_well
                && all.iter().all(|one| {
                    one.applied == one.last
                        && all.iter().all(|other| {
                            one.shard != other.shard
                                || (one.applied, one.digest) == (other.applied, other.digest)
                        })
                })
        })?;
        let confirmed = self.confirmed.clone();
        for at in self.members() {
            check_machines(self.driver(at)).map_err(|what| Violation::new("STATE", what))?;
            let missing = &confirmed - &self.tasks_on(at, &confirmed);
            ensure!(
                missing.is_empty() || self.driver(at).members(TASKS).is_none(),
                "P14",
                "host {at} has lost {} confirmed tasks",
                missing.len()
            );
        }
        Ok(())
    }

    /// Pushes until some more tasks are confirmed.
    fn push(&mut self) -> CheckResult {
        let (wanted, queue) = (
            self.confirmed.len() + 5 + self.world.rng.below(60) as usize,
            QueueName::new("q").expect("a valid name"),
        );
        self.until("pushes are confirmed", |run| {
            for at in
                run.members().into_iter().filter(|at| run.world.nodes[*at].leads(TASKS)).collect::<Vec<_>>()
            {
                let task = NewTask {
                    payload: run.world.rng.next_u64().to_string().repeat(10).into(),
                    ..NewTask::default()
                };
                let (encoded, answers) =
                    (z4_tasks::encode_create(&queue, None, &[task]), run.answers.0.clone());
                let reply = Box::new(move |outcome| {
                    if let Ok(z4_tasks::outcome::CommandOutcome::Created(made)) = outcome {
                        made.into_iter().flatten().for_each(|made| _ = answers.send(made.id));
                    }
                });
                run.world.nodes[at].shell.as_mut().expect("it leads").write(
                    TASKS,
                    WriteRequest::Propose(TaskProposal {
                        user: 0,
                        encoded,
                        grows: true,
                        tenant: None,
                        due_now: None,
                        reply,
                        permit: None,
                    }),
                );
            }
            run.confirmed.len() >= wanted
        })
    }

    fn tasks_on(&mut self, at: usize, among: &BTreeSet<TaskId>) -> BTreeSet<TaskId> {
        let mut found = BTreeSet::new();
        self.finish_turns(at);
        self.driver(at).for_each(|shard, _, store| {
            found.extend(among.iter().filter(|id| {
                shard == TASKS && matches!(z4_tasks::get(&ShardRowsRef(store), **id), Ok(Some(_)))
            }))
        });
        found
    }

    fn finish_turns(&mut self, at: usize) {
        failpoint::arm_thread(self.buggy.contains(&at));
        self.world.nodes[at].shell.as_mut().expect("it is up").finish_turns().expect("its disk works");
    }

    fn members(&self) -> Vec<usize> {
        (0..self.world.nodes.len())
            .filter(|at| self.world.nodes[*at].is_up() && !self.lost.contains(at))
            .collect()
    }

    fn survivors(&mut self) -> Vec<SurvivingReplica> {
        self.members()
            .into_iter()
            .flat_map(|at| SurvivingReplica::all(&ClusterSimConfig::host(at), self.driver(at)))
            .collect()
    }

    fn driver(&mut self, at: usize) -> &mut Driver<HostMachine> {
        &mut self.world.nodes[at].shell.as_mut().expect("it is up").driver
    }

    fn stop(&mut self, at: usize) {
        self.world.note(format_args!("host {at} loses power"));
        self.world.nodes[at].disk.crash();
        self.world.nodes[at].shell = None;
        self.world.net.forget(&ClusterSimConfig::host(at));
    }

    fn start(&mut self, at: usize) -> CheckResult {
        self.world.note(format_args!("host {at} starts"));
        failpoint::arm_thread(self.buggy.contains(&at));
        let ClusterSimulation { nodes, swarm, net, latest, consensus, .. } = &mut self.world;
        nodes[at].disk.restart();
        let digests = if self.left_behind.contains(&at) { &StateDigests::default() } else { &self.digests };
        nodes[at].start(swarm, net, digests, *latest).map_err(|error| ended(at, error))?;
        let (replicas, _) = nodes[at].replicas();
        consensus.restarted(nodes[at].disk_id(), &replicas)?;

        // Opening a damaged log can take longer than a tick.
        let took = self.world.rng.below(10) * STEP_NS;
        self.world.pass_time(took);
        self.world.nodes[at]
            .shell
            .as_mut()
            .expect("it has started")
            .pass()
            .map_err(|fault| ended(at, fault))?;
        let is_in_doubt =
            self.driver(at).status().iter().any(|replica| replica.condition == ReplicaCondition::InDoubt);
        ensure!(
            !is_in_doubt || self.driver(at).incidents(IncidentKind::Repaired) == 0,
            "P14",
            "a damaged log was dropped while it was needed"
        );
        Ok(())
    }

    fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) -> CheckResult {
        for _ in 0..STEPS_MAX {
            if holds(self) {
                return Ok(());
            }
            self.step()?;
        }
        let copies: Vec<_> = self
            .survivors()
            .into_iter()
            .map(|copy| (copy.host.0, copy.shard.0, copy.end, copy.trouble))
            .collect();
        Err(Violation::new("LIVE", format!("it does not happen that {what}: {copies:?}")))
    }

    fn step(&mut self) -> CheckResult {
        let world = &mut self.world;
        world.pass_time(STEP_NS);
        world.compare_clocks();
        while let Some(delivery) = world.net.deliver() {
            let at = world.node_of(&delivery.to);
            if world.is_admitted(at, &delivery)
                && let Some(shell) = &mut world.nodes[at].shell
            {
                shell.receive(&delivery.from, delivery.frame.body).map_err(|fault| ended(at, fault))?;
            }
        }
        for at in 0..world.nodes.len() {
            failpoint::arm_thread(self.buggy.contains(&at));
            world.nodes[at].run((90, 80), false, &mut world.reached).map_err(|fault| ended(at, fault))?;
            world.carry_commands(at);
            if world.nodes[at].is_up() {
                world.note_synced(at)?;
            }
            if !self.left_behind.contains(&at) {
                world.check_consensus(at)?;
            } else if world.trace {
                let (replicas, _) = world.nodes[at].replicas();
                world.show(at, &replicas);
            }
            while let Some(incident) =
                world.nodes[at].shell.as_mut().and_then(|shell| shell.driver.take_incident())
            {
                world.note(format_args!("host {at}: {incident:?}"));
                match (incident.kind, incident.shard) {
                    (IncidentKind::Repaired, None) => world.reached.reach("log rebuilt"),
                    (IncidentKind::Repaired, _) if incident.text.ends_with("in place") => {
                        world.reached.reach("rows repaired in place")
                    }
                    _ => {}
                }
            }
        }
        self.confirmed.extend(self.answers.1.try_iter());
        self.digests.check()
    }
}

fn ended(at: usize, why: impl std::fmt::Display) -> Violation {
    Violation::new("P14", format!("host {at} has ended: {why}"))
}
