//! PauseSchedule: stops a schedule or lets it go on.
//!
//! Slots during the pause are skipped and not counted. After a resume, the schedule waits for its next slot. If a
//! slot was remembered until the last task ends, a pause drops it. Tasks that were created already stay.

use z4_types::limits::NOTE_BYTES_MAX;

use crate::bucket::Bucket;
use crate::codec::cut;
use crate::command::PauseSchedule;
use crate::outcome::CommandRefusal;
use crate::queue::paused::PauseInfo;
use crate::rows::Definition;
use crate::schedule::ScheduleSlotOutcome;
use crate::schedule::slots::definition_row;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Pauses a schedule or ends its pause, and returns its new etag.
    pub(super) fn pause_schedule(
        &mut self,
        store: &mut dyn RowStore,
        pause: &PauseSchedule,
    ) -> Result<Result<u64, CommandRefusal>, ReplicaFault> {
        let name = pause.name.as_str();
        let found = self.checked_schedule(store, pause.queue.as_str(), name, pause.etag)?;
        let (number, mut progress) = match found {
            Ok(found) => found,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let value = definition_row(store, number, name)?;
        let before = Definition::read(&value)?;
        let paused = pause.paused.then(|| PauseInfo {
            since: self.time().wall,
            note: cut(&pause.note, NOTE_BYTES_MAX).to_owned(),
            author: cut(&pause.author, NOTE_BYTES_MAX).to_owned(),
            until: None,
        });
        if paused.is_none() && before.paused.is_none() {
            return Ok(Ok(before.etag));
        }
        if paused.is_none() && pause.next.is_some_and(|next| next <= progress.passed) {
            // The proposer's clock is behind: this slot has been handled already.
            let (queue, schedule) = (pause.queue.clone(), pause.name.clone());
            return Ok(Err(CommandRefusal::ScheduleMoved { queue, schedule }));
        }
        let (etag, created_at) = (before.etag + 1, before.created_at);
        let schedule = before.schedule.to_schedule();
        drop(value);
        self.write_definition(store, (number, name), etag, created_at, paused.as_ref(), &schedule);
        if paused.is_some()
            && let Some(slot) = progress.buffered
        {
            self.forget_buffered(store, number, name, &mut progress);
            progress.counts.dropped += 1;
            self.record_fate(store, number, name, &mut progress, slot, &ScheduleSlotOutcome::Dropped);
        }
        let next = pause.next.filter(|_| paused.is_none());
        self.set_next_slot(store, number, name, &mut progress, next);
        self.write_progress(store, number, name, &progress);
        Ok(Ok(etag))
    }
}
