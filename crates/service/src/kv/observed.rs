//! What a host remembers of the answers of the key-value store.

use std::sync::atomic::AtomicU64;

/// What this host knows about the key-value store from the answers that it has passed on.
#[derive(Debug, Default)]
pub(crate) struct ObservedKvState {
    /// The highest term in an answer, or 0. A replica on this host may know a higher one.
    pub(super) term: AtomicU64,
    /// The highest index in an answer.
    pub(super) index: AtomicU64,
    /// The newest revision that was created by a change through this host.
    pub(super) changed: AtomicU64,
    /// The newest revision that a stale read through this host has shown.
    pub(super) shown: AtomicU64,
}
