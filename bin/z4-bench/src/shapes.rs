//! What tasks of real shapes cost: `shapes` while the backlog fits into memory, and `cold` when it does not.
//!
//! Checkpoints and merges come after the calls that cause them. So the CPU time is read when the server has become
//! quiet again, and the rate is not.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use z4_env::{Rng as _, SeededRng};

use crate::meter::UsageMeter;
use crate::report::{Latency, SERVER_CPU, Sample};
use crate::target::Target;
use crate::task_shape::TaskShape;
use crate::workload::generated::{self, Calls};
use crate::workload::{self, CALL_TASKS, several};
use crate::{BenchOptions, usage};

const TASKS_DEFAULT: u64 = 400_000;
/// The limit for all payloads of a run together. With large tasks, we push fewer.
const PAYLOAD_BYTES_MAX: u64 = 400_000_000;

/// The backlog of `cold` is this many times the memory limit, by what a full task takes on disk.
const TIMES_MEMORY: u64 = 5;
const FULL_TASK_BYTES: u64 = 490;
const COLD_SECONDS_DEFAULT: u64 = 10;
/// With fewer bytes of payloads, too much may still be in memory for the size of the base to mean anything.
const STORED_BYTES_MIN: u64 = 75 << 20;
/// How many tasks a second go to another shard meanwhile.
const BYSTANDER_RATE: u64 = 200;

/// Pushes a backlog of one shape, and drains it.
pub(crate) async fn run(plan: &BenchOptions, shape: TaskShape, target: &Target) -> Result<Vec<Sample>> {
    let payload_bytes = shape.payload_bytes() as u64;
    let total = plan.tasks.unwrap_or(TASKS_DEFAULT.min(PAYLOAD_BYTES_MAX / payload_bytes));
    let queue = generated::queue(target, shape).await?;
    let connect = async || Calls::connect(target, &queue).await;
    let name = shape.name();
    target.until_idle().await;

    let meter = UsageMeter::start(target);
    workload::push(several(plan.producers, connect).await?, shape, total).await?;
    let pushed = meter.sample(format!("{name}: push"), target, total);
    target.until_idle().await;
    let mut pushed = meter.add_to(pushed, target, total);
    if total * payload_bytes >= STORED_BYTES_MIN {
        pushed = pushed.detail("base_per_payload_byte", base_bytes(target) / (total * payload_bytes) as f64);
    }

    let meter = UsageMeter::start(target);
    workload::drain(several(plan.consumers, connect).await?, total).await?;
    let drained = meter.sample(format!("{name}: lease and ack"), target, total);
    target.until_idle().await;
    let drained = meter.add_to(drained, target, total);

    let cpu = |sample: &Sample| sample.details.get(SERVER_CPU).copied().unwrap_or(f64::NAN);
    let both = Sample::new(
        format!("{name}: both"),
        (pushed.value.recip() + drained.value.recip()).recip(),
        "tasks/s",
    )
    .detail(SERVER_CPU, cpu(&pushed) + cpu(&drained))
    .detail("peak_memory_mib", peak_mib(target));
    Ok(vec![pushed, drained, both])
}

/// Pushes far more full tasks than fit into `memory`. Then cancels random ones for a while, and drains for a while.
pub(crate) async fn cold(plan: &BenchOptions, memory: Option<u64>, target: &Target) -> Result<Vec<Sample>> {
    let memory = memory.context("cold needs a memory limit; add --cloud-disk --memory 512M")?;
    let total = plan.tasks.unwrap_or(TIMES_MEMORY * memory / FULL_TASK_BYTES);
    let time = Duration::from_secs(plan.seconds.unwrap_or(COLD_SECONDS_DEFAULT));
    let queue = generated::queue(target, TaskShape::Full).await?;
    let connect = async || Calls::connect(target, &queue).await;

    let meter = UsageMeter::start(target);
    let producers = workload::push(several(plan.producers, connect).await?, TaskShape::Full, total).await?;
    let pushed = meter.sample("cold: push".into(), target, total);
    target.until_quiet().await;
    let pushed = pushed.detail("base_times_memory", base_bytes(target) / memory as f64);

    let other = target.queue_beside(&queue).await?;
    let bystander = async || {
        let producers = several(plan.callers, async || Calls::connect(target, &other).await).await?;
        workload::push_paced(producers, BYSTANDER_RATE, BYSTANDER_RATE * time.as_secs()).await
    };
    let usual = Latency::new("", &bystander().await?).p99_ms;
    let finish = |meter: UsageMeter, name: &str, (tasks, times)| {
        meter
            .sample(format!("cold: {name}"), target, tasks)
            .latency("push to another shard", &times)
            .detail("p99_times_usual", Latency::new("", &times).p99_ms / usual)
            .detail("peak_memory_mib", peak_mib(target))
    };

    let meter = UsageMeter::start(target);
    let cancelled = finish(meter, "cancel", tokio::try_join!(cancel(producers, time), bystander())?);

    let meter = UsageMeter::start(target);
    let draining = async {
        let end = Instant::now() + time;
        let mut taken = 0;
        let goes_on = |payloads: &[_], _| {
            taken += payloads.len() as u64;
            Instant::now() < end && taken < total / 2
        };
        workload::consume(several(plan.consumers, connect).await?, goes_on).await.map(|()| taken)
    };
    let drained = finish(meter, "lease and ack", tokio::try_join!(draining, bystander())?);
    Ok(vec![pushed, cancelled, drained])
}

/// Lets each producer cancel its tasks in random order. Returns how many they were.
async fn cancel(producers: Vec<Calls>, time: Duration) -> Result<u64> {
    let end = Instant::now() + time;
    let mut running = JoinSet::new();
    for (seed, mut calls) in (1..).zip(producers) {
        running.spawn(async move {
            let mut rng = SeededRng::new(seed);
            let mut ids = std::mem::take(&mut calls.some_ids);
            let mut cancelled = 0;
            while Instant::now() < end && ids.len() >= CALL_TASKS {
                let some = (0..CALL_TASKS).map(|_| ids.swap_remove(rng.below(ids.len() as u64) as usize));
                calls.cancel(some.collect()).await?;
                cancelled += CALL_TASKS as u64;
            }
            anyhow::Ok(cancelled)
        });
    }
    running.join_all().await.into_iter().sum()
}

/// Returns the size of the measured host's base. What no checkpoint has written yet is not in it.
fn base_bytes(target: &Target) -> f64 {
    target.data_dir().map_or(f64::NAN, |dir| usage::disk_bytes(&dir.join("base")) as f64)
}

fn peak_mib(target: &Target) -> f64 {
    target.pids().map(|pid| usage::memory(pid).peak >> 20).max().map_or(f64::NAN, |mib| mib as f64)
}
