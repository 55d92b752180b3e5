//! Records that were written in version 7 of the format are still read, and the same values still give the same bytes.
//!
//! The files in `formats/` have one record in each line, in hexadecimal. Never change a line. If a type gets a new
//! field, leave it empty in the values here, and add a new line that uses it.

use z4_types::{BucketId, ClusterId, Index, Millis, ShardId, Term, hex};

use super::{LOCKS, address, host};
use crate::{
    BucketCommand, BucketMove, BucketTable, ChangeEvent, HostInvitation, HostLiveness, HostRecord,
    HostStatus, HostTags, PlacementRules, QueuePolicies, Registry, RegistryCommand, Replica, ReplicaFailure,
    ReplicaRole, ShardRecord, VoterMove,
};

const SHARD: ShardId = ShardId(3);

#[test]
fn commands_keep_their_bytes() {
    check(include_str!("formats/command-7"), &commands(), RegistryCommand::encode, |bytes| {
        RegistryCommand::decode(bytes).ok()
    });
}

#[test]
fn users_and_roles_keep_their_bytes() {
    use z4_access::{AccessCommand, GrantTarget, PasswordHash, Quota, RoleScope, StoredToken, User, VerbSet};
    let (user, role) = (|| "ann".to_owned(), || "mailer".to_owned());
    let token = |byte| StoredToken {
        sha256: vec![byte; 32],
        sha1: vec![byte; 20],
        created_at: Millis(1 << 40),
        expires_at: None,
        sealed: None,
    };
    let targets = [
        GrantTarget::Queues("mail/*".into()),
        GrantTarget::key_prefix(b"a"),
        GrantTarget::Shards("kv".into()),
        GrantTarget::Cluster,
    ];
    let grants = targets.clone().map(|target| (target.clone(), target.realm().verbs())).into();
    let changes = [
        AccessCommand::CreateRole { name: role(), role: z4_access::Role { grants } },
        AccessCommand::CreateUser {
            name: user(),
            user: User {
                roles: [("viewer".into(), RoleScope::default())].into(),
                tokens: vec![token(1)],
                ..User::default()
            },
        },
        AccessCommand::GrantRole { user: user(), role: role(), scope: RoleScope { targets: targets.into() } },
        AccessCommand::AddToken { user: user(), token: token(2) },
        AccessCommand::SetPassword {
            user: user(),
            password: Some(PasswordHash { salt: vec![3; 16], iterations: 4, token: token(5) }),
        },
        AccessCommand::SetQuota {
            user: user(),
            quota: Quota { pushes_per_second: 1, tasks: 2, bytes: 3, connections: 4 },
        },
        AccessCommand::SetGrant { role: role(), target: GrantTarget::Cluster, verbs: VerbSet(0) },
        AccessCommand::RevokeToken { user: user(), id: token(1).id() },
        AccessCommand::RevokeRole { user: user(), role: "viewer".into() },
        AccessCommand::RemoveRole { name: role() },
        AccessCommand::RemoveUser { name: user() },
    ];
    let mut registry = Registry::unknown();
    changes[..6].iter().for_each(|change| {
        std::sync::Arc::make_mut(&mut registry.access).apply(change).expect("is possible")
    });
    let note = RegistryCommand::Note { kind: "queue-paused".into(), text: "pause queue mail".into() };
    let by = RegistryCommand::By { user: user(), command: Box::new(note) };
    let commands = Vec::from_iter(changes.map(RegistryCommand::Access).into_iter().chain([by]));
    check(include_str!("formats/access-command-7"), &commands, RegistryCommand::encode, |bytes| {
        RegistryCommand::decode(bytes).ok()
    });
    check(include_str!("formats/access-7"), &[registry], Registry::encode_access, |bytes| {
        let mut registry = Registry::unknown();
        registry.decode_access(bytes).ok().map(|()| registry)
    });
}

#[test]
fn rows_keep_their_bytes() {
    check(include_str!("formats/registry-7"), &[registry()], Registry::encode, |bytes| {
        Registry::decode(bytes).ok()
    });
    check(include_str!("formats/shard-7"), &[shard()], ShardRecord::encode, |bytes| {
        ShardRecord::decode(bytes).ok()
    });
    let (kind, text) = ("replica-added".into(), "a text".into());
    let change = ChangeEvent {
        user: String::new(),
        sequence: 9,
        time: Millis(1 << 40),
        kind,
        host: Some(host(1)),
        shard: Some(ShardId(0)),
        text,
    };
    assert_eq!(ChangeEvent::decode_all(&change.encode().repeat(2)), Ok(vec![change.clone(); 2]));
    check(include_str!("formats/change-7"), &[change], ChangeEvent::encode, |bytes| {
        ChangeEvent::decode_all(bytes).ok()?.pop()
    });
}

#[test]
fn missing_fields_are_empty_but_unknown_ones_and_other_versions_are_refused() {
    let invite = RegistryCommand::Invite { address: "a".into(), learner: false };
    assert_eq!(RegistryCommand::decode(b"\x07\x05\x6a\x03\x0a\x01a"), Ok(invite));
    let error = |bytes: &[u8]| RegistryCommand::decode(bytes).expect_err("is refused").to_string();
    assert!(error(b"\x07\x07\x6a\x05\x0a\x01a\x18\x01").contains("fields of a newer version"));
    assert!(error(b"\x07\x03\xfa\x07\x00").contains("this command is unknown"));
    assert!(error(b"\x06\x06\x03\0\0\0").contains("older version whose data cannot be upgraded"));
    assert!(error(b"\x08\x00").contains("written by a newer version"));
}

fn check<T: PartialEq + std::fmt::Debug>(
    file: &str,
    values: &[T],
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Option<T>,
) {
    let lines: Vec<String> = values.iter().map(|value| hex(&encode(value))).collect();
    assert!(file.lines().eq(&lines), "these bytes are written now:\n{}", lines.join("\n"));
    for value in values {
        assert_eq!(decode(&encode(value)).as_ref(), Some(value));
    }
}

fn tags(key: &str, value: &str) -> HostTags {
    [(key.into(), value.into())].into()
}

fn placement() -> PlacementRules {
    let placement = PlacementRules::new().voters(3).spread("zone").require("disk", "ssd").forbid("zone", "x");
    placement.learners("asia", 2, &[("region", "asia")]).cover(&[("edge", "yes")]).pin("peer1").avoid("peer2")
}

fn stop() -> ReplicaFailure {
    ReplicaFailure::new(Index(300), "panic")
}

fn bucket_move() -> BucketMove {
    BucketMove { number: 5, from: ShardId(1), to: SHARD, buckets: BucketId::all().take(9).collect() }
}

fn shard() -> ShardRecord {
    let learner = Replica::new(7, host(1), ReplicaRole::Learner);
    let learner = Replica {
        observed: Some(ReplicaRole::Voter),
        group: "asia".into(),
        stopped: Some(stop()),
        ..learner
    };
    ShardRecord {
        epoch: 4,
        claimed: Term(6),
        founders: vec![7, 8],
        first_placement: PlacementRules::new().cover(&[]),
        placement: placement(),
        adjusted: Some(PlacementRules::new()),
        preferred_leader: Some(8),
        load: 200,
        replicas: vec![learner, Replica::new(8, host(2), ReplicaRole::Leaving)],
        ..ShardRecord::new(SHARD, LOCKS, "doors")
    }
}

fn registry() -> Registry {
    let with = |n, status, liveness| HostRecord { status, liveness, ..HostRecord::new(host(n), address(n)) };
    let first = HostRecord {
        doors: tags("api", "peer0:6355"),
        tags: tags("zone", "a"),
        tagged_by_operator: true,
        kinds: [LOCKS].into(),
        announced: true,
        instance: u64::MAX,
        former: vec![2, 1],
        ..with(0, HostStatus::Active, HostLiveness::Up)
    };
    let mut buckets = BucketTable::spread(&[ShardId(1), ShardId(2)]);
    let last = std::sync::Arc::make_mut(&mut buckets.places).last_mut().expect("there are buckets");
    (last.wanted, last.since) = (SHARD, 2);
    Registry {
        alerts: Default::default(),
        access: Default::default(),
        note: Default::default(),
        recovery: Default::default(),
        upgrade: Default::default(),
        cluster: ClusterId(1 << 100 | 7),
        first_instance: 11,
        name: "z4".into(),
        replication: 3,
        is_replication_automatic: false,
        hosts: vec![
            first,
            with(1, HostStatus::Draining, HostLiveness::Missing),
            with(2, HostStatus::Removed, HostLiveness::Lost),
            with(3, HostStatus::Learner, HostLiveness::Up),
        ],
        shards: [shard()].into_iter().collect(),
        next_shard: 4,
        grace_ms: 300_000,
        backlog: true,
        sequence: 12,
        buckets: BucketTable {
            finished: 4,
            current: Some(bucket_move()),
            retiring: [ShardId(2)].into(),
            parents: [(SHARD, ShardId(1))].into(),
            ..buckets
        },
        next_replica: 9,
        policies: QueuePolicies {
            version: 2,
            list: [("mail/*".into(), vec![1, 0])].into(),
            ..QueuePolicies::default()
        },
        invited: vec![HostInvitation { address: address(4), learner: true }],
    }
}

fn commands() -> Vec<RegistryCommand> {
    let (shard, term, doors) = (SHARD, Term(6), || tags("api", "peer1:6355"));
    let (host, to, address, zone) = (|| host(1), || host(2), || address(1), || tags("zone", "a"));
    let kinds = [LOCKS].into();
    vec![
        RegistryCommand::SetAddress { host: host(), address: address(), doors: doors() },
        RegistryCommand::Announce {
            secured: false,
            host: host(),
            instance: 5,
            address: address(),
            doors: doors(),
            tags: zone(),
            kinds,
        },
        RegistryCommand::AddHost { host: host(), address: address(), instance: Some(0) },
        RegistryCommand::RemoveHost { host: host() },
        RegistryCommand::ReplaceHost { host: host(), instance: 5, address: address() },
        RegistryCommand::SetReplication { replication: 5 },
        RegistryCommand::DrainHost { host: host() },
        RegistryCommand::UndrainHost { host: host() },
        RegistryCommand::Left { shard, term, replicas: vec![8, 7] },
        RegistryCommand::SetPolicy { pattern: "mail/*".into(), settings: vec![1, 0] },
        RegistryCommand::DeletePolicy { pattern: "mail/*".into() },
        RegistryCommand::CreateShard { kind: LOCKS, name: "doors".into(), placement: placement() },
        RegistryCommand::Invite { address: address(), learner: true },
        RegistryCommand::Withdraw { address: address() },
        RegistryCommand::UpdateShard { shard, placement: PlacementRules::new().voters(1) },
        RegistryCommand::DeleteShard { shard },
        RegistryCommand::MoveReplica { shard, from: host(), to: to() },
        RegistryCommand::CreateReplica { shard, host: host(), learner: true },
        RegistryCommand::DeleteReplica { shard, host: host() },
        RegistryCommand::PromoteReplica { shard, host: host() },
        RegistryCommand::DemoteReplica { shard, host: host() },
        RegistryCommand::TagHost { host: host(), set: zone(), remove: vec!["disk".into()] },
        RegistryCommand::SetGrace { grace_ms: 1_000 },
        RegistryCommand::SetLiveness { hosts: vec![(host(), HostLiveness::Lost)] },
        RegistryCommand::Observed { shard, members: vec![(7, ReplicaRole::Voter)] },
        RegistryCommand::SetStopped { shard, replica: 7, stop: Some(stop()) },
        RegistryCommand::SetLoads { loads: vec![(shard, 200), (ShardId(0), 0)] },
        RegistryCommand::Level { step: VoterMove { shard, from: host(), to: to() } },
        RegistryCommand::Claim { shard, term },
        RegistryCommand::PreferLeader { shard, replica: 7 },
        RegistryCommand::Buckets(BucketCommand::Split { shard, name: "half".into() }),
        RegistryCommand::Buckets(BucketCommand::Begin(Box::new(bucket_move()))),
        RegistryCommand::Buckets(BucketCommand::Switch(5)),
        RegistryCommand::Buckets(BucketCommand::Finish(5)),
    ]
}
