//! Hosts fail while handlers run. Each task must run once, and the client must go on by itself.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use z4_client::{TaskId, TaskState};
use z4_proto::v1::RescueRequest;
use z4_testkit::{Servers, Signal};

use crate::cluster::{BETWEEN, LEADER};
use crate::proxy::Network;
use crate::remote_program::{RemoteProgram, WAIT, empty};
use crate::test_case::{TestCase, doing, summary};

/// Longer than a short lease, and than the time after which either side gives up on a silent connection.
const OUTAGE: Duration = Duration::from_secs(7);
/// How long a client may need to work again. Most need five seconds at worst; the rest is for a busy machine.
const RECOVERY_MAX: Duration = Duration::from_secs(20);

pub(super) async fn the_leader_is_killed(test: &TestCase<'_>) -> Result<()> {
    outlive(test, test.worker(4).await?, async |hosts| hosts[LEADER].kill()).await
}

pub(super) async fn the_leader_is_frozen(test: &TestCase<'_>) -> Result<()> {
    // It has to learn the other addresses from the cluster.
    let worker = test.worker_at(&test.cluster.addresses[LEADER], 4).await?;
    outlive(test, worker, async |hosts| hosts[LEADER].signal(Signal::STOP)).await
}

pub(super) async fn the_host_in_between_is_killed(test: &TestCase<'_>) -> Result<()> {
    outlive(test, worker_at_follower(test).await?, async |hosts| hosts[BETWEEN].kill()).await
}

pub(super) async fn the_host_in_between_is_frozen(test: &TestCase<'_>) -> Result<()> {
    outlive(test, worker_at_follower(test).await?, async |hosts| hosts[BETWEEN].signal(Signal::STOP)).await
}

pub(super) async fn the_host_in_between_is_cut_off(test: &TestCase<'_>) -> Result<()> {
    let cut_off = async |_: &mut Servers| {
        test.cluster.links.iter().for_each(|link| link.set(Network::Silent));
        Ok(())
    };
    outlive(test, worker_at_follower(test).await?, cut_off).await
}

pub(super) async fn all_hosts_are_down_for_longer_than_a_lease(test: &TestCase<'_>) -> Result<()> {
    let restart = async |hosts: &mut Servers| {
        hosts.iter_mut().try_for_each(|host| host.kill())?;
        tokio::time::sleep(OUTAGE).await;
        hosts.start().await
    };
    outlive(test, test.worker_with_short_leases(4).await?, restart).await
}

pub(super) async fn all_hosts_are_frozen_for_longer_than_a_lease(test: &TestCase<'_>) -> Result<()> {
    let freeze = async |hosts: &mut Servers| {
        hosts[0].signal(Signal::STOP)?;
        tokio::time::sleep(OUTAGE).await;
        hosts[0].signal(Signal::CONT)
    };
    outlive(test, test.worker_with_short_leases(4).await?, freeze).await
}

pub(super) async fn a_bucket_moves(test: &TestCase<'_>) -> Result<()> {
    let shard = test.admin.get_queue(&test.queue).await?.shard;
    // The split moves one half of the buckets, and the deletion the other one.
    let move_all = async |_: &mut Servers| {
        let old = shard.to_string();
        test.admin.split_shard(&old, "new").await?;
        test.admin.wait_for_shard("new", |_| {}).await?;
        WAIT.until("the shard can be deleted", async || test.admin.delete_shard(&old).await.map(Some)).await
    };

    let mut worker = test.worker(4).await?;
    let ids = begin_two(test, &mut worker).await?;
    test.fault(move_all).await?;
    let has_moved = async || test.admin.get_queue(&test.queue).await.map(|queue| queue.shard != shard);
    WAIT.until("the queue has moved", has_moved).await?;
    finish(test, worker, &ids).await
}

pub(super) async fn tokens_are_large_after_a_rescue(test: &TestCase<'_>) -> Result<()> {
    let rescue = async |hosts: &mut Servers| {
        hosts[1..].iter_mut().try_for_each(|host| host.kill())?;
        let lost = hosts[1..].iter().map(|host| host.id.clone()).collect();
        let request = RescueRequest { lost, apply: true, ..RescueRequest::default() };
        let survivor = hosts[0].admin_builder().timeout(Duration::from_secs(40)).build()?;
        WAIT.until("the cluster is rescued", async || survivor.rescue(request.clone()).await.map(|_| true))
            .await
    };
    let mut worker = test.worker(4).await?;
    test.serves(&worker).await?;
    test.fault(rescue).await?;

    let ids = begin_two(test, &mut worker).await?;
    let token = test.admin.get(ids[0]).await?.token.context("the task is not leased")?.0;
    ensure!(token > u64::from(u32::MAX), "a rescue has left the tokens small, so this case shows nothing");
    let seen = worker.begins(ids[0]).await?.token;
    ensure!(seen == token.to_string(), "the token is {token}, but the handler has got {seen}");
    finish(test, worker, &ids).await
}

async fn worker_at_follower(test: &TestCase<'_>) -> Result<RemoteProgram> {
    let mut addresses = test.cluster.addresses.clone();
    addresses.swap(0, BETWEEN);
    test.worker_at(&addresses.join(","), 4).await
}

async fn outlive(
    test: &TestCase<'_>,
    mut worker: RemoteProgram,
    fault: impl AsyncFnOnce(&mut Servers) -> Result<()>,
) -> Result<()> {
    let ids = begin_two(test, &mut worker).await?;
    test.fault(fault).await?;
    finish(test, worker, &ids).await
}

/// Lets the worker push and begin two tasks that would die of a single failure.
async fn begin_two(test: &TestCase<'_>, worker: &mut RemoteProgram) -> Result<Vec<TaskId>> {
    let task = json!({ "payload": "", "max_attempts": 1, "metadata": { "do": "gate" } });
    let ids = vec![worker.push(&test.queue, task).await?, test.add(doing("gate").max_attempts(1)).await?];
    worker.begins_all(&ids).await?;
    Ok(ids)
}

/// Checks that the client pushes and works again, and that it has kept its tasks.
async fn finish(test: &TestCase<'_>, mut worker: RemoteProgram, ids: &[TaskId]) -> Result<()> {
    let began = Instant::now();
    let new = worker.push(&test.queue, empty()).await?;
    test.check_latency("the first push", began.elapsed(), RECOVERY_MAX)?;
    worker.begins(new).await?;
    test.check_latency("the first delivery", began.elapsed(), RECOVERY_MAX)?;

    worker.open_gate().await?;
    for id in ids {
        let task = test.ends_as(*id, TaskState::Done).await?;
        ensure!(task.deliveries == 1, "the lease was lost: {}", summary(&task));
    }
    test.done_once(&worker, &[ids, &[new]].concat()).await
}
