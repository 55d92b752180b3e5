//! SetSchedule and DeleteSchedule: creates, changes or deletes a schedule.
//!
//! Only the leader can work out when the next slot is, so it sends that along. It starts from the slot that the
//! schedule was waiting for at that moment. If that slot has been handled in the meantime, the result could be
//! wrong: a slot could fire twice or not at all. Then the command is refused, and the leader tries again.

use z4_types::QueueName;
use z4_types::limits::{SCHEDULE_HISTORY_MAX, SCHEDULES_PER_SHARD_MAX};

use crate::bucket::Bucket;
use crate::command::{SetMode, SetSchedule};
use crate::outcome::{CommandRefusal, SetScheduleResult};
use crate::rows::{Definition, Progress, key};
use crate::schedule::OverlapPolicy;
use crate::schedule::slots::definition_row;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    pub(super) fn set_schedule(
        &mut self,
        store: &mut dyn RowStore,
        set: SetSchedule,
    ) -> Result<Result<SetScheduleResult, CommandRefusal>, ReplicaFault> {
        let SetSchedule { queue, name, mode, etag, seen, schedule, next } = set;
        let named = || (queue.clone(), name.clone());
        let Some((number, mut progress)) = self.progress(store, queue.as_str(), &name)? else {
            if mode == SetMode::Update {
                let (queue, schedule) = named();
                return Ok(Err(CommandRefusal::ScheduleNotFound { queue, schedule }));
            }
            if let Some(given) = etag.filter(|etag| *etag != 0) {
                let (queue, schedule) = named();
                return Ok(Err(CommandRefusal::ScheduleChanged { queue, schedule, etag: 0, given }));
            }
            let all = self.meta.schedules + self.entry.elsewhere.schedules;
            if all >= SCHEDULES_PER_SHARD_MAX {
                return Ok(Err(CommandRefusal::TooManySchedules(all)));
            }
            if let Some(queues) = self.queues_full().filter(|_| !self.names.contains_key(queue.as_str())) {
                return Ok(Err(CommandRefusal::TooManyQueues(queues)));
            }
            let number = self.intern(store, queue.as_str())?;
            self.tune_events(number)?;
            self.meta.schedules += 1;
            let etag = self.etag_after(0);
            self.write_definition(store, (number, &name), etag, self.time().wall, None, &schedule);
            let mut progress = Progress::default();
            self.set_next_slot(store, number, &name, &mut progress, next.filter(|next| next.0 > 0));
            self.write_progress(store, number, &name, &progress);
            return Ok(Ok(SetScheduleResult { created: true, etag }));
        };
        if mode == SetMode::Create {
            let (queue, schedule) = named();
            return Ok(Err(CommandRefusal::ScheduleExists { queue, schedule }));
        }
        let value = definition_row(store, number, &name)?;
        let before = Definition::read(&value)?;
        if let Some(given) = etag.filter(|etag| *etag != before.etag) {
            let (queue, schedule) = named();
            return Ok(Err(CommandRefusal::ScheduleChanged { queue, schedule, etag: before.etag, given }));
        }
        let moved = seen != progress.next || next.is_some_and(|next| next <= progress.passed);
        if moved {
            let (queue, schedule) = named();
            return Ok(Err(CommandRefusal::ScheduleMoved { queue, schedule }));
        }
        // If nothing changes, the etag stays the same, so repeating the command is harmless.
        if before.schedule.to_schedule() == schedule && next == progress.next {
            return Ok(Ok(SetScheduleResult { created: false, etag: before.etag }));
        }
        let (etag, created_at, paused) = (before.etag + 1, before.created_at, before.paused.clone());
        drop(value);
        self.write_definition(store, (number, &name), etag, created_at, paused.as_ref(), &schedule);
        // A slot is remembered until the last task ends only if the new settings still want that.
        let waits = matches!(schedule.overlap, OverlapPolicy::BufferOne | OverlapPolicy::Skip);
        // A paused schedule waits for no slot, even if the leader has sent one.
        let next = next.filter(|_| paused.is_none());
        self.set_next_slot(store, number, &name, &mut progress, next);
        if let Some(open) = progress.watched.filter(|_| !waits) {
            self.release_buffered(store, number, &name, &mut progress, open);
        }
        self.write_progress(store, number, &name, &progress);
        Ok(Ok(SetScheduleResult { created: false, etag }))
    }

    /// Deletes a schedule and its history. The tasks that it has created stay.
    pub(super) fn delete_schedule(
        &mut self,
        store: &mut dyn RowStore,
        queue: &str,
        name: &str,
        etag: Option<u64>,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let (number, mut progress) = match self.checked_schedule(store, queue, name, etag)? {
            Ok(found) => found,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let last = Definition::read(&definition_row(store, number, name)?)?.etag;
        self.spend_etag(last);
        self.set_next_slot(store, number, name, &mut progress, None);
        self.forget_buffered(store, number, name, &mut progress);
        for row in progress.rows.saturating_sub(SCHEDULE_HISTORY_MAX)..progress.rows {
            store.delete(&key::history(number, name, row));
        }
        store.delete(&key::progress(number, name));
        store.delete(&key::schedule_of(number, name));
        self.schedule_changed(number);
        self.meta.schedules -= 1;
        Ok(Ok(()))
    }

    /// Returns the number of the queue and the progress of a schedule, or a refusal if the schedule does not exist
    /// or does not have the etag that the caller expects.
    pub(super) fn checked_schedule(
        &self,
        store: &dyn RowStore,
        queue: &str,
        name: &str,
        etag: Option<u64>,
    ) -> Result<Result<(u32, Progress), CommandRefusal>, ReplicaFault> {
        let names = || {
            let queue = QueueName::new(queue).expect("validated when the entry was read");
            (queue, name.to_owned())
        };
        let Some((number, progress)) = self.progress(store, queue, name)? else {
            let (queue, schedule) = names();
            return Ok(Err(CommandRefusal::ScheduleNotFound { queue, schedule }));
        };
        let Some(given) = etag else { return Ok(Ok((number, progress))) };
        let etag = Definition::read(&definition_row(store, number, name)?)?.etag;
        if given != etag {
            let (queue, schedule) = names();
            return Ok(Err(CommandRefusal::ScheduleChanged { queue, schedule, etag, given }));
        }
        Ok(Ok((number, progress)))
    }
}
