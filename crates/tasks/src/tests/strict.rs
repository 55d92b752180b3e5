//! A store that checks how the state machine uses it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::{MemoryStore, ReplicaFault, RowReader, RowStore, RowVisitor};

/// A store in memory that panics if a key is inserted that was used before. In real storage, an old row with this
/// key could reappear later, unless it was deleted.
#[derive(Clone, Default)]
pub(super) struct StrictStore {
    rows: MemoryStore,
    used: BTreeSet<Vec<u8>>,
    /// An import uses the ids of ended tasks again. From then on, an inserted key only has to be absent.
    pub(super) has_imports: bool,
    /// Allows deleting a row that came and went before it was written here: between two chunks of a bucket move, or
    /// with a queue that one entry creates and deletes.
    pub(super) may_delete_unwritten: bool,
    /// Makes this store cold exactly when another one with the same writes is warm.
    pub(super) inverts_coldness: bool,
    /// Making this write panics with [`Write::PANIC`].
    pub(super) failing_write: Option<Write>,
    recorded: Option<Vec<Write>>,
    /// A hash of all writes in their order.
    writes: u64,
}

/// A change of one row.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) key: Vec<u8>,
    /// `None` for a delete.
    value: Option<Vec<u8>>,
}

impl Write {
    pub(super) const PANIC: &str = "injected into a write";
}

impl StrictStore {
    pub(super) fn len(&self) -> usize {
        self.rows.rows().len()
    }

    /// Returns a hash of all writes in their order. Two replicas that made the same writes have the same hash.
    pub(super) fn writes(&self) -> u64 {
        self.writes
    }

    /// Returns the writes that `run` makes.
    pub(super) fn record(mut self, run: impl FnOnce(&mut Self)) -> Vec<Write> {
        self.recorded = Some(Vec::new());
        run(&mut self);
        self.recorded.expect("was set above")
    }

    fn wrote(&mut self, key: &[u8], value: Option<&[u8]>) {
        if self
            .failing_write
            .as_ref()
            .is_some_and(|write| write.key == key && write.value.as_deref() == value)
        {
            // This bypasses the panic hook, which would print the message.
            std::panic::resume_unwind(Box::new(Write::PANIC));
        }
        if let Some(recorded) = &mut self.recorded {
            recorded.push(Write { key: key.into(), value: value.map(Vec::from) });
        }

        let mut hasher = DefaultHasher::new();
        (self.writes, key, value).hash(&mut hasher);
        self.writes = hasher.finish();
    }
}

impl RowReader for StrictStore {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        assert!(to.is_none_or(|to| from <= to), "a scan goes forward");
        self.rows.scan(from, to, visit)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        assert!(keys.is_sorted(), "get_many promises sorted keys");
        self.rows.get_many(keys, found)
    }

    /// So all scripts and models also read ahead, at some of their steps.
    fn is_cold(&self) -> bool {
        self.writes.is_multiple_of(2) != self.inverts_coldness
    }
}

impl RowStore for StrictStore {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        let may_reuse = self.has_imports && matches!(self.rows.get(key), Ok(None));
        assert!(self.used.insert(key.to_vec()) || may_reuse, "inserted a key that was used before: {key:?}");
        self.wrote(key, Some(value));
        self.rows.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.used.insert(key.to_vec());
        self.wrote(key, Some(value));
        self.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        assert!(
            self.used.contains(key) || self.may_delete_unwritten,
            "deleted a key that never was: {key:?}"
        );
        self.wrote(key, None);
        self.rows.delete(key);
    }
}
