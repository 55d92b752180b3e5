//! A consumer that takes no more tasks, but still works on some.

use pull_request::Message;

use super::*;

#[tokio::test]
async fn a_draining_consumer_reconnects_to_keep_its_tasks() {
    let mut fake = FakeServer::start().await;
    let (started, mut has_started) = mpsc::unbounded_channel();
    let handler = move |_| {
        started.send(()).expect("the test listens");
        std::future::pending::<Result<(), HandlerError>>()
    };
    let consumer = builder(&fake).run(handler).expect("consumer");
    let next =
        async |session: &mut Pull| session.next().await.and_then(|request| request.message).expect("open");
    let mut session = fake.pull().await;
    opened(&mut session).await;
    deliver(&session, [1]).await;
    has_started.recv().await.expect("starts");
    tokio::spawn(consumer.drain());
    while !matches!(next(&mut session).await, Message::Drain(_)) {}
    session.fail(Status::unavailable("not the leader")).await;

    let mut session = fake.pull().await;
    let Message::Open(open) = next(&mut session).await else { panic!("an opening expected") };
    assert_eq!(open.held.expect("it was connected before").tokens, [1]);
    send(&session, pull_reply::Message::Opened(pull_reply::Opened::default())).await;
    assert!(matches!(next(&mut session).await, Message::Drain(_)));
}
