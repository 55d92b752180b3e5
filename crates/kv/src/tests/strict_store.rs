//! A store in memory that is stricter than a real one.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeSet;

use z4_machine::{MemoryStore, ReplicaFault, RowReader, RowStore, RowVisitor};

/// A store that panics if a key is inserted that exists. Real storage would not notice this mistake,
/// but it could later forget to delete the key from the disk.
#[derive(Clone, Default)]
pub(super) struct StrictStore {
    pub(super) rows: MemoryStore,
    used: BTreeSet<Vec<u8>>,
    /// The total length of the keys of all rows that were written.
    pub(super) written_key_bytes: usize,
    /// The same for the rows that scans have visited.
    pub(super) scanned_key_bytes: Cell<usize>,
    /// The size of the largest row that was written.
    pub(super) row_bytes_max: usize,
}

impl RowReader for StrictStore {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        assert!(to.is_none_or(|to| from <= to), "a scan goes forward");
        self.rows.scan(from, to, &mut |key, value| {
            self.scanned_key_bytes.update(|bytes| bytes + key.len());
            visit(key, value)
        })
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        assert!(keys.is_sorted(), "get_many promises sorted keys");
        self.rows.get_many(keys, found)
    }
}

impl RowStore for StrictStore {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        assert!(!self.rows.rows().contains_key(key), "inserted a key that exists: {key:?}");
        self.used.insert(key.to_vec());
        self.written_key_bytes += key.len();
        self.row_bytes_max = self.row_bytes_max.max(key.len() + value.len());
        self.rows.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.used.insert(key.to_vec());
        self.written_key_bytes += key.len();
        self.row_bytes_max = self.row_bytes_max.max(key.len() + value.len());
        self.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        assert!(self.used.contains(key), "deleted a key that does not exist: {key:?}");
        self.rows.delete(key);
    }
}
