//! Tests of placements, host failures and levelling: after random commands, and in large clusters.

use std::assert_matches;
use std::collections::BTreeSet;

use proptest::prelude::*;
use z4_types::{Millis, ShardId};

use super::{LOCKS, address, announce, any_command, host, reports, settle};
use crate::{
    HostLiveness, InitialLayout, MOVES_MAX, PlacementRules, Registry, RegistryCommand, ReplicaRole,
    parse_tags,
};

/// Returns a settled cluster whose hosts have these zones, with this many shards besides the first two.
fn cluster(zones: &[u8], shards: usize) -> Registry {
    let peers = (0..zones.len() as u8).map(|n| (host(n), address(n))).collect();
    let mut registry = Registry::form_many("z4", peers, &InitialLayout::of_tasks(1)).expect("forms");
    for (n, zone) in (0..).zip(zones) {
        registry.apply(&announce(&registry, &host(n), &format!("zone={zone}"))).expect("a member");
    }
    for n in 0..shards {
        let create = RegistryCommand::CreateShard {
            kind: LOCKS,
            name: format!("locks-{n}"),
            placement: PlacementRules::new(),
        };
        assert_eq!(registry.apply(&create), Ok(true));
    }
    settle(&mut registry);
    registry
}

fn set_liveness(registry: &mut Registry, n: u8, liveness: HostLiveness) {
    registry.apply(&RegistryCommand::SetLiveness { hosts: vec![(host(n), liveness)] }).expect("a known host");
}

#[test]
fn the_only_voter_of_a_shard_with_learners_is_not_replaced() {
    let mut registry = cluster(&[0, 1, 2], 0);
    let placement = PlacementRules::new().voters(1).pin(host(0).0).cover(&[]);
    registry
        .apply(&RegistryCommand::CreateShard { kind: LOCKS, name: "one".into(), placement })
        .expect("fits");
    settle(&mut registry);
    let replace = |n| RegistryCommand::ReplaceHost { host: host(n), instance: 987_654, address: address(n) };
    assert_matches!(registry.apply(&replace(0)), Err(crate::RegistryRefusal::DiskNeeded { .. }));
    assert_eq!(registry.apply(&replace(1)), Ok(true));
}

#[test]
fn working_voters_are_not_given_up_for_a_pin_on_a_missing_host() {
    let mut registry = cluster(&[0, 1, 2], 1);
    registry
        .apply(&RegistryCommand::SetLiveness { hosts: vec![(host(0), HostLiveness::Missing)] })
        .expect("a member");
    let pin = |n| RegistryCommand::UpdateShard {
        shard: ShardId(2),
        placement: PlacementRules::new().voters(1).pin(host(n).0),
    };
    assert_matches!(registry.apply(&pin(0)), Err(crate::RegistryRefusal::Invalid(_)));
    assert_eq!(registry.apply(&pin(1)), Ok(true));
}

/// Makes levelling moves until there is none left.
fn level(registry: &mut Registry) {
    for _ in 0..200 {
        settle(registry);
        let Some(step) = registry.next_levelling() else { return };
        assert_eq!(registry.apply(&RegistryCommand::Level { step }), Ok(true));
    }
    panic!("levelling never ends");
}

/// Checks what one command may do to the replicas.
fn check_step(before: &Registry, after: &Registry, command: &RegistryCommand) {
    assert_eq!(after.check(), Ok(()));
    assert_eq!(after.shards, after.shards.iter().cloned().collect(), "the sums are up to date");
    let changes = after.changes_since(before, Millis(0));
    assert!(changes.iter().map(|change| change.sequence).eq(before.sequence + 1..=after.sequence));
    let is_default = before.is_new() && matches!(command, RegistryCommand::AutomateReplication { .. });
    if !is_default && !matches!(command, RegistryCommand::SetLoads { .. } | RegistryCommand::Claim { .. }) {
        assert_eq!(changes.is_empty(), after == before, "every change is in the feed");
    }
    check_majorities(before, after, command);
    for shard in after.shards.iter().skip(1) {
        for left in before.replicas_of(shard.id).iter().filter(|replica| !replica.is_wanted()) {
            let is_recalled = shard.replicas.iter().any(|now| now.id == left.id && now.is_wanted());
            let is_last_voter = left.observed == Some(ReplicaRole::Voter) && shard.voters().count() == 1;
            assert!(!is_recalled || is_last_voter, "{left:?} is wanted again in {shard:?}");
        }
        let new = shard.replicas.iter().filter(|replica| replica.id >= before.next_replica);
        for replica in new.filter(|_| !matches!(command, RegistryCommand::ReplaceHost { .. })) {
            let (host, rules) = (after.host(&replica.host).expect("is known"), shard.rules());
            assert!(host.is_up() && host.is_active() && host.runs(shard.kind), "{host:?}");
            assert!(replica.role != ReplicaRole::Voter || host.has(&rules.required));
            assert!(rules.forbidden.iter().all(|(key, value)| host.tags.get(key) != Some(value)));
            assert!(after.has_majority(shard), "a replica moves without a majority");
        }
    }
}

/// Checks that no operator can make a working shard wait for hosts that are known to be down.
fn check_majorities(before: &Registry, after: &Registry, command: &RegistryCommand) {
    use RegistryCommand::{Announce, Left, Observed, ReplaceHost, SetLiveness, SetStopped};
    let is_report = matches!(
        command,
        Announce { .. }
            | Left { .. }
            | Observed { .. }
            | ReplaceHost { .. }
            | SetLiveness { .. }
            | SetStopped { .. }
    );
    let works = |registry: &Registry, id| {
        registry
            .shard(id)
            .is_some_and(|shard| registry.has_majority(shard) && registry.most_work(shard.voters()))
    };
    for shard in after.shards.iter().filter(|shard| !is_report && works(before, shard.id)) {
        assert!(works(after, shard.id), "{command:?} leaves no working majority in {shard:?}");
    }
}

proptest! {
    #[test]
    fn after_any_commands_the_rules_are_kept_and_the_moves_end(
        zones in proptest::collection::vec(0..3u8, 3..=6),
        commands in proptest::collection::vec((any_command(), any::<bool>()), 0..50),
    ) {
        let mut registry = cluster(&zones, 3);
        registry.upgrade.current.number = z4_types::ClusterVersion::NEWEST.number().into();
        for (command, rest) in &commands {
            let before = registry.clone();
            let outcome = registry.apply(command);
            prop_assert_eq!(outcome == Ok(true), registry != before);
            check_step(&before, &registry, command);
            if *rest {
                level(&mut registry);
                for shard in registry.shards.iter().filter(|_| !registry.is_majority_missing()) {
                    prop_assert!(registry.is_placed(shard) || !registry.has_majority(shard), "{:?}", shard);
                    if shard.rules().voters.is_some_and(|voters| shard.voters().count() < voters as usize) {
                        prop_assert!(!registry.problems(shard).is_empty(), "no reason is given for {:?}", shard);
                    }
                }
            }
        }
    }

    #[test]
    fn every_shard_uses_as_many_zones_as_it_can(zones in proptest::collection::vec(0..4u8, 3..=8), shards in 0..8usize) {
        let registry = cluster(&zones, shards);
        let possible = zones.iter().collect::<BTreeSet<_>>().len().min(3);
        for shard in &registry.shards {
            let used: BTreeSet<_> = shard.voters().map(|voter| &registry.host(&voter.host).expect("is known").tags).collect();
            prop_assert_eq!((shard.voters().count(), used.len()), (3, possible));
        }
    }

    #[test]
    fn levelling_by_load_ends_and_never_makes_the_busiest_host_busier(
        loads in proptest::collection::vec(prop_oneof![Just(0), 0..5_000u32], 12),
    ) {
        let mut registry = cluster(&[0, 1, 2, 3, 4], 11);
        registry.apply(&RegistryCommand::SetLoads { loads: (1..).map(ShardId).zip(loads).collect() }).expect("a report");
        let busiest = |registry: &Registry| (0..5).map(|n| registry.shards.usage(&host(n)).load).max();
        let before = busiest(&registry);
        level(&mut registry);
        prop_assert!(busiest(&registry) <= before);
    }
}

#[test]
fn the_replicas_of_a_lost_host_move_a_few_at_a_time_and_it_gets_its_share_back() {
    let mut registry = cluster(&[0, 0, 1, 1, 2, 2], 299);
    let counts = |registry: &Registry| [0, 1, 2, 3, 4, 5].map(|n| registry.shards.usage(&host(n)).replicas);
    set_liveness(&mut registry, 5, HostLiveness::Missing);
    assert_eq!(counts(&registry), [150; 6]);
    let first_new = registry.next_replica;
    set_liveness(&mut registry, 5, HostLiveness::Lost);
    assert_eq!(registry.moves(), MOVES_MAX);
    for _ in 0..20 {
        for report in reports(&registry) {
            registry.apply(&report).expect("a report");
            assert!(registry.moves() <= MOVES_MAX);
        }
    }
    assert_eq!((counts(&registry), registry.next_replica - first_new), ([150, 150, 150, 150, 300, 0], 150));
    set_liveness(&mut registry, 5, HostLiveness::Up);
    settle(&mut registry);
    assert_eq!((counts(&registry), registry.next_replica - first_new), ([150; 6], 300));
}

#[test]
fn a_command_among_a_thousand_shards_copies_only_the_one_that_it_changes() {
    let before = cluster(&[0, 1, 2], 1_000);
    let mut after = before.clone();
    after
        .apply(&RegistryCommand::DemoteReplica { shard: ShardId(500), host: host(0) })
        .expect("two voters are left");
    assert_eq!(after.shards.changed_since(&before.shards), [ShardId(500)]);
    assert_eq!(after.shards.iter().zip(&before.shards).filter(|(a, b)| !std::ptr::eq(*a, *b)).count(), 1);
}

#[test]
fn malformed_tags_are_refused() {
    assert_eq!(
        parse_tags(" zone = a, disk=ssd,"),
        Ok([("zone".into(), "a".into()), ("disk".into(), "ssd".into())].into())
    );
    for text in ["zone", "=a", "zone=", "zone=a=b", "zone=a,zone=b", "zone=a\nb"] {
        assert!(parse_tags(text).is_err(), "{text}");
    }
}

#[test]
fn a_learner_that_no_longer_fits_its_group_joins_another_one() {
    // Version 1 must plan as release 0.1.0 does, which leaves this until the next change.
    for (version, is_placed) in [(1, false), (2, true)] {
        let mut registry = cluster(&[0, 0, 0, 2], 0);
        registry.upgrade.current.number = version;
        let voters = PlacementRules::new().require("zone", "0");
        let before = voters.clone().learners("near", 1, &[("zone", "2")]);
        let after =
            voters.learners("any", 1, &[]).learners("near", 1, &[("zone", "0")]).cover(&[("zone", "2")]);
        for placement in [before, after] {
            registry.apply(&RegistryCommand::UpdateShard { shard: ShardId(1), placement }).expect("is valid");
            settle(&mut registry);
        }
        assert_eq!(registry.is_placed(&registry.shards[ShardId(1)]), is_placed);
    }
}
