//! The values of the rows of schedules: definition, progress and history.

use z4_types::{Millis, TaskId};

use crate::codec::{
    ByteReader, MalformedBytes, RawSchedule, put_long_text, put_schedule, put_some_time, put_u64, put_u128,
    read_some_time,
};
use crate::queue::paused::PauseInfo;
use crate::schedule::{LastRun, Schedule, ScheduleCounts, ScheduleSlotOutcome, ScheduleSlotRecord};

const VERSION: u8 = 1;

const PAUSED: u8 = 1;

const FIRED: u8 = 1;
const OVERLAPPED: u8 = 2;
const BUFFERED: u8 = 3;
const LATE: u8 = 4;
const REFUSED: u8 = 5;
const DROPPED: u8 = 6;

/// This is stored instead of a task id if there is no task. Real task ids are never 0.
const NO_TASK: u128 = 0;

fn put_some_task(out: &mut Vec<u8>, task: Option<TaskId>) {
    put_u128(out, task.map_or(NO_TASK, |task| task.0));
}

fn read_some_task(reader: &mut ByteReader<'_>, what: &'static str) -> Result<Option<TaskId>, MalformedBytes> {
    let task = reader.u128(what)?;
    Ok((task != NO_TASK).then_some(TaskId(task)))
}

/// The stored definition of a schedule: what users have set for it.
#[derive(Debug, Clone)]
pub(crate) struct Definition<'a> {
    /// The etag of the schedule. Grows by one with each change. Starts above the etags of all schedules that were
    /// deleted.
    pub(crate) etag: u64,
    pub(crate) created_at: Millis,
    pub(crate) paused: Option<PauseInfo>,
    pub(crate) schedule: RawSchedule<'a>,
}

/// Appends the stored value for the definition of a schedule.
pub(crate) fn write_definition(
    etag: u64,
    created_at: Millis,
    paused: Option<&PauseInfo>,
    schedule: &Schedule,
    out: &mut Vec<u8>,
) {
    out.push(VERSION);
    put_u64(out, etag);
    put_u64(out, created_at.0);
    out.push(if paused.is_some() { PAUSED } else { 0 });
    if let Some(PauseInfo { since, note, author, until: _ }) = paused {
        put_u64(out, since.0);
        put_long_text(out, note);
        put_long_text(out, author);
    }
    put_schedule(out, schedule);
}

impl<'a> Definition<'a> {
    pub(crate) fn read(value: &'a [u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("schedule version")? != VERSION {
            return Err(MalformedBytes("unknown schedule version"));
        }
        let etag = reader.u64("schedule etag")?;
        let created_at = Millis(reader.u64("schedule creation")?);
        let paused = match reader.u8("schedule flags")? {
            0 => None,
            PAUSED => Some(PauseInfo {
                since: Millis(reader.u64("paused since")?),
                note: reader.long_text("pause note")?.to_owned(),
                author: reader.long_text("pause author")?.to_owned(),
                until: None,
            }),
            _ => return Err(MalformedBytes("unknown schedule flags")),
        };
        let schedule = RawSchedule::read(&mut reader)?;
        reader.end("trailing bytes in a schedule")?;
        Ok(Self { etag, created_at, paused, schedule })
    }
}

/// How far a schedule has come. Written each time that the schedule creates a task or has to skip one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The next time at which the schedule creates a task. `None`, if it is paused or creates no more tasks.
    /// Invariant: after `passed`.
    pub(crate) next: Option<Millis>,
    /// The last planned time of the schedule that has passed, whether or not a task was created for it. Invariant:
    /// never decreases.
    pub(crate) passed: Millis,
    /// The planned time of a task that could not be created yet, because the schedule's previous task had not
    /// ended.
    pub(crate) buffered: Option<Millis>,
    /// The open task that must end before the task for `buffered` is created. `None`, if that task has ended and
    /// the new one can be created now, or if `buffered` is `None`.
    pub(crate) watched: Option<TaskId>,
    /// The last task that the schedule has created.
    pub(crate) last: Option<LastRun>,
    /// How many records the history of the schedule has had so far. Invariant: the last `SCHEDULE_HISTORY_MAX` of
    /// them still exist.
    pub(crate) rows: u64,
    pub(crate) counts: ScheduleCounts,
}

impl Progress {
    /// Appends the stored value for the progress of a schedule.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        put_some_time(out, self.next);
        put_u64(out, self.passed.0);
        put_some_time(out, self.buffered);
        put_some_task(out, self.watched);
        put_u64(out, self.last.map_or(0, |last| last.slot.0));
        put_some_task(out, self.last.map(|last| last.task));
        put_u64(out, self.rows);
        let ScheduleCounts { fired, overlapped, late, refused, buffered, dropped } = self.counts;
        for count in [fired, overlapped, late, refused, buffered, dropped] {
            put_u64(out, count);
        }
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("schedule progress version")? != VERSION {
            return Err(MalformedBytes("unknown schedule progress version"));
        }
        let next = read_some_time(&mut reader, "next slot")?;
        let passed = Millis(reader.u64("passed slot")?);
        let buffered = read_some_time(&mut reader, "buffered slot")?;
        let watched = read_some_task(&mut reader, "watched task")?;
        let slot = Millis(reader.u64("last slot")?);
        let last = read_some_task(&mut reader, "last task")?.map(|task| LastRun { slot, task });
        let rows = reader.u64("history rows")?;
        let mut count = || reader.u64("schedule counter");
        let counts = ScheduleCounts {
            fired: count()?,
            overlapped: count()?,
            late: count()?,
            refused: count()?,
            buffered: count()?,
            dropped: count()?,
        };
        reader.end("trailing bytes in the progress of a schedule")?;
        Ok(Self { next, passed, buffered, watched, last, rows, counts })
    }
}

/// Appends the stored value for a record in the history of a schedule.
pub(crate) fn write_fate(slot: Millis, at: Millis, fate: &ScheduleSlotOutcome, out: &mut Vec<u8>) {
    out.push(VERSION);
    put_u64(out, slot.0);
    put_u64(out, at.0);
    match fate {
        ScheduleSlotOutcome::Fired { task, cancelled } => {
            out.push(FIRED);
            put_u128(out, task.0);
            put_some_task(out, *cancelled);
        }
        ScheduleSlotOutcome::Overlapped { open } => {
            out.push(OVERLAPPED);
            put_u128(out, open.0);
        }
        ScheduleSlotOutcome::Buffered { open } => {
            out.push(BUFFERED);
            put_u128(out, open.0);
        }
        ScheduleSlotOutcome::Late { slots, last } => {
            out.push(LATE);
            put_u64(out, *slots);
            put_u64(out, last.0);
        }
        ScheduleSlotOutcome::Refused { why } => {
            out.push(REFUSED);
            put_long_text(out, why);
        }
        ScheduleSlotOutcome::Dropped => out.push(DROPPED),
    }
}

/// Reads a record in the history of a schedule. Its number comes from the key of the row.
pub(crate) fn read_fate(number: u64, value: &[u8]) -> Result<ScheduleSlotRecord, MalformedBytes> {
    let mut reader = ByteReader::new(value);
    if reader.u8("history version")? != VERSION {
        return Err(MalformedBytes("unknown history version"));
    }
    let slot = Millis(reader.u64("history slot")?);
    let at = Millis(reader.u64("history time")?);
    let fate = match reader.u8("slot fate")? {
        FIRED => {
            let task = TaskId(reader.u128("fired task")?);
            ScheduleSlotOutcome::Fired { task, cancelled: read_some_task(&mut reader, "cancelled task")? }
        }
        OVERLAPPED => ScheduleSlotOutcome::Overlapped { open: TaskId(reader.u128("open task")?) },
        BUFFERED => ScheduleSlotOutcome::Buffered { open: TaskId(reader.u128("open task")?) },
        LATE => ScheduleSlotOutcome::Late {
            slots: reader.u64("late slots")?,
            last: Millis(reader.u64("last late slot")?),
        },
        REFUSED => ScheduleSlotOutcome::Refused { why: reader.long_text("why refused")?.to_owned() },
        DROPPED => ScheduleSlotOutcome::Dropped,
        _ => return Err(MalformedBytes("unknown slot fate")),
    };
    reader.end("trailing bytes in a history row")?;
    Ok(ScheduleSlotRecord { number, slot, at, fate })
}
