//! What operators and z4's own client rely on: automatic compaction, metrics, request ids, and reads without a
//! majority.

use prost::Message as _;
use tonic::{Code, Request};
use z4_kv::RevisionRetention;
use z4_testkit::until;

use super::client::Client;
use super::hosts::{Cluster, Member};
use crate::pb;
use crate::pb::kv_client::KvClient;
use crate::pb::request_op::Request as Operation;
use crate::pb::watch_request::RequestUnion;

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..Default::default() }
}

fn txn(operation: Operation) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(operation) }], ..Default::default() }
}

async fn metric(member: &Member, name: &str) -> u64 {
    let find =
        async || member.doors().clone().metrics().await.into_iter().find(|it| it.metric.name() == name);
    until(name, find).await.value as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_compacts_as_its_leader_is_configured_and_the_metrics_show_it() {
    let cluster = Cluster::start(1).await;
    let (member, client) = (&cluster.members[0], Client::new(&cluster.members[0].address()));
    for key in ["a", "b", "c"].repeat(100) {
        client.ask::<pb::PutResponse>("KV/Put", &put(key)).await.expect("is set");
    }
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 10_000 };
    client.ask::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await.expect("is granted");
    for (name, value) in [("revision", 301), ("compacted_revision", 0), ("keys", 3), ("leases", 1)] {
        assert_eq!(metric(member, &format!("z4_kv_{name}")).await, value, "{name}");
    }
    member.doors().retain(RevisionRetention { revisions: 10, age_ms: 0 });
    let compacted = async || (metric(member, "z4_kv_compacted_revision").await == 291).then_some(());
    until("ten revisions are kept", compacted).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_closed_watch_gets_its_events_and_leaves_nothing_behind() {
    let cluster = Cluster::start(1).await;
    let (member, client) = (&cluster.members[0], Client::new(&cluster.members[0].address()));
    let create =
        RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "a".into(), ..Default::default() });
    let mut watch = client.listen("Watch/Watch", &pb::WatchRequest { request_union: Some(create) }).await;
    watch.next().await.expect("is created");
    client.ask::<pb::PutResponse>("KV/Put", &put("a")).await.expect("is set");
    let response = pb::WatchResponse::decode(watch.next().await.expect("the stream goes on"));
    assert_eq!(response.expect("a response").events.len(), 1);
    assert_eq!(metric(member, "z4_kv_watchers").await, 1);
    drop(watch);
    until("the stream is gone", async || (metric(member, "z4_kv_watch_streams").await == 0).then_some(()))
        .await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_a_request_id_runs_once_although_the_leader_dies() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let revision = async |member: &Member, id: &str| {
        let attempt = async || {
            let mut request = Request::new(txn(Operation::RequestPut(put("a"))));
            request.metadata_mut().insert(z4_proto::KV_REQUEST_ID, id.repeat(32).parse().expect("ASCII"));
            let mut client = KvClient::connect(format!("http://{}", member.address())).await.ok()?;
            client.txn(request).await.ok()?.into_inner().header
        };
        until("the transaction is answered", attempt).await.revision
    };
    assert_eq!(revision(&cluster.members[leader], "a").await, 2);
    cluster.kill(leader);
    assert_eq!(revision(&cluster.members[(leader + 1) % 3], "a").await, 2);
    assert_eq!(revision(&cluster.members[(leader + 1) % 3], "b").await, 3);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_serializable_reads_work_without_a_majority() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let client = Client::new(&cluster.members[(leader + 1) % 3].address());
    client.ask::<pb::PutResponse>("KV/Put", &put("a")).await.expect("is set");
    let read = |serializable| pb::RangeRequest { key: "a".into(), serializable, ..Default::default() };
    let count =
        async || client.ask::<pb::RangeResponse>("KV/Range", &read(true)).await.expect("is read").count;
    until("the follower has the key", async || (count().await == 1).then_some(())).await;
    cluster.kill(leader);
    cluster.kill((leader + 2) % 3);
    client.ask::<pb::RangeResponse>("KV/Range", &read(false)).await.expect_err("needs a majority");
    assert_eq!(count().await, 1);
    client
        .ask::<pb::TxnResponse>("KV/Txn", &txn(Operation::RequestRange(read(true))))
        .await
        .expect("is read");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_transaction_whose_answer_was_not_kept_says_that_it_was_done() {
    let cluster = Cluster::start(3).await;
    let follower = &cluster.members[(cluster.leader().await + 1) % 3];
    let mut client = KvClient::connect(format!("http://{}", follower.address())).await.expect("connects");
    client.put(pb::PutRequest { value: vec![0; 2_000].into(), ..put("a") }).await.expect("is set");
    for expected in [None, Some(Code::AlreadyExists)] {
        let delete = pb::DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let mut request = Request::new(txn(Operation::RequestDeleteRange(delete)));
        request.metadata_mut().insert(z4_proto::KV_REQUEST_ID, "a".repeat(32).parse().expect("ASCII"));
        assert_eq!(client.txn(request).await.err().map(|status| status.code()), expected);
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_a_replica_takes_serializable_reads_to_the_last_one() {
    let mut cluster = Cluster::start(4).await;
    let registry = cluster.members[0].host().registry();
    let store = registry.shard_named(z4_service::KEY_STORE).expect("exists");
    let (with, without): (Vec<_>, Vec<_>) =
        (0..4).partition(|at| store.on(&cluster.members[*at].id()).is_some());
    let leader = cluster.leader().await;
    let last = *with.iter().find(|at| **at != leader).expect("a follower");
    let [near, far] = [last, without[0]].map(|at| Client::new(&cluster.members[at].address()));

    far.ask::<pb::PutResponse>("KV/Put", &put("a")).await.expect("is set");
    let read = pb::RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    let count = async |client: &Client| {
        client.ask::<pb::RangeResponse>("KV/Range", &read).await.expect("is read").count
    };
    until("the follower has the key", async || count(&near).await == 1).await;

    with.into_iter().filter(|at| *at != last).for_each(|at| cluster.kill(at));
    assert_eq!(count(&far).await, 1);
    far.ask::<pb::TxnResponse>("KV/Txn", &txn(Operation::RequestRange(read.clone()))).await.expect("is read");
    cluster.stop();
}
