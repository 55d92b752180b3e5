//! Creates millions of tasks for next month as fast as possible; then kills the server with kill -9 and measures how it
//! recovers.
//!
//! The tasks are due at random times within 30 days, which is the hard case for a tree on disk. The rate of the first
//! seconds is reported separately: at first, tasks go only to memory and the log, but in the long run the base has to
//! keep up.
//!
//! With `--seconds`, some tasks from all over the backlog come due that long after the start (`sustained/due.rs`).
//!
//! # Not here
//! - Restarting a host that was already running: only our own server is killed.

mod due;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use z4_client::{Client, ListTasks, TaskId};
use z4_env::{Rng as _, SeededRng};

use crate::load_streams::{Batch, Producer, PushedStats};
use crate::report::{Micros, Sample, micros, record};
use crate::target::Target;
use crate::usage::{disk_bytes, memory};
use crate::wire::{self, ID_BYTES};
use crate::{BenchOptions, throughput};
use due::Due;

const TASKS_DEFAULT: u64 = 5_000_000;
/// Length of the first phase, whose rate is reported separately.
const BURST: Duration = Duration::from_secs(5);
const LOOKS_PER_SECOND: u32 = 20;
/// How often the progress is shown.
const PROGRESS_SECONDS: u32 = 10;
const DAY_MS: u64 = 24 * 3_600 * 1_000;
/// The first task is due in 30 days, the last one in 60.
const DUE_FROM_MS: u64 = 30 * DAY_MS;
const DUE_OVER_MS: u64 = 30 * DAY_MS;
/// How many tasks are looked up after the restart, and how many others are cancelled.
const LOOKUPS: usize = 2_000;
/// Seed for due times and for the choice of ids, so that every run has the same load.
const SEED: u64 = 0x5eed;
const MIB: f64 = 1_048_576.0;

/// Creates millions of delayed tasks. If this program has started the server, also kills and restarts it, and then
/// looks up some of the tasks.
///
/// # Errors
/// If a call is refused, a stream breaks, or tasks are missing.
pub(crate) async fn run(plan: &BenchOptions, target: &mut Target) -> Result<Vec<Sample>> {
    let queue = target.queue("sustained").await?;
    let total = plan.tasks.unwrap_or(TASKS_DEFAULT);
    let due = plan.seconds.map(|seconds| Arc::new(Due::new(total / 2, seconds)));
    let (mut samples, pushed) = create(plan, target, &queue, total, due.as_ref()).await?;
    let mut ids = pushed.samples;
    let mut rng = SeededRng::new(SEED);
    for last in (1..ids.len()).rev() {
        ids.swap(last, usize::try_from(rng.below(last as u64 + 1)).expect("an index"));
    }
    let ids = ids.iter().map(parse).collect::<Result<Vec<_>>>()?;
    if target.child().is_some() {
        samples.push(restart(target, ids[0]).await?);
    }
    let client = target.client()?;
    let waiting = client.get_queue(&queue).await?.waiting;
    ensure!(waiting == pushed.tasks, "{waiting} tasks are there, {} were acknowledged", pushed.tasks);
    let (gets, cancels) = ids.split_at(ids.len() / 2);
    samples.push(look(&client, &gets[..gets.len().min(LOOKUPS)]).await?);
    samples.push(list(&client, &queue).await?);
    samples.push(cancel(&client, &cancels[..cancels.len().min(LOOKUPS)]).await?);
    if let Some(due) = due {
        samples.extend(due.measure(plan, target, &queue).await?);
    }
    Ok(samples)
}

/// Parses a task id.
pub(super) fn parse(id: &[u8; ID_BYTES]) -> Result<TaskId> {
    Ok(std::str::from_utf8(id)?.parse()?)
}

/// Creates the tasks as fast as possible.
///
/// # Errors
/// If a call is refused or a stream breaks.
pub(super) async fn create(
    plan: &BenchOptions,
    target: &mut Target,
    queue: &str,
    total: u64,
    due: Option<&Arc<Due>>,
) -> Result<(Vec<Sample>, PushedStats)> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let first_ms = u64::try_from(now).context("a clock past all time")? + DUE_FROM_MS;
    let (left, progress) = (Arc::new(AtomicU64::new(total)), Arc::new(AtomicU64::new(0)));
    let channels = target.channels(plan.producers).await?;
    let (begin, cpu) = (Instant::now(), target.cpu_seconds());
    let mut producers = Vec::new();
    for (name, channel) in channels.into_iter().enumerate() {
        let (left, body, payload, batch) =
            (Arc::clone(&left), wire::push_body(queue, &[]), vec![b'x'; plan.payload], u64::from(plan.batch));
        let mut rng = SeededRng::new(SEED).fork(name as u64 + 1);
        let (due, unique) = (due.cloned(), plan.unique);
        let frame = move || {
            let take = |left: u64| (left > 0).then(|| left - left.min(batch));
            let before = left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
            let count = before.min(batch);
            let (mut fresh, mut scratch) =
                (Vec::with_capacity(count as usize * (payload.len() + 24)), Vec::new());
            for nth in 0..count {
                // Tasks at even positions may be cancelled later.
                let soon = due.as_ref().filter(|_| nth % 2 == 1);
                let at = soon.and_then(|due| due.time_of((before - nth) / 2, &mut rng));
                let at = at.unwrap_or_else(|| first_ms + rng.below(DUE_OVER_MS));
                wire::put_keyed(
                    &mut fresh,
                    &mut scratch,
                    &payload,
                    Some(at),
                    unique.then(|| rng.below(u64::MAX)),
                );
            }
            Some(Batch { count: u32::try_from(count).expect("a batch"), fresh, body: body.clone() })
        };
        let progress = Arc::clone(&progress);
        let producer = Producer { channel, window: plan.window, gate: None, progress, sample: true };
        producers.push(tokio::spawn(producer.run(plan.batch, frame)));
    }
    let over = Arc::new(AtomicBool::new(false));
    let watcher = tokio::spawn(watch_rate(begin, total, Arc::clone(&progress), Arc::clone(&over)));
    let pushed = throughput::join(producers).await;
    let elapsed = begin.elapsed().as_secs_f64();
    over.store(true, Ordering::Relaxed);
    let (pushed, watched) = (pushed.context("sustained")?, watcher.await?);
    let mut sample = Sample::new("sustained create", pushed.tasks as f64 / elapsed, "tasks/s")
        .latency("frame sent to OK", &pushed.latency)
        .detail("tasks", pushed.tasks as f64)
        .detail("burst_tasks_per_s", watched.burst.unwrap_or(pushed.tasks as f64 / elapsed))
        .detail("slowest_second_tasks", watched.slowest.unwrap_or(pushed.tasks) as f64)
        .detail("last_tenth_times_first", watched.last_tenth_times_first(elapsed))
        .detail("refused_frames", pushed.refusals as f64)
        .detail("server_cpu_s_per_million", (target.cpu_seconds() - cpu) * 1e6 / pushed.tasks as f64);
    if let Some(child) = target.child() {
        let pid = child.pid().context("the server is running")?;
        let memory = memory(pid);
        sample = sample
            .detail("written_bytes_per_task", written_bytes(pid) as f64 / pushed.tasks as f64)
            .detail("rss_mib", memory.now as f64 / MIB)
            .detail("rss_peak_mib", memory.peak as f64 / MIB);
    }
    if let Some(folder) = target.folder() {
        sample = sample.detail("disk_bytes_per_task", disk_bytes(folder) as f64 / pushed.tasks as f64);
    }
    Ok((vec![sample], pushed))
}

/// How the rate of new tasks changed during the benchmark.
#[derive(Debug, Default)]
struct Watched {
    /// Tasks per second during the first phase, if the run was long enough.
    burst: Option<f64>,
    /// Number of tasks in the slowest second.
    slowest: Option<u64>,
    /// After how many seconds each tenth of the tasks was there. The last one may be missing.
    tenths: Vec<f64>,
}

impl Watched {
    /// Returns the rate of the last tenth of the tasks, divided by that of the first.
    fn last_tenth_times_first(&self, elapsed: f64) -> f64 {
        self.tenths.get(8).map_or(1.0, |ninth| self.tenths[0] / (elapsed - ninth))
    }
}

/// Follows the number of tasks, and shows the progress.
async fn watch_rate(begin: Instant, total: u64, progress: Arc<AtomicU64>, over: Arc<AtomicBool>) -> Watched {
    let (mut watched, mut last) = (Watched::default(), 0);
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / LOOKS_PER_SECOND);
    for tick in 0u32.. {
        ticks.tick().await;
        if over.load(Ordering::Relaxed) {
            break;
        }
        let (done, elapsed) = (progress.load(Ordering::Relaxed), begin.elapsed());
        while (watched.tenths.len() as u64) < done * 10 / total.max(1) {
            watched.tenths.push(elapsed.as_secs_f64());
        }
        if tick == 0 || !tick.is_multiple_of(LOOKS_PER_SECOND) {
            continue;
        }
        if tick.is_multiple_of(PROGRESS_SECONDS * LOOKS_PER_SECOND) {
            eprintln!("sustained: {done} of {total} tasks, {} in the last second", done - last);
        }
        watched.slowest = Some(watched.slowest.unwrap_or(u64::MAX).min(done - last));
        last = done;
        if watched.burst.is_none() && elapsed >= BURST {
            watched.burst = Some(done as f64 / elapsed.as_secs_f64());
        }
    }
    watched
}

/// Returns how many bytes a process has sent to the disk, or 0 if the system does not tell.
fn written_bytes(pid: u32) -> u64 {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).unwrap_or(0)
}

async fn restart(target: &mut Target, known: TaskId) -> Result<Sample> {
    let begin = Instant::now();
    target.kill_and_restart().await?;
    target.client()?.get(known).await.context("a task that was acknowledged before the kill")?;
    let seconds = begin.elapsed().as_secs_f64();
    let memory = memory(target.child().and_then(|child| child.pid()).context("it was just started")?);
    Ok(Sample::new("restart after kill -9", seconds, "s to serving")
        .detail("rss_mib", memory.now as f64 / MIB)
        .detail("rss_peak_mib", memory.peak as f64 / MIB))
}

async fn look(client: &Client, ids: &[TaskId]) -> Result<Sample> {
    let mut times = micros();
    let begin = Instant::now();
    for id in ids {
        let since = Instant::now();
        let task = client.get(*id).await.with_context(|| format!("task {id}, which was acknowledged"))?;
        record(&mut times, since.elapsed());
        ensure!(task.id == *id, "asked for {id}, got {}", task.id);
    }
    Ok(finished("get by id, x1", begin, &times))
}

async fn list(client: &Client, queue: &str) -> Result<Sample> {
    let (mut times, begin, mut next) = (micros(), Instant::now(), Some(String::new()));
    while let Some(page_token) = next.filter(|_| times.len() < 500) {
        let since = Instant::now();
        let page = ListTasks { queue: queue.into(), page_size: 100, page_token, ..ListTasks::default() };
        next = client.list(page).await?.next;
        record(&mut times, since.elapsed());
    }
    Ok(finished("list, pages of 100", begin, &times))
}

async fn cancel(client: &Client, ids: &[TaskId]) -> Result<Sample> {
    let mut times = micros();
    let begin = Instant::now();
    for id in ids {
        let since = Instant::now();
        for answer in client.cancel(&[*id]).await? {
            answer.with_context(|| format!("cancel of {id}, which was acknowledged"))?;
        }
        record(&mut times, since.elapsed());
    }
    Ok(finished("cancel by id, x1", begin, &times))
}

fn finished(name: &str, begin: Instant, times: &Micros) -> Sample {
    Sample::new(name, times.len() as f64 / begin.elapsed().as_secs_f64(), "calls/s")
        .latency("call to answer", times)
}
