//! A worker process with one `Work` stream. Like the client libraries, it stays with its host until the stream ends,
//! and then resumes its runs on the next host.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use tokio::time::{Instant, sleep, sleep_until};
use z4_service::{ConsumeOptions, Delivery, HandlerSpec, QueueSources, Session, WorkerSession};
use z4_task_shard::{ConsumerOrigin, DisconnectReason};
use z4_tasks::command::{AttemptReport, LeaseVerdict};
use z4_types::Failure;
use z4_worker::dispatch::{HandlerId, HandlerOptions, RunId, RunResumeInfo, WorkerInstruction};
use z4_worker::{PoolLimits, StopReason, SubscriptionPriority};

use super::ledger::{Ledger, TaskNumber};
use super::{DEAD_LETTERS, FOLLOW_UPS, JOBS, LEASE, Workload, queue, tenant_of};
use crate::world::{millis, note, one_in};

struct Worker<'a> {
    ledger: &'a Ledger,
    handler: HandlerSpec,
    runs: BTreeMap<RunId, HandlerRun>,
}

struct HandlerRun {
    ticket: RunResumeInfo,
    task: TaskNumber,
    delivery: u32,
    ends: Instant,
    stop_reason: Option<StopReason>,
    /// Set once the handler has returned.
    verdict: Option<LeaseVerdict>,
}

pub(super) async fn work(workload: Rc<Workload>) {
    let mut worker = Worker { ledger: &workload.ledger, handler: random_handler(), runs: BTreeMap::new() };
    let mut server = workload.cluster.any_server();
    for epoch in 1.. {
        note(format_args!("the worker connects to {}", server.name()));
        let worker = &mut worker;
        if let Err(failure) =
            server.connect(tenant_of(JOBS), move |session| Box::pin(worker.stream(session, epoch))).await
        {
            note(format_args!("the worker's stream has ended: {}", failure.message));
        }
        sleep(millis(50..300)).await;
        server = workload.cluster.server_after(&server);
    }
}

fn random_handler() -> HandlerSpec {
    let mut sources = QueueSources { named: BTreeMap::new(), patterns: BTreeMap::new() };
    if one_in(3) {
        sources.patterns.insert(format!("{}/", tenant_of(JOBS)), SubscriptionPriority::default());
    } else {
        sources.named.extend(
            [JOBS, FOLLOW_UPS, DEAD_LETTERS].map(|name| (queue(name), SubscriptionPriority::default())),
        );
    }
    let size = PoolLimits { concurrency: 8, hold: 16, total: None };
    HandlerSpec {
        sources,
        rules: HandlerOptions { size, is_buffered: false, is_forking: false, is_draining: false },
        consuming: ConsumeOptions { name: "worker".into(), lease: LEASE },
    }
}

impl Worker<'_> {
    async fn stream(&mut self, session: Session, epoch: u32) -> Result<(), Failure> {
        let service = session.service().clone();
        let mut stream = WorkerSession::open(session, "worker-1".into(), epoch, ConsumerOrigin::default())?;
        stream.set_handler(HandlerId(1), Ok(self.handler.clone()))?;
        stream.reserve_adoptions(self.runs.len(), self.runs.len())?;
        for (id, run) in &self.runs {
            stream.adopt(*id, &run.ticket, run.stop_reason);
            run.report(*id, &mut stream);
        }

        let ended = tokio::select! {
            ended = self.converse(&mut stream) => ended,
            () = service.stopping() => Ok(()),
        };
        tokio::spawn(stream.leave(DisconnectReason::Displaced));
        ended
    }

    async fn converse(&mut self, stream: &mut WorkerSession) -> Result<(), Failure> {
        loop {
            let next_to_end =
                self.runs.iter_mut().filter(|(_, run)| run.verdict.is_none()).min_by_key(|(_, run)| run.ends);
            let handler_returns = async {
                let (id, run) = next_to_end?;
                sleep_until(run.ends).await;
                Some(*id)
            };
            tokio::select! {
                instructions = stream.next(true) => {
                    instructions?.into_iter().for_each(|instruction| self.obey(instruction, stream));
                }
                Some(id) = handler_returns => {
                    let run = self.runs.get_mut(&id).expect("was just found");
                    run.verdict = Some(self.ledger.handle(run.task));
                    run.report(id, stream);
                }
            }
        }
    }

    fn obey(&mut self, instruction: WorkerInstruction<Delivery>, stream: &mut WorkerSession) {
        match instruction {
            WorkerInstruction::Begin(id, ticket, delivery) => {
                let task = self.ledger.check_delivery(ticket.queue.as_str(), &delivery);
                // Some runs outlast their lease, so that the host has to extend it.
                let duration = if one_in(30) { millis(2_000..6_000) } else { millis(0..300) };
                self.runs.insert(
                    id,
                    HandlerRun {
                        ticket,
                        task,
                        delivery: delivery.pick.deliveries,
                        ends: Instant::now() + duration,
                        stop_reason: None,
                        verdict: None,
                    },
                );
                stream.begun(id);
            }
            WorkerInstruction::Stop(id, reason) => {
                self.runs.entry(id).and_modify(|run| run.stop_reason = Some(reason));
            }
            WorkerInstruction::Confirmed(id) => {
                let run = self.runs.remove(&id).expect("only our own runs are confirmed");
                self.ledger.confirm(
                    run.task,
                    run.delivery,
                    &run.verdict.expect("only finished runs are confirmed"),
                );
            }
            WorkerInstruction::Lost(id) | WorkerInstruction::Abandon(id) => drop(self.runs.remove(&id)),
            WorkerInstruction::Ended(id) => {
                panic!("the server has ended a healthy handler: {:?}", stream.take_failure(id))
            }
            WorkerInstruction::Warning(text) => note(format_args!("the worker is warned: {text}")),
            WorkerInstruction::Ready(_) | WorkerInstruction::Paused(_) => {}
        }
    }
}

impl HandlerRun {
    fn report(&self, id: RunId, stream: &mut WorkerSession) {
        if let Some(verdict) = &self.verdict {
            stream
                .finished(id, verdict.clone(), AttemptReport::default(), Arc::new(()))
                .expect("a few outcomes fit into the pool");
        }
    }
}
