//! A worker's stream while the host is short of memory for streams.

use z4_service::{
    ClaimPurpose, ConsumeOptions, HandlerSpec, LeaseRequest, PoolKind, QueueSources, WorkerSession,
};
use z4_tasks::command::NewTask;
use z4_testkit::{TIMEOUT, until};
use z4_worker::dispatch::{HandlerId, HandlerOptions, WorkerInstruction};
use z4_worker::{PoolLimits, SubscriptionPriority};

use crate::{deadline, on_a_host, push, queue};

async fn until_told(
    worker: &mut WorkerSession,
    is_wanted: fn(&WorkerInstruction<z4_service::Delivery>) -> bool,
) {
    let told =
        async { while !worker.next(true).await.expect("the stream stays open").iter().any(is_wanted) {} };
    tokio::time::timeout(TIMEOUT, told).await.expect("the instruction comes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_worker_leaves_tasks_to_others_and_resumes_later() {
    on_a_host(async |session| {
        let size = PoolLimits { concurrency: 1, hold: 1, total: None };
        let handler = HandlerSpec {
            sources: QueueSources {
                named: [(queue("mail"), SubscriptionPriority::default())].into(),
                patterns: [].into(),
            },
            rules: HandlerOptions { size, is_buffered: false, is_forking: false, is_draining: false },
            consuming: ConsumeOptions::default(),
        };
        let mut worker =
            WorkerSession::open(session.clone(), "worker".into(), 1, Default::default()).expect("opens");
        worker.set_handler(HandlerId(1), Ok(handler)).expect("is valid");
        until_told(&mut worker, |told| matches!(told, WorkerInstruction::Ready(_))).await;

        let pool = session.service().pool(PoolKind::StreamMemory);
        let mut ballast = pool.nothing(session.claim().to(ClaimPurpose::Load));
        ballast.force(pool.total());
        push(session, "mail", NewTask::default()).await;
        until_told(&mut worker, |told| matches!(told, WorkerInstruction::Warning(_))).await;

        let poll = LeaseRequest { wait: TIMEOUT, ..LeaseRequest::new(queue("mail")) };
        let leased = session.call_until(deadline()).tasks().lease(poll).await.expect("leases");
        assert_eq!(Vec::from_iter(leased.iter().map(|task| task.pick.deliveries)), [1]);

        drop(ballast);
        push(session, "mail", NewTask::default()).await;
        until_told(&mut worker, |told| matches!(told, WorkerInstruction::Begin(..))).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credit_that_was_withheld_for_one_queue_comes_back_for_the_others_of_its_group() {
    const SLOTS: usize = 32;

    on_a_host(async |session| {
        let size = PoolLimits { concurrency: SLOTS as u32, hold: SLOTS as u32, total: None };
        let named = ["mail", "sms"].map(|name| (queue(name), SubscriptionPriority::default())).into();
        let handler = HandlerSpec {
            sources: QueueSources { named, patterns: [].into() },
            rules: HandlerOptions { size, is_buffered: false, is_forking: false, is_draining: false },
            consuming: ConsumeOptions::default(),
        };
        let mut worker =
            WorkerSession::open(session.clone(), "worker".into(), 1, Default::default()).expect("opens");
        worker.set_handler(HandlerId(1), Ok(handler)).expect("is valid");
        until_told(&mut worker, |told| matches!(told, WorkerInstruction::Ready(_))).await;
        let fill = async |name, count| {
            let tasks = vec![NewTask::default(); count];
            session.call().tasks().push(queue(name), None, &tasks).await.expect("is pushed");
        };

        // All credit is used for tasks of `mail`, which are given back and go to another consumer.
        let (pool, claim) =
            (session.service().pool(PoolKind::StreamMemory), session.claim().to(ClaimPurpose::Load));
        let mut ballast = pool.nothing(claim);
        ballast.force(pool.total());
        fill("mail", SLOTS).await;
        let are_all_leased = async || {
            let counts = session.call().queues().counts(&queue("mail")).await.expect("counts");
            counts.stats.leased == SLOTS as u64
        };
        until("the credit is used", are_all_leased).await;
        let take_all = async {
            let mut taken = 0;
            while taken < SLOTS {
                let poll = LeaseRequest { tasks: 100, wait: TIMEOUT, ..LeaseRequest::new(queue("mail")) };
                taken += session.call_until(deadline()).tasks().lease(poll).await.expect("leases").len();
            }
        };
        tokio::select! {
            () = take_all => {}
            () = until_told(&mut worker, |told| matches!(told, WorkerInstruction::Begin(..))) => {
                panic!("a task has begun without memory")
            }
        }

        // At first there is room for only some of the slots.
        ballast.shrink(pool.total());
        while pool.has_room_within(claim, 1, 80) {
            ballast.force(pool.total() / 200);
        }
        fill("sms", 1).await;
        until_told(&mut worker, |told| matches!(told, WorkerInstruction::Begin(..))).await;

        drop(ballast);
        fill("sms", SLOTS).await;
        let mut begun = 1;
        while begun < SLOTS {
            let told = tokio::time::timeout(TIMEOUT, worker.next(true)).await;
            let told = told.unwrap_or_else(|_| panic!("only {begun} slots are used")).expect("stays open");
            begun += told.iter().filter(|told| matches!(told, WorkerInstruction::Begin(..))).count();
        }
    })
    .await;
}
