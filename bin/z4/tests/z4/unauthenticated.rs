//! Those who reach a server by accident or by a trick: clients of another cluster, and web pages.

use std::process::Command;
use std::time::Duration;

use z4_client::{Client, NewTask};
use z4_proto::reason;
use z4_testkit::{Servers, http, until};

#[tokio::test]
async fn web_pages_of_other_origins_get_nothing_from_any_route() {
    let mut servers = crate::server("env");
    servers[0].set("Z4_HTTP_NAMES", "z4.example");
    servers.start().await.expect("starts");
    let (service, metrics) = (servers[0].service.address(), servers[0].metrics.address());
    let routes = [
        (&service, "POST /v3/kv/deleterange"),
        (&service, "POST /v3beta/lease/keepalive"),
        (&service, "GET /metrics"),
        (&metrics, "GET /metrics"),
        (&metrics, "GET /healthz"),
    ];
    for (address, route) in routes {
        for (header, expected) in [
            ("Origin: http://evil.example", 403),
            ("Sec-Fetch-Site: cross-site", 403),
            ("Host: evil.example", 403),
            ("Host: z4.example:80", 200),
        ] {
            let (status, _) = http(address, route, &[header], r#"{"key":"YQ=="}"#).await.expect("answers");
            assert_eq!(status, expected, "{route} with {header}");
        }
    }
}

/// The second cluster even has the same id, because it is formed from the same list of peers.
#[tokio::test]
async fn a_client_does_nothing_on_another_cluster_at_the_same_address() {
    z4_testkit::begin_test();
    let mut servers =
        Servers::unformed(&std::env::temp_dir(), 1, || Command::new(crate::Z4)).expect("a folder");
    let peers = format!("peer1={}", servers[0].peer.address());
    servers[0].set("Z4_INITIAL_PEERS", peers);
    let connect =
        || Client::builder(servers.addresses()).timeout(Duration::from_secs(2)).build().expect("an address");
    let (first, second) = (connect(), connect());
    servers.start().await.expect("starts");
    until("the cluster has its name", async || {
        first.info().await.is_ok_and(|info| !info.members[0].service_address.is_empty())
    })
    .await;
    until("a push", async || first.create("q", NewTask::new("first")).await.ok()).await;

    servers[0].kill().expect("is killed");
    for (variable, name) in [("Z4_DB_DATA_DIR", "other-db"), ("Z4_PEER_DATA_DIR", "other-peer")] {
        let dir = servers.folder().join(name);
        servers[0].set(variable, dir);
    }
    servers.start().await.expect("starts");
    until("the first client is refused", async || {
        let refused = first.create("q", NewTask::new("stray")).await.expect_err("it is another cluster");
        refused.reason() == reason::OTHER_CLUSTER
    })
    .await;
    first.kv_txn(Default::default()).await.expect_err("so it is at the other door");
    first
        .producer("q")
        .build()
        .expect("a producer")
        .push(NewTask::new("stray"))
        .await
        .expect_err("and on a stream");
    let queue =
        until("an answer", async || second.get_queue("q").await.err().filter(|error| !error.is_retryable()))
            .await;
    assert_eq!(queue.reason(), reason::QUEUE_NOT_FOUND);
}

#[tokio::test]
async fn a_host_that_was_tried_alone_does_not_pass_for_a_member_of_a_larger_cluster() {
    z4_testkit::begin_test();
    let mut servers = Servers::new(&std::env::temp_dir(), 1, || Command::new(crate::Z4)).expect("a folder");
    servers.start().await.expect("starts");
    let server = &mut servers[0];
    server.kill().expect("is killed");
    server.set("Z4_BOOTSTRAP_CLUSTER", "false");
    server.set("Z4_PEER_PORT", server.peer.number().to_string());
    let peers = format!("peer1={},peer2=127.0.0.1:1", server.peer.address());
    for (variable, value) in [("Z4_INITIAL_PEERS", &*peers), ("Z4_JOIN", "127.0.0.1:1")] {
        server.set(variable, value);
        server.start().expect("runs");
        assert!(!server.wait().expect("ends").success());
        assert!(
            server.log().lines().last().is_some_and(|line| line.contains("cannot merge")),
            "{}",
            server.log_tail()
        );
        server.set(variable, "");
    }
    servers.start().await.expect("starts alone again");
}
