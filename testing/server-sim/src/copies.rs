//! Hosts that start from copied files, or that are mistaken for copies (ADR-0076).
//!
//! Each step forms a cluster of its own. Copies that replace all their originals on the same machines also stand for a
//! staging network with production's addresses, because the hosts cannot tell the two apart.
//!
//! # Not here
//! - Block-level snapshots beside a running cluster: `faults.rs`.

use tokio::time::sleep;
use z4_env::MemoryDisk;
use z4_tasks::command::NewTask;
use z4_types::ClusterVersion;

use crate::cluster::{ATTEMPT_TIMEOUT, Cluster, eventually};
use crate::membership::{REACTION_MAX, check_serving, dissolve, form, handle, three_hosts};
use crate::scenario::{ScenarioContext, ScenarioStep, steps};
use crate::server::{ADMIN, Call, Server, call};
use crate::workload::queue;
use crate::world::{millis, one_in, pick, random};

pub(crate) const STEPS: &[ScenarioStep] = steps![
    empty_host_among_copies,
    copied_disk_starts_first,
    copy_of_silent_host,
    old_copy_beside_failed_host,
    fork_without_witness
];

/// All hosts are copies on hold. A host with an empty disk would have no reason to hold anything.
async fn empty_host_among_copies(run: &ScenarioContext) {
    let (cluster, [first, _, last]) = three_hosts(run).await;
    dissolve(&cluster);
    cluster.servers().iter().for_each(|server| replace_with_copy(server));
    cluster.servers().iter().for_each(Server::start);
    check_serving(&cluster).await;
    cluster.wait_until_settled().await;
    sleep(REACTION_MAX).await;

    let empty = if one_in(2) {
        last.wipe();
        last
    } else {
        let new = cluster.new_server();
        cluster.enlist(&new);
        new
    };
    empty.start();
    sleep(3 * REACTION_MAX).await;
    for host in cluster.servers().iter().map(|server| handle(server)) {
        let is_harmless = !host.is_joined() || host.copy_hold().is_some();
        assert!(is_harmless, "P19: host {} of a copied cluster is not on hold", host.identity().host);
    }

    // The operator's word for one host is enough for all.
    first.stop().await;
    first.config.borrow_mut().assume_moved = true;
    first.start();
    wait_for_end_of_holds(&cluster).await;
    dissolve(&cluster);
}

/// A host gets a new disk while the whole cluster is down, and is the first to start again.
async fn copied_disk_starts_first(run: &ScenarioContext) {
    let (cluster, [copied, ..]) = three_hosts(run).await;
    dissolve(&cluster);
    replace_with_copy(&copied);
    copied.start();
    sleep(REACTION_MAX).await;
    assert!(handle(&copied).copy_hold().is_some());

    cluster.servers().iter().for_each(Server::start);
    wait_for_end_of_holds(&cluster).await;
    cluster.wait_until_settled().await;

    dissolve(&cluster);
    copied.start();
    sleep(REACTION_MAX).await;
    assert_eq!(handle(&copied).copy_hold(), None, "the hold has come back");
    dissolve(&cluster);
}

/// A copy on another machine advertises the address of its original, whose machine has lost power.
async fn copy_of_silent_host(run: &ScenarioContext) {
    let (cluster, [_, original, _]) = three_hosts(run).await;
    let copy = Server::new(original.config.borrow().clone(), "staging");
    copy.copy_files_from(&original.disk.borrow());
    copy.advertised.replace(Some(original.address()));
    copy.may_exit.set(true);
    original.cut_power();
    if one_in(2) {
        dissolve(&cluster);
    }

    sleep(REACTION_MAX).await;
    copy.start();
    sleep(2 * REACTION_MAX).await;
    assert!(copy.handle().is_none(), "P19: a copy runs under the address of its original");
    copy.kill();
    dissolve(&cluster);
}

/// Two hosts confirm a task. One of them fails, and the other one starts from an older copy of its files.
async fn old_copy_beside_failed_host(run: &ScenarioContext) {
    let (cluster, [failed, restored, behind]) = three_hosts(run).await;
    behind.kill();
    let old = MemoryDisk::copy(&restored.disk.borrow(), random());
    let tasks = [NewTask::default()];
    cluster.must("push", ADMIN, call!(|call| call.tasks().push(queue("mail"), None, &tasks).await)).await;
    dissolve(&cluster);

    restored.copy_files_from(&old);
    behind.start();
    sleep(millis(0..3_000)).await;
    restored.start();

    // A restart must not end the doubt.
    if one_in(2) {
        sleep(millis(0..3_000)).await;
        restored.cut_power();
        restored.start();
    }
    sleep(REACTION_MAX).await;
    let push: &Call<'_, _> = call!(|call| call.tasks().push(queue("mail"), None, &tasks).await);
    let early = behind.call("push", ADMIN, ATTEMPT_TIMEOUT, push).await;
    assert!(early.is_err(), "P19: the shard serves without its confirmed task");

    failed.start();
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
    let counts = cluster.must("count", ADMIN, call!(|call| call.queues().counts(&queue("mail")).await)).await;
    assert!(counts.stats.waiting > 0, "P19: a confirmed task is lost");
    dissolve(&cluster);
}

/// All machines reboot with `Z4_FORK`. They are either production, or its snapshots in a network of their own.
async fn fork_without_witness(run: &ScenarioContext) {
    let cluster = form(run, pick(&[1, 3])).await;
    dissolve(&cluster);
    cluster.options.version.set(ClusterVersion::NEWEST);
    for server in cluster.servers() {
        server.config.replace_with(|config| cluster.options.install_program(config.clone()));
        server.config.borrow_mut().fork = Some("staging".into());
        server.may_exit.set(true);
        server.start();
    }
    sleep(2 * REACTION_MAX).await;
    let has_forked = cluster.servers().iter().any(|server| server.handle().is_some());
    assert!(!has_forked, "P19: a host that may be the original has become a fork");
    dissolve(&cluster);

    let is_copy = one_in(2);
    for server in cluster.servers() {
        server.config.borrow_mut().assume_copied = is_copy;
        server.config.borrow_mut().fork.take_if(|_| !is_copy);
        server.may_exit.set(false);
        server.start();
    }
    check_serving(&cluster).await;
    cluster.wait_until_settled().await;
    sleep(REACTION_MAX).await;
    assert_eq!(handle(&cluster.any_server()).registry().policies.is_held, is_copy);
    dissolve(&cluster);
}

fn replace_with_copy(server: &Server) {
    let disk = server.disk.borrow().clone();
    server.copy_files_from(&disk);
}

async fn wait_for_end_of_holds(cluster: &Cluster) {
    for server in cluster.servers() {
        eventually("P4: no host is on hold", async || {
            let host = server.handle().filter(|host| host.is_joined()).ok_or("a host has not joined")?;
            host.copy_hold().map_or(Ok(()), Err)
        })
        .await;
    }
}
