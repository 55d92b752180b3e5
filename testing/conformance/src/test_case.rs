//! One case with one client: starts its programs, and asks the cluster what has become of its tasks.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use serde_json::{Value, json};
use z4_client::{Client, NewTask, QueuePatch, QueueStats, RetryPolicy, StoredTask, TaskId, TaskState};
use z4_testkit::Servers;

use crate::cluster::Cluster;
use crate::languages::{Language, Tools};
use crate::program::{Bug, TIMEOUT_VARIABLE};
use crate::proxy::Proxy;
use crate::real_proxy::ProxyKind;
use crate::remote_program::{RemoteProgram, WAIT};

/// How many lines of the programs' log a failure shows.
const LOG_LINES_SHOWN: usize = 12;

/// See the documentation of the module.
pub(crate) struct TestCase<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) admin: &'a Client,
    pub(crate) tools: &'a Tools,
    pub(crate) language: Language,
    /// Its own queue. All other names that it uses begin with this one.
    pub(crate) queue: String,
    pub(crate) bug: Option<Bug>,
    /// The real proxy to use, in the cases that have one.
    pub(crate) proxy_kind: ProxyKind,
    number: usize,
}

impl<'a> TestCase<'a> {
    pub(crate) fn new(cluster: &'a Cluster, tools: &'a Tools, language: Language) -> Self {
        // Celery's queues are always below a namespace.
        let queue =
            if language == Language::Celery { "celery/soak".to_owned() } else { language.to_string() };
        let (admin, proxy_kind) = (&cluster.admin, ProxyKind::NginxHttp);
        Self { cluster, admin, tools, language, queue, bug: None, proxy_kind, number: cluster.enter() }
    }

    /// Creates a queue. It retries at once, and keeps all finished tasks.
    pub(crate) async fn create_queue(&self, name: &str) -> Result<()> {
        let pause = Duration::from_millis(10);
        let retry = RetryPolicy { initial: pause, max: pause, multiplier_percent: 100, jitter_percent: 0 };
        let settings = QueuePatch::new().retry(retry).retention(Duration::from_secs(3_600), None);
        self.admin.create_queue(name, settings).await?;
        Ok(())
    }

    /// Returns the command for a program. `target` is its URL without the scheme.
    pub(crate) fn command(&self, target: &str) -> Command {
        let mut command = self.tools.command(self.language);
        command.env("Z4_URL", format!("z4://{target}")).env(TIMEOUT_VARIABLE, "40000");
        if let Some(bug) = self.bug.and_then(|bug| bug.to_possible_value()) {
            command.args(["--bug", bug.get_name()]);
        }
        command
    }

    pub(crate) async fn start(&self, command: Command) -> Result<RemoteProgram> {
        RemoteProgram::start(command, &self.file("log")).await
    }

    /// Starts a program that knows all hosts.
    pub(crate) async fn program(&self) -> Result<RemoteProgram> {
        self.start(self.command(&self.cluster.addresses.join(","))).await
    }

    /// Starts a worker for the queue.
    pub(crate) async fn worker(&self, slots: usize) -> Result<RemoteProgram> {
        self.worker_at(&self.cluster.addresses.join(","), slots).await
    }

    pub(crate) async fn worker_at(&self, target: &str, slots: usize) -> Result<RemoteProgram> {
        let mut worker = self.start(self.command(target)).await?;
        worker.work(self.handler(slots)).await?;
        Ok(worker)
    }

    /// Starts a worker that loses its tasks after five seconds of silence, which is the least.
    pub(crate) async fn worker_with_short_leases(&self, slots: usize) -> Result<RemoteProgram> {
        let mut worker = self.program().await?;
        worker.work(json!({ "queues": [self.queue], "concurrency": slots, "lease_ms": 2_000 })).await?;
        Ok(worker)
    }

    /// Waits until the queue has this many workers.
    pub(crate) async fn workers_connect(&self, count: usize) -> Result<()> {
        let are_connected =
            async || self.admin.consumers(Some(&self.queue)).await.map(|list| list.consumers.len() == count);
        WAIT.until("the workers are connected", are_connected).await
    }

    pub(crate) fn handler(&self, slots: usize) -> Value {
        json!({ "queues": [self.queue], "concurrency": slots })
    }

    /// Starts a proxy in front of the first host.
    pub(crate) async fn proxy(&self) -> Result<Proxy> {
        Ok(Proxy::to(&self.cluster.addresses[0]).await?)
    }

    /// Makes a fault once for all clients, when all are ready for it.
    pub(crate) async fn fault(&self, make: impl AsyncFnOnce(&mut Servers) -> Result<()>) -> Result<()> {
        self.cluster.fault(self.number, make).await
    }

    /// Waits until the tests of all other clients have come this far, or have ended.
    pub(crate) async fn meet_others(&self) -> Result<()> {
        self.fault(async |_| Ok(())).await
    }

    /// Pushes a task with the runner's own client.
    pub(crate) async fn add(&self, task: NewTask) -> Result<TaskId> {
        Ok(self.admin.create(&self.queue, task).await?)
    }

    pub(crate) async fn add_all(&self, tasks: Vec<NewTask>) -> Result<Vec<TaskId>> {
        Ok(self.admin.create_batch(&self.queue, tasks).await?.into_iter().collect::<Result<_, _>>()?)
    }

    /// Waits until a task is as `holds` wants it, and returns it.
    pub(crate) async fn task(
        &self,
        id: TaskId,
        what: &str,
        holds: impl Fn(&StoredTask) -> bool,
    ) -> Result<StoredTask> {
        let look = async || {
            let task = self.admin.get(id).await?;
            ensure!(holds(&task), "{}", summary(&task));
            Ok(Some(task))
        };
        WAIT.until(&format!("task {id} {what}"), look).await
    }

    /// Waits until a task is done or dead, and checks which.
    pub(crate) async fn ends_as(&self, id: TaskId, state: TaskState) -> Result<StoredTask> {
        let task =
            self.task(id, "ends", |task| matches!(task.state, TaskState::Done | TaskState::Dead)).await?;
        ensure!(task.state == state, "task {id} should be {state:?}, but {}", summary(&task));
        Ok(task)
    }

    /// Waits until tasks are done, and checks that `worker` has run each once, and that none has failed.
    pub(crate) async fn done_once(&self, worker: &RemoteProgram, ids: &[TaskId]) -> Result<()> {
        for &id in ids {
            worker.begins(id).await?;
            let task = self.ends_as(id, TaskState::Done).await?;
            ensure!(task.failures == 0, "task {id} was blamed: {}", summary(&task));
            ensure!(worker.runs(id) == 1, "task {id} has run {} times: {}", worker.runs(id), summary(&task));
        }
        Ok(())
    }

    /// Checks that a worker takes a new task.
    pub(crate) async fn serves(&self, worker: &RemoteProgram) -> Result<()> {
        self.done_once(worker, &[self.add(NewTask::new("")).await?]).await
    }

    pub(crate) async fn stats(&self) -> Result<QueueStats> {
        Ok(self.admin.queue_stats(&self.queue).await?)
    }

    /// Waits until the counts of the queue are as `holds` wants them, and returns them.
    pub(crate) async fn counts(&self, what: &str, holds: impl Fn(&QueueStats) -> bool) -> Result<QueueStats> {
        let look = async || {
            let stats = self.stats().await?;
            ensure!(holds(&stats), "{stats:?}");
            Ok(Some(stats))
        };
        WAIT.until(what, look).await
    }

    /// Checks a latency limit if `CHECK_LATENCY=1`. It returns an error, because a panic would end all other cases.
    pub(crate) fn check_latency(&self, what: &str, elapsed: Duration, limit: Duration) -> Result<()> {
        ensure!(
            !z4_testkit::checks_latency() || elapsed < limit,
            "{what} took {elapsed:.1?}; the limit is {limit:?}"
        );
        Ok(())
    }

    /// Returns the path for a file of this test.
    pub(crate) fn file(&self, ending: &str) -> PathBuf {
        self.cluster.folder.join(format!("{}.{ending}", self.language))
    }

    /// Returns what all its programs have written to stderr.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.file("log")).unwrap_or_default()).into_owned()
    }

    pub(crate) fn log_tail(&self) -> String {
        let log = self.log();
        let skipped = log.lines().count().saturating_sub(LOG_LINES_SHOWN);
        log.lines().skip(skipped).map(|line| format!("\n    | {line:.300}")).collect()
    }
}

impl Drop for TestCase<'_> {
    fn drop(&mut self) {
        self.cluster.leave(self.number);
    }
}

/// Returns a task whose handler does `what`.
pub(crate) fn doing(what: &str) -> NewTask {
    NewTask::new("").metadata("do", what)
}

pub(crate) fn summary(task: &StoredTask) -> String {
    let StoredTask { state, deliveries, failures, interruptions, last_error, .. } = task;
    let counts = format!("{deliveries} deliveries, {failures} failures and {interruptions} interruptions");
    format!("it is {state:?} after {counts}; last error: {last_error:?}")
}
