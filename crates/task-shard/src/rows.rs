//! Adapters between two crates: the rows of `z4-store`, with the trait that `z4-tasks` needs.

use std::borrow::Cow;

use z4_store::{ReadView, ShardStore};
use z4_tasks::{ReplicaFault, RowReader, RowStore};

/// A key above those of all task rows, which begin with a letter.
const END: &[u8] = &[u8::MAX];

/// The rows of a shard, for reading and writing.
pub struct ShardRows<'a>(pub &'a mut ShardStore);

/// The rows of a shard, for reading.
pub struct ShardRowsRef<'a>(pub &'a ShardStore);

/// The rows of a shard in a frozen view, for reading on any thread.
pub struct ViewRows<'a>(pub &'a ReadView);

/// Converts an error of the store into a fault. Its kind tells a reader whether to try again.
fn fault(error: z4_store::Error) -> ReplicaFault {
    ReplicaFault { kind: error.kind(), what: error.to_string() }
}

macro_rules! read {
    ($name:ident $(, $hints:ident)?) => {
        impl RowReader for $name<'_> {
            fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
                self.0.get(key).map_err(fault)
            }

            fn scan(
                &self,
                from: &[u8],
                to: Option<&[u8]>,
                visit: &mut (dyn FnMut(&[u8], &[u8]) -> bool + '_),
            ) -> Result<(), ReplicaFault> {
                self.0.scan(from, to.unwrap_or(END), visit).map_err(fault)
            }

            fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
                self.0.get_many(keys, found).map_err(fault)
            }

            $($hints!();)?
        }
    };
}

macro_rules! read_ahead {
    () => {
        fn is_cold(&self) -> bool {
            self.0.is_cold()
        }

        fn prepare_scans(&self, starts: &[&[u8]]) {
            self.0.prepare_scans(starts);
        }
    };
}

read!(ShardRows, read_ahead);
read!(ShardRowsRef, read_ahead);
read!(ViewRows);

impl RowStore for ShardRows<'_> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.delete(key);
    }
}
