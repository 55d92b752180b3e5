//! What is left to do after the wall clock was set. This is stored in the row of the bucket. See `step`.

use z4_types::{Millis, TaskId};

use crate::codec::{ByteReader, MalformedBytes, put_u32, put_u64, put_u128};

/// When the wall clock is set back, some tasks have to be moved. We remember at most this many such clock changes
/// whose tasks are not all moved yet. If there are more, the last two are merged into one.
const BACK_MAX: usize = 8;

/// Which tasks still have to be moved in the order by due time, because somebody has changed the wall clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClockShifts {
    /// The first of the tasks that wait for a retry and still have to be moved. `None`: all of them are in the
    /// right place.
    pub(crate) retries: Option<TaskId>,
    /// The changes of the clock to an earlier time for which tasks still have to be moved. Oldest first.
    pub(crate) back: Vec<StepBack>,
}

/// A change of the wall clock to an earlier time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StepBack {
    /// What the clock showed before and after the change. Tasks that were due between these times are moved to
    /// `after`.
    pub(crate) before: Millis,
    pub(crate) after: Millis,
    /// Only tasks whose ids have a smaller counter than this are moved, because they were created before the
    /// change.
    pub(crate) made_before: u64,
    /// How far we have come with moving the tasks: the queue whose tasks are being moved, and the last of its tasks
    /// that was checked.
    pub(crate) queue: u32,
    pub(crate) done: (Millis, TaskId),
}

impl ClockShifts {
    /// The value that says that no tasks have to be moved.
    pub(crate) const NONE: Self = Self { retries: None, back: Vec::new() };

    /// Returns whether any tasks still have to be moved.
    pub(crate) fn is_pending(&self) -> bool {
        self.retries.is_some() || !self.back.is_empty()
    }

    /// Returns whether some tasks that wait for a retry are not in the right place yet. Until they are, nothing can
    /// be leased.
    pub(crate) fn moves_retries(&self) -> bool {
        self.retries.is_some()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.push(self.retries.is_some().into());
        if let Some(from) = self.retries {
            put_u128(out, from.0);
        }
        out.push(u8::try_from(self.back.len()).expect("at most BACK_MAX"));
        for step in &self.back {
            put_u64(out, step.before.0);
            put_u64(out, step.after.0);
            put_u64(out, step.made_before);
            put_u32(out, step.queue);
            put_u64(out, step.done.0.0);
            put_u128(out, step.done.1.0);
        }
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let retries = match reader.u8("retries to move")? {
            0 => None,
            _ => Some(TaskId(reader.u128("retries to move")?)),
        };
        let mut back = Vec::new();
        for _ in 0..reader.u8("steps back")? {
            back.push(StepBack {
                before: Millis(reader.u64("step before")?),
                after: Millis(reader.u64("step after")?),
                made_before: reader.u64("step counter")?,
                queue: reader.u32("step queue")?,
                done: (Millis(reader.u64("step place")?), TaskId(reader.u128("step place")?)),
            });
        }
        Ok(Self { retries, back })
    }

    /// Notes that the clock was set back, so that tasks have to be moved.
    pub(crate) fn remember(&mut self, step: StepBack) {
        if self.back.len() < BACK_MAX {
            return self.back.push(step);
        }
        let last = self.back.last_mut().expect("there are some");
        *last = StepBack { before: last.before.max(step.before), after: last.after.min(step.after), ..step };
    }
}
