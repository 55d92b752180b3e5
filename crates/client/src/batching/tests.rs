//! Tests of concurrent creates. The server holds the first call, so that the next ones share a batch.

use std::pin::Pin;
use std::task::{Context, Waker};

use tokio::task::JoinHandle;
use z4_types::TaskId;

use super::*;
use crate::fake_server::{Create, FakeServer};
use crate::{Client, CreatedTask, Error, NewTask};

type Making = Pin<Box<dyn Future<Output = Result<CreatedTask, Error>> + Send>>;

/// Begins a create, whose request id is `name`.
fn begin(client: &Client, queue: &'static str, name: &'static str) -> Making {
    let client = client.clone();
    let mut making: Making =
        Box::pin(async move { client.make(queue, NewTask::new("x").request_id(name)).await });
    assert!(making.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    making
}

/// Returns a server, a client, and a create in the queue `q` that is not answered yet.
async fn busy() -> (FakeServer, Client, (JoinHandle<Result<CreatedTask, Error>>, Create)) {
    let mut fake = FakeServer::start().await;
    let client = Client::connect([fake.address.as_str()]).expect("address");
    let first = tokio::spawn(begin(&client, "q", "first"));
    let call = fake.creates.recv().await.expect("a lone task is sent as it is");
    (fake, client, (first, call))
}

fn names(request: &v1::BatchCreateTasksRequest) -> Vec<&str> {
    request.tasks.iter().map(|task| task.request_id.as_str()).collect()
}

fn done(id: u128) -> Result<v1::CreateTaskResponse, Status> {
    Ok(v1::CreateTaskResponse { id: TaskId(id).to_string(), ..Default::default() })
}

#[tokio::test]
async fn concurrent_creates_share_a_request_and_each_gets_its_own_answer() {
    let (mut fake, client, _first) = busy().await;
    let [new, old, taken, wrong] = ["a", "b", "c", "d"].map(|name| tokio::spawn(begin(&client, "q", name)));
    let batch = fake.batches.recv().await.expect("it does not wait for the first call for ever");
    assert_eq!((names(&batch.request), batch.request.request_id.as_str()), (vec!["a", "b", "c", "d"], ""));
    let refusal = Failure::new(ErrorKind::AlreadyExists, reason::KEY_TAKEN, "taken").with_task(TaskId(9));
    let mistake = |field| Failure::invalid(field, reason::FIELD_INVALID, "too high");
    batch.answer(Ok(v1::BatchCreateTasksResponse {
        ids: vec![TaskId(1).to_string(), TaskId(2).to_string(), String::new(), String::new()],
        existed: vec![1],
        errors: vec![refusal.to_item(2), mistake("tasks[3].priority").to_item(3)],
        ..Default::default()
    }));
    assert_eq!(new.await.expect("no panic"), Ok(CreatedTask { id: TaskId(1), existed: false }));
    assert_eq!(old.await.expect("no panic"), Ok(CreatedTask { id: TaskId(2), existed: true }));
    assert_eq!(taken.await.expect("no panic"), Err(refusal.into()));
    fake.creates.recv().await.expect("it is sent alone").answer(Err(mistake("task.priority").to_status()));
    assert_eq!(wrong.await.expect("no panic"), Err(mistake("task.priority").into()));
}

#[tokio::test]
async fn a_create_that_is_cancelled_is_not_sent_and_does_not_harm_the_others() {
    let (mut fake, client, _first) = busy().await;
    let [early, late, patient] = ["a", "b", "c"].map(|name| begin(&client, "q", name));
    drop(early);
    let batch = fake.batches.recv().await.expect("the server runs");
    assert_eq!(names(&batch.request), ["b", "c"]);
    drop(late);
    let ids = [1, 2].map(|id| TaskId(id).to_string()).into();
    batch.answer(Ok(v1::BatchCreateTasksResponse { ids, ..Default::default() }));
    assert_eq!(patient.await.map(|made| made.id), Ok(TaskId(2)));
}

#[tokio::test]
async fn a_batch_is_cancelled_with_its_last_caller() {
    let (mut fake, client, _first) = busy().await;
    let (_, channel) = client.endpoints().to(crate::endpoints::RouteKey::Nothing);
    let requests = || channel.together.lanes.lock()["q"].turns;
    let calls = ["a", "b"].map(|name| begin(&client, "q", name));
    let _batch = fake.batches.recv().await.expect("the server runs");
    assert_eq!(requests(), 2);

    drop(calls);
    tokio::task::yield_now().await;
    assert_eq!(requests(), 1);
}

#[tokio::test]
async fn p6_if_a_batch_fails_each_task_is_repeated_with_its_request_id() {
    let quota = Failure::new(ErrorKind::Overloaded, reason::QUOTA_EXCEEDED, "only room for one");
    let lost = Failure::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, "the leader is gone");
    for failure in [quota.with_retry_after(Duration::from_secs(3_600)), lost] {
        let (mut fake, client, _first) = busy().await;
        let calls = ["1", "2"].map(|name| tokio::spawn(begin(&client, "q", name)));
        fake.batches.recv().await.expect("the server runs").answer(Err(failure.to_status()));
        for _ in &calls {
            let call = fake.creates.recv().await.expect("the server runs");
            let id = call.request.task.as_ref().and_then(|task| task.request_id.parse().ok());
            call.answer(done(id.expect("the same request id")));
        }
        for (call, id) in calls.into_iter().zip(1..) {
            assert_eq!(call.await.expect("no panic").map(|made| made.id), Ok(TaskId(id)));
        }
    }
}

#[tokio::test]
async fn a_create_is_sent_alone_if_no_other_is_under_way_for_its_queue() {
    let (mut fake, client, (first, call)) = busy().await;
    let other = tokio::spawn(begin(&client, "other", "a"));
    fake.creates.recv().await.expect("the server runs").answer(done(1));
    call.answer(done(2));
    assert!(other.await.expect("no panic").is_ok() && first.await.expect("no panic").is_ok());
    let (_, channel) = client.endpoints().to(crate::endpoints::RouteKey::Nothing);
    assert!(channel.together.lanes.lock().is_empty());
}

#[tokio::test]
async fn a_batch_with_enough_tasks_waits_for_two_requests_but_not_for_one() {
    let (mut fake, client, _first) = busy().await;
    let (_, channel) = client.endpoints().to(crate::endpoints::RouteKey::Nothing);
    let is_held = || channel.together.lanes.lock()["q"].hold.is_some();
    let begin_many = |count| (0..count).map(|_| begin(&client, "q", "a")).collect::<Vec<_>>();
    let _few = begin_many(TASKS_ENOUGH - 1);
    assert!(is_held());
    let _enough = begin_many(1);
    assert!(!is_held());
    let _second = fake.batches.recv().await.expect("the server runs");
    let _third = begin_many(TASKS_ENOUGH);
    assert!(is_held());
}

#[tokio::test]
async fn a_full_batch_is_followed_by_another_one() {
    let (mut fake, client, _first) = busy().await;
    let _calls: Vec<_> = (0..=TASKS_MAX).map(|_| begin(&client, "q", "a")).collect();
    let mut size = async || fake.batches.recv().await.expect("the server runs").request.tasks.len();
    let sizes = [size().await, size().await];
    assert!(sizes.contains(&TASKS_MAX) && sizes.contains(&1), "{sizes:?}");
}

#[test]
fn tasks_that_could_harm_a_batch_are_sent_alone() {
    let task = || NewTask::new("x");
    assert!(may_share(&task().0));
    assert!(!may_share(&task().after([TaskId(1)]).0));
    assert!(!may_share(&task().metadata(labels::BATCH, TaskId(1).to_string()).0));
    assert!(!may_share(&task().request_id("x".repeat(TASK_BYTES_MAX)).0));
}
