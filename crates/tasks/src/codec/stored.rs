//! The bytes of hand-overs and batches, in commands and in rows (`docs/FORMATS.md`, "Hand-overs and batches").
//!
//! These are small or rare, so they are decoded into owned values, field by field. A row begins with a version.

use std::collections::BTreeMap;

use z4_types::{
    BucketId, ByteReader, DurationMs, MalformedBytes, Millis, QueueName, RequestId, TaskId, put_len,
    put_long_text,
};

use super::fields::{owned_queue, put_queue, queue_name, read_bucket, read_flag, read_list};
use super::{RawTask, put_item};
use crate::command::{EraseTasks, ErasureTarget};
use crate::task::{CreatePrecondition, FollowUp, NewTask};
use crate::workflow::batch::{Batch, BatchCommand, BatchCounts, BucketBatchState, OpenBatch};
use crate::workflow::hand_over::{
    HandOverOffer, HandOverReceipt, HandOverSource, HandOverWithdrawal, OutgoingContent, OutgoingRow,
    SourceRowId,
};
use crate::workflow::requeue::{RequeueCommand, RequeueJob, RequeueRequest, RequeueState};
use crate::{ReplicaFault, RowReader, RowStore};

const ROW_VERSION: u8 = 1;

/// A value that can be a field of a command, or a row.
pub(crate) trait StoredValue: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes>;

    /// Reads a value that takes all remaining bytes.
    fn read_all(mut reader: ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let value = Self::read(&mut reader)?;
        reader.end("bytes behind a value").map(|()| value)
    }

    fn to_row(&self) -> Vec<u8> {
        let mut value = vec![ROW_VERSION];
        self.put(&mut value);
        value
    }

    fn from_row(value: &[u8]) -> Result<Self, MalformedBytes> {
        Self::read_all(ByteReader::new(
            value.strip_prefix(&[ROW_VERSION]).ok_or(MalformedBytes("unknown row version"))?,
        ))
    }

    fn save(&self, store: &mut dyn RowStore, key: &[u8]) {
        store.put(key, &self.to_row());
    }

    fn load(store: &dyn RowReader, key: &[u8]) -> Result<Option<Self>, ReplicaFault> {
        Ok(store.get(key)?.map(|value| Self::from_row(&value)).transpose()?)
    }

    /// Returns a row and deletes it.
    fn take(store: &mut dyn RowStore, key: &[u8]) -> Result<Option<Self>, ReplicaFault> {
        Ok(Self::load(store, key)?.inspect(|_| store.delete(key)))
    }

    /// Returns the first `limit` rows of a range, with their keys.
    fn scan(
        store: &dyn RowReader,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Self)>, ReplicaFault> {
        let mut rows = Vec::new();
        if limit > 0 && from < to {
            store.scan(from, Some(to), &mut |key, value| {
                rows.push(Self::from_row(value).map(|value| (key.to_vec(), value)));
                rows.len() < limit
            })?;
        }
        Ok(rows.into_iter().collect::<Result<_, _>>()?)
    }
}

/// Implements [`StoredValue`] by an expression for each direction.
macro_rules! plain {
    ($($type:ty: |$value:ident, $out:ident| $put:expr, |$reader:ident| $read:expr;)*) => {$(
        impl StoredValue for $type {
            fn put(&self, $out: &mut Vec<u8>) {
                let $value = self;
                $put
            }

            fn read($reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
                $read
            }
        }
    )*};
}

/// Implements [`StoredValue`] for structs: their fields, in this order.
macro_rules! structs {
    ($($type:ty { $($field:ident),* })*) => {$(
        plain! {
            $type: |value, out| { $(value.$field.put(out);)* }, |reader| Ok(Self { $($field: StoredValue::read(reader)?),* });
        }
    )*};
}

/// Implements [`StoredValue`] for enums: the number of the variant, and its fields.
macro_rules! enums {
    ($($type:ty { $($number:literal $variant:ident $(($inner:ident))? $({ $($field:ident),* })?,)* })*) => {$(
        plain! {
            $type: |value, out| match value {
                $(Self::$variant $(($inner))? $({ $($field),* })? => {
                    out.push($number);
                    $($inner.put(out);)?
                    $($($field.put(out);)*)?
                })*
            }, |reader| match reader.u8("variant")? {
                $($number => {
                    $(let $inner = StoredValue::read(reader)?;)?
                    Ok(Self::$variant $(($inner))? $({ $($field: StoredValue::read(reader)?),* })?)
                })*
                _ => Err(MalformedBytes("unknown variant")),
            };
        }
    )*};
}

structs! {
    FollowUp { queue, task }
    SourceRowId { number, tag }
    HandOverOffer { source, version, queue, rows }
    HandOverWithdrawal { source, version, queue, rows, request }
    HandOverReceipt { version, rows }
    OutgoingRow { to, since, content }
    OpenBatch { queue, request, description, on_success, on_end, tasks, is_closed }
    BatchCounts { open, succeeded, dead, cancelled }
    CreatePrecondition { etag, request_window }
    EraseTasks { queue, targets, next_event }
    RequeueRequest { to, per_second, user }
    RequeueJob { id, order, before, total, moved, state }
}

enums! {
    HandOverSource {
        1 Bucket(bucket),
        2 Outbox(id),
    }
    OutgoingContent {
        1 New(task),
        2 DeadLetter(task),
        3 SentBack(task),
    }
    BatchCommand {
        1 Join(queue),
        2 Close,
        3 Cancel,
        4 Retry,
        5 Ended { revision, counts },
        6 Archive,
        7 OpenPart(bucket),
        8 Sweep { bucket, number, cancels },
        9 DropPart(bucket),
        10 Seal { bucket, revision },
        11 Reopen,
        12 Unseal { bucket, number },
    }
    ErasureTarget {
        1 Task(id),
        2 Outgoing(row),
        3 SuccessCallback(batch),
        4 EndCallback(batch),
    }
    RequeueState {
        1 Running,
        2 Done,
        3 Cancelled,
        4 Failed(why),
    }
    RequeueCommand {
        1 Start(order),
        2 Send { id, tasks },
        3 End { id, state },
    }
}

plain! {
    (): |_value, _out| {}, |_reader| Ok(());
    bool: |value, out| out.push((*value).into()), |reader| read_flag(reader, "flag");
    u64: |value, out| out.extend(value.to_le_bytes()), |reader| reader.u64("number");
    u128: |value, out| out.extend(value.to_le_bytes()), |reader| reader.u128("id");
    Millis: |value, out| value.0.put(out), |reader| reader.u64("time").map(Self);
    DurationMs: |value, out| value.0.put(out), |reader| reader.u64("span").map(Self);
    BTreeMap<String, String>: |value, out| Vec::from_iter(value.clone()).put(out),
        |reader| read_list(reader, <(String, String)>::read);
    TaskId: |value, out| value.0.put(out), |reader| reader.u128("task id").map(Self);
    RequestId: |value, out| value.0.put(out), |reader| reader.u128("request").map(Self);
    String: |value, out| put_long_text(out, value), |reader| reader.long_text("text").map(str::to_owned);
    QueueName: |value, out| put_queue(out, value), |reader| queue_name(reader).map(owned_queue);
    NewTask: |value, out| put_item(out, value), |reader| RawTask::read(reader).map(RawTask::to_new_task);
    Box<NewTask>: |value, out| put_item(out, value), |reader| NewTask::read(reader).map(Self::new);
    BucketId: |value, out| out.extend(value.number().to_le_bytes()), |reader| read_bucket(reader);
}

/// Only a reopened batch has the last field, so other rows are as in cluster version 2.
impl StoredValue for Batch {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.description.put(out);
        self.queues.put(out);
        self.is_closed.put(out);
        self.is_cancelled.put(out);
        self.has_ended.put(out);
        self.sweeps.put(out);
        self.finished.put(out);
        if self.reopenings > 0 {
            self.reopenings.put(out);
        }
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        Ok(Self {
            id: StoredValue::read(reader)?,
            description: StoredValue::read(reader)?,
            queues: StoredValue::read(reader)?,
            is_closed: StoredValue::read(reader)?,
            is_cancelled: StoredValue::read(reader)?,
            has_ended: StoredValue::read(reader)?,
            sweeps: StoredValue::read(reader)?,
            finished: StoredValue::read(reader)?,
            reopenings: if reader.rest().is_empty() { 0 } else { StoredValue::read(reader)? },
        })
    }
}

/// Only a part that was ever sealed or reopened has the last fields, so other rows are as in cluster version 2.
impl StoredValue for BucketBatchState {
    fn put(&self, out: &mut Vec<u8>) {
        self.counts.put(out);
        self.revision.put(out);
        self.sweep.put(out);
        self.sweep_from.put(out);
        self.is_cancelled.put(out);
        if self.is_sealed || self.reopening > 0 {
            self.is_sealed.put(out);
        }
        if self.reopening > 0 {
            self.reopening.put(out);
        }
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        Ok(Self {
            counts: StoredValue::read(reader)?,
            revision: StoredValue::read(reader)?,
            sweep: StoredValue::read(reader)?,
            sweep_from: StoredValue::read(reader)?,
            is_cancelled: StoredValue::read(reader)?,
            is_sealed: !reader.rest().is_empty() && bool::read(reader)?,
            reopening: if reader.rest().is_empty() { 0 } else { StoredValue::read(reader)? },
        })
    }
}

impl<T: StoredValue> StoredValue for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

impl<T: StoredValue> StoredValue for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_len(out, self.len());
        self.iter().for_each(|value| value.put(out));
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        read_list(reader, T::read)
    }
}

impl<A: StoredValue, B: StoredValue> StoredValue for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        Ok((A::read(reader)?, B::read(reader)?))
    }
}
