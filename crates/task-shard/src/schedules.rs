//! Works out the commands that change a schedule. They contain its next time, because the state machine knows no
//! calendar.
//!
//! The new times depend on the current schedule. So a change is proposed under the condition that the schedule is
//! still the same. If it has fired or was changed in the meantime, the caller has to work it out again.

use z4_host::Error;
use z4_tasks::command::{PauseSchedule, SetMode, SetSchedule};
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{ScheduleInfo, SchedulePatch};
use z4_types::{Millis, QueueName};

use crate::firing_times::{FiringTimes, anchored, schedule_out_of_limits, unreadable};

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
    /// `Invalid` if the change makes no sense.
    pub fn worked_out(
        &self,
        found: Option<&ScheduleInfo>,
        now: Millis,
    ) -> Result<Result<SetSchedule, CommandRefusal>, Error> {
        let Self { queue, name, mode, etag, patch } = self;
        let before = found.filter(|_| *mode != SetMode::Create);
        if before.is_none() && *mode == SetMode::Update {
            return Ok(Err(CommandRefusal::ScheduleNotFound {
                queue: queue.clone(),
                schedule: name.clone(),
            }));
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
        set.check().map_err(|invalid| schedule_out_of_limits(&invalid))?;
        Ok(Ok(set))
    }
}

impl SchedulePause {
    /// Computes the command that pauses or resumes the schedule. `found` is the schedule as it is now, if it exists,
    /// and `now` is the time. Returns a refusal if it is already clear that the change is not possible.
    ///
    /// # Errors
    /// `Invalid` if this version cannot read the schedule.
    pub fn worked_out(
        &self,
        found: Option<&ScheduleInfo>,
        now: Millis,
    ) -> Result<Result<PauseSchedule, CommandRefusal>, Error> {
        let Some(before) = found else {
            let (queue, schedule) = (self.queue.clone(), self.name.clone());
            return Ok(Err(CommandRefusal::ScheduleNotFound { queue, schedule }));
        };
        if let Some(refusal) = guessed(before, self.etag) {
            return Ok(Err(refusal));
        }
        let schedule = &before.schedule;
        let next = if self.paused {
            None
        } else {
            FiringTimes::read(&schedule.cron, &schedule.zone, schedule.anchor, schedule.end)
                .map_err(unreadable)?
                .next(from(found, now))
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

/// Returns the next `count` times after `now` at which a schedule fires. If it is paused, they are the times at which
/// it would fire.
///
/// # Errors
/// If this version cannot read the schedule.
pub fn next_slots(info: &ScheduleInfo, now: Millis, count: usize) -> Result<Vec<Millis>, Error> {
    let schedule = &info.schedule;
    let times = FiringTimes::read(&schedule.cron, &schedule.zone, schedule.anchor, schedule.end)
        .map_err(unreadable)?;
    let after = info.next.map_or(now, |next| next - z4_types::DurationMs(1));
    Ok(times.list(after, count))
}

/// Returns the next `count` times after `now` at which a cron expression fires in a time zone.
///
/// # Errors
/// `Invalid` if the expression or the zone makes no sense.
pub fn preview_slots(cron: &str, zone: &str, now: Millis, count: usize) -> Result<Vec<Millis>, Error> {
    Ok(FiringTimes::read(cron, zone, now, None).map_err(unreadable)?.list(now, count))
}

/// Refuses an etag that is newer than the current one, because the schedule has never had it. Otherwise the
/// schedule could get this etag before the change is applied, and the change would be based on outdated times.
fn guessed(before: &ScheduleInfo, given: Option<u64>) -> Option<CommandRefusal> {
    let given = given.filter(|given| *given > before.etag)?;
    let (queue, schedule) = (before.queue.clone(), before.name.clone());
    Some(CommandRefusal::ScheduleChanged { queue, schedule, etag: before.etag, given })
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
