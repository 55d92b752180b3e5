//! Supervises the background jobs of a host, so that none fails silently.
//!
//! A client sees the error of its call. Nobody sees the error of a background job, and tokio drops a task that panics
//! without telling anyone. So every job runs under a [`JobMonitor`], which backs off after a failure, restarts the job
//! after an error or a panic, and gives its log lines a span.
//!
//! Most failures end with the next election, so they are reported in two stages:
//!
//! | the job | log | `z4t status` |
//! |---|---|---|
//! | has failed | info | |
//! | still fails five seconds later | warning | until it succeeds or ends |
//! | has panicked | error | for an hour |
//!
//! A host can run thousands of jobs with the same name, one for each bucket or queue. They share one warning and one
//! rate limit for the log.
//!
//! # Invariants
//! - A panic's message may quote a payload, so it goes only to the host's own log.
//! # Caveats
//! - A job that hangs reports nothing. Its steps need timeouts.
//!
//! Sources: ADR-0078.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument as _, Span};
use z4_net::Backoff;
use z4_types::{BucketId, Failure, HostId, QueueName, ShardId, cut, panic_message};

/// The default back-off. Its maximum is short, because it delays the recovery from every outage.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest pause after repeated panics. The panic hook logs each of them, without a rate limit.
const PANIC_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Failures that end sooner are caused by an election or a restart, and need no operator.
const WARN_AFTER: Duration = Duration::from_secs(5);
const PANIC_SHOWN_FOR: Duration = Duration::from_secs(3_600);
/// How often the jobs with one name may log each kind of event.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// A long poll that has not failed within this time is working.
const LONG_POLL_GRACE: Duration = Duration::from_secs(1);
const ERROR_BYTES_MAX: usize = 1_000;

/// Names a job for the log and for `status`, and sets its back-off.
#[derive(Debug, Clone)]
pub struct JobSpec {
    name: &'static str,
    shard: Option<ShardId>,
    bucket: Option<BucketId>,
    queue: Option<QueueName>,
    backoff: Backoff,
    has_own_warning: bool,
}

/// What a job returns: `()` or `Ok` if it is finished, or an error if it must be restarted.
pub trait JobResult {
    /// Converts the value to a result.
    fn into_result(self) -> Result<(), Failure>;
}

/// The health of all background jobs of a host. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Supervisor(Arc<Shared>);

/// Runs one job, and takes its reports. The job's warning ends when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct JobMonitor(Arc<Job>);

#[derive(Debug)]
struct Shared {
    host: HostId,
    next_id: AtomicU64,
    groups: Mutex<BTreeMap<&'static str, JobGroup>>,
}

#[derive(Debug)]
struct Job {
    supervisor: Supervisor,
    id: u64,
    spec: JobSpec,
    span: Span,
    /// Failures since the last success. A healthy job touches nothing else.
    failures: AtomicU32,
}

/// The jobs with one name.
#[derive(Debug, Default)]
struct JobGroup {
    failing: BTreeMap<u64, FailureStreak>,
    last_panic: Option<(JobSpec, Instant)>,
    logged_at: BTreeMap<JobEvent, Instant>,
}

#[derive(Debug)]
struct FailureStreak {
    spec: JobSpec,
    since: Instant,
    /// The latest error, once the streak has lasted for [`WARN_AFTER`].
    lasting_error: Option<String>,
    /// Whether the log has mentioned the streak, and so should also mention its end.
    is_logged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum JobEvent {
    Failed,
    KeepsFailing,
    Blocked,
    Panicked,
}

impl JobSpec {
    /// Describes a job with the default back-off.
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            shard: None,
            bucket: None,
            queue: None,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            has_own_warning: false,
        }
    }

    /// Names the shard that the job works for.
    #[must_use]
    pub fn shard(self, shard: ShardId) -> Self {
        Self { shard: Some(shard), ..self }
    }

    /// Names the bucket that the job works for.
    #[must_use]
    pub fn bucket(self, bucket: BucketId) -> Self {
        Self { bucket: Some(bucket), ..self }
    }

    /// Names the queue that the job works for.
    #[must_use]
    pub fn queue(self, queue: QueueName) -> Self {
        Self { queue: Some(queue), ..self }
    }

    /// Sets the pause after the first failure, and the limit up to which it doubles.
    #[must_use]
    pub fn backoff(self, pause_min: Duration, pause_max: Duration) -> Self {
        Self { backoff: Backoff::new(pause_min, pause_max), ..self }
    }

    /// Keeps the job's errors out of `status`, because it has a more specific warning. Panics are still shown.
    #[must_use]
    pub fn with_own_warning(self) -> Self {
        Self { has_own_warning: true, ..self }
    }
}

impl Supervisor {
    pub(crate) fn new(host: HostId) -> Self {
        Self(Arc::new(Shared { host, next_id: AtomicU64::new(0), groups: Mutex::default() }))
    }

    /// Returns the monitor for a new job.
    #[must_use]
    pub fn monitor(&self, spec: JobSpec) -> JobMonitor {
        let span = tracing::info_span!(
            parent: None,
            "job",
            job = spec.name,
            shard = spec.shard.map(|shard| shard.0),
            bucket = spec.bucket.map(|bucket| bucket.number()),
            queue = spec.queue.as_ref().map(tracing::field::display),
        );
        let id = self.0.next_id.fetch_add(1, Relaxed);
        JobMonitor(Arc::new(Job { supervisor: self.clone(), id, spec, span, failures: AtomicU32::new(0) }))
    }

    /// Runs the job that `start` returns until it is finished, and restarts it after an error or a panic. Dropping the
    /// future stops the job.
    pub fn run<Run>(
        &self,
        spec: JobSpec,
        start: impl Fn(JobMonitor) -> Run + Send + 'static,
    ) -> BoxFuture<'static, ()>
    where
        Run: Future<Output: JobResult> + Send + 'static,
    {
        // Boxed, so that the restart loop and tokio's task are compiled only once.
        Box::pin(self.monitor(spec).restart_loop(Box::new(move |monitor| {
            let run = start(monitor);
            Box::pin(async move { run.await.into_result() })
        })))
    }

    /// Runs work that its caller repeats anyway. A panic is reported, and ends only this run.
    pub(crate) async fn run_once(&self, name: &'static str, work: impl Future<Output = ()>) {
        self.monitor(JobSpec::new(name)).catch_panic(work).await;
    }

    /// Returns the warnings for `status`. They have no durations, so that two reports from one host can be merged.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let host = &self.0.host;
        let mut warnings = Vec::new();
        for group in self.0.groups.lock().values() {
            let shown = group.failing.values().filter(|streak| !streak.spec.has_own_warning);
            let mut lasting = shown.filter_map(|streak| Some((&streak.spec, streak.lasting_error.as_ref()?)));
            if let Some((spec, error)) = lasting.next() {
                let others = match lasting.count() {
                    0 => String::new(),
                    count => format!(" (and {count} more like it)"),
                };
                warnings.push(format!("on host {host}, {spec}{others} keeps failing: {error}"));
            }

            if let Some((spec, _)) =
                group.last_panic.as_ref().filter(|(_, at)| at.elapsed() < PANIC_SHOWN_FOR)
            {
                warnings.push(format!(
                    "on host {host}, {spec} hit a bug in z4 and was restarted; report it with the host's log"
                ));
            }
        }
        warnings
    }
}

type StartJob = Box<dyn FnMut(JobMonitor) -> BoxFuture<'static, Result<(), Failure>> + Send>;

impl JobMonitor {
    /// Reports that the job has made progress, or has nothing to do. This ends its back-off and its warning.
    pub fn succeeded(&self) {
        self.0.end_streak("a background job has recovered");
    }

    /// Reports a failure, and waits until the job should try again.
    pub async fn failed(&self, error: &(dyn Display + Sync)) {
        sleep(self.record_failure(error)).await;
    }

    /// Reports a failure, and returns the back-off. This is for a job that has other work to do in the meantime.
    pub fn record_failure(&self, error: &dyn Display) -> Duration {
        let Job { id, spec, span, .. } = &*self.0;
        let earlier = self.0.failures.fetch_add(1, Relaxed);
        // An error can quote a client's input, and is shown in terminals.
        let error = cut(&error.to_string(), ERROR_BYTES_MAX).replace(char::is_control, " ");

        self.0.with_group(|group| {
            let before = group.failing.remove(id);
            let since = before.as_ref().map_or_else(Instant::now, |streak| streak.since);
            let is_lasting = since.elapsed() >= WARN_AFTER;

            let logs = group.may_log(if is_lasting { JobEvent::KeepsFailing } else { JobEvent::Failed });
            let _entered = span.enter();
            if logs && is_lasting {
                let seconds = since.elapsed().as_secs();
                let failing_jobs = group.failing.len() + 1;
                tracing::warn!(error, seconds, failing_jobs, "a background job keeps failing");
            } else if logs {
                tracing::info!(error, "a background job failed and will retry");
            }

            let is_logged = logs || before.is_some_and(|streak| streak.is_logged);
            let lasting_error = is_lasting.then_some(error);
            group.failing.insert(*id, FailureStreak { spec: spec.clone(), since, lasting_error, is_logged });
        });
        spec.backoff.pause_after(earlier)
    }

    /// Logs that some of the job's work waits for a user, for example for room in a full queue. That is no failure.
    pub fn blocked(&self, reason: &dyn Display) {
        if self.0.with_group(|group| group.may_log(JobEvent::Blocked)) {
            self.0.span.in_scope(|| tracing::info!(%reason, "a background job is blocked"));
        }
    }

    /// Returns whether the job has failed since its last success.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.0.failures.load(Relaxed) > 0
    }

    /// Awaits a long poll that either fails at once or waits for work. Waiting counts as a success, or an idle job
    /// would keep its warning.
    pub async fn wait_for_work<T>(&self, poll: impl Future<Output = T>) -> T {
        let mut poll = pin!(poll);
        if self.is_failing() {
            match timeout(LONG_POLL_GRACE, &mut poll).await {
                Ok(answer) => return answer,
                Err(_) => self.succeeded(),
            }
        }
        poll.await
    }

    async fn restart_loop(self, mut start: StartJob) {
        let mut panic_backoff = Backoff::new(PAUSE_MIN, PANIC_PAUSE_MAX);
        loop {
            let began = Instant::now();
            // `start` can panic too, before it returns its future.
            let run = async { start(self.clone()).await };
            match self.catch_panic(run).await {
                Some(Ok(())) => return self.succeeded(),
                Some(Err(failure)) => self.failed(&failure).await,
                None => {
                    // A job can succeed at something before each panic, so only time resets this back-off.
                    if began.elapsed() >= PANIC_PAUSE_MAX {
                        panic_backoff.reset();
                    }
                    sleep(panic_backoff.next_pause()).await;
                }
            }
        }
    }

    /// Runs `work` in the job's span. Returns `None` if it panics.
    async fn catch_panic<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let guarded = poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx))) {
            Ok(poll) => poll.map(Some),
            Err(panic) => {
                self.0.panicked(panic_message(&*panic));
                Poll::Ready(None)
            }
        });
        guarded.instrument(self.0.span.clone()).await
    }
}

impl Job {
    fn panicked(&self, panic: &str) {
        self.with_group(|group| {
            group.last_panic = Some((self.spec.clone(), Instant::now()));
            if group.may_log(JobEvent::Panicked) {
                tracing::error!(panic, "a background job panicked and will be restarted");
            }
        });
    }

    fn end_streak(&self, how: &str) {
        let failures = self.failures.swap(0, Relaxed);
        if failures == 0 {
            return;
        }

        let streak = self.with_group(|group| group.failing.remove(&self.id));
        if let Some(streak) = streak.filter(|streak| streak.is_logged) {
            let seconds = streak.since.elapsed().as_secs();
            self.span.in_scope(|| tracing::info!(failures, seconds, "{how}"));
        }
    }

    fn with_group<T>(&self, change: impl FnOnce(&mut JobGroup) -> T) -> T {
        change(self.supervisor.0.groups.lock().entry(self.spec.name).or_default())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.end_streak("a failing background job no longer runs on this host");
    }
}

impl JobGroup {
    fn may_log(&mut self, event: JobEvent) -> bool {
        let is_due = self.logged_at.get(&event).is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.logged_at.insert(event, Instant::now());
        }
        is_due
    }
}

impl Display for JobSpec {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the background job `{}`", self.name)?;
        match (&self.queue, self.shard) {
            (Some(queue), _) => write!(out, " for queue {queue}"),
            (None, Some(shard)) => write!(out, " for shard {shard}"),
            (None, None) => Ok(()),
        }
    }
}

impl JobResult for () {
    fn into_result(self) -> Result<(), Failure> {
        Ok(())
    }
}

impl JobResult for Result<(), Failure> {
    fn into_result(self) -> Self {
        self
    }
}
