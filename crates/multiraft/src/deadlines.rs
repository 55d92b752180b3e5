//! The times at which state machines want to be asked again, sorted, so that a pass only looks at those that have come.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{Millis, ShardId};

/// At most one wall time for each shard. Invariant: both fields contain the same pairs.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    by_shard: BTreeMap<ShardId, Millis>,
    by_time: BTreeSet<(Millis, ShardId)>,
}

impl Deadlines {
    /// Sets or replaces the deadline of a shard.
    pub(crate) fn insert(&mut self, shard: ShardId, at: Millis) {
        match self.by_shard.insert(shard, at) {
            Some(before) if before == at => return,
            Some(before) => drop(self.by_time.remove(&(before, shard))),
            None => {}
        }
        self.by_time.insert((at, shard));
    }

    pub(crate) fn remove(&mut self, shard: &ShardId) {
        if let Some(at) = self.by_shard.remove(shard) {
            self.by_time.remove(&(at, *shard));
        }
    }

    /// Returns the earliest deadline.
    pub(crate) fn first(&self) -> Option<Millis> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns the shards whose deadline is not after `now`.
    pub(crate) fn due(&self, now: Millis) -> impl Iterator<Item = ShardId> {
        self.by_time.iter().take_while(move |(at, _)| *at <= now).map(|(_, shard)| *shard)
    }
}
