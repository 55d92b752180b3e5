//! Tests of new clusters, and of the shards in which queues are stored.

use std::collections::BTreeMap;

use z4_types::{BUCKETS, BucketId, HostId, QueueName, ShardId, ShardKind};

use super::{address, host, registry};
use crate::{InitialLayout, REPLICATION_MAX, Registry, RegistryRefusal, ReplicaRole};

fn peers(count: u8) -> Vec<(HostId, String)> {
    (1..=count).map(|n| (host(n), address(n))).collect()
}

fn form(count: u8, task_shards: u32) -> Registry {
    Registry::form_many("z4", peers(count), &InitialLayout::of_tasks(task_shards))
        .expect("these can form a cluster")
}

#[test]
fn in_a_cluster_of_one_host_shard_n_has_replica_n_plus_one() {
    for task_shards in [1, 4, 1000] {
        let registry = registry(task_shards);
        assert_eq!(registry.check(), Ok(()));
        assert_eq!(Registry::decode(&registry.encode()), Ok(registry.clone()));
        for shard in &registry.shards {
            let [replica] = &shard.replicas[..] else { panic!("{shard:?}") };
            assert_eq!((replica.id, replica.role), (u64::from(shard.id.0) + 1, ReplicaRole::Voter));
        }
    }
}

#[test]
fn hosts_that_form_together_compute_the_same_registry_in_any_order() {
    let registry = form(3, 4);
    let turned = peers(3).into_iter().rev().collect();
    assert_eq!(Registry::form_many("z4", turned, &InitialLayout::of_tasks(4)), Ok(registry.clone()));
    assert!(registry.shards.iter().all(|shard| shard.voters().count() == 3));
}

#[test]
fn shard_zero_is_on_every_host_and_task_shards_are_spread() {
    let registry = form(5, 5);
    assert_eq!(registry.shards[ShardId(0)].voters().count(), 3);
    assert_eq!(registry.shards[ShardId(0)].with_role(ReplicaRole::Learner).count(), 2);
    for n in 1..=5 {
        let held = registry.shards.iter().skip(1).filter(|shard| shard.on(&host(n)).is_some()).count();
        assert_eq!(held, 3, "15 voters on 5 hosts");
    }
}

#[test]
fn the_cluster_id_depends_on_everything_in_the_first_registry() {
    // Another program computed this value from the description in docs/FORMATS.md. If it changes, the format has
    // changed.
    assert_eq!(form(2, 4).cluster.0, CLUSTER_OF_TWO);
    assert_eq!(with_others(2, &["orders", "carts"]).cluster.0, WITH_OTHERS);
    let id = |name: &str, peers, task_shards, replication| {
        let layout = InitialLayout { replication, ..InitialLayout::of_tasks(task_shards) };
        Registry::form_many(name, peers, &layout).expect("forms").cluster
    };
    let mut ids = vec![
        id("z4", peers(3), 4, 3),
        id("z5", peers(3), 4, 3),
        id("z4", peers(4), 4, 3),
        id("z4", peers(3), 5, 3),
        id("z4", peers(3), 4, 1),
        with_others(3, &["orders"]).cluster,
        with_others(3, &["carts"]).cluster,
    ];
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 7);
}

/// The id of a cluster of `peer1@peer1:6356` and `peer2@peer2:6356`, named z4, with 4 task shards and replication 3.
const CLUSTER_OF_TWO: u128 = 0x94ad_1cf1_25d1_ad6b_0776_e035_c774_7396;
/// The id of the same cluster with two more shards of kind kv, named carts and orders.
const WITH_OTHERS: u128 = 0x0329_1e7f_6ee8_ab09_da58_c033_8f6a_c147;

const KV: ShardKind = ShardKind::literal("kv");

/// Returns the registry of a cluster with 4 task shards, and shards of kind kv with these names.
fn with_others(hosts: u8, names: &[&str]) -> Registry {
    let further = names.iter().map(|name| (KV, (*name).to_owned())).collect();
    Registry::form_many("z4", peers(hosts), &InitialLayout { further, ..InitialLayout::of_tasks(4) })
        .expect("forms")
}

#[test]
fn a_new_cluster_can_have_other_shards_that_have_no_queues() {
    let registry = with_others(3, &["orders", "carts"]);
    assert_eq!(registry, with_others(3, &["carts", "orders"]), "whatever their order");
    let named =
        |name| registry.shard_named(name).map(|shard| (shard.id.0, shard.kind, shard.voters().count()));
    assert_eq!([named("carts"), named("orders")], [Some((5, KV, 3)), Some((6, KV, 3))]);
    assert_eq!([named("tasks-1"), named("tasks-5")], [Some((1, ShardKind::TASKS, 3)), None]);
    assert_eq!(registry.task_shards().map(|shard| shard.id.0).collect::<Vec<_>>(), [1, 2, 3, 4]);
    assert!(!registry.has_task_shard(ShardId(5)));
    assert!(BucketId::all().all(|bucket| registry.buckets.holder(bucket).is_some_and(|shard| shard.0 < 5)));
    let refused = |further, task_shards| {
        let layout = InitialLayout { further, ..InitialLayout::of_tasks(task_shards) };
        Registry::form_many("z4", peers(3), &layout).expect_err("cannot form").reason().to_owned()
    };
    assert_eq!(refused(vec![(KV, "a".into()), (KV, "a".into())], 4), "INVALID");
    assert_eq!(refused(vec![(ShardKind::REGISTRY, "b".into())], 4), "INVALID");
    assert_eq!(refused(vec![(KV, "tasks-1".into())], 4), "INVALID");
    assert_eq!(refused(vec![(KV, " ".into())], 4), "INVALID");
    let without =
        Registry::form_many("z4", peers(3), &InitialLayout::of_tasks(0)).expect("needs no task shards");
    assert_eq!(Registry::decode(&without.encode()).map(|read| read.task_shards().count()), Ok(0));
    assert_eq!(refused(Vec::new(), u32::from(BUCKETS) + 1), "INVALID");
}

#[test]
fn a_new_task_shard_holds_no_queue_until_buckets_have_moved() {
    let mut registry = form(3, 4);
    let before = registry.buckets.clone();
    let create = crate::RegistryCommand::CreateShard {
        kind: ShardKind::TASKS,
        name: "more".into(),
        placement: crate::PlacementRules::new(),
    };
    assert_eq!(registry.apply(&create), Ok(true));
    assert!(BucketId::all().all(|bucket| registry.buckets.holder(bucket) == before.holder(bucket)));
    let new = registry.shard_named("more").expect("was created");
    assert_eq!((new.id, registry.buckets.of(new.id).count()), (ShardId(5), 0));
    let voters: Vec<u64> = new.voters().map(|replica| replica.id).collect();
    assert_eq!((&new.founders, voters.len()), (&voters, 3));
}

#[test]
fn peers_that_cannot_form_a_cluster_are_refused() {
    let refused = |peers: Vec<(HostId, String)>, replication| {
        let layout = InitialLayout { replication, ..InitialLayout::of_tasks(4) };
        Registry::form_many("z4", peers, &layout).expect_err("cannot form").reason().to_owned()
    };
    assert_eq!(refused(Vec::new(), 3), "INVALID");
    assert_eq!(refused(peers(2), 0), "INVALID");
    assert_eq!(refused(peers(2), REPLICATION_MAX + 1), "INVALID");
    assert_eq!(refused(vec![(host(1), address(1)), (host(1), address(2))], 3), "INVALID");
    assert_eq!(refused(vec![(host(1), address(1)), (host(2), address(1))], 3), "ADDRESS_IN_USE");
    assert_eq!(refused(vec![(host(1), "peer1".into())], 3), "INVALID");
    assert_eq!(refused(vec![(HostId(" peer1".into()), address(1))], 3), "INVALID");
    assert_eq!(refused(vec![(HostId(String::new()), address(1))], 3), "INVALID");
}

#[test]
fn the_host_of_a_replica_and_the_replica_on_a_host_are_found() {
    let registry = form(3, 2);
    for shard in &registry.shards {
        assert_eq!(registry.replicas_of(shard.id), &shard.replicas);
        for replica in &shard.replicas {
            let found = registry.host_of_replica(shard.id, replica.id).expect("it stands somewhere");
            assert_eq!(found.id, replica.host);
            assert_eq!(registry.replica_on(shard.id, &found.id), Some(replica));
        }
    }
    assert_eq!(registry.host_of_replica(ShardId(1), 1), None, "this replica belongs to shard 0");
    assert_eq!(registry.replicas_of(ShardId(3)), &[]);
    assert_eq!(registry.replica_on(ShardId(0), &host(9)), None);
    let shards = [0, 1, 2, 3].map(|shard| registry.has_task_shard(ShardId(shard)));
    assert_eq!(shards, [false, true, true, false]);
}

#[test]
fn queues_are_spread_over_all_task_shards_and_never_over_the_registry() {
    let registry = registry(4);
    let mut seen = [0u32; 5];
    for n in 0..4_000 {
        let queue = QueueName::new(&format!("team-{n}/mail")).expect("a valid name");
        seen[registry.shard_of(&queue).0 as usize] += 1;
    }
    assert_eq!(seen[0], 0);
    assert!(seen[1..].iter().all(|n| (800..1_200).contains(n)), "{seen:?}");
    let held = registry.task_shards().map(|shard| registry.buckets.of(shard.id).count());
    assert_eq!(held.collect::<Vec<_>>(), [256; 4]);
}

#[test]
fn only_the_recorded_instance_of_a_host_is_admitted() {
    let mut registry = form(3, 1);
    let admit = |registry: &Registry, n, instance| registry.admit(&host(n), instance);
    assert_eq!(admit(&registry, 1, 71), Ok(()), "no instance is recorded yet");
    let announce = crate::RegistryCommand::Announce {
        secured: false,
        host: host(1),
        instance: 71,
        address: address(1),
        doors: BTreeMap::new(),
        tags: [].into(),
        kinds: [].into(),
    };
    assert_eq!(registry.apply(&announce), Ok(true));
    assert_eq!(admit(&registry, 1, 71), Ok(()));
    assert_eq!(admit(&registry, 1, 72), Err(RegistryRefusal::WrongInstance(host(1))));
    assert_eq!(admit(&registry, 9, 71), Err(RegistryRefusal::NotFound(host(9))));
    assert_eq!(registry.apply(&crate::RegistryCommand::RemoveHost { host: host(1) }), Ok(true));
    assert_eq!(admit(&registry, 1, 71), Ok(()), "its replicas have not left yet");
    assert_eq!(admit(&registry, 1, 72), Err(RegistryRefusal::Removed(host(1))));
    super::settle(&mut registry);
    assert_eq!(admit(&registry, 1, 71), Err(RegistryRefusal::Removed(host(1))));
}

#[test]
fn a_host_remembers_a_limited_number_of_former_instances() {
    let mut registry = form(3, 1);
    let replace =
        |instance| crate::RegistryCommand::ReplaceHost { host: host(1), instance, address: address(1) };
    for instance in 1..=100 {
        assert_eq!(registry.apply(&replace(instance)), Ok(true));
    }
    assert_eq!(registry.apply(&replace(99)), Err(RegistryRefusal::Removed(host(1))));
    let known = registry.host(&host(1)).expect("a member");
    assert_eq!(known.former, (36..=99).collect::<Vec<_>>());
}

#[test]
fn a_member_that_was_never_recorded_gets_new_replicas_unless_its_vote_is_needed() {
    // The first `recorded` hosts are known with their directories. Then the third one comes with an empty one.
    let keeps_replica = |recorded: u8, replication| {
        let layout = InitialLayout { replication, ..InitialLayout::of_tasks(3) };
        let mut registry = Registry::form_many("z4", peers(3), &layout).expect("these can form a cluster");
        for n in 1..=recorded {
            let add = crate::RegistryCommand::AddHost {
                host: host(n),
                address: address(n),
                instance: Some(n.into()),
            };
            registry.apply(&add).expect("it is a member");
        }
        let id = |registry: &Registry| registry.replica_on(ShardId(0), &host(3)).expect("it is a member").id;
        let before = id(&registry);
        registry.apply(&registry.admission(&host(3), 99, address(3))).expect("it is never refused");
        id(&registry) == before
    };
    assert!(!keeps_replica(2, 3), "it may have voted, and the others can do without it");
    assert!(keeps_replica(1, 3), "one host alone cannot elect a leader");
    assert!(keeps_replica(2, 1), "it has the only replica of a shard");
}
