//! Records that were written in version 7 of the format are still read, and the same values still give the same bytes.
//!
//! The files in `formats/` have one record in each line, in hexadecimal. Never change a line. If a type gets a new
//! field, leave it empty in the values here, and add a new line that uses it.

use z4_types::{BucketId, ClusterId, Index, Millis, ShardId, Term, hex};

use super::{LOCKS, address, host};
use crate::{
    BucketCommand, Buckets, Change, Command, Host, HostStatus, Invitation, Liveness, Move, Placement,
    Policies, Registry, Replica, Role, Shard, Stop, Tags, VoterMove,
};

const SHARD: ShardId = ShardId(3);

#[test]
fn commands_keep_their_bytes() {
    check(include_str!("formats/command-7"), &commands(), Command::encode, |bytes| {
        Command::decode(bytes).ok()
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
    let note = Command::Note { kind: "queue-paused".into(), text: "pause queue mail".into() };
    let by = Command::By { user: user(), command: Box::new(note) };
    let commands = Vec::from_iter(changes.map(Command::Access).into_iter().chain([by]));
    check(include_str!("formats/access-command-7"), &commands, Command::encode, |bytes| {
        Command::decode(bytes).ok()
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
    check(include_str!("formats/shard-7"), &[shard()], Shard::encode, |bytes| Shard::decode(bytes).ok());
    let (kind, text) = ("replica-added".into(), "a text".into());
    let change = Change {
        user: String::new(),
        sequence: 9,
        time: Millis(1 << 40),
        kind,
        host: Some(host(1)),
        shard: Some(ShardId(0)),
        text,
    };
    assert_eq!(Change::decode_all(&change.encode().repeat(2)), Ok(vec![change.clone(); 2]));
    check(include_str!("formats/change-7"), &[change], Change::encode, |bytes| {
        Change::decode_all(bytes).ok()?.pop()
    });
}

#[test]
fn missing_fields_are_empty_but_unknown_ones_and_other_versions_are_refused() {
    let invite = Command::Invite { address: "a".into(), learner: false };
    assert_eq!(Command::decode(b"\x07\x05\x6a\x03\x0a\x01a"), Ok(invite));
    let error = |bytes: &[u8]| Command::decode(bytes).expect_err("is refused").to_string();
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

fn tags(key: &str, value: &str) -> Tags {
    [(key.into(), value.into())].into()
}

fn placement() -> Placement {
    let placement = Placement::new().voters(3).spread("zone").require("disk", "ssd").forbid("zone", "x");
    placement.learners("asia", 2, &[("region", "asia")]).cover(&[("edge", "yes")]).pin("peer1").avoid("peer2")
}

fn stop() -> Stop {
    Stop::new(Index(300), "panic")
}

fn bucket_move() -> Move {
    Move { number: 5, from: ShardId(1), to: SHARD, buckets: BucketId::all().take(9).collect() }
}

fn shard() -> Shard {
    let learner = Replica::new(7, host(1), Role::Learner);
    let learner =
        Replica { observed: Some(Role::Voter), group: "asia".into(), stopped: Some(stop()), ..learner };
    Shard {
        epoch: 4,
        claimed: Term(6),
        founders: vec![7, 8],
        first_placement: Placement::new().cover(&[]),
        placement: placement(),
        adjusted: Some(Placement::new()),
        preferred_leader: Some(8),
        load: 200,
        replicas: vec![learner, Replica::new(8, host(2), Role::Leaving)],
        ..Shard::new(SHARD, LOCKS, "doors")
    }
}

fn registry() -> Registry {
    let with = |n, status, liveness| Host { status, liveness, ..Host::new(host(n), address(n)) };
    let first = Host {
        doors: tags("api", "peer0:6355"),
        tags: tags("zone", "a"),
        tagged_by_operator: true,
        kinds: [LOCKS].into(),
        announced: true,
        instance: u64::MAX,
        former: vec![2, 1],
        ..with(0, HostStatus::Active, Liveness::Up)
    };
    let mut buckets = Buckets::spread(&[ShardId(1), ShardId(2)]);
    let last = std::sync::Arc::make_mut(&mut buckets.places).last_mut().expect("there are buckets");
    (last.wanted, last.since) = (SHARD, 2);
    Registry {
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
            with(1, HostStatus::Draining, Liveness::Missing),
            with(2, HostStatus::Removed, Liveness::Lost),
            with(3, HostStatus::Learner, Liveness::Up),
        ],
        shards: [shard()].into_iter().collect(),
        next_shard: 4,
        grace_ms: 300_000,
        backlog: true,
        sequence: 12,
        buckets: Buckets {
            finished: 4,
            current: Some(bucket_move()),
            retiring: [ShardId(2)].into(),
            parents: [(SHARD, ShardId(1))].into(),
            ..buckets
        },
        next_replica: 9,
        policies: Policies {
            version: 2,
            list: [("mail/*".into(), vec![1, 0])].into(),
            ..Policies::default()
        },
        invited: vec![Invitation { address: address(4), learner: true }],
    }
}

fn commands() -> Vec<Command> {
    let (shard, term, doors) = (SHARD, Term(6), || tags("api", "peer1:6355"));
    let (host, to, address, zone) = (|| host(1), || host(2), || address(1), || tags("zone", "a"));
    let kinds = [LOCKS].into();
    vec![
        Command::SetAddress { host: host(), address: address(), doors: doors() },
        Command::Announce {
            secured: false,
            host: host(),
            instance: 5,
            address: address(),
            doors: doors(),
            tags: zone(),
            kinds,
        },
        Command::AddHost { host: host(), address: address(), instance: Some(0) },
        Command::RemoveHost { host: host() },
        Command::ReplaceHost { host: host(), instance: 5, address: address() },
        Command::SetReplication { replication: 5 },
        Command::DrainHost { host: host() },
        Command::UndrainHost { host: host() },
        Command::Left { shard, term, replicas: vec![8, 7] },
        Command::SetPolicy { pattern: "mail/*".into(), settings: vec![1, 0] },
        Command::DeletePolicy { pattern: "mail/*".into() },
        Command::CreateShard { kind: LOCKS, name: "doors".into(), placement: placement() },
        Command::Invite { address: address(), learner: true },
        Command::Withdraw { address: address() },
        Command::UpdateShard { shard, placement: Placement::new().voters(1) },
        Command::DeleteShard { shard },
        Command::MoveReplica { shard, from: host(), to: to() },
        Command::CreateReplica { shard, host: host(), learner: true },
        Command::DeleteReplica { shard, host: host() },
        Command::PromoteReplica { shard, host: host() },
        Command::DemoteReplica { shard, host: host() },
        Command::TagHost { host: host(), set: zone(), remove: vec!["disk".into()] },
        Command::SetGrace { grace_ms: 1_000 },
        Command::SetLiveness { hosts: vec![(host(), Liveness::Lost)] },
        Command::Observed { shard, members: vec![(7, Role::Voter)] },
        Command::SetStopped { shard, replica: 7, stop: Some(stop()) },
        Command::SetLoads { loads: vec![(shard, 200), (ShardId(0), 0)] },
        Command::Level { step: VoterMove { shard, from: host(), to: to() } },
        Command::Claim { shard, term },
        Command::PreferLeader { shard, replica: 7 },
        Command::Buckets(BucketCommand::Split { shard, name: "half".into() }),
        Command::Buckets(BucketCommand::Begin(Box::new(bucket_move()))),
        Command::Buckets(BucketCommand::Switch(5)),
        Command::Buckets(BucketCommand::Finish(5)),
    ]
}
