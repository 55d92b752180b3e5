//! A worker with hundreds of queues.

use std::sync::Arc;

use futures_util::future::join_all;
use z4_service::{ConsumeOptions, HandlerSpec, QueueSources, WorkerSession};
use z4_task_shard::DisconnectReason;
use z4_tasks::command::{LeaseVerdict, NewTask};
use z4_testkit::{TIMEOUT, until};
use z4_worker::dispatch::{HandlerId, HandlerOptions, WorkerInstruction};
use z4_worker::{PoolLimits, SubscriptionPriority};

use crate::{on_a_host, push, queue};

const QUEUES: usize = 200;
const SLOTS: u32 = 16;
/// More acks than fit into one call.
const LATE_ACKS: usize = 1_500;

/// Fills each queue with a task, and returns how many are leased when all slots of a worker are taken.
async fn leases_for_busy_slots(sources: QueueSources) -> u64 {
    let mut leases = 0;
    on_a_host(async |session| {
        let names = Vec::from_iter((0..QUEUES).map(|at| format!("t/{at}")));
        join_all(names.iter().map(|name| push(session, name, NewTask::default()))).await;

        let size = PoolLimits { concurrency: SLOTS, hold: 256, total: None };
        let rules = HandlerOptions { size, is_buffered: false, is_forking: false, is_draining: false };
        let handler = HandlerSpec { sources, rules, consuming: ConsumeOptions::default() };
        let mut worker =
            WorkerSession::open(session.clone(), "worker".into(), 1, Default::default()).expect("opens");
        worker.set_handler(HandlerId(1), Ok(handler)).expect("is valid");

        let (mut runs, mut confirmed) = (Vec::new(), 0);
        while confirmed < QUEUES {
            let told = tokio::time::timeout(TIMEOUT, worker.next(true)).await.expect("no queue is forgotten");
            for instruction in told.expect("the stream stays open") {
                match instruction {
                    WorkerInstruction::Begin(run, ..) => runs.push(run),
                    WorkerInstruction::Confirmed(_) => confirmed += 1,
                    _ => {}
                }
            }

            if leases == 0 && runs.len() == SLOTS as usize {
                // This entry comes after all leases that the credit so far has caused.
                push(session, "other", NewTask::default()).await;
                let page = session.call().queues().list(&[], "t/", "", QUEUES).await.expect("lists");
                leases = page.queues.iter().map(|(.., stats)| stats.leased).sum();
            }
            if leases > 0 {
                for run in runs.drain(..) {
                    worker
                        .finished(run, LeaseVerdict::Ack, Default::default(), Arc::new(()))
                        .expect("has room");
                }
            }
        }
    })
    .await;
    leases
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_leases_for_its_slots_and_not_for_each_of_its_queues() {
    let priority = SubscriptionPriority::default();
    let pattern = QueueSources { named: [].into(), patterns: [("t/".to_owned(), priority)].into() };
    let named = (0..QUEUES).map(|at| (queue(&format!("t/{at}")), priority)).collect();
    for sources in [pattern, QueueSources { named, patterns: [].into() }] {
        assert_eq!(leases_for_busy_slots(sources).await, u64::from(SLOTS));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_joins_a_group_with_credit_does_not_fetch_the_tasks_of_its_late_acks() {
    on_a_host(async |session| {
        let open = |epoch| {
            WorkerSession::open(session.clone(), "worker".into(), epoch, Default::default()).expect("opens")
        };
        let handler = |names: &[&str]| {
            let named = names.iter().map(|name| (queue(name), SubscriptionPriority::default())).collect();
            let size = PoolLimits { concurrency: 2 * LATE_ACKS as u32, hold: 10_000, total: None };
            let rules = HandlerOptions { size, is_buffered: false, is_forking: false, is_draining: false };
            let sources = QueueSources { named, patterns: [].into() };
            Ok(HandlerSpec { sources, rules, consuming: ConsumeOptions::default() })
        };
        let next = async |worker: &mut WorkerSession| {
            tokio::time::timeout(TIMEOUT, worker.next(true)).await.expect("is told").expect("stays open")
        };
        let tickets_in = |told: Vec<WorkerInstruction<_>>| {
            told.into_iter().filter_map(|instruction| match instruction {
                WorkerInstruction::Begin(run, ticket, _) => Some((run, ticket)),
                _ => None,
            })
        };

        // The first stream begins the tasks, and loses their leases.
        for _ in 0..LATE_ACKS / 100 {
            let tasks = vec![NewTask::default(); 100];
            session.call().tasks().push(queue("late"), None, &tasks).await.expect("is pushed");
        }
        let (mut first, mut runs) = (open(1), Vec::new());
        first.set_handler(HandlerId(1), handler(&["late"])).expect("is valid");
        while runs.len() < LATE_ACKS {
            runs.extend(tickets_in(next(&mut first).await));
        }
        first.leave(DisconnectReason::Silent).await;
        let has_no_leases = async || {
            let page = session.call().queues().list(&[], "late", "", 1).await.expect("lists");
            page.queues.iter().all(|(.., stats)| stats.leased == 0)
        };
        until("the leases have ended", has_no_leases).await;

        // The group of the second stream has credit before the runs end.
        let mut second = open(2);
        second.set_handler(HandlerId(1), handler(&["a", "b"])).expect("is valid");
        for (run, ticket) in &runs {
            second.adopt(*run, ticket, None);
        }
        push(session, "a", NewTask::default()).await;
        while tickets_in(next(&mut second).await).count() == 0 {}

        second.set_handler(HandlerId(1), handler(&["a", "b", "late"])).expect("is valid");
        for (run, _) in &runs {
            second.finished(*run, LeaseVerdict::Ack, Default::default(), Arc::new(())).expect("has room");
        }
        push(session, "late", NewTask::default()).await;

        let again = loop {
            if let Some((_, ticket)) = tickets_in(next(&mut second).await).next() {
                break runs.iter().any(|(_, old)| old.id == ticket.id);
            }
        };
        assert!(!again, "a task that has succeeded runs again");
    })
    .await;
}
