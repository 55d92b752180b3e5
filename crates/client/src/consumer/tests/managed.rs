//! What a managed consumer promises: care, revocations, and verdicts that the server accepts.

use super::*;
use crate::{Attempt, StopReason};

type Outcome = Result<Vec<u8>, HandlerError>;
type Runs = mpsc::UnboundedReceiver<(Attempt, tokio::sync::oneshot::Sender<Outcome>)>;

/// Starts a consumer whose handlers the test ends by hand, and opens its stream.
async fn by_hand(fake: &mut FakeServer) -> (Consumer, Pull, Runs) {
    let (begun, runs) = mpsc::unbounded_channel();
    let handler = move |task: Task| {
        let (end, outcome) = tokio::sync::oneshot::channel();
        begun.send((task.attempt, end)).expect("the test listens");
        async move { outcome.await? }
    };
    let consumer = builder(fake).run(handler).expect("consumer");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    (consumer, session, runs)
}

/// Confirms the next frame, which must have one settlement, and returns its token and verdict.
async fn next_one(session: &mut Pull) -> (u64, Pb) {
    let (seq, mut words) = next_settlements(session).await;
    confirm(session, seq).await;
    let word = words.pop().filter(|_| words.is_empty()).expect("one settlement");
    (word.token, word.verdict.expect("a verdict"))
}

#[tokio::test]
async fn p13_two_consumers_of_one_process_do_not_run_beside_a_task_that_is_alone() {
    let mut fake = FakeServer::start().await;
    let (_first, mut session, mut runs) = by_hand(&mut fake).await;
    let (_second, other_session, mut other_runs) = by_hand(&mut fake).await;
    let tasks = vec![v1::LeasedTask { care: v1::Care::Confirm.into(), ..leased(1) }];
    send(&session, pull_reply::Message::Tasks(pull_reply::Tasks { tasks })).await;
    assert!(matches!(next_one(&mut session).await, (1, Pb::Extend(v1::Extend { alone: Some(true), .. }))));
    assert!(runs.is_empty(), "it has waited for the answer");
    let _run = runs.recv().await.expect("begins");

    deliver(&other_session, [2]).await;
    assert!(matches!(next_one(&mut session).await, (1, Pb::Extend(v1::Extend { alone: Some(false), .. }))));
    assert!(other_runs.is_empty(), "it has waited for the answer");
    // On a busy machine, the first one may have been given back by now.
    deliver(&other_session, [3]).await;
    other_runs.recv().await.expect("begins");
}

#[tokio::test]
async fn after_a_reconnect_a_handler_learns_of_its_lost_lease_and_its_result_settles_the_twin() {
    let mut fake = FakeServer::start().await;
    let (consumer, session, mut runs) = by_hand(&mut fake).await;
    deliver(&session, [1]).await;
    let (attempt, end) = runs.recv().await.expect("begins");
    session.fail(Status::unavailable("the host died")).await;

    let mut session = fake.pull().await;
    let (seq, _) = next_settlements(&mut session).await;
    let tasks = vec![v1::LeasedTask { token: 9, ..leased(1) }];
    send(&session, pull_reply::Message::Tasks(pull_reply::Tasks { tasks })).await;
    refuse(&session, seq, 0, ErrorKind::Conflict, reason::LEASE_LOST).await;
    assert_eq!(attempt.stopped().await, StopReason::LeaseLost);
    end.send(Ok("done".into())).expect("it runs");
    assert_eq!(
        next_one(&mut session).await,
        (9, Pb::Ack(v1::Ack { result: "done".into(), follow_ups: Vec::new() }))
    );
    assert!(runs.is_empty(), "it has run once");
    assert_eq!(
        drained(consumer, session).await,
        ConsumerCounts { delivered: 2, acked: 1, lost: 1, ..ConsumerCounts::default() }
    );
}

#[tokio::test]
async fn a_late_ack_is_sent_and_counted() {
    let mut fake = FakeServer::start().await;
    let (consumer, mut session, mut runs) = by_hand(&mut fake).await;
    deliver(&session, [1]).await;
    let (attempt, end) = runs.recv().await.expect("begins");
    let leases = vec![v1::Revocation { token: 1, reason: v1::RevocationReason::LeaseLost.into() }];
    send(&session, pull_reply::Message::Revoked(pull_reply::Revoked { leases })).await;
    assert_eq!(attempt.revoked().await, StopReason::LeaseLost);
    end.send(Ok(Vec::new())).expect("it runs");
    assert!(matches!(next_one(&mut session).await, (1, Pb::Ack(_))));
    assert_eq!(
        drained(consumer, session).await,
        ConsumerCounts { delivered: 1, acked: 1, ..ConsumerCounts::default() }
    );
}

#[tokio::test]
async fn of_many_reports_of_progress_the_last_one_arrives() {
    let mut fake = FakeServer::start().await;
    let (_consumer, mut session, mut runs) = by_hand(&mut fake).await;
    deliver(&session, [1]).await;
    let (attempt, _end) = runs.recv().await.expect("begins");
    (1..=1_000).for_each(|step| attempt.progress(step));
    assert!(matches!(next_one(&mut session).await, (1, Pb::Extend(extend)) if extend.progress == "1000"));
}

#[tokio::test]
async fn wrong_queues_are_refused_at_once() {
    let client = Client::connect(["h:1"]).expect("address");
    for second in ["q", "mail*", "*/mail", "/*", ""] {
        let error = client.consumer("q").then(second).run(|_| async { Ok(()) }).expect_err(second);
        assert_eq!(error.kind(), ErrorKind::Invalid);
    }
}
