//! Rows of which some are lost for good, as the built-in machines see them during a salvage (ADR-0042).

use std::borrow::Cow;
use std::ops::Range;

use z4_types::ReplicaFault;

use crate::{MemoryStore, RowReader, RowStore, RowVisitor};

/// A visit of all rows reads about this many bytes at a time.
const PAGE_BYTES: usize = 256 << 10;

/// Is called with the rows, and with the key and the value of one of them.
pub type RowRepairFn<'m> = dyn FnMut(&mut dyn DamagedRows, &[u8], &[u8]) -> Result<(), ReplicaFault> + 'm;

/// What is left of the rows of a shard. Reads do not fail at the damage, and an insert is the same as a put.
pub trait DamagedRows: RowStore {
    /// Returns the ranges of keys that contain all doubtful rows.
    fn gaps(&self) -> &[Range<Vec<u8>>];

    /// Returns whether the last change of this row may be lost. It is then missing, or has an older value, or is there
    /// although it was deleted. Writing the row does not change the answer.
    fn is_doubtful(&self, key: &[u8]) -> bool;
}

impl dyn DamagedRows + '_ {
    /// Returns whether any row with this prefix can be doubtful.
    #[must_use]
    pub fn has_gap_in(&self, prefix: &[u8]) -> bool {
        self.gaps()
            .iter()
            .any(|gap| gap.start.starts_with(prefix) || (&gap.start[..]..&gap.end[..]).contains(&prefix))
    }

    /// Visits the rows with this prefix. Unlike in a scan, `visit` may write.
    ///
    /// # Errors
    /// If storage or `visit` fails.
    pub fn each(&mut self, prefix: &[u8], visit: &mut RowRepairFn<'_>) -> Result<(), ReplicaFault> {
        let mut from = prefix.to_vec();
        loop {
            let mut page = Vec::new();
            let mut bytes = 0;
            self.scan(&from, None, &mut |key, value| {
                if !key.starts_with(prefix) {
                    return false;
                }
                page.push((key.to_vec(), value.to_vec()));
                bytes += key.len() + value.len();
                bytes < PAGE_BYTES
            })?;

            for (key, value) in &page {
                visit(self, key, value)?;
            }
            match page.last() {
                Some((last, _)) if bytes >= PAGE_BYTES => from = [last, &[0][..]].concat(),
                _ => return Ok(()),
            }
        }
    }

    /// Deletes the rows with this prefix.
    ///
    /// # Errors
    /// If storage fails.
    pub fn clear(&mut self, prefix: &[u8]) -> Result<(), ReplicaFault> {
        self.each(prefix, &mut |rows, key, _| {
            rows.delete(key);
            Ok(())
        })
    }
}

/// Rows in memory with one gap, for tests.
#[derive(Debug)]
pub struct StoreWithGap {
    /// What is left.
    pub rows: MemoryStore,
    gap: Range<Vec<u8>>,
}

impl StoreWithGap {
    /// Copies `rows`, but takes those in `gap` from `older`.
    #[must_use]
    pub fn new(rows: &MemoryStore, gap: Range<Vec<u8>>, older: &MemoryStore) -> Self {
        let intact = rows.rows().iter().filter(|(key, _)| !gap.contains(*key));
        let mut left = MemoryStore::new();
        for (key, value) in intact.chain(older.rows().range(gap.clone())) {
            left.put(key, value);
        }
        Self { rows: left, gap }
    }
}

impl RowReader for StoreWithGap {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.rows.scan(from, to, visit)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        self.rows.get_many(keys, found)
    }
}

impl RowStore for StoreWithGap {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.rows.put(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        if self.rows.rows().contains_key(key) {
            self.rows.delete(key);
        }
    }
}

impl DamagedRows for StoreWithGap {
    fn gaps(&self) -> &[Range<Vec<u8>>] {
        std::slice::from_ref(&self.gap)
    }

    fn is_doubtful(&self, key: &[u8]) -> bool {
        (&self.gap.start[..]..&self.gap.end[..]).contains(&key)
    }
}
