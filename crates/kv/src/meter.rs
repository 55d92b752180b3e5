//! Counts the rows and bytes that are read, where the store is accessed. So no feature has to predict its cost.
//!
//! A row's size is known only after it was read. So a read can exceed its limit by one row, which can have megabytes.
//! [`LargeRows`] keeps thousands of commands from repeating that.
//!
//! # Invariants
//! - The count depends only on the rows that exist. Caches and tombstones differ between replicas, and do not count.
//! # Not here
//! - The limits for transactions and log entries: `txn_limits`.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Bound;

use z4_machine::{ReplicaFault, RowReader, RowVisitor};
use z4_types::ErrorKind;

/// How many rows a transaction may visit even if its log entry is full.
pub(crate) const SMALL_TXN_ROWS: u64 = 5_000;
/// A row counts once more for each so many bytes.
pub(crate) const ROW_BYTES: usize = 256;
/// Finding a key costs about as much as visiting this many rows.
pub(crate) const SEEK_ROWS: u64 = 8;
/// How much of a large row's key is remembered.
pub(crate) const LARGE_ROW_KEY_BYTES: usize = 1 << 10;

/// Returns as how many more rows these bytes count.
pub(crate) fn rows_for(bytes: usize) -> u64 {
    (bytes / ROW_BYTES) as u64
}

/// Runs `read`, and subtracts the rows that it visits from `left`. Stops it and returns None if they are used up.
pub(crate) fn within<T>(
    left: &mut u64,
    rows: &dyn RowReader,
    read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
) -> Result<Option<T>, ReplicaFault> {
    let meter = Meter::new(rows, *left);
    let result = meter.run(read);
    *left = left.saturating_sub(meter.spent());
    result
}

/// The beginnings of the keys of rows that were read, and that are each too large for a small transaction.
#[derive(Debug, Default)]
pub(crate) struct LargeRows(RefCell<BTreeSet<Box<[u8]>>>);

impl LargeRows {
    fn add(&self, key: &[u8]) {
        self.0.borrow_mut().insert(beginning(key).into());
    }

    fn contain(&self, key: &[u8]) -> bool {
        self.0.borrow().contains(beginning(key))
    }

    fn overlap(&self, from: &[u8], to: Option<&[u8]>) -> bool {
        let keys = self.0.borrow();
        let first = keys.range::<[u8], _>((Bound::Included(beginning(from)), Bound::Unbounded)).next();
        first.is_some_and(|first| to.is_none_or(|to| **first < *to))
    }
}

fn beginning(key: &[u8]) -> &[u8] {
    &key[..key.len().min(LARGE_ROW_KEY_BYTES)]
}

/// Rows whose reads fail when their allowance is used up.
pub(crate) struct Meter<'r> {
    rows: &'r dyn RowReader,
    allowed: u64,
    spent: Cell<u64>,
    /// Where the large rows that are read get recorded.
    pub(crate) found: Option<&'r LargeRows>,
    /// The rows for which a read fails before it begins.
    pub(crate) avoided: Option<&'r LargeRows>,
}

impl<'r> Meter<'r> {
    pub(crate) fn new(rows: &'r dyn RowReader, allowed: u64) -> Self {
        Self { rows, allowed, spent: Cell::new(0), found: None, avoided: None }
    }

    /// Runs `read`. Stops it and returns None if the allowance is used up.
    pub(crate) fn run<T>(
        &self,
        read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
    ) -> Result<Option<T>, ReplicaFault> {
        match read(self) {
            Err(fault) if fault == used_up() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns how many rows were counted. The last read can take this beyond the allowance.
    pub(crate) fn spent(&self) -> u64 {
        self.spent.get()
    }

    /// Counts a row that was read. Returns whether anything is left afterwards.
    fn count_row(&self, key: &[u8], bytes: usize, rows: u64) -> bool {
        if let Some(found) = self.found.filter(|_| rows_for(bytes) >= SMALL_TXN_ROWS) {
            found.add(key);
        }
        self.spend(rows + rows_for(bytes))
    }

    fn spend(&self, rows: u64) -> bool {
        self.spent.update(|spent| spent + rows);
        self.spent() < self.allowed
    }
}

impl RowReader for Meter<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        if self.avoided.is_some_and(|avoided| avoided.contain(key)) {
            return Err(used_up());
        }
        let value = self.rows.get(key)?;
        let bytes = value.as_ref().map_or(0, |value| value.len());
        if self.count_row(key, bytes, SEEK_ROWS) { Ok(value) } else { Err(used_up()) }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        if self.avoided.is_some_and(|avoided| avoided.overlap(from, to)) {
            return Err(used_up());
        }
        self.rows.scan(from, to, &mut |key, value| {
            self.count_row(key, key.len() + value.len(), 1) && visit(key, value)
        })?;
        if self.spend(SEEK_ROWS) { Ok(()) } else { Err(used_up()) }
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        for (at, key) in keys.iter().enumerate() {
            if let Some(value) = self.get(key)? {
                found(at, &value);
            }
        }
        Ok(())
    }
}

/// The fault that ends a read. It never leaves [`Meter::run`].
fn used_up() -> ReplicaFault {
    ReplicaFault { kind: ErrorKind::Overloaded, what: "the request has visited too many rows".into() }
}
