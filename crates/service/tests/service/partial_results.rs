//! A shard can do only part of a command. The service must finish the rest, or say that it is left.

use std::assert_matches;

use z4_service::Session;
use z4_tasks::RequeueState;
use z4_tasks::command::{NewTask, OnKeyConflict, TargetTask, UniqueKey};
use z4_testkit::until;
use z4_types::RequestId;

use super::{deadline, on_a_host, push, queue};

/// Reading a large task this many times takes three work budgets.
const READS: usize = 400;
/// Cancelling this many large tasks takes two work budgets.
const LARGE_TASKS: usize = 60;

fn large(task: NewTask) -> NewTask {
    NewTask { payload: vec![b'x'; 900_000].into(), ..task }
}

fn keyed(number: usize) -> NewTask {
    let key =
        UniqueKey { name: number.to_string(), on_conflict: OnKeyConflict::Replace, ..UniqueKey::default() };
    NewTask { key: Some(Box::new(key)), group: Some("g".into()), ..NewTask::default() }
}

async fn push_large_tasks(session: &Session) -> Vec<TargetTask> {
    let mut targets = Vec::new();
    for number in 0..LARGE_TASKS {
        targets.push(TargetTask::id(push(session, "mail", large(keyed(number))).await, None));
    }
    targets
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_over_the_budget_is_finished() {
    on_a_host(async |session| {
        let targets = push_large_tasks(session).await;

        let results = session.call_until(deadline()).tasks().cancel(targets).await;
        assert_eq!(results.expect("answers").iter().flatten().count(), LARGE_TASKS);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_over_the_budget_is_finished() {
    on_a_host(async |session| {
        let id = push(session, "mail", large(NewTask::default())).await;
        let line = serde_json::json!({ "id": id.to_string(), "queue": "mail", "state": "waiting" });
        let lines = vec![line.to_string(); READS];

        let results =
            session.call_until(deadline()).recovery().import_tasks(queue("mail"), None, &lines).await;
        assert_eq!(results.expect("answers").iter().flatten().count(), READS);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_over_the_budget_is_finished_if_it_has_a_request_id() {
    on_a_host(async |session| {
        push_large_tasks(session).await;
        let tasks = Vec::from_iter((0..LARGE_TASKS).map(keyed));

        let made =
            session.call_until(deadline()).tasks().push(queue("mail"), Some(RequestId(1)), &tasks).await;
        assert_eq!(made.expect("answers").iter().flatten().count(), tasks.len());
        let stats = session.call().queues().counts(&queue("mail")).await.expect("answers").stats;
        assert_eq!(
            (stats.waiting, stats.cancelled, stats.bytes),
            (LARGE_TASKS as u64, LARGE_TASKS as u64, 0)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requeue_fails_if_a_task_stays_for_its_dependent() {
    on_a_host(async |session| {
        let awaited = push(session, "mail", NewTask::default()).await;
        push(session, "mail", NewTask::default()).await;
        push(session, "other", NewTask { after: [awaited].into(), ..NewTask::default() }).await;

        let mail = queue("mail");
        session.call().queues().start_requeue(&mail, Some(queue("other")), None).await.expect("starts");
        let requeue = until("the requeue ends", async || {
            session.call().queues().setup(&mail).await.ok()?.config.requeues.pop_if(|last| !last.is_running())
        })
        .await;
        assert_eq!(requeue.moved, 1);
        assert_matches!(requeue.state, RequeueState::Failed(_));
    })
    .await;
}
