//! The statistics of types, added up over all hosts.
//!
//! Each host has counted the attempts that ended while it was their leader (`type_stats.rs` in `z4-task-shard`). Any
//! host may have been that, so we ask all of them at the same time. This needs no leader and no majority. If a host
//! does not answer or has been restarted, its part is missing, and the answer says so.
//!
//! Sources: ADR-0053.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use z4_access::{NameSet, Resource, TargetKind, Verb};
use z4_host::{Error, Idempotency, PoolKind, Route};
use z4_task_shard::{AttemptStats, TaskTypeKey, TimelineResolution, TypeStatsRow};
use z4_tasks::CommonError;
use z4_types::{BucketId, DurationMs, Failure, HostId, Millis, QueueName, ShardId};

use super::is_unanswered;
use super::ring::HistorySpan;
use crate::call::CallContext;
use crate::queues::QueueApi;
use crate::rpc::{NameRanges, Rpc, RpcContext, RpcMessage};
use crate::service::Service;

/// How long another host may take to answer. If it hangs, each call waits this long until it counts as silent.
const ANSWER_MAX: std::time::Duration = std::time::Duration::from_secs(1);
/// Hosts that have started within this time of each other have started together.
const TOGETHER: DurationMs = DurationMs::from_secs(60);

/// Which types come first in a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskTypeOrder {
    /// The types with the most attempts.
    Attempts,
    /// The types with the most failed attempts.
    Failures,
    /// The types that run longest, by their 95th percentile.
    RunTime,
    /// The types that wait longest, by their 95th percentile.
    WaitTime,
}

/// The statistics of all types that have had an attempt.
#[derive(Debug, Clone)]
pub struct TaskTypeList {
    /// The types, in the order that was asked for.
    pub types: Vec<TaskTypeSummary>,
    /// What the numbers cover.
    pub coverage: StatsCoverage,
}

/// The statistics of one type in one queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TaskTypeSummary {
    /// The queue and the type.
    pub key: TaskTypeKey,
    /// Its attempts.
    pub stats: AttemptStats,
    /// The commonest of its latest errors.
    pub error: Option<CommonError>,
}

/// The attempts of some types, step by step.
#[derive(Debug, Clone)]
pub struct TaskTypeHistory {
    /// The beginning of each step with its attempts, oldest first.
    pub steps: Vec<(Millis, AttemptStats)>,
    /// The length of a step.
    pub step: DurationMs,
    /// What the numbers cover.
    pub coverage: StatsCoverage,
}

/// The time that statistics are about, and what they leave out.
#[derive(Debug, Clone)]
pub struct StatsCoverage {
    /// The beginning of the span, or when the first host began to count if that was later.
    pub from: Millis,
    /// The end of the span.
    pub until: Millis,
    /// What is missing, as sentences.
    pub gaps: Vec<String>,
}

/// Which rows a host should read.
#[derive(Clone, Serialize, Deserialize)]
struct Query {
    names: NameRanges,
    queue: Option<QueueName>,
    task_type: Option<String>,
    span: HistorySpan,
    until: Millis,
}

/// The answer of one host.
#[derive(Serialize, Deserialize)]
struct Part<T> {
    started_at: Millis,
    /// Whether the host has had queues that it could count only together.
    lacks_queues: bool,
    items: Vec<T>,
}

static LIST: Rpc<Query, Part<TaskTypeSummary>> =
    Rpc::new("types.list", |context, query| Box::pin(part(context, query, by_type)));

static HISTORY: Rpc<Query, Part<(u64, AttemptStats)>> =
    Rpc::new("types.history", |context, query| Box::pin(part(context, query, by_step)));

static EXISTS: Rpc<QueueName, ()> =
    Rpc::new("queues.exists", |context, queue| Box::pin(context.check_exists(queue)));

pub(super) fn offer(service: &Service) {
    service.0.surveys.started_at.get_or_init(|| service.handle().wall());
    EXISTS.offer(service);
    LIST.offer(service);
    HISTORY.offer(service);
}

impl QueueApi<'_> {
    /// Returns the statistics of the types in a queue, or in all queues that the caller may read.
    pub async fn types(
        self,
        queue: Option<QueueName>,
        span: HistorySpan,
        order: TaskTypeOrder,
    ) -> Result<TaskTypeList, Failure> {
        let query = self.0.type_query(queue, span).await?;
        let (parts, coverage) = self.0.ask_all_hosts(&LIST, &query).await;

        let mut sums = BTreeMap::<TaskTypeKey, TaskTypeSummary>::new();
        for TaskTypeSummary { key, stats, error } in parts {
            let sum =
                sums.entry(key.clone()).or_insert(TaskTypeSummary { key, ..TaskTypeSummary::default() });
            sum.stats.add(&stats);
            sum.error = sum.error.take().into_iter().chain(error).max_by_key(|error| error.at);
        }

        let mut types = Vec::from_iter(sums.into_values());
        types.sort_by_cached_key(|TaskTypeSummary { stats, .. }| {
            let rank = match order {
                TaskTypeOrder::Attempts => None,
                TaskTypeOrder::Failures => Some(stats.failed),
                TaskTypeOrder::RunTime => stats.run.percentile(95),
                TaskTypeOrder::WaitTime => stats.wait.percentile(95),
            };
            Reverse((rank, stats.attempts()))
        });
        Ok(TaskTypeList { types, coverage })
    }

    /// Returns the attempts of a type step by step. Without a type or a queue, returns the sums of all.
    pub async fn type_history(
        self,
        queue: Option<QueueName>,
        task_type: Option<String>,
        span: HistorySpan,
    ) -> Result<TaskTypeHistory, Failure> {
        let query = Query { task_type, ..self.0.type_query(queue, span).await? };
        let (parts, coverage) = self.0.ask_all_hosts(&HISTORY, &query).await;

        let step = query.resolution().step();
        let numbers = coverage.from.0 / step.0..=coverage.until.0 / step.0;
        let sums = add_up(numbers.map(|number| (number, AttemptStats::default())).chain(parts));
        let steps = sums.into_iter().map(|(number, stats)| (Millis(number * step.0), stats)).collect();
        Ok(TaskTypeHistory { steps, step, coverage })
    }
}

impl StatsCoverage {
    /// Returns how many seconds of a period are covered. It is at least one, so that rates are not mostly chance.
    #[must_use]
    pub fn seconds(&self, from: Millis, to: Millis) -> f64 {
        to.min(self.until).since(from.max(self.from)).0.max(1_000) as f64 / 1e3
    }
}

impl CallContext<'_> {
    /// Checks the caller's rights, and that the queue exists.
    async fn type_query(self, queue: Option<QueueName>, span: HistorySpan) -> Result<Query, Failure> {
        if let Some(queue) = &queue {
            self.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        }
        let names = self.session.allowed_names(Verb::Read, TargetKind::Queues)?.ranges().to_vec();
        self.handle().router().refuse_if_idle()?;

        // During an outage we cannot know whether the queue exists, and answer anyway.
        if let Some(queue) = &queue {
            let timeout = self.timeout(self.handle().registry().shard_of(queue));
            let route = Route::until(BucketId::of(queue), Idempotency::Reads, timeout);
            match self.aside().run(route, &EXISTS, || queue.clone()).await {
                Err(failure) if !is_unanswered(&failure) => return Err(failure),
                _ => {}
            }
        }
        Ok(Query { names, queue, task_type: None, span, until: self.handle().wall() })
    }

    async fn ask_all_hosts<T: RpcMessage>(
        self,
        rpc: &Rpc<Query, Part<T>>,
        query: &Query,
    ) -> (Vec<T>, StatsCoverage) {
        let handle = self.handle();
        let silent = handle.silent_hosts();
        let hosts = handle.serving_hosts();
        let mut asked = Vec::new();
        for host in &hosts {
            let is_own = *host == handle.identity().host;
            let call = if is_own { self } else { self.until(self.deadline.sooner(ANSWER_MAX)) };
            let answer = (!silent.contains(host)).then(|| call.on_host(host, ShardId(0), rpc, query.clone()));
            asked.push(async move { answer?.await.ok() });
        }
        let parts = join_all(asked).await;

        let coverage = coverage(query, &hosts, &parts);
        (parts.into_iter().flatten().flat_map(|part| part.items).collect(), coverage)
    }
}

impl Query {
    fn resolution(&self) -> TimelineResolution {
        match self.span {
            HistorySpan::Hour => TimelineResolution::Minutes,
            HistorySpan::Day => TimelineResolution::HalfHours,
        }
    }

    fn selects(&self, names: &NameSet, key: &TaskTypeKey) -> bool {
        let may_read =
            key.queue.as_ref().map_or(names.is_all(), |queue| names.contains(queue.as_str().as_bytes()));
        let has_queue = self.queue.is_none() || self.queue == key.queue;
        let has_type = self.task_type.is_none() || self.task_type.as_deref() == key.task_type.as_deref();
        may_read && has_queue && has_type
    }
}

/// Finds out what the answers of these hosts cover.
fn coverage<T>(query: &Query, hosts: &[HostId], parts: &[Option<Part<T>>]) -> StatsCoverage {
    let until = query.until;
    let resolution = query.resolution();
    let wanted = Millis(resolution.steps_until(until).start() * resolution.step().0);
    let first_start = parts.iter().flatten().map(|part| part.started_at).min().unwrap_or(wanted);
    let from = first_start.clamp(wanted, until);
    let age = |at| until.since(at).rounded_down();

    let mut gaps = Vec::new();
    if from > wanted {
        gaps.push(format!("These numbers cover only the {} since z4 was started.", age(from)));
    }
    for (host, part) in hosts.iter().zip(parts) {
        match part {
            None => gaps.push(format!("Host {host} is not responding, so its counts are missing.")),
            Some(part) if part.started_at > from + TOGETHER => gaps.push(format!(
                "Host {host} was started {} ago, so its earlier counts are missing.",
                age(part.started_at)
            )),
            Some(_) => {}
        }
    }
    if parts.iter().flatten().any(|part| part.lacks_queues) {
        gaps.push(
            "There are too many queues to count them all by name, so some attempts may be missing.".into(),
        );
    }
    StatsCoverage { from, until, gaps }
}

/// Reads this host's table on another thread. With a full one, that takes some tens of milliseconds.
async fn part<T: RpcMessage>(
    context: RpcContext<'_>,
    query: Query,
    sum: fn(Vec<TypeStatsRow>, &Query) -> Vec<T>,
) -> Result<Part<T>, Error> {
    let turn = context.service.pool(PoolKind::Views).turn(context.claim).await;
    let service = context.service.clone();
    let read = move || {
        let _turn = turn;
        let work = &service.task_metrics().work;
        let names = NameSet::from_iter(query.names.clone());
        let items = sum(work.records(|key| query.selects(&names, key)), &query);
        let left_out = work.records(|key| key.queue.is_none() && !query.selects(&names, key));
        let started_at = service.0.surveys.started_at.get().copied().unwrap_or_default();
        Part { started_at, lacks_queues: !by_type(left_out, &query).is_empty(), items }
    };
    z4_host::run_blocking(read).await.map_err(|_| Error::Stopping)
}

fn by_type(records: Vec<TypeStatsRow>, query: &Query) -> Vec<TaskTypeSummary> {
    let summary = |TypeStatsRow { key, timeline, error }| {
        let mut stats = AttemptStats::default();
        for (_, step) in timeline.steps(query.resolution(), query.until) {
            stats.add(&step);
        }
        TaskTypeSummary { key, error: error.filter(|_| stats.failed > 0), stats }
    };
    records.into_iter().map(summary).filter(|summary| summary.stats.attempts() > 0).collect()
}

fn by_step(records: Vec<TypeStatsRow>, query: &Query) -> Vec<(u64, AttemptStats)> {
    add_up(records.iter().flat_map(|record| record.timeline.steps(query.resolution(), query.until)))
}

/// Adds up the steps that have the same number, and sorts them.
fn add_up(steps: impl Iterator<Item = (u64, AttemptStats)>) -> Vec<(u64, AttemptStats)> {
    let mut sums = BTreeMap::<u64, AttemptStats>::new();
    for (number, stats) in steps {
        sums.entry(number).or_default().add(&stats);
    }
    sums.into_iter().collect()
}
