//! Which threads do a host's work when its queues are spread over many shards, and have ordinary workers.
//!
//! Each shard gets one queue. A producer pushes batches of 100 tasks to each, and workers of the Rust client take them
//! from all queues, with handlers that do nothing.
//!
//! A host has only one driver, one log, and one thread each for checkpoints and merges. The largest of their shares
//! limits how many cores the host can use. The network and the pool get more threads on a larger machine. A small
//! one doesn't use the pool for ordinary turns, unless its server has `Z4_WORKER_THREADS=3`.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use z4_client::{HandlerError, QueuePatch};

use crate::BenchOptions;
use crate::load_streams::TIMEOUT;
use crate::meter::{UsageMeter, thread_shares};
use crate::report::Sample;
use crate::target::Target;
use crate::task_shape::TaskShape;
use crate::workload::generated::Calls;
use crate::workload::{CALL_TASKS, Producer as _};

pub(crate) const SHARDS_DEFAULT: u32 = 16;
const TASKS_DEFAULT: u64 = 200_000;
/// How many queue names are tried for each shard.
const NAMES_PER_SHARD: u32 = 30;

/// Pushes tasks to one queue in each of `shards` shards, while workers handle them.
pub(crate) async fn run(plan: &BenchOptions, shards: u32, target: &Target) -> Result<Vec<Sample>> {
    let queues = queue_in_each_shard(target, shards).await?;
    let batches = plan.tasks.unwrap_or(TASKS_DEFAULT).div_ceil(CALL_TASKS as u64 * queues.len() as u64);
    let total = batches * CALL_TASKS as u64 * queues.len() as u64;

    // Each handled task makes room for another push, so the backlog stays small.
    let outstanding = plan.outstanding.max(CALL_TASKS as u32);
    let room = Arc::new(Semaphore::new(outstanding as usize));
    let mut workers = Vec::new();
    for _ in 0..plan.consumers {
        let builder = target.client()?.consumer(&queues[0]);
        let builder = queues[1..].iter().fold(builder, |builder, queue| builder.and(queue));
        let room = Arc::clone(&room);
        workers.push(builder.run(move |_| {
            room.add_permits(1);
            async { Ok::<_, HandlerError>(()) }
        })?);
    }
    target.until_idle().await;

    let meter = UsageMeter::start(target);
    let mut producers = JoinSet::new();
    for (seed, queue) in (1..).zip(&queues) {
        let mut calls = Calls::connect(target, queue).await?;
        let room = Arc::clone(&room);
        producers.spawn(async move {
            let mut maker = TaskShape::Bare.maker(seed);
            for _ in 0..batches {
                take(&room, CALL_TASKS as u32).await?;
                calls.push((0..CALL_TASKS).map(|_| maker.task()).collect()).await?;
            }
            anyhow::Ok(())
        });
    }
    producers.join_all().await.into_iter().collect::<Result<()>>()?;
    take(&room, outstanding).await?;
    for worker in workers {
        worker.drain().await?;
    }

    let rate = meter.sample(format!("workers on {shards} shards"), target, total);
    let shares = thread_shares("largest share of one thread", &rate);
    Ok([rate].into_iter().chain(shares).collect())
}

async fn take(room: &Semaphore, tasks: u32) -> Result<()> {
    let permits = tokio::time::timeout(TIMEOUT, room.acquire_many(tasks)).await;
    permits.context("tasks are missing: the workers have not got all")??.forget();
    Ok(())
}

async fn queue_in_each_shard(target: &Target, shards: u32) -> Result<Vec<String>> {
    let client = target.client()?;
    let mut queues = BTreeMap::new();
    for number in 0..shards * NAMES_PER_SHARD {
        if queues.len() == shards as usize {
            break;
        }
        let queue = format!("z4-bench/workers/{number}");
        client.create_queue(&queue, QueuePatch::new()).await?;
        queues.entry(client.get_queue(&queue).await?.shard).or_insert(queue);
    }
    ensure!(queues.len() == shards as usize, "only {} of {shards} shards have got a queue", queues.len());
    Ok(queues.into_values().collect())
}
