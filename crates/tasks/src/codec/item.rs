//! The encoding of one new task. The same bytes are in the log entry and in the task's body row.

use bytes::Bytes;
use z4_types::limits::{AFTER_TASKS_MAX, GROUP_NAME_BYTES_MAX, KEY_BYTES_MAX};
use z4_types::{
    ByteReader, DurationMs, MalformedBytes, Millis, Priority, RequestId, TaskId, cut, put_len, put_long_text,
    put_u32, put_u64, put_u128,
};

use crate::reads::labels::{EncodedLabels, raw_pairs};
use crate::rows::signature::MetadataBloom;
use crate::task::{DueTime, NewTask, OnDependencyFailure, OnKeyConflict, RetryPolicy, UniqueKey};

const DUE_AT: u8 = 1;
const DUE_AFTER: u8 = 2;
const MAX_ATTEMPTS: u8 = 4;
const RETRY: u8 = 8;
const TTL: u8 = 16;
const REQUEST: u8 = 32;
/// Flag: the creator of the task has not set a priority. The encoded task contains a byte for the priority
/// nevertheless.
const OPEN_PRIORITY: u8 = 64;
/// Flag: after the priority, there is a second byte with more flags.
const MORE: u8 = 128;

const GROUP: u8 = 1;
const KEY: u8 = 2;
const AFTER: u8 = 4;
const TIME_LIMIT: u8 = 8;
const KEEP_FOR: u8 = 16;
const MAX_WAIT: u8 = 32;

const FAIL: u8 = 1;
const KEEP: u8 = 2;
const REPLACE: u8 = 3;
const DEBOUNCE: u8 = 4;
const COALESCE: u8 = 5;

/// The smallest size of an encoded task in bytes: flags, priority, number of metadata pairs, and length of the
/// payload.
pub(crate) const ITEM_BYTES_MIN: usize = 10;

/// Without data labels, the encoded labels of a task stay below this size. So do all of cluster version 1.
const ORDINARY_LABELS_BYTES_MAX: usize = 24 << 10;

/// A [`UniqueKey`] that borrows its name from the encoded bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RawKey<'a> {
    /// The text of the key, 1 to `KEY_BYTES_MAX` bytes.
    pub(crate) name: &'a str,
    pub(crate) on_conflict: OnKeyConflict,
    pub(crate) window: DurationMs,
    pub(crate) max_wait: Option<DurationMs>,
}

/// The ids of the tasks that a new task must wait for. They are read from the encoded bytes without copying them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawAfter<'a> {
    /// The encoded ids of these tasks, 16 bytes each. There is at least one.
    ids: &'a [u8],
    pub(crate) on_failure: OnDependencyFailure,
}

impl<'a> RawAfter<'a> {
    /// Returns the ids that its edges have. See [`OnDependencyFailure::awaited`].
    pub(crate) fn awaited(self) -> impl Iterator<Item = TaskId> + use<'a> {
        self.ids().map(move |id| self.on_failure.awaited(id))
    }

    pub(crate) fn ids(self) -> impl ExactSizeIterator<Item = TaskId> + use<'a> {
        self.ids.as_chunks().0.iter().map(|id| TaskId(u128::from_le_bytes(*id)))
    }

    fn read(reader: &mut ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let count = reader.u32("predecessors")? as usize;
        let on_failure = read_on_failure(reader.u8("on_failure")?)?;
        if count == 0 || count > AFTER_TASKS_MAX {
            return Err(MalformedBytes("no number of predecessors"));
        }
        Ok(Self { ids: reader.bytes(count * 16, "predecessors")?, on_failure })
    }
}

/// A new task whose texts and payload are not copied: they are slices of the encoded bytes. Invariant: `metadata`
/// begins with `pairs` valid pairs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawTask<'a> {
    /// The encoded task, from which the other fields were read.
    pub(crate) raw: &'a [u8],
    pub(crate) due: DueTime,
    pub(crate) priority: Option<Priority>,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) retry: Option<RetryPolicy>,
    pub(crate) ttl: Option<DurationMs>,
    pub(crate) time_limit: Option<DurationMs>,
    pub(crate) keep: Option<DurationMs>,
    pub(crate) request: Option<RequestId>,
    /// The name of the group, 1 to 255 bytes.
    pub(crate) group: Option<&'a str>,
    pub(crate) key: Option<RawKey<'a>>,
    pub(crate) after: Option<RawAfter<'a>>,
    pairs: u32,
    metadata: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl<'a> RawTask<'a> {
    /// Reads a task from the front of `reader`.
    pub(crate) fn read(reader: &mut ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let item = Self::read_unchecked(reader)?;
        check_metadata(item.metadata, item.pairs)?;
        Ok(item)
    }

    /// Reads a task as if it had no labels, although they still count towards its size. Validating a megabyte of UTF-8
    /// takes milliseconds, and everything else takes constant time.
    pub(crate) fn read_without_labels(reader: &mut ByteReader<'a>) -> Result<Self, MalformedBytes> {
        Ok(Self { pairs: 0, ..Self::read_unchecked(reader)? })
    }

    #[inline(always)]
    fn read_unchecked(reader: &mut ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let all = reader.rest();
        let flags = reader.u8("item flags")?;
        let named = Priority(reader.u8("item priority")?);
        let more = if flags & MORE != 0 { reader.u8("item more flags")? } else { 0 };
        if more & !(GROUP | KEY | AFTER | TIME_LIMIT | KEEP_FOR | MAX_WAIT) != 0
            || (flags & MORE != 0 && more == 0)
        {
            return Err(MalformedBytes("unknown item flags"));
        }
        let priority = (flags & OPEN_PRIORITY == 0).then_some(named);
        let due = match flags & (DUE_AT | DUE_AFTER) {
            0 => DueTime::Now,
            DUE_AT => DueTime::At(Millis(reader.u64("deliver_at")?)),
            DUE_AFTER => DueTime::After(DurationMs(reader.u64("delay")?)),
            _ => return Err(MalformedBytes("both deliver_at and delay")),
        };
        let max_attempts = if flags & MAX_ATTEMPTS != 0 { Some(reader.u32("max_attempts")?) } else { None };
        let retry = if flags & RETRY != 0 { Some(read_retry(reader)?) } else { None };
        let ttl = if flags & TTL != 0 { Some(DurationMs(reader.u64("ttl")?)) } else { None };
        let request = if flags & REQUEST != 0 { Some(RequestId(reader.u128("item request")?)) } else { None };
        let group = if more & GROUP != 0 { Some(read_group(reader)?) } else { None };
        let mut span = |flag, what| (more & flag != 0).then(|| reader.u64(what).map(DurationMs)).transpose();
        let (time_limit, keep, max_wait) =
            (span(TIME_LIMIT, "time limit")?, span(KEEP_FOR, "keep")?, span(MAX_WAIT, "max wait")?);
        let key = if more & KEY != 0 { Some(RawKey::read(reader, max_wait)?) } else { None };
        let after = if more & AFTER != 0 { Some(RawAfter::read(reader)?) } else { None };
        let pairs = reader.u32("metadata pairs")?;
        let metadata = read_metadata(reader, pairs)?;
        let len = reader.u32("payload length")? as usize;
        let payload = reader.bytes(len, "payload")?;
        let raw = &all[..all.len() - reader.rest().len()];
        Ok(Self {
            raw,
            due,
            priority,
            max_attempts,
            retry,
            ttl,
            time_limit,
            keep,
            request,
            group,
            key,
            after,
            pairs,
            metadata,
            payload,
        })
    }

    /// Returns the metadata of the task as a copy.
    #[inline]
    pub(crate) fn metadata(&self) -> Vec<(String, String)> {
        if self.pairs == 0 {
            return Vec::new();
        }
        self.pairs().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Returns a copy of the metadata that is still encoded.
    #[inline]
    pub(crate) fn encoded_labels(&self) -> EncodedLabels {
        if self.pairs == 0 {
            EncodedLabels::default()
        } else {
            EncodedLabels::copy(self.metadata, self.pairs)
        }
    }

    /// Returns the metadata without copying it.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let mut reader = ByteReader::new(self.metadata);
        let mut text = move || reader.long_text("metadata").expect("checked by read");
        (0..self.pairs).map(move |_| (text(), text()))
    }

    /// Returns the type of the task, if it has one.
    pub(crate) fn task_type(&self) -> Option<&'a str> {
        self.label(z4_types::TYPE_LABEL)
    }

    /// Returns the value of a label, without decoding the other labels.
    #[inline]
    pub(crate) fn label(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.raw_pairs().find(|(other, _)| *other == name.as_bytes())?;
        std::str::from_utf8(value).ok()
    }

    /// Returns the batch that the task joins.
    #[inline]
    pub(crate) fn batch(&self) -> Option<TaskId> {
        self.label(z4_types::labels::BATCH)?.parse().ok()
    }

    /// Returns whether the metadata has this pair. It compares bytes, so it is faster than [`Self::pairs`].
    pub(crate) fn has_pair(&self, name: &str, value: &str) -> bool {
        self.raw_pairs().any(|pair| pair == (name.as_bytes(), value.as_bytes()))
    }

    /// Returns the signature of the metadata. A task without metadata gets none, which saves space.
    #[inline]
    pub(crate) fn signature(&self) -> MetadataBloom {
        if self.pairs == 0 { MetadataBloom::UNKNOWN } else { MetadataBloom::of(self.raw_pairs()) }
    }

    fn raw_pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        raw_pairs(self.metadata, self.pairs)
    }

    /// Returns when the task is first due, if it is created at `now`. A date after the year 9999 becomes the last
    /// valid one.
    pub(crate) fn deliver_at(&self, now: Millis) -> Millis {
        match self.due {
            DueTime::Now => now,
            DueTime::At(at) => at.min(Millis::MAX_NAMEABLE),
            DueTime::After(delay) => (now + delay).min(Millis::MAX_NAMEABLE),
        }
    }

    /// Returns when the task expires, if it is created at `now`. `Millis::NEVER`: it does not expire.
    pub(crate) fn ttl_at(&self, now: Millis) -> Millis {
        self.ttl.map_or(Millis::NEVER, |ttl| (now + ttl).min(Millis::MAX_NAMEABLE))
    }

    /// Returns the length of the payload in bytes. Pages, deliveries and quotas are limited by this number, so it
    /// includes labels that are larger than ordinary ones can be.
    pub(crate) fn payload_bytes(&self) -> u32 {
        let labels = if self.metadata.len() > ORDINARY_LABELS_BYTES_MAX { self.metadata.len() } else { 0 };
        u32::try_from(self.payload.len() + labels).expect("read from a u32 length")
    }

    /// Copies the task into a [`NewTask`].
    pub(crate) fn to_new_task(self) -> NewTask {
        NewTask {
            payload: Bytes::copy_from_slice(self.payload),
            metadata: self.metadata(),
            due: self.due,
            priority: self.priority,
            max_attempts: self.max_attempts,
            retry: self.retry,
            ttl: self.ttl,
            time_limit: self.time_limit,
            keep: self.keep,
            request: self.request,
            group: self.group.map(str::to_owned),
            key: self.key.map(|key| Box::new(key.to_key())),
            after: self.after.iter().flat_map(|after| after.ids()).collect(),
            on_failure: self.after.map_or_else(OnDependencyFailure::default, |after| after.on_failure),
        }
    }
}

impl<'a> RawKey<'a> {
    fn read(reader: &mut ByteReader<'a>, max_wait: Option<DurationMs>) -> Result<Self, MalformedBytes> {
        Ok(Self {
            name: read_key(reader)?,
            on_conflict: match reader.u8("on conflict")? {
                FAIL => OnKeyConflict::Fail,
                KEEP => OnKeyConflict::Keep,
                REPLACE => OnKeyConflict::Replace,
                DEBOUNCE => OnKeyConflict::Debounce,
                COALESCE => OnKeyConflict::Coalesce,
                _ => return Err(MalformedBytes("unknown on conflict")),
            },
            window: DurationMs(reader.u64("key window")?),
            max_wait,
        })
    }

    fn to_key(self) -> UniqueKey {
        UniqueKey {
            name: self.name.to_owned(),
            on_conflict: self.on_conflict,
            window: self.window,
            max_wait: self.max_wait,
        }
    }
}

/// Returns the encoded pairs of a task's metadata.
fn read_metadata<'a>(reader: &mut ByteReader<'a>, pairs: u32) -> Result<&'a [u8], MalformedBytes> {
    let before = reader.rest();
    for _ in 0..2 * u64::from(pairs) {
        let len = reader.u32("metadata")?;
        reader.bytes(len as usize, "metadata")?;
    }
    Ok(&before[..before.len() - reader.rest().len()])
}

/// Checks that all keys and values are UTF-8.
fn check_metadata(metadata: &[u8], pairs: u32) -> Result<(), MalformedBytes> {
    // Usually all bytes are ASCII, even those of the lengths. One test for that is much faster than one for each text.
    if !metadata.is_ascii() {
        let mut texts = ByteReader::new(metadata);
        for _ in 0..pairs {
            texts.long_text("metadata key")?;
            texts.long_text("metadata value")?;
        }
    }
    Ok(())
}

/// Appends the name of a task's key. A name that is too long would be cut, but such names are refused earlier.
pub(crate) fn put_key(out: &mut Vec<u8>, name: &str) {
    let name = cut(name, KEY_BYTES_MAX);
    out.push(u8::try_from(name.len()).expect("cut to 255 bytes"));
    out.extend_from_slice(name.as_bytes());
}

/// Reads the name of a task's key.
pub(crate) fn read_key<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, MalformedBytes> {
    let len = reader.u8("key length")?;
    let name = reader.text(len.into(), "key")?;
    if name.is_empty() { Err(MalformedBytes("empty key")) } else { Ok(name) }
}

/// Appends a retry policy.
pub(crate) fn put_retry(out: &mut Vec<u8>, retry: &RetryPolicy) {
    put_u64(out, retry.initial.0);
    put_u64(out, retry.cap.0);
    put_u32(out, retry.multiplier_percent);
    out.push(retry.jitter_percent);
}

/// Reads a retry policy.
pub(crate) fn read_retry(reader: &mut ByteReader<'_>) -> Result<RetryPolicy, MalformedBytes> {
    Ok(RetryPolicy {
        initial: DurationMs(reader.u64("retry initial")?),
        cap: DurationMs(reader.u64("retry cap")?),
        multiplier_percent: reader.u32("retry multiplier")?,
        jitter_percent: reader.u8("retry jitter")?,
    })
}

/// Appends the name of a group. A name that is too long would be cut, but such names are refused earlier.
pub(crate) fn put_group(out: &mut Vec<u8>, group: &str) {
    let group = cut(group, GROUP_NAME_BYTES_MAX);
    out.push(u8::try_from(group.len()).expect("cut to 255 bytes"));
    out.extend_from_slice(group.as_bytes());
}

/// Reads the name of a group.
pub(crate) fn read_group<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, MalformedBytes> {
    let len = reader.u8("group length")?;
    let group = reader.text(len.into(), "group")?;
    if group.is_empty() { Err(MalformedBytes("empty group")) } else { Ok(group) }
}

/// Appends an encoded task.
pub(crate) fn put_item(out: &mut Vec<u8>, task: &NewTask) {
    let mut flags = match task.due {
        DueTime::Now => 0,
        DueTime::At(_) => DUE_AT,
        DueTime::After(_) => DUE_AFTER,
    };
    flags |= if task.max_attempts.is_some() { MAX_ATTEMPTS } else { 0 };
    flags |= if task.retry.is_some() { RETRY } else { 0 };
    flags |= if task.ttl.is_some() { TTL } else { 0 };
    flags |= if task.request.is_some() { REQUEST } else { 0 };
    flags |= if task.priority.is_none() { OPEN_PRIORITY } else { 0 };
    let group = task.group.as_deref().filter(|group| !group.is_empty());
    // Checks refuse a key without a name. If one gets here anyway, it counts as no key.
    let key = task.key.as_deref().filter(|key| !key.name.is_empty());
    // Checks refuse a longer list. If one gets here anyway, it is cut.
    let after = &task.after[..task.after.len().min(AFTER_TASKS_MAX)];
    let spans =
        [(task.time_limit, TIME_LIMIT), (task.keep, KEEP_FOR), (key.and_then(|key| key.max_wait), MAX_WAIT)];
    let more = if group.is_some() { GROUP } else { 0 }
        | spans.iter().fold(0, |all, (span, flag)| all | span.map_or(0, |_| *flag))
        | if key.is_some() { KEY } else { 0 }
        | if after.is_empty() { 0 } else { AFTER };
    flags |= if more != 0 { MORE } else { 0 };
    out.push(flags);
    out.push(task.priority.unwrap_or_default().0);
    if more != 0 {
        out.push(more);
    }
    match task.due {
        DueTime::Now => {}
        DueTime::At(at) => put_u64(out, at.0),
        DueTime::After(delay) => put_u64(out, delay.0),
    }
    if let Some(max_attempts) = task.max_attempts {
        put_u32(out, max_attempts);
    }
    if let Some(retry) = &task.retry {
        put_retry(out, retry);
    }
    if let Some(ttl) = task.ttl {
        put_u64(out, ttl.0);
    }
    if let Some(request) = task.request {
        put_u128(out, request.0);
    }
    if let Some(group) = group {
        put_group(out, group);
    }
    spans.iter().filter_map(|(span, _)| *span).for_each(|span| put_u64(out, span.0));
    if let Some(key) = key {
        put_key(out, &key.name);
        out.push(match key.on_conflict {
            OnKeyConflict::Fail => FAIL,
            OnKeyConflict::Keep => KEEP,
            OnKeyConflict::Replace => REPLACE,
            OnKeyConflict::Debounce => DEBOUNCE,
            OnKeyConflict::Coalesce => COALESCE,
        });
        put_u64(out, key.window.0);
    }
    if !after.is_empty() {
        put_len(out, after.len());
        out.push(on_failure_byte(task.on_failure));
        after.iter().for_each(|id| put_u128(out, id.0));
    }
    put_len(out, task.metadata.len());
    for (key, value) in &task.metadata {
        put_long_text(out, key);
        put_long_text(out, value);
    }
    put_len(out, task.payload.len());
    out.extend_from_slice(&task.payload);
}

const CANCEL: u8 = 1;
const RUN: u8 = 2;
const WAIT: u8 = 3;

/// Returns the byte that stands for an `on_failure` policy.
pub(crate) fn on_failure_byte(on_failure: OnDependencyFailure) -> u8 {
    match on_failure {
        OnDependencyFailure::Cancel => CANCEL,
        OnDependencyFailure::Run => RUN,
        OnDependencyFailure::Wait => WAIT,
    }
}

/// Reads an `on_failure` policy from its byte.
pub(crate) fn read_on_failure(byte: u8) -> Result<OnDependencyFailure, MalformedBytes> {
    match byte {
        CANCEL => Ok(OnDependencyFailure::Cancel),
        RUN => Ok(OnDependencyFailure::Run),
        WAIT => Ok(OnDependencyFailure::Wait),
        _ => Err(MalformedBytes("unknown on_failure")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_must_be_utf8_but_need_not_be_ascii() {
        let read = |value: &[u8]| {
            let pair = [&[1, 0, 0, 0, b'k', value.len() as u8, 0, 0, 0], value].concat();
            read_metadata(&mut ByteReader::new(&pair), 1)
                .and_then(|metadata| check_metadata(metadata, 1))
                .is_ok()
        };
        assert!(read(b"plain") && read("zoë".as_bytes()) && read(&[b'x'; 200]));
        assert!(!read(b"zo\xc3"));
    }
}
