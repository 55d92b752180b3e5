//! Operators change shards and replicas through any host, see what is wrong, and follow the changes.

use z4_client::{Client, ClusterWatch, Placement, ReplicaRole};
use z4_server_sim::world::simulated_test;
use z4_testkit::{TIMEOUT, until};
use z4_types::ErrorKind;

use super::machines::{Cluster, NAMES};

/// Waits until a shard has settled, and returns its replicas: voters in upper case, learners in lower case.
async fn replicas(client: &Client, shard: &str) -> String {
    let settled = tokio::time::timeout(TIMEOUT, client.wait_for_shard(shard, |_| {})).await;
    let mut replicas = settled.expect("in time").expect("settles").replicas;
    replicas.sort_by(|a, b| a.host.cmp(&b.host));
    let letters = replicas.into_iter().map(|replica| match replica.role() {
        ReplicaRole::Voter => replica.host.to_uppercase(),
        _ => replica.host,
    });
    letters.collect()
}

async fn tag(client: &Client, host: &str, key: &str, value: &str) {
    let set = [(key.to_owned(), value.to_owned())].into();
    assert_eq!(client.tag_host(host, set, Vec::new()).await.expect("is tagged")[key], value);
}

#[test]
fn each_change_of_a_replica_can_go_through_another_host() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let [a, b, c] = [0, 1, 2].map(|at| cluster.client(at));
        let name = a.get_shard("1").await.expect("is found by its number").name;
        a.delete_replica(&name, "c").await.expect("is accepted");
        assert_eq!(replicas(&b, "1").await, "AB");
        b.move_replica("1", "a", "c").await.expect("is accepted");
        assert_eq!(replicas(&c, "1").await, "BC");
        c.create_replica("1", "a", true).await.expect("is accepted");
        assert_eq!(replicas(&a, "1").await, "aBC");
        a.create_replica("1", "a", false).await.expect_err("a host has only one replica of a shard");
        b.promote_replica("1", "a").await.expect("is accepted");
        assert_eq!(replicas(&c, "1").await, "ABC");
        c.demote_replica("1", "b").await.expect("is accepted");
        assert_eq!(replicas(&a, "1").await, "AbC");
        assert_eq!(a.get_shard("nothing").await.expect_err("is unknown").kind(), ErrorKind::NotFound);
        assert_eq!(a.delete_shard("0").await.expect_err("is needed").kind(), ErrorKind::Invalid);
        a.create_shard("tasks", "2", None).await.expect_err("would be mistaken for shard 2");
        a.create_shard("nothing", "new", None).await.expect_err("no host has this kind");
    });
}

#[test]
fn a_placement_that_cannot_be_met_says_why_until_a_tag_solves_it() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        tag(&client, "a", "disk", "ssd").await;
        let rules = Placement {
            voters: Some(2),
            required: [("disk".into(), "ssd".into())].into(),
            ..Default::default()
        };
        client.update_shard("1", rules).await.expect("one voter can be placed");
        replicas(&client, "1").await;
        let shard = cluster.client(1).get_newest_shard("1").await.expect("is there");
        assert!(shard.state != "ok" && shard.problems.concat().contains("disk=ssd"), "{shard:?}");
        tag(&client, "c", "disk", "ssd").await;
        assert_eq!(replicas(&client, "1").await, "AC");
        assert_eq!(client.get_newest_shard("1").await.expect("is there").problems, Vec::<String>::new());
    });
}

/// Returns the numbers of the next changes, up to the batch with one of this kind.
async fn read_until(watch: &mut ClusterWatch, kind: &str) -> Vec<u64> {
    let mut changes = Vec::new();
    let read = async {
        while !changes.iter().any(|change: &z4_client::ClusterChange| change.kind == kind) {
            changes.extend(watch.next().await.expect("goes on").changes);
        }
    };
    tokio::time::timeout(TIMEOUT, read).await.expect("the change comes");
    changes.iter().map(|change| change.sequence).collect()
}

#[test]
fn a_watch_of_the_cluster_has_no_gap_when_its_host_dies() {
    simulated_test(|| async {
        let mut cluster = Cluster::start().await;
        let addresses = cluster.machines.iter().map(|machine| machine.address());
        let client = Client::builder(addresses).timeout(TIMEOUT / 4).build().expect("addresses");
        let asked = client.ping().await.expect("answers").server_id;
        tag(&client, "b", "rack", "1").await;
        let mut watch = client.watch_cluster(Some(0));
        let mut numbers = read_until(&mut watch, "host-tagged").await;
        cluster.kill(NAMES.iter().position(|name| *name == asked).expect("is a member"));
        numbers.extend(read_until(&mut watch, "host-missing").await);
        assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "{numbers:?}");
        until("the shards show the missing host", || async {
            let shard = client.get_shard("1").await.ok()?;
            (shard.state == "degraded" && shard.problems.contains(&format!("host {asked} is missing")))
                .then_some(())
        })
        .await;
        let future = client.list_cluster_changes(1_000_000, 0).await.expect_err("is from another cluster");
        assert_eq!(future.kind(), ErrorKind::Invalid, "{future}");
        // Without a majority the registry cannot change any more, but the last host still tells what it knows.
        let alive: Vec<usize> = (0..NAMES.len()).filter(|at| NAMES[*at] != asked).collect();
        cluster.kill(alive[0]);
        let last = cluster.client(alive[1]);
        until("the shard shows both missing hosts", || async {
            let replicas = last.get_shard("1").await.ok()?.replicas;
            (replicas.iter().filter(|replica| replica.state == "missing").count() == 2).then_some(())
        })
        .await;
        assert_eq!(last.list_cluster_changes(0, 1).await.expect("needs no leader").last, 1);
    });
}
