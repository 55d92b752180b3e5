//! An index for waiting tasks with a group that were due as soon as they were created.
//!
//! Lists show waiting tasks in order of their due time. But tasks with a group are stored in the order of their
//! group. So lists need an index, and one more row per task would be a large part of what groups cost.
//!
//! Most tasks are due as soon as they are created, and a task's id starts with its creation time. So for these
//! *prompt* tasks, the order of ids is already the order of due times. Lists only need to know where to look. For
//! this, ids are divided into blocks of [`BLOCK`] consecutive ones, and one row `u` per block says how many prompt
//! tasks of the queue are waiting in it. All other tasks with a group have an index row of their own, `U`.
//!
//! Blocks are small, because a block also contains the tasks of other queues, and a list has to skip them. Blocks
//! by time would not work: if the clock stands still, any number of tasks get the same time.
//!
//! # Invariants
//! - A task is prompt if its due time is the time in its id. This depends only on the task, so moving a task
//!   always changes the right counts.
//! - Counts change in memory, and are written once at the end of an entry.
//! # Caveats
//! - Deleting a count leaves a tombstone until the next checkpoint.
//! # Not here
//! - How lists use this index: `reads/prompt.rs`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use z4_types::{DurationMs, Millis, TaskId};

use crate::codec::{ByteReader, MalformedBytes};
use crate::rows::head::{IndexHead, IndexPoint, locate};
use crate::rows::{GroupMember, State, key};
use crate::{ReplicaFault, RowReader, RowStore};

/// Number of consecutive task ids in a block. For each block, a row counts the tasks that were due as soon as they
/// were created (prompt tasks). To find one of them, a list reads at most this many tasks.
pub(crate) const BLOCK: u128 = 32;

/// How many counts are cached for each group of the queue. So the shard's limit on groups also bounds this memory.
const CACHED_PER_GROUP: usize = 2;

/// Counts the prompt tasks of one queue: the waiting tasks with a group that were due as soon as they were created.
#[derive(Debug)]
pub(crate) struct PromptCounts {
    /// Tasks are counted per block of ids. These are the changes of the counts that are not stored yet, by the
    /// first task id of the block. Invariant: empty between log entries.
    changes: BTreeMap<TaskId, i64>,
    /// Some stored counts, by the first task id of the block. With many groups, consecutive deliveries come from
    /// different blocks, and would each have to read a count. This is only a cache.
    cached: BTreeMap<TaskId, u64>,
    /// No block of task ids after this one has a stored count. So new blocks need not be looked up.
    last: TaskId,
    /// What is known about the first block of task ids that has a stored count.
    head: Cell<IndexHead>,
}

/// Returns whether a task with a group is prompt, which means that it was due as soon as it was created.
/// `deliver_at` is its due time.
#[inline]
pub(crate) fn is_prompt(id: TaskId, deliver_at: Millis) -> bool {
    id.created_at() == deliver_at
}

impl State {
    /// Returns whether this waiting task is part of a count. A parked task without a group never is.
    #[inline]
    pub(crate) fn is_counted_as_prompt(&self, id: TaskId) -> bool {
        self.member != GroupMember::None && is_prompt(id, self.next_try)
    }
}

/// Returns the first id of the block of task ids that contains this one.
pub(crate) fn block_of(id: TaskId) -> TaskId {
    TaskId(id.0 / BLOCK * BLOCK)
}

/// Reads the stored number of prompt tasks in a block of ids (tasks that were due as soon as they were created).
pub(crate) fn read_count(value: &[u8]) -> Result<u64, MalformedBytes> {
    ByteReader::new(value).u64("prompt tasks")
}

impl PromptCounts {
    /// Creates the counts of prompt tasks for a queue that has no tasks with a group.
    pub(crate) fn empty() -> Self {
        Self {
            changes: BTreeMap::new(),
            cached: BTreeMap::new(),
            last: TaskId(0),
            head: Cell::new(IndexHead::EMPTY),
        }
    }

    /// Creates the counts of prompt tasks for a queue after a restart, when they have not been read from storage
    /// yet. No task was created after `latest`.
    pub(crate) fn unknown(latest: Millis) -> Self {
        let last = TaskId(TaskId::new(latest + DurationMs(1), 0, 0).0 - 1);
        Self { last, head: Cell::new(IndexHead::UNKNOWN), ..Self::empty() }
    }

    /// Tasks are counted per block of ids. Adds `change` to the count for this task's block: 1 when the task begins
    /// to wait, -1 when it stops waiting.
    #[inline]
    pub(crate) fn count(&mut self, id: TaskId, change: i64) {
        *self.changes.entry(block_of(id)).or_default() += change;
    }

    /// Writes the counts that have changed to storage. `groups` is the number of groups in the queue.
    pub(crate) fn write(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        groups: usize,
    ) -> Result<(), ReplicaFault> {
        let cached_max = groups * CACHED_PER_GROUP;
        if self.cached.len() > 2 * cached_max {
            self.cached.clear();
        }

        for (block, change) in std::mem::take(&mut self.changes) {
            if change == 0 {
                continue;
            }
            let key = key::prompt(queue, block);
            let has_room = self.cached.len() < cached_max;
            let cached = self.cached.entry(block);
            let count = match &cached {
                Entry::Occupied(cached) => *cached.get(),
                Entry::Vacant(_) if block > self.last => 0,
                Entry::Vacant(_) => store.get(&key)?.map_or(Ok(0), |value| read_count(&value))?,
            };
            let count = count.checked_add_signed(change).ok_or_else(|| {
                ReplicaFault::corrupt(format!(
                    "there are more waiting tasks with a group near {block} than were counted"
                ))
            })?;
            match cached {
                Entry::Occupied(cached) if count == 0 => _ = cached.remove(),
                Entry::Occupied(mut cached) => _ = cached.insert(count),
                Entry::Vacant(cached) if has_room && count > 0 => _ = cached.insert(count),
                Entry::Vacant(_) => {}
            }

            let point = point_of(block);
            if count == 0 {
                store.delete(&key);
                self.head.get_mut().deleted(point);
                continue;
            }
            store.put(&key, &count.to_le_bytes());
            self.head.get_mut().inserted(point);
            self.last = self.last.max(block);
        }
        Ok(())
    }

    /// Returns when the first waiting task is due, of those that have a group and were due as soon as they were
    /// created.
    pub(crate) fn first(&self, store: &dyn RowReader, queue: u32) -> Result<Option<Millis>, ReplicaFault> {
        let read = |key: &[u8]| key::read_prompt(key).map(point_of);
        let from = |(_, block): IndexPoint| key::prompt(queue, TaskId(block));
        locate(store, &self.head, from, &key::prompt_end(queue), read)
    }

    /// Returns what is known about the first stored count, so that the simulator can check it. Returns an error if
    /// a change was not written, or if there is a count after the one that should be the last.
    pub(crate) fn check(&self, last: Option<TaskId>) -> Result<IndexHead, String> {
        if !self.changes.is_empty() || last.is_some_and(|last| last > self.last) {
            return Err(format!("counts up to {last:?}, in memory {self:?}"));
        }
        Ok(self.head.get())
    }
}

/// Returns the position of a block of task ids in the order of due times: the creation time in the first id of the
/// block, and that id.
pub(crate) fn point_of(block: TaskId) -> IndexPoint {
    (block.created_at().0, block.0)
}
