//! Errors with the codes and texts of etcd.
//!
//! Clients of etcd compare texts to find out what happened, some of them character by character. So this module decides
//! what they get, both for errors of the store and for those of the host.

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use z4_kv::Error;
use z4_proto::reason;
use z4_proto::status::FailureExt as _;
use z4_types::{ErrorKind, Failure, FailureDetail};

/// Reasons that mark failures with a gRPC code that no [`ErrorKind`] stands for.
const OUT_OF_RANGE: &str = "OUT_OF_RANGE";
const FAILED_PRECONDITION: &str = "FAILED_PRECONDITION";
const UNKNOWN: &str = "UNKNOWN";
/// The reason of a read whose answer is too large. Its kind is not `Overloaded`, because repeating it cannot help.
pub(crate) const TOO_LARGE: &str = "ANSWER_TOO_LARGE";
/// The reason of failures whose text is already that of etcd. Their kind decides the gRPC code.
const AS_IS: &str = "ETCD";

/// Returns the failure for an error of the store.
pub(crate) fn refused(error: Error) -> Failure {
    let reason = match error {
        Error::Compacted | Error::FutureRevision | Error::LeaseTooLong => OUT_OF_RANGE,
        Error::LeaseExists => FAILED_PRECONDITION,
        Error::AnswerTooLarge => TOO_LARGE,
        _ => AS_IS,
    };
    Failure::new(error.kind(), reason, error.to_string())
}

/// Returns a failure with the code `FAILED_PRECONDITION` and this text of etcd.
pub(crate) fn precondition(text: &str) -> Failure {
    Failure::new(ErrorKind::Conflict, FAILED_PRECONDITION, format!("etcdserver: {text}"))
}

/// Returns a failure of this kind with this text of etcd.
pub(crate) fn failure(kind: ErrorKind, text: &str) -> Failure {
    Failure::new(kind, AS_IS, format!("etcdserver: {text}"))
}

/// Returns a failure with the gRPC code `UNKNOWN`. etcd has such errors in its services for locks and elections.
pub(crate) fn unknown(text: &str) -> Failure {
    Failure::new(ErrorKind::Conflict, UNKNOWN, text)
}

/// Returns the failure for a request that needs the leader of the store, while there is none.
pub(crate) fn no_leader() -> Failure {
    failure(ErrorKind::Unavailable, "no leader")
}

/// Returns what a client of etcd gets for a failure.
pub(crate) fn status(failure: Failure) -> Status {
    // Without our reason, our clients would take the code for a proxy's, and repeat a request that has hit a bug.
    if failure.kind == ErrorKind::Internal && failure.reason == reason::INTERNAL {
        return failure.to_status();
    }
    if let Some((code, text)) = of_access(&failure) {
        // etcd's texts do not say what is missing, so ours goes along. `grpcurl` shows it.
        return Status::with_error_details(
            code,
            text,
            ErrorDetails::with_localized_message("en", failure.message),
        );
    }
    let details = match failure.kind {
        // Nor do they say which limit was reached.
        ErrorKind::Overloaded => ErrorDetails::with_localized_message("en", &failure.message),
        _ => ErrorDetails::new(),
    };
    let (code, text) = match &*failure.reason {
        AS_IS => (failure.code(), failure.message),
        OUT_OF_RANGE => (Code::OutOfRange, failure.message),
        FAILED_PRECONDITION => (Code::FailedPrecondition, failure.message),
        TOO_LARGE => (Code::ResourceExhausted, failure.message),
        UNKNOWN => (Code::Unknown, failure.message),
        reason => {
            let (code, text) = match reason {
                reason::NO_LEADER | reason::NOT_LEADER => (Code::Unavailable, "etcdserver: no leader"),
                reason::BATCH_TOO_LARGE => (Code::InvalidArgument, "etcdserver: request is too large"),
                // Only transactions can be nested. The decoder gives up before the store can count their operations.
                reason::MESSAGE_MALFORMED if failure.message.ends_with("recursion limit reached") => {
                    (Code::InvalidArgument, "etcdserver: too many operations in txn request")
                }
                reason::OVERLOADED | reason::HOST_FULL => {
                    (Code::ResourceExhausted, "etcdserver: too many requests")
                }
                reason::DISK_FULL => (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
                reason::DRAINING => (Code::Unavailable, "etcdserver: server stopped"),
                reason::DEADLINE_EXCEEDED => (Code::DeadlineExceeded, "context deadline exceeded"),
                reason::OUTCOME_UNKNOWN => {
                    let text = "etcdserver: request timed out, possibly due to previous leader failure";
                    (Code::Unavailable, text)
                }
                _ => (failure.code(), &*failure.message),
            };
            (code, text.to_owned())
        }
    };
    // The details repeat both. Clients in Go only look there.
    Status::with_error_details(code, text, details)
}

/// Returns etcd's code and text, if the failure is about the caller's login or rights.
///
/// The Go client logs in again when it sees one of the texts about the token. It opens a watch again only after
/// `UNAVAILABLE`, and logs in again before that. So a login that ends during a call gets this code, as `RIGHTS_CHANGED`
/// does.
fn of_access(failure: &Failure) -> Option<(Code, &'static str)> {
    const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
    Some(match &*failure.reason {
        reason::UNAUTHENTICATED => (Code::InvalidArgument, "etcdserver: user name is empty"),
        reason::LOGIN_FAILED if failure.detail == Some(FailureDetail::LoginRevoked) => {
            (Code::Unavailable, INVALID_TOKEN)
        }
        reason::LOGIN_FAILED => (Code::Unauthenticated, INVALID_TOKEN),
        reason::PERMISSION_DENIED => (Code::PermissionDenied, "etcdserver: permission denied"),
        _ => return None,
    })
}
