//! The host's side of a worker's stream: a real [`Dispatcher`], driven as `z4-service` drives it.
//!
//! It stands still while its host is frozen, and is lost when that dies. The leader then notices after two seconds, as
//! it does with a real connection between hosts.

use std::collections::BTreeMap;

use z4_task_shard::{
    ConsumerId, ConsumerOptions, Delivery, DisconnectReason, LeaseRecall, TaskProposal, WriteRequest,
    answer_of, arrived, settlement_of, stop_of,
};
use z4_tasks::LeaseOwner;
use z4_tasks::command::{AttemptReport, Command, LeaseVerdict};
use z4_types::{DurationMs, Millis, QueueName};
use z4_worker::dispatch::{
    Dispatcher, FinishedRun, HandlerId, HandlerOptions, LeaderRequest, RetryCause, RunId, RunOutcome,
    RunResumeInfo, SubscriptionKey, WorkerInstruction,
};
use z4_worker::{StopReason, SubscriptionPriority};

use super::ClusterSimulation;
use super::oracle::AttemptOracle;
use super::process::{HostMessage, Inbox, Sink};
use crate::calls::settled;
use crate::checks::CheckResult;
use crate::client::CREDIT_BYTES;

/// How long a host needs to notice that another one is silent.
const HOST_SILENCE: DurationMs = DurationMs(2_000);
/// How long a host goes on storing outcomes after a stream has ended.
const LEAVE_WAIT: DurationMs = DurationMs(1_000);

/// What a worker says about itself.
#[derive(Clone)]
pub(super) struct WorkerHello {
    pub(super) number: u64,
    pub(super) id: String,
    pub(super) epoch: u32,
    pub(super) rules: HandlerOptions,
    /// The queues of each handler.
    pub(super) handlers: Vec<Vec<QueueName>>,
    pub(super) lease: DurationMs,
}

/// What a worker says about a run.
pub(super) enum RunReport {
    Begun(RunId),
    Finished(RunId, LeaseVerdict, DurationMs),
}

/// One life of a host.
#[derive(Clone, Copy)]
pub(super) struct Host {
    pub(super) at: usize,
    life: u64,
}

/// A consumer or a batch of settlements at a leader.
struct Call {
    leader: Host,
    consumer: ConsumerId,
    inbox: Inbox<HostMessage>,
    heard_at: Millis,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The worker has left, and the host does not know it yet.
    Cut,
    LeavingUntil(Millis),
    Over,
}

/// See the documentation of the module.
pub(super) struct Stream {
    pub(super) host: Host,
    /// When the host last ran.
    pub(super) heard_at: Millis,
    phase: Phase,
    opening: WorkerHello,
    dispatcher: Dispatcher<Delivery, LeaseVerdict>,
    to_host: Vec<RunReport>,
    to_worker: Vec<WorkerInstruction<Delivery>>,
    consumers: BTreeMap<SubscriptionKey, Call>,
    batches: BTreeMap<SubscriptionKey, Call>,
    calls: u64,
}

impl Host {
    fn is_alive(self, world: &ClusterSimulation) -> bool {
        world.nodes[self.at].is_up() && world.nodes[self.at].lives == self.life
    }

    fn answers(self, world: &ClusterSimulation) -> bool {
        self.is_alive(world) && world.answers(self.at)
    }

    fn write(self, world: &mut ClusterSimulation, write: WriteRequest) {
        if self.is_alive(world) {
            world.write_to(self.at, write);
        }
    }
}

impl Call {
    fn mail(&mut self, world: &ClusterSimulation) -> Vec<HostMessage> {
        let mut mail = self.inbox.take();
        if self.leader.answers(world) {
            self.heard_at = world.now_ms();
        } else if self.heard_at + HOST_SILENCE <= world.now_ms() {
            mail.push(HostMessage::Closed);
        }
        mail
    }
}

/// For the worker.
impl Stream {
    pub(super) fn open(world: &ClusterSimulation, at: usize, opening: WorkerHello) -> Self {
        let mut dispatcher = Dispatcher::new(opening.epoch);
        for (number, queues) in (0..).zip(&opening.handlers) {
            let queues =
                queues.iter().map(|queue| (queue.clone(), SubscriptionPriority::default())).collect();
            dispatcher.set_handler(HandlerId(number), opening.rules);
            dispatcher.set_queues(HandlerId(number), &queues, world.now_ms());
        }
        Self {
            host: Host { at, life: world.nodes[at].lives },
            heard_at: world.now_ms(),
            phase: Phase::Open,
            opening,
            dispatcher,
            to_host: Vec::new(),
            to_worker: Vec::new(),
            consumers: BTreeMap::new(),
            batches: BTreeMap::new(),
            calls: 0,
        }
    }

    pub(super) fn adopt(
        &mut self,
        run: RunId,
        ticket: &RunResumeInfo,
        told: Option<StopReason>,
        now: Millis,
    ) {
        self.dispatcher.adopt(run, ticket, told, now);
    }

    pub(super) fn say(&mut self, said: RunReport) {
        self.to_host.push(said);
    }

    pub(super) fn read(&mut self) -> Vec<WorkerInstruction<Delivery>> {
        std::mem::take(&mut self.to_worker)
    }

    /// Breaks the connection.
    pub(super) fn cut(&mut self) {
        self.to_host.clear();
        if self.phase == Phase::Open {
            self.phase = Phase::Cut;
        }
    }

    /// Returns whether the host has sent the worker on.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.phase, Phase::LeavingUntil(_))
    }

    pub(super) fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }
}

/// On the host.
impl Stream {
    pub(super) fn act(&mut self, world: &mut ClusterSimulation, truth: &AttemptOracle) -> CheckResult {
        let now = world.now_ms();
        if !self.host.answers(world) {
            if self.heard_at + HOST_SILENCE <= now {
                self.depart(world, DisconnectReason::Displaced);
                self.phase = if self.host.is_alive(world) { self.phase } else { Phase::Over };
            }
            return Ok(());
        }
        self.heard_at = now;

        match self.phase {
            Phase::Cut => self.leave(world, DisconnectReason::Broken),
            Phase::Open if self.dispatcher.unreachable(now, || false).is_some() => {
                self.leave(world, DisconnectReason::Displaced)
            }
            Phase::LeavingUntil(until) if until <= now => self.phase = Phase::Over,
            _ => {}
        }
        self.hear_worker(now);
        self.hear_leaders(world, truth)?;

        // Only when the dispatcher asks for it, so that a missing timer shows as work that is never done.
        if self.dispatcher.timer().is_some_and(|at| at <= now) {
            let effects = self.dispatcher.step(now);
            self.to_worker.extend(effects.instructions);
            for (key, request) in effects.requests {
                self.carry_out(key, request, world);
            }
        }
        Ok(())
    }

    fn hear_worker(&mut self, now: Millis) {
        for said in self.to_host.drain(..) {
            match said {
                RunReport::Begun(run) => self.dispatcher.begun(run),
                RunReport::Finished(run, outcome, took) => {
                    let ending = match outcome {
                        LeaseVerdict::Ack => RunOutcome::Done,
                        LeaseVerdict::Unsent => RunOutcome::Unstarted,
                        _ => RunOutcome::NotDone,
                    };
                    let run_micros = took.0 * 1_000 + 1;
                    self.dispatcher.finished(run, FinishedRun { ending, run_micros, outcome, bytes: 0 }, now);
                }
            }
        }
    }

    fn hear_leaders(&mut self, world: &mut ClusterSimulation, truth: &AttemptOracle) -> CheckResult {
        let now = world.now_ms();
        let mail = Vec::from_iter(self.consumers.iter_mut().map(|(key, call)| (*key, call.mail(world))));
        for (key, mail) in
            mail.into_iter().flat_map(|(key, all)| all.into_iter().map(move |mail| (key, mail)))
        {
            match mail {
                HostMessage::Tasks(_, tasks) => {
                    for Delivery { pick, body, .. } in &tasks {
                        world.note(format_args!("worker {} gets {pick:?} {:?}", self.opening.id, body.care));
                        truth.counted(pick.id, pick.failures)?;
                    }
                    self.dispatcher.delivered(key, tasks.into_iter().map(arrived).collect(), now);
                }
                HostMessage::Recall(_, LeaseRecall::Paused) => self.dispatcher.paused(key),
                HostMessage::Recall(_, LeaseRecall::Revoked(leases)) => {
                    world.note(format_args!("worker {} loses {leases:?}", self.opening.id));
                    for (token, why) in leases {
                        self.dispatcher.revoked(key, token, stop_of(why), now);
                    }
                }
                HostMessage::Closed | HostMessage::Settled(_) => {
                    self.close(key, world, DisconnectReason::Displaced)
                }
            }
        }

        self.batches.retain(|key, call| {
            let answers = match call.mail(world).into_iter().next() {
                None => return true,
                Some(HostMessage::Settled(Ok(outcome))) => {
                    Ok(settled(outcome).iter().map(answer_of).collect())
                }
                Some(_) => Err(RetryCause::Outage),
            };
            self.dispatcher.answered(*key, answers, now);
            false
        });
        Ok(())
    }

    fn carry_out(
        &mut self,
        key: SubscriptionKey,
        request: LeaderRequest<LeaseVerdict>,
        world: &mut ClusterSimulation,
    ) {
        world.note(format_args!("worker {} #{}: {request:?}", self.opening.id, self.opening.epoch));
        let now = world.now_ms();
        let lease = self.opening.lease;
        match (request, self.consumers.get(&key).map(|call| (call.leader, call.consumer))) {
            (LeaderRequest::Open { queue, held }, _) => {
                let Some(call) = self.call(world) else {
                    return self.dispatcher.disconnected(key, RetryCause::Outage, now);
                };
                let Call { leader, consumer, .. } = call;
                let name = format!("{}/{}", self.opening.id, key.handler.0);
                let owner = LeaseOwner::of(&queue, &name);
                let terms = ConsumerOptions {
                    owner,
                    epoch: consumer.0,
                    held,
                    is_managed: true,
                    ..ConsumerOptions::default()
                };
                let sink = Box::new(Sink(key.subscription, call.inbox.clone()));

                leader.write(world, WriteRequest::Open { consumer, queue, name, lease, terms, sink });
                leader.write(world, WriteRequest::Credit { consumer, tasks: 0, bytes: CREDIT_BYTES });
                self.consumers.insert(key, call);
                self.dispatcher.opened(key, lease);
            }
            (LeaderRequest::Settle(verdicts), _) => {
                let Some(call) = self.call(world) else {
                    return self.dispatcher.answered(key, Err(RetryCause::Outage), now);
                };
                let convert = |(held, verdict)| {
                    settlement_of(held, verdict, lease, |outcome| (outcome, AttemptReport::default()))
                };
                let command = Command::Settle(verdicts.into_iter().map(convert).collect());

                call.leader.write(
                    world,
                    WriteRequest::Propose(TaskProposal::new(
                        &command,
                        call.inbox.reply(HostMessage::Settled),
                        None,
                    )),
                );
                self.batches.insert(key, call);
            }
            (LeaderRequest::Credit(tasks), Some((leader, consumer))) => {
                leader.write(world, WriteRequest::Credit { consumer, tasks, bytes: 0 });
            }
            (LeaderRequest::Drain, Some((leader, consumer))) => {
                leader.write(world, WriteRequest::Close { consumer })
            }
            (LeaderRequest::Leave, _) => self.close(key, world, DisconnectReason::Goodbye),
            (LeaderRequest::Credit(_) | LeaderRequest::Drain, None) => {}
        }
    }

    /// Begins a call to the leader, if there is one. Its number is unique, and grows with the worker's epoch.
    fn call(&mut self, world: &ClusterSimulation) -> Option<Call> {
        let at = world.task_leader()?;
        self.calls += 1;
        Some(Call {
            leader: Host { at, life: world.nodes[at].lives },
            consumer: ConsumerId(
                (self.opening.number + 1) << 56 | u64::from(self.opening.epoch) << 32 | self.calls,
            ),
            inbox: Inbox::default(),
            heard_at: world.now_ms(),
        })
    }

    fn leave(&mut self, world: &mut ClusterSimulation, how: DisconnectReason) {
        self.depart(world, how);
        self.dispatcher.close();
        self.phase = Phase::LeavingUntil(world.now_ms() + LEAVE_WAIT);
    }

    fn depart(&mut self, world: &mut ClusterSimulation, how: DisconnectReason) {
        while let Some(&key) = self.consumers.keys().next() {
            self.close(key, world, how);
        }
    }

    fn close(&mut self, key: SubscriptionKey, world: &mut ClusterSimulation, how: DisconnectReason) {
        if let Some(Call { leader, consumer, .. }) = self.consumers.remove(&key) {
            leader.write(world, WriteRequest::Leave { consumer, how });
            self.dispatcher.disconnected(key, RetryCause::Outage, world.now_ms());
        }
    }
}
