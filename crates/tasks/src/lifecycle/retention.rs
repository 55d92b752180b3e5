//! How long finished tasks are kept.
//!
//! By default a queue keeps its latest finished tasks (`lifecycle/recent.rs`). With a retention, it keeps all of them
//! for some time, up to a certain number. Either way they must be deleted later, and there can be many queues that do
//! this. Which of them is next?
//!
//! Each of these queues is in an index in memory, with a time at which it must next delete a task. This time may
//! be too early, but never too late. Whoever looks at the first queue in the index reads its oldest row, corrects
//! the time, and looks again, until the first time is right. So after a restart it takes one read per queue, and
//! not one per task.
//!
//! A task can also have its own `keep`. It is then deleted through the TTL index, and needs no row in the index of
//! finished tasks, although cluster version 2 and a salvage still write one. If a queue exceeds its retention count and
//! only such tasks are left, we find them through the index by date.
//!
//! # Invariants
//! - All replicas delete the same tasks in the same entry, because the time in the index is always corrected
//!   before it is used.
//! - Each entry deletes at most `EVICTIONS_PER_ENTRY` tasks, and two for each one that it has ended. So deleting
//!   is faster than adding, but no entry takes long. `Advance` commands delete more.

mod state;

use z4_machine::ReadExt as _;
use z4_types::limits::AWAITED_RESULT_MS;
use z4_types::{ClusterVersion, DurationMs, Millis, TaskId, TaskState, TaskStates};

use crate::bucket::Bucket;
use crate::codec::{ByteReader, MalformedBytes};
use crate::lifecycle::TaskEnding;
use crate::lifecycle::index::{FoundTask, delete_attempts};
use crate::queue::decrease;
use crate::rows::head::{FirstRow, IndexHead, locate};
use crate::rows::{State, Texts, key, read_unlabelled_body};
use crate::settings::EffectiveSettings;
use crate::workflow::dependencies::{final_end, is_awaited};
use crate::workflow::results::RECHECK_MIN;
use crate::{ReplicaFault, RowReader, RowStore};
pub(crate) use state::EvictionOrder;

/// How many old finished tasks are deleted at the end of each log entry, in addition to two for each task that has
/// finished in this entry.
const EVICTIONS_PER_ENTRY: u32 = 64;

const HAS_RESULT: u8 = 1;
/// The other bits of the flags count the rows of attempts.
const ATTEMPTS_SHIFT: u8 = 1;

/// The value of a row in the index of finished tasks that are kept. The key of the row says when the task ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FinishedRow {
    pub(crate) phase: TaskState,
    pub(crate) has_result: bool,
    pub(crate) attempt_rows: u8,
    pub(crate) deliver_at: Millis,
}

impl FinishedRow {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            phase: state.phase(),
            has_result: state.result_bytes.is_some(),
            attempt_rows: state.history.places_used(),
            deliver_at: state.deliver_at,
        }
    }

    pub(crate) fn write(self) -> [u8; 10] {
        let mut value = [0; 10];
        let flags = self.attempt_rows << ATTEMPTS_SHIFT | if self.has_result { HAS_RESULT } else { 0 };
        value[..2].copy_from_slice(&[self.phase as u8, flags]);
        value[2..].copy_from_slice(&self.deliver_at.0.to_le_bytes());
        value
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        let phase = TaskState::from_number(reader.u8("finished state")?);
        let flags = reader.u8("finished flags")?;
        Ok(Self {
            phase: phase.ok_or(MalformedBytes("unknown finished state"))?,
            has_result: flags & HAS_RESULT != 0,
            attempt_rows: flags >> ATTEMPTS_SHIFT,
            deliver_at: Millis(reader.u64("finished deliver_at")?),
        })
    }
}

impl Bucket {
    /// Stores a task that has just finished, or deletes it if its queue keeps no finished tasks.
    #[inline]
    pub(super) fn retain_or_remove(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        ending: TaskEnding<'_>,
    ) -> Result<(), ReplicaFault> {
        let TaskEnding { outcome, result, reason, texts } = ending;
        let FoundTask { state, has_state } = found;
        let mut ended = state.ended(outcome, self.time().wall, result);
        let queue = self.queue(state.queue)?;
        let effective = &queue.effective;

        let is_result_awaited =
            result.is_some() && queue.stats.awaited > 0 && is_awaited(store, final_end(id))?;
        if is_result_awaited && state.keep.0 == 0 {
            ended.keep = self.keep_of_awaited_result(effective);
        }

        let is_retained = ended.keep.0 > 0 || effective.retention.age.0 > 0;
        let is_recent = !is_retained && effective.keeps_recent && self.policies.recent_bytes > 0;
        if !is_retained && !is_recent {
            return self.remove(store, id, found);
        }

        let stored_texts;
        let mut texts = match texts {
            Some(texts) => texts,
            None if *has_state => {
                stored_texts = self.texts(store, id)?;
                stored_texts.as_texts()
            }
            None => Texts::default(),
        };
        let reason = reason.map(ToString::to_string);
        texts.last_error = reason.as_deref().unwrap_or(texts.last_error);

        self.remove_from_indexes(store, id, state)?;
        self.queue_mut(state.queue)?.stats.forget_payload(state.payload_bytes);
        self.evictions.kept_in_entry += 1;

        // Both branches change the state, so they come before it is written.
        if is_recent {
            self.add_recent(store, id, &mut ended, texts.bytes())?;
        } else if ended.keep.0 > 0 {
            let until = (self.time().wall + ended.keep).min(Millis::MAX_NAMEABLE);
            self.set_ttl(store, id, &mut ended, until);
        }
        self.write_state(store, id, has_state.then_some(state), &ended, texts);
        if is_retained {
            self.add_retained(store, id, &ended, false)?;
        }

        if let Some(result) = result {
            self.buffer.clear();
            self.buffer.push(RESULT_VERSION);
            self.buffer.extend_from_slice(result);
            store.insert(&key::result(id), &self.buffer);
        }
        Ok(())
    }

    /// Returns how long a result that a dependent may read is kept at first. `workflow/results.rs` extends that.
    fn keep_of_awaited_result(&self, settings: &EffectiveSettings) -> DurationMs {
        if settings.keeps_recent {
            DurationMs(AWAITED_RESULT_MS)
        } else if self.version >= ClusterVersion::THIRD {
            RECHECK_MIN
        } else {
            DurationMs(0)
        }
    }

    /// Keeps the result of a finished task for longer, because a dependent has come after its end.
    pub(crate) fn keep_result(&mut self, store: &mut dyn RowStore, id: TaskId) -> Result<(), ReplicaFault> {
        let has_readers = self.version >= ClusterVersion::THIRD;
        let is_at_risk = |state: &State| {
            let can_be_evicted =
                if has_readers { state.keep.0 == 0 } else { state.history.recent_row.is_some() };
            state.result_bytes.is_some() && can_be_evicted
        };
        let Some(recent) = self.find(store, id)?.map(|found| found.state).filter(is_at_risk) else {
            return Ok(());
        };
        let texts = self.texts(store, id)?;
        self.remove_from_indexes(store, id, &recent)?;

        let settings = &self.queue(id.queue())?.effective;
        let keep =
            if has_readers { self.keep_of_awaited_result(settings) } else { DurationMs(AWAITED_RESULT_MS) };
        let mut kept = State { keep, ..recent };
        kept.history.recent_row = None;
        let mut until = kept.ended_at().expect("a recent task has ended") + kept.keep;
        if has_readers {
            // A reader in another bucket needs a moment to be created.
            until = until.max(self.time().wall + RECHECK_MIN);
        }
        self.set_ttl(store, id, &mut kept, until.min(Millis::MAX_NAMEABLE));
        self.write_state(store, id, Some(&recent), &kept, texts.as_texts());
        self.add_retained(store, id, &kept, false)
    }

    /// Hands a result that has lost its readers back to its queue's retention. Returns false if it should be deleted.
    pub(super) fn return_to_retention(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<bool, ReplicaFault> {
        let has_retention = self.queue(id.queue())?.effective.retention.age.0 > 0;
        if self.version < ClusterVersion::THIRD || !has_retention || state.keep != RECHECK_MIN {
            return Ok(false);
        }
        let body = store
            .get(&key::body(id))?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body")))?;
        let has_own_keep = read_unlabelled_body(&body)?.keep.is_some();
        if has_own_keep {
            return Ok(false);
        }

        let texts = self.texts(store, id)?;
        self.remove_from_indexes(store, id, state)?;
        let retained = State { keep: DurationMs(0), ttl_at: Millis::NEVER, ..*state };
        self.write_state(store, id, Some(state), &retained, texts.as_texts());
        self.add_retained(store, id, &retained, true)?;
        Ok(true)
    }

    /// Adds a task to the index of finished tasks. `is_returning` says that it was kept for a dependent meanwhile.
    fn add_retained(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        ended: &State,
        is_returning: bool,
    ) -> Result<(), ReplicaFault> {
        let at = ended.retained_from();
        let needs_row = ended.keep.0 == 0 || self.version < ClusterVersion::THIRD;
        let queue = self.queue_mut(ended.queue)?;
        queue.stats.finished += 1;
        if needs_row {
            let (key, row) = (key::finished(ended.queue, at, id), FinishedRow::of(ended).write());
            // A returning task may have had the same row before, so its key is not fresh.
            if is_returning {
                store.put(&key, &row)
            } else {
                store.insert(&key, &row)
            }
            queue.finished.get_mut().inserted((at.0, id.0));
        }

        let retention = queue.effective.retention;
        let has_too_many = retention.count.is_some_and(|count| queue.stats.finished > count);
        self.evict_no_later(ended.queue, if has_too_many { Millis(0) } else { at + retention.age })
    }

    /// Makes sure that a queue is looked at by the time `at`.
    pub(crate) fn evict_no_later(&self, number: u32, at: Millis) -> Result<(), ReplicaFault> {
        if self.queue(number)?.evict_at.get().is_none_or(|known| known > at) {
            self.evict_by(number, Some(at));
        }
        Ok(())
    }

    /// Deletes a finished task from the index of finished tasks.
    pub(crate) fn forget_finished(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        ended_at: Millis,
        id: TaskId,
    ) -> Result<(), ReplicaFault> {
        let row = key::finished(queue, ended_at, id);
        let has_own_keep = ended_at == Millis::MAX_NAMEABLE;
        if !has_own_keep || store.get(&row)?.is_some() {
            store.delete(&row);
        }

        let record = self.queue_mut(queue)?;
        decrease(&mut record.stats.finished, "finished")?;
        if record.stats.finished == 0 {
            record.finished.set(IndexHead::EMPTY);
            self.evict_by(queue, None);
        } else {
            record.finished.get_mut().deleted((ended_at.0, id.0));
        }
        Ok(())
    }

    /// Sets the time at which a queue must next delete a finished task. `None`: the queue has no finished tasks.
    pub(crate) fn evict_by(&self, number: u32, at: Option<Millis>) {
        let Some(queue) = &self.queues[number] else { return };
        let mut order = self.evictions.queues.borrow_mut();
        if let Some(before) = queue.evict_at.replace(at) {
            order.remove(&(before, number));
        }
        if let Some(at) = at {
            order.insert((at, number));
        }
    }

    /// Returns the queue that must delete a finished task next, and when. The time is 0 if a queue has more
    /// finished tasks than it may keep.
    pub(crate) fn first_eviction(
        &self,
        store: &dyn RowReader,
    ) -> Result<Option<(Millis, u32)>, ReplicaFault> {
        loop {
            let first = self.evictions.queues.borrow().first().copied();
            let Some((at, number)) = first else { return Ok(None) };
            let exact = self.evicts_at(store, number)?;
            if exact == at {
                return Ok(first);
            }
            // Each round corrects the time of one queue. If that queue is still the first one, the next round
            // returns it.
            self.evict_by(number, Some(exact));
        }
    }

    /// Returns when this queue must next delete a finished task.
    fn evicts_at(&self, store: &dyn RowReader, number: u32) -> Result<Millis, ReplicaFault> {
        let queue = self.queue(number)?;
        let retention = queue.effective.retention;
        if retention.count.is_some_and(|count| queue.stats.finished > count) {
            return Ok(Millis(0));
        }

        let of_recent = queue.evicts_recent_at().unwrap_or(Millis::NEVER);
        if queue.stats.finished == queue.stats.recent {
            return Ok(of_recent);
        }

        let first: Option<Millis> = locate(
            store,
            &queue.finished,
            |(at, id)| key::finished(number, Millis(at), TaskId(id)),
            &key::finished_end(number),
            |key| key::read_finished(key).map(|(at, id)| (at.0, id.0)),
        )?;
        // Without a row, all other tasks have a `keep` of their own.
        Ok(of_recent.min(first.unwrap_or(Millis::MAX_NAMEABLE) + retention.age))
    }

    /// Deletes some old finished tasks, at the end of a log entry.
    pub(crate) fn evict_some_finished(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        let limit = EVICTIONS_PER_ENTRY + 2 * std::mem::take(&mut self.evictions.kept_in_entry);
        self.evict_finished(store, limit).map(|_| ())
    }

    /// Deletes up to `limit` finished tasks that are too old, or exceed the number that their queue keeps. Returns
    /// how many it has deleted.
    pub(crate) fn evict_finished(
        &mut self,
        store: &mut dyn RowStore,
        limit: u32,
    ) -> Result<u32, ReplicaFault> {
        let mut left = limit;
        while left > 0 {
            let Some((at, number)) = self.first_eviction(store)?.filter(|(at, _)| *at <= self.time().wall)
            else {
                break;
            };
            self.failpoint("cleanup", number)?;
            if self.queue(number)?.evicts_recent_at().is_some_and(|at| at <= self.time().wall) {
                left = left.saturating_sub(self.evict_recent(store, number, true)?.max(1));
                continue;
            }

            let evicted = self.collect_finished(store, number, left)?;
            if evicted.is_empty() {
                let kept = self.collect_own_keep(store, number, left)?;
                if kept.is_empty() {
                    return Err(ReplicaFault::corrupt(format!(
                        "queue {number} must delete a finished task at {at}, but has none"
                    )));
                }
                left -= kept.len() as u32;
                kept.into_iter().try_for_each(|id| self.expire(store, id, None))?;
                continue;
            }

            left -= evicted.len() as u32;
            for (ended_at, id, row) in evicted {
                if ended_at == Millis::MAX_NAMEABLE {
                    // It has a `keep` of its own, and so more rows.
                    self.expire(store, id, None)?;
                    continue;
                }
                store.delete(&key::body(id));
                store.delete(&key::state(id));
                store.delete(&key::by_date(number, row.phase, row.deliver_at, id));
                delete_attempts(store, id, row.attempt_rows);
                if row.has_result {
                    store.delete(&key::result(id));
                }
                self.forget_finished(store, number, ended_at, id)?;
            }
        }
        Ok(limit - left)
    }

    /// Returns the finished tasks of a queue that must be deleted, the oldest first.
    fn collect_finished(
        &self,
        store: &dyn RowReader,
        number: u32,
        limit: u32,
    ) -> Result<Vec<(Millis, TaskId, FinishedRow)>, ReplicaFault> {
        let queue = self.queue(number)?;
        let retention = queue.effective.retention;
        let over = retention.count.map_or(0, |count| queue.stats.finished.saturating_sub(count));
        let (at, id) = match queue.finished.get().first() {
            FirstRow::Nothing => return Ok(Vec::new()),
            FirstRow::At(point) | FirstRow::From(point) => point,
        };

        let mut found = Vec::new();
        let from = key::finished(number, Millis(at), TaskId(id));
        store.try_scan(&from, &key::finished_end(number), |key, value| {
            let (ended_at, id) = key::read_finished(key)?;
            let must_go = (found.len() as u64) < over || ended_at + retention.age <= self.time().wall;
            if must_go {
                found.push((ended_at, id, FinishedRow::read(value)?));
            }
            Ok(must_go && found.len() < limit as usize)
        })?;
        Ok(found)
    }

    /// Returns the tasks that a queue has too many, the oldest first. Its index of finished tasks must be empty, so all
    /// of them have a `keep` of their own.
    fn collect_own_keep(
        &self,
        store: &dyn RowReader,
        number: u32,
        limit: u32,
    ) -> Result<Vec<TaskId>, ReplicaFault> {
        let queue = self.queue(number)?;
        let count = queue.effective.retention.count.unwrap_or(u64::MAX);
        let wanted = queue.stats.finished.saturating_sub(count).min(limit.into()) as usize;

        let mut found = Vec::new();
        for state in TaskStates::FINISHED.iter() {
            let [from, to] = key::span_by_date(number, state);
            let end = found.len() + wanted;
            store.try_scan(&from, &to, |key, _| {
                found.push(key::read_by_date(key)?);
                Ok(found.len() < end)
            })?;
        }
        found.sort_unstable();
        Ok(found.into_iter().take(wanted).map(|(_, id)| id).collect())
    }
}

/// The version of the format in which results are stored.
const RESULT_VERSION: u8 = 1;

/// Reads the stored result of a task.
pub(crate) fn read_result(value: &[u8]) -> Result<&[u8], MalformedBytes> {
    match value.split_first() {
        Some((&RESULT_VERSION, result)) => Ok(result),
        _ => Err(MalformedBytes("unknown result version")),
    }
}
