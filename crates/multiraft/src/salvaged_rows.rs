//! An adapter between two crates: the rows of a salvage in `z4-store`, with the traits that state machines need.

use std::borrow::Cow;

use z4_machine::{DamagedRows, RowReader, RowStore, RowVisitor};
use z4_store::{KeyRange, ShardSalvage};
use z4_types::ReplicaFault;

/// The rows of a salvage, as one state machine sees them.
pub struct SalvagedRows<'s> {
    salvage: &'s mut ShardSalvage,
    /// What all its keys begin with in the store.
    prefix: Vec<u8>,
    gaps: Vec<KeyRange>,
}

impl<'s> SalvagedRows<'s> {
    /// Returns all rows, as a task shard has them.
    pub fn all(salvage: &'s mut ShardSalvage) -> Self {
        Self { gaps: salvage.gaps().to_vec(), prefix: Vec::new(), salvage }
    }

    /// Returns the rows of a machine that runs in [`crate::ReplicatedMachine`].
    pub fn of_machine(salvage: &'s mut ShardSalvage) -> Self {
        let prefix = crate::machine_key(&[]);
        let own = |key: &Vec<u8>| match key.strip_prefix(&prefix[..]) {
            Some(key) => key.to_vec(),
            None if *key < prefix => Vec::new(),
            None => vec![u8::MAX],
        };
        let gaps = salvage.gaps().iter().map(|gap| own(&gap.start)..own(&gap.end));
        Self { gaps: gaps.filter(|gap| !gap.is_empty()).collect(), prefix, salvage }
    }

    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }
}

impl RowReader for SalvagedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        Ok(self.salvage.get(&self.key(key))?)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        let to = to.map(|to| self.key(to));
        let visit = &mut |key: &[u8], value: &[u8]| {
            key.strip_prefix(&self.prefix[..]).is_some_and(|key| visit(key, value))
        };
        Ok(self.salvage.scan(&self.key(from), to.as_deref(), visit)?)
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

impl RowStore for SalvagedRows<'_> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.put(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.salvage.put(&self.key(key), value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.salvage.delete(&self.key(key));
    }
}

impl DamagedRows for SalvagedRows<'_> {
    fn gaps(&self) -> &[KeyRange] {
        &self.gaps
    }

    fn is_doubtful(&self, key: &[u8]) -> bool {
        self.salvage.is_doubtful(&self.key(key))
    }
}
