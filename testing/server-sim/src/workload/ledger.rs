//! What the clients know about every task, and the safety checks on each delivery.
//!
//! A task is entered before it is pushed, and its payload begins with its number here. The ledger uses only what
//! clients can see, so it cannot share a mistake with the server.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use z4_service::Delivery;
use z4_tasks::command::{DueTime, FollowUp, LeaseVerdict, NewTask};
use z4_types::{Millis, TaskId};

use super::worker::Application;
use super::{DEAD_LETTERS, noise, queue};
use crate::world::{below, count, elapsed, millis, one_in, wall};

/// Hosts estimate the majority's clock over the network, so it is known only to about a round trip.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskNumber(usize);

/// What the handler of a task does.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Behaviour {
    #[default]
    Succeed,
    FailOnce,
    /// Acks with this follow-up.
    Continue(TaskNumber),
    /// Gives up, so that the task becomes this dead letter.
    Die(TaskNumber),
}

#[derive(Debug, Clone, Default)]
pub(super) struct TaskPlan {
    pub(super) behaviour: Behaviour,
    pub(super) delay: Duration,
    /// The tasks that must have completed before this one may run.
    pub(super) after: Vec<TaskNumber>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    tasks: RefCell<Vec<TaskRecord>>,
    /// When a task of each queue last completed.
    progress: RefCell<BTreeMap<&'static str, Duration>>,
}

#[derive(Debug, Default)]
struct TaskRecord {
    queue: &'static str,
    plan: TaskPlan,
    due: Duration,
    id: Option<TaskId>,
    runs: u32,
    /// Whether a handler has reached a final verdict, which the server may not have heard.
    is_completed: bool,
    /// When the server confirmed a final verdict, and for which delivery.
    confirmed: Option<(Duration, u32)>,
}

impl Ledger {
    pub(super) fn add(&self, queue: &'static str, plan: TaskPlan) -> TaskNumber {
        let mut tasks = self.tasks.borrow_mut();
        tasks.push(TaskRecord { queue, due: elapsed() + plan.delay, plan, ..TaskRecord::default() });
        TaskNumber(tasks.len() - 1)
    }

    /// Adds a task that the server will create in `queue` when `parent` ends in the given way.
    pub(super) fn add_successor(
        &self,
        parent: TaskNumber,
        queue: &'static str,
        ending: fn(TaskNumber) -> Behaviour,
    ) {
        let successor = self.add(queue, TaskPlan { after: vec![parent], ..TaskPlan::default() });
        self.tasks.borrow_mut()[parent.0].plan.behaviour = ending(successor);
    }

    /// Returns the task to send to the server.
    pub(super) fn request(&self, number: TaskNumber) -> FollowUp {
        let record = &self.tasks.borrow()[number.0];
        let payload = [&(number.0 as u64).to_le_bytes()[..], &noise(below(3_000) as usize)].concat();
        let delay_ms = record.due.saturating_sub(elapsed()).as_millis() as u64;
        let due = if delay_ms == 0 { DueTime::Now } else { DueTime::At(Millis(wall().0 + delay_ms)) };
        FollowUp {
            queue: queue(record.queue),
            task: NewTask { payload: payload.into(), due, ..NewTask::default() },
        }
    }

    pub(super) fn record_id(&self, number: TaskNumber, id: TaskId) {
        let record = &mut self.tasks.borrow_mut()[number.0];
        assert!(
            *record.id.get_or_insert(id) == id,
            "P6, P20: {number:?} exists twice, also as {id}: {record:?}"
        );
    }

    /// Checks that a task may run now, and returns its number.
    pub(super) fn check_payload(&self, queue: &str, payload: &[u8]) -> TaskNumber {
        let tasks = self.tasks.borrow();
        let mut number =
            TaskNumber(u64::from_le_bytes(*payload.first_chunk().expect("is one of our payloads")) as usize);
        if let (DEAD_LETTERS, Behaviour::Die(dead_letter)) = (queue, tasks[number.0].plan.behaviour) {
            number = dead_letter;
        }

        let record = &tasks[number.0];
        assert!(record.queue == queue, "P13: {number:?} has turned up in {queue}: {record:?}");
        assert!(elapsed() + CLOCK_TOLERANCE >= record.due, "P2: {number:?} runs early: {record:?}");
        for earlier in &record.plan.after {
            assert!(tasks[earlier.0].is_completed, "P22: {number:?} runs before {earlier:?}");
        }
        number
    }

    /// Like [`Ledger::check_payload`], and also checks the id and the lease.
    pub(super) fn check_delivery(&self, queue: &str, delivery: &Delivery) -> TaskNumber {
        let number = self.check_payload(queue, &delivery.body.payload);
        self.record_id(number, delivery.pick.id);

        // An earlier delivery may still arrive late, from a host that was cut off.
        if let Some((_, acked_delivery)) = self.tasks.borrow()[number.0].confirmed {
            assert!(
                delivery.pick.deliveries < acked_delivery,
                "P5: {number:?} is delivered after its ack: {:?}",
                delivery.pick
            );
        }
        number
    }

    /// Runs the handler of a task.
    pub(super) fn handle(&self, number: TaskNumber) -> LeaseVerdict {
        let mut tasks = self.tasks.borrow_mut();
        let record = &mut tasks[number.0];
        let behaviour = record.plan.behaviour;
        record.runs += 1;
        if matches!(behaviour, Behaviour::FailOnce) && record.runs == 1 {
            return LeaseVerdict::Nack { delay: None, slow_group: None, reason: "try again".into() };
        }

        // Running the same task over and over is not progress.
        if !std::mem::replace(&mut record.is_completed, true) {
            self.progress.borrow_mut().insert(record.queue, elapsed());
            count(record.queue, 1);
        }
        drop(tasks);
        match behaviour {
            Behaviour::Succeed | Behaviour::FailOnce => LeaseVerdict::Ack,
            Behaviour::Continue(next) => {
                LeaseVerdict::AckThen { result: "done".into(), follow_ups: vec![self.request(next)] }
            }
            Behaviour::Die(_) => LeaseVerdict::NackDead { reason: "cannot be done".into() },
        }
    }

    /// Notes that the server has stored `verdict` for the task's `delivery`-th delivery.
    pub(super) fn confirm(&self, number: TaskNumber, delivery: u32, verdict: &LeaseVerdict) {
        if !matches!(verdict, LeaseVerdict::Nack { .. }) {
            self.tasks.borrow_mut()[number.0].confirmed.get_or_insert((elapsed(), delivery));
        }
    }

    /// Returns a task of `queue` whose push was confirmed, and which has never run.
    pub(super) fn first_untouched(&self, queue: &str) -> Option<TaskId> {
        self.tasks
            .borrow()
            .iter()
            .filter(|record| record.queue == queue && record.runs == 0)
            .find_map(|record| record.id)
    }

    /// Returns since when some queue has had a runnable task without completing any, and a description.
    pub(crate) fn longest_stall(&self) -> Option<(Duration, String)> {
        let tasks = self.tasks.borrow();
        let stalled_since = |record: &TaskRecord| {
            let mut since =
                record.due.max(self.progress.borrow().get(record.queue).copied().unwrap_or_default());
            for earlier in &record.plan.after {
                since = since.max(tasks[earlier.0].confirmed?.0);
            }
            Some(since)
        };
        let open = tasks.iter().filter(|record| !record.is_completed);
        let (since, record) = open
            .filter_map(|record| Some((stalled_since(record)?, record)))
            .min_by_key(|(since, _)| *since)?;
        let task = record.id.map_or("a task that may not exist yet".into(), |id| format!("task {id}"));
        Some((since, format!("{} ({task})", record.queue)))
    }

    pub(super) fn check_all_completed(&self) -> Result<(), String> {
        self.tasks
            .borrow()
            .iter()
            .find(|record| !record.is_completed)
            .map_or(Ok(()), |record| Err(format!("P4: {record:?}")))
    }
}

impl Application for Ledger {
    fn begin(&self, queue: &str, task: &Delivery) -> Duration {
        self.check_delivery(queue, task);
        // Some runs outlast their lease, so that the host has to extend it.
        millis(if one_in(30) {
            2_000..6_000
        } else if one_in(2) {
            0..300
        } else {
            0..5
        })
    }

    fn finish(&self, queue: &str, task: &Delivery) -> Option<LeaseVerdict> {
        Some(self.handle(self.check_payload(queue, &task.body.payload)))
    }

    fn confirmed(&self, queue: &str, task: &Delivery, verdict: &LeaseVerdict) {
        self.confirm(self.check_payload(queue, &task.body.payload), task.pick.deliveries, verdict);
    }
}
