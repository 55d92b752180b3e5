//! A client that only reads one long-lived stream must still learn when the hosts change.

use z4_client::{Client, QueuePatch, WatchEvents};
use z4_server_sim::world::simulated_test;
use z4_testkit::until;

use super::machines::{Cluster, NAMES};

/// Opens a stream at the leader of `mail`, removes another host, and waits until the client has noticed.
fn notices_a_removed_host(read_stream: impl AsyncFnOnce(Client) + Send + 'static) {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let leader = cluster.leader("mail").await;
        // Like that of z4t, this client does not discover hosts during ordinary calls.
        let client =
            Client::builder([cluster.machines[leader].address()]).fail_fast(true).build().expect("address");
        let admin = cluster.client(leader);
        admin.create_queue("mail", QueuePatch::new().events_kept(10)).await.expect("created");

        let remove_host = async {
            until("the client knows all hosts", async || client.addresses_known() == NAMES.len()).await;
            let removed = NAMES[(leader + 1) % NAMES.len()];
            until("the host is removed", async || admin.remove_peer(removed).await.ok()).await;
            until("the client has forgotten it", async || client.addresses_known() < NAMES.len()).await;
        };
        tokio::select! {
            () = read_stream(client.clone()) => panic!("the stream has ended"),
            () = remove_host => {}
        }
    });
}

#[test]
fn an_idle_worker_keeps_discovering_hosts() {
    notices_a_removed_host(async |client| {
        let _consumer = client.consumer("mail").run(|_| async { Ok(()) }).expect("consumer");
        std::future::pending().await
    });
}

#[test]
fn an_idle_event_watch_keeps_discovering_hosts() {
    notices_a_removed_host(async |client| {
        let mut watch = client.watch(WatchEvents::new("mail"));
        while watch.next().await.is_ok() {}
    });
}

#[test]
fn a_worker_discovers_hosts_while_no_queue_matches_its_pattern() {
    notices_a_removed_host(async |client| {
        let _consumer = client.consumer("nothing/*").run(|_| async { Ok(()) }).expect("consumer");
        std::future::pending().await
    });
}
