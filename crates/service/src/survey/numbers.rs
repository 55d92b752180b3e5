//! What a survey says about the queues of a shard: their numbers, which of them need attention, and their sums.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use z4_tasks::{DueCounts, QueueReading, QueueStats};
use z4_types::{BucketSet, Duration, Millis, QueueName, ShardId, Term};

/// A queue is late if a task has been due for longer than this.
pub(super) const LATE_AFTER: Duration = Duration::from_secs(60);
/// For how long a task must be due before we miss a consumer. One that takes queues by a pattern needs a few seconds to
/// find a new queue.
const UNCLAIMED_FOR: Duration = Duration::from_secs(10);
/// For how long a queue counts as consumed after the last sign of that. A worker that polls is not connected between
/// two polls, and all consumers are away for a moment when the leader changes.
const CONSUMED_FOR: Duration = Duration::from_secs(15);

/// Why a queue needs attention, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Attention {
    /// A task has been due for ten seconds, and nobody has consumed the queue lately. A paused queue does not count.
    NoConsumer,
    /// A task has been due for more than a minute. A paused queue does not count.
    Late,
    /// A person or the circuit breaker has paused the queue.
    Paused,
    /// The queue has dead tasks.
    Dead,
}

/// The numbers of a queue, or the sums of several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Numbers {
    /// The counters.
    pub stats: QueueStats,
    /// How many tasks are due now and soon.
    pub due: DueCounts,
    /// Consumers that are connected now. A worker that polls is not counted between two polls.
    pub consumers: u64,
    /// Tasks that were created, over about the last minute.
    pub created_per_second: f64,
    /// Tasks that were acknowledged, over about the last minute.
    pub acked_per_second: f64,
    /// Attempts that have failed, over about the last minute.
    pub failed_per_second: f64,
}

/// One queue in a survey.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SurveyedQueue {
    /// The name of the queue.
    pub name: QueueName,
    /// Its numbers.
    pub numbers: Numbers,
    /// Whether a person or the circuit breaker has paused it.
    pub is_paused: bool,
    /// Whether it was the circuit breaker.
    pub is_paused_by_breaker: bool,
    /// One bit for each kind of attention. The lowest is the most urgent.
    needs: u8,
}

/// The numbers of all queues of a shard, as its leader has read them.
#[derive(Debug)]
pub struct Survey {
    /// The shard.
    pub shard: ShardId,
    /// When the numbers were read, by the shard's wall clock.
    pub read_at: Millis,
    /// The sums of all queues. `oldest_due` leaves out paused queues.
    pub total: Numbers,
    /// How many queues need each kind of attention.
    pub(super) needing: [u64; 4],
    /// The buckets that were read.
    pub(super) buckets: BucketSet,
    pub(super) origin: Origin,
    queues: Vec<SurveyedQueue>,
    /// The positions in `queues`, the most urgent first.
    order: Vec<usize>,
}

/// When a survey was made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    pub(super) term: Term,
    /// When its round began.
    pub(super) began: Instant,
    /// What the clock of the host showed then.
    pub(super) clock: Millis,
}

impl Attention {
    /// All kinds, the most urgent first.
    pub const ALL: [Self; 4] = [Self::NoConsumer, Self::Late, Self::Paused, Self::Dead];
}

impl Numbers {
    /// Returns the sums of both, with the earlier `oldest_due`.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let (mine, theirs) = (&self.due, &other.due);
        Self {
            stats: self.stats.plus(&other.stats),
            due: DueCounts {
                due: mine.due + theirs.due,
                in_1_minute: mine.in_1_minute + theirs.in_1_minute,
                in_5_minutes: mine.in_5_minutes + theirs.in_5_minutes,
                in_60_minutes: mine.in_60_minutes + theirs.in_60_minutes,
                oldest_due: match (mine.oldest_due, theirs.oldest_due) {
                    (Some(mine), Some(theirs)) => Some(mine.min(theirs)),
                    (mine, theirs) => mine.or(theirs),
                },
            },
            consumers: self.consumers + other.consumers,
            created_per_second: self.created_per_second + other.created_per_second,
            acked_per_second: self.acked_per_second + other.acked_per_second,
            failed_per_second: self.failed_per_second + other.failed_per_second,
        }
    }
}

impl SurveyedQueue {
    /// Judges a queue at `now`. `rates` are those of creations, acks and failures. `consumed_at` is when there was last
    /// a sign of a consumer.
    pub(super) fn new(
        (reading, consumers): (QueueReading, u64),
        rates: [f64; 3],
        consumed_at: Millis,
        now: Millis,
    ) -> Self {
        let QueueReading { name, stats, due, is_paused, is_paused_by_breaker, .. } = reading;
        let lateness = match due.oldest_due {
            Some(oldest) if !is_paused => now.since(oldest),
            _ => Duration(0),
        };
        let is_forsaken = lateness.0 >= UNCLAIMED_FOR.0 && now.since(consumed_at).0 >= CONSUMED_FOR.0;
        let needs = u8::from(is_forsaken) << Attention::NoConsumer as u8
            | u8::from(lateness.0 > LATE_AFTER.0) << Attention::Late as u8
            | u8::from(is_paused) << Attention::Paused as u8
            | u8::from(stats.dead > 0) << Attention::Dead as u8;
        let [created_per_second, acked_per_second, failed_per_second] = rates;
        let numbers =
            Numbers { stats, due, consumers, created_per_second, acked_per_second, failed_per_second };
        Self { name, numbers, is_paused, is_paused_by_breaker, needs }
    }

    /// Returns whether the queue needs this kind of attention.
    #[must_use]
    pub fn needs(&self, attention: Attention) -> bool {
        self.needs >> attention as u8 & 1 == 1
    }

    /// Returns why the queue needs attention, the most urgent first.
    pub fn attention(&self) -> impl Iterator<Item = Attention> {
        Attention::ALL.into_iter().filter(|attention| self.needs(*attention))
    }

    /// Returns `Less` if this queue comes first: by the most urgent attention, then the later one, then the one with
    /// more tasks to do, and then by name.
    #[must_use]
    pub fn cmp_urgency(&self, other: &Self) -> Ordering {
        let oldest = |queue: &Self| queue.numbers.due.oldest_due.unwrap_or(Millis::NEVER);
        (self.needs.trailing_zeros().cmp(&other.needs.trailing_zeros()))
            .then_with(|| oldest(self).cmp(&oldest(other)))
            .then_with(|| other.numbers.stats.backlog().cmp(&self.numbers.stats.backlog()))
            .then_with(|| self.name.cmp(&other.name))
    }

    /// Adds this queue to the sums of several, and to their counts of queues that need attention.
    pub(super) fn add_to(&self, total: &mut Numbers, needing: &mut [u64; 4]) {
        let oldest_before = total.due.oldest_due;
        *total = total.plus(&self.numbers);
        if self.is_paused {
            total.due.oldest_due = oldest_before;
        }
        if self.needs != 0 {
            self.attention().for_each(|attention| needing[attention as usize] += 1);
        }
    }
}

impl Survey {
    /// Sorts and sums the queues of these buckets. `before` is the shard's last survey.
    pub(super) fn new(
        (shard, buckets): (ShardId, BucketSet),
        (read_at, origin): (Millis, Origin),
        queues: Vec<SurveyedQueue>,
        before: Option<&Self>,
    ) -> Self {
        let (mut total, mut needing) = (Numbers::default(), [0; 4]);
        queues.iter().for_each(|queue| queue.add_to(&mut total, &mut needing));
        // Most queues keep their places, and a list that is nearly sorted is sorted much faster.
        let mut order = before.map_or_else(Vec::new, |before| before.order.clone());
        order.extend(order.len()..queues.len());
        order.retain(|at| *at < queues.len());
        order.sort_by(|a, b| queues[*a].cmp_urgency(&queues[*b]));
        Self { shard, read_at, total, needing, buckets, origin, queues, order }
    }

    /// Returns how long ago the numbers were read.
    #[must_use]
    pub fn age(&self) -> std::time::Duration {
        self.origin.began.elapsed()
    }

    /// Returns all queues, the most urgent first.
    pub fn queues(&self) -> impl ExactSizeIterator<Item = &SurveyedQueue> {
        self.order.iter().map(|at| &self.queues[*at])
    }

    /// Returns how many queues need this kind of attention.
    #[must_use]
    pub fn needing(&self, attention: Attention) -> u64 {
        self.needing[attention as usize]
    }
}
