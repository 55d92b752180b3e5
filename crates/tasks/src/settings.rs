//! The settings that a queue can have.
//!
//! Each setting can come from three places. The queue's own value comes first. Then comes the one of the most
//! specific policy: a policy has settings for all queues whose name matches a pattern ([`Policies`]). The last one
//! is z4's default. For example:
//!
//! ```text
//!                       max_attempts   ttl     lease_duration
//! queue acme/mail       -              1 h     -
//! policy acme/*         5              2 h     -
//! default               20             -       30 s
//! applies to acme/mail  5              1 h     30 s
//! ```
//! [`QueueSettings`] are one line of this table, and [`EffectiveSettings`] is the last one. To change settings, a
//! caller sends a [`SettingsPatch`] with only the fields to set or to clear. So two people can change different
//! settings at the same time.
//!
//! # Not here
//! - Rows, and computing what applies: `queue/config.rs`. What the settings do: `apply/`.
//! # Caveats
//! - If a policy sets a limit, a queue cannot say "no limit". It can set a limit that is never reached.

mod check;
mod effective;
mod group;
mod policies;

pub use check::check_pattern;
pub use effective::EffectiveSettings;
pub use group::{GroupFields, GroupPatch, GroupSettings, SetGroup};
pub use policies::Policies;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use z4_types::{DurationMs, Priority, QueueName};

use crate::codec::{ByteReader, MalformedBytes, put_len, put_long_text, put_u32, put_u64};
use crate::command::RetryPolicy;

/// A rate limit, as a token bucket: each delivery takes a token, and new tokens arrive at a constant rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// How many tokens arrive per second, in billionths of a token. So even a rate of one per month is possible.
    pub billionths: u64,
    /// How many tokens can be saved up while nothing is delivered. So many deliveries are then possible at once.
    pub burst: u32,
}

/// How long and how many finished tasks are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// How long each task is kept after its end. Zero: finished tasks are not kept.
    pub age: DurationMs,
    /// The largest number of finished tasks to keep. If there are more, the oldest are deleted. `None`: no limit.
    pub count: Option<u64>,
}

/// Settings of the circuit breaker, which pauses a queue when most of its deliveries fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakerSettings {
    /// The circuit breaker pauses the queue only if there were at least this many deliveries in the time window.
    pub deliveries: u32,
    /// The circuit breaker pauses the queue when at least this share of the deliveries in the time window has
    /// failed, in percent.
    pub failure_percent: u8,
    /// The length of the time window in which deliveries are counted.
    pub window: DurationMs,
    /// How long the circuit breaker pauses the queue before a delivery is tried again.
    pub cool_down: DurationMs,
}

/// Implemented by the types of all settings, so that their values can be written as bytes and read again.
trait Value: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes>;
}

/// Defines each setting once, and generates the code for merging, encoding and naming them.
///
/// One that 0.2.0 does not have ends with `=> #[serde(with = "z4_types::SinceVersion::<3>")]`.
macro_rules! settings {
    ($($(#[$doc:meta])* $bit:literal $NAME:ident $field:ident: $type:ty $(=> #[$since:meta])?,)*) => {
        /// The settings of a queue or of a policy. A field that is `None` is not set.
        #[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub struct QueueSettings {
            $($(#[$doc])* $(#[$since])? pub $field: Option<$type>,)*
        }

        impl SettingFields {
            $($(#[$doc])* pub const $NAME: Self = Self(1 << $bit);)*

            /// The set of all fields.
            pub const ALL: Self = Self($(1 << $bit)|*);

            const NAMES: &[(&str, Self)] = &[$((stringify!($field), Self::$NAME)),*];
        }

        impl QueueSettings {
            /// Returns which settings are set (not `None`).
            #[must_use]
            pub fn fields(&self) -> SettingFields {
                let mut fields = SettingFields::default();
                $(if self.$field.is_some() { fields.0 |= SettingFields::$NAME.0; })*
                fields
            }

            /// Changes the settings: gives new values to the fields that `patch` sets, and sets those that it
            /// clears to `None`.
            pub fn patch(&mut self, patch: &SettingsPatch) {
                $(if patch.set.$field.is_some() {
                    self.$field.clone_from(&patch.set.$field);
                } else if patch.clear.contains(SettingFields::$NAME) {
                    self.$field = None;
                })*
            }

            /// Fills the gaps: fields that are not set get the values that they have in `weaker`.
            pub fn fill_from(&mut self, weaker: &Self) {
                $(if self.$field.is_none() { self.$field.clone_from(&weaker.$field); })*
            }

            /// Appends the encoded settings (`docs/FORMATS.md`, "Task rows": settings).
            pub(crate) fn put(&self, out: &mut Vec<u8>) {
                put_u32(out, self.fields().0);
                $(if let Some(value) = &self.$field { value.put(out); })*
            }

            pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
                let fields = SettingFields::read(reader)?;
                Ok(Self {
                    $($field: if fields.contains(SettingFields::$NAME) {
                        Some(<$type>::read(reader)?)
                    } else {
                        None
                    },)*
                })
            }
        }
    };
}

settings! {
    /// Default lease duration, for consumers that do not ask for one.
    0 LEASE_DURATION lease_duration: DurationMs,
    /// How failed tasks are tried again, unless the task has its own policy.
    1 RETRY retry: RetryPolicy,
    /// After how many failures a task is dead, unless the task has its own limit.
    2 MAX_ATTEMPTS max_attempts: u32,
    /// Error messages after which a task is dead at once, without another attempt. The whole message must match.
    3 NON_RETRYABLE non_retryable: Vec<String>,
    /// How long finished tasks are kept.
    4 RETENTION retention: Retention,
    /// How long after its due time an unfinished task expires, unless the task has its own TTL.
    5 TTL ttl: DurationMs,
    /// The priority of tasks that do not have one of their own.
    6 PRIORITY priority: Priority,
    /// The largest number of unfinished tasks: those that are waiting, blocked or leased. Beyond that, new tasks
    /// are refused.
    7 MAX_BACKLOG max_backlog: u64,
    /// How many tasks the whole queue may deliver per second.
    8 RATE rate: RateLimit,
    /// How many tasks of the whole queue may be leased at the same time.
    9 CONCURRENCY concurrency: u32,
    /// How many tasks of each group may be leased at the same time.
    10 GROUP_CONCURRENCY group_concurrency: u32,
    /// How many tasks of each group may be delivered per second.
    11 GROUP_RATE group_rate: RateLimit,
    /// The share of each group when several groups have due tasks. A group with weight 2 gets twice as many
    /// deliveries as one with weight 1.
    12 GROUP_WEIGHT group_weight: u32,
    /// Whether the tasks of each group run one at a time and in order.
    13 GROUP_SERIAL group_serial: bool,
    /// How long a task must wait to become more urgent by one step of priority.
    14 AGEING ageing: DurationMs,
    /// The circuit breaker: when the queue is paused automatically because most deliveries fail.
    15 BREAKER breaker: BreakerSettings,
    /// How many life-cycle events of its tasks the queue keeps.
    16 EVENTS events: u64,
    /// How long one attempt may take, unless the task has its own limit.
    17 TIME_LIMIT time_limit: DurationMs,
    /// How long dead tasks are kept.
    18 DEAD_RETENTION dead_retention: DurationMs,
    /// The queue to which dead tasks move.
    19 DEAD_LETTER_QUEUE dead_letter_queue: QueueName,
    /// Whether a new `max_attempts` and a longer `ttl` also apply to existing tasks that have none of their own.
    20 RETROACTIVE retroactive: bool,
    /// Labels of the queue itself. They mean nothing to the state machine.
    21 LABELS labels: BTreeMap<String, String>,
    /// The URL to which the leader posts the tasks.
    22 WEBHOOK webhook: String,
    /// The hosts that tasks may name instead, separated by commas.
    23 WEBHOOK_HOSTS webhook_hosts: String,
    /// How long one request may take.
    24 WEBHOOK_TIMEOUT webhook_timeout: DurationMs,
    /// What signs the requests. It is sealed before it gets into a command.
    25 WEBHOOK_SECRET webhook_secret: String,
    /// Further headers of the requests, one on each line. They are sealed too.
    26 WEBHOOK_HEADERS webhook_headers: String,
    /// How long after its connection has closed a consumer loses its leases, if they have not expired by then.
    27 TAKEOVER_DELAY takeover_delay: DurationMs => #[serde(with = "z4_types::SinceVersion::<3>")],
    /// How long a due task may wait before the queue counts as late. Only alerts depend on it.
    28 LATENCY_TARGET latency_target: DurationMs => #[serde(with = "z4_types::SinceVersion::<3>")],
    /// The percentage of tasks that may fail or expire without an alert.
    29 TOLERATED_FAILURE_PERCENT tolerated_failure_percent: u32 => #[serde(with = "z4_types::SinceVersion::<3>")],
}

impl QueueSettings {
    /// Returns whether z4 itself is the worker of a queue with these settings.
    #[must_use]
    pub fn has_webhook(&self) -> bool {
        self.webhook.is_some() || self.webhook_hosts.is_some()
    }

    /// Returns the settings as bytes, for callers that store them without looking into them.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Reads settings from bytes. Returns `None` if they contain something that this version does not know.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes);
        let settings = Self::read(&mut reader).ok()?;
        reader.end("settings end").ok()?;
        Some(settings)
    }
}

/// A set of fields of [`QueueSettings`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingFields(u32);

impl SettingFields {
    /// The fields that hosts of cluster version 2 cannot read.
    pub const SINCE_THIRD_VERSION: Self =
        Self(Self::TAKEOVER_DELAY.0 | Self::LATENCY_TARGET.0 | Self::TOLERATED_FAILURE_PERCENT.0);

    /// The fields of a webhook.
    pub const OF_WEBHOOK: Self = Self(
        Self::WEBHOOK.0
            | Self::WEBHOOK_HOSTS.0
            | Self::WEBHOOK_TIMEOUT.0
            | Self::WEBHOOK_SECRET.0
            | Self::WEBHOOK_HEADERS.0,
    );

    /// Returns whether a field is in both sets.
    #[must_use]
    pub fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns whether this set contains all fields of `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the fields that are in at least one of the two sets.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the fields that are not in `other`.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the field with this name, which is the name of the field in [`QueueSettings`].
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|field| field.0 == name).map(|field| field.1)
    }

    /// Returns the names of the fields in this set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.iter().filter(move |field| self.contains(field.1)).map(|field| field.0)
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let fields = Self(reader.u32("settings fields")?);
        if Self::ALL.contains(fields) { Ok(fields) } else { Err(MalformedBytes("unknown settings field")) }
    }
}

/// A change of settings. Fields that are neither in `set` nor in `clear` stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SettingsPatch {
    /// The fields to set, with their new values.
    pub set: QueueSettings,
    /// The fields to clear, so that they have no value any more. If a field is also in `set`, it gets the value
    /// there.
    pub clear: SettingFields,
}

impl SettingsPatch {
    /// Appends the encoded change (`docs/FORMATS.md`, "Log entry": set queue).
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_u32(out, self.clear.0);
        self.set.put(out);
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        Ok(Self { clear: SettingFields::read(reader)?, set: QueueSettings::read(reader)? })
    }
}

impl Value for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        put_u32(out, *self);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        reader.u32("settings number")
    }
}

impl Value for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, *self);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        reader.u64("settings number")
    }
}

impl Value for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        match reader.u8("settings switch")? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(MalformedBytes("settings switch")),
        }
    }
}

impl Value for DurationMs {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.0);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        reader.u64("settings span").map(Self)
    }
}

impl Value for Priority {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.0);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        reader.u8("settings priority").map(Self)
    }
}

/// Implements [`Value`] with the bytes that these types have in other commands.
macro_rules! as_stored {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn put(&self, out: &mut Vec<u8>) {
                crate::codec::StoredValue::put(self, out);
            }

            fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
                crate::codec::StoredValue::read(reader)
            }
        }
    )*};
}

as_stored!(QueueName, String, BTreeMap<String, String>);

impl Value for RetryPolicy {
    fn put(&self, out: &mut Vec<u8>) {
        crate::codec::put_retry(out, self);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        crate::codec::read_retry(reader)
    }
}

impl Value for Retention {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.age.0);
        put_u64(out, self.count.unwrap_or(u64::MAX));
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let age = DurationMs(reader.u64("retention age")?);
        let count = reader.u64("retention count")?;
        Ok(Self { age, count: (count != u64::MAX).then_some(count) })
    }
}

/// A flag in a stored rate limit: the number is in billionths of a task per second. Without the flag, it is in
/// thousandths.
const IN_BILLIONTHS: u64 = 1 << 63;

impl Value for RateLimit {
    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.billionths | IN_BILLIONTHS);
        put_u32(out, self.burst);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let (rate, burst) = (reader.u64("rate")?, reader.u32("burst")?);
        let billionths = match rate & IN_BILLIONTHS {
            0 => rate.saturating_mul(1_000_000).min(IN_BILLIONTHS - 1),
            _ => rate ^ IN_BILLIONTHS,
        };
        Ok(Self { billionths, burst })
    }
}

impl Value for BreakerSettings {
    fn put(&self, out: &mut Vec<u8>) {
        put_u32(out, self.deliveries);
        out.push(self.failure_percent);
        put_u64(out, self.window.0);
        put_u64(out, self.cool_down.0);
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        Ok(Self {
            deliveries: reader.u32("breaker deliveries")?,
            failure_percent: reader.u8("breaker failures")?,
            window: DurationMs(reader.u64("breaker window")?),
            cool_down: DurationMs(reader.u64("breaker cool-down")?),
        })
    }
}

impl Value for Vec<String> {
    fn put(&self, out: &mut Vec<u8>) {
        put_len(out, self.len());
        self.iter().for_each(|text| put_long_text(out, text));
    }
    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let count = reader.u32("text count")? as usize;
        // Each text takes at least four bytes. So a damaged count cannot make us allocate a lot of memory.
        if count > reader.rest().len() / 4 {
            return Err(MalformedBytes("text count exceeds its bytes"));
        }
        (0..count).map(|_| reader.long_text("settings text").map(str::to_owned)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_sets_clears_and_leaves() {
        let mut settings = QueueSettings {
            max_attempts: Some(3),
            ttl: Some(DurationMs(9)),
            events: Some(7),
            ..QueueSettings::default()
        };
        let set = QueueSettings { max_attempts: Some(4), ..QueueSettings::default() };
        settings.patch(&SettingsPatch { set, clear: SettingFields::TTL.union(SettingFields::MAX_ATTEMPTS) });
        let expected = QueueSettings { max_attempts: Some(4), events: Some(7), ..QueueSettings::default() };
        assert_eq!(settings, expected, "set wins over clear");
        assert_eq!(settings.fields().names().collect::<Vec<_>>(), ["max_attempts", "events"]);
        assert_eq!(SettingFields::named("group_weight"), Some(SettingFields::GROUP_WEIGHT));
        assert_eq!(SettingFields::named("weight"), None);
    }

    #[test]
    fn a_rate_that_was_written_in_thousandths_is_the_same_rate() {
        let mut bytes = Vec::new();
        put_u64(&mut bytes, 2_500);
        put_u32(&mut bytes, 7);
        let rate = RateLimit::read(&mut ByteReader::new(&bytes)).expect("12 bytes");
        assert_eq!(rate, RateLimit { billionths: 2_500_000_000, burst: 7 });
        bytes.clear();
        rate.put(&mut bytes);
        assert_eq!(RateLimit::read(&mut ByteReader::new(&bytes)), Ok(rate));
    }

    #[test]
    fn settings_are_kept_as_bytes_and_unknown_fields_are_not_guessed() {
        let settings =
            QueueSettings { max_attempts: Some(3), group_serial: Some(true), ..QueueSettings::default() };
        let mut bytes = settings.encode();
        assert_eq!(QueueSettings::decode(&bytes), Some(settings));
        bytes.push(0);
        assert_eq!(QueueSettings::decode(&bytes), None, "more than it knows");
        bytes[3] |= 0x80;
        assert_eq!(QueueSettings::decode(&bytes), None, "a field of a later version");
        assert_eq!(QueueSettings::decode(&[]), None);
    }
}
