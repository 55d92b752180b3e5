//! Counts calls by method and result.
//!
//! A call has ended when its status was sent: in the headers if it was refused, otherwise behind the last message.
//! If the client leaves before, the call counts as cancelled. A stream counts once, when it ends.
//!
//! # Not here
//! - Showing the counts: the HTTP door does that. It gets them from the host's handle.

use std::sync::Arc;

use tonic::codegen::http::{HeaderMap, StatusCode};
use tonic::{Code, Status};
use z4_host::HostHandle;

/// Counts a call in the metrics when it ends.
pub(crate) struct CallRecorder {
    handle: HostHandle,
    /// The name of the called method. None if there is no such method: callers can invent any number of names, and
    /// those must not fill the metrics.
    method: Option<Arc<str>>,
    counted: bool,
}

impl CallRecorder {
    /// Creates the `CallRecorder` of a call that has just begun.
    pub(crate) fn new(handle: &HostHandle, method: Option<&Arc<str>>) -> Self {
        Self { handle: handle.clone(), method: method.map(Arc::clone), counted: false }
    }

    /// Names the method, once it is known.
    pub(crate) fn name(&mut self, method: &str) {
        self.method = Some(method.into());
    }

    /// Looks for the status of a gRPC call in these headers. A server can send it before the messages (headers) or
    /// after them (trailers).
    pub(crate) fn see(&mut self, headers: &HeaderMap) {
        if let Some(code) = headers.get(Status::GRPC_STATUS) {
            self.count(Code::from_bytes(code.as_bytes()));
        }
    }

    pub(crate) fn count(&mut self, code: Code) {
        if !std::mem::replace(&mut self.counted, true) {
            self.handle.calls().count(self.method.as_deref(), name(code));
        }
    }
}

impl Drop for CallRecorder {
    fn drop(&mut self) {
        self.count(Code::Cancelled);
    }
}

/// Returns the name of a status code as gRPC spells it.
pub(crate) fn name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// Returns the gRPC code that is closest to an HTTP status.
pub(crate) fn code_of(status: StatusCode) -> Code {
    match status.as_u16() {
        ..400 => Code::Ok,
        400 | 413 | 415 => Code::InvalidArgument,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::NotFound,
        409 => Code::Aborted,
        429 => Code::ResourceExhausted,
        405 | 501 => Code::Unimplemented,
        503 => Code::Unavailable,
        504 => Code::DeadlineExceeded,
        _ => Code::Internal,
    }
}
