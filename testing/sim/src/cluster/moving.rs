//! A cluster whose task shards are split, added and deleted all the time, under the usual faults.
//!
//! Every host that believes it leads the source runs a real `BucketMover`, whose requests can be lost, late or doubled
//! (`moving/movers.rs`). Clients create, lease and ack tasks, some of which wait for tasks of other buckets
//! (`moving/links.rs`). They often use an old copy of the registry. On top of the
//! random faults, leaders die in the middle of moves. `moving/oracle.rs` checks the logs of all shards together.
//!
//! The cluster also hands tasks over (`moving/hand_overs.rs`).
//!
//! When the faults end, all moves must finish, and every task must be delivered.
//!
//! # Not here
//! - Consumers with streams, and repeating refused calls. These are the work of the doors, whose tests cover them.

mod backups;
mod hand_overs;
mod links;
mod movers;
mod oracle;
mod promises;

mod states;

use std::sync::Arc;

use z4_env::Rng;
use z4_host::{MemoryBudget, ReplySender};
use z4_registry::{BucketCommand, PlacementRules, Registry, RegistryCommand};
use z4_task_shard::{TaskProposal, WriteRequest};
use z4_tasks::command::{Command, FollowUp, LeaseVerdict, NewTask, SetMode, SetQueue, Settlement};
use z4_tasks::{LeaseOwner, QueueSettings, SettingsPatch};
use z4_types::{BucketId, DurationMs, QueueName, RequestId, ShardId, ShardKind};

use super::ClusterSimulation;
use super::scenario;
use super::swarm::{ClusterSimConfig, choose};
use crate::checks::{CheckResult, Violation};
use crate::full_api::{EntryCollector, FullApiWorkload};
use crate::simulated_host::SimulatedHost;
use hand_overs::HandOvers;
use links::Links;
use movers::Movers;
use oracle::MoveOracle;

pub use states::REACHED;

const QUEUES: usize = 6;
const SHARDS_MAX: usize = 4;
/// No lease runs out during a simulation, so a task is only delivered again after it was given back.
const LEASE: DurationMs = DurationMs::from_secs(12 * 3_600);
/// How many steps it can take after the faults until all moves are over and all tasks are done.
const CALM_STEPS: u32 = 60_000;
const CALM_STEP_NS: u64 = 10_000_000;

/// What has happened in one simulation with moving buckets.
pub type Outcome = scenario::Outcome<BucketMoveScenario>;

/// The scenario with moving buckets.
#[derive(Debug, Default)]
pub struct BucketMoveScenario;

impl scenario::Scenario for BucketMoveScenario {
    const COMMAND: &str = "moves";
    const REACHED: &[&str] = REACHED;

    fn swarm(seed: u64) -> ClusterSimConfig {
        swarm(seed)
    }

    fn run(seed: u64, trace: bool) -> super::Outcome {
        run(seed, trace)
    }
}

/// Returns the settings for a seed. A move needs many round trips, so messages are faster than in other simulations.
fn swarm(seed: u64) -> ClusterSimConfig {
    let mut swarm = ClusterSimConfig::draw(seed);
    (swarm.has_counter, swarm.has_kv) = (false, false);
    swarm.hosts = swarm.hosts.min(5);
    swarm.sizes.task_shards = 1 + (seed % 2) as u32;
    swarm.steps = 4_000;
    swarm.step_ms = swarm.step_ms.clamp(20, 60);
    swarm.trouble_ms = swarm.trouble_ms.min(3_000);
    swarm.fault_every += 100;
    swarm.host_changes = Default::default();
    swarm.links.delay_ns_max = swarm.links.delay_ns_max.min(25_000_000);
    swarm
}

fn run(seed: u64, trace: bool) -> super::Outcome {
    let mut world = ClusterSimulation::new(swarm(seed), trace);
    // The other judges expect queues to stay in their shards, so they get no entries.
    world.full_api = FullApiWorkload::new(seed, &world.swarm.work, &EntryCollector::default());
    let first = Arc::new(world.swarm.config(0).first_registry().expect("the peers can form a cluster"));
    let queues: Vec<_> =
        (0..QUEUES).map(|n| QueueName::new(&format!("q{seed}-{n}")).expect("valid")).collect();
    let (judge, movers) = (MoveOracle::new(&first), Movers::new(1 << (seed % 5)));
    let mut scenario = Scenario {
        world,
        judge,
        movers,
        links: Links::new(),
        hand_overs: HandOvers::new(&queues),
        backups: backups::Backups::default(),
        queues,
        routes: first,
        requests: 0,
        last_create: None,
    };
    let violation = scenario.live().err();
    scenario.world.finish(violation)
}

struct Scenario {
    world: ClusterSimulation,
    judge: MoveOracle,
    movers: Movers,
    links: Links,
    hand_overs: HandOvers,
    backups: backups::Backups,
    queues: Vec<QueueName>,
    /// The copy of the registry that clients use.
    routes: Arc<Registry>,
    requests: u128,
    /// The last request to create tasks, which clients like to repeat.
    last_create: Option<(BucketId, Command)>,
}

impl Scenario {
    fn live(&mut self) -> CheckResult {
        for _ in 0..self.world.swarm.steps {
            self.world.step()?;
            self.backups.run(&mut self.world, self.judge.promises.steps)?;
            self.follow()?;
            match self.world.rng.below(40) {
                0 => self.change_shards(),
                1..=3 => self.create(),
                4..=14 => self.consume(),
                15..=16 => self.create_after_another_queue(),
                17 if self.world.rng.chance(1, 2) => self.insert_into_outbox(),
                18 => self.set_up(),
                _ => {}
            }
            if self.world.rng.chance(1, self.world.swarm.fault_every) {
                let fault = choose(&mut self.world.rng, &self.world.swarm.faults);
                self.world.strike(fault)?;
            }
        }
        self.world.heal();
        for _ in 0..CALM_STEPS {
            self.world.moment(CALM_STEP_NS)?;
            self.follow()?;
            self.consume();
            if self.judge.open_tasks() == 0
                && !self.judge.has_notices()
                && !self.judge.has_outgoing(None)
                && self.hand_overs.is_table_empty()
                && let Some(registry) = self.settled()
            {
                self.judge.end(&registry, &self.queues)?;
                return (0..self.world.nodes.len()).try_for_each(|at| self.world.check_rows(at));
            }
        }
        let (tasks, running) = (self.judge.open_tasks(), self.routes.buckets.current_move());
        Err(Violation::new("LIVE", format!("{tasks} tasks are left, and the running move is {running:?}")))
    }

    /// Checks the new log entries, lets the movers act, and sometimes updates the routes of the clients.
    fn follow(&mut self) -> CheckResult {
        self.movers.run(&mut self.world)?;
        self.carry_links();
        self.hand_over();
        for (shard, entry) in self.world.digests.tap.take()?.iter().filter(|(shard, _)| shard.0 > 0) {
            self.judge.apply(*shard, entry, &mut self.world.reached)?;
        }
        let asked = self.world.rng.below(30 * self.world.nodes.len() as u64) as usize;
        if let Some(registry) = self.world.nodes.get(asked).and_then(|node| node.registry()) {
            self.routes = registry;
        }
        Ok(())
    }

    /// Returns the registry as the leader of shard 0 has it, or None while buckets still have to move.
    fn settled(&mut self) -> Option<Arc<Registry>> {
        self.world.nodes.iter().find(|node| node.leads(ShardId(0)))?;
        let registry = self.world.newest_registry()?;
        registry.buckets.is_settled().then_some(registry)
    }

    /// Gives a queue its dead-letter queue.
    fn set_up(&mut self) {
        let queue = self.queues[self.world.rng.below(2) as usize].clone();
        let set =
            QueueSettings { dead_letter_queue: self.queues.last().cloned(), ..QueueSettings::default() };
        let set = SetQueue {
            queue,
            mode: SetMode::Upsert,
            etag: None,
            patch: SettingsPatch { set, ..SettingsPatch::default() },
        };
        self.send(BucketId::of(&set.queue), &Command::SetQueue(Box::new(set)));
    }

    /// Returns a task whose payload no other has.
    fn follow_up(&mut self) -> FollowUp {
        self.requests += 1;
        let task = NewTask { payload: self.requests.to_string().into(), ..NewTask::default() };
        FollowUp { queue: self.some_queue(), task }
    }

    /// Returns a leased task that others can wait for, because it will not die.
    fn predecessor(&self, bucket: BucketId) -> Option<z4_types::TaskId> {
        self.judge.leases(bucket).map(|(id, _)| id).find(|id| !self.judge.promises.kept.contains(id))
    }

    fn change_shards(&mut self) {
        if self.settled().is_none() && !self.world.rng.chance(1, 20) {
            return;
        }
        let ClusterSimulation { rng, nodes, .. } = &mut self.world;
        let shards: Vec<ShardId> = self.routes.task_shards().map(|shard| shard.id).collect();
        let Some(&shard) = shards.get(rng.below(shards.len().max(1) as u64) as usize) else { return };
        let name = format!("new-{}", rng.next_u64());
        let change = match rng.below(3) {
            0 if shards.len() < SHARDS_MAX => RegistryCommand::Buckets(BucketCommand::Split { shard, name }),
            1 if shards.len() < SHARDS_MAX => RegistryCommand::CreateShard {
                kind: ShardKind::TASKS,
                name,
                placement: PlacementRules::new(),
            },
            _ => RegistryCommand::DeleteShard { shard },
        };
        if let Some(leader) = nodes.iter_mut().find(|node| node.leads(ShardId(0))) {
            leader.change(change);
        }
    }

    /// Returns a random queue. One that is moving is chosen more often.
    fn some_queue(&mut self) -> QueueName {
        let moving = self.queues.iter().find(|queue| self.routes.buckets.is_moving(BucketId::of(queue)));
        let any = &self.queues[self.world.rng.below(QUEUES as u64) as usize];
        moving.filter(|_| self.world.rng.chance(2, 3)).unwrap_or(any).clone()
    }

    fn create(&mut self) {
        let (bucket, command) = match self.last_create.take() {
            Some(last) if self.world.rng.chance(1, 3) => last,
            _ => {
                let queue = self.some_queue();
                let bucket = BucketId::of(&queue);
                let after = Vec::from_iter(self.predecessor(bucket));
                let tasks = vec![
                    NewTask { after, ..NewTask::default() },
                    NewTask { group: Some(format!("g{}", self.requests % 3)), ..NewTask::default() },
                ];
                self.requests += 1;
                (bucket, Command::Create { queue, request: Some(RequestId(self.requests)), tasks })
            }
        };
        self.send(bucket, &command);
        self.last_create = Some((bucket, command));
    }

    fn create_after_another_queue(&mut self) {
        let (queue, other) = (self.some_queue(), BucketId::of(&self.some_queue()));
        let leased = self.predecessor(other).filter(|_| other != BucketId::of(&queue));
        if let Some(task) = leased {
            self.create_linked(queue, task);
        }
    }

    fn consume(&mut self) {
        let queue = self.some_queue();
        let bucket = BucketId::of(&queue);
        let first = self.judge.leases(bucket).next();
        if let Some((id, token)) = first.filter(|_| !self.world.healed && self.world.rng.chance(1, 10)) {
            let verdict = match self.judge.may_die(id) {
                true => LeaseVerdict::NackDead { reason: "poison".into() },
                false => LeaseVerdict::AckThen {
                    result: Default::default(),
                    follow_ups: vec![self.follow_up(), self.follow_up()],
                },
            };
            return self.send(bucket, &Command::Settle(vec![Settlement::new(id, token, verdict)]));
        }

        let settle = |verdict: LeaseVerdict| {
            let leases = self.judge.leases(bucket).take(2);
            Command::Settle(leases.map(|(id, token)| Settlement::new(id, token, verdict.clone())).collect())
        };
        let command = match self.world.rng.below(8) {
            0 => settle(LeaseVerdict::Release { delay: DurationMs(0) }),
            1..=3 => settle(LeaseVerdict::Ack),
            _ => Command::Lease {
                queue,
                consumer: "worker".into(),
                owner: LeaseOwner::NONE,
                is_managed: false,
                in_runs: false,
                max: 2,
                max_bytes: u64::MAX,
                ttl: LEASE,
            },
        };
        self.send(bucket, &command);
    }

    fn send(&mut self, bucket: BucketId, command: &Command) {
        self.ask(bucket, command, Box::new(drop));
    }

    fn ask(
        &mut self,
        bucket: BucketId,
        command: &Command,
        reply: ReplySender<z4_tasks::outcome::CommandOutcome>,
    ) {
        let permit = MemoryBudget::new(1).take(0).expect("there is room");
        self.write(bucket, WriteRequest::Propose(TaskProposal::new(command, reply, Some(Arc::new(permit)))));
    }

    /// Sends a request to the leader of a bucket's shard. It uses the clients' routes, which may be out of date.
    fn write(&mut self, bucket: BucketId, write: WriteRequest) {
        if let Some((shard, shell)) = self.leader_of(bucket) {
            shell.write(shard, write);
        }
    }

    fn leader_of(&mut self, bucket: BucketId) -> Option<(ShardId, &mut SimulatedHost)> {
        let shard = self.routes.buckets.holder(bucket)?;
        Some((shard, self.world.nodes.iter_mut().find(|node| node.leads(shard))?.shell.as_mut()?))
    }
}
