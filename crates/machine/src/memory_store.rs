//! Rows in memory, for testing state machines without a host.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;

use z4_types::ReplicaFault;

use crate::rows::{RowReader, RowStore, RowVisitor};

/// Rows in a tree in memory. It never fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryStore(BTreeMap<Vec<u8>, Vec<u8>>);

impl MemoryStore {
    /// Returns an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns all rows in the order of their keys.
    #[must_use]
    pub fn rows(&self) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        &self.0
    }
}

impl RowReader for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        Ok(self.0.get(key).map(|value| Cow::Borrowed(value.as_slice())))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        if to.is_none_or(|to| from < to) {
            let to = to.map_or(Bound::Unbounded, Bound::Excluded);
            let mut rows = self.0.range::<[u8], _>((Bound::Included(from), to));
            let _ = rows.all(|(key, value)| visit(key, value));
        }
        Ok(())
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        for (position, key) in keys.iter().enumerate() {
            if let Some(value) = self.0.get(*key) {
                found(position, value);
            }
        }
        Ok(())
    }
}

impl RowStore for MemoryStore {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        let before = self.0.insert(key.to_vec(), value.to_vec());
        assert!(before.is_none(), "insert() of a key that exists: use put()");
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key.to_vec(), value.to_vec());
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(rows: &MemoryStore, from: &str, to: Option<&str>, max: usize) -> Vec<String> {
        let mut keys = Vec::new();
        let visit = &mut |key: &[u8], _: &[u8]| {
            keys.push(String::from_utf8_lossy(key).into_owned());
            keys.len() < max
        };
        rows.scan(from.as_bytes(), to.map(str::as_bytes), visit).expect("never fails");
        keys
    }

    #[test]
    fn a_scan_visits_a_range_in_order_until_it_is_told_to_stop() {
        let mut rows = MemoryStore::new();
        for key in ["b", "a", "d", "c"] {
            rows.insert(key.as_bytes(), b"old");
            rows.put(key.as_bytes(), key.as_bytes());
        }
        rows.delete(b"c");
        rows.delete(b"absent");
        assert_eq!(keys(&rows, "", None, 9), ["a", "b", "d"]);
        assert_eq!(keys(&rows, "b", Some("d"), 9), ["b"]);
        assert_eq!(keys(&rows, "a", None, 2), ["a", "b"]);
        assert!(keys(&rows, "d", Some("a"), 9).is_empty(), "an empty range is no error");
        let mut found = Vec::new();
        rows.get_many(&[b"a", b"c", b"d"], &mut |at, value| found.push((at, value.to_vec()))).expect("reads");
        assert_eq!(found, [(0, b"a".to_vec()), (2, b"d".to_vec())]);
    }

    #[test]
    #[should_panic(expected = "use put()")]
    fn inserting_a_key_that_exists_is_a_mistake_that_tests_find() {
        let mut rows = MemoryStore::new();
        rows.insert(b"a", b"");
        rows.insert(b"a", b"");
    }
}
