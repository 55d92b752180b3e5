//! The leader of the store dies while clients use other hosts.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use z4_testkit::{TIMEOUT, until};

use super::client::{Client, Talk};
use super::hosts::Cluster;
use crate::pb;

const PUTS: u64 = 200;

async fn put(client: &Client, key: &str, value: u64) -> i64 {
    let request =
        pb::PutRequest { key: key.to_owned().into(), value: value.to_string().into(), ..Default::default() };
    loop {
        // If the outcome is unknown, the value is set again. That is one more revision.
        if let Ok(answer) = client.ask::<pb::PutResponse>("KV/Put", &request).await {
            return answer.header.expect("it has a header").revision;
        }
    }
}

async fn watch_from_the_start(client: &Client) -> Talk {
    let talk = client.talk("Watch/Watch").await;
    let all = Bytes::from_static(&[0]);
    let create =
        pb::WatchCreateRequest { key: all.clone(), range_end: all, start_revision: 1, ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    talk.requests.send(request.encode_to_vec().into()).expect("the stream is open");
    talk
}

/// Returns all events up to a revision.
async fn events(talk: &mut Talk, last: i64) -> Vec<(i64, Bytes)> {
    let mut events: Vec<(i64, Bytes)> = Vec::new();
    while events.last().is_none_or(|(revision, _)| *revision < last) {
        let message = talk.next().await.expect("the stream goes on");
        let message = pb::WatchResponse::decode(message).expect("a response");
        assert!(!message.canceled, "{message:?}");
        events.extend(message.events.into_iter().map(|event| {
            let pair = event.kv.expect("an event has a pair");
            (pair.mod_revision, pair.value)
        }));
    }
    events
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_misses_nothing_and_a_lease_keeps_its_time_when_the_leader_dies() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let client = |number: usize| Client::new(&cluster.members[(leader + number) % 3].address());
    let (watching, writing) = (client(1), client(2));
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 10_000 };
    writing.ask::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await.expect("granted");
    let mut watcher = watch_from_the_start(&watching).await;
    let mut last = 0;
    for number in 0..PUTS {
        if number == PUTS / 2 {
            cluster.kill(leader);
        }
        let revision = put(&writing, &format!("key{}", number % 7), number).await;
        assert!(revision > last, "revisions never go back");
        last = revision;
    }
    let live = events(&mut watcher, last).await;
    let revisions: Vec<i64> = live.iter().map(|(revision, _)| *revision).collect();
    assert!(revisions.is_sorted_by(|a, b| a + 1 == *b), "each revision comes once: {revisions:?}");
    assert_eq!(revisions[0], 2);
    let mut late = watch_from_the_start(&writing).await;
    assert_eq!(events(&mut late, last).await, live, "the history is the same on another host");
    let look = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let left = writing.ask::<pb::LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", &look).await;
    let left = left.expect("is answered").ttl;
    assert!((9_000..10_000).contains(&left), "{left} of 10,000 seconds are left");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_instead_of_falling_silent_when_the_store_leaves_its_host() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let leaving = &cluster.members[(leader + 1) % 3];
    let client = Client::new(&leaving.address());
    let mut watcher = watch_from_the_start(&client).await;
    events(&mut watcher, put(&client, "key", 1).await).await;
    let mut chatty = client.talk("Watch/Watch").await;
    let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest::default());
    let progress = Bytes::from(pb::WatchRequest { request_union: Some(progress) }.encode_to_vec());
    let requests = chatty.requests.clone();
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_millis(200));
        while requests.send(progress.clone()).is_ok() {
            ticks.tick().await;
        }
    });
    let mut late = watch_from_the_start(&client).await;
    let revision = put(&client, "key", 2).await;
    events(&mut late, revision).await;
    events(&mut watcher, revision).await;
    let name = &leaving.host().identity().host;
    let staying = cluster.members[leader].host();
    until("the host is removed", async || staying.remove_peer(name).await.ok()).await;

    // This watcher has to read the history, which the host can never do again.
    until("the host knows that", async || leaving.host().is_removed()).await;
    let create = pb::WatchCreateRequest { key: "key".into(), start_revision: 1, ..Default::default() };
    let create = pb::watch_request::RequestUnion::CreateRequest(create);
    drop(late.requests.send(pb::WatchRequest { request_union: Some(create) }.encode_to_vec().into()));
    while late.next().await.is_ok() {}

    let end = watcher.next().await.expect_err("the stream ends");
    assert_eq!(end.code(), tonic::Code::Unavailable, "with this code, clients watch again: {end}");
    let ended = tokio::time::timeout(TIMEOUT, async { while chatty.next().await.is_ok() {} });
    ended.await.expect("a stream also ends if its client keeps sending requests");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_watches_and_keep_alives_go_on_through_a_host_that_hangs() {
    let cluster = Cluster::start(3).await;
    let sick = &cluster.members[cluster.leader().await];
    let client = Client::new(&sick.address());
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 10_000 };
    client.ask::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await.expect("granted");
    let mut keeper = client.talk("Lease/LeaseKeepAlive").await;
    let mut watcher = watch_from_the_start(&client).await;
    events(&mut watcher, put(&client, "key", 0).await).await;

    let release = sick.hang().await;
    keeper.requests.send(pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec().into()).expect("is open");
    for value in 1..4 {
        let revision = put(&client, "key", value).await;
        assert_eq!(events(&mut watcher, revision).await.pop(), Some((revision, value.to_string().into())));
    }
    let kept = pb::LeaseKeepAliveResponse::decode(keeper.next().await.expect("is answered"));
    assert_eq!(kept.expect("a response").ttl, grant.ttl);

    drop(release);
    cluster.stop();
}
