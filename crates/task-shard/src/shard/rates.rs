//! Rates: how much happened to each queue in the last minute, as far as this host was the leader.
//!
//! The state machine counts totals. Every five seconds this module reads them, and notes the difference to the
//! last time. It reads only queues that are in use: those for which a create request or a lease was proposed in
//! the last minute.
//!
//! # Invariants
//! - At most `QUEUES_MAX` queues are watched, with at most `STEPS` numbers each. The rates of further queues are zero.
//! - Rates are not part of the state, and the state machine never uses them. They start at zero on a new leader.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use z4_tasks::{QueueStats, TaskMachine};
use z4_types::{Millis, QueueName};

/// Tasks are counted in time steps of this length, milliseconds.
const STEP_MS: u64 = 5_000;
/// How many steps are kept, including the current one. Together they are a minute.
const STEPS: u64 = 12;
/// At most this many queues are watched at the same time.
const QUEUES_MAX: usize = 4_096;

/// Rates per second, over the last minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct QueueRates {
    /// How many tasks were created per second.
    pub created: f64,
    /// How many tasks were delivered per second.
    pub delivered: f64,
    /// How many tasks were acknowledged per second.
    pub acked: f64,
}

type Counts = [u64; 3];

/// What was counted for one queue in the last minute.
#[derive(Debug, Default)]
struct Watched {
    /// The totals of the queue when they were last read.
    seen: Counts,
    /// How much the totals have changed in each step, oldest first. Steps without changes are left out.
    added: VecDeque<(u64, Counts)>,
    /// The last step in which a command for the queue was proposed.
    last: u64,
}

/// The rates of all queues. See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    step: u64,
    queues: BTreeMap<QueueName, Watched>,
}

fn totals(stats: Option<QueueStats>) -> Counts {
    stats.map_or([0; 3], |stats| [stats.pushed, stats.deliveries, stats.acked])
}

impl Watched {
    /// Adds to the current `step` how much the totals have grown since they were last read.
    fn look(&mut self, now: Counts, step: u64) {
        // If the queue was deleted and created again, its totals have started at zero.
        let added: Counts = std::array::from_fn(|at| now[at].checked_sub(self.seen[at]).unwrap_or(now[at]));
        self.seen = now;
        if added == [0; 3] {
            return;
        }
        match self.added.back_mut() {
            Some((last, counts)) if *last >= step => {
                counts.iter_mut().zip(added).for_each(|(count, more)| *count += more);
            }
            _ => self.added.push_back((step, added)),
        }
    }

    fn forget_before(&mut self, step: u64) {
        while self.added.front().is_some_and(|(at, _)| *at < step) {
            self.added.pop_front();
        }
    }
}

impl Activity {
    /// Starts to watch a queue, because a command that may change its counters is about to be proposed.
    pub(crate) fn watch(&mut self, queue: &QueueName, machine: &TaskMachine) {
        if let Some(watched) = self.queues.get_mut(queue) {
            watched.last = self.step;
        } else if self.queues.len() < QUEUES_MAX {
            let seen = totals(machine.stats(queue));
            self.queues.insert(queue.clone(), Watched { seen, added: VecDeque::new(), last: self.step });
        }
    }

    /// Updates the time. At the end of a step, reads the totals of all watched queues.
    pub(crate) fn advance(&mut self, now: Millis, machine: &TaskMachine) {
        let step = now.0 / STEP_MS;
        if step <= self.step {
            return;
        }
        // What was applied belongs to the step of its entry, not to the current one. What is not applied yet is
        // counted later.
        let applied = (machine.time().elapsed.0 / STEP_MS).clamp(self.step, step);
        let first = (step + 1).saturating_sub(STEPS);
        self.step = step;
        self.queues.retain(|queue, watched| {
            let stats = machine.stats(queue);
            watched.look(totals(stats), applied);
            watched.forget_before(first);
            // If tasks are leased, they will be acked soon.
            let held = stats.is_some_and(|stats| stats.leased > 0);
            held || !watched.added.is_empty() || watched.last >= first
        });
    }

    /// Returns the rates of a queue at the time `now`.
    pub(crate) fn rates(&mut self, queue: &QueueName, now: Millis, machine: &TaskMachine) -> QueueRates {
        self.advance(now, machine);
        let Some(watched) = self.queues.get_mut(queue) else { return QueueRates::default() };
        watched.look(totals(machine.stats(queue)), self.step);
        let sum = |at: usize| watched.added.iter().map(|(_, counts)| counts[at]).sum::<u64>() as f64;
        let seconds = ((STEPS - 1) * STEP_MS + now.0 % STEP_MS).max(1) as f64 / 1_000.0;
        QueueRates { created: sum(0) / seconds, delivered: sum(1) / seconds, acked: sum(2) / seconds }
    }

    /// Forgets what was counted for some queues.
    pub(crate) fn forget(&mut self, is_meant: impl Fn(&QueueName) -> bool) {
        self.queues.retain(|queue, _| !is_meant(queue));
    }

    /// Forgets what was counted for all queues, because this host is not the leader any more.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_steps_are_forgotten_and_a_recreated_queue_counts_from_zero() {
        let mut watched = Watched { seen: [5, 5, 5], ..Watched::default() };
        watched.look([7, 5, 5], 1);
        watched.look([7, 6, 5], 1);
        watched.look([8, 6, 6], 2);
        assert_eq!(watched.added, [(1, [2, 1, 0]), (2, [1, 0, 1])]);
        watched.look([1, 0, 0], 3);
        assert_eq!(watched.added.back(), Some(&(3, [1, 0, 0])));
        watched.forget_before(3);
        assert_eq!(watched.added.len(), 1);
        watched.look([1, 0, 0], 9);
        assert_eq!(watched.added.len(), 1, "a step without changes is not stored");
    }
}
