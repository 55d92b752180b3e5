//! Counters of the log and the order of tasks.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the number that follows this one.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// The position of an entry in a shard's log. The first entry has position 1. Position 0 means "before the
    /// log".
    Index
}
counter! {
    /// The number of a Raft term. In each term, a shard has at most one leader. 0 means "before the first
    /// election".
    Term
}

/// The priority of a task. Of the due tasks of a queue, those with lower numbers go first. The default is 128.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Priority(pub u8);

impl Default for Priority {
    /// Returns the default priority. It is in the middle of the range, so that there is room for both more and less
    /// urgent tasks.
    fn default() -> Self {
        Self(128)
    }
}
