//! The command DeleteShard: removes a shard and all its data for good.
//!
//! The shard disappears from the registry at once, and needs no tombstone. Ids are handed out in order and never used
//! again, so an id below the next one that is not listed belongs to a deleted shard. A host that was away sees this
//! whenever it comes back, and deletes its replica then. The name is free for a new shard at once.
//!
//! A task shard loses no data. Its buckets first move to the other task shards, and it disappears after the last one.

use z4_types::ShardId;

use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    /// Returns whether a shard with this id has existed and was deleted.
    #[must_use]
    pub fn is_deleted(&self, id: ShardId) -> bool {
        id.0 < self.next_shard && self.shard(id).is_none()
    }

    pub(crate) fn delete_shard(&mut self, id: ShardId) -> Result<(), RegistryRefusal> {
        if self.is_deleted(id) {
            return Ok(());
        }
        let shard = self.require_shard(id)?;
        let refuse = |why: &str| Err(RegistryRefusal::Invalid(format!("{shard} cannot be deleted: {why}")));
        if shard.is_registry() {
            return refuse("it holds the list of hosts and shards, without which the cluster cannot work");
        }
        if shard.is_kv() {
            return refuse("it holds the key-value store; delete its keys instead");
        }
        if self.has_task_shard(id) {
            if self.buckets.shares().keys().all(|other| *other == id) {
                return refuse("there is no other task shard for its queues; create one first");
            }
            self.buckets.retire(id);
            self.remove_if_retired(id);
            return Ok(());
        }
        self.shards.remove(id);
        Ok(())
    }
}
