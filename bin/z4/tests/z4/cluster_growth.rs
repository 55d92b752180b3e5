//! A cluster tolerates what its size promises, from the moment at which its last host was added (ADR-0047).

use std::process::Command;

use serde_json::json;
use z4_client::{Client, NewTask, ReplicaRole};
use z4_testkit::{Servers, TIMEOUT, http, until};

fn five(formed_together: bool) -> Servers {
    z4_testkit::begin_test();
    let prepare = if formed_together { Servers::new } else { Servers::unformed };
    let mut servers = prepare(&std::env::temp_dir(), 5, || Command::new(crate::Z4)).expect("a folder");
    servers.iter_mut().for_each(|server| server.set("Z4_TASK_SHARDS", "1"));
    servers
}

/// Checks that all shards have so many voters in place.
async fn has_voters(client: &Client, expected: usize) {
    for name in ["registry", "tasks-1", "kv"] {
        let shard = client.get_newest_shard(name).await.expect("exists");
        let voters = shard.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count();
        assert_eq!((voters, shard.settled), (expected, true), "{shard:?}");
    }
}

#[tokio::test]
async fn two_of_five_hosts_can_fail_as_soon_as_the_last_one_was_added() {
    let mut servers = five(false);
    servers[0].set("Z4_BOOTSTRAP_CLUSTER", "true");
    servers.iter_mut().for_each(|server| server.start().expect("starts"));
    servers[0].serving(TIMEOUT).await.expect("serves");
    let client = servers[0].admin_builder().timeout(TIMEOUT).build().expect("an address");
    for server in &servers[1..4] {
        client.add_peer(&server.id, &server.peer.address()).await.expect("is added");
    }
    has_voters(&client, 3).await;

    // The plain call waits too, and can be repeated.
    let request = json!({ "id": servers[4].id, "address": servers[4].peer.address() }).to_string();
    let address = servers[0].service.address();
    until("the last host is added", async || {
        let (status, body) =
            http(&address, "POST /z4.v1.Admin/AddPeer", &["Content-Type: application/json"], &request)
                .await?;
        anyhow::ensure!(status == 200, "{body}");
        Ok(true)
    })
    .await;
    has_voters(&client, 5).await;

    servers[..2].iter_mut().for_each(|server| server.kill().expect("is killed"));
    let client = servers[4].admin();
    until("a push", async || client.create("mail", NewTask::new("hello")).await.map(Some)).await;
}

#[tokio::test]
async fn five_founders_begin_with_five_voters() {
    let mut servers = five(true);
    servers.start().await.expect("they start");
    has_voters(&servers[0].patient_admin(), 5).await;
}

#[tokio::test]
async fn a_fixed_number_stays_until_an_operator_makes_it_automatic() {
    let mut servers = five(true);
    servers.iter_mut().for_each(|server| server.set("Z4_REPLICATION", "3"));
    servers.start().await.expect("they start");
    let client = servers[0].patient_admin();
    has_voters(&client, 3).await;

    until("the cluster has its version", async || client.set_automatic_replication().await.map(Some)).await;
    client.wait_for_replicas(None, |_| {}).await.expect("they move");
    has_voters(&client, 5).await;
}
