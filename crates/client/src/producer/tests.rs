//! Tests of the producer, in which the test plays the server.

use std::time::Duration;

use tonic::Status;
use z4_proto::status::FailureExt as _;
use z4_proto::v1;
use z4_types::Failure;

use super::*;
use crate::fake_server::{FakeServer, Push, dead_address};

fn id(number: u128) -> String {
    TaskId(number).to_string()
}

fn done(request: &v1::PushRequest) -> v1::PushReply {
    let ids = (1..=request.tasks.len()).map(|n| id(n as u128)).collect();
    v1::PushReply { seq: request.seq, ids, ..Default::default() }
}

fn failed(request: &v1::PushRequest, failure: Failure) -> v1::PushReply {
    v1::PushReply { seq: request.seq, failure: Some(failure.to_pb()), ..Default::default() }
}

async fn next(session: &mut Push) -> v1::PushRequest {
    session.next().await.expect("a frame")
}

fn producer(addresses: &[&str]) -> Producer {
    Client::connect(addresses.iter().copied()).expect("addresses").producer("q").build().expect("producer")
}

#[tokio::test]
async fn p6_a_push_without_an_answer_is_sent_again_under_the_same_request_id() {
    let mut fake = FakeServer::start().await;
    let producer = producer(&[&fake.address]);
    let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });

    let mut session = fake.push().await;
    let first = next(&mut session).await;
    assert_eq!(first.request_id.len(), 32);
    session.fail(Status::unavailable("the host died before it answered")).await;

    let mut session = fake.push().await;
    let second = next(&mut session).await;
    assert_eq!(second.request_id, first.request_id, "over a reconnect");
    session.reply(failed(&second, Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "election"))).await;

    let third = next(&mut session).await;
    assert_eq!(third.request_id, first.request_id, "over a refusal");
    session.reply(done(&third)).await;
    assert_eq!(push.await.expect("no panic"), Ok(TaskId(1)));
}

#[tokio::test]
async fn p6_a_push_in_doubt_is_not_sent_again_after_its_request_id_may_be_forgotten() {
    let mut fake = FakeServer::start().await;
    let client = Client::connect([fake.address.as_str()]).expect("address");
    let producer = client.producer("q").timeout(SPAN_MAX).build().expect("producer");
    let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });

    let mut session = fake.push().await;
    let first = next(&mut session).await;
    session
        .reply(failed(&first, Failure::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, "?")))
        .await;
    next(&mut session).await;

    tokio::time::pause();
    let ended = tokio::time::timeout(Duration::from_secs(600), push).await.expect("it gives up in time");
    assert_eq!(ended.expect("no panic").expect_err("no answer").kind(), ErrorKind::OutcomeUnknown);
}

#[tokio::test]
async fn p10_an_overloaded_server_gets_no_requests_for_as_long_as_it_asks() {
    let mut fake = FakeServer::start().await;
    let producer = producer(&[&fake.address]);
    let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });

    let mut session = fake.push().await;
    let first = next(&mut session).await;
    let asked = Duration::from_millis(150);
    let refused_at = Instant::now();
    let failure = Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, "full").with_retry_after(asked);
    session.reply(failed(&first, failure)).await;

    let second = next(&mut session).await;
    assert!(refused_at.elapsed() >= asked, "came back after {:?}", refused_at.elapsed());
    assert_eq!(second.request_id, first.request_id);
    session.reply(done(&second)).await;
    assert_eq!(push.await.expect("no panic"), Ok(TaskId(1)));
}

#[tokio::test]
async fn the_next_frame_is_filled_while_two_are_in_flight() {
    let mut fake = FakeServer::start().await;
    let producer = producer(&[&fake.address]);
    let mut receipts = vec![producer.enqueue(NewTask::new("0")).await.expect("room")];
    let mut session = fake.push().await;
    let first = next(&mut session).await;
    receipts.push(producer.enqueue(NewTask::new("1")).await.expect("room"));
    let second = next(&mut session).await;
    for n in 2..100 {
        receipts.push(producer.enqueue(NewTask::new(n.to_string())).await.expect("room"));
    }
    // Frames arrive in order. So if a third one had been sent before this answer, we would see it below, with
    // fewer tasks.
    session.reply(done(&first)).await;
    let third = next(&mut session).await;
    assert_eq!((first.tasks.len(), second.tasks.len(), third.tasks.len()), (1, 1, 98));
    session.reply(done(&second)).await;
    session.reply(done(&third)).await;
    for receipt in receipts {
        assert!(receipt.await.is_ok());
    }
}

#[tokio::test]
async fn an_invalid_task_does_not_affect_the_others() {
    let mut fake = FakeServer::start().await;
    let producer = producer(&[&fake.address]);
    let batch = (0..3).map(|n| NewTask::new(n.to_string())).collect();
    let push = tokio::spawn(async move { producer.push_batch(batch).await });
    let mut session = fake.push().await;
    let request = next(&mut session).await;
    let failure = Failure::invalid("tasks[1].payload", reason::PAYLOAD_TOO_LARGE, "too large");
    session
        .reply(v1::PushReply {
            ids: vec![id(1), String::new(), id(3)],
            errors: vec![failure.to_item(1)],
            ..done(&request)
        })
        .await;
    let answers = push.await.expect("no panic");
    assert_eq!((&answers[0], &answers[2]), (&Ok(TaskId(1)), &Ok(TaskId(3))));
    let error = answers[1].as_ref().expect_err("too large");
    assert_eq!(
        (error.kind(), error.reason(), error.field()),
        (ErrorKind::Invalid, "PAYLOAD_TOO_LARGE", Some("tasks[1].payload"))
    );
}

#[tokio::test]
async fn p9_a_push_to_a_dead_port_fails_within_its_deadline() {
    z4_testkit::begin_test();
    let address = dead_address();
    let client = Client::connect([address.as_str()]).expect("address");
    let producer = client.producer("q").timeout(Duration::from_secs(4)).build().expect("producer");
    let start = Instant::now();
    let error = producer.push(NewTask::new("x")).await.expect_err("nobody is there");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "never sent: {error}");
    assert!(error.message().contains(&address), "{error}");
    z4_testkit::assert_latency("the push", start.elapsed(), Duration::from_secs(8));
}

#[tokio::test]
async fn a_push_without_an_answer_in_time_is_an_unknown_outcome() {
    let mut fake = FakeServer::start().await;
    let client = Client::connect([fake.address.as_str()]).expect("address");
    let producer = client.producer("q").timeout(Duration::from_secs(4)).build().expect("producer");
    let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });
    let mut session = fake.push().await;
    next(&mut session).await;
    assert_eq!(push.await.expect("no panic").expect_err("no answer").kind(), ErrorKind::OutcomeUnknown);
}

#[tokio::test]
async fn if_an_address_fails_the_second_one_is_used() {
    let mut fake = FakeServer::start().await;
    let producer = producer(&[&dead_address(), &fake.address]);
    let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });
    let mut session = fake.push().await;
    let request = next(&mut session).await;
    session.reply(done(&request)).await;
    assert_eq!(push.await.expect("no panic"), Ok(TaskId(1)));
}

/// All pushes share one stream. If a message is too large for the server, it ends the stream for all of them.
#[tokio::test]
async fn p10_a_task_that_is_larger_than_a_batch_is_refused_without_sending_it() {
    let mut fake = FakeServer::start().await;
    let producer = producer(&[&fake.address]);
    let large = || NewTask::new(vec![0; 17 << 20]);
    let error = producer.push(large()).await.expect_err("too large");
    assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, Some("payload")), "{error}");

    let batch = vec![NewTask::new("0"), large(), NewTask::new("2"), large()];
    let handle = producer.clone();
    let push = tokio::spawn(async move { handle.push_batch(batch).await });
    let mut session = fake.push().await;
    for payload in ["0", "2"] {
        let request = next(&mut session).await;
        assert_eq!(
            request.tasks.iter().map(|task| &task.payload[..]).collect::<Vec<_>>(),
            [payload.as_bytes()]
        );
        session.reply(done(&request)).await;
    }
    let answers = push.await.expect("no panic");
    let kinds: Vec<_> = answers.iter().map(|answer| answer.as_ref().err().map(Error::kind)).collect();
    assert_eq!(kinds, [None, Some(ErrorKind::Invalid), None, Some(ErrorKind::Invalid)]);

    let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });
    let request = next(&mut session).await;
    session.reply(done(&request)).await;
    assert_eq!(push.await.expect("no panic"), Ok(TaskId(1)));
}

#[tokio::test]
async fn every_deadline_can_be_the_longest_possible_duration() {
    let mut fake = FakeServer::start().await;
    let longest = Duration::MAX;
    let client = Client::builder([fake.address.as_str()]).timeout(longest).build().expect("address");

    let producer = client.producer("q").timeout(longest).build().expect("producer");
    let push =
        tokio::spawn(async move { producer.push(NewTask::new("x").delay(longest).ttl(longest)).await });
    let mut session = fake.push().await;
    let request = next(&mut session).await;
    let failure =
        Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, "full").with_retry_after(Duration::ZERO);
    session.reply(failed(&request, failure)).await;
    let request = next(&mut session).await;
    session.reply(done(&request)).await;
    assert_eq!(push.await.expect("no panic"), Ok(TaskId(1)));

    let lease = crate::LeaseOptions { wait: longest, ..crate::LeaseOptions::one("q") };
    assert_eq!(client.lease(lease).await.expect_err("not faked").kind(), ErrorKind::Unsupported);

    let consumer = client.consumer("q").drain_timeout(longest).run(|_| async { Ok(()) }).expect("consumer");
    drop(fake.work().await);
    consumer.drain().await.expect("drained");
}

#[tokio::test]
async fn no_server_can_make_a_client_wait_longer_than_a_day() {
    let failure =
        Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, "full").with_retry_after(Duration::MAX);
    assert_eq!(Error::from(failure).retry_after(), Some(Duration::from_secs(24 * 3_600)));
}

#[tokio::test]
async fn p6_a_push_is_repeated_at_the_leader_at_once_with_its_request_id() {
    let (mut follower, mut leader) = (FakeServer::start().await, FakeServer::start().await);
    let producer = producer(&[&follower.address]);
    let push = |payload: &'static str| {
        let producer = producer.clone();
        tokio::spawn(async move { producer.push(NewTask::new(payload)).await })
    };
    let (first, second) = (push("1"), push("2"));
    let mut session = follower.push().await;
    let one = next(&mut session).await;
    // The other push may have been sent in the same frame.
    let two = if one.tasks.len() == 1 { Some(next(&mut session).await) } else { None };
    let refusal = Failure::new(ErrorKind::Unavailable, reason::NOT_LEADER, "not me")
        .with_leader("b", leader.address.as_str())
        // Without the name of the leader, the client would wait for an hour.
        .with_retry_after(Duration::from_secs(3_600));
    session.reply(failed(&one, refusal.clone())).await;
    if let Some(two) = &two {
        session.reply(failed(two, refusal)).await;
    }
    let mut session = leader.push().await;
    let again = next(&mut session).await;
    assert_eq!(again.request_id, one.request_id);
    session.reply(done(&again)).await;
    if let Some(two) = two {
        let again = next(&mut session).await;
        assert_eq!(again.request_id, two.request_id);
        session.reply(done(&again)).await;
    }
    assert!(first.await.expect("no panic").is_ok() && second.await.expect("no panic").is_ok());
}

#[tokio::test]
async fn a_producer_leaves_a_forwarded_stream_for_the_leader_when_all_is_answered() {
    let (mut follower, mut leader) = (FakeServer::start().await, FakeServer::start().await);
    let producer = producer(&[&follower.address]);
    let push = |payload: &'static str| {
        let producer = producer.clone();
        tokio::spawn(async move { producer.push(NewTask::new(payload)).await })
    };
    let first = push("1");
    let mut session = follower.push().await;
    let one = next(&mut session).await;
    let second = push("2");
    let two = next(&mut session).await;
    let forwarded = |request: &_| v1::PushReply { forwarded_to: leader.address.clone(), ..done(request) };
    session.reply(forwarded(&one)).await;
    first.await.expect("no panic").expect("pushed");
    let third = push("3");
    session.reply(forwarded(&two)).await;
    second.await.expect("no panic").expect("pushed");
    let mut moved = leader.push().await;
    let three = next(&mut moved).await;
    moved.reply(done(&three)).await;
    third.await.expect("no panic").expect("pushed");
    assert!(session.next().await.is_none(), "the old stream got nothing more");
}

/// The address of the leader may not be reachable from the client. Then the host that the user has given forwards
/// the calls.
#[tokio::test]
async fn a_leader_that_the_client_cannot_reach_is_asked_through_another_host() {
    let mut follower = FakeServer::start().await;
    let elsewhere = dead_address();
    let producer = producer(&[&follower.address]);
    let push = || {
        let producer = producer.clone();
        tokio::spawn(async move { producer.push(NewTask::new("x")).await })
    };
    let forwarded = |request: &_| v1::PushReply { forwarded_to: elsewhere.clone(), ..done(request) };
    let first = push();
    let mut session = follower.push().await;
    let request = next(&mut session).await;
    session.reply(forwarded(&request)).await;
    first.await.expect("no panic").expect("pushed");
    let second = push();
    // The producer has tried the leader's address, found nobody there, and come back.
    let mut session = follower.push().await;
    let request = next(&mut session).await;
    session.reply(forwarded(&request)).await;
    second.await.expect("no panic").expect("pushed");
    let third = push();
    let request = next(&mut session).await;
    session.reply(done(&request)).await;
    third.await.expect("no panic").expect("and stays");
}

#[tokio::test]
async fn p17_a_producer_leaves_a_host_that_has_lost_its_leader_without_waiting() {
    for (kind, reason) in
        [(ErrorKind::Unavailable, reason::NO_LEADER), (ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN)]
    {
        let (mut cut_off, mut other) = (FakeServer::start().await, FakeServer::start().await);
        let producer = producer(&[&cut_off.address, &other.address]);
        let push = tokio::spawn(async move { producer.push(NewTask::new("x")).await });

        let mut session = cut_off.push().await;
        let first = next(&mut session).await;
        let failure = Failure::new(kind, reason, "cut off").with_retry_after(Duration::from_secs(3_600));
        session.reply(failed(&first, failure)).await;

        let mut session = other.push().await;
        let second = next(&mut session).await;
        session.reply(done(&second)).await;
        assert_eq!(push.await.expect("no panic"), Ok(TaskId(1)));
    }
}
