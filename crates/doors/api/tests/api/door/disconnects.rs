//! Consumers that go away: how the end of their stream tells whether they have left properly. What then happens to
//! their tasks is tested in `z4-host`.

use std::assert_matches;

use super::*;

/// A time limit in seconds: much less than the lease of 30 s, and much more than the takeover delay.
const SOON: u64 = 15;

/// Starts a server whose queue `mail` takes over the tasks of disconnected consumers.
async fn with_takeover() -> Served {
    let z4 = Served::start_newest().await;
    let settings = z4_client::QueuePatch::new().takeover_delay(std::time::Duration::from_secs(1));
    client(&z4).create_queue("mail", settings).await.expect("is created");
    z4
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tasks_of_a_closed_stream_are_released_at_once() {
    let z4 = Served::start().await;
    let mut puller = Puller::open(&z4, "mail").await;
    for text in ["a", "b"] {
        z4.create("mail", task(text)).await.expect("created");
    }
    puller.credit(2).await;
    let held = puller.tasks(2).await;
    let settle = pull_request::Settle { seq: 1, settlements: vec![ack(&held[0].id, held[0].token)] };
    puller.say(pull_request::Message::Settle(settle)).await;
    let Puller { sender, mut replies } = puller;
    drop(sender);
    while replies.message().await.expect("ends properly").is_some() {}
    let again = z4.lease("mail", 5, SOON).await.expect("leases");
    let counts: Vec<_> = again.iter().map(|task| (&task.id, task.deliveries, task.failures)).collect();
    assert_eq!(counts, [(&held[1].id, 2, 0)], "the first was acked before");
    z4.stop().await;
}

/// Returns a consumer that has leased one task.
async fn working(z4: &Served) -> Puller {
    let mut puller = Puller::open(z4, "mail").await;
    z4.create("mail", task("a")).await.expect("created");
    puller.credit(1).await;
    puller.tasks(1).await;
    puller
}

/// Checks that the task was delivered again, and that the first delivery counts as a failure.
async fn has_failed(z4: &Served) {
    let again = z4.lease("mail", 5, SOON).await.expect("leases");
    assert_eq!(again.iter().map(|task| (task.deliveries, task.failures)).collect::<Vec<_>>(), [(2, 1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_a_consumer_announces_to_come_back_but_does_not_its_tasks_have_failed() {
    let z4 = with_takeover().await;
    let puller = working(&z4).await;
    puller.say(pull_request::Message::Detach(pull_request::Detach {})).await;
    drop(puller);
    has_failed(&z4).await;
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_the_call_of_a_consumer_is_cancelled_its_tasks_have_failed() {
    let z4 = with_takeover().await;
    let puller = working(&z4).await;
    // tonic closes its side of the stream, and cancels the call in the next moment.
    drop(puller);
    has_failed(&z4).await;
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_the_process_of_a_consumer_is_killed_its_tasks_have_failed() {
    let z4 = with_takeover().await;
    // Its runtime ends, so its connection is closed without a word.
    let theirs = tokio::runtime::Runtime::new().expect("a runtime");
    let address = z4.address.clone();
    let opened = theirs.spawn(async move {
        let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
        let channel = endpoint.connect().await.expect("connects");
        Puller::over(channel, "mail").await
    });
    let mut puller = opened.await.expect("no panic");
    z4.create("mail", task("a")).await.expect("created");
    puller.credit(1).await;
    puller.tasks(1).await;
    theirs.shutdown_background();
    has_failed(&z4).await;
    drop(puller);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_wants_no_more_tasks_keeps_the_ones_it_has() {
    let z4 = Served::start().await;
    let mut puller = Puller::open(&z4, "mail").await;
    z4.create("mail", task("a")).await.expect("created");
    puller.credit(5).await;
    let held = puller.tasks(1).await;
    puller.say(pull_request::Message::Drain(pull_request::Drain {})).await;
    puller.credit(5).await;
    // The answer shows that the credit before it was read.
    let settle = pull_request::Settle { seq: 1, settlements: vec![ack(&held[0].id, held[0].token + 9)] };
    puller.say(pull_request::Message::Settle(settle)).await;
    assert_matches!(puller.next().await, pull_reply::Message::Settled(_));
    z4.create("mail", task("b")).await.expect("created");
    let others = z4.lease("mail", 5, SOON).await.expect("leases");
    assert_eq!(others.iter().map(|task| &task.payload[..]).collect::<Vec<_>>(), [b"b"]);
    assert!(
        z4.settle(vec![ack(&held[0].id, held[0].token)]).await.is_empty(),
        "the consumer still has the lease of the first task"
    );
    z4.stop().await;
}

/// One call must lease as many tasks as its limits allow. There was a bug: 1,000 tasks of 10 kB took 491 calls,
/// and were delivered up to eleven times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_call_returns_as_many_tasks_as_its_limits_allow() {
    let z4 = Served::start().await;
    let tasks = |size: usize| vec![v1::NewTask { payload: vec![1; size].into(), ..Default::default() }; 200];
    let request =
        v1::BatchCreateTasksRequest { queue: "mail".into(), tasks: tasks(10_000), ..Default::default() };
    z4.tasks().batch_create_tasks(request).await.expect("created");
    for _ in 0..2 {
        let leased = z4.lease("mail", 100, 0).await.expect("leases");
        assert_eq!(leased.len(), 100);
        assert!(leased.iter().all(|task| task.deliveries == 1));
    }
    z4.stop().await;
}
