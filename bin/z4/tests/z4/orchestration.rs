//! Hosts stop only when that is safe, and follow their list of desired hosts (ADR-0090). The races are simulated in
//! `testing/server-sim/src/orchestration.rs`.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use z4_client::{Client, NewTask};
use z4_proto::v1::{CanStopRequest, RescueRequest};
use z4_testkit::{Poller, Process, Servers, Signal, TIMEOUT, until};

/// Prepares three founders, and further servers that join them.
fn cluster(count: usize) -> Servers {
    z4_testkit::begin_test();
    let mut servers =
        Servers::unformed(&std::env::temp_dir(), count, || Command::new(crate::Z4)).expect("a folder");
    let founders =
        Vec::from_iter(servers[..3].iter().map(|each| format!("{}={}", each.id, each.peer.address())));
    for server in servers.iter_mut() {
        server.set("Z4_INITIAL_PEERS", founders.join(","));
        server.set("Z4_TASK_SHARDS", "1");
        server.set("Z4_STOP_WHEN_SAFE", "true");
    }
    servers
}

async fn until_logged(server: &mut Process, text: &str) {
    let has_logged = async |server: &Process| server.log().contains(text);
    server.until(Poller::at_most(TIMEOUT), text, has_logged).await.expect("is logged");
}

async fn until_settled(client: &Client, hosts: usize) {
    until("the cluster has its hosts", async || {
        let members = client.cluster_info().await?.members;
        anyhow::Ok(members.len() == hosts)
    })
    .await;
    client.wait_for_replicas(None, |_| {}).await.expect("they are placed");
}

/// Replaces the file in one step, as Kubernetes does.
fn write_list(file: &Path, hosts: usize) {
    let draft = file.with_extension("new");
    std::fs::write(&draft, String::from_iter((1..=hosts).map(|number| format!("peer{number}\n"))))
        .expect("writes");
    std::fs::rename(draft, file).expect("renames");
}

#[tokio::test]
async fn only_one_of_three_hosts_gets_permission_to_stop_unless_all_are_stopping() {
    let mut servers = cluster(3);
    servers.start().await.expect("they start");
    let client = servers[2].patient_admin();
    let request = |host: &str| CanStopRequest { host: host.into() };

    until("the first host is reserved", async || {
        // A new cluster still hands over leadership, and no host can stop while a shard has no leader.
        let is_reserved = client.reserve_stop(request("peer1")).await?.needed_by.is_empty();
        anyhow::Ok(is_reserved && client.can_stop(request("peer1")).await?.needed_by.is_empty())
    })
    .await;
    assert!(!client.can_stop(request("peer2")).await.expect("answers").needed_by.is_empty());
    assert!(!client.reserve_stop(request("peer2")).await.expect("answers").needed_by.is_empty());

    servers[1].signal(Signal::TERM).expect("is running");
    until_logged(&mut servers[1], "would lose its majority").await;
    servers[0].stop().expect("stops");
    client.create("mail", NewTask::new("hello")).await.expect("two hosts are running");

    servers[0].start().expect("starts");
    assert!(servers[1].wait().expect("stops once the first host is back").success());

    servers[0].signal(Signal::TERM).expect("is running");
    servers[2].stop().expect("stops with the last other host");
    assert!(servers[0].wait().expect("stops too").success());
}

#[tokio::test]
async fn the_cluster_follows_its_list_and_a_removed_host_returns_with_its_old_disk() {
    let mut servers = cluster(5);
    let list = servers.folder().join("hosts");
    write_list(&list, 4);
    for server in servers.iter_mut() {
        server.set("Z4_DESIRED_HOSTS_FILE", &list);
        server.set("Z4_REJOIN", "true");
        server.set("Z4_REPLICATION", "3");
        server.start().expect("starts");
    }
    until_logged(&mut servers[4], "until it is listed").await;
    write_list(&list, 5);
    servers[4].serving(TIMEOUT).await.expect("joins");
    let client = servers[0].patient_admin();
    until_settled(&client, 5).await;
    let task = client.create("mail", NewTask::new("hello")).await.expect("is stored");

    // One surplus host is down, and keeps its replicas. The other one is drained while it waits to stop.
    servers[4].kill().expect("is killed");
    write_list(&list, 3);
    until_logged(&mut servers[3], r#""peer1,peer2,peer3""#).await;
    servers[3].signal(Signal::TERM).expect("is running");
    until_settled(&client, 3).await;
    assert!(servers[3].wait().expect("stops").success());

    write_list(&list, 5);
    servers[3..].iter_mut().for_each(|server| server.start().expect("starts"));
    until_settled(&client, 5).await;
    servers[4].serving(TIMEOUT).await.expect("serves");
    servers[4].patient_admin().get(task).await.expect("the task is still there");
}

#[tokio::test]
async fn a_removed_host_that_cannot_rejoin_says_how_to_end_its_wait() {
    let mut servers = cluster(3);
    let list = servers.folder().join("hosts");
    write_list(&list, 3);
    servers[2].set("Z4_DESIRED_HOSTS_FILE", &list);
    servers[2].set("Z4_REJOIN", "true");
    servers.start().await.expect("they start");
    let client = servers[0].patient_admin();
    until_settled(&client, 3).await;

    // After a rescue, no member ever confirms that the host's data has been copied.
    servers[1..].iter_mut().for_each(|server| server.kill().expect("is killed"));
    let rescue =
        RescueRequest { lost: vec!["peer2".into(), "peer3".into()], apply: true, ..RescueRequest::default() };
    until("the rescue succeeds", async || client.rescue(rescue.clone()).await.map(Some)).await;

    servers[2].start().expect("starts");
    until_logged(&mut servers[2], "z4t host remove peer3").await;
}

/// In a container, the server is process 1, for which Linux drops the signals that have no handler yet.
#[tokio::test]
async fn a_signal_is_handled_while_the_server_starts() {
    let mut servers = cluster(3);
    let server = &mut servers[0];
    server.command.env_remove("Z4_INITIAL_PEERS");
    server.set("Z4_BOOTSTRAP_CLUSTER", "true");
    server.start().expect("starts");

    // It now listens for some seconds whether an older cluster calls it.
    let address = server.peer.address();
    until("the peer port is open", async || anyhow::Ok(TcpStream::connect(&address).is_ok())).await;
    server.signal(Signal::TERM).expect("is running");
    assert!(server.wait().expect("stops").success());
}

#[tokio::test]
async fn a_removed_founder_keeps_its_disk_instead_of_forming_a_second_cluster() {
    let mut servers = cluster(3);
    let founder = servers[0].peer.address();
    servers[0].set("Z4_INITIAL_PEERS", format!("peer1={founder}"));
    servers[0].set("Z4_REJOIN", "true");
    for server in &mut servers[1..] {
        server.command.env_remove("Z4_INITIAL_PEERS");
        server.set("Z4_JOIN", &founder);
    }
    servers.start().await.expect("they start");
    let client = servers[1].patient_admin();
    until_settled(&client, 3).await;

    client.remove_peer("peer1").await.expect("is removed");
    until_settled(&client, 2).await;
    let removed = servers[0].patient_admin();
    until("the removed host has deleted all replicas except the registry", async || {
        let diagnostic: serde_json::Value = serde_json::from_str(&removed.diagnostic().await?)?;
        anyhow::Ok(diagnostic["shards"].as_array().expect("a list").iter().all(|shard| shard["id"] == 0))
    })
    .await;
    servers[0].stop().expect("stops");

    servers[0].start().expect("starts");
    until_logged(&mut servers[0], "avoid forming a second cluster").await;
}
