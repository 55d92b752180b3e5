//! Checks the index of recent tasks, and the rows of attempts.

use std::collections::BTreeMap;

use z4_types::{TaskId, TaskState};

use super::rows;
use crate::RowReader;
use crate::bucket::Bucket;
use crate::lifecycle::recent::read_rows;
use crate::rows::{State, key};

impl Bucket {
    /// `states` has the state rows of all tasks.
    pub(super) fn check_recent(
        &self,
        store: &dyn RowReader,
        states: &BTreeMap<TaskId, State>,
    ) -> Result<(), String> {
        let size_of = |key: &[u8]| store.get(key).ok().flatten().map_or(0, |value| value.len());
        let mut unlisted = states.clone();
        let mut orphans = rows(store, b'f', self.id).map_err(|fault| fault.what)?.len();

        for (number, queue) in self.queues.iter() {
            let name = &queue.name;
            ensure!(queue.unwritten_recent.is_none(), "queue {name} has not written its recent tasks");
            let index =
                read_rows(store, number, queue.recent.first_row, usize::MAX).map_err(|fault| fault.what)?;
            orphans -= index.len();

            let tasks = Vec::from_iter(
                index.iter().flat_map(|(at, row)| row.tasks.iter().map(move |task| (*at, task))),
            );
            let bytes: u64 = tasks.iter().map(|(_, task)| u64::from(task.bytes)).sum();
            ensure!(queue.stats.recent == tasks.len() as u64, "queue {name} miscounts its recent tasks");
            ensure!(queue.recent.bytes == bytes, "queue {name} miscounts the bytes of its recent tasks");

            for (row, task) in tasks {
                let id = task.id;
                let state = unlisted.remove(&id).ok_or_else(|| format!("recent task {id} has no state"))?;
                let listed = (Some(row), task.phase, task.deliver_at, task.has_result, task.attempt_rows);
                let State { history, deliver_at, result_bytes, .. } = state;
                let stored = (
                    history.recent_row,
                    state.phase(),
                    deliver_at,
                    result_bytes.is_some(),
                    history.places_used(),
                );
                ensure!(listed == stored, "recent task {id} is {listed:?} in the index, but {stored:?}");

                let size: usize =
                    [key::body, key::state, key::result].iter().map(|key| size_of(&key(id))).sum();
                ensure!(size <= task.bytes as usize, "recent task {id} has {size} bytes, not {}", task.bytes);
            }
        }

        ensure!(orphans == 0, "{orphans} rows of recent tasks belong to no index");
        for (id, state) in unlisted {
            ensure!(state.history.recent_row.is_none(), "recent task {id} is not in the index");
        }
        let bytes: u64 = self.queues.iter().map(|(_, queue)| queue.recent.bytes).sum();
        ensure!(bytes == self.recent_bytes, "the bucket miscounts the bytes of its recent tasks");
        Ok(())
    }

    pub(super) fn check_attempts(
        &self,
        store: &dyn RowReader,
        states: &BTreeMap<TaskId, State>,
    ) -> Result<(), String> {
        for (row, _) in rows(store, b'b', self.id).map_err(|fault| fault.what)? {
            let id = key::read_id(&row).map_err(|malformed| malformed.0)?;
            let used = states.get(&id).map_or(0, |state| state.history.places_used());
            ensure!(row[..] < key::attempt(id, used)[..], "an attempt of task {id} would never be deleted");
        }
        for (id, state) in states {
            let may_be_unrecorded = state.phase() == TaskState::Leased || state.phase().is_finished();
            ensure!(may_be_unrecorded || !state.history.is_unrecorded, "an attempt of task {id} has no row");
        }
        Ok(())
    }
}
