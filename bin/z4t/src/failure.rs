//! Errors and their exit codes: 0 ok, 1 failed, 2 wrong command line, 3 not found, 4
//! conflict, 5 not allowed, 6 unavailable or timeout.

use std::fmt;
use std::io;
use std::process::ExitCode;

use z4_client::{Error, ErrorKind};

use crate::output::TextTone;

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The server refused, or could not be reached.
    Api(Error),
    /// The command line is wrong.
    Usage(String),
    /// Another failure, such as a file that cannot be read or an output that cannot be written.
    Failed(String),
    /// A key does not exist.
    NotFound(String),
    /// The condition of a change did not hold.
    Conflict(String),
    /// The user lacks a right, which we have found out before asking the server.
    Denied(String),
    /// The host is not ready to serve calls, or has not said what became of one.
    NotServing(String),
    /// Nobody reads the output any more, as in `z4t … | head -1`: end quietly.
    Closed,
    /// Some tasks of a batch failed, and their errors were printed already. Contains the exit code for the worst
    /// error.
    Partly(u8),
}

impl Failure {
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Closed => 0,
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::NotFound(_) => 3,
            Self::Conflict(_) => 4,
            Self::Denied(_) => 5,
            Self::NotServing(_) => 6,
            Self::Partly(code) => *code,
            Self::Api(error) => code_of(error),
        }
    }

    /// Returns whether the login has failed, or the user lacks a right.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Api(error) if error.is_refusal())
    }

    /// Prints the error on stderr and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        let code = self.code();
        if !matches!(self, Self::Closed | Self::Partly(_)) {
            crate::output::talk_of("error", TextTone::Bad, &self);
        }
        ExitCode::from(code)
    }
}

/// Returns the exit code of an error.
pub(crate) fn code_of(error: &Error) -> u8 {
    match error.kind() {
        ErrorKind::Invalid => 2,
        ErrorKind::NotFound => 3,
        ErrorKind::Unauthenticated | ErrorKind::Denied => 5,
        ErrorKind::AlreadyExists | ErrorKind::Conflict => 4,
        ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown => 6,
        _ => 1,
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Api(error) => error.fmt(f),
            Self::Usage(text)
            | Self::Failed(text)
            | Self::NotFound(text)
            | Self::Conflict(text)
            | Self::Denied(text)
            | Self::NotServing(text) => f.write_str(text),
            Self::Closed => f.write_str("output closed"),
            Self::Partly(_) => f.write_str("some items failed"),
        }
    }
}

impl From<z4_types::Failure> for Failure {
    fn from(failure: z4_types::Failure) -> Self {
        Self::Failed(failure.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Api(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::Closed;
        }
        Self::Failed(format!("cannot write the output: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use z4_types::{Failure as Wire, reason};

    #[test]
    fn every_kind_has_its_exit_code() {
        let code = |kind, name: &'static str| Failure::Api(Wire::new(kind, name, "x").into()).code();
        assert_eq!(code(ErrorKind::Invalid, reason::FIELD_INVALID), 2);
        assert_eq!(code(ErrorKind::NotFound, reason::TASK_NOT_FOUND), 3);
        assert_eq!(code(ErrorKind::Conflict, reason::LEASE_LOST), 4);
        assert_eq!(code(ErrorKind::Denied, reason::PERMISSION_DENIED), 5);
        assert_eq!(code(ErrorKind::Unavailable, reason::UNREACHABLE), 6);
        assert_eq!(code(ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED), 6);
        assert_eq!(code(ErrorKind::Overloaded, reason::DISK_FULL), 6);
        assert_eq!(code(ErrorKind::Internal, reason::INTERNAL), 1);
        assert_eq!(Failure::from(io::Error::from(io::ErrorKind::BrokenPipe)).code(), 0);
    }
}
