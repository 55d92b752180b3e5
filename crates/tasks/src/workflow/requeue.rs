//! A *requeue* moves the due tasks of a queue to another one, or each dead letter back to where it came from.
//!
//! `SendBack` does that for the tasks that a caller lists, and stops when the caller does. A requeue is stored with its
//! queue, so whoever leads the shard carries it on (`leader_jobs/requeues.rs` in `z4-service`).
//!
//! # Invariants
//! - Only the last requeue of a queue can be running.
//! - A task is counted in the entry that deletes its outgoing row, so it counts once, and only if it has arrived.
//! # Caveats
//! - A cancelled requeue also counts those of its tasks that somebody sends back afterwards.
//!
//! Sources: ADR-0064.

use serde::{Deserialize, Serialize};
use z4_types::{QueueName, TaskId};

/// What a caller has asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequeueRequest {
    /// The queue that gets the tasks. With `None`, each goes back to the queue where it first died.
    pub to: Option<QueueName>,
    /// How many tasks may move in a second. `None`: any number.
    pub per_second: Option<u64>,
    /// The user who must be allowed to push to each target. `None`: that was checked at the start.
    pub user: Option<String>,
}

/// A requeue, and how far it has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequeueJob {
    /// Tells it from all others of its queue.
    pub id: u64,
    /// What it does.
    pub order: RequeueRequest,
    /// The id that a task would have got at its start. Later tasks stay, so it ends even if the moved ones come back.
    pub before: TaskId,
    /// How many tasks were waiting then.
    pub total: u64,
    /// How many have arrived. In cluster version 2: how many have begun to move.
    pub moved: u64,
    /// Whether it has ended, and how.
    pub state: RequeueState,
}

/// Whether a requeue has ended, and how.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequeueState {
    /// It has not.
    Running,
    /// All its tasks have arrived.
    Done,
    /// Somebody has stopped it.
    Cancelled,
    /// Some tasks had to stay, for this reason.
    Failed(String),
}

/// A change of a requeue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum RequeueCommand {
    /// Begins one, unless another is running.
    Start(RequeueRequest),
    /// Moves each of these tasks to the queue that is listed with it, if it is still waiting.
    Send { id: u64, tasks: Vec<(TaskId, QueueName)> },
    /// Ends it with this state.
    End { id: u64, state: RequeueState },
}

impl RequeueJob {
    /// Returns whether it has not ended yet.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == RequeueState::Running
    }

    /// Returns whether a task was in the queue at the start.
    #[must_use]
    pub fn includes(&self, task: TaskId) -> bool {
        task.queue() == self.before.queue() && task.counter() < self.before.counter()
    }
}
