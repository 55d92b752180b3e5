//! Throughput: push, consume what was pushed, and both at once.
//!
//! `push` and `consume` belong together: one creates the tasks for the other, and nothing is left. In `cycle`, new
//! tasks are pushed only as others are acked. So the backlog stays small, and we measure push, delivery and ack
//! together.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use z4_client::{ErrorKind, QueuePatch};

use crate::BenchOptions;
use crate::hardware_limits::{PULL_ECHO, PUSH_ECHO};
use crate::load_streams::{
    Batch, Channel, ConsumeTarget, Consumer, Producer, PushedStats, TIMEOUT, body, grouped_body, now_ns,
    stamp_of, stamped,
};
use crate::report::{Micros, SERVER_CPU, Sample, micros, record};
use crate::target::Target;

/// Number of tasks to push and then consume.
const TASKS_DEFAULT: u64 = 1_000_000;
/// Default duration of the `cycle` benchmark, seconds.
const SECONDS_DEFAULT: u64 = 10;
/// Number of groups in the benchmark [`groups`].
const GROUPS: usize = 100;
/// How often each of the two cases (with and without groups) is measured. Must be even.
const TURNS: u32 = 4;
/// Time before measuring, for opening connections, buffers and the first log segments.
const WARM_UP: Duration = Duration::from_secs(1);

/// Waits for the producers and adds up their results.
///
/// # Errors
/// The first error of a producer.
pub(crate) async fn join(producers: Vec<JoinHandle<Result<PushedStats>>>) -> Result<PushedStats> {
    let mut sum = PushedStats::default();
    for producer in producers {
        sum.add(producer.await.context("a producer panicked")??)?;
    }
    Ok(sum)
}

/// Pushes `frame` `frames` times in all, with one producer on each channel.
pub(crate) async fn push_frames(
    plan: &BenchOptions,
    channels: Vec<Channel>,
    frame: &Bytes,
    frames: u64,
) -> Result<PushedStats> {
    let left = Arc::new(AtomicU64::new(frames));
    let mut producers = Vec::new();
    for channel in channels {
        let (left, body, count) = (Arc::clone(&left), frame.clone(), plan.batch);
        let next = move || {
            let more = left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
            more.ok().map(|_| Batch { count, fresh: Vec::new(), body: body.clone() })
        };
        let progress = Arc::new(AtomicU64::new(0));
        let producer = Producer { channel, window: plan.window, gate: None, progress, sample: false };
        producers.push(tokio::spawn(producer.run(count, next)));
    }
    join(producers).await
}

async fn join_consumers(consumers: Vec<JoinHandle<Result<Micros>>>) -> Result<Micros> {
    let mut sum = micros();
    for consumer in consumers {
        let one = tokio::time::timeout(TIMEOUT * 4, consumer).await.context("the consumers do not finish")?;
        sum.add(one.context("a consumer panicked")??)?;
    }
    Ok(sum)
}

/// Checks that the queue is empty at the end.
///
/// # Errors
/// If the queue still has tasks, or the server does not answer.
pub(crate) async fn must_be_empty(target: &Target, queue: &str) -> Result<()> {
    match target.client()?.get_queue(queue).await {
        Ok(queue) => {
            let left = queue.waiting + queue.leased + queue.dead;
            ensure!(left == 0, "{left} tasks are left in {}, though all were acked", queue.name);
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn per_million(seconds: f64, tasks: u64) -> f64 {
    seconds * 1e6 / tasks.max(1) as f64
}

/// Pushes tasks, then consumes them.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn push_and_consume(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let queue = target.queue("push").await?;
    let frames = plan.tasks.unwrap_or(TASKS_DEFAULT).div_ceil(u64::from(plan.batch));
    let frame = body(&queue, plan.batch, plan.payload);
    let channels = target.channels(plan.producers).await?;
    let (begin, cpu) = (Instant::now(), target.cpu_seconds());
    let pushed = push_frames(plan, channels, &frame, frames).await.context("push")?;
    let rate = pushed.tasks as f64 / begin.elapsed().as_secs_f64();
    let push = Sample::new("push", rate, "tasks/s")
        .latency("frame sent to OK", &pushed.latency)
        .ceiling(PUSH_ECHO)
        .detail("tasks", pushed.tasks as f64)
        .detail("refused_frames", pushed.refusals as f64)
        .detail(SERVER_CPU, per_million(target.cpu_seconds() - cpu, pushed.tasks));

    let goal = ConsumeTarget::new(pushed.tasks);
    let channels = target.channels(plan.consumers).await?;
    let (begin, cpu) = (Instant::now(), target.cpu_seconds());
    let mut consumers = Vec::new();
    for channel in channels {
        let (queue, goal, credit) = (queue.clone(), Arc::clone(&goal), plan.credit);
        consumers.push(tokio::spawn(
            Consumer { channel, queue, credit, goal, gate: None, work: Duration::ZERO }.run(|_| Ok(())),
        ));
    }
    let latency = join_consumers(consumers).await.context("consume")?;
    let rate = pushed.tasks as f64 / begin.elapsed().as_secs_f64();
    must_be_empty(target, &queue).await?;
    let consume = Sample::new("consume + ack", rate, "tasks/s")
        .latency("acks sent to OK", &latency)
        .ceiling(PULL_ECHO)
        .detail("tasks", pushed.tasks as f64)
        .detail(SERVER_CPU, per_million(target.cpu_seconds() - cpu, pushed.tasks));
    Ok(vec![push, consume])
}

/// Measures how many tasks per second can be pushed, delivered and acked at the same time.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn cycle(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
    Ok(vec![steady(plan, target, 0, time).await?.sample("cycle")])
}

/// Measures [`cycle`] without groups, and with a hundred groups whose limits are checked for every task but never
/// reached.
///
/// The two cases are measured in turns, and each is the first one equally often. So if the machine is slower for
/// some seconds, this affects both. The first turn does not count, because a new server has no checkpoints to
/// write yet.
///
/// # Errors
/// As [`cycle`].
pub(crate) async fn groups(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT)) / TURNS;
    let (mut plain, mut grouped) = (Steady::new(), Steady::new());
    for turn in 0..=TURNS {
        let order = if turn % 2 == 0 { [0, GROUPS] } else { [GROUPS, 0] };
        for groups in order {
            let turned = steady(plan, target, groups, time).await?;
            let sum = if groups == 0 { &mut plain } else { &mut grouped };
            if turn > 0 {
                sum.add(&turned)?;
            }
        }
    }
    let plain = plain.sample("cycle, plain");
    let grouped = grouped.sample(&format!("cycle, {GROUPS} groups and limits"));
    let part = grouped.value / plain.value;
    Ok(vec![plain, grouped.detail("of_plain", part)])
}

/// The results of [`steady`], which pushes, delivers and acks tasks at the same time.
struct Steady {
    cycles: u64,
    seconds: f64,
    cpu_seconds: f64,
    refused: u64,
    /// Time from sending a batch to delivery.
    delivery: Micros,
}

impl Steady {
    fn new() -> Self {
        Self { cycles: 0, seconds: 0.0, cpu_seconds: 0.0, refused: 0, delivery: micros() }
    }

    fn add(&mut self, other: &Self) -> Result<()> {
        self.cycles += other.cycles;
        self.seconds += other.seconds;
        self.cpu_seconds += other.cpu_seconds;
        self.refused += other.refused;
        Ok(self.delivery.add(&other.delivery)?)
    }

    fn sample(&self, name: &str) -> Sample {
        Sample::new(name, self.cycles as f64 / self.seconds, "cycles/s")
            .latency("frame sent to delivery", &self.delivery)
            .ceiling(PUSH_ECHO)
            .detail("refused_frames", self.refused as f64)
            .detail(SERVER_CPU, per_million(self.cpu_seconds, self.cycles))
    }
}

/// Sets limits for a queue that are so high that they are never reached.
async fn limit(target: &Target, queue: &str) -> Result<()> {
    let (rate, burst) = (1e6, Some(1 << 30));
    let limits = QueuePatch::new().or_create().concurrency(1 << 20).rate(rate, burst);
    let limits = limits.group_concurrency(1 << 20).group_rate(rate, burst).group_weight(3);
    target.client()?.update_queue(queue, limits).await.context("limits of the queue")?;
    Ok(())
}

/// Pushes, consumes and acks tasks for `time`. The tasks belong to `groups` groups. If `groups` is 0, there are no
/// groups and no limits.
async fn steady(plan: &BenchOptions, target: &Target, groups: usize, time: Duration) -> Result<Steady> {
    let queue = target.queue("cycle").await?;
    if groups > 0 {
        limit(target, &queue).await?;
    }
    let over = Arc::new(AtomicBool::new(false));
    let gate = Arc::new(Semaphore::new(plan.outstanding.max(plan.batch) as usize));
    let goal = ConsumeTarget::new(u64::MAX);
    // Only stamps from within the measured time count, not those from before.
    let from = now_ns() + u64::try_from(WARM_UP.as_nanos()).expect("a second");
    let mut consumers = Vec::new();
    for channel in target.channels(plan.consumers).await? {
        let consumer = Consumer {
            channel,
            queue: queue.clone(),
            credit: plan.credit,
            goal: Arc::clone(&goal),
            gate: Some(Arc::clone(&gate)),
            work: Duration::ZERO,
        };
        consumers.push(tokio::spawn(async move {
            let mut delivery = micros();
            consumer
                .run(|leases| {
                    let now = now_ns();
                    for task in leases.iter() {
                        if let Some(stamp) = stamp_of(task?.payload).filter(|stamp| *stamp >= from) {
                            record(&mut delivery, Duration::from_nanos(now - stamp));
                        }
                    }
                    Ok(())
                })
                .await?;
            Ok(delivery)
        }));
    }
    let rest = match groups {
        0 => body(&queue, plan.batch - 1, plan.payload),
        groups => grouped_body(&queue, plan.batch - 1, plan.payload, groups),
    };
    let mut producers = Vec::new();
    for channel in target.channels(plan.producers).await? {
        let (over, body, count, payload) = (Arc::clone(&over), rest.clone(), plan.batch, plan.payload);
        let next = move || {
            let batch = Batch { count, fresh: stamped(now_ns(), payload), body: body.clone() };
            (!over.load(Ordering::Relaxed)).then_some(batch)
        };
        let (window, progress) = (plan.window, Arc::new(AtomicU64::new(0)));
        let producer = Producer { channel, window, gate: Some(Arc::clone(&gate)), progress, sample: false };
        producers.push(tokio::spawn(producer.run(count, next)));
    }
    tokio::time::sleep(WARM_UP).await;
    let (begin, first, cpu) = (Instant::now(), goal.settled(), target.cpu_seconds());
    tokio::time::sleep(time).await;
    let (seconds, cycles) = (begin.elapsed().as_secs_f64(), goal.settled() - first);
    let cpu_seconds = target.cpu_seconds() - cpu;
    over.store(true, Ordering::Relaxed);
    let pushed = join(producers).await.context("cycle")?;
    goal.set(pushed.tasks);
    let delivery = join_consumers(consumers).await.context("cycle")?;
    must_be_empty(target, &queue).await?;
    Ok(Steady { cycles, seconds, cpu_seconds, refused: pushed.refusals, delivery })
}
