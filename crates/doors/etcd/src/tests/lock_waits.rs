//! Locks and elections that wait on the server.

use bytes::Bytes;
use prost::Message;
use tonic::Code;
use z4_testkit::until;

use super::client::Client;
use super::hosts::Cluster;
use crate::pb;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

async fn grant(client: &Client, id: i64) {
    let grant = pb::LeaseGrantRequest { id, ttl: 600 };
    client.ask::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await.expect("granted");
}

/// Returns the keys of all clients that hold or wait for the lock `name`, oldest first.
async fn line(client: &Client, name: &str) -> Vec<Bytes> {
    let (key, range_end) = (format!("{name}/").into(), format!("{name}0").into());
    let range = pb::RangeRequest { key, range_end, sort_target: 2, ..Default::default() };
    let line = client.ask::<pb::RangeResponse>("KV/Range", &range).await.expect("is answered");
    line.kvs.into_iter().map(|pair| pair.key).collect()
}

async fn until_in_line(client: &Client, name: &str, count: usize) {
    until("so many are in line", async || (line(client, name).await.len() == count).then_some(())).await;
}

fn lock(client: &Client, lease: i64) -> tokio::task::JoinHandle<Result<LockResponse, tonic::Status>> {
    let (client, request) = (client.clone(), LockRequest { name: "jobs".into(), lease });
    tokio::spawn(async move { client.ask("v3lockpb.Lock/Lock", &request).await })
}

async fn unlock(client: &Client, key: Bytes) {
    let unlock = UnlockRequest { key };
    client.ask::<UnlockResponse>("v3lockpb.Lock/Unlock", &unlock).await.expect("unlocked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_has_one_holder_also_when_the_leader_dies_and_waiting_ends_with_the_client() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let client = |number: usize| Client::new(&cluster.members[(leader + number) % 3].address());
    let (one, two) = (client(1), client(2));
    for id in [0xa, 0xb, 0xc] {
        grant(&one, id).await;
    }
    let held = lock(&one, 0xa).await.expect("no panic").expect("the lock is free");
    assert_eq!(held.key, "jobs/a");
    let again = lock(&two, 0xa).await.expect("no panic").expect("the same lease has it already");
    assert_eq!(again.key, held.key);

    let waiting = lock(&two, 0xb);
    until_in_line(&one, "jobs", 2).await;
    let leaving = lock(&one, 0xc);
    until_in_line(&one, "jobs", 3).await;
    leaving.abort();
    until_in_line(&one, "jobs", 2).await;
    cluster.kill(leader);
    assert_eq!(line(&one, "jobs").await, ["jobs/a", "jobs/b"]);
    assert!(!waiting.is_finished(), "the first still has the lock");
    unlock(&one, held.key).await;
    let held = waiting.await.expect("no panic").expect("it is free now");
    assert_eq!(held.key, "jobs/b");

    // The lease of somebody who waits ends.
    let waiting = lock(&two, 0xc);
    until_in_line(&one, "jobs", 2).await;
    let revoke = pb::LeaseRevokeRequest { id: 0xc };
    one.ask::<pb::LeaseRevokeResponse>("Lease/LeaseRevoke", &revoke).await.expect("revoked");
    unlock(&one, held.key).await;
    let lost = waiting.await.expect("no panic").expect_err("its lease has ended");
    assert_eq!((lost.code(), lost.message()), (Code::Unknown, "mutex: session is expired"));
    let unknown = lock(&two, 0xd).await.expect("no panic").expect_err("there is no such lease");
    assert_eq!(unknown.message(), "etcdserver: requested lease not found");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_has_one_leader_whom_everybody_can_observe() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    let name = Bytes::from_static(b"boss");
    let who = LeaderRequest { name: name.clone() };
    let leader = async || client.ask::<LeaderResponse>("v3electionpb.Election/Leader", &who).await;
    let nobody = leader().await.expect_err("nobody was elected");
    assert_eq!((nobody.code(), nobody.message()), (Code::Unknown, "election: no leader"));
    let mut observer = client.listen("v3electionpb.Election/Observe", &who).await;
    let mut observed = async || {
        let seen = LeaderResponse::decode(observer.next().await.expect("the stream goes on"));
        seen.expect("a response").kv.expect("a leader").value
    };
    grant(&client, 1).await;
    grant(&client, 2).await;
    let campaign = |lease: i64, value: &'static str| {
        let (client, name) = (client.clone(), name.clone());
        let request = CampaignRequest { name, lease, value: value.into() };
        tokio::spawn(async move {
            client.ask::<CampaignResponse>("v3electionpb.Election/Campaign", &request).await
        })
    };
    let first = campaign(1, "ann").await.expect("no panic").expect("elected").leader;
    assert_eq!(observed().await, "ann");
    let second = campaign(2, "bob");
    until_in_line(&client, "boss", 2).await;
    assert_eq!(leader().await.expect("there is one").kv.expect("a pair").value, "ann");

    let proclaim = ProclaimRequest { leader: first.clone(), value: "anna".into() };
    let proclaimed =
        async || client.ask::<ProclaimResponse>("v3electionpb.Election/Proclaim", &proclaim).await;
    proclaimed().await.expect("she leads");
    assert_eq!(observed().await, "anna");
    let resign = ResignRequest { leader: first };
    client.ask::<ResignResponse>("v3electionpb.Election/Resign", &resign).await.expect("resigned");
    let second = second.await.expect("no panic").expect("elected").leader.expect("a key");
    assert_eq!((&second.key[..], second.lease), (&b"boss/2"[..], 2));
    assert_eq!(observed().await, "bob");
    let late = proclaimed().await.expect_err("she has resigned");
    assert_eq!((late.code(), late.message()), (Code::Unknown, "election: not leader"));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_call_leaves_its_place_to_its_retry() {
    let cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    for id in [0xa, 0xb, 0xc] {
        grant(&client, id).await;
    }
    // A campaign waits in the same line as a lock, and its value shows when it has entered.
    #[expect(clippy::async_yields_async, reason = "the call must go on while it waits")]
    let enter = async |value: &'static str| {
        let (caller, request) =
            (client.clone(), CampaignRequest { name: "jobs".into(), lease: 0xb, value: value.into() });
        let call = tokio::spawn(async move {
            caller.ask::<CampaignResponse>("v3electionpb.Election/Campaign", &request).await
        });
        let range = pb::RangeRequest { key: "jobs/b".into(), ..Default::default() };
        until("it has entered", async || {
            let found = client.ask::<pb::RangeResponse>("KV/Range", &range).await.expect("is answered");
            found.kvs.iter().any(|pair| pair.value == value)
        })
        .await;
        call
    };
    let held = lock(&client, 0xa).await.expect("no panic").expect("the lock is free");
    let abandoned = enter("first").await;
    let retry = enter("second").await;
    abandoned.abort();

    // Another call comes and goes, which takes longer than the cleanup.
    let other = lock(&client, 0xc);
    until("it has entered", async || line(&client, "jobs").await.contains(&"jobs/c".into())).await;
    other.abort();
    until("it has left", async || !line(&client, "jobs").await.contains(&"jobs/c".into())).await;

    unlock(&client, held.key).await;
    retry.await.expect("no panic").expect("it has kept the place");
    assert_eq!(line(&client, "jobs").await, ["jobs/b"]);
    cluster.stop();
}
