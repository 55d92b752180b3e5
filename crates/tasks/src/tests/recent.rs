//! Recent tasks where scripts cannot reach: at their limit, in a move, and in an import.

use z4_types::{BucketId, Millis, QueueName, ShardTime};

use super::moving::{lease, run, to_new_shard};
use super::strict::StrictStore;
use crate::command::{Command, LeaseVerdict, NewTask, Settlement};
use crate::outcome::{CommandOutcome, LeaseResult};
use crate::{EntryBuilder, ListFilter, TaskMachine, list};

#[test]
fn the_latest_ten_thousand_finished_tasks_are_kept_and_move_with_their_bucket() {
    let mail = QueueName::new("mail").expect("a valid name");
    let time = ShardTime { wall: Millis(1_000), elapsed: Millis(1_000) };
    let mut store = StrictStore::default();
    let mut machine = TaskMachine::open(&store).expect("an empty store is a new shard");
    let policies = crate::Policies { recent_bytes: 16 << 20, ..Default::default() };
    run(&mut machine, &mut store, time, &Command::SetPolicies(policies));

    let mut ids = Vec::new();
    for _ in 0..2 {
        let create =
            Command::Create { queue: mail.clone(), request: None, tasks: vec![NewTask::default(); 6_000] };
        let CommandOutcome::Created(made) = run(&mut machine, &mut store, time, &create) else {
            panic!("a create")
        };
        let batch = Vec::from_iter(made.iter().flatten().map(|made| made.id));
        ids.extend(&batch);
        run(&mut machine, &mut store, time, &Command::Cancel(batch));
    }

    let (machine, store) = to_new_shard(&machine, &store, BucketId::of(&mail), time);
    machine.check(&store).expect("all invariants hold");
    let is_kept = |at: usize| crate::get(&store, ids[at]).expect("reads").is_some();
    assert_eq!([1_999, 2_250, 11_999].map(is_kept), [false, true, true]);
}

#[test]
fn an_import_brings_back_a_task_that_is_kept_only_by_default() {
    let queue = QueueName::new("mail").expect("a valid name");
    let time = ShardTime { wall: Millis(1_000), elapsed: Millis(1_000) };
    let mut store = crate::MemoryStore::new();
    let mut machine = TaskMachine::open(&store).expect("an empty store is a new shard");
    let mut run = |store: &mut crate::MemoryStore, command| {
        let mut entry = EntryBuilder::new(time).with_version(z4_types::ClusterVersion::SECOND);
        entry.push(&command);
        let outcome = machine.apply(store, &entry.finish()).expect("applies").remove(0);
        machine.check(store).expect("all invariants hold");
        outcome
    };
    run(&mut store, Command::SetPolicies(crate::Policies { recent_bytes: 1 << 20, ..Default::default() }));
    run(
        &mut store,
        Command::Create { queue: queue.clone(), request: None, tasks: vec![NewTask::default(); 2] },
    );
    let saved = crate::export(&store, &queue, None).expect("reads");

    let ids = [LeaseVerdict::Ack, LeaseVerdict::NackDead { reason: "no".into() }].map(|verdict| {
        let CommandOutcome::Leased(LeaseResult { picks, .. }) = run(&mut store, lease(&queue)) else {
            panic!("a lease")
        };
        run(&mut store, Command::Settle(vec![Settlement::new(picks[0].id, picks[0].token, verdict)]));
        picks[0].id
    });
    run(&mut store, Command::Cancel(vec![ids[1]]));
    assert_eq!(crate::export(&store, &queue, None).expect("reads"), []);
    let tasks = saved.into_iter().map(|line| line.into_task(time.wall).expect("is valid")).collect();
    let import = crate::command::ImportTasks {
        queue: queue.clone(),
        tasks,
        standings: crate::DependencyStatuses::new(),
    };
    run(&mut store, Command::Import(Box::new(import)));

    assert_eq!(list(&store, &queue, ListFilter::OPEN, None, 9).expect("reads").tasks.len(), 2);
    assert_eq!(ids.map(|id| crate::attempts(&store, id).expect("reads").len()), [0, 1]);
}
