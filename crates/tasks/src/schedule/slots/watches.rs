//! What is kept in memory about schedules: which tasks their slots wait for, and when the next slot is.

use std::cell::Cell;
use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::{BucketId, TaskId};

use crate::codec::MalformedBytes;
use crate::rows::head::IndexHead;
use crate::rows::key;
use crate::{ReplicaFault, RowReader};

/// What is kept in memory about the schedules of a bucket.
#[derive(Debug)]
pub(crate) struct ScheduleWatches {
    /// Some schedules create their next task only when the last one has ended. These are the tasks that they wait
    /// for, each with the name of the schedule, which is in the same queue. Invariant: equal to the stored rows.
    pub(crate) watched: BTreeMap<TaskId, Box<str>>,
    /// What is known about the next time of any schedule, so that it need not be searched in storage.
    pub(crate) head: Cell<IndexHead>,
}

impl ScheduleWatches {
    /// Reads which tasks the schedules of a bucket wait for.
    pub(crate) fn open(bucket: BucketId, store: &dyn RowReader) -> Result<Self, ReplicaFault> {
        let mut watched = BTreeMap::new();
        let [from, to] = key::span(b'i', bucket);
        store.try_scan(&from, &to, |key, value| {
            watched.insert(key::read_watch(key)?, read_watch(value)?.into());
            Ok(true)
        })?;
        Ok(Self { watched, head: Cell::new(IndexHead::UNKNOWN) })
    }
}

/// Reads the stored name of the schedule that waits for a task.
pub(crate) fn read_watch(value: &[u8]) -> Result<&str, MalformedBytes> {
    std::str::from_utf8(value).map_err(|_| MalformedBytes("name of a schedule in a watch row"))
}
