//! Reads *pending* tasks: follow-ups and batch callbacks that are stored, but have not been created yet.
//!
//! They have no id and are in no index, so a search misses them. An erasure or a purge must not.

use xxhash_rust::xxh3::xxh3_64;
use z4_machine::ReadExt as _;
use z4_types::{BucketId, Millis, QueueName, TaskId};

use crate::codec::StoredValue as _;
use crate::command::{ErasureTarget, FollowUp};
use crate::rows::QueueRecord;
use crate::rows::key::{self, Callback};
use crate::workflow::hand_over::{OutgoingContent, OutgoingRow};
use crate::{ExportedTask, ReplicaFault, RowReader};

/// A follow-up or a callback whose task does not exist yet.
#[derive(Debug, Clone)]
pub struct PendingTask {
    /// How an erasure names it.
    pub target: ErasureTarget,
    /// The queue that stores it.
    pub source: QueueName,
    /// When it was stored.
    pub since: Millis,
    /// The task, and the queue that will get it.
    pub follow_up: FollowUp,
}

impl PendingTask {
    /// Returns a line that an import turns into the task. Returns `None` for a callback that has not been sent.
    #[must_use]
    pub fn export(&self) -> Option<ExportedTask> {
        let ErasureTarget::Outgoing(row) = self.target else { return None };

        // The id is made up, but the same each time, so a second import finds the task. The hash separates it from
        // other tasks of its millisecond, and the row number keeps follow-ups in order.
        let offset = xxh3_64(&row.tag.to_le_bytes());
        let counter = 1 + u64::from(offset.wrapping_add(row.number) as u32);
        Some(ExportedTask::of_follow_up(
            TaskId::new(self.since, TaskId::PENDING_QUEUE, counter),
            &self.follow_up,
        ))
    }
}

/// Some of the pending tasks of a bucket.
#[derive(Debug, Default)]
pub struct PendingPage {
    /// Callbacks come first. So one that is sent between two pages is not missed.
    pub tasks: Vec<PendingTask>,
    /// The size of the rows that were read.
    pub bytes: usize,
    /// Where the next page begins, unless this is the last one.
    pub next: Option<Vec<u8>>,
}

/// Reads about `bytes_max` of the pending tasks of a bucket. `from` is empty for the first page.
///
/// # Errors
/// If storage fails.
pub fn pending_tasks(
    store: &dyn RowReader,
    bucket: BucketId,
    from: &[u8],
    bytes_max: usize,
) -> Result<PendingPage, ReplicaFault> {
    let mut page = PendingPage::default();
    let mut rows = Vec::new();
    for [start, end] in b"kp".map(|letter| key::span(letter, bucket)) {
        if page.next.is_some() || from >= &end[..] {
            continue;
        }
        store.try_scan(from.max(&start[..]), &end, |key, value| {
            if page.bytes >= bytes_max {
                page.next = Some(key.to_vec());
                return Ok(false);
            }
            page.bytes += key.len() + value.len();
            rows.push((key.to_vec(), value.to_vec()));
            Ok(true)
        })?;
    }

    for (key, value) in rows {
        page.tasks.extend(read_row(store, &key, &value)?);
    }
    Ok(page)
}

/// Returns `None` for the row of a dead letter, which is still a task of its queue.
fn read_row(store: &dyn RowReader, row: &[u8], value: &[u8]) -> Result<Option<PendingTask>, ReplicaFault> {
    let record = store.get(&key::queue(key::read_queue(row)?))?;
    let record = record.ok_or_else(|| ReplicaFault::corrupt("a pending task has no queue"))?;
    let source = QueueRecord::read(&record)?.name;

    if row.starts_with(b"k") {
        let batch = key::read_id(row)?;
        let is_on_success = row == key::callback(batch, Callback::Success);
        let target = if is_on_success {
            ErasureTarget::SuccessCallback(batch)
        } else {
            ErasureTarget::EndCallback(batch)
        };
        return Ok(Some(PendingTask {
            target,
            source,
            since: batch.created_at(),
            follow_up: FollowUp::from_row(value)?,
        }));
    }

    let OutgoingRow { to, since, content: OutgoingContent::New(task) } = OutgoingRow::from_row(value)? else {
        return Ok(None);
    };
    let target = ErasureTarget::Outgoing(key::read_outgoing(row)?);
    Ok(Some(PendingTask { target, source, since, follow_up: FollowUp { queue: to, task: *task } }))
}
