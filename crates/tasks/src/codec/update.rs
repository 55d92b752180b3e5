//! The encoding of commands that change single tasks.

use bytes::Bytes;
use z4_types::{
    ByteReader, DurationMs, MalformedBytes, Millis, Priority, TaskId, put_len, put_long_text, put_u64,
    put_u128,
};

use super::fields::{owned_queue, put_queue, queue_name};
use super::item::{put_key, read_key};
use super::raw;
use crate::command::{DueTime, TargetTask, TaskRef, UpdateTask};

/// The smallest size of a [`TargetTask`] in bytes: flags, and a queue name and a key of one byte each with their
/// lengths.
pub(super) const TARGET_BYTES_MIN: usize = 5;

const ETAG: u8 = 1;
const BY_KEY: u8 = 2;

const DUE_NOW: u8 = 2;
const DUE_AT: u8 = 4;
const DUE_AFTER: u8 = 8;
const PRIORITY: u8 = 16;
const PAYLOAD: u8 = 32;
const METADATA: u8 = 64;

impl super::StoredValue for TargetTask {
    fn put(&self, out: &mut Vec<u8>) {
        put_target(out, self);
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        read_target(reader)
    }
}

pub(super) fn put_target(out: &mut Vec<u8>, target: &TargetTask) {
    let etag = if target.etag.is_some() { ETAG } else { 0 };
    match &target.which {
        TaskRef::Id(id) => {
            out.push(etag);
            put_u128(out, id.0);
        }
        TaskRef::Key { queue, key } => {
            out.push(etag | BY_KEY);
            put_queue(out, queue);
            put_key(out, key);
        }
    }
    if let Some(etag) = target.etag {
        put_u64(out, etag);
    }
}

pub(super) fn read_target(reader: &mut ByteReader<'_>) -> Result<TargetTask, MalformedBytes> {
    let flags = reader.u8("target flags")?;
    if flags & !(ETAG | BY_KEY) != 0 {
        return Err(MalformedBytes("unknown target flags"));
    }
    let which = if flags & BY_KEY != 0 {
        TaskRef::Key { queue: owned_queue(queue_name(reader)?), key: read_key(reader)?.to_owned() }
    } else {
        TaskRef::Id(TaskId(reader.u128("task id")?))
    };
    let etag = if flags & ETAG != 0 { Some(reader.u64("etag")?) } else { None };
    Ok(TargetTask { which, etag })
}

pub(super) fn put_update(out: &mut Vec<u8>, update: &UpdateTask) {
    out.push(raw::UPDATE);
    put_target(out, &update.target);
    let bit = |is_some, bit| if is_some { bit } else { 0 };
    let due = match update.due {
        None => 0,
        Some(DueTime::Now) => DUE_NOW,
        Some(DueTime::At(_)) => DUE_AT,
        Some(DueTime::After(_)) => DUE_AFTER,
    };
    out.push(
        due | bit(update.priority.is_some(), PRIORITY)
            | bit(update.payload.is_some(), PAYLOAD)
            | bit(update.metadata.is_some(), METADATA),
    );
    match update.due {
        None | Some(DueTime::Now) => {}
        Some(DueTime::At(at)) => put_u64(out, at.0),
        Some(DueTime::After(delay)) => put_u64(out, delay.0),
    }
    if let Some(priority) = update.priority {
        out.push(priority.0);
    }
    if let Some(payload) = &update.payload {
        put_len(out, payload.len());
        out.extend_from_slice(payload);
    }
    if let Some(metadata) = &update.metadata {
        put_len(out, metadata.len());
        for (key, value) in metadata {
            put_long_text(out, key);
            put_long_text(out, value);
        }
    }
}

pub(super) fn read_update(mut reader: ByteReader<'_>) -> Result<UpdateTask, MalformedBytes> {
    let target = read_target(&mut reader)?;
    let flags = reader.u8("update flags")?;
    let has = |bit| flags & bit != 0;
    if flags & !(DUE_NOW | DUE_AT | DUE_AFTER | PRIORITY | PAYLOAD | METADATA) != 0 {
        return Err(MalformedBytes("unknown update flags"));
    }
    let due = match flags & (DUE_NOW | DUE_AT | DUE_AFTER) {
        0 => None,
        DUE_NOW => Some(DueTime::Now),
        DUE_AT => Some(DueTime::At(Millis(reader.u64("deliver_at")?))),
        DUE_AFTER => Some(DueTime::After(DurationMs(reader.u64("delay")?))),
        _ => return Err(MalformedBytes("an update is due twice")),
    };
    let priority = if has(PRIORITY) { Some(Priority(reader.u8("priority")?)) } else { None };
    let payload = if has(PAYLOAD) {
        let len = reader.u32("payload length")? as usize;
        Some(Bytes::copy_from_slice(reader.bytes(len, "payload")?))
    } else {
        None
    };
    let metadata = if has(METADATA) { Some(read_pairs(&mut reader)?) } else { None };
    reader.end("bytes behind an update")?;
    Ok(UpdateTask { target, due, priority, payload, metadata })
}

fn read_pairs(reader: &mut ByteReader<'_>) -> Result<Vec<(String, String)>, MalformedBytes> {
    let count = reader.u32("metadata pairs")? as usize;
    // Each pair takes at least eight bytes. So a damaged count cannot make us allocate a lot of memory.
    if count > reader.rest().len() / 8 {
        return Err(MalformedBytes("pair count exceeds its bytes"));
    }
    let mut pair = || Ok((reader.long_text("key")?.to_owned(), reader.long_text("value")?.to_owned()));
    (0..count).map(|_| pair()).collect()
}
