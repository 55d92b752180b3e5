//! The rows of schedules, and how they change together.
//!
//! A schedule creates a task at certain times, its *slots*. It can have these rows:
//! ```text
//!   definition (s)   what the user has set: times, time zone, task template
//!   progress (h)     the next slot, the last task, …
//!   slot (t)         the next slot, sorted by time ──▶ a Fire creates its task, and adds a row to the history (h)
//!   watch (i)        a slot that waits until the previous task has ended
//!      └── that task ends ──▶ slot (t), which is due immediately
//! ```
//! The next slot of all schedules is the first slot row, so idle schedules cost nothing. The tasks that slots wait
//! for are also kept in memory. As long as there are none, the end of a task only has to look at an empty map.
//!
//! # Invariants
//! - A schedule has at most one slot row for its next slot. If it also has a slot that waits for the end of a task,
//!   there is a watch row for that task, which is open. Once the task has ended, there is a second slot row
//!   instead.
//! - The rows of schedules are written with `put`, never with `insert`, because names and slots can be used again.
//! # Not here
//! - What happens at a slot: `apply/fire.rs`. Computing the times of slots: the leader.

mod watches;

pub(crate) use watches::{ScheduleWatches, read_watch};

use z4_machine::ReadExt as _;
use z4_types::limits::SCHEDULE_HISTORY_MAX;
use z4_types::{Millis, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::queue::paused::PauseInfo;
use crate::rows::head::locate;
use crate::rows::key::{self, SlotTrigger};
use crate::rows::{Definition, Progress, write_definition, write_fate};
use crate::schedule::{DueSchedule, Schedule, ScheduleSlotOutcome};
use crate::{ReplicaFault, RowReader, RowStore};

/// Returns whether a task in this state still has to be done: it is waiting, blocked or leased.
fn is_open(phase: TaskState) -> bool {
    phase != TaskState::Dead && !phase.is_finished()
}

impl Bucket {
    /// Returns the next time at which any schedule creates a task. The time may be in the past. In most cases, this
    /// function reads nothing from storage.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn next_slot(&self, store: &dyn RowReader) -> Result<Option<Millis>, ReplicaFault> {
        locate(
            &self.runnable(store, Some(&self.slots.head)),
            &self.slots.head,
            |(at, _)| key::slots_from(self.id, Millis(at)),
            &key::span(b't', self.id)[1],
            |key| key::read_slot(key).map(|(at, ..)| (at.0, 0)),
        )
    }

    /// Returns up to `limit` schedules that have to create a task at `now` or before, the earliest first.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn due_slots(
        &self,
        store: &dyn RowReader,
        now: Millis,
        limit: usize,
    ) -> Result<Vec<DueSchedule>, ReplicaFault> {
        if self.next_slot(store)?.is_none_or(|at| at > now) {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        let from = key::slots_from(self.id, Millis(self.slots.head.get().low().0));
        let to = key::slots_from(self.id, now + z4_types::DurationMs(1));
        self.runnable(store, None).try_scan(&from, &to, |key, _| {
            let (at, queue, waits, name) = key::read_slot(key)?;
            found.push((at, queue, waits, name.to_owned()));
            Ok(found.len() < limit)
        })?;

        let due = found.into_iter().map(|(slot, number, waits, name)| {
            let value = definition_row(store, number, &name)?;
            let Definition { etag, schedule, .. } = Definition::read(&value)?;
            Ok(DueSchedule {
                queue: self.queue(number)?.name.clone(),
                name,
                etag,
                slot,
                buffered: waits == SlotTrigger::Released,
                cron: schedule.cron.to_owned(),
                zone: schedule.zone.to_owned(),
                anchor: schedule.anchor,
                end: schedule.end,
                catch_up: schedule.catch_up,
                jitter: schedule.jitter,
                template_bytes: schedule.template.raw.len(),
            })
        });
        due.collect()
    }

    /// Returns the number of the queue and the progress of a schedule, or `None` if there is no such schedule.
    pub(crate) fn progress(
        &self,
        store: &dyn RowReader,
        queue: &str,
        name: &str,
    ) -> Result<Option<(u32, Progress)>, ReplicaFault> {
        let Some(&number) = self.names.get(queue) else { return Ok(None) };
        let Some(value) = store.get(&key::progress(number, name))? else { return Ok(None) };
        Ok(Some((number, Progress::read(&value)?)))
    }

    /// Stores the progress of a schedule.
    pub(crate) fn write_progress(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        name: &str,
        progress: &Progress,
    ) {
        self.schedule_changed(number);
        self.buffer.clear();
        progress.write(&mut self.buffer);
        store.put(&key::progress(number, name), &self.buffer);
    }

    /// Invalidates the cached health of a queue's schedules.
    pub(crate) fn schedule_changed(&self, number: u32) {
        if let Some(queue) = self.queues.get(number) {
            queue.health.schedule_changed();
        }
    }

    /// Stores the definition of a schedule.
    pub(crate) fn write_definition(
        &mut self,
        store: &mut dyn RowStore,
        (number, name): (u32, &str),
        etag: u64,
        created_at: Millis,
        paused: Option<&PauseInfo>,
        schedule: &Schedule,
    ) {
        self.buffer.clear();
        write_definition(etag, created_at, paused, schedule, &mut self.buffer);
        store.put(&key::schedule_of(number, name), &self.buffer);
    }

    /// Sets the next time at which a schedule creates a task.
    pub(crate) fn set_next_slot(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        name: &str,
        progress: &mut Progress,
        next: Option<Millis>,
    ) {
        if let Some(before) = std::mem::replace(&mut progress.next, next) {
            self.remove_slot(store, before, number, SlotTrigger::Next, name);
        }
        if let Some(next) = next {
            self.add_slot(store, next, number, SlotTrigger::Next, name);
        }
    }

    /// Notes that the next task of a schedule must not be created before the task `open` has ended.
    pub(crate) fn remember_slot(
        &mut self,
        store: &mut dyn RowStore,
        name: &str,
        progress: &mut Progress,
        slot: Millis,
        open: TaskId,
    ) {
        (progress.buffered, progress.watched) = (Some(slot), Some(open));
        store.put(&key::watch(open), name.as_bytes());
        self.slots.watched.insert(open, name.into());
    }

    /// The next task of a schedule may have to wait until the last one has ended. If this is the case, gives up the
    /// waiting task: it will not be created.
    pub(crate) fn forget_buffered(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        name: &str,
        progress: &mut Progress,
    ) {
        let Some(slot) = progress.buffered.take() else { return };
        match progress.watched.take() {
            Some(watched) => {
                self.slots.watched.remove(&watched);
                store.delete(&key::watch(watched));
            }
            None => self.remove_slot(store, slot, number, SlotTrigger::Released, name),
        }
    }

    /// If this schedule was waiting for the end of the task `ended`, makes it create the next one now.
    pub(crate) fn release_buffered(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        name: &str,
        progress: &mut Progress,
        ended: TaskId,
    ) {
        if progress.watched != Some(ended) {
            return;
        }
        if let Some(slot) = progress.buffered {
            progress.watched = None;
            self.slots.watched.remove(&ended);
            store.delete(&key::watch(ended));
            self.add_slot(store, slot, number, SlotTrigger::Released, name);
        }
    }

    /// If a schedule was waiting for the end of this task, makes it create the next one now.
    #[inline]
    pub(crate) fn release_slot(&mut self, store: &mut dyn RowStore, id: TaskId) -> Result<(), ReplicaFault> {
        if self.slots.watched.is_empty() {
            return Ok(());
        }
        self.release_watched(store, id)
    }

    fn release_watched(&mut self, store: &mut dyn RowStore, id: TaskId) -> Result<(), ReplicaFault> {
        let Some(name) = self.slots.watched.get(&id).cloned() else { return Ok(()) };
        let number = id.queue();
        let lost =
            || ReplicaFault::corrupt(format!("schedule {name} waits for task {id}, but has no progress row"));
        let value = store.get(&key::progress(number, &name))?.ok_or_else(lost)?;
        let mut progress = Progress::read(&value)?;
        drop(value);
        self.release_buffered(store, number, &name, &mut progress, id);
        self.write_progress(store, number, &name, &progress);
        Ok(())
    }

    /// Adds a record to the history of a schedule, and deletes the oldest one if there are too many.
    pub(crate) fn record_fate(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        name: &str,
        progress: &mut Progress,
        slot: Millis,
        fate: &ScheduleSlotOutcome,
    ) {
        let now = self.time().wall;
        self.buffer.clear();
        write_fate(slot, now, fate, &mut self.buffer);
        store.put(&key::history(number, name, progress.rows), &self.buffer);
        if let Some(old) = progress.rows.checked_sub(SCHEDULE_HISTORY_MAX) {
            store.delete(&key::history(number, name, old));
        }
        progress.rows += 1;
    }

    /// Returns the last task that a schedule has created, if it is still open.
    pub(crate) fn open_task(
        &self,
        store: &dyn RowStore,
        progress: &Progress,
    ) -> Result<Option<TaskId>, ReplicaFault> {
        let Some(last) = progress.last else { return Ok(None) };
        let found = self.find(store, last.task)?;
        Ok(found.filter(|found| is_open(found.state.phase())).map(|_| last.task))
    }

    /// Returns the name of the first schedule of a queue, if there is one.
    pub(crate) fn first_schedule(
        &self,
        store: &dyn RowReader,
        number: u32,
    ) -> Result<Option<String>, ReplicaFault> {
        let mut first = None;
        let [from, to] = key::schedules_of(number);
        store.scan(&from, Some(&to), &mut |key, _| {
            first = Some(key::read_schedule_of(key).map(|(_, name)| name.to_owned()));
            false
        })?;
        Ok(first.transpose()?)
    }

    fn add_slot(
        &mut self,
        store: &mut dyn RowStore,
        at: Millis,
        number: u32,
        waits: SlotTrigger,
        name: &str,
    ) {
        store.put(&key::slot(at, number, waits, name), &[]);
        self.slots.head.get_mut().inserted((at.0, 0));
    }

    fn remove_slot(
        &mut self,
        store: &mut dyn RowStore,
        at: Millis,
        number: u32,
        waits: SlotTrigger,
        name: &str,
    ) {
        store.delete(&key::slot(at, number, waits, name));
        self.slots.head.get_mut().deleted((at.0, 0));
    }
}

/// Returns the stored definition of a schedule, which must exist.
pub(crate) fn definition_row<'s>(
    store: &'s dyn RowReader,
    number: u32,
    name: &str,
) -> Result<std::borrow::Cow<'s, [u8]>, ReplicaFault> {
    store.get(&key::schedule_of(number, name))?.ok_or_else(|| {
        ReplicaFault::corrupt(format!("schedule {name} of queue {number} has no definition row"))
    })
}
