//! Requests about tasks, in the form in which a host takes them, and how to read the answers.

use bytes::Bytes;
use z4_host::{HostRead, MemoryPermit, ReplySender};
use z4_task_shard::{TaskProposal, WriteRequest, read_tasks};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal, CreatedTask, SettleResult};
use z4_tasks::{QueueStats, TaskInfo};
use z4_types::{Millis, QueueName, ShardId, TaskId};

/// Returns a write request that creates tasks in `queue`. `due_now` says how many of them are due immediately.
#[must_use]
pub fn create_tasks(
    queue: QueueName,
    encoded: Bytes,
    due_now: u32,
    reply: ReplySender<CommandOutcome>,
    permit: MemoryPermit,
) -> WriteRequest {
    WriteRequest::Propose(TaskProposal {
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
pub(crate) fn get_task(
    shard: ShardId,
    id: TaskId,
    reply: ReplySender<(Millis, Option<TaskInfo>)>,
) -> HostRead {
    read_tasks(shard, reply, move |tasks| Ok((tasks.now.wall, z4_tasks::get(&tasks.rows(), id)?)))
}

/// Returns a read request for the counters of all queues in a shard.
pub(crate) fn read_stats(shard: ShardId, reply: ReplySender<Vec<(QueueName, QueueStats)>>) -> HostRead {
    read_tasks(shard, reply, |tasks| {
        Ok(tasks.shard.machine().queues().into_iter().map(|(name, stats)| (name.clone(), stats)).collect())
    })
}

pub(crate) fn made(outcome: CommandOutcome) -> Vec<Result<CreatedTask, CommandRefusal>> {
    let CommandOutcome::Created(made) = outcome else { panic!("{outcome:?} is not the answer to a create") };
    made
}

pub(crate) fn settled(outcome: CommandOutcome) -> Vec<Result<SettleResult, CommandRefusal>> {
    let CommandOutcome::Settled(settled) = outcome else {
        panic!("{outcome:?} is not the answer to a settle")
    };
    settled
}

pub(crate) fn cancelled(outcome: CommandOutcome) -> Vec<Result<(), CommandRefusal>> {
    let CommandOutcome::Cancelled(cancelled) = outcome else {
        panic!("{outcome:?} is not the answer to a cancel")
    };
    cancelled
}
