//! Purge: cancels or deletes the tasks of a queue, in batches.
//!
//! A queue can have millions of tasks, so one command handles only some of them. It returns a cursor, and the
//! caller passes that to the next command, which continues there. Tasks that were created after the purge began
//! have larger ids, and stay.
//!
//! The order of the states matters, because tasks change their state between two batches. Leased tasks come first:
//! if a consumer gives one back in the meantime, the purge finds it later among the waiting tasks. Then come the
//! blocked ones, because ending the tasks that they wait for would turn them into waiting tasks.
//!
//! `PurgeIf` names its tasks instead, with their etags. So its caller can save exactly those first (ADR-0043).
//!
//! # Invariants
//! - One `Purge` ends at most `PURGE_TASKS_MAX` tasks, and looks at no more than `ROWS_MAX`.
//! # Caveats
//! - A task that moves to a place which the purge has already passed is not found. To empty a queue for certain,
//!   pause it first.

use z4_machine::ReadExt as _;
use z4_types::limits::PURGE_TASKS_MAX;
use z4_types::{Millis, TaskId, TaskState, TaskStates};

use crate::bucket::Bucket;
use crate::codec::MalformedBytes;
use crate::command::{IN_GROUPS, KEYS, LEASED, PurgeCursor, PurgeQueue, TargetTask, WALK};
use crate::groups::chunks;
use crate::lifecycle::recent::recent_tasks;
use crate::outcome::{CommandRefusal, PurgeResult};
use crate::rows::key;
use crate::workflow::unique_keys::KeyHolder;
use crate::{ReplicaFault, RowReader, RowStore};

/// How many rows one `Purge` command looks at, including those of tasks that are too new to be purged.
const ROWS_MAX: usize = 10_000;
/// How many tasks are read together. If all are large, that is a third of the work budget.
const READ_AT_ONCE: usize = 32;

/// The tasks and keys that one `Purge` command has found so far, and how many more it may look at.
struct Batch {
    queue: u32,
    before: TaskId,
    tasks: usize,
    rows: usize,
    found: Vec<TaskId>,
    /// Keys of ended tasks that are still reserved, and that the purge should free.
    keys: Vec<String>,
}

impl Bucket {
    pub(super) fn purge(
        &mut self,
        store: &mut dyn RowStore,
        purge: &PurgeQueue,
    ) -> Result<Result<PurgeResult, CommandRefusal>, ReplicaFault> {
        let Some((number, _)) = self.named(purge.queue.as_str()) else {
            return Ok(Err(CommandRefusal::QueueNotFound(purge.queue.clone())));
        };
        self.write_lines(store);
        if let Some(queue) = self.queues.get_mut(number) {
            queue.write_recent(store, number);
        }
        if purge.after.is_none() && purge.states.contains(TaskState::Waiting) {
            self.reset_deduplication(store, number, purge.before)?;
        }

        let (batch, next) = self.next_batch(store, number, purge)?;
        let count = self.purge_tasks(store, number, &batch.found)?;
        if count < batch.found.len() {
            // The purged tasks are gone, so the next batch can begin where this one began.
            let first = WALK.into_iter().find(|(states, _)| purge.states.and(*states) == *states);
            let start = first.map(|(_, place)| PurgeCursor { place, key: Vec::new() });
            return Ok(Ok(PurgeResult { count: count as u32, next: purge.after.clone().or(start) }));
        }

        for name in &batch.keys {
            self.forget_key(store, number, name)?;
        }
        Ok(Ok(PurgeResult { count: batch.found.len() as u32, next }))
    }

    /// Purges tasks until the work budget is used up. Returns how many.
    fn purge_tasks(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        ids: &[TaskId],
    ) -> Result<usize, ReplicaFault> {
        let mut count = 0;
        for ids in ids.chunks(if self.is_metered() { READ_AT_ONCE } else { usize::MAX }) {
            if self.budget.is_used_up() {
                break;
            }
            let all = self.find_many(store, ids)?;
            let open = all.iter().filter(|(_, found)| !found.state.phase().is_finished());
            self.remember_purged(store, queue, open.map(|(id, _)| *id))?;

            // This is safe after `find_many`: ending one task of the batch changes no other task of it. Tasks that
            // wait for it are told later.
            count += self.each_within_budget(store, ids, |bucket, store, id| {
                let found = all.get(&id).ok_or_else(|| {
                    ReplicaFault::corrupt(format!("an index contains task {id}, which does not exist"))
                })?;
                bucket.purge_one(store, id, found)
            })?;
        }
        Ok(count)
    }

    /// Returns the tasks that `purge` would remove now.
    pub(crate) fn purged_by(
        &self,
        store: &dyn RowReader,
        purge: &PurgeQueue,
    ) -> Result<Vec<TaskId>, ReplicaFault> {
        let Some((number, _)) = self.named(purge.queue.as_str()) else { return Ok(Vec::new()) };
        self.next_batch(store, number, purge).map(|(batch, _)| batch.found)
    }

    fn next_batch(
        &self,
        store: &dyn RowReader,
        number: u32,
        purge: &PurgeQueue,
    ) -> Result<(Batch, Option<PurgeCursor>), ReplicaFault> {
        let mut batch = Batch {
            queue: number,
            before: purge.before,
            tasks: purge.limit.clamp(1, PURGE_TASKS_MAX) as usize,
            rows: ROWS_MAX,
            found: Vec::new(),
            keys: Vec::new(),
        };
        let mut after = purge.after.as_ref();
        let mut next = None;
        for (states, place) in WALK {
            // Skip states that are not to be purged, and those that earlier batches have finished.
            if purge.states.and(states) != states || after.is_some_and(|cursor| cursor.place != place) {
                continue;
            }
            let from = after.take().map_or(&[][..], |cursor| &cursor.key);
            if let Some(key) = batch.walk(store, self, place, from)? {
                next = Some(PurgeCursor { place, key });
                break;
            }
        }
        Ok((batch, next))
    }

    /// Purges one task, if it still has its etag. With an etag, the caller relies on the task being gone for good, so a
    /// task that is moving to another queue is refused. The caller must withdraw it from that queue first.
    pub(super) fn purge_if(
        &mut self,
        store: &mut dyn RowStore,
        target: &TargetTask,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let (id, found) = match self.target_in(store, target, TaskStates::ALL)? {
            Ok(task) => task,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if target.etag.is_some()
            && let Some(refusal) = self.refuse_cancel(store, id)?
        {
            return Ok(Err(refusal));
        }

        // A range of purged ids would leave in doubt the tasks in it that workers finish. An undo could then not bring
        // back the tasks that wait for those.
        if !found.state.phase().is_finished() {
            self.write_tombstone(store, id, TaskState::Cancelled)?;
        }
        self.purge_one(store, id, &found).map(Ok)
    }
}

impl Batch {
    /// Collects the tasks from all rows of one kind, starting at `from`. Returns where to continue if the limit was
    /// reached, and `None` at the end of the rows.
    fn walk(
        &mut self,
        store: &dyn RowReader,
        bucket: &Bucket,
        place: u8,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, ReplicaFault> {
        // Recent tasks come first. They need no cursor, because those of earlier batches are gone.
        if let Some(state) = TaskState::from_number(place).filter(|state| state.is_finished()) {
            for task in recent_tasks(store, self.queue)? {
                if task.phase != state || task.id.counter() >= self.before.counter() {
                    continue;
                }
                if !self.spend() {
                    return Ok(Some(from.to_vec()));
                }
                self.found.push(task.id);
            }
        }

        let [prefix, to] = match TaskState::from_number(place) {
            Some(state) => key::span_by_date(self.queue, state),
            None if place == key::PARKED => key::span_parked(self.queue),
            None => [self.queue, self.queue + 1].map(|queue| [&[place], &queue.to_be_bytes()[..]].concat()),
        };
        let from = [&prefix, from].concat();
        let start = if place == IN_GROUPS { chunks::row_of(&from) } else { from.clone() };
        let mut stopped = None;
        store.try_scan(&start, &to, |key, value| {
            if place == IN_GROUPS {
                stopped = self.note_chunk(bucket, key, value, &from)?;
            } else if !self.spend() {
                stopped = Some(key.to_vec());
            } else if place == KEYS {
                self.note_key(key, value)?;
            } else {
                let id = id_of_key(place, key)?;
                self.found.extend(Some(id).filter(|id| id.counter() < self.before.counter()));
            }
            Ok(stopped.is_none())
        })?;
        Ok(stopped.map(|key| key[prefix.len()..].to_vec()))
    }

    /// Counts one more row. Returns false if the limit was reached.
    fn spend(&mut self) -> bool {
        let may = self.rows > 0 && self.found.len() + self.keys.len() < self.tasks;
        self.rows -= usize::from(may);
        may
    }

    /// Collects the tasks of a row that has several waiting tasks of the same group, starting at `from`. Returns
    /// where to continue if the limit was reached.
    fn note_chunk(
        &mut self,
        bucket: &Bucket,
        key: &[u8],
        value: &[u8],
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, MalformedBytes> {
        let mut stopped = None;
        chunks::read_row(key, value, &mut |line, (at, id), _| {
            let place = key::in_group(line.queue, line.group.0, line.priority, Millis(at), TaskId(id));
            if place[..] < *from || bucket.head_of(line).is_none_or(|head| (at, id) < head) {
                return true;
            }
            if !self.spend() {
                stopped = Some(place.to_vec());
                return false;
            }
            self.found.extend(Some(TaskId(id)).filter(|id| id.counter() < self.before.counter()));
            true
        })?;
        Ok(stopped)
    }

    /// Collects a key that is still reserved although its task has ended.
    fn note_key(&mut self, key: &[u8], value: &[u8]) -> Result<(), MalformedBytes> {
        let holder = KeyHolder::read(value)?;
        if !holder.is_open() && holder.id.counter() < self.before.counter() {
            self.keys.push(key::read_task_key(key)?.to_owned());
        }
        Ok(())
    }
}

/// Reads the task id at the end of a row key.
fn id_of_key(place: u8, key: &[u8]) -> Result<TaskId, MalformedBytes> {
    match place {
        LEASED => key::read_id(key),
        key::PARKED => key::read_parked(key).map(|(_, id)| id),
        _ => key::read_schedule(key).map(|(_, id)| id),
    }
}
