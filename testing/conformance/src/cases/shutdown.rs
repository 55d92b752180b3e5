//! A worker is told to stop while its handlers are busy, or while it cannot reach a host.

use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use z4_client::{NewTask, Quota, TaskId, TaskState};
use z4_testkit::{ReservedPort, Signal};

use super::security::{create_user, own_secret};
use crate::process_group::signal_group;
use crate::program::TIMEOUT_VARIABLE;
use crate::proxy::{Network, Proxy};
use crate::remote_program::{RemoteProgram, WAIT};
use crate::test_case::{TestCase, doing, summary};

pub(super) async fn sigterm_for_the_process_group_counts_no_failure(test: &TestCase<'_>) -> Result<()> {
    let mut command = test.command(&test.cluster.addresses[0]);
    command.process_group(0);
    let mut worker = test.start(command).await?;
    worker.work(test.handler(2)).await?;

    // One child dies of the signal. The other one reports it with its exit code, as shells and the JVM do.
    let mut ids = Vec::new();
    for (name, script) in [
        ("dies", "touch FILE; exec sleep 100"),
        ("exits", "trap 'exit 143' TERM; sleep 100 & touch FILE; wait"),
    ] {
        let file = test.file(name);
        let script = script.replace("FILE", &format!("'{}'", file.display()));
        ids.push(test.add(doing("child").metadata("script", script).max_attempts(1)).await?);
        WAIT.until("the child runs", async || file.exists()).await?;
    }

    signal_group(&worker.process, "TERM")?;
    worker.ends().await?;
    for id in ids {
        is_given_back(test, id).await?;
    }
    Ok(())
}

pub(super) async fn sigterm_for_only_a_child_is_a_failure(test: &TestCase<'_>) -> Result<()> {
    let _worker = test.worker(1).await?;
    let id = test.add(doing("child").metadata("script", "kill $$").max_attempts(1)).await?;
    let task = test.ends_as(id, TaskState::Dead).await?;
    ensure!(task.deliveries == 1 && summary(&task).contains("the child has failed"), "{}", summary(&task));
    Ok(())
}

pub(super) async fn a_handler_does_not_outlive_the_drain_timeout(test: &TestCase<'_>) -> Result<()> {
    let mut worker = test.program().await?;
    worker.order(json!({ "order": "work", "handlers": [test.handler(1)], "drain_ms": 300 })).await?;
    let id = test.add(doing("sleep").metadata("ms", "600000").max_attempts(1)).await?;
    worker.begins(id).await?;

    worker.terminate().await?;
    is_given_back(test, id).await?;
    ensure!(test.log().contains("did not finish in time"), "the worker has not logged the timeout");
    Ok(())
}

pub(super) async fn a_stopping_worker_waits_for_its_proxy(test: &TestCase<'_>) -> Result<()> {
    /// The longest restart of a proxy that the guide allows for, and the time to reconnect.
    const OUTAGE: Duration = Duration::from_secs(11);

    let port = ReservedPort::reserve();
    let start_proxy = async || Proxy::at(&port.address(), &test.cluster.addresses[0]).await;
    let proxy = start_proxy().await?;
    // With the runner's long timeout for calls, the Rust client would wait longer than it does by default.
    let mut command = test.command(&port.address());
    command.env(TIMEOUT_VARIABLE, "5000");
    let mut worker = test.start(command).await?;
    worker.work(test.handler(1)).await?;
    let id = test.add(doing("gate").max_attempts(1)).await?;
    worker.begins(id).await?;

    drop(proxy);
    worker.open_gate().await?;
    worker.process.signal(Signal::TERM)?;
    tokio::time::sleep(OUTAGE).await;
    let _proxy = start_proxy().await?;

    worker.ends().await?;
    let task = test.admin.get(id).await?;
    ensure!(task.state == TaskState::Done, "it has exited before its ack was stored: {}", summary(&task));
    Ok(())
}

pub(super) async fn a_stopping_worker_reconnects_during_a_long_upload(test: &TestCase<'_>) -> Result<()> {
    let proxy = test.proxy().await?;
    let (mut worker, ids) = stop_during_long_upload(test, &proxy, &proxy.address).await?;
    test.counts("most acks have arrived", |stats| stats.leased <= 10).await?;
    proxy.cut();

    worker.ends().await?;
    proxy.cut();
    test.done_once(&worker, &ids).await
}

/// These acks wait for a quota, so the worker gets no confirmations that would extend its timeout.
pub(super) async fn a_stopping_worker_finishes_uploading_waiting_acks(test: &TestCase<'_>) -> Result<()> {
    let token = create_user(test, Some(Quota { bytes: 1, ..Quota::default() })).await?;
    let proxy = test.proxy().await?;
    let target = format!("{token}@{}?ca={}", proxy.address, own_secret(test)?.ca_hash());
    let (mut worker, ids) = stop_during_long_upload(test, &proxy, &target).await?;

    // A real network would not keep delivering what the proxy has buffered.
    worker.ends().await?;
    proxy.cut();
    test.admin.set_quota(&test.queue, Quota::default()).await?;
    test.done_once(&worker, &ids).await
}

/// Sends SIGTERM to a worker whose results take 22 s to upload, which is longer than its 15 s confirmation timeout.
async fn stop_during_long_upload(
    test: &TestCase<'_>,
    proxy: &Proxy,
    target: &str,
) -> Result<(RemoteProgram, Vec<TaskId>)> {
    const TASKS: usize = 44;

    let mut command = test.command(target);
    command.env(TIMEOUT_VARIABLE, "5000");
    let mut worker = test.start(command).await?;
    worker.work(test.handler(TASKS)).await?;
    let ids = test.add_all(vec![NewTask::new(vec![7; 64_000]).metadata("do", "gate"); TASKS]).await?;
    worker.begins_all(&ids).await?;

    proxy.set(Network::Narrow);
    worker.open_gate().await?;
    worker.process.signal(Signal::TERM)?;
    Ok((worker, ids))
}

async fn is_given_back(test: &TestCase<'_>, id: TaskId) -> Result<()> {
    let task = test.task(id, "is given back", |task| task.state != TaskState::Leased).await?;
    ensure!(task.state == TaskState::Due && task.failures == 0, "{}", summary(&task));
    Ok(())
}
