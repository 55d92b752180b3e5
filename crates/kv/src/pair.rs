//! A key with its value, and what the store knows about it.

use std::fmt;

use bytes::Bytes;

/// The number of a state of the store. Each request that changes something creates the next one, however many keys it
/// changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// Returns the revision after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The id of a lease. 0 means none. Clients see the same bits as a signed number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u64);

impl From<i64> for LeaseId {
    fn from(id: i64) -> Self {
        Self(id.cast_unsigned())
    }
}

impl From<LeaseId> for i64 {
    fn from(id: LeaseId) -> Self {
        id.0.cast_signed()
    }
}

/// A key with its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyValuePair {
    /// The key. It is never empty.
    pub key: Bytes,
    /// The value. It is empty if only keys were requested.
    pub value: Bytes,
    /// The revision in which the key was created.
    pub created: Revision,
    /// The revision in which the key was last set.
    pub modified: Revision,
    /// How often the key was set since it was created. A new key has version 1.
    pub version: u64,
    /// The lease that the key is attached to. 0 if there is none.
    pub lease: LeaseId,
}
