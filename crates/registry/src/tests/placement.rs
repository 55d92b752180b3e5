//! Tests what the plan promises, after random commands.

use std::collections::BTreeMap;

use proptest::prelude::*;
use z4_types::{HostId, ShardId};

use super::{address, announce, command, host, registry, settle};
use crate::{Registry, RegistryCommand, ReplicaRole};

/// Returns how many voters of task shards each active host has.
fn loads(registry: &Registry) -> BTreeMap<HostId, usize> {
    let mut loads: BTreeMap<HostId, usize> =
        registry.active_hosts().map(|host| (host.id.clone(), 0)).collect();
    for replica in registry.shards.iter().skip(1).flat_map(crate::ShardRecord::voters) {
        *loads.get_mut(&replica.host).expect("voters are on active hosts") += 1;
    }
    loads
}

/// Lets all members announce themselves, and all moves finish.
fn rest(registry: &mut Registry) {
    for member in registry.clone().members() {
        registry.apply(&announce(registry, &member.id, "")).expect("a member");
    }
    settle(registry);
}

fn add(registry: &mut Registry, n: u8) {
    registry
        .apply(&RegistryCommand::AddHost { host: host(n), address: address(n), instance: None })
        .expect("a new host");
    rest(registry);
}

/// Returns the registry of a cluster that has grown to this many hosts, in which no replica is leaving.
fn grown(hosts: u8, task_shards: u32, replication: u32) -> Registry {
    let mut registry = registry(task_shards);
    registry.apply(&RegistryCommand::SetReplication { replication }).expect("within its range");
    for n in 1..hosts {
        add(&mut registry, n);
    }
    registry
}

/// Returns the replicas of task shards that are not leaving, with their shards and hosts.
fn wanted(registry: &Registry) -> Vec<(ShardId, u64, HostId)> {
    let of = |shard: &crate::ShardRecord| {
        let id = shard.id;
        shard.voters().map(|each| (id, each.id, each.host.clone())).collect::<Vec<_>>()
    };
    registry.shards.iter().skip(1).flat_map(of).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn after_any_commands_the_registry_is_valid_and_in_the_end_complete_and_even(
        task_shards in 1..9u32,
        commands in proptest::collection::vec((command(), any::<bool>()), 0..40),
    ) {
        let mut registry = registry(task_shards);
        let mut born: BTreeMap<u64, (ShardId, HostId)> = BTreeMap::new();
        for (command, pause) in &commands {
            let before = registry.clone();
            let outcome = registry.apply(command);
            prop_assert_eq!(registry.check(), Ok(()), "after {:?}", command);
            prop_assert_eq!(outcome == Ok(true), registry != before, "{:?} said {:?}", command, outcome);
            for (shard, old) in registry.shards.iter().zip(&before.shards) {
                prop_assert_eq!(shard.epoch > old.epoch, shard.replicas != old.replicas);
                for replica in &shard.replicas {
                    let place = (shard.id, replica.host.clone());
                    prop_assert_eq!(born.entry(replica.id).or_insert(place.clone()), &place, "an id was reused");
                }
                for left in old.with_role(ReplicaRole::Leaving) {
                    let now = shard.replicas.iter().find(|replica| replica.id == left.id);
                    prop_assert!(now.is_none_or(|now| now.role == ReplicaRole::Leaving), "a replica that was leaving is wanted again");
                }
            }
            // The same command again changes nothing, whatever it is.
            let once = registry.clone();
            let again = registry.apply(command);
            prop_assert!(again != Ok(true), "{:?} twice", command);
            prop_assert_eq!(&registry, &once);
            if *pause {
                rest(&mut registry);
                let loads = loads(&registry);
                let spread = loads.values().max().zip(loads.values().min()).map(|(max, min)| max - min);
                prop_assert!(spread.is_some_and(|spread| spread <= 1), "{:?}", loads);
                let voters = loads.len().min(registry.replication as usize);
                prop_assert!(registry.shards.iter().all(|shard| shard.voters().count() == voters));
            }
        }
    }

    #[test]
    fn a_new_host_gets_only_as_many_replicas_as_an_even_spread_needs(
        hosts in 1..6u8,
        task_shards in 1..30u32,
        replication in 1..=5u32,
    ) {
        let before = grown(hosts, task_shards, replication);
        let mut after = before.clone();
        add(&mut after, hosts);
        let kept = wanted(&before).iter().filter(|each| wanted(&after).contains(each)).count();
        let moved = wanted(&before).len() - kept;
        if u32::from(hosts) < replication {
            prop_assert_eq!(moved, 0, "the new host gets an additional voter of each shard, so no replica moves");
        } else {
            // The new host gets its share and not more.
            let share = wanted(&before).len() / (usize::from(hosts) + 1);
            prop_assert_eq!(moved, share);
        }
    }

    #[test]
    fn removing_a_host_moves_only_its_own_replicas_if_the_rest_is_even(
        hosts in 2..6u8,
        task_shards in 1..9u32,
        replication in 1..=4u32,
    ) {
        let before = grown(hosts, task_shards, replication);
        let mut after = before.clone();
        after.apply(&RegistryCommand::RemoveHost { host: host(0) }).expect("others are there");
        let kept: Vec<_> = wanted(&before).into_iter().filter(|(.., on)| *on != host(0)).collect();
        if can_be_even(&after, &kept) {
            for each in &kept {
                prop_assert!(wanted(&after).contains(each), "{:?} moved without need", each);
            }
        }
    }
}

/// Returns whether the voters can be spread evenly if those in `kept` stay where they are. It tries all possibilities.
fn can_be_even(registry: &Registry, kept: &[(ShardId, u64, HostId)]) -> bool {
    let hosts: Vec<HostId> = registry.active_hosts().map(|host| host.id.clone()).collect();
    let voters = hosts.len().min(registry.replication as usize);
    let load = |host: &HostId| kept.iter().filter(|(.., on)| on == host).count();
    let short = registry
        .shards
        .iter()
        .skip(1)
        .find(|shard| kept.iter().filter(|(id, ..)| *id == shard.id).count() < voters);
    let Some(shard) = short else {
        let loads = || hosts.iter().map(load);
        return loads().max() <= loads().min().map(|min| min + 1);
    };
    let holds = |host: &HostId| kept.iter().any(|(id, _, on)| *id == shard.id && on == host);
    hosts.iter().filter(|host| !holds(host)).any(|host| {
        let more = [kept, &[(shard.id, 0, host.clone())]].concat();
        can_be_even(registry, &more)
    })
}

#[test]
fn a_shard_has_two_voters_on_two_hosts_and_three_on_three() {
    for (hosts, voters) in [(1, 1), (2, 2), (3, 3), (4, 3)] {
        let registry = grown(hosts, 4, 3);
        assert!(registry.shards.iter().all(|shard| shard.voters().count() == voters), "{registry:?}");
        assert_eq!(registry.shards[ShardId(0)].replicas.len(), usize::from(hosts));
    }
}

#[test]
fn a_drained_voter_of_the_registry_becomes_a_learner_with_the_same_id() {
    let mut registry = grown(4, 2, 3);
    let before = registry.shards[ShardId(0)].clone();
    registry.apply(&RegistryCommand::DrainHost { host: host(0) }).expect("others are active");
    let roles = |shard: &crate::ShardRecord| shard.replicas.iter().map(|each| each.role).collect::<Vec<_>>();
    assert_eq!(
        roles(&before),
        [ReplicaRole::Voter, ReplicaRole::Voter, ReplicaRole::Voter, ReplicaRole::Learner]
    );
    assert_eq!(
        roles(&registry.shards[ShardId(0)]),
        [ReplicaRole::Learner, ReplicaRole::Voter, ReplicaRole::Voter, ReplicaRole::Voter]
    );
    let ids = |shard: &crate::ShardRecord| shard.replicas.iter().map(|each| each.id).collect::<Vec<_>>();
    assert_eq!(ids(&before), ids(&registry.shards[ShardId(0)]));
}
