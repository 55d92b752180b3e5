//! A client pushes and works through 100,000 tasks, while its workers and the hosts are killed and frozen.
//!
//! The pushes of each round are spread over its faults, so that also the fastest client is busy when they come.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::time::sleep;
use z4_client::TaskId;
use z4_testkit::{Servers, Signal, TIMEOUT, say};

use crate::remote_program::RemoteProgram;
use crate::test_case::TestCase;

const ROUNDS: usize = 16;
const BATCHES: usize = 25;
const BATCH_TASKS: usize = 250;
const SLOTS: usize = 32;
/// Long enough for a frozen worker to lose its leases, and for a frozen host to lose its workers.
const FREEZE: Duration = Duration::from_secs(7);

pub(super) async fn no_task_is_lost_while_workers_and_hosts_fail(test: &TestCase<'_>) -> Result<()> {
    let mut producer = test.program().await?;
    // The last two are alive. The others are kept for what they have printed.
    let mut workers =
        vec![test.worker_with_short_leases(SLOTS).await?, test.worker_with_short_leases(SLOTS).await?];
    let mut pushed = HashSet::new();
    for round in 0..ROUNDS {
        test.counts("the workers catch up", |stats| stats.waiting < 2_000).await?;
        test.fault(async |hosts| hosts.check()).await?;
        let (ids, (), ()) = tokio::try_join!(
            push(test, &mut producer),
            harm_worker(test, &mut workers, round),
            test.fault(async |hosts| harm_host(hosts, &test.queue, round).await),
        )?;
        pushed.extend(ids);
    }

    let stats = test.counts("the queue is empty", |stats| stats.waiting + stats.leased == 0).await?;
    for worker in workers.iter_mut().rev().take(2) {
        worker.terminate().await?;
    }
    let mut runs = Vec::new();
    for worker in &workers {
        runs.extend(worker.printed().begun.iter().map(|begin| begin.id));
    }
    let lost = pushed.difference(&runs.iter().copied().collect()).count();
    let fates = format!("{} done, {lost} lost, {} dead", stats.acked_total, stats.dead);
    say!(
        "  {}: {} tasks, {fates}; {} runs, {} failures",
        test.language,
        pushed.len(),
        runs.len(),
        stats.failed_total
    );

    let all = ROUNDS * BATCHES * BATCH_TASKS;
    ensure!(
        pushed.len() == all && stats.created_total == all as u64,
        "{} tasks were made",
        stats.created_total
    );
    ensure!(lost == 0 && stats.acked_total == all as u64, "{fates}");
    Ok(())
}

async fn push(test: &TestCase<'_>, producer: &mut RemoteProgram) -> Result<Vec<TaskId>> {
    // One failure can be right, because the task may run alone when its worker is killed.
    let task = json!({ "payload": "", "max_attempts": 2, "metadata": { "do": "sleep", "ms": "30" } });
    let mut ids = Vec::new();
    for _ in 0..BATCHES {
        ids.extend(producer.push_many(&test.queue, vec![task.clone(); BATCH_TASKS]).await?);
        sleep(Duration::from_millis(100)).await;
    }
    Ok(ids)
}

/// Kills or freezes the older worker: in some rounds before the fault of the host, and in others after it.
async fn harm_worker(test: &TestCase<'_>, workers: &mut Vec<RemoteProgram>, round: usize) -> Result<()> {
    sleep(Duration::from_millis(500 + 400 * (round as u64 % 5))).await;
    let older = workers.len() - 2;
    if round % 3 == 2 {
        workers[older].process.signal(Signal::STOP)?;
        sleep(FREEZE).await;
        return workers[older].process.signal(Signal::CONT);
    }

    workers[older].process.kill()?;
    workers.push(test.worker_with_short_leases(SLOTS).await?);
    Ok(())
}

/// Kills or freezes the leader or a follower, and brings it back.
async fn harm_host(hosts: &mut Servers, queue: &str, round: usize) -> Result<()> {
    sleep(Duration::from_secs(1)).await;
    let after_leader = [0, 1, 0, 2][round / 2 % 4];
    let victim = (hosts.leader_of(queue).await? + after_leader) % hosts.len();
    let host = &mut hosts[victim];
    if round.is_multiple_of(2) {
        host.kill()?;
        sleep(Duration::from_secs(2)).await;
        host.start()?;
    } else {
        host.signal(Signal::STOP)?;
        sleep(FREEZE).await;
        host.signal(Signal::CONT)?;
    }
    host.serving(TIMEOUT).await
}
