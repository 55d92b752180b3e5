//! What callers are told if a shard refuses a command, or if something does not exist.
//!
//! # Not here
//! - Errors that have nothing to do with tasks: `failures.rs` in `z4-host`.

use std::time::Duration;

use z4_host::{ELECTION_WAIT, Error};
use z4_tasks::InvalidField;
use z4_tasks::command::TaskRef;
use z4_tasks::outcome::CommandRefusal;
use z4_types::{ErrorKind, Failure, QueueName, reason};

/// After how long a caller should try again if there are too many queues. Somebody has to delete some, which takes
/// a while.
const TOO_MANY_QUEUES_WAIT: Duration = Duration::from_secs(60);
/// After how long a caller should try again if a queue has too many tasks. Its consumers are working on them.
const QUEUE_FULL_WAIT: Duration = Duration::from_secs(1);
/// After how long a caller should try again if the disk is full. Checkpoints and people free space, and both take
/// a while.
const DISK_WAIT: Duration = Duration::from_secs(5);

/// Converts the refusal of a command into the failure that the caller gets.
#[must_use]
pub fn refused(why: &CommandRefusal) -> Failure {
    match why {
        CommandRefusal::NotFound(_) => {
            Failure::new(ErrorKind::NotFound, reason::TASK_NOT_FOUND, why.to_string())
        }

        // A limit comes with a time to wait if waiting can help.
        CommandRefusal::TooManyQueues(_) => {
            Failure::new(ErrorKind::Overloaded, reason::TOO_MANY_QUEUES, why.to_string())
                .with_retry_after(TOO_MANY_QUEUES_WAIT)
        }
        CommandRefusal::TooManyGroups(_) => {
            Failure::new(ErrorKind::Overloaded, reason::TOO_MANY_GROUPS, why.to_string())
                .with_retry_after(QUEUE_FULL_WAIT)
        }
        CommandRefusal::TooManyGroupsSet { .. } => {
            Failure::new(ErrorKind::Overloaded, reason::TOO_MANY_GROUPS, why.to_string())
        }
        CommandRefusal::NoRoomForResult(_) => {
            Failure::new(ErrorKind::Overloaded, reason::DISK_FULL, why.to_string())
                .with_retry_after(DISK_WAIT)
        }
        CommandRefusal::Quarantined(_) | CommandRefusal::RowQuarantined(_) => {
            Failure::new(ErrorKind::Internal, reason::INTERNAL, why.to_string())
        }
        CommandRefusal::OverBudget => {
            Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, why.to_string())
                .with_retry_after(Duration::from_millis(z4_host::RETRY_AFTER.0))
        }
        CommandRefusal::RequestReused { .. } => {
            Failure::invalid("request_id", reason::REQUEST_ID_REUSED, why)
        }
        CommandRefusal::BacklogFull { .. } | CommandRefusal::FollowUpsBackedUp(_) => {
            Failure::new(ErrorKind::Overloaded, reason::QUEUE_FULL, why.to_string())
                .with_retry_after(QUEUE_FULL_WAIT)
        }

        CommandRefusal::QueueNotFound(queue) => {
            let what = pattern_advice(queue).unwrap_or_else(|| why.to_string());
            Failure::new(ErrorKind::NotFound, reason::QUEUE_NOT_FOUND, what)
        }
        CommandRefusal::QueueExists(_) => {
            Failure::new(ErrorKind::AlreadyExists, reason::QUEUE_EXISTS, why.to_string())
        }
        CommandRefusal::QueueChanged { queue, etag, given } => {
            // Etags and times get a text of their own here, in the form that callers know.
            let etag = etag_text(*etag);
            let given = etag_text(*given);
            let what = format!(
                "queue {queue} has etag {etag}, not {given}: someone has changed it; read it again, then \
                 repeat your change"
            );
            Failure::new(ErrorKind::Conflict, reason::ETAG_MISMATCH, what)
        }
        CommandRefusal::QueueNotEmpty { .. } => {
            Failure::new(ErrorKind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string())
        }

        // The failure names the task that has the key, so that the caller can use that one.
        CommandRefusal::KeyTaken { id, .. }
        | CommandRefusal::KeyLeased { id, .. }
        | CommandRefusal::KeyUsed { id, .. }
        | CommandRefusal::KeyConflict { id, .. }
        | CommandRefusal::KeyOutsideBatch { id, .. } => {
            Failure::new(ErrorKind::AlreadyExists, reason::KEY_TAKEN, why.to_string()).with_task(*id)
        }
        CommandRefusal::KeyNotFound { .. } | CommandRefusal::KeyFree { .. } => {
            Failure::new(ErrorKind::NotFound, reason::TASK_NOT_FOUND, why.to_string())
        }
        CommandRefusal::KeysNotEmpty(_) => {
            Failure::new(ErrorKind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string())
        }

        CommandRefusal::TaskChanged { id, etag, given } => {
            let etag = etag_text(*etag);
            let given = etag_text(*given);
            let what = format!(
                "task {id} has etag {etag}, not {given}: someone has changed it; read it again, then \
                 repeat your change"
            );
            Failure::new(ErrorKind::Conflict, reason::TASK_CHANGED, what)
        }
        CommandRefusal::TaskLeased { id, until } => {
            let until = until.rfc3339();
            let what = format!("task {id} is leased until {until}; wait until the lease ends, or cancel it");
            Failure::new(ErrorKind::Conflict, reason::TASK_LEASED, what)
        }

        CommandRefusal::QueueHasSchedules { .. } => {
            Failure::new(ErrorKind::Conflict, reason::QUEUE_HAS_SCHEDULES, why.to_string())
        }
        CommandRefusal::ScheduleNotFound { .. } => {
            Failure::new(ErrorKind::NotFound, reason::SCHEDULE_NOT_FOUND, why.to_string())
        }
        CommandRefusal::ScheduleExists { .. } => {
            Failure::new(ErrorKind::AlreadyExists, reason::SCHEDULE_EXISTS, why.to_string())
        }
        CommandRefusal::ScheduleChanged { queue, schedule, etag, given } => {
            let etag = etag_text(*etag);
            let given = etag_text(*given);
            let what = format!(
                "schedule {schedule:?} of queue {queue} has etag {etag}, not {given}: someone has changed \
                 it; read it again, then repeat your change"
            );
            Failure::new(ErrorKind::Conflict, reason::ETAG_MISMATCH, what)
        }
        CommandRefusal::ScheduleMoved { .. } => {
            Failure::new(ErrorKind::Conflict, reason::SCHEDULE_MOVED, why.to_string())
        }
        CommandRefusal::ScheduleOverlaps { .. } => {
            Failure::new(ErrorKind::Conflict, reason::SCHEDULE_OVERLAPS, why.to_string())
        }
        CommandRefusal::TooManySchedules(_) => {
            Failure::new(ErrorKind::Overloaded, reason::TOO_MANY_SCHEDULES, why.to_string())
                .with_retry_after(TOO_MANY_QUEUES_WAIT)
        }

        CommandRefusal::TaskDead(_) | CommandRefusal::TaskNotDead(_) => {
            Failure::new(ErrorKind::Conflict, reason::TASK_STATE, why.to_string())
        }
        CommandRefusal::TaskBlocked { first, .. } => {
            Failure::new(ErrorKind::Conflict, reason::TASK_BLOCKED, why.to_string()).with_task(*first)
        }
        CommandRefusal::AfterUnknown(id)
        | CommandRefusal::AfterForgotten(id)
        | CommandRefusal::AfterFuture(id)
        | CommandRefusal::AfterElsewhere(id) => {
            Failure::new(ErrorKind::Conflict, reason::AFTER_UNKNOWN, why.to_string()).with_task(*id)
        }
        CommandRefusal::AfterFailed(id) => {
            Failure::new(ErrorKind::Conflict, reason::AFTER_FAILED, why.to_string()).with_task(*id)
        }

        CommandRefusal::BucketMoved(bucket) => Error::BucketMoved(*bucket).into(),
        CommandRefusal::QueueAwaited(_) => {
            Failure::new(ErrorKind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string())
        }
        CommandRefusal::FollowUpsRefused(_) => {
            Failure::new(ErrorKind::Conflict, reason::FOLLOW_UPS_REFUSED, why.to_string())
        }
        CommandRefusal::TaskMoving { .. }
        | CommandRefusal::TaskNotMovable(_)
        | CommandRefusal::IdTaken(_) => {
            Failure::new(ErrorKind::Conflict, reason::TASK_STATE, why.to_string())
        }
        CommandRefusal::QueueHasJobs(_) => {
            Failure::new(ErrorKind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string())
        }
        CommandRefusal::BatchNotFound(_) => {
            Failure::new(ErrorKind::NotFound, reason::BATCH_NOT_FOUND, why.to_string())
        }
        CommandRefusal::BatchFinished(_) | CommandRefusal::BatchNotRejoinable(_) => {
            Failure::new(ErrorKind::Conflict, reason::BATCH_FINISHED, why.to_string())
        }
        CommandRefusal::BatchTooWide(_) | CommandRefusal::TooManyBatches(_) => {
            Failure::new(ErrorKind::Conflict, reason::BATCH_LIMIT, why.to_string())
        }
        CommandRefusal::RequeueRunning(_) => {
            Failure::new(ErrorKind::AlreadyExists, reason::REQUEUE_RUNNING, why.to_string())
        }
        CommandRefusal::NoRequeue(_) => {
            Failure::new(ErrorKind::NotFound, reason::REQUEUE_NOT_FOUND, why.to_string())
        }
        CommandRefusal::LeaseLost { .. } => {
            Failure::new(ErrorKind::Conflict, reason::LEASE_LOST, why.to_string())
        }
    }
}

/// Converts the answer to a command. If the shard has refused the command, the call fails.
pub(crate) fn accepted<T>(answer: Result<T, CommandRefusal>) -> Result<T, Failure> {
    answer.map_err(|why| refused(&why))
}

/// Converts the check of a value's limits. A door usually checks first, because it knows what its clients call the
/// field.
pub(crate) fn valid(checked: Result<(), InvalidField>) -> Result<(), Failure> {
    checked.map_err(|InvalidField { field, problem }| Failure::invalid(field, reason::FIELD_INVALID, problem))
}

/// Returns what a read of `queue` has found, or that there is no such queue.
pub(crate) fn of_queue<T>(queue: &QueueName, found: Option<T>) -> Result<T, Failure> {
    found.ok_or_else(|| {
        let what = format!("queue {queue} does not exist: no task was ever created in it, or it was deleted");
        Failure::new(ErrorKind::NotFound, reason::QUEUE_NOT_FOUND, pattern_advice(queue).unwrap_or(what))
    })
}

/// Returns what to tell a caller about a queue that does not exist, if its name looks like a pattern.
#[must_use]
pub fn pattern_advice(queue: &QueueName) -> Option<String> {
    let prefix =
        queue.as_str().strip_suffix('*').filter(|prefix| prefix.is_empty() || prefix.ends_with('/'))?;
    Some(format!(
        "no queue is named {queue}, and this call takes a single queue, not a pattern; list the queues \
         with the prefix {prefix:?}, and make the call for each queue"
    ))
}

/// Returns what a read of a task has found, or that there is no such task.
pub(crate) fn of_task<T>(which: &TaskRef, found: Option<T>) -> Result<T, Failure> {
    found.ok_or_else(|| {
        let what = match which {
            TaskRef::Id(id) => format!(
                "task {id} does not exist: it was never created, or it has finished and is no longer kept"
            ),
            TaskRef::Key { queue, key } => {
                format!(
                    "queue {queue} has no task with the key {key}: the task has finished, or never existed"
                )
            }
        };
        Failure::new(ErrorKind::NotFound, reason::TASK_NOT_FOUND, what)
    })
}

/// Converts the failure of a read that follows a change. The change is done, so we must not say that nothing was done.
pub(crate) fn after_change(what: &str, failure: &Failure) -> Failure {
    let what = format!("the {what} was changed, but its new state cannot be read: {}", failure.message);
    Failure::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what)
}

/// Converts the failure of one part into the failure of the whole batch. The result must not say that nothing was
/// done, because the other parts may have been done.
pub(crate) fn in_part(mut failure: Failure) -> Failure {
    // A retry would hit the same bug, so this failure keeps its kind.
    if failure.kind == ErrorKind::Internal {
        failure.message =
            format!("part of the batch may have succeeded. The rest failed: {}", failure.message);
    }
    if !matches!(failure.kind, ErrorKind::Unavailable | ErrorKind::Overloaded) {
        return failure;
    }
    let what = format!(
        "only part of the batch may have succeeded; it is safe to retry, and the response will then \
         identify the items that had already succeeded: {}",
        failure.message
    );
    let wait = failure.retry_after.unwrap_or(ELECTION_WAIT);
    Failure::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what).with_retry_after(wait)
}

/// Returns an etag as clients see it.
#[must_use]
pub fn etag_text(etag: u64) -> String {
    format!("{etag:016x}")
}

/// Returns the failure for a page token that we have never returned.
#[must_use]
pub fn bad_token() -> Failure {
    let what = "is not a token that z4 returned; repeat the call without it";
    Failure::invalid("page_token", reason::PAGE_TOKEN_INVALID, what)
}

/// Returns the failure for something that only a bug in z4 can cause.
#[must_use]
pub fn defect(what: &str) -> Failure {
    Failure::new(
        ErrorKind::Internal,
        reason::INTERNAL,
        format!("this is a bug in z4, please report it: {what}"),
    )
}

/// Returns whether a shard no longer has the buckets that it was asked about. It may have been deleted after they had
/// left.
pub(crate) fn has_moved(failure: &Failure) -> bool {
    [reason::BUCKET_MOVED, reason::SHARD_NOT_FOUND].contains(&&*failure.reason)
}

/// Passes the panic of a job's subtask on to the supervisor. A subtask that was cancelled means that the host stops.
pub(crate) fn rethrow(error: tokio::task::JoinError) -> Failure {
    match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => z4_host::Error::Stopping.into(),
    }
}
