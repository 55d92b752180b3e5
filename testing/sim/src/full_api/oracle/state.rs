//! What the judge knows about tasks, queues and rates.

use std::collections::{BTreeMap, BTreeSet};

use z4_tasks::command::DueTime;
use z4_tasks::{
    EffectiveSettings, EventPosition, GroupSettings, Policies, QueueSettings, QueueStats, RateLimit,
    RowReader, TaskInfo,
};
use z4_types::{DurationMs, LeaseToken, Millis, QueueName, TaskId, TaskState};

use super::dependencies::TaskDependencies;
use super::schedules::ScheduleModel;
use crate::model::TaskTag;

/// One token of a rate limit, in the unit in which tokens are counted here: billionths of a token per second, times
/// milliseconds.
const TOKEN: u128 = 1_000_000_000_000;

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModelTaskState {
    /// The task waits for its time or for a consumer.
    Waiting,
    /// The task waits for other tasks to end.
    Blocked,
    /// A consumer has leased the task.
    Leased {
        /// The token of the lease.
        token: LeaseToken,
        /// When the lease ends.
        until: Millis,
    },
    /// The task has failed for the last time.
    Dead,
    /// The task has ended. The text says why.
    Ended(&'static str),
}

impl ModelTaskState {
    /// Returns whether the task has not ended.
    #[must_use]
    pub fn is_open(self) -> bool {
        !matches!(self, Self::Ended(_))
    }
}

/// What is known about a task.
#[derive(Debug, Clone)]
pub struct TaskModel {
    /// The name of the task's queue.
    pub queue: QueueName,
    /// The client's number for the task.
    pub tag: TaskTag,
    /// The group of the task, if it has one.
    pub group: Option<String>,
    /// The key of the task, and how long after its end nobody else can use this key.
    pub key: Option<(String, DurationMs)>,
    /// Whether the task still has its key.
    pub key_status: KeyStatus,
    /// The priority of the task.
    pub priority: u8,
    /// The earliest delivery time that somebody has given the task. Failures do not change it.
    pub deliver_at: Millis,
    /// When the task is due. This decides its position in the queue.
    pub due: Millis,
    /// Whether the due time is a fixed date that somebody has asked for.
    pub is_dated: bool,
    /// Set if the task has failed and belongs to a serial group: until this time, when it is tried again, it
    /// blocks the others.
    pub held: Option<Millis>,
    /// When the TTL of the task is over. None: it has no TTL.
    pub expires: Option<Millis>,
    /// How many failures make the task dead.
    pub max_attempts: u32,
    /// The task's own limit for failures, if it does not use the one of its queue.
    pub own_attempts: Option<u32>,
    /// The size of the payload, bytes.
    pub payload: u64,
    /// How often the task was delivered so far.
    pub deliveries: u32,
    /// How often the task has failed so far.
    pub failures: u32,
    /// The tasks that this one waits for.
    pub waits: TaskDependencies,
    /// The state of the task.
    pub state: ModelTaskState,
    /// Which ack counts although its lease has ended.
    pub late_ack: LateAck,
    /// When the task has ended, in elapsed time.
    pub ended_at: Option<Millis>,
    /// The etag of the task at the end of the last entry that touched it.
    pub etag: u64,
}

/// Which ack of a task counts although its lease has ended without a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LateAck {
    /// None does.
    None,
    /// The ack with this token.
    Of(LeaseToken),
    /// That is uncertain.
    Unsure,
}

/// Whether a queue is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseState {
    /// The queue is not paused.
    No,
    /// Somebody has paused the queue.
    Asked,
    /// The circuit breaker of the queue is open until this time. After that, one delivery is allowed as a test.
    Breaker(Millis),
    /// It is uncertain whether the queue is paused, because its circuit breaker may have opened or closed in this
    /// entry.
    Unsure,
}

/// A rate limit as a token bucket: each delivery takes a token, and new tokens arrive at the given rate.
#[derive(Debug, Clone, Copy, Default)]
pub struct TokenBucket {
    rate: Option<RateLimit>,
    tokens: u128,
    /// When new tokens were last added.
    pub at: Millis,
}

impl TokenBucket {
    /// Sets the rate. If it has changed, the bucket starts full.
    pub fn set(&mut self, rate: Option<RateLimit>, now: Millis) {
        if self.rate != rate {
            let tokens = rate.map_or(0, |rate| u128::from(rate.burst) * TOKEN);
            *self = Self { rate, tokens, at: now };
        }
    }

    /// Takes a token. Returns false if there is none.
    pub fn take(&mut self, now: Millis) -> bool {
        let Some(rate) = self.rate else { return true };
        let came = u128::from(now.since(self.at).0) * u128::from(rate.billionths);
        self.tokens = (self.tokens + came).min(u128::from(rate.burst) * TOKEN);
        self.at = now;
        let is_there = self.tokens >= TOKEN;
        self.tokens = self.tokens.saturating_sub(TOKEN);
        is_there
    }

    /// Returns the token of a delivery that did not take place.
    pub fn give_back(&mut self) {
        self.tokens += TOKEN;
    }
}

/// The limits of a group.
#[derive(Debug, Clone, Copy)]
pub struct GroupRules {
    /// Whether only one task of the group is leased at a time, in strict order.
    pub serial: bool,
    /// How many tasks of the group can be leased at the same time.
    pub concurrency: Option<u32>,
    /// How many tasks of the group can be delivered per second.
    pub rate: Option<RateLimit>,
}

/// What is known about a queue.
#[derive(Debug, Clone)]
pub struct QueueModel {
    /// The settings that were made for this queue.
    pub settings: QueueSettings,
    /// The settings that apply after policies and defaults are added.
    pub effective: EffectiveSettings,
    /// The etag of the queue's settings.
    pub etag: u64,
    /// The settings that were made for single groups of the queue.
    pub groups: BTreeMap<String, GroupSettings>,
    /// The groups for which a consumer has asked for a pause, each with the end of the pause. Until then, none of
    /// its tasks is delivered.
    pub rests: BTreeMap<String, Millis>,
    /// Whether the queue is paused.
    pub pause: PauseState,
    /// Whether the queue has a circuit breaker, or had one.
    pub has_breaker: bool,
    /// The rate limit of the queue.
    pub meter: TokenBucket,
    /// The rate limits of the queue's groups.
    pub meters: BTreeMap<String, TokenBucket>,
    /// The tasks of the queue that have not ended.
    pub open: BTreeSet<TaskId>,
    /// Keys of ended tasks that cannot be used again yet: the task that had the key, and until when it is
    /// reserved. None if the key may be free.
    pub used: BTreeMap<String, (TaskId, Option<Millis>)>,
    /// The counters of the queue. The number of tasks in each state is computed from `open` instead.
    pub stats: QueueStats,
    /// Where to continue reading the events of the queue.
    pub events: Option<EventPosition>,
    /// The schedules of the queue, by name.
    pub schedules: BTreeMap<String, ScheduleModel>,
    /// Whether something uncertain happened to the queue in this entry. Then its counters are read from the rows.
    pub recount: bool,
}

impl TaskModel {
    /// Returns the earliest time at which the task can be delivered.
    #[must_use]
    pub fn may_go(&self) -> Millis {
        self.held.unwrap_or(self.due)
    }
}

impl QueueModel {
    /// Returns a new queue without settings.
    #[must_use]
    pub fn new(name: &QueueName, policies: &Policies) -> Self {
        Self {
            settings: QueueSettings::default(),
            effective: policies.resolve(name.as_str(), None),
            etag: 0,
            groups: BTreeMap::new(),
            rests: BTreeMap::new(),
            pause: PauseState::No,
            has_breaker: false,
            meter: TokenBucket::default(),
            meters: BTreeMap::new(),
            open: BTreeSet::new(),
            used: BTreeMap::new(),
            stats: QueueStats::default(),
            events: None,
            schedules: BTreeMap::new(),
            recount: false,
        }
    }

    /// Returns the limits of a group.
    #[must_use]
    pub fn rules(&self, group: &str) -> GroupRules {
        let own = self.groups.get(group).copied().unwrap_or_default();
        let of_queue = &self.effective;
        GroupRules {
            serial: own.serial.unwrap_or(of_queue.group_serial),
            concurrency: own.concurrency.or(of_queue.group_concurrency),
            rate: own.rate.or(of_queue.group_rate),
        }
    }

    /// Computes the effective settings again, after the queue's own settings or the policies have changed.
    pub fn resolve(&mut self, name: &QueueName, policies: &Policies, now: Millis) {
        self.effective = policies.resolve(name.as_str(), Some(&self.settings));
        self.has_breaker |= self.effective.breaker.is_some();
        if matches!(self.pause, PauseState::Breaker(_)) {
            // With the new settings, the circuit breaker may be open for longer or shorter.
            self.pause = PauseState::Unsure;
        }
        self.meter.set(self.effective.rate, now);
        let groups: Vec<String> = self.meters.keys().cloned().collect();
        for group in groups {
            self.meter_of(&group, now);
        }
    }

    /// Returns the rate limit of a group.
    pub fn meter_of(&mut self, group: &str, now: Millis) -> &mut TokenBucket {
        let rate = self.rules(group).rate;
        let meter = self.meters.entry(group.to_owned()).or_default();
        meter.set(rate, now);
        meter
    }

    /// Stops the deliveries of a group's tasks until the given time.
    pub fn rest(&mut self, group: &str, until: Millis) {
        let rest = self.rests.entry(group.to_owned()).or_default();
        *rest = until.max(*rest);
    }

    /// Returns whether the deliveries of a group's tasks are stopped.
    #[must_use]
    pub fn rests(&self, group: &str, now: Millis) -> bool {
        self.rests.get(group).is_some_and(|until| *until > now)
    }
}

/// Returns when a new task is due that is created at `now`.
#[must_use]
pub fn due_of(due: DueTime, now: Millis) -> Millis {
    match due {
        DueTime::Now => now,
        DueTime::At(at) => at,
        DueTime::After(delay) => after(now, delay),
    }
}

/// Returns the time `span` after `at`, but at most the latest time that can be written as a date.
#[must_use]
pub fn after(at: Millis, span: DurationMs) -> Millis {
    (at + span).min(Millis::MAX_NAMEABLE)
}

/// Returns what the rows say about a task.
///
/// # Panics
/// If the rows are damaged, which [`z4_tasks::TaskMachine::check`] would have found.
#[must_use]
pub fn row(rows: &dyn RowReader, id: TaskId) -> Option<TaskInfo> {
    z4_tasks::get(rows, id).expect("rows in memory can be read")
}

/// Returns the state of a task according to its row.
#[must_use]
pub fn state_of(info: Option<&TaskInfo>) -> ModelTaskState {
    let Some(info) = info else { return ModelTaskState::Ended("something") };
    match (info.state, &info.lease) {
        (TaskState::Done, _) => ModelTaskState::Ended("its ack"),
        (TaskState::Cancelled, _) => ModelTaskState::Ended("its cancel"),
        (TaskState::Expired, _) => ModelTaskState::Ended("its TTL"),
        (TaskState::Blocked, _) => ModelTaskState::Blocked,
        (TaskState::Dead, _) => ModelTaskState::Dead,
        (_, Some(lease)) => ModelTaskState::Leased { token: lease.token, until: lease.until },
        (_, None) => ModelTaskState::Waiting,
    }
}

/// What has become of a task's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    /// The task has the key that it was created with, if any.
    Original,
    /// The task is dead, and has left its key to a newer task.
    Surrendered,
    /// A redrive has given the key back, with a window that the judge does not know.
    Reclaimed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_meter_allows_as_many_deliveries_as_the_rate_limit() {
        let mut meter = TokenBucket::default();
        assert!((0..9).all(|_| meter.take(Millis(1))), "no rate, no limit");
        meter.set(Some(RateLimit { billionths: 2_000_000_000, burst: 2 }), Millis(1_000));
        assert!(meter.take(Millis(1_000)) && meter.take(Millis(1_000)));
        assert!(!meter.take(Millis(1_499)));
        meter.set(Some(RateLimit { billionths: 2_000_000_000, burst: 3 }), Millis(1_500));
        assert!((0..3).all(|_| meter.take(Millis(1_500))) && meter.take(Millis(2_000)));
        assert!(!meter.take(Millis(2_001)));
    }
}
