//! A fault: what ends a replica.

use crate::Kind;
use crate::reader::Malformed;

/// An error after which the replica must stop: storage failed, or what is stored cannot be understood. The error is
/// not the fault of a caller, and is never sent to callers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct Fault {
    /// What to do about the fault.
    pub kind: Kind,
    /// What happened, and what to do about it, as a text for people.
    pub what: String,
}

impl Fault {
    /// Returns the fault for stored data that contradicts itself or cannot be understood.
    #[must_use]
    pub fn corrupt(what: impl Into<String>) -> Self {
        Self { kind: Kind::Corrupt, what: what.into() }
    }
}

impl From<Malformed> for Fault {
    #[cold]
    fn from(malformed: Malformed) -> Self {
        Self::corrupt(format!(
            "cannot read an entry or row ({}): it is damaged, or a newer version of z4 has written it",
            malformed.0
        ))
    }
}
