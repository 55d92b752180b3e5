//! Tests of the consumer, in which the test plays the host. The conformance suite runs it against real hosts.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::Status;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::work_reply::{Begin, Ended, Stop};
use z4_proto::v1::work_request::finished::Outcome as Pb;
use z4_proto::v1::work_request::{Finished, Open};
use z4_proto::v1::{self, WorkReply, WorkRequest};
use z4_types::{Failure, TaskId};

use super::*;
use crate::StopReason;
use crate::fake_server::{FakeServer, Work};

/// The number of a client's first consumer.
const HANDLER: u32 = 1;

type Calls = mpsc::UnboundedReceiver<(Task, oneshot::Sender<Result<(), HandlerError>>)>;

/// The host's side of one stream.
struct Host {
    session: Work,
    /// All that the worker has said, and the test has not taken.
    heard: WorkRequest,
}

impl Host {
    /// Waits for a stream, and returns it with its `open`.
    async fn accept(fake: &mut FakeServer) -> (Self, Open) {
        let mut host = Self { session: fake.work().await, heard: WorkRequest::default() };
        let open = host.until(|heard| heard.open.take()).await;
        host.session.reply(WorkReply { ready: vec![HANDLER], ..Default::default() }).await;
        (host, open)
    }

    /// Reads, and answers with signs of life, until `take` finds something.
    async fn until<T>(&mut self, take: impl Fn(&mut WorkRequest) -> Option<T>) -> T {
        loop {
            if let Some(found) = take(&mut self.heard) {
                return found;
            }
            let request = self.session.next().await.expect("the stream is open");
            let bytes = prost::Message::encode_to_vec(&request);
            prost::Message::merge(&mut self.heard, &bytes[..]).expect("is valid");
            self.session.reply(WorkReply::default()).await;
        }
    }

    async fn begin(&self, runs: impl IntoIterator<Item = u64>) {
        self.session
            .reply(WorkReply { begin: runs.into_iter().map(begin).collect(), ..Default::default() })
            .await;
    }

    async fn stop(&self, run: u64, reason: v1::StopReason) {
        let stop = vec![Stop { run, reason: reason.into() }];
        self.session.reply(WorkReply { stop, ..Default::default() }).await;
    }

    /// Waits for the outcome of a run.
    async fn outcome(&mut self, run: u64) -> Pb {
        let take = |heard: &mut WorkRequest| {
            let position = heard.finished.iter().position(|finished| finished.run == run)?;
            Some(heard.finished.remove(position))
        };
        let Finished { outcome, .. } = self.until(take).await;
        outcome.expect("is set")
    }

    async fn confirm(&mut self, run: u64) -> Pb {
        let outcome = self.outcome(run).await;
        self.session.reply(WorkReply { confirmed: vec![run], ..Default::default() }).await;
        outcome
    }

    async fn until_draining(&mut self) {
        self.until(|heard| heard.handlers.iter().any(|handler| handler.draining).then_some(())).await;
    }

    /// Ends the handler and the stream, as a host does after a drain.
    async fn see_off(mut self) {
        self.until_draining().await;
        let ended = vec![Ended { handler: HANDLER, failure: None }];
        self.session.reply(WorkReply { ended, ..Default::default() }).await;
        while self.session.next().await.is_some_and(|request| !request.goodbye) {}
    }

    async fn drain(self, consumer: Consumer) -> ConsumerCounts {
        tokio::join!(consumer.drain(), self.see_off()).0.expect("drains")
    }

    async fn die(self) {
        self.session.fail(Status::unavailable("the host has died")).await;
    }
}

fn begin(run: u64) -> Begin {
    let task = v1::LeasedTask { id: TaskId(run.into()).to_string(), token: run, ..Default::default() };
    Begin { run, handler: HANDLER, queue: "q".into(), task: Some(task), ticket: run.to_string().into() }
}

fn is_unstarted(outcome: &Pb) -> bool {
    matches!(outcome, Pb::Release(v1::Release { unstarted: true, .. }))
}

fn client(fake: &FakeServer) -> Client {
    Client::connect([fake.address.as_str()]).expect("address")
}

/// Starts a consumer whose handlers the test ends by hand.
fn by_hand(builder: ConsumerBuilder) -> (Consumer, Calls) {
    let (called, calls) = mpsc::unbounded_channel();
    let handler = move |task: Task| {
        let (end, outcome) = oneshot::channel();
        called.send((task, end)).expect("the test listens");
        async move { outcome.await? }
    };
    (builder.run(handler).expect("consumer"), calls)
}

#[tokio::test]
async fn every_task_is_settled_and_counted_as_its_handler_returned() {
    let mut fake = FakeServer::start().await;
    let handler = |task: Task| async move {
        match task.token.0 {
            1 => Err(HandlerError::new("é".repeat(9_000)).retry_in(Duration::from_secs(7))),
            2 => panic!("a handler may panic"),
            _ => Ok(()),
        }
    };

    // With `RUST_BACKTRACE=1`, a failure blocks its thread while it resolves symbols. A host on that thread would fall
    // silent, and runs that waited behind the failure would be given back.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let inside = runtime.enter();
    let consumer = client(&fake).consumer("q").run(handler).expect("consumer");
    drop(inside);
    let (mut host, _) = Host::accept(&mut fake).await;

    host.begin([1]).await;
    let Pb::Nack(nack) = host.confirm(1).await else { panic!("a nack expected") };
    assert_eq!((nack.reason.len(), nack.delay.map(|delay| delay.seconds)), (1_024, Some(7)));

    host.begin([2]).await;
    let Pb::Nack(nack) = host.confirm(2).await else { panic!("a nack expected") };
    assert_eq!(nack.reason, "the handler panicked: a handler may panic");
    assert!(nack.stack_trace.contains("tests.rs"), "{}", nack.stack_trace);

    host.begin(3..=5).await;
    for run in 3..=5 {
        assert_matches!(host.outcome(run).await, Pb::Ack(_));
    }

    let reply =
        WorkReply { confirmed: vec![3, 4], lost: vec![5], refused_acks: vec![4], ..Default::default() };
    host.session.reply(reply).await;
    let expected = ConsumerCounts { delivered: 5, acked: 1, failed: 3, lost: 1, ..Default::default() };
    assert_eq!(host.drain(consumer).await, expected);
    runtime.shutdown_background();
}

#[tokio::test]
async fn a_dropped_consumer_warns() {
    static WARNINGS: parking_lot::Mutex<Vec<String>> = parking_lot::Mutex::new(Vec::new());

    let mut fake = FakeServer::start().await;
    let builder = client(&fake).consumer("q").on_warning(|text| WARNINGS.lock().push(text.to_owned()));
    let (consumer, _calls) = by_hand(builder);
    let (host, _) = Host::accept(&mut fake).await;
    drop(consumer);

    host.see_off().await;
    assert_eq!(WARNINGS.lock().iter().filter(|text| text.contains("was dropped")).count(), 1);
}

#[tokio::test]
async fn a_consumer_without_handlers_is_refused() {
    let fake = FakeServer::start().await;
    let error = client(&fake).consumer("q").run_by_type(Handlers::new()).expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[tokio::test]
async fn the_next_host_hears_all_that_the_last_one_may_have_missed() {
    let mut fake = FakeServer::start().await;
    let (_consumer, mut calls) = by_hand(client(&fake).consumer("q"));
    let (mut host, first) = Host::accept(&mut fake).await;
    let mut limited = begin(2);
    limited.task.as_mut().expect("is set").has_time_limit = true;
    host.session.reply(WorkReply { begin: vec![begin(1), limited], ..Default::default() }).await;

    calls.recv().await.expect("begins").1.send(Ok(())).expect("it runs");
    let (task, _end) = calls.recv().await.expect("begins");
    (1..=1_000).for_each(|step| task.attempt.progress(step));
    host.stop(2, v1::StopReason::LeaseLost).await;
    assert_eq!(task.attempt.revoked().await, StopReason::LeaseLost);
    host.until(|heard| heard.progress.pop().filter(|progress| progress.text == "1000")).await;
    host.outcome(1).await;
    host.die().await;

    let (mut host, second) = Host::accept(&mut fake).await;
    assert_eq!((second.id, second.epoch), (first.id, 2));
    let runs: Vec<_> = second.runs.iter().map(|run| (run.run, &run.ticket[..], run.stopped())).collect();
    assert_eq!(runs, [(1, &b"1"[..], v1::StopReason::Unspecified), (2, b"2", v1::StopReason::LeaseLost)]);
    assert_eq!((&host.heard.begun[..], host.heard.progress[0].text.as_str()), (&[2][..], "1000"));
    assert_matches!(host.outcome(1).await, Pb::Ack(_));
}

#[tokio::test]
async fn a_task_that_waits_for_a_slot_goes_back_and_keeps_its_place_in_the_total() {
    let mut fake = FakeServer::start().await;
    let (consumer, mut calls) = by_hand(client(&fake).consumer("q").concurrency(1).total(3));
    let (mut host, _) = Host::accept(&mut fake).await;
    host.begin([1, 2]).await;
    let (_, end) = calls.recv().await.expect("begins");
    assert!(is_unstarted(&host.outcome(2).await));
    host.die().await;

    let (mut host, _) = Host::accept(&mut fake).await;
    assert_eq!(host.heard.handlers[0].total, Some(1), "the host adds the unstarted one itself");
    host.confirm(2).await;
    end.send(Ok(())).expect("it runs");
    host.confirm(1).await;
    for run in [3, 4] {
        host.begin([run]).await;
        calls.recv().await.expect("begins").1.send(Ok(())).expect("it runs");
        host.confirm(run).await;
    }
    let counts = tokio::join!(consumer.wait(), host.see_off()).0.expect("ends");
    assert_eq!(counts, ConsumerCounts { delivered: 4, acked: 3, released: 1, ..Default::default() });
}

#[tokio::test]
async fn a_task_does_not_begin_if_its_cancel_comes_in_the_same_reply() {
    let mut fake = FakeServer::start().await;
    let (_consumer, calls) = by_hand(client(&fake).consumer("q"));
    let (mut host, _) = Host::accept(&mut fake).await;
    let stop = vec![Stop { run: 1, reason: v1::StopReason::Cancelled.into() }];
    host.session.reply(WorkReply { begin: vec![begin(1)], stop, ..Default::default() }).await;
    assert!(is_unstarted(&host.outcome(1).await));
    assert!(calls.is_empty());
}

#[tokio::test]
async fn an_abandoned_handler_is_cut_off_and_its_slot_goes_to_the_next_task() {
    let mut fake = FakeServer::start().await;
    let (consumer, mut calls) = by_hand(client(&fake).consumer("q").concurrency(1));
    let (mut host, _) = Host::accept(&mut fake).await;
    host.begin([1]).await;
    let (_, mut end) = calls.recv().await.expect("begins");
    host.stop(1, v1::StopReason::Abandoned).await;
    end.closed().await;

    host.begin([2]).await;
    calls.recv().await.expect("begins").1.send(Ok(())).expect("it runs");
    host.confirm(2).await;
    assert_eq!(host.heard.finished, []);
    let expected = ConsumerCounts { delivered: 2, acked: 1, lost: 1, ..Default::default() };
    assert_eq!(host.drain(consumer).await, expected);
}

#[tokio::test]
async fn a_draining_consumer_gives_back_new_tasks_and_reconnects_to_finish_its_own() {
    let mut fake = FakeServer::start().await;
    let (consumer, mut calls) = by_hand(client(&fake).consumer("q"));
    let (mut host, _) = Host::accept(&mut fake).await;
    host.begin([1]).await;
    let (task, end) = calls.recv().await.expect("begins");

    let drained = tokio::spawn(consumer.drain());
    assert_eq!(task.attempt.stopped().await, StopReason::Stopping);
    host.begin([2]).await;
    assert!(is_unstarted(&host.outcome(2).await));
    host.die().await;

    let (mut host, open) = Host::accept(&mut fake).await;
    assert!(open.runs.len() == 2 && host.heard.handlers[0].draining);
    end.send(Ok(())).expect("it runs");
    host.confirm(2).await;
    assert_matches!(host.confirm(1).await, Pb::Ack(_));
    host.see_off().await;
    let expected = ConsumerCounts { delivered: 2, acked: 1, released: 1, ..Default::default() };
    assert_eq!(drained.await.expect("no panic"), Ok(expected));
}

#[tokio::test]
async fn an_idle_consumer_that_drains_waits_for_a_task_that_was_already_on_its_way() {
    let mut fake = FakeServer::start().await;
    let (consumer, _) = by_hand(client(&fake).consumer("q"));
    let (mut host, _) = Host::accept(&mut fake).await;
    let drained = tokio::spawn(consumer.drain());
    host.until_draining().await;
    host.begin([1]).await;
    host.outcome(1).await;

    // These heartbeats take longer than an idle consumer waits for its host.
    for _ in 0..3 {
        assert!(!host.session.next().await.expect("the stream is open").goodbye);
        host.session.reply(WorkReply::default()).await;
    }
    host.session.reply(WorkReply { confirmed: vec![1], ..Default::default() }).await;
    host.see_off().await;
    assert_eq!(drained.await.expect("no panic").expect("drains").unsettled, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_a_drain_timeout_releases_a_task_only_when_its_handler_has_stopped() {
    let mut fake = FakeServer::start().await;
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let blocked = parking_lot::Mutex::new(blocked);
    let (called, mut calls) = mpsc::unbounded_channel();
    let handler = move |task: Task| {
        called.send(()).expect("the test listens");
        if task.token.0 == 1 {
            _ = tokio::task::block_in_place(|| blocked.lock().recv());
        }
        std::future::pending::<Result<(), HandlerError>>()
    };
    let consumer = client(&fake).consumer("q").drain_timeout(Duration::ZERO).run(handler).expect("consumer");
    let (mut host, _) = Host::accept(&mut fake).await;
    host.begin([1, 2]).await;
    calls.recv().await.and(calls.recv().await).expect("both begin");

    let drained = tokio::spawn(consumer.drain());
    assert_eq!(host.confirm(2).await, Pb::Release(v1::Release::default()));
    assert_eq!(host.heard.finished, []);
    drop(unblock);
    assert_eq!(host.confirm(1).await, Pb::Release(v1::Release::default()));
    host.see_off().await;
    assert_eq!(drained.await.expect("no panic").expect("drains").released, 2);
}

/// The runtime of the consumer is never driven, as if a handler were blocking its only thread.
#[tokio::test]
async fn a_worker_reconnects_and_gives_back_tasks_while_its_runtime_is_blocked() {
    let mut fake = FakeServer::start().await;
    let blocked = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let inside = blocked.enter();
    let _consumer = by_hand(client(&fake).consumer("q"));
    drop(inside);

    Host::accept(&mut fake).await.0.die().await;
    let (mut host, _) = Host::accept(&mut fake).await;
    host.begin([1]).await;
    assert!(is_unstarted(&host.outcome(1).await));
    blocked.shutdown_background();
    host.until(|heard| heard.goodbye.then_some(())).await;
}

#[tokio::test]
async fn a_task_goes_back_after_a_moment_if_its_runtime_shuts_down_and_the_process_lives_on() {
    let mut fake = FakeServer::start().await;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let inside = runtime.enter();
    let client = client(&fake);
    let (consumer, mut calls) = by_hand(client.consumer("q"));
    drop(inside);
    let _neighbour = by_hand(client.consumer("other"));

    let (mut host, _) = Host::accept(&mut fake).await;
    host.begin([1]).await;
    let _call = calls.recv().await.expect("begins");
    let shut_down_at = Instant::now();
    drop(consumer);
    runtime.shutdown_background();

    // The host would take back that the task runs alone.
    host.until_draining().await;
    assert!(shut_down_at.elapsed() >= Duration::from_millis(200), "an exit must look like a crash");
    assert_eq!(host.outcome(1).await, Pb::Release(v1::Release::default()));
}

#[tokio::test]
async fn p13_the_consumers_of_a_client_share_a_stream_and_fail_alone() {
    let mut fake = FakeServer::start().await;
    let client = client(&fake);
    let (first, mut calls) = by_hand(client.consumer("q"));
    let (second, _) = by_hand(client.clone().consumer("secret"));
    let (mut host, _) = Host::accept(&mut fake).await;
    host.until(|heard| heard.handlers.pop().filter(|handler| handler.number == 2)).await;

    let failure = Some(Failure::new(ErrorKind::Denied, reason::PERMISSION_DENIED, "no").to_pb());
    host.session.reply(WorkReply { ended: vec![Ended { handler: 2, failure }], ..Default::default() }).await;
    assert_eq!(second.wait().await.expect_err("is refused").kind(), ErrorKind::Denied);
    host.begin([1]).await;
    calls.recv().await.expect("begins");
    assert!(!first.is_finished() && fake.works.is_empty());
}

#[tokio::test]
async fn a_consumer_that_does_not_fit_into_the_stream_gets_another() {
    let mut fake = FakeServer::start().await;
    let client = client(&fake);
    let many = (1..2_000).fold(client.consumer("q"), |builder, number| builder.and(format!("q{number}")));
    let _consumers = (by_hand(many.clone()), by_hand(client.consumer("last")));
    let (first, second) = (Host::accept(&mut fake).await, Host::accept(&mut fake).await);

    let sizes = [&first, &second].map(|(host, _)| host.heard.handlers[0].sources.len());
    assert_eq!(BTreeSet::from(sizes), [1, 2_000].into());
    let error = many.and("too-many").run(|_| async { Ok(()) }).expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

/// A host ends the whole stream if it has too many queues.
#[tokio::test]
async fn the_queues_of_a_consumer_take_up_room_until_the_host_has_ended_it() {
    let mut fake = FakeServer::start().await;
    let client = client(&fake);
    let many = (1..1_500).fold(client.consumer("q"), |builder, number| builder.and(format!("q{number}")));
    let ((old, _), _neighbour) = (by_hand(many.clone()), by_hand(client.consumer("other")));
    let (mut host, _) = Host::accept(&mut fake).await;
    old.drain().await.expect("it gives up on the host's answer");

    let _new = by_hand(many);
    tokio::select! {
        _ = fake.work() => {}
        _ = host.until(|heard| heard.handlers.pop().filter(|handler| handler.number == 3)) => panic!("no room"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_that_borrows_the_connection_state_does_not_stall_the_stream() {
    let mut fake = FakeServer::start().await;
    let (consumer, _) = by_hand(client(&fake).consumer("q"));
    let connection = consumer.connection();
    let _borrowed = connection.borrow();

    Host::accept(&mut fake).await.0.die().await;
    tokio::time::timeout(z4_testkit::TIMEOUT, Host::accept(&mut fake)).await.expect("it reconnects");
}

#[tokio::test]
async fn credit_bytes_lowers_the_concurrency_while_payloads_are_large() {
    let mut fake = FakeServer::start().await;
    let (_consumer, calls) = by_hand(client(&fake).consumer("q").credit_bytes(2_000));
    let (mut host, _) = Host::accept(&mut fake).await;
    let with_payload = |run| {
        let mut begin = begin(run);
        begin.task.as_mut().expect("is set").payload = vec![0; 1_000].into();
        begin
    };
    host.session.reply(WorkReply { begin: (1..=3).map(with_payload).collect(), ..Default::default() }).await;
    host.until(|heard| heard.handlers.pop().filter(|handler| handler.concurrency == 2)).await;
    assert!(is_unstarted(&host.outcome(3).await) && calls.len() <= 2);

    host.begin(4..30).await;
    host.until(|heard| heard.handlers.pop().filter(|handler| handler.concurrency == 16)).await;
}

/// A host that ends each stream because of what we send still accepts the next one.
#[tokio::test]
async fn a_stream_that_keeps_breaking_is_opened_with_a_growing_delay() {
    let mut fake = FakeServer::start().await;
    let _consumer = by_hand(client(&fake).consumer("q"));
    let start = Instant::now();
    for _ in 0..7 {
        Host::accept(&mut fake).await;
    }
    // The shortest possible waits are 10, 20, 40 … 320 ms.
    assert!(start.elapsed() >= Duration::from_millis(630), "after {:?}", start.elapsed());
}

#[tokio::test]
async fn a_worker_with_a_task_does_not_wait_for_its_crowd() {
    let mut fake = FakeServer::start().await;
    let (_consumer, mut calls) = by_hand(client(&fake).consumer("q"));
    let (host, _) = Host::accept(&mut fake).await;
    let spread = Duration::from_secs(1_000_000).try_into().ok();
    host.session.reply(WorkReply { begin: vec![begin(1)], spread, ..Default::default() }).await;
    let _call = calls.recv().await.expect("begins");

    host.die().await;
    Host::accept(&mut fake).await;
}

#[tokio::test]
async fn p9_a_worker_leaves_a_silent_host() {
    let (mut silent, mut second) = (FakeServer::start().await, FakeServer::start().await);
    let client = Client::connect([silent.address.as_str(), second.address.as_str()]).expect("addresses");
    client.endpoints().searched.set(()).expect("is new");
    let (consumer, _) = by_hand(client.consumer("q"));
    let _held = silent.work().await;

    let (host, _) = Host::accept(&mut second).await;
    consumer.connection().wait_for(|state| *state == ConnectionState::Open).await.expect("it runs");
    assert_eq!(host.drain(consumer).await, ConsumerCounts::default());
}

/// Behind a proxy, the addresses that the hosts announce don't answer.
#[tokio::test]
async fn p13_silent_addresses_do_not_keep_a_worker_from_its_proxy() {
    const SILENT_COUNT: u32 = 8;

    let mut proxy = FakeServer::start().await;
    let client = client(&proxy);
    let (_consumer, mut calls) = by_hand(client.consumer("q"));
    let (host, _) = Host::accept(&mut proxy).await;
    host.begin([1]).await;
    let _call = calls.recv().await.expect("begins");

    let listen = |_| std::net::TcpListener::bind("127.0.0.1:0").expect("loopback");
    let silent = Vec::from_iter((0..SILENT_COUNT).map(listen));
    let addresses = Vec::from_iter(silent.iter().map(|each| each.local_addr().expect("bound").to_string()));
    client.endpoints().learn(addresses.iter().map(String::as_str));
    host.die().await;

    // One after the other, each address would take four seconds.
    let accepted =
        tokio::time::timeout(Duration::from_secs(2) * SILENT_COUNT, Host::accept(&mut proxy)).await;
    assert_eq!(accepted.expect("the worker is back").1.runs.len(), 1);
}

#[tokio::test]
async fn a_refused_consumer_cuts_off_its_handlers_and_ends_with_the_reason() {
    let mut fake = FakeServer::start().await;
    let (consumer, mut calls) = by_hand(client(&fake).consumer("q"));
    let (host, _) = Host::accept(&mut fake).await;
    host.begin([1]).await;
    let (_, mut end) = calls.recv().await.expect("begins");

    host.session.fail(Failure::invalid("open.id", reason::FIELD_INVALID, "is too long").to_status()).await;
    let error = consumer.wait().await.expect_err("is refused");
    assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, Some("open.id")));
    end.closed().await;
}

#[tokio::test]
async fn a_worker_gives_up_only_if_all_hosts_are_too_old() {
    let mut fakes = [FakeServer::start().await, FakeServer::start().await];
    let client = Client::connect(fakes.iter().map(|fake| fake.address.as_str())).expect("addresses");
    client.endpoints().searched.set(()).expect("is new");
    let (consumer, _) = by_hand(client.consumer("q"));

    for fake in &mut fakes {
        fake.work()
            .await
            .fail(Failure::new(ErrorKind::Unsupported, reason::UNSUPPORTED, "no").to_status())
            .await;
    }
    assert!(consumer.wait().await.expect_err("is refused").message().contains("too old"));
}

#[tokio::test]
async fn wrong_queues_are_refused_at_once() {
    let client = Client::connect(["h:1"]).expect("address");
    for second in ["q", "mail*", "*/mail", "/*", ""] {
        let error = client.consumer("q").then(second).run(|_| async { Ok(()) }).expect_err(second);
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
}
