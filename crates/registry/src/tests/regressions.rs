//! Bugs that were fixed in cluster version 3. Version 2 must keep them, because it runs beside release 0.2.0.

use z4_access::{AccessCommand, StoredToken, User};
use z4_types::{BucketId, Millis, ShardId, ShardKind};

use super::{LOCKS, registry};
use crate::{PlacementRules, RecoveryCommand, Registry, RegistryCommand, ShardToRestore};

fn with_version(mut registry: Registry, number: u32) -> Registry {
    registry.upgrade.wanted.number = number;
    registry.upgrade.current.number = number;
    registry
}

#[test]
fn a_cluster_without_buckets_gets_no_task_shard() {
    let create = RegistryCommand::CreateShard {
        kind: ShardKind::TASKS,
        name: "one".into(),
        placement: PlacementRules::new(),
    };
    let shards =
        vec![ShardToRestore { kind: ShardKind::TASKS, name: "one".into(), placement: PlacementRules::new() }];
    let restore =
        RegistryCommand::Recovery(RecoveryCommand::Restore { floor: 1, shards, registry: Vec::new() });

    for command in [create, restore] {
        assert_eq!(with_version(registry(0), 2).apply(&command), Ok(true));
        assert!(with_version(registry(0), 3).apply(&command).is_err());
    }
}

#[test]
fn a_floor_leaves_room_for_later_policy_versions() {
    let rescue = RegistryCommand::Recovery(RecoveryCommand::Rescue {
        floor: u64::MAX,
        lost: Vec::new(),
        shards: Vec::new(),
    });
    assert_eq!(with_version(registry(1), 2).apply(&rescue), Ok(true));
    assert!(with_version(registry(1), 3).apply(&rescue).is_err());
}

#[test]
fn a_restore_that_changes_the_user_table_changes_its_version() {
    for (version, is_stored) in [(2, false), (3, true)] {
        let mut registry = with_version(registry(1), version);
        let backup = registry.encode();

        // The last use of a removed token stays in the table until the restore drops it.
        let token = StoredToken {
            sha256: vec![1; 32],
            sha1: vec![1; 20],
            created_at: Millis(1),
            expires_at: None,
            sealed: None,
        };
        let uses = [(token.number(), Millis(2))].into();
        for command in [
            AccessCommand::CreateUser {
                name: "ann".into(),
                user: User { tokens: vec![token], ..User::default() },
            },
            AccessCommand::NoteUses { uses },
            AccessCommand::RemoveUser { name: "ann".into() },
        ] {
            assert_eq!(registry.apply(&RegistryCommand::Access(command)), Ok(true));
        }

        let before = registry.access.clone();
        let restore = RecoveryCommand::Restore { floor: 1, shards: Vec::new(), registry: backup };
        assert_eq!(registry.apply(&RegistryCommand::Recovery(restore)), Ok(true));
        assert_ne!(registry.access.last_used, before.last_used);
        assert_eq!(registry.access.version != before.version, is_stored);
    }
}

#[test]
fn a_restore_does_not_delete_another_shard_in_place_of_a_retiring_one() {
    // The second task shard has lost all its buckets, but has not been removed yet.
    let mut backup = registry(2);
    assert_eq!(backup.apply(&RegistryCommand::DeleteShard { shard: ShardId(2) }), Ok(true));
    let holders = vec![(ShardId(1), BucketId::all().collect())];
    assert_eq!(
        backup.apply(&RegistryCommand::Recovery(RecoveryCommand::Settle { floor: 0, holders })),
        Ok(true)
    );
    let name = backup.shards[ShardId(2)].name.clone();

    // The restored cluster has no shard with that name, or one of another kind.
    let namesake = ShardToRestore { kind: LOCKS, name, placement: PlacementRules::new() };
    for (shards, victim) in [(vec![], ShardId(0)), (vec![namesake], ShardId(2))] {
        let restore = RegistryCommand::Recovery(RecoveryCommand::Restore {
            floor: 1,
            shards,
            registry: backup.encode(),
        });
        let is_retiring = [2, 3].map(|version| {
            let mut registry = with_version(registry(1), version);
            registry.hosts[0].kinds.insert(LOCKS);
            assert_eq!(registry.apply(&restore), Ok(true));
            registry.buckets.is_retiring(victim)
        });
        assert_eq!(is_retiring, [true, false]);
    }
}
