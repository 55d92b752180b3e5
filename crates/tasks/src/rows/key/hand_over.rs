//! The keys of the rows for hand-overs and batches.

use xxhash_rust::xxh3::xxh3_64;
use z4_types::{BucketId, QueueName, TaskId};

use super::{by_queue, span, take};
use crate::codec::{MalformedBytes, StoredValue as _};
use crate::workflow::hand_over::{HandOverSource, SourceRowId};

/// The callbacks that a batch can have.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Callback {
    Success = 1,
    End = 2,
}

/// Returns the range of a queue's rows of one kind.
pub(crate) fn of_queue(letter: u8, queue: u32) -> [Vec<u8>; 2] {
    [queue, queue + 1].map(|number| [&[letter][..], &number.to_be_bytes()].concat())
}

/// Returns the key that consists of a letter and the id of a task or a batch.
pub(crate) fn of_task(letter: u8, id: TaskId) -> Vec<u8> {
    [&[letter][..], &by_queue(id)].concat()
}

/// Returns the key of the receipt that a bucket has for a source.
pub(crate) fn receipt(bucket: BucketId, source: HandOverSource) -> Vec<u8> {
    let mut key = span(b'x', bucket)[0].to_vec();
    source.put(&mut key);
    key
}

/// Returns the id of an outgoing row. Its tag has both queues, so that rows are sorted by these.
pub(crate) fn outgoing_id(from: u32, to: &QueueName, number: u64) -> SourceRowId {
    SourceRowId { number, tag: u128::from(from) << 96 | u128::from(xxh3_64(to.as_str().as_bytes())) }
}

/// Returns the number of the queue that an outgoing row comes from.
pub(crate) fn outgoing_source(id: SourceRowId) -> u32 {
    (id.tag >> 96) as u32
}

/// Returns the key of an outgoing row.
pub(crate) fn outgoing(id: SourceRowId) -> Vec<u8> {
    [&b"p"[..], &id.tag.to_be_bytes(), &id.number.to_be_bytes()].concat()
}

/// Returns a key behind all outgoing rows between the same two queues as this one.
pub(crate) fn next_target(id: SourceRowId) -> Vec<u8> {
    outgoing(SourceRowId { number: u64::MAX, ..id })
}

/// Reads a key that was created by [`outgoing`].
pub(crate) fn read_outgoing(key: &[u8]) -> Result<SourceRowId, MalformedBytes> {
    Ok(SourceRowId { tag: u128::from_be_bytes(take(key, 1)?), number: u64::from_be_bytes(take(key, 17)?) })
}

/// Returns the key of the row that names the outgoing row of a dead task.
pub(crate) fn moving(task: TaskId) -> Vec<u8> {
    of_task(b'q', task)
}

/// Returns the key of a batch that its leader still has to look at.
pub(crate) fn batch(id: TaskId) -> Vec<u8> {
    of_task(b'c', id)
}

/// Returns the key of a batch that is only kept to be read.
pub(crate) fn finished_batch(id: TaskId) -> Vec<u8> {
    of_task(b'j', id)
}

/// Returns the key of a callback that has not come yet.
pub(crate) fn callback(batch: TaskId, kind: Callback) -> Vec<u8> {
    [of_task(b'k', batch), vec![kind as u8]].concat()
}

/// Returns the key of the part that a batch has in a bucket.
pub(crate) fn part(bucket: BucketId, batch: TaskId) -> Vec<u8> {
    [&span(b'e', bucket)[0][..], &by_queue(batch)].concat()
}

/// Returns the key of the row that names the batch of a task.
pub(crate) fn member(task: TaskId) -> Vec<u8> {
    of_task(b'g', task)
}
