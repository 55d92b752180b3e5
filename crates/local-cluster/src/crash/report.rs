//! The result of a crash test.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How many tasks are named for each kind of broken promise.
const SHOWN_MAX: usize = 20;

/// A broken promise, or another reason why a run has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// The push returned OK, but the task was not acked in the end (P1, P4).
    Lost,
    /// The task was delivered after its ack had returned OK (P5).
    Redelivered,
    /// One push has created two tasks (P6).
    Duplicated,
    /// A lease had the token of an earlier one, or a smaller one (P3).
    TokenReused,
    /// The task was delivered before it was due (P2).
    Early,
    /// A task was delivered whose payload nobody has pushed.
    Phantom,
    /// The push never returned OK, although it was repeated.
    Unanswered,
    /// A call failed for good, or a queue was not empty in the end.
    Other,
}

/// What was done, how fast, and which promises were broken.
#[derive(Debug, Clone, Default)]
pub struct CrashReport {
    /// How many pushes returned OK.
    pub pushed: u64,
    /// How many tasks were delivered at least once.
    pub delivered: u64,
    /// How many tasks are known to be acked.
    pub acked: u64,
    /// How often a task was delivered again before its ack, which is allowed.
    pub redelivered: u64,
    /// For each broken promise: the ids of the tasks, or texts.
    pub violations: BTreeMap<Violation, Vec<String>>,
    /// How late each delayed task was that came due while the servers were up: milliseconds, in ascending order.
    pub lateness_ms: Vec<u64>,
    /// The time from the first push to the last answer to a push.
    pub pushing: Duration,
    /// The time from the first push to the last ack.
    pub working: Duration,
    /// The largest number of tasks that were acked within one second.
    pub best_second: u64,
}

impl CrashReport {
    /// Returns whether z4 has kept all its promises.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns how often a promise was broken.
    #[must_use]
    pub fn count(&self, violation: Violation) -> usize {
        self.violations.get(&violation).map_or(0, Vec::len)
    }
}

/// Shows the broken promises with their first tasks, on indented lines. Shows nothing if the run was clean.
impl fmt::Display for CrashReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (violation, items) in &self.violations {
            let what = match violation {
                Violation::Lost => "tasks were pushed with OK but never acked",
                Violation::Redelivered => "tasks were delivered again after their ack was confirmed",
                Violation::Duplicated => "tasks were created twice for one request id",
                Violation::TokenReused => "tasks were delivered again with the same or an older token",
                Violation::Early => "tasks were delivered too early",
                Violation::Phantom => "tasks had a payload that nobody pushed",
                Violation::Unanswered => "pushes never succeeded",
                Violation::Other => "other errors",
            };
            writeln!(f, "  {} {what}:", items.len())?;
            items.iter().take(SHOWN_MAX).try_for_each(|item| writeln!(f, "    {item}"))?;
            if items.len() > SHOWN_MAX {
                writeln!(f, "    … and {} more", items.len() - SHOWN_MAX)?;
            }
        }
        Ok(())
    }
}
