//! The command Left: replicas are no longer members of their Raft group. They are deleted from the registry, so that
//! their hosts can get another replica of the same shard.
//!
//! Their data is deleted then, so no leader may ever add them again. But each leader works from its own copy of the
//! registry, which can be old. So before it changes any members, it sends the command Claim with its term, and waits
//! until its copy shows that term. The term is a fencing token. If a report comes before the claim, the leader's copy
//! includes it. If a report of an earlier leader comes after the claim, it is ignored.

use z4_types::{ShardId, Term};

use crate::refusal::RegistryRefusal;
use crate::registry::Registry;

impl Registry {
    pub(crate) fn claim(&mut self, shard: ShardId, term: Term) {
        self.shards.update(shard, |shard| shard.claimed = shard.claimed.max(term));
    }

    pub(crate) fn left(
        &mut self,
        shard: ShardId,
        term: Term,
        replicas: &[u64],
    ) -> Result<(), RegistryRefusal> {
        if self.is_deleted(shard) {
            return Ok(());
        }
        let shard = self.require_shard(shard)?;
        if term < shard.claimed {
            return Ok(());
        }
        if let Some(wanted) =
            shard.replicas.iter().find(|each| each.is_wanted() && replicas.contains(&each.id))
        {
            // The plan calls back only replicas that still vote, so this report is out of date.
            let (id, shard) = (wanted.id, shard.id);
            return Err(RegistryRefusal::Invalid(format!(
                "replica {id} of shard {shard} should exist, so it cannot have left"
            )));
        }
        // Several leaders may report the same replicas. Those that are not listed were deleted before.
        self.shards.update(shard.id, |shard| shard.replicas.retain(|each| !replicas.contains(&each.id)));
        Ok(())
    }
}
