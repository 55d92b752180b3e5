//! Removes keys, groups and errors from the events of erased tasks.
//!
//! The events themselves stay, because readers rely on sequence numbers without gaps. Closed streams need nothing:
//! nobody can read them, and they are being deleted.

use std::collections::BTreeSet;
use std::ops::Range;

use z4_machine::ReadExt as _;
use z4_types::TaskId;

use super::event::{EventDetails, TaskEvent};
use crate::bucket::Bucket;
use crate::rows::{key, read_event, read_event_head, write_event};
use crate::{ReplicaFault, RowStore};

/// The maximum number of events that one command reads.
const EVENTS_MAX: u64 = 10_000;

impl Bucket {
    /// Redacts the events of `tasks`, beginning at the sequence number `from`. Returns the numbers that are unread.
    pub(crate) fn redact_events(
        &self,
        store: &mut dyn RowStore,
        queue: u32,
        tasks: &BTreeSet<TaskId>,
        from: u64,
    ) -> Result<Range<u64>, ReplicaFault> {
        let Some(row) = self.queue(queue)?.stream.as_ref().map(|stream| stream.row) else { return Ok(0..0) };
        let start = from.clamp(row.first, row.next);
        let end = row.next.min(start + EVENTS_MAX);
        let key_of = |sequence| key::event(self.id, row.stream, sequence);

        let mut events = Vec::new();
        store.try_scan(&key_of(start), &key_of(end), |key, value| {
            let (_, task) = read_event_head(value)?;
            if tasks.contains(&task) {
                let (_, sequence) = key::read_event(key)?;
                events.push(read_event(sequence, value)?);
            }
            Ok(true)
        })?;

        for event in events {
            store.put(&key_of(event.sequence), &redacted(event));
        }
        Ok(end..row.next)
    }
}

fn redacted(event: TaskEvent) -> Vec<u8> {
    let TaskEvent {
        kind, task, at, next_try, priority, consumer, token, deliveries, failures, until, ..
    } = event;
    let consumer = consumer.as_deref();
    let facts = EventDetails {
        next_try,
        priority,
        consumer,
        token,
        deliveries,
        failures,
        until,
        ..EventDetails::default()
    };

    let mut value = Vec::new();
    write_event(kind, task, at, &facts, &mut value);
    value
}
