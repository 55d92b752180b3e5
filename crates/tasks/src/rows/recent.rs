//! The stored values for the recent tasks of a queue: the rows of their index, and their part of the queue's record.

use z4_types::{Millis, TaskId, TaskState};

use crate::codec::{ByteReader, MalformedBytes, put_u32, put_u64, put_u128};

const ROW_VERSION: u8 = 1;

/// What the record of a queue says about its recent tasks. Their number is among its counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RecentIndex {
    /// No row of the index has a smaller number.
    pub(crate) first_row: u64,
    /// The number of the next row that is written.
    pub(crate) next_row: u64,
    /// When the tasks of the first row have ended, or earlier.
    pub(crate) oldest: Millis,
    /// Invariant: the sum of [`RecentTask::bytes`].
    pub(crate) bytes: u64,
    /// No open task of the queue has more bytes than this besides its payload. 0: that is not known.
    pub(crate) extras_max: u32,
}

/// Tasks of a queue that have ended in the same log entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecentRow {
    pub(crate) ended_at: Millis,
    pub(crate) tasks: Vec<RecentTask>,
}

/// What is needed to list a recent task, and to delete it without reading its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecentTask {
    pub(crate) id: TaskId,
    pub(crate) deliver_at: Millis,
    /// The size of all its rows, or a little more.
    pub(crate) bytes: u32,
    pub(crate) phase: TaskState,
    pub(crate) has_result: bool,
    pub(crate) attempt_rows: u8,
}

impl RecentIndex {
    /// Appends the end of a queue's record. In cluster version 1 that is nothing.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        if *self == Self::default() {
            return;
        }
        for number in [self.first_row, self.next_row, self.oldest.0, self.bytes] {
            put_u64(out, number);
        }
        put_u32(out, self.extras_max);
    }

    pub(super) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        if reader.rest().is_empty() {
            return Ok(Self::default());
        }
        Ok(Self {
            first_row: reader.u64("first recent row")?,
            next_row: reader.u64("next recent row")?,
            oldest: Millis(reader.u64("oldest recent task")?),
            bytes: reader.u64("recent bytes")?,
            extras_max: reader.u32("largest extras")?,
        })
    }
}

impl RecentRow {
    /// The size of each task in a row.
    const TASK_BYTES: usize = 31;

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity((self.tasks.len() + 1) * Self::TASK_BYTES);
        out.push(ROW_VERSION);
        put_u64(&mut out, self.ended_at.0);
        for task in &self.tasks {
            put_u128(&mut out, task.id.0);
            put_u64(&mut out, task.deliver_at.0);
            put_u32(&mut out, task.bytes);
            out.extend_from_slice(&[task.phase as u8, task.has_result.into(), task.attempt_rows]);
        }
        out
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("recent version")? != ROW_VERSION {
            return Err(MalformedBytes("unknown recent version"));
        }
        let ended_at = Millis(reader.u64("recent end")?);

        let mut tasks = Vec::with_capacity(value.len() / Self::TASK_BYTES);
        while !reader.rest().is_empty() {
            tasks.push(RecentTask {
                id: TaskId(reader.u128("recent id")?),
                deliver_at: Millis(reader.u64("recent deliver_at")?),
                bytes: reader.u32("recent size")?,
                phase: TaskState::from_number(reader.u8("recent state")?)
                    .ok_or(MalformedBytes("unknown recent state"))?,
                has_result: reader.u8("recent result")? != 0,
                attempt_rows: reader.u8("recent attempts")?,
            });
        }
        Ok(Self { ended_at, tasks })
    }
}
