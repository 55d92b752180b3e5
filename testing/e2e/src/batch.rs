//! One large batch over several shards, with failures, redrives, follow-ups and killed leaders (ADR-0058).
//!
//! The payload of a task is its number, which says what its handler does. The batch goes through three phases:
//! 1. Tasks are pushed and handled, while leaders are killed. The batch is closed after the last push.
//! 2. All have ended, and some are dead. Now there must be one callback for the end, and none for success.
//! 3. The batch is retried, and its leader is killed at once. It must succeed, with one callback for that.
//!
//! To see that no callback is early, we compare the time of its creation with that of the last handler. All processes
//! have the same clock.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use z4_client::{
    Batch, BatchState, Client, HandlerError, HandlerSuccess, ListTasks, NewBatch, NewTask, QueuePatch, Task,
    TaskId,
};
use z4_testkit::{Poller, Servers, TIMEOUT, say};

/// The queues of the tasks. The first is the home of the batch.
const QUEUES: [&str; 6] = ["parts/a", "parts/b", "parts/c", "parts/d", "parts/e", "parts/f"];
/// The queue of the follow-ups. Nobody pushes to it, so it has to join the batch by itself.
const FOLLOW_UPS: &str = "parts/follow-ups";
/// How many tasks one call pushes.
const PUSHED_TOGETHER: u64 = 500;
/// How many leaders are killed in the first phase.
const KILLS: u64 = 4;
/// Each look at the batch reads from all shards.
const WATCH: Poller = Poller::at_most(Duration::from_secs(900)).every(Duration::from_millis(100));

/// What the handlers know. Of a hundred tasks, one dies, one fails once, and ten have a follow-up.
#[derive(Default)]
struct Work {
    /// Whether the cause of the deaths is fixed.
    is_repaired: bool,
    /// The tasks whose handlers have succeeded. A task that was created twice has two ids.
    succeeded: BTreeSet<TaskId>,
    /// When a task has last succeeded for the first time, in milliseconds.
    last_success_ms: u128,
}

struct Run {
    servers: Servers,
    client: Client,
    batch: TaskId,
    work: Arc<Mutex<Work>>,
    began: Instant,
}

pub(crate) async fn run(programs: &Path, long: bool, more: &[String]) -> Result<()> {
    let usual = if long { 1_000_000 } else { 20_000 };
    let pushed: u64 =
        more.first().map_or(Ok(usual), |text| text.parse()).context("give a number of tasks")?;
    let pushed = pushed.max(1).next_multiple_of(PUSHED_TOGETHER * QUEUES.len() as u64);
    let total = pushed + pushed / 10;
    let dead = pushed / 100;

    let mut run = Run::start(programs).await?;
    let work = Arc::clone(&run.work);
    let consumer =
        QUEUES.into_iter().fold(run.client.consumer(FOLLOW_UPS), |builder, queue| builder.and(queue));
    let consumer =
        consumer.concurrency(512).run(move |task| std::future::ready(work.lock().handle(&task)))?;

    let pushing = push_and_close(run.client.clone(), run.batch, pushed);
    tokio::try_join!(pushing, run.kill_leaders(total))?;
    let failed = run.until("all tasks have ended", |batch| batch.state() == BatchState::Failed).await?;
    run.check(&failed, "ended", [total, total - dead, dead, 0]).await?;
    ensure!(run.client.get_queue("succeeded").await?.waiting == 0, "it has succeeded with dead tasks");

    run.work.lock().is_repaired = true;
    let leader = run.servers.leader_of(QUEUES[0]).await?;
    run.client.retry_batch(run.batch).await?;
    run.restart(leader).await?;
    let succeeded = run.until("the batch has finished", |batch| batch.finished_at.is_some()).await?;
    run.check(&succeeded, "succeeded", [total, total, 0, 0]).await?;
    consumer.drain().await?;

    // A new leader must not send the callbacks again.
    run.restart(run.servers.leader_of(QUEUES[0]).await?).await?;
    let mut acked = 0;
    for queue in QUEUES.into_iter().chain([FOLLOW_UPS]) {
        acked += run.client.queue_stats(queue).await?.acked_total;
    }
    ensure!(acked == total, "the queues count {acked} acks for {total} tasks");
    for queue in ["ended", "succeeded"] {
        let callbacks = run.client.get_queue(queue).await?.waiting;
        ensure!(callbacks == 1, "queue {queue} has {callbacks} callbacks");
    }

    say!("batch: {pushed} tasks and {} follow-ups, {dead} redriven; each callback came once", total - pushed);
    run.servers.check()
}

async fn push_and_close(client: Client, batch: TaskId, count: u64) -> Result<()> {
    for (first, queue) in (0..count).step_by(PUSHED_TOGETHER as usize).zip(QUEUES.into_iter().cycle()) {
        let tasks =
            (first..first + PUSHED_TOGETHER).map(|number| NewTask::new(number.to_string()).batch(batch));
        for created in client.create_batch(queue, tasks.collect()).await? {
            created?;
        }
    }
    Ok(client.close_batch(batch).await?)
}

impl Work {
    fn handle(&mut self, task: &Task) -> Result<HandlerSuccess, HandlerError> {
        let number: u64 = str::from_utf8(&task.payload)?.parse()?;
        if number % 100 == 1 && !self.is_repaired {
            return Err(HandlerError::new("it is broken").for_good());
        }
        if number % 100 == 2 && task.failures == 0 {
            return Err(HandlerError::new("bad luck").retry_in(Duration::from_millis(100)));
        }

        if self.succeeded.insert(task.id) {
            self.last_success_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis();
        }
        Ok(match task.batch().filter(|_| number % 10 == 3) {
            Some(batch) => HandlerSuccess::new().follow_up(FOLLOW_UPS, NewTask::new("0").batch(batch)),
            None => HandlerSuccess::new(),
        })
    }
}

impl Run {
    async fn start(programs: &Path) -> Result<Self> {
        let mut servers = Servers::new(&std::env::temp_dir(), 3, || Command::new(programs.join("z4")))?;
        for server in servers.iter_mut() {
            // The default cache would still be filling at the end, which looks like a leak.
            server.set("Z4_CACHE_BYTES", "16MiB");
        }
        servers.start().await?;
        let client = Client::builder(servers.addresses()).timeout(TIMEOUT).build()?;
        for queue in QUEUES.into_iter().chain(["ended", "succeeded"]) {
            client.create_queue(queue, QueuePatch::new()).await?;
        }

        let queues = client.list_queues_with_prefix("parts/", 0, "").await?.items;
        let shards = BTreeSet::from_iter(queues.iter().map(|queue| queue.shard)).len();
        ensure!(shards > 1, "all queues are in one shard");
        say!("batch: the tasks are in {shards} shards");

        let batch = NewBatch::new(QUEUES[0])
            .on_end("ended", NewTask::new(""))
            .on_success("succeeded", NewTask::new(""));
        let batch = client.open_batch(batch).await?;
        Ok(Self { servers, client, batch, work: Arc::default(), began: Instant::now() })
    }

    /// Reports after each tenth of the tasks. The kills come early, because a restart would hide growing memory.
    async fn kill_leaders(&mut self, total: u64) -> Result<()> {
        for tenth in 0..10 {
            self.until("the batch makes progress", |batch| batch.succeeded >= total * tenth / 10).await?;
            if (1..=KILLS).contains(&tenth) {
                self.restart(self.servers.leader_of(QUEUES[tenth as usize - 1]).await?).await?;
            }
        }
        Ok(())
    }

    async fn restart(&mut self, host: usize) -> Result<()> {
        let server = &mut self.servers[host];
        say!("batch: killing the leader {}", server.id);
        server.kill()?;
        server.start()?;
        server.serving(TIMEOUT).await
    }

    /// Waits until the batch is as `holds` says. Then prints its counts and the memory of the hosts.
    async fn until(&self, what: &str, holds: impl Fn(&Batch) -> bool) -> Result<Batch> {
        let look = async || {
            let batch = self.client.get_batch(self.batch).await?;
            ensure!(holds(&batch), "{batch:?}");
            Ok(Some(batch))
        };
        let batch = WATCH.until(what, look).await?;

        let memory: Vec<_> = self.servers.pids().map(own_memory_mib).collect::<Result<_>>()?;
        let seconds = self.began.elapsed().as_secs();
        let Batch { succeeded, open, dead, .. } = batch;
        say!(
            "batch: {seconds:>4} s, {succeeded:>7} succeeded, {open:>7} open, {dead:>5} dead; hosts: {memory:?} MiB"
        );
        Ok(batch)
    }

    /// Checks that the batch, its callback in `queue` and the handlers agree on the `expected` counts: all tasks, and
    /// those that have succeeded, are dead and were cancelled.
    async fn check(&self, batch: &Batch, queue: &str, expected: [u64; 4]) -> Result<()> {
        ensure!(
            [batch.total, batch.succeeded, batch.dead, batch.cancelled] == expected,
            "not {expected:?}: {batch:?}"
        );

        let list = ListTasks { queue: queue.into(), ..Default::default() };
        let first = async || self.client.list(list.clone()).await.map(|page| page.items.into_iter().next());
        let callback = Poller::at_most(TIMEOUT).until("the callback comes", first).await?;
        let label = |name| callback.metadata.get(&format!("z4.batch.{name}"))?.parse().ok();
        let counts = ["total", "succeeded", "dead", "cancelled"].map(label);
        ensure!(counts == expected.map(Some), "not {expected:?}: {:?}", callback.metadata);

        let work = self.work.lock();
        ensure!(
            work.succeeded.len() as u64 == batch.succeeded,
            "the handlers have done {} tasks",
            work.succeeded.len()
        );
        let delay = u128::from(callback.created_at.0).checked_sub(work.last_success_ms);
        let delay = delay.context("the callback was created before the last handler ran")?;
        say!("batch: the callback in queue {queue} was created {delay} ms after the last handler");
        Ok(())
    }
}

/// Returns the resident memory of a process, without its program and other mapped files.
fn own_memory_mib(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status
        .split_whitespace()
        .skip_while(|word| *word != "RssAnon:")
        .nth(1)
        .context("a host has ended")?;
    Ok(kib.parse::<u64>()? >> 10)
}
