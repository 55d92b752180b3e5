//! Which rows belong to a queue, so that a quota can count them (ADR-0050).

use z4_types::{BucketId, QueueName};

use crate::rows::{QueueRecord, StreamRow, key};
use crate::{ReplicaFault, RowReader, move_state};

/// The kinds of rows whose keys begin with the number of their queue.
const BY_QUEUE: &[u8] = b"BCDFGHIKQRSTUVWbcdfghijkprsuy";

/// Returns the name and the number of each queue that the shard serves, sorted by name.
///
/// # Errors
/// If the rows cannot be read.
pub fn queue_numbers(store: &dyn RowReader) -> Result<Vec<(QueueName, u32)>, ReplicaFault> {
    let mut found = Vec::new();
    store.scan(b"Q", Some(b"R"), &mut |key, value| {
        found.push(QueueRecord::read(value).and_then(|record| Ok((record.name, key::read_queue(key)?))));
        true
    })?;
    let mut queues = found.into_iter().collect::<Result<Vec<_>, _>>()?;

    let closed = move_state(store)?.closed;
    queues.retain(|(_, number)| !closed.contains(BucketId::of_queue(*number)));
    queues.sort_unstable();
    Ok(queues)
}

/// Returns the ranges of keys with the tasks, results, keys, groups, schedules, settings and events of a queue.
///
/// # Errors
/// If the rows cannot be read.
pub fn footprint(store: &dyn RowReader, queue: u32) -> Result<Vec<[Vec<u8>; 2]>, ReplicaFault> {
    let mut ranges = Vec::from_iter(BY_QUEUE.iter().map(|letter| key::of_queue(*letter, queue)));

    if let Some(row) = store.get(&key::stream(queue))? {
        let stream = StreamRow::read(&row)?.stream;
        ranges.push(
            [0, u64::MAX].map(|sequence| key::event(BucketId::of_queue(queue), stream, sequence).into()),
        );
    }
    Ok(ranges)
}

/// Returns how many bytes of a queue's footprint are recent tasks, or a little more. No quota pays for these.
///
/// # Errors
/// If the rows cannot be read.
pub fn recent_bytes(store: &dyn RowReader, queue: u32) -> Result<u64, ReplicaFault> {
    let record = store.get(&key::queue(queue))?.map(|value| QueueRecord::read(&value)).transpose()?;
    Ok(record.map_or(0, |record| record.recent.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_row_is_counted_or_has_a_reason() {
        let events = b"v";
        let index_of_counted_rows = b"ALNXZaeqtz";
        let gone_within_minutes = b"EPYow";
        let few_for_each_bucket = b"lmnx";

        let mut all =
            [BY_QUEUE, events, index_of_counted_rows, gone_within_minutes, few_for_each_bucket].concat();
        all.sort_unstable();
        assert_eq!(all, key::LETTERS, "decide whose quota pays for a new kind of row");
    }
}
