//! The settings that apply to a queue, after its own settings, policies and defaults have been combined.

use serde::{Deserialize, Serialize};
use z4_types::limits::{LEASE_MS_DEFAULT, MAX_ATTEMPTS_DEFAULT, RECENT_MS_MAX, RECENT_TASKS_MAX};
use z4_types::{DurationMs, Priority, QueueName};

use super::{BreakerSettings, QueueSettings, RateLimit, Retention};
use crate::command::RetryPolicy;

/// With the default back-off, a receiver can be down for a day.
const WEBHOOK_ATTEMPTS: u32 = 40;
const WEBHOOK_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// Without a limit, a backlog would flood the receiver.
const WEBHOOK_CONCURRENCY: u32 = 16;
/// The same for a queue whose tasks name their receivers.
const WEBHOOK_HOSTS_CONCURRENCY: u32 = 256;

/// The settings that apply to a queue. `None` means no limit, or that the feature is off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectiveSettings {
    /// Default lease duration, for consumers that do not ask for one.
    pub lease_duration: DurationMs,
    /// How failed tasks are tried again.
    pub retry: RetryPolicy,
    /// After how many failures a task is dead.
    pub max_attempts: u32,
    /// Error messages after which a task is dead at once.
    pub non_retryable: Vec<String>,
    /// How long finished tasks are kept.
    pub retention: Retention,
    /// How long after its due time an unfinished task expires. `None`: never.
    pub ttl: Option<DurationMs>,
    /// The priority of tasks that do not have one of their own.
    pub priority: Priority,
    /// The largest number of unfinished tasks: those that are waiting, blocked or leased. Beyond that, new tasks
    /// are refused.
    pub max_backlog: Option<u64>,
    /// How many tasks the whole queue may deliver per second.
    pub rate: Option<RateLimit>,
    /// How many tasks of the whole queue may be leased at the same time.
    pub concurrency: Option<u32>,
    /// How many tasks of each group may be leased at the same time.
    pub group_concurrency: Option<u32>,
    /// How many tasks of each group may be delivered per second.
    pub group_rate: Option<RateLimit>,
    /// The share of each group when several groups have due tasks: with weight 2, a group gets twice as many
    /// deliveries as with 1.
    pub group_weight: u32,
    /// Whether the tasks of each group run one at a time and in order.
    pub group_serial: bool,
    /// How long a task must wait to become more urgent by one step of priority.
    pub ageing: Option<DurationMs>,
    /// The circuit breaker: when the queue is paused automatically because most deliveries fail.
    pub breaker: Option<BreakerSettings>,
    /// How many life-cycle events of its tasks the queue keeps.
    pub events: u64,
    /// How long one attempt may take.
    pub time_limit: Option<DurationMs>,
    /// How long dead tasks are kept.
    pub dead_retention: Option<DurationMs>,
    /// Whether nobody has set a retention, so that the latest finished tasks are kept.
    pub keeps_recent: bool,
    /// The queue to which dead tasks move.
    pub dead_letter_queue: Option<QueueName>,
    /// Whether a new `max_attempts` and a longer `ttl` also apply to existing tasks.
    pub retroactive: bool,
    /// How long a request of the queue's webhook may take. `None`: it has no webhook.
    pub webhook_timeout: Option<DurationMs>,
    /// How long after its connection has closed a consumer loses its leases. `None`: when they expire.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub takeover_delay: Option<DurationMs>,
    /// How long a due task may wait before the queue counts as late. `None`: z4 judges by the backlog's trend.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub latency_target: Option<DurationMs>,
    /// The percentage of tasks that may fail or expire without an alert. `None`: the default of `health/outcomes.rs`.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub tolerated_failure_percent: Option<u32>,
}

impl Retention {
    /// What a queue without a retention keeps at most.
    pub const OF_RECENT: Self = Self { age: DurationMs(RECENT_MS_MAX), count: Some(RECENT_TASKS_MAX) };
}

impl From<QueueSettings> for EffectiveSettings {
    fn from(mut settings: QueueSettings) -> Self {
        let webhook_timeout =
            settings.has_webhook().then(|| settings.webhook_timeout.unwrap_or(WEBHOOK_TIMEOUT));
        if settings.has_webhook() {
            let has_hosts = settings.webhook_hosts.is_some();
            settings.concurrency.get_or_insert(if has_hosts {
                WEBHOOK_HOSTS_CONCURRENCY
            } else {
                WEBHOOK_CONCURRENCY
            });
            settings.max_attempts.get_or_insert(WEBHOOK_ATTEMPTS);
        }

        Self {
            lease_duration: settings.lease_duration.unwrap_or(DurationMs(LEASE_MS_DEFAULT)),
            retry: settings.retry.unwrap_or_default(),
            max_attempts: settings.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT),
            non_retryable: settings.non_retryable.unwrap_or_default(),
            retention: settings.retention.unwrap_or(Retention { age: DurationMs(0), count: None }),
            ttl: settings.ttl,
            priority: settings.priority.unwrap_or_default(),
            max_backlog: settings.max_backlog,
            rate: settings.rate,
            concurrency: settings.concurrency,
            group_concurrency: settings.group_concurrency,
            group_rate: settings.group_rate,
            group_weight: settings.group_weight.unwrap_or(1),
            group_serial: settings.group_serial.unwrap_or(false),
            ageing: settings.ageing,
            breaker: settings.breaker,
            events: settings.events.unwrap_or(0),
            time_limit: settings.time_limit,
            dead_retention: settings.dead_retention,
            dead_letter_queue: settings.dead_letter_queue,
            keeps_recent: settings.retention.is_none(),
            retroactive: settings.retroactive.unwrap_or(false),
            webhook_timeout,
            takeover_delay: settings.takeover_delay,
            latency_target: settings.latency_target,
            tolerated_failure_percent: settings.tolerated_failure_percent,
        }
    }
}
