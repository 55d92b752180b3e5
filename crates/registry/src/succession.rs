//! Decides whether a registry that another host shows us can be a later state of our own.
//!
//! A host that was offline does not know members that were added in the meantime. It may need them: perhaps most
//! of the remaining hosts are new ones. But it must not listen to everybody who claims to be a member. So an
//! unknown host has to show a registry that lists it, and this registry must contain everything that ours does.
//! That can be checked, because hosts are never deleted from the registry, epochs and ids only grow, and the
//! former data directories of a host are remembered.
//!
//! ```text
//! our registry:    peer1 peer2 peer3         shard 1 has epoch 4
//! we are shown:    peer1 peer2 peer3 peer4   shard 1 has epoch 6   a later state: we listen to peer4
//! or we are shown: peer9                                           not ours: refused
//! ```
//! # Caveats
//! - This protects against mistakes, not against attackers. Whoever has read the registry can make up a later one.
//!   The cluster secret keeps attackers out (ADR-0031).

use crate::limits::FORMER_INSTANCES_MAX;
use crate::registry::Registry;

impl Registry {
    /// Returns whether this registry can be a later state of `earlier`, or the same one.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self.cluster == earlier.cluster
            && self.name == earlier.name
            && self.next_replica >= earlier.next_replica
            && self.policies.version >= earlier.policies.version
            && self.access.version >= earlier.access.version
            && self.next_shard >= earlier.next_shard
            && self.sequence >= earlier.sequence
            && self.shards.iter().filter(|now| now.id.0 < earlier.next_shard).all(|now| {
                let Some(then) = earlier.shard(now.id) else { return false };
                (now.kind, &now.name) == (then.kind, &then.name)
                    && (now.epoch > then.epoch || now.epoch == then.epoch && now.replicas == then.replicas)
            })
            && earlier.hosts.iter().all(|then| {
                let remembers = |now: &crate::HostRecord| {
                    then.instance == 0
                        || now.instance == then.instance
                        || now.former.contains(&then.instance)
                        || now.former.len() == FORMER_INSTANCES_MAX
                };
                self.host(&then.id).is_some_and(remembers)
            })
    }
}
