//! Tests of limits that are too large for a script.

use std::borrow::Cow;
use std::cell::Cell;

use z4_types::limits::QUEUES_PER_SHARD_MAX;
use z4_types::{ClusterVersion, Millis, QueueName, RequestId};

use crate::command::{Command, ImportTasks, LeaseVerdict, NewTask, Settlement, TargetTask};
use crate::outcome::{CommandOutcome, CommandRefusal};
use crate::{
    EntryBuilder, ListFilter, MemoryStore, ReplicaFault, RowReader, RowStore, RowVisitor, TaskMachine, list,
};

fn create(
    machine: &mut TaskMachine,
    rows: &mut MemoryStore,
    queue: &str,
    request: Option<RequestId>,
) -> CommandOutcome {
    let task = NewTask { payload: "x".into(), ..NewTask::default() };
    let mut entry = EntryBuilder::new(Millis(1_000));
    let queue = QueueName::new(queue).expect("a valid name");
    entry.push(&Command::Create { queue, request, tasks: vec![task] });
    machine.apply(rows, &entry.finish()).expect("storage does not fail").pop().expect("one outcome")
}

#[test]
fn a_shard_refuses_one_queue_too_many_and_its_other_queues_go_on() {
    let mut rows = MemoryStore::default();
    let mut machine = TaskMachine::open(&rows).expect("an empty shard opens");
    for number in 0..QUEUES_PER_SHARD_MAX {
        create(&mut machine, &mut rows, &format!("q{number}"), None);
    }
    let refused = CommandOutcome::Created(vec![Err(CommandRefusal::TooManyQueues(QUEUES_PER_SHARD_MAX))]);
    assert_eq!(create(&mut machine, &mut rows, "one more", Some(RequestId(7))), refused);
    assert_eq!(
        create(&mut machine, &mut rows, "one more", Some(RequestId(7))),
        refused,
        "and again, not as a repeat"
    );
    let CommandOutcome::Created(results) = create(&mut machine, &mut rows, "q5", None) else {
        panic!("a create")
    };
    assert!(results[0].is_ok());
}

#[test]
fn p13_an_ack_waits_without_a_failure_while_too_many_follow_ups_are_pending() {
    let mut rows = MemoryStore::default();
    let mut machine = TaskMachine::open(&rows).expect("an empty shard opens");
    let mut run = |version, command: &Command| {
        let mut entry = EntryBuilder::new(Millis(1_000)).with_version(version);
        entry.push(command);
        let outcome = machine.apply(&mut rows, &entry.finish()).expect("storage does not fail").remove(0);
        (outcome, machine.totals())
    };
    let [source, target] = ["source", "target"].map(|name| QueueName::new(name).expect("a valid name"));
    let push = Command::Create { queue: source.clone(), request: None, tasks: vec![NewTask::default()] };
    let lease = Command::Lease {
        queue: source,
        consumer: String::new(),
        owner: crate::LeaseOwner::NONE,
        is_managed: false,
        in_runs: false,
        filter: Default::default(),
        max: 1,
        max_bytes: u64::MAX,
        ttl: z4_types::DurationMs(1_000),
    };
    let task = NewTask { payload: vec![0; 1 << 20].into(), ..NewTask::default() };
    let follow_ups = vec![crate::command::FollowUp { queue: target, task }];
    let verdict = LeaseVerdict::AckThen { result: bytes::Bytes::new(), follow_ups };

    // No leader hands the follow-ups over, as if their queue were full.
    let mut next_ack = || {
        run(ClusterVersion::SECOND, &push);
        let (CommandOutcome::Leased(leased), totals) = run(ClusterVersion::SECOND, &lease) else {
            panic!("a lease")
        };
        let (id, token) = (leased.picks[0].id, leased.picks[0].token);
        let ack = Command::Settle(vec![Settlement::new(id, token, verdict.clone())]);
        if totals.outgoing_bytes >= z4_types::limits::OUTGOING_BYTES_MAX {
            return Some((id, ack));
        }
        run(ClusterVersion::SECOND, &ack);
        None
    };
    let (id, ack) = (0..300).find_map(|_| next_ack()).expect("the limit is reached");
    let (_, before) = run(ClusterVersion::THIRD, &Command::Advance { limit: 1 });

    let refused = CommandOutcome::Settled(vec![Err(CommandRefusal::FollowUpsBackedUp(id))]);
    assert_eq!(run(ClusterVersion::THIRD, &ack), (refused, before));
}

#[test]
fn a_page_ends_early_when_its_bytes_are_in_metadata() {
    let mut rows = MemoryStore::default();
    let mut machine = TaskMachine::open(&rows).expect("an empty shard opens");
    let queue = QueueName::new("labels").expect("a valid name");
    let tasks = (0..300).map(|_| NewTask {
        payload: "x".into(),
        metadata: vec![("k".into(), "v".repeat(15_000))],
        ..NewTask::default()
    });
    let mut entry = EntryBuilder::new(Millis(1_000));
    entry.push(&Command::Create { queue: queue.clone(), request: None, tasks: tasks.collect() });
    machine.apply(&mut rows, &entry.finish()).expect("storage does not fail");
    let (mut after, mut seen) = (None, 0);
    loop {
        let page = list(&rows, &queue, ListFilter::default(), after.as_ref(), 1_000).expect("reads");
        let bytes: usize = page.tasks.iter().map(|task| task.payload.len() + task.metadata[0].1.len()).sum();
        assert!((1..=2 << 20).contains(&bytes), "{bytes}");
        seen += page.tasks.len();
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(seen, 300);
}

/// Counts the rows that are read from a store.
struct Counted(MemoryStore, Cell<usize>);

impl RowReader for Counted {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.1.update(|rows| rows + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.update(|rows| rows + 1);
            visit(key, value)
        })
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        self.1.update(|rows| rows + keys.len());
        self.0.get_many(keys, found)
    }
}

#[test]
fn listing_a_queue_with_groups_reads_few_rows_however_many_tasks_have_the_same_time() {
    let mut rows = MemoryStore::default();
    let mut machine = TaskMachine::open(&rows).expect("an empty shard opens");
    let [few, many] = ["few", "many"].map(|name| QueueName::new(name).expect("a valid name"));
    let task = NewTask { group: Some("g".into()), ..NewTask::default() };
    let mut entry = EntryBuilder::new(Millis(1_000));
    for (queue, count) in [(&few, 1), (&many, 1_000), (&few, 1)] {
        entry.push(&Command::Create {
            queue: queue.clone(),
            request: None,
            tasks: vec![task.clone(); count],
        });
    }
    machine.apply(&mut rows, &entry.finish()).expect("storage does not fail");
    let rows = Counted(rows, Cell::new(0));
    for (queue, listed) in [(few, 2), (many, 5)] {
        assert_eq!(list(&rows, &queue, ListFilter::default(), None, 5).expect("reads").tasks.len(), listed);
        let read = rows.1.take();
        assert!(read < 200, "{read} rows were read for {listed} tasks");
    }
}

impl RowStore for Counted {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.delete(key);
    }
}

#[test]
fn commands_on_many_tasks_that_wait_for_many_do_not_read_each_pair() {
    let mut rows = Counted(MemoryStore::default(), Cell::new(0));
    let mut machine = TaskMachine::open(&rows).expect("an empty shard opens");
    let mut run = |command: Command| {
        let mut entry = EntryBuilder::new(Millis(1_000));
        entry.push(&command);
        let outcome = machine.apply(&mut rows, &entry.finish()).expect("storage does not fail").remove(0);
        let read = rows.1.take();
        assert!(read < 1_000, "{read} rows were read for 100 tasks");
        outcome
    };

    let mut ids = Vec::new();
    for _ in 0..2 {
        let queue = QueueName::new("steps").expect("a valid name");
        let tasks = vec![NewTask { after: ids, ..NewTask::default() }; 100];
        let CommandOutcome::Created(made) = run(Command::Create { queue, request: None, tasks }) else {
            panic!("a create")
        };
        ids = made.into_iter().map(|made| made.expect("is created").id).collect();
    }
    run(Command::RunNow(ids.into_iter().map(|id| TargetTask::id(id, None)).collect()));
}

#[test]
fn an_imported_task_has_a_delivery_for_each_failure() {
    let id = z4_types::TaskId(1).to_string();
    let line = crate::ExportedTask { id, state: "waiting".into(), failures: 2, ..Default::default() };
    let (_, past) = line.into_task(z4_types::Millis(0)).expect("is valid");
    assert_eq!((past.deliveries, past.failures), (2, 2));
}

#[test]
fn an_unsent_lease_keeps_a_delivery_for_each_failure_when_the_count_is_saturated() {
    let queue = QueueName::new("mail").expect("a valid name");
    let id = z4_types::TaskId(1).to_string();
    let line = crate::ExportedTask { id, state: "waiting".into(), failures: u32::MAX, ..Default::default() };
    let tasks = vec![line.into_task(Millis(0)).expect("is valid")];
    let import = ImportTasks { queue: queue.clone(), tasks, standings: [].into() };

    for (version, expected) in [(ClusterVersion::SECOND, u32::MAX - 1), (ClusterVersion::THIRD, u32::MAX)] {
        let mut rows = MemoryStore::default();
        let mut machine = TaskMachine::open(&rows).expect("an empty shard opens");
        let mut run = |command| {
            let mut entry = EntryBuilder::new(Millis(1_000)).with_version(version);
            entry.push(&command);
            machine.apply(&mut rows, &entry.finish()).expect("applies").remove(0)
        };

        run(Command::Import(Box::new(import.clone())));
        let CommandOutcome::Leased(leased) = run(super::moving::lease(&queue)) else { panic!("a lease") };
        let pick = leased.picks[0];
        run(Command::Settle(vec![Settlement::new(pick.id, pick.token, LeaseVerdict::Unsent)]));

        let task = crate::get(&rows, pick.id).expect("reads").expect("exists");
        assert_eq!((task.deliveries, task.failures), (expected, u32::MAX));
    }
}
