//! What the state machine needs from storage: rows with keys and values, sorted by key.

use std::borrow::Cow;

pub use z4_types::Fault;

/// A function that is called with the key and value of each row. It returns false to end the scan.
pub type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> bool + 'v;

/// Read access to the stored rows. All reads see the same state.
pub trait Read {
    /// Returns the value of `key`.
    ///
    /// # Errors
    /// If storage fails.
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Fault>;

    /// Visits the rows with `from <= key < to` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// If storage fails.
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault>;

    /// Calls `found(position, value)` for each of the `keys` that exists. The `keys` must be sorted. This is much
    /// faster than single calls of `get` if the keys are close to each other.
    ///
    /// # Errors
    /// If storage fails.
    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), Fault>;
}

/// Access to the stored rows for reading and changing them. Reads see all earlier changes.
pub trait Store: Read {
    /// Adds a row whose key does not exist. This can be cheaper than [`Store::put`]: if the row is deleted before
    /// the next checkpoint, it is never written to disk.
    fn insert(&mut self, key: &[u8], value: &[u8]);

    /// Adds or replaces a row.
    fn put(&mut self, key: &[u8], value: &[u8]);

    /// Deletes a row. Does nothing if the key does not exist.
    fn delete(&mut self, key: &[u8]);
}
