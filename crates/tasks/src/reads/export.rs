//! Tasks as lines of JSON, with everything that is needed to import them again (`docs/FORMATS.md`, "Recovery").

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use z4_types::limits::{PROGRESS_BYTES_MAX, REASON_BYTES_MAX, RESULT_BYTES_MAX};
use z4_types::{
    BucketId, ClusterVersion, DurationMs, Millis, Priority, QueueName, SubMillisPolicy, TaskId, TaskState,
    cut,
};

use super::{TaskInfo, describe, queue_number, result, state_row, time_and_floor};
use crate::command::{
    DueTime, ExportedState, FollowUp, NewTask, OnDependencyFailure, RetryPolicy, UniqueKey,
};
use crate::rows::{State, key, read_time, read_unlabelled_body};
use crate::workflow::dependencies::blockers_of;
use crate::workflow::hand_over::{OutgoingContent, OutgoingRow};
use crate::workflow::outgoing::row_of_move;
use crate::workflow::unique_keys::holder;
use crate::{ReplicaFault, RowReader};

/// A page ends with this many tasks, or when their bodies have this many bytes.
const PAGE_TASKS: usize = 1_000;
const PAGE_BYTES: usize = 256 << 10;
/// A greater counter in an id would leave its bucket too few. In 0.1.0, an import could raise the counter of a bucket
/// to 2^47, and the tasks that came after that must fit too.
const COUNTER_MAX: u64 = 3 << 46;

/// A task as it is exported. Times are in RFC 3339, and durations in milliseconds. Bytes that are not text are in
/// base64.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExportedTask {
    /// The id, which contains the time of its creation.
    pub id: String,
    /// The name of its queue.
    pub queue: String,
    pub(crate) state: String,
    pub(crate) payload: Option<String>,
    pub(crate) payload_base64: Option<String>,
    pub(crate) metadata: BTreeMap<String, String>,
    pub(crate) deliver_at: Option<String>,
    pub(crate) next_try: Option<String>,
    pub(crate) expires_at: Option<String>,
    pub(crate) ended_at: Option<String>,
    pub(crate) priority: Option<Priority>,
    pub(crate) group: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) key_window_ms: Option<DurationMs>,
    /// The ids of the tasks that it still waits for.
    pub after: Vec<String>,
    /// Its whole `after`, if that also has finished tasks, whose results it may read. Needs cluster version 3.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) all_after: Vec<String>,
    pub(crate) runs_after_failure: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) waits_for_retry: bool,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) retry: Option<RetryPolicy>,
    pub(crate) time_limit_ms: Option<DurationMs>,
    pub(crate) keep_ms: Option<DurationMs>,
    pub(crate) deliveries: u32,
    pub(crate) failures: u32,
    pub(crate) last_error: Option<String>,
    pub(crate) progress: Option<String>,
    pub(crate) result_base64: Option<String>,
    /// Whether it is dead, and on its way to the dead-letter queue. Needs cluster version 3.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) moves_to_dead_letter_queue: bool,
    /// The queue to which it was sent back or requeued, if it has not arrived yet. Needs cluster version 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sent_to: Option<String>,
    /// For a pending follow-up: its hashed request id, in hex. Follow-ups with the same value become one task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_hash: Option<String>,
}

/// Returns the tasks of a queue that follow `after`, in the order of their ids. At the end it returns none.
/// Recent tasks are left out, because nobody has asked to keep them.
///
/// # Errors
/// If storage fails.
pub fn export(
    store: &dyn RowReader,
    queue: &QueueName,
    mut after: Option<TaskId>,
) -> Result<Vec<ExportedTask>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(Vec::new()) };

    // An empty page would look like the end. The number of recent tasks limits this loop.
    loop {
        let (lines, last) = page(store, queue, number, after)?;
        if !lines.is_empty() || last.is_none() {
            return Ok(lines);
        }
        after = last;
    }
}

/// Reads a page of tasks. Returns the lines of those that are exported, and the last task that was read.
fn page(
    store: &dyn RowReader,
    queue: &QueueName,
    number: u32,
    after: Option<TaskId>,
) -> Result<(Vec<ExportedTask>, Option<TaskId>), ReplicaFault> {
    let first = |number| key::body(TaskId::new(Millis(0), number, 0));
    let from = after.filter(|id| id.queue() == number).map_or(first(number), key::body);
    let (mut rows, mut bytes, now) = (Vec::new(), 0, time_and_floor(store, BucketId::of(queue))?);
    store.scan(&[&from[..], &[0]].concat(), Some(&first(number + 1)), &mut |key, body| {
        rows.push((key::read_by_queue(key, 1), body.to_vec()));
        bytes += body.len();
        rows.len() < PAGE_TASKS && bytes < PAGE_BYTES
    })?;
    let (mut lines, mut texts) = (Vec::new(), 0);
    let mut last = None;
    for (id, body) in rows {
        let id = id?;
        let state = state_row(store, id)?;
        last = Some(id);
        if let Some(row) = &state
            && State::read(id, row)?.0.history.recent_row.is_some()
        {
            continue;
        }

        let task = describe(id, queue, &body, state.as_deref(), now)?;
        texts += state.map_or(0, |state| state.len()) + task.result_bytes.unwrap_or(0) as usize;
        lines.push(ExportedTask::of(store, task, &body)?);
        if texts >= PAGE_BYTES {
            break;
        }
    }
    Ok((lines, last))
}

/// Returns the first of these tasks, as many as fit a page. `None` stands for one that no longer exists.
///
/// # Errors
/// If storage fails.
pub fn export_by_id(
    store: &dyn RowReader,
    ids: &[TaskId],
) -> Result<Vec<Option<ExportedTask>>, ReplicaFault> {
    let mut lines = Vec::new();
    let mut bytes = 0;
    for &id in ids.iter().take(PAGE_TASKS) {
        let (Some(task), Some(body)) = (super::get(store, id)?, store.get(&key::body(id))?) else {
            lines.push(None);
            continue;
        };

        bytes += task.weight() + task.result_bytes.unwrap_or(0) as usize;
        lines.push(Some(ExportedTask::of(store, task, &body)?));
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(lines)
}

/// Returns whether the row with this key is needed to export the tasks and the setup of a queue of `bucket`.
#[must_use]
pub fn is_exported_row(key: &[u8], bucket: BucketId) -> bool {
    key == key::MOVE
        || key == key::TIME
        || key == key::POLICIES
        || key::read_bucket(key) == Ok(bucket) && key::LETTERS.contains(&key[0])
}

impl ExportedTask {
    fn of(store: &dyn RowReader, task: TaskInfo, body: &[u8]) -> Result<Self, ReplicaFault> {
        let time = Millis::rfc3339_with_millis;
        let text = as_text(&task.payload);
        let after = if task.blockers > 0 { blockers_of(store, task.id)? } else { Vec::new() };
        let has_done_dependencies = !task.state.is_finished()
            && task.after.len() > after.len()
            && version(store)? >= ClusterVersion::THIRD;
        let has_dependencies = has_done_dependencies || !after.is_empty();
        let all_after = if has_done_dependencies { &task.after[..] } else { &[] };
        let all_after = all_after.iter().map(TaskId::to_string).collect();

        let key_window_ms = key_window(store, &task, body)?;
        let result = if task.result_bytes.is_some() { result(store, task.id)? } else { None };
        let may_be_moving = task.state == TaskState::Dead && version(store)? >= ClusterVersion::THIRD;
        let outgoing = if may_be_moving { row_of_move(store, task.id)? } else { None };
        let is_dead_letter = |row: &OutgoingRow| matches!(row.content, OutgoingContent::DeadLetter(_));
        Ok(Self {
            moves_to_dead_letter_queue: outgoing.as_ref().is_some_and(is_dead_letter),
            sent_to: outgoing.filter(|row| !is_dead_letter(row)).map(|row| row.to.to_string()),
            request_hash: None,
            id: task.id.to_string(),
            queue: task.queue.to_string(),
            state: task.state.name().to_owned(),
            payload: text.map(str::to_owned),
            payload_base64: text.is_none().then(|| BASE64_STANDARD.encode(&task.payload)),
            deliver_at: Some(time(task.deliver_at)),
            next_try: task.next_try().map(time),
            expires_at: task.expires_at.filter(|_| task.ended_at.is_none()).map(time),
            ended_at: task.ended_at.map(time),
            metadata: task.metadata.into_iter().collect(),
            priority: Some(task.priority),
            group: task.group,
            key: task.key,
            key_window_ms,
            runs_after_failure: has_dependencies && task.on_failure == OnDependencyFailure::Run,
            waits_for_retry: has_dependencies && task.on_failure == OnDependencyFailure::Wait,
            all_after,
            after: after.iter().map(TaskId::to_string).collect(),
            max_attempts: Some(task.max_attempts),
            retry: Some(task.retry),
            time_limit_ms: task.time_limit,
            keep_ms: task.keep,
            deliveries: task.deliveries,
            failures: task.failures,
            last_error: task.last_error,
            progress: task.progress,
            result_base64: result.map(|result| BASE64_STANDARD.encode(result)),
        })
    }

    /// Describes a follow-up as the waiting task `id`.
    pub(super) fn of_follow_up(id: TaskId, FollowUp { queue, task }: &FollowUp) -> Self {
        let time = Millis::rfc3339_with_millis;
        let text = as_text(&task.payload);
        Self {
            id: id.to_string(),
            queue: queue.to_string(),
            state: TaskState::Waiting.name().to_owned(),
            payload: text.map(str::to_owned),
            payload_base64: text.is_none().then(|| BASE64_STANDARD.encode(&task.payload)),
            metadata: task.metadata.iter().cloned().collect(),
            deliver_at: match task.due {
                DueTime::Now => None,
                DueTime::At(at) => Some(time(at)),
                DueTime::After(delay) => Some(time(id.created_at() + delay)),
            },
            // Only a fixed date gives a follow-up its place in the queue. Otherwise, its arrival does.
            next_try: if let DueTime::At(at) = task.due { Some(time(at)) } else { None },
            expires_at: task.ttl.map(|ttl| time(id.created_at() + ttl)),
            priority: task.priority,
            group: task.group.clone(),
            key: task.key.as_ref().map(|key| key.name.clone()),
            key_window_ms: task.key.as_ref().map(|key| key.window),
            max_attempts: task.max_attempts,
            retry: task.retry,
            time_limit_ms: task.time_limit,
            keep_ms: task.keep,
            request_hash: task.request.map(|request| format!("{:032x}", request.0)),
            ..Self::default()
        }
    }

    /// Checks the line, and converts it for an [`ImportTasks`](crate::command::ImportTasks) at the wall time `now`.
    ///
    /// # Errors
    /// A text that names the wrong field.
    pub fn into_task(self, now: Millis) -> Result<(NewTask, ExportedState), String> {
        let read_id = |text: &String| {
            text.parse::<TaskId>().map_err(|_| format!("{:?} is not the id of a task", cut(text, 60)))
        };
        let time = |name, text: Option<String>| {
            text.map(|text| {
                Millis::from_rfc3339(&text, SubMillisPolicy::RoundUp)
                    .map_err(|_| format!("`{name}` is not a time in RFC 3339"))
            })
            .transpose()
        };
        let bytes = |name, text: Option<String>| {
            text.map(|text| BASE64_STANDARD.decode(text).map_err(|_| format!("`{name}` is not base64")))
                .transpose()
        };
        let id = read_id(&self.id)?;
        if id.created_at() > now + DurationMs::from_secs(3_600) || !(1..COUNTER_MAX).contains(&id.counter()) {
            return Err("this `id` has a timestamp in the future; check the clocks".into());
        }
        let state = TaskState::ALL
            .into_iter()
            .find(|state| state.name() == self.state)
            .ok_or("`state` is not a valid task state")?;
        // Such a task counts as dead only while it moves. An import must not reach beyond its own queue, so the task
        // waits there again.
        let state =
            if state == TaskState::Dead && self.sent_to.is_some() { TaskState::Waiting } else { state };
        let deliver_at = time("deliver_at", self.deliver_at)?.unwrap_or(id.created_at());

        // The import ends a finished task anew. A whole new window would keep its key from the task that has it now.
        let ended_at = time("ended_at", self.ended_at)?;
        let passed = ended_at.filter(|_| state.is_finished()).map_or(0, |at| now.0.saturating_sub(at.0));
        let window = DurationMs(self.key_window_ms.unwrap_or_default().0.saturating_sub(passed));

        // Only `after` says what the task waits for. `all_after` adds the finished tasks, and the original order.
        let mut after = self.after.iter().map(read_id).collect::<Result<Vec<_>, _>>()?;
        let all_after = self.all_after.iter().map(read_id).collect::<Result<Vec<_>, _>>()?;
        let [pending, all] = [&after, &all_after].map(|ids| BTreeSet::from_iter(ids.iter().copied()));
        let mut done_dependencies = BTreeSet::new();
        if pending.is_subset(&all) {
            done_dependencies = &all - &pending;
            after = all_after;
        }

        let task = NewTask {
            payload: bytes("payload_base64", self.payload_base64)?
                .or(self.payload.map(String::into_bytes))
                .unwrap_or_default()
                .into(),
            metadata: self.metadata.into_iter().collect(),
            due: if deliver_at == id.created_at() { DueTime::Now } else { DueTime::At(deliver_at) },
            priority: self.priority,
            max_attempts: self.max_attempts,
            retry: self.retry,
            ttl: time("expires_at", self.expires_at)?.map(|at| at.since(id.created_at()).max(DurationMs(1))),
            time_limit: self.time_limit_ms,
            keep: self.keep_ms,
            request: None,
            group: self.group,
            key: self.key.map(|name| Box::new(UniqueKey { name, window, ..UniqueKey::default() })),
            after,
            on_failure: match (self.runs_after_failure, self.waits_for_retry) {
                (true, _) => OnDependencyFailure::Run,
                (false, true) => OnDependencyFailure::Wait,
                (false, false) => OnDependencyFailure::Cancel,
            },
        };
        task.check().map_err(|invalid| format!("`{}` {}", invalid.field, invalid.problem))?;
        let result = bytes("result_base64", self.result_base64)?.filter(|_| state == TaskState::Done);
        if result.as_ref().is_some_and(|result| result.len() > RESULT_BYTES_MAX) {
            return Err(format!("`result_base64` has more than {RESULT_BYTES_MAX} bytes"));
        }

        // A follow-up arrives only now, so it must not overtake those that had arrived before it was exported.
        let first_due = if id.queue() == TaskId::PENDING_QUEUE { deliver_at.max(now) } else { deliver_at };
        let at = ended_at.or(time("next_try", self.next_try)?).unwrap_or(first_due);
        // A task can be sent back before its date.
        let at = if self.sent_to.is_some() { at.max(deliver_at) } else { at };
        let short = |text: Option<String>, max| cut(&text.unwrap_or_default(), max).to_owned();
        let (last_error, progress) =
            (short(self.last_error, REASON_BYTES_MAX), short(self.progress, PROGRESS_BYTES_MAX));
        Ok((
            task,
            ExportedState {
                id,
                state,
                at,
                // Each failure was a delivery, even if a handwritten line does not say so.
                deliveries: self.deliveries.max(self.failures),
                failures: self.failures,
                last_error,
                progress,
                result,
                done_dependencies,
                is_dead_letter: self.moves_to_dead_letter_queue && state == TaskState::Dead,
            },
        ))
    }
}

/// Returns the window of a task's key. A finished task has none if it has lost the key, for example to its replacement.
fn key_window(
    store: &dyn RowReader,
    task: &TaskInfo,
    body: &[u8],
) -> Result<Option<DurationMs>, ReplicaFault> {
    let Some(key) = read_unlabelled_body(body)?.key else { return Ok(None) };
    let has_key = !task.state.is_finished()
        || holder(store, task.id.queue(), key.name)?.is_some_and(|holder| holder.id == task.id);
    Ok(has_key.then_some(key.window))
}

fn version(store: &dyn RowReader) -> Result<ClusterVersion, ReplicaFault> {
    let (version, _) = store.get(&key::TIME)?.map_or(Ok(Default::default()), |value| read_time(&value))?;
    Ok(version)
}

/// Returns a payload as text, unless base64 is better: JSON needs six bytes for most control characters.
fn as_text(payload: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(payload).ok()?;
    text.chars().all(|each| !each.is_control() || "\n\r\t".contains(each)).then_some(text)
}
