//! The keys of the rows of schedules.

use z4_types::{BucketId, Millis, TaskId};

use super::{by_queue, read_by_queue, take};
use crate::codec::MalformedBytes;

/// Why a schedule creates a task at a certain time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SlotTrigger {
    /// The schedule had to wait until its previous task had ended, and can create the next one now. If a regular
    /// time of the schedule is the same, this comes first.
    Released = 0,
    /// This is the next regular time of the schedule.
    Next = 1,
}

/// Returns the key of the row with the definition of a schedule.
pub(crate) fn schedule_of(queue: u32, name: &str) -> Vec<u8> {
    [b"s", &queue.to_be_bytes()[..], name.as_bytes()].concat()
}

/// Returns the range of keys that contains the definitions of all schedules of a queue.
pub(crate) fn schedules_of(queue: u32) -> [Vec<u8>; 2] {
    [schedule_of(queue, ""), schedule_of(queue + 1, "")]
}

/// Reads the queue and the name in the key of a schedule's definition.
pub(crate) fn read_schedule_of(key: &[u8]) -> Result<(u32, &str), MalformedBytes> {
    Ok((u32::from_be_bytes(take(key, 1)?), text(key, 5)?))
}

/// Returns the key of the row with the progress of a schedule, such as its last task. The rows of its history
/// follow this key.
pub(crate) fn progress(queue: u32, name: &str) -> Vec<u8> {
    let len = u8::try_from(name.len()).expect("a schedule's name has at most 255 bytes");
    [b"h", &queue.to_be_bytes()[..], &[len], name.as_bytes()].concat()
}

/// Returns the key of a record in the history of a schedule.
pub(crate) fn history(queue: u32, name: &str, number: u64) -> Vec<u8> {
    let mut key = progress(queue, name);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// Reads the queue number, the name of the schedule and the number of the record in a key of its history. The
/// number is `None` if the key is that of the schedule's progress row.
pub(crate) fn read_history(key: &[u8]) -> Result<(u32, &str, Option<u64>), MalformedBytes> {
    let queue = u32::from_be_bytes(take(key, 1)?);
    let end = 6 + usize::from(take::<1>(key, 5)?[0]);
    let name = key.get(..end).ok_or(MalformedBytes("history key"))?;
    let number = match key.len() - end {
        0 => None,
        8 => Some(u64::from_be_bytes(take(key, end)?)),
        _ => return Err(MalformedBytes("history key")),
    };
    Ok((queue, text(name, 6)?, number))
}

/// Returns the key of the row that says that a schedule creates a task at this time.
pub(crate) fn slot(at: Millis, queue: u32, waits: SlotTrigger, name: &str) -> Vec<u8> {
    let from = slots_from(BucketId::of_queue(queue), at);
    [&from[..], &queue.to_be_bytes(), &[waits as u8], name.as_bytes()].concat()
}

/// Returns the first possible key for schedules that create a task at this time or later.
pub(crate) fn slots_from(bucket: BucketId, at: Millis) -> [u8; 11] {
    let mut key = [b't'; 11];
    key[1..3].copy_from_slice(&bucket.number().to_be_bytes());
    key[3..].copy_from_slice(&at.0.to_be_bytes());
    key
}

/// Reads the parts of a key that was created by [`slot`]: time, queue number, why the schedule creates a task at
/// this time, and the name of the schedule.
pub(crate) fn read_slot(key: &[u8]) -> Result<(Millis, u32, SlotTrigger, &str), MalformedBytes> {
    let waits = match take::<1>(key, 15)? {
        [0] => SlotTrigger::Released,
        [1] => SlotTrigger::Next,
        _ => return Err(MalformedBytes("unknown kind of slot")),
    };
    let at = Millis(u64::from_be_bytes(take(key, 3)?));
    Ok((at, u32::from_be_bytes(take(key, 11)?), waits, text(key, 16)?))
}

/// Returns the key of the row that says that a schedule waits until this task has ended.
pub(crate) fn watch(id: TaskId) -> [u8; 17] {
    let mut key = [b'i'; 17];
    key[1..].copy_from_slice(&by_queue(id));
    key
}

/// Reads the id of the task in a key that was created by [`watch`].
pub(crate) fn read_watch(key: &[u8]) -> Result<TaskId, MalformedBytes> {
    read_by_queue(key, 1)
}

fn text(key: &[u8], from: usize) -> Result<&str, MalformedBytes> {
    let bytes = key.get(from..).ok_or(MalformedBytes("key is too short"))?;
    std::str::from_utf8(bytes).map_err(|_| MalformedBytes("schedule name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_schedules_sort_by_their_fields_and_give_them_back() {
        let (early, late) = (Millis(7), Millis(256));
        assert!(slot(early, 9, SlotTrigger::Next, "z") < slot(late, 1, SlotTrigger::Released, "a"));
        assert!(slot(early, 1, SlotTrigger::Released, "z") < slot(early, 1, SlotTrigger::Next, "a"));
        assert!(slots_from(BucketId::of_queue(0), late)[..] < slot(late, 0, SlotTrigger::Released, "a")[..]);
        assert!(slot(early, 9, SlotTrigger::Next, "z")[..] < slots_from(BucketId::of_queue(0), late)[..]);
        assert_eq!(read_slot(&slot(late, 3, SlotTrigger::Next, "é")), Ok((late, 3, SlotTrigger::Next, "é")));
        assert!(schedule_of(1, "b") < schedule_of(2, "a"));
        assert_eq!(read_schedule_of(&schedule_of(2, "é")), Ok((2, "é")));
        // The length tells a name from a longer one that starts with it, and from a name followed by a number.
        assert!(history(1, "a", u64::MAX) < progress(1, "ab"));
        assert_eq!(read_history(&progress(1, "abcdefghi")), Ok((1, "abcdefghi", None)));
        assert_eq!(read_history(&history(1, "é", 77)), Ok((1, "é", Some(77))));
        assert!(read_history(&progress(1, "abc")[..8]).is_err());
        let task = TaskId::new(early, 3, 5);
        assert_eq!(read_watch(&watch(task)), Ok(task));
    }
}
