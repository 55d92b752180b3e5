//! Reads and writes the fields of `QueueSettings` by the table in [`z4_types::queue_settings`].
//!
//! With this, `z4t` and the dashboard handle all settings without naming any of them.

mod text;

use z4_types::queue_settings::{SETTINGS, SettingSpec};

use crate::{Duration, v1};
pub use text::{parse_breaker, parse_label, parse_retry};

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::SettingValue as Value;

/// The value of a setting. There is a variant for each [`SettingKind`](z4_types::queue_settings::SettingKind).
#[derive(Debug, Clone, PartialEq)]
pub enum SettingValue {
    /// A duration.
    Duration(Duration),
    /// A whole number.
    Count(u64),
    /// On or off.
    Switch(bool),
    /// A list of reasons for which tasks fail.
    Reasons(v1::ReasonList),
    /// A rate limit with its burst.
    Rate(v1::Rate),
    /// How long finished tasks are kept, and how many.
    Retention(v1::Retention),
    /// A retry policy.
    Retry(v1::RetryPolicy),
    /// A circuit breaker.
    Breaker(v1::Breaker),
    /// A text, secret or not.
    Text(String),
    /// Names with a value each.
    Labels(v1::Labels),
}

impl v1::QueueSettings {
    /// Returns the value of one of the [`SETTINGS`], if it is set.
    #[must_use]
    pub fn get(&self, setting: &SettingSpec) -> Option<SettingValue> {
        // The copy is small, and saves us a second list of all fields.
        self.clone().field(setting).value()
    }

    /// Returns the settings that are set, with their values.
    pub fn values(&self) -> impl Iterator<Item = (&'static SettingSpec, SettingValue)> {
        SETTINGS.iter().filter_map(|setting| Some((setting, self.get(setting)?)))
    }

    /// Sets one of the [`SETTINGS`].
    ///
    /// # Panics
    /// If the value does not fit the kind of the setting.
    pub fn set(&mut self, setting: &SettingSpec, value: SettingValue) {
        self.field(setting).set(value);
    }

    fn field(&mut self, setting: &SettingSpec) -> &mut dyn Field {
        match setting.path {
            "retry" => &mut self.retry,
            "max_attempts" => &mut self.max_attempts,
            "non_retryable_reasons" => &mut self.non_retryable_reasons,
            "lease_duration" => &mut self.lease_duration,
            "time_limit" => &mut self.time_limit,
            "takeover_delay" => &mut self.takeover_delay,
            "latency_target" => &mut self.latency_target,
            "tolerated_failure_percent" => &mut self.tolerated_failure_percent,
            "rate" => &mut self.rate,
            "concurrency" => &mut self.concurrency,
            "max_backlog" => &mut self.max_backlog,
            "default_ttl" => &mut self.default_ttl,
            "default_priority" => &mut self.default_priority,
            "ageing" => &mut self.ageing,
            "retention" => &mut self.retention,
            "dead_retention" => &mut self.dead_retention,
            "dead_letter_queue" => &mut self.dead_letter_queue,
            "events_kept" => &mut self.events_kept,
            "breaker" => &mut self.breaker,
            "retroactive" => &mut self.retroactive,
            "labels" => &mut self.labels,
            "webhook" => &mut self.webhook,
            "webhook_hosts" => &mut self.webhook_hosts,
            "webhook_timeout" => &mut self.webhook_timeout,
            "webhook_secret" => &mut self.webhook_secret,
            "webhook_headers" => &mut self.webhook_headers,
            "groups.concurrency" => &mut self.groups.get_or_insert_default().concurrency,
            "groups.rate" => &mut self.groups.get_or_insert_default().rate,
            "groups.weight" => &mut self.groups.get_or_insert_default().weight,
            "groups.serial" => &mut self.groups.get_or_insert_default().serial,
            path => unreachable!("the setting {path} needs a line in this match"),
        }
    }
}

/// A field of the message, whatever its type is.
trait Field {
    fn value(&self) -> Option<SettingValue>;
    fn set(&mut self, value: SettingValue);
}

/// Says which variant of [`SettingValue`] holds each type of field.
macro_rules! fields {
    ($($type:ty => $variant:ident,)*) => {$(
        impl Field for Option<$type> {
            fn value(&self) -> Option<SettingValue> {
                self.clone().map(|value| SettingValue::$variant(value.into()))
            }

            fn set(&mut self, value: SettingValue) {
                let SettingValue::$variant(value) = value else { panic!("{value:?} is of the wrong kind") };
                *self = Some(value.try_into().expect("a count is at most the `max` of its kind"));
            }
        }
    )*};
}

fields! {
    Duration => Duration,
    u32 => Count,
    u64 => Count,
    bool => Switch,
    String => Text,
    v1::Labels => Labels,
    v1::ReasonList => Reasons,
    v1::Rate => Rate,
    v1::Retention => Retention,
    v1::RetryPolicy => Retry,
    v1::Breaker => Breaker,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;
    use z4_types::queue_settings::SettingKind;

    use super::*;

    #[test]
    fn the_table_has_every_field_of_the_message() {
        let files = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).expect("descriptors").file;
        let mut paths = BTreeSet::new();
        for message in files.iter().flat_map(|file| &file.message_type) {
            let prefix = match message.name() {
                "QueueSettings" => "",
                "GroupSettings" => "groups.",
                _ => continue,
            };
            paths.extend(message.field.iter().map(|field| format!("{prefix}{}", field.name())));
        }
        paths.remove("groups");

        let in_table = BTreeSet::from_iter(SETTINGS.iter().map(|setting| setting.path.to_owned()));
        assert_eq!(in_table, paths, "add a new setting to z4_types::queue_settings");
    }

    #[test]
    fn each_setting_has_a_field_of_its_own_and_of_its_kind() {
        for setting in SETTINGS {
            let value = match setting.kind {
                SettingKind::Duration => SettingValue::Duration(Duration::default()),
                SettingKind::Count { max } => SettingValue::Count(max),
                SettingKind::Text { .. } | SettingKind::Secret { .. } => SettingValue::Text("dead".into()),
                SettingKind::Labels => SettingValue::Labels(v1::Labels::default()),
                SettingKind::Switch => SettingValue::Switch(false),
                SettingKind::Reasons => SettingValue::Reasons(v1::ReasonList::default()),
                SettingKind::Rate { .. } => SettingValue::Rate(v1::Rate::default()),
                SettingKind::Retention { .. } => SettingValue::Retention(v1::Retention::default()),
                SettingKind::Retry => SettingValue::Retry(v1::RetryPolicy::default()),
                SettingKind::Breaker => SettingValue::Breaker(v1::Breaker::default()),
            };
            let mut settings = v1::QueueSettings::default();
            settings.set(setting, value.clone());
            assert_eq!(Vec::from_iter(settings.values()), [(setting, value)]);
        }
    }
}
