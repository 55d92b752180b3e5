//! An adapter between two crates: the rows of a salvage in `z4-store`, with the traits that state machines need.

use std::borrow::Cow;

use z4_machine::{DamagedRows, Read, Store, Visit};
use z4_store::{Keys, Salvage};
use z4_types::Fault;

/// The rows of a salvage, as one state machine sees them.
pub struct SalvagedRows<'s> {
    salvage: &'s mut Salvage,
    /// What all its keys begin with in the store.
    prefix: Vec<u8>,
    gaps: Vec<Keys>,
}

impl<'s> SalvagedRows<'s> {
    /// Returns all rows, as a task shard has them.
    pub fn all(salvage: &'s mut Salvage) -> Self {
        Self { gaps: salvage.gaps().to_vec(), prefix: Vec::new(), salvage }
    }

    /// Returns the rows of a machine that runs in [`crate::Replicated`].
    pub fn of_machine(salvage: &'s mut Salvage) -> Self {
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

impl Read for SalvagedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Fault> {
        Ok(self.salvage.get(&self.key(key))?)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Fault> {
        let to = to.map(|to| self.key(to));
        let visit = &mut |key: &[u8], value: &[u8]| {
            key.strip_prefix(&self.prefix[..]).is_some_and(|key| visit(key, value))
        };
        Ok(self.salvage.scan(&self.key(from), to.as_deref(), visit)?)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), Fault> {
        for (at, key) in keys.iter().enumerate() {
            if let Some(value) = self.get(key)? {
                found(at, &value);
            }
        }
        Ok(())
    }
}

impl Store for SalvagedRows<'_> {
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
    fn gaps(&self) -> &[Keys] {
        &self.gaps
    }

    fn is_doubtful(&self, key: &[u8]) -> bool {
        self.salvage.is_doubtful(&self.key(key))
    }
}
