//! Measures work where it reaches storage, so that no command needs a cost formula.
//!
//! The unit is the time to read one byte. [`MeteredStore`] wraps a store and adds up the cost of each access, and
//! [`RowReader::work`] returns the sum. An access never fails because of the meter: loops look at it between two tasks.
//!
//! Replicas must arrive at the same sum, but they do not make the same reads. One knows the first row of an index
//! (`rows/head.rs`), another has just restarted and must scan for it, and a third has a cold disk and reads ahead. So
//! we count all writes, which replicas compare anyway, and only the reads of rows that the machine never caches.
//!
//! # Invariants
//! - Whether `apply` reads one of the [`COUNTED_ROWS`] depends only on the log. Prefetches use
//!   [`RowReader::read_ahead`].
//! # Not here
//! - How much work a log entry may do: `containment/budget.rs`. Short pages: `reads/prompt.rs`.
//! # Caveats
//! - The sum decides what `apply` does. Adding or saving a counted read there needs a new cluster version.
//!
//! Sources: ADR-0068.

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use crate::{ReplicaFault, RowReader, RowStore, RowVisitor};

/// The cost of finding, writing or deleting a row, besides its bytes. That takes about a microsecond.
pub(crate) const ACCESS: u64 = 1 << 10;
/// The cost of a written byte. It also takes memory until the next checkpoint.
pub(crate) const WRITTEN_BYTE: u64 = 4;
/// The cost of stepping to the next row in a scan.
const SCANNED_ROW: u64 = ACCESS / 8;

/// The first letters of the rows whose reads count: edges, bodies, states, keys, request ids, recent tasks, attempts,
/// outgoing rows and schedule definitions. The others are small, or are read in batches of a fixed size.
const COUNTED_ROWS: &[u8] = b"AaBDTKPfbps";
const IS_COUNTED: [bool; 256] = {
    let mut table = [false; 256];
    let mut at = 0;
    while at < COUNTED_ROWS.len() {
        table[COUNTED_ROWS[at] as usize] = true;
        at += 1;
    }
    table
};

/// A reference to a store that counts the work done through it.
pub(crate) struct MeteredStore<S> {
    store: S,
    work: Cell<u64>,
}

impl<S> MeteredStore<S> {
    pub(crate) fn new(store: S) -> Self {
        Self { store, work: Cell::new(0) }
    }

    fn count_read(&self, key: &[u8], cost: u64) {
        if key.first().is_some_and(|letter| IS_COUNTED[usize::from(*letter)]) {
            self.work.set(self.work.get() + cost);
        }
    }

    fn count_write(&mut self, value: &[u8]) {
        *self.work.get_mut() += ACCESS + WRITTEN_BYTE * value.len() as u64;
    }
}

impl<S: Deref<Target: RowReader>> RowReader for MeteredStore<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        let value = self.store.get(key)?;
        self.count_read(key, ACCESS + value.as_ref().map_or(0, |value| value.len() as u64));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.count_read(from, ACCESS);
        self.store.scan(from, to, &mut |key, value| {
            self.count_read(key, SCANNED_ROW + value.len() as u64);
            visit(key, value)
        })
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        // The keys are sorted, so this costs about as much as a scan.
        self.store.get_many(keys, &mut |at, value| {
            self.count_read(keys[at], SCANNED_ROW + value.len() as u64);
            found(at, value);
        })
    }

    fn is_cold(&self) -> bool {
        self.store.is_cold()
    }

    fn prepare_scans(&self, starts: &[&[u8]]) {
        self.store.prepare_scans(starts);
    }

    fn read_ahead(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) {
        self.store.read_ahead(keys, found);
    }

    fn work(&self) -> u64 {
        self.work.get()
    }
}

impl<S: DerefMut<Target: RowStore>> RowStore for MeteredStore<S> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.count_write(value);
        self.store.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.count_write(value);
        self.store.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.count_write(&[]);
        self.store.delete(key);
    }
}
