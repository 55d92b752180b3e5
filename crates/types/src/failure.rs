//! An error as clients get it: what to do, a stable name, and a text for people.
//!
//! # Not here
//! - How a failure is sent. `z4-proto` converts it for gRPC, and each other door for its own protocol.

use std::borrow::Cow;
use std::time::Duration;

use crate::error_kind::ErrorKind;
use crate::id::TaskId;

/// An error, and what the caller should do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// What the caller should do.
    pub kind: ErrorKind,
    /// The stable name of the error: one of [`crate::reason`], unless it comes from a newer server or a proxy.
    pub reason: Cow<'static, str>,
    /// The message for people.
    pub message: String,
    /// How long to wait at least before trying again.
    pub retry_after: Option<Duration>,
    /// The field of the request that is wrong.
    pub field: Option<String>,
    /// The leader that should have been asked. Boxed, because it is rarely set.
    pub leader: Option<Box<LeaderHint>>,
    /// The task that is the reason for the error, such as the one that already has the key.
    pub task: Option<Box<TaskId>>,
    /// A finer distinction than the reason. It is never sent, so it exists only in the process that created the
    /// failure.
    pub detail: Option<FailureDetail>,
}

/// Distinguishes failures that share a released reason, so that no code has to look at their messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureDetail {
    /// With `LOGIN_FAILED`: the login was valid when the call began.
    LoginRevoked,
    /// With `UNREACHABLE`: the host neither accepted nor refused the connection in time.
    ConnectTimeout,
}

/// The leader of the shard that a call was about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The name of the host.
    pub host: String,
    /// The address of the leader's gRPC API, as host:port.
    pub address: String,
}

impl Failure {
    /// Creates a failure without a delay or a field.
    #[must_use]
    pub fn new(kind: ErrorKind, reason: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        let (reason, message) = (reason.into(), message.into());
        Self { kind, reason, message, retry_after: None, field: None, leader: None, task: None, detail: None }
    }

    /// Creates a failure of kind `Invalid` for `field`, whose name is put before the message.
    #[must_use]
    pub fn invalid(field: &str, reason: &'static str, message: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::Invalid, reason, format!("{field}: {message}")).with_field(field)
    }

    /// Sets how long to wait before trying again.
    #[must_use]
    pub fn with_retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    /// Sets the detail.
    #[must_use]
    pub fn with_detail(mut self, detail: FailureDetail) -> Self {
        self.detail = Some(detail);
        self
    }

    /// Sets the wrong field.
    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }

    /// Sets the leader that the caller should ask instead.
    #[must_use]
    pub fn with_leader(mut self, host: impl Into<String>, address: impl Into<String>) -> Self {
        self.leader = Some(Box::new(LeaderHint { host: host.into(), address: address.into() }));
        self
    }

    /// Sets the task that is the reason for the error.
    #[must_use]
    pub fn with_task(mut self, id: TaskId) -> Self {
        self.task = Some(Box::new(id));
        self
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.message, self.reason)
    }
}

impl std::error::Error for Failure {}
