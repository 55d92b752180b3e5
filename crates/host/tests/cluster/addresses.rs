//! A host can come back under another address, as containers often do.

use z4_testkit::{ReservedPort, TIMEOUT};
use z4_testkit_hosts::{TestHost, TestHosts};

use crate::formed;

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
