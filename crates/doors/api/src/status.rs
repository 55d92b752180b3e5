//! What callers are told about errors: the only place where the host's errors become those of the API.
//!
//! Errors that have nothing to do with tasks are in `z4-grpc`, for all doors.

use std::time::Duration;

use z4_host::Error;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_tasks::outcome::Refusal;
use z4_types::Kind;

use crate::convert::{etag_text, schedule_out_of_limits, timestamp};

/// After how long a caller should try again if there are too many queues. Somebody has to delete some, which takes
/// a while.
const TOO_MANY_QUEUES_WAIT: Duration = Duration::from_secs(60);
/// After how long a caller should try again if a queue has too many tasks. Its consumers are working on them.
const QUEUE_FULL_WAIT: Duration = Duration::from_secs(1);
/// After how long a caller should try again if the disk is full. Checkpoints and people free space, and both take
/// a while.
const DISK_WAIT: Duration = Duration::from_secs(5);

/// Converts an error of the host into the failure that the caller gets.
pub(crate) fn failure(error: &Error) -> Failure {
    let named = |reason| Failure::new(error.kind(), reason, error.to_string());
    match error {
        Error::ConsumerReplaced => named(reason::CONSUMER_REPLACED),
        Error::TaskNotFound(_) | Error::KeyNotFound { .. } => named(reason::TASK_NOT_FOUND),
        Error::QueueNotFound(_) => named(reason::QUEUE_NOT_FOUND),
        Error::ScheduleNotFound(..) => named(reason::SCHEDULE_NOT_FOUND),
        // Only schedules have a cron expression and a time zone, whatever the request is.
        Error::Cron(why) if why.place().is_some() => {
            Failure::invalid("schedule.cron", reason::CRON_INVALID, why)
        }
        Error::Cron(why) => Failure::invalid("schedule.time_zone", reason::ZONE_UNKNOWN, why),
        Error::Invalid(invalid) => schedule_out_of_limits(invalid),
        error => z4_grpc::failure(error),
    }
}

/// Converts the refusal of a command into the failure that the caller gets.
pub(crate) fn refusal(why: &Refusal) -> Failure {
    match why {
        Refusal::NotFound(_) => Failure::new(Kind::NotFound, reason::TASK_NOT_FOUND, why.to_string()),
        Refusal::TooManyQueues(_) => Failure::new(Kind::Overloaded, reason::TOO_MANY_QUEUES, why.to_string())
            .with_retry_after(TOO_MANY_QUEUES_WAIT),
        Refusal::TooManyGroups(_) => Failure::new(Kind::Overloaded, reason::TOO_MANY_GROUPS, why.to_string())
            .with_retry_after(QUEUE_FULL_WAIT),
        Refusal::TooManyGroupsSet { .. } => {
            Failure::new(Kind::Overloaded, reason::TOO_MANY_GROUPS, why.to_string())
        }
        Refusal::NoRoomForResult(_) => {
            Failure::new(Kind::Overloaded, reason::DISK_FULL, why.to_string()).with_retry_after(DISK_WAIT)
        }
        Refusal::RequestReused { .. } => Failure::invalid("request_id", reason::REQUEST_ID_REUSED, why),
        Refusal::BacklogFull { .. } => Failure::new(Kind::Overloaded, reason::QUEUE_FULL, why.to_string())
            .with_retry_after(QUEUE_FULL_WAIT),
        Refusal::QueueNotFound(_) => Failure::new(Kind::NotFound, reason::QUEUE_NOT_FOUND, why.to_string()),
        Refusal::QueueExists(_) => Failure::new(Kind::AlreadyExists, reason::QUEUE_EXISTS, why.to_string()),
        Refusal::QueueChanged { queue, etag, given } => {
            let (etag, given) = (etag_text(*etag), etag_text(*given));
            let what = format!(
                "queue {queue} has etag {etag}, not {given}: somebody has changed it; read it again, then repeat your change"
            );
            Failure::new(Kind::Conflict, reason::ETAG_MISMATCH, what)
        }
        Refusal::QueueNotEmpty { .. } => {
            Failure::new(Kind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string())
        }
        Refusal::KeyTaken { id, .. } | Refusal::KeyLeased { id, .. } | Refusal::KeyUsed { id, .. } => {
            Failure::new(Kind::AlreadyExists, reason::KEY_TAKEN, why.to_string()).with_task(*id)
        }
        Refusal::KeyNotFound { .. } => Failure::new(Kind::NotFound, reason::TASK_NOT_FOUND, why.to_string()),
        Refusal::KeysNotEmpty(_) => Failure::new(Kind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string()),
        Refusal::TaskChanged { id, etag, given } => {
            let (etag, given) = (etag_text(*etag), etag_text(*given));
            let what = format!(
                "task {id} has etag {etag}, not {given}: somebody has changed it; read it again, then repeat your change"
            );
            Failure::new(Kind::Conflict, reason::TASK_CHANGED, what)
        }
        Refusal::TaskLeased { id, until } => {
            let until = timestamp(*until);
            let what =
                format!("task {id} is leased until {until}; wait until it is given back, or cancel it");
            Failure::new(Kind::Conflict, reason::TASK_LEASED, what)
        }
        Refusal::QueueHasSchedules { .. } => {
            Failure::new(Kind::Conflict, reason::QUEUE_HAS_SCHEDULES, why.to_string())
        }
        Refusal::ScheduleNotFound { .. } => {
            Failure::new(Kind::NotFound, reason::SCHEDULE_NOT_FOUND, why.to_string())
        }
        Refusal::ScheduleExists { .. } => {
            Failure::new(Kind::AlreadyExists, reason::SCHEDULE_EXISTS, why.to_string())
        }
        Refusal::ScheduleChanged { queue, schedule, etag, given } => {
            let (etag, given) = (etag_text(*etag), etag_text(*given));
            let what = format!(
                "schedule {schedule:?} of queue {queue} has etag {etag}, not {given}: somebody has changed it; read it again, then repeat your change"
            );
            Failure::new(Kind::Conflict, reason::ETAG_MISMATCH, what)
        }
        Refusal::ScheduleMoved { .. } => {
            Failure::new(Kind::Conflict, reason::SCHEDULE_MOVED, why.to_string())
        }
        Refusal::ScheduleOverlaps { .. } => {
            Failure::new(Kind::Conflict, reason::SCHEDULE_OVERLAPS, why.to_string())
        }
        Refusal::TooManySchedules(_) => {
            Failure::new(Kind::Overloaded, reason::TOO_MANY_SCHEDULES, why.to_string())
                .with_retry_after(TOO_MANY_QUEUES_WAIT)
        }
        Refusal::TaskDead(_) | Refusal::TaskNotDead(_) => {
            Failure::new(Kind::Conflict, reason::TASK_STATE, why.to_string())
        }
        Refusal::TaskBlocked { first, .. } => {
            Failure::new(Kind::Conflict, reason::TASK_BLOCKED, why.to_string()).with_task(*first)
        }
        Refusal::AfterUnknown(id) | Refusal::AfterFuture(id) | Refusal::AfterElsewhere(id) => {
            Failure::new(Kind::Conflict, reason::AFTER_UNKNOWN, why.to_string()).with_task(*id)
        }
        Refusal::AfterFailed(id) => {
            Failure::new(Kind::Conflict, reason::AFTER_FAILED, why.to_string()).with_task(*id)
        }
        Refusal::BucketMoved(bucket) => failure(&Error::BucketMoved(*bucket)),
        Refusal::QueueAwaited(_) => Failure::new(Kind::Conflict, reason::QUEUE_NOT_EMPTY, why.to_string()),
        Refusal::LeaseLost { .. } => Failure::new(Kind::Conflict, reason::LEASE_LOST, why.to_string()),
    }
}
