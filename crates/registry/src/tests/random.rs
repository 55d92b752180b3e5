//! Applies random commands of every kind, valid or not, and checks that a host could restart after each one.
//!
//! A host refuses to load a registry that breaks its invariants. So they must hold after any command that can be
//! decoded, even one that no correct host would send. `z4-random` shrinks failures, and runs this test as a fuzzer.
//!
//! # Not here
//! - Whether replicas end up in the right places: `operating.rs` and `placement.rs`.
//! - Registries at their limits for hosts, shards and users.

mod access;
mod commands;
mod values;

use std::collections::BTreeMap;

use z4_random::{RandomTest, TestCase};
use z4_types::{ClusterVersion, Millis, ShardId, ShardKind};

use super::{LOCKS, address, announce, host, reports};
use crate::{FormatVersions, InitialLayout, Registry, RegistryCommand, ShardRecord};
use access::ACCESS;
use commands::{BUCKETS, COMMANDS, RECOVERY, UPGRADE};

/// The plan must come to rest after this many rounds of reports.
const ROUNDS_MAX: usize = 100;

#[test]
fn random_commands() {
    let goals = [COMMANDS.names, BUCKETS.names, RECOVERY.names, UPGRADE.names, ACCESS.names].concat();
    RandomTest { run, cases: 150, steps_max: 80, goals: &goals }.check();
}

fn run(case: &mut TestCase) {
    let mut test = Test::found(case);
    while case.next_step() {
        if case.one_in(8) {
            case.log(|| "all shards report their members".into());
            test.settle();
        } else if case.one_in(20) {
            case.log(|| "back up".into());
            test.backup = test.registry.clone();
        } else {
            let command = commands::draw(case, &test);
            case.log(|| commands::describe(&command));
            if test.apply(&command) {
                reach_goals(case, &command);
            }
        }
    }
    test.settle();
    assert!(Registry::decode(&test.registry.encode()) == Ok(test.registry), "the encoding loses something");
}

fn reach_goals(case: &mut TestCase, command: &RegistryCommand) {
    case.reach((COMMANDS.name_of)(command));
    match command {
        RegistryCommand::Buckets(inner) => case.reach((BUCKETS.name_of)(inner)),
        RegistryCommand::Recovery(inner) => case.reach((RECOVERY.name_of)(inner)),
        RegistryCommand::Upgrade(inner) => case.reach((UPGRADE.name_of)(inner)),
        RegistryCommand::Access(inner) => case.reach((ACCESS.name_of)(inner)),
        _ => {}
    }
}

struct Test {
    registry: Registry,
    /// An earlier state, for restores.
    backup: Registry,
    /// The rows that a host rewrites only when they have changed (`host/src/registry_shard.rs`).
    access_row: Vec<u8>,
    shard_rows: BTreeMap<ShardId, Vec<u8>>,
}

impl Test {
    fn found(case: &mut TestCase) -> Self {
        let hosts = case.pick(&[1, 2, 3, 3, 4, 5, 8]);
        let layout = InitialLayout {
            task_shards: case.pick(&[1, 2, 3, 0]),
            replication: case.pick(&[3, 3, 1, 5, 7]),
            further: case
                .pick(&[vec![], vec![(LOCKS, "locks".into()), (ShardKind::literal("kv"), "kv".into())]]),
        };
        let have_announced = !case.one_in(6);
        case.log(|| format!("found with {hosts} hosts, announced: {have_announced}, {layout:?}"));

        let peers = (0..hosts).map(|n| (host(n), address(n))).collect();
        let mut registry = Registry::form_many("z4", peers, &layout).expect("forms");

        // All hosts can run the next version of a machine, so there is an upgrade to finish.
        let versions = |locks| FormatVersions::new(ClusterVersion::NEWEST, [(LOCKS, locks)].into());
        registry.upgrade.wanted = versions(1);
        registry.upgrade.current = versions(1);
        for host in &mut registry.hosts {
            host.program.newest = versions(2);
        }

        for n in (0..hosts).filter(|_| have_announced) {
            registry.apply(&announce(&registry, &host(n), &format!("zone={}", n % 3))).expect("is a member");
        }

        Self {
            backup: registry.clone(),
            access_row: registry.encode_access(),
            shard_rows: registry.shards.iter().map(|shard| (shard.id, shard.encode())).collect(),
            registry,
        }
    }

    /// Applies a command, checks the result, and returns whether the registry has changed.
    fn apply(&mut self, command: &RegistryCommand) -> bool {
        assert_eq!(RegistryCommand::decode(&command.encode()).as_ref(), Ok(command));
        let before = self.registry.clone();
        let outcome = self.registry.apply(command);
        if outcome != Ok(true) {
            assert!(self.registry == before, "the registry has changed, but says {outcome:?}");
            return false;
        }

        self.registry.check().unwrap_or_else(|why| panic!("{why}"));
        check_progress(&before, &self.registry);
        check_retiring(&self.registry);
        self.check_reload(&before);

        // Hosts call these on every registry, so they must not panic either.
        let registry = &self.registry;
        let _ =
            (registry.warnings(), registry.next_levelling(), registry.next_move(), registry.upgrade_state());
        for shard in &registry.shards {
            let _ = (registry.problems(shard), registry.is_placed(shard));
        }
        true
    }

    fn check_reload(&mut self, before: &Registry) {
        let registry = &self.registry;
        if registry.access.version != before.access.version {
            self.access_row = registry.encode_access();
        }
        for id in registry.shards.changed_since(&before.shards) {
            match registry.shard(id) {
                Some(shard) => self.shard_rows.insert(id, shard.encode()),
                None => self.shard_rows.remove(&id),
            };
        }

        let mut reloaded = Registry::decode(&registry.encode_main()).expect("the main row can be read");
        reloaded.decode_access(&self.access_row).expect("the users can be read");
        for row in self.shard_rows.values() {
            reloaded.shards.insert(ShardRecord::decode(row).expect("the shard can be read"));
        }
        assert!(reloaded == *registry, "a host that restarts has another registry");
    }

    fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let reports = reports(&self.registry);
            if reports.is_empty() {
                return;
            }
            for report in reports {
                self.apply(&report);
            }
        }
        panic!("the plan never comes to rest");
    }
}

/// Checks that the feed has no gap, and that nothing goes back that others rely on.
fn check_progress(before: &Registry, after: &Registry) {
    let changes = after.changes_since(before, Millis(0));
    assert!(changes.iter().map(|change| change.sequence).eq(before.sequence + 1..=after.sequence));

    assert!(after.next_replica >= before.next_replica);
    assert!(after.next_shard >= before.next_shard);
    assert!(after.upgrade.current.covers(&before.upgrade.current));
    assert!(after.upgrade.wanted.covers(&after.upgrade.current));
    assert!(after.policies == before.policies || after.policies.version > before.policies.version);
}

/// Checks that only task shards are retiring. Any other shard has no buckets, and would be deleted with its data.
fn check_retiring(registry: &Registry) {
    for &shard in &registry.buckets.retiring {
        assert!(registry.has_task_shard(shard), "shard {shard} is retiring, but is not a task shard");
    }
}
