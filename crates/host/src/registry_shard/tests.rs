//! Tests of the rows of shard 0: they give the same registry again, and keep a bounded feed.

use z4_golden::{DigestStore, ROWS_ADVICE};
use z4_machine::MemoryStore;
use z4_registry::{HostRecord, InitialLayout, PlacementRules};
use z4_types::{ClusterId, HostId, ShardKind};

use super::*;

const LOCKS: ShardKind = ShardKind::literal("locks");

fn first() -> MemoryStore {
    let host = HostRecord { kinds: [LOCKS].into(), ..HostRecord::new(HostId("a".into()), "a:1") };
    let registry = Registry::form(ClusterId(7), "z4", host, &InitialLayout::of_tasks(1)).expect("forms");
    let mut rows = MemoryStore::default();
    first_rows(&registry).iter().for_each(|(key, value)| rows.insert(key, value));
    rows
}

fn load(rows: &dyn RowReader) -> RegistryMachine {
    let mut machine = RegistryMachine::new(&Arc::new(RwLock::new(Arc::new(Registry::unknown()))));
    machine.reload(rows).expect("the rows are intact");
    machine
}

#[test]
fn the_rows_give_the_same_registry_after_every_command() {
    let mut rows = first();
    let mut machine = load(&rows);
    let create = RegistryCommand::CreateShard {
        kind: LOCKS,
        name: "x".into(),
        placement: PlacementRules::new().pin("a"),
    };
    let add = RegistryCommand::AddHost { host: HostId("b".into()), address: "b:1".into(), instance: None };
    for command in [&create, &add, &RegistryCommand::DeleteShard { shard: ShardId(2) }, &create] {
        let outcome =
            machine.apply(&mut rows, &LogPosition::default(), &command.encode().into()).expect("no fault");
        assert_eq!(read_answer(&outcome.answer), Ok(()));
        assert_eq!(load(&rows).registry, machine.registry);
    }
}

#[test]
fn the_feed_is_bounded_and_a_reader_that_is_too_late_is_told_so() {
    let mut rows = first();
    let mut machine = load(&rows);
    for grace_ms in 0..7 {
        if grace_ms == 5 {
            machine.registry.sequence = CHANGES_KEPT;
        }
        machine
            .apply(
                &mut rows,
                &LogPosition::default(),
                &RegistryCommand::SetGrace { grace_ms }.encode().into(),
            )
            .expect("no fault");
    }
    let read = |after| {
        let changes = read_changes(&machine.changes(&rows, after, 2).expect("no fault"))?;
        Ok::<Vec<u64>, Error>(changes.iter().map(|change| change.sequence).collect())
    };
    assert!(rows.get(&change_key(2)).expect("no fault").is_none());
    assert_eq!([read(0), read(2)], [Ok(vec![3, 4]), Ok(vec![3, 4])]);
    assert_eq!(read(1), Err(RegistryRefusal::ChangesGone { oldest: 3 }.into()));
    assert_eq!(read(CHANGES_KEPT + 2), Ok(Vec::new()));
    assert_eq!(read(u64::MAX).map_err(|error| error.kind()), Err(ErrorKind::Invalid));
}

#[test]
fn a_registry_of_an_older_version_is_refused() {
    let mut rows = first();
    let mut machine = load(&rows);
    rows.put(MAIN_ROW, &[1; 64]);
    assert!(machine.reload(&rows).expect_err("is refused").what.contains("older version"));
}

/// The logs come from the tests of `z4-registry`. Each begins with the registry of a new cluster.
#[test]
fn entries_cause_the_released_writes() {
    z4_golden::replay("registry", "registry-rows", ROWS_ADVICE, |log| {
        let mut rows = DigestStore::default();
        for (key, value) in first_rows(&Registry::decode(&log.entries[0]).expect(ROWS_ADVICE)) {
            rows.insert(&key, &value);
        }
        let mut machine = load(&rows);
        let at = LogPosition { time: z4_types::Millis(1 << 40).into(), ..LogPosition::default() };
        for entry in &log.entries[1..] {
            machine.apply(&mut rows, &at, &entry.clone().into()).expect(ROWS_ADVICE);
            rows.note_message(&RegistryCommand::decode(entry).expect(ROWS_ADVICE).encode());
        }
        rows.facts(log)
    });
}
