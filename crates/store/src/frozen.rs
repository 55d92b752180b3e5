//! What a shard's driver and the checkpoint thread hand to each other.

use std::sync::Arc;

use z4_types::ShardId;

use crate::ShardMeta;
use crate::delta::Layer;

/// The changes of one shard up to one moment, read-only, and ready to be written to the base by a
/// checkpoint. Cheap to clone.
#[derive(Clone)]
#[doc(alias = "immutable memtable")]
pub struct FrozenChanges {
    pub(crate) shard: ShardId,
    /// The generation of the shard's rows that these changes belong to. If the rows are replaced, the
    /// changes are outdated, and no checkpoint writes them.
    pub(crate) generation: u64,
    /// A number that no other set of frozen changes in this process has.
    pub(crate) id: u64,
    /// The layers of changes, oldest first.
    pub(crate) layers: Arc<[Arc<Layer>]>,
    pub(crate) meta: ShardMeta,
}

impl FrozenChanges {
    /// Returns the shard that these changes belong to.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the shard's metadata at the moment of freezing. The base has the same metadata after the
    /// checkpoint.
    #[must_use]
    pub fn meta(&self) -> &ShardMeta {
        &self.meta
    }

    /// Returns how much memory the changes take, bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.layers.iter().map(|at| at.bytes()).sum()
    }
}

impl std::fmt::Debug for FrozenChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrozenChanges")
            .field("shard", &self.shard)
            .field("id", &self.id)
            .field("meta", &self.meta)
            .finish()
    }
}

/// A checkpoint that was written and is durable. Pass it to every shard of the host, then drop it on a thread that
/// is not busy: this frees the memory of the changes, which takes a while.
#[derive(Debug, Clone)]
pub struct CompletedCheckpoint {
    pub(crate) frozen: Vec<FrozenChanges>,
    pub(crate) rows: u64,
}

impl CompletedCheckpoint {
    /// Returns how many rows the checkpoint has written, including tombstones.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the changes that the checkpoint has written, shard by shard. Shards that were replaced or deleted
    /// meanwhile are left out.
    #[must_use]
    pub fn frozen(&self) -> &[FrozenChanges] {
        &self.frozen
    }
}
