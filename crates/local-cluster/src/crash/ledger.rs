//! Records every push, delivery and ack of a crash test, and decides whether z4 has kept its promises.
//!
//! Each task has a number in its payload; its id comes from the server. So a task that was created twice has one number
//! with two ids, and a lost task has a number without an ack. The ledger does no IO, so it can be tested with histories
//! that are written by hand, good and bad.
//!
//! Consumers read their streams at the same time, so the order in which deliveries are recorded proves nothing. A
//! delivery counts as later than another one, or than an ack, if its token is larger. But a server that has forgotten
//! its log would use small tokens again. So we also count the outages: if a stream was opened after an outage, all its
//! deliveries are later than what was recorded before that outage.
//!
//! # Invariants
//! - A task is recorded before it is sent; an answer is recorded after it was read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_client::{LeaseToken, Millis, TaskId};

use super::report::{CrashReport, Violation};

/// For this many milliseconds after an outage, a server may deliver tasks late, because it has a backlog.
const CATCH_UP_MS: u64 = 1_000;

/// For this many milliseconds after a kill, answers from the killed server may still arrive.
const LAST_ANSWERS_MS: u64 = 50;
/// The consumers are behind if more due tasks than this are waiting for them, or are still being pushed.
const BACKLOG_MAX: usize = 500;
/// A delayed task counts as late once it is overdue by more than this many milliseconds.
const LATENESS_MS_MAX: u64 = 20;

/// How many tasks were pushed, delivered and acked so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskCounts {
    /// How many tasks are to be pushed in total.
    pub total: u64,
    /// How many pushes have returned OK.
    pub pushed: u64,
    /// How many tasks were delivered at least once.
    pub delivered: u64,
    /// How many tasks are known to be acked.
    pub acked: u64,
}

impl TaskCounts {
    /// Returns whether all tasks are pushed and acked.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pushed == self.total && self.acked == self.total
    }
}

/// A delivery, as the consumer saw it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Delivery {
    pub(super) id: TaskId,
    pub(super) token: LeaseToken,
    /// How often the server says that it has delivered the task, including this time.
    pub(super) nth: u32,
    /// How many outages had begun when the stream was opened.
    pub(super) outages: u32,
    pub(super) at: Millis,
}

/// The token of a delivery or an ack, and how many outages had begun when it was recorded.
type Seen = (LeaseToken, u32);

/// What we know about a task.
#[derive(Debug, Default)]
struct Record {
    /// The id, from the answer to the push or from the first delivery.
    id: Option<TaskId>,
    /// When the task is due. Zero means at once.
    due: Millis,
    pushed: bool,
    deliveries: Vec<Seen>,
    acked: Option<Seen>,
}

/// Everything that was seen in one crash test.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// By the number of the task.
    records: Vec<Record>,
    /// The due times and numbers of the tasks that were never delivered.
    undelivered: BTreeSet<(Millis, u64)>,
    total: u64,
    /// The result so far. It lacks the violations that can only be known at the end.
    report: CrashReport,
    began: Millis,
    outages: u32,
    /// From the last kill until the servers had caught up.
    outage: Option<(Millis, Millis)>,
    /// When a push last returned OK, or an outage began.
    last_push: Millis,
    /// The longest time without a successful push since the last outage began.
    gap: Duration,
    /// How many tasks were acked in each second.
    acks: BTreeMap<u64, u64>,
}

impl Ledger {
    /// Creates a ledger for at most `total` tasks.
    pub(super) fn new(total: u64, now: Millis) -> Self {
        Self { total, began: now, ..Self::default() }
    }

    pub(super) fn counts(&self) -> TaskCounts {
        let CrashReport { pushed, delivered, acked, .. } = self.report;
        TaskCounts { total: self.total, pushed, delivered, acked }
    }

    /// Returns what has gone wrong so far, without the tasks that are still under way.
    pub(super) fn so_far(&self) -> &CrashReport {
        &self.report
    }

    /// Returns how many outages have begun.
    pub(super) fn outages(&self) -> u32 {
        self.outages
    }

    /// Returns whether all tasks have been handed to producers.
    pub(super) fn is_closed(&self) -> bool {
        self.records.len() as u64 == self.total
    }

    /// Returns whether the consumers are behind. Until a push has succeeded after a kill, that is the outage's fault,
    /// and pushes must go on to measure its length.
    pub(super) fn is_behind(&self, now: Millis) -> bool {
        let is_down = self.outage.is_some_and(|(from, _)| self.last_push.0 <= from.0 + LAST_ANSWERS_MS);
        !is_down && self.undelivered.range(..=(now, u64::MAX)).nth(BACKLOG_MAX).is_some()
    }

    /// Returns whether any delayed task is late. This detects an overload sooner than `is_behind` does.
    pub(super) fn is_late(&self, now: Millis) -> bool {
        // Tasks without a delay have the due time zero.
        let earliest_delayed = self.undelivered.range((Millis(1), 0)..).next();
        earliest_delayed.is_some_and(|(due, _)| due.0 + LATENESS_MS_MAX < now.0)
    }

    /// Lets no more tasks be pushed.
    pub(super) fn close(&mut self) {
        self.total = self.records.len() as u64;
    }

    /// Records a task that is about to be pushed, and returns its number. Returns `None` if there are enough tasks.
    pub(super) fn add(&mut self, due: Millis) -> Option<u64> {
        if self.is_closed() {
            return None;
        }
        let number = self.records.len() as u64;
        self.records.push(Record { due, ..Record::default() });
        self.undelivered.insert((due, number));
        Some(number)
    }

    /// Records that a push has returned OK.
    pub(super) fn pushed(&mut self, number: u64, id: TaskId, now: Millis) {
        self.name(number, id);
        self.records[number as usize].pushed = true;
        self.report.pushed += 1;
        self.report.pushing = between(self.began, now);
        self.gap = self.gap.max(between(self.last_push, now));
        self.last_push = now;
    }

    /// Records a delivery. `number` is `None` if the payload is damaged. Returns the number if the task is one of ours.
    pub(super) fn delivered(&mut self, number: Option<u64>, delivery: Delivery) -> Option<u64> {
        let Delivery { id, token, nth, outages, at } = delivery;
        let Some(number) = number.filter(|number| *number < self.records.len() as u64) else {
            self.violated(Violation::Phantom, id);
            return None;
        };
        self.name(number, id);
        let record = &mut self.records[number as usize];
        let (is_first, due) = (record.deliveries.is_empty(), record.due);
        let reuses = |&(other, then): &Seen| token == other || (token < other && outages > then);
        let found = [
            (
                Violation::Redelivered,
                record.acked.is_some_and(|(acked, then)| token > acked || outages > then),
            ),
            (Violation::TokenReused, record.deliveries.iter().any(reuses)),
            (Violation::Early, at < due),
        ];
        record.deliveries.push((token, self.outages));
        found.into_iter().filter(|(_, found)| *found).for_each(|(violation, _)| self.violated(violation, id));

        self.undelivered.remove(&(due, number));
        self.report.delivered += u64::from(is_first);
        // `nth` also counts deliveries that a crash has cut off, which only the server knows about.
        self.report.redelivered += u64::from(nth > 1 || !is_first);
        // A task is late because of the outage if it was due before the end and not delivered before the beginning.
        let was_up = self.outage.is_none_or(|(from, to)| at < from || due > to);
        if is_first && due > Millis(0) && was_up {
            self.report.lateness_ms.push(at.since(due).0);
        }
        Some(number)
    }

    /// Records that an ack has returned OK. If the task was already delivered with a newer token, that is a violation.
    pub(super) fn ack_ok(&mut self, number: u64, token: LeaseToken, now: Millis) {
        let record = &self.records[number as usize];
        if let Some(id) = record.id.filter(|_| record.deliveries.iter().any(|(other, _)| *other > token)) {
            self.violated(Violation::Redelivered, id);
        }
        self.acked(number, token, now);
    }

    /// Records that the task is acked: by the ack with this token, or by another one.
    pub(super) fn acked(&mut self, number: u64, token: LeaseToken, now: Millis) {
        let record = &mut self.records[number as usize];
        if record.acked.is_none() {
            record.acked = Some((token, self.outages));
            self.report.acked += 1;
            self.report.working = between(self.began, now);
            *self.acks.entry(now.0 / 1_000).or_default() += 1;
        }
    }

    /// Records how many tasks a queue has at the end. There should be none.
    pub(super) fn left_in(&mut self, queue: &str, tasks: u64) {
        if tasks > 0 {
            self.violated(Violation::Other, format!("{tasks} tasks are left in queue {queue}"));
        }
    }

    /// Records a broken promise. `what` names the task, or describes the error.
    pub(super) fn violated(&mut self, violation: Violation, what: impl ToString) {
        self.report.violations.entry(violation).or_default().push(what.to_string());
    }

    pub(super) fn outage_begins(&mut self, now: Millis) {
        self.outages += 1;
        (self.outage, self.last_push, self.gap) = (Some((now, Millis::NEVER)), now, Duration::ZERO);
    }

    /// Returns the longest time without a successful push since the outage began.
    pub(super) fn outage_ends(&mut self, now: Millis) -> Duration {
        self.outage = self.outage.map(|(from, _)| (from, Millis(now.0 + CATCH_UP_MS)));
        self.gap
    }

    /// Returns the result. Call it when all tasks should have been acked.
    pub(super) fn report(&self) -> CrashReport {
        let mut report = self.report.clone();
        for (number, record) in self.records.iter().enumerate() {
            let violation = match record {
                Record { pushed: false, .. } => Violation::Unanswered,
                Record { acked: None, .. } => Violation::Lost,
                _ => continue,
            };
            let name = record.id.map_or_else(|| format!("task {number} of this run"), |id| id.to_string());
            report.violations.entry(violation).or_default().push(name);
        }
        report.lateness_ms.sort_unstable();
        report.best_second = self.acks.values().copied().max().unwrap_or_default();
        report
    }

    fn name(&mut self, number: u64, id: TaskId) {
        let known = *self.records[number as usize].id.get_or_insert(id);
        if known != id {
            self.violated(Violation::Duplicated, format!("{known} and {id}"));
        }
    }
}

fn between(from: Millis, to: Millis) -> Duration {
    Duration::from_millis(to.since(from).0)
}

#[cfg(test)]
mod tests;
