//! Jobs, which are tasks that a producer has to push, and frames, in which it sends them.

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use z4_proto::v1;
use z4_types::TaskId;

use crate::Error;
use crate::call::REPEAT_MAX;

pub(super) type PushResult = Result<TaskId, Error>;

pub(super) enum Job {
    One {
        task: Box<v1::NewTask>,
        waiter: oneshot::Sender<PushResult>,
        permit: OwnedSemaphorePermit,
        since: Instant,
    },
    Many {
        tasks: Vec<v1::NewTask>,
        waiter: oneshot::Sender<Vec<PushResult>>,
        permit: OwnedSemaphorePermit,
        since: Instant,
    },
}

impl Job {
    pub(super) fn since(&self) -> Instant {
        match self {
            Self::One { since, .. } | Self::Many { since, .. } => *since,
        }
    }
}

pub(super) enum Waiters {
    Each(Vec<oneshot::Sender<PushResult>>),
    Whole(oneshot::Sender<Vec<PushResult>>),
}

impl Waiters {
    pub(super) fn answer(self, answers: Vec<PushResult>) {
        match self {
            Self::Each(waiters) => {
                for (waiter, answer) in waiters.into_iter().zip(answers) {
                    answer_one(waiter, answer);
                }
            }
            Self::Whole(waiter) => drop(waiter.send(answers)),
        }
    }
}

/// Answers a single push. If its receipt was dropped, only the log can tell that the task may be missing.
pub(super) fn answer_one(waiter: oneshot::Sender<PushResult>, answer: PushResult) {
    if let Err(Err(error)) = waiter.send(answer) {
        tracing::warn!("a push failed, and its receipt was not awaited: {error}");
    }
}

/// A batch of tasks with one request id.
pub(super) struct Frame {
    pub(super) seq: u64,
    pub(super) request_id: String,
    pub(super) tasks: Vec<v1::NewTask>,
    pub(super) waiters: Waiters,
    /// The part of the producer's buffer that the frame uses. It becomes free when the frame is answered.
    pub(super) _permit: OwnedSemaphorePermit,
    pub(super) deadline: Instant,
    /// When it was last sent.
    pub(super) sent_at: Instant,
    /// Whether the frame was sent before without getting an answer. Then the server may have created the tasks
    /// already.
    pub(super) in_doubt: bool,
    pub(super) last: Option<Error>,
}

impl Frame {
    /// Notes that the last attempt may have succeeded, so that the frame must not outlive its request id.
    pub(super) fn doubt(&mut self) {
        self.in_doubt = true;
        self.deadline = self.deadline.min(self.sent_at + REPEAT_MAX);
    }

    pub(super) fn fail(self, error: &Error) {
        let answers = vec![Err(error.clone()); self.tasks.len()];
        self.waiters.answer(answers);
    }
}
