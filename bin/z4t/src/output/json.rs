//! Tasks as JSON: what `consume`, `task get` and `task list` print.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Serialize;
use serde_json::Value;
use z4_client::{AttemptOutcome, Millis, ReadFreshness, StoredAttempt, StoredTask, Task};

use crate::settings::retry_json;
use crate::time::{format_exact, format_time};

/// A payload as JSON: as text if it is UTF-8, otherwise as base 64 in a field with another name.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Payload {
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    payload_hidden: bool,
}

impl Payload {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self { payload: Some(text.to_owned()), ..Self::default() },
            Err(_) => Self { payload_base64: Some(base64(bytes)), ..Self::default() },
        }
    }

    /// Returns a payload that the server may have left out. Then there is no field for it, so that no script takes it
    /// for an empty one.
    pub(crate) fn unless_hidden(bytes: &[u8], is_hidden: bool) -> Self {
        if is_hidden { Self { payload_hidden: true, ..Self::default() } } else { Self::new(bytes) }
    }
}

/// The result of a finished task as JSON: as text if it is UTF-8, otherwise as base 64 in a field with another name.
#[derive(Debug, Serialize)]
pub(crate) struct TaskResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result_base64: Option<String>,
}

impl TaskResult {
    pub(crate) fn new(bytes: Option<&[u8]>) -> Self {
        let Payload { payload, payload_base64, .. } = bytes.map(Payload::new).unwrap_or_default();
        Self { result: payload, result_base64: payload_base64 }
    }
}

/// A task that was delivered to this consumer, as JSON.
#[derive(Debug, Serialize)]
pub(crate) struct DeliveryJson<'a> {
    id: String,
    queue: &'a str,
    #[serde(flatten)]
    payload: Payload,
    deliver_at: String,
    deliveries: u32,
    failures: u32,
    token: u64,
    priority: u8,
    created_at: String,
    lease_until: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    group: Option<&'a str>,
    metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_last_attempt: bool,
}

impl<'a> DeliveryJson<'a> {
    pub(crate) fn new(task: &'a Task) -> Self {
        Self {
            id: task.id.to_string(),
            queue: &task.queue,
            payload: Payload::new(&task.payload),
            deliver_at: format_time(task.deliver_at),
            deliveries: task.deliveries,
            failures: task.failures,
            token: task.token.0,
            priority: task.priority,
            created_at: format_time(task.created_at),
            lease_until: format_time(task.lease_until),
            key: task.key.as_deref(),
            group: task.group.as_deref(),
            metadata: task.stored_metadata(),
            r#type: task.task_type.as_deref(),
            is_last_attempt: task.is_last_attempt,
        }
    }
}

/// A stored task as JSON.
#[derive(Debug, Serialize)]
pub(crate) struct TaskJson<'a> {
    id: String,
    queue: &'a str,
    state: &'static str,
    #[serde(flatten)]
    payload: Payload,
    priority: u8,
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    after: Vec<String>,
    /// How many of the tasks in `after` have not ended yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    blockers: Option<u32>,
    deliver_at: String,
    created_at: String,
    expire_at: Option<String>,
    deliveries: u32,
    failures: u32,
    max_attempts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    interruptions: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_limit: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep: Option<String>,
    next_try: Option<String>,
    lease_until: Option<String>,
    consumer: Option<&'a str>,
    token: Option<u64>,
    last_error: Option<&'a str>,
    progress: Option<&'a str>,
    ended_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_since: Option<String>,
    #[serde(flatten)]
    result: TaskResult,
    group: Option<&'a str>,
    etag: &'a str,
    metadata: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    freshness: Option<FreshnessJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_time_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result_bytes: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    attempts: Vec<AttemptJson<'a>>,
}

/// An attempt of a stored task as JSON.
#[derive(Debug, Serialize)]
struct AttemptJson<'a> {
    number: u32,
    outcome: &'static str,
    started_at: Option<String>,
    duration_seconds: Option<f64>,
    consumer: &'a str,
    error: Option<&'a str>,
    stack_trace: Option<&'a str>,
    log: Option<&'a str>,
}

impl<'a> AttemptJson<'a> {
    fn new(attempt: &'a StoredAttempt) -> Self {
        Self {
            number: attempt.number,
            outcome: outcome(attempt),
            started_at: attempt.started_at.map(format_time),
            duration_seconds: attempt.duration.map(|span| span.as_secs_f64()),
            consumer: &attempt.consumer,
            error: attempt.error.as_deref(),
            stack_trace: attempt.stack_trace.as_deref(),
            log: attempt.log.as_deref(),
        }
    }
}

/// Returns how an attempt has ended, in one word.
pub(crate) fn outcome(attempt: &StoredAttempt) -> &'static str {
    match attempt.outcome {
        AttemptOutcome::Running => "running",
        AttemptOutcome::Succeeded => "succeeded",
        AttemptOutcome::Failed => "failed",
        AttemptOutcome::Interrupted => "interrupted",
        AttemptOutcome::Unspecified => "unknown",
    }
}

/// How fresh the answer to a `--stale` request is, as JSON.
#[derive(Debug, Serialize)]
struct FreshnessJson<'a> {
    host: &'a str,
    applied: u64,
    time: Option<String>,
}

impl<'a> TaskJson<'a> {
    pub(crate) fn new(task: &'a StoredTask, freshness: Option<&'a ReadFreshness>) -> Self {
        let time = |at: Option<Millis>| at.map(format_time);
        Self {
            id: task.id.to_string(),
            queue: &task.queue,
            state: task.state.name(),
            payload: Payload::unless_hidden(&task.payload, task.payload_hidden),
            priority: task.priority,
            key: task.key.as_deref(),
            after: task.after.iter().map(ToString::to_string).collect(),
            blockers: (task.blockers > 0).then_some(task.blockers),
            deliver_at: format_time(task.deliver_at),
            created_at: format_time(task.created_at),
            expire_at: time(task.expire_at),
            deliveries: task.deliveries,
            failures: task.failures,
            max_attempts: task.max_attempts,
            retry: task.retry.and_then(retry_json),
            interruptions: (task.interruptions > 0).then_some(task.interruptions),
            time_limit: task.time_limit.map(format_exact),
            keep: task.keep.map(format_exact),
            next_try: time(task.next_try),
            lease_until: time(task.lease_until),
            consumer: task.consumer.as_deref(),
            token: task.token.map(|token| token.0),
            last_error: task.last_error.as_deref(),
            progress: task.progress.as_deref(),
            ended_at: time(task.ended_at),
            dead_since: time(task.dead_since),
            result: TaskResult::new(task.result.as_deref()),
            group: task.group.as_deref(),
            etag: &task.etag,
            r#type: task.task_type.as_deref(),
            started_at: time(task.started_at),
            run_time_seconds: task.run_time.map(|span| span.as_secs_f64()),
            cause: task.cause.as_deref(),
            result_bytes: (task.result_bytes > 0).then_some(task.result_bytes),
            attempts: task.attempts.iter().map(AttemptJson::new).collect(),
            metadata: &task.metadata,
            freshness: freshness.map(|freshness| FreshnessJson {
                host: &freshness.host,
                applied: freshness.applied,
                time: time(freshness.time),
            }),
        }
    }
}

/// Returns bytes in base 64 (RFC 4648 §4), padded.
pub(crate) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_text_or_base_64_under_another_name() {
        let text = |bytes: &[u8]| serde_json::to_string(&Payload::new(bytes)).expect("JSON");
        assert_eq!(text("ü\n".as_bytes()), r#"{"payload":"ü\n"}"#);
        assert_eq!(text(&[0xff]), r#"{"payload_base64":"/w=="}"#);
    }
}
