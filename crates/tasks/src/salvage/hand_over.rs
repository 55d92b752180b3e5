//! Outgoing rows and batches in a salvage. They are counted again, and a batch that has lost a task cannot succeed.

use std::collections::BTreeMap;

use z4_machine::DamagedRows;
use z4_types::{TaskId, TaskState};

use super::prefix;
use crate::bucket::Bucket;
use crate::codec::StoredValue as _;
use crate::rows::key;
use crate::workflow::hand_over::OutgoingRow;
use crate::{BatchCounts, BucketBatchState, QueueStats, ReplicaFault};

/// Call this after the tasks were added.
pub(super) fn count_again(rows: &mut dyn DamagedRows, bucket: &mut Bucket) -> Result<(), ReplicaFault> {
    let mut parts = BTreeMap::<TaskId, BatchCounts>::new();
    rows.each(&prefix(b'p', bucket.id), &mut |rows, row, value| {
        let content = OutgoingRow::from_row(value)?.content;
        if let Some(batch) = content.batch() {
            parts.entry(batch).or_default().open += 1;
        }
        let Some(task) = content.dead_task() else { return Ok(()) };
        let is_dead = bucket.find(rows, task)?.is_some_and(|found| found.state.phase() == TaskState::Dead);
        if is_dead && rows.get(&key::moving(task))?.is_none() {
            key::read_outgoing(row)?.save(rows, &key::moving(task));
        } else {
            rows.delete(row);
        }
        Ok(())
    })?;

    rows.each(&prefix(b'g', bucket.id), &mut |rows, row, value| {
        match bucket.find(rows, key::read_id(row)?)?.filter(|found| !found.state.phase().is_finished()) {
            Some(found) => {
                *parts.entry(TaskId::from_row(value)?).or_default().of_state(found.state.phase()) += 1
            }
            None => rows.delete(row),
        }
        Ok(())
    })?;
    rows.each(&prefix(b'e', bucket.id), &mut |rows, row, value| {
        let mut part = BucketBatchState::from_row(value)?;
        let BatchCounts { open, dead, .. } = parts.remove(&key::read_by_queue(row, 3)?).unwrap_or_default();
        let lost = (part.counts.open + part.counts.dead).saturating_sub(open + dead);
        part.counts = BatchCounts { open, dead, cancelled: part.counts.cancelled + lost, ..part.counts };
        part.save(rows, row);
        Ok(())
    })?;

    for letter in QueueStats::JOB_LETTERS {
        rows.each(&prefix(letter, bucket.id), &mut |_, row, value| {
            bucket.queue_mut(key::read_queue(row)?)?.stats.count_job_row(letter, value);
            Ok(())
        })?;
    }
    Ok(())
}
