//! The labels that z4 itself gives a meaning. The labels of a task are sorted by name.

use crate::{QueueName, TYPE_LABEL};

/// The id of the batch that a task belongs to.
pub const BATCH: &str = "z4.batch";
/// For a callback: the id of its batch.
pub const CALLBACK_OF: &str = "z4.batch.id";
/// The name of the schedule that has created a task.
pub const SCHEDULE: &str = "z4.schedule";
/// The time at which the schedule should create the task, as RFC 3339 in UTC.
pub const SLOT: &str = "z4.slot";
/// The set in which the schedule was declared. It is stored in the schedule's task (ADR-0055).
pub const SET: &str = "z4.set";
/// The W3C `traceparent` of the push that has created a task.
pub const TRACE_PARENT: &str = "traceparent";
/// Its `tracestate`.
pub const TRACE_STATE: &str = "tracestate";
/// The id of the outbox row that a task was made of.
pub const OUTBOX_ROW: &str = "z4.outbox.id";
/// What the labels of a dead letter begin with.
pub const DEAD_PREFIX: &str = "z4.dead.";
/// The queue in which a dead letter first died.
pub const DEAD_QUEUE: &str = "z4.dead.queue";
/// The id that it had there.
pub const DEAD_TASK: &str = "z4.dead.task";
/// The key that it had there, or that a dead task has given up.
pub const DEAD_KEY: &str = "z4.dead.key";
/// The window of that key in milliseconds, if it has one.
pub const DEAD_KEY_WINDOW: &str = "z4.dead.key_window_ms";
/// Its last error.
pub const DEAD_ERROR: &str = "z4.dead.error";
/// How often it has moved to a dead-letter queue.
pub const DEAD_MOVES: &str = "z4.dead.moves";
/// How often it was delivered in its earlier queues.
pub const DEAD_DELIVERIES: &str = "z4.dead.deliveries";
/// The `webhook-id` of a task that has left a queue with a webhook. Unlike the labels above, it survives a send-back.
pub const DEAD_WEBHOOK_ID: &str = "z4.dead.webhook_id";
/// For the original of a task that has moved: the queue of its copy.
pub const MOVED_TO: &str = "z4.dead.moved_to";
/// What *data labels* begin with. They can be as large as a payload, and count like one.
pub const DATA_PREFIX: &str = "z4.data.";
/// The URL that a task is posted to, in place of its queue's webhook.
pub const WEBHOOK_URL: &str = "z4.webhook.url";
/// The Celery task id. Celery retries a task by pushing a new one with the same id.
pub const CELERY_ID: &str = "celery_id";

/// Returns whether z4 may add a label with this name to a task.
#[must_use]
pub fn is_added(name: &str) -> bool {
    name.starts_with(BATCH) || name.starts_with(DEAD_PREFIX) || name == OUTBOX_ROW
}

/// Returns whether the copy of a task gets this label. It is not part of the old trace or batch, it has not died, and
/// no schedule has created it.
#[must_use]
pub fn is_copied(name: &str) -> bool {
    let of_the_original = [TRACE_PARENT, TRACE_STATE, BATCH, SCHEDULE, SET, SLOT];
    !of_the_original.contains(&name) && !name.starts_with(DEAD_PREFIX)
}

/// Returns the value of a label.
#[must_use]
pub fn get<'a>(labels: &'a [(String, String)], name: &str) -> Option<&'a str> {
    labels.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

/// Adds a label, or replaces its value.
pub fn set(labels: &mut Vec<(String, String)>, name: &str, value: String) {
    match labels.binary_search_by(|(known, _)| known.as_str().cmp(name)) {
        Ok(at) => labels[at].1 = value,
        Err(at) => labels.insert(at, (name.to_owned(), value)),
    }
}

/// Returns the labels that a task has after an update has replaced `old` by `new`.
///
/// Its type stays unless `new` names another. Its batch and its origin cannot be changed.
#[must_use]
pub fn updated(old: &[(String, String)], new: &[(String, String)]) -> Vec<(String, String)> {
    let is_fixed = |name: &str| name == BATCH || name.starts_with(DEAD_PREFIX);
    let keeps_type = get(new, TYPE_LABEL).is_none();

    let mut labels: Vec<_> = new.iter().filter(|(name, _)| !is_fixed(name)).cloned().collect();
    for (name, value) in old.iter().filter(|(name, _)| is_fixed(name) || (keeps_type && name == TYPE_LABEL)) {
        set(&mut labels, name, value.clone());
    }
    labels
}

/// Returns the queue in which a dead letter first died, or `None` for other tasks.
#[must_use]
pub fn origin(labels: &[(String, String)]) -> Option<QueueName> {
    QueueName::new(get(labels, DEAD_QUEUE)?).ok()
}

/// Returns the queue that a task has moved to. A worker can forge this text.
#[deprecated = "read the label `MOVED_TO` instead"]
#[must_use]
pub fn moved_to(last_error: &str) -> Option<&str> {
    last_error.strip_prefix("moved to queue ")?.split_once(": ").map(|(queue, _)| queue)
}
