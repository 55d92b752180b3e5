//! A queue with ten million tasks: what statistics, explain and pause cost, and how much a purge slows down others.
//!
//! First, statistics, explain and pause are called one at a time. Then a queue with a tenth of the tasks is purged.
//! Meanwhile single tasks are pushed at a low, fixed rate into another queue of the same shard. The same is measured
//! without the purge, and the ratio shows how much others notice. This waits until the server has finished its
//! checkpoints from filling the queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::{MissedTickBehavior, interval};
use z4_client::{Client, PurgeState, TaskId};

use crate::report::{Micros, Sample, micros, record};
use crate::sustained;
use crate::target::Target;
use crate::{BenchOptions, throughput};

const TASKS_DEFAULT: u64 = 10_000_000;
/// The purged queue has this many times fewer tasks than the large queue.
const PURGED_PART: u64 = 10;
/// How often each kind of call, such as stats or explain, is measured.
const CALLS: usize = 1_000;
/// Time between two of the pushes whose latency is measured.
const PUSH_EVERY: Duration = Duration::from_millis(5);
/// How long single tasks are pushed without other load, to compare the latency with that during the purge.
pub(super) const BASELINE_TIME: Duration = Duration::from_secs(10);

/// Fills a large queue and measures calls such as stats and explain for it. Then fills another queue and purges it.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn run(plan: &BenchOptions, target: &mut Target) -> Result<Vec<Sample>> {
    let queue = target.queue("large").await?;
    let total = plan.tasks.unwrap_or(TASKS_DEFAULT);
    let (mut samples, pushed) = sustained::create(plan, target, &queue, total, None).await?;
    let client = target.client()?;
    let ids = pushed.samples.iter().map(sustained::parse).collect::<Result<Vec<_>>>()?;
    ensure!(!ids.is_empty(), "no task was pushed");
    target.until_quiet().await;
    samples.push(asked("stats", CALLS, async |_| client.queue_stats(&queue).await).await?);
    samples.push(explained(&client, &ids).await?);
    samples.push(
        asked("pause or resume", CALLS, async |call| match call % 2 {
            0 => client.pause_queue(&queue, "measured", "z4-bench").await.map(drop),
            _ => client.resume_queue(&queue).await.map(drop),
        })
        .await?,
    );
    let purged = target.queue("purged").await?;
    sustained::create(plan, target, &purged, (total / PURGED_PART).max(1), None).await?;
    samples.extend(purge(target, &client, &purged).await?);
    Ok(samples)
}

async fn explained(client: &Client, ids: &[TaskId]) -> Result<Sample> {
    asked("explain", CALLS, async |call| client.explain(ids[call % ids.len()]).await).await
}

/// Makes `count` calls, one after the other, and measures how long each takes.
async fn asked<T>(
    name: &str,
    count: usize,
    call: impl AsyncFn(usize) -> Result<T, z4_client::Error>,
) -> Result<Sample> {
    let (mut times, begin) = (micros(), Instant::now());
    for number in 0..count {
        let since = Instant::now();
        call(number).await.with_context(|| name.to_owned())?;
        record(&mut times, since.elapsed());
    }
    let rate = count as f64 / begin.elapsed().as_secs_f64();
    Ok(Sample::new(format!("{name}, x1"), rate, "calls/s").latency("call to answer", &times))
}

/// Pushes single tasks before and during the purge.
async fn purge(target: &Target, client: &Client, queue: &str) -> Result<Vec<Sample>> {
    let other = beside(target, client, queue).await?;
    target.until_quiet().await;
    let ((), peaceful) = with_pushes(target, &other, tokio::time::sleep(BASELINE_TIME)).await?;
    let begin = Instant::now();
    let (purged, disturbed) =
        with_pushes(target, &other, client.purge_queue(queue, &[PurgeState::Waiting])).await?;
    let purged = purged.context("purge")?;
    let rate = purged as f64 / begin.elapsed().as_secs_f64();
    throughput::must_be_empty(target, queue).await?;
    let p99 = |times: &Micros| times.value_at_quantile(0.99) as f64;
    let in_peace = Sample::new("single pushes in peace", per_second(&peaceful, BASELINE_TIME), "calls/s");
    let beside = Sample::new("purge, beside single pushes", rate, "tasks/s")
        .latency("intended push to OK", &disturbed)
        .detail("tasks", purged as f64)
        .detail("push_p99_of_peace", p99(&disturbed) / p99(&peaceful));
    Ok(vec![in_peace.latency("intended push to OK", &peaceful), beside])
}

fn per_second(times: &Micros, time: Duration) -> f64 {
    times.len() as f64 / time.as_secs_f64()
}

/// Returns the name of a new queue that is in the same shard as `queue`.
pub(super) async fn beside(target: &Target, client: &Client, queue: &str) -> Result<String> {
    let shard = client.get_queue(queue).await?.shard;
    loop {
        let other = target.queue("beside").await?;
        client.create(&other, z4_client::NewTask::new("first")).await?;
        if client.get_queue(&other).await?.shard == shard {
            return Ok(other);
        }
    }
}

/// Pushes single tasks into `queue` while `work` runs. Returns its result, and the latencies of the pushes.
pub(super) async fn with_pushes<T>(
    target: &Target,
    queue: &str,
    work: impl Future<Output = T>,
) -> Result<(T, Micros)> {
    let over = Arc::new(AtomicBool::new(false));
    let pusher = tokio::spawn(pushes(target.client()?, queue.to_owned(), Arc::clone(&over)));
    let result = work.await;
    over.store(true, Ordering::Relaxed);
    Ok((result, pusher.await.context("the pusher panicked")??))
}

/// Pushes one task at a time, at fixed times, until `over` is true. Returns the latencies, counted from the time
/// at which each push should have been sent.
async fn pushes(client: Client, queue: String, over: Arc<AtomicBool>) -> Result<Micros> {
    let mut times = micros();
    let mut ticks = interval(PUSH_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while !over.load(Ordering::Relaxed) {
        let due = ticks.tick().await;
        client.create(&queue, z4_client::NewTask::new("a single one")).await.context("a single push")?;
        record(&mut times, due.elapsed());
    }
    Ok(times)
}
