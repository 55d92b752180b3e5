//! A host can come back under another address, as containers often do.

use z4_testkit::{ReservedPort, TIMEOUT, until};
use z4_testkit_hosts::{TestHost, TestHosts};

use crate::{Machines, formed, queue};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_restarts_with_a_new_address_rejoins_by_itself() {
    let mut machines = formed().await;
    let moved = &mut machines.all[2];
    moved.stop();
    let _old = moved.change_ports();
    moved.start();
    let (id, address) = (moved.id(), moved.peer.address());
    machines
        .agree("all know the new address", |registry| {
            registry.host(&id).is_some_and(|host| host.address == address)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_returns_at_a_new_address_finds_a_cluster_whose_members_were_all_replaced() {
    let mut machines = Machines { all: TestHosts::new(5) };
    let peers = Vec::from_iter(machines.all.iter().take(3).map(|host| (host.id(), host.peer.address())));
    for founder in machines.all.iter_mut().take(3) {
        founder.config.initial_peers.clone_from(&peers);
        founder.start();
    }
    machines.have_voters(3).await;
    machines.agree("all are recorded", |registry| registry.hosts.iter().all(|host| host.announced)).await;

    let (first, absent) = (machines.all[0].handle(), machines.all[2].id());
    machines.all[2].stop();
    until("it is drained", async || first.drain(&absent).await.is_ok()).await;
    for at in [3, 4] {
        machines.all[at].start();
        let (id, address) = (machines.all[at].id(), machines.all[at].peer.address());
        until("it is added", async || first.add_peer(id.clone(), address.clone(), TIMEOUT).await.is_ok())
            .await;
    }
    for at in [0, 1] {
        let (newcomer, founder) = (machines.all[3].handle(), machines.all[at].id());
        until("it is removed", async || newcomer.remove_peer(&founder).await == Ok(0)).await;
        machines.all[at].stop();
    }

    machines.all[2].config.join = vec![machines.all[3].peer.address()];
    let _old = machines.all[2].change_ports();
    machines.all[2].start();
    let (newcomer, address) = (machines.all[4].id(), machines.all[2].peer.address());
    let is_current = |registry: &z4_registry::Registry| {
        registry.host(&newcomer).is_some()
            && registry.host(&absent).is_some_and(|host| host.address == address)
    };
    machines.agree("it has caught up, and all know its address", is_current).await;
    machines.push(&queue("mail")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_advertises_an_unreachable_address_is_not_added() {
    let mut hosts = TestHosts::new(2);
    let closed = ReservedPort::reserve();
    hosts[0].config.bootstrap = true;
    hosts[1].config.advertise = closed.address();
    hosts.iter_mut().for_each(TestHost::start);

    let (first, second) = (hosts[0].handle(), hosts[1].id());
    let added = first.add_peer(second.clone(), hosts[1].peer.address(), TIMEOUT).await;
    let refusal = added.expect_err("nobody could reach it").to_string();
    assert!(refusal.contains("Z4_PEER_ADVERTISE_ADDR") && refusal.contains(&closed.address()), "{refusal}");
    assert!(first.registry().host(&second).is_none());
}
