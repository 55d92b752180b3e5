//! Converts the JSON of the recorded cases to that of protobuf, and back.
//!
//! In the cases, each character of a string is a byte, and revisions are relative to the start of the case. `crates/kv`
//! has the description of the format with the cases.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{Kind, MessageDescriptor};
use serde_json::{Map, Value};
use z4_port::JsonTranscoder;

/// Messages whose contents depend on the server, so that they are not compared.
const OWN_VALUES: [&str; 5] =
    ["Member", "StatusResponse", "HashKVResponse", "AlarmMember", "AuthStatusResponse"];

/// The values to which placeholders in a recorded case refer, such as `$r+1` or `$lease1`.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// The revision at the start of the case.
    pub(super) base: i64,
    /// The leases whose id was chosen by the server.
    pub(super) leases: Vec<i64>,
}

impl Context {
    /// Converts a request from the JSON of the recorded cases to the standard JSON of protobuf.
    pub(super) fn request(&self, message: &MessageDescriptor, value: &Value) -> Value {
        map(message, value, &mut |_, _, kind, value| match (kind, value) {
            (Kind::Bytes, value) => STANDARD.encode(bytes(value)).into(),
            (Kind::Int64, Value::String(text)) => self.number(text).into(),
            (_, value) => value.clone(),
        })
    }

    fn number(&self, text: &str) -> i64 {
        if let Some(offset) = text.strip_prefix("$r") {
            return self.base + offset.parse::<i64>().expect("an offset");
        }
        let number: usize =
            text.strip_prefix("$lease").and_then(|number| number.parse().ok()).expect("a lease");
        self.leases[number - 1]
    }

    /// Converts an answer from the standard JSON of protobuf to the JSON of the recorded cases.
    pub(super) fn answer(&self, message: &MessageDescriptor, value: &Value) -> Value {
        let mapped = map(message, value, &mut |message, field, kind, value| match (kind, value) {
            (Kind::Bytes, Value::String(text)) => {
                let bytes = STANDARD.decode(text).expect("base64");
                bytes.into_iter().map(char::from).collect::<String>().into()
            }
            _ if OWN_VALUES.contains(&message) && field != "header" => "$any".into(),
            (Kind::Int64, Value::String(text)) => self.shown(message, field, text.parse().expect("a number")),
            (_, value) => value.clone(),
        });
        without_own_headers(mapped)
    }

    fn shown(&self, message: &str, field: &str, number: i64) -> Value {
        if field.ends_with("revision") && number > 0 {
            return format!("$r{:+}", number - self.base).into();
        }
        if message == "LeaseTimeToLiveResponse" && field == "TTL" && number > 0 {
            return "$ttl".into();
        }
        let lease = self.leases.iter().position(|lease| *lease == number);
        match lease.filter(|_| field == "lease" || field == "ID") {
            Some(position) => format!("$lease{}", position + 1).into(),
            None => number.into(),
        }
    }
}

/// Returns the types of the request and the answer of a method, such as `KV/Put`.
pub(super) fn types(json: &JsonTranscoder, method: &str) -> (MessageDescriptor, MessageDescriptor) {
    let (service, method) = method.split_once('/').expect("a service and a method");
    let service = json.descriptors().services().find(|known| known.name() == service).expect("a service");
    let method = service.methods().find(|known| known.name() == method).expect("a method");
    (method.input(), method.output())
}

/// Changes all values of a message in JSON, except for messages in it. `change` gets the names of the message and the
/// field, the type of the field, and the value.
fn map(
    message: &MessageDescriptor,
    value: &Value,
    change: &mut dyn FnMut(&str, &str, Kind, &Value) -> Value,
) -> Value {
    let Value::Object(values) = value else { return value.clone() };
    let changed = values.iter().map(|(name, value)| {
        let field = message.get_field_by_name(name).expect("a known field");
        let mut one = |value: &Value| match field.kind() {
            Kind::Message(inner) => map(&inner, value, change),
            kind => change(message.name(), name, kind, value),
        };
        let value = match value {
            Value::Array(items) if field.is_list() => items.iter().map(one).collect(),
            value => one(value),
        };
        (name.clone(), value)
    });
    Value::Object(changed.collect())
}

/// Removes everything but the revision from response headers, because the rest differs between servers.
fn without_own_headers(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let keep = |(name, value): (String, Value)| {
                let is_own = ["cluster_id", "member_id", "raft_term"].contains(&&*name);
                (!is_own).then(|| (name, without_own_headers(value)))
            };
            Value::Object(fields.into_iter().filter_map(keep).collect::<Map<_, _>>())
        }
        Value::Array(items) => items.into_iter().map(without_own_headers).collect(),
        value => value,
    }
}

fn bytes(value: &Value) -> Vec<u8> {
    let latin =
        |text: &str| text.chars().map(|char| u8::try_from(u32::from(char)).expect("a byte")).collect();
    match value {
        Value::String(text) => latin(text),
        value => {
            let repeat = value["$repeat"].as_array().expect("a repetition");
            let times = usize::try_from(repeat[1].as_u64().expect("a number")).expect("a small number");
            latin(&repeat[0].as_str().expect("a text").repeat(times))
        }
    }
}
