//! The keys of the rows that keep relationships intact after a task has ended (ADR-0072).

use z4_types::{BucketId, TaskId};

use super::{by_queue, span};

/// Returns the key of the id counters that a bucket has skipped.
pub(crate) fn skipped_ids(bucket: BucketId) -> [u8; 3] {
    span(b'l', bucket)[0]
}

/// Returns the key of the id counters of a queue's failed tasks whose tombstones are gone.
pub(crate) fn forgotten_failures(queue: u32) -> Vec<u8> {
    [&b"l"[..], &queue.to_be_bytes()].concat()
}

/// Returns the key of the id counters of the tasks that imports into a queue have refused.
pub(crate) fn refused_ids(queue: u32) -> Vec<u8> {
    [&b"l"[..], &queue.to_be_bytes(), &[0]].concat()
}

/// Returns the key of the row that says that a batch counts this task of `queue` as cancelled.
pub(crate) fn cancelled_member(queue: u32, batch: TaskId, task: TaskId) -> Vec<u8> {
    [&b"y"[..], &queue.to_be_bytes(), &by_queue(batch), &by_queue(task)].concat()
}

/// Returns the key of the list of tasks whose results `reader` may need.
pub(crate) fn result_sources(reader: TaskId) -> Vec<u8> {
    [&span(b'z', reader.bucket())[0][..], &[0], &by_queue(reader)].concat()
}

/// Returns the key of the row that says that `reader`, a task of `bucket`, may need the result of `source`.
pub(crate) fn result_reader(bucket: BucketId, source: TaskId, reader: TaskId) -> Vec<u8> {
    [&span(b'z', bucket)[0][..], &[1], &by_queue(source), &by_queue(reader)].concat()
}

/// Returns the key of the row that says that tasks of the bucket with this number may need the result of `source`.
pub(crate) fn result_pin(source: TaskId, bucket: u16) -> Vec<u8> {
    [&span(b'z', source.bucket())[0][..], &[2], &by_queue(source), &bucket.to_be_bytes()].concat()
}
