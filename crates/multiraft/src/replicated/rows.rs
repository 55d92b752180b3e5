//! The rows of a shard as its state machine sees them.
//!
//! The leader's part has rows of its own in the same shard. So each key in the store starts with a byte that says whose
//! row it is. The machine can then use any key. That matters for a key-value store, whose users choose the keys: they
//! must not be able to overwrite our rows.

use std::borrow::Cow;

use z4_machine::{RowReader, RowStore, RowVisitor};
use z4_store::{ReadView, ShardStore};
use z4_types::ReplicaFault;

/// The first byte of the keys of rows that do not belong to the state machine, such as those with request ids.
pub(super) const SHARED: u8 = 0;
/// The first byte of the keys of all rows that belong to the state machine.
const MACHINE: u8 = 1;
/// The first key after all rows of the state machine.
const END: &[u8] = &[MACHINE + 1];
/// Keys up to this length, in bytes, get their prefix on the stack, and longer ones on the heap.
const SHORT_KEY_BYTES: usize = 64;

/// The rows of the state machine. `S` is the store of a shard, or a frozen view of it.
#[derive(Debug, Clone, Copy)]
pub struct MachineRows<S>(pub S);

/// Returns the key that a row of the machine has in the store. Use it to write rows before the machine exists.
#[must_use]
pub fn machine_key(key: &[u8]) -> Vec<u8> {
    [&[MACHINE], key].concat()
}

fn with_key<T>(key: &[u8], use_it: impl FnOnce(&[u8]) -> T) -> T {
    if key.len() >= SHORT_KEY_BYTES {
        return use_it(&machine_key(key));
    }
    let mut short = [MACHINE; SHORT_KEY_BYTES];
    short[1..=key.len()].copy_from_slice(key);
    use_it(&short[..=key.len()])
}

macro_rules! read {
    ($source:ty) => {
        impl RowReader for MachineRows<$source> {
            fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
                Ok(with_key(key, |key| self.0.get(key))?)
            }

            fn scan(
                &self,
                from: &[u8],
                to: Option<&[u8]>,
                visit: &mut RowVisitor<'_>,
            ) -> Result<(), ReplicaFault> {
                let visit = &mut |key: &[u8], value: &[u8]| visit(&key[1..], value);
                with_key(from, |from| match to {
                    Some(to) => with_key(to, |to| self.0.scan(from, to, visit)),
                    None => self.0.scan(from, END, visit),
                })?;
                Ok(())
            }

            fn get_many(
                &self,
                keys: &[&[u8]],
                found: &mut dyn FnMut(usize, &[u8]),
            ) -> Result<(), ReplicaFault> {
                let keys: Vec<Vec<u8>> = keys.iter().map(|key| machine_key(key)).collect();
                let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
                Ok(self.0.get_many(&keys, found)?)
            }
        }
    };
}

read!(&ShardStore);
read!(&mut ShardStore);
read!(&ReadView);

impl RowStore for MachineRows<&mut ShardStore> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        with_key(key, |key| self.0.insert(key, value));
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        with_key(key, |key| self.0.put(key, value));
    }

    fn delete(&mut self, key: &[u8]) {
        with_key(key, |key| self.0.delete(key));
    }
}
