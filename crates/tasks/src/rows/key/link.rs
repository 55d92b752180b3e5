//! The keys of the rows that link tasks of different buckets (`workflow/link.rs`).

use z4_types::{BucketId, TaskId};

use super::{by_queue, read_by_queue};
use crate::codec::MalformedBytes;

/// The range of keys with the notices of all buckets.
pub(crate) const NOTICES: [[u8; 1]; 2] = [*b"o", *b"p"];

/// Returns the key of the row that says that `dependent`, a task of `bucket`, waits for a task of another bucket.
pub(crate) fn linked_edge(bucket: BucketId, predecessor: TaskId, dependent: TaskId) -> Vec<u8> {
    [&b"a"[..], &bucket.number().to_be_bytes(), &by_queue(predecessor), &by_queue(dependent)].concat()
}

/// Reads the predecessor and the dependent in a key that was created by [`linked_edge`].
pub(crate) fn read_linked_edge(key: &[u8]) -> Result<(TaskId, TaskId), MalformedBytes> {
    Ok((read_by_queue(key, 3)?, read_by_queue(key, 19)?))
}

/// Returns the key of a notice that still has to be sent.
pub(crate) fn notice(from: BucketId, to: BucketId, link: u64) -> Vec<u8> {
    [&b"o"[..], &from.number().to_be_bytes(), &to.number().to_be_bytes(), &link.to_be_bytes()].concat()
}

/// Returns the key of the row with the lowest link from another bucket that `bucket` still accepts.
pub(crate) fn link_floor(bucket: BucketId, from: BucketId) -> Vec<u8> {
    [&b"n"[..], &bucket.number().to_be_bytes(), &from.number().to_be_bytes()].concat()
}
