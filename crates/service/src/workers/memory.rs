//! Charges the memory of a worker's stream to the pool `stream_bytes`.
//!
//! Whatever the worker brings, such as tickets and queues, is *reserved* before it is allocated, and can be refused.
//! Delivered tasks are counted after each step. While its user's share is running out, the stream gives back most
//! new ones.
//!
//! # Not here
//! - Payloads, which count against the memory for deliveries, and most outcomes, which count as their requests.
//!
//! Sources: ADR-0078.

use std::collections::BTreeSet;

use z4_host::{ClaimPurpose, PoolClaim, PoolPermit, ResourcePool};
use z4_tasks::command::FollowUp;
use z4_types::limits::PROGRESS_BYTES_MAX;
use z4_types::{Failure, TaskId};
use z4_worker::dispatch::{DispatchFootprint, HandlerId};

// Estimates that include the overhead of maps and futures. `cargo xtask e2e resources` checks them.
const STREAM_BYTES: usize = 8 << 10;
pub(super) const HANDLER_BYTES: usize = 8 << 10;
pub(super) const SUBSCRIPTION_BYTES: usize = 6 << 10;
pub(super) const NAME_BYTES: usize = 320;
const TASK_BYTES: usize = 1 << 10;
const VERDICT_BYTES: usize = 256;
/// What even the shortest string takes from the allocator.
const ALLOCATION_BYTES: usize = 16;
/// An adopted run is extended at once, so it also needs room for verdicts.
const ADOPTED_RUN_BYTES: usize = TASK_BYTES + 2 * VERDICT_BYTES;

/// Reservations leave the rest of a user's share to the tasks of workers that are already connected.
const RESERVABLE_PERCENT: usize = 85;
/// Covers a refused worker's queue names, and what other workers take before its next attempt.
const ADMISSION_MARGIN_PERCENT: usize = 2;
/// How many tasks a stream may hold while its user stays within each percentage of its share. Large workers are
/// throttled first, which leaves room for workers that reconnect.
const TASK_LIMITS: [(usize, usize); 3] = [(50, usize::MAX), (75, 256), (100, 16)];
/// Waiting acks stay clear of the last of those limits, so that they leave healthy workers their concurrency.
const WAITING_ACKS_PERCENT: usize = 70;

/// The runs and handlers that a worker brings along when it reconnects.
#[derive(Debug, Clone, Default)]
pub struct ResumedWork {
    /// How many runs it has.
    pub runs: usize,
    /// How many queues they come from. A queue counts once for each handler.
    pub queues: usize,
    /// The worker's handlers, including removed ones that still have running tasks.
    pub handlers: BTreeSet<HandlerId>,
}

impl ResumedWork {
    /// Returns the memory needed for the runs, their queues, and the given number of handlers.
    pub(super) fn bytes(&self, handlers: usize) -> usize {
        self.runs * ADOPTED_RUN_BYTES + self.queues * SUBSCRIPTION_BYTES + handlers * HANDLER_BYTES
    }
}

pub(super) struct WorkerMemory {
    pool: ResourcePool,
    permit: PoolPermit,
    tasks: usize,
    /// An upper bound for the progress texts that have not been stored.
    progress_bytes: usize,
    /// What the door holds for instructions that it has not sent.
    unsent: PoolPermit,
}

impl WorkerMemory {
    pub(super) fn new(pool: &ResourcePool, claim: PoolClaim) -> Result<Self, Failure> {
        let empty = || pool.nothing(claim.to(ClaimPurpose::Load));
        let mut memory =
            Self { pool: pool.clone(), permit: empty(), tasks: 0, progress_bytes: 0, unsent: empty() };
        memory.reserve(STREAM_BYTES)?;
        Ok(memory)
    }

    /// Reserves memory until the next [`WorkerMemory::update`].
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), Failure> {
        self.permit.grow_within(bytes, RESERVABLE_PERCENT)
    }

    /// Like [`WorkerMemory::reserve`], but may use the whole share, as a worker's normal operation does.
    pub(super) fn reserve_for_run(&mut self, bytes: usize) -> Result<(), Failure> {
        self.permit.grow(bytes)
    }

    pub(super) fn reserve_progress(&mut self, bytes: usize) -> Result<(), Failure> {
        self.reserve_for_run(bytes)?;
        self.progress_bytes += bytes;
        Ok(())
    }

    /// Returns whether keeping an ack of this size would stay within [`WAITING_ACKS_PERCENT`] of the user's share.
    pub(super) fn has_room_for_ack(&self, bytes: usize) -> bool {
        self.pool.has_room_within(self.permit.claim(), bytes, WAITING_ACKS_PERCENT)
    }

    /// Returns whether the user's share has room to admit another worker of this size, plus a safety margin.
    pub(super) fn would_admit(&self, bytes: usize) -> bool {
        self.pool.has_room_within(self.permit.claim(), bytes, RESERVABLE_PERCENT - ADMISSION_MARGIN_PERCENT)
    }

    /// Charges the memory of an outcome that is kept.
    pub(super) fn take_for_outcome(&self, bytes: usize) -> PoolPermit {
        let mut permit = self.pool.nothing(self.permit.claim());
        permit.force(bytes);
        permit
    }

    /// Returns whether the user's memory usage is low enough that its workers aren't throttled.
    pub(super) fn is_ample(&self) -> bool {
        self.room_for_tasks() > TASK_LIMITS[1].1
    }

    /// Replaces the reservations by what the stream holds now.
    pub(super) fn update(&mut self, footprint: DispatchFootprint, names: usize) {
        let DispatchFootprint { handlers, subscriptions, tasks, verdicts } = footprint;
        self.tasks = tasks;
        self.progress_bytes = self.progress_bytes.min((tasks + verdicts) * PROGRESS_BYTES_MAX);

        let setup = handlers * HANDLER_BYTES + subscriptions * SUBSCRIPTION_BYTES + names * NAME_BYTES;
        let work = tasks * TASK_BYTES + verdicts * VERDICT_BYTES + self.progress_bytes;
        resize(&mut self.permit, STREAM_BYTES + setup + work);
    }

    pub(super) fn set_unsent(&mut self, bytes: usize) {
        resize(&mut self.unsent, bytes);
    }

    /// Returns how many more tasks the stream may take in this step.
    pub(super) fn room_for_tasks(&self) -> usize {
        let has_room = |percent| self.pool.has_room_within(self.permit.claim(), TASK_BYTES, percent);
        let limit = TASK_LIMITS.into_iter().find(|(percent, _)| has_room(*percent));
        limit.map_or(0, |(_, tasks)| tasks.saturating_sub(self.tasks))
    }
}

/// Returns whether a worker of this size would fit into an empty pool. We subtract ten percentage points, because a
/// user's share is always smaller than the pool.
pub(super) fn could_admit(pool: &ResourcePool, bytes: usize) -> bool {
    bytes <= pool.size() / 100 * (RESERVABLE_PERCENT - 10)
}

/// Estimates the memory of a decoded follow-up. With many short labels, that is several times its size on the wire.
pub(super) fn follow_up_bytes(follow_up: &FollowUp) -> usize {
    let FollowUp { queue, task } = follow_up;
    let labels =
        task.metadata.capacity() * size_of::<(String, String)>() + task.metadata.len() * 2 * ALLOCATION_BYTES;
    let names = queue.as_str().len() + task.group.as_ref().map_or(0, String::len);
    size_of::<FollowUp>() + task.weight() + labels + names + task.after.capacity() * size_of::<TaskId>()
}

/// Keeps some slack, so that a steady stream rarely changes the pool.
fn resize(permit: &mut PoolPermit, bytes: usize) {
    let held = permit.amount();
    if held < bytes {
        permit.force(bytes - held);
    } else if held > bytes + STREAM_BYTES {
        permit.shrink(held - bytes);
    }
}

#[cfg(test)]
mod tests {
    use z4_host::PoolKind;

    use super::*;

    #[test]
    fn a_follow_up_pays_for_the_memory_of_short_labels() {
        let metadata = vec![("a".to_owned(), String::new()); 64];
        let task = z4_tasks::command::NewTask { metadata, ..Default::default() };
        let queue = z4_types::QueueName::new("mail").expect("is valid");
        assert!(follow_up_bytes(&FollowUp { queue, task }) > 64 * size_of::<(String, String)>());
    }

    #[test]
    fn tickets_are_refused_before_connected_workers_run_out_of_room() {
        let pool = ResourcePool::new(PoolKind::StreamMemory, 256 << 20);
        let open =
            |user| WorkerMemory::new(&pool, PoolClaim { user, ..PoolClaim::NO_USER }).expect("has room");
        let mut first = open(1);
        first.reserve(100_000 * ADOPTED_RUN_BYTES).expect("the largest worker fits");
        assert!(open(1).reserve(100_000 * ADOPTED_RUN_BYTES).is_err());
        assert!(first.room_for_tasks() > 0);

        first.update(DispatchFootprint { tasks: 250_000, ..Default::default() }, 0);
        assert_eq!(first.room_for_tasks(), 0);
        assert!(open(2).room_for_tasks() > 0, "another user has its own share");

        first.update(DispatchFootprint::default(), 0);
        assert_eq!(pool.used(), STREAM_BYTES);
    }

    #[test]
    fn busy_workers_leave_room_for_one_that_reconnects() {
        let pool = ResourcePool::new(PoolKind::StreamMemory, 16 << 20);
        let open = || WorkerMemory::new(&pool, PoolClaim::NO_USER).expect("has room");
        let mut busy = open();
        while busy.room_for_tasks() > 0 {
            busy.update(DispatchFootprint { tasks: busy.tasks + 100, ..Default::default() }, 0);
        }
        open().reserve(1_000 * ADOPTED_RUN_BYTES).expect("a small worker fits beside it");

        let tasks = busy.tasks;
        drop(busy);
        open().reserve(tasks * ADOPTED_RUN_BYTES).expect("it can bring back all its tasks");
    }
}
