//! Tests of the consumer, in which the test plays the server.

mod draining;
mod managed;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tonic::Status;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::settlement::Verdict as Pb;
use z4_proto::v1::{self, pull_reply, pull_request};
use z4_types::TaskId;

use super::*;
use crate::fake_server::{FakeServer, Pull, dead_address};

fn leased(number: u128) -> v1::LeasedTask {
    v1::LeasedTask {
        id: TaskId(number).to_string(),
        token: number as u64,
        deliveries: 1,
        ..Default::default()
    }
}

async fn send(session: &Pull, message: pull_reply::Message) {
    session.reply(v1::PullReply { message: Some(message) }).await;
}

/// Answers the request that opens a stream, waits until the client asks for tasks, and returns how many it asks for.
async fn opened(session: &mut Pull) -> u32 {
    let open = session.next().await.and_then(|r| r.message);
    assert!(matches!(open, Some(pull_request::Message::Open(_))), "{open:?}");
    send(session, pull_reply::Message::Opened(pull_reply::Opened::default())).await;
    match session.next().await.and_then(|r| r.message) {
        Some(pull_request::Message::Credit(credit)) => credit.tasks,
        other => panic!("credit expected, not {other:?}"),
    }
}

async fn deliver(session: &Pull, numbers: impl IntoIterator<Item = u128>) {
    let tasks = numbers.into_iter().map(leased).collect();
    send(session, pull_reply::Message::Tasks(pull_reply::Tasks { tasks })).await;
}

/// Returns the next settlements from the client, and skips requests for more tasks. `None` if the client has
/// closed its side.
async fn settlements(session: &mut Pull) -> Option<(u64, Vec<v1::Settlement>)> {
    while let Some(request) = session.next().await {
        if let Some(pull_request::Message::Settle(settle)) = request.message {
            return Some((settle.seq, settle.settlements));
        }
    }
    None
}

async fn confirm(session: &Pull, seq: u64) {
    send(session, pull_reply::Message::Settled(pull_reply::Settled { seq, ..Default::default() })).await;
}

fn acks(words: &[v1::Settlement]) -> Vec<u64> {
    words.iter().filter(|w| matches!(w.verdict, Some(Pb::Ack(_)))).map(|w| w.token).collect()
}

fn builder(fake: &FakeServer) -> ConsumerBuilder {
    Client::connect([fake.address.as_str()]).expect("address").consumer("q").name("w")
}

#[tokio::test]
async fn every_task_is_handled_and_settled_as_the_handler_returned() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake)
        .run(|task: Task| async move {
            match task.token.0 {
                1 => Ok(()),
                2 => Err(HandlerError::new("no").retry_in(Duration::from_secs(7))),
                _ => panic!("a handler may panic"),
            }
        })
        .expect("consumer");
    let mut session = fake.pull().await;
    assert_eq!(opened(&mut session).await, 16, "the concurrency");
    deliver(&session, 1..=3).await;
    let mut words = Vec::new();
    while words.len() < 3 {
        let (seq, more) = settlements(&mut session).await.expect("open");
        confirm(&session, seq).await;
        words.extend(more);
    }
    words.sort_by_key(|word| word.token);
    assert!(matches!(&words[0].verdict, Some(Pb::Ack(_))));
    let Some(Pb::Nack(nack)) = &words[1].verdict else { panic!("nack expected") };
    assert_eq!((nack.reason.as_str(), nack.delay.map(|d| d.seconds)), ("no", Some(7)));
    assert!(
        matches!(&words[2].verdict, Some(Pb::Nack(nack)) if nack.reason.ends_with("panicked: a handler may panic"))
    );

    let drained = tokio::spawn(consumer.drain());
    while session.next().await.is_some() {}
    drop(session);
    let counts = drained.await.expect("no panic").expect("drained");
    assert_eq!(counts, ConsumerCounts { delivered: 3, acked: 1, failed: 2, ..Default::default() });
}

#[tokio::test]
async fn a_broken_stream_is_opened_again_and_unanswered_acks_are_sent_again() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake).run(|_| async { Ok(()) }).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    let (_, words) = settlements(&mut session).await.expect("open");
    assert_eq!(acks(&words), [1]);
    session.fail(Status::unavailable("the host died before it answered")).await;

    let mut session = fake.pull().await;
    let mut seen = Vec::new();
    while seen.is_empty() {
        match session.next().await.and_then(|r| r.message).expect("open") {
            pull_request::Message::Open(_) => {
                send(&session, pull_reply::Message::Opened(pull_reply::Opened::default())).await;
            }
            pull_request::Message::Settle(settle) => {
                seen = acks(&settle.settlements);
                // The first attempt was successful, so the lease is over now. This does not count as a loss.
                let failure = z4_types::Failure::new(ErrorKind::NotFound, reason::TASK_NOT_FOUND, "gone");
                let errors = vec![failure.to_item(0)];
                let settled = pull_reply::Settled { seq: settle.seq, errors, failure: None };
                send(&session, pull_reply::Message::Settled(settled)).await;
            }
            _ => {}
        }
    }
    assert_eq!(seen, [1]);
    let drained = tokio::spawn(consumer.drain());
    while session.next().await.is_some() {}
    drop(session);
    let counts = drained.await.expect("no panic").expect("drained");
    assert_eq!((counts.acked, counts.lost), (1, 0));
}

/// Returns the next settlements from the client. If the stream is new, first answers the request that opens it.
async fn next_settlements(session: &mut Pull) -> (u64, Vec<v1::Settlement>) {
    loop {
        match session.next().await.and_then(|r| r.message).expect("open") {
            pull_request::Message::Open(_) => {
                send(session, pull_reply::Message::Opened(pull_reply::Opened::default())).await;
            }
            pull_request::Message::Settle(settle) => return (settle.seq, settle.settlements),
            _ => {}
        }
    }
}

/// Refuses the settlement at `index`, and confirms the others.
async fn refuse(session: &Pull, seq: u64, index: usize, kind: ErrorKind, reason: &'static str) {
    let errors = vec![z4_types::Failure::new(kind, reason, "refused").to_item(index)];
    send(session, pull_reply::Message::Settled(pull_reply::Settled { seq, errors, failure: None })).await;
}

async fn drained(consumer: Consumer, mut session: Pull) -> ConsumerCounts {
    let drained = tokio::spawn(consumer.drain());
    while session.next().await.is_some() {}
    drop(session);
    drained.await.expect("no panic").expect("drained")
}

#[tokio::test]
async fn an_unanswered_ack_counts_as_lost_if_the_task_still_exists() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake).run(|_| async { Ok(()) }).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    assert_eq!(acks(&settlements(&mut session).await.expect("open").1), [1]);
    session.fail(Status::unavailable("the host died before it answered")).await;

    let mut session = fake.pull().await;
    let (seq, words) = next_settlements(&mut session).await;
    assert_eq!(acks(&words), [1]);
    // The task still exists under another lease. So the first ack was not done, or the task would be gone.
    refuse(&session, seq, 0, ErrorKind::Conflict, reason::LEASE_LOST).await;
    let counts = drained(consumer, session).await;
    assert_eq!((counts.acked, counts.lost), (0, 1));
}

#[tokio::test]
async fn an_ack_that_could_not_be_sent_was_certainly_not_done() {
    let (mut first, mut second) = (FakeServer::start().await, FakeServer::start().await);
    let addresses = [first.address.clone(), dead_address(), second.address.clone()];
    let client = Client::connect(addresses).expect("addresses");
    let finish = Arc::new(Notify::new());
    let may_finish = Arc::clone(&finish);
    let handler = move |_| {
        let may_finish = Arc::clone(&may_finish);
        async move {
            may_finish.notified().await;
            Ok(())
        }
    };
    let consumer = client.consumer("q").run(handler).expect("consumer");
    let mut session = first.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    session.fail(Status::unavailable("the host died")).await;
    while client.endpoints().to(crate::endpoints::RouteKey::Nothing).0 == first.address {
        tokio::task::yield_now().await;
    }
    // Now the ack goes to the dead address, or directly to the second host. In both cases it was never sent before.
    finish.notify_one();
    let mut session = second.pull().await;
    let (seq, words) = next_settlements(&mut session).await;
    assert_eq!(acks(&words), [1]);
    refuse(&session, seq, 0, ErrorKind::NotFound, reason::TASK_NOT_FOUND).await;
    let counts = drained(consumer, session).await;
    assert_eq!((counts.acked, counts.lost), (0, 1));
}

/// The reasons of a thousand failed tasks may be more than a server accepts in one message. If the client did not cut
/// them, the server would end the stream every time.
#[tokio::test]
async fn p10_long_reasons_are_cut_to_the_length_that_is_kept() {
    let mut fake = FakeServer::start().await;
    // With RUST_BACKTRACE, a thousand traces would keep the only thread busy until the stream times out.
    let handler = |_| async { Err::<(), _>(HandlerError::new("é".repeat(9_000)).stack_trace("")) };
    let consumer = builder(&fake).concurrency(1_000).run(handler).expect("consumer");
    let mut session = fake.pull().await;
    assert_eq!(opened(&mut session).await, 1_000);
    deliver(&session, 1..=1_000).await;
    let mut settled = 0;
    while settled < 1_000 {
        let (seq, words) = settlements(&mut session).await.expect("open");
        for word in &words {
            assert!(matches!(&word.verdict, Some(Pb::Nack(nack)) if nack.reason.len() == 1_024));
        }
        settled += words.len();
        confirm(&session, seq).await;
    }
    assert_eq!(drained(consumer, session).await.failed, 1_000);
}

/// Opening a stream does not count as a success for the back-off. If a server ends the stream because of what we
/// send, it still opens a new one every time.
#[tokio::test]
async fn a_stream_that_breaks_with_every_settlement_is_opened_with_a_growing_delay() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake).run(|_| async { Ok(()) }).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    next_settlements(&mut session).await;
    let start = Instant::now();
    for _ in 0..6 {
        // The stream ends with OK, as it does if a server cannot decode a message.
        drop(session);
        session = fake.pull().await;
        assert_eq!(acks(&next_settlements(&mut session).await.1), [1]);
    }
    // The shortest possible waits are 10, 20, 40 … 320 ms.
    assert!(start.elapsed() >= Duration::from_millis(630), "after {:?}", start.elapsed());
    let (seq, _) = {
        drop(session);
        session = fake.pull().await;
        next_settlements(&mut session).await
    };
    confirm(&session, seq).await;
    assert_eq!(drained(consumer, session).await.acked, 1);
}

#[tokio::test]
async fn p10_without_a_stream_only_one_extension_of_each_lease_is_queued() {
    let mut fake = FakeServer::start().await;
    let finish = Arc::new(Notify::new());
    let may_finish = Arc::clone(&finish);
    let handler = move |_| {
        let may_finish = Arc::clone(&may_finish);
        async move {
            may_finish.notified().await;
            Ok(())
        }
    };
    let lease = Duration::from_millis(100);
    let consumer = builder(&fake).lease(lease).run(handler).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    deliver(&session, 1..=3).await;
    // Settlements that are on their way and those that wait both come back to the outbox.
    next_settlements(&mut session).await;
    let failure = z4_types::Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, "full");
    session.fail(failure.with_retry_after(lease * 5).to_status()).await;

    let mut session = fake.pull().await;
    let (seq, words) = next_settlements(&mut session).await;
    let mut extended: Vec<u64> = words.iter().map(|word| word.token).collect();
    extended.sort_unstable();
    assert_eq!(extended, [1, 2, 3]);
    confirm(&session, seq).await;
    finish.notify_waiters();
    let mut acked = Vec::new();
    while acked.len() < 3 {
        let (seq, words) = settlements(&mut session).await.expect("open");
        acked.extend(acks(&words));
        confirm(&session, seq).await;
    }
    assert_eq!(drained(consumer, session).await.acked, 3);
}

#[tokio::test]
async fn drain_finishes_running_tasks_and_releases_the_others() {
    let mut fake = FakeServer::start().await;
    let (begun_in, mut begun) = mpsc::unbounded_channel();
    let finish = Arc::new(Notify::new());
    let may_finish = Arc::clone(&finish);
    let handler = move |task: Task| {
        let (begun_in, may_finish) = (begun_in.clone(), Arc::clone(&may_finish));
        async move {
            begun_in.send(task.token.0).expect("the test listens");
            may_finish.notified().await;
            Ok(())
        }
    };
    let consumer = builder(&fake).concurrency(1).credit(4).run(handler).expect("consumer");
    let mut session = fake.pull().await;
    assert_eq!(opened(&mut session).await, 1);
    deliver(&session, [1]).await;
    assert_eq!(begun.recv().await, Some(1));

    let drained = tokio::spawn(consumer.drain());
    loop {
        match session.next().await.and_then(|request| request.message).expect("open while a handler runs") {
            pull_request::Message::Drain(_) => break,
            other => assert!(matches!(other, pull_request::Message::Credit(_)), "{other:?}"),
        }
    }
    // These tasks were on their way when the client said that it wants no more.
    deliver(&session, 2..=4).await;
    let mut released = Vec::new();
    while released.len() < 3 {
        let (seq, words) = settlements(&mut session).await.expect("open while a handler runs");
        assert!(
            words.iter().all(|w| matches!(w.verdict, Some(Pb::Release(v1::Release { unstarted: true, .. })))),
            "{words:?}"
        );
        released.extend(words.iter().map(|w| w.token));
        confirm(&session, seq).await;
    }
    released.sort_unstable();
    assert_eq!(released, [2, 3, 4]);
    assert!(begun.try_recv().is_err(), "no task is started while draining");

    finish.notify_one();
    let (seq, words) = settlements(&mut session).await.expect("open until all is settled");
    assert_eq!(acks(&words), [1]);
    confirm(&session, seq).await;
    assert!(session.next().await.is_none(), "closed properly");
    drop(session);
    let counts = drained.await.expect("no panic").expect("drained");
    assert_eq!(counts, ConsumerCounts { delivered: 4, acked: 1, released: 3, ..Default::default() });
}

#[tokio::test]
async fn leases_of_long_handlers_are_extended_at_half_their_time() {
    let mut fake = FakeServer::start().await;
    let finish = Arc::new(Notify::new());
    let may_finish = Arc::clone(&finish);
    let handler = move |_| {
        let may_finish = Arc::clone(&may_finish);
        async move {
            may_finish.notified().await;
            Ok(())
        }
    };
    let lease = Duration::from_millis(400);
    let consumer = builder(&fake).lease(lease).run(handler).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    let delivered_at = Instant::now();
    deliver(&session, [1]).await;
    for round in 1..=2 {
        let (seq, words) = settlements(&mut session).await.expect("open");
        assert!(delivered_at.elapsed() >= lease / 2 * round, "extended after {:?}", delivered_at.elapsed());
        assert!(
            matches!(&words[..], [v1::Settlement { token: 1, verdict: Some(Pb::Extend(_)), .. }]),
            "{words:?}"
        );
        confirm(&session, seq).await;
    }
    finish.notify_one();
    let acked = loop {
        let (seq, words) = settlements(&mut session).await.expect("open");
        confirm(&session, seq).await;
        let acked = acks(&words);
        if !acked.is_empty() {
            break acked;
        }
    };
    assert_eq!(acked, [1]);
    drop(session);
    drop(consumer);
}

#[tokio::test]
async fn a_consumer_never_holds_more_tasks_than_allowed() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake).concurrency(2).credit(4).run(|_| async { Ok(()) }).expect("consumer");
    let mut session = fake.pull().await;
    let mut credit = u128::from(opened(&mut session).await);
    let (mut sent, mut settled) = (0, 0);
    while settled < 40 {
        if credit > 0 {
            deliver(&session, sent + 1..=sent + credit).await;
            sent += credit;
            credit = 0;
        }
        match session.next().await.and_then(|r| r.message).expect("open") {
            pull_request::Message::Credit(more) => credit += u128::from(more.tasks),
            pull_request::Message::Settle(settle) => {
                settled += settle.settlements.len() as u128;
                confirm(&session, settle.seq).await;
            }
            other => panic!("not expected: {other:?}"),
        }
        assert!(sent - settled + credit <= 4, "{sent} sent, {settled} settled, credit for {credit}");
    }
    drop(session);
    drop(consumer);
}

#[tokio::test]
async fn a_refused_consumer_ends_with_the_reason() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake).run(|_| async { Ok(()) }).expect("consumer");
    let refusal = z4_types::Failure::invalid("open.lease_duration", reason::FIELD_INVALID, "too long");
    fake.pull().await.fail(refusal.to_status()).await;
    let error = consumer.wait().await.expect_err("refused");
    assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, Some("open.lease_duration")));
}

#[tokio::test]
async fn a_consumer_with_a_task_keeps_a_forwarded_stream_if_the_leader_does_not_answer() {
    let mut follower = FakeServer::start().await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("loopback");
    let _consumer = builder(&follower).run(|_| std::future::pending::<Result<(), _>>()).expect("consumer");
    let mut session = follower.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    drop(session);

    let mut session = follower.pull().await;
    session.next().await.expect("opens");
    let forwarded_to = silent.local_addr().expect("bound").to_string();
    send(&session, pull_reply::Message::Opened(pull_reply::Opened { forwarded_to, ..Default::default() }))
        .await;
    let next = session.next().await.and_then(|request| request.message);
    assert!(matches!(next, Some(pull_request::Message::Settle(_))), "it extends its lease here: {next:?}");
}

#[tokio::test]
async fn a_consumer_with_a_task_does_not_wait_for_its_crowd() {
    let mut fake = FakeServer::start().await;
    let _consumer = builder(&fake).run(|_| std::future::pending::<Result<(), _>>()).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    let spread = Duration::from_secs(1_000_000).try_into().ok();
    send(&session, pull_reply::Message::Crowded(pull_reply::Crowded { spread })).await;
    deliver(&session, [1]).await;
    drop(session);

    fake.pull().await.next().await.expect("opens");
}

#[tokio::test]
async fn a_consumer_leaves_a_forwarded_stream_for_the_leader_before_it_asks_for_tasks() {
    let (mut follower, mut leader) = (FakeServer::start().await, FakeServer::start().await);
    let consumer = builder(&follower).run(|_| async { Ok(()) }).expect("consumer");
    let mut session = follower.pull().await;
    let open = session.next().await.and_then(|r| r.message);
    assert!(matches!(open, Some(pull_request::Message::Open(_))), "{open:?}");
    let forwarded = pull_reply::Opened { forwarded_to: leader.address.clone(), ..Default::default() };
    send(&session, pull_reply::Message::Opened(forwarded)).await;
    // The consumer gives no credit, because the tasks could be lost on their way.
    let last = session.next().await.and_then(|request| request.message);
    assert!(
        matches!(last, Some(pull_request::Message::Detach(_))),
        "the consumer says that it will come back: {last:?}"
    );
    assert!(session.next().await.is_none());

    let mut session = leader.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    let (seq, words) = settlements(&mut session).await.expect("open");
    assert_eq!(acks(&words), [1]);
    confirm(&session, seq).await;
    // The shard moves back. The stream ends with an error that names the new leader, and the consumer goes there
    // at once.
    let refusal = z4_types::Failure::new(ErrorKind::Unavailable, reason::NOT_LEADER, "moved")
        .with_leader("a", follower.address.as_str())
        .with_retry_after(Duration::from_secs(3_600));
    session.fail(refusal.to_status()).await;
    let mut session = follower.pull().await;
    opened(&mut session).await;
    assert_eq!(
        drained(consumer, session).await,
        ConsumerCounts { delivered: 1, acked: 1, ..Default::default() }
    );
}

#[tokio::test]
async fn p9_if_a_host_does_not_open_the_stream_another_one_is_tried() {
    let (mut silent, mut second) = (FakeServer::start().await, FakeServer::start().await);
    let client = Client::builder([silent.address.as_str(), second.address.as_str()])
        .timeout(Duration::from_secs(4))
        .build()
        .expect("addresses");
    let consumer = client.consumer("q").run(|_| async { Ok(()) }).expect("consumer");
    let held = silent.pull().await;
    let mut session = second.pull().await;
    opened(&mut session).await;
    drop(held);
    assert_eq!(drained(consumer, session).await, ConsumerCounts::default());
}

/// If the consumer did not send its id and its leases, the server would give its tasks to others, or keep leases
/// for it that it has never received.
#[tokio::test]
async fn a_consumer_that_reconnects_sends_its_id_and_its_leases() {
    let mut fake = FakeServer::start().await;
    let finish = Arc::new(Notify::new());
    let may_finish = Arc::clone(&finish);
    let handler = move |task: Task| {
        let may_finish = Arc::clone(&may_finish);
        async move {
            if task.token.0 > 1 {
                may_finish.notified().await;
            }
            Ok(())
        }
    };
    let consumer = builder(&fake).run(handler).expect("consumer");
    let opening = |request: Option<v1::PullRequest>| match request.and_then(|request| request.message) {
        Some(pull_request::Message::Open(open)) => open,
        other => panic!("an opening expected, not {other:?}"),
    };
    let mut session = fake.pull().await;
    let first = opening(session.next().await);
    assert!(!first.id.is_empty() && first.held.is_none(), "{first:?}");
    send(&session, pull_reply::Message::Opened(pull_reply::Opened::default())).await;
    deliver(&session, 1..=3).await;
    // The first task is acked, but the answer is lost. So its lease may still be valid.
    assert_eq!(acks(&settlements(&mut session).await.expect("open").1), [1]);
    session.fail(Status::unavailable("the host died")).await;

    let mut session = fake.pull().await;
    let second = opening(session.next().await);
    let mut held = second.held.expect("it was connected before").tokens;
    held.sort_unstable();
    assert_eq!((second.id, held), (first.id, vec![1, 2, 3]));
    finish.notify_waiters();
    drop(consumer);
    drop(session);
}

/// The consumer does not depend on a single connection, not even for its last settlements.
#[tokio::test]
async fn if_the_stream_breaks_while_draining_the_last_settlements_are_sent_with_a_call() {
    let mut fake = FakeServer::start().await;
    let consumer = builder(&fake).run(|_| async { Ok(()) }).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    assert_eq!(acks(&settlements(&mut session).await.expect("open").1), [1]);
    let drained = tokio::spawn(consumer.drain());
    while !matches!(
        session.next().await.and_then(|request| request.message).expect("open until all is answered"),
        pull_request::Message::Drain(_)
    ) {}
    session.fail(Status::unavailable("the host died")).await;
    let call = fake.settles.recv().await.expect("the server runs");
    assert_eq!(acks(&call.request.settlements), [1]);
    call.answer(Ok(v1::SettleResponse::default()));
    let counts = drained.await.expect("no panic").expect("drained");
    assert_eq!(counts, ConsumerCounts { delivered: 1, acked: 1, ..Default::default() });
}
