//! The history of one shard: rings for its sum and for each queue, and the times at which somebody was watching.
//!
//! The counters of a queue only grow, and they are equal on all replicas. So what has happened between two readings is
//! their difference, whichever replica has made them. That is why a host can take the whole history of another one,
//! with its last reading, and go on from there.
//!
//! If two readings are more than a minute apart, we do not guess what happened when. The time between them is a gap.
//!
//! # Invariants
//! - The sum counts only differences of single queues. So it does not jump when a queue is deleted, or moves.
//! - Each queue keeps its last minute. Beyond that, all rings together have a limited number of points. If there are
//!   too many, the least active queues lose their past, and those in trouble last.
//! # Caveats
//! - A queue that moves to another shard begins a new history there.
//! - If a queue is deleted, created again and used more than before, all between two readings, too little is counted.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use z4_tasks::QueueSample;
use z4_types::{BucketId, BucketSet, DurationMs, Index, Millis, QueueName};

use super::backlog::BacklogWatch;
use super::inherited::FailureVerdict;
use super::queue_metrics::SurveyedQueue;
use super::ring::{Counts, HistoryRing, HistorySpan, HistoryStep, ObservedSpan, QueueLevel, clamped};

/// If readings are further apart than this, there is a gap between them.
const APART_MAX: DurationMs = DurationMs::from_secs(60);
/// The clocks of two hosts differ a little. If time goes back by up to this much, we let it stand still instead.
const BACK_MAX: DurationMs = DurationMs::from_secs(10);
/// A step that was watched for a shorter time is left out, because its rates would be mostly chance.
const SEEN_MIN: DurationMs = DurationMs::from_secs(1);
/// Rates are taken over the present step of the hour and this many before it.
const RATE_STEPS: u32 = 6;
/// How many points a queue has at most when it has just lost its past.
const POINTS_FREE: usize = RATE_STEPS as usize + 3;
/// How many stretches are kept. A new one begins after each gap, and each move of buckets.
const STRETCHES_MAX: usize = 2_048;

/// The numbers of a replica's queues.
#[derive(Debug, Clone)]
pub(super) struct ReplicaSample {
    pub(super) at: Millis,
    /// The applied index when the reading began, and when it ended.
    pub(super) applied: (Index, Index),
    pub(super) buckets: BucketSet,
    /// All queues of these buckets in the order of their numbers, each with the number of its consumers.
    pub(super) queues: Vec<(QueueSample, u64)>,
}

/// What a history has done with a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordResult {
    Continued,
    /// It is the first one, or the first after a gap.
    Began,
    /// Nothing. The history comes from a replica that had applied more.
    Behind,
}

/// The history of a shard. See the documentation of the module.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ShardHistory {
    /// The applied index of the last reading.
    applied: Index,
    /// In order. The last one ends at the last reading.
    stretches: Vec<Stretch>,
    total: [HistoryRing; 2],
    /// The queues of the last reading, in the same order.
    queues: Vec<Tracked>,
}

/// A time without gaps, in which the shard had the same buckets.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Stretch {
    from: Millis,
    to: Millis,
    buckets: BucketSet,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Tracked {
    number: u32,
    name: QueueName,
    /// The counters at the last reading.
    counts: Counts,
    deliveries: u64,
    /// When the queue last had a consumer, a lease or a delivery, or could not have had one because of its limits.
    consumed_at: Millis,
    /// The rings are right for steps that begin at this time or later.
    since: Millis,
    rings: [HistoryRing; 2],
    #[serde(with = "z4_types::SinceVersion::<3>")]
    backlog: BacklogWatch,
    #[serde(with = "z4_types::SinceVersion::<3>")]
    failures: Option<Box<FailureVerdict>>,
}

/// What one shard contributes to the history of several.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Contribution {
    /// Each step with the position in `buckets` of those that it is about.
    steps: Vec<(HistoryStep, usize)>,
    buckets: Vec<BucketSet>,
}

impl ShardHistory {
    /// Adds a reading. Afterwards the queues have at most `points_max` points, besides those of their last minute.
    pub(super) fn record(&mut self, reading: &ReplicaSample, points_max: usize) -> RecordResult {
        if reading.applied.0 < self.applied {
            return RecordResult::Behind;
        }
        self.applied = reading.applied.1;
        let known = self.stretches.last().map_or(BucketSet::ALL, |last| last.buckets);
        let (recorded, (from, to)) = self.watch_until(reading.at, reading.buckets);
        let mut before = std::mem::take(&mut self.queues).into_iter().peekable();
        let (mut counts, mut level, mut points) = ([0; 3], QueueLevel::EMPTY, 0);
        self.queues.reserve_exact(reading.queues.len());
        for (queue, consumers) in &reading.queues {
            while before.next_if(|tracked| tracked.number < queue.number).is_some() {}
            let mut tracked = match before.next_if(|tracked| tracked.is(queue)) {
                Some(tracked) => tracked,
                None if known.contains(BucketId::of_queue(queue.number)) => Tracked::created(queue),
                None => Tracked::arrived(queue, to),
            };
            if recorded == RecordResult::Began {
                tracked.skip_to(queue);
            }
            let (more, own) = tracked.record(queue, *consumers, (from, to));
            counts = [counts[0] + more[0], counts[1] + more[1], counts[2] + more[2]];
            add_level(&mut level, &own);
            points += tracked.extra_points();
            self.queues.push(tracked);
        }
        record(&mut self.total, (from, to), counts, level);
        if points > points_max {
            // A quarter more, so that the queues are not sorted in every round.
            self.shed(points - points_max + points_max / 4, reading);
        }
        recorded
    }

    /// Notes that there is a reading at `at`, and returns the time that it covers.
    fn watch_until(&mut self, at: Millis, buckets: BucketSet) -> (RecordResult, (Millis, Millis)) {
        let last = self.stretches.last().map(|last| last.to);
        let (recorded, from) = match last {
            Some(last) if at.since(last) <= APART_MAX && last.since(at) <= BACK_MAX => {
                (RecordResult::Continued, last)
            }
            _ => (RecordResult::Began, at),
        };
        if last.is_some_and(|last| last > from) {
            self.forget_from(HistorySpan::Day.start_of(HistorySpan::Day.step_at(at)));
        }
        let to = at.max(from);
        match self.stretches.last_mut() {
            Some(last) if recorded == RecordResult::Continued && last.buckets == buckets => last.to = to,
            _ => self.stretches.push(Stretch { from, to, buckets }),
        }
        let first = HistorySpan::Day.start_of(HistorySpan::Day.first_step(to));
        let old = self.stretches.partition_point(|stretch| stretch.to < first);
        self.stretches.drain(..old.max(self.stretches.len().saturating_sub(STRETCHES_MAX)));
        (recorded, (from, to))
    }

    /// Forgets everything from `at` on, because the clock was set back and these times will come again.
    fn forget_from(&mut self, at: Millis) {
        self.stretches.retain(|stretch| stretch.from < at);
        self.stretches.iter_mut().for_each(|stretch| stretch.to = stretch.to.min(at));
        for tracked in &mut self.queues {
            (tracked.since, tracked.consumed_at) = (tracked.since.min(at), tracked.consumed_at.min(at));
        }
        for rings in self.queues.iter_mut().map(|tracked| &mut tracked.rings).chain([&mut self.total]) {
            HistorySpan::ALL.into_iter().for_each(|span| rings[span as usize].forget_from(span.step_at(at)));
        }
    }

    /// Takes the past from the least important queues, until this many points are gone.
    fn shed(&mut self, mut points: usize, reading: &ReplicaSample) {
        let now = self.until();
        let first = HistorySpan::Hour.step_at(now).saturating_sub(RATE_STEPS);
        let both = self.queues.iter_mut().zip(&reading.queues);
        let mut large: Vec<_> = both.filter(|(tracked, _)| tracked.extra_points() > 0).collect();
        large.sort_by_cached_key(|(tracked, (queue, _))| {
            (
                queue.is_late(now) || queue.troubles.is_some(),
                tracked.rings[HistorySpan::Hour as usize].counts_from(0).iter().sum::<u64>(),
            )
        });
        for (tracked, _) in large {
            if points == 0 {
                break;
            }
            points = points.saturating_sub(tracked.extra_points());
            tracked.since = tracked.since.max(HistorySpan::Hour.start_of(first));
            tracked.rings[HistorySpan::Hour as usize].forget_before(first);
            tracked.rings[HistorySpan::Day as usize].forget_before(HistorySpan::Day.step_at(now));
        }
    }

    /// Returns the queues of the reading that was recorded last, with their rates and what they need.
    pub(super) fn judge(&self, reading: ReplicaSample) -> Vec<SurveyedQueue> {
        assert_eq!(reading.queues.len(), self.queues.len(), "this reading was recorded last");
        let now = self.until();
        let first = HistorySpan::Hour.step_at(now).saturating_sub(RATE_STEPS);
        let watched_from = |from: Millis| {
            let recent = self.stretches.iter().rev().take_while(|stretch| stretch.to > from);
            let ms: u64 = recent.map(|stretch| stretch.to.since(stretch.from.max(from)).0).sum();
            ms.max(SEEN_MIN.0) as f64 / 1_000.0
        };
        let start = HistorySpan::Hour.start_of(first);
        let usual = watched_from(start);
        let judge = |(mut queue, tracked): ((QueueSample, u64), &Tracked)| {
            if let Some(verdict) = &tracked.failures {
                verdict.add_to(&mut queue.0);
            }
            let seconds = if tracked.since.0 > start.0 { watched_from(tracked.since) } else { usual };
            let [created, acked, failed] = tracked.rings[HistorySpan::Hour as usize].counts_from(first);
            let rates = [created as f64 / seconds, acked as f64 / seconds, failed as f64 / seconds];
            SurveyedQueue::new(queue, rates, tracked.consumed_at, &tracked.backlog, reading.at)
        };
        reading.queues.into_iter().zip(&self.queues).map(judge).collect()
    }

    /// Returns the time of the last reading.
    fn until(&self) -> Millis {
        self.stretches.last().map_or(Millis(0), |last| last.to)
    }

    /// Returns how much of the day before `now` this history knows, or will know after its next reading.
    pub(super) fn known(&self, now: Millis) -> DurationMs {
        let first = HistorySpan::Day.start_of(HistorySpan::Day.first_step(now));
        let known = self.stretches.iter().map(|stretch| stretch.to.min(now).since(stretch.from.max(first)).0);
        let coming = Some(now.since(self.until())).filter(|since| *since <= APART_MAX).unwrap_or_default();
        DurationMs(known.sum::<u64>() + coming.0)
    }

    /// Returns the steps that were watched, and for each the position of its last stretch.
    fn seen(&self, span: HistorySpan) -> (Vec<ObservedSpan>, Vec<usize>) {
        let (first, mut all) = (span.first_step(self.until()), Vec::<(ObservedSpan, usize)>::new());
        for (at, stretch) in self.stretches.iter().enumerate() {
            for step in span.step_at(stretch.from).max(first)..=span.step_at(stretch.to) {
                let until = stretch.to.min(span.start_of(step + 1));
                let earlier = all.pop_if(|(seen, _)| seen.step == step).map_or(0, |(seen, _)| seen.length.0);
                let length = DurationMs(earlier + until.since(stretch.from.max(span.start_of(step))).0);
                all.push((ObservedSpan { step, length, until }, at));
            }
        }
        all.into_iter().filter(|(seen, _)| seen.length >= SEEN_MIN).unzip()
    }

    /// Returns the known steps of a queue.
    pub(super) fn of_queue(&self, name: &QueueName, span: HistorySpan) -> Vec<HistoryStep> {
        let bucket = BucketId::of(name);
        let first = self.queues.partition_point(|tracked| BucketId::of_queue(tracked.number) < bucket);
        let mut near =
            self.queues[first..].iter().take_while(|near| BucketId::of_queue(near.number) == bucket);
        let Some(tracked) = near.find(|tracked| tracked.name == *name) else { return Vec::new() };
        let (seen, _) = self.seen(span);
        let steps = tracked.rings[span as usize].read(span, &seen);
        steps.map(|(step, _)| step).filter(|step| step.at >= tracked.since).collect()
    }

    /// Returns the sums of all queues, for each step that was recorded.
    pub(super) fn of_all(&self, span: HistorySpan) -> Contribution {
        let (seen, stretches) = self.seen(span);
        let steps =
            self.total[span as usize].read(span, &seen).map(|(step, _)| step).zip(stretches).collect();
        Contribution { steps, buckets: self.stretches.iter().map(|stretch| stretch.buckets).collect() }
    }

    /// Returns the steps in which all queues with these names are known, with their sums.
    pub(super) fn of_some(&self, is_meant: impl Fn(&QueueName) -> bool, span: HistorySpan) -> Contribution {
        let (seen, stretches) = self.seen(span);
        let empty =
            |seen: &ObservedSpan| HistoryStep { at: span.start_of(seen.step), ..HistoryStep::default() };
        let (mut sums, mut since) = (seen.iter().map(empty).collect::<Vec<_>>(), Millis(0));
        for tracked in self.queues.iter().filter(|tracked| is_meant(&tracked.name)) {
            since = since.max(tracked.since);
            for (sum, (step, is_paused)) in
                sums.iter_mut().zip(tracked.rings[span as usize].read(span, &seen))
            {
                sum.add(&HistoryStep {
                    lateness: if is_paused { DurationMs(0) } else { step.lateness },
                    ..step
                });
            }
        }
        // The queues of buckets that have left are not in these sums.
        let left = self.stretches.last().map_or(BucketSet::NONE, |last| last.buckets);
        Contribution {
            steps: sums.into_iter().zip(stretches).filter(|(step, _)| step.at >= since).collect(),
            buckets: self.stretches.iter().map(|stretch| stretch.buckets.intersection(&left)).collect(),
        }
    }
}

/// Adds up the histories of shards. A step is known if exactly one shard has contributed each bucket. So a shard that
/// does not answer makes a gap, but one that did not exist yet does not.
pub(super) fn add_up(contributions: &[Contribution]) -> Vec<HistoryStep> {
    // The buckets are None once one has come twice.
    let mut sums = BTreeMap::<Millis, (HistoryStep, Option<BucketSet>)>::new();
    for contribution in contributions {
        for (step, at) in &contribution.steps {
            let empty = (HistoryStep { at: step.at, ..HistoryStep::default() }, Some(BucketSet::NONE));
            let (sum, buckets) = sums.entry(step.at).or_insert(empty);
            sum.add(step);
            let both = buckets.as_ref().zip(contribution.buckets.get(*at));
            *buckets = both
                .filter(|(old, new)| old.intersection(new) == BucketSet::NONE)
                .map(|(old, new)| old.union(new));
        }
    }
    sums.into_values().filter(|(_, buckets)| *buckets == Some(BucketSet::ALL)).map(|(sum, _)| sum).collect()
}

impl Tracked {
    /// Begins to track a queue that did not exist at the last reading.
    fn created(queue: &QueueSample) -> Self {
        Self {
            number: queue.number,
            name: queue.name.clone(),
            counts: [0; 3],
            deliveries: 0,
            consumed_at: Millis(0),
            since: Millis(0),
            rings: Default::default(),
            backlog: BacklogWatch::default(),
            failures: None,
        }
    }

    /// Begins to track a queue that has come from another shard. Its consumers need a moment to follow it.
    fn arrived(queue: &QueueSample, now: Millis) -> Self {
        let mut tracked = Self { since: now, consumed_at: now, ..Self::created(queue) };
        tracked.skip_to(queue);
        tracked
    }

    /// Returns whether this is the same queue. One that was deleted and created again has begun to count from zero.
    fn is(&self, queue: &QueueSample) -> bool {
        let counts = counts_of(queue);
        let has_grown =
            counts[0] >= self.counts[0] && counts[1] >= self.counts[1] && counts[2] >= self.counts[2];
        self.number == queue.number && has_grown && self.name == queue.name
    }

    /// Goes on from these counters, without knowing when they have grown.
    fn skip_to(&mut self, queue: &QueueSample) {
        (self.counts, self.deliveries) = (counts_of(queue), queue.stats.deliveries);
    }

    /// Records a reading. Returns what has happened since the last one, and the present level.
    fn record(
        &mut self,
        queue: &QueueSample,
        consumers: u64,
        time: (Millis, Millis),
    ) -> (Counts, QueueLevel) {
        let (stats, now, before) = (&queue.stats, counts_of(queue), self.counts);
        if consumers > 0 || stats.leased > 0 || stats.deliveries != self.deliveries || queue.is_held {
            self.consumed_at = time.1;
        }
        self.backlog.observe(queue.into(), time.1);
        self.failures = FailureVerdict::next(self.failures.take(), queue, time.1);
        (self.counts, self.deliveries) = (now, stats.deliveries);
        let counts = [now[0] - before[0], now[1] - before[1], now[2] - before[2]];
        let level = QueueLevel {
            waiting: clamped(stats.waiting),
            due: clamped(queue.due.due),
            dead: clamped(stats.dead),
            is_paused: queue.is_paused,
            oldest_due: queue.due.oldest_due.unwrap_or(Millis::NEVER),
        };
        record(&mut self.rings, time, counts, level);
        (counts, level)
    }

    /// Returns how many of its points count against the limit.
    fn extra_points(&self) -> usize {
        (self.rings[0].len() + self.rings[1].len()).saturating_sub(POINTS_FREE)
    }
}

fn counts_of(queue: &QueueSample) -> Counts {
    let stats = &queue.stats;
    [stats.pushed, stats.acked, stats.failed + stats.lease_expired]
}

fn record(rings: &mut [HistoryRing; 2], time: (Millis, Millis), counts: Counts, level: QueueLevel) {
    rings[HistorySpan::Hour as usize].record(HistorySpan::Hour, time, counts, level);
    rings[HistorySpan::Day as usize].record(HistorySpan::Day, time, counts, level);
}

/// Adds the level of a queue to that of its shard. Nobody expects a paused queue to be on time.
fn add_level(sum: &mut QueueLevel, queue: &QueueLevel) {
    sum.waiting = sum.waiting.saturating_add(queue.waiting);
    sum.due = sum.due.saturating_add(queue.due);
    sum.dead = sum.dead.saturating_add(queue.dead);
    if !queue.is_paused && queue.oldest_due.0 < sum.oldest_due.0 {
        sum.oldest_due = queue.oldest_due;
    }
}
