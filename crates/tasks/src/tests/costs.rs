//! Budgets for the work of a task, as counts. Unlike times, they are the same on every machine, so a change of a few
//! percent fails a test.
//!
//! If a change makes tasks cheaper, lower their budget. If it makes them more expensive, say why in its commit.
//! `cargo test -p z4-tasks --lib costs -- --nocapture` prints the counts.
//!
//! # Not here
//! - Commits: `task-shard/src/shard/tests/commits.rs`. Commands that become expensive: `random/ballast.rs`.
//! - The work of the doors, the log and checkpoints: `z4-bench shapes`.

use std::assert_matches;

use z4_env::{Rng as _, SeededRng};
use z4_types::{ClusterVersion, DurationMs, Millis, Priority, QueueName, RequestId, ShardTime, TaskId};

use super::counting::{CountingReplica, RowCounts};
use crate::command::{
    Command, DueTime, LeaseVerdict, NewTask, OnKeyConflict, SetMode, SetQueue, Settlement, UniqueKey,
};
use crate::outcome::{CommandOutcome, LeasedTask};
use crate::{LeaseOwner, Policies, QueueSettings, Retention, RowReader as _, SettingsPatch, hydrate};

const HOUR: DurationMs = DurationMs::from_secs(3_600);
const DAY: DurationMs = DurationMs::from_secs(86_400);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskShape {
    /// Only a payload.
    Bare,
    /// The same, but pushed, leased and acked one at a time.
    Single,
    /// Due an hour after its push.
    Timer,
    /// Fails once.
    Retried,
    /// A timer with a key that is cancelled before it is due.
    Cancelled,
    /// Three labels, a random key and request id, one of 10,000 groups, one of ten priorities, and its own `keep`.
    Full,
    /// The same, but kept by its queue's retention.
    FullRetained,
}

/// What a task may cost on a leader: row writes, reads, scanned rows with tombstones, and allocations. A follower reads
/// one row less, because it doesn't deliver the body.
type TaskBudget = [f64; 4];

/// The budgets from push to ack, and for deleting what is left of the task afterwards.
const BUDGETS: [(TaskShape, TaskBudget, TaskBudget); 7] = [
    (TaskShape::Bare, [6.25, 2.1, 1.05, 6.0], [2.05, 0.05, 0.05, 0.25]),
    (TaskShape::Single, [17.05, 5.05, 2.05, 50.0], [3.05, 1.05, 1.05, 9.0]),
    (TaskShape::Timer, [8.25, 2.1, 1.05, 6.2], [2.05, 0.05, 0.05, 0.25]),
    (TaskShape::Retried, [17.5, 10.2, 2.05, 23.0], [3.05, 0.05, 0.05, 0.3]),
    (TaskShape::Cancelled, [8.1, 5.1, 1.05, 8.5], [4.05, 0.05, 2.05, 0.45]),
    (TaskShape::Full, [14.3, 6.1, 1.05, 23.5], [5.6, 3.6, 1.1, 2.3]),
    (TaskShape::FullRetained, [14.3, 6.1, 1.05, 22.5], [5.6, 0.6, 2.05, 1.2]),
];

/// One queue on a leader.
struct CountedWorkload {
    replica: CountingReplica,
    queue: QueueName,
    now: Millis,
    rng: SeededRng,
    allocations: u64,
}

impl CountedWorkload {
    fn new(version: ClusterVersion) -> Self {
        let mut workload = Self {
            replica: CountingReplica::new(version),
            queue: QueueName::new("mail").expect("is valid"),
            now: Millis(1_800_000_000_000),
            rng: SeededRng::new(4),
            allocations: 0,
        };
        workload.run(&Command::SetPolicies(Policies {
            version: 1,
            recent_bytes: 16 << 20,
            ..Policies::default()
        }));
        workload
    }

    /// Applies a command in an entry of its own, and reads the bodies of the tasks that it has leased.
    fn run(&mut self, command: &Command) -> CommandOutcome {
        self.now = self.now + DurationMs(1);
        let entry = self.replica.entry(ShardTime::from(self.now), command);
        let mut outcomes = Vec::new();
        let measured = allocation_counter::measure(|| {
            outcomes = self.replica.apply(&entry, std::slice::from_ref(&self.queue));
            if let [CommandOutcome::Leased(leased)] = &outcomes[..] {
                hydrate(&self.replica.rows, &leased.picks).expect("reads");
            }
        });
        self.allocations += measured.count_total;
        outcomes.remove(0)
    }

    fn set_queue(&mut self, set: QueueSettings) {
        let patch = SettingsPatch { set, ..SettingsPatch::default() };
        let set = SetQueue { queue: self.queue.clone(), mode: SetMode::Upsert, etag: None, patch };
        assert_matches!(self.run(&Command::SetQueue(Box::new(set))), CommandOutcome::QueueSet(Ok(_)));
    }

    fn push(&mut self, tasks: Vec<NewTask>) -> Vec<TaskId> {
        let create = Command::Create { queue: self.queue.clone(), request: None, tasks };
        let CommandOutcome::Created(made) = self.run(&create) else { panic!("a create") };
        made.into_iter().map(|made| made.expect("is created").id).collect()
    }

    fn lease(&mut self, max: usize) -> Vec<LeasedTask> {
        let lease = Command::Lease {
            queue: self.queue.clone(),
            consumer: "worker-1".into(),
            owner: LeaseOwner(1),
            is_managed: false,
            in_runs: false,
            filter: Default::default(),
            max: max as u32,
            max_bytes: u64::MAX,
            ttl: DurationMs::from_secs(30),
        };
        let CommandOutcome::Leased(leased) = self.run(&lease) else { panic!("a lease") };
        leased.picks
    }

    fn settle(&mut self, tasks: &[LeasedTask], verdict: &LeaseVerdict) {
        let settlements = tasks.iter().map(|task| Settlement::new(task.id, task.token, verdict.clone()));
        let CommandOutcome::Settled(results) = self.run(&Command::Settle(settlements.collect())) else {
            panic!("a settlement")
        };
        assert!(results.iter().all(Result::is_ok));
    }

    /// Leases and settles all tasks that are due.
    fn drain(&mut self, batch: usize, verdict: &LeaseVerdict) {
        while let leased @ [_, ..] = &self.lease(batch)[..] {
            self.settle(leased, verdict);
        }
    }

    fn key(&mut self) -> Option<Box<UniqueKey>> {
        let name = format!("{:016x}{:016x}", self.rng.next_u64(), self.rng.next_u64());
        Some(Box::new(UniqueKey { name, ..UniqueKey::default() }))
    }

    fn task(&mut self, shape: TaskShape) -> NewTask {
        let bare = NewTask { payload: vec![7; 200].into(), ..NewTask::default() };
        let due = DueTime::After(HOUR);
        match shape {
            TaskShape::Bare | TaskShape::Single | TaskShape::Retried => bare,
            TaskShape::Timer => NewTask { due, ..bare },
            TaskShape::Cancelled => NewTask { due, key: self.key(), ..bare },
            TaskShape::Full | TaskShape::FullRetained => NewTask {
                metadata: ["customer", "region", "source"].map(|name| (name.into(), "a value".into())).into(),
                key: self.key(),
                request: Some(RequestId(u128::from(self.rng.next_u64()) << 64)),
                group: Some(format!("tenant-{}", self.rng.below(10_000))),
                priority: Some(Priority(self.rng.below(10) as u8)),
                keep: (shape == TaskShape::Full).then_some(DAY),
                ..bare
            },
        }
    }

    /// Returns the average cost of each of the `tasks` that `work` handles.
    fn measure(&mut self, tasks: usize, work: impl FnOnce(&mut Self)) -> TaskBudget {
        let (before, allocations) = (self.replica.counts(), self.allocations);
        work(self);
        let RowCounts { writes, reads, scanned, tombstones } = self.replica.counts() - before;
        [writes, reads, scanned + tombstones, self.allocations - allocations]
            .map(|count| count as f64 / tasks as f64)
    }

    fn rows_with(&self, letter: u8) -> usize {
        let mut rows = 0;
        let mut count = |_: &[u8], _: &[u8]| {
            rows += 1;
            true
        };
        self.replica.rows.scan(&[letter], Some(&[letter + 1]), &mut count).expect("reads");
        rows
    }
}

/// Returns what a task costs until it has finished, and afterwards. The backlog reaches the base before it is drained.
fn life_of(shape: TaskShape, version: ClusterVersion) -> (TaskBudget, TaskBudget) {
    let (tasks, batch) = match shape {
        TaskShape::Single => (1_000, 1),
        TaskShape::Full | TaskShape::FullRetained => (12_000, 100),
        _ => (5_000, 100),
    };
    let mut workload = CountedWorkload::new(version);
    if shape == TaskShape::FullRetained {
        let retention = Some(Retention { age: DAY, count: None });
        workload.set_queue(QueueSettings { retention, ..QueueSettings::default() });
    }

    let open = workload.measure(tasks, |workload| {
        let mut ids = Vec::new();
        for _ in 0..tasks / batch {
            let tasks = (0..batch).map(|_| workload.task(shape)).collect();
            ids.extend(workload.push(tasks));
        }
        workload.replica.checkpoint();

        match shape {
            TaskShape::Cancelled => {
                ids.chunks(batch).for_each(|ids| drop(workload.run(&Command::Cancel(ids.into()))))
            }
            TaskShape::Retried => {
                let nack =
                    LeaseVerdict::Nack { delay: Some(HOUR), slow_group: None, reason: "timeout".into() };
                workload.drain(batch, &nack);
            }
            _ => {}
        }
        if matches!(shape, TaskShape::Timer | TaskShape::Retried) {
            workload.now = workload.now + HOUR;
        }
        workload.drain(batch, &LeaseVerdict::Ack);
    });
    assert_eq!(workload.replica.machine.totals().backlog(), 0);

    workload.replica.checkpoint();
    let later = workload.measure(tasks, |workload| {
        workload.now = workload.now + DAY + DAY;
        while workload.replica.machine.next_deadline(&workload.replica.rows).expect("reads").is_some() {
            workload.run(&Command::Advance { limit: 1_000 });
        }
    });
    assert_eq!(b"BDEFGHKLPSTXdfu".map(|letter| workload.rows_with(letter)), [0; 15], "nothing is left");
    (open, later)
}

#[test]
fn each_task_shape_stays_within_its_budget() {
    println!("{:<14} {:<8} writes  reads scanned allocations", "shape", "phase");
    let mut wrong = Vec::new();
    for (shape, open_budget, later_budget) in BUDGETS {
        let (open, later) = life_of(shape, ClusterVersion::NEWEST);
        for (phase, costs, budget) in [("to ack", open, open_budget), ("later", later, later_budget)] {
            let [writes, reads, scanned, allocations] = costs;
            let name = format!("{shape:?}");
            println!("{name:<14} {phase:<8} {writes:>6.2} {reads:>6.2} {scanned:>7.2} {allocations:>11.2}");

            // A budget that is too generous would hide the next regression.
            let fits = |(cost, limit): (f64, f64)| cost <= limit && limit <= cost * 1.15 + 0.1;
            if !costs.into_iter().zip(budget).all(fits) {
                wrong.push(format!("{name}, {phase}: costs {costs:.2?}, but the budget is {budget:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_full_task_needs_a_third_fewer_writes_than_in_the_previous_cluster_version() {
    let [before, now] =
        [ClusterVersion::SECOND, ClusterVersion::THIRD].map(|version| life_of(TaskShape::Full, version).0);
    println!("version 2: {before:.2?}\nversion 3: {now:.2?}");
    assert!(now[0] * 3.0 <= before[0] * 2.0);
}

/// Each of these leaves a long run of tombstones in the indexes of a queue.
#[derive(Debug, Clone, Copy)]
enum ChurnPattern {
    CancelledTimers,
    CancelledTimersOfAGroup,
    CancelledTimersWithTtl,
    Debounces,
}

impl ChurnPattern {
    fn leave_tombstones(self, workload: &mut CountedWorkload) {
        let timer = |number: u64| {
            let due = DueTime::After(DurationMs(number * 7_919 % HOUR.0 + 60_000));
            let task = NewTask { due, ..NewTask::default() };
            match self {
                Self::CancelledTimers => task,
                Self::CancelledTimersOfAGroup => NewTask { group: Some("g".into()), ..task },
                Self::CancelledTimersWithTtl => NewTask { ttl: Some(DAY), ..task },
                Self::Debounces => {
                    let key = UniqueKey {
                        name: number.to_string(),
                        on_conflict: OnKeyConflict::Debounce,
                        ..Default::default()
                    };
                    NewTask { key: Some(Box::new(key)), ..task }
                }
            }
        };
        let ids = workload.push((0..5_000).map(timer).collect());
        workload.replica.checkpoint();

        if let Self::Debounces = self {
            workload.push(
                (0..5_000).map(|number| NewTask { due: DueTime::After(DAY), ..timer(number) }).collect(),
            );
        } else {
            workload.run(&Command::Cancel(ids));
        }
    }
}

#[test]
fn the_tombstones_of_cancelled_timers_do_not_slow_down_other_tasks() {
    const TASKS: usize = 200;

    for churn in [
        ChurnPattern::CancelledTimers,
        ChurnPattern::CancelledTimersOfAGroup,
        ChurnPattern::CancelledTimersWithTtl,
        ChurnPattern::Debounces,
    ] {
        // The tombstones are in memory or in the base, and the present is before them or among them.
        for (is_in_base, wait) in [(false, 0), (false, HOUR.0 / 2), (true, 0), (true, HOUR.0 / 2)] {
            let mut workload = CountedWorkload::new(ClusterVersion::NEWEST);
            let group = matches!(churn, ChurnPattern::CancelledTimersOfAGroup).then(|| "g".to_owned());
            let task = NewTask { group, ttl: Some(HOUR), ..NewTask::default() };
            workload.push(vec![NewTask {
                due: DueTime::After(DAY),
                ttl: Some(DurationMs(2 * DAY.0)),
                ..task.clone()
            }]);
            churn.leave_tombstones(&mut workload);
            if is_in_base {
                workload.replica.checkpoint();
            }
            workload.now = workload.now + DurationMs(wait);

            // New reminders land among the tombstones, and are cancelled too.
            let cycle = |workload: &mut CountedWorkload| {
                let due = DueTime::After(DurationMs(1_000 + workload.rng.below(HOUR.0 / 2)));
                let ids = workload.push(vec![task.clone(), NewTask { due, ..task.clone() }]);
                workload.drain(10, &LeaseVerdict::Ack);
                workload.run(&Command::Cancel(vec![ids[1]]));
            };
            cycle(&mut workload);
            let [_, _, scanned, _] =
                workload.measure(TASKS, |workload| (0..TASKS).for_each(|_| cycle(workload)));
            println!(
                "{churn:?}, in the base: {is_in_base}, after {wait} ms: {scanned:.1} rows and tombstones"
            );
            assert!(scanned < 100.0, "{churn:?}: each task scans {scanned} rows and tombstones");
        }
    }
}
