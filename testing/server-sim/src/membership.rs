//! Changes of membership that coincide with another event, before the registry has heard of that event.
//!
//! Each step forms a cluster of its own, because it needs a certain number of hosts and takes out more than one.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use z4_host::{DiskFullness, HostHandle};
use z4_tasks::command::NewTask;
use z4_types::{HostId, ShardId};

use crate::cluster::{ATTEMPT_TIMEOUT, Cluster, ClusterOptions, eventually, set_links};
use crate::scenario::{ScenarioContext, ScenarioStep, steps};
use crate::server::{ADMIN, Call, Server, call};
use crate::workload::queue;
use crate::world::{Link, millis, one_in, with_network};

pub(crate) const STEPS: &[ScenarioStep] = steps![
    drain_after_failure,
    drain_beside_reserved_host,
    stop_beside_full_disk,
    stop_beside_broken_link,
    stop_beside_leaving_host,
    empty_disk_after_failure,
    old_disk_during_replacement,
    swapped_addresses,
    address_of_stopped_host,
    late_founder_beside_outdated_member
];

/// Within this time, all hosts have heard of a fault, and have done what they are going to do about it.
pub(crate) const REACTION_MAX: Duration = Duration::from_secs(12);

/// A host loses power, and an operator drains another one before anybody has noticed.
async fn drain_after_failure(run: &ScenarioContext) {
    let (cluster, [leader, drained, failed]) = three_hosts(run).await;
    failed.cut_power();
    drain(&leader, &drained).await;
    sleep(REACTION_MAX).await;
    check_serving(&cluster).await;
    dissolve(&cluster);
}

/// A host has permission to stop, and another one is drained before it does.
async fn drain_beside_reserved_host(run: &ScenarioContext) {
    let (cluster, [leader, drained, reserved]) = three_hosts(run).await;
    eventually("the host is reserved", async || {
        let shards =
            cluster.must("reserve", ADMIN, call!(|call| call.reserve_stop(&reserved.id).await)).await;
        if shards.is_empty() { Ok(()) } else { Err(format!("{shards:?} need it")) }
    })
    .await;

    drain(&leader, &drained).await;
    sleep(millis(2_000..10_000)).await;
    reserved.stop().await;
    check_serving(&cluster).await;

    // The drain goes on after the restart.
    reserved.start();
    cluster.wait_until_settled().await;
    dissolve(&cluster);
}

async fn stop_beside_full_disk(run: &ScenarioContext) {
    let (cluster, [asking, full, other]) = three_hosts(run).await;
    fill_disk(&full).await;
    check_needed(&asking).await;
    assert_eq!(shards_needing(&full).await, [""; 0], "the full host itself may stop");

    // New tasks are refused anyway, and restarts may be needed to enlarge the disks.
    fill_disk(&other).await;
    assert_eq!(shards_needing(&asking).await, [""; 0]);
    dissolve(&cluster);
}

async fn stop_beside_broken_link(run: &ScenarioContext) {
    let (cluster, [one, other, bridge]) = three_hosts(run).await;
    with_network(|network| {
        network.set_link(one.ip(), other.ip(), Link { is_broken: true, ..Link::default() })
    });
    sleep(REACTION_MAX).await;
    check_needed(&bridge).await;
    dissolve(&cluster);
}

/// A host is removed just after another one has lost power, so the majority depends on the leaving host.
async fn stop_beside_leaving_host(run: &ScenarioContext) {
    let (cluster, [staying, leaving, failed]) = three_hosts(run).await;
    failed.cut_power();
    let remove: &Call<'_, _> =
        call!(|call| call.cluster().change(|host| host.remove_peer(&leaving.id)).await);
    staying.call("remove", ADMIN, ATTEMPT_TIMEOUT, remove).await.expect("nobody has noticed the failure yet");
    sleep(REACTION_MAX).await;

    let permit = staying.connect(ADMIN, |session| {
        Box::pin(async move { Ok(session.service().wait_until_safe_to_stop(Duration::ZERO).await) })
    });
    assert!(timeout(2 * REACTION_MAX, permit).await.is_err(), "a host may stop, but the majority needs it");
    dissolve(&cluster);
}

/// Two voters of a shard restart at once: one stays down, and the other comes up without its volume.
async fn empty_disk_after_failure(run: &ScenarioContext) {
    let cluster = form(run, 5).await;
    let leader = registry_leader(&cluster);
    let registry = handle(&leader).registry();

    // The registry must keep its majority, or it could not admit anybody.
    let in_registry = |host: &HostId| registry.shards[ShardId(0)].voters().any(|voter| voter.host == *host);
    let shard = registry.shards.iter().find(|shard| shard.voters().any(|voter| !in_registry(&voter.host)));
    let shard = shard.expect("the voters are spread over all hosts");
    let mut victims = Vec::from_iter(shard.voters().map(|voter| server_of(&cluster, &voter.host)));
    victims.retain(|voter| voter.id != leader.id);
    victims.sort_by_key(|voter| in_registry(&voter.id));

    let [emptied, failed] = [&victims[0], &victims[1]];
    let disk = emptied.disk.borrow().clone();
    emptied.wipe();
    failed.cut_power();
    emptied.start();
    sleep(REACTION_MAX).await;
    assert_eq!(
        instance_of(emptied, &leader),
        registry.host(&emptied.id).map(|host| host.instance),
        "P19: a disk was given up that {shard} needs"
    );

    emptied.kill();
    emptied.disk.replace(disk);
    emptied.start();
    check_serving(&cluster).await;
    dissolve(&cluster);
}

/// A host gets its old volume back just after it has joined with an empty one. `Z4_REJOIN` must not erase it yet.
async fn old_disk_during_replacement(run: &ScenarioContext) {
    let (cluster, [leader, emptied, _]) = three_hosts(run).await;
    let instance = instance_of(&emptied, &leader);
    let disk = emptied.disk.borrow().clone();
    emptied.wipe();
    emptied.start();
    for _ in 0..60_000 {
        if instance_of(&emptied, &leader) == instance {
            sleep(Duration::from_millis(1)).await;
        }
    }

    emptied.kill();
    emptied.disk.replace(disk);
    emptied.start();
    sleep(REACTION_MAX).await;
    assert!(handle(&emptied).is_removed());
    assert!(!emptied.is_data_obsolete().await, "P19: a disk would be erased before its data is copied");
    dissolve(&cluster);
}

/// Two hosts restart at each other's addresses, and their settings name no other host.
async fn swapped_addresses(run: &ScenarioContext) {
    let cluster = form(run, if one_in(2) { 2 } else { 3 }).await;
    let servers = cluster.servers();
    swap(&servers[0], &servers[1]);
    servers.iter().for_each(Server::start);
    for server in &servers {
        wait_for_address(server).await;
    }
    cluster.wait_until_settled().await;
    dissolve(&cluster);
}

/// A host restarts at the address of another one, which stays down for now.
async fn address_of_stopped_host(run: &ScenarioContext) {
    let (cluster, [_, moved, stopped]) = three_hosts(run).await;
    swap(&moved, &stopped);
    moved.start();
    wait_for_address(&moved).await;
    check_serving(&cluster).await;

    stopped.start();
    wait_for_address(&stopped).await;
    cluster.wait_until_settled().await;
    dissolve(&cluster);
}

/// A founder that never started is removed, and joins after all. One member has heard only of the removal.
async fn late_founder_beside_outdated_member(run: &ScenarioContext) {
    let cluster = Cluster::empty(run.cluster.options.clone(), "side");
    for _ in 0..4 {
        cluster.enlist(&cluster.new_server());
    }
    cluster.set_initial_peers();
    let late = cluster.any_server();
    cluster.delist(&late);
    for server in cluster.servers() {
        server.config.borrow_mut().bootstrap_with_majority = true;
        server.start();
    }
    sleep(2 * REACTION_MAX).await;
    cluster
        .must("remove", ADMIN, call!(|call| call.cluster().change(|host| host.remove_peer(&late.id)).await))
        .await;
    cluster.wait_until_settled().await;
    sleep(REACTION_MAX).await;

    let outdated = cluster.any_server();
    outdated.stop().await;
    late.start();
    sleep(REACTION_MAX).await;

    // The new host reaches it before any host that could update its registry.
    set_links(&cluster, &outdated, Link { is_broken: true, ..Link::default() });
    outdated.start();
    sleep(REACTION_MAX).await;
    assert!(!handle(&late).is_removed(), "P17: a member believes that it was removed");

    set_links(&cluster, &outdated, Link::default());
    cluster.enlist(&late);
    cluster.wait_until_settled().await;
    dissolve(&cluster);
}

pub(crate) async fn form(run: &ScenarioContext, hosts: usize) -> Rc<Cluster> {
    let options = ClusterOptions { hosts, has_initial_peers: true, ..run.cluster.options.clone() };
    let cluster = Cluster::form(options, "side").await;
    cluster.must("fix the voters", ADMIN, call!(|call| call.cluster().set_replication(Some(3)).await)).await;
    sleep(REACTION_MAX).await;
    cluster.wait_until_settled().await;
    cluster
}

/// Returns a new cluster and its hosts. The first host leads the registry.
pub(crate) async fn three_hosts(run: &ScenarioContext) -> (Rc<Cluster>, [Rc<Server>; 3]) {
    let cluster = form(run, 3).await;
    let leader = registry_leader(&cluster);
    let others = cluster.others(&leader);
    (cluster, [leader, Rc::clone(&others[0]), Rc::clone(&others[1])])
}

pub(crate) fn dissolve(cluster: &Cluster) {
    cluster.servers().iter().for_each(|server| server.kill());
}

pub(crate) fn handle(server: &Server) -> HostHandle {
    server.handle().expect("the host is running")
}

fn server_of(cluster: &Cluster, host: &HostId) -> Rc<Server> {
    cluster.servers().into_iter().find(|server| server.id == *host).expect("is a member")
}

fn registry_leader(cluster: &Cluster) -> Rc<Server> {
    server_of(cluster, &handle(&cluster.any_server()).leader(ShardId(0)).expect("the cluster has settled"))
}

fn instance_of(server: &Server, according_to: &Server) -> Option<u64> {
    handle(according_to).registry().host(&server.id).map(|host| host.instance)
}

async fn drain(through: &Server, drained: &Server) {
    let drain: &Call<'_, _> = call!(|call| call.cluster().change(|host| host.drain(&drained.id)).await);
    through.call("drain", ADMIN, ATTEMPT_TIMEOUT, drain).await.expect("all hosts seem to be up");
}

/// Checks that the registry and the task shards commit entries.
pub(crate) async fn check_serving(cluster: &Cluster) {
    cluster.must("read the registry", ADMIN, call!(|call| call.cluster().catch_up().await)).await;
    for number in 0..16 {
        let name = queue(&format!("q{number}"));
        let tasks = [NewTask::default()];
        cluster.must("push", ADMIN, call!(|call| call.tasks().push(name.clone(), None, &tasks).await)).await;
    }
}

/// Leaves most of the reserve, so that the host still stores entries and does not count as impaired.
async fn fill_disk(server: &Server) {
    let disk = server.disk.borrow().clone();
    disk.set_capacity(Some(disk.used_bytes() + (240 << 20)));
    sleep(REACTION_MAX).await;
    assert_eq!(handle(server).disk().fullness, DiskFullness::Full);
}

async fn shards_needing(server: &Server) -> Vec<String> {
    let answer = server
        .call("ask to stop", ADMIN, REACTION_MAX, call!(|call| call.shards_needing(&server.id).await))
        .await;
    answer.expect("the host is running")
}

async fn check_needed(server: &Server) {
    assert!(!shards_needing(server).await.is_empty(), "{} may stop, but it is needed", server.name());
    assert_eq!(handle(server).overview().failures_tolerated(), 0, "P17: status promises too much");
}

fn swap(one: &Server, other: &Server) {
    for server in [one, other] {
        server.kill();
        server.config.borrow_mut().initial_peers.clear();
    }
    one.swap_machines(other);
}

async fn wait_for_address(server: &Server) {
    eventually("the registry has the new address", async || {
        let registry = server.handle().ok_or("the host is starting")?.registry();
        let address = registry.host(&server.id).map(|host| &host.address);
        if address == Some(&server.address()) { Ok(()) } else { Err(format!("{address:?}")) }
    })
    .await;
}
