//! Compares the rows of the state machine with the tasks of the model.

use std::collections::BTreeMap;

use proptest::prelude::*;
use z4_types::{DurationMs, Millis, QueueName, ShardTime, TaskId, TaskState, TaskStates};

use super::steps::queue;
use super::{Model, State, Task};
use crate::command::Command;
use crate::tests::strict::StrictStore;
use crate::{
    EntryBuilder, LeaseOwner, ListFilter, ScanPosition, ScannedTask, TaskInfo, TaskMachine, TaskScan, by_key,
    get, list,
};

impl State {
    pub(super) fn name(self) -> TaskState {
        match self {
            Self::Waiting => TaskState::Waiting,
            Self::Blocked => TaskState::Blocked,
            Self::Leased { .. } => TaskState::Leased,
            Self::Dead => TaskState::Dead,
            Self::Finished { end, .. } => end,
        }
    }
}

/// Lists the tasks in small pages, with different filters, and compares the lists with the model.
fn compare_lists(
    model: &Model,
    tasks: &[&Task],
    store: &StrictStore,
    queue: &QueueName,
) -> Result<(), TestCaseError> {
    let now = Millis(model.now + 1);
    let of = |states| ListFilter { states, ..ListFilter::default() };
    let waiting = of(TaskStates::of(&[TaskState::Waiting]));
    let mut filters: Vec<ListFilter> = TaskState::ALL.map(|state| of(TaskStates::of(&[state]))).into();
    filters.extend([
        ListFilter { from: Some(Millis(100)), to: Some(Millis(900)), ..of(TaskStates::ALL) },
        ListFilter { tried_to: Some(now), ..waiting },
        ListFilter { tried_from: Some(now), ..waiting },
    ]);
    for filter in filters {
        let bounds = |from: Option<Millis>, to: Option<Millis>| {
            from.map_or(0, |from| from.0)..to.map_or(u64::MAX, |to| to.0)
        };
        let expected = tasks.iter().filter(|task| {
            filter.states.contains(task.state.name())
                && bounds(filter.from, filter.to).contains(&task.deliver_at)
                && (task.state != State::Waiting
                    || bounds(filter.tried_from, filter.tried_to).contains(&task.next_try()))
        });
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let page = list(store, queue, filter, after.as_ref(), 5).expect("reads");
            listed.extend(page.tasks.iter().map(|task| task.id));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        prop_assert_eq!(listed, expected.map(|task| task.id).collect::<Vec<_>>(), "{:?}", filter);
    }
    Ok(())
}

/// Compares scans in both directions with the list of all tasks.
fn compare_scans(all: &[TaskInfo], store: &StrictStore, queue: &QueueName) {
    let Some(middle) = all.get(all.len() / 2) else { return };
    let scan = TaskScan::of(store, queue).expect("reads").expect("the queue has tasks");
    let ids = |found: Vec<ScannedTask>| found.into_iter().map(|task| task.id);
    let (start, end) = (ScanPosition::at(Millis(0)), ScanPosition::at(Millis::NEVER));
    let later = scan.first(ScanPosition::after(middle.deliver_at, middle.id)..end, 3).expect("reads").tasks;
    assert!(ids(later).eq(all[all.len() / 2 + 1..].iter().take(3).map(|task| task.id)));
    let earlier =
        scan.last(start..ScanPosition::before(middle.deliver_at, middle.id), 3).expect("reads").tasks;
    assert!(ids(earlier).eq(all[..all.len() / 2].iter().rev().take(3).map(|task| task.id)));
    let found = scan.first(start..end, 1_000).expect("reads").tasks;
    assert_eq!(found.len(), all.len());
    let read = scan.read(&found, &[], |at, details| {
        let (found, info) = (found[at], &all[at]);
        assert_eq!(
            (found.id, found.state, found.deliver_at, found.next_try()),
            (info.id, info.state, info.deliver_at, info.next_try())
        );
        assert_eq!(
            (details.priority, details.failures, details.max_attempts, details.payload),
            (info.priority.0, info.failures, info.max_attempts, &info.payload[..])
        );
        assert_eq!(
            (details.lease_until, details.ended_at),
            (info.lease.as_ref().map(|lease| lease.until), info.ended_at)
        );
    });
    assert_eq!(read, Ok(all.len().min(TaskScan::READ_TASKS_MAX)));
    for pair in &middle.metadata {
        let mut matches = vec![false; all.len().min(TaskScan::READ_TASKS_MAX)];
        assert_eq!(scan.read(&found, &[(&pair.0, &pair.1)], |at, _| matches[at] = true), read);
        assert!(matches.iter().zip(all).all(|(matches, task)| *matches == task.metadata.contains(pair)));
    }
}

fn compare_due(
    model: &Model,
    machine: &TaskMachine,
    store: &StrictStore,
    queue: &QueueName,
) -> Result<(), TestCaseError> {
    let counts = machine.due(store, queue, Millis(model.now)).expect("reads");
    prop_assert_eq!(counts.is_some(), model.queues.contains_key(queue));
    let Some(counts) = counts else { return Ok(()) };
    let waiting = model.tasks.iter().filter(|task| task.queue == *queue && task.state == State::Waiting);
    let due: Vec<u64> = waiting.map(|task| task.place).collect();
    let up_to = |at: u64| due.iter().filter(|due| **due <= at).count() as u64;
    prop_assert_eq!(counts.due, up_to(model.now));
    prop_assert_eq!(
        counts.oldest_due.map(|at| at.0),
        due.iter().copied().filter(|at| *at <= model.now).min()
    );
    for (minutes, count) in [(1, counts.in_1_minute), (5, counts.in_5_minutes), (60, counts.in_60_minutes)] {
        let end_of_step = (model.now + minutes * 60_000) / 10_000 * 10_000 + 9_999;
        prop_assert_eq!(count, up_to(end_of_step) - counts.due);
    }
    let periods = crate::ForecastPeriods::new(Millis(model.now) - DurationMs(10_000), DurationMs(10_000), 3);
    let coming = crate::coming_due(store, queue, periods, Millis(model.now)).expect("reads").expect("exists");
    let before = |period| {
        due.iter().filter(|at| (model.now + 1..periods.start_of(period).0).contains(at)).count() as u64
    };
    prop_assert_eq!(coming.periods, [0, 1, 2].map(|period| before(period + 1) - before(period)));
    prop_assert_eq!((coming.due, coming.later), (counts.due, due.len() as u64 - counts.due - before(3)));
    Ok(())
}

/// Checks `next_due`: a consumer can lease a task at the time that it returns, and not before.
fn serves_when_it_says(
    store: &StrictStore,
    queue: &QueueName,
    now: u64,
    next_due: Option<Millis>,
) -> Result<(), TestCaseError> {
    let acts = |at: u64| {
        let mut store = store.clone();
        let mut machine = TaskMachine::open(&store).expect("opens");
        let before = machine.stats(queue);
        let (queue, max_bytes) = (queue.clone(), u64::MAX);
        let lease = Command::Lease {
            queue: queue.clone(),
            consumer: "c".into(),
            owner: LeaseOwner::NONE,
            is_managed: false,
            in_runs: false,
            filter: Default::default(),
            max: 1,
            max_bytes,
            ttl: DurationMs(0),
        };
        let wall = Millis(at);
        let elapsed = Millis(at.saturating_add_signed(-machine.time().ahead_ms()));
        let mut entry = EntryBuilder::new(ShardTime { wall, elapsed });
        entry.push(&lease);
        machine.apply(&mut store, &entry.finish()).expect("applies");
        let after = machine.stats(&queue);
        after.map(|stats| (stats.deliveries, stats.expired))
            != before.map(|stats| (stats.deliveries, stats.expired))
    };
    match next_due.map(|at| at.0.max(now)) {
        Some(at) => {
            prop_assert!(acts(at), "{} was said to be served at {at}", queue);
            prop_assert!(at == now || !acts(at - 1), "{} is served before {at}", queue);
        }
        None => {
            prop_assert!(!acts(now) && !acts(now + 100_000_000), "{} is served, and it was not said", queue)
        }
    }
    Ok(())
}

/// Compares the rows of the state machine with the tasks of the model.
pub(super) fn compare(
    model: &Model,
    machine: &TaskMachine,
    store: &StrictStore,
) -> Result<(), TestCaseError> {
    for number in 0..2 {
        let queue = queue(number);
        let mut tasks: Vec<&Task> = model.tasks.iter().filter(|task| task.queue == queue).collect();
        tasks.sort_by_key(|task| (task.deliver_at, task.id));
        compare_lists(model, &tasks, store, &queue)?;
        compare_due(model, machine, store, &queue)?;
        let paused = model.queues.get(&queue).is_some_and(|queue| queue.paused);
        let full = model.effective(&queue).concurrency;
        let full = full.is_some_and(|most| model.leased(&queue, None) >= most.into());
        let waiting = tasks.iter().filter(|task| task.state == State::Waiting);
        let earliest = waiting.map(|task| Millis(task.place)).min().filter(|_| !paused && !full);
        let next_due = machine.next_due(store, &queue).expect("reads");
        if model.knows(&queue) {
            prop_assert_eq!(next_due, earliest);
        }
        serves_when_it_says(store, &queue, model.now, next_due)?;

        let all = ListFilter { states: TaskStates::ALL, ..ListFilter::default() };
        let page = list(store, &queue, all, None, 1_000).expect("reads");
        let listed: Vec<TaskId> = page.tasks.iter().map(|info| info.id).collect();
        prop_assert_eq!(listed, tasks.iter().map(|task| task.id).collect::<Vec<_>>());
        compare_scans(&page.tasks, store, &queue);
        for (info, task) in page.tasks.iter().zip(&tasks) {
            prop_assert_eq!(info.state, task.state.name());
            let lease = info.lease.as_ref().map(|lease| (lease.until.0, lease.token.0));
            match task.state {
                State::Leased { until, token } => prop_assert_eq!(lease, Some((until, token))),
                _ => prop_assert_eq!(lease, None),
            }
            prop_assert_eq!(info.blockers, model.waits.count(task.id));
            match task.state {
                State::Finished { at, .. } => prop_assert_eq!(info.ended_at, Some(Millis(at))),
                _ => prop_assert_eq!(info.ended_at.is_some(), task.state == State::Dead),
            }
            let next_try = (task.state == State::Waiting).then(|| Millis(task.next_try()));
            prop_assert_eq!((info.deliver_at, info.next_try()), (Millis(task.deliver_at), next_try));
            prop_assert_eq!((info.due, info.held_until), (Millis(task.place), task.held.map(Millis)));
            prop_assert_eq!(info.revision, task.revision);
            prop_assert_eq!((&info.payload, &info.metadata), (&task.new.payload, &task.new.metadata));
            prop_assert_eq!(&info.group, &task.new.group);
            prop_assert_eq!((info.priority, info.max_attempts), (task.priority, task.max_attempts));
            prop_assert_eq!((info.deliveries, info.failures), (task.deliveries, task.failures));
            prop_assert_eq!(info.expires_at, (task.ttl_at != u64::MAX).then_some(Millis(task.ttl_at)));
            prop_assert_eq!(info.key.as_ref(), task.new.key.as_ref().map(|key| &key.name));
            let got = get(store, task.id).expect("reads");
            prop_assert_eq!(got.as_ref(), Some(info));
        }
        for key in ["a", "b", "c"] {
            let open = model.holder(&queue, key).filter(|holder| holder.1.is_none());
            if let Some((id, _)) = open {
                let info = by_key(store, &queue, key).expect("reads");
                prop_assert_eq!(info.map(|info| info.id), Some(id));
            }
        }
    }
    Ok(())
}

/// Behaves like a server with waiting consumers. It checks a queue for due tasks at two moments: when the next
/// known task is due, and when it is told that a task may be due sooner.
#[derive(Default)]
pub(super) struct Lookout {
    /// When to check each queue for due tasks again. `None`: only when the state machine reports that tasks may be
    /// due sooner.
    next: BTreeMap<QueueName, Option<Millis>>,
}

impl Lookout {
    /// Checks that no queue has a task for a consumer before a server would look for one there.
    pub(super) fn look(
        &mut self,
        machine: &mut TaskMachine,
        store: &StrictStore,
    ) -> Result<(), TestCaseError> {
        let now = machine.time().wall;
        let touched: Vec<QueueName> = machine.take_touched().cloned().collect();
        for number in 0..2 {
            let queue = queue(number);
            let due = machine.next_due(store, &queue).expect("reads").map(|at| at.max(now));
            let looks = |next: &Option<Millis>| next.is_some_and(|next| next <= now);
            let next = self.next.get(&queue).filter(|next| !looks(next) && !touched.contains(&queue));
            if let Some(next) = next {
                let is_early = next.unwrap_or(Millis::NEVER) <= due.unwrap_or(Millis::NEVER);
                prop_assert!(is_early, "{} delivers at {:?}, and is looked at at {:?}", queue, due, next);
            } else {
                self.next.insert(queue, due);
            }
        }
        Ok(())
    }
}
