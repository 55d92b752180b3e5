//! The attributes of a queue that can be set: their table, their checks, and where each is stored.
//!
//! Four of them are settings of z4. The others are labels of the queue that begin with `aws:`, which no tag can.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use z4_tasks::{QueueConfig, SettingFields, SettingsPatch};
use z4_types::limits::LEASE_MS_MIN;
use z4_types::{DurationMs, QueueName};

use crate::error::{Error, ErrorShape, invalid};
use crate::input::Parameter as _;
use crate::message::MESSAGE_BYTES_MAX;
use crate::names;

pub(crate) const LABEL_PREFIX: &str = "aws:";
/// SQS stops at 15 minutes. This is the largest number that its SDKs can send.
pub(crate) const DELAY_MAX: u32 = i32::MAX.cast_unsigned();
pub(crate) const VISIBILITY_MAX: u32 = 43_200;
pub(crate) const WAIT_MAX: u32 = 20;
const RETENTION_MAX: u32 = 1_209_600;
const TEXT_BYTES_MAX: usize = 8_192;

/// Attributes or tags, by name.
pub(crate) type StringMap = BTreeMap<String, String>;

/// The values that an attribute can have.
#[derive(Clone, Copy)]
enum Rule {
    Number(u32, u32),
    OneOf(&'static [&'static str]),
    /// A JSON object. An empty text removes it.
    Document,
    Text,
}

const SWITCH: Rule = Rule::OneOf(&["true", "false"]);

/// Each attribute's name, rule and default.
const OF_ALL: &[(&str, Rule, &str)] = &[
    ("DelaySeconds", Rule::Number(0, DELAY_MAX), "0"),
    ("KmsDataKeyReusePeriodSeconds", Rule::Number(60, 86_400), ""),
    ("KmsMasterKeyId", Rule::Text, ""),
    ("MaximumMessageSize", Rule::Number(1_024, MESSAGE_BYTES_MAX), "1048576"),
    ("MessageRetentionPeriod", Rule::Number(60, RETENTION_MAX), ""),
    ("Policy", Rule::Document, ""),
    ("ReceiveMessageWaitTimeSeconds", Rule::Number(0, WAIT_MAX), "0"),
    ("RedriveAllowPolicy", Rule::Text, ""),
    ("RedrivePolicy", Rule::Text, ""),
    ("SqsManagedSseEnabled", SWITCH, "true"),
    ("VisibilityTimeout", Rule::Number(0, VISIBILITY_MAX), ""),
];
const OF_FIFO: &[(&str, Rule, &str)] = &[
    ("ContentBasedDeduplication", SWITCH, "false"),
    ("DeduplicationScope", Rule::OneOf(&["queue", "messageGroup"]), "queue"),
    ("FifoQueue", Rule::OneOf(&["true"]), "true"),
    ("FifoThroughputLimit", Rule::OneOf(&["perQueue", "perMessageGroupId"]), "perQueue"),
];

/// A `RedrivePolicy`.
#[derive(PartialEq, Eq)]
pub(crate) struct Redrive {
    pub(crate) target: QueueName,
    receives: u32,
}

/// A `RedriveAllowPolicy`: the queues whose dead letters a queue takes. `None`: all.
pub(crate) struct AllowedSources(pub(crate) Option<Vec<QueueName>>);

fn table(is_fifo: bool) -> impl Iterator<Item = &'static (&'static str, Rule, &'static str)> {
    OF_ALL.iter().chain(if is_fifo { OF_FIFO } else { &[] })
}

pub(crate) fn is_known(name: &str) -> bool {
    table(true).any(|(known, ..)| *known == name)
}

pub(crate) fn unknown(name: &str) -> Error {
    ErrorShape::InvalidAttributeName.because(format!("Unknown Attribute {name:.100}."))
}

pub(crate) fn bad_value(name: &str, rule: impl std::fmt::Display) -> Error {
    ErrorShape::InvalidAttributeValue
        .because(format!("Invalid value for the parameter {name}. Reason: {rule}."))
}

/// Checks the attributes of a request, and normalises numbers and booleans.
pub(crate) fn check(given: &mut StringMap, is_fifo: bool) -> Result<(), Error> {
    for (name, value) in given {
        let (_, rule, _) = table(is_fifo).find(|(known, ..)| known == name).ok_or_else(|| unknown(name))?;
        match *rule {
            _ if value.len() > TEXT_BYTES_MAX => {
                return Err(bad_value(name, format_args!("Must have at most {TEXT_BYTES_MAX} bytes")));
            }
            Rule::Number(least, most) => {
                let number = value.parse::<u32>().ok().filter(|number| (least..=most).contains(number));
                *value = number
                    .ok_or_else(|| bad_value(name, format_args!("Must be between {least} and {most}")))?
                    .to_string();
            }
            Rule::OneOf(words) => {
                let word = words.iter().find(|word| word.eq_ignore_ascii_case(value));
                *value = word
                    .ok_or_else(|| bad_value(name, format_args!("Must be {}", words.join(" or "))))?
                    .to_string();
            }
            Rule::Document if !value.is_empty() && !parse(value).is_object() => {
                return Err(bad_value(name, "Must be a JSON object"));
            }
            Rule::Document | Rule::Text => {}
        }
    }
    Ok(())
}

/// Adds attributes that have passed [`check`] to a patch, which has all labels of the queue already.
pub(crate) fn store(given: &StringMap, patch: &mut SettingsPatch) -> Result<(), Error> {
    let labels = patch.set.labels.get_or_insert_default();
    for (name, value) in given {
        let span = || DurationMs::from_secs(value.parse().unwrap_or_default());
        match name.as_str() {
            "VisibilityTimeout" => patch.set.lease_duration = Some(span().max(DurationMs(LEASE_MS_MIN))),
            "MessageRetentionPeriod" => {
                patch.set.ttl = Some(span());
                patch.set.retroactive = Some(true);
            }
            "FifoQueue" => patch.set.group_serial = Some(true),
            _ if value.is_empty() => drop(labels.remove(&label(name))),
            _ => drop(labels.insert(label(name), value.clone())),
        }
    }

    if let Some(text) = given.get("RedrivePolicy") {
        let redrive = Redrive::parse(text)?;
        // No client of SQS could see a dead task, so without a dead-letter queue none must die.
        patch.set.max_attempts = Some(redrive.as_ref().map_or(u32::MAX, |redrive| redrive.receives));
        patch.set.dead_letter_queue = redrive.map(|redrive| redrive.target);
        patch.set.retroactive = Some(true);
        patch.clear = SettingFields::DEAD_LETTER_QUEUE;
    }

    let value = |name| labels.get(&label(name)).map_or("", String::as_str);
    AllowedSources::parse(value("RedriveAllowPolicy"))?;
    if value("FifoThroughputLimit") == "perMessageGroupId" && value("DeduplicationScope") != "messageGroup" {
        return Err(bad_value(
            "FifoThroughputLimit",
            "perMessageGroupId needs the DeduplicationScope messageGroup",
        ));
    }

    // A queue has one kind of encryption. The one that is set replaces the other.
    if !value("KmsMasterKeyId").is_empty() && value("SqsManagedSseEnabled") == "true" {
        let old =
            ["KmsMasterKeyId", "SqsManagedSseEnabled"].into_iter().find(|name| !given.contains_key(*name));
        labels.remove(&label(
            old.ok_or_else(|| bad_value("SqsManagedSseEnabled", "It cannot be true with a KmsMasterKeyId"))?,
        ));
    }
    Ok(())
}

/// Returns the attributes of any queue, also of one that was made or changed through another door.
pub(crate) fn of(config: &QueueConfig, is_fifo: bool, region: &str) -> StringMap {
    let settings = &config.effective;
    let stored = |name: &str| stored(config, name);
    let has_key = stored("KmsMasterKeyId").is_some();
    let value = |name, default| match name {
        "VisibilityTimeout" => (settings.lease_duration.0 / 1_000).to_string(),
        "MessageRetentionPeriod" => {
            settings.ttl.map_or(RETENTION_MAX.into(), |ttl| ttl.0 / 1_000).to_string()
        }
        "RedrivePolicy" => settings.dead_letter_queue.clone().map_or_else(String::new, |target| {
            Redrive { target, receives: settings.max_attempts }.text(stored(name).unwrap_or_default(), region)
        }),
        "KmsDataKeyReusePeriodSeconds" if has_key => stored(name).unwrap_or("300").to_owned(),
        "SqsManagedSseEnabled" if has_key => "false".to_owned(),
        _ => stored(name).unwrap_or(default).to_owned(),
    };

    let all = table(is_fifo).map(|(name, _, default)| ((*name).to_owned(), value(*name, *default)));
    all.filter(|(_, value)| !value.is_empty()).collect()
}

/// Returns whether two values of an attribute mean the same.
pub(crate) fn is_same(name: &str, one: &str, other: &str) -> bool {
    match name {
        "RedrivePolicy" => Redrive::parse(one).ok() == Redrive::parse(other).ok(),
        "Policy" | "RedriveAllowPolicy" => parse(one) == parse(other),
        _ => one == other,
    }
}

pub(crate) fn label(name: &str) -> String {
    [LABEL_PREFIX, name].concat()
}

/// Returns what the door has stored under this name in the labels of a queue.
pub(crate) fn stored<'a>(config: &'a QueueConfig, name: &str) -> Option<&'a str> {
    config.settings.labels.as_ref()?.get(&label(name)).map(String::as_str)
}

/// Returns null if the text is not JSON.
pub(crate) fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}

impl Redrive {
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, Error> {
        if text.is_empty() {
            return Ok(None);
        }
        let policy = parse(text);
        let target = policy["deadLetterTargetArn"].as_str().and_then(names::from_arn);
        let target = target.ok_or_else(|| {
            invalid("RedrivePolicy", "It must be JSON with the deadLetterTargetArn of a queue")
        })?;

        match policy.get("maxReceiveCount").cloned().map_or(Some(10), i64::from_value) {
            Some(receives @ 1..=1_000) => Ok(Some(Self { target, receives: receives as u32 })),
            _ => Err(invalid("RedrivePolicy", "The maxReceiveCount must be between 1 and 1000")),
        }
    }

    /// Terraform waits until it reads what it has written. So the `stored` text is returned while it is still true.
    fn text(self, stored: &str, region: &str) -> String {
        if Self::parse(stored).is_ok_and(|stored| stored.as_ref() == Some(&self)) {
            return stored.to_owned();
        }
        json!({ "deadLetterTargetArn": names::arn(region, &self.target), "maxReceiveCount": self.receives })
            .to_string()
    }
}

impl AllowedSources {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let policy = parse(text);
        let arns = policy["sourceQueueArns"].as_array().into_iter().flatten();
        let sources: Option<Vec<_>> = arns.map(|arn| names::from_arn(arn.as_str()?)).collect();

        let permission =
            if text.is_empty() { Some("allowAll") } else { policy["redrivePermission"].as_str() };
        match (permission, sources.as_ref().map(Vec::len)) {
            (Some("allowAll"), Some(0)) => Ok(Self(None)),
            (Some("denyAll"), Some(0)) | (Some("byQueue"), Some(1..=10)) => Ok(Self(sources)),
            _ => Err(invalid(
                "RedriveAllowPolicy",
                "The redrivePermission must be allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns",
            )),
        }
    }
}
