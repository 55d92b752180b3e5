//! Clients that send nonsense, send very much at once, or do not read.

use prost::Message;
use serde_json::json;
use tokio::task::JoinSet;
use tonic::Code;
use z4_host::PoolClaim;
use z4_service::PoolKind;
use z4_testkit::until;

use super::client::Client;
use super::hosts::Cluster;
use super::values::types;
use crate::json::converter;
use crate::pb;
use crate::stream_memory::StreamMemory;

/// Calls on one connection at the same time.
const CALLS: usize = 1_000;
/// Enough changes to fill the inbox of a stream many times.
const CHANGES: usize = 3_000;
const VALUE_BYTES: usize = 4_000;

fn put(key: String, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), prev_kv: true, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_many_calls_on_one_connection_gets_its_own_answer() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    for expected in [None, Some("first")] {
        let mut calls = JoinSet::new();
        for number in 0..CALLS {
            let client = client.clone();
            calls.spawn(async move {
                let request = put(format!("key{number}"), format!("first {number}").into());
                let answer = client.ask::<pb::PutResponse>("KV/Put", &request).await.expect("is answered");
                (number, answer.prev_kv)
            });
        }
        for (number, before) in calls.join_all().await {
            let expected = expected.map(|word| format!("{word} {number}").into_bytes());
            assert_eq!(before.map(|pair| pair.value.to_vec()), expected);
        }
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_that_does_not_read_delays_nobody_and_misses_nothing() {
    let cluster = Cluster::start(1).await;
    let (slow, other) =
        (Client::new(&cluster.members[0].address()), Client::new(&cluster.members[0].address()));
    let create = pb::WatchCreateRequest { key: "key".into(), range_end: "kez".into(), ..Default::default() };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let (mut slow, mut quick) = (slow.talk("Watch/Watch").await, other.talk("Watch/Watch").await);
    for watcher in [&mut slow, &mut quick] {
        watcher.requests.send(create.encode_to_vec().into()).expect("the stream is open");
        let created = pb::WatchResponse::decode(watcher.next().await.expect("is answered"));
        assert!(created.expect("a response").created);
    }
    for number in 0..CHANGES {
        let request = put(format!("key{}", number % 10), vec![b'x'; VALUE_BYTES]);
        let answer = other.ask::<pb::PutResponse>("KV/Put", &request).await.expect("is answered");
        let revision = answer.header.expect("it has a header").revision;
        let event = pb::WatchResponse::decode(quick.next().await.expect("the stream goes on"));
        let event = &event.expect("a response").events[0];
        assert_eq!(event.kv.as_ref().expect("a pair").mod_revision, revision, "at once, as it happened");
    }
    let mut revisions = Vec::new();
    while revisions.len() < CHANGES {
        let response = pb::WatchResponse::decode(slow.next().await.expect("the stream goes on"));
        let events = response.expect("a response").events.into_iter();
        revisions.extend(events.map(|event| event.kv.expect("a pair").mod_revision));
    }
    assert!(revisions.is_sorted_by(|a, b| a + 1 == *b), "each revision comes once, and in order");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_a_watcher_that_does_not_read_a_large_revision_gives_its_memory_back_when_others_need_it() {
    const MIB: usize = 1 << 20;
    let cluster = Cluster::start(1).await;
    let [stalled, other] = [(); 2].map(|()| Client::new(&cluster.members[0].address()));
    for number in 0..24 {
        other
            .ask::<pb::PutResponse>("KV/Put", &put(format!("key{number}"), vec![0; MIB]))
            .await
            .expect("is set");
    }
    let delete = pb::DeleteRangeRequest { key: "key".into(), range_end: "kez".into(), ..Default::default() };
    let deleted = other.ask::<pb::DeleteRangeResponse>("KV/DeleteRange", &delete).await.expect("is done");

    let create = pb::WatchCreateRequest {
        key: delete.key,
        range_end: delete.range_end,
        start_revision: deleted.header.expect("it has a header").revision,
        prev_kv: true,
        fragment: true,
        ..Default::default()
    };
    let create =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut watcher = stalled.talk("Watch/Watch").await;
    watcher.requests.send(create.encode_to_vec().into()).expect("the stream is open");

    let session = cluster.members[0].session();
    let pool = session.service().pool(PoolKind::StreamMemory);
    until("it holds no more than its events need", async || (24 * MIB..26 * MIB).contains(&pool.used()))
        .await;
    let others = pool.take(PoolClaim::NO_USER, pool.size() * 3 / 4).expect("has room");
    until("it has let go of its events", async || pool.used() < others.amount() + MIB).await;

    // The client learns why, and can resume the watch.
    let mut status = None;
    while status.is_none() {
        status = watcher.next().await.err();
    }
    assert_eq!(status.map(|status| status.code()), Some(Code::Unavailable));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_unread_snapshots_leave_half_of_the_memory_for_streams_to_workers() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    client.ask::<pb::PutResponse>("KV/Put", &put("key".into(), vec![0; 6 << 20])).await.expect("is set");

    // With the host's pool nearly all to itself, the door must still stop at its half.
    let session = cluster.members[0].session();
    let memory = StreamMemory::new(session.service());
    let permits = Vec::from_iter(std::iter::from_fn(|| memory.take(PoolClaim::NO_USER, 4 << 20).ok()));
    let pool = session.service().pool(PoolKind::StreamMemory);
    assert!(!permits.is_empty() && pool.used() <= pool.size() / 2, "{} of {}", pool.used(), pool.size());
    drop(permits);

    let _unread = client.listen("Maintenance/Snapshot", &pb::SnapshotRequest::default()).await;
    until("the snapshot has its memory", async || pool.used() >= 4 << 20).await;
    let others = pool.take(PoolClaim::NO_USER, pool.size() * 3 / 4).expect("has room");
    until("it has let go of it", async || pool.used() < others.amount() + (4 << 20)).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nonsense_is_refused_as_etcd_refuses_it_and_harms_nobody() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    let schema = converter();
    let put = json!({"request_put": {"key": "YQ=="}});
    let compare = |target, result| json!({"compare": [{"key": "YQ==", "target": target, "result": result}]});
    let many = vec![json!({"request_range": {"key": "YQ=="}}); 10_000];
    let (invalid, range) = (Code::InvalidArgument, Code::OutOfRange);
    let cases = [
        ("KV/Range", json!({"key": "YQ==", "sort_target": 99}), Some((invalid, "invalid sort option"))),
        ("KV/Range", json!({"key": "YQ==", "sort_order": -1}), Some((invalid, "invalid sort option"))),
        ("KV/Range", json!({"key": "Yg==", "range_end": "YQ==", "limit": -5}), None),
        (
            "KV/Range",
            json!({"key": "YQ==", "revision": i64::MAX}),
            Some((range, "mvcc: required revision is a future revision")),
        ),
        (
            "KV/Range",
            json!({"key": "YQ==", "min_mod_revision": i64::MIN, "max_create_revision": i64::MIN}),
            None,
        ),
        ("KV/Range", json!({}), Some((invalid, "key is not provided"))),
        ("KV/DeleteRange", json!({"key": "Yg==", "range_end": "YQ=="}), None),
        ("KV/Txn", json!({"success": many}), Some((invalid, "too many operations in txn request"))),
        ("KV/Txn", json!({"success": [put, put]}), Some((invalid, "duplicate key given in txn request"))),
        ("KV/Txn", json!({"success": [{}]}), Some((invalid, "key not found"))),
        ("KV/Txn", compare(99, 0), Some((invalid, "invalid compare target or result"))),
        ("KV/Txn", compare(0, 99), Some((invalid, "invalid compare target or result"))),
        (
            "Maintenance/Alarm",
            json!({"action": 1, "alarm": 1}),
            Some((Code::Unimplemented, "z4 cannot raise an alarm on request")),
        ),
        (
            "KV/Compact",
            json!({"revision": i64::MIN}),
            Some((range, "mvcc: required revision has been compacted")),
        ),
        ("Lease/LeaseGrant", json!({"TTL": i64::MAX}), Some((range, "too large lease TTL"))),
        ("Lease/LeaseGrant", json!({"TTL": i64::MIN, "ID": i64::MIN}), None),
        ("Lease/LeaseTimeToLive", json!({"ID": i64::MIN, "keys": true}), None),
        ("Lease/LeaseRevoke", json!({"ID": i64::MAX}), Some((Code::NotFound, "requested lease not found"))),
        ("Cluster/MemberRemove", json!({"ID": 1}), Some((Code::NotFound, "member not found"))),
        ("Cluster/MemberAdd", json!({"peerURLs": ["x"]}), Some((invalid, "given member URLs are invalid"))),
        (
            "Maintenance/HashKV",
            json!({"revision": i64::MAX}),
            Some((range, "mvcc: required revision is a future revision")),
        ),
        (
            "Maintenance/MoveLeader",
            json!({"targetID": 1}),
            Some((Code::FailedPrecondition, "bad leader transferee")),
        ),
    ];
    for (method, request, expected) in cases {
        let (input, _) = types(&schema, method);
        let bytes = schema.to_protobuf(input, &request).expect("it can be encoded");
        let answer = client.call(method, bytes.into()).await;
        let found = answer.err().map(|status| (status.code(), status.message().to_owned()));
        let expected = expected.map(|(code, text)| (code, format!("etcdserver: {text}")));
        assert_eq!(found, expected, "{method}");
    }
    let mut nested = pb::TxnRequest::default();
    for _ in 0..1_000 {
        let operation = pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(nested)) };
        nested = pb::TxnRequest { success: vec![operation], ..Default::default() };
    }
    let refused = client.call("KV/Txn", nested.encode_to_vec().into()).await.expect_err("too deep");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
    assert_eq!(refused.message(), "etcdserver: too many operations in txn request");
    let request = pb::RangeRequest { key: "a".into(), ..Default::default() };
    client.ask::<pb::RangeResponse>("KV/Range", &request).await.expect("the host goes on");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_of_any_size_reaches_the_client_of_a_follower_and_other_large_answers_are_explained() {
    z4_testkit::begin_exclusive_test();
    let cluster = Cluster::start(3).await;
    let client = Client::new(&cluster.members[(cluster.leader().await + 1) % 3].address());
    for number in 10..23 {
        let request = put(format!("k{number}"), vec![0; (15 << 20) / 10 - 100]);
        client.ask::<pb::PutResponse>("KV/Put", &request).await.expect("is set");
    }
    let range =
        |limit| pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
    assert_eq!(client.ask::<pb::RangeResponse>("KV/Range", &range(10)).await.expect("fits").kvs.len(), 10);
    let descending = pb::RangeRequest { sort_order: 2, sort_target: 3, serializable: true, ..range(12) };
    for (request, keys) in [(range(0), Vec::from_iter(10..23)), (descending, (11..23).rev().collect())] {
        let long = client.ask::<pb::RangeResponse>("KV/Range", &request).await.expect("comes in parts");
        assert!(
            long.kvs
                .iter()
                .map(|pair| &pair.key)
                .eq(&Vec::from_iter(keys.iter().map(|key| format!("k{key}"))))
        );
        assert_eq!(
            (long.count, long.more, long.kvs[11].value.len()),
            (13, keys.len() < 13, (15 << 20) / 10 - 100)
        );
    }
    let read = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range(0))) };
    let txn = pb::TxnRequest { success: vec![read], ..Default::default() };
    let refused = client.call("KV/Txn", txn.encode_to_vec().into()).await.map(drop).expect_err("too large");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("in pages"), "{refused}");
    let mut snapshot = client.listen("Maintenance/Snapshot", &pb::SnapshotRequest::default()).await;
    let first = pb::SnapshotResponse::decode(snapshot.next().await.expect("it reads smaller pages"));
    assert!(first.expect("a response").remaining_bytes > 16 << 20);
    drop(snapshot);
    let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let done =
        client.call("KV/DeleteRange", delete.encode_to_vec().into()).await.map(drop).expect_err("too large");
    assert_eq!(done.code(), Code::AlreadyExists, "no client repeats a call after this code");
    assert_eq!(client.ask::<pb::RangeResponse>("KV/Range", &range(0)).await.expect("fits").count, 0);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_too_many_sorted_ranges_is_refused_and_changes_nothing() {
    use pb::request_op::Request;

    let txn = |requests: Vec<Request>| pb::TxnRequest {
        success: requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect(),
        ..Default::default()
    };
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    for hundred in 0..10 {
        let puts =
            (0..100).map(|number| Request::RequestPut(put(format!("key{hundred}/{number}"), Vec::new())));
        client.ask::<pb::TxnResponse>("KV/Txn", &txn(puts.collect())).await.expect("is done");
    }

    let sorted = Request::RequestRange(pb::RangeRequest {
        key: "key".into(),
        range_end: "kez".into(),
        limit: 1,
        sort_target: pb::range_request::SortTarget::Value.into(),
        ..Default::default()
    });
    let nested = |width| {
        let mut requests = vec![Request::RequestTxn(txn(vec![sorted.clone(); width])); width];
        requests.push(Request::RequestPut(put("new".into(), Vec::new())));
        txn(requests)
    };

    // The first has too many ranges, and the second too many keys in them.
    for width in [62, 16] {
        let refusal = client.ask::<pb::TxnResponse>("KV/Txn", &nested(width)).await.expect_err("is refused");
        assert!(refusal.message().contains("would visit too many keys"), "{refusal}");
    }
    let done = client.ask::<pb::TxnResponse>("KV/Txn", &nested(3)).await.expect("is done");
    assert_eq!(done.header.map(|header| header.revision), Some(12));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_that_is_larger_than_a_response_of_the_store_can_be_watched() {
    const KEYS: usize = 18;
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    for number in 0..KEYS {
        let request = put(format!("key{number:02}"), vec![b'x'; 1 << 20]);
        client.ask::<pb::PutResponse>("KV/Put", &request).await.expect("is answered");
    }
    let delete = pb::DeleteRangeRequest { key: "key".into(), range_end: "kez".into(), prev_kv: false };
    let deleted = client.ask::<pb::DeleteRangeResponse>("KV/DeleteRange", &delete).await.expect("deletes");
    client.ask::<pb::PutResponse>("KV/Put", &put("key99".into(), Vec::new())).await.expect("is answered");

    for prev_kv in [false, true] {
        let create = pb::WatchCreateRequest {
            key: "key".into(),
            range_end: "kez".into(),
            start_revision: deleted.header.expect("it has a header").revision,
            prev_kv,
            fragment: true,
            ..Default::default()
        };
        let create =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut watcher = client.listen("Watch/Watch", &create).await;
        let mut events = Vec::new();
        while events.len() <= KEYS {
            let response = pb::WatchResponse::decode(watcher.next().await.expect("the stream goes on"));
            events.extend(response.expect("a response").events);
        }

        let keys = events.iter().map(|event| event.kv.as_ref().expect("a pair").key.clone());
        assert!(keys.eq((0..KEYS).chain([99]).map(|number| format!("key{number:02}"))));
        assert_eq!(events.iter().flat_map(|event| &event.prev_kv).count(), if prev_kv { KEYS } else { 0 });
    }
    cluster.stop();
}
