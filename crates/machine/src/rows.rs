//! The rows of a state machine: pairs of a key and a value, ordered by key. Both can be any bytes.

use std::borrow::Cow;

use z4_types::ReplicaFault;

/// Visits one row. Returns false to end the scan.
pub type RowVisitor<'v> = dyn FnMut(&[u8], &[u8]) -> bool + 'v;

/// Reads rows. All reads see the same state.
pub trait RowReader {
    /// Returns the value of `key`.
    ///
    /// # Errors
    /// If storage fails.
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault>;

    /// Visits the rows with `from <= key < to` in the order of their keys, until `visit` returns false. Without `to`,
    /// it goes on to the last row. Rows are read one at a time, so a range can be larger than memory.
    ///
    /// # Errors
    /// If storage fails.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault>;

    /// Calls `found(position, value)` for each of the `keys` that exists. The keys must be sorted. This is much faster
    /// than single gets if the keys are close to each other.
    ///
    /// # Errors
    /// If storage fails.
    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault>;

    /// Returns whether reads have had to wait for the disk lately. Then it pays to read rows early with
    /// [`RowReader::get_many`], which waits for all of them at once. Replicas differ in this, so no result may depend
    /// on it.
    #[doc(hidden)]
    fn is_cold(&self) -> bool {
        false
    }

    /// Prefetches the first blocks of scans that start at these keys. A store may ignore this.
    #[doc(hidden)]
    fn prepare_scans(&self, _starts: &[&[u8]]) {}

    /// Like [`RowReader::get_many`], but only to warm the caches. It ignores errors, and does not count as work.
    #[doc(hidden)]
    fn read_ahead(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) {
        drop(self.get_many(keys, found));
    }

    /// Returns how much work was done through this value, or 0 if it has no meter.
    #[doc(hidden)]
    fn work(&self) -> u64 {
        0
    }
}

/// Reads and changes rows. Reads see all earlier changes.
pub trait RowStore: RowReader {
    /// Adds a row whose key does not exist yet. The caller must be sure of that. It is cheaper than [`RowStore::put`]:
    /// if the row is deleted soon, it never reaches the disk.
    fn insert(&mut self, key: &[u8], value: &[u8]);

    /// Adds or replaces a row.
    fn put(&mut self, key: &[u8], value: &[u8]);

    /// Removes a row if it exists.
    fn delete(&mut self, key: &[u8]);

    /// Tells the host that the current call may take minutes. The shard waits for it, and the machine counts as hanging
    /// only after ten minutes instead of five seconds.
    fn expect_long_call(&mut self) {}
}

/// Reads with visitors that can fail. These cannot be methods of [`RowReader`], which must work as a trait object.
pub trait ReadExt: RowReader {
    /// Like [`RowReader::scan`], but also stops at the first error from `visit`.
    ///
    /// # Errors
    /// If storage or `visit` fails.
    #[inline]
    fn try_scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, ReplicaFault>,
    ) -> Result<(), ReplicaFault> {
        let mut result = Ok(());
        self.scan(from, Some(to), &mut |key, value| {
            visit(key, value).unwrap_or_else(|fault| {
                result = Err(fault);
                false
            })
        })?;
        result
    }

    /// Like [`RowReader::get_many`], but skips the remaining rows after an error from `found`.
    ///
    /// # Errors
    /// If storage or `found` fails.
    #[inline]
    fn try_get_many(
        &self,
        keys: &[&[u8]],
        mut found: impl FnMut(usize, &[u8]) -> Result<(), ReplicaFault>,
    ) -> Result<(), ReplicaFault> {
        let mut result = Ok(());
        self.get_many(keys, &mut |position, value| {
            if result.is_ok() {
                result = found(position, value);
            }
        })?;
        result
    }
}

impl<T: RowReader + ?Sized> ReadExt for T {}
