//! The leader of each shard, as the replicas on this host know it. Any thread can read this without asking the
//! driver.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use z4_types::{ShardId, Term};

/// The leader of a shard, as a replica knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardLeader {
    /// The replica id of the leader, or 0 if no leader is known.
    pub replica: u64,
    /// Whether the leader is the replica on this host.
    pub here: bool,
    /// The term of the replica on this host.
    pub term: Term,
}

/// The leaders of all shards that have a replica on this host.
#[derive(Debug, Default)]
pub struct ShardLeaders(RwLock<BTreeMap<ShardId, ShardLeader>>);

impl ShardLeaders {
    /// Returns the leader of `shard`, or None if the shard has no replica here.
    #[must_use]
    pub fn of(&self, shard: ShardId) -> Option<ShardLeader> {
        self.0.read().get(&shard).copied()
    }

    /// Returns the leaders of all shards that have a replica here.
    #[must_use]
    pub fn all(&self) -> BTreeMap<ShardId, ShardLeader> {
        self.0.read().clone()
    }

    pub(crate) fn set(&self, shard: ShardId, leader: ShardLeader) {
        self.0.write().insert(shard, leader);
    }

    pub(crate) fn remove(&self, shard: ShardId) {
        self.0.write().remove(&shard);
    }
}
