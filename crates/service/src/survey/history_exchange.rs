//! Histories between hosts: answering a caller from them, and fetching them from other replicas after a start.
//!
//! A caller gets the history of the leader, which has the newest reading. If there is no leader, any replica will do:
//! people want to see the past most when something is wrong.
//!
//! A replica asks the others when it is new, and after a gap. It says how much it knows, and only one that knows more
//! sends its history. That replaces ours. So a rolling restart loses nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{sleep, timeout};
use z4_access::{NameSet, Resource, TargetKind, Verb};
use z4_host::{Error, Idempotency, Route, RouteDestination, applied};
use z4_task_shard::TaskShard;
use z4_types::{BucketId, DurationMs, Failure, Index, Millis, QueueName, ShardId};

use super::history::{Contribution, ShardHistory, add_up};
use super::ring::{HistorySpan, HistoryStep};
use super::table::WatchedShard;
use super::{ANSWER_WAIT, is_unanswered};
use crate::call::CallContext;
use crate::queues::QueueApi;
use crate::refusals::{has_moved, of_queue};
use crate::rpc::{NameRanges, Rpc, RpcContext, RpcMessage};
use crate::service::Service;

/// How often a replica asks the others while some of them do not answer.
pub(super) const ASKS_MAX: u32 = 20;
/// The pause before it asks again.
const ASK_AGAIN: std::time::Duration = std::time::Duration::from_millis(500);
/// How many shards are fetched at the same time.
const FETCHES_MAX: usize = 8;
/// Another replica sends its history only if it knows at least this much more.
const MORE_MIN: DurationMs = DurationMs(200);

/// What happened in the last hour or day.
#[derive(Debug, Clone)]
pub struct ActivityHistory {
    /// The steps that are known, oldest first. The last one may not be over yet.
    pub steps: Vec<HistoryStep>,
    /// The end of the span.
    pub until: Millis,
}

/// The flag says whether a follower may answer.
static OF_QUEUE: Rpc<((QueueName, HistorySpan), bool), Vec<HistoryStep>> =
    Rpc::new("survey.queue_history", |context, ((queue, span), is_stale)| {
        Box::pin(async move {
            let watched = context.watched(is_stale).await?;
            context.check_exists(queue.clone()).await?;
            context.look_at(watched, move |history| history.of_queue(&queue, span)).await
        })
    });

static OF_SHARD: Rpc<((NameRanges, HistorySpan), bool), Contribution> =
    Rpc::new("survey.shard_history", |context, ((names, span), is_stale)| {
        Box::pin(async move {
            let names = NameSet::from_iter(names);
            let read = move |history: &ShardHistory| match names.is_all() {
                true => history.of_all(span),
                false => history.of_some(|queue| names.contains(queue.as_str().as_bytes()), span),
            };
            context.look_at(context.watched(is_stale).await?, read).await
        })
    });

/// The arguments are the time, and how much of the day before it the other replica knows.
static COPY: Rpc<(Millis, DurationMs), Option<ShardHistory>> =
    Rpc::new("survey.copy", |context, (now, known)| {
        Box::pin(async move {
            let copy = move |history: &ShardHistory| {
                (history.known(now).0 >= known.0 + MORE_MIN.0).then(|| history.clone())
            };
            context.look_at(context.watched(true).await?, copy).await
        })
    });

pub(super) fn offer(service: &Service) {
    OF_QUEUE.offer(service);
    OF_SHARD.offer(service);
    COPY.offer(service);
}

impl QueueApi<'_> {
    /// Returns what happened in a queue. Without one, returns the sums of all queues that the caller may read.
    pub async fn history(
        self,
        queue: Option<&QueueName>,
        span: HistorySpan,
    ) -> Result<ActivityHistory, Failure> {
        let call = self.0.aside();
        let mut steps = match queue {
            Some(queue) => {
                call.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
                call.ask_replicas(BucketId::of(queue).into(), &OF_QUEUE, &(queue.clone(), span)).await?
            }
            None => call.sum(&call.session.allowed_names(Verb::Read, TargetKind::Queues)?, span).await?,
        };
        // The clock of another host may be a little ahead of ours.
        let until = call.handle().wall().max(steps.last().map_or(Millis(0), |last| last.at));
        steps.retain(|step| step.at >= span.start_of(span.first_step(until)));
        Ok(ActivityHistory { steps, until })
    }
}

impl CallContext<'_> {
    async fn sum(self, names: &NameSet, span: HistorySpan) -> Result<Vec<HistoryStep>, Failure> {
        self.handle().router().refuse_if_idle()?;
        let (registry, arguments) = (self.handle().registry(), (names.ranges().to_vec(), span));
        // A shard without buckets may have had some.
        let all =
            registry.task_shards().map(|shard| self.ask_replicas(shard.id.into(), &OF_SHARD, &arguments));
        let answers = join_all(all.collect::<Vec<_>>()).await;

        // A sum without a shard's queues would look like a drop in traffic. A new shard has none yet.
        let mut parts = Vec::new();
        for (shard, answer) in registry.task_shards().zip(answers) {
            let is_empty = registry.buckets.of(shard.id).next().is_none();
            match answer {
                Err(why) if has_moved(&why) || (is_empty && is_unanswered(&why)) => {}
                answer => parts.push(answer?),
            }
        }
        Ok(add_up(&parts))
    }

    /// Asks the leader, and any replica if that does not answer soon.
    async fn ask_replicas<A: RpcMessage + Clone + Sync, R: RpcMessage>(
        self,
        to: RouteDestination,
        rpc: &Rpc<(A, bool), R>,
        arguments: &A,
    ) -> Result<R, Failure> {
        let route = Route::until(to, Idempotency::Reads, self.timeout(to.shard(&self.handle().registry())?));
        match self.run(route, rpc, || (arguments.clone(), false)).await {
            Err(failure) if is_unanswered(&failure) => {
                let route = Route::until(to, Idempotency::Reads, self.deadline.within(ANSWER_WAIT)).stale();
                self.run(route, rpc, || (arguments.clone(), true)).await
            }
            answer => answer,
        }
    }
}

impl RpcContext<'_> {
    /// Returns what is known about the shard. Unless it may be stale, this host must lead it and has read it lately.
    async fn watched(self, is_stale: bool) -> Result<Arc<WatchedShard>, Error> {
        let surveys = &self.service.0.surveys;
        if !is_stale {
            surveys.of(self.service.handle(), self.shard, None, super::pace::SurveyPace::age_max).await?;
        }
        surveys.watched(self.shard).ok_or(Error::NoReplica(self.shard))
    }

    /// Reads a history on another thread, because a round may hold it for many milliseconds.
    async fn look_at<T: Send + 'static>(
        self,
        watched: Arc<WatchedShard>,
        read: impl FnOnce(&ShardHistory) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let reading = z4_host::run_blocking(move || read(&watched.history.lock()));
        reading.await.map_err(|_| Error::Stopping)
    }

    /// Checks that a queue exists. It may be newer than the last reading.
    pub(super) async fn check_exists(self, queue: QueueName) -> Result<(), Error> {
        let (shard, bucket) = (self.shard, BucketId::of(&queue));
        let is_held = self.service.handle().registry().buckets.holder(bucket) == Some(shard);
        let found = self.local().look_at(shard, move |driver| {
            let tasks = applied(driver, shard, Index(0))?.1.machine.native::<TaskShard>();
            let machine = tasks.ok_or(Error::NoSuchShard(shard))?.machine();
            if !is_held || !machine.serves(bucket) {
                return Err(Error::BucketMoved(bucket));
            }
            Ok(of_queue(&queue, machine.stats(&queue).map(drop))?)
        });
        found.await?
    }
}

/// Fetches histories from other hosts for the replicas that want them. Never returns.
pub(super) async fn fetch(service: &Service) {
    let surveys = &service.0.surveys;
    let mut rounds = surveys.pace.subscribe();
    loop {
        let wanting: Vec<(ShardId, Arc<WatchedShard>)> = surveys
            .shards
            .lock()
            .iter()
            .filter(|(_, watched)| watched.asks_left.load(Relaxed) > 0)
            .map(|(shard, watched)| (*shard, Arc::clone(watched)))
            .collect();
        if wanting.is_empty() {
            drop(rounds.changed().await);
            continue;
        }
        let fetches: Vec<_> =
            wanting.into_iter().map(|(shard, watched)| fetch_one(service, shard, watched)).collect();
        stream::iter(fetches).for_each_concurrent(FETCHES_MAX, |fetch| fetch).await;
        sleep(ASK_AGAIN).await;
    }
}

/// Asks each other replica of a shard once, and keeps the history that knows the most.
async fn fetch_one(service: &Service, shard: ShardId, watched: Arc<WatchedShard>) {
    let (handle, asks_left) = (service.handle(), watched.asks_left.swap(0, Relaxed));
    let registry = handle.registry();
    let others = registry.replicas_of(shard).iter().filter(|replica| replica.host != handle.identity().host);
    let hosts: Vec<_> = others.map(|replica| replica.host.clone()).collect();
    let (mut has_failed, mut has_past) = (false, false);
    for host in hosts {
        let now = handle.wall();
        let known = watched.history.lock().known(now);
        match timeout(
            ANSWER_WAIT,
            COPY.send(z4_host::PoolClaim::NO_USER, service, &host, shard, &(now, known)),
        )
        .await
        {
            Ok(Ok(Some(history))) => (*watched.history.lock(), has_past) = (history, true),
            Ok(Ok(None)) => {}
            _ => has_failed = true,
        }
    }
    if has_failed && !has_past {
        watched.asks_left.fetch_max(asks_left.saturating_sub(1), Relaxed);
    }
}
