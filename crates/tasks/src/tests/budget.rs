//! Short commands on large tasks do a limited amount of work in each entry, and get everything done in several.
//!
//! Every entry runs on two replicas: one that stays open, and one with a cold disk that is reopened each time.

use std::assert_matches;

use z4_types::limits::{AFTER_TASKS_MAX, BATCH_TASKS_MAX, LEASE_TASKS_MAX, SETTLE_BATCH_MAX};
use z4_types::{
    BucketId, ClusterVersion, DurationMs, LeaseToken, Millis, QueueName, RequestId, TaskId, TaskStates,
    labels,
};

use super::cold::Cold;
use crate::command::{
    Command, EraseTasks, ErasureTarget, ImportTasks, LeaseVerdict, NewTask, OnKeyConflict, PurgeQueue,
    SetMode, SetQueue, Settlement, TargetTask, UniqueKey,
};
use crate::containment::meter::MeteredStore;
use crate::outcome::{CommandOutcome, CommandRefusal, LeasedTask};
use crate::{
    BatchCommand, DependencyLinkCommand, DependencyLinkResult, DependencyNotice, DependencyStatus,
    EntryBuilder, HandOverOffer, HandOverSource, LeaseOwner, ListFilter, MemoryStore, OpenBatch, Policies,
    QueueSettings, RowReader, ScanPosition, SettingsPatch, SourceRowId, TaskMachine, TaskScan, batch_part,
    export, list, list_newest,
};

const MIB: u64 = 1 << 20;
/// Ending this many large tasks takes more than one budget.
const MANY: usize = 50;
const ADVANCE: Command = Command::Advance { limit: 2_000 };

struct Replicas {
    machine: TaskMachine,
    rows: MemoryStore,
    cold: Cold,
    version: ClusterVersion,
    now: Millis,
    /// All work of the last entry, including what was free.
    work: u64,
}

impl Replicas {
    fn new() -> Self {
        let rows = MemoryStore::new();
        let machine = TaskMachine::open(&rows).expect("is empty");
        Self {
            machine,
            rows,
            cold: Cold::default(),
            version: ClusterVersion::THIRD,
            now: Millis(1_000),
            work: 0,
        }
    }

    fn apply(&mut self, commands: &[Command]) -> Vec<CommandOutcome> {
        let mut entry = EntryBuilder::new(self.now).with_version(self.version);
        for command in commands {
            entry.push(command);
        }
        let entry = entry.finish();

        let mut rows = MeteredStore::new(&mut self.rows);
        let outcomes = self.machine.apply(&mut rows, &entry).expect("applies");
        self.work = rows.work();
        self.machine.check(&self.rows).expect("is consistent");

        let mut reopened = TaskMachine::open(&self.cold).expect("opens");
        assert_eq!(reopened.apply(&mut self.cold, &entry).expect("applies"), outcomes);
        assert_eq!(reopened.entry_excess, self.machine.entry_excess);
        assert!(self.cold.rows.rows() == self.rows.rows(), "the replicas differ");
        outcomes
    }

    fn run(&mut self, command: Command) -> CommandOutcome {
        self.apply(&[command]).remove(0)
    }

    fn push(&mut self, name: &str, tasks: impl IntoIterator<Item = NewTask>) -> Vec<TaskId> {
        let CommandOutcome::Created(made) = self.run(create(name, tasks)) else { panic!("a create") };
        made.into_iter().map(|made| made.expect("is created").id).collect()
    }

    fn lease(&mut self) -> Vec<LeasedTask> {
        let CommandOutcome::Leased(leased) = self.run(lease()) else { panic!("a lease") };
        leased.picks
    }

    /// Repeats a command until no task is open. Each entry must end some of them, and the first one not all.
    #[track_caller]
    fn drain(&mut self, command: &Command) {
        let mut entries = 0;
        while let before @ 1.. = self.machine.totals().backlog() {
            self.run(command.clone());
            assert!(self.machine.totals().backlog() < before, "no progress");
            assert!(self.work < 140 * MIB, "{}", self.work);
            entries += 1;
        }
        assert!(entries > 1, "one entry has done everything");
    }
}

fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("is valid")
}

fn create(name: &str, tasks: impl IntoIterator<Item = NewTask>) -> Command {
    Command::Create { queue: queue(name), request: None, tasks: Vec::from_iter(tasks) }
}

fn lease() -> Command {
    Command::Lease {
        queue: queue("a"),
        consumer: String::new(),
        owner: LeaseOwner::NONE,
        is_managed: false,
        in_runs: false,
        filter: Default::default(),
        max: LEASE_TASKS_MAX,
        max_bytes: u64::MAX,
        ttl: DurationMs(1_000),
    }
}

fn keyed(number: usize, on_conflict: OnKeyConflict) -> NewTask {
    let key = UniqueKey { name: number.to_string(), on_conflict, ..UniqueKey::default() };
    NewTask { key: Some(Box::new(key)), group: Some("g".into()), ..NewTask::default() }
}

/// Returns tasks of 1 MiB with the keys 0, 1 and so on.
fn large(count: usize) -> impl Iterator<Item = NewTask> {
    let payload = bytes::Bytes::from(vec![0; MIB as usize]);
    (0..count).map(move |number| NewTask { payload: payload.clone(), ..keyed(number, OnKeyConflict::Fail) })
}

fn run_now(id: TaskId, times: usize) -> Command {
    Command::RunNow(vec![TargetTask::id(id, None); times])
}

/// Returns how many elements were handled. All others must come after them.
#[track_caller]
fn handled<T>(results: &[Result<T, CommandRefusal>]) -> usize {
    let is_over = |result: &Result<T, CommandRefusal>| matches!(result, Err(CommandRefusal::OverBudget));
    let count = results.iter().position(is_over).unwrap_or(results.len());
    assert!(results[count..].iter().all(is_over), "an element has overtaken another");
    count
}

#[test]
fn keeping_a_large_task_does_not_read_it() {
    for version in [ClusterVersion::SECOND, ClusterVersion::THIRD] {
        let mut shard = Replicas { version, ..Replicas::new() };
        let metadata = vec![("z4.data.x".to_owned(), "é".repeat(700_000))];
        let id = shard.push("a", [NewTask { metadata, ..keyed(0, OnKeyConflict::Fail) }])[0];

        assert_eq!(
            shard.push("a", vec![keyed(0, OnKeyConflict::Keep); BATCH_TASKS_MAX]),
            vec![id; BATCH_TASKS_MAX]
        );
        assert!(shard.work < 32 * MIB, "{}", shard.work);
    }
}

/// Replicas of all releases must stop at the same element, so other numbers need a new cluster version.
#[test]
fn a_list_that_repeats_a_large_task_stops_from_the_third_version_on() {
    for (version, expected) in [(ClusterVersion::SECOND, [500; 3]), (ClusterVersion::THIRD, [65, 132, 132])] {
        let mut shard = Replicas { version, ..Replicas::new() };
        let id = shard.push("a", large(1))[0];
        let commands = [
            run_now(id, 500),
            Command::Settle(vec![Settlement::new(id, LeaseToken(7), LeaseVerdict::Ack); 500]),
            Command::CancelIf(vec![TargetTask::id(id, Some(7)); 500]),
        ];
        let counts = commands.map(|command| match shard.run(command) {
            CommandOutcome::MadeDue(results) => handled(&results),
            CommandOutcome::Settled(results) => handled(&results),
            CommandOutcome::Cancelled(results) => handled(&results),
            other => panic!("{other:?}"),
        });
        assert_eq!(counts, expected);
    }
}

#[test]
fn many_commands_share_a_budget_and_leave_leases_and_other_buckets_alone() {
    let mut shard = Replicas::new();
    let after = shard.push("a", large(1));
    let mut commands = vec![create("a", [NewTask { after, ..NewTask::default() }]); 500];
    commands.extend([create("b", large(8)), lease()]);

    let outcomes = shard.apply(&commands);
    let [.., CommandOutcome::OverBudget, CommandOutcome::Created(made), CommandOutcome::Leased(leased)] =
        &outcomes[..]
    else {
        panic!("the last push to `a` was not refused")
    };
    assert_eq!((handled(made), leased.picks.len()), (8, 1));
    let created = outcomes[..500].iter().filter(|outcome| **outcome != CommandOutcome::OverBudget).count();
    assert_eq!(shard.machine.totals().blocked, created as u64);
}

#[test]
fn many_buckets_do_not_multiply_the_budget() {
    let mut shard = Replicas::new();
    let mut commands =
        Vec::from_iter((0..20).map(|number| run_now(shard.push(&format!("q{number}"), large(1))[0], 100)));
    commands.push(create("b", vec![NewTask::default(); 2_000]));

    let Some(CommandOutcome::Created(made)) = shard.apply(&commands).pop() else { panic!("a create") };
    assert_eq!(handled(&made), 2_000);
    assert!(shard.work < 320 * MIB, "{}", shard.work);
}

#[test]
fn the_largest_ordinary_commands_have_next_to_no_excess() {
    let mut shard = Replicas::new();
    shard.run(Command::SetPolicies(Policies { recent_bytes: 64 * MIB, ..Policies::default() }));
    let task = |number| NewTask {
        payload: vec![0; 1_000].into(),
        request: Some(RequestId(number as u128)),
        ttl: Some(DurationMs(60_000)),
        ..keyed(number, OnKeyConflict::Fail)
    };
    let after = shard.push("a", (0..SETTLE_BATCH_MAX.max(AFTER_TASKS_MAX)).map(task));
    assert_eq!(shard.machine.entry_excess, 0);
    shard.push("a", [NewTask { after, ..NewTask::default() }]);
    assert_eq!(shard.machine.entry_excess, 0);

    let mut acks = Vec::new();
    for outcome in shard.apply(&vec![lease(); 10]) {
        let CommandOutcome::Leased(leased) = outcome else { panic!("a lease") };
        acks.extend(leased.picks.iter().map(|pick| Settlement::new(pick.id, pick.token, LeaseVerdict::Ack)));
    }
    shard.run(Command::Settle(acks));
    assert_eq!(shard.machine.totals().acked, SETTLE_BATCH_MAX as u64);
    assert!(shard.machine.entry_excess < MIB, "{}", shard.machine.entry_excess);
}

#[test]
fn a_repeated_push_continues_where_it_has_stopped() {
    for policy in [OnKeyConflict::Replace, OnKeyConflict::Debounce, OnKeyConflict::Coalesce] {
        let mut shard = Replicas::new();
        shard.push("a", large(MANY));
        let tasks = (0..MANY).map(|number| keyed(number, policy)).collect();
        let push = Command::Create { queue: queue("a"), request: Some(RequestId(1)), tasks };

        let CommandOutcome::Created(first) = shard.run(push.clone()) else { panic!("a create") };
        let done = handled(&first);
        assert!(done < MANY);
        assert_eq!(shard.machine.totals().bytes, (MANY - done) as u64 * MIB);

        let CommandOutcome::Created(second) = shard.run(push) else { panic!("a create") };
        assert!(first.iter().flatten().zip(second.iter().flatten()).all(|(one, other)| one.id == other.id));
        assert_eq!((shard.machine.totals().waiting, shard.machine.totals().bytes), (MANY as u64, 0));
    }
}

#[test]
fn predecessors_that_exceed_a_budget_are_read_once_for_a_whole_push() {
    let mut shard = Replicas::new();
    let after = shard.push("a", large(3 * MANY));
    let mut tasks = vec![NewTask { after, ..NewTask::default() }; 10];
    tasks[0].after = shard.push("a", [NewTask::default()]);

    let outcomes = shard.apply(&[create("a", tasks), create("a", [])]);
    let [CommandOutcome::Created(made), CommandOutcome::OverBudget] = &outcomes[..] else {
        panic!("{outcomes:?}")
    };
    assert_eq!(handled(made), 10);
}

#[test]
fn the_rest_of_an_offer_waits_instead_of_dying() {
    let mut shard = Replicas::new();
    shard.push("a", large(MANY));
    let row = |number| (SourceRowId { number: number as u64, tag: 0 }, keyed(number, OnKeyConflict::Replace));
    let source = HandOverSource::Bucket(BucketId::of_name("b"));
    let offer = HandOverOffer { source, version: 0, queue: queue("a"), rows: (0..MANY).map(row).collect() };

    let CommandOutcome::Taken(taken) = shard.run(Command::Offer(Box::new(offer))) else { panic!("an offer") };
    assert_eq!(taken.obstacle, Some(CommandRefusal::OverBudget));
    let totals = shard.machine.totals();
    assert_eq!((totals.cancelled, totals.dead), (taken.receipt.rows.len() as u64, 0));
}

#[test]
fn imports_and_links_stop_early() {
    let mut shard = Replicas::new();
    let id = shard.push("a", large(1))[0];
    let line = export(&shard.rows, &queue("a"), None).expect("reads").remove(0);
    let (_, past) = line.into_task(shard.now).expect("is valid");
    let tasks = vec![(NewTask::default(), past); 500];
    let import = ImportTasks { queue: queue("a"), standings: [].into(), tasks };

    let CommandOutcome::Created(made) = shard.run(Command::Import(Box::new(import))) else {
        panic!("an import")
    };
    assert_eq!((handled(&made), made.len()), (132, 500));

    shard.run(Command::Link(DependencyLinkCommand::Link(BucketId::of_name("b"), vec![id; 500])));
    assert_eq!(shard.machine.totals().awaited, 132);
}

#[test]
fn a_purge_returns_a_cursor_for_the_rest() {
    let mut shard = Replicas::new();
    shard.push("a", large(MANY));
    let before = shard.machine.next_id(&queue("a"));
    let purge = |after| {
        Command::Purge(PurgeQueue { queue: queue("a"), states: TaskStates::ALL, before, limit: 1_000, after })
    };

    let CommandOutcome::Purged(Ok(first)) = shard.run(purge(None)) else { panic!("a purge") };
    assert!(first.next.is_some());
    let CommandOutcome::Purged(Ok(second)) = shard.run(purge(first.next)) else { panic!("a purge") };
    assert_eq!((first.count + second.count, second.next), (MANY as u32, None));
}

#[test]
fn tasks_expire_in_several_entries() {
    for command in [ADVANCE, lease()] {
        let mut shard = Replicas::new();
        shard.push("a", large(MANY).map(|task| NewTask { ttl: Some(DurationMs(1)), ..task }));
        shard.now = Millis(5_000);
        shard.drain(&command);
    }
}

#[test]
fn leases_end_in_several_entries_and_leave_room_for_commands() {
    let mut shard = Replicas::new();
    shard.push("a", large(3 * MANY).map(|task| NewTask { max_attempts: Some(1), ..task }));
    shard.lease();
    shard.now = Millis(5_000);

    let outcomes = shard.apply(&[ADVANCE, create("a", [])]);
    assert!(matches!(
        outcomes[..],
        [CommandOutcome::Advanced { more: true, .. }, CommandOutcome::Created(_)]
    ));
    shard.drain(&ADVANCE);
}

#[test]
fn a_lease_does_not_end_in_the_entry_that_refuses_its_renewal() {
    let mut shard = Replicas::new();
    shard.push("a", [NewTask::default()]);
    let pick = shard.lease()[0];
    let id = shard.push("a", large(1))[0];
    shard.now = Millis(5_000);

    let renew = Settlement::new(pick.id, pick.token, LeaseVerdict::Renew { ttl: DurationMs(1_000) });
    let outcomes = shard.apply(&[run_now(id, 500), Command::Settle(vec![renew]), ADVANCE]);
    assert_eq!(outcomes[1], CommandOutcome::Settled(vec![Err(CommandRefusal::OverBudget)]));
    assert_eq!(shard.machine.totals().leased, 1);
}

#[test]
fn followers_are_cancelled_in_several_entries() {
    let mut shard = Replicas::new();
    let after = shard.push("a", [NewTask::default()]);
    shard.push("a", large(2 * MANY).map(|task| NewTask { after: after.clone(), ..task }));
    shard.run(Command::Cancel(after));
    shard.drain(&ADVANCE);
}

#[test]
fn a_notice_is_handled_only_when_all_followers_know_it() {
    let mut shard = Replicas::new();
    let task = shard.push("b", [NewTask::default()])[0];
    let tasks = large(2 * MANY).map(|one| NewTask { after: vec![task], ..one }).collect();
    let standings = [(task, DependencyStatus::Open(5))].into();
    shard.run(Command::CreateLinked { standings, queue: queue("a"), request: None, tasks });

    let notice = DependencyNotice { task, to: BucketId::of_name("a"), link: 5, bound: 6, is_done: false };
    for handled in [vec![], vec![notice]] {
        let outcome = shard.run(Command::Link(DependencyLinkCommand::Notify(vec![notice])));
        assert_eq!(outcome, CommandOutcome::Linked(DependencyLinkResult::Handled(handled)));
    }
    assert_eq!(shard.machine.totals().blocked, 0);
}

#[test]
fn a_batch_is_cancelled_in_several_entries() {
    let mut shard = Replicas::new();
    let open = OpenBatch {
        queue: queue("a"),
        request: None,
        description: String::new(),
        on_success: None,
        on_end: None,
        tasks: Vec::new(),
        is_closed: false,
    };
    let CommandOutcome::BatchOpened(Ok(batch)) = shard.run(Command::OpenBatch(Box::new(open))) else {
        panic!("a batch")
    };
    let metadata = vec![(labels::BATCH.to_owned(), batch.to_string())];
    shard.push("a", large(MANY).map(|task| NewTask { metadata: metadata.clone(), ..task }));

    let bucket = batch.bucket();
    shard.drain(&Command::Batch(batch, BatchCommand::Sweep { bucket, number: 1, cancels: true }));
    let part = batch_part(&shard.rows, bucket, batch).expect("reads").expect("exists");
    assert_eq!((part.counts.cancelled, part.sweep_from), (MANY as u64, None));
}

#[test]
fn pages_of_large_tasks_with_a_group_end_early_and_miss_nothing() {
    let mut shard = Replicas::new();
    let mut ids = shard.push("a", large(2 * MANY));
    ids.extend(shard.push("a", vec![NewTask::default(); 5]));
    let rows = MeteredStore::new(&shard.rows);
    list(&rows, &queue("a"), ListFilter::OPEN, None, 1_000).expect("reads");
    assert!(rows.work() < 50 * MIB, "{}", rows.work());

    let scan = TaskScan::of(&rows, &queue("a")).expect("reads").expect("exists");
    let page =
        scan.first(ScanPosition::at(Millis(0))..ScanPosition::at(Millis::NEVER), 1_000).expect("reads");
    assert!(page.is_full);
    assert!(ids[..MANY].starts_with(&Vec::from_iter(page.tasks.iter().map(|task| task.id))));

    for read in [list, list_newest] {
        let mut listed = Vec::new();
        let mut after = None;
        while listed.is_empty() || after.is_some() {
            let page = read(&rows, &queue("a"), ListFilter::OPEN, after.as_ref(), 1_000).expect("reads");
            assert!(!page.tasks.is_empty());
            listed.extend(page.tasks.iter().map(|task| task.id));
            after = page.next;
        }
        assert_eq!(listed, ids);
        ids.reverse();
    }
}

#[test]
fn an_erasure_reads_a_long_event_stream_in_portions_before_it_deletes() {
    let mut shard = Replicas::new();
    let queue = QueueName::new("mail").expect("valid");
    let patch = SettingsPatch {
        set: QueueSettings { events: Some(20_000), ..QueueSettings::default() },
        ..SettingsPatch::default()
    };
    shard.run(Command::SetQueue(Box::new(SetQueue {
        queue: queue.clone(),
        mode: SetMode::Upsert,
        etag: None,
        patch,
    })));
    shard.push("mail", vec![NewTask::default(); 5_000]);
    let mut ids = shard.push("mail", vec![NewTask::default(); 5_000]).split_off(4_500);
    let key = Some(Box::new(UniqueKey { name: "secret".into(), ..UniqueKey::default() }));
    ids.extend(shard.push("mail", [NewTask { key, ..NewTask::default() }]));

    let mut erase =
        EraseTasks { queue, targets: ids.into_iter().map(ErasureTarget::Task).collect(), next_event: 0 };
    for expected in [0, 500, 1] {
        let CommandOutcome::Erased(Ok(progress)) = shard.run(Command::Erase(erase.clone())) else {
            panic!("an erasure")
        };
        assert_eq!(progress.erased, expected);
        erase.targets.drain(..progress.handled as usize);
        erase.next_event = progress.next_event;
    }
    assert!(shard.rows.rows().values().all(|value| !String::from_utf8_lossy(value).contains("secret")));
}

/// The record of a new queue is only written at the end of the entry.
#[test]
fn a_task_can_be_erased_in_the_entry_that_creates_its_queue() {
    for task in [NewTask::default(), keyed(1, OnKeyConflict::default())] {
        let id = Replicas::new().push("a", [task.clone()])[0];
        let erase = EraseTasks { queue: queue("a"), targets: vec![ErasureTarget::Task(id)], next_event: 0 };

        let mut replicas = Replicas::new();
        let outcomes = replicas.apply(&[create("a", [task]), Command::Erase(erase)]);
        assert_matches!(&outcomes[1], CommandOutcome::Erased(Ok(progress)) if progress.erased == 1);
        assert_eq!(crate::get(&replicas.rows, id).expect("reads"), None);
    }
}
