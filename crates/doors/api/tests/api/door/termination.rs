//! Calls and streams that are ended by their client, by their deadline, or because the server stops.

use std::assert_matches;

use tokio::time::timeout;

use super::*;

/// The time limit for each step of these tests: much less than the lease of 30 s, and much longer than a step takes.
const SOON: Duration = Duration::from_secs(15);

fn waiting(queue: &str, seconds: i64) -> v1::LeaseTasksRequest {
    let wait = Some(PbDuration { seconds, nanos: 0 });
    v1::LeaseTasksRequest { queue: queue.into(), max_tasks: 3, wait, ..Default::default() }
}

async fn batch(z4: &Served, queue: &str, tasks: Vec<v1::NewTask>) -> Vec<String> {
    let request = v1::BatchCreateTasksRequest { queue: queue.into(), tasks, ..Default::default() };
    z4.tasks().batch_create_tasks(request).await.expect("created").into_inner().ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_lease_call_leases_no_tasks() {
    let z4 = Served::start().await;
    let mut tasks = z4.tasks();
    let call = tokio::spawn(async move { tasks.lease_tasks(waiting("mail", 60)).await });
    z4.until_calls(1).await;
    call.abort();
    assert!(call.await.expect_err("the call ended before there was a task").is_cancelled());
    z4.until_calls(0).await;
    batch(&z4, "mail", vec![task("x"); 3]).await;
    // If the consumer still existed, it would have leased the tasks for 30 s.
    assert_eq!(z4.lease("mail", 3, 10).await.expect("leases").len(), 3);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_that_were_leased_but_not_sent_go_to_the_next_consumer_at_once() {
    const COUNT: usize = 7;
    let z4 = Served::start().await;
    let large = v1::NewTask { payload: vec![1; 512 << 10].into(), ..Default::default() };
    let ids = batch(&z4, "mail", vec![large; COUNT]).await;
    let puller = Puller::open(&z4, "mail").await;
    let credit = pull_request::Credit { tasks: 100, bytes: 32 << 20 };
    puller.say(pull_request::Message::Credit(credit)).await;
    // The client reads nothing. So HTTP/2 takes the first message, and the others wait at the server.
    let all_leased = async {
        for id in &ids {
            while z4.get(id).await.expect("is there").state() != v1::TaskState::Leased {}
        }
    };
    timeout(SOON, all_leased).await.expect("the credit is enough for all tasks");
    drop(puller);
    let mut again = Vec::new();
    while again.len() < COUNT / 2 {
        let mut tasks = z4.tasks();
        let leased = timeout(SOON, tasks.lease_tasks(waiting("mail", 20))).await.expect("not after 30 s");
        again.extend(leased.expect("leases").into_inner().tasks);
    }
    let counts: Vec<_> = again.iter().map(|task| (task.deliveries, task.failures)).collect();
    assert!(counts.contains(&(1, 0)), "tasks that were not sent do not count as delivered: {counts:?}");
    assert!(counts.iter().all(|count| [(1, 0), (2, 1)].contains(count)), "{counts:?}");
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_and_stuck_calls_end_by_their_deadline() {
    let z4 = Served::start().await;
    let mut request = tonic::Request::new(waiting("empty", 60));
    request.set_timeout(Duration::from_secs(1));
    match timeout(SOON, z4.tasks().lease_tasks(request)).await.expect("ends by its deadline") {
        Ok(leased) => assert!(leased.into_inner().tasks.is_empty()),
        // On a busy machine, the client's own timer may end first.
        Err(status) => assert_eq!(Failure::from_status(&status).reason, reason::DEADLINE_EXCEEDED),
    }
    z4.until_calls(0).await;

    let release = z4.freeze().await;
    let mut request = tonic::Request::new(v1::CreateTaskRequest {
        queue: "mail".into(),
        task: Some(task("y")),
        request_id: "once".into(),
    });
    request.set_timeout(Duration::from_secs(1));
    let status = timeout(SOON, z4.tasks().create_task(request)).await.expect("ends by its deadline");
    let failure = Failure::from_status(&status.expect_err("nobody answers"));
    assert_eq!(failure.kind, z4_types::ErrorKind::OutcomeUnknown, "{failure}");
    drop(release);
    let request =
        v1::CreateTaskRequest { queue: "mail".into(), task: Some(task("y")), request_id: "once".into() };
    z4.tasks().create_task(request).await.expect("a retry is answered");
    assert_eq!(
        z4.lease("mail", 5, 5).await.expect("leases").len(),
        1,
        "one request id creates only one task"
    );

    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_server_stops_streams_and_long_polls_end_with_a_reason() {
    let z4 = Served::start().await;
    let mut puller = Puller::open(&z4, "mail").await;
    let (sender, receiver) = mpsc::channel::<v1::PushRequest>(1);
    let mut replies = z4.tasks().push(ReceiverStream::new(receiver)).await.expect("opens").into_inner();
    let mut tasks = z4.tasks();
    let polling = tokio::spawn(async move { tasks.lease_tasks(waiting("mail", 60)).await });
    z4.until_calls(3).await;

    z4.host.close_doors();
    let leased = timeout(SOON, polling).await.expect("returns").expect("no panic").expect("ends properly");
    assert!(leased.into_inner().tasks.is_empty());
    let status = timeout(SOON, replies.message()).await.expect("ends").expect_err("says why");
    assert_eq!(
        (status.code(), &*Failure::from_status(&status).reason),
        (Code::Unavailable, reason::DRAINING)
    );
    assert_matches!(puller.next().await, pull_reply::Message::Draining(_));
    // A client that stays has some time to settle its tasks. Then the stream ends.
    let status = timeout(SOON, puller.replies.message()).await.expect("ends").expect_err("says why");
    assert_eq!(
        (status.code(), &*Failure::from_status(&status).reason),
        (Code::Unavailable, reason::DRAINING)
    );
    drop(sender);
    z4.stop().await;
}
