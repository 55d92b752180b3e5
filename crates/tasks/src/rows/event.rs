//! The values of the rows for events: the stream of a queue, its events, and closed streams.

use z4_types::{LeaseToken, Millis, Priority, TaskId};

use crate::codec::{ByteReader, MalformedBytes, put_u32, put_u64};
use crate::events::event::{EventDetails, EventKind, TaskEvent};

const VERSION: u8 = 1;

const NEXT_TRY: u16 = 1;
const PRIORITY: u16 = 2;
const GROUP: u16 = 4;
const CONSUMER: u16 = 8;
const TOKEN: u16 = 16;
const DELIVERIES: u16 = 32;
const FAILURES: u16 = 64;
const UNTIL: u16 = 128;
const REASON: u16 = 256;
const KEY: u16 = 512;
const ALL: u16 = 1023;

/// The stored description of a queue's event stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamRow {
    /// The number of the stream, which is never used again in this shard. 0, if the queue keeps no events.
    pub(crate) stream: u64,
    /// Sequence number of the oldest event that is still stored. Invariant: at least 1, and at most `next`.
    pub(crate) first: u64,
    /// Sequence number of the next event. Never decreases while the queue exists.
    pub(crate) next: u64,
    /// How many events to keep, according to the settings of the queue.
    pub(crate) kept: u64,
}

impl StreamRow {
    /// The stream of a queue that never had events.
    pub(crate) const NEW: Self = Self { stream: 0, first: 1, next: 1, kept: 0 };

    /// Returns the sequence number of the oldest event that can be read.
    pub(crate) fn oldest(&self) -> u64 {
        self.first.max(self.next.saturating_sub(self.kept))
    }

    /// Returns how many events have to be deleted, because the queue has more than it may keep.
    pub(crate) fn surplus(&self) -> u64 {
        self.oldest() - self.first
    }

    pub(crate) fn write(&self) -> [u8; 33] {
        let mut value = [VERSION; 33];
        for (at, field) in (1..).step_by(8).zip([self.stream, self.first, self.next, self.kept]) {
            value[at..at + 8].copy_from_slice(&field.to_le_bytes());
        }
        value
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("stream version")? != VERSION {
            return Err(MalformedBytes("unknown stream version"));
        }
        let row = Self {
            stream: reader.u64("stream number")?,
            first: reader.u64("stream first")?,
            next: reader.u64("stream next")?,
            kept: reader.u64("stream kept")?,
        };
        reader.end("trailing bytes in the row of a stream")?;
        if row.first == 0 || row.first > row.next {
            return Err(MalformedBytes("stream sequences"));
        }
        Ok(row)
    }
}

/// The event stream of a queue that has turned events off or was deleted. Its events from `first` to `end`, without
/// `end`, still have to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClosedStream {
    pub(crate) first: u64,
    pub(crate) end: u64,
}

impl ClosedStream {
    pub(crate) fn write(&self) -> [u8; 17] {
        let mut value = [VERSION; 17];
        value[1..9].copy_from_slice(&self.first.to_le_bytes());
        value[9..].copy_from_slice(&self.end.to_le_bytes());
        value
    }

    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if reader.u8("remains version")? != VERSION {
            return Err(MalformedBytes("unknown version of a closed stream"));
        }
        let remains = Self { first: reader.u64("remains first")?, end: reader.u64("remains end")? };
        reader.end("trailing bytes in the row of a closed stream")?;
        Ok(remains)
    }
}

/// Appends the stored value of an event.
pub(crate) fn write_event(
    kind: EventKind,
    task: TaskId,
    at: Millis,
    facts: &EventDetails<'_>,
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(&[VERSION, kind as u8]);
    out.extend_from_slice(&task.0.to_le_bytes());
    put_u64(out, at.0);
    let fields = out.len();
    out.extend_from_slice(&[0; 2]);
    let mut set = 0;
    let mut number = |bit: u16, value: Option<u64>, out: &mut Vec<u8>| {
        if let Some(value) = value {
            set |= bit;
            put_u64(out, value);
        }
    };
    number(NEXT_TRY, facts.next_try.map(|at| at.0), out);
    number(TOKEN, facts.token.map(|token| token.0), out);
    number(UNTIL, facts.until.map(|until| until.0), out);
    let mut count = |bit: u16, value: Option<u32>, out: &mut Vec<u8>| {
        if let Some(value) = value {
            set |= bit;
            put_u32(out, value);
        }
    };
    count(DELIVERIES, facts.deliveries, out);
    count(FAILURES, facts.failures, out);
    if let Some(priority) = facts.priority {
        set |= PRIORITY;
        out.push(priority.0);
    }
    let texts = [(GROUP, facts.group), (KEY, facts.key), (CONSUMER, facts.consumer), (REASON, facts.reason)];
    for (bit, text) in texts {
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            set |= bit;
            let len = u16::try_from(text.len()).expect("texts were cut to a few KiB before");
            out.extend_from_slice(&len.to_le_bytes());
            out.extend_from_slice(text.as_bytes());
        }
    }
    out[fields..fields + 2].copy_from_slice(&set.to_le_bytes());
}

/// Reads the kind of a stored event and the id of its task, but not the rest of the event.
pub(crate) fn read_event_head(value: &[u8]) -> Result<(EventKind, TaskId), MalformedBytes> {
    let mut reader = ByteReader::new(value);
    if reader.u8("event version")? != VERSION {
        return Err(MalformedBytes("unknown event version"));
    }
    Ok((EventKind::from_byte(reader.u8("event kind")?)?, TaskId(reader.u128("event task")?)))
}

/// Reads a stored event. Its sequence number comes from the key.
pub(crate) fn read_event(sequence: u64, value: &[u8]) -> Result<TaskEvent, MalformedBytes> {
    let (kind, task) = read_event_head(value)?;
    let mut reader = ByteReader::new(value);
    reader.bytes(18, "event head")?;
    let at = Millis(reader.u64("event time")?);
    let fields = reader.u16("event fields")?;
    if fields & !ALL != 0 {
        return Err(MalformedBytes("unknown event fields"));
    }
    let has = |bit: u16| fields & bit != 0;
    let mut number = |bit, what| if has(bit) { reader.u64(what).map(Some) } else { Ok(None) };
    let next_try = number(NEXT_TRY, "event next_try")?.map(Millis);
    let token = number(TOKEN, "event token")?.map(LeaseToken);
    let until = number(UNTIL, "event until")?.map(Millis);
    let mut count = |bit, what| if has(bit) { reader.u32(what).map(Some) } else { Ok(None) };
    let deliveries = count(DELIVERIES, "event deliveries")?;
    let failures = count(FAILURES, "event failures")?;
    let priority = if has(PRIORITY) { Some(Priority(reader.u8("event priority")?)) } else { None };
    let mut text = |bit, what| {
        if !has(bit) {
            return Ok(None);
        }
        let len = reader.u16(what)?;
        reader.text(len.into(), what).map(|text| Some(text.to_owned()))
    };
    let group = text(GROUP, "event group")?;
    let key = text(KEY, "event key")?;
    let consumer = text(CONSUMER, "event consumer")?;
    let reason = text(REASON, "event reason")?;
    reader.end("trailing bytes in the row of an event")?;
    Ok(TaskEvent {
        sequence,
        at,
        task,
        kind,
        next_try,
        priority,
        group,
        key,
        consumer,
        token,
        deliveries,
        failures,
        until,
        reason,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_give_back_what_was_written() {
        let facts = EventDetails {
            next_try: Some(Millis(5)),
            priority: Some(Priority(9)),
            group: Some("acme"),
            key: Some("k"),
            consumer: Some("w"),
            token: Some(LeaseToken(3)),
            deliveries: Some(1),
            failures: Some(2),
            until: Some(Millis(8)),
            reason: Some("é"),
        };
        for facts in [EventDetails::default(), facts, EventDetails { key: None, token: None, ..facts }] {
            let mut value = Vec::new();
            write_event(EventKind::Failed, TaskId(7), Millis(4), &facts, &mut value);
            let event = read_event(11, &value).expect("reads");
            assert_eq!(
                (event.sequence, event.at, event.task, event.kind),
                (11, Millis(4), TaskId(7), EventKind::Failed)
            );
            assert_eq!(
                (event.next_try, event.token, event.until),
                (facts.next_try, facts.token, facts.until)
            );
            assert_eq!(
                (event.deliveries, event.failures, event.priority),
                (facts.deliveries, facts.failures, facts.priority)
            );
            assert_eq!((event.group.as_deref(), event.key.as_deref()), (facts.group, facts.key));
            assert_eq!((event.consumer.as_deref(), event.reason.as_deref()), (facts.consumer, facts.reason));
            assert!(
                (0..value.len()).all(|end| read_event(11, &value[..end]).is_err()),
                "incomplete rows are refused"
            );
        }
        let row = StreamRow { stream: 4, first: 2, next: 9, kept: 3 };
        assert_eq!(StreamRow::read(&row.write()), Ok(row));
        assert_eq!((row.oldest(), row.surplus()), (6, 4));
        assert!(StreamRow::read(&StreamRow { first: 10, ..row }.write()).is_err());
        let remains = ClosedStream { first: 3, end: 5 };
        assert_eq!(ClosedStream::read(&remains.write()), Ok(remains));
    }
}
