//! Settings of queues: options to a change, messages to text and JSON.
//!
//! People see each setting under the name of its option: what `queue get` shows as `max-attempts` is set with
//! `--max-attempts`. JSON has the names of the API.

use std::time::Duration;

use serde_json::{Map, Value, json};
use z4_client::{Breaker, Millis, Pause, QueueConfig, QueuePatch, QueueSettings, RetryPolicy};
use z4_proto::v1;

use crate::args::SettingFlags;
use crate::time::{Clock, format_exact, parse_span};

/// The options of queues whose names differ from the API fields that they set, each with its field. All other options
/// are named after their fields, with `-` instead of `_`.
const OPTIONS: [(&str, &str); 8] = [
    ("lease", "lease_duration"),
    ("ttl", "default_ttl"),
    ("priority", "default_priority"),
    ("non_retryable", "non_retryable_reasons"),
    ("group_concurrency", "groups.concurrency"),
    ("group_rate", "groups.rate"),
    ("group_weight", "groups.weight"),
    ("serial", "groups.serial"),
];
/// More options and the API fields that they set. They are accepted but never shown, because they set only a part
/// of a field or are another name for an option.
const OTHER_OPTIONS: [(&str, &str); 3] =
    [("events", "events_kept"), ("retention_count", "retention"), ("group", "groups")];

/// The longest wait between two attempts, if `--retry` gives only the first wait.
const LONGEST_WAIT: Duration = Duration::from_secs(3_600);

impl SettingFlags {
    /// Converts the options into a change of a queue's settings.
    pub(crate) fn patch(self) -> QueuePatch {
        /// Adds the value of an option to the change, if the option was given.
        fn with<T>(
            patch: QueuePatch,
            flag: Option<T>,
            set: impl FnOnce(QueuePatch, T) -> QueuePatch,
        ) -> QueuePatch {
            match flag {
                Some(value) => set(patch, value),
                None => patch,
            }
        }
        let Self { retention_count, burst, group_burst, .. } = self;
        let reasons = Some(self.non_retryable).filter(|reasons| !reasons.is_empty());
        let patch = with(QueuePatch::new(), self.lease, QueuePatch::lease_duration);
        let patch = with(patch, self.retry, QueuePatch::retry);
        let patch = with(patch, self.max_attempts, QueuePatch::max_attempts);
        let patch = with(patch, reasons, QueuePatch::non_retryable_reasons);
        let patch = with(patch, self.retention, |patch, age| patch.retention(age, retention_count));
        let patch = with(patch, self.dead_retention, QueuePatch::dead_retention);
        let patch = with(patch, self.time_limit, QueuePatch::time_limit);
        let patch = with(patch, self.ttl, QueuePatch::default_ttl);
        let patch = with(patch, self.priority, QueuePatch::default_priority);
        let patch = with(patch, self.max_backlog, QueuePatch::max_backlog);
        let patch = with(patch, self.rate, |patch, rate| patch.rate(rate, burst));
        let patch = with(patch, self.concurrency, QueuePatch::concurrency);
        let patch = with(patch, self.group_concurrency, QueuePatch::group_concurrency);
        let patch = with(patch, self.group_rate, |patch, rate| patch.group_rate(rate, group_burst));
        let patch = with(patch, self.group_weight, QueuePatch::group_weight);
        let patch = with(patch, self.serial, QueuePatch::group_serial);
        let patch = with(patch, self.ageing, QueuePatch::ageing);
        let patch = with(patch, self.breaker, QueuePatch::breaker);
        with(patch, self.events, QueuePatch::events_kept)
    }
}

/// Converts a name that was given to --unset into the name of the API field.
pub(crate) fn field_of(name: &str) -> String {
    let name = name.trim_start_matches('-').replace('-', "_");
    let known = OPTIONS.iter().chain(&OTHER_OPTIONS).find(|(option, _)| *option == name);
    known.map_or(name, |(_, field)| (*field).to_owned())
}

/// Returns the option that sets a field, without its dashes.
pub(crate) fn option_of(field: &str) -> String {
    let known = OPTIONS.iter().find(|(_, known)| *known == field);
    known.map_or(field, |(option, _)| option).replace('_', "-")
}

/// Parses a retry policy, written as `FIRST[:LONGEST[:GROWTH[:JITTER]]]`, such as `5s:10m`.
pub(crate) fn parse_retry(text: &str) -> Result<RetryPolicy, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let percent = |at: usize, usual: u32| parts.get(at).map_or(Ok(usual), |text| number(text));
    if parts.len() > 4 {
        return Err("write 5s, or 5s:10m for 5s at first, doubling up to 10m".to_owned());
    }
    let initial = parse_span(parts[0])?;
    Ok(RetryPolicy {
        initial,
        max: parts.get(1).map_or(Ok(initial.max(LONGEST_WAIT)), |text| parse_span(text))?,
        multiplier_percent: percent(2, 200)?,
        jitter_percent: percent(3, 20)?,
    })
}

/// Parses a rate such as `100/s`, `30/m` or `5/h`. Without a unit, it is per second. Returns tasks per second.
pub(crate) fn parse_rate(text: &str) -> Result<f64, String> {
    let (count, seconds) = match text.split_once('/') {
        None | Some((_, "s")) => (text.trim_end_matches("/s"), 1.0),
        Some((count, "m")) => (count, 60.0),
        Some((count, "h")) => (count, 3_600.0),
        Some((count, "d")) => (count, 86_400.0),
        Some(_) => (text, 1.0),
    };
    match count.parse::<f64>() {
        Ok(count) if count.is_finite() && count > 0.0 => Ok(count / seconds),
        _ => Err(format!("{text:?} is not a rate above 0; write 100/s, 30/m, 5/h or 1/d")),
    }
}

/// Formats a rate for [`parse_rate`], per second, minute, hour or day: the first of these that gives a whole
/// number. A nearly whole number is enough, because the server rounds.
pub(crate) fn rate_text(per_second: f64) -> String {
    let units = [("s", 1.0), ("m", 60.0), ("h", 3_600.0), ("d", 86_400.0)];
    let whole = units.iter().find_map(|(unit, seconds)| {
        let count = per_second * seconds;
        let is_whole = count.round() >= 1.0 && (count - count.round()).abs() < count * 1e-4;
        is_whole.then(|| format!("{:.0}/{unit}", count.round()))
    });
    whole.unwrap_or_else(|| format!("{per_second}/s"))
}

/// Parses the settings of a circuit breaker, written as `PERCENT[:DELIVERIES[:WINDOW[:COOL_DOWN]]]`, such as
/// `95:20:1m:5m`.
pub(crate) fn parse_breaker(text: &str) -> Result<Breaker, String> {
    let parts: Vec<&str> = text.split(':').collect();
    if parts.len() > 4 {
        return Err("write at most four parts, such as 95:20:1m:1m".to_owned());
    }
    let span = |at: usize| {
        let text = parts.get(at);
        text.map(|text| parse_span(text).map(pb_span)).transpose()
    };
    Ok(Breaker {
        failure_percent: Some(number(parts[0])?),
        min_deliveries: parts.get(1).map(|text| number(text)).transpose()?,
        window: span(2)?,
        cool_down: span(3)?,
    })
}

fn number(text: &str) -> Result<u32, String> {
    text.trim_end_matches('%').parse().map_err(|_| format!("{text:?} is not a whole number"))
}

fn pb_span(span: Duration) -> z4_proto::Duration {
    let ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    z4_proto::convert::pb_duration(z4_types::Duration(ms))
}

/// Returns all settings that have a value as JSON, under the names of their API fields.
pub(crate) fn fields(settings: &QueueSettings) -> Map<String, Value> {
    let span = |span: &Option<z4_proto::Duration>| span.map(|span| json!(span_text(span)));
    let groups = settings.groups.unwrap_or_default();
    let list = settings.non_retryable_reasons.as_ref().map(|list| json!(list.reasons));
    let retention =
        settings.retention.map(|kept| json!({ "age": kept.age.map(span_text), "count": kept.count }));
    let breaker = settings.breaker.map(|breaker| {
        json!({
            "failure_percent": breaker.failure_percent,
            "min_deliveries": breaker.min_deliveries,
            "window": breaker.window.map(span_text),
            "cool_down": breaker.cool_down.map(span_text),
        })
    });
    let retry = settings.retry.and_then(retry_json);
    let all = [
        ("lease_duration", span(&settings.lease_duration)),
        ("retry", retry),
        ("max_attempts", settings.max_attempts.map(Value::from)),
        ("non_retryable_reasons", list),
        ("retention", retention),
        ("dead_retention", span(&settings.dead_retention)),
        ("time_limit", span(&settings.time_limit)),
        ("default_ttl", span(&settings.default_ttl)),
        ("default_priority", settings.default_priority.map(Value::from)),
        ("max_backlog", settings.max_backlog.map(Value::from)),
        ("rate", settings.rate.map(rate)),
        ("concurrency", settings.concurrency.map(Value::from)),
        ("groups.concurrency", groups.concurrency.map(Value::from)),
        ("groups.rate", groups.rate.map(rate)),
        ("groups.weight", groups.weight.map(Value::from)),
        ("groups.serial", groups.serial.map(Value::from)),
        ("ageing", span(&settings.ageing)),
        ("breaker", breaker),
        ("events_kept", settings.events_kept.map(Value::from)),
    ];
    all.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?))).collect()
}

/// Returns a retry policy as JSON. [`text`] turns it into a text for people.
pub(crate) fn retry_json(policy: impl TryInto<RetryPolicy>) -> Option<Value> {
    let RetryPolicy { initial, max, multiplier_percent, jitter_percent } = policy.try_into().ok()?;
    Some(json!({
        "initial_delay": format_exact(initial),
        "max_delay": format_exact(max),
        "multiplier_percent": multiplier_percent,
        "jitter_percent": jitter_percent,
    }))
}

fn rate(rate: v1::Rate) -> Value {
    json!({ "per_second": rate.per_second, "burst": rate.burst })
}

fn span_text(span: z4_proto::Duration) -> String {
    z4_proto::convert::duration(span, "")
        .map_or_else(|_| "?".to_owned(), |span| format_exact(Duration::from_millis(span.0)))
}

/// Converts the JSON value of a setting into a text for people.
pub(crate) fn text(value: &Value) -> String {
    let Value::Object(parts) = value else {
        return match value {
            Value::String(text) => text.clone(),
            Value::Bool(on) => if *on { "yes" } else { "no" }.to_owned(),
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(", "),
            value => value.to_string(),
        };
    };
    let part = |name: &str| parts.get(name).filter(|part| !part.is_null()).map(text);
    if let Some(rate) = part("per_second") {
        let rate = rate.parse().map_or_else(|_| "?".to_owned(), rate_text);
        return format!(
            "{rate}{}",
            part("burst").map(|burst| format!(", burst {burst}")).unwrap_or_default()
        );
    }
    if let Some(age) = part("age") {
        return part("count").map_or(age.clone(), |count| format!("{age}, at most {count} tasks"));
    }
    if let Some(first) = part("initial_delay") {
        return retry_text(&first, &part);
    }
    let of = part("min_deliveries").map(|count| format!(" of at least {count} tasks")).unwrap_or_default();
    let within = part("window").map(|window| format!(" within {window}")).unwrap_or_default();
    let pause = part("cool_down").map(|span| format!(", then pauses for {span}")).unwrap_or_default();
    format!("{}%{of}{within}{pause}", part("failure_percent").unwrap_or_default())
}

fn retry_text(first: &str, part: &impl Fn(&str) -> Option<String>) -> String {
    let growth = part("multiplier_percent").unwrap_or_default();
    let longest = part("max_delay").filter(|longest| longest != first);
    let then = match (growth.as_str(), longest) {
        ("100", _) | (_, None) => " each time".to_owned(),
        ("200", Some(longest)) => format!(", doubling up to {longest}"),
        (growth, Some(longest)) => format!(", then {growth}% of the wait before, up to {longest}"),
    };
    let jitter = part("jitter_percent").filter(|jitter| jitter != "0");
    format!("{first}{then}{}", jitter.map(|jitter| format!(", {jitter}% jitter")).unwrap_or_default())
}

/// Returns a text for people that says since when something is paused, by whom and why.
pub(crate) fn paused(pause: &Pause, clock: Clock) -> String {
    let when = |at| match clock.when(at) {
        now if now == "now" => " just now".to_owned(),
        when => format!(" {when}"),
    };
    let since = millis(pause.at).map(when).unwrap_or_default();
    let by = if pause.author.is_empty() { String::new() } else { format!(" by {}", pause.author) };
    let why = if pause.note.is_empty() { String::new() } else { format!(": {}", pause.note) };
    let until =
        millis(pause.until).map(|at| format!("; tries a task {}", clock.when(at))).unwrap_or_default();
    format!("paused{since}{by}{why}{until}")
}

/// Returns since when something is paused, by whom and why, as JSON. Returns null if it is not paused.
pub(crate) fn paused_json(pause: Option<&Pause>) -> Value {
    pause.map_or(Value::Null, |said| {
        json!({ "note": said.note, "author": said.author, "at": time(said.at), "until": time(said.until) })
    })
}

fn time(at: Option<z4_proto::Timestamp>) -> Option<String> {
    millis(at).map(crate::time::format_time)
}

/// Converts a protobuf timestamp. Returns `None` if it is not set.
pub(crate) fn millis(at: Option<z4_proto::Timestamp>) -> Option<Millis> {
    z4_proto::convert::millis(at?, "time").ok()
}

/// Returns the settings of a queue that somebody has set, as JSON.
pub(crate) fn config_json(config: &QueueConfig) -> Value {
    let settings = config.settings.as_ref().map(fields).unwrap_or_default();
    let paused = paused_json(config.pause.as_ref());
    json!({ "queue": config.queue, "etag": config.etag, "paused": paused, "settings": settings })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_retries_and_breakers_are_read_as_they_are_written() {
        assert_eq!(parse_rate("100/s"), Ok(100.0));
        assert_eq!(parse_rate("30/m"), Ok(0.5));
        assert_eq!(parse_rate("2.5"), Ok(2.5));
        for wrong in ["", "/s", "0/s", "-1/s", "1/w", "NaN", "inf/s"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
        for rate in ["100/s", "3/m", "5/h", "1/d"] {
            assert_eq!(rate_text(parse_rate(rate).expect(rate)), rate);
        }
        assert_eq!(rate_text(0.016_666_666), "1/m", "as the server has it");
        assert_eq!(rate_text(2.3), "138/m");
        let retry = parse_retry("1s:1h").expect("fine");
        assert_eq!(
            (retry.max, retry.multiplier_percent, retry.jitter_percent),
            (Duration::from_secs(3_600), 200, 20)
        );
        assert_eq!(parse_retry("1s:1h:150%:0").expect("fine").multiplier_percent, 150);
        assert_eq!(parse_retry("5s").expect("fine").max, LONGEST_WAIT);
        assert_eq!(parse_retry("2h").expect("fine").max, Duration::from_secs(7_200), "never below the first");
        for wrong in ["", "1", "1s:1h:x", "1s:2s:3:4:5"] {
            assert!(parse_retry(wrong).is_err(), "{wrong}");
        }
        let breaker = parse_breaker("90:5:2m").expect("fine");
        assert_eq!(
            (breaker.failure_percent, breaker.min_deliveries, breaker.cool_down),
            (Some(90), Some(5), None)
        );
        assert_eq!(breaker.window.map(span_text).as_deref(), Some("2m"));
    }

    #[test]
    fn settings_are_shown_in_one_line_each_and_flags_name_fields() {
        let settings = QueueSettings {
            lease_duration: Some(z4_proto::Duration { seconds: 5_400, nanos: 0 }),
            rate: Some(v1::Rate { per_second: 0.5, burst: Some(1) }),
            groups: Some(v1::GroupSettings { weight: Some(3), ..Default::default() }),
            non_retryable_reasons: Some(v1::ReasonList { reasons: vec!["a".into(), "b".into()] }),
            ..Default::default()
        };
        let shown: Vec<_> =
            fields(&settings).iter().map(|(field, value)| format!("{field}={}", text(value))).collect();
        let expected =
            ["groups.weight=3", "lease_duration=1h30m", "non_retryable_reasons=a, b", "rate=30/m, burst 1"];
        assert_eq!(shown, expected);
        let options: Vec<_> = fields(&settings).iter().map(|(field, _)| option_of(field)).collect();
        assert_eq!(options, ["group-weight", "lease", "non-retryable", "rate"]);
        assert_eq!(field_of("ttl"), "default_ttl");
        assert_eq!(field_of("--group-weight"), "groups.weight");
        assert_eq!(field_of("max-backlog"), "max_backlog");
        assert_eq!(field_of("groups.rate"), "groups.rate");
        assert_eq!(["retention", "events_kept"].map(option_of), ["retention", "events-kept"]);
    }

    #[test]
    fn a_retry_policy_is_a_sentence() {
        let said = |policy: &str| text(&retry_json(parse_retry(policy).expect(policy)).expect("a policy"));
        assert_eq!(said("5s:10m"), "5s, doubling up to 10m, 20% jitter");
        assert_eq!(said("5s:10m:100:0"), "5s each time");
        assert_eq!(said("5s:5s:200:0"), "5s each time");
        assert_eq!(said("1s:1h:150:0"), "1s, then 150% of the wait before, up to 1h");
        let breaker =
            json!({ "failure_percent": 95, "min_deliveries": 20, "window": "1m", "cool_down": "5m" });
        assert_eq!(text(&breaker), "95% of at least 20 tasks within 1m, then pauses for 5m");
    }
}
