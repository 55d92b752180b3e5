//! Tasks to create, tasks that were delivered, and how to settle them. Stored tasks are in `stored.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use z4_proto::convert::{self, timestamp};
use z4_proto::v1;
use z4_types::limits::{ATTEMPT_LOG_BYTES_MAX, REASON_BYTES_MAX, STACK_TRACE_BYTES_MAX};
use z4_types::{LeaseToken, Millis, TaskId, cut_middle, labels};

use crate::stored::{span, time};
use crate::values::STRING_LABEL;
use crate::{Attempt, Error, FollowUp, IsolationMode};

/// A task to create. The server checks the values, and its error names the field.
///
/// ```
/// # use std::time::Duration;
/// # use z4_client::NewTask;
/// let task = NewTask::new("hello").delay(Duration::from_secs(5)).priority(10).metadata("user", "u1");
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NewTask(pub(crate) v1::NewTask);

impl NewTask {
    /// Returns a task that is due now, with these bytes as its payload. See also [`NewTask::json`] and
    /// [`NewTask::text`].
    #[must_use]
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self(v1::NewTask { payload: payload.into(), ..Default::default() })
    }

    /// Replaces the payload.
    #[must_use]
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.0.payload = payload.into();
        self.0.metadata.remove(STRING_LABEL);
        self
    }

    /// Sets the type: what kind of work this is, such as `send_receipt`. z4 keeps statistics for each type, and
    /// [`Handlers`](crate::Handlers) choose by it.
    #[must_use]
    pub fn task_type(mut self, name: impl Into<String>) -> Self {
        self.0.r#type = name.into();
        self
    }

    /// Makes the task due at a point in time. This replaces a delay.
    #[must_use]
    pub fn deliver_at(mut self, time: Millis) -> Self {
        self.0.schedule = Some(v1::new_task::Schedule::DeliverAt(timestamp(time)));
        self
    }

    /// Makes the task due this long after its creation. This replaces a point in time.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.0.schedule = Some(v1::new_task::Schedule::Delay(pb_duration(delay)));
        self
    }

    /// Sets the priority, 0 to 255. Lower numbers go first. The default is that of the queue, or 128.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.0.priority = Some(u32::from(priority));
        self
    }

    /// Adds a label.
    #[must_use]
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.metadata.insert(key.into(), value.into());
        self
    }

    /// Sets how many failures make the task dead, at least 1. The default is that of the queue, or 20.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.0.max_attempts = Some(attempts);
        self
    }

    /// Sets how the task is retried. The default is the policy of the queue.
    #[must_use]
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.0.retry = Some(policy.to_pb());
        self
    }

    /// Sets how long after its creation the task expires, if it is not done by then.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.ttl = Some(pb_duration(ttl));
        self
    }

    /// Sets a key. A queue has at most one open task for each key, and the policy says what happens if there is one
    /// already.
    ///
    /// ```
    /// # use z4_client::{KeyPolicy, NewTask};
    /// let task = NewTask::new("reindex").key("document-7", KeyPolicy::Keep);
    /// ```
    #[must_use]
    pub fn key(mut self, key: impl Into<String>, policy: KeyPolicy) -> Self {
        self.0.key = key.into();
        self.0.key_policy = policy.to_pb().into();
        self
    }

    /// Makes the task wait until all of these tasks have ended. They can be in any queue. One that has ended and is
    /// not kept counts as done only if z4 can rule out that it has failed. Further calls
    /// add more tasks, up to 10,000 in all.
    ///
    /// ```
    /// # use z4_client::{NewTask, OnDependencyFailure, TaskId};
    /// # let (cut, subtitles) = (TaskId(1), TaskId(2));
    /// let publish = NewTask::new("publish").after([cut, subtitles]).on_failure(OnDependencyFailure::Wait);
    /// let report = NewTask::new("report").after([cut, subtitles]).on_failure(OnDependencyFailure::Run);
    /// ```
    #[must_use]
    pub fn after(mut self, tasks: impl IntoIterator<Item = TaskId>) -> Self {
        self.0.after.extend(tasks.into_iter().map(|id| id.to_string()));
        self
    }

    /// Sets what happens if one of the tasks in [`NewTask::after`] fails. By default, this task is cancelled.
    #[must_use]
    pub fn on_failure(mut self, policy: OnDependencyFailure) -> Self {
        self.0.on_failure = match policy {
            OnDependencyFailure::Cancel => v1::OnFailure::Cancel,
            OnDependencyFailure::Run => v1::OnFailure::Run,
            OnDependencyFailure::Wait => v1::OnFailure::Wait,
        }
        .into();
        self
    }

    /// Adds the task to a batch. See [`NewBatch`](crate::NewBatch).
    #[must_use]
    pub fn batch(self, id: TaskId) -> Self {
        self.metadata(labels::BATCH, id.to_string())
    }

    /// Keeps the key reserved for this long after the task has ended.
    #[must_use]
    pub fn key_window(mut self, window: Duration) -> Self {
        self.0.key_window = Some(pb_duration(window));
        self
    }

    /// With [`KeyPolicy::Debounce`]: the open task is not postponed beyond this long after its creation.
    #[must_use]
    pub fn key_max_wait(mut self, wait: Duration) -> Self {
        self.0.key_max_wait = Some(pb_duration(wait));
        self
    }

    /// Sets how long one attempt may take, at least 100 ms. After that, the attempt has failed. The default is the
    /// limit of the queue, or none.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.0.time_limit = Some(pb_duration(limit));
        self
    }

    /// Keeps the task and its result for this long after it has ended. The default is the retention of the queue.
    #[must_use]
    pub fn keep(mut self, span: Duration) -> Self {
        self.0.keep = Some(pb_duration(span));
        self
    }

    /// Sets the group: the customer, tenant or document that the task belongs to. Groups take turns, and each can have
    /// limits of its own.
    #[must_use]
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.0.group = group.into();
        self
    }

    /// Sets a request id. Creating a task again with the same id within ten minutes returns the first task, also from
    /// another program. You do not need this for the retries of this client, which have ids of their own.
    #[must_use]
    pub fn request_id(mut self, id: impl Into<String>) -> Self {
        self.0.request_id = id.into();
        self
    }
}

/// What happens to a task if one of the tasks that it waits for fails. A task counts as failed here if it is dead,
/// cancelled, purged or expired.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnDependencyFailure {
    /// The task is cancelled.
    #[default]
    Cancel,
    /// The task is delivered anyway, as soon as all tasks for which it waits have ended.
    Run,
    /// The task goes on waiting while the other one is dead, and runs if that is redriven and succeeds. It is cancelled
    /// if the other one is cancelled, purged or expires. Most chains of steps want this. It needs cluster version 2.
    Wait,
}

/// The answer to a create request: the id of the task, and whether the task existed before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreatedTask {
    /// The id of the task.
    pub id: TaskId,
    /// Whether no new task was created, because this older task has the same key. If the create request had to be
    /// repeated, this is not known, so it is false.
    pub existed: bool,
}

/// What happens to a new task if an open task of the queue has the same key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyPolicy {
    /// The new task is refused with `KEY_TAKEN`. [`Error::task`] is the task that has the key.
    #[default]
    Fail,
    /// The new task is not created, and the id of the old one is returned. But if the old task is dead, it is
    /// cancelled and the new one is created.
    Keep,
    /// The old task is cancelled. But if a consumer holds it, the new task is refused with `KEY_TAKEN`.
    Replace,
    /// The old task gets the payload and metadata of the new one, and the later of the two due times. The id of the
    /// old task is returned. But if a consumer holds it, the new task waits until it has ended. In cluster version 1,
    /// or with `after`, it is refused with `KEY_TAKEN` then.
    Debounce,
    /// At most one task with the key runs and one waits. If one is waiting, it gets the payload and metadata of
    /// the new one, and its id is returned. If there is only a running one, the new task waits until it has ended.
    Coalesce,
}

impl KeyPolicy {
    fn to_pb(self) -> v1::KeyPolicy {
        match self {
            Self::Fail => v1::KeyPolicy::Fail,
            Self::Keep => v1::KeyPolicy::Keep,
            Self::Replace => v1::KeyPolicy::Replace,
            Self::Debounce => v1::KeyPolicy::Debounce,
            Self::Coalesce => v1::KeyPolicy::Coalesce,
        }
    }
}

/// How failed tasks are retried: after `initial * multiplier^(failures - 1)`, but at most `max`, with jitter.
///
/// ```
/// # use std::time::Duration;
/// let policy = z4_client::RetryPolicy::default().initial_delay(Duration::from_secs(5)).multiplier(1.5);
/// assert_eq!(policy.multiplier_percent, 150);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// How long to wait after the first failure.
    pub initial: Duration,
    /// The longest time to wait between two attempts.
    pub max: Duration,
    /// How long each wait is, in percent of the one before: 100 to 10,000. For example, 200 doubles it each time.
    pub multiplier_percent: u32,
    /// How much of the wait is random, in percent: 0 to 100.
    pub jitter_percent: u32,
}

impl Default for RetryPolicy {
    /// Returns the server's default: from a second up to an hour, doubling each time, with a jitter of 20%.
    fn default() -> Self {
        let (initial, max) = (Duration::from_secs(1), Duration::from_secs(3_600));
        Self { initial, max, multiplier_percent: 200, jitter_percent: 20 }
    }
}

impl RetryPolicy {
    /// Sets the delay after the first failure.
    #[must_use]
    pub fn initial_delay(self, initial: Duration) -> Self {
        Self { initial, ..self }
    }

    /// Sets the longest delay.
    #[must_use]
    pub fn max_delay(self, max: Duration) -> Self {
        Self { max, ..self }
    }

    /// Sets by how much each delay grows: 1 to 100.
    #[must_use]
    pub fn multiplier(self, factor: f64) -> Self {
        Self { multiplier_percent: percent(factor), ..self }
    }

    /// Sets the random part of a delay: 0 to 1.
    #[must_use]
    pub fn jitter(self, fraction: f64) -> Self {
        Self { jitter_percent: percent(fraction), ..self }
    }

    /// Returns the policy as a message of the API.
    #[must_use]
    pub fn to_pb(self) -> v1::RetryPolicy {
        v1::RetryPolicy {
            initial_delay: Some(pb_duration(self.initial)),
            max_delay: Some(pb_duration(self.max)),
            multiplier_percent: Some(self.multiplier_percent),
            jitter_percent: Some(self.jitter_percent),
        }
    }
}

/// Converts a factor to percent. A negative one or NaN becomes a number that the server refuses, and not zero.
fn percent(factor: f64) -> u32 {
    if factor >= 0.0 { (factor * 100.0).round() as u32 } else { u32::MAX }
}

impl TryFrom<v1::RetryPolicy> for RetryPolicy {
    type Error = Error;

    /// Converts a retry policy of the API. Unset fields get their defaults.
    fn try_from(policy: v1::RetryPolicy) -> Result<Self, Error> {
        let usual = Self::default();
        Ok(Self {
            initial: span(policy.initial_delay, "retry.initial_delay")?.unwrap_or(usual.initial),
            max: span(policy.max_delay, "retry.max_delay")?.unwrap_or(usual.max),
            multiplier_percent: policy.multiplier_percent.unwrap_or(usual.multiplier_percent),
            jitter_percent: policy.jitter_percent.unwrap_or(usual.jitter_percent),
        })
    }
}

/// A task that was delivered to this consumer, with its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Task {
    /// The id of the task.
    pub id: TaskId,
    /// The token of the lease. It grows with every delivery of the queue. So another system can use it as a fencing
    /// token, to refuse writes that belong to an older delivery.
    pub token: LeaseToken,
    /// The name of the queue.
    pub queue: Arc<str>,
    /// The type of the task, if it has one.
    pub task_type: Option<String>,
    /// The payload: the data for the consumer. It shares its memory with the whole batch, so copy what you keep
    /// for long.
    pub payload: Bytes,
    /// The labels of the task, without `z4-string`. See [`Task::stored_metadata`].
    pub metadata: BTreeMap<String, String>,
    /// The priority. Tasks with lower numbers go first.
    pub priority: u8,
    /// When the task was due.
    pub deliver_at: Millis,
    /// When the task was created.
    pub created_at: Millis,
    /// When the lease ends, by the shard's clock.
    pub lease_until: Millis,
    /// How often the task was delivered, including this time.
    pub deliveries: u32,
    /// How often the task has failed.
    pub failures: u32,
    /// Whether the task is dead if this attempt fails.
    pub is_last_attempt: bool,
    /// The key of the task, if it has one.
    pub key: Option<String>,
    /// The group of the task, if it has one.
    pub group: Option<String>,
    /// How a [managed](crate::PullOptions::managed) stream must begin the task. A [`Consumer`](crate::Consumer) does
    /// that for you.
    pub care: IsolationMode,
    /// How often in a row its lease has ended without a report. A server of 0.1.0 always says 0.
    pub interruptions: u32,
    /// Whether its TTL ends within five minutes. A server of 0.1.0 never says so.
    pub expires_soon: bool,
    /// Whether the attempt has a time limit.
    pub has_time_limit: bool,
    /// How long the attempt may take. `None` if there is no limit, or if the server runs 0.1.0.
    pub time_limit: Option<Duration>,
    /// In a handler: says when to stop, and takes reports of progress and lines for the log.
    pub attempt: Attempt,
    /// The value of the label `z4-string`, which says how the payload holds a string.
    pub(crate) string_label: Option<String>,
}

impl Task {
    /// Returns a first delivery that no server knows, for the test of a handler. Set other fields afterwards.
    ///
    /// ```
    /// let mut task = z4_client::Task::for_test("mail", "hello");
    /// task.failures = 2;
    /// ```
    #[must_use]
    pub fn for_test(queue: &str, payload: impl Into<Bytes>) -> Self {
        Self {
            id: TaskId(1),
            token: LeaseToken(1),
            queue: queue.into(),
            payload: payload.into(),
            metadata: BTreeMap::new(),
            priority: z4_types::Priority::default().0,
            deliver_at: Millis(0),
            created_at: Millis(0),
            lease_until: Millis::MAX_NAMEABLE,
            deliveries: 1,
            failures: 0,
            is_last_attempt: false,
            task_type: None,
            key: None,
            group: None,
            care: IsolationMode::Ordinary,
            interruptions: 0,
            expires_soon: false,
            has_time_limit: false,
            time_limit: None,
            attempt: Attempt::default(),
            string_label: None,
        }
    }

    pub(crate) fn from_pb(mut task: v1::LeasedTask, queue: &Arc<str>) -> Result<Self, Error> {
        Ok(Self {
            string_label: task.metadata.remove(STRING_LABEL),
            interruptions: task.interruptions,
            care: match task.care() {
                v1::Care::Unspecified => IsolationMode::Ordinary,
                v1::Care::Confirm => IsolationMode::Confirm,
                v1::Care::Isolate => IsolationMode::Isolate,
            },
            expires_soon: task.expires_soon,
            has_time_limit: task.has_time_limit,
            time_limit: span(task.time_limit, "tasks.time_limit")?,
            attempt: Attempt::default(),
            id: convert::task_id(&task.id, "tasks.id")?,
            token: LeaseToken(task.token),
            queue: Arc::clone(queue),
            payload: task.payload,
            metadata: task.metadata,
            priority: u8::try_from(task.priority).unwrap_or(u8::MAX),
            deliver_at: time(task.deliver_at, "tasks.deliver_at")?,
            created_at: time(task.created_at, "tasks.created_at")?,
            lease_until: time(task.lease_until, "tasks.lease_until")?,
            deliveries: task.deliveries,
            failures: task.failures,
            is_last_attempt: task.is_last_attempt,
            task_type: Some(task.r#type).filter(|name| !name.is_empty()),
            key: Some(task.key).filter(|key| !key.is_empty()),
            group: Some(task.group).filter(|group| !group.is_empty()),
        })
    }

    /// Returns the id of the batch that the task belongs to.
    #[must_use]
    pub fn batch(&self) -> Option<TaskId> {
        self.metadata.get(labels::BATCH)?.parse().ok()
    }

    /// Returns the settlement that reports `verdict` for this delivery.
    #[must_use]
    pub fn settle(&self, verdict: Verdict) -> Settlement {
        Settlement::new(self.id, self.token, verdict)
    }
}

/// What a consumer reports about a task that was delivered to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The task is done. It is deleted, or kept for as long as the queue's retention says.
    Ack,
    /// The task is done and has a result. That is kept with the task if the queue keeps finished tasks.
    AckWith {
        /// The result, at most 64 KiB.
        result: Bytes,
    },
    /// The task is done, and these tasks are created if, and only if, this ack counts. If they are refused with
    /// `FOLLOW_UPS_REFUSED`, the attempt has failed. This needs cluster version 2.
    AckThen {
        /// The result, at most 64 KiB. It can be empty.
        result: Bytes,
        /// At most 1,000 tasks, with 1 MiB together.
        follow_ups: Vec<FollowUp>,
    },
    /// The task has failed. This counts towards `max_attempts`.
    Nack {
        /// How long to wait before the next delivery. None for what the retry policy says.
        delay: Option<Duration>,
        /// For how long no tasks of the same group are delivered, at most 24 h. None to continue with the group.
        slow_group: Option<Duration>,
        /// Why the task has failed. The first 1,024 bytes are kept as its last error.
        reason: String,
    },
    /// The task has failed, and would fail again. It is dead at once, even if it has attempts left.
    NackDead {
        /// Why the task has failed, as in `Nack`.
        reason: String,
    },
    /// The consumer gives the task back without doing it. This does not count as a failure.
    Release {
        /// How long to wait before the next delivery.
        delay: Duration,
    },
    /// The consumer gives back a task that it has not begun. This does not even count as a delivery.
    Unstarted,
    /// A [managed](crate::PullOptions::managed) consumer says whether this is the only task that runs in its process.
    /// The lease is extended.
    Alone {
        /// When the lease ends: this long from now, 100 ms to 12 h.
        lease: Duration,
        /// Whether the task has failed if the consumer is lost.
        alone: bool,
    },
    /// The consumer needs more time for the task, so its lease is extended.
    Extend {
        /// When the lease ends: this long from now, 100 ms to 12 h.
        lease: Duration,
    },
    /// The consumer needs more time for the task, and reports its progress. The lease is extended.
    ExtendWith {
        /// When the lease ends: this long from now, 100 ms to 12 h.
        lease: Duration,
        /// The progress so far. The first 1,024 bytes are kept with the task until the next report.
        progress: String,
    },
}

impl Verdict {
    /// Returns whether the consumer keeps the task, because it has only extended the lease.
    pub(crate) fn extends(&self) -> bool {
        matches!(self, Self::Extend { .. } | Self::ExtendWith { .. } | Self::Alone { .. })
    }
}

/// The result of one delivery, as it is reported to the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settlement {
    /// The id of the task.
    pub id: TaskId,
    /// The token of the lease.
    pub token: LeaseToken,
    /// What the consumer reports: that the task is done, has failed, is given back, or needs more time.
    pub verdict: Verdict,
    /// What is recorded about the attempt, if the task is done or has failed.
    pub details: AttemptDetails,
}

/// What only the consumer knows about an attempt. A [`Consumer`](crate::Consumer) fills this in by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptDetails {
    /// How long the work took. None for the time since the delivery.
    pub run_time: Option<Duration>,
    /// Where the attempt has failed. Of more than 8 KiB, both ends are kept.
    pub stack_trace: String,
    /// What the handler has logged. Of more than 4 KiB, both ends are kept.
    pub log: String,
}

impl Settlement {
    /// Returns a settlement without details.
    #[must_use]
    pub fn new(id: TaskId, token: LeaseToken, verdict: Verdict) -> Self {
        Self { id, token, verdict, details: AttemptDetails::default() }
    }

    /// Estimates the size of its result, follow-ups and texts in a request, in bytes.
    fn bytes(&self) -> usize {
        let of_verdict = match &self.verdict {
            Verdict::AckWith { result } => result.len(),
            Verdict::AckThen { result, follow_ups } => {
                result.len() + follow_ups.iter().map(FollowUp::bytes).sum::<usize>()
            }
            Verdict::Nack { reason, .. } | Verdict::NackDead { reason } => cut(reason).len(),
            Verdict::ExtendWith { progress, .. } => cut(progress).len(),
            _ => 0,
        };
        let trace = self.details.stack_trace.len().min(STACK_TRACE_BYTES_MAX);
        of_verdict + trace + self.details.log.len().min(ATTEMPT_LOG_BYTES_MAX)
    }

    pub(crate) fn to_pb(&self) -> v1::Settlement {
        use v1::settlement::Verdict as Pb;

        let extend = |lease, progress, alone| {
            Pb::Extend(v1::Extend { lease_duration: Some(pb_duration(lease)), progress, alone })
        };
        let stack_trace = cut_middle(&self.details.stack_trace, STACK_TRACE_BYTES_MAX).into_owned();
        let verdict = match &self.verdict {
            Verdict::Ack => Pb::Ack(v1::Ack::default()),
            Verdict::AckWith { result } => {
                Pb::Ack(v1::Ack { result: result.clone(), follow_ups: Vec::new() })
            }
            // A host of 0.1.0 would take a plain ack, and drop its follow-ups.
            Verdict::AckThen { result, follow_ups } => Pb::AckWithFollowUps(v1::Ack {
                result: result.clone(),
                follow_ups: follow_ups.iter().map(|follow_up| follow_up.0.clone()).collect(),
            }),
            Verdict::Nack { delay, slow_group, reason } => Pb::Nack(v1::Nack {
                delay: delay.map(pb_duration),
                slow_group: slow_group.map(pb_duration),
                reason: cut(reason).to_owned(),
                dead: false,
                stack_trace,
            }),
            Verdict::NackDead { reason } => Pb::Nack(v1::Nack {
                reason: cut(reason).to_owned(),
                dead: true,
                stack_trace,
                ..Default::default()
            }),
            Verdict::Release { delay } => Pb::Release(v1::Release {
                delay: (!delay.is_zero()).then(|| pb_duration(*delay)),
                unstarted: false,
            }),
            Verdict::Unstarted => Pb::Release(v1::Release { delay: None, unstarted: true }),
            Verdict::Alone { lease, alone } => extend(*lease, String::new(), Some(*alone)),
            Verdict::Extend { lease } => extend(*lease, String::new(), None),
            Verdict::ExtendWith { lease, progress } => extend(*lease, cut(progress).to_owned(), None),
        };

        let mut settlement =
            v1::Settlement { id: self.id.to_string(), token: self.token.0, ..Default::default() };
        if matches!(verdict, Pb::Ack(_) | Pb::AckWithFollowUps(_) | Pb::Nack(_)) {
            // Zero would mean that the time is not known.
            let micros = self.details.run_time.map_or(0, |span| span.as_micros().max(1));
            settlement.run_micros = u64::try_from(micros).unwrap_or(u64::MAX);
            settlement.log = cut_middle(&self.details.log, ATTEMPT_LOG_BYTES_MAX).into_owned();
        }
        settlement.verdict = Some(verdict);
        settlement
    }
}

/// Returns how many of these settlements go into the next request. Their results and texts may have about 1 MiB. So the
/// server can always read the request; otherwise it would end the stream.
pub(crate) fn fitting<'a>(settlements: impl IntoIterator<Item = &'a Settlement>) -> usize {
    const REQUEST_BYTES: usize = 1 << 20;

    let mut bytes = 0;
    let has_room = |settlement: &&Settlement| {
        let has_room = bytes < REQUEST_BYTES;
        bytes += settlement.bytes();
        has_room
    };
    settlements.into_iter().take_while(has_room).count()
}

/// Shortens the reason of a failure to the part that is kept with the task. The server would cut it as well, but a
/// thousand long reasons could make a frame that is too large for it to read.
pub(crate) fn cut(reason: &str) -> &str {
    z4_types::cut(reason, REASON_BYTES_MAX)
}

/// Converts a duration to protobuf. Durations of more than 10,000 years become 10,000 years.
pub(crate) fn pb_duration(span: Duration) -> z4_proto::Duration {
    convert::pb_duration(whole_millis(span))
}

/// Rounds up to whole milliseconds.
pub(crate) fn whole_millis(span: Duration) -> z4_types::DurationMs {
    let ms = span.as_nanos().div_ceil(1_000_000);
    z4_types::DurationMs(u64::try_from(ms).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_cut_at_a_character_boundary() {
        let check = |text: &str, kept: usize| assert_eq!(cut(text), &text[..kept]);
        check("", 0);
        check(&"x".repeat(REASON_BYTES_MAX), REASON_BYTES_MAX);
        check(&"x".repeat(REASON_BYTES_MAX + 1), REASON_BYTES_MAX);
        // Each of these characters has two bytes, after one with a single byte. So the limit is in the middle of a
        // character.
        check(&format!("x{}", "é".repeat(REASON_BYTES_MAX)), REASON_BYTES_MAX - 1);
    }
}
