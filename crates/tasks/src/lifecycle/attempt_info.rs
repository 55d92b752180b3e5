//! The values that describe an attempt.
//!
//! # Not here
//! - Which attempts are stored, and when: `lifecycle/attempts.rs`.

use serde::{Deserialize, Serialize};
use z4_types::{DurationMs, LeaseToken, Millis, TaskId};

use crate::FailureCause;

/// How an attempt has ended. The numbers are written to disk, so do not change them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptOutcome {
    /// It has not ended yet.
    Running = 0,
    /// The consumer acknowledged the task.
    Succeeded = 1,
    /// It counted as a failure.
    Failed = 2,
    /// The task was given back, cancelled or expired, or its consumer was lost.
    Interrupted = 3,
}

/// One run of a task by a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptInfo {
    /// Which delivery of the task this was, from 1.
    pub number: u32,
    /// When the task was delivered, by the wall clock.
    pub started_at: Millis,
    /// How long it ran. `None`: it is still running.
    pub run_micros: Option<u64>,
    /// The name of the consumer.
    pub consumer: String,
    /// How it has ended.
    pub outcome: AttemptOutcome,
    /// Why it has failed.
    pub error: String,
    /// The stack trace of the failure.
    pub stack_trace: String,
    /// What the handler has logged.
    pub log: String,
}

/// What lists show about the attempts of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatestAttempt {
    /// When the latest attempt began. `None`: there was none, or that is not known.
    pub started_at: Option<Millis>,
    /// How long it ran, if it has ended.
    pub run_micros: Option<u64>,
    /// The cause of the last failure, if the log entry had one.
    pub(crate) stored_cause: Option<FailureCause>,
}

/// An attempt that the last log entry has ended. This is for statistics, and no row depends on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedAttempt {
    /// The task.
    pub id: TaskId,
    /// What the attempts of one job share. It is the task's id, unless its framework retries by pushing a new task.
    pub job: u128,
    /// Whether it has failed, and its handler has pushed a new task as the retry.
    pub has_pushed_retry: bool,
    /// The token of its lease.
    pub token: LeaseToken,
    /// How it has ended. Never `Running`.
    pub outcome: AttemptOutcome,
    /// How long the task had been due when it was delivered. Not known in cluster version 1.
    pub waited: Option<DurationMs>,
    /// How long it ran. Not known in cluster version 1.
    pub run_micros: Option<u64>,
    /// The cause and the text of its failure.
    pub failure: Option<Box<(FailureCause, String)>>,
}
