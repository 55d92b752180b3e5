//! The rows of parked tasks (`fair/parked.rs`).
//!
//! A parked task is waiting, and is counted and listed as such. It has a state row, and a row in its parked line
//! instead of one in its ordinary line. Lists find it by due time, as they find the tasks of groups.
//!
//! # Invariants
//! - Any change of a parked task returns it to its ordinary line, because its type or its due time may be different.

use z4_machine::ReadExt as _;
use z4_types::{Millis, TaskId};

use crate::bucket::Bucket;
use crate::fair::{GroupNumber, ParkedLineId};
use crate::lifecycle::index::FoundTask;
use crate::rows::head::IndexPoint;
use crate::rows::signature::MetadataBloom;
use crate::rows::{GroupMember, ScheduledRow, State, key};
use crate::task_types::TypeHash;
use crate::{ReplicaFault, RowReader, RowStore};

impl Bucket {
    /// Adds the rows of a task that the scheduler has just parked.
    pub(crate) fn add_parked_rows(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        group: GroupNumber,
        task_type: TypeHash,
    ) -> Result<(), ReplicaFault> {
        let mut value = [0; ScheduledRow::BYTES_MAX];
        let value = state.scheduled(true).write(MetadataBloom::UNKNOWN, &mut value);
        store.put(&key_of(id, state, group, task_type), value);
        self.index_by_time(store, id, &FoundTask { state: *state, has_state: true }, MetadataBloom::UNKNOWN)
    }

    /// Removes the rows of a parked task that the scheduler no longer counts.
    pub(crate) fn remove_parked_rows(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        group: GroupNumber,
        task_type: TypeHash,
    ) -> Result<(), ReplicaFault> {
        store.delete(&key_of(id, state, group, task_type));
        self.unindex_by_time(store, id, state)
    }

    /// Removes a parked task that is not being leased from the scheduler and the indexes.
    pub(crate) fn unschedule_parked(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        task_type: TypeHash,
    ) -> Result<(), ReplicaFault> {
        let group = match state.member {
            GroupMember::None => GroupNumber::UNGROUPED,
            _ => self.group_number(store, id, state)?,
        };
        let line = ParkedLineId { task_type, priority: state.priority };
        let point = (state.next_try.0, id.0);
        let now = self.time().elapsed;

        let groups = self.queue_mut(state.queue)?.groups.as_mut();
        let groups = groups.ok_or_else(|| ReplicaFault::corrupt(format!("parked task {id} has no line")))?;
        let (_, next) = read_parked(store, state.queue, group, line, point)?;
        groups.remove_parked(group, line, point, next, now)?;
        self.remove_parked_rows(store, id, state, group, task_type)?;

        // The rest of a serial group may have waited for this task.
        self.touch(state.queue)
    }
}

/// Returns the row of the parked task at `point`, and the task that follows it in its line.
pub(crate) fn read_parked(
    store: &dyn RowReader,
    queue: u32,
    group: GroupNumber,
    line: ParkedLineId,
    point: IndexPoint,
) -> Result<(ScheduledRow, Option<IndexPoint>), ReplicaFault> {
    let mut rows = Vec::with_capacity(2);
    store.try_scan(
        &key::parked(queue, group, line, point),
        &key::parked_end(queue, group, line),
        |key, value| {
            let (Millis(at), TaskId(id)) = key::read_parked(key)?;
            rows.push(((at, id), ScheduledRow::read(value)?));
            Ok(rows.len() < 2)
        },
    )?;

    match rows[..] {
        [(first, row), ref behind @ ..] if first == point => Ok((row, behind.first().map(|(next, _)| *next))),
        _ => Err(ReplicaFault::corrupt(format!("task {} is not in its parked line", TaskId(point.1)))),
    }
}

fn key_of(id: TaskId, state: &State, group: GroupNumber, task_type: TypeHash) -> Vec<u8> {
    let line = ParkedLineId { task_type, priority: state.priority };
    key::parked(state.queue, group, line, (state.next_try.0, id.0))
}
