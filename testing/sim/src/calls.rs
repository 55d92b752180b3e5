//! Requests about tasks, in the form in which a host takes them, and how to read the answers.

use bytes::Bytes;
use z4_host::{HostRead, Permit, Reply};
use z4_task_shard::{TaskProposal, Write, read_tasks};
use z4_tasks::outcome::{Made, Outcome, Refusal, Settled};
use z4_tasks::{QueueStats, TaskInfo};
use z4_types::{Millis, QueueName, ShardId, TaskId};

/// Returns a write request that creates tasks in `queue`. `due_now` says how many of them are due immediately.
#[must_use]
pub fn create_tasks(
    queue: QueueName,
    encoded: Bytes,
    due_now: u32,
    reply: Reply<Outcome>,
    permit: Permit,
) -> Write {
    Write::Propose(TaskProposal {
        user: 0,
        encoded,
        grows: true,
        tenant: None,
        due_now: Some((queue, due_now)),
        reply,
        permit: Some(std::sync::Arc::new(permit)),
    })
}

/// Returns a read request for one task. The answer also contains the time at which it was given.
pub(crate) fn get_task(shard: ShardId, id: TaskId, reply: Reply<(Millis, Option<TaskInfo>)>) -> HostRead {
    read_tasks(shard, reply, move |tasks| Ok((tasks.now.wall, z4_tasks::get(&tasks.rows(), id)?)))
}

/// Returns a read request for the counters of all queues in a shard.
pub(crate) fn read_stats(shard: ShardId, reply: Reply<Vec<(QueueName, QueueStats)>>) -> HostRead {
    read_tasks(shard, reply, |tasks| {
        Ok(tasks.shard.machine().queues().into_iter().map(|(name, stats)| (name.clone(), stats)).collect())
    })
}

pub(crate) fn made(outcome: Outcome) -> Vec<Result<Made, Refusal>> {
    let Outcome::Created(made) = outcome else { panic!("{outcome:?} is not the answer to a create") };
    made
}

pub(crate) fn settled(outcome: Outcome) -> Vec<Result<Settled, Refusal>> {
    let Outcome::Settled(settled) = outcome else { panic!("{outcome:?} is not the answer to a settle") };
    settled
}

pub(crate) fn cancelled(outcome: Outcome) -> Vec<Result<(), Refusal>> {
    let Outcome::Cancelled(cancelled) = outcome else { panic!("{outcome:?} is not the answer to a cancel") };
    cancelled
}
