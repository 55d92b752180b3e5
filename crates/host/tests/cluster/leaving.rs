//! A removed or drained host can be stopped as soon as it is reported that nobody needs it, and the cluster keeps
//! working.

use std::time::Duration;

use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::{TestHost, TestHosts};
use z4_types::{ErrorKind, HostId};

use crate::{Machines, queue};

/// How long a host tries to hand over its shards when it stops. `z4 server` uses the same value.
const HAND_OVER: Duration = Duration::from_millis(1_500);

/// Starts a cluster of two hosts with one task.
async fn pair() -> Machines {
    let mut machines = Machines { all: TestHosts::new(2) };
    machines.all[0].config.bootstrap = true;
    machines.all.iter_mut().for_each(TestHost::start);
    machines.push(&queue("mail")).await;
    let (b, at_b) = (machines.all[1].id(), machines.all[1].peer.address());
    machines.all[0]
        .handle()
        .add_peer(b, at_b, TIMEOUT)
        .await
        .expect("a host can be added right after its start");
    machines.have_voters(2).await;
    machines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_host_can_be_stopped_when_it_has_no_replicas_left() {
    let mut machines = pair().await;
    let (first, b) = (machines.all[0].handle(), machines.all[1].id());
    let left = first.remove_peer(&b).await.expect("is removed");
    assert!(left > 0 && left <= 3, "{left} shards of three are still there");
    until("nothing is left on it", || async { (first.shards_left_on(&b).await.ok()? == 0).then_some(()) })
        .await;
    assert_eq!(first.remove_peer(&b).await, Ok(0), "removing it again changes nothing");
    let never = first.remove_peer(&HostId("x".into())).await.expect_err("there never was such a host");
    assert_eq!(never.kind(), ErrorKind::NotFound);
    machines.all[1].stop();
    machines.push(&queue("mail")).await;
    machines.count(&queue("mail"), 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_host_that_is_stopped_too_early_waits_until_it_is_not_needed() {
    let mut machines = pair().await;
    let (first, b) = (machines.all[0].handle(), machines.all[1].id());
    first.remove_peer(&b).await.expect("is removed");
    let second = machines.all[1].handle();
    until("the host knows that it was removed", || async {
        (!second.registry().host(&b)?.is_member()).then_some(())
    })
    .await;
    let host = machines.all[1].take();
    let stopped = tokio::task::spawn_blocking(move || {
        host.hand_over(HAND_OVER);
        host.stop()
    });
    stopped.await.expect("no panic").expect("stops properly");
    machines.push(&queue("mail")).await;
    machines.count(&queue("mail"), 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_host_that_is_stopped_too_early_waits_until_it_is_not_needed() {
    let mut machines = pair().await;
    let b = machines.all[1].id();
    machines.all[1].handle().drain(&b).await.expect("begins");
    let host = machines.all[1].take();
    let stopped = tokio::task::spawn_blocking(move || {
        host.hand_over(HAND_OVER);
        host.stop()
    });
    stopped.await.expect("no panic").expect("stops properly");
    machines.push(&queue("mail")).await;
    let first = machines.all[0].handle();
    until("the registry can still be changed", || async { first.undrain(&b).await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_host_is_reported_as_silent_before_its_last_answer_has_expired() {
    let mut machines = pair().await;
    let (first, b) = (machines.all[0].handle(), machines.all[1].id());
    until("it has answered", || async { first.disks().contains_key(&b).then_some(()) }).await;
    assert!(first.silent_hosts().is_empty());
    machines.all[1].stop();
    until("it is silent", || async { first.silent_hosts().contains(&b).then_some(()) }).await;
    assert!(first.disks().contains_key(&b), "it took half a minute to notice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handle_that_outlives_its_host_does_not_write_to_the_unlocked_directory() {
    let mut machines = super::formed().await;
    for machine in machines.all.iter_mut() {
        let (handle, file) = (machine.handle(), machine.config.store().manifest_path());
        machine.stop();
        let before = std::fs::read(&file).expect("the database");
        drop(handle);
        assert!(before == std::fs::read(&file).expect("the database"), "the file has changed");
    }
}
