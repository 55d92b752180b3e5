//! Converts our answers to the JSON of etcd's API.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{Case, code};
use crate::{
    Error, Event, KeyValuePair, KvResponse, LeaseId, NO_WATCHER, ResponseBody, Revision, WatchNotice,
    WatchNoticeKind,
};

fn text(bytes: &[u8]) -> Value {
    bytes.iter().map(|byte| char::from(*byte)).collect::<String>().into()
}

/// Returns an object without the fields that have default values, as in protobuf.
fn message<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let is_set = |value: &Value| match value {
        Value::Null | Value::Bool(false) => false,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        _ => true,
    };
    let fields = fields.into_iter().filter(|(_, value)| is_set(value));
    Value::Object(fields.map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>())
}

impl Case {
    fn revision(&self, revision: Revision) -> Value {
        match revision.0 {
            0 => Value::Null,
            revision => format!("$r{:+}", revision.cast_signed() - self.base.cast_signed()).into(),
        }
    }

    fn header(&self, revision: Revision) -> Value {
        message([("revision", self.revision(revision))])
    }

    fn lease(&self, id: LeaseId) -> Value {
        match self.leases.iter().position(|known| *known == id) {
            Some(position) => format!("$lease{}", position + 1).into(),
            None => i64::from(id).into(),
        }
    }

    fn pair(&self, pair: &KeyValuePair) -> Value {
        message([
            ("key", text(&pair.key)),
            ("create_revision", self.revision(pair.created)),
            ("mod_revision", self.revision(pair.modified)),
            ("version", pair.version.into()),
            ("value", text(&pair.value)),
            ("lease", self.lease(pair.lease)),
        ])
    }

    fn pairs(&self, pairs: &[KeyValuePair]) -> Value {
        pairs.iter().map(|pair| self.pair(pair)).collect()
    }

    pub(super) fn show(&self, answer: &Result<KvResponse, Error>) -> Value {
        match answer {
            Err(error) => json!({"error": {"code": code(*error), "message": error.to_string()}}),
            Ok(answer) => self.show_body(answer, self.header(answer.revision)),
        }
    }

    fn show_body(&self, answer: &KvResponse, header: Value) -> Value {
        let header = ("header", header);
        match &answer.body {
            ResponseBody::Put { previous } => {
                message([header, ("prev_kv", previous.as_ref().map_or(Value::Null, |pair| self.pair(pair)))])
            }
            ResponseBody::Deleted { count, previous } => {
                message([header, ("deleted", (*count).into()), ("prev_kvs", self.pairs(previous))])
            }
            ResponseBody::Range { pairs, more, count } => message([
                header,
                ("kvs", self.pairs(pairs)),
                ("more", (*more).into()),
                ("count", (*count).into()),
            ]),
            ResponseBody::Txn { succeeded, answers } => {
                let answers: Value = answers.iter().map(|answer| self.inner(answer)).collect();
                message([header, ("succeeded", (*succeeded).into()), ("responses", answers)])
            }
            ResponseBody::Done => message([header]),
            ResponseBody::Lease { id, seconds } => {
                message([header, ("ID", self.lease(*id)), ("TTL", (*seconds).into())])
            }
            ResponseBody::LeaseState { id, left_seconds, seconds, keys } => {
                let left = if *left_seconds > 0 { "$ttl".into() } else { (*left_seconds).into() };
                let keys: Value = keys.iter().map(|key| text(key)).collect();
                message([
                    header,
                    ("ID", self.lease(*id)),
                    ("TTL", left),
                    ("grantedTTL", (*seconds).into()),
                    ("keys", keys),
                ])
            }
            ResponseBody::Leases(ids) => {
                let leases: Value = ids.iter().map(|id| json!({"ID": self.lease(*id)})).collect();
                message([header, ("leases", leases)])
            }
            body => panic!("{body:?} is not an answer to one of these requests"),
        }
    }

    fn inner(&self, answer: &KvResponse) -> Value {
        let (kind, header) = match &answer.body {
            ResponseBody::Put { .. } => ("response_put", self.header(answer.revision)),
            ResponseBody::Deleted { .. } => ("response_delete_range", self.header(answer.revision)),
            ResponseBody::Range { .. } => ("response_range", self.header(answer.revision)),
            // etcd sends no revision here.
            ResponseBody::Txn { .. } => ("response_txn", json!({})),
            body => panic!("{body:?} cannot be part of a transaction"),
        };
        json!({kind: self.show_body(answer, header)})
    }

    pub(super) fn show_notice(&self, notices: &WatchNotice) -> Value {
        let header = ("header", self.header(notices.revision));
        let id = ("watch_id", notices.id.into());
        let yes = || Value::Bool(true);
        match &notices.kind {
            WatchNoticeKind::Created => message([header, id, ("created", yes())]),
            WatchNoticeKind::Refused(reason) => {
                assert_eq!(notices.id, NO_WATCHER);
                let reason = reason.to_string().into();
                message([header, id, ("created", yes()), ("canceled", yes()), ("cancel_reason", reason)])
            }
            WatchNoticeKind::Canceled => message([header, id, ("canceled", yes())]),
            WatchNoticeKind::Compacted(revision) => {
                message([header, id, ("canceled", yes()), ("compact_revision", self.revision(*revision))])
            }
            WatchNoticeKind::Events(events) => {
                message([header, id, ("events", events.iter().map(|event| self.event(event)).collect())])
            }
            WatchNoticeKind::Progress => message([header, id]),
        }
    }

    fn event(&self, event: &Event) -> Value {
        let kind = if event.deleted { "DELETE".into() } else { Value::Null };
        let previous = event.previous.as_ref().map_or(Value::Null, |pair| self.pair(pair));
        message([("type", kind), ("kv", self.pair(&event.pair)), ("prev_kv", previous)])
    }
}

/// Normalizes the messages of a watch stream. Events of several revisions may come in one message or in several, and
/// watchers may get them in any order. The revision in the header must not be older than the events.
pub(super) fn canonical(answer: &Value) -> Value {
    let Value::Array(all) = answer else { return answer.clone() };
    let mut watchers: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for notices in all {
        let mut notices = notices.clone();
        let said = watchers.entry(notices["watch_id"].to_string()).or_default();
        if let Some(events) = notices.get("events").and_then(Value::as_array).cloned() {
            let offset = |value: &Value| {
                value
                    .as_str()
                    .and_then(|text| text.strip_prefix("$r")?.parse::<i64>().ok())
                    .expect("a revision")
            };
            let last = offset(&events.last().expect("there are events")["kv"]["mod_revision"]);
            assert!(
                offset(&notices["header"]["revision"]) >= last,
                "the header is older than the events: {notices}"
            );
            notices["header"] = "from its last event on".into();
            if let Some(Value::Array(before)) = said.last_mut().and_then(|last| last.get_mut("events")) {
                before.extend(events);
                continue;
            }
        }
        said.push(notices);
    }
    json!(watchers)
}
