//! Tests calls that another host has to answer.
//!
//! There are three real hosts and one task shard. The tests call `a`, and `b` leads.

use std::assert_matches;

use z4_types::{ErrorKind, ShardId};

use super::*;

/// The time limit for each step of these tests, much longer than a step takes.
const SOON: Duration = Duration::from_secs(20);

impl Served {
    async fn waiting(&self, queue: &str) -> u64 {
        let request = v1::GetQueueRequest { queue: queue.into() };
        let reply = self.tasks().get_queue(request).await.expect("known").into_inner();
        reply.queue.expect("a queue").waiting
    }
}

/// Returns three hosts. The second one leads the task shard.
async fn cluster() -> [Served; 3] {
    let mut hosts = Served::hosts(3)
        .configure(|config| (config.task_shards, config.sizes.segment_bytes) = (1, 16 << 20))
        .form();
    hosts.wait_for_preferred_leaders();
    let (session, b) = (hosts[0].session(), hosts[1].id());
    hosts[0].host().wait_until_settled(ShardId(1), z4_testkit::TIMEOUT).await.expect("is placed");
    until("b leads", async || session.call().cluster().transfer_leader(ShardId(1), b.clone()).await.is_ok())
        .await;
    std::array::from_fn(|_| Served::new(hosts.remove(0)))
}

fn create(request_id: &str) -> v1::CreateTaskRequest {
    v1::CreateTaskRequest { queue: "mail".into(), task: Some(task("x")), request_id: request_id.into() }
}

fn ack_of(task: &v1::LeasedTask) -> v1::Settlement {
    ack(&task.id, task.token)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_unary_call_is_answered_by_the_leader_and_the_reply_names_it() {
    let [a, b, _c] = cluster().await;
    let mut client = a.tasks();
    let created = client.create_task(create("")).await.expect("created").into_inner();
    assert_eq!(created.forwarded_to, b.address);
    let batch = v1::BatchCreateTasksRequest {
        queue: "mail".into(),
        tasks: vec![task("y"), v1::NewTask { priority: Some(256), ..task("bad") }],
        request_id: "once".into(),
    };
    let first = client.batch_create_tasks(batch.clone()).await.expect("created").into_inner();
    assert_eq!((first.ids.len(), first.errors.len(), &first.forwarded_to), (2, 1, &b.address));
    let again = client.batch_create_tasks(batch).await.expect("answered").into_inner();
    assert_eq!(again.ids, first.ids, "the request id is forwarded as well");

    let got = client
        .get_task(v1::GetTaskRequest { id: created.id.clone(), ..Default::default() })
        .await
        .expect("is there");
    assert_eq!(got.into_inner().forwarded_to, b.address);
    let list = v1::ListTasksRequest { queue: "mail".into(), ..Default::default() };
    let listed = client.list_tasks(list).await.expect("lists").into_inner();
    assert_eq!((listed.tasks.len(), &listed.forwarded_to), (2, &b.address));
    let queue = client.get_queue(v1::GetQueueRequest { queue: "mail".into() }).await.expect("known");
    assert_eq!(queue.into_inner().forwarded_to, b.address);
    let sms = v1::CreateTaskRequest { queue: "sms".into(), ..create("") };
    client.create_task(sms).await.expect("created");
    let queues = client.list_queues(v1::ListQueuesRequest::default()).await.expect("lists").into_inner();
    assert_eq!(queues.queues.iter().map(|q| q.name.as_str()).collect::<Vec<_>>(), ["mail", "sms"]);
    let page = v1::ListQueuesRequest { page_size: 1, ..Default::default() };
    let page = client.list_queues(page).await.expect("lists").into_inner();
    assert_eq!((page.queues[0].name.as_str(), page.next_page_token.is_empty()), ("mail", false));

    let lease = v1::LeaseTasksRequest {
        queue: "mail".into(),
        max_tasks: 2,
        wait: Some(z4_proto::Duration { seconds: 10, nanos: 0 }),
        ..Default::default()
    };
    let leased = client.lease_tasks(lease).await.expect("leases").into_inner();
    assert_eq!((leased.tasks.len(), &leased.forwarded_to), (2, &b.address));
    let bad = v1::Settlement { id: "nonsense".into(), ..ack_of(&leased.tasks[0]) };
    let stale = v1::Settlement { token: 1, ..ack_of(&leased.tasks[1]) };
    let words = vec![bad, stale, ack_of(&leased.tasks[0])];
    let settled =
        client.settle(v1::SettleRequest { settlements: words }).await.expect("settles").into_inner();
    assert_eq!(
        settled.errors.iter().map(|e| e.index).collect::<Vec<_>>(),
        [0, 1],
        "errors have the positions of the caller's batch"
    );
    assert_eq!(settled.forwarded_to, b.address);
    let ids = vec![leased.tasks[1].id.clone(), leased.tasks[0].id.clone()];
    let cancelled = client
        .cancel_tasks(v1::CancelTasksRequest { ids, ..Default::default() })
        .await
        .expect("cancels")
        .into_inner();
    assert_eq!(cancelled.errors.iter().map(|e| e.index).collect::<Vec<_>>(), [1], "it was acked");
    let refused = client
        .get_task(v1::GetTaskRequest { queue: "mail".into(), key: "unused".into(), ..Default::default() })
        .await
        .expect_err("no task has this key");
    assert_eq!(refused.code(), Code::NotFound, "refusals are passed on to the caller: {refused:?}");
    for z4 in [&a, &b] {
        z4.until_memory_is_released().await;
    }
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_and_explanations_are_forwarded_to_the_leader_with_all_their_fields() {
    let [a, b, _c] = cluster().await;
    let mut client = a.tasks();
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(client.create_task(create("")).await.expect("created").into_inner().id);
    }
    let update = Some(v1::TaskUpdate { priority: Some(7), ..Default::default() });
    let update = v1::UpdateTaskRequest { id: ids[0].clone(), update, ..Default::default() };
    let updated = client.update_task(update).await.expect("changes").into_inner();
    assert_eq!((&*updated.etag, &updated.forwarded_to), ("0000000000000001", &b.address));
    let explain = v1::ExplainTaskRequest { id: ids[0].clone(), ..Default::default() };
    let said = client.explain_task(explain).await.expect("answers").into_inner();
    assert_eq!(said.forwarded_to, b.address);
    assert_eq!(said.explanation.expect("one").obstacle(), v1::Obstacle::NoConsumer);
    let etags = vec![String::new(), "00000000000000ff".into(), String::new()];
    let run = v1::RunTasksRequest { ids: ids.clone(), etags, ..Default::default() };
    let run = client.run_tasks(run).await.expect("answers").into_inner();
    assert_eq!(run.errors.iter().map(|error| error.index).collect::<Vec<_>>(), [1], "etags travel along");

    let lease = v1::LeaseTasksRequest { queue: "mail".into(), max_tasks: 3, ..Default::default() };
    let leased = client.lease_tasks(lease).await.expect("leases").into_inner().tasks;
    let nack = |task: &v1::LeasedTask| {
        let nack = v1::Nack { reason: "no".into(), dead: true, ..Default::default() };
        v1::Settlement { verdict: Some(Verdict::Nack(nack)), ..ack_of(task) }
    };
    let settle = v1::SettleRequest { settlements: leased.iter().map(nack).collect() };
    assert!(client.settle(settle).await.expect("settles").into_inner().errors.is_empty());
    let redrive = v1::RedriveTasksRequest { ids: ids.clone(), rate: 0.001, ..Default::default() };
    let redriven = client.redrive_tasks(redrive).await.expect("redrives").into_inner();
    assert_eq!((redriven.errors.len(), &redriven.forwarded_to), (0, &b.address));
    let scheduled = v1::ListTasksRequest {
        queue: "mail".into(),
        filter: "state = scheduled".into(),
        ..Default::default()
    };
    let listed = client.list_tasks(scheduled).await.expect("lists").into_inner().tasks;
    assert_eq!(listed.len(), 2, "the tasks are a thousand seconds apart, so the rate was forwarded as well");

    let selection = |filter: &str| {
        Some(v1::Selection { queue: "mail".into(), filter: filter.into(), ..Default::default() })
    };
    let update = Some(v1::TaskUpdate { priority: Some(9), ..Default::default() });
    let update = v1::UpdateTasksRequest { selection: selection("state = due"), update, update_mask: None };
    let updated = client.update_tasks(update).await.expect("changes").into_inner();
    assert_eq!((updated.matched.expect("counted").changed, &updated.forwarded_to), (1, &b.address));
    let cancel = v1::CancelTasksRequest { selection: selection("state = scheduled"), ..Default::default() };
    let cancelled = client.cancel_tasks(cancel).await.expect("cancels").into_inner();
    assert_eq!((cancelled.matched.expect("counted").changed, &cancelled.forwarded_to), (2, &b.address));
    let mut gone = ids[..1].to_vec();
    gone.push("nonsense".into());
    let etags = vec!["0000000000000000".into(), String::new()];
    let cancel = v1::CancelTasksRequest { ids: gone, etags, ..Default::default() };
    let answer = client.cancel_tasks(cancel).await.expect("answers").into_inner();
    assert_eq!(answer.errors.iter().map(|error| error.index).collect::<Vec<_>>(), [0, 1]);
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_batches_for_other_shards_are_forwarded_to_their_leader() {
    let [a, b, _c] = cluster().await;
    let batch = |seq| v1::PushRequest {
        seq,
        queue: "mail".into(),
        tasks: vec![task("x"); 100],
        request_id: format!("batch {}", seq % 10),
    };
    let mut replies =
        a.tasks().push(tokio_stream::iter((1..=20).map(batch))).await.expect("opens").into_inner();
    let mut seqs = Vec::new();
    while let Some(reply) = replies.message().await.expect("no error") {
        assert_eq!((reply.ids.len(), reply.failure, &reply.forwarded_to), (100, None, &b.address));
        seqs.push(reply.seq);
    }
    seqs.sort_unstable();
    assert_eq!(seqs, (1..=20).collect::<Vec<_>>());
    assert_eq!(b.waiting("mail").await, 1_000, "each batch was sent twice and created once");
    a.stop().await;
    b.stop().await;
}

/// The client's side of a pull stream.
struct Puller {
    sender: tokio::sync::mpsc::Sender<v1::PullRequest>,
    replies: tonic::Streaming<v1::PullReply>,
}

impl Puller {
    async fn open(z4: &Served) -> Self {
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        let mut client = z4.tasks();
        // `pull` returns before the first request is sent. Some clients wait for that.
        let replies = client.pull(ReceiverStream::new(receiver)).await.expect("opens").into_inner();
        let this = Self { sender, replies };
        let open = pull_request::Open { queue: "mail".into(), consumer: "w".into(), ..Default::default() };
        this.say(pull_request::Message::Open(open)).await;
        this
    }

    async fn say(&self, message: pull_request::Message) {
        let request = v1::PullRequest { message: Some(message) };
        self.sender.send(request).await.expect("the stream is open");
    }

    async fn next(&mut self) -> pull_reply::Message {
        let message = tokio::time::timeout(SOON, self.replies.message()).await.expect("soon");
        message.expect("no error").and_then(|reply| reply.message).expect("a message")
    }

    async fn opened(&mut self) {
        let message = self.next().await;
        assert_matches!(&message, pull_reply::Message::Opened(o) if o.consumer == "w");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_stream_is_forwarded_to_the_leader_and_closed_properly() {
    let [a, b, _c] = cluster().await;
    let mut puller = Puller::open(&a).await;
    puller.opened().await;
    puller.say(pull_request::Message::Credit(pull_request::Credit { tasks: 100, bytes: 32 << 20 })).await;
    let large = v1::NewTask { payload: vec![7; 512 << 10].into(), ..Default::default() };
    let batch =
        v1::BatchCreateTasksRequest { queue: "mail".into(), tasks: vec![large; 12], ..Default::default() };
    b.tasks().batch_create_tasks(batch).await.expect("created");
    let mut words = Vec::new();
    while words.len() < 12 {
        match puller.next().await {
            pull_reply::Message::Tasks(batch) => words.extend(batch.tasks.iter().map(ack_of)),
            other => panic!("expected tasks, got {other:?}"),
        }
    }
    puller.say(pull_request::Message::Settle(pull_request::Settle { seq: 42, settlements: words })).await;
    let message = puller.next().await;
    assert!(
        matches!(&message, pull_reply::Message::Settled(s) if s.seq == 42 && s.errors.is_empty()),
        "{message:?}"
    );
    drop(puller.sender);
    assert!(puller.replies.message().await.expect("ends properly").is_none());
    assert_eq!(b.waiting("mail").await, 0);

    // A host that stops tells these consumers too.
    let mut puller = Puller::open(&a).await;
    puller.opened().await;
    a.host.close_doors();
    assert_matches!(puller.next().await, pull_reply::Message::Draining(_));
    drop(puller);
    a.stop().await;
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_the_leader_dies_forwarded_streams_end_with_a_reason() {
    let [a, mut b, _c] = cluster().await;
    let mut puller = Puller::open(&a).await;
    puller.opened().await;
    b.host.kill();
    let end = tokio::time::timeout(SOON, puller.replies.message()).await.expect("soon");
    let failure = Failure::from_status(&end.expect_err("says why"));
    assert_eq!((failure.kind, &*failure.reason), (ErrorKind::Unavailable, reason::NO_LEADER), "{failure}");
    a.stop().await;
    b.host.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_header_can_say_that_a_call_comes_from_a_host() {
    let [a, b, _c] = cluster().await;
    let mut request = tonic::Request::new(create(""));
    request.metadata_mut().insert("z4-forwarded-by", "c".parse().expect("a name"));
    assert_eq!(a.tasks().create_task(request).await.expect("created").into_inner().forwarded_to, b.address);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p9_calls_wait_for_a_leader_as_long_as_their_deadline_allows_and_no_longer() {
    let [a, mut b, mut c] = cluster().await;
    b.host.stop();
    c.host.stop();
    until("nobody leads", async || a.host.host().leader(ShardId(1)).is_none()).await;

    // This client has no timer of its own, so it gets the server's response however late that is.
    let headers = ["Content-Type: application/json", "Connect-Timeout-Ms: 500"];
    let body = r#"{"queue": "mail", "task": {}, "requestId": "late"}"#;
    let response = z4_testkit::http(&a.address, "POST /z4.v1.Tasks/CreateTask", &headers, body).await;
    let (status, error) = response.expect("is answered");
    assert!(status == 503 && error.contains(reason::NO_LEADER), "{status} {error}");

    // The response has only 50 ms to beat the timer of a gRPC client.
    if z4_testkit::checks_latency() {
        let mut request = tonic::Request::new(create("late"));
        request.set_timeout(Duration::from_millis(500));
        let failure = Failure::from_status(&a.tasks().create_task(request).await.expect_err("nobody leads"));
        assert_eq!(
            (failure.kind, &*failure.reason),
            (ErrorKind::Unavailable, reason::NO_LEADER),
            "{failure}"
        );
    }

    let (mut client, mut request) = (a.tasks(), tonic::Request::new(create("late")));
    request.set_timeout(3 * SOON);
    let waiting = tokio::spawn(async move { client.create_task(request).await });
    a.until_calls(1).await;
    b.host.start();
    waiting.await.expect("no panic").expect("an election does not cause an error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_wait_for_other_hosts_use_no_more_memory_than_others() {
    z4_testkit::begin_exclusive_test();
    const BYTES_MAX: u64 = 48 << 20;
    let [a, b, c] = cluster().await;
    let _frozen = [b.freeze().await, c.freeze().await];
    let large = v1::NewTask { payload: vec![7; 1 << 20].into(), ..Default::default() };
    let batch =
        v1::BatchCreateTasksRequest { queue: "mail".into(), tasks: vec![large; 7], ..Default::default() };
    let (mut calls, mut refused) = (tokio::task::JoinSet::new(), 0);
    for _ in 0..32 {
        let (mut client, batch) = (a.tasks(), batch.clone());
        calls.spawn(async move { client.batch_create_tasks(batch).await });
    }
    while !calls.is_empty() {
        tokio::select! {
            answer = calls.join_next() => {
                let status = answer.expect("one is left").expect("no panic").expect_err("nobody answers");
                refused += u32::from(Failure::from_status(&status).kind == ErrorKind::Overloaded);
            },
            held = a.number("message_bytes") => assert!(held <= BYTES_MAX, "{held}"),
        }
    }
    assert!((1..32).contains(&refused), "{refused} had no room");
    a.until_memory_is_released().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_to_a_frozen_leader_are_repeated_at_the_next_one_if_that_is_safe() {
    let [a, b, _c] = cluster().await;
    a.tasks().create_task(create("")).await.expect("created");
    let _frozen = b.freeze().await;
    let list = v1::ListTasksRequest { queue: "mail".into(), ..Default::default() };
    let [mut first, mut second, mut third] = [(); 3].map(|()| a.tasks());
    let (named, listed, nameless) = tokio::join!(
        first.create_task(create("once")),
        second.list_tasks(list),
        third.create_task(create(""))
    );
    assert_ne!(named.expect("a failover does not cause an error").into_inner().forwarded_to, b.address);
    assert_ne!(listed.expect("a failover does not cause an error").into_inner().forwarded_to, b.address);
    // If this test was slow, the last call has begun after the election.
    let created = match nameless {
        Ok(_) => 3,
        Err(status) => {
            let failure = Failure::from_status(&status);
            assert_eq!(
                (status.code(), failure.kind),
                (Code::Unavailable, ErrorKind::OutcomeUnknown),
                "{failure}"
            );
            2
        }
    };
    assert_eq!(a.waiting("mail").await, created, "a call that may have been done is not repeated");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_waits_for_events_from_now_misses_none_when_it_is_repeated() {
    let [a, b, _c] = cluster().await;
    let client = client(&b);
    client.create_queue("mail", z4_client::QueuePatch::new().events_kept(10)).await.expect("made");
    b.create("mail", task("before")).await.expect("created");
    let request = v1::ListEventsRequest {
        queue: "mail".into(),
        from: v1::EventsFrom::Now as i32,
        wait: Some(PbDuration { seconds: 30, nanos: 0 }),
        ..Default::default()
    };
    let mut events = v1::events_client::EventsClient::new(a.channel.clone());
    let waiting = tokio::spawn(async move { events.list_events(request).await });
    until("the call waits", async || a.number("waiting_calls").await > 0).await;
    // This read follows the one that has found out what "now" is.
    a.waiting("mail").await;
    let _frozen = b.freeze().await;
    let id = a.tasks().create_task(create("meanwhile")).await.expect("created").into_inner().id;
    let page = waiting.await.expect("no panic").expect("lists").into_inner();
    assert_eq!(page.events.into_iter().map(|event| event.task_id).collect::<Vec<_>>(), [id]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_that_do_not_read_hold_up_nobody_else_on_their_follower() {
    z4_testkit::begin_exclusive_test();
    let [a, b, _c] = cluster().await;
    let large = v1::NewTask { payload: vec![7; 1 << 20].into(), ..Default::default() };
    let mut stalled = Vec::new();
    for number in 0..20 {
        let queue = format!("stalled/{number}");
        let batch = v1::BatchCreateTasksRequest {
            queue: queue.clone(),
            tasks: vec![large.clone(); 3],
            ..Default::default()
        };
        b.tasks().batch_create_tasks(batch).await.expect("created");
        let puller = super::Puller::open(&a, &queue).await;
        puller.say(pull_request::Message::Credit(pull_request::Credit { tasks: 3, bytes: 4 << 20 })).await;
        stalled.push(puller);
    }
    // On a connection of its own, because the window of the other one is used up.
    let channel = Channel::from_shared(format!("http://{}", a.address)).expect("an address").connect_lazy();
    let mut healthy = super::Puller::over(channel, "mail").await;
    healthy.credit(1).await;
    b.create("mail", large).await.expect("created");
    assert_eq!(healthy.tasks(1).await.len(), 1);
}
