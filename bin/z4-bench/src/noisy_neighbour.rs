//! A large tenant with a million due tasks, and a hundred small ones with a hundred tasks each: how long do the small
//! ones wait?
//!
//! Consumers take a millisecond per task, so that tasks mostly wait for their turn. First the small tenants are alone.
//! Then, in another queue, the large tenant's tasks are there before theirs. The waiting time of a task is from sending
//! its push until its delivery. As tenants take turns, the large one should cost the small ones only one turn in a
//! hundred and one.
//!
//! # Caveats
//! - Tasks that a consumer already has are not taken back. So its credit is always low here, whatever `--credit` says.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::load_streams::{
    Batch, ConsumeTarget, Consumer, Producer, grouped_body, now_ns, stamp_of, stamped_payload,
};
use crate::report::{Micros, Sample, micros, record};
use crate::target::Target;
use crate::{BenchOptions, throughput, wire};

/// Number of tasks of the large tenant.
const NOISE_DEFAULT: u64 = 1_000_000;
/// Number of small tenants. Each of them also has this many tasks.
const TENANTS: u64 = 100;
const TASKS_EACH: u64 = 100;
const CONSUMERS: usize = 8;
/// How many tasks a consumer may hold at a time.
const CREDIT: u32 = 16;
/// How long a consumer works on a task.
const WORK: Duration = Duration::from_millis(1);
/// The benchmark fails if the tasks of the small tenants are not all delivered within this time.
const WITHIN: Duration = Duration::from_secs(120);

/// Measures how long the small tenants wait, alone and next to the large one.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn run(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let noise = plan.tasks.unwrap_or(NOISE_DEFAULT);
    let (quiet, quiet_rate) = waits(plan, target, 0).await.context("the small tenants alone")?;
    let (loud, loud_rate) = waits(plan, target, noise).await.context("beside the large tenant")?;
    let p99 = |waits: &Micros| waits.value_at_quantile(0.99) as f64;
    let alone =
        Sample::new("100 small tenants alone", quiet_rate, "tasks/s").latency("push to delivery", &quiet);
    let beside = Sample::new("100 small tenants beside a large one", loud_rate, "tasks/s")
        .latency("push to delivery", &loud)
        .detail("large_tenant_tasks", noise as f64)
        .detail("p99_of_alone", p99(&loud) / p99(&quiet));
    Ok(vec![alone, beside])
}

/// Pushes and consumes the tasks of all tenants, `noise` of them for the large tenant. Returns how long the small
/// tenants' tasks waited, and how many were delivered per second.
async fn waits(plan: &BenchOptions, target: &Target, noise: u64) -> Result<(Micros, f64)> {
    let queue = target.queue("neighbour").await?;
    push_noise(plan, target, &queue, noise).await?;
    let (total, goal) = (TENANTS * TASKS_EACH, ConsumeTarget::new(u64::MAX));
    let seen = Arc::new(AtomicU64::new(0));
    let mut consumers = Vec::new();
    for channel in target.channels(CONSUMERS).await? {
        let (queue, goal, seen) = (queue.clone(), Arc::clone(&goal), Arc::clone(&seen));
        let consumer =
            Consumer { channel, queue, credit: CREDIT, goal: Arc::clone(&goal), gate: None, work: WORK };
        consumers.push(tokio::spawn(async move {
            let mut times = micros();
            let work = consumer.run(|leases| {
                let now = now_ns();
                for task in leases.iter() {
                    let Some(stamp) = stamp_of(task?.payload) else { continue };
                    record(&mut times, Duration::from_nanos(now.saturating_sub(stamp)));
                    if seen.fetch_add(1, Ordering::Relaxed) + 1 == total {
                        // We have seen all of them, so the consumers can stop.
                        goal.set(0);
                    }
                }
                Ok(())
            });
            work.await?;
            anyhow::Ok(times)
        }));
    }
    let begin = Instant::now();
    push_small(plan, target, &queue).await?;
    let mut times = micros();
    let until = tokio::time::Instant::now() + WITHIN;
    for consumer in consumers {
        let ended = tokio::time::timeout_at(until, consumer).await;
        times.add(ended.context("small tenants still wait")?.context("a consumer panicked")??)?;
    }
    Ok((times, total as f64 / begin.elapsed().as_secs_f64()))
}

/// Pushes the large tenant's tasks.
async fn push_noise(plan: &BenchOptions, target: &Target, queue: &str, noise: u64) -> Result<()> {
    let body = grouped_body(queue, plan.batch, plan.payload, 1);
    let (channels, frames) = (target.channels(plan.producers).await?, noise.div_ceil(u64::from(plan.batch)));
    throughput::push_frames(plan, channels, &body, frames).await.context("push of the large tenant").map(drop)
}

/// Pushes the small tenants' tasks, with one task of each tenant in every batch.
async fn push_small(plan: &BenchOptions, target: &Target, queue: &str) -> Result<()> {
    let (payload, body) = (plan.payload, wire::push_body(queue, &[]));
    let mut left = TASKS_EACH;
    let next = move || {
        left = left.checked_sub(1)?;
        let (mut fresh, mut scratch) = (Vec::new(), Vec::new());
        for tenant in 0..TENANTS {
            let payload = stamped_payload(now_ns(), payload);
            wire::put_grouped(&mut fresh, &mut scratch, &payload, &format!("small-{tenant}"));
        }
        Some(Batch { count: TENANTS as u32, fresh, body: body.clone() })
    };
    let channel = target.channels(1).await?.remove(0);
    let progress = Arc::new(AtomicU64::new(0));
    let producer = Producer { channel, window: plan.window, gate: None, progress, sample: false };
    producer.run(TENANTS as u32, next).await.context("push of the small tenants").map(drop)
}
