//! A simulated worker whose rules run on a host (ADR-0054). It has only the duties that `workers.proto` lists.
//!
//! Like the client for TypeScript, it keeps its stream while it is busy, and gives back what it cannot begin. Messages
//! take one moment in each direction, and are lost with their stream.

use std::collections::BTreeMap;

use z4_env::{Rng as _, SeededRng};
use z4_task_shard::Delivery;
use z4_tasks::command::LeaseVerdict;
use z4_types::{DurationMs, Millis, QueueName, TaskId};
use z4_worker::dispatch::{HandlerId, HandlerOptions, RunId, RunResumeInfo, WorkerInstruction};
use z4_worker::{PoolLimits, READY_WAIT_MAX, StopReason};

use super::ClusterSimulation;
use super::oracle::{AttemptOracle, HandlerBehavior};
use super::process::{Process, RESTART, Running, SILENCE};
use super::stream::{RunReport, Stream, WorkerHello};
use crate::checks::{CheckResult, ensure};
use crate::cluster::swarm::choose;

enum State {
    Waiting { since: Millis },
    Running(Running),
    Finished(LeaseVerdict),
}

struct Run {
    ticket: RunResumeInfo,
    told: Option<StopReason>,
    state: State,
}

/// See the documentation of the module.
pub(super) struct HostedWorker {
    opening: WorkerHello,
    lives: u64,
    /// Until then the process is starting.
    down_until: Millis,
    /// Until then its handlers stand still.
    busy_until: Millis,
    runs: BTreeMap<RunId, Run>,
    stream: Option<Stream>,
    /// Streams that the worker has left, and that their hosts have not finished with.
    old_streams: Vec<Stream>,
}

impl HostedWorker {
    pub(super) fn new(number: u64, queues: &[QueueName], rng: &mut SeededRng) -> Self {
        let concurrency = choose(rng, &[(1, 1), (4, 1), (16, 1)]);
        let size = PoolLimits { concurrency, hold: 4 * concurrency, total: None };
        let queues_of_each = choose(rng, &[(1, 1), (queues.len(), 1)]);
        let opening = WorkerHello {
            number,
            id: number.to_string(),
            epoch: 0,
            rules: HandlerOptions {
                size,
                is_buffered: rng.chance(1, 2),
                is_forking: number % 3 == 2,
                is_draining: false,
            },
            handlers: queues.chunks(queues_of_each).map(<[_]>::to_vec).collect(),
            lease: DurationMs(choose(rng, &[(1_000, 1), (5_000, 1)])),
        };
        Self {
            opening,
            lives: 0,
            down_until: Millis(0),
            busy_until: Millis(0),
            runs: BTreeMap::new(),
            stream: None,
            old_streams: Vec::new(),
        }
    }

    /// Opens a stream at any host that answers, and repeats what the last one may have lost.
    fn connect(&mut self, world: &mut ClusterSimulation) {
        let host = world.rng.below(world.nodes.len() as u64) as usize;
        if !world.answers(host) {
            return;
        }
        self.opening.epoch += 1;
        world.note(format_args!("worker {} connects to host {host}", self.opening.id));

        let mut stream = Stream::open(world, host, self.opening.clone());
        for (id, run) in &self.runs {
            stream.adopt(*id, &run.ticket, run.told, world.now_ms());
            match &run.state {
                State::Waiting { .. } => {}
                State::Running(_) => {
                    world.reached.reach(if run.ticket.was_alone {
                        "lone run adopted"
                    } else {
                        "run adopted"
                    });
                    stream.say(RunReport::Begun(*id));
                }
                State::Finished(verdict) => {
                    world.reached.reach("outcome repeated at another host");
                    stream.say(RunReport::Finished(*id, verdict.clone(), DurationMs(0)));
                }
            }
        }
        self.stream = Some(stream);
    }

    fn obey(&mut self, instruction: WorkerInstruction<Delivery>, now: Millis) -> CheckResult {
        match instruction {
            WorkerInstruction::Begin(id, ticket, _) => {
                let earlier =
                    self.runs.insert(id, Run { ticket, told: None, state: State::Waiting { since: now } });
                ensure!(earlier.is_none(), "P13", "two runs have the number {id:?}");
            }
            WorkerInstruction::Stop(id, stop) => {
                self.runs.entry(id).and_modify(|run| run.told = Some(stop));
            }
            WorkerInstruction::Abandon(id)
            | WorkerInstruction::Confirmed(id)
            | WorkerInstruction::Lost(id) => {
                self.runs.remove(&id);
            }
            WorkerInstruction::Ready(_)
            | WorkerInstruction::Paused(_)
            | WorkerInstruction::Ended(_)
            | WorkerInstruction::Warning(_) => {}
        }
        Ok(())
    }

    /// Ends the handlers whose time has come. Returns a task that crashes the process, if there is one.
    fn finish_handlers(
        &mut self,
        world: &mut ClusterSimulation,
        truth: &mut AttemptOracle,
    ) -> Option<TaskId> {
        for (id, run) in &mut self.runs {
            let State::Running(running) = &run.state else { continue };
            let task = run.ticket.id;
            if !running.is_over(task, truth, world.now_ms()) {
                continue;
            }
            if truth.job(task).nature == HandlerBehavior::Poison {
                return Some(task);
            }

            let verdict = running.verdict(task, world, truth);
            if let Some(stream) = &mut self.stream {
                stream.say(RunReport::Finished(*id, verdict.clone(), truth.job(task).takes));
            }
            run.state = State::Finished(verdict);
        }
        None
    }

    /// Begins the runs that have a slot, and gives back those that were stopped or have waited too long.
    fn begin_handlers(&mut self, truth: &mut AttemptOracle, now: Millis) -> CheckResult {
        let mut taken = BTreeMap::<HandlerId, u32>::new();
        for run in self.runs.values().filter(|run| matches!(run.state, State::Running(_))) {
            *taken.entry(run.ticket.handler).or_default() += 1;
        }

        for (id, run) in &mut self.runs {
            let State::Waiting { since } = run.state else { continue };
            let taken = taken.entry(run.ticket.handler).or_default();
            let has_slot = *taken < self.opening.rules.size.concurrency;
            ensure!(has_slot || self.opening.rules.is_buffered, "P13", "run {id:?} has no slot");

            let said = if run.told.is_some() || since + READY_WAIT_MAX <= now {
                run.state = State::Finished(LeaseVerdict::Unsent);
                RunReport::Finished(*id, LeaseVerdict::Unsent, DurationMs(0))
            } else if has_slot && self.busy_until <= now {
                truth.begun(run.ticket.id)?;
                *taken += 1;
                run.state = State::Running(Running::new(now));
                RunReport::Begun(*id)
            } else {
                continue;
            };
            if let Some(stream) = &mut self.stream {
                stream.say(said);
            }
        }
        Ok(())
    }

    fn running(&mut self) -> impl Iterator<Item = (TaskId, &mut Running)> {
        self.runs.values_mut().filter_map(|run| match &mut run.state {
            State::Running(running) => Some((run.ticket.id, running)),
            _ => None,
        })
    }
}

impl Process for HostedWorker {
    fn act(&mut self, world: &mut ClusterSimulation, truth: &mut AttemptOracle) -> CheckResult {
        let now = world.now_ms();
        self.running().for_each(|(task, running)| running.watch_limit(task, truth, now));

        let instructions = self.stream.as_mut().map(Stream::read).unwrap_or_default();
        for instruction in instructions {
            self.obey(instruction, now)?;
        }
        for stream in self.old_streams.iter_mut().chain(&mut self.stream) {
            stream.act(world, truth)?;
        }
        self.old_streams.retain(|stream| !stream.is_over());

        if self.stream.as_ref().is_some_and(|stream| stream.is_refused() || stream.heard_at + SILENCE <= now)
        {
            self.disconnect(world);
        }
        if self.stream.is_none() && self.down_until <= now {
            self.connect(world);
        }

        if self.busy_until <= now
            && let Some(poison) = self.finish_handlers(world, truth)
        {
            self.die(world, truth, Some(poison));
        }
        self.begin_handlers(truth, now)
    }

    fn host(&self) -> Option<usize> {
        self.stream.as_ref().map(|stream| stream.host.at)
    }

    fn disconnect(&mut self, _: &mut ClusterSimulation) {
        if let Some(mut stream) = self.stream.take() {
            stream.cut();
            self.old_streams.push(stream);
        }
    }

    fn keep_busy(&mut self, _: &mut AttemptOracle, until: Millis) {
        self.busy_until = until;
        self.running().for_each(|(_, running)| running.outlived = Some("run outlived a busy worker"));
    }

    fn note_outage(&mut self) {
        self.running().for_each(|(_, running)| running.outlived = Some("run outlived an outage"));
    }

    fn die(&mut self, world: &mut ClusterSimulation, truth: &mut AttemptOracle, poison: Option<TaskId>) {
        world.note(format_args!("worker {} dies of {poison:?}", self.opening.id));
        let running: Vec<TaskId> = self.running().map(|(task, _)| task).collect();
        let mut tickets: Vec<RunResumeInfo> =
            std::mem::take(&mut self.runs).into_values().map(|run| run.ticket).collect();
        for instruction in self.stream.as_mut().map(Stream::read).unwrap_or_default() {
            if let WorkerInstruction::Begin(_, ticket, _) = instruction {
                tickets.push(ticket);
            }
        }

        tickets.iter().for_each(|ticket| truth.dropped(ticket.id));
        let is_sole =
            |ticket: &&RunResumeInfo| ticket.was_alone && running.iter().all(|task| *task == ticket.id);
        match poison {
            Some(task) => truth.failed(task),
            None => tickets.iter().filter(is_sole).for_each(|ticket| truth.failed(ticket.id)),
        }

        self.disconnect(world);
        self.lives += 1;
        self.opening.id = format!("{}.{}", self.opening.number, self.lives);
        self.down_until = world.now_ms() + RESTART;
    }
}
