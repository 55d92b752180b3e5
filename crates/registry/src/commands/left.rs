//! The command Left: replicas are no longer members of their Raft group. They are deleted from the registry, so that
//! their hosts can get another replica of the same shard.

use z4_types::ShardId;

use crate::refusal::Refusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn left(&mut self, shard: ShardId, replicas: &[u64]) -> Result<(), Refusal> {
        if self.is_deleted(shard) {
            return Ok(());
        }
        let shard = self.require_shard(shard)?;
        if let Some(wanted) =
            shard.replicas.iter().find(|each| each.is_wanted() && replicas.contains(&each.id))
        {
            // This never happens: a replica that has begun to leave is never wanted again.
            let (id, shard) = (wanted.id, shard.id);
            return Err(Refusal::Invalid(format!(
                "replica {id} of shard {shard} should exist, so it cannot have left"
            )));
        }
        // Several leaders may report the same replicas. Those that are not listed were deleted before.
        self.shards.update(shard.id, |shard| shard.replicas.retain(|each| !replicas.contains(&each.id)));
        Ok(())
    }
}
