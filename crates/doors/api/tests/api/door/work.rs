//! The stream of a worker, for what our clients never do. The conformance suite covers what they do.

use prost::Message as _;
use v1::work_reply::Begin;
use v1::work_request::{Finished, Handler, Open, Run, Source, finished};
use v1::workers_client::WorkersClient;
use z4_host::PoolKind;

use super::*;

/// An open stream, and all that it has been told and nobody has taken.
pub(crate) struct Work {
    requests: mpsc::Sender<v1::WorkRequest>,
    replies: tonic::Streaming<v1::WorkReply>,
    told: v1::WorkReply,
}

impl Work {
    /// Opens a stream. With `runs`, it is the second one of the worker.
    pub(crate) async fn open(
        channel: Channel,
        token: Option<&str>,
        handlers: Vec<Handler>,
        runs: &[&Begin],
    ) -> Self {
        Self::open_named("worker", channel, token, handlers, runs).await
    }

    pub(crate) async fn open_named(
        id: &str,
        channel: Channel,
        token: Option<&str>,
        handlers: Vec<Handler>,
        runs: &[&Begin],
    ) -> Self {
        let epoch = if runs.is_empty() { 1 } else { 2 };
        let runs = runs
            .iter()
            .map(|begin| Run { run: begin.run, ticket: begin.ticket.clone(), stopped: 0 })
            .collect();
        Self::open_as(channel, token, handlers, Open { id: id.into(), epoch, runs, ..Open::default() }).await
    }

    async fn open_as(channel: Channel, token: Option<&str>, handlers: Vec<Handler>, open: Open) -> Self {
        let open = Some(open);
        let (requests, sent) = mpsc::channel(8);
        requests.try_send(v1::WorkRequest { open, handlers, ..Default::default() }).expect("has room");

        let mut request = tonic::Request::new(ReceiverStream::new(sent));
        if let Some(token) = token {
            request
                .metadata_mut()
                .insert("authorization", format!("Bearer {token}").parse().expect("is ASCII"));
        }
        let replies = WorkersClient::new(channel).work(request).await.expect("opens").into_inner();
        Self { requests, replies, told: v1::WorkReply::default() }
    }

    pub(crate) async fn say(&self, request: v1::WorkRequest) {
        self.requests.send(request).await.expect("is open");
    }

    /// Waits for the first reply, and returns the stream unless the host has refused it.
    pub(crate) async fn accepted(mut self) -> Option<Self> {
        self.told = self.replies.message().await.ok().flatten()?;
        Some(self)
    }

    /// Reads until `take` finds something.
    pub(crate) async fn until<T>(&mut self, take: impl Fn(&mut v1::WorkReply) -> Option<T>) -> T {
        let reading = async {
            loop {
                if let Some(found) = take(&mut self.told) {
                    return found;
                }
                let reply = self.replies.message().await.expect("no error").expect("a reply");
                self.told.merge(&reply.encode_to_vec()[..]).expect("is valid");
            }
        };
        tokio::time::timeout(z4_testkit::TIMEOUT, reading).await.expect("it comes")
    }

    /// Stops sending without a goodbye, and waits until the host has ended the stream.
    pub(crate) async fn break_off(self) {
        let Self { requests, mut replies, .. } = self;
        drop(requests);
        while let Ok(Some(_)) = replies.message().await {}
    }

    pub(crate) async fn end(mut self) -> Result<(), Status> {
        while self.replies.message().await?.is_some() {}
        Ok(())
    }
}

pub(crate) fn handler(number: u32, queue: &str) -> Handler {
    let sources = vec![Source { queue: queue.into(), ..Source::default() }];
    Handler { number, sources, concurrency: 4, ..Handler::default() }
}

/// Returns the ack of a run, with a result of so many bytes.
pub(crate) fn ack(begin: &Begin, bytes: usize) -> v1::WorkRequest {
    let outcome =
        Some(finished::Outcome::Ack(v1::Ack { result: vec![0; bytes].into(), follow_ups: Vec::new() }));
    v1::WorkRequest {
        finished: vec![Finished { run: begin.run, outcome, ..Finished::default() }],
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_stream_replaces_the_first_and_a_goodbye_does_not_overtake_an_outcome() {
    let z4 = Served::start().await;
    let id = z4.create("mail/eu", task("a")).await.expect("is created");
    let mut first = Work::open(z4.channel.clone(), None, vec![handler(1, "mail/*")], &[]).await;
    let begin = first.until(|reply| reply.begin.pop()).await;

    let second = Work::open(z4.channel.clone(), None, vec![handler(1, "mail/*")], &[&begin]).await;
    refused(first.end().await, Code::Aborted, reason::CONSUMER_REPLACED);

    // A result that is too large must not be refused for ever.
    second.say(v1::WorkRequest { goodbye: true, ..ack(&begin, 100_000) }).await;
    second.end().await.expect("ends well");
    let is_dead = |task: &v1::Task| task.state() == v1::TaskState::Dead;
    let dead = until("it is dead", || async { z4.get(&id).await.ok().filter(is_dead) }).await;
    assert_eq!(dead.deliveries, 1);
    assert!(dead.last_error.contains("its result cannot be stored"), "{}", dead.last_error);
}

/// Freezes the shards, and sends them outcomes of twice the size of the request pool, followed by a bad handler.
/// Returns the stream, the value that keeps the shards frozen, and the number of outcomes.
async fn send_burst(z4: &Served) -> (Work, std::sync::mpsc::Sender<()>, usize) {
    const POOL_BYTES: usize = 8 << 20;
    const RESULT_BYTES: usize = 60_000;
    const TASKS: usize = 2 * POOL_BYTES / RESULT_BYTES;

    z4.host.session().service().pool(PoolKind::Requests).resize(POOL_BYTES);
    client(z4).create_batch("mail", vec![z4_client::NewTask::new(""); TASKS]).await.expect("are created");
    let wide = Handler { concurrency: TASKS as u32, ..handler(1, "mail") };
    let mut work = Work::open(z4.channel.clone(), None, vec![wide], &[]).await;
    let begins = work.until(|reply| (reply.begin.len() == TASKS).then(|| reply.begin.clone())).await;

    let frozen = z4.freeze().await;
    let requests = work.requests.clone();
    tokio::spawn(async move {
        let last = v1::WorkRequest { handlers: vec![handler(2, "ma*l")], ..Default::default() };
        for request in begins.iter().map(|begin| ack(begin, RESULT_BYTES)).chain([last]) {
            drop(requests.send(request).await);
        }
    });
    (work, frozen, TASKS)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_a_burst_of_unstored_outcomes_does_not_hold_up_later_requests() {
    let z4 = Served::start().await;
    let (mut work, frozen, tasks) = send_burst(&z4).await;
    assert_eq!(work.until(|reply| reply.ended.pop()).await.handler, 2);

    drop(frozen);
    work.until(|reply| (reply.confirmed.len() == tasks).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p10_a_burst_of_outcomes_that_exceeds_all_pools_is_read_as_it_is_stored() {
    let z4 = Served::start().await;
    let service = z4.host.session().service().clone();
    service.pool(PoolKind::StreamMemory).resize(4 << 20);
    let (mut work, frozen, tasks) = send_burst(&z4).await;

    let pool = service.pool(PoolKind::Requests);
    until("the host has read enough", async || pool.used() > pool.size() / 4 || pool.refusals() > 0).await;
    for _ in 0..2 {
        work.replies.message().await.expect("the stream stays open").expect("a heartbeat");
    }

    drop(frozen);
    work.until(|reply| (reply.confirmed.len() == tasks).then_some(())).await;
}

/// While a shard is down, many workers can fill the pool even if each has only a few unstored outcomes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_even_one_outcome_leaves_its_request_if_the_pool_is_filling_up() {
    const RESULT_BYTES: usize = 60_000;

    let z4 = Served::start().await;
    z4.create("mail", task("a")).await.expect("is created");
    let mut work = Work::open(z4.channel.clone(), None, vec![handler(1, "mail")], &[]).await;
    let begin = work.until(|reply| reply.begin.pop()).await;

    let pool = z4.host.session().service().pool(PoolKind::Requests).clone();
    let other_workers = pool.take(z4_host::PoolClaim::NO_USER, pool.size() / 3).expect("has room");
    let frozen = z4.freeze().await;
    work.say(ack(&begin, RESULT_BYTES)).await;
    work.say(v1::WorkRequest { handlers: vec![handler(2, "ma*l")], ..Default::default() }).await;
    work.until(|reply| reply.ended.pop()).await;
    assert!(pool.used() < other_workers.amount() + RESULT_BYTES);

    drop(frozen);
    assert_eq!(work.until(|reply| reply.confirmed.pop()).await, begin.run);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_handler_ends_alone_and_a_bad_stream_as_a_whole() {
    let z4 = Served::start().await;
    let mut work =
        Work::open(z4.channel.clone(), None, vec![handler(1, "ma*l"), handler(2, "mail")], &[]).await;
    let failure = work.until(|reply| reply.ended.pop()).await.failure.expect("says why");
    assert!(failure.message.contains("is not a pattern"), "{failure:?}");
    assert_eq!(work.until(|reply| reply.ready.pop()).await, 2);

    let sources = (0..2_000).map(|number| Source { queue: format!("q{number}"), ..Source::default() });
    let handlers = vec![Handler { sources: sources.collect(), ..handler(3, "") }, handler(4, "mail")];
    work.say(v1::WorkRequest { handlers, ..Default::default() }).await;
    let ended = work.until(|reply| reply.ended.pop()).await;
    assert!(ended.handler == 3 && ended.failure.is_some_and(|it| it.message.contains("2000 queues")));
    assert_eq!(work.until(|reply| reply.ready.pop()).await, 4);

    let handlers = (10..2_011).map(|number| handler(number, "mail")).collect();
    work.say(v1::WorkRequest { handlers, ..Default::default() }).await;
    assert_eq!(work.end().await.expect_err("is refused").code(), Code::InvalidArgument);

    let damaged = Begin { ticket: Bytes::from_static(b"\xff"), ..Begin::default() };
    let work = Work::open(z4.channel.clone(), None, Vec::new(), &[&damaged]).await;
    let status = work.end().await.expect_err("is refused");
    assert_eq!(Failure::from_status(&status).reason, reason::STREAM_PROTOCOL);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_that_is_added_later_is_ready_only_with_its_queues() {
    let z4 = Served::start().await;
    z4.create("sms/eu", task("a")).await.expect("is created");
    let mut work = Work::open(z4.channel.clone(), None, vec![handler(1, "mail/*")], &[]).await;
    assert_eq!(work.until(|reply| reply.ready.pop()).await, 1);

    work.say(v1::WorkRequest { handlers: vec![handler(2, "sms/*")], ..Default::default() }).await;
    assert_eq!(work.until(|reply| reply.ready.pop()).await, 2);
    let listed = z4.tasks().list_consumers(v1::ListConsumersRequest { queue: "sms/eu".into() }).await;
    assert_eq!(listed.expect("is listed").into_inner().consumers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_gets_only_its_types_and_can_change_them() {
    let z4 = Served::start_newest().await;
    let typed = |name: &str| z4_client::NewTask::new("x").task_type(name);
    let handling = |types: &[&str]| Handler {
        task_types: types.iter().map(ToString::to_string).collect(),
        ..handler(1, "mail")
    };
    let client = client(&z4);
    let refund = client.create("mail", typed("refund")).await.expect("is created");
    let receipt = client.create("mail", typed("receipt")).await.expect("is created");

    let mut work = Work::open(z4.channel.clone(), None, vec![handling(&["receipt"])], &[]).await;
    let first = work.until(|reply| reply.begin.pop()).await;
    assert_eq!(first.task.as_ref().map(|task| &task.id), Some(&receipt.to_string()));

    let because = "no connected worker of queue mail handles tasks of type refund";
    until("the queue names the type", || async {
        let obstacles = client.explain_queue("mail").await.expect("exists").obstacles;
        obstacles.iter().any(|obstacle| obstacle.because == because).then_some(())
    })
    .await;
    assert_eq!(client.explain(refund).await.expect("exists").because, because);

    work.say(v1::WorkRequest { handlers: vec![handling(&["receipt", "refund"])], ..Default::default() })
        .await;
    let second = work.until(|reply| reply.begin.pop()).await.task.expect("has a task");
    assert_eq!((second.id, second.deliveries), (refund.to_string(), 1));

    work.say(ack(&first, 0)).await;
    assert_eq!(
        work.until(|reply| reply.confirmed.pop()).await,
        first.run,
        "the first run has kept its lease"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_with_too_many_queues_does_not_starve_another_handler() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let mut creates = tokio::task::JoinSet::new();
    for number in 0..=z4_worker::dispatch::WORKER_QUEUES_MAX {
        let client = client.clone();
        let later = z4_client::NewTask::new("").delay(Duration::from_secs(3_600));
        creates.spawn(async move { client.create(&format!("a/{number}"), later).await.expect("is created") });
        if creates.len() == 100 {
            creates.join_next().await;
        }
    }
    creates.join_all().await;
    z4.create("b/only", task("x")).await.expect("is created");

    let mut work =
        Work::open(z4.channel.clone(), None, vec![handler(1, "a/*"), handler(2, "b/*")], &[]).await;
    assert_eq!(work.until(|reply| reply.begin.pop()).await.queue, "b/only");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_idle_workers_of_a_large_fleet_that_allow_it_are_told_to_be_quiet() {
    let z4 = Served::start().await;
    let open = async |id: u32, concurrency, allows_quiet| {
        let open = Open { id: id.to_string(), epoch: 1, allows_quiet, ..Open::default() };
        let handlers = vec![Handler { concurrency, ..handler(1, "mail") }];
        let mut work = Work::open_as(z4.channel.clone(), None, handlers, open).await;
        work.until(|reply| reply.ready.pop()).await;
        work
    };
    let next_reply =
        async |work: &mut Work| work.replies.message().await.expect("no error").expect("a reply");

    let mut fleet = Vec::new();
    for id in 0..300 {
        fleet.push(open(id, 0, false).await);
    }
    let mut modern = open(300, 1, true).await;
    assert!(next_reply(&mut modern).await.quiet_seconds > 0);
    assert_eq!(next_reply(&mut fleet[299]).await.quiet_seconds, 0, "workers of 0.2.0 would leave");

    z4.create("mail", task("a")).await.expect("is created");
    while next_reply(&mut modern).await.begin.is_empty() {}
    assert_eq!(next_reply(&mut modern).await.quiet_seconds, 0, "it holds a task");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_worker_of_a_queue_or_a_task_type_is_never_quiet() {
    let z4 = Served::start().await;
    let open = async |id: u32, handler| {
        let open = Open { id: id.to_string(), epoch: 1, allows_quiet: true, ..Open::default() };
        let mut work = Work::open_as(z4.channel.clone(), None, vec![handler], open).await;
        work.until(|reply| reply.ready.pop()).await;
        work
    };
    let next_quiet_seconds = async |work: &mut Work| {
        work.replies.message().await.expect("no error").expect("a reply").quiet_seconds
    };

    let mut fleet = Vec::new();
    for id in 0..300 {
        fleet.push(open(id, handler(1, "mail")).await);
    }
    let mut with_type = open(300, Handler { task_types: vec!["rare".into()], ..handler(1, "mail") }).await;

    // Our clients open the stream with their first handler, and add the others later.
    let mut with_queue = open(301, handler(1, "mail")).await;
    with_queue.say(v1::WorkRequest { handlers: vec![handler(2, "sms")], ..Default::default() }).await;
    with_queue.until(|reply| reply.ready.pop()).await;

    assert_eq!((next_quiet_seconds(&mut with_type).await, next_quiet_seconds(&mut with_queue).await), (0, 0));
}
