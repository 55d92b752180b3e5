//! What producers notice while a large task shard moves to another host, and while it is split.
//!
//! One queue gets a million tasks. Then single tasks are pushed into it at a fixed rate, with the client library, while
//! the replica that leads its shard moves to another host, and while a split moves its bucket to a new shard. No push
//! may fail, and in the end the queue must list exactly as many tasks as were pushed.
//!
//! All hosts share this machine's cores, so any extra work makes pushes slower. To tell this apart from what z4 adds,
//! each operation is followed by plain loops that use as much extra CPU time as it did.
//!
//! # Caveats
//! - The latencies in the table include the pause. The ratios leave out the longest pause of each phase.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::time::{sleep, timeout};
use z4_client::{Client, ListTasks};
use z4_local_cluster::Servers;
use z4_types::{BUCKETS, BucketId};

use crate::BenchOptions;
use crate::report::{Micros, Sample, micros, record};
use crate::target::{Source, until_quiet};
use crate::usage;
use crate::zones::{Load, Push, fill};

/// Three hosts for the replicas, and one to move to.
const HOSTS: usize = 4;
const TASKS_DEFAULT: u64 = 1_000_000;
const SECONDS_DEFAULT: u64 = 10;
/// How long an operation may take before the benchmark fails.
const STEP_MAX: Duration = Duration::from_secs(1_800);
/// A plain loop works and rests once in this time.
const LOOP_PERIOD: Duration = Duration::from_millis(10);

/// A part of the run.
struct Phase {
    span: Range<Instant>,
    /// How many cores the servers have used on average.
    cores: f64,
}

/// Runs the benchmark.
///
/// # Errors
/// If a push fails, the queue does not move, or the number of tasks is wrong.
pub(crate) async fn run(plan: &BenchOptions, source: &Source, program: &Path) -> Result<Vec<Sample>> {
    let Source::Child(dir, _) = source else {
        bail!("this benchmark starts its own hosts; leave out --target")
    };
    let mut cluster = Servers::new(dir, HOSTS, || Command::new(program))?;
    cluster.start().await?;
    let (client, queue) = (Client::connect(cluster.addresses())?, last_queue());
    let producers = vec![client.producer(&queue).build()?];
    let stored =
        fill(&BenchOptions { tasks: plan.tasks.or(Some(TASKS_DEFAULT)), ..plan.clone() }, &producers).await?;
    until_quiet(|| cpu_seconds(&cluster)).await;

    let (load, span) =
        (Load::start(plan, producers), Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT)));
    let before = phase(&cluster, "before", spin(0.0, span)).await?;
    let moving = phase(&cluster, "a replica moves", move_leader(&client, &queue)).await?;
    let like_moving = phase(&cluster, "a plain loop", spin(moving.cores - before.cores, span)).await?;
    let splitting = phase(&cluster, "buckets move", split(&client, &queue)).await?;
    let like_splitting = phase(&cluster, "a plain loop", spin(splitting.cores - before.cores, span)).await?;
    let pushes = load.stop().await?;
    cluster.check()?;
    let tasks = stored + pushes.len() as u64;
    check_count(&client, &queue, tasks).await?;

    let p99 = |phase: &Phase| phase.p99_outside_pause(&pushes);
    let mut samples = vec![before.sample("before", &pushes).detail("tasks_at_the_end", tasks as f64)];
    for (name, work, plain) in
        [("replica moves", moving, like_moving), ("buckets move", splitting, like_splitting)]
    {
        let sample = work.sample(name, &pushes).detail("p99_times_before", p99(&work) / p99(&before));
        samples.push(sample.detail("p99_times_plain_loop", p99(&work) / p99(&plain)));
        samples.push(plain.sample(&format!("loop like \"{name}\""), &pushes));
    }
    Ok(samples)
}

/// Returns the name of a queue in the last bucket, which moves whenever its shard is split.
fn last_queue() -> String {
    let mut names = (0..u16::MAX).map(|number| format!("z4-bench/split/{number}"));
    names.find(|name| BucketId::of_name(name).number() == BUCKETS - 1).expect("names reach all buckets")
}

async fn move_leader(client: &Client, queue: &str) -> Result<()> {
    let shard = client.get_shard(&client.get_queue(queue).await?.shard.to_string()).await?;
    let mut hosts = client.info().await?.members.into_iter().map(|host| host.id);
    let free = hosts.find(|host| shard.replicas.iter().all(|replica| replica.host != *host));
    client.move_replica(&shard.name, &shard.leader, &free.context("every host has a replica")?).await?;
    client.wait_for_shard(&shard.name, |_| {}).await?;
    Ok(())
}

async fn split(client: &Client, queue: &str) -> Result<()> {
    let new = client.split_shard(&client.get_queue(queue).await?.shard.to_string(), "half").await?;
    client.wait_for_shard(&new.name, |_| {}).await?;
    ensure!(client.get_queue(queue).await?.shard == new.id, "the queue has not moved");
    Ok(())
}

/// Keeps this many cores busy for `span`.
async fn spin(cores: f64, span: Duration) -> Result<()> {
    let end = Instant::now() + span;
    for _ in 0..cores.ceil() as usize {
        let busy = LOOP_PERIOD.mul_f64(cores / cores.ceil());
        std::thread::spawn(move || {
            while Instant::now() < end {
                let began = Instant::now();
                while began.elapsed() < busy {}
                std::thread::sleep(LOOP_PERIOD.saturating_sub(busy));
            }
        });
    }
    sleep(span).await;
    Ok(())
}

/// Lists all tasks, because a counter would survive a move even if rows were lost.
async fn check_count(client: &Client, queue: &str, pushed: u64) -> Result<()> {
    let (mut listed, mut next) = (0, Some(String::new()));
    while let Some(page_token) = next.filter(|_| listed <= pushed) {
        let page = client
            .list(ListTasks { queue: queue.into(), page_size: 1_000, page_token, ..ListTasks::default() })
            .await?;
        (listed, next) = (listed + page.items.len() as u64, page.next);
    }
    let counted = client.get_queue(queue).await?.waiting;
    ensure!(
        (counted, listed) == (pushed, pushed),
        "{pushed} tasks were pushed, but the queue counts {counted} and lists {listed}"
    );
    Ok(())
}

fn cpu_seconds(cluster: &Servers) -> f64 {
    cluster.pids().map(usage::cpu_seconds).sum()
}

async fn phase(cluster: &Servers, name: &str, work: impl Future<Output = Result<()>>) -> Result<Phase> {
    let (begin, cpu) = (Instant::now(), cpu_seconds(cluster));
    eprintln!("split: {name} …");
    timeout(STEP_MAX, work).await.context("the shard has not settled")??;
    Ok(Phase {
        span: begin..Instant::now(),
        cores: (cpu_seconds(cluster) - cpu) / begin.elapsed().as_secs_f64(),
    })
}

fn latencies<'p>(pushes: impl Iterator<Item = &'p Push>) -> Micros {
    let mut times = micros();
    pushes.for_each(|(_, took)| record(&mut times, *took));
    times
}

impl Phase {
    fn pushes<'p>(&self, all: &'p [Push]) -> impl Iterator<Item = &'p Push> {
        all.iter().filter(|(planned, _)| self.span.contains(planned))
    }

    /// Returns the longest time in which no push was confirmed.
    fn pause(&self, all: &[Push]) -> Range<Instant> {
        let mut confirmed: Vec<Instant> = self.pushes(all).map(|(planned, took)| *planned + *took).collect();
        confirmed.sort_unstable();
        let gaps = confirmed.windows(2).map(|pair| pair[0]..pair[1]);
        gaps.max_by_key(|gap| gap.end - gap.start).unwrap_or(self.span.clone())
    }

    /// Returns the p99 of the pushes that did not wait during the pause, milliseconds.
    fn p99_outside_pause(&self, all: &[Push]) -> f64 {
        let pause = self.pause(all);
        let outside = self
            .pushes(all)
            .filter(|(planned, took)| *planned + *took <= pause.start || *planned >= pause.end);
        latencies(outside).value_at_quantile(0.99) as f64 / 1e3
    }

    fn sample(&self, name: &str, all: &[Push]) -> Sample {
        let pause = self.pause(all);
        Sample::new(format!("split: {name}"), (self.span.end - self.span.start).as_secs_f64() * 1e3, "ms")
            .latency("intended send to confirmation, open loop", &latencies(self.pushes(all)))
            .detail("p99_outside_pause_ms", self.p99_outside_pause(all))
            .detail("longest_pause_ms", (pause.end - pause.start).as_secs_f64() * 1e3)
            .detail("server_cores", self.cores)
    }
}
