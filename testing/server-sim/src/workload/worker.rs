//! A worker process with one `Work` stream. It has only the duties that `workers.proto` lists.
//!
//! Like the client libraries, it stays with its host until the stream ends, and then resumes its runs on the next host.
//! It keeps its stream while its handlers are blocked, and gives back what it cannot begin.
//!
//! # Not here
//! - The door, which ends the stream of a worker whose machine has fallen silent.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use z4_service::{ConsumeOptions, Delivery, HandlerSpec, QueueSources, ResumedWork, Session, WorkerSession};
use z4_task_shard::{ConsumerOrigin, DisconnectReason};
use z4_tasks::command::{AttemptReport, LeaseVerdict};
use z4_types::{DurationMs, Failure};
use z4_worker::dispatch::{HandlerId, HandlerOptions, RunId, RunResumeInfo, WorkerInstruction};
use z4_worker::{PoolLimits, READY_WAIT_MAX, StopReason, SubscriptionPriority};

use super::queue;
use crate::cluster::Cluster;
use crate::world::{count, millis, note, one_in, random};

/// The handlers that a worker runs. They also check what they are given.
pub(super) trait Application {
    /// Calls the handler of a task, and returns how long it takes.
    fn begin(&self, queue: &str, task: &Delivery) -> Duration;

    /// Returns the handler's verdict, or None if it crashes the process.
    fn finish(&self, queue: &str, task: &Delivery) -> Option<LeaseVerdict>;

    /// Notes that the server has stored the handler's verdict.
    fn confirmed(&self, _queue: &str, _task: &Delivery, _verdict: &LeaseVerdict) {}

    /// Notes that the process has died while it held a task, which it may have been running alone.
    fn dropped(&self, _task: &Delivery, _was_alone: bool) {}
}

#[derive(Debug, Clone, Copy)]
pub(super) enum WorkerFault {
    /// Its connection breaks.
    Disconnect,
    /// Its connection breaks, and it reaches no host for this long, as when a proxy restarts.
    Outage(Duration),
    /// Its handlers are blocked, as when one of them holds Python's GIL.
    Block(Duration),
    /// Its process is killed, and restarts.
    Kill,
    /// It says goodbye without waiting for its handlers or for confirmations, and a new process takes over.
    Deploy,
}

pub(super) struct Worker {
    application: Rc<dyn Application>,
    user: &'static str,
    handlers: Vec<HandlerSpec>,
    faults: mpsc::UnboundedReceiver<WorkerFault>,
    process_id: String,
    blocked_until: Instant,
    cut_off_until: Instant,
    runs: BTreeMap<RunId, HandlerRun>,
}

struct HandlerRun {
    ticket: RunResumeInfo,
    task: Delivery,
    stop_reason: Option<StopReason>,
    state: RunState,
    /// Whether the current stream has been told of `state`.
    is_reported: bool,
}

enum RunState {
    Waiting { expires: Instant },
    Running { ends: Instant },
    Finished(LeaseVerdict),
}

/// How the worker's side has ended the stream.
enum HangUp {
    Broken,
    Goodbye,
}

/// Describes a handler for `queues`. A name that ends with a slash is a pattern.
pub(super) fn handler(queues: &[&str], concurrency: u32, lease: DurationMs) -> HandlerSpec {
    let mut sources = QueueSources { named: BTreeMap::new(), patterns: BTreeMap::new() };
    for &name in queues {
        if name.ends_with('/') {
            sources.patterns.insert(name.into(), SubscriptionPriority::default());
        } else {
            sources.named.insert(queue(name), SubscriptionPriority::default());
        }
    }
    let size = PoolLimits { concurrency, hold: 4 * concurrency, total: None };
    HandlerSpec {
        sources,
        rules: HandlerOptions { size, is_buffered: one_in(2), is_forking: one_in(6), is_draining: false },
        consuming: ConsumeOptions { name: "worker".into(), lease, ..ConsumeOptions::default() },
    }
}

impl Worker {
    /// Returns a worker, and the sender for its faults.
    pub(super) fn new(
        application: Rc<dyn Application>,
        user: &'static str,
        handlers: Vec<HandlerSpec>,
    ) -> (Self, mpsc::UnboundedSender<WorkerFault>) {
        let (sender, faults) = mpsc::unbounded_channel();
        let worker = Self {
            application,
            user,
            handlers,
            faults,
            process_id: new_process_id(),
            blocked_until: Instant::now(),
            cut_off_until: Instant::now(),
            runs: BTreeMap::new(),
        };
        (worker, sender)
    }

    /// Works until the future is dropped.
    pub(super) async fn work(mut self, cluster: Rc<Cluster>) {
        let mut server = cluster.any_server();
        for epoch in 1..=u32::MAX {
            note(format_args!("{} connects to {}", self.process_id, server.name()));
            let worker = &mut self;
            let stream = server.connect(worker.user, move |session| Box::pin(worker.stream(session, epoch)));
            if let Err(failure) = stream.await {
                note(format_args!("{} has lost its stream: {}", self.process_id, failure.message));
            }

            loop {
                sleep(millis(50..300)).await;
                _ = self.run_handlers();
                if self.cut_off_until <= Instant::now() {
                    break;
                }
            }
            server = cluster.server_after(&server);
        }
    }

    async fn stream(&mut self, session: Session, epoch: u32) -> Result<HangUp, Failure> {
        let service = session.service().clone();
        let mut stream =
            WorkerSession::open(session, self.process_id.clone(), epoch, ConsumerOrigin::default())?;
        for (number, handler) in (0..).zip(&self.handlers) {
            stream.set_handler(HandlerId(number), Ok(handler.clone()))?;
        }
        let runs = self.runs.len();
        stream.reserve_resumed_work(&ResumedWork { runs, queues: runs, ..ResumedWork::default() })?;
        for (id, run) in &mut self.runs {
            stream.adopt(*id, &run.ticket, run.stop_reason);
            run.is_reported = false;
            count("worker: lone run resumed", (run.is_running() && run.ticket.was_alone).into());
            count("worker: outcome repeated", matches!(run.state, RunState::Finished(_)).into());
        }

        let ended = tokio::select! {
            ended = self.converse(&mut stream) => ended,
            () = service.stopping() => Err(z4_host::Error::Stopping.into()),
        };
        tokio::spawn(stream.leave(match ended {
            Ok(HangUp::Broken) => DisconnectReason::Broken,
            Ok(HangUp::Goodbye) => DisconnectReason::Goodbye,
            Err(_) => DisconnectReason::Displaced,
        }));
        ended
    }

    async fn converse(&mut self, stream: &mut WorkerSession) -> Result<HangUp, Failure> {
        loop {
            if let Err(broken) = self.run_handlers() {
                return Ok(broken);
            }
            self.runs.iter_mut().for_each(|(id, run)| run.report(*id, stream));

            let wake_at = self.next_event();
            tokio::select! {
                instructions = stream.next(true) => {
                    instructions?.into_iter().for_each(|instruction| self.obey(instruction, stream));
                }
                Some(fault) = self.faults.recv() => {
                    note(format_args!("{}: {fault:?}", self.process_id));
                    match fault {
                        WorkerFault::Block(duration) => self.blocked_until = Instant::now() + duration,
                        WorkerFault::Disconnect => return Ok(HangUp::Broken),
                        WorkerFault::Outage(duration) => {
                            self.cut_off_until = Instant::now() + duration;
                            return Ok(HangUp::Broken);
                        }
                        WorkerFault::Kill => return Ok(self.restart(true)),
                        WorkerFault::Deploy => return Ok(self.say_goodbye()),
                    }
                }
                () = sleep_until(wake_at) => {}
            }
        }
    }

    fn next_event(&self) -> Instant {
        /// The door polls an idle stream at each heartbeat.
        const HEARTBEAT: Duration = Duration::from_millis(1_500);

        let now = Instant::now();
        let of_runs = self.runs.values().filter_map(|run| match run.state {
            RunState::Waiting { expires } => Some(expires),
            RunState::Running { ends } => Some(ends.max(self.blocked_until)),
            RunState::Finished(_) => None,
        });
        of_runs
            .chain((self.blocked_until > now).then_some(self.blocked_until))
            .fold(now + HEARTBEAT, Instant::min)
    }

    /// Ends the handlers whose time has come, and begins those that have a slot. Fails if one crashes the process.
    fn run_handlers(&mut self) -> Result<(), HangUp> {
        let now = Instant::now();
        let is_blocked = now < self.blocked_until;
        let mut used_slots = vec![0; self.handlers.len()];
        for run in self.runs.values_mut() {
            if !is_blocked && matches!(run.state, RunState::Running { ends } if ends <= now) {
                let Some(verdict) = self.application.finish(run.ticket.queue.as_str(), &run.task) else {
                    return Err(self.restart(false));
                };
                run.enter(RunState::Finished(verdict));
            }
            used_slots[run.ticket.handler.0 as usize] += u32::from(run.is_running());
        }

        for (id, run) in &mut self.runs {
            let RunState::Waiting { expires } = run.state else { continue };
            let handler = run.ticket.handler.0 as usize;
            let rules = self.handlers[handler].rules;
            let has_slot = used_slots[handler] < rules.size.concurrency;
            assert!(has_slot || rules.is_buffered, "P13: {id:?} has no slot");

            if run.stop_reason.is_some() || expires <= now {
                run.enter(RunState::Finished(LeaseVerdict::Unsent));
            } else if has_slot && !is_blocked {
                used_slots[handler] += 1;
                let duration = self.application.begin(run.ticket.queue.as_str(), &run.task);
                run.enter(RunState::Running { ends: now + duration });
            }
        }
        Ok(())
    }

    fn restart(&mut self, was_killed: bool) -> HangUp {
        note(format_args!("{} dies", self.process_id));
        let runs = std::mem::take(&mut self.runs);
        for (id, run) in &runs {
            let has_company = runs.iter().any(|(other, run)| other != id && run.is_running());
            self.application.dropped(&run.task, was_killed && run.ticket.was_alone && !has_company);
        }
        self.process_id = new_process_id();
        HangUp::Broken
    }

    /// Exits without waiting for confirmations. The host must still store the outcomes, so only unfinished tasks rerun.
    fn say_goodbye(&mut self) -> HangUp {
        for run in std::mem::take(&mut self.runs).into_values() {
            let is_finished = matches!(run.state, RunState::Finished(_));
            assert!(run.is_reported, "the host has heard of every outcome");
            count("worker: outcome left to the host", is_finished.into());
            if !is_finished {
                self.application.dropped(&run.task, false);
            }
        }
        self.process_id = new_process_id();
        HangUp::Goodbye
    }

    fn obey(&mut self, instruction: WorkerInstruction<Delivery>, stream: &mut WorkerSession) {
        match instruction {
            WorkerInstruction::Begin(id, ticket, task) => {
                tracing::debug!(target: "sim", "{} gets {id:?}: {ticket:?}", self.process_id);
                let state =
                    RunState::Waiting { expires: Instant::now() + Duration::from_millis(READY_WAIT_MAX.0) };
                let run = HandlerRun { ticket, task, stop_reason: None, state, is_reported: true };
                assert!(self.runs.insert(id, run).is_none(), "P13: two runs have the number {id:?}");
            }
            WorkerInstruction::Stop(id, reason) => {
                tracing::debug!(target: "sim", "{} must stop {id:?}: {reason:?}", self.process_id);
                self.runs.entry(id).and_modify(|run| run.stop_reason = Some(reason));
            }
            WorkerInstruction::Confirmed(id) => {
                let run = self.runs.remove(&id).expect("only our own runs are confirmed");
                let RunState::Finished(verdict) = run.state else {
                    panic!("{id:?} is confirmed before its end")
                };
                count("worker: task given back", (verdict == LeaseVerdict::Unsent).into());
                if verdict != LeaseVerdict::Unsent {
                    self.application.confirmed(run.ticket.queue.as_str(), &run.task, &verdict);
                }
            }
            WorkerInstruction::Lost(id) | WorkerInstruction::Abandon(id) => drop(self.runs.remove(&id)),
            WorkerInstruction::Ended(id) => {
                panic!("the server has ended a healthy handler: {:?}", stream.take_failure(id))
            }
            WorkerInstruction::Warning(text) => note(format_args!("{} is warned: {text}", self.process_id)),
            WorkerInstruction::Ready(_)
            | WorkerInstruction::Leaderless(..)
            | WorkerInstruction::Paused(_)
            | WorkerInstruction::AckRefused(_) => {}
        }
    }
}

impl HandlerRun {
    fn is_running(&self) -> bool {
        matches!(self.state, RunState::Running { .. })
    }

    fn enter(&mut self, state: RunState) {
        self.state = state;
        self.is_reported = false;
    }

    fn report(&mut self, id: RunId, stream: &mut WorkerSession) {
        if std::mem::replace(&mut self.is_reported, true) {
            return;
        }
        match &self.state {
            RunState::Waiting { .. } => {}
            RunState::Running { .. } => stream.begun(id),
            RunState::Finished(verdict) => stream
                .finished(id, verdict.clone(), AttemptReport::default(), Arc::new(()))
                .expect("a few outcomes fit into the pool"),
        }
    }
}

fn new_process_id() -> String {
    format!("worker-{:08x}", random() as u32)
}
