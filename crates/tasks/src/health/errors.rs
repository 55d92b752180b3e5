//! Finds the commonest of the latest errors, with a fixed amount of memory.
//!
//! There are a few counters. A cause that has none takes over the lowest, with its count. So a cause that makes up more
//! than a quarter of the errors always has a counter, however many others there are. All counts are halved each minute,
//! so that a new problem soon replaces an old one.
//!
//! Sources: Metwally, Agrawal and El Abbadi, "Efficient computation of frequent and top-k elements in data streams".

use serde::{Deserialize, Serialize};
use z4_types::{Millis, TaskId, cut};

use crate::lifecycle::cause::{FailureCause, without_traceback};

const COUNTERS: usize = 4;
const HALF_LIFE_MS: u64 = 60_000;
/// An example is shown in one line, so more would not be read.
const TEXT_BYTES_MAX: usize = 200;

/// The last failure with some cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommonError {
    /// The cause.
    pub cause: FailureCause,
    /// The beginning of its error.
    pub text: String,
    /// The task that has failed.
    pub task: TaskId,
    /// When it has failed.
    pub at: Millis,
}

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct CommonErrors {
    counters: Vec<Counter>,
    /// The minute of the last error.
    minute: u64,
}

#[derive(Debug)]
struct Counter {
    error: CommonError,
    /// Includes what it has taken over from other causes.
    count: u64,
    /// Only the errors of this cause.
    own: u64,
}

impl CommonErrors {
    pub(super) fn count(&mut self, task: TaskId, cause: FailureCause, error: &str, now: Millis) {
        let minute = now.0 / HALF_LIFE_MS;
        let halvings = minute.saturating_sub(self.minute).min(63);
        self.minute = minute;
        for counter in &mut self.counters {
            counter.count >>= halvings;
            counter.own >>= halvings;
        }

        let error = CommonError { cause, text: first_line(error), task, at: now };
        if let Some(known) = self.counters.iter_mut().find(|counter| counter.error.cause == cause) {
            *known = Counter { error, count: known.count + 1, own: known.own + 1 };
        } else if self.counters.len() < COUNTERS {
            self.counters.push(Counter { error, count: 1, own: 1 });
        } else if let Some(lowest) = self.counters.iter_mut().min_by_key(|counter| counter.count) {
            *lowest = Counter { error, count: lowest.count + 1, own: 1 };
        }
    }

    pub(super) fn commonest(&self) -> Option<&CommonError> {
        let highest = self.counters.iter().max_by_key(|counter| (counter.own, counter.error.at))?;
        Some(&highest.error)
    }
}

fn first_line(error: &str) -> String {
    let error = without_traceback(error).trim();
    let line = cut(error, TEXT_BYTES_MAX).lines().next().unwrap_or_default();
    if line.len() < error.len() { format!("{line}…") } else { line.to_owned() }
}
