//! Errors of the API, and how they are sent.
//!
//! A [`Failure`] contains all that a server knows about an error and a client needs. If a whole call fails, it is sent
//! as a `tonic::Status` with `google.rpc` details (ErrorInfo, RetryInfo, BadRequest). In batches and streams it is sent
//! as the message `z4.v1.Failure`. [`code_of`] maps our error kinds to gRPC codes. If a host is not the leader, the
//! metadata of ErrorInfo names the [`LeaderHint`].
//!
//! ```
//! use z4_proto::status::FailureExt as _;
//! use z4_types::{Failure, ErrorKind, reason};
//!
//! let failure = Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, "the inbox of shard 3 is full; back off")
//!     .with_retry_after(std::time::Duration::from_millis(50));
//! let status = failure.to_status();
//! assert_eq!(status.code(), tonic::Code::ResourceExhausted);
//! assert_eq!(Failure::from_status(&status), failure);
//! ```
//!
//! # Caveats
//! - A status that does not come from z4, but from a broken connection or a proxy, has no ErrorInfo. Unless it proves
//!   that the call was never sent, its kind is `OutcomeUnknown`, because the server may have done what was asked.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error as _;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, ErrorInfo, StatusExt as _};
use z4_types::{ErrorKind, Failure, LeaderHint, TaskId};

use crate::{reason, v1};

/// Key in the metadata of ErrorInfo: the name of the leader's host.
const LEADER_HOST: &str = "leaderHost";
/// Key in the metadata of ErrorInfo: the leader's service address.
const LEADER_ADDRESS: &str = "leaderAddress";
/// Key in the metadata of ErrorInfo: the task that is the reason for the error.
const TASK_ID: &str = "taskId";

/// Returns the gRPC code for an error kind.
#[must_use]
pub fn code_of(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::Invalid => Code::InvalidArgument,
        ErrorKind::Unsupported => Code::Unimplemented,
        ErrorKind::Unauthenticated => Code::Unauthenticated,
        ErrorKind::Denied => Code::PermissionDenied,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::AlreadyExists => Code::AlreadyExists,
        ErrorKind::Conflict => Code::Aborted,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::Overloaded => Code::ResourceExhausted,
        ErrorKind::OutcomeUnknown => Code::DeadlineExceeded,
        ErrorKind::Corrupt => Code::DataLoss,
        _ => Code::Internal,
    }
}

/// Returns the error kind for a gRPC code, the reverse of [`code_of`]. Codes that z4 never sends get the most similar
/// kind.
fn kind_of(code: Code) -> ErrorKind {
    match code {
        Code::InvalidArgument | Code::OutOfRange => ErrorKind::Invalid,
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        Code::PermissionDenied => ErrorKind::Denied,
        Code::Unimplemented => ErrorKind::Unsupported,
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::Aborted | Code::FailedPrecondition => ErrorKind::Conflict,
        Code::Unavailable => ErrorKind::Unavailable,
        Code::ResourceExhausted => ErrorKind::Overloaded,
        Code::DeadlineExceeded | Code::Cancelled => ErrorKind::OutcomeUnknown,
        Code::DataLoss => ErrorKind::Corrupt,
        Code::Internal | Code::Unknown | Code::Ok => ErrorKind::Internal,
    }
}

/// Returns the kind of an error that z4 itself sent. Some reasons tell more than the gRPC code does.
fn own_kind(code: Code, reason: &str) -> ErrorKind {
    match reason {
        reason::EVENTS_COMPACTED => ErrorKind::Conflict,
        reason::OUTCOME_UNKNOWN => ErrorKind::OutcomeUnknown,
        _ => kind_of(code),
    }
}

/// Converts a [`Failure`] to and from its forms in gRPC.
pub trait FailureExt {
    /// Returns the gRPC code. For some reasons, gRPC has a better code than [`code_of`] returns for the kind.
    fn code(&self) -> Code;

    /// Returns the gRPC status for a call that failed as a whole.
    fn to_status(&self) -> Status;

    /// Reads a failure from a gRPC status. If the status does not come from z4 but from a proxy or a broken
    /// connection, its kind is usually `OutcomeUnknown`.
    fn from_status(status: &Status) -> Self;

    /// Converts the failure to the protobuf message that batches and streams contain.
    fn to_pb(&self) -> v1::Failure;

    /// Reads a failure from the protobuf message in a batch or a stream.
    fn from_pb(failure: v1::Failure) -> Self;

    /// Returns the failure of item `index` in a batch.
    fn to_item(&self, index: usize) -> v1::ItemError;
}

impl FailureExt for Failure {
    fn code(&self) -> Code {
        match &*self.reason {
            reason::EVENTS_COMPACTED => Code::OutOfRange,
            reason::EVENTS_OFF => Code::FailedPrecondition,
            // The caller's deadline has not passed. It was the server that could not find out.
            reason::OUTCOME_UNKNOWN => Code::Unavailable,
            _ => code_of(self.kind),
        }
    }

    fn to_status(&self) -> Status {
        let info = ErrorInfo {
            reason: self.reason.clone().into_owned(),
            domain: reason::DOMAIN.to_owned(),
            metadata: metadata(self).into_iter().collect(),
        };
        let mut details = ErrorDetails::with_error_info(info.reason, info.domain, info.metadata);
        if let Some(delay) = self.retry_after {
            details.set_retry_info(Some(delay));
        }
        if let Some(field) = &self.field {
            details.add_bad_request_violation(field.clone(), self.message.clone());
        }
        Status::with_error_details(self.code(), self.message.clone(), details)
    }

    fn from_status(status: &Status) -> Self {
        let details = status.get_error_details();
        let Some(info) = details.error_info().filter(|info| info.domain == reason::DOMAIN) else {
            return from_foreign(status);
        };
        Self {
            detail: None,
            kind: own_kind(status.code(), &info.reason),
            reason: Cow::Owned(info.reason.clone()),
            message: status.message().to_owned(),
            retry_after: details.retry_info().and_then(|retry| retry.retry_delay),
            field: details
                .bad_request()
                .and_then(|bad| bad.field_violations.first())
                .map(|violation| violation.field.clone()),
            leader: leader_of(|key| info.metadata.get(key)),
            task: task_of(|key| info.metadata.get(key)),
        }
    }

    fn to_pb(&self) -> v1::Failure {
        v1::Failure {
            code: self.code() as i32,
            reason: self.reason.clone().into_owned(),
            message: self.message.clone(),
            retry_delay: self.retry_after.and_then(|delay| delay.try_into().ok()),
            field: self.field.clone().unwrap_or_default(),
            metadata: metadata(self),
        }
    }

    fn from_pb(failure: v1::Failure) -> Self {
        Self {
            detail: None,
            kind: own_kind(Code::from(failure.code), &failure.reason),
            reason: Cow::Owned(failure.reason),
            message: failure.message,
            retry_after: failure.retry_delay.and_then(|delay| delay.try_into().ok()),
            field: Some(failure.field).filter(|field| !field.is_empty()),
            leader: leader_of(|key| failure.metadata.get(key)),
            task: task_of(|key| failure.metadata.get(key)),
        }
    }

    fn to_item(&self, index: usize) -> v1::ItemError {
        v1::ItemError { index: u32::try_from(index).unwrap_or(u32::MAX), failure: Some(self.to_pb()) }
    }
}

/// Returns the metadata for ErrorInfo.
fn metadata(failure: &Failure) -> BTreeMap<String, String> {
    let mut metadata = BTreeMap::new();
    if let Some(leader) = &failure.leader {
        metadata.insert(LEADER_HOST.to_owned(), leader.host.clone());
        metadata.insert(LEADER_ADDRESS.to_owned(), leader.address.clone());
    }
    if let Some(id) = &failure.task {
        metadata.insert(TASK_ID.to_owned(), id.to_string());
    }
    metadata
}

fn from_foreign(status: &Status) -> Failure {
    let (kind, name) = match status.code() {
        // The connection was never made, so the server cannot have seen the call.
        Code::Unavailable if caused_by::<tonic::ConnectError>(status) => {
            (ErrorKind::Unavailable, reason::UNREACHABLE)
        }
        Code::DeadlineExceeded => (ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED),
        // When tonic's own timer cancels a call, it reports "cancelled".
        Code::Cancelled if caused_by::<tonic::TimeoutExpired>(status) => {
            (ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED)
        }
        Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Internal => {
            (ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN)
        }
        Code::Unauthenticated => (ErrorKind::Unauthenticated, reason::UNAUTHENTICATED),
        Code::PermissionDenied => (ErrorKind::Denied, reason::PERMISSION_DENIED),
        Code::Unimplemented => (ErrorKind::Unsupported, reason::UNSUPPORTED),
        Code::ResourceExhausted => (ErrorKind::Overloaded, reason::OVERLOADED),
        Code::DataLoss => (ErrorKind::Corrupt, reason::CORRUPT),
        code => (kind_of(code), reason::FIELD_INVALID),
    };
    Failure::new(kind, name, with_causes(status))
}

/// Reads the leader's name and address from the metadata of an error. Returns `None` if there is no address, because
/// the name alone is of no use.
fn leader_of<'a>(value: impl Fn(&str) -> Option<&'a String>) -> Option<Box<LeaderHint>> {
    let address = value(LEADER_ADDRESS).filter(|address| !address.is_empty())?.clone();
    let host = value(LEADER_HOST).cloned().unwrap_or_default();
    Some(Box::new(LeaderHint { host, address }))
}

/// Reads from the metadata of an error which task is the reason for it.
fn task_of<'a>(value: impl Fn(&str) -> Option<&'a String>) -> Option<Box<TaskId>> {
    value(TASK_ID).and_then(|id| id.parse().ok()).map(Box::new)
}

fn caused_by<E: std::error::Error + 'static>(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<E>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Returns the message of an error with its causes. tonic itself only says "transport error", and the causes tell
/// what has happened.
fn with_causes(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            if !text.is_empty() {
                text.push_str(": ");
            }
            text.push_str(&more);
        }
        cause = error.source();
    }
    if text.is_empty() { format!("{:?}", status.code()) } else { text }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_failure_can_be_sent_as_a_status_or_as_a_message() {
        for &kind in ErrorKind::ALL {
            let plain = Failure::new(kind, reason::LEASE_LOST, "gone");
            let full =
                plain.clone().with_retry_after(Duration::from_millis(1_250)).with_field("tasks[3].ttl");
            let led = plain.clone().with_leader("peer2", "peer2:6355");
            let taken = plain.clone().with_task(TaskId(7));
            for failure in [plain, full, led, taken] {
                assert_eq!(Failure::from_status(&failure.to_status()), failure);
                assert_eq!(Failure::from_pb(failure.to_pb()), failure);
            }
        }
    }

    #[test]
    fn a_status_that_z4_did_not_send_usually_means_an_unknown_outcome() {
        let kind = |code| Failure::from_status(&Status::new(code, "x")).kind;
        assert_eq!(kind(Code::Unavailable), ErrorKind::OutcomeUnknown);
        assert_eq!(kind(Code::Unknown), ErrorKind::OutcomeUnknown);
        assert_eq!(kind(Code::DeadlineExceeded), ErrorKind::OutcomeUnknown);
        assert_eq!(kind(Code::Unimplemented), ErrorKind::Unsupported);
        assert_eq!(kind(Code::Unauthenticated), ErrorKind::Unauthenticated);
    }
}
