//! The command CreateShard: adds a shard to the cluster. The plan then places its replicas, as it does for every shard.
//!
//! The first voters of a new shard are its *founders*. Each of them starts the Raft group by itself, with the same list
//! of members, just as the hosts that form a cluster do. Replicas that are placed later join the running Raft group.
//!
//! The command can be repeated: a caller whose answer was lost sends it again and nothing changes. If the name
//! belongs to a shard with another kind or placement, the command is refused.

use z4_types::{ClusterVersion, ShardId, ShardKind};

use crate::command::check;
use crate::limits::SHARDS_MAX;
use crate::placement::PlacementRules;
use crate::refusal::RegistryRefusal;
use crate::registry::Registry;
use crate::shard::ShardRecord;

impl Registry {
    /// Creates a shard. A new task shard also gets its share of the buckets.
    pub(crate) fn create_shard(
        &mut self,
        kind: ShardKind,
        name: &str,
        placement: &PlacementRules,
    ) -> Result<(), RegistryRefusal> {
        let new = ShardId(self.next_shard);
        self.create_empty_shard(kind, name, placement)?;
        if self.has_task_shard(new) {
            self.buckets.level_onto(new);
        }
        self.require_buckets()
    }

    /// Refuses a task shard in a cluster that was formed without any, and therefore has no buckets to give it.
    pub(crate) fn require_buckets(&self) -> Result<(), RegistryRefusal> {
        let lacks_buckets = self.buckets.places.is_empty() && self.task_shards().next().is_some();
        if lacks_buckets && self.has_version(ClusterVersion::THIRD) {
            return Err(RegistryRefusal::Invalid(
                "this cluster was formed without task shards, and cannot get one; form a new cluster for tasks".into(),
            ));
        }
        Ok(())
    }

    pub(crate) fn create_empty_shard(
        &mut self,
        kind: ShardKind,
        name: &str,
        placement: &PlacementRules,
    ) -> Result<(), RegistryRefusal> {
        check::shard(kind, name)?;
        placement.check()?;

        // The same request succeeds again, so that a program can create its shards at every start.
        if let Some(known) = self.shard_named(name) {
            if self.buckets.is_retiring(known.id) {
                return Err(RegistryRefusal::Invalid(format!(
                    "{known} is being deleted; wait for that, or choose another name"
                )));
            }
            if known.is_created_by(kind.as_str(), placement) {
                return Ok(());
            }
            let describe = |kind, placement| format!("kind {kind} and placement \"{placement}\"");
            let existing = describe(known.kind, &known.placement);
            let requested = describe(kind, placement);
            return Err(RegistryRefusal::ShardExists { name: name.into(), existing, requested });
        }

        // Hosts use the largest id for their local records.
        if self.shards.len() == SHARDS_MAX || self.next_shard == u32::MAX {
            return Err(RegistryRefusal::TooManyShards(self.shards.len()));
        }

        // A kind that no host runs is probably a typing error, so the refusal lists those that exist.
        if !self.members().any(|host| host.runs(kind)) {
            let mut known: Vec<&str> =
                self.members().flat_map(|host| &host.kinds).map(ShardKind::as_str).collect();
            known.push("tasks");
            known.sort_unstable();
            known.dedup();
            return Err(RegistryRefusal::UnknownKind { kind, known: known.join(", ") });
        }

        let shard = ShardRecord {
            first_placement: placement.clone(),
            placement: placement.clone(),
            ..ShardRecord::new(ShardId(self.next_shard), kind, name)
        };
        self.require_placeable(&shard)?;
        self.next_shard += 1;
        self.shards.insert(shard);
        Ok(())
    }
}
