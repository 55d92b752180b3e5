//! Events with the client library: watches, resume tokens, and errors.

use std::time::Duration;

use tonic::Code;
use z4_client::{
    ErrorKind, Event, EventStream, EventType, EventsFrom, LeaseOptions, NewTask, QueuePatch, Verdict,
    WatchEvents,
};
use z4_proto::v1::events_client::EventsClient;
use z4_proto::{reason, v1};

use super::{Served, client, fails, refused};

fn from(queue: &str, from: EventsFrom) -> WatchEvents {
    WatchEvents { from, ..WatchEvents::new(queue) }
}

/// Waits for `count` events, in any number of batches.
async fn take(watch: &mut EventStream, count: usize) -> Vec<Event> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend(watch.next().await.expect("goes on").events);
    }
    assert_eq!(events.len(), count);
    events
}

fn sequences(events: &[Event]) -> Vec<u64> {
    events.iter().map(|event| event.sequence).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_sees_all_events_in_order_and_can_continue_anywhere() {
    let z4 = Served::start().await;
    let client = client(&z4);
    client.create_queue("mail", QueuePatch::new().events_kept(1_000)).await.expect("made");
    let mut watch = client.watch(WatchEvents::new("mail"));
    let first = watch.next().await.expect("comes at once");
    assert!(first.events.is_empty() && !first.resume_token.is_empty());
    assert_eq!(watch.resume_token(), Some(first.resume_token.as_str()));

    let id = client.create("mail", NewTask::new("a").priority(7)).await.expect("created");
    let other = client.create("mail", NewTask::new("b")).await.expect("created");
    let leased = client
        .lease(LeaseOptions { consumer: "w".into(), ..LeaseOptions::one("mail") })
        .await
        .expect("leases");
    let words: Vec<_> = leased.iter().map(|task| task.settle(Verdict::Ack)).collect();
    assert!(client.settle(&words).await.expect("settles").iter().all(Result::is_ok));
    client.cancel(&[other]).await.expect("cancels");
    let events = take(&mut watch, 5).await;
    let told: Vec<_> = events.iter().map(|event| (event.sequence, event.event, event.task)).collect();
    assert_eq!(
        told,
        [
            (1, EventType::Created, id),
            (2, EventType::Created, other),
            (3, EventType::Leased, id),
            (4, EventType::Acked, id),
            (5, EventType::Cancelled, other)
        ]
    );
    assert_eq!((events[0].priority, events[0].next_try), (Some(7), Some(events[0].time)));
    assert_eq!((events[2].consumer.as_deref(), events[2].deliveries), (Some("w"), Some(1)));
    assert_eq!(events[2].token, Some(leased[0].token));
    assert_eq!(events[3].token, Some(leased[0].token));

    // After any event, both a list and another watch can continue.
    let second = EventsFrom::Token(events[1].resume_token.clone());
    let page = client.list_events(&from("mail", second.clone()), 2).await.expect("a page");
    assert_eq!((sequences(&page.events), page.more), (vec![3, 4], true));
    let mut again = client.watch(from("mail", second));
    assert_eq!(sequences(&take(&mut again, 3).await), [3, 4, 5]);
    let all = client.list_events(&from("mail", EventsFrom::Earliest), 0).await.expect("a page");
    assert_eq!((all.events, all.more), (events, false));
    let now = client.list_events(&from("mail", EventsFrom::Now), 0).await.expect("a page");
    assert_eq!((now.events.len(), now.resume_token), (0, all.resume_token));

    let acks = WatchEvents { types: vec![EventType::Acked], ..from("mail", EventsFrom::Earliest) };
    assert_eq!(sequences(&client.list_events(&acks, 0).await.expect("a page").events), [4]);
    let of_one = WatchEvents { task: Some(other), ..from("mail", EventsFrom::Earliest) };
    let mut watch = client.watch(of_one);
    assert_eq!(sequences(&take(&mut watch, 2).await), [2, 5]);

    // If nothing happens, a heartbeat brings the resume token.
    let idle = WatchEvents { heartbeat: Duration::from_secs(1), ..from("mail", EventsFrom::Now) };
    let mut watch = client.watch(idle);
    let (first, beat) = (watch.next().await.expect("at once"), watch.next().await.expect("a beat"));
    assert_eq!(first, beat);
    z4.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_tokens_and_queues_without_events_are_refused_with_a_reason() {
    let z4 = Served::start().await;
    let client = client(&z4);
    let list = |queue: &'static str, start: EventsFrom| {
        let client = client.clone();
        async move { client.list_events(&from(queue, start), 0).await }
    };
    fails(list("mail", EventsFrom::Earliest).await, ErrorKind::NotFound, reason::QUEUE_NOT_FOUND);
    client.create("mail", NewTask::new("x")).await.expect("created");
    let off = fails(list("mail", EventsFrom::Earliest).await, ErrorKind::Conflict, reason::EVENTS_OFF);
    assert!(off.message().contains("z4t queue set mail --events-kept N"), "{off}");
    fails(client.watch(WatchEvents::new("mail")).next().await, ErrorKind::Conflict, reason::EVENTS_OFF);

    for queue in ["mail", "sms"] {
        let patch = QueuePatch::new().events_kept(3).or_create();
        client.update_queue(queue, patch).await.expect("set");
    }
    let place = list("sms", EventsFrom::Now).await.expect("a page").resume_token;
    let other = list("mail", EventsFrom::Token(place.clone())).await;
    let other = fails(other, ErrorKind::Invalid, reason::RESUME_TOKEN_INVALID);
    assert!(other.message().contains("queue sms, not of mail"), "{other}");
    assert_eq!(other.field(), Some("resume_token"));
    let mut cut = place.clone();
    cut.truncate(20);
    fails(list("sms", EventsFrom::Token(cut)).await, ErrorKind::Invalid, reason::RESUME_TOKEN_INVALID);
    let watch = WatchEvents { heartbeat: Duration::from_millis(1), ..WatchEvents::new("sms") };
    fails(client.watch(watch).next().await, ErrorKind::Invalid, reason::DURATION_OUT_OF_RANGE);

    for _ in 0..5 {
        client.create("sms", NewTask::new("x")).await.expect("created");
    }
    let late = fails(
        list("sms", EventsFrom::Token(place.clone())).await,
        ErrorKind::Conflict,
        reason::EVENTS_COMPACTED,
    );
    fails(
        client.watch(from("sms", EventsFrom::Token(place.clone()))).next().await,
        ErrorKind::Conflict,
        reason::EVENTS_COMPACTED,
    );
    let oldest = late.message().rsplit(' ').next().expect("a page ends with its token").to_owned();
    let page = list("sms", EventsFrom::Token(oldest)).await.expect("goes on");
    assert_eq!(sequences(&page.events), [3, 4, 5]);
    let mut raw = EventsClient::new(z4.channel.clone());
    let request = |queue: &str, resume_token: &str| v1::ListEventsRequest {
        queue: queue.into(),
        resume_token: resume_token.into(),
        ..Default::default()
    };
    for (last, expected) in [(2, &[4, 5][..]), (100, &[3, 4, 5])] {
        let latest = v1::ListEventsRequest { from: v1::EventsFrom::Now.into(), last, ..request("sms", "") };
        let events = raw.list_events(latest).await.expect("lists").into_inner().events;
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.sequence)), expected);
    }
    refused(raw.list_events(request("sms", &place)).await, Code::OutOfRange, reason::EVENTS_COMPACTED);
    refused(raw.list_events(request("sms", "00")).await, Code::InvalidArgument, reason::RESUME_TOKEN_INVALID);
    client.update_queue("sms", QueuePatch::new().events_kept(0)).await.expect("set");
    refused(raw.list_events(request("sms", "")).await, Code::FailedPrecondition, reason::EVENTS_OFF);
    z4.stop().await;
}

/// A watch ends with an error if its queue is deleted or its host stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_watch_is_told_when_it_ends() {
    let z4 = Served::start().await;
    let client = client(&z4);
    client.create_queue("mail", QueuePatch::new().events_kept(10)).await.expect("made");
    let mut watch = client.watch(WatchEvents { patience: Duration::ZERO, ..WatchEvents::new("mail") });
    watch.next().await.expect("at once");
    let waiting = tokio::spawn(async move { (watch.next().await, watch) });
    z4.until_calls(1).await;
    client.update_queue("mail", QueuePatch::new().events_kept(0)).await.expect("set");
    let (end, mut watch) = waiting.await.expect("no panic");
    fails(end, ErrorKind::Conflict, reason::EVENTS_OFF);

    client.update_queue("mail", QueuePatch::new().events_kept(10)).await.expect("set");
    // There may have been events in between.
    fails(watch.next().await, ErrorKind::Conflict, reason::EVENTS_COMPACTED);
    let mut watch = client.watch(WatchEvents { patience: Duration::ZERO, ..WatchEvents::new("mail") });
    watch.next().await.expect("at once");
    z4.host.close_doors();
    let end = loop {
        match watch.next().await {
            Ok(batch) => assert!(batch.events.is_empty()),
            Err(error) => break error,
        }
    };
    assert_eq!(end.kind(), ErrorKind::Unavailable, "{end}");
    z4.stop().await;
}
