//! Tests questions and answers between hosts, with their deadlines.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use z4_testkit::{TIMEOUT, until};
use z4_transport::{Error, HandshakeRefusal, RefusalReason, ask};
use z4_types::{ClusterId, ErrorKind};

use crate::common::{config, host, start, start_on};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_a_cluster_asks_and_learns_who_answers() {
    let b = start("b");
    let mut newcomer = config("n");
    newcomer.identity.cluster = ClusterId(0);
    let answer = ask(&newcomer, &b.address, None, "who are you".into(), TIMEOUT).await.expect("b answers");
    assert_eq!(&answer.body[..], b"n: who are you");
    assert!(answer.took > Duration::ZERO && answer.took < TIMEOUT, "{:?}", answer.took);
    assert_eq!((answer.from.host, answer.from.cluster), (host("b"), ClusterId(1)));
    let long = ask(&newcomer, &b.address, Some(&host("b")), "long".into(), TIMEOUT).await.expect("b answers");
    assert_eq!(long.body, Bytes::from(vec![7; 3 << 20]));
    until("both are counted", async || b.transport.status().listening.asks == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_question_that_cannot_be_answered_says_why_and_whether_it_was_sent() {
    let (a, b) = (start("a"), start("b"));
    let brief = Duration::from_millis(50);
    let error = a.transport.ask(&b.address, None, "never".into(), brief).await.expect_err("no answer");
    // On a busy machine, the deadline may pass before the end of the handshake.
    assert_matches!(error, Error::Unanswered(_) | Error::Deadline(50));
    let error = a.transport.ask(&b.address, Some(&host("c")), "who".into(), TIMEOUT).await;
    let error = error.expect_err("b is not c");
    assert_eq!(error.refusal().map(|refusal| refusal.reason), Some(RefusalReason::NotForYou));
    let large = Bytes::from(vec![0; (4 << 20) + 1]);
    let error = a.transport.ask(&b.address, None, large, TIMEOUT).await.expect_err("too large");
    assert_eq!(error.kind(), ErrorKind::Invalid);
    let error = a.transport.ask("no-such-host.invalid:1", None, "who".into(), TIMEOUT).await;
    assert!(error.expect_err("no such name").to_string().contains("no-such-host.invalid:1"));
    let refusal = HandshakeRefusal::new(RefusalReason::UnknownHost, "host a was never added");
    b.recorder.refuse.lock().insert(host("a"), refusal.clone());
    let error = a.transport.ask(&b.address, None, "who".into(), TIMEOUT).await.expect_err("refused");
    assert_eq!(error.refusal(), Some(&refusal));
    let address = b.address.clone();
    b.transport.shutdown().await;
    let error = a.transport.ask(&address, None, "who".into(), TIMEOUT).await.expect_err("nobody there");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_overtake_a_slow_one_and_learn_whether_they_were_sent() {
    let (a, b) = (start("a"), start("b"));
    let (name, address) = (host("b"), b.address.clone());
    let call = |question: &'static str| a.transport.call(&name, &address, question.as_bytes());
    let others = async {
        let (long, one, two) = tokio::join!(call("long"), call("one"), call("two"));
        assert_eq!(long.expect("b answers").len(), 3 << 20);
        assert_eq!([one.expect("b answers"), two.expect("b answers")], ["a: one", "a: two"]);
        b.transport.shutdown().await;
    };
    let (slow, ()) = tokio::join!(call("never"), others);
    assert_eq!(slow.expect_err("b has stopped").kind(), ErrorKind::OutcomeUnknown);
    assert_eq!(call("one").await.expect_err("nobody there").kind(), ErrorKind::Unavailable);
    let _b = start_on(config("b"), b.port.clone());
    assert_eq!(call("back").await.expect("connects again"), "a: back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_is_dropped_is_cancelled_on_the_other_host() {
    let (a, b) = (start("a"), start("b"));
    let never = a.transport.call(&host("b"), &b.address, b"never");
    until("the call has begun", async || std::sync::Arc::strong_count(&b.recorder.running) == 2).await;
    drop(never);
    until("the call has ended", async || std::sync::Arc::strong_count(&b.recorder.running) == 1).await;
    assert_eq!(a.transport.call(&host("b"), &b.address, b"one").await.expect("goes on"), "a: one");
}
