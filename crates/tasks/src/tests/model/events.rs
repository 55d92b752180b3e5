//! Reads events as a user would, and checks that they tell the truth.
//!
//! A reader has a position in each queue. It uses only the events to find out the state of each task. After every
//! step, the result must be the same as in the model. If a reader was too slow, or if the stream was closed, it is
//! told so and starts again.

use std::collections::BTreeMap;

use proptest::prelude::TestCaseError;
use z4_types::{QueueName, TaskId, TaskState};

use super::super::strict::StrictStore;
use super::steps::queue;
use super::{Model, State, Task};
use crate::{EventFilter, EventKind, EventPosition, EventStart, ReadEventsResult, TaskEvent, events};

macro_rules! ensure {
    ($holds:expr, $($text:tt)*) => {
        if !$holds {
            return Err(TestCaseError::fail(format!($($text)*)));
        }
    };
}

/// The state that a task must be in, according to its life-cycle events so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedState {
    Waiting,
    Leased { token: u64 },
    Dead,
    Ended(TaskState),
}

impl ExpectedState {
    fn of(task: &Task) -> Self {
        match task.state {
            State::Waiting | State::Blocked => Self::Waiting,
            State::Leased { token, .. } => Self::Leased { token },
            State::Dead => Self::Dead,
            State::Finished { end, .. } => Self::Ended(end),
        }
    }
}

#[derive(Debug, Default)]
struct Reader {
    /// The position of the reader in the events of the queue. `None`, if the queue had no events or did not exist.
    place: Option<EventPosition>,
    /// The state, the deliveries and the failures of each task. A release may have taken a delivery back, so after it
    /// their number is unknown.
    tasks: BTreeMap<TaskId, (ExpectedState, Option<u32>, u32)>,
}

#[derive(Default)]
pub(super) struct Readers {
    by_queue: BTreeMap<QueueName, Reader>,
    /// The largest sequence number that was seen in each existing queue.
    seen: BTreeMap<QueueName, u64>,
}

impl Model {
    /// Opens an event stream for each queue whose settings keep events. This uses up a lease token, as in the state
    /// machine.
    pub(super) fn open_streams(&mut self) {
        for name in self.queues.keys().cloned().collect::<Vec<_>>() {
            let on = self.effective(&name).events > 0;
            let queue = self.queues.get_mut(&name).expect("listed above");
            self.token += u64::from(on && !queue.stream);
            queue.stream = on;
        }
    }
}

impl Readers {
    /// Reads the new events, and compares the result with the model.
    pub(super) fn follow(&mut self, model: &Model, store: &StrictStore) -> Result<(), TestCaseError> {
        for number in 0..3 {
            let name = queue(number);
            self.seen.retain(|queue, _| model.queues.contains_key(queue));
            self.one(model, store, &name)?;
        }
        Ok(())
    }

    fn one(&mut self, model: &Model, store: &StrictStore, name: &QueueName) -> Result<(), TestCaseError> {
        let all = EventFilter::default();
        let read = |start, limit| events(store, name, start, &all, limit).expect("reads");
        let kept = model.effective(name).events;
        if !model.queues.contains_key(name) || kept == 0 {
            let expected = if model.queues.contains_key(name) {
                ReadEventsResult::Off
            } else {
                ReadEventsResult::NoQueue
            };
            let found = read(EventStart::Earliest, 1);
            ensure!(found == expected, "{name}: {found:?}, not {expected:?}");
            self.by_queue.remove(name);
            return Ok(());
        }
        let ReadEventsResult::Page(earliest) = read(EventStart::Earliest, 5_000) else {
            return Err(TestCaseError::fail(format!("{name} has no events")));
        };
        ensure!(earliest.events.len() as u64 <= kept, "{} events, {kept} are kept", earliest.events.len());
        let seen = self.seen.entry(name.clone()).or_insert(0);
        let end = earliest.next.sequence();
        ensure!(end >= *seen, "{name}: the next event is {end}, it was {seen}");
        *seen = end;
        let reader = self.by_queue.entry(name.clone()).or_default();
        let tasks: Vec<&Task> = model.tasks.iter().filter(|task| task.queue == *name).collect();
        let mut start = reader.place.map(EventStart::At);
        while let Some(from) = start {
            // Small pages, so that some steps need several.
            match read(from, 3) {
                ReadEventsResult::Page(page) => {
                    let first = reader.place.expect("it was somewhere").sequence();
                    for (sequence, event) in (first..).zip(&page.events) {
                        ensure!(event.sequence == sequence, "{name}: event {} at {sequence}", event.sequence);
                        ensure!(event.at.0 <= model.now, "{name}: {event:?} is of the future");
                        reader.step(event)?;
                    }
                    reader.place = Some(page.next);
                    start = page.more.then_some(EventStart::At(page.next));
                }
                ReadEventsResult::Compacted { oldest } => {
                    let first = earliest.events.first().map_or(end, |event| event.sequence);
                    ensure!(oldest.sequence() == first, "{name}: oldest {oldest:?}, the first is {first}");
                    reader.place = None;
                    start = None;
                }
                other => return Err(TestCaseError::fail(format!("{name}: {other:?}"))),
            }
        }
        if reader.place.is_none() {
            // The reader has missed events. It can only start with the current state of the tasks.
            reader.place = Some(earliest.next);
            let known = tasks
                .iter()
                .map(|task| (task.id, (ExpectedState::of(task), Some(task.deliveries), task.failures)));
            reader.tasks = known.collect();
        }
        for task in &tasks {
            let known = reader.tasks.get(&task.id);
            let deliveries = known.and_then(|known| known.1).map(|_| task.deliveries);
            let expected = (ExpectedState::of(task), deliveries, task.failures);
            ensure!(
                known == Some(&expected),
                "{name}: task {} is {expected:?}, by events {known:?}",
                task.id
            );
        }
        let open = reader.tasks.iter().filter(|(_, known)| !matches!(known.0, ExpectedState::Ended(_)));
        let listed = tasks.iter().filter(|task| !matches!(task.state, State::Finished { .. }));
        ensure!(open.count() == listed.count(), "{name}: tasks that are open by events and not there");
        Ok(())
    }
}

impl Reader {
    /// Applies an event to the state of its task. Returns an error if the event is impossible in that state.
    fn step(&mut self, event: &TaskEvent) -> Result<(), TestCaseError> {
        let before = self.tasks.get(&event.task).copied();
        let leased = |token: u64| before.is_some_and(|(stand, ..)| stand == ExpectedState::Leased { token });
        let held = event.token.is_some_and(|token| leased(token.0));
        let (stand, mut deliveries, mut failures) = before.unwrap_or((ExpectedState::Waiting, Some(0), 0));
        let fits = match event.kind {
            EventKind::Created => before.is_none(),
            EventKind::Leased => before.is_some() && stand == ExpectedState::Waiting,
            EventKind::Updated => {
                before.is_some() && matches!(stand, ExpectedState::Waiting | ExpectedState::Dead)
            }
            // An ack can come late.
            EventKind::Acked => {
                held || before.is_some() && matches!(stand, ExpectedState::Waiting | ExpectedState::Dead)
            }
            EventKind::Failed | EventKind::Released => held,
            // Out of attempts.
            EventKind::Dead => held,
            EventKind::Redriven => stand == ExpectedState::Dead,
            EventKind::Cancelled | EventKind::Expired => match stand {
                ExpectedState::Ended(_) => false,
                ExpectedState::Leased { .. } => held,
                ExpectedState::Waiting | ExpectedState::Dead => before.is_some() && event.token.is_none(),
            },
        };
        ensure!(fits, "{event:?} of a task that was {before:?}");
        let stand = match event.kind {
            EventKind::Leased => ExpectedState::Leased { token: event.token.expect("a lease has one").0 },
            EventKind::Acked => ExpectedState::Ended(TaskState::Done),
            EventKind::Cancelled => ExpectedState::Ended(TaskState::Cancelled),
            EventKind::Expired => ExpectedState::Ended(TaskState::Expired),
            EventKind::Dead => ExpectedState::Dead,
            EventKind::Updated => stand,
            EventKind::Created | EventKind::Failed | EventKind::Released | EventKind::Redriven => {
                ExpectedState::Waiting
            }
        };
        match event.kind {
            EventKind::Leased => deliveries = deliveries.map(|before| before + 1).or(event.deliveries),
            EventKind::Released => deliveries = None,
            EventKind::Failed | EventKind::Dead => failures += 1,
            EventKind::Redriven => failures = 0,
            _ => {}
        }
        ensure!(
            event.deliveries.zip(deliveries).is_none_or(|(told, known)| told == known),
            "{event:?}: delivery {deliveries:?}"
        );
        ensure!(event.failures.is_none_or(|told| told == failures), "{event:?}: failure {failures}");
        self.tasks.insert(event.task, (stand, deliveries, failures));
        Ok(())
    }
}
