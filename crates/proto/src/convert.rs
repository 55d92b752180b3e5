//! Converts the plain values of the API to z4's own types and back: times, durations, names and ids.
//!
//! Clients and the server use the same functions, so a client refuses exactly what the server would refuse. Every error
//! names the field as it is called in the request.
//!
//! Times are rounded up to the next millisecond, because a task must not be delivered too early. Times before 1970
//! become 1970, since they are in the past anyway.
//!
//! # Not here
//! - Tasks, queues and schedules. Only the server converts those, in `z4-api`.
//!
//! Sources: google.protobuf.Timestamp and Duration, for the valid ranges.

use prost_types::{Duration as PbDuration, Timestamp};
use sha2::{Digest as _, Sha256};
use z4_types::limits::{
    CONSUMER_NAME_BYTES_MAX, LEASE_MS_DEFAULT, LEASE_MS_MAX, LEASE_MS_MIN, REQUEST_ID_BYTES_MAX,
};

use crate::{reason, v1};
use z4_types::{DurationMs, Failure, Millis, QueueName, RequestId, TaskId};

/// The first second that a Timestamp can have: 0001-01-01T00:00:00Z.
const SECONDS_MIN: i64 = -62_135_596_800;
/// The last second that a Timestamp can have: 9999-12-31T23:59:59Z.
const SECONDS_MAX: i64 = 253_402_300_799;
/// The longest protobuf Duration in seconds, about 10,000 years.
const DURATION_SECONDS_MAX: i64 = 315_576_000_000;
const NANOS_PER_MS: u64 = 1_000_000;
/// How many bytes each task counts towards the size limit of a batch, in addition to its payload and metadata. This
/// is the space that the log needs for other data of the task.
const TASK_OVERHEAD_BYTES: usize = 64;

/// Converts a Timestamp to milliseconds, rounded up. Times before 1970 become 1970.
///
/// # Errors
/// `Invalid` if the time is not within the years 0001 to 9999, or the nanoseconds are not within a second.
pub fn millis(time: Timestamp, field: &str) -> Result<Millis, Failure> {
    if !(SECONDS_MIN..=SECONDS_MAX).contains(&time.seconds) || !(0..1_000_000_000).contains(&time.nanos) {
        return Err(Failure::invalid(
            field,
            reason::TIME_OUT_OF_RANGE,
            format_args!(
                "{}s {}ns is not a time between 0001-01-01 and 9999-12-31; set a valid google.protobuf.Timestamp",
                time.seconds, time.nanos
            ),
        ));
    }
    let Ok(seconds) = u64::try_from(time.seconds) else { return Ok(Millis(0)) };
    let nanos = time.nanos.unsigned_abs();
    let rounded = Millis(seconds * 1_000 + u64::from(nanos).div_ceil(NANOS_PER_MS));
    // The last millisecond of 9999 cannot be rounded up.
    Ok(rounded.min(Millis::MAX_NAMEABLE))
}

/// Converts milliseconds to a Timestamp. Times after the year 9999 become the last millisecond of that year.
#[must_use]
pub fn timestamp(time: Millis) -> Timestamp {
    let ms = time.min(Millis::MAX_NAMEABLE).0;
    Timestamp {
        seconds: i64::try_from(ms / 1_000).expect("bounded by 9999"),
        nanos: i32::try_from(ms % 1_000 * NANOS_PER_MS).expect("below one second"),
    }
}

/// Converts a protobuf Duration, rounded up to the next millisecond.
///
/// # Errors
/// `Invalid` if it is negative or longer than 10,000 years, or if the nanoseconds are not within a second.
pub fn duration(span: PbDuration, field: &str) -> Result<DurationMs, Failure> {
    let bad = |what| Err(Failure::invalid(field, reason::DURATION_OUT_OF_RANGE, what));
    if span.seconds < 0 || span.nanos < 0 {
        return bad("a duration cannot be negative");
    }
    if span.seconds > DURATION_SECONDS_MAX || span.nanos > 999_999_999 {
        return bad(
            "not a valid google.protobuf.Duration; use at most 10,000 years, and less than 1,000,000,000 nanos",
        );
    }
    let nanos = u64::from(span.nanos.unsigned_abs());
    Ok(DurationMs(span.seconds.unsigned_abs() * 1_000 + nanos.div_ceil(NANOS_PER_MS)))
}

/// Converts a duration to a protobuf Duration. Durations that are too long for it become its maximum.
#[must_use]
pub fn pb_duration(span: DurationMs) -> PbDuration {
    PbDuration {
        seconds: i64::try_from(span.0 / 1_000).map_or(DURATION_SECONDS_MAX, |s| s.min(DURATION_SECONDS_MAX)),
        nanos: i32::try_from(span.0 % 1_000 * NANOS_PER_MS).expect("below one second"),
    }
}

/// Converts a lease duration. Unset means the default of 30 s.
///
/// # Errors
/// `Invalid` if it is not a valid duration, or not between 100 ms and 12 h.
pub fn lease_duration(span: Option<PbDuration>, field: &str) -> Result<DurationMs, Failure> {
    let Some(span) = span else { return Ok(DurationMs(LEASE_MS_DEFAULT)) };
    let span = duration(span, field)?;
    if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&span.0) {
        return Err(Failure::invalid(
            field,
            reason::LEASE_DURATION_OUT_OF_RANGE,
            format_args!("a lease can last {LEASE_MS_MIN} ms to {LEASE_MS_MAX} ms (12 h), not {span}"),
        ));
    }
    Ok(span)
}

/// Converts the lease duration that a consumer asks for. If the consumer asks for none, this returns zero, and the
/// queue's setting applies.
///
/// # Errors
/// As [`lease_duration`].
pub fn lease_wish(span: Option<PbDuration>, field: &str) -> Result<DurationMs, Failure> {
    if span.is_none() { Ok(DurationMs(0)) } else { lease_duration(span, field) }
}

/// Converts a queue name.
///
/// # Errors
/// `Invalid` for the same reasons as [`QueueName::new`].
pub fn queue_name(name: &str, field: &str) -> Result<QueueName, Failure> {
    QueueName::new(name).map_err(|why| Failure::invalid(field, reason::QUEUE_NAME_INVALID, why))
}

/// Checks the name of a consumer. It may be empty; then the server chooses one.
///
/// # Errors
/// `Invalid` if it is longer than 255 bytes or contains a control character.
pub fn consumer_name(name: &str, field: &str) -> Result<(), Failure> {
    let bad = |what: String| Err(Failure::invalid(field, reason::CONSUMER_NAME_INVALID, what));
    if name.len() > CONSUMER_NAME_BYTES_MAX {
        return bad(format!("has {} bytes; the limit is {CONSUMER_NAME_BYTES_MAX}", name.len()));
    }
    match name.chars().find(|c| c.is_control()) {
        Some(c) => {
            bad(format!("has the control character U+{:04X}; use printable characters only", c as u32))
        }
        None => Ok(()),
    }
}

/// Converts the text of a task id.
///
/// # Errors
/// `Invalid` if the text is not a task id.
pub fn task_id(text: &str, field: &str) -> Result<TaskId, Failure> {
    text.parse().map_err(|why| Failure::invalid(field, reason::TASK_ID_INVALID, why))
}

/// Converts a request id to 128 bits: 32 hexadecimal digits are read as a number, and any other text is hashed with
/// XXH3-128. An empty text means that there is none. The name of the queue is mixed in with SHA-256, so the same text
/// in two queues stands for two requests, and nobody can use up the ids of a queue from another one. Ids that differ
/// only in their lower half stay close together, which keeps their rows close.
///
/// # Errors
/// `Invalid` if it is longer than 128 bytes.
pub fn request_id(text: &str, queue: &QueueName, field: &str) -> Result<Option<RequestId>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    if text.len() > REQUEST_ID_BYTES_MAX {
        return Err(Failure::invalid(
            field,
            reason::REQUEST_ID_INVALID,
            format_args!("has {} bytes; the limit is {REQUEST_ID_BYTES_MAX}", text.len()),
        ));
    }
    // `from_str_radix` would also accept a sign.
    let hex = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    let number = if hex { u128::from_str_radix(text, 16).ok() } else { None };
    let number = number.unwrap_or_else(|| xxhash_rust::xxh3::xxh3_128(text.as_bytes()));
    let mask = Sha256::new()
        .chain_update(((number >> 64) as u64).to_le_bytes())
        .chain_update(queue.as_str())
        .finalize();
    Ok(Some(RequestId(
        u128::from_le_bytes(*mask.first_chunk().expect("SHA-256 is longer")) ^ u128::from(number as u64),
    )))
}

/// Returns how many bytes a task counts towards `BATCH_BYTES_MAX`: its payload, metadata and group, and a fixed part
/// for its row.
#[must_use]
pub fn task_bytes(task: &v1::NewTask) -> usize {
    let metadata: usize = task.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    TASK_OVERHEAD_BYTES + task.payload.len() + metadata + task.group.len() + task.r#type.len()
}

#[cfg(test)]
mod tests;
