//! Life-cycle events: one thing that has happened to a task.
//!
//! # Not here
//! - Storing and deleting events: `events.rs`. Their encoding: `rows/event.rs`.

use serde::{Deserialize, Serialize};
use z4_types::{LeaseToken, Millis, Priority, TaskId, TaskState};

use crate::codec::{MalformedBytes, cut};
use crate::rows::State;

/// The largest number of bytes of an error message that an event contains. The task itself has the whole message.
const EVENT_REASON_BYTES: usize = 256;

/// What has happened to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EventKind {
    /// The task was created.
    Created = 1,
    /// The task was leased to a consumer.
    Leased = 2,
    /// A consumer has reported the task as done.
    Acked = 3,
    /// The task has failed and will be tried again.
    Failed = 4,
    /// The task has failed and has no attempts left. It is kept until somebody redrives or cancels it.
    Dead = 5,
    /// The task was cancelled or purged.
    Cancelled = 6,
    /// The task has expired: its TTL had passed before it finished.
    Expired = 7,
    /// Somebody has changed the task, or it no longer waits for other tasks.
    Updated = 8,
    /// The task was dead, and somebody has given it new attempts.
    Redriven = 9,
    /// A consumer has given the task back. This does not count as a failure.
    Released = 10,
}

impl EventKind {
    /// All kinds of events, sorted by their numbers.
    pub const ALL: [Self; 10] = [
        Self::Created,
        Self::Leased,
        Self::Acked,
        Self::Failed,
        Self::Dead,
        Self::Cancelled,
        Self::Expired,
        Self::Updated,
        Self::Redriven,
        Self::Released,
    ];

    pub(crate) fn from_byte(byte: u8) -> Result<Self, MalformedBytes> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == byte).ok_or(MalformedBytes("unknown event kind"))
    }
}

/// A life-cycle event, as a reader gets it. Which fields are set depends on the kind of the event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEvent {
    /// The number of the event within its queue. The next event has the next higher number.
    pub sequence: u64,
    /// When the event happened, by the wall clock.
    pub at: Millis,
    /// The task that the event is about.
    pub task: TaskId,
    /// What has happened to the task.
    pub kind: EventKind,
    /// When the task is tried next. Set for: created, failed, released, updated, redriven.
    pub next_try: Option<Millis>,
    /// The priority of the task. Set for: created, updated.
    pub priority: Option<Priority>,
    /// The group of the task, if it has one. Set for: created.
    pub group: Option<String>,
    /// The key of the task, if it has one. Set for: created.
    pub key: Option<String>,
    /// The name of the consumer that got the task. Set for: leased.
    pub consumer: Option<String>,
    /// The token of the lease. Set for: leased, and for the event that ended the lease.
    pub token: Option<LeaseToken>,
    /// How many times the task has been delivered so far. Set for: leased.
    pub deliveries: Option<u32>,
    /// How many times the task has failed so far. Set for: failed, dead.
    pub failures: Option<u32>,
    /// When the lease ends, by the wall clock. Set for: leased.
    pub until: Option<Millis>,
    /// The error message, cut to 256 bytes. Set for failed and dead, if there was one.
    pub reason: Option<String>,
}

/// The details of an event that is about to be written. The fields mean the same as in [`TaskEvent`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EventDetails<'a> {
    pub(crate) next_try: Option<Millis>,
    pub(crate) priority: Option<Priority>,
    pub(crate) group: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    pub(crate) consumer: Option<&'a str>,
    pub(crate) token: Option<LeaseToken>,
    pub(crate) deliveries: Option<u32>,
    pub(crate) failures: Option<u32>,
    pub(crate) until: Option<Millis>,
    pub(crate) reason: Option<&'a str>,
}

impl<'a> EventDetails<'a> {
    /// Returns the details of an event for a task that is tried next at `next_try`.
    pub(crate) fn due(next_try: Millis) -> Self {
        Self { next_try: Some(next_try), ..Self::default() }
    }

    /// Returns the details of an event for a task that was created or changed.
    pub(crate) fn placed(state: &State, group: Option<&'a str>) -> Self {
        Self { priority: Some(Priority(state.priority)), group, ..Self::due(state.next_try) }
    }

    /// Returns the details of an event for a task that was leased. The lease ends when the wall clock shows
    /// `until`.
    pub(crate) fn delivered(state: &State, consumer: &'a str, until: Millis) -> Self {
        Self {
            consumer: Some(consumer),
            deliveries: Some(state.deliveries),
            until: Some(until),
            ..Self::of_lease(state)
        }
    }

    /// Returns the details of an event for the end of a lease.
    pub(crate) fn of_lease(state: &State) -> Self {
        Self { token: Some(state.token), ..Self::default() }
    }

    /// Returns the details of an event for a task that has ended. `state` is its state before that.
    pub(crate) fn ended(state: &State) -> Self {
        if state.phase() == TaskState::Leased { Self::of_lease(state) } else { Self::default() }
    }

    /// Returns the details of an event for a failure. `due` is when the task is tried again.
    pub(crate) fn failed(state: &State, reason: &'a str, due: Option<Millis>) -> Self {
        Self {
            next_try: due,
            failures: Some(state.failures),
            reason: Some(cut(reason, EVENT_REASON_BYTES)),
            ..Self::of_lease(state)
        }
    }
}
