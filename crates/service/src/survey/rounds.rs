//! The rounds of the survey: reading the replicas of this host in slices, and recording what was read.
//!
//! The counters are in the memory of the driver's thread, and reading them there is much cheaper than reading rows from
//! a view. But all shards wait while that thread reads. So it stops after a millisecond, at the end of a bucket, and
//! goes on after its other work.
//!
//! A replica that is catching up shows old counters, and then a jump. Its history would have a lull and a burst that
//! never happened. So a follower is recorded only if it had a leader in this round and the last, and has not applied
//! old entries in between.
//!
//! # Caveats
//! - A follower that hears its leader but gets no entries looks idle until it does.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use z4_host::{Error, HostHandle, JobMonitor, ReadFreshness, Registry, applied};
use z4_task_shard::{ShardRowsRef, TaskShard};
use z4_types::{BucketId, BucketSet, Failure, Index, Millis, ReplicaFault, ShardId, Term};

use super::history::{RecordResult, ReplicaSample};
use super::history_exchange::ASKS_MAX;
use super::holders;
use super::pace::SurveyDemand;
use super::queue_metrics::{ShardSurvey, SurveyTime};
use super::table::{Surveys, WatchedShard};
use crate::refusals::rethrow;
use crate::service::Service;

/// How often we check whether it is time for a round, and whether the host has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the driver's thread reads at a time.
const SLICE: Duration = Duration::from_millis(1);
/// For how long after a call we expect the next one.
const WATCHED_FOR: Duration = Duration::from_secs(15);
/// However many calls wait, we rest this many times as long as a round takes.
const REST_FACTOR: u32 = 4;
/// How long to wait before the next round if a new leader was not ready to be surveyed.
const UNREADY_REST: Duration = Duration::from_millis(20);
/// A follower is behind if it applies entries that are this much older than the round before.
const BEHIND: z4_types::DurationMs = z4_types::DurationMs::from_secs(2);
/// How many points the rings of a host's queues have, besides those of the last minute. Each takes 56 bytes. A queue
/// that is busy all day has 650, so this is enough for 500 such queues. The shards with buckets get equal parts.
const POINTS_MAX: usize = 325_000;

/// A task replica of this host, as the rounds know it.
struct Replica {
    shard: ShardId,
    /// The buckets that the registry gives to its shard, as a set and in order.
    held: (BucketSet, Vec<BucketId>),
    watched: Arc<WatchedShard>,
    /// What the last round has found, if the replica had a leader then.
    before: Option<ReadFreshness>,
    visit: Visit,
}

/// How far the present round has come with a replica.
#[derive(Default)]
enum Visit {
    #[default]
    NotBegun,
    Reading(Box<Progress>),
    /// The replica has no leader, or has not applied an entry of the present one, or cannot be read.
    Useless,
}

struct Progress {
    reading: ReplicaSample,
    /// The position of the next bucket.
    next: usize,
    term: Term,
    leads: bool,
    freshness: ReadFreshness,
}

/// Makes rounds until the host stops.
pub(super) async fn run(service: &Service, monitor: &JobMonitor) -> Result<(), Failure> {
    let (handle, surveys) = (service.handle(), &service.0.surveys);
    let (mut registry, mut replicas) = (Arc::new(Registry::unknown()), Vec::new());
    loop {
        if !Arc::ptr_eq(&registry, &handle.registry()) {
            registry = handle.registry();
            replicas = plan(service, &registry, replicas);
        }
        let (began, clock) = (Instant::now(), handle.wall());
        let (read, reading_cost) = read(handle, replicas).await?;
        let recording = z4_host::run_blocking(move || record(read, began, clock));
        let (recorded, is_unsettled, recording_cost) = recording.await.map_err(rethrow)?;
        monitor.succeeded();

        replicas = recorded;
        let cost = reading_cost + recording_cost;
        tracing::trace!(?reading_cost, ?recording_cost, "surveyed the queues");
        surveys.pace.send_modify(|pace| pace.paid(cost));

        let pace = *surveys.pace.borrow();
        let is_missing = || replicas.iter().any(|replica| surveys.lacks(handle, replica.shard));
        let unready_rest = if is_missing() { UNREADY_REST } else { Duration::ZERO };
        sleep((pace.cost() * REST_FACTOR).max(unready_rest)).await;
        while timeout(POLL_INTERVAL, surveys.wanted.notified()).await.is_err() {
            if handle.is_stopping() {
                return Ok(());
            }
            let is_watched = surveys.asked_at.lock().is_some_and(|at| at.elapsed() < WATCHED_FOR);
            // A new replica should fetch the past at once, before the other hosts are restarted too.
            let need = SurveyDemand {
                is_watched,
                is_unsettled: is_unsettled || !Arc::ptr_eq(&registry, &handle.registry()),
            };
            let is_new = !registry.is_known() && handle.registry().is_known();
            if is_new || is_missing() || pace.is_due(began.elapsed(), (clock, handle.wall()), need) {
                break;
            }
        }
    }
}

impl Surveys {
    /// Returns whether this host leads a shard and has no survey of it yet.
    fn lacks(&self, handle: &HostHandle, shard: ShardId) -> bool {
        handle.leads(shard) && self.last(handle, shard).is_none()
    }
}

/// Returns the task replicas that the registry gives to this host, and forgets all others.
fn plan(service: &Service, registry: &Registry, before: Vec<Replica>) -> Vec<Replica> {
    let (handle, own) = (service.handle(), &service.handle().identity().host);
    let mut before: BTreeMap<_, _> = before.into_iter().map(|replica| (replica.shard, replica)).collect();
    let held = holders(handle, &BucketSet::ALL);
    let shards = registry.task_shards().map(|shard| shard.id);
    let plan = |shard| {
        let mut replica = before.remove(&shard).unwrap_or_else(|| {
            let watched = Arc::new(WatchedShard { asks_left: ASKS_MAX.into(), ..WatchedShard::default() });
            Replica { shard, held: Default::default(), watched, before: None, visit: Visit::NotBegun }
        });
        let buckets = held.get(&shard).copied().unwrap_or_default();
        if buckets != replica.held.0 {
            replica.held = (buckets, buckets.iter().collect());
        }
        replica
    };
    let replicas: Vec<_> =
        shards.filter(|shard| registry.replica_on(*shard, own).is_some()).map(plan).collect();
    *service.0.surveys.shards.lock() =
        replicas.iter().map(|replica| (replica.shard, Arc::clone(&replica.watched))).collect();
    replicas
}

/// Reads all replicas. Also returns for how long the driver's thread has worked on that.
async fn read(handle: &HostHandle, replicas: Vec<Replica>) -> Result<(Vec<Replica>, Duration), Error> {
    let mut round = (VecDeque::from(replicas), Vec::new(), Duration::ZERO);
    while let Some(next) = round.0.front().map(|replica| replica.shard) {
        let (mut unread, mut read, cost) = round;
        let slice = handle.router().local.look_at(next, move |driver| {
            let (began, leaders) = (Instant::now(), driver.leaders());
            while began.elapsed() < SLICE
                && let Some(replica) = unread.front_mut()
                && !driver.is_lent(replica.shard)
            {
                let leader = leaders.of(replica.shard).filter(|leader| leader.replica > 0);
                let shown = applied(driver, replica.shard, Index(0)).ok().zip(leader);
                let is_done = shown.and_then(|((freshness, shown), leader)| {
                    let tasks = shown
                        .machine
                        .native::<TaskShard>()
                        .filter(|_| shown.store.meta().term == leader.term)?;
                    let progress =
                        replica.visit.resume(replica.held.0, freshness, leader.term, leader.here)?;
                    progress.read(tasks, &ShardRowsRef(shown.store), &replica.held.1, began + SLICE).ok()
                });
                if is_done.is_none() {
                    replica.visit = Visit::Useless;
                }
                if is_done != Some(false) {
                    read.extend(unread.pop_front());
                }
            }
            (unread, read, cost + began.elapsed())
        });
        round = slice.await?;
    }
    Ok((round.1, round.2))
}

impl Visit {
    /// Begins a slice. Returns None if there was an election since the one before.
    fn resume(
        &mut self,
        buckets: BucketSet,
        freshness: ReadFreshness,
        term: Term,
        leads: bool,
    ) -> Option<&mut Progress> {
        let ReadFreshness { applied, now, .. } = freshness;
        if let Self::NotBegun = self {
            let reading = ReplicaSample { at: now, applied: (applied, applied), buckets, queues: Vec::new() };
            *self = Self::Reading(Box::new(Progress { reading, next: 0, term, leads, freshness }));
        }
        let Self::Reading(progress) = self else { return None };
        (progress.reading.at, progress.reading.applied.1, progress.freshness) = (now, applied, freshness);
        ((progress.term, progress.leads) == (term, leads)).then_some(&mut **progress)
    }
}

impl Progress {
    /// Reads buckets until `until`. Returns whether that was the last of them.
    fn read(
        &mut self,
        tasks: &TaskShard,
        rows: &ShardRowsRef<'_>,
        held: &[BucketId],
        until: Instant,
    ) -> Result<bool, ReplicaFault> {
        let (machine, leads, ReplicaSample { at, buckets, queues, .. }) =
            (tasks.machine(), self.leads, &mut self.reading);
        *buckets = buckets.without(&machine.move_state().closed);
        if queues.is_empty() {
            queues.reserve_exact(machine.queue_count());
        }
        while let Some(bucket) = held.get(self.next) {
            let before = queues.len();
            machine.survey(rows, *bucket, *at, &mut |mut queue| {
                let mut consumers = 0;
                if leads {
                    tasks.judge_types(rows, &mut queue, *at);
                    consumers = tasks.waiters(rows, &queue.name, *at).consumers;
                }
                queues.push((queue, consumers));
            })?;
            self.next += 1;
            if queues.len() > before && Instant::now() >= until {
                break;
            }
        }
        Ok(self.next == held.len())
    }
}

/// Records what a round has read. Also returns whether some replica was of no use, and how long this has taken.
fn record(mut replicas: Vec<Replica>, began: Instant, clock: Millis) -> (Vec<Replica>, bool, Duration) {
    let start = Instant::now();
    let points_max = POINTS_MAX / replicas.iter().filter(|replica| !replica.held.1.is_empty()).count().max(1);
    let mut is_unsettled = false;
    for replica in &mut replicas {
        is_unsettled |= replica.record(began, clock, points_max).is_none();
    }
    (replicas, is_unsettled, start.elapsed())
}

impl Replica {
    /// Adds the reading to the history, and makes a survey of it on the leader. Returns None if it was of no use.
    fn record(&mut self, began: Instant, clock: Millis, points_max: usize) -> Option<()> {
        let (before, watched) = (self.before.take(), &self.watched);
        let Visit::Reading(progress) = std::mem::take(&mut self.visit) else {
            *watched.survey.lock() = None;
            return None;
        };
        let Progress { mut reading, term, leads, freshness, .. } = *progress;
        self.before = Some(freshness);
        if !leads {
            *watched.survey.lock() = None;
            before.filter(|before| {
                freshness.applied == before.applied || freshness.time + BEHIND >= before.now
            })?;
        }
        if reading.buckets != self.held.0 {
            // A bucket may have been closed after it was read, or opened before.
            reading.queues.retain(|(queue, _)| reading.buckets.contains(BucketId::of_queue(queue.number)));
        }
        let mut history = watched.history.lock();
        match history.record(&reading, points_max) {
            RecordResult::Continued => {}
            RecordResult::Began => watched.asks_left.store(ASKS_MAX, Relaxed),
            RecordResult::Behind => return None,
        }
        if leads {
            let (about, when) =
                ((self.shard, reading.buckets), (reading.at, SurveyTime { term, began, clock }));
            let (queues, last) = (history.judge(reading), watched.survey.lock().clone());
            drop(history);
            let survey = ShardSurvey::new(about, when, queues, last.as_deref());
            *watched.survey.lock() = Some(Arc::new(survey));
        }
        Some(())
    }
}
