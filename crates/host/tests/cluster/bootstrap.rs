//! A host that is told to form a cluster does so only if it does not belong to one, and completes it if it is late.

use z4_testkit_hosts::TestHost;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_host_that_has_lost_its_disk_returns_to_its_cluster() {
    let (mut machines, mail) = (formed().await, queue("mail"));
    machines.push(&mail).await;
    let first = &mut machines.all[0];
    let old = first.handle().identity().clone();
    first.stop();
    std::fs::remove_dir_all(&first.dir).expect("the disk is gone");
    let listener = first.peer.listen().into();
    let alone = Config { bootstrap: true, initial_peers: Vec::new(), ..first.config.clone() };

    let mut stranger = Config { host: HostId("x".into()), ..alone.clone() };
    stranger.check_bootstrap(&listener).await;
    assert!(stranger.bootstrap, "nobody expects a host of this name");
    // On a busy machine, the others may need more than one turn to connect.
    first.config = until("the others call", || async {
        let mut config = alone.clone();
        config.check_bootstrap(&listener).await;
        (!config.bootstrap).then_some(config)
    })
    .await;
    drop(listener);
    first.start();
    let is_back = |registry: &Registry| {
        registry.cluster == old.cluster
            && registry.host(&old.host).is_some_and(|host| host.instance != old.instance)
    };
    machines.agree("the host is added again without an operator", is_back).await;
    machines.have_voters(3).await;
    machines.count(&mail, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_whose_voters_all_start_late_gets_a_leader() {
    let mut hosts = TestHosts::new(3)
        .configure(|config| {
            config.task_shards = 3;
            config.replication = 1;
            config.bootstrap_with_majority = true;
        })
        .together();
    hosts[..2].iter_mut().for_each(TestHost::start);
    let registry =
        until("two hosts have formed the cluster", async || hosts[0].handle().newest_registry().await.ok())
            .await;
    let is_late = |shard: &z4_registry::ShardRecord| shard.voters().all(|voter| voter.host == hosts[2].id());
    assert!(registry.shards.iter().any(is_late), "some shard needs the third host");

    hosts[2].start();
    for shard in registry.shards.iter() {
        let is_led = async || hosts.running().iter().any(|handle| handle.leads(shard.id));
        until(&format!("shard {} has a leader", shard.id), is_led).await;
    }
}
