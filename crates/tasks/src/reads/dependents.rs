//! Finds the dependents of tasks: the blocked tasks that are cancelled if those fail (`workflow/dependencies.rs`).
//!
//! This takes two reads. The bucket of a task knows only which buckets wait for it (`workflow/link.rs`). Each of those
//! knows which of its tasks do.

use serde::{Deserialize, Serialize};
use z4_types::{BucketId, Millis, QueueName, TaskId};

use super::queue_record;
use crate::codec::MalformedBytes;
use crate::command::OnDependencyFailure;
use crate::rows::key;
use crate::workflow::dependencies::{final_end, read_edge, read_linked_edge, task_of};
use crate::{ReplicaFault, RowReader};

/// A task that waits for another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DependentTask {
    /// The task that it waits for.
    pub waits_for: TaskId,
    /// Its own id.
    pub id: TaskId,
    /// Its queue. `None` if it is hidden from the caller.
    pub queue: Option<QueueName>,
    /// Whether it is cancelled or runs if the other task fails.
    pub on_failure: OnDependencyFailure,
}

/// Returns the buckets in which tasks may wait for this one. That costs one seek for each, however many tasks wait.
///
/// # Errors
/// If storage fails.
pub fn buckets_with_dependents(store: &dyn RowReader, id: TaskId) -> Result<Vec<BucketId>, ReplicaFault> {
    let mut buckets = [buckets_behind(store, id)?, buckets_behind(store, final_end(id))?].concat();
    buckets.sort_unstable();
    buckets.dedup();
    Ok(buckets)
}

fn buckets_behind(store: &dyn RowReader, id: TaskId) -> Result<Vec<BucketId>, ReplicaFault> {
    let mut buckets = Vec::new();
    let (mut from, to) = key::edges(id);
    loop {
        let mut first = None;
        store.scan(&from, Some(&to), &mut |key, _| {
            first = Some(key::read_edge(key));
            false
        })?;
        let Some((_, dependent)) = first.transpose()? else { return Ok(buckets) };
        buckets.push(dependent.bucket());

        // The number of a queue begins with its bucket.
        let next_queue = (u32::from(dependent.bucket().number()) + 1) << 16;
        from = key::edge(id, TaskId::new(Millis(0), next_queue, 0));
    }
}

/// Returns up to `limit` tasks of `bucket` that wait for `waits_for`, beginning behind `after`.
///
/// # Errors
/// If storage fails.
pub fn dependents(
    store: &dyn RowReader,
    bucket: BucketId,
    waits_for: TaskId,
    after: Option<TaskId>,
    limit: usize,
) -> Result<Vec<DependentTask>, ReplicaFault> {
    let mut found = behind(store, bucket, waits_for, after, limit)?;
    found.extend(behind(store, bucket, final_end(waits_for), after, limit)?);
    found.sort_by_key(|dependent| key::order(&dependent.id));
    found.truncate(limit);
    Ok(found)
}

fn behind(
    store: &dyn RowReader,
    bucket: BucketId,
    waits_for: TaskId,
    after: Option<TaskId>,
    limit: usize,
) -> Result<Vec<DependentTask>, ReplicaFault> {
    let is_linked = waits_for.bucket() != bucket;
    let row = |id| match is_linked {
        true => key::linked_edge(bucket, waits_for, id),
        false => key::edge(waits_for, id).to_vec(),
    };
    let read = |key: &[u8], value: &[u8]| -> Result<_, MalformedBytes> {
        match is_linked {
            true => Ok((key::read_linked_edge(key)?.1, read_linked_edge(value)?.0)),
            false => Ok((key::read_edge(key)?.1, read_edge(value)?)),
        }
    };

    let start_of = |bucket: u16| TaskId::new(Millis(0), u32::from(bucket) << 16, 0);
    let mut from = row(after.unwrap_or(start_of(bucket.number())));
    from.push(0);
    let mut edges = Vec::new();
    store.scan(&from, Some(&row(start_of(bucket.number() + 1))), &mut |key, value| {
        edges.push(read(key, value));
        edges.len() < limit
    })?;

    let mut found = Vec::new();
    for edge in edges {
        let (id, on_failure) = edge?;
        let queue = Some(queue_record(store, id.queue())?.name);
        found.push(DependentTask { waits_for: task_of(waits_for), id, queue, on_failure });
    }
    Ok(found)
}
