//! The errors of SQS, and which of them stands for each failure of z4.
//!
//! An error has two names. SDKs choose the class of their exception by the *shape*, and show the *code* of the older
//! query protocol. Programs test either.

use std::fmt::Display;

use axum::http::StatusCode;
use z4_types::{ErrorKind, Failure, reason};

/// An error as a client of SQS gets it.
#[derive(Debug, Clone)]
pub struct Error {
    pub(crate) shape: ErrorShape,
    pub(crate) message: String,
}

/// The kinds of errors. Their names are those on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorShape {
    AccessDeniedException,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    IncompleteSignature,
    InternalError,
    InvalidAction,
    InvalidAddress,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidClientTokenId,
    InvalidMessageContents,
    InvalidParameterValueException,
    InvalidSecurity,
    MalformedQueryString,
    MessageNotInflight,
    MissingAction,
    MissingAuthenticationToken,
    MissingRequiredParameterException,
    OverLimit,
    QueueDeletedRecently,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    ResourceNotFoundException,
    SerializationException,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl ErrorShape {
    pub(crate) fn because(self, message: impl Into<String>) -> Error {
        Error { shape: self, message: message.into() }
    }

    pub(crate) fn code(self) -> String {
        match self {
            Self::AccessDeniedException => "AccessDenied".into(),
            Self::InvalidParameterValueException => "InvalidParameterValue".into(),
            Self::MissingRequiredParameterException => "MissingParameter".into(),
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".into(),
            Self::QueueNameExists => "QueueAlreadyExists".into(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::MessageNotInflight
            | Self::QueueDeletedRecently
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => format!("{self:?}"),
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::AccessDeniedException
            | Self::InvalidClientTokenId
            | Self::InvalidSecurity
            | Self::MissingAuthenticationToken
            | Self::OverLimit
            | Self::RequestThrottled
            | Self::SignatureDoesNotMatch => StatusCode::FORBIDDEN,
            Self::InvalidAddress | Self::ResourceNotFoundException => StatusCode::NOT_FOUND,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    /// Returns whether the same request can succeed later.
    pub(crate) fn will_pass(self) -> bool {
        self == Self::RequestThrottled || self.status().is_server_error()
    }
}

/// Returns the error for a bad value. `rule` says what would be a good one.
pub(crate) fn invalid(parameter: &str, rule: impl Display) -> Error {
    ErrorShape::InvalidParameterValueException
        .because(format!("Value for parameter {parameter} is invalid. Reason: {rule}."))
}

pub(crate) fn missing(parameter: &str) -> Error {
    ErrorShape::MissingRequiredParameterException
        .because(format!("The request must contain the parameter {parameter}."))
}

pub(crate) fn no_queue() -> Error {
    ErrorShape::QueueDoesNotExist.because("The specified queue does not exist.")
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let shape = match (failure.kind, &*failure.reason) {
            (_, reason::QUEUE_NOT_FOUND) => return no_queue(),
            (_, reason::TLS_REQUIRED) => {
                return ErrorShape::InvalidSecurity.because(
                    "This cluster is secured. Use https://, and set AWS_CA_BUNDLE to a file with the output of `z4t ca`.",
                );
            }
            (_, reason::UNAUTHENTICATED) => {
                return ErrorShape::MissingAuthenticationToken.because(
                    "The request is not signed. Get a key with `z4t user token USER --access-key`.",
                );
            }
            (ErrorKind::Unauthenticated, _) => ErrorShape::InvalidClientTokenId,
            (ErrorKind::Denied, _) => ErrorShape::AccessDeniedException,
            (ErrorKind::Invalid | ErrorKind::AlreadyExists, _) => ErrorShape::InvalidParameterValueException,
            (ErrorKind::NotFound, _) => ErrorShape::ResourceNotFoundException,

            // SDKs repeat a call after these two.
            (ErrorKind::Overloaded, _) => ErrorShape::RequestThrottled,
            (ErrorKind::Unavailable | ErrorKind::OutcomeUnknown, _) | (_, reason::ETAG_MISMATCH) => {
                ErrorShape::ServiceUnavailable
            }

            (ErrorKind::Unsupported | ErrorKind::Conflict, _) => ErrorShape::UnsupportedOperation,
            _ => ErrorShape::InternalError,
        };
        shape.because(failure.message)
    }
}
