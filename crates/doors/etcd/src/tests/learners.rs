//! A member that is added as a learner has a copy of the store before it is promoted.

use z4_host::ReplicaRole;
use z4_testkit::until;
use z4_types::HostId;

use super::client::Client;
use super::hosts::{Cluster, Member};
use crate::pb;
use z4_service::KEY_STORE;

/// Returns the role that a member really has in the store's Raft group.
fn role(member: &Member) -> Option<ReplicaRole> {
    let (registry, host): (_, HostId) = (member.host().registry(), member.host().identity().host.clone());
    registry.shard_named(KEY_STORE)?.on(&host)?.observed
}

/// Returns a cluster of a voter with one key and a learner, and the learner's number.
async fn with_learner() -> (Cluster, u64) {
    let mut cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    let put = pb::PutRequest { key: "a".into(), ..Default::default() };
    client.ask::<pb::PutResponse>("KV/Put", &put).await.expect("is set");
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://{}", cluster.start_outsider())],
        is_learner: true,
    };
    let added = client.ask::<pb::MemberAddResponse>("Cluster/MemberAdd", &add).await.expect("is added");
    until("the learner has its copy", async || {
        role(&cluster.members[1]).filter(|role| *role == ReplicaRole::Learner)
    })
    .await;
    (cluster, added.member.expect("the new member").id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_answers_serializable_reads_from_its_own_copy() {
    let (mut cluster, _) = with_learner().await;
    let learner = Client::new(&cluster.members[1].address());
    let read = pb::RangeRequest { key: "a".into(), serializable: true, ..Default::default() };
    let has_key = async || {
        learner.ask::<pb::RangeResponse>("KV/Range", &read).await.ok().filter(|range| range.count == 1)
    };
    until("the learner has the key", &has_key).await;
    cluster.kill(0);
    assert!(has_key().await.is_some(), "there is nobody else to ask");
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_votes_after_it_is_promoted() {
    let (cluster, id) = with_learner().await;
    let (client, promote) = (Client::new(&cluster.members[0].address()), pb::MemberPromoteRequest { id });
    let promoted = client.ask::<pb::MemberPromoteResponse>("Cluster/MemberPromote", &promote).await;
    assert!(promoted.expect("is in sync").members.iter().all(|member| !member.is_learner));
    let registry = cluster.members[0].host().registry();
    assert!(registry.shard_named(KEY_STORE).expect("exists").is_settled(), "it counts when the call returns");
    until("it votes", async || role(&cluster.members[1]).filter(|role| *role == ReplicaRole::Voter)).await;
    client
        .ask::<pb::MemberPromoteResponse>("Cluster/MemberPromote", &promote)
        .await
        .expect_err("is no learner");
    cluster.stop();
}
