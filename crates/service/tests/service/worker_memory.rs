//! A worker's stream while the host is short of memory for streams.

use z4_service::{
    ClaimPurpose, ConsumeOptions, HandlerSpec, LeaseRequest, PoolKind, QueueSources, WorkerSession,
};
use z4_tasks::command::NewTask;
use z4_testkit::TIMEOUT;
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
