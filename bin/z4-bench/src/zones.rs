//! Six hosts in three zones: what producers notice when hosts fail, and how soon the cluster heals.
//!
//! Tasks are pushed at a fixed rate all the time, with the client library, into queues of all shards. Meanwhile:
//!
//! 1. Every shard must have one voter in each zone.
//! 2. A host is killed and stays away. After the grace period, its replicas must be created again in the same zone.
//! 3. The host returns. It must delete the replicas that were replaced.
//! 4. Both hosts of a zone are killed. Pushes must go on.
//!
//! No push may fail, and in the end the queues must have exactly the tasks that were pushed. The latency of a push
//! counts from the time for which it was planned, and belongs to the phase in which that time lies.
//!
//! # Caveats
//! - All hosts share this machine's cores and disk, so copying a replica slows down hosts that take no part in it.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use tokio::sync::mpsc;
use tokio::time::sleep;
use z4_client::{Client, Info, NewTask, Producer, ReplicaRole, ShardPlacement};
use z4_local_cluster::{Poller, Servers};

use crate::BenchOptions;
use crate::report::{Micros, Sample, micros, record};
use crate::target::{Source, until_quiet};
use crate::usage;

/// The zone of each host. Neighbours share one, so that placing replicas in the order of the hosts would be wrong.
const ZONES: [&str; 6] = ["a", "a", "b", "b", "c", "c"];
/// Enough queues that every task shard has some.
const QUEUES: u64 = 16;
const TASKS_DEFAULT: u64 = 200_000;
const SECONDS_DEFAULT: u64 = 5;
/// The grace period. The default of five minutes would only make the benchmark longer.
const GRACE: Duration = Duration::from_secs(5);
/// How long each step may take before the benchmark fails.
const STEP_MAX: Duration = Duration::from_secs(120);
/// A push that takes this long has waited for more than a new leader, so the benchmark fails.
const PUSH_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A part of the run, with its name.
type Phase = (&'static str, Range<Instant>);
/// When a push was planned, and how much later it was confirmed.
pub(super) type Push = (Instant, Duration);

/// Runs the benchmark.
///
/// # Errors
/// If a push fails, tasks are missing, or replicas do not get to where they belong.
pub(crate) async fn run(plan: &BenchOptions, source: &Source, program: &Path) -> Result<Vec<Sample>> {
    let Source::Child(dir, _) = source else {
        bail!("this benchmark kills its own hosts; leave out --target")
    };
    let mut cluster = Servers::new(dir, ZONES.len(), || Command::new(program))?;
    cluster
        .iter_mut()
        .zip(ZONES)
        .for_each(|(server, zone)| server.set("Z4_HOST_TAGS", format!("zone={zone}")));
    cluster.iter_mut().for_each(|server| server.set("Z4_REPLICATION", "3"));
    cluster.start().await?;
    let client = Client::connect(cluster.addresses())?;
    client.set_grace(GRACE).await?;
    time_when("every shard has one voter in each zone", async || is_spread(&client).await).await?;
    let producers = (0..QUEUES).map(|number| client.producer(queue(number)).build());
    let producers = producers.collect::<Result<Vec<_>, _>>()?;
    let stored = fill(plan, &producers).await?;
    until_quiet(|| cluster.pids().map(usage::cpu_seconds).sum::<f64>() / ZONES.len() as f64).await;

    let load = Load::start(plan, producers);
    let span = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
    let mut phases = vec![("all hosts up", pass(span).await)];
    phases.extend(lose_host(&mut cluster, &client).await?);
    phases.push(lose_zone(&mut cluster, span).await?);
    let pushes = load.stop().await?;
    cluster.check()?;
    check_count(&client, stored + pushes.len() as u64).await?;
    let longest = pushes.iter().map(|push| push.1).max().unwrap_or_default();
    ensure!(longest < PUSH_MAX, "a push took {longest:?}, which is much longer than an election");
    Ok(samples(&phases, &pushes))
}

/// Kills a host that leads a task shard, waits until its replicas are replaced, and starts it again.
async fn lose_host(cluster: &mut Servers, client: &Client) -> Result<[Phase; 3]> {
    let victim = cluster.leader_of(&queue(0)).await?;
    let (name, killed) = (cluster[victim].id.clone(), Instant::now());
    cluster[victim].kill()?;
    let is = async |liveness: &str| -> Result<bool> {
        Ok(client
            .cluster_info()
            .await?
            .members
            .iter()
            .any(|host| host.id == name && host.liveness == liveness))
    };
    let lost = time_when("the grace period ends", async || is("lost").await).await?;
    let healed = time_when("the replicas are replaced", async || is_spread(client).await).await?;
    cluster[victim].start()?;
    cluster[victim].serving(STEP_MAX).await?;
    let itself = Client::builder([cluster[victim].service.address()]).fail_fast(true).build()?;
    let is_tidy = async || {
        Ok(is("up").await?
            && is_spread(client).await?
            && !has_surplus(&itself.info().await?, &client.list_shards().await?))
    };
    let tidy = time_when("the host deletes its old replicas", is_tidy).await?;
    Ok([
        ("kill to end of grace", killed..lost),
        ("replacing replicas", lost..healed),
        ("host returns", healed..tidy),
    ])
}

/// Kills all hosts in the zone of a leader.
async fn lose_zone(cluster: &mut Servers, span: Duration) -> Result<Phase> {
    let zone = ZONES[cluster.leader_of(&queue(0)).await?];
    let killed = Instant::now();
    (0..ZONES.len()).filter(|host| ZONES[*host] == zone).try_for_each(|host| cluster[host].kill())?;
    Ok(("zone killed", killed..pass(span).await.end))
}

/// Returns whether nothing moves, and every shard has exactly one working voter in each zone.
async fn is_spread(client: &Client) -> Result<bool> {
    let (hosts, shards) = (client.cluster_info().await?.members, client.list_shards().await?);
    let zone = |name: &str| Some(hosts.iter().find(|host| host.id == name)?.tags.get("zone")?.as_str());
    Ok(shards.iter().all(|shard| {
        let voters = shard.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter);
        let mut zones: Vec<_> =
            voters.map(|voter| zone(&voter.host).filter(|_| voter.state == "ok")).collect();
        zones.sort_unstable();
        shard.settled && zones == [Some("a"), Some("b"), Some("c")]
    }))
}

/// Returns whether a host runs a replica that the registry does not list.
fn has_surplus(host: &Info, shards: &[ShardPlacement]) -> bool {
    let is_listed = |id| shards.iter().flat_map(|shard| &shard.replicas).any(|replica| replica.id == id);
    host.shards.iter().any(|shard| !is_listed(shard.replica))
}

/// Pushes the tasks that have to be copied later, and returns their number.
pub(super) async fn fill(plan: &BenchOptions, producers: &[Producer]) -> Result<u64> {
    let (batches, task) =
        (plan.tasks.unwrap_or(TASKS_DEFAULT).div_ceil(plan.batch.into()), NewTask::new(plan.value()));
    for (_, producer) in (0..batches).zip(producers.iter().cycle()) {
        for pushed in producer.push_batch(vec![task.clone(); plan.batch as usize]).await {
            pushed?;
        }
    }
    Ok(batches * u64::from(plan.batch))
}

async fn check_count(client: &Client, pushed: u64) -> Result<()> {
    let mut found = 0;
    for number in 0..QUEUES {
        found += client.get_queue(&queue(number)).await?.waiting;
    }
    ensure!(found == pushed, "{pushed} tasks were pushed, but the queues have {found}");
    Ok(())
}

/// Returns how long each phase took, and the latency of its pushes. They are compared with the first phase.
fn samples(phases: &[Phase], pushes: &[Push]) -> Vec<Sample> {
    let latencies = |span: &Range<Instant>| {
        let mut times = micros();
        pushes
            .iter()
            .filter(|(planned, _)| span.contains(planned))
            .for_each(|(_, took)| record(&mut times, *took));
        times
    };
    let p99 = |times: &Micros| times.value_at_quantile(0.99) as f64;
    let before = p99(&latencies(&phases[0].1));
    let sample = |(name, span): &Phase| {
        let times = latencies(span);
        Sample::new(format!("zones: {name}"), (span.end - span.start).as_secs_f64() * 1e3, "ms")
            .latency("intended send to confirmation, open loop", &times)
            .detail("p99_times_before", p99(&times) / before)
    };
    phases.iter().map(sample).collect()
}

fn queue(number: u64) -> String {
    format!("z4-bench/zones/{number}")
}

async fn pass(span: Duration) -> Range<Instant> {
    let begin = Instant::now();
    sleep(span).await;
    begin..Instant::now()
}

/// Waits until `holds` is true, and returns that time.
async fn time_when(what: &str, holds: impl AsyncFnMut() -> Result<bool>) -> Result<Instant> {
    Poller::at_most(STEP_MAX).every(POLL_INTERVAL).until(what, holds).await.map(|()| Instant::now())
}

/// Pushes single tasks at a fixed rate, whether or not earlier ones were answered, until it is stopped or dropped.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    /// Bounded by the rate times the length of the benchmark.
    answers: mpsc::UnboundedReceiver<Result<Push, z4_client::Error>>,
}

impl Load {
    pub(super) fn start(plan: &BenchOptions, producers: Vec<Producer>) -> Self {
        let (stop, (sender, answers)) = (Arc::new(AtomicBool::new(false)), mpsc::unbounded_channel());
        let (stopped, runtime) = (Arc::clone(&stop), tokio::runtime::Handle::current());
        let (gap, task) = (Duration::from_nanos(1_000_000_000 / plan.rate), NewTask::new(plan.value()));
        // Uses a thread, because the runtime's timers are only accurate to a millisecond.
        std::thread::spawn(move || {
            let mut planned = Instant::now();
            for producer in producers.into_iter().cycle() {
                planned += gap;
                std::thread::sleep(planned.saturating_duration_since(Instant::now()));
                if stopped.load(Relaxed) || sender.is_closed() {
                    return;
                }
                let (task, sender) = (task.clone(), sender.clone());
                runtime.spawn(async move {
                    drop(sender.send(producer.push(task).await.map(|_| (planned, planned.elapsed()))));
                });
            }
        });
        Self { stop, answers }
    }

    /// Waits for the last answers, and returns all pushes.
    pub(super) async fn stop(mut self) -> Result<Vec<Push>> {
        self.stop.store(true, Relaxed);
        let mut pushes = Vec::new();
        while let Some(answer) = self.answers.recv().await {
            pushes.push(answer.map_err(|error| anyhow!("a push failed: {error}"))?);
        }
        Ok(pushes)
    }
}
