//! Bugs that were fixed in cluster version 3. Version 2 must keep them, because it runs beside release 0.2.0.

use z4_access::{AccessCommand, StoredToken, User};
use z4_types::{BucketId, HostId, Millis, ShardId, ShardKind};

use super::{LOCKS, address, announce, host, registry, settle};
use crate::limits::HOSTS_MAX;
use crate::{
    HostLiveness, InitialLayout, PlacementRules, RecoveryCommand, Registry, RegistryCommand, ReplicaRole,
    ShardToRestore,
};

fn with_version(mut registry: Registry, number: u32) -> Registry {
    registry.upgrade.wanted.number = number;
    registry.upgrade.current.number = number;
    registry
}

fn three_hosts(version: u32) -> Registry {
    cluster(3, version)
}

fn cluster(hosts: u8, version: u32) -> Registry {
    let peers = (0..hosts).map(|n| (host(n), address(n))).collect();
    let mut registry = Registry::form_many("z4", peers, &InitialLayout::of_tasks(2)).expect("forms");
    for n in 0..hosts {
        registry.apply(&announce(&registry, &host(n), "zone=a")).expect("is a member");
    }
    with_version(registry, version)
}

fn accept(registry: &mut Registry, command: &RegistryCommand) {
    assert_eq!(registry.apply(command), Ok(true), "{command:?}");
}

fn set_liveness(registry: &mut Registry, id: &HostId, steps: &[HostLiveness]) {
    for liveness in steps {
        accept(registry, &RegistryCommand::SetLiveness { hosts: vec![(id.clone(), *liveness)] });
    }
}

fn recover(registry: &mut Registry, commands: impl IntoIterator<Item = RecoveryCommand>) {
    for command in commands {
        registry.apply(&RegistryCommand::Recovery(command)).expect("is accepted");
    }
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

#[test]
fn saved_tasks_are_not_recorded_after_the_cluster_was_reopened() {
    let prepare = |closes, carried: &str| RecoveryCommand::Prepare { closes, carried: carried.into() };
    let is_accepted = [2, 3].map(|version| {
        let mut registry = three_hosts(version);
        recover(&mut registry, [prepare(true, ""), prepare(false, "")]);
        registry.apply(&RegistryCommand::Recovery(prepare(true, "early"))).is_ok()
    });
    assert_eq!(is_accepted, [true, false]);
}

#[test]
fn a_rescue_calls_off_the_removal_of_its_only_survivor() {
    let is_member = [2, 3].map(|version| {
        let mut registry = three_hosts(version);
        accept(&mut registry, &RegistryCommand::RemoveHost { host: host(2) });
        let rescue = RecoveryCommand::Rescue { floor: 1, lost: vec![host(0), host(1)], shards: Vec::new() };
        registry.apply(&RegistryCommand::Recovery(rescue)).is_ok()
            && registry.members().map(|host| &host.id).eq([&host(2)])
    });
    assert_eq!(is_member, [false, true]);
}

#[test]
fn a_rescue_does_not_finish_a_restore() {
    for (version, stays_closed) in [(2, false), (3, true)] {
        let mut registry = three_hosts(version);
        let backup = registry.encode();
        let restore =
            |floor| RecoveryCommand::Restore { floor, shards: Vec::new(), registry: backup.clone() };
        let rescue = RecoveryCommand::Rescue { floor: 2, lost: vec![host(2)], shards: Vec::new() };
        recover(&mut registry, [restore(1), rescue, RecoveryCommand::Finish { floor: 2 }]);
        assert_eq!(registry.is_closed(), stays_closed);

        recover(&mut registry, [restore(3), RecoveryCommand::Finish { floor: 3 }]);
        assert!(!registry.is_closed());
    }
}

#[test]
fn the_restore_of_one_shard_does_not_hide_that_of_another() {
    let mut registry = three_hosts(3);
    let name = registry.shards[ShardId(1)].name.clone();
    let shards = vec![ShardToRestore { kind: ShardKind::TASKS, name, placement: PlacementRules::new() }];
    let restore = |floor, shards| RecoveryCommand::Restore { floor, shards, registry: Vec::new() };
    recover(
        &mut registry,
        [restore(1, shards), restore(2, Vec::new()), RecoveryCommand::Finish { floor: 2 }],
    );
    assert!(registry.recovery_warning().is_some());

    settle(&mut registry);
    assert_eq!(registry.recovery_warning(), None);
}

#[test]
fn a_backup_from_the_future_does_not_stay_the_last_one() {
    let last = [2, 3].map(|version| {
        let mut registry = three_hosts(version);
        recover(&mut registry, [9_000, 5].map(|at| RecoveryCommand::BackedUp { at: Millis(at) }));
        registry.recovery.backed_up_at.0
    });
    assert_eq!(last, [9_000, 5]);
}

#[test]
fn a_running_host_is_not_removed_if_that_leaves_no_majority() {
    for (version, is_accepted) in [(2, true), (3, false)] {
        let mut registry = three_hosts(version);
        let hosts = vec![(host(2), HostLiveness::Missing)];
        assert_eq!(registry.apply(&RegistryCommand::SetLiveness { hosts }), Ok(true));

        let remove = |n| registry.clone().apply(&RegistryCommand::RemoveHost { host: host(n) }).is_ok();
        assert_eq!([remove(1), remove(2)], [is_accepted, true]);
    }
}

#[test]
fn removed_hosts_make_room_for_new_ones() {
    let is_accepted = [2, 3].map(|version| {
        let mut registry = three_hosts(version);
        for n in 3..HOSTS_MAX {
            let removed = crate::HostRecord::new(host(n as u8), address(n as u8));
            registry.hosts.push(crate::HostRecord { status: crate::HostStatus::Removed, ..removed });
        }
        registry.hosts.sort_by_key(|host| host.id.clone());

        let host = HostId("z".into());
        registry.apply(&RegistryCommand::AddHost { host, address: "z:1".into(), instance: None }).is_ok()
    });
    assert_eq!(is_accepted, [false, true]);
}

#[test]
fn a_cluster_that_lacks_a_founder_reports_no_upgrade() {
    let mut registry = three_hosts(0);
    registry.hosts[0].program.newest.number = 3;
    let said = format!("{:?} {:?}", registry.upgrade_state(), registry.warnings());
    assert!(said.contains("peer1 must be started") && !said.contains("upgrade"), "{said}");
}

#[test]
fn drained_hosts_that_were_stopped_are_no_outage() {
    let is_outage = [2, 3].map(|version| {
        let mut registry = three_hosts(version);
        accept(&mut registry, &RegistryCommand::DrainHosts { hosts: vec![host(1), host(2)] });
        settle(&mut registry);
        for n in [1, 2] {
            set_liveness(&mut registry, &host(n), &[HostLiveness::Missing]);
        }
        registry.is_majority_missing()
    });
    assert_eq!(is_outage, [true, false]);
}

#[test]
fn fewer_voters_are_refused_if_they_have_no_working_majority() {
    let is_accepted = [2, 3].map(|version| {
        // The missing host is alone in its zone, so it would be one of the two voters.
        let mut registry = three_hosts(version);
        let command = announce(&registry, &host(2), "zone=b");
        accept(&mut registry, &command);
        set_liveness(&mut registry, &host(2), &[HostLiveness::Missing]);
        registry.apply(&RegistryCommand::SetReplication { replication: 2 }).is_ok()
    });
    assert_eq!(is_accepted, [true, false]);
}

/// Begins to move a voter of shard 1 to a host without a replica. Returns the registry, the source and the target.
fn moving(hosts: u8, replication: u32, version: u32) -> (Registry, HostId, HostId) {
    let mut registry = cluster(hosts, version);
    registry.apply(&RegistryCommand::SetReplication { replication }).expect("is valid");
    settle(&mut registry);

    let shard = &registry.shards[ShardId(1)];
    let from = shard.replicas[0].host.clone();
    let to = (0..hosts).map(host).find(|id| shard.on(id).is_none()).expect("one host is free");
    accept(
        &mut registry,
        &RegistryCommand::MoveReplica { shard: ShardId(1), from: from.clone(), to: to.clone() },
    );
    (registry, from, to)
}

#[test]
fn a_move_to_a_lost_host_is_given_up() {
    for (hosts, voters) in [(2, 1), (4, 3)] {
        let roles = [2, 3].map(|version| {
            let (mut registry, _, to) = moving(hosts, voters, version);
            set_liveness(&mut registry, &to, &[HostLiveness::Missing, HostLiveness::Lost]);
            registry.replica_on(ShardId(1), &to).expect("it has not left yet").role
        });
        assert_eq!(roles, [ReplicaRole::Voter, ReplicaRole::Leaving], "with {hosts} hosts");
    }
}

#[test]
fn the_only_voter_stays_if_the_missing_target_of_its_move_is_removed() {
    for (version, stays) in [(2, false), (3, true)] {
        let (mut registry, from, to) = moving(2, 1, version);
        set_liveness(&mut registry, &to, &[HostLiveness::Missing]);
        assert_eq!(registry.apply(&RegistryCommand::RemoveHost { host: to }).is_ok(), stays);
        assert_eq!(registry.replica_on(ShardId(1), &from).is_some_and(|replica| replica.is_wanted()), stays);
    }
}

#[test]
fn an_update_cannot_pin_a_voter_to_a_host_that_gets_no_vote() {
    let standby = RegistryCommand::AddStandby { host: host(4), address: address(4), instance: 4 };
    for (idle, command) in [(host(3), RegistryCommand::DrainHost { host: host(3) }), (host(4), standby)] {
        for version in [2, 3] {
            let mut registry = cluster(4, version);
            accept(&mut registry, &command);
            let placement = PlacementRules::default().pin(&*idle.0);
            let update = registry.apply(&RegistryCommand::UpdateShard { shard: ShardId(1), placement });
            assert_eq!(update.is_ok(), version == 2, "{idle}: {update:?}");
        }
    }
}

#[test]
fn a_rescue_succeeds_at_every_stage_of_its_survivors_removal() {
    for roles in [ReplicaRole::Voter, ReplicaRole::Learner, ReplicaRole::Leaving]
        .map(|role| [role; 2])
        .into_iter()
        .chain([[ReplicaRole::Voter, ReplicaRole::Leaving], [ReplicaRole::Leaving, ReplicaRole::Voter]])
    {
        let mut registry = three_hosts(3);
        for (n, role) in (0..).zip(roles) {
            accept(&mut registry, &RegistryCommand::RemoveHost { host: host(n) });
            registry.shards.update(ShardId(0), |shard| shard.set_role(&host(n), role));
        }

        let replicas =
            Vec::from_iter((0..2).map(|n| registry.replica_on(ShardId(0), &host(n)).expect("has one").id));
        let shards = vec![crate::SurvivingReplicas { shard: ShardId(0), replicas }];
        let rescue = RecoveryCommand::Rescue { floor: 1, lost: vec![host(2)], shards };
        assert_eq!(registry.apply(&RegistryCommand::Recovery(rescue)), Ok(true), "{roles:?}");
        assert!(registry.members().any(|member| member.id == host(0)), "{roles:?}");
    }
}
