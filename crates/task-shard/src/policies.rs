//! Policies: default settings for queues, by name pattern. The registry has the list, and each task shard has a copy.
//!
//! A shard needs its own copy, because what its commands do must depend on its own log only. If the copy is older than
//! the registry's list, its leader proposes the whole list. A list that arrives twice, or after a newer one, changes
//! nothing, because the shard compares the versions too. So new leaders, restored shards and new shards need no special
//! treatment.
//!
//! # Not here
//! - What a policy contains: `z4-tasks`. Which one wins if several match: its module `settings`.

use z4_registry::Registry;
use z4_tasks::command::Command;
use z4_tasks::{Policies, QueueSettings};
use z4_types::limits::RECENT_BYTES_MAX;

/// Returns the command that copies the policies from the registry to a shard.
///
/// # Errors
/// The pattern whose settings this version cannot read.
pub fn command(registry: &Registry) -> Result<Command, String> {
    let z4_registry::QueuePolicies { version, floor, .. } = registry.policies;
    let is_held = registry.holds_deliveries();
    let mut policies =
        Policies { version, floor, is_held, recent_bytes: recent_bytes(registry), ..Policies::default() };
    for (pattern, settings) in &registry.policies.list {
        let settings = QueueSettings::decode(settings).ok_or_else(|| pattern.clone())?;
        policies.list.insert(pattern.clone(), settings);
    }
    Ok(Command::SetPolicies(policies))
}

/// Returns how many bytes of recent tasks each shard may keep. A host may have a replica of all of them.
///
/// A new cluster keeps none until its founders have agreed on a version, as in release 0.2.0.
#[must_use]
pub fn recent_bytes(registry: &Registry) -> u64 {
    if registry.is_new() {
        return 0;
    }
    RECENT_BYTES_MAX / registry.task_shards().count().max(1) as u64
}
