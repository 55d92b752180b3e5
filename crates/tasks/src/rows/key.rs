//! The keys of rows: a letter for the kind of row, the bucket, and then the fields that the rows are sorted by.
//!
//! The bucket comes second in all keys, except for three rows that belong to the whole shard. So for each letter, the
//! rows of a bucket are a range of keys ([`ranges`]). They can be copied to another shard without understanding
//! them. Queue numbers start with the bucket. Task ids are written with the queue first ([`by_queue`]).
//!
//! For most keys there is a function that creates them and one that reads their fields.

mod hand_over;
mod link;
mod parked;
mod relationships;
mod schedule;

pub(crate) use hand_over::{
    Callback, batch, callback, finished_batch, member, moving, next_target, of_queue, of_task, outgoing,
    outgoing_id, outgoing_source, part, read_outgoing, receipt,
};
pub(crate) use link::{NOTICES, link_floor, linked_edge, notice, read_linked_edge};
pub(crate) use parked::{PARKED, parked, parked_end, read_parked, span_parked};
pub(crate) use relationships::{
    cancelled_member, forgotten_failures, refused_ids, result_pin, result_reader, result_sources, skipped_ids,
};
pub(crate) use schedule::{
    SlotTrigger, history, progress, read_history, read_schedule_of, read_slot, read_watch, schedule_of,
    schedules_of, slot, slots_from, watch,
};

use z4_types::{BucketId, LeaseToken, Millis, QueueName, RequestId, TaskId, TaskState};

use crate::clock::Elapsed;
use crate::codec::MalformedBytes;

/// The key of the row with the time of the last applied log entry.
pub(crate) const TIME: [u8; 1] = *b"M";
/// The key of the row with the policies of the cluster.
pub(crate) const POLICIES: [u8; 1] = *b"O";
/// The key of the row that says which buckets are closed, and how far the latest move has come.
pub(crate) const MOVE: [u8; 1] = *b"J";

/// The first letters of all storage keys that belong to a bucket.
pub(crate) const LETTERS: &[u8] = b"ABCDEFGHIKLNPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Storage keys start with a letter for the kind of row, and the bucket. Returns the range of keys for one letter
/// and bucket: the first possible key, and the first one after the range.
pub(crate) fn span(letter: u8, bucket: BucketId) -> [[u8; 3]; 2] {
    [bucket.number(), bucket.number() + 1].map(|number| {
        let [high, low] = number.to_be_bytes();
        [letter, high, low]
    })
}

/// Returns the ranges of keys that contain all rows of a bucket, and nothing else.
pub(crate) fn ranges(bucket: BucketId) -> impl Iterator<Item = [[u8; 3]; 2]> {
    LETTERS.iter().map(move |letter| span(*letter, bucket))
}

/// What a request id was used for. Two requests of different kinds can have the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestScope {
    Batch = 0,
    Task = 1,
    /// Not a request: the id is that of a task of another bucket, whose notice has arrived.
    Notice = 2,
    /// Not a request: the id is that of a task that was cancelled (`lifecycle/tombstones.rs`).
    Cancelled = 3,
    /// Not a request: the id is that of a task that has expired.
    Expired = 4,
    /// Not a request: the id is the number of a queue that was purged.
    Purged = 5,
    /// Not a request: the id is that of a dead task that was deleted.
    Dead = 6,
    /// The request has opened a batch (`workflow/batch.rs`).
    Opened = 7,
    /// Not a request: the id is the number of a serial queue whose deduplication ids a purge has ended. Needs cluster
    /// version 3.
    DeduplicationReset = 8,
    /// Not a request: the id is that of a batch whose part was dropped. Needs cluster version 3.
    DroppedPart = 9,
    /// The request has withdrawn rows from a hand-over. Needs cluster version 3.
    Withdrawn = 10,
    /// Not a request: the id is that of an imported task that a summary still lists as failed or refused. Needs cluster
    /// version 3.
    Revived = 11,
}

/// Builds a storage key of fixed length from its parts.
macro_rules! key {
    ($len:expr, $letter:expr $(, $part:expr)*) => {{
        let mut key = [0u8; $len];
        key[0] = $letter;
        let mut at = 1;
        $({
            let part = $part;
            key[at..at + part.len()].copy_from_slice(&part);
            at += part.len();
        })*
        debug_assert_eq!(at, $len, "the parts fill the key");
        key
    }};
}

/// Returns a task id in the order in which keys contain it: queue, creation time, counter. So the tasks of a queue
/// are next to each other in storage, sorted by creation.
fn by_queue(id: TaskId) -> [u8; 16] {
    let created_and_counter = id.created_at().0 as u128 * (1 << 48) + u128::from(id.counter());
    ((u128::from(id.queue()) << 96) | created_and_counter).to_be_bytes()
}

/// Reads a task id in a storage key. The id must have been written by [`by_queue`].
pub(crate) fn read_by_queue(key: &[u8], at: usize) -> Result<TaskId, MalformedBytes> {
    let value = u128::from_be_bytes(take(key, at)?);
    let created_at = Millis((value >> 48) as u64 & ((1 << 48) - 1));
    Ok(TaskId::new(created_at, (value >> 96) as u32, value as u64 & ((1 << 48) - 1)))
}

/// Returns a task id without the two bytes for its bucket. This is for values of rows whose key contains the bucket
/// already.
pub(crate) fn within(id: TaskId) -> [u8; 14] {
    *by_queue(id).last_chunk().expect("16 bytes")
}

/// Reads a task id that is stored without its bucket. The bucket is taken from `key`, the key of the same row.
pub(crate) fn read_within(key: &[u8], id: &[u8]) -> Result<TaskId, MalformedBytes> {
    let mut whole = [0; 16];
    whole[..2].copy_from_slice(&take::<2>(key, 1)?);
    whole[2..].copy_from_slice(id);
    read_by_queue(&whole, 0)
}

/// Returns a value to sort task ids by. The ids are then in the same order as the rows of these tasks in storage.
pub(crate) fn order(id: &TaskId) -> (u32, TaskId) {
    (id.queue(), *id)
}

fn take<const N: usize>(key: &[u8], at: usize) -> Result<[u8; N], MalformedBytes> {
    key.get(at..).and_then(|rest| rest.first_chunk::<N>()).copied().ok_or(MalformedBytes("key is too short"))
}

/// Returns the key of the row with the counters of a bucket.
pub(crate) fn meta(bucket: BucketId) -> [u8; 3] {
    span(b'm', bucket)[0]
}

/// Returns the key of the row that stores the number of the queue with this name.
pub(crate) fn name(name: &QueueName) -> Vec<u8> {
    name_from(BucketId::of(name), name.as_str())
}

/// Returns the key of the row that would store the number of a queue with this name. The name does not have to be a
/// valid one, because the key may also serve as the start of a scan.
pub(crate) fn name_from(bucket: BucketId, name: &str) -> Vec<u8> {
    [&span(b'N', bucket)[0], name.as_bytes()].concat()
}

/// Reads the queue name in a key that was created by [`name`].
pub(crate) fn read_name(key: &[u8]) -> Result<&str, MalformedBytes> {
    let name = key.get(3..).ok_or(MalformedBytes("key is too short"))?;
    std::str::from_utf8(name).map_err(|_| MalformedBytes("name row"))
}

/// Reads which bucket a storage key belongs to.
pub(crate) fn read_bucket(key: &[u8]) -> Result<BucketId, MalformedBytes> {
    BucketId::new(u16::from_be_bytes(take(key, 1)?)).ok_or(MalformedBytes("unknown bucket"))
}

/// Returns the key of the row with the counters of a queue.
pub(crate) fn queue(queue: u32) -> [u8; 5] {
    key!(5, b'Q', queue.to_be_bytes())
}

/// Reads the queue number in a storage key, if the key has it right after the first letter.
pub(crate) fn read_queue(key: &[u8]) -> Result<u32, MalformedBytes> {
    take(key, 1).map(u32::from_be_bytes)
}

/// Returns the key of the row with the settings of a queue.
pub(crate) fn config(queue: u32) -> [u8; 5] {
    key!(5, b'C', queue.to_be_bytes())
}

/// Returns the key of the row with the result of a finished task.
pub(crate) fn result(id: TaskId) -> [u8; 17] {
    key!(17, b'R', by_queue(id))
}

/// Returns the key of one of the few rows for the attempts of a task.
pub(crate) fn attempt(id: TaskId, place: u8) -> [u8; 18] {
    key!(18, b'b', by_queue(id), [place])
}

/// Returns the key of a row in the index of a queue's recent tasks.
pub(crate) fn recent(queue: u32, row: u64) -> [u8; 13] {
    key!(13, b'f', queue.to_be_bytes(), row.to_be_bytes())
}

/// Reads the number of the row in a key that was created by [`recent`].
pub(crate) fn read_recent(key: &[u8]) -> Result<u64, MalformedBytes> {
    take(key, 5).map(u64::from_be_bytes)
}

/// Returns the key of the row that describes the event stream of a queue.
pub(crate) fn stream(queue: u32) -> [u8; 5] {
    key!(5, b'V', queue.to_be_bytes())
}

/// Returns the key of the row of a life-cycle event.
pub(crate) fn event(bucket: BucketId, stream: u64, sequence: u64) -> [u8; 19] {
    key!(19, b'v', bucket.number().to_be_bytes(), stream.to_be_bytes(), sequence.to_be_bytes())
}

/// Reads the stream number and the sequence number in the key of a life-cycle event.
pub(crate) fn read_event(key: &[u8]) -> Result<(u64, u64), MalformedBytes> {
    Ok((u64::from_be_bytes(take(key, 3)?), u64::from_be_bytes(take(key, 11)?)))
}

/// Returns the key of the row for a closed event stream whose events still have to be deleted.
pub(crate) fn closed_stream(bucket: BucketId, stream: u64) -> [u8; 11] {
    key!(11, b'w', bucket.number().to_be_bytes(), stream.to_be_bytes())
}

/// Reads the stream number in a key that was created by [`closed_stream`].
pub(crate) fn read_closed_stream(key: &[u8]) -> Result<u64, MalformedBytes> {
    take(key, 3).map(u64::from_be_bytes)
}

/// Returns the key of the row that counts the waiting tasks of a queue that are due in a certain step of ten
/// seconds (see `counts/due_counts.rs`).
pub(crate) fn step(queue: u32, step: u64) -> [u8; 13] {
    key!(13, b'W', queue.to_be_bytes(), step.to_be_bytes())
}

/// Reads the number of the step in a key that was created by [`step`].
pub(crate) fn read_step(key: &[u8]) -> Result<u64, MalformedBytes> {
    take(key, 5).map(u64::from_be_bytes)
}

/// Returns the key of a finished task in the index that sorts the finished tasks of a queue by when they ended.
pub(crate) fn finished(queue: u32, ended_at: Millis, id: TaskId) -> [u8; 29] {
    key!(29, b'H', queue.to_be_bytes(), ended_at.0.to_be_bytes(), id.0.to_be_bytes())
}

/// Returns the end of the range for a scan: a key that is after all finished tasks of a queue, in the index by when
/// they ended.
pub(crate) fn finished_end(queue: u32) -> [u8; 29] {
    // Nothing ends at `NEVER`, so no row has this key.
    finished(queue, Millis::NEVER, TaskId(u128::MAX))
}

/// Returns the key of the row with the body of a task: its payload and everything else that its creator has set.
pub(crate) fn body(id: TaskId) -> [u8; 17] {
    key!(17, b'B', by_queue(id))
}

/// Returns the key of the row with the state of a leased task.
pub(crate) fn leased(id: TaskId) -> [u8; 17] {
    key!(17, b'T', by_queue(id))
}

/// Returns the key of the state row of a task that is not leased. The state rows of leased tasks start with another
/// letter, so that leased tasks can be listed without skipping all others.
pub(crate) fn state(id: TaskId) -> [u8; 17] {
    key!(17, b'D', by_queue(id))
}

/// Returns the key of a task in the index that sorts the tasks of a queue by state and `deliver_at`. See
/// [`State::by_date`](super::State::by_date).
pub(crate) fn by_date(queue: u32, state: TaskState, deliver_at: Millis, id: TaskId) -> [u8; 30] {
    key!(30, b'd', queue.to_be_bytes(), [state as u8], deliver_at.0.to_be_bytes(), id.0.to_be_bytes())
}

/// Returns the range of keys for the tasks of a queue in this state, in the index by state and `deliver_at`.
pub(crate) fn span_by_date(queue: u32, state: TaskState) -> [Vec<u8>; 2] {
    [state as u8, state as u8 + 1].map(|state| [b"d", &queue.to_be_bytes()[..], &[state]].concat())
}

/// Reads `deliver_at` and the task id in a key that was created by [`by_date`].
pub(crate) fn read_by_date(key: &[u8]) -> Result<(Millis, TaskId), MalformedBytes> {
    // It has the same layout as a schedule row.
    read_schedule(key)
}

/// Reads the task id in a key that consists of a letter and a task id.
pub(crate) fn read_id(key: &[u8]) -> Result<TaskId, MalformedBytes> {
    read_by_queue(key, 1)
}

/// Returns the key of a waiting task without a group. These rows are sorted by priority, then by `deliver_at`.
pub(crate) fn schedule(queue: u32, priority: u8, deliver_at: Millis, id: TaskId) -> [u8; 30] {
    key!(30, b'S', queue.to_be_bytes(), [priority], deliver_at.0.to_be_bytes(), id.0.to_be_bytes())
}

/// Returns a key that is after all waiting tasks without a group that have this priority.
pub(crate) fn schedule_end(queue: u32, priority: u8) -> [u8; 30] {
    // Nothing is due at `NEVER`, so no row has this key.
    schedule(queue, priority, Millis::NEVER, TaskId(u128::MAX))
}

/// Reads `deliver_at` and the task id in a key that was created by [`schedule`].
pub(crate) fn read_schedule(key: &[u8]) -> Result<(Millis, TaskId), MalformedBytes> {
    Ok((Millis(u64::from_be_bytes(take(key, 6)?)), TaskId(u128::from_be_bytes(take(key, 14)?))))
}

/// Returns the key of a row of waiting tasks with a group. One row can contain several tasks, whose ids are in the
/// same chunk (see `chunks`); then `id` is the first id of the chunk. If `id` is the id of a task instead, the
/// result is not the key of a row, but the position of this task in the order of its group.
pub(crate) fn in_group(queue: u32, group: u32, priority: u8, deliver_at: Millis, id: TaskId) -> [u8; 34] {
    key!(
        34,
        b'F',
        queue.to_be_bytes(),
        group.to_be_bytes(),
        [priority],
        deliver_at.0.to_be_bytes(),
        id.0.to_be_bytes()
    )
}

/// Returns a key that is after all waiting tasks of a group with this priority.
pub(crate) fn in_group_end(queue: u32, group: u32, priority: u8) -> [u8; 34] {
    // Nothing is due at `NEVER`, so no row has this key.
    in_group(queue, group, priority, Millis::NEVER, TaskId(u128::MAX))
}

/// Reads the parts of a key that was created by [`in_group`]: queue number, group number, priority, `deliver_at`,
/// and the id.
pub(crate) fn read_in_group(key: &[u8]) -> Result<(u32, u32, u8, Millis, TaskId), MalformedBytes> {
    let (queue, group) = read_group(key)?;
    let [priority] = take(key, 9)?;
    Ok((
        queue,
        group,
        priority,
        Millis(u64::from_be_bytes(take(key, 10)?)),
        TaskId(u128::from_be_bytes(take(key, 18)?)),
    ))
}

/// Returns the key of a waiting task with a group in the index by due time. This index only contains tasks that
/// were not due yet when they were created; for the others, see `prompt`.
pub(crate) fn timed(queue: u32, deliver_at: Millis, id: TaskId) -> [u8; 29] {
    key!(29, b'U', queue.to_be_bytes(), deliver_at.0.to_be_bytes(), id.0.to_be_bytes())
}

/// Returns the end of the range for a scan: a key that is after all keys that [`timed`] can create for this queue.
pub(crate) fn timed_end(queue: u32) -> [u8; 29] {
    timed(queue, Millis::NEVER, TaskId(u128::MAX))
}

/// Reads the due time and the task id in a key that was created by [`timed`].
pub(crate) fn read_timed(key: &[u8]) -> Result<(Millis, TaskId), MalformedBytes> {
    Ok((Millis(u64::from_be_bytes(take(key, 5)?)), TaskId(u128::from_be_bytes(take(key, 13)?))))
}

/// Returns the key of a row that counts waiting tasks with a group. It counts those whose ids are in this block,
/// and that were due as soon as they were created (see `prompt`).
pub(crate) fn prompt(queue: u32, block: TaskId) -> [u8; 21] {
    key!(21, b'u', queue.to_be_bytes(), block.0.to_be_bytes())
}

/// Returns the end of the range for a scan: a key that is after all keys that [`prompt`] can create for this queue.
pub(crate) fn prompt_end(queue: u32) -> [u8; 21] {
    prompt(queue, TaskId(u128::MAX))
}

/// Reads the first task id of the block in a key that was created by [`prompt`].
pub(crate) fn read_prompt(key: &[u8]) -> Result<TaskId, MalformedBytes> {
    take(key, 5).map(u128::from_be_bytes).map(TaskId)
}

/// Returns the key of the row that stores the state of a group, such as its place in the order of turns.
pub(crate) fn group(queue: u32, number: u32) -> [u8; 9] {
    key!(9, b'G', queue.to_be_bytes(), number.to_be_bytes())
}

/// Reads the queue number and the group number in a key that was created by [`group`].
pub(crate) fn read_group(key: &[u8]) -> Result<(u32, u32), MalformedBytes> {
    Ok((u32::from_be_bytes(take(key, 1)?), u32::from_be_bytes(take(key, 5)?)))
}

/// Returns the key of the row with the settings of a single group.
pub(crate) fn group_settings(queue: u32, group: &str) -> Vec<u8> {
    [b"I", &queue.to_be_bytes()[..], group.as_bytes()].concat()
}

/// Reads the queue number and the name of the group in a key that was created by [`group_settings`].
pub(crate) fn read_group_settings(key: &[u8]) -> Result<(u32, &str), MalformedBytes> {
    let queue = u32::from_be_bytes(take(key, 1)?);
    let name = std::str::from_utf8(&key[5..]).map_err(|_| MalformedBytes("group name"))?;
    Ok((queue, name))
}

/// Returns the key of the row of a lease. The leases of a bucket are sorted by when they end.
pub(crate) fn lease(bucket: BucketId, until: Elapsed, token: LeaseToken) -> [u8; 19] {
    key!(19, b'L', bucket.number().to_be_bytes(), until.0.to_be_bytes(), token.0.to_be_bytes())
}

/// Reads when a lease ends, and its token, in the key of the lease's row.
pub(crate) fn read_lease(key: &[u8]) -> Result<(Elapsed, LeaseToken), MalformedBytes> {
    Ok((Elapsed(u64::from_be_bytes(take(key, 3)?)), LeaseToken(u64::from_be_bytes(take(key, 11)?))))
}

/// Returns the key of the row that marks a task as failed and waiting for its next attempt.
pub(crate) fn retry(id: TaskId) -> [u8; 17] {
    key!(17, b'r', by_queue(id))
}

/// Returns the key of a task in the index that sorts the tasks of a bucket by when they expire.
pub(crate) fn ttl(ttl_at: Millis, id: TaskId) -> [u8; 27] {
    by_time(b'X', id.bucket(), ttl_at, id)
}

/// Returns a key for one of the indexes that are sorted by time. `letter` says which index it is.
pub(crate) fn by_time(letter: u8, bucket: BucketId, at: Millis, id: TaskId) -> [u8; 27] {
    key!(27, letter, bucket.number().to_be_bytes(), at.0.to_be_bytes(), id.0.to_be_bytes())
}

/// Reads the expiry time and the task id in a key that was created by [`ttl`].
pub(crate) fn read_ttl(key: &[u8]) -> Result<(Millis, TaskId), MalformedBytes> {
    Ok((Millis(u64::from_be_bytes(take(key, 3)?)), TaskId(u128::from_be_bytes(take(key, 11)?))))
}

/// Reads the time at which a finished task has ended, and its id, in a key that was created by [`finished`].
pub(crate) fn read_finished(key: &[u8]) -> Result<(Millis, TaskId), MalformedBytes> {
    // It has the same layout as a key by due time.
    read_timed(key)
}

/// Returns the storage key of the row that says which task has a task key. A task key is a name that the user gives
/// to a task, to avoid duplicates.
pub(crate) fn task_key(queue: u32, key: &str) -> Vec<u8> {
    [&b"K"[..], &queue.to_be_bytes(), key.as_bytes()].concat()
}

/// Reads the task key in a storage key that was created by [`task_key`].
pub(crate) fn read_task_key(key: &[u8]) -> Result<&str, MalformedBytes> {
    let name = key.get(5..).ok_or(MalformedBytes("key is too short"))?;
    std::str::from_utf8(name).map_err(|_| MalformedBytes("key row"))
}

/// Some task keys stay reserved for a while after the end of their tasks. An index sorts them by when they become
/// free. Returns the storage key for one of them in this index.
pub(crate) fn key_end(until: Elapsed, id: TaskId) -> [u8; 27] {
    key_end_in(id.bucket(), until, id)
}

/// Like [`key_end`], but for the start of a scan, where `id` may belong to no bucket.
pub(crate) fn key_end_in(bucket: BucketId, until: Elapsed, id: TaskId) -> [u8; 27] {
    key!(27, b'Z', bucket.number().to_be_bytes(), until.0.to_be_bytes(), id.0.to_be_bytes())
}

/// Reads when a reserved task key becomes free, and the id of the task that had it, in a storage key that was
/// created by [`key_end`].
pub(crate) fn read_key_end(key: &[u8]) -> Result<(Elapsed, TaskId), MalformedBytes> {
    // It has the same layout as a TTL.
    read_ttl(key).map(|(until, id)| (Elapsed(until.0), id))
}

/// Returns the key of the row that says that the task `dependent` waits for the task `predecessor`.
pub(crate) fn edge(predecessor: TaskId, dependent: TaskId) -> [u8; 33] {
    key!(33, b'A', by_queue(predecessor), by_queue(dependent))
}

/// Returns the range of keys that [`edge`] can create for this predecessor.
pub(crate) fn edges(predecessor: TaskId) -> ([u8; 33], [u8; 33]) {
    // No task has the smallest or the largest id, so neither key has a row.
    (edge(predecessor, TaskId(0)), edge(predecessor, TaskId(u128::MAX)))
}

/// Reads the ids of both tasks in a key that was created by [`edge`]: first the one that is waited for, then the
/// one that waits.
pub(crate) fn read_edge(key: &[u8]) -> Result<(TaskId, TaskId), MalformedBytes> {
    Ok((read_by_queue(key, 1)?, read_by_queue(key, 17)?))
}

/// Returns the key of the row that says how a task has ended. The row exists until all tasks that waited for this
/// one were updated. Only waiting tasks that are older than `bound` are affected.
pub(crate) fn ending(predecessor: TaskId, bound: TaskId) -> [u8; 33] {
    key!(33, b'Y', by_queue(predecessor), by_queue(bound))
}

/// Reads the id of the ended task and the bound in a key that was created by [`ending`].
pub(crate) fn read_ending(key: &[u8]) -> Result<(TaskId, TaskId), MalformedBytes> {
    // It has the same layout as an edge.
    read_edge(key)
}

/// Returns the key of the row with the stored answer to a request, for the case that the request is repeated.
pub(crate) fn request(bucket: BucketId, scope: RequestScope, request: RequestId) -> [u8; 20] {
    key!(20, b'P', bucket.number().to_be_bytes(), [scope as u8], request.0.to_be_bytes())
}

/// Returns the key of a stored answer in the index that sorts the answers of a bucket by age. `at` is when the
/// request was answered.
pub(crate) fn eviction(bucket: BucketId, at: Elapsed, request: RequestId, scope: RequestScope) -> [u8; 28] {
    let bucket = bucket.number().to_be_bytes();
    key!(28, b'E', bucket, at.0.to_be_bytes(), request.0.to_be_bytes(), [scope as u8])
}

/// Reads when a request was answered, its id, and what the id was used for, in a key that was created by
/// [`eviction`].
pub(crate) fn read_eviction(key: &[u8]) -> Result<(Elapsed, RequestId, RequestScope), MalformedBytes> {
    let scope = match take::<1>(key, 27)? {
        [0] => RequestScope::Batch,
        [1] => RequestScope::Task,
        [2] => RequestScope::Notice,
        [3] => RequestScope::Cancelled,
        [4] => RequestScope::Expired,
        [5] => RequestScope::Purged,
        [6] => RequestScope::Dead,
        [7] => RequestScope::Opened,
        [8] => RequestScope::DeduplicationReset,
        [9] => RequestScope::DroppedPart,
        [10] => RequestScope::Withdrawn,
        [11] => RequestScope::Revived,
        _ => return Err(MalformedBytes("unknown request scope")),
    };
    Ok((Elapsed(u64::from_be_bytes(take(key, 3)?)), RequestId(u128::from_be_bytes(take(key, 11)?)), scope))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_their_fields_and_give_them_back() {
        let (early, late) = (Millis(7), Millis(256));
        let (a, b) = (TaskId::new(early, 9, 255), TaskId::new(early, 9, 256));
        let bucket = BucketId::of_queue(9);
        assert!(schedule(1, 0, late, a) < schedule(1, 1, early, a));
        assert!(schedule(1, 1, early, b) < schedule(1, 1, late, a));
        assert!(schedule(1, 1, early, a) < schedule(1, 1, early, b));
        assert!(schedule(1, 255, Millis::MAX_NAMEABLE, b) < schedule_end(1, 255));
        assert!(schedule_end(1, 0) < schedule(1, 1, Millis(0), TaskId(0)));
        assert_eq!(read_schedule(&schedule(1, 2, late, b)), Ok((late, b)));
        assert!(in_group(1, 2, 3, early, b) < in_group(1, 2, 3, late, a));
        assert!(in_group(1, 2, 255, Millis::MAX_NAMEABLE, b) < in_group_end(1, 2, 255));
        assert!(in_group_end(1, 2, 255) < in_group(1, 3, 0, early, a));
        assert_eq!(read_in_group(&in_group(1, 2, 3, late, b)), Ok((1, 2, 3, late, b)));
        assert_eq!(read_timed(&timed(1, late, b)), Ok((late, b)));
        assert_eq!(read_group(&group(7, 8)), Ok((7, 8)));
        assert_eq!(read_prompt(&prompt(7, b)), Ok(b));
        assert!(prompt(7, a) < prompt(7, b) && prompt(7, b) < prompt_end(7));
        assert!(event(bucket, 1, u64::MAX) < event(bucket, 2, 0));
        assert_eq!(read_event(&event(bucket, 7, 256)), Ok((7, 256)));
        assert_eq!((read_queue(&stream(9)), read_closed_stream(&closed_stream(bucket, 10))), (Ok(9), Ok(10)));
        assert_eq!(read_group_settings(&group_settings(7, "é")), Ok((7, "é")));
        assert_eq!(read_by_date(&by_date(9, TaskState::Dead, late, b)), Ok((late, b)));
        assert_eq!(read_ttl(&ttl(late, b)), Ok((late, b)));
        assert_eq!(
            read_lease(&lease(bucket, Elapsed(256), LeaseToken(9))),
            Ok((Elapsed(256), LeaseToken(9)))
        );
        let gone = eviction(bucket, Elapsed(256), RequestId(5), RequestScope::Task);
        assert_eq!(read_eviction(&gone), Ok((Elapsed(256), RequestId(5), RequestScope::Task)));
        assert_eq!(read_id(&body(b)), Ok(b));
        assert!(edges(a).0 < edge(a, b) && edge(a, b) < edges(a).1 && edges(a).1 < edge(b, a));
        assert_eq!(read_edge(&edge(a, b)), Ok((a, b)));
        assert_eq!(read_ending(&ending(a, b)), Ok((a, b)));
        assert!(read_schedule(b"S123").is_err());
        let [first, second] =
            [9, 10].map(|queue| TaskId::new(if queue == 9 { late } else { early }, queue, 5));
        assert!(second < first && body(first) < body(second), "sorted by queue first, then by creation");
        assert!(order(&first) < order(&second));
    }

    #[test]
    fn the_rows_of_a_bucket_lie_in_its_ranges() {
        let queue = QueueName::new("mail").expect("a valid name");
        let bucket = BucketId::of(&queue);
        let number = u32::from(bucket.number()) << 16 | 7;
        let id = TaskId::new(Millis(5), number, 1);
        let keys: Vec<Vec<u8>> = vec![
            meta(bucket).into(),
            name(&queue),
            body(id).into(),
            schedule(number, 1, Millis(5), id).into(),
            lease(bucket, Elapsed(5), LeaseToken(1)).into(),
            ttl(Millis(5), id).into(),
            edge(id, id).into(),
            linked_edge(bucket, TaskId(1), id),
            notice(bucket, BucketId::of_queue(0), 1),
            link_floor(bucket, BucketId::of_queue(0)),
            request(bucket, RequestScope::Task, RequestId(1)).into(),
            watch(id).into(),
            slot(Millis(5), number, SlotTrigger::Next, "nightly"),
            schedule_of(number, "nightly"),
        ];
        for key in keys {
            let is_within = |[from, to]: [[u8; 3]; 2]| from[..] <= key[..] && key[..] < to[..];
            assert_eq!(ranges(bucket).filter(|range| is_within(*range)).count(), 1, "{key:?}");
            assert_eq!(read_bucket(&key), Ok(bucket));
        }
        assert!(LETTERS.is_sorted() && [TIME, POLICIES, MOVE].iter().all(|[key]| !LETTERS.contains(key)));
    }
}
