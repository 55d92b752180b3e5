//! Which buckets move when task shards are added, split and deleted.

use z4_types::{Index, ShardId, ShardKind};

use super::registry;
use crate::{BucketCommand, BucketMove, PlacementRules, Registry, RegistryCommand, ReplicaFailure};

/// Applies a command twice, through its bytes. The second time must change nothing.
fn apply(registry: &mut Registry, command: &RegistryCommand) {
    let command = RegistryCommand::decode(&command.encode()).expect("decodes");
    registry.apply(&command).expect("is accepted");
    assert_eq!(registry.apply(&command), Ok(false), "{command:?}");
    assert_eq!(Registry::decode(&registry.encode()).as_ref(), Ok(&*registry));
}

fn split(shard: u32, name: &str) -> RegistryCommand {
    RegistryCommand::Buckets(BucketCommand::Split { shard: ShardId(shard), name: name.into() })
}

fn begin(order: BucketMove) -> RegistryCommand {
    RegistryCommand::Buckets(BucketCommand::Begin(Box::new(order)))
}

/// Carries out all moves. Returns how many buckets have moved, and how many each task shard holds afterwards.
fn settle(registry: &mut Registry) -> (usize, Vec<usize>) {
    let mut moved = 0;
    while let Some(order) = registry.buckets.current_move().copied().or(registry.next_move()) {
        apply(registry, &begin(order));
        apply(registry, &RegistryCommand::Buckets(BucketCommand::Switch(order.number)));
        assert!(!registry.buckets.progress(order.from).is_done(), "the old rows are still there");
        apply(registry, &RegistryCommand::Buckets(BucketCommand::Finish(order.number)));
        assert_eq!(registry.apply(&begin(order)), Ok(false), "a late command does nothing");
        moved += order.buckets.iter().count();
    }
    (moved, registry.task_shards().map(|shard| registry.buckets.progress(shard.id).held).collect())
}

#[test]
fn no_more_buckets_move_than_necessary() {
    let registry = &mut registry(3);
    apply(
        registry,
        &RegistryCommand::CreateShard {
            kind: ShardKind::TASKS,
            name: "more".into(),
            placement: PlacementRules::new(),
        },
    );
    assert_eq!(settle(registry), (256, vec![256; 4]));
    apply(registry, &split(1, "half"));
    assert_eq!(settle(registry), (128, vec![128, 256, 256, 256, 128]));
    apply(registry, &RegistryCommand::DeleteShard { shard: ShardId(2) });
    assert!(registry.has_task_shard(ShardId(2)), "its buckets have to leave first");
    assert_eq!(settle(registry), (256, vec![256; 4]));
}

#[test]
fn deleting_the_target_of_a_split_takes_back_only_what_has_begun_to_move() {
    let registry = &mut registry(1);
    apply(registry, &split(1, "half"));
    let next = registry.next_move().expect("half of the buckets");
    apply(registry, &begin(BucketMove { buckets: next.buckets.iter().take(3).collect(), ..next }));
    apply(registry, &RegistryCommand::DeleteShard { shard: next.to });
    assert_eq!(settle(registry), (6, vec![1_024]));
}

#[test]
fn impossible_splits_and_deletes_say_why() {
    let registry = &mut registry(2);
    apply(registry, &RegistryCommand::DeleteShard { shard: ShardId(2) });
    let again = RegistryCommand::CreateShard {
        kind: ShardKind::TASKS,
        name: "tasks-2".into(),
        placement: PlacementRules::new(),
    };
    for (command, why) in [
        (split(0, "new"), "only shards of kind tasks"),
        (split(1, "tasks-2"), "choose another"),
        (split(2, "new"), "being deleted"),
        (again, "being deleted"),
        (RegistryCommand::DeleteShard { shard: ShardId(1) }, "no other task shard"),
    ] {
        let refusal = registry.apply(&command).expect_err("is refused").to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn a_shard_without_a_majority_holds_up_only_its_own_buckets() {
    let registry = &mut registry(2);
    apply(registry, &split(1, "stuck"));
    apply(registry, &split(2, "half"));
    let (shard, replica) = (ShardId(3), registry.replicas_of(ShardId(3))[0].id);
    apply(
        registry,
        &RegistryCommand::SetStopped { shard, replica, stop: Some(ReplicaFailure::new(Index(7), "panic")) },
    );
    assert_eq!(settle(registry), (256, vec![512, 256, 0, 256]));
    assert_eq!(
        registry.problems(&registry.shards[ShardId(1)]),
        ["buckets cannot move until shard 3 (stuck) has a working majority again"]
    );
    apply(registry, &RegistryCommand::SetStopped { shard, replica, stop: None });
    assert_eq!(settle(registry), (256, vec![256; 4]));
}
