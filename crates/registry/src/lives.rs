//! How a new life of a cluster takes the place of an earlier one (ADR-0041).
//!
//! ```text
//!  open ────────┐
//!               ├─Prepare─> preparing ─Restore─> restoring ─Finish─> held ─Release─> open, also to the earlier clients
//!  awaiting ────┘
//! ```
//! The cluster is *closed* while it awaits, prepares or restores, because what it accepted then would be lost.
//!
//! # Not here
//! - Replacing the shards: `commands/recovery.rs`.

use z4_types::{BucketSet, ClusterId, ClusterIncarnation, ClusterVersion, Millis};

use crate::{Registry, RegistryRefusal};

/// How many earlier lives are remembered. No client runs for so many restores.
const PREDECESSORS_MAX: usize = 32;
/// The longest path that Linux allows.
const PLACE_BYTES_MAX: usize = 4_096;

impl Registry {
    /// Makes the first registry of a cluster wait for a restore.
    #[must_use]
    pub fn awaiting_restore(mut self) -> Self {
        self.policies.is_held = true;
        // Founders with different first registries must not take each other for one cluster.
        self.cluster = ClusterId(!self.cluster.0);
        self
    }

    /// Returns whether the cluster was founded to be restored, and that has not begun.
    #[must_use]
    pub fn awaits_restore(&self) -> bool {
        self.policies.is_held && self.policies.floor == 0
    }

    /// Returns whether clients must not change data or read keys now.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.awaits_restore() || self.recovery.is_preparing || self.recovery.is_restoring
    }

    /// Returns whether task shards must deliver nothing. A restore saves their tasks once it has closed the cluster,
    /// and a task that ran after that would run again.
    #[must_use]
    pub fn holds_deliveries(&self) -> bool {
        self.policies.is_held || self.recovery.is_preparing && self.has_version(ClusterVersion::THIRD)
    }

    /// Returns whether the cluster was never restored or rescued, nor told to begin empty.
    #[must_use]
    pub fn may_be_successor(&self) -> bool {
        self.policies.floor == 0 && !self.recovery.began_empty
    }

    /// Returns whether this cluster is `life`, or was restored from it.
    #[must_use]
    pub fn descends_from(&self, life: ClusterIncarnation) -> bool {
        self.life() == Some(life) || self.recovery.predecessors.contains(&life)
    }

    /// Returns the buckets that the shard with this name holds. Only names stay the same from one life to the next.
    #[must_use]
    pub fn buckets_of(&self, shard: &str) -> BucketSet {
        self.shard_named(shard).map_or(BucketSet::NONE, |shard| self.buckets.of(shard.id).collect())
    }

    pub(crate) fn prepare_restore(&mut self, closes: bool, carried: &str) -> Result<(), RegistryRefusal> {
        if carried.len() > PLACE_BYTES_MAX {
            return Err(RegistryRefusal::Invalid(format!(
                "the place of a backup may have {PLACE_BYTES_MAX} bytes"
            )));
        }
        // By now, that backup may have the only copy of those tasks.
        if self.recovery.is_restoring {
            return Err(RegistryRefusal::Invalid(
                "a restore has begun already; let it finish, or run it again".into(),
            ));
        }

        if self.has_version(ClusterVersion::THIRD) && closes != self.recovery.is_preparing {
            // That backup lacks the tasks that have arrived since the cluster was opened.
            if closes && !carried.is_empty() {
                return Err(RegistryRefusal::Invalid(
                    "the cluster was reopened while its data was being saved; run the restore again".into(),
                ));
            }
            // This makes the shards copy the hold, and tells one closing from the next.
            self.policies.version += 1;
        }

        self.recovery.is_preparing = closes;
        carried.clone_into(&mut self.recovery.carried);
        Ok(())
    }

    /// Cuts the last ties of a copy to its original (ADR-0076).
    pub(crate) fn finish_fork(
        &mut self,
        cluster: ClusterId,
        life: ClusterIncarnation,
    ) -> Result<(), RegistryRefusal> {
        if !self.policies.is_held || cluster.0 == 0 || life.0 == 0 {
            return Err(RegistryRefusal::Invalid(
                "a fork needs an id, a life, and deliveries on hold".into(),
            ));
        }
        self.cluster = cluster;
        self.first_instance = life.0;

        // The original's clients, backups and invited hosts are not ours.
        self.recovery.predecessors.clear();
        self.recovery.backed_up_at = Millis(0);
        self.invited.clear();
        Ok(())
    }

    /// Notes that all data now comes from the cluster of `backup`.
    pub(crate) fn succeed(&mut self, backup: &Self) {
        if !self.has_version(ClusterVersion::SECOND) {
            return;
        }

        // The lives of an earlier restore are forgotten, because their data is gone.
        let mut lives = backup.recovery.predecessors.clone();
        lives.extend(backup.life().filter(|life| Some(*life) != self.life()));
        self.recovery.predecessors = lives.split_off(lives.len().saturating_sub(PREDECESSORS_MAX));
        self.recovery.is_preparing = false;

        // Our own backups so far lack the restored data.
        self.recovery.backed_up_at = Millis(0);
    }
}

#[cfg(test)]
mod tests {
    use z4_types::HostId;

    use super::*;
    use crate::{InitialLayout, RecoveryCommand, RegistryCommand};

    fn cluster(life: u64, version: u32) -> Registry {
        let peers = vec![(HostId("a".into()), "a:1".into())];
        let mut registry = Registry::form_many("z4", peers, &InitialLayout::of_tasks(1)).expect("forms");
        registry.first_instance = life;
        registry.upgrade.current.number = version;
        registry.upgrade.wanted.number = version;
        registry
    }

    fn apply(registry: &mut Registry, command: RecoveryCommand) -> Result<bool, RegistryRefusal> {
        registry.apply(&RegistryCommand::decode(&RegistryCommand::Recovery(command).encode()).expect("reads"))
    }

    fn restored(mut registry: Registry, backup: &Registry) -> Registry {
        let floor = registry.policies.floor + 1;
        let restore = RecoveryCommand::Restore { floor, shards: Vec::new(), registry: backup.encode() };
        apply(&mut registry, restore).expect("it fits");
        registry
    }

    #[test]
    fn a_cluster_continues_exactly_the_lives_whose_data_it_has() {
        let third = restored(cluster(3, 2), &restored(cluster(2, 2), &cluster(1, 1)));
        assert_eq!(third.recovery.predecessors, [ClusterIncarnation(1), ClusterIncarnation(2)]);
        assert_eq!(restored(third, &cluster(9, 2)).recovery.predecessors, [ClusterIncarnation(9)]);

        let last = (2..100).fold(cluster(1, 2), |backup, life| restored(cluster(life, 2), &backup));
        assert_eq!(last.recovery.predecessors.len(), PREDECESSORS_MAX);
        assert!(last.descends_from(ClusterIncarnation(98)));
    }

    #[test]
    fn a_fork_is_held_and_continues_no_other_life() {
        let mut fork = cluster(2, 3);
        fork.recovery.predecessors.push(ClusterIncarnation(1));
        let begin = |floor| RecoveryCommand::BeginFork { cluster: ClusterId(7), floor };
        let finish =
            |life| RecoveryCommand::FinishFork { cluster: ClusterId(7), life: ClusterIncarnation(life) };

        apply(&mut fork, finish(3)).expect_err("it is not held yet");
        for command in [begin(1), RecoveryCommand::Finish { floor: 1 }, finish(3)] {
            assert_eq!(apply(&mut fork, command), Ok(true));
        }
        assert!(fork.policies.is_held && !fork.is_closed());
        assert_eq!([1, 2, 3].map(|life| fork.descends_from(ClusterIncarnation(life))), [false, false, true]);

        apply(&mut fork, RecoveryCommand::Release).expect("it has finished");
        for repeated in [begin(2), finish(4)] {
            assert_eq!(apply(&mut fork, repeated), Ok(false));
        }
    }

    #[test]
    fn a_new_cluster_takes_the_policies_of_a_backup() {
        let mut backup = cluster(1, 1);
        backup.policies.list.insert("mail/*".into(), vec![1]);
        backup.policies.version = 1;
        assert_eq!(restored(cluster(2, 2), &backup).policies.list, backup.policies.list);
    }

    #[test]
    fn the_first_version_gets_no_new_fields() {
        assert_eq!(restored(cluster(2, 1), &cluster(1, 1)).recovery.predecessors, []);
    }

    #[test]
    fn an_awaiting_cluster_is_closed_until_its_restore_has_finished() {
        let mut registry = cluster(2, 2).awaiting_restore();
        assert_ne!(registry.cluster, cluster(2, 2).cluster);
        assert!(registry.is_closed());

        let prepare = |carried: &str| RecoveryCommand::Prepare { closes: true, carried: carried.into() };
        apply(&mut registry, prepare("early")).expect("nothing has begun");
        let mut registry = restored(registry, &cluster(1, 2));
        assert!(registry.is_closed());
        apply(&mut registry, prepare("")).expect_err("a second restore would forget the early tasks");

        apply(&mut registry, RecoveryCommand::Finish { floor: 1 }).expect("it is the newest");
        assert!(!registry.is_closed());
        assert_eq!(registry.recovery.carried, "early");
    }
}
