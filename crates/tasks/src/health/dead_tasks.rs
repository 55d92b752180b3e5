//! Finds out when a task of a queue last died, whether others wait for a dead one, and whether it holds dead letters.
//!
//! The answers come from rows, so they survive a restart. The rows are read again only after the counters have changed.

use serde::{Deserialize, Serialize};
use z4_machine::ReadExt as _;
use z4_types::{Millis, TaskId, TaskState, labels};

use super::Health;
use super::scan::IncrementalScan;
use crate::counts::stats::QueueStats;
use crate::rows::{State, key, read_body};
use crate::workflow::dependencies::final_end;
use crate::{ReplicaFault, RowReader};

/// A queue is a dead-letter queue if this many of its oldest tasks are all dead letters.
const LETTERS_CHECKED: usize = 4;

/// What is known about the dead tasks of a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadTasks {
    /// The latest death that we know of.
    pub newest: Millis,
    /// Whether all dead tasks have been read, so that none has died after `newest`.
    pub is_complete: bool,
    /// A dead task that other tasks wait for.
    pub blocking: Option<TaskId>,
}

#[derive(Debug, Default)]
pub(super) struct DeadTaskWatch {
    scan: IncrementalScan<DeadTasks>,
    /// The state of the queue when the latest pass began.
    began_with: PassStart,
    /// [`Health::last_death`] when the last complete pass began. That pass has seen all deaths until then.
    covered_until: Millis,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct PassStart {
    dead: u64,
    awaited: u64,
    last_death: Millis,
}

impl Health {
    /// Returns `None` if the queue has no dead tasks.
    pub(crate) fn dead_tasks(
        &self,
        store: &dyn RowReader,
        queue: u32,
        stats: &QueueStats,
    ) -> Result<Option<DeadTasks>, ReplicaFault> {
        let mut watch = self.dead.borrow_mut();
        if stats.dead <= stats.moving {
            *watch = None;
            return Ok(None);
        }

        let watch = watch.get_or_insert_default();
        let last_death = self.last_death.get();
        let present = PassStart { dead: stats.dead, awaited: stats.awaited, last_death };
        if watch.scan.is_running() || watch.began_with != present {
            if !watch.scan.is_running() {
                watch.began_with = present;
            }
            let range = key::span_by_date(queue, TaskState::Dead);
            watch.scan.step(store, range, |found, key| found.add(store, key::read_by_date(key)?.1, stats))?;
            if !watch.scan.is_running() {
                watch.covered_until = watch.began_with.last_death;
            }
        }

        let mut found = watch.scan.result.unwrap_or_default();
        found.is_complete = watch.scan.result.is_some();
        if last_death != watch.covered_until {
            found.newest = found.newest.max(last_death);
        }
        Ok(Some(found))
    }

    /// Returns whether the queue is used as a dead-letter queue. Its own settings do not say so.
    pub(crate) fn has_dead_letters(
        &self,
        store: &dyn RowReader,
        queue: u32,
        stats: &QueueStats,
    ) -> Result<bool, ReplicaFault> {
        let (known, checked_at) = self.has_dead_letters.get();
        let counts = [stats.pushed, stats.waiting + stats.finished];
        if checked_at == counts {
            return Ok(known);
        }

        let [from, to] = [queue, queue + 1].map(|queue| key::body(TaskId::new(Millis(0), queue, 0)));
        let (mut letters, mut has_other) = (0, false);
        store.try_scan(&from, &to, |_, body| {
            match read_body(body)?.label(labels::DEAD_QUEUE) {
                Some(_) => letters += 1,
                None => has_other = true,
            }
            Ok(!has_other && letters < LETTERS_CHECKED)
        })?;
        let has_only_letters = letters > 0 && !has_other;
        self.has_dead_letters.set((has_only_letters, counts));
        Ok(has_only_letters)
    }
}

impl DeadTasks {
    /// Adds one dead task, and returns the number of rows read.
    fn add(&mut self, store: &dyn RowReader, id: TaskId, stats: &QueueStats) -> Result<usize, ReplicaFault> {
        if let Some(value) = store.get(&key::state(id))? {
            let (state, _) = State::read(id, &value)?;
            self.newest = self.newest.max(state.ended_at().unwrap_or_default());
        }
        if stats.awaited == 0 || self.blocking.is_some() {
            return Ok(1);
        }

        // Only dependents that wait for the final end stay blocked. The others were told about the death.
        let (from, to) = key::edges(final_end(id));
        store.scan(&from, Some(&to), &mut |_, _| {
            self.blocking = Some(id);
            false
        })?;
        Ok(2)
    }
}
