//! Explains why a queue delivers nothing. Returns all reasons, in the order in which they have to be removed.
//!
//! # Not here
//! - Whether consumers are waiting: the API server knows that.
//! - Why a single task is not running: [`explain`](super::explain()).
//! # Caveats
//! - If all groups with due tasks are held back, at most [`GROUPS_COUNTED_MAX`] of them are checked to find out
//!   why.

use serde::{Deserialize, Serialize};
use z4_machine::bug_log::WorkScope;
use z4_types::{BucketId, LeaseToken, Millis, QueueName, ShardTime};

use crate::clock::BucketTime;
use crate::fair::{Groups, LimitStatus, Reason};
use crate::machine::TaskMachine;
use crate::queue::Queue;
use crate::queue::paused::PauseInfo;
use crate::{ReplicaFault, RowReader};

/// The largest number of groups that are checked to find out why a queue delivers nothing.
pub const GROUPS_COUNTED_MAX: usize = 10_000;

/// A reason why a queue delivers nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueHoldReason {
    /// The queue is paused, by a user or by its circuit breaker.
    Paused(PauseInfo),
    /// The circuit breaker has paused the queue, and is trying a single delivery. If it succeeds, the queue
    /// continues.
    Probing,
    /// The queue has no waiting tasks.
    Empty,
    /// None of the queue's waiting tasks is due yet.
    NotDue {
        /// When the first task of the queue will be due.
        until: Millis,
    },
    /// The concurrency limit of the queue is reached.
    Full {
        /// How many tasks of the queue are leased.
        leased: u64,
        /// The concurrency limit of the queue.
        limit: u32,
    },
    /// The rate limit of the queue is reached.
    Rate {
        /// When the rate limit allows the next task of the queue.
        next: Millis,
    },
    /// All due tasks are in groups that cannot get tasks delivered now, for example because they are paused.
    Groups(HeldGroupCounts),
}

/// How many groups of a queue have due tasks that cannot be delivered now, counted by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldGroupCounts {
    /// How many groups have reached their concurrency limit.
    pub full: usize,
    /// How many groups are paused by a consumer, or are serial and wait for the retry of a failed task.
    pub slowed: usize,
    /// How many groups have reached their rate limit.
    pub rate: usize,
    /// When the first of these groups can continue. `None`, if all of them wait until a lease ends.
    pub next: Option<Millis>,
}

/// Returns why a queue delivers nothing at `shard_time`. The list is empty if a consumer would get a task. `None`, if
/// the queue does not exist.
///
/// # Errors
/// If storage fails.
pub fn explain_queue(
    store: &dyn RowReader,
    machine: &TaskMachine,
    queue: &QueueName,
    shard_time: ShardTime,
) -> Result<Option<Vec<QueueHoldReason>>, ReplicaFault> {
    let Some(bucket) = machine.bucket(BucketId::of(queue)) else { return Ok(None) };
    let time = bucket.meta.time_at(shard_time);
    let BucketTime { wall, elapsed } = time;
    let Some((number, queue)) = bucket.named(queue.as_str()) else { return Ok(None) };
    let mut holds = Vec::from_iter(PauseInfo::by_restore(machine.policies()).map(QueueHoldReason::Paused));
    holds.extend(
        PauseInfo::by_quarantine(store, &[WorkScope::Queue(number)], shard_time)?
            .map(QueueHoldReason::Paused),
    );
    if let Some(paused) = queue.paused(elapsed) {
        holds.push(QueueHoldReason::Paused(paused.clone().shown(time)));
    } else if queue.is_half_open(elapsed) && queue.served.probe != LeaseToken(0) {
        holds.push(QueueHoldReason::Probing);
    }
    let earliest = bucket.earliest(store, number)?;
    match earliest {
        None => holds.push(QueueHoldReason::Empty),
        Some(until) if until > wall => holds.push(QueueHoldReason::NotDue { until }),
        Some(_) => {}
    }
    match queue.limits.gate(queue.stats.leased, queue.served.bucket, elapsed) {
        LimitStatus::Full { limit } => {
            holds.push(QueueHoldReason::Full { leased: queue.stats.leased, limit })
        }
        LimitStatus::Token { at } => holds.push(QueueHoldReason::Rate { next: time.wall_at(at) }),
        LimitStatus::Open => {}
    }
    let is_due = earliest.is_some_and(|at| at <= wall);
    let others_due = bucket.earliest_ungrouped(store, number)?.is_some_and(|at| at <= wall);
    if is_due
        && !others_due
        && let Some(held) = held_groups(queue, time)
    {
        holds.push(QueueHoldReason::Groups(held));
    }
    Ok(Some(holds))
}

/// Returns why no group with due tasks can get one delivered, or `None` if some group can.
fn held_groups(queue: &Queue, time: BucketTime) -> Option<HeldGroupCounts> {
    let groups: &Groups = queue.groups.as_deref()?;
    let next = groups.next_time(time.elapsed);
    if next == Some(time.elapsed) {
        return None;
    }
    let mut held = HeldGroupCounts { next: next.map(|at| time.wall_at(at)), ..HeldGroupCounts::default() };
    for (number, _) in groups.iter().take(GROUPS_COUNTED_MAX) {
        match groups.explain(number, time) {
            Some(Reason::Full { .. }) => held.full += 1,
            Some(Reason::Slowed { .. }) => held.slowed += 1,
            Some(Reason::Rate { .. }) => held.rate += 1,
            Some(Reason::Empty | Reason::NotDue { .. } | Reason::Ready { .. }) | None => {}
        }
    }
    Some(held)
}
