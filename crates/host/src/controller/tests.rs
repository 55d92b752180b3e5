//! Tests of the controller with Raft groups that follow a script: replicas are added, removed and moved.

mod reports;

use z4_consensus::{Membership, PeerProgress, ReplicationMode};
use z4_registry::{HostRecord, InitialLayout, ReplicaRole};
use z4_types::{ClusterId, Index, ShardKind, Term};

use super::*;
use crate::records::{ReplicaOrigin, ReplicaRecord};

/// Groups that answer what a test has prepared, and remember what the controller did.
#[derive(Default)]
struct Script {
    members: BTreeMap<ShardId, MembershipStatus>,
    routes: Vec<(ShardId, BTreeMap<u64, HostId>)>,
    changes: Vec<(ShardId, MembershipChange)>,
    transfers: Vec<(ShardId, u64)>,
    removing: BTreeSet<ShardId>,
    now_ms: u64,
    kib_per_second: u64,
    log_bytes: Vec<(ShardId, u64, bool)>,
    stopped: BTreeMap<ShardId, ReplicaFailure>,
    applied: u64,
}

impl ReplicaControl for Script {
    fn members(&self, shard: ShardId) -> Option<MembershipStatus> {
        self.members.get(&shard).cloned()
    }

    fn set_routes(&mut self, shard: ShardId, routes: &BTreeMap<u64, HostId>) {
        self.routes.push((shard, routes.clone()));
    }

    fn change_members(&mut self, shard: ShardId, change: &MembershipChange) -> Result<(), Error> {
        self.changes.push((shard, change.clone()));
        Ok(())
    }

    /// The members have it at once.
    fn propose_nothing(&mut self, _: ShardId) -> Result<Index, Error> {
        Ok(Index(1))
    }

    fn transfer_leader(&mut self, shard: ShardId, to: u64) -> Result<(), Error> {
        self.transfers.push((shard, to));
        Ok(())
    }

    fn is_removing(&self, shard: ShardId) -> bool {
        self.removing.contains(&shard)
    }

    fn now_ns(&self) -> u64 {
        self.now_ms * 1_000_000
    }

    fn log_bytes(&self) -> Vec<(ShardId, u64, bool)> {
        self.log_bytes.clone()
    }

    fn stopped(&self) -> BTreeMap<ShardId, ReplicaFailure> {
        self.stopped.clone()
    }

    fn has_applied(&self, _: ShardId, index: Index) -> bool {
        self.applied >= index.0
    }
}

fn api(address: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("api".into(), address.into())])
}

fn host(name: &str) -> HostId {
    HostId(name.into())
}

/// Returns the registry of a cluster with one host and one task shard. Host `a` has replica 1 of shard 0 and
/// replica 2 of shard 1.
fn registry() -> Registry {
    let mut registry =
        Registry::form(ClusterId(7), "z4", HostRecord::new(host("a"), "a:1"), &InitialLayout::of_tasks(1))
            .expect("forms");
    let announce = RegistryCommand::Announce {
        secured: false,
        host: host("a"),
        instance: 5,
        address: "a:1".into(),
        doors: api("a:2"),
        tags: HostTags::new(),
        kinds: BTreeSet::new(),
    };
    assert_eq!(registry.apply(&announce), Ok(true));
    registry
}

fn with_b() -> Registry {
    let mut registry = registry();
    let add = RegistryCommand::AddHost { host: host("b"), address: "b:1".into(), instance: Some(6) };
    assert_eq!(registry.apply(&add), Ok(true));
    registry.hosts[1].announced = true;
    for shard in [ShardId(0), ShardId(1)] {
        registry.shards.update(shard, |shard| shard.replicas[1].observed = Some(ReplicaRole::Voter));
        assert_eq!(registry.apply(&RegistryCommand::Claim { shard, term: Term(2) }), Ok(true));
    }
    registry
}

fn controller(name: &str, instance: u64) -> Controller {
    let (address, doors) = (format!("{name}:1"), api(&format!("{name}:2")));
    Controller::new(
        HostAnnouncement {
            host: host(name),
            instance,
            address,
            doors,
            tags: HostTags::new(),
            secured: false,
        },
        MachineCatalog::new().with_native(ShardKind::TASKS, |_| unreachable!("no host starts")),
    )
}

fn record(replica: u64, removed: u64) -> ReplicaRecord {
    ReplicaRecord { kind: ShardKind::TASKS, replica, origin: ReplicaOrigin::Formed, removed }
}

fn records_of_a() -> ReplicaRecords {
    ReplicaRecords::from([(ShardId(0), record(1, 0)), (ShardId(1), record(2, 0))])
}

/// Returns what `replica` knows about its Raft group as the leader. `matched` has the last log entry that each
/// other member has.
fn leading(replica: u64, membership: Membership, commit: u64, matched: &[(u64, u64)]) -> MembershipStatus {
    let progress = matched.iter().map(|(id, matched)| PeerProgress {
        replica: *id,
        matched: Index(*matched),
        next: Index(matched + 1),
        state: ReplicationMode::Replicate,
        recent_active: true,
        learner: membership.is_learner(*id),
    });
    MembershipStatus {
        replica,
        leading: true,
        leader: replica,
        term: Term(2),
        commit: Index(commit),
        progress: progress.collect(),
        membership,
        settled: true,
        transferring: false,
    }
}

#[test]
fn an_address_that_an_operator_has_set_stays_until_the_next_start() {
    let (mut replicas, mut registry) = (Script::default(), registry());
    replicas.members.insert(ShardId(0), leading(1, Membership::single(1), 9, &[(1, 9)]));
    let (mut running, mut restarted) = (controller("a", 5), controller("a", 5));
    (0..ANNOUNCED_PASSES).for_each(|_| drop(running.pass(&mut replicas, &registry, &records_of_a())));
    let doors = registry.hosts[0].doors.clone();
    registry
        .apply(&RegistryCommand::SetAddress { host: host("a"), address: "new:1".into(), doors })
        .expect("is free");
    assert_eq!(running.pass(&mut replicas, &registry, &records_of_a()), []);
    assert_eq!(restarted.pass(&mut replicas, &registry, &records_of_a()).len(), 1);
}

#[test]
fn a_single_host_only_announces_its_own_changes() {
    let mut replicas = Script::default();
    replicas.members.insert(ShardId(0), leading(1, Membership::single(1), 9, &[(1, 9)]));
    replicas.members.insert(ShardId(1), leading(2, Membership::single(2), 9, &[(2, 9)]));
    let mut controller = controller("a", 5);
    assert_eq!(controller.pass(&mut replicas, &registry(), &records_of_a()), []);
    assert_eq!(controller.pass(&mut replicas, &Registry::unknown(), &ReplicaRecords::new()), []);
    assert!(replicas.changes.is_empty() && replicas.transfers.is_empty());
    assert_eq!(replicas.routes.len(), 2, "each shard once");
    controller.own.address = "elsewhere:1".into();
    let errands = controller.pass(&mut replicas, &registry(), &records_of_a());
    assert!(
        matches!(&errands[..], [ControllerAction::Command(RegistryCommand::Announce { address, .. })] if address == "elsewhere:1"),
        "{errands:?}"
    );
    controller.own.instance = 99;
    assert_eq!(
        controller.pass(&mut replicas, &registry(), &records_of_a()),
        [],
        "another instance must not speak for host a"
    );
}

#[test]
fn a_refused_announcement_is_repeated_only_now_and_then() {
    let mut replicas = Script::default();
    let mut controller = controller("a", 5);
    controller.own.address = "b:1".into();
    let mut passes = |registry: Registry| {
        (0..10)
            .flat_map(|_| controller.pass(&mut replicas, &registry, &ReplicaRecords::new()))
            .collect::<Vec<_>>()
    };
    let is_announcement = |action: &&ControllerAction| {
        matches!(action, ControllerAction::Command(RegistryCommand::Announce { .. }))
    };
    assert_eq!(passes(with_b()).iter().filter(is_announcement).count(), 1);
    assert_eq!(passes(registry()).iter().filter(is_announcement).count(), 10, "the address is free");
}

#[test]
fn a_new_host_creates_its_replicas_once_and_its_leader_adds_and_promotes_them() {
    let registry = with_b();
    let (b0, b1) = (registry.replica_on(ShardId(0), &host("b")), registry.replica_on(ShardId(1), &host("b")));
    let (b0, b1) = (b0.expect("is placed").id, b1.expect("is placed").id);
    let mut replicas = Script::default();
    let mut newcomer = controller("b", 6);
    newcomer.own.doors = BTreeMap::new();
    let wanted = [ControllerAction::Create(ShardId(0), b0), ControllerAction::Create(ShardId(1), b1)];
    assert_eq!(newcomer.pass(&mut replicas, &registry, &ReplicaRecords::new()), wanted);
    let records = ReplicaRecords::from([(ShardId(0), record(b0, 0)), (ShardId(1), record(b1, 0))]);
    assert_eq!(newcomer.pass(&mut replicas, &registry, &records), [], "they have records");
    let removed = ReplicaRecords::from([(ShardId(0), record(b0, 0)), (ShardId(1), record(0, b1))]);
    assert_eq!(
        newcomer.pass(&mut replicas, &registry, &removed),
        [],
        "removed replicas are not created again"
    );
    let mut unknown = registry.clone();
    unknown.shards.update(ShardId(1), |shard| shard.kind = ShardKind::literal("newer"));
    assert_eq!(
        newcomer.pass(&mut replicas, &unknown, &ReplicaRecords::new()),
        wanted[..1],
        "this program cannot run a shard of this kind"
    );
    replicas.removing.insert(ShardId(1));
    let older = ReplicaRecords::from([(ShardId(0), record(b0, 0)), (ShardId(1), record(0, 1))]);
    assert_eq!(
        newcomer.pass(&mut replicas, &registry, &older),
        [],
        "the previous replica of the shard was not removed yet"
    );

    let (mut replicas, mut leader) = (Script::default(), controller("a", 5));
    replicas.members.insert(ShardId(1), leading(2, Membership::single(2), 500, &[(2, 500)]));
    leader.pass(&mut replicas, &registry, &records_of_a());
    let learner = MembershipChange { add_learners: vec![b1], ..MembershipChange::default() };
    assert_eq!(replicas.changes.pop(), Some((ShardId(1), learner)));
    let membership = Membership { learners: vec![b1], ..Membership::single(2) };
    for (matched, expected) in [(100, None), (499, Some(vec![b1]))] {
        let members = leading(2, membership.clone(), 500, &[(2, 500), (b1, matched)]);
        replicas.members.insert(ShardId(1), members);
        leader.pass(&mut replicas, &registry, &records_of_a());
        assert_eq!(replicas.changes.pop().map(|(_, change)| change.promote), expected, "matched {matched}");
    }
    let mut unsettled = leading(2, membership, 500, &[(2, 500), (b1, 499)]);
    unsettled.settled = false;
    replicas.members.insert(ShardId(1), unsettled);
    leader.pass(&mut replicas, &registry, &records_of_a());
    assert_eq!(replicas.changes, [], "a membership change may be in progress");
    let routes = BTreeMap::from([(2, host("a")), (b1, host("b"))]);
    assert_eq!(replicas.routes, [(ShardId(1), routes)]);
}

#[test]
fn a_removed_host_hands_over_its_shards_and_deletes_its_replicas() {
    let mut registry = with_b();
    let b1 = registry.replica_on(ShardId(1), &host("b")).expect("is placed").id;
    assert_eq!(registry.apply(&RegistryCommand::RemoveHost { host: host("a") }), Ok(true));
    let (mut replicas, mut leaving) = (Script::default(), controller("a", 5));
    let both = Membership::of(vec![2, b1]);
    replicas.members.insert(ShardId(1), leading(2, both.clone(), 9, &[(2, 9), (b1, 9)]));
    leaving.pass(&mut replicas, &registry, &records_of_a());
    assert_eq!(replicas.transfers, [(ShardId(1), b1)]);

    let (mut replicas, mut next) = (Script::default(), controller("b", 6));
    next.own.doors = BTreeMap::new();
    let records = ReplicaRecords::from([(ShardId(0), record(3, 0)), (ShardId(1), record(b1, 0))]);
    replicas.members.insert(ShardId(1), leading(b1, both, 9, &[(2, 9), (b1, 9)]));
    assert_eq!(next.pass(&mut replicas, &registry, &records), []);
    assert_eq!(replicas.changes.pop().map(|(_, change)| change.remove), Some(vec![2]));
    replicas.members.insert(ShardId(1), leading(b1, Membership::single(b1), 9, &[(b1, 9)]));
    let observed = RegistryCommand::Observed { shard: ShardId(1), members: vec![(b1, ReplicaRole::Voter)] };
    assert_eq!(next.pass(&mut replicas, &registry, &records), [ControllerAction::Command(observed.clone())]);
    assert_eq!(registry.apply(&observed), Ok(true));
    let left = RegistryCommand::Left { shard: ShardId(1), term: Term(2), replicas: vec![2] };
    assert_eq!(next.pass(&mut replicas, &registry, &records), [ControllerAction::Command(left.clone())]);
    assert_eq!(registry.apply(&left), Ok(true));
    assert_eq!(next.pass(&mut replicas, &registry, &records), []);
    assert_eq!(
        leaving.pass(&mut Script::default(), &registry, &records_of_a()),
        [ControllerAction::Remove(ShardId(1), 2)],
        "the replica of shard 0 has not left yet"
    );
}

#[test]
fn a_replica_that_has_left_is_never_a_member_again() {
    let (shard, old) = (ShardId(1), with_b());
    let b1 = old.replica_on(shard, &host("b")).expect("is placed").id;
    let (remove, claim) =
        (RegistryCommand::RemoveHost { host: host("b") }, RegistryCommand::Claim { shard, term: Term(3) });
    let left = RegistryCommand::Left { shard, term: Term(2), replicas: vec![b1] };
    let after = |commands: &[&RegistryCommand]| {
        let mut registry = old.clone();
        for command in commands {
            registry.apply(command).expect("is accepted");
        }
        registry
    };
    let mut replicas = Script::default();
    replicas
        .members
        .insert(shard, MembershipStatus { term: Term(3), ..leading(2, Membership::single(2), 9, &[(2, 9)]) });
    let mut leader = controller("a", 5);
    assert_eq!(leader.pass(&mut replicas, &old, &records_of_a()), [ControllerAction::Command(claim.clone())]);
    leader.pass(&mut replicas, &after(&[&remove, &left, &claim]), &records_of_a());
    assert_eq!(replicas.changes, [], "the report came first, so the new leader knows it");

    leader.pass(&mut replicas, &after(&[&claim]), &records_of_a());
    assert_eq!(replicas.changes.pop().map(|(_, change)| change.add_learners), Some(vec![b1]));
    assert_eq!(after(&[&claim, &remove, &left]), after(&[&claim, &remove]), "the report came too late");
}

#[test]
fn a_registry_that_is_older_than_a_replica_does_not_remove_it() {
    let newer = with_b().replica_on(ShardId(1), &host("b")).expect("is placed").id;
    let records = ReplicaRecords::from([(ShardId(1), record(newer, 0))]);
    let errands = controller("b", 6).pass(&mut Script::default(), &registry(), &records);
    assert_eq!(errands, []);
}

#[test]
fn a_leader_hands_over_to_the_preferred_leader_after_a_quiet_time() {
    let registry = with_b();
    let b0 = registry.replica_on(ShardId(0), &host("b")).expect("is placed").id;
    let b1 = registry.replica_on(ShardId(1), &host("b")).expect("is placed").id;
    let mut controller = controller("a", 5);
    let mut replicas = Script::default();
    replicas.members.insert(ShardId(0), leading(1, Membership::of(vec![1, b0]), 900, &[(1, 900), (b0, 900)]));
    let mut behind = leading(2, Membership::of(vec![2, b1]), 900, &[(2, 900), (b1, 900)]);
    behind.progress[1].recent_active = false;
    replicas.members.insert(ShardId(1), behind.clone());
    let passes = |controller: &mut Controller, replicas: &mut Script, count: u32| {
        (0..count).for_each(|_| assert_eq!(controller.pass(replicas, &registry, &records_of_a()), []));
    };
    passes(&mut controller, &mut replicas, 2 * HOME_PASSES);
    assert_eq!(replicas.transfers, [], "no other voter can lead");
    behind.progress[1].recent_active = true;
    replicas.members.insert(ShardId(1), behind);
    passes(&mut controller, &mut replicas, HOME_PASSES);
    assert_eq!(replicas.transfers, [], "it has not been back for long enough");
    passes(&mut controller, &mut replicas, 1);
    assert_eq!(replicas.transfers, [(ShardId(1), b1)], "shard 0 has its preferred leader");
}

#[test]
fn the_leader_that_an_operator_has_chosen_is_preferred_until_the_next_update() {
    let (mut registry, shard) = (with_b(), ShardId(1));
    let [a, b] = ["a", "b"].map(|name| registry.replica_on(shard, &host(name)).expect("is placed").id);
    registry.apply(&RegistryCommand::PreferLeader { shard, replica: a }).expect("is a voter");
    assert_eq!(home(&registry.shards[shard], &BTreeSet::new()), Some(a));
    assert_eq!(home(&registry.shards[shard], &[host("a")].into()), Some(b), "an unfit host does not lead");
    registry
        .apply(&RegistryCommand::UpdateShard { shard, placement: z4_registry::PlacementRules::new() })
        .expect("fits");
    assert_eq!(home(&registry.shards[shard], &BTreeSet::new()), Some(b));
}

#[test]
fn a_host_with_a_wrong_clock_hands_over_its_shards_and_gets_none() {
    let registry = with_b();
    let b1 = registry.replica_on(ShardId(1), &host("b")).expect("is placed").id;
    let mut controller = controller("a", 5);
    let mut replicas = Script::default();
    replicas.members.insert(ShardId(1), leading(2, Membership::of(vec![2, b1]), 900, &[(2, 900), (b1, 900)]));
    controller.set_unfit_leaders(BTreeSet::from([host("b")]));
    for _ in 0..3 * HOME_PASSES {
        controller.pass(&mut replicas, &registry, &records_of_a());
    }
    assert_eq!(replicas.transfers, [], "b is the preferred leader, but its clock is wrong");
    controller.set_unfit_leaders(BTreeSet::from([host("a")]));
    controller.pass(&mut replicas, &registry, &records_of_a());
    assert_eq!(replicas.transfers, [(ShardId(1), b1)]);
    replicas.transfers.clear();
    controller.set_unfit_leaders(BTreeSet::from([host("a"), host("b")]));
    replicas.members.insert(ShardId(0), leading(1, Membership::of(vec![1]), 900, &[(1, 900)]));
    controller.pass(&mut replicas, &registry, &records_of_a());
    assert_eq!(
        replicas.transfers,
        [(ShardId(1), b1)],
        "if all clocks are wrong, the preferred leaders lead as usual"
    );
}

/// The log may be so short that even a replica without any entries lags behind by very few.
#[test]
fn a_learner_that_has_acknowledged_nothing_is_not_made_a_voter() {
    let registry = with_b();
    let b1 = registry.replica_on(ShardId(1), &host("b")).expect("is placed").id;
    let learns = Membership { voters: [2].into(), learners: [b1].into(), ..Membership::default() };
    let mut controller = controller("a", 5);
    let mut replicas = Script::default();
    for (matched, promoted) in [(0, false), (1, true)] {
        let members = leading(2, learns.clone(), 9, &[(2, 9), (b1, matched)]);
        replicas.members.insert(ShardId(1), members);
        controller.pass(&mut replicas, &registry, &records_of_a());
        assert_eq!(replicas.changes.iter().any(|(_, change)| change.promote == [b1]), promoted, "{matched}");
    }
}

/// Members that have failed a moment ago still look active and caught up. Only the probe tells them apart.
#[test]
fn a_change_of_voters_waits_for_a_majority_and_for_every_new_voter() {
    let registry = registry();
    let shard = registry.shard(ShardId(1)).expect("exists");
    let membership = Membership { voters: vec![1, 2, 3], learners: vec![4, 5], ..Membership::default() };

    for (promote, remove) in [(vec![4], vec![]), (vec![4], vec![3]), (vec![4, 5], vec![]), (vec![], vec![3])]
    {
        let new_voters =
            Vec::from_iter([1, 2, 3].into_iter().chain(promote.clone()).filter(|id| !remove.contains(id)));
        let change = MembershipChange { promote, remove, ..MembershipChange::default() };

        for failed_bits in 0..16_u64 {
            let has_probe = |id: &u64| *id == 1 || failed_bits >> (id - 2) & 1 == 0;
            let matched = Vec::from_iter((1..=5).map(|id| (id, u64::from(has_probe(&id)))));
            let members = leading(1, membership.clone(), 1, &matched);
            let is_allowed = voter_changes::VoterChangeGuard::default().allows(
                &mut Script::default(),
                shard,
                &members,
                &change,
            );

            let has_majority = 2 * new_voters.iter().filter(|id| has_probe(id)).count() > new_voters.len();
            assert_eq!(
                is_allowed,
                has_majority && change.promote.iter().all(has_probe),
                "{change:?} {matched:?}"
            );
        }
    }
}

#[test]
fn an_unfit_leader_hands_over_to_whichever_voter_is_up() {
    let mut registry = with_b();
    let add = RegistryCommand::AddHost { host: host("c"), address: "c:1".into(), instance: Some(7) };
    assert_eq!(registry.apply(&add), Ok(true));
    let [b1, c1] = ["b", "c"].map(|name| registry.replica_on(ShardId(1), &host(name)).expect("is placed").id);
    for up in [b1, c1] {
        let (mut controller, mut replicas) = (controller("a", 5), Script::default());
        replicas
            .members
            .insert(ShardId(1), leading(2, Membership::of(vec![2, b1, c1]), 900, &[(2, 900), (up, 900)]));
        controller.set_unfit_leaders(BTreeSet::from([host("a")]));
        controller.pass(&mut replicas, &registry, &records_of_a());
        assert_eq!(replicas.transfers, [(ShardId(1), up)]);
    }
}

#[test]
fn if_all_disks_are_full_the_leaders_stay_where_they_are() {
    let registry = with_b();
    let b1 = registry.replica_on(ShardId(1), &host("b")).expect("is placed").id;
    let (mut controller, mut replicas) = (controller("a", 5), Script::default());
    replicas.members.insert(ShardId(1), leading(2, Membership::of(vec![2, b1]), 900, &[(2, 900), (b1, 900)]));
    controller.set_full_hosts(BTreeSet::from([host("a"), host("b")]));
    for _ in 0..2 * HOME_PASSES {
        controller.pass(&mut replicas, &registry, &records_of_a());
    }
    assert_eq!(replicas.transfers, []);
    controller.set_full_hosts(BTreeSet::new());
    controller.pass(&mut replicas, &registry, &records_of_a());
    assert_eq!(replicas.transfers, [(ShardId(1), b1)], "the preferred leader has room again");
}

#[test]
fn a_broken_link_does_not_drive_the_leaders_to_an_unfit_host() {
    let mut registry = with_b();
    let add = RegistryCommand::AddHost { host: host("c"), address: "c:1".into(), instance: Some(7) };
    assert_eq!(registry.apply(&add), Ok(true));
    let with_broken_link = |mut unfit| {
        avoid_broken_links(&mut unfit, [[host("a"), host("b")]].into(), &registry);
        Vec::from_iter(unfit)
    };
    assert_eq!(with_broken_link(BTreeSet::new()), [host("a"), host("b")]);
    assert_eq!(with_broken_link([host("c")].into()), [host("c")]);
}
