//! The same work on z4, Redis, PostgreSQL and RabbitMQ: one server each, which syncs before it answers a push.
//!
//! They take turns within each run, and only one runs at a time. Each module says how its server is set up.
//!
//! # Caveats
//! - z4 gets the client that gRPC generates, and Redis a lean one of ours, which leaves its server more of the machine.
//! - Redis and RabbitMQ have no row for full tasks. They would need a library on top for keys and retention.

#![allow(refining_impl_trait, reason = "each server names its own client")]

pub(crate) mod chart;
mod postgresql;
mod rabbitmq;
mod redis;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::BenchOptions;
use crate::redis::Redis;
use crate::report::{Latency, SERVER_CPU, Sample};
use crate::target::Target;
use crate::task_shape::TaskShape;
use crate::workload::generated::{self, Calls, Stream};
use crate::workload::{self, Consumer, Producer, several};

const TASKS_DEFAULT: u64 = 200_000;
const SECONDS_DEFAULT: u64 = 3;

/// A system that z4 is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ComparedSystem {
    Redis,
    Postgresql,
    Rabbitmq,
}

/// A running server with queues.
trait Broker {
    const NAME: &str;
    const HAS_FULL_TASKS: bool;

    /// Creates a queue, and returns its name.
    async fn create_queue(&self, shape: TaskShape) -> Result<String>;
    async fn producer(&self, queue: &str) -> Result<impl Producer + use<Self>>;
    async fn consumer(&self, queue: &str) -> Result<impl Consumer + use<Self>>;
    fn cpu_seconds(&self) -> f64;
}

impl Broker for Target {
    const NAME: &str = "z4";
    const HAS_FULL_TASKS: bool = true;

    async fn create_queue(&self, shape: TaskShape) -> Result<String> {
        generated::queue(self, shape).await
    }

    async fn producer(&self, queue: &str) -> Result<Calls> {
        Calls::connect(self, queue).await
    }

    async fn consumer(&self, queue: &str) -> Result<Stream> {
        Stream::open(self, queue).await
    }

    fn cpu_seconds(&self) -> f64 {
        Target::cpu_seconds(self)
    }
}

/// Measures z4, and then `peers` with their data in `dir`. Samples are named `what: system`.
pub(crate) async fn run(
    plan: &BenchOptions,
    z4: Target,
    peers: &[ComparedSystem],
    dir: &Path,
) -> Result<Vec<Sample>> {
    z4.until_idle().await;
    let mut samples = measure(plan, z4).await?;
    for peer in peers {
        let redis = plan.redis.as_deref().unwrap_or(Path::new("redis-server"));
        let found = match peer {
            ComparedSystem::Redis => measure(plan, Redis::start(redis, dir)?).await,
            ComparedSystem::Postgresql => measure(plan, postgresql::Server::start(dir).await?).await,
            ComparedSystem::Rabbitmq => measure(plan, rabbitmq::Server::start(dir).await?).await,
        };
        samples.extend(found.with_context(|| format!("{peer:?}"))?);
    }

    // Rows that belong together should stand together.
    samples.sort_by_key(|sample| sample.name.split(':').next().map(str::to_owned));
    Ok(samples)
}

async fn measure<B: Broker>(plan: &BenchOptions, broker: B) -> Result<Vec<Sample>> {
    let seconds = plan.seconds.unwrap_or(SECONDS_DEFAULT);
    let producers = async |count, queue: &str| several(count, async || broker.producer(queue).await).await;
    let consumers = async |queue: &str| several(plan.consumers, async || broker.consumer(queue).await).await;
    let sample = |what: String, value, unit, cpu_before: f64, tasks: u64| {
        Sample::new(format!("{what}: {}", B::NAME), value, unit)
            .detail(SERVER_CPU, (broker.cpu_seconds() - cpu_before) * 1e6 / tasks as f64)
    };
    let mut samples = Vec::new();

    // The light work comes first, so that no clean-up of a backlog disturbs it.
    let queue = broker.create_queue(TaskShape::Bare).await?;
    let (pushing, taking) = (producers(plan.callers, &queue).await?, consumers(&queue).await?);
    let cpu = broker.cpu_seconds();
    let times = workload::push_to_consumer(pushing, taking, plan.rate, seconds).await?;
    let median = Latency::new("", &times).p50_ms * 1e3;
    let paced = sample(format!("latency at {}/s", plan.rate), median, "µs", cpu, plan.rate * (seconds + 1));
    samples.push(paced.latency("planned push to consumer", &times));

    let pushing = producers(plan.callers, &broker.create_queue(TaskShape::Bare).await?).await?;
    let cpu = broker.cpu_seconds();
    let times = workload::push_singly(pushing, Duration::from_secs(seconds)).await?;
    let rate = times.len() as f64 / seconds as f64;
    let single = sample(format!("single pushes x{}", plan.callers), rate, "calls/s", cpu, times.len());
    samples.push(single.latency("call to OK", &times));

    let tasks = plan.tasks.unwrap_or(TASKS_DEFAULT);
    for &shape in &plan.shapes_or(&[TaskShape::Bare, TaskShape::Json2k, TaskShape::Full]) {
        if shape.is_full() && !B::HAS_FULL_TASKS {
            continue;
        }
        let total = tasks.min(tasks * 500 / shape.payload_bytes() as u64);
        let queue = broker.create_queue(shape).await?;
        let pushing = producers(plan.producers, &queue).await?;

        let (cpu, began) = (broker.cpu_seconds(), Instant::now());
        workload::push(pushing, shape, total).await?;
        workload::drain(consumers(&queue).await?, total).await?;
        let rate = total as f64 / began.elapsed().as_secs_f64();
        samples.push(sample(format!("{} tasks", shape.name()), rate, "tasks/s", cpu, total));
    }
    Ok(samples)
}

/// Returns a name that no queue has yet, and that all peers accept.
fn fresh_name(prefix: &str) -> String {
    format!("{prefix}_{}", crate::load_streams::now_ns())
}
