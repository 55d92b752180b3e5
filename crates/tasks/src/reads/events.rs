//! Reads the events of a queue in pages.
//!
//! The position of a reader is the number of the event stream and the sequence number of the next event. The reader
//! can continue there as long as this event is kept. After that, the reader is told that it has missed events, and
//! where the oldest ones are now. A reader that has reached the end gets an empty page, and can ask again at the
//! same position.
//!
//! # Invariants
//! - A page covers a range of events, and has all of them that match the filter, in order. The next position is the
//!   end of this range. The number of rows that are read is limited, not the number of events that match.

use serde::{Deserialize, Serialize};
use z4_machine::ReadExt as _;
use z4_types::{BucketId, QueueName, TaskId};

use super::queue_number;
use crate::codec::{ByteReader, MalformedBytes, put_u64};
use crate::command::InvalidField;
use crate::events::event::{EventKind, TaskEvent};
use crate::rows::{StreamRow, key, read_event, read_event_head};
use crate::{ReplicaFault, RowReader};

/// The largest number of event rows that are read for one page.
const ROWS_MAX: usize = 1_000;

/// How many events are looked through for the creation of a task, from its millisecond on. The largest batch has fewer.
const SAME_TIME_MAX: u64 = 10_000;

/// A page of events ends early when its rows have this many bytes, but it has at least one event.
const PAGE_BYTES_MAX: usize = 128 << 10;

/// The position of a reader in the events of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPosition {
    stream: u64,
    next: u64,
}

impl EventPosition {
    /// Returns the sequence number of the next event.
    #[must_use]
    pub fn sequence(self) -> u64 {
        self.next
    }

    /// Returns the position right after an event. `self` is the position after the whole page to which the event
    /// belongs.
    #[must_use]
    pub fn behind(self, event: &TaskEvent) -> Self {
        Self { next: event.sequence + 1, ..self }
    }

    /// Goes back by this many events. Some of them may have been deleted already.
    #[must_use]
    pub fn earlier(self, events: u64) -> Self {
        Self { next: self.next.saturating_sub(events), ..self }
    }
}

/// Where to start reading events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventStart {
    /// Start with the oldest event that is kept.
    Earliest,
    /// Start with the next event that will happen.
    Now,
    /// Continue at the position where a reader has stopped.
    At(EventPosition),
}

/// Selects the events to show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    /// Only events of these kinds. All kinds, if empty.
    pub kinds: Vec<EventKind>,
    /// Only events of this task.
    pub task: Option<TaskId>,
}

/// A page of events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events of this page, in order.
    pub events: Vec<TaskEvent>,
    /// Where the next page starts.
    pub next: EventPosition,
    /// Whether there are more events after this page already.
    pub more: bool,
}

/// The result of reading events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadEventsResult {
    /// A page of events. It can be empty.
    Page(EventPage),
    /// The queue does not exist.
    NoQueue,
    /// Life-cycle events are turned off for the queue.
    Off,
    /// Events are missing, because the next one was deleted. Either there were too many events, or events were
    /// turned off for a while, or the queue was deleted and created again.
    Compacted {
        /// The position of the oldest event that is kept.
        oldest: EventPosition,
    },
    /// The caller's position is after the last event, so it cannot come from an earlier answer.
    Ahead,
}

/// What a reader of events keeps to continue later: the name of the queue, and the position in its events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumeToken {
    /// The queue that the events belong to.
    pub queue: QueueName,
    /// The position in the events of the queue.
    pub position: EventPosition,
}

impl ResumeToken {
    const VERSION: u8 = 1;

    /// Converts the token to bytes, for the caller to keep.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![Self::VERSION];
        put_u64(&mut bytes, self.position.stream);
        put_u64(&mut bytes, self.position.next);
        bytes.extend_from_slice(self.queue.as_str().as_bytes());
        let check = checksum(&bytes);
        bytes.extend_from_slice(&check.to_le_bytes());
        bytes
    }

    /// Converts bytes back to a token.
    ///
    /// # Errors
    /// `InvalidField`, if these bytes are not a token.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidField> {
        let read = || {
            let (body, check) = bytes.split_last_chunk::<4>().ok_or(MalformedBytes(""))?;
            let mut reader = ByteReader::new(body);
            if reader.u8("")? != Self::VERSION || checksum(body) != u32::from_le_bytes(*check) {
                return Err(MalformedBytes(""));
            }
            let position = EventPosition { stream: reader.u64("")?, next: reader.u64("")? };
            let name = reader.text(reader.rest().len(), "")?;
            let queue = QueueName::new(name).map_err(|_| MalformedBytes(""))?;
            Ok(Self { queue, position })
        };
        read().map_err(|_| InvalidField {
            field: "resume_token",
            problem: "is not a token from a page of events; pass the token unchanged, or start without one"
                .into(),
        })
    }
}

/// Returns a 32-bit checksum (FNV-1a). It detects typing errors and incomplete tokens, but not forgeries.
fn checksum(bytes: &[u8]) -> u32 {
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    (hash >> 32) as u32 ^ hash as u32
}

/// Reads up to `limit` events of a queue that match `filter`, beginning at `start`. The number of rows that are
/// read is limited. So a page can be empty although there are more events.
///
/// # Errors
/// If storage fails.
pub fn events(
    store: &dyn RowReader,
    queue: &QueueName,
    start: EventStart,
    filter: &EventFilter,
    limit: usize,
) -> Result<ReadEventsResult, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(ReadEventsResult::NoQueue) };
    let row = match store.get(&key::stream(number))? {
        Some(value) => StreamRow::read(&value)?,
        None => StreamRow::NEW,
    };
    let (bucket, stream) = (BucketId::of(queue), row.stream);
    if stream == 0 {
        return Ok(ReadEventsResult::Off);
    }
    let oldest = EventPosition { stream, next: row.oldest() };
    let from = match start {
        EventStart::Earliest => match filter.task {
            Some(task) => {
                creation(store, (bucket, stream), oldest.next..row.next, task)?.unwrap_or(oldest.next)
            }
            None => oldest.next,
        },
        EventStart::Now => row.next,
        EventStart::At(position) if position.stream != stream || position.next < oldest.next => {
            return Ok(ReadEventsResult::Compacted { oldest });
        }
        EventStart::At(position) if position.next > row.next => return Ok(ReadEventsResult::Ahead),
        EventStart::At(position) => position.next,
    };
    let mut page = EventPage { events: Vec::new(), next: EventPosition { stream, next: from }, more: false };
    let (mut looked, mut bytes) = (0, 0);
    store.try_scan(
        &key::event(bucket, stream, from),
        &key::event(bucket, stream, row.next),
        |key, value| {
            let (_, sequence) = key::read_event(key)?;
            page.events.extend(show(sequence, value, filter)?);
            page.next.next += 1;
            looked += 1;
            bytes += value.len();
            Ok(looked < ROWS_MAX && bytes < PAGE_BYTES_MAX && page.events.len() < limit)
        },
    )?;
    page.more = page.next.next < row.next;
    Ok(ReadEventsResult::Page(page))
}

/// Looks for the number of the event that has created `task`, by bisection over the times of the events. No event of
/// the task comes before it. Returns `None` if it is not kept, or is not where its time says, because the clock was set
/// back.
fn creation(
    store: &dyn RowReader,
    (bucket, stream): (BucketId, u64),
    kept: std::ops::Range<u64>,
    task: TaskId,
) -> Result<Option<u64>, ReplicaFault> {
    let (mut low, mut high) = (kept.start, kept.end);
    while low < high {
        let middle = low.midpoint(high);
        let Some(value) = store.get(&key::event(bucket, stream, middle))? else { return Ok(None) };
        if read_event(middle, &value)?.at < task.created_at() { low = middle + 1 } else { high = middle }
    }
    let (mut sequence, mut found) = (low, None);
    let end = kept.end.min(low + SAME_TIME_MAX);
    store.scan(
        &key::event(bucket, stream, low),
        Some(&key::event(bucket, stream, end)),
        &mut |_, value| {
            found = read_event_head(value)
                .is_ok_and(|head| head == (EventKind::Created, task))
                .then_some(sequence);
            sequence += 1;
            found.is_none()
        },
    )?;
    Ok(found)
}

/// Returns an event for the caller, or `None` if the filter excludes it.
fn show(sequence: u64, value: &[u8], filter: &EventFilter) -> Result<Option<TaskEvent>, MalformedBytes> {
    let (kind, task) = read_event_head(value)?;
    if filter.task.is_some_and(|wanted| wanted != task) {
        return Ok(None);
    }
    if !filter.kinds.is_empty() && !filter.kinds.contains(&kind) {
        return Ok(None);
    }
    read_event(sequence, value).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_survive_their_bytes_and_nothing_else_is_one() {
        let queue = QueueName::new("acme/mail").expect("valid");
        let token = ResumeToken { queue, position: EventPosition { stream: 7, next: 1 << 40 } };
        let bytes = token.to_bytes();
        assert_eq!(ResumeToken::from_bytes(&bytes).as_ref(), Ok(&token));
        for at in 0..bytes.len() {
            let mut other = bytes.clone();
            other[at] ^= 1;
            assert!(ResumeToken::from_bytes(&other).is_err(), "byte {at} counts");
            assert!(ResumeToken::from_bytes(&bytes[..at]).is_err());
        }
    }
}
