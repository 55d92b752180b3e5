//! Latency when the server is not at its limit: from push to delivery at a fixed rate, and for delayed tasks.
//!
//! For `e2e`, a separate thread sends each task alone at its planned time, whether or not answers have come. Latency
//! counts from that time until a consumer has the task. `delayed` pushes tasks that come due during the next seconds,
//! and compares `deliver_at` with the consumer's clock.
//!
//! # Caveats
//! - The clocks compared are those of this machine and of the shard. For a host elsewhere, the result includes their
//!   difference.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinHandle;

use crate::load_streams::{
    Batch, ConsumeTarget, Consumer, Link, PUSH, Producer, PushedStats, TIMEOUT, now_ns, stamp_of, stamped,
};
use crate::meter::UsageMeter;
use crate::report::{Micros, Sample, micros, record};
use crate::schedule::Schedule;
use crate::target::Target;
use crate::wire::{self, Leases, PushAnswer};
use crate::{BenchOptions, throughput};

const E2E_SECONDS_DEFAULT: u64 = 10;
/// Time before measuring, for opening connections and the first log segments.
const WARM_UP_SECONDS: u64 = 1;
/// How many requests may wait to be sent. Enough for several seconds at any possible rate.
const FRAMES_QUEUED: usize = 1 << 18;

const DELAYED_TASKS_DEFAULT: u64 = 100_000;
const DELAYED_SECONDS_DEFAULT: u64 = 20;
/// Time from the start of the benchmark until the first delayed task is due. All tasks must be pushed by then.
const LEAD: Duration = Duration::from_secs(3);

pub(super) fn wall_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).expect("until the year 2554")
}

/// Starts consumers. Each has a function that gets its batches of tasks, and a histogram of its own.
async fn consumers(
    plan: &BenchOptions,
    target: &Target,
    queue: &str,
    goal: &Arc<ConsumeTarget>,
    seen: impl Fn(&Leases, &mut Micros) -> Result<()> + Clone + Send + Sync + 'static,
) -> Result<Vec<JoinHandle<Result<Micros>>>> {
    let mut running = Vec::new();
    for channel in target.channels(plan.consumers).await? {
        let (queue, goal, seen) = (queue.to_owned(), Arc::clone(goal), seen.clone());
        let consumer =
            Consumer { channel, queue, credit: plan.credit, goal, gate: None, work: Duration::ZERO };
        running.push(tokio::spawn(async move {
            let mut times = micros();
            consumer.run(|leases| seen(leases, &mut times)).await?;
            Ok(times)
        }));
    }
    Ok(running)
}

pub(super) async fn join(consumers: Vec<JoinHandle<Result<Micros>>>, within: Duration) -> Result<Micros> {
    let mut sum = micros();
    let until = tokio::time::Instant::now() + within;
    for consumer in consumers {
        let ended = tokio::time::timeout_at(until, consumer).await;
        let times = ended.context("tasks are missing: not all were delivered in time")?;
        sum.add(times.context("a consumer panicked")??)?;
    }
    Ok(sum)
}

/// Measures the latency from push to delivery at a fixed rate.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn e2e(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let queue = target.queue("e2e").await?;
    let seconds = plan.seconds.unwrap_or(E2E_SECONDS_DEFAULT);
    let total = plan.rate * (WARM_UP_SECONDS + seconds);
    let start = now_ns() + 200_000_000;
    let from = start + WARM_UP_SECONDS * 1_000_000_000;
    let goal = ConsumeTarget::new(total);
    let running = consumers(plan, target, &queue, &goal, move |leases, times| {
        let now = now_ns();
        for task in leases.iter() {
            let stamp = stamp_of(task?.payload).context("a task nobody stamped")?;
            if stamp >= from {
                record(times, Duration::from_nanos(now.saturating_sub(stamp)));
            }
        }
        Ok(())
    })
    .await?;

    let channel = target.channels(1).await?.remove(0);
    let mut link = Link::<PushAnswer>::open(channel, PUSH, FRAMES_QUEUED);
    let sender = link.sender();
    let (schedule, payload, body) =
        (Schedule::new(start, plan.rate), plan.payload, wire::push_body(&queue, &[]));
    // Uses a thread, because the runtime's timers are only accurate to a millisecond.
    let pacer = std::thread::spawn(move || {
        for n in 0..total {
            let at = schedule.wait_for(n);
            let frame = wire::push_frame(n + 1, &z4_client::request_id(), &stamped(at, payload), &body);
            if sender.try_send(frame).is_err() {
                bail!("the server takes no frames at {} tasks a second", schedule.per_second());
            }
        }
        Ok(())
    });
    let cpu = target.cpu_seconds();
    for _ in 0..total {
        let answer = link.must_come().await.context("push stream")?;
        if let Some(failure) = answer.failure.as_ref().or(answer.refused.first()) {
            bail!("refused at {} tasks a second: {} {}", plan.rate, failure.reason, failure.message);
        }
    }
    pacer.join().map_err(|_| anyhow::anyhow!("the pacing thread panicked"))??;
    let times = join(running, TIMEOUT).await?;
    let cpu = target.cpu_seconds() - cpu;
    throughput::must_be_empty(target, &queue).await?;
    let sample =
        Sample::new(format!("e2e at {}/s", plan.rate), times.len() as f64 / seconds as f64, "tasks/s")
            .latency("intended send to delivery, open loop", &times)
            .detail("server_cpu_s_per_million", cpu * 1e6 / total as f64);
    Ok(vec![sample])
}

/// Starts consumers that measure how late `total` tasks are. Also returns the counter of early ones.
pub(super) async fn timed_consumers(
    plan: &BenchOptions,
    target: &Target,
    queue: &str,
    total: u64,
) -> Result<(Vec<JoinHandle<Result<Micros>>>, Arc<AtomicU64>)> {
    let (goal, early) = (ConsumeTarget::new(total), Arc::new(AtomicU64::new(0)));
    let counted = Arc::clone(&early);
    let running = consumers(plan, target, queue, &goal, move |leases, times| {
        let now = wall_ns();
        for task in leases.iter() {
            match now.checked_sub(task?.due_ns) {
                Some(late) => record(times, Duration::from_nanos(late)),
                None => {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        Ok(())
    })
    .await?;
    Ok((running, early))
}

/// Measures how late delayed tasks are, and counts those that are early, which must not happen.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn delayed(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let mut queues = Vec::new();
    for _ in 0..plan.queues {
        queues.push(target.queue("delayed").await?);
    }
    let per_queue = plan.tasks.unwrap_or(DELAYED_TASKS_DEFAULT) / plan.queues;
    let total = per_queue * plan.queues;
    let span_ms = plan.seconds.unwrap_or(DELAYED_SECONDS_DEFAULT) * 1_000;
    let first_ms = wall_ns() / 1_000_000 + u64::try_from(LEAD.as_millis()).expect("seconds");
    let mut running = Vec::new();
    let mut early_counts = Vec::new();
    for queue in &queues {
        let (consumers, early) = timed_consumers(plan, target, queue, per_queue).await?;
        running.extend(consumers);
        early_counts.push(early);
    }

    let syncs = target.log_syncs().await;
    let (begin, meter) = (Instant::now(), UsageMeter::start(target));
    let mut producers = Vec::new();
    for (offset, queue) in (0..).zip(&queues) {
        // The queues take turns, so the times are evenly spaced in all of them together.
        let queue_count = plan.queues;
        let due_ms = move |n: u64| first_ms + span_ms * (n * queue_count + offset) / total;
        producers.extend(timer_producers(plan, target, queue, per_queue, due_ms).await?);
    }
    let pushed = throughput::join(producers).await.context("delayed")?;
    let push_time = begin.elapsed();
    ensure!(
        push_time < LEAD,
        "pushing took {push_time:?}, so the first were late when they came; use fewer --tasks"
    );
    let times = join(running, Duration::from_millis(span_ms) + LEAD + TIMEOUT).await?;
    let sample = Sample::new("delayed", total as f64 * 1_000.0 / span_ms as f64, "tasks/s");
    let sample = meter.add_to(sample, target, total);
    let syncs = target.log_syncs().await - syncs;
    for queue in &queues {
        throughput::must_be_empty(target, queue).await?;
    }

    let early: u64 = early_counts.iter().map(|early| early.load(Ordering::Relaxed)).sum();
    let sample = sample
        .latency("deliver_at to delivery", &times)
        .detail("early", early as f64)
        .detail("push_s", push_time.as_secs_f64())
        .detail("refused_frames", pushed.refusals as f64)
        .detail("syncs_per_1000", syncs * 1_000.0 / total as f64);
    Ok(vec![sample])
}

/// Starts producers that push `total` tasks to `queue`. `due_ms` returns the wall time for the number of a task.
async fn timer_producers(
    plan: &BenchOptions,
    target: &Target,
    queue: &str,
    total: u64,
    due_ms: impl Fn(u64) -> u64 + Copy + Send + Sync + 'static,
) -> Result<Vec<JoinHandle<Result<PushedStats>>>> {
    let next = Arc::new(AtomicU64::new(0));
    let mut producers = Vec::new();
    for channel in target.channels(plan.producers).await? {
        let (next, body, payload, batch) =
            (Arc::clone(&next), wire::push_body(queue, &[]), vec![b'x'; plan.payload], plan.batch);
        let frame = move || {
            let from = next.fetch_add(u64::from(batch), Ordering::Relaxed);
            let to = (from + u64::from(batch)).min(total);
            let (mut fresh, mut scratch) = (Vec::new(), Vec::new());
            for n in from..to {
                wire::put_task(&mut fresh, &mut scratch, &payload, Some(due_ms(n)));
            }
            let count = u32::try_from(to.checked_sub(from)?).expect("a batch");
            (count > 0).then(|| Batch { count, fresh, body: body.clone() })
        };
        let progress = Arc::new(AtomicU64::new(0));
        let producer = Producer { channel, window: plan.window, gate: None, progress, sample: false };
        producers.push(tokio::spawn(producer.run(batch, frame)));
    }
    Ok(producers)
}
