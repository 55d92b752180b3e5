//! The sentences that the state machine writes into rows.
//!
//! **This file is a format.** Every replica writes these words into its rows, and replicas compare digests of them. So
//! a release that rewords one would differ from its neighbours. New rows store a code and its values instead
//! (ADR-0040).

use std::fmt;

use z4_types::{DurationMs, QueueName, TaskId};

/// A sentence in a row.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StoredText<'a> {
    /// The last error of a task whose attempt has taken too long.
    TimeLimit { consumer: &'a str },
    /// The last error of a task whose lease was not extended.
    LeaseExpired { consumer: &'a str },
    /// The last error of a task whose consumer is gone.
    ConsumerLost { consumer: &'a str },
    /// The last error of a task that was cancelled because of this other one.
    PredecessorFailed(TaskId),
    /// The author of a pause by the circuit breaker.
    BreakerAuthor,
    /// The note of such a pause.
    BreakerTripped { failed: u32, ended: u32, span: DurationMs, reason: &'a str },
    /// The note of such a pause when it begins again.
    ProbeFailed { reason: &'a str },
    /// Why a schedule has created no task: its queue is full.
    BacklogFull { queue: &'a QueueName, limit: u64 },
    /// Why a schedule has created no task: the shard has this many groups.
    TooManyGroups(usize),
    /// The last error of a task that has arrived by a hand-over while this key was taken.
    KeyWasTaken(&'a str),
    /// Why a batch cannot be opened. On cluster version 2, also why an ack with follow-ups has failed its attempt.
    TooManyOutgoing,
    /// Why an ack has failed whose follow-up names this batch.
    NotInBatch(TaskId),
    /// The last error of a dead letter that is on its way back.
    SentBack,
    /// The last error of a dead task whose copy exists in another queue.
    Moved { to: &'a QueueName, error: &'a str },
    /// The last error of a task that was not retried, because this newer task has its key.
    Superseded { by: TaskId, error: &'a str },
}

impl fmt::Display for StoredText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimeLimit { consumer } => write!(f, "time limit reached (consumer {consumer})"),
            Self::LeaseExpired { consumer } => write!(f, "lease expired (consumer {consumer})"),
            Self::ConsumerLost { consumer } => write!(f, "consumer lost (consumer {consumer})"),
            Self::PredecessorFailed(id) => write!(f, "task {id}, which it came after, has failed"),
            Self::KeyWasTaken(key) => write!(f, "its key {key} was taken when it arrived"),
            Self::TooManyOutgoing => {
                write!(f, "too many follow-ups wait to leave this queue; see `z4t status`")
            }
            Self::NotInBatch(id) => {
                write!(f, "a follow-up cannot join batch {id}, because this task is not in it")
            }
            Self::Superseded { by, error: "" } => write!(f, "superseded by task {by}"),
            Self::Superseded { by, error } => write!(f, "superseded by task {by}: {error}"),
            Self::SentBack => write!(f, "sent back"),
            Self::Moved { to, error } => write!(f, "moved to queue {to}: {error}"),
            Self::BreakerAuthor => write!(f, "z4 (circuit breaker)"),
            Self::BreakerTripped { failed, ended, span: DurationMs(ms), reason } => {
                write!(f, "{failed} of {ended} deliveries failed within {ms}ms; the last one: {reason}")
            }
            Self::ProbeFailed { reason } => write!(f, "the test delivery failed: {reason}"),
            Self::BacklogFull { queue, limit } => write!(
                f,
                "queue {queue} has reached its max_backlog of {limit} tasks; try again when some are done, or raise \
                 the limit"
            ),
            Self::TooManyGroups(groups) => write!(
                f,
                "the shard already has {groups} groups with tasks to do, which is the limit; try again when some \
                 are done, or use fewer groups"
            ),
        }
    }
}
