//! Counts the failed tasks of a queue by the text of their last error.
//!
//! The index by date has the dead tasks, and those waiting tasks that have a state row. So we neither pass new tasks
//! nor read a payload (ADR-0007). All texts may differ, and each can have a kilobyte. So we count by their hashes, and
//! read only the most frequent texts again at the end.
//!
//! # Caveats
//! - A waiting task can have a state row without having failed, for instance if it has a time limit. It then counts
//!   towards the limit of tasks that are read. But we begin with the earliest `deliver_at`, where the failed ones
//!   usually are.
//! - A task that was redriven has no failures, and is not counted until it fails again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;
use z4_types::{QueueName, TaskId, TaskState};

use super::queue_number;
use crate::rows::{State, key};
use crate::{Fault, Read};

/// The failed tasks of a queue, by their last error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    /// The most frequent errors first.
    pub errors: Vec<FailureCount>,
    /// How many failed tasks were counted, including those whose errors are not in the list.
    pub counted: u64,
    /// Set if not all tasks were read. Then all numbers are lower bounds.
    pub is_sample: bool,
    /// How many tasks were read. This tells how expensive the answer was.
    pub tasks_read: u64,
}

/// Tasks that have failed with the same text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureCount {
    /// Their last error. It is empty if the consumer gave no reason.
    pub error: String,
    /// How many of them are dead.
    pub dead: u64,
    /// How many of them wait for another try.
    pub retrying: u64,
    /// One of them. It is dead if any is.
    pub example: TaskId,
}

/// Returns the `errors_max` most frequent errors of a queue, or `None` if it does not exist. Reads at most `tasks_max`
/// dead tasks, and as many waiting ones.
///
/// # Errors
/// If storage fails.
pub fn failures(
    store: &dyn Read,
    queue: &QueueName,
    errors_max: usize,
    tasks_max: usize,
) -> Result<Option<Failures>, Fault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(None) };
    let (mut found, mut by_hash) = (Failures::default(), BTreeMap::new());
    for phase in [TaskState::Dead, TaskState::Waiting] {
        let mut ids = first_by_date(store, number, phase, tasks_max.saturating_add(1))?;
        found.is_sample |= ids.len() > tasks_max;
        ids.truncate(tasks_max);
        found.tasks_read += ids.len() as u64;
        each_state(store, ids, |example, state, error| {
            if phase == TaskState::Dead || state.failures > 0 {
                let new = || FailureCount { error: String::new(), dead: 0, retrying: 0, example };
                let count = by_hash.entry(xxh3_128(error.as_bytes())).or_insert_with(new);
                *(if phase == TaskState::Dead { &mut count.dead } else { &mut count.retrying }) += 1;
                found.counted += 1;
            }
        })?;
    }
    found.errors = by_hash.into_values().collect();
    found.errors.sort_unstable_by_key(|count| (Reverse(count.dead + count.retrying), count.example));
    found.errors.truncate(errors_max);
    found.errors.shrink_to_fit();
    for count in &mut found.errors {
        each_state(store, vec![count.example], |_, _, error| error.clone_into(&mut count.error))?;
    }
    Ok(Some(found))
}

/// Returns the first `limit` tasks of the index by date.
fn first_by_date(store: &dyn Read, queue: u32, phase: TaskState, limit: usize) -> Result<Vec<TaskId>, Fault> {
    let ([from, to], mut ids, mut malformed) = (key::span_by_date(queue, phase), Vec::new(), None);
    store.scan(&from, Some(&to), &mut |key, _| {
        match key::read_by_date(key) {
            Ok((_, id)) => ids.push(id),
            Err(error) => malformed = Some(error),
        }
        malformed.is_none() && ids.len() < limit
    })?;
    malformed.map_or(Ok(ids), |error| Err(error.into()))
}

/// Visits the states and last errors of tasks of one queue that are not leased, the oldest task first.
fn each_state(
    store: &dyn Read,
    mut ids: Vec<TaskId>,
    mut visit: impl FnMut(TaskId, &State, &str),
) -> Result<(), Fault> {
    ids.sort_unstable();
    let keys: Vec<[u8; 17]> = ids.iter().map(|id| key::state(*id)).collect();
    let keys: Vec<&[u8]> = keys.iter().map(<[u8; 17]>::as_slice).collect();
    let (mut visited, mut malformed) = (0, None);
    store.get_many(&keys, &mut |at, value| match State::read(ids[at], value) {
        Ok((state, texts)) => {
            visited += 1;
            visit(ids[at], &state, texts.last_error);
        }
        Err(error) => malformed = Some(error),
    })?;
    match malformed {
        Some(error) => Err(error.into()),
        None if visited < ids.len() => Err(Fault::corrupt("an index has a task that has no state row")),
        None => Ok(()),
    }
}
