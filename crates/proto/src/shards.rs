//! What follows from the list of shards, for all who show it.

use crate::v1::{ReplicaRole, ShardPlacement};

/// Returns how many more hosts can fail, whichever they are, without any of `shards` losing its majority.
#[must_use]
pub fn failures_tolerated(shards: &[ShardPlacement]) -> usize {
    let spare = |shard: &ShardPlacement| {
        let voters = shard.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter);
        // These get their votes later.
        let voters = voters.filter(|replica| !["copying", "changing"].contains(&replica.state.as_str()));
        let working = voters.clone().filter(|replica| replica.state == "ok").count();
        working.saturating_sub(voters.count() / 2 + 1)
    };
    shards.iter().map(spare).min().unwrap_or(0)
}

/// Returns why `host` makes no progress, if it is impaired. Every member has a replica of the registry, which tells.
#[must_use]
pub fn impairment<'a>(shards: &'a [ShardPlacement], host: &str) -> Option<&'a str> {
    let mut replicas = shards.iter().flat_map(|shard| &shard.replicas);
    replicas
        .find(|replica| replica.host == host && replica.state == "impaired")
        .map(|replica| &*replica.problem)
}
