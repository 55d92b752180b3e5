//! The kind of an error: what the caller should do next. Doors translate it, once (ADR-0006).

/// What the caller should do about an error. All errors in z4 can be converted to one of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Correct the request. It can never succeed as it is.
    Invalid,
    /// Change the request. This version of z4 does not support what it asks for.
    Unsupported,
    /// Log in, then send the request again. z4 does not know who the caller is.
    Unauthenticated,
    /// Ask an administrator for the permission. z4 knows the caller, who may not do this.
    Denied,
    /// Nothing went wrong: the thing that was asked for does not exist.
    NotFound,
    /// Nothing went wrong: the thing that should be created exists already.
    AlreadyExists,
    /// Read the present state, then decide again. The lease was lost, or somebody else has changed the thing.
    Conflict,
    /// Send the same request again. It had no effect.
    Unavailable,
    /// Wait, then send the same request again. A limit was reached, and the request had no effect.
    Overloaded,
    /// Send the same request again with the *same* request id. It may have had an effect, but the answer was lost.
    OutcomeUnknown,
    /// Report the error: stored data is damaged, so it is not returned to anybody.
    Corrupt,
    /// Report the error: it is a bug in z4.
    Internal,
    // A new kind also belongs in `ALL`. Then a test asks for its gRPC code.
}

impl ErrorKind {
    /// All kinds. Hosts tell each other the position in this list, so add new ones at the end.
    pub const ALL: &[Self] = &[
        Self::Internal,
        Self::Invalid,
        Self::Unsupported,
        Self::NotFound,
        Self::AlreadyExists,
        Self::Conflict,
        Self::Unavailable,
        Self::Overloaded,
        Self::OutcomeUnknown,
        Self::Corrupt,
        Self::Unauthenticated,
        Self::Denied,
    ];

    /// Returns whether the cause may pass by itself, so that a call that is safe to repeat may succeed a moment later.
    #[must_use]
    pub fn is_temporary(self) -> bool {
        matches!(self, Self::Unavailable | Self::Overloaded | Self::OutcomeUnknown)
    }
}
