//! The feed of changes keeps the words of each release (ADR-0040).
//!
//! A recorded log begins with an encoded registry, and goes on with commands. Besides those of the golden scripts,
//! there is a *tour* that makes the registry say every sentence that it has.
//!
//! # Not here
//! - The rows that these logs cause. `z4-host` writes them, and its tests compare them.

use z4_access::{AccessCommand, GrantTarget, PasswordHash, Quota, RoleScope, StoredToken, User};
use z4_golden::{RecordedFacts, RecordedLog, TEXTS_ADVICE};
use z4_types::{Index, Millis, ShardId};

use super::{LOCKS, address, announce, host, registry, script, settle};
use crate::{
    BucketCommand, FormatVersions, HostLiveness, PlacementRules, ProgramVersions, RecoveryCommand, Registry,
    RegistryCommand, ReplicaFailure, UpgradeCommand,
};

const TOUR: &str = "tour";

#[test]
fn stored_texts_have_the_released_words() {
    z4_golden::record_logs("registry", || {
        script::logs().chain([Tour::log(), Tour::second_version()]).collect()
    });
    z4_golden::replay("registry", "registry-texts", TEXTS_ADVICE, |log| {
        if log.name == TOUR { feed(log) } else { RecordedFacts::new() }
    });
}

#[test]
fn the_tour_has_every_stored_text() {
    let feed = feed(&Tour::log());
    z4_golden::assert_all_texts_occur(include_str!("../stored_texts.rs"), &feed);
    z4_golden::assert_all_texts_occur(include_str!("../../../access/src/stored_texts.rs"), &feed);
}

fn feed(log: &RecordedLog) -> RecordedFacts {
    let mut registry = Registry::decode(&log.entries[0]).expect("a released registry can be read");
    let mut facts = RecordedFacts::new();
    for entry in &log.entries[1..] {
        let before = registry.clone();
        registry
            .apply(&RegistryCommand::decode(entry).expect("a released command can be read"))
            .expect("is still allowed");
        for change in registry.changes_since(&before, Millis(0)) {
            facts.insert(
                format!("change {:03}", change.sequence),
                format!("{}: {}", change.kind, change.text),
            );
        }
    }
    facts
}

struct Tour {
    registry: Registry,
    entries: Vec<Vec<u8>>,
}

impl Tour {
    fn log() -> RecordedLog {
        let mut tour = Self { registry: registry(1), entries: vec![registry(1).encode()] };
        tour.settings();
        tour.hosts();
        tour.shards();
        tour.buckets();
        tour.users();
        tour.upgrade();
        tour.recovery();
        tour.apply(RegistryCommand::AutomateReplication { founded_with: None });
        tour.expiry();
        RecordedLog { name: TOUR.into(), entries: tour.entries }
    }

    /// Returns a log with the commands of cluster version 2 that no other log has.
    fn second_version() -> RecordedLog {
        let mut registry = registry(1);
        registry.upgrade.current.number = 2;
        let mut tour = Self { entries: vec![registry.encode()], registry };
        tour.apply(RegistryCommand::AddStandby { host: host(1), address: address(1), instance: 9 });

        // Only the use of a token that exists is stored. This is the one that `expiry` adds.
        tour.expiry();
        let token = u64::from_be_bytes([3; 8]);
        tour.apply(RegistryCommand::Access(AccessCommand::NoteUses { uses: [(token, Millis(2))].into() }));
        tour.apply(RegistryCommand::Access(AccessCommand::WrapKeys { keys: [((1, 2), vec![3])].into() }));

        tour.apply(RegistryCommand::Recovery(RecoveryCommand::BeginEmpty));
        tour.apply(RegistryCommand::Recovery(RecoveryCommand::Prepare {
            closes: true,
            carried: "early".into(),
        }));
        RecordedLog { name: "second version".into(), entries: tour.entries }
    }

    #[track_caller]
    fn apply(&mut self, command: RegistryCommand) {
        self.registry.apply(&command).expect("is allowed");
        self.entries.push(command.encode());
    }

    fn settle(&mut self) {
        self.entries.extend(settle(&mut self.registry).iter().map(RegistryCommand::encode));
    }

    fn settings(&mut self) {
        self.apply(RegistryCommand::SetReplication { replication: 5 });
        self.apply(RegistryCommand::SetReplication { replication: 3 });
        self.apply(RegistryCommand::SetGrace { grace_ms: 90_500 });
        self.apply(RegistryCommand::SetPolicy { pattern: "mail/*".into(), settings: vec![1] });
        self.apply(RegistryCommand::DeletePolicy { pattern: "mail/*".into() });
        let note = RegistryCommand::Note { kind: "queue-paused".into(), text: "pause queue mail".into() };
        self.apply(RegistryCommand::By { user: "ann".into(), command: Box::new(note) });
    }

    fn hosts(&mut self) {
        self.apply(RegistryCommand::Invite { address: address(3), learner: true });
        for n in 1..4 {
            self.apply(RegistryCommand::AddHost { host: host(n), address: address(n), instance: None });
        }
        for n in 0..4 {
            self.apply(announce(&self.registry, &host(n), &format!("disk=ssd,zone={n}")));
        }
        self.apply(RegistryCommand::UndrainHost { host: host(3) });
        self.settle();

        let mut secure = announce(&self.registry, &host(3), "");
        if let RegistryCommand::Announce { secured, .. } = &mut secure {
            *secured = true;
        }
        self.apply(secure);
        self.apply(announce(&self.registry, &host(3), ""));
        for liveness in [HostLiveness::Missing, HostLiveness::Lost, HostLiveness::Up] {
            self.apply(RegistryCommand::SetLiveness { hosts: vec![(host(3), liveness)] });
        }
        self.apply(RegistryCommand::ReplaceHost { host: host(3), instance: 9, address: address(3) });
        self.apply(RegistryCommand::DrainHost { host: host(3) });
        self.apply(RegistryCommand::RemoveHost { host: host(3) });
        self.settle();
    }

    fn shards(&mut self) {
        let shard = ShardId(2);
        self.apply(RegistryCommand::CreateShard {
            kind: LOCKS,
            name: "locks".into(),
            placement: PlacementRules::new(),
        });
        self.settle();

        let replicas: Vec<_> = self.registry.replicas_of(shard).iter().map(|replica| replica.id).collect();
        for stop in [Some(ReplicaFailure::new(Index(7), "panic")), None] {
            for &replica in &replicas {
                self.apply(RegistryCommand::SetStopped { shard, replica, stop: stop.clone() });
            }
        }

        // The preferred leader loses its vote with the new placement.
        let replica = self.registry.replica_on(shard, &host(2)).expect("has a voter").id;
        self.apply(RegistryCommand::PreferLeader { shard, replica });
        let voters =
            PlacementRules::new().voters(1).spread("zone").require("disk", "ssd").forbid("zone", "9");
        let placement = voters.learners("near", 1, &[("zone", "1")]).cover(&[]).pin("peer0").avoid("peer2");
        self.apply(RegistryCommand::UpdateShard { shard, placement });
        self.settle();
        self.apply(RegistryCommand::DeleteShard { shard });
    }

    fn buckets(&mut self) {
        self.apply(RegistryCommand::Buckets(BucketCommand::Split { shard: ShardId(1), name: "more".into() }));
        self.settle();
        let next = self.registry.next_move().expect("a split moves buckets");
        self.apply(RegistryCommand::Buckets(BucketCommand::Begin(Box::new(next))));
        self.apply(RegistryCommand::Buckets(BucketCommand::Switch(next.number)));
        self.apply(RegistryCommand::Buckets(BucketCommand::Finish(next.number)));
    }

    fn expiry(&mut self) {
        let token = StoredToken {
            sha256: vec![3; 32],
            sha1: vec![3; 20],
            created_at: Millis(1),
            expires_at: Some(Millis(60_001)),
            sealed: Some(vec![3; 8]),
        };
        self.apply(RegistryCommand::Access(AccessCommand::CreateUser {
            name: "bob".into(),
            user: User::default(),
        }));
        self.apply(RegistryCommand::Access(AccessCommand::AddToken { user: "bob".into(), token }));
    }

    fn users(&mut self) {
        let user = || "ann".to_owned();
        let role = || "mailer".to_owned();
        let token = |byte| StoredToken {
            sha256: vec![byte; 32],
            sha1: vec![byte; 20],
            created_at: Millis(1),
            expires_at: None,
            sealed: None,
        };
        let keys = |key: &str, end: &str| GrantTarget::Keys { key: key.into(), end: end.into() };
        let targets = [
            GrantTarget::Queues("mail/*".into()),
            GrantTarget::Shards("kv".into()),
            GrantTarget::Cluster,
            keys("a", ""),
        ];
        let ranges =
            [GrantTarget::key_prefix(b""), GrantTarget::key_prefix(b"a\n"), keys("b", "\0"), keys("c", "x")];

        let mut changes = vec![AccessCommand::CreateRole { name: role(), role: z4_access::Role::default() }];
        changes.extend(targets.map(|target| AccessCommand::SetGrant {
            role: role(),
            verbs: target.realm().verbs(),
            target,
        }));
        changes.extend([
            AccessCommand::CreateUser { name: user(), user: User::default() },
            AccessCommand::GrantRole {
                user: user(),
                role: role(),
                scope: RoleScope { targets: ranges.into() },
            },
            AccessCommand::AddToken { user: user(), token: token(1) },
            AccessCommand::SetPassword {
                user: user(),
                password: Some(PasswordHash { salt: vec![3; 16], iterations: 4, token: token(2) }),
            },
            AccessCommand::SetQuota {
                user: user(),
                quota: Quota { pushes_per_second: 1, tasks: 2_000, bytes: 3 << 20, connections: 4 },
            },
            AccessCommand::SetQuota { user: user(), quota: Quota::default() },
            AccessCommand::RevokeToken { user: user(), id: token(1).id() },
            AccessCommand::RevokeRole { user: user(), role: role() },
            AccessCommand::RemoveRole { name: role() },
            AccessCommand::RemoveUser { name: user() },
        ]);
        for change in changes {
            self.apply(RegistryCommand::Access(change));
        }
    }

    /// Upgrades only a user's machine, so that the whole tour stays at one cluster version.
    fn upgrade(&mut self) {
        self.apply(RegistryCommand::Upgrade(UpgradeCommand::Hold));
        for version in [1, 2] {
            let newest = FormatVersions::new(z4_types::ClusterVersion::NEWEST, [(LOCKS, version)].into());
            let program = ProgramVersions { required: newest.clone(), newest, ..ProgramVersions::default() };
            for n in 0..3 {
                self.apply(RegistryCommand::Upgrade(UpgradeCommand::Report {
                    host: host(n),
                    program: program.clone(),
                }));
            }
        }
        self.apply(RegistryCommand::Upgrade(UpgradeCommand::Finish));
    }

    fn recovery(&mut self) {
        for step in [
            RecoveryCommand::BackedUp { at: Millis(1 << 40) },
            RecoveryCommand::Restore { floor: 1_000, shards: Vec::new(), registry: self.registry.encode() },
            RecoveryCommand::Finish { floor: 1_000 },
            RecoveryCommand::Release,
            RecoveryCommand::Rescue { floor: 2_000, lost: vec![host(2)], shards: Vec::new() },
        ] {
            self.apply(RegistryCommand::Recovery(step));
        }
    }
}
