//! Checks the event streams and their events.

use std::collections::{BTreeMap, BTreeSet};

use super::rows;
use crate::bucket::Bucket;
use crate::rows::{ClosedStream, StreamRow, key, read_event};
use crate::{ReplicaFault, RowReader};

impl Bucket {
    /// Checks that the event stream of each queue has exactly the rows that it should have, and that the state
    /// machine's data in memory agrees with them.
    pub(super) fn check_events(&self, store: &dyn RowReader) -> Result<(), String> {
        let text = |malformed: crate::codec::MalformedBytes| ReplicaFault::from(malformed).what;
        let mut spans: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        let (mut streams, mut remains, mut surplus) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        let mut found: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        let read = |letter| rows(store, letter, self.id).map_err(|fault| fault.what);
        for (key, value) in read(b'V')? {
            let row = StreamRow::read(&value).map_err(text)?;
            streams.insert(key::read_queue(&key).map_err(text)?, row);
        }
        for (key, value) in read(b'v')? {
            let (stream, sequence) = key::read_event(&key).map_err(text)?;
            read_event(sequence, &value).map_err(text)?;
            found.entry(stream).or_default().push(sequence);
        }
        for (key, value) in read(b'w')? {
            let stream = key::read_closed_stream(&key).map_err(text)?;
            let row = ClosedStream::read(&value).map_err(text)?;
            ensure!(row.first < row.end, "closed stream {stream} has no events left");
            ensure!(spans.insert(stream, (row.first, row.end)).is_none(), "stream {stream} twice");
            remains.insert(stream, row);
        }
        ensure!(
            remains == self.streams.remains,
            "the closed streams are {remains:?} on disk and {:?} in memory",
            self.streams.remains
        );
        for (number, queue) in self.queues.iter() {
            let row = streams.remove(&number);
            let in_memory = queue.stream.as_ref().map(|stream| stream.row);
            ensure!(
                row == in_memory,
                "the stream of queue {} is {in_memory:?} in memory and {row:?} on disk",
                queue.name
            );
            ensure!(
                queue.stream.as_ref().is_none_or(|stream| !stream.changed),
                "the stream of queue {} was not written",
                queue.name
            );
            let Some(row) = row else { continue };
            ensure!(
                row.kept == queue.effective.events,
                "queue {} keeps {} events, which is not what its settings say",
                queue.name,
                row.kept
            );
            ensure!(
                (row.stream > 0) == (row.kept > 0),
                "the stream of queue {} is inconsistent: {row:?}",
                queue.name
            );
            ensure!(
                row.stream < self.meta.next_token,
                "the number of stream {} was not used yet",
                row.stream
            );
            ensure!(
                row.stream > 0 || row.first == row.next,
                "queue {} has events, but no stream",
                queue.name
            );
            if row.surplus() > 0 {
                surplus.insert(number);
            }
            if row.stream > 0 {
                ensure!(
                    spans.insert(row.stream, (row.first, row.next)).is_none(),
                    "stream {} twice",
                    row.stream
                );
            }
        }
        ensure!(streams.is_empty(), "streams without a queue: {streams:?}");
        ensure!(
            surplus == self.streams.surplus,
            "the queues with too many events are {surplus:?} instead of {:?}",
            self.streams.surplus
        );
        for (stream, (first, end)) in spans {
            let found = found.remove(&stream).unwrap_or_default();
            ensure!(
                found.iter().copied().eq(first..end),
                "stream {stream} has the events {found:?} instead of {first}..{end}"
            );
        }
        ensure!(found.is_empty(), "events without a stream: {found:?}");
        Ok(())
    }
}
