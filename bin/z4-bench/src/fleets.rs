//! What workers cost a server if they have many queues, if there are many of them, or if many timers of their queue
//! were cancelled. They use our client library.
//!
//! # Caveats
//! - Each idle worker has its own connection. If the limit for open files is too low for all of them, fewer are
//!   started, and `cores_for_all` extrapolates from those.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use z4_client::{Client, ConnectionState, Consumer, ConsumerBuilder, HandlerError, NewTask, QueuePatch};

use crate::BenchOptions;
use crate::report::{SERVER_CPU, Sample};
use crate::target::Target;

/// The queues of a burst, and of the idle workers.
const QUEUES: usize = 500;
const BURST_TASKS: usize = 1_000;
const BURST_TASK_TIME: Duration = Duration::from_millis(100);
const SLOTS: usize = 16;
/// How many workers share the second burst, and how many are idle on a pattern.
const BUSY_WORKERS: usize = 4;
const IDLE_WORKERS: usize = 40;
/// How many tasks pass through a worker, one at a time, to measure the cost of one.
const SINGLE_TASKS: usize = 3_000;
/// How many timers are cancelled, and how many tasks are then measured. In release 0.2.0, each took milliseconds.
const CANCELLED_TIMERS: u64 = 100_000;
const TASKS_AFTER_CANCELS: usize = 1_000;
/// Pushing this many megabytes causes a checkpoint.
const CHECKPOINT_MEGABYTES: usize = 160;
/// How many workers connect at the same time.
const CONNECTING_MAX: usize = 250;
/// How long a new fleet runs before it is measured, and how long it is measured by default.
const FLEET_WARM_UP: Duration = Duration::from_secs(10);
const FLEET_SECONDS: u64 = 17;
const WITHIN: Duration = Duration::from_secs(60);

/// Measures workers that have hundreds of queues.
///
/// # Errors
/// If a call is refused, or tasks are missing.
pub(crate) async fn many_queues(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    let client = target.client()?;
    let prefix = format!("{}/", target.queue("many").await?);
    let pattern = format!("{prefix}*");
    let names = Vec::from_iter((0..2 * QUEUES).map(|at| format!("{prefix}{at}")));
    let (first_half, second_half) = names.split_at(QUEUES);
    create_queues(&client, first_half).await?;

    let on_pattern = |client: &Client| client.consumer(&pattern);
    let on_one_queue = |client: &Client| client.consumer(&names[0]);
    let on_list = |client: &Client| first_half[1..].iter().fold(on_one_queue(client), ConsumerBuilder::and);
    let mut samples = vec![
        burst("burst, a pattern", target, first_half, 1, on_pattern).await?,
        burst("burst, 4 workers with lists", target, first_half, BUSY_WORKERS, on_list).await?,
    ];

    let span = Duration::from_secs(plan.seconds.unwrap_or(6));
    let usual = idle_cores(target, IDLE_WORKERS, Duration::ZERO, span, on_one_queue).await?;
    let cores = idle_cores(target, IDLE_WORKERS, Duration::ZERO, span, on_pattern).await?;
    let idle = Sample::new("40 idle workers, 500 queues", cores * 100.0, "% of a core");
    samples.push(idle.detail("with_one_queue", usual * 100.0));

    create_queues(&client, second_half).await?;
    let usual = task_cpu_us(target, &names[0], SINGLE_TASKS, on_one_queue).await?;
    let cost = task_cpu_us(target, &names[0], SINGLE_TASKS, on_pattern).await?;
    let task = Sample::new("a task, 1,000 queues", cost / usual, "x the CPU time with one queue");
    samples.push(task.detail(SERVER_CPU, cost).detail("with_one_queue_us", usual));
    Ok(samples)
}

/// Measures single tasks in a queue whose timers for the next hour were all cancelled after a checkpoint.
///
/// # Errors
/// If a call is refused, or tasks are missing.
pub(crate) async fn cancelled_timers(target: &Target) -> Result<Vec<Sample>> {
    let client = target.client()?;
    let (queue, other) = (target.queue("cancelled").await?, target.queue("filler").await?);
    let task_cost = async || {
        target.until_idle().await;
        task_cpu_us(target, &queue, TASKS_AFTER_CANCELS, |client| client.consumer(&queue)).await
    };
    let usual = task_cost().await?;

    let timer = |number| NewTask::new("x").delay(Duration::from_millis(600_000 + number * 30));
    let mut ids = Vec::new();
    for first in (0..CANCELLED_TIMERS).step_by(1_000) {
        for created in client.create_batch(&queue, (first..first + 1_000).map(timer).collect()).await? {
            ids.push(created?);
        }
    }
    for _ in 0..CHECKPOINT_MEGABYTES {
        client.create(&other, NewTask::new(vec![0; 1_000_000])).await?;
    }
    target.until_idle().await;
    for ids in ids.chunks(1_000) {
        client.cancel(ids).await?.into_iter().collect::<Result<(), _>>()?;
    }

    let cost = task_cost().await?;
    let sample = Sample::new("a task, 100,000 cancels", cost / usual, "x the usual CPU time");
    Ok(vec![sample.detail(SERVER_CPU, cost).detail("usual_us", usual)])
}

/// Measures a fleet of idle workers on one queue.
///
/// # Errors
/// If a worker cannot connect.
pub(crate) async fn idle_fleet(plan: &BenchOptions, target: &Target) -> Result<Vec<Sample>> {
    z4_env::platform::raise_open_files_limit()?;
    // A server keeps a part of its descriptors for other things.
    let possible = usize::try_from(z4_env::platform::open_files_limit()? / 4 * 3)?;
    let workers = plan.workers.min(possible);

    let queue = target.queue("idle").await?;
    let span = Duration::from_secs(plan.seconds.unwrap_or(FLEET_SECONDS));
    let cores = idle_cores(target, workers, FLEET_WARM_UP, span, |client| client.consumer(&queue)).await?;
    let sample = Sample::new("idle workers", cores * 100.0, "% of a core").detail("workers", workers as f64);
    Ok(vec![sample.detail("cores_for_all", cores * plan.workers as f64 / workers as f64)])
}

/// Pushes a burst of slow tasks across `queues`, and measures the leases per ack.
async fn burst(
    name: &str,
    target: &Target,
    queues: &[String],
    workers: usize,
    sources: impl Fn(&Client) -> ConsumerBuilder,
) -> Result<Sample> {
    let client = target.client()?;
    let fleet = WorkerFleet::start(target, workers, BURST_TASK_TIME, sources).await?;
    let leases_before = count_leases(&client, queues).await?;
    let began = Instant::now();

    let mut pushes = JoinSet::new();
    for queue in queues.iter().cycle().take(BURST_TASKS) {
        let (client, queue) = (client.clone(), queue.clone());
        pushes.spawn(async move { client.create(&queue, NewTask::new("x")).await });
    }
    for pushed in pushes.join_all().await {
        pushed?;
    }
    fleet.await_tasks(BURST_TASKS).await?;
    let seconds = began.elapsed().as_secs_f64();
    fleet.stop().await?;

    let leases = count_leases(&client, queues).await? - leases_before;
    Ok(Sample::new(name, leases as f64 / BURST_TASKS as f64, "leases for each ack")
        .detail("seconds", seconds))
}

/// Returns how many cores the servers use beside these idle workers.
async fn idle_cores(
    target: &Target,
    workers: usize,
    warm_up: Duration,
    span: Duration,
    sources: impl Fn(&Client) -> ConsumerBuilder,
) -> Result<f64> {
    let fleet = WorkerFleet::start(target, workers, Duration::ZERO, sources).await?;
    sleep(warm_up + Duration::from_secs(1)).await;

    let (before, began) = (target.cpu_seconds(), Instant::now());
    sleep(span).await;
    let cores = (target.cpu_seconds() - before) / began.elapsed().as_secs_f64();

    let lost = fleet.consumers.iter().filter(|consumer| !is_open(&consumer.connection().borrow())).count();
    fleet.stop().await?;
    ensure!(lost == 0, "{lost} idle workers have lost their connections");
    Ok(cores)
}

/// Returns the servers' CPU time for a task that goes through a worker alone.
async fn task_cpu_us(
    target: &Target,
    queue: &str,
    tasks: usize,
    sources: impl Fn(&Client) -> ConsumerBuilder,
) -> Result<f64> {
    let client = target.client()?;
    let fleet = WorkerFleet::start(target, 1, Duration::ZERO, sources).await?;
    sleep(Duration::from_secs(1)).await;

    let before = target.cpu_seconds();
    for _ in 0..tasks {
        client.create(queue, NewTask::new("x")).await?;
        fleet.await_tasks(1).await?;
    }
    let seconds = target.cpu_seconds() - before;
    fleet.stop().await?;
    Ok(seconds * 1e6 / tasks as f64)
}

async fn create_queues(client: &Client, queues: &[String]) -> Result<()> {
    let mut calls = JoinSet::new();
    for queue in queues {
        let (client, queue) = (client.clone(), queue.clone());
        calls.spawn(async move { client.create_queue(&queue, QueuePatch::new()).await.map(drop) });
    }
    Ok(calls.join_all().await.into_iter().collect::<Result<(), _>>()?)
}

async fn count_leases(client: &Client, queues: &[String]) -> Result<u64> {
    let mut leases = 0;
    for queue in queues {
        leases += client.queue_stats(queue).await?.deliveries_total;
    }
    Ok(leases)
}

fn is_open(state: &ConnectionState) -> bool {
    matches!(state, ConnectionState::Open)
}

/// Workers that have one connection each.
struct WorkerFleet {
    consumers: Vec<Consumer>,
    /// Gets a permit for each task that has run.
    finished: Arc<Semaphore>,
}

impl WorkerFleet {
    async fn start(
        target: &Target,
        workers: usize,
        task_time: Duration,
        sources: impl Fn(&Client) -> ConsumerBuilder,
    ) -> Result<Self> {
        let mut fleet = Self { consumers: Vec::new(), finished: Arc::new(Semaphore::new(0)) };
        while fleet.consumers.len() < workers {
            let connected = fleet.consumers.len();
            for _ in connected..workers.min(connected + CONNECTING_MAX) {
                let finished = Arc::clone(&fleet.finished);
                let handler = move |_| {
                    let finished = Arc::clone(&finished);
                    async move {
                        if !task_time.is_zero() {
                            sleep(task_time).await;
                        }
                        finished.add_permits(1);
                        Ok::<(), HandlerError>(())
                    }
                };
                fleet.consumers.push(sources(&target.client()?).concurrency(SLOTS).run(handler)?);
            }

            for consumer in &fleet.consumers[connected..] {
                let mut connection = consumer.connection();
                timeout(WITHIN, connection.wait_for(is_open)).await.context("a worker cannot connect")??;
            }
        }
        Ok(fleet)
    }

    async fn await_tasks(&self, count: usize) -> Result<()> {
        let finished = self.finished.acquire_many(u32::try_from(count)?);
        timeout(WITHIN, finished).await.context("tasks are missing")??.forget();
        Ok(())
    }

    async fn stop(self) -> Result<()> {
        let drains = JoinSet::from_iter(self.consumers.into_iter().map(Consumer::drain));
        for drained in drains.join_all().await {
            drained?;
        }
        Ok(())
    }
}
