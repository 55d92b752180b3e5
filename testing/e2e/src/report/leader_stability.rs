//! Counts needless changes of leader: a cluster that is merely busy or slow must keep the leaders that it has.
//!
//! Three hosts get all the tasks that they can take. In the phase `busy`, a process spins beside them. In the phase
//! `slow-disks`, each fsync takes 700 ms on all of them. Every election raises the term of its shard, so the sum of the
//! terms counts them all, however short they were.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use z4_client::{Client, HandlerError, NewTask, QueuePatch, Task};
use z4_testkit::{Process, Servers, TIMEOUT, say};

use crate::slow_calls::{self, SlowCall};
use crate::store::{HOSTS, WAIT};

const PHASES: [&str; 2] = ["busy", "slow-disks"];
const SLOW_FSYNC: Duration = Duration::from_millis(700);

/// A new cluster has balanced its leaders if none has changed for this long. The controller waits five seconds or more.
const BALANCED_AFTER: Duration = Duration::from_secs(12);
const POLL_SECONDS: u64 = 5;

/// Enough queues to reach all shards. Each has one push of a batch in flight, and a backlog that fills no disk.
const QUEUES: usize = 16;
const BATCH: usize = 500;
const BACKLOG_MAX: u64 = 50_000;

/// Runs the `chosen` phases, or both, for `minutes` each.
pub(crate) async fn run(programs: &Path, minutes: u64, chosen: &[String]) -> Result<()> {
    ensure!(chosen.iter().all(|name| PHASES.contains(&name.as_str())), "the phases are {PHASES:?}");
    say!("| phase | minutes | tasks acked | changes of leader |\n|---|--:|--:|--:|");
    let mut changes = 0;
    for name in PHASES.into_iter().filter(|name| chosen.is_empty() || chosen.iter().any(|each| each == name))
    {
        changes += phase(programs, name, minutes).await?;
    }
    ensure!(changes == 0, "leaders have changed {changes} times without need");
    Ok(())
}

/// Returns how often a leader has changed.
async fn phase(programs: &Path, name: &str, minutes: u64) -> Result<u64> {
    let mut servers = Servers::new(&std::env::temp_dir(), HOSTS, || Command::new(programs.join("z4")))?;
    slow_calls::preload(&mut servers).await?;
    servers.start().await?;
    let client = Client::builder(servers.addresses()).timeout(TIMEOUT).build()?;
    let terms = async || anyhow::Ok(client.info().await?.shards.iter().map(|shard| shard.term).sum::<u64>());
    let is_balanced = async || {
        let before = terms().await?;
        sleep(BALANCED_AFTER).await;
        anyhow::Ok((terms().await? == before).then_some(before))
    };
    let before = WAIT.until("the leaders are balanced", is_balanced).await?;

    let mut producers = JoinSet::new();
    let mut workers = Vec::new();
    for queue in (0..QUEUES).map(|number| format!("load{number}")) {
        client.create(&queue, NewTask::new("first")).await?;
        client.update_queue(&queue, QueuePatch::new().max_backlog(BACKLOG_MAX)).await?;
        workers.push(
            client
                .consumer(&queue)
                .credit(2 * BATCH as u32)
                .run(async |_: Task| Ok::<_, HandlerError>(()))?,
        );
        let producer = client.producer(&queue).build()?;
        producers.spawn(async move {
            loop {
                // At full load, some pushes are refused.
                _ = producer.push_batch(vec![NewTask::new(vec![b'x'; 200]); BATCH]).await;
            }
        });
    }

    let mut spinner = Process::new(Command::new("sh"), servers.folder().join("spinner.log"));
    if name == "busy" {
        spinner.command.args(["-c", "while kill -0 $PPID; do :; done"]);
        spinner.start()?;
    } else {
        (0..HOSTS).try_for_each(|at| SlowCall::Fsync.set(&servers, at, SLOW_FSYNC))?;
    }

    // The time of a change tells where to look in the logs.
    let began = Instant::now();
    let mut changes = 0;
    while began.elapsed().as_secs() < 60 * minutes {
        sleep(Duration::from_secs(POLL_SECONDS)).await;
        let so_far = terms().await?.saturating_sub(before);
        if so_far > changes {
            changes = so_far;
            eprintln!("{changes} changes of leader after {} s", began.elapsed().as_secs());
        }
    }

    servers.check()?;
    producers.shutdown().await;
    let mut acked = 0;
    for counts in JoinSet::from_iter(workers.into_iter().map(|worker| worker.drain())).join_all().await {
        acked += counts?.acked;
    }
    say!("| {name} | {minutes} | {acked} | {changes} |");
    if changes > 0 {
        super::keep_logs(&servers, name)?;
    }
    Ok(changes)
}
