//! A wrapper that lets the compiler prove `Send` and `Sync` for a large type once, instead of once per future.
//!
//! To prove that a future is `Send`, rustc visits every type that the future can reach, and caches little of that work.
//! A request handler reaches the whole host, so these proofs took most of the time to compile a door (ADR-0071).
#![allow(unsafe_code, reason = "only an explicit impl stops the compiler from visiting the fields")]

use std::marker::PhantomData;
use std::ops::Deref;

/// A value that is known to be `Send` and `Sync`. It has no cost at run time.
#[derive(Debug, Clone)]
pub struct ThreadSafe<T> {
    value: T,
    /// Prevents subtyping from changing `T` after [`ThreadSafe::new`] has checked it.
    _invariant: PhantomData<fn(T) -> T>,
}

impl<T: Send + Sync> ThreadSafe<T> {
    /// Wraps `value`.
    pub fn new(value: T) -> Self {
        Self { value, _invariant: PhantomData }
    }
}

// SAFETY: Every value comes from `new`, which requires `T: Send + Sync`, or is a clone of such a value.
unsafe impl<T> Send for ThreadSafe<T> {}
// SAFETY: As above.
unsafe impl<T> Sync for ThreadSafe<T> {}

impl<T> Deref for ThreadSafe<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}
