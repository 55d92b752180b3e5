//! Finds waiting tasks with a group that were due when they were created. See `crate::prompt`.
//!
//! These tasks have no row by due time. There is only a row that counts them for each block of ids. To find them,
//! we read all bodies of the block.
//!
//! # Caveats
//! - For each task that it shows, a list may read a whole block of bodies, including those of other queues.
//! - The bodies can be large. So on a metered store, the page becomes shorter once it has cost [`PAGE_WORK_MAX`].

use z4_machine::ReadExt as _;
use z4_types::{DurationMs, Millis, TaskId, TaskState};

use super::list::{Collector, Row, read_states};
use crate::counts::prompt::{BLOCK, block_of, is_prompt};
use crate::rows::{State, key, read_unlabelled_body};
use crate::{ReplicaFault, RowReader};

/// The work after which a page ends early: eight times the bytes that a list can return.
const PAGE_WORK_MAX: u64 = 16 << 20;

/// Collects the waiting tasks of a queue that have a group and were due when they were created, if their due time
/// is between `start` and `end`. Stops when the page is full. If `untouched` is set, only tasks are collected that
/// have not changed since they were created (they have no state row).
pub(super) fn visit(
    store: &dyn RowReader,
    queue: u32,
    start: (Millis, TaskId),
    end: Millis,
    untouched: bool,
    top: &mut impl Collector,
) -> Result<(), ReplicaFault> {
    let [mut from, end] = made_between(queue, start, end);
    while let Some(block) = next_block(store, queue, block_of(from), end)? {
        from = from.max(block);
        if store.work() > PAGE_WORK_MAX {
            top.end_before((from.created_at(), from));
        }
        if top.is_full_before((from.created_at(), from)) {
            return Ok(());
        }
        let to = TaskId(block.0 + BLOCK);
        for (id, payload_bytes) in waiting(store, from, to.min(end), untouched)? {
            if !top.offer_row(Ok(Row::new((id.created_at(), id), TaskState::Waiting, Some(payload_bytes)))) {
                return Ok(());
            }
        }
        from = to;
    }
    Ok(())
}

/// Waiting tasks that were due when they were created are counted per block of ids. Returns the first block between
/// two ids that has such tasks.
fn next_block(
    store: &dyn RowReader,
    queue: u32,
    from: TaskId,
    end: TaskId,
) -> Result<Option<TaskId>, ReplicaFault> {
    let mut first = None;
    if from < end {
        store.scan(&key::prompt(queue, from), Some(&key::prompt(queue, end)), &mut |key, _| {
            first = Some(key::read_prompt(key));
            false
        })?;
    }
    Ok(first.transpose()?)
}

/// Returns the waiting tasks between two ids of the same block that have a group and were due when they were
/// created. For each task, also returns the length of its payload in bytes.
fn waiting(
    store: &dyn RowReader,
    from: TaskId,
    to: TaskId,
    untouched: bool,
) -> Result<Vec<(TaskId, u32)>, ReplicaFault> {
    let mut made = Vec::new();
    store.try_scan(&key::body(from), &key::body(to), |key, value| {
        let id = key::read_id(key)?;
        let item = read_unlabelled_body(value)?;
        if item.group.is_some() {
            made.push((id, State::pristine(id, &item)));
        }
        Ok(true)
    })?;

    let states = read_states(store, made.iter().map(|(id, _)| *id))?;
    let mut waiting = Vec::with_capacity(made.len());
    for (id, pristine) in made {
        let state = match states.get(&id) {
            Some(_) if untouched => continue,
            Some(value) => State::read(id, value)?.0,
            None => pristine,
        };
        if state.phase() == TaskState::Waiting && is_prompt(id, state.next_try) {
            waiting.push((id, state.payload_bytes));
        }
    }
    Ok(waiting)
}

/// Returns the range of ids that tasks of this queue have if they were created between `start` and `end`. For tasks
/// that were due when they were created, this is also the range of their due times.
pub(super) fn made_between(queue: u32, start: (Millis, TaskId), end: Millis) -> [TaskId; 2] {
    // No task is created after the last valid time.
    let first_made = |at: Millis| TaskId::new(at.min(Millis::MAX_NAMEABLE + DurationMs(1)), queue, 0);
    // These tasks are sorted by id. But the last task of the previous page may be of another kind, so its id may
    // not fit its due time.
    [start.1.clamp(first_made(start.0), first_made(start.0 + DurationMs(1))), first_made(end)]
}
