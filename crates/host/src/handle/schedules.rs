//! Calls about schedules. This module computes when they fire, on the host that leads the shard, and tells the state
//! machine.
//!
//! The new times depend on the current schedule. So a change is proposed under the condition that the schedule is
//! still the same. If it has fired or was changed in the meantime, the times are computed again. The computation
//! needs no host, so the clients in the simulator use it as well.

use z4_tasks::command::{Command, PauseSchedule, RunSchedule, SetMode, SetSchedule};
use z4_tasks::outcome::{Outcome, Refusal, ScheduleRun, ScheduleSet};
use z4_tasks::{ScheduleInfo, SchedulePatch, SlotRecord};
use z4_types::{BucketId, Millis, QueueName, RequestId};

use std::sync::Arc;

use z4_store::View;

use super::Handle;
use crate::error::Error;
use crate::rows::ViewRows;
use crate::times::{Times, anchored};

/// How many times we try to change a schedule, if it fires during each attempt. Even a schedule that fires every
/// second rarely does so during one round trip.
const ATTEMPTS: usize = 8;

/// A schedule to create or change.
#[derive(Debug, Clone)]
pub struct ScheduleChange {
    /// The queue of the schedule.
    pub queue: QueueName,
    /// The name of the schedule.
    pub name: String,
    /// Whether to create the schedule, to change it, or to do either.
    pub mode: SetMode,
    /// If set, the change is refused unless the schedule has this etag.
    pub etag: Option<u64>,
    /// The fields to change.
    pub patch: SchedulePatch,
}

/// A schedule to pause or resume.
#[derive(Debug, Clone)]
pub struct SchedulePause {
    /// The queue of the schedule.
    pub queue: QueueName,
    /// The name of the schedule.
    pub name: String,
    /// If set, the change is refused unless the schedule has this etag.
    pub etag: Option<u64>,
    /// Whether to pause the schedule. False to resume it.
    pub paused: bool,
    /// The reason for the pause, for people.
    pub note: String,
    /// Who pauses or resumes the schedule.
    pub author: String,
}

impl ScheduleChange {
    /// Computes the command that makes this change. `found` is the schedule as it is now, if it exists, and `now` is
    /// the time. Returns a refusal if it is already clear that the change is not possible.
    ///
    /// # Errors
    /// `Cron` or `Invalid` if the change makes no sense.
    pub fn worked_out(
        &self,
        found: Option<&ScheduleInfo>,
        now: Millis,
    ) -> Result<Result<SetSchedule, Refusal>, Error> {
        let Self { queue, name, mode, etag, patch } = self;
        let before = found.filter(|_| *mode != SetMode::Create);
        if before.is_none() && *mode == SetMode::Update {
            return Ok(Err(Refusal::ScheduleNotFound { queue: queue.clone(), schedule: name.clone() }));
        }
        if let Some(refusal) = before.and_then(|before| guessed(before, *etag)) {
            return Ok(Err(refusal));
        }
        let mut schedule = patch.applied_to(before.map(|before| &before.schedule));
        let times = anchored(&mut schedule, before.map(|before| &before.schedule), now)?;
        let paused = before.is_some_and(|before| before.paused.is_some());
        let set = SetSchedule {
            queue: queue.clone(),
            name: name.clone(),
            mode: *mode,
            // The change was merged with the current schedule, so that must not change before it is applied.
            etag: etag.or_else(|| (*mode != SetMode::Create).then(|| before.map_or(0, |before| before.etag))),
            seen: before.and_then(|before| before.next),
            next: if paused {
                None
            } else {
                kept(before, &schedule).unwrap_or_else(|| times.next(from(before, now)))
            },
            schedule,
        };
        set.check().map_err(Error::Invalid)?;
        Ok(Ok(set))
    }
}

impl SchedulePause {
    /// Computes the command that pauses or resumes the schedule. `found` is the schedule as it is now, if it exists,
    /// and `now` is the time. Returns a refusal if it is already clear that the change is not possible.
    ///
    /// # Errors
    /// `Cron` if this version cannot read the schedule.
    pub fn worked_out(
        &self,
        found: Option<&ScheduleInfo>,
        now: Millis,
    ) -> Result<Result<PauseSchedule, Refusal>, Error> {
        let Some(before) = found else {
            let (queue, schedule) = (self.queue.clone(), self.name.clone());
            return Ok(Err(Refusal::ScheduleNotFound { queue, schedule }));
        };
        if let Some(refusal) = guessed(before, self.etag) {
            return Ok(Err(refusal));
        }
        let schedule = &before.schedule;
        let next = if self.paused {
            None
        } else {
            Times::read(&schedule.cron, &schedule.zone, schedule.anchor, schedule.end)?.next(from(found, now))
        };
        Ok(Ok(PauseSchedule {
            queue: self.queue.clone(),
            name: self.name.clone(),
            etag: self.etag.or(Some(before.etag)),
            paused: self.paused,
            note: self.note.clone(),
            author: self.author.clone(),
            next,
        }))
    }
}

impl Handle {
    /// Creates or changes a schedule.
    ///
    /// # Errors
    /// `Cron` or `Invalid` if the change makes no sense; otherwise as [`Handle::create`]. After `Unknown`, read the
    /// schedule to find out whether it was changed.
    pub async fn set_schedule(&self, change: ScheduleChange) -> Result<Result<ScheduleSet, Refusal>, Error> {
        let mut attempts = ATTEMPTS;
        loop {
            attempts -= 1;
            let (now, found) = self.find_schedule(change.queue.clone(), change.name.clone()).await?;
            let set = match change.worked_out(found.as_ref(), now)? {
                Ok(set) => Command::SetSchedule(Box::new(set)),
                Err(refusal) => return Ok(Err(refusal)),
            };
            match self.manage(&change.queue, &set).await? {
                Outcome::ScheduleSet(Err(refusal)) if attempts > 0 && is_passing(&refusal, change.etag) => {}
                Outcome::ScheduleSet(answer) => return Ok(answer),
                _ => unreachable!("an outcome is of its command's kind"),
            }
        }
    }

    /// Pauses or resumes a schedule. Returns its new etag.
    ///
    /// # Errors
    /// As [`Handle::set_schedule`].
    pub async fn pause_schedule(&self, pause: SchedulePause) -> Result<Result<u64, Refusal>, Error> {
        let mut attempts = ATTEMPTS;
        loop {
            attempts -= 1;
            let (now, found) = self.find_schedule(pause.queue.clone(), pause.name.clone()).await?;
            let command = match pause.worked_out(found.as_ref(), now)? {
                Ok(command) => Command::PauseSchedule(command),
                Err(refusal) => return Ok(Err(refusal)),
            };
            match self.manage(&pause.queue, &command).await? {
                Outcome::SchedulePaused(Err(refusal)) if attempts > 0 && is_passing(&refusal, pause.etag) => {
                }
                Outcome::SchedulePaused(answer) => return Ok(answer),
                _ => unreachable!("an outcome is of its command's kind"),
            }
        }
    }

    /// Creates the task of a schedule now, even if the schedule is paused.
    ///
    /// # Errors
    /// As [`Handle::create`]. After `Unknown`, it is safe to repeat the call with the same request id.
    pub async fn run_schedule(
        &self,
        queue: QueueName,
        name: String,
        request: Option<RequestId>,
    ) -> Result<Result<ScheduleRun, Refusal>, Error> {
        let command = Command::RunSchedule(RunSchedule { queue: queue.clone(), name, request });
        match self.manage(&queue, &command).await? {
            Outcome::ScheduleRun(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Deletes a schedule and its history. Its tasks stay.
    ///
    /// # Errors
    /// As [`Handle::create`].
    pub async fn delete_schedule(
        &self,
        queue: QueueName,
        name: String,
        etag: Option<u64>,
    ) -> Result<Result<(), Refusal>, Error> {
        let command = Command::DeleteSchedule { queue: queue.clone(), name, etag };
        match self.manage(&queue, &command).await? {
            Outcome::ScheduleDeleted(answer) => Ok(answer),
            _ => unreachable!("an outcome is of its command's kind"),
        }
    }

    /// Returns a schedule, and the wall time of the answer. Linearizable.
    ///
    /// # Errors
    /// `ScheduleNotFound`, or as [`Handle::create`].
    pub async fn schedule(&self, queue: QueueName, name: String) -> Result<(Millis, ScheduleInfo), Error> {
        let (now, found) = self.find_schedule(queue.clone(), name.clone()).await?;
        found.map(|found| (now, found)).ok_or(Error::ScheduleNotFound(queue, name))
    }

    /// Returns up to `limit` schedules of a queue after `after`, ordered by name, and the wall time of the answer.
    /// There are fewer if they are large. Linearizable.
    ///
    /// # Errors
    /// `QueueNotFound`, or as [`Handle::create`].
    pub async fn schedules(
        &self,
        queue: QueueName,
        after: Option<String>,
        limit: usize,
    ) -> Result<(Millis, Vec<ScheduleInfo>), Error> {
        let (bucket, asked) = (BucketId::of(&queue), queue.clone());
        let page = Arc::new(move |view: &View| {
            z4_tasks::schedules(&ViewRows(view), &asked, after.as_deref(), limit)
        });
        let (now, page) = self.view(bucket.into(), page).await?;
        page.map(|page| (now, page)).ok_or(Error::QueueNotFound(queue))
    }

    /// Returns the last times at which a schedule fired, or should have, with the result. The newest comes first.
    /// Returns up to `limit` of them, starting before row `before`. Linearizable.
    ///
    /// # Errors
    /// `ScheduleNotFound`, or as [`Handle::create`].
    pub async fn schedule_history(
        &self,
        queue: QueueName,
        name: String,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Vec<SlotRecord>, Error> {
        let (bucket, asked) = (BucketId::of(&queue), (queue.clone(), name.clone()));
        let page = Arc::new(move |view: &View| {
            z4_tasks::schedule_history(&ViewRows(view), &asked.0, &asked.1, before, limit)
        });
        let (_, page) = self.view(bucket.into(), page).await?;
        page.ok_or(Error::ScheduleNotFound(queue, name))
    }

    async fn find_schedule(
        &self,
        queue: QueueName,
        name: String,
    ) -> Result<(Millis, Option<ScheduleInfo>), Error> {
        let bucket = BucketId::of(&queue);
        let one = Arc::new(move |view: &View| z4_tasks::schedule(&ViewRows(view), &queue, &name));
        self.view(bucket.into(), one).await
    }
}

/// Returns the next `count` times after `now` at which a schedule fires. If it is paused, they are the times at which
/// it would fire.
///
/// # Errors
/// If this version cannot read the schedule.
pub fn next_slots(info: &ScheduleInfo, now: Millis, count: usize) -> Result<Vec<Millis>, Error> {
    let schedule = &info.schedule;
    let times = Times::read(&schedule.cron, &schedule.zone, schedule.anchor, schedule.end)?;
    let after = info.next.map_or(now, |next| next - z4_types::Duration(1));
    Ok(times.list(after, count))
}

/// Returns the next `count` times after `now` at which a cron expression fires in a time zone.
///
/// # Errors
/// `Cron` if the expression or the zone makes no sense.
pub fn preview_slots(cron: &str, zone: &str, now: Millis, count: usize) -> Result<Vec<Millis>, Error> {
    Ok(Times::read(cron, zone, now, None)?.list(now, count))
}

/// Refuses an etag that is newer than the current one, because the schedule has never had it. Otherwise the
/// schedule could get this etag before the change is applied, and the change would be based on outdated times.
fn guessed(before: &ScheduleInfo, given: Option<u64>) -> Option<Refusal> {
    let given = given.filter(|given| *given > before.etag)?;
    let (queue, schedule) = (before.queue.clone(), before.name.clone());
    Some(Refusal::ScheduleChanged { queue, schedule, etag: before.etag, given })
}

/// Returns when the schedule fires next, if the change does not affect its times.
fn kept(before: Option<&ScheduleInfo>, schedule: &z4_tasks::Schedule) -> Option<Option<Millis>> {
    let before = before?;
    let (old, new) = (&before.schedule, schedule);
    let same = (&old.cron, &old.zone, old.start, old.end) == (&new.cron, &new.zone, new.start, new.end);
    same.then_some(before.next)
}

/// Returns the time after which a schedule can fire next. This is now, or the last time it fired if the clock was
/// set back since then. So it never fires twice for the same time.
fn from(before: Option<&ScheduleInfo>, now: Millis) -> Millis {
    before.map_or(now, |before| now.max(before.passed))
}

/// Returns whether a change was refused only because the schedule has fired or was changed in the meantime, so that
/// it can be tried again. If the caller has given an `etag`, only firing counts.
fn is_passing(refusal: &Refusal, etag: Option<u64>) -> bool {
    match refusal {
        Refusal::ScheduleMoved { .. } => true,
        Refusal::ScheduleChanged { .. } => etag.is_none(),
        _ => false,
    }
}
