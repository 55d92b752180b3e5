//! A drained host can be killed as soon as the cluster says so, and it gets data again when it is undrained.

use z4_client::{Client, NewTask, Verified};
use z4_server_sim::world::simulated_test;
use z4_testkit::until;
use z4_types::ErrorKind;

use super::machines::{Cluster, NAMES, QUEUES};

/// Drains a host and waits until it can be stopped.
async fn drain(client: &Client, host: &str) {
    assert_eq!(client.drain_progress(host).await.expect("answers"), None, "asking drains nothing");
    client.start_draining_host(host).await.expect("begins");
    until("no shard needs the host", || async {
        client.drain_progress(host).await.ok()?.filter(|left| *left == 0)
    })
    .await;
}

/// Draining the second host is the hard case: shards with two voters need both until the very end.
#[test]
fn drained_hosts_can_be_killed_until_one_remains() {
    simulated_test(|| async {
        let mut cluster = Cluster::start().await;
        for at in [2, 1] {
            drain(&cluster.client(at), NAMES[at]).await;
            cluster.kill(at);
            for queue in QUEUES {
                cluster
                    .client(0)
                    .create(queue, NewTask::new("x"))
                    .await
                    .expect("the others continue without it");
            }
        }
        let client = cluster.client(0);
        // This refusal comes from the registry, which thus still has a majority.
        let last = client.start_draining_host(NAMES[0]).await.expect_err("somebody must keep the data");
        assert_eq!(last.reason(), "LAST_VOTER", "{last}");
        assert_eq!(client.drain_progress("nobody").await.expect_err("unknown").kind(), ErrorKind::NotFound);
    });
}

#[test]
fn an_undrained_host_gets_its_data_back() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        drain(&client, NAMES[0]).await;
        for queue in QUEUES {
            client.create(queue, NewTask::new("x")).await.expect("a drained host still answers clients");
        }
        client.undrain_host(NAMES[0]).await.expect("is undrained");
        until("all hosts have the same data again", || async {
            let shards = client.verify_shards(&[]).await.ok()?;
            shards
                .iter()
                .all(|shard| shard.result() == Verified::Match && shard.replicas.len() == 3)
                .then_some(())
        })
        .await;
    });
}
