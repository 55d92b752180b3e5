//! Reading tasks and queues from their rows.
//!
//! These functions work on any [`RowReader`]: on the current rows after an entry was applied, or on a frozen view while
//! writes go on. Most of them do not need the [`Bucket`](crate::Bucket), so they can run on any thread.
//!
//! # Caveats
//! - These functions do not look at a clock. The caller has to decide whether a waiting task is due, or whether a
//!   lease has ended.

mod ahead;
mod dependents;
mod events;
mod explain;
mod explain_queue;
mod export;
mod failures;
mod footprint;
mod forecast;
mod groups;
pub(crate) mod labels;
mod leases;
mod list;
mod parked;
mod pending;
mod prompt;
mod scan;
mod schedules;
mod setup;
mod survey;

pub use ahead::bodies_coming_due;
pub use dependents::{DependentTask, buckets_with_dependents, dependents};
pub use events::{EventFilter, EventPage, EventPosition, EventStart, ReadEventsResult, ResumeToken, events};
pub use explain::{AHEAD_MAX, WaitReason, explain};
pub use explain_queue::{GROUPS_COUNTED_MAX, HeldGroupCounts, QueueHoldReason, explain_queue};
pub use export::{ExportedTask, export, export_by_id, is_exported_row};
pub use failures::{FailureCount, FailureDetails, FailureSummary, VariantCount, failures};
pub use footprint::{footprint, queue_numbers, recent_bytes};
pub use forecast::{DueForecast, ForecastPeriods, coming_due};
pub use groups::{GroupCursor, GroupInfo, GroupPage};
pub use labels::EncodedLabels;
pub use leases::{StoredLease, holder_of, leases, leases_in};
pub(crate) use list::in_line;
pub use list::{ListFilter, PageToken, TaskListPage, list, list_newest};
pub use parked::ParkedBacklog;
pub use pending::{PendingPage, PendingTask, pending_tasks};
pub use scan::{ScanPage, ScanPosition, ScannedTask, TaskDetails, TaskScan};
pub use schedules::{schedule, schedule_count, schedule_history, schedules, schedules_in, schedules_of_set};
pub use setup::{ExportedSetup, SetupItem};
pub use survey::{QueueSample, UNATTENDED_AFTER, is_open};

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use z4_machine::ReadExt as _;
use z4_types::limits::{INTERRUPTIONS_TO_ISOLATE, MAX_ATTEMPTS_DEFAULT};
use z4_types::{BucketId, BucketSet, LeaseToken, Millis, Priority, QueueName, TaskId, TaskState};

use crate::clock::BucketTime;
use crate::command::{OnDependencyFailure, RetryPolicy};
use crate::counts::stats::QueueStats;
use crate::lifecycle::index::state_row;
use crate::lifecycle::retention::read_result;
use crate::outcome::LeasedTask;
use crate::rows::{self, Meta, QueueRecord, State, Texts, key, read_body};
use crate::workflow::unique_keys::holder;
use crate::{FailureCause, LatestAttempt, ReplicaFault, RowReader};

/// What a consumer gets with a leased task, in addition to the fields of [`LeasedTask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskBody {
    /// The data that the creator of the task has attached.
    pub payload: Bytes,
    /// Pairs of names and values, sorted by name.
    pub metadata: EncodedLabels,
    /// The priority of the task. A smaller number is more urgent.
    pub priority: Priority,
    /// When the task was created.
    pub created_at: Millis,
    /// The group of the task, if it has one.
    pub group: Option<SmolStr>,
    /// The key of the task, if it has one.
    pub key: Option<String>,
    /// How a managed consumer must begin the task.
    pub care: IsolationMode,
    /// Whether the task is dead if this attempt fails.
    pub is_last_attempt: bool,
}

/// How a managed consumer must begin a task, so that we can tell which task has crashed it (ADR-0032).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IsolationMode {
    /// At any time.
    #[default]
    Ordinary,
    /// If the task would be the only one that runs, the consumer says so first.
    Confirm,
    /// Only when no other task runs, and the consumer has said so.
    Isolate,
}

impl IsolationMode {
    /// Returns the care for a delivery.
    fn of(pick: &LeasedTask, is_last_attempt: bool) -> Self {
        match pick.interruptions {
            INTERRUPTIONS_TO_ISOLATE.. => Self::Isolate,
            0 if !is_last_attempt => Self::Ordinary,
            _ => Self::Confirm,
        }
    }
}

/// The lease of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseInfo {
    /// When the lease ends, in wall-clock time.
    pub until: Millis,
    /// The token that the consumer needs to settle the task.
    pub token: LeaseToken,
    /// The name of the consumer that has the lease.
    pub consumer: String,
}

/// A complete description of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskInfo {
    /// The id of the task.
    pub id: TaskId,
    /// The queue that the task is in.
    pub queue: QueueName,
    /// The state of the task.
    pub state: TaskState,
    /// The current lease, if the task is leased.
    pub lease: Option<LeaseInfo>,
    /// How many other tasks this one still waits for. 0, if it is not blocked.
    pub blockers: u32,
    /// When the task has ended or died, if it has.
    pub ended_at: Option<Millis>,
    /// The group of the task, if it has one.
    pub group: Option<String>,
    /// The priority of the task. A smaller number is more urgent.
    pub priority: Priority,
    /// When the user wants the task to be delivered. Failures do not change this.
    pub deliver_at: Millis,
    /// When the task is or was due. Later than `deliver_at` if the task has failed before.
    pub due: Millis,
    /// When this failed task is tried again, if the other tasks of its serial group have to wait for that.
    pub held_until: Option<Millis>,
    /// When the task was created.
    pub created_at: Millis,
    /// How often the task has been delivered.
    pub deliveries: u32,
    /// How often the task has failed.
    pub failures: u32,
    /// After this many failures the task is dead.
    pub max_attempts: u32,
    /// How often in a row a lease of the task has ended without a report.
    pub interruptions: u8,
    /// The task's own limit for one attempt.
    pub time_limit: Option<z4_types::DurationMs>,
    /// How long the task itself asks to be kept after its end.
    pub keep: Option<z4_types::DurationMs>,
    /// The back-off between attempts.
    pub retry: RetryPolicy,
    /// When the task expires. `None`, if it has no TTL, is dead or has ended.
    pub expires_at: Option<Millis>,
    /// The reason that the consumer gave for the last failure, if there was one.
    pub last_error: Option<String>,
    /// The last progress message of a consumer.
    pub progress: Option<String>,
    /// Length of the task's result in bytes, if it has one. The result was stored with the ack; see [`result`].
    pub result_bytes: Option<u32>,
    /// The etag of the task: one higher after each change of its state. It begins at 0, or higher after a rescue or a
    /// restore.
    pub revision: u64,
    /// The key of the task. No other open task of the queue has the same key.
    pub key: Option<String>,
    /// The tasks that had to end before this one, as its creator named them. Some or all may have ended.
    pub after: Vec<TaskId>,
    /// What happens to this task if one of the tasks in `after` fails.
    pub on_failure: OnDependencyFailure,
    /// Pairs of names and values, sorted by name.
    pub metadata: Vec<(String, String)>,
    /// The data that the creator of the task has attached.
    pub payload: Bytes,
    /// When the latest attempt began, and how long it took.
    pub latest: LatestAttempt,
}

impl TaskInfo {
    /// Returns the cause of the last failure, if there was one.
    #[must_use]
    pub fn cause(&self) -> Option<FailureCause> {
        self.latest.cause(self.failures, self.last_error.as_deref())
    }

    /// Returns when a waiting task is tried next. If this time has come, the task is due.
    #[must_use]
    pub fn next_try(&self) -> Option<Millis> {
        let at = self.held_until.map_or(self.due, |until| until.max(self.due));
        (self.state == TaskState::Waiting).then_some(at)
    }
}

/// The name of a queue and its counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueInfo {
    /// The name of the queue.
    pub name: QueueName,
    /// The counters of the queue.
    pub stats: QueueStats,
    /// Number of the queue's waiting tasks for each priority that has any, most urgent first.
    pub waiting: Vec<(Priority, u64)>,
}

/// Returns the data of leased tasks, such as their payloads, in the order of `picks`. `None` means that the task
/// has ended in the meantime, and must not be delivered. If an ended task is kept, its data is still returned. The
/// consumer will then notice when it tries to settle the task.
///
/// # Errors
/// If storage fails.
pub fn hydrate(store: &dyn RowReader, picks: &[LeasedTask]) -> Result<Vec<Option<TaskBody>>, ReplicaFault> {
    let mut order: Vec<usize> = (0..picks.len()).collect();
    order.sort_unstable_by_key(|&pick| key::order(&picks[pick].id));
    let keys: Vec<[u8; 17]> = order.iter().map(|&pick| key::body(picks[pick].id)).collect();
    let keys: Vec<&[u8]> = keys.iter().map(<[u8; 17]>::as_slice).collect();
    let mut bodies = Vec::new();
    bodies.resize_with(picks.len(), || None);
    store.try_get_many(&keys, |position, value| {
        let pick = order[position];
        let item = read_body(value)?;
        let created_at = picks[pick].id.created_at();
        let attempts = picks[pick].max_attempts.or(item.max_attempts).unwrap_or(MAX_ATTEMPTS_DEFAULT);
        let is_last_attempt = picks[pick].failures.saturating_add(1) >= attempts;
        bodies[pick] = Some(TaskBody {
            payload: Bytes::copy_from_slice(item.payload),
            metadata: item.encoded_labels(),
            priority: item.priority.unwrap_or_default(),
            created_at,
            group: item.group.map(SmolStr::new),
            care: IsolationMode::of(&picks[pick], is_last_attempt),
            is_last_attempt,
            key: item.key.map(|key| key.name.to_owned()),
        });
        Ok(())
    })?;
    Ok(bodies)
}

/// Returns a description of a task, or `None` if it does not exist.
///
/// # Errors
/// If storage fails.
pub fn get(store: &dyn RowReader, id: TaskId) -> Result<Option<TaskInfo>, ReplicaFault> {
    let Some(body) = store.get(&key::body(id))? else {
        return Ok(None);
    };
    let record = store
        .get(&key::queue(id.queue()))?
        .ok_or_else(|| ReplicaFault::corrupt(format!("the queue of task {id} has no record")))?;
    let name = QueueRecord::read(&record)?.name;
    let state = state_row(store, id)?;
    describe(id, &name, &body, state.as_deref(), time_and_floor(store, id.bucket())?).map(Some)
}

/// Returns a description of the task that has this key. If this task has ended, it can still have the key for a
/// while. `None`, if there is no such task, or if it has ended and is not kept.
///
/// # Errors
/// If storage fails.
pub fn by_key(store: &dyn RowReader, queue: &QueueName, key: &str) -> Result<Option<TaskInfo>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else {
        return Ok(None);
    };
    match holder(store, number, key)? {
        Some(holder) => get(store, holder.id),
        None => Ok(None),
    }
}

/// Returns the open tasks that have this key: the one that holds it, and the one that waits behind that (see
/// `workflow/unique_keys.rs`).
///
/// # Errors
/// If storage fails.
pub fn open_with_key(
    store: &dyn RowReader,
    queue: &QueueName,
    key: &str,
) -> Result<Vec<TaskInfo>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(Vec::new()) };
    let holder = holder(store, number, key)?.filter(|holder| holder.is_open());
    let ids = holder.into_iter().flat_map(|holder| [Some(holder.id), holder.next]).flatten();
    ids.filter_map(|id| get(store, id).transpose()).collect()
}

/// Returns the result that was stored with the ack of a task. `None`, if there is none, or if the task is not kept.
///
/// # Errors
/// If storage fails.
pub fn result(store: &dyn RowReader, id: TaskId) -> Result<Option<Bytes>, ReplicaFault> {
    let Some(value) = store.get(&key::result(id))? else {
        return Ok(None);
    };
    Ok(Some(Bytes::copy_from_slice(read_result(&value)?)))
}

/// Returns the counters of a queue, or `None` if it does not exist.
///
/// # Errors
/// If storage fails.
pub fn queue(store: &dyn RowReader, name: &QueueName) -> Result<Option<QueueInfo>, ReplicaFault> {
    let Some(number) = queue_number(store, name)? else {
        return Ok(None);
    };
    queue_record(store, number).map(Some)
}

/// Returns up to `limit` queues, sorted by name. Starts with the first name after `after`.
///
/// # Errors
/// If storage fails.
pub fn queues(
    store: &dyn RowReader,
    after: Option<&QueueName>,
    limit: usize,
) -> Result<Vec<QueueInfo>, ReplicaFault> {
    queues_in(
        store,
        &BucketSet::ALL.without(&crate::machine::move_state(store)?.closed),
        &|_| true,
        after,
        limit,
    )
}

/// Like [`queues`], but only for some buckets, which must not be closed, and for the names that are `wanted`.
///
/// # Errors
/// If storage fails.
pub fn queues_in(
    store: &dyn RowReader,
    buckets: &BucketSet,
    wanted: &dyn Fn(&str) -> bool,
    after: Option<&QueueName>,
    limit: usize,
) -> Result<Vec<QueueInfo>, ReplicaFault> {
    // Names are sorted within each bucket. We go through all buckets and keep the first `limit` names. In each
    // bucket we stop at the first name that is after all of these.
    let mut first: BTreeMap<String, u32> = BTreeMap::new();
    let mut next = buckets.first();
    while let Some(bucket) = next {
        next = next_bucket(store, bucket)?;
        if !buckets.contains(bucket) {
            continue;
        }
        let mut from = key::name_from(bucket, after.map_or("", QueueName::as_str));
        if after.is_some() {
            // The first possible key after that name.
            from.push(0);
        }
        store.try_scan(&from, &key::span(b'N', bucket)[1], |key, value| {
            let name = key::read_name(key)?;
            if first.len() >= limit && first.last_key_value().is_none_or(|(last, _)| name > &**last) {
                return Ok(false);
            }
            if wanted(name) {
                first.insert(name.to_owned(), rows::read_queue_id(value)?);
            }
            if first.len() > limit {
                first.pop_last();
            }
            Ok(true)
        })?;
    }
    first.into_values().map(|number| queue_record(store, number)).collect()
}

/// Returns the first `limit` queues of one bucket whose names are `wanted`, from the name `from` on. The bucket must
/// not be closed.
///
/// # Errors
/// If storage fails.
pub fn queues_from(
    store: &dyn RowReader,
    bucket: BucketId,
    from: &str,
    wanted: &dyn Fn(&str) -> bool,
    limit: usize,
) -> Result<Vec<QueueInfo>, ReplicaFault> {
    let mut numbers = Vec::new();
    store.try_scan(&key::name_from(bucket, from), &key::span(b'N', bucket)[1], |key, value| {
        if wanted(key::read_name(key)?) {
            numbers.push(rows::read_queue_id(value)?);
        }
        Ok(numbers.len() < limit)
    })?;
    numbers.into_iter().map(|number| queue_record(store, number)).collect()
}

/// Returns the first bucket after `bucket` that has queues.
fn next_bucket(store: &dyn RowReader, bucket: BucketId) -> Result<Option<BucketId>, ReplicaFault> {
    let mut next = None;
    store.scan(&key::span(b'N', bucket)[1], Some(b"O"), &mut |key, _| {
        next = Some(key::read_bucket(key));
        false
    })?;
    Ok(next.transpose()?)
}

pub(crate) fn queue_number(store: &dyn RowReader, name: &QueueName) -> Result<Option<u32>, ReplicaFault> {
    let value = store.get(&key::name(name))?;
    Ok(value.map(|value| rows::read_queue_id(&value)).transpose()?)
}

fn queue_record(store: &dyn RowReader, number: u32) -> Result<QueueInfo, ReplicaFault> {
    let value = store
        .get(&key::queue(number))?
        .ok_or_else(|| ReplicaFault::corrupt(format!("queue {number} has no record")))?;
    let QueueRecord { name, stats, lines, grouped, .. } = QueueRecord::read(&value)?;
    let mut waiting: BTreeMap<Priority, u64> = BTreeMap::new();
    for (priority, tasks) in lines.into_iter().chain(grouped) {
        *waiting.entry(Priority(priority)).or_default() += tasks;
    }
    Ok(QueueInfo { name, stats, waiting: waiting.into_iter().collect() })
}

/// Returns the time of the last applied log entry. Buckets can differ in how they count elapsed time, so it is
/// converted for this bucket.
fn time(store: &dyn RowReader, bucket: BucketId) -> Result<BucketTime, ReplicaFault> {
    Ok(time_and_floor(store, bucket)?.0)
}

/// Also returns the number from which the etags of the bucket's tasks count.
fn time_and_floor(store: &dyn RowReader, bucket: BucketId) -> Result<(BucketTime, u64), ReplicaFault> {
    let (_, time) = store.get(&key::TIME)?.map_or(Ok(Default::default()), |value| rows::read_time(&value))?;
    let meta = store.get(&key::meta(bucket))?.map_or(Ok(Meta::NEW), |value| Meta::read(&value))?;
    Ok((meta.time_at(time), meta.floor))
}

/// Creates the description of a task from its rows. Converts all times to wall-clock times.
fn describe(
    id: TaskId,
    queue: &QueueName,
    body: &[u8],
    state: Option<&[u8]>,
    (time, floor): (BucketTime, u64),
) -> Result<TaskInfo, ReplicaFault> {
    let item = read_body(body)?;
    let (state, texts) = match state {
        Some(value) => State::read(id, value)?,
        None => (State::pristine(id, &item), Texts::default()),
    };
    let is = |phase| state.phase() == phase;
    let some_text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let of_body = || (item.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT), item.retry.unwrap_or_default());
    let (max_attempts, retry) = state.policy.unwrap_or_else(of_body);
    Ok(TaskInfo {
        id,
        queue: queue.clone(),
        state: state.phase(),
        lease: is(TaskState::Leased).then(|| LeaseInfo {
            until: time.wall_at(state.lease().until),
            token: state.token,
            consumer: texts.consumer.to_owned(),
        }),
        blockers: state.blockers(),
        ended_at: state.ended_at(),
        group: item.group.map(str::to_owned),
        priority: Priority(state.priority),
        deliver_at: state.deliver_at,
        due: state.next_try,
        held_until: state.holds_group_until().map(|until| time.wall_at(until)),
        created_at: id.created_at(),
        deliveries: state.deliveries,
        failures: state.failures,
        max_attempts,
        interruptions: state.interruptions,
        time_limit: item.time_limit,
        keep: item.keep,
        retry,
        expires_at: some_time(state.ttl_at),
        last_error: some_text(texts.last_error),
        progress: some_text(texts.progress),
        result_bytes: state.result_bytes,
        revision: floor + u64::from(state.revision),
        key: item.key.map(|key| key.name.to_owned()),
        after: item.after.iter().flat_map(|after| after.ids()).collect(),
        on_failure: item.after.map_or_else(OnDependencyFailure::default, |after| after.on_failure),
        metadata: item.metadata(),
        payload: Bytes::copy_from_slice(item.payload),
        latest: LatestAttempt::of(&state),
    })
}

fn some_time(at: Millis) -> Option<Millis> {
    (at != Millis::NEVER).then_some(at)
}
