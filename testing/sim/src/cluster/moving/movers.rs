//! Runs a `BucketMover` on each host that believes it leads the source of a move, and carries its requests badly.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use z4_env::Rng;
use z4_multiraft::ShardRequest;
use z4_registry::{BucketMove, RegistryCommand};
use z4_task_shard::{BucketMover, MoveAction, MoveResult};
use z4_tasks::{MoveCommand, MoveOperation};
use z4_types::ShardId;

use crate::checks::CheckResult;
use crate::cluster::ClusterSimulation;

/// How late a request can arrive, nanoseconds. This is enough for several later moves.
const LATE_NS: u64 = 8_000_000_000;

/// The movers of all hosts, and their requests that are on the way.
pub(super) struct Movers {
    /// How many rows a step copies or deletes.
    limit: u32,
    running: BTreeMap<usize, Running>,
    /// Each request with the time at which it arrives.
    requests: Vec<(u64, Request)>,
}

struct Running {
    mover: BucketMover,
    order: BucketMove,
    /// How often the host had been started when the mover began.
    lives: u64,
    /// When the mover acts next, or when it has asked for the result that it waits for.
    since: u64,
    result: Option<Receiver<MoveResult>>,
}

#[derive(Clone)]
struct Request {
    host: usize,
    order: BucketMove,
    action: MoveAction,
    reply: Sender<MoveResult>,
}

impl Movers {
    pub(super) fn new(limit: u32) -> Self {
        Self { limit, running: BTreeMap::new(), requests: Vec::new() }
    }

    /// Lets each mover act, and delivers the requests whose time has come.
    pub(super) fn run(&mut self, world: &mut ClusterSimulation) -> CheckResult {
        let now = world.now();
        for host in 0..world.nodes.len() {
            if now < world.nodes[host].paused_until {
                continue;
            }
            let Some(mut running) = self.running.remove(&host).or_else(|| self.start(world, host)) else {
                continue;
            };
            let node = &world.nodes[host];
            // A real host, too, notices a lost leadership only between two actions.
            let goes_on = node.is_up()
                && node.lives == running.lives
                && (running.result.is_some() || node.leads(running.order.from));
            if goes_on && self.advance(world, host, &mut running) {
                self.running.insert(host, running);
            }
        }
        self.requests.extract_if(.., |(at, _)| *at <= now).try_for_each(|(_, request)| request.deliver(world))
    }

    /// Returns a mover for the running move, or asks the registry to begin the next one.
    fn start(&mut self, world: &mut ClusterSimulation, host: usize) -> Option<Running> {
        let node = &mut world.nodes[host];
        let registry = node.registry()?;
        if let Some(&order) = registry.buckets.current_move() {
            return Some(Running {
                mover: BucketMover::new(order, self.limit),
                order,
                lives: node.lives,
                since: 0,
                result: None,
            });
        }
        let order = registry.next_move().filter(|next| node.leads(next.from) && world.rng.chance(1, 3))?;
        let action = MoveAction::Registry(BucketMover::choose(order, &mut node.shell.as_mut()?.driver)?);
        self.send(world, Request { host, order, action, reply: channel().0 });
        None
    }

    /// Gives a mover its result, and sends its next request. Returns false if it has finished.
    fn advance(&mut self, world: &mut ClusterSimulation, host: usize, running: &mut Running) -> bool {
        let now = world.now();
        if let Some(awaited) = &running.result {
            let took = Duration::from_nanos(now - running.since);
            let timed_out = (took > running.mover.timeout()).then_some(MoveResult::Failed);
            let Some(result) = awaited.try_recv().ok().or(timed_out) else { return true };
            running.since = now + running.mover.done(result, took).as_nanos() as u64;
            running.result = None;
        }
        if now >= running.since {
            let Some(action) = running.mover.action() else { return false };
            let (reply, result) = channel();
            (running.since, running.result) = (now, Some(result));
            self.send(world, Request { host, order: running.order, action, reply });
        }
        true
    }

    fn send(&mut self, world: &mut ClusterSimulation, request: Request) {
        let is_safe = world.healed || matches!(request.action, MoveAction::Read(_));
        if !is_safe && world.rng.chance(1, 10) {
            self.requests.push((world.now() + world.rng.below(LATE_NS), request.clone()));
        }
        if is_safe || !world.rng.chance(1, 100) {
            self.requests.push((0, request));
        }
    }
}

impl Request {
    fn deliver(self, world: &mut ClusterSimulation) -> CheckResult {
        let Self { host, order, action, reply } = self;
        world.note(format_args!("the mover of host {host}: {action:?}"));
        let answer = move |result: Option<MoveResult>| drop(reply.send(result.unwrap_or(MoveResult::Failed)));
        let (shard, is_local) = match action {
            MoveAction::Source(_) | MoveAction::Read(_) => (order.from, true),
            MoveAction::Target(_) => (order.to, false),
            MoveAction::Registry(_) => (ShardId(0), false),
        };
        let reaches = |at: usize| {
            at == host || !is_local && !world.net.is_cut(&world.nodes[host].name, &world.nodes[at].name)
        };
        let Some(at) = world.nodes.iter().position(|node| node.leads(shard) && reaches(node.at)) else {
            answer(None);
            return Ok(());
        };
        let is_critical = matches!(&action,
            MoveAction::Source(MoveCommand { step, .. }) | MoveAction::Target(MoveCommand { step, .. })
                if matches!(step, MoveOperation::Release(_) | MoveOperation::Adopt(_)));
        let driver = &mut world.nodes[at].shell.as_mut().expect("it leads").driver;
        match action {
            MoveAction::Read(read) => {
                let reading = driver.between_turns(shard, move |driver| {
                    answer(Some(read.run(driver)));
                    Ok(())
                });
                reading.expect("the read returns no fault");
            }
            MoveAction::Source(step) | MoveAction::Target(step) => {
                let write = BucketMover::proposal(
                    step,
                    Box::new(move |state| answer(state.ok().map(MoveResult::State))),
                );
                driver.input(ShardRequest::Write(shard, write));
            }
            MoveAction::Registry(command) => world.nodes[at].ask(
                RegistryCommand::Buckets(command),
                Box::new(move |done| answer(done.ok().map(|()| MoveResult::Registered))),
            ),
        }
        if is_critical && !world.healed && world.rng.chance(1, 12) {
            let victim = if world.rng.chance(1, 2) { host } else { at };
            world.lose_power(&[victim])?;
        }
        Ok(())
    }
}
