//! A user's state machine, which runs on the machine pool and is reached through the router.

use bytes::Bytes;
use z4_machine::{
    ApplyOutcome, LogPosition, ReplicaFault, RowMachine, RowReader, RowStore, ShardTime, StreamQuery,
};

/// Counts its commands. Answers, events and stream items are the count in decimal.
pub(crate) struct Counter;

impl Counter {
    pub(crate) const KIND: &str = "counter";
}

impl RowMachine for Counter {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        _: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let count = stored_count(rows)? + 1;
        rows.put(b"count", &count.to_le_bytes());
        let answer = Bytes::from(count.to_string());
        Ok(ApplyOutcome { events: vec![answer.clone()], answer })
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(stored_count(rows)?.to_string().into())
    }

    fn stream_query(&self, _: ShardTime, _: &Bytes) -> Option<StreamQuery> {
        Some(Box::new(|rows, send| send(stored_count(rows)?.to_string().into())))
    }
}

fn stored_count(rows: &dyn RowReader) -> Result<u64, ReplicaFault> {
    Ok(rows.get(b"count")?.and_then(|row| (*row).try_into().ok()).map_or(0, u64::from_le_bytes))
}
