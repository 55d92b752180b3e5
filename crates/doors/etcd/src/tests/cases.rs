//! Sends the requests that a real etcd has answered to z4, over gRPC, and compares the answers.
//!
//! The cases are those of `crates/kv`, whose tests say where we answer differently on purpose.

use std::collections::BTreeMap;
use std::time::Duration;

use prost_reflect::MessageDescriptor;
use serde_json::{Value, json};
use tokio::time::Instant;
use z4_port::JsonTranscoder;
use z4_testkit::{assert_latency, until};

use super::client::{Client, Talk};
use super::hosts::Cluster;
use super::values::{Context, types};
use crate::json::converter;

const CASES: &str = include_str!("../../../../kv/src/tests/etcd.jsonl");
/// The cases in which z4 answers differently from etcd on purpose. z4 sorts before it applies the limit, even if the
/// request has no order. The tests of `crates/kv` explain why.
const BETTER: [&str; 1] =
    ["sort target without order, with limit: limit+1 keys are taken by key, then sorted, then cut (quirk)"];
/// The id of an extra watcher. The test creates it on a stream to see which revision the stream has reached.
const FENCE: &str = "1099511627776";

/// A recorded conversation with etcd that is being repeated with z4.
struct Case<'a> {
    schema: &'a JsonTranscoder,
    client: &'a Client,
    context: Context,
    streams: BTreeMap<String, Talk>,
    /// The newest revision in the answers so far.
    revision: i64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_answers_as_etcd_does() {
    let cluster = Cluster::start(1).await;
    replay(&Client::new(&cluster.members[0].address()), 1).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_three_hosts_answers_as_etcd_does() {
    let cluster = Cluster::start(3).await;
    let follower = (cluster.leader().await + 1) % 3;
    replay(&Client::new(&cluster.members[follower].address()), 3).await;
    cluster.stop();
}

/// Repeats all recorded cases and compares the answers. `hosts` is the number of hosts in the cluster; the answers
/// were recorded from a single etcd.
async fn replay(client: &Client, hosts: usize) {
    let schema = converter();
    for line in CASES.lines() {
        let case: Value = serde_json::from_str(line).expect("each line is JSON");
        let name = case["name"].as_str().expect("a case has a name");
        let mut running = Case::begin(&schema, client).await;
        let list = |of: &str| case[of].as_array().expect("a case has lists").clone();
        let mut differences = Vec::new();
        for (request, mut expected) in list("requests").iter().zip(list("answers")) {
            if let Some(members) = expected.get_mut("members").and_then(Value::as_array_mut) {
                *members = vec![members[0].clone(); hosts];
            }
            let answer = canonical(&running.answer(request).await);
            let expected = canonical(&expected);
            if answer != expected {
                differences.push(format!("{request}\nexpected {expected}\ngot      {answer}"));
            }
        }
        assert_eq!(BETTER.contains(&name), !differences.is_empty(), "{name}: {differences:#?}");
    }
}

impl<'a> Case<'a> {
    /// Deletes all leases and keys, so that the next case begins with an empty store.
    async fn begin(schema: &'a JsonTranscoder, client: &'a Client) -> Self {
        let (context, streams) = (Context::default(), BTreeMap::new());
        let mut this = Self { schema, client, context, streams, revision: 0 };
        let leases = this.call("Lease/LeaseLeases", &json!({})).await.expect("is answered");
        for lease in leases["leases"].as_array().into_iter().flatten() {
            this.call("Lease/LeaseRevoke", &json!({"ID": lease["ID"]})).await.expect("it was listed");
        }
        this.call("KV/Put", &json!({"key": "AA=="})).await.expect("is answered");
        let all = json!({"key": "AA==", "range_end": "AA=="});
        this.call("KV/DeleteRange", &all).await.expect("is answered");
        this.context.base = this.revision;
        this
    }

    fn parsed(&self, message: &MessageDescriptor, bytes: &[u8]) -> Value {
        serde_json::from_str(&self.schema.to_json(message.clone(), bytes).expect("a message")).expect("JSON")
    }

    /// Calls a method with a request in the JSON of protobuf.
    async fn call(&mut self, method: &str, request: &Value) -> Result<Value, Value> {
        let (input, output) = types(self.schema, method);
        let request = self.schema.to_protobuf(input, request).expect("the cases are valid");
        let answer = self.client.call(method, request.into()).await;
        let answer = answer.map_err(|status| {
            let code = format!("{:?}", status.code());
            json!({"error": {"code": code, "message": status.message()}})
        })?;
        let answer = self.parsed(&output, &answer);
        if let Some(revision) = answer["header"]["revision"].as_str() {
            self.revision = self.revision.max(revision.parse().expect("a number"));
        }
        Ok(answer)
    }

    async fn answer(&mut self, request: &Value) -> Value {
        let method = request["method"].as_str().expect("a request has a method");
        if method == "sleep" {
            let slept = Duration::from_millis(request["request"]["ms"].as_u64().expect("a time"));
            self.wait_for_expiry(slept).await;
            return json!({});
        }
        if let Some(stream) = request["stream"].as_str() {
            return self.watch(stream, &request["request"]).await;
        }
        let (input, output) = types(self.schema, method);
        let converted = self.context.request(&input, &request["request"]);
        let answer = if method == "Lease/LeaseKeepAlive" {
            let mut talk = self.client.talk(method).await;
            let converted = self.schema.to_protobuf(input, &converted).expect("the cases are valid");
            talk.requests.send(converted.into()).expect("the stream is open");
            let answer = talk.next().await.expect("is answered");
            Ok(self.parsed(&output, &answer))
        } else {
            self.call(method, &converted).await
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => return error,
        };
        if method == "Lease/LeaseGrant" && request["request"].get("ID").is_none() {
            let id: &str = answer["ID"].as_str().expect("an id");
            self.context.leases.push(id.parse().expect("a number"));
        }
        self.context.answer(&output, &answer)
    }

    /// Waits for the revision in which an expired lease deletes its keys. The recording slept for `limit` instead.
    async fn wait_for_expiry(&mut self, limit: Duration) {
        let begun = Instant::now();
        let before = self.revision;
        until("the lease has expired", async || {
            let is_answered = self.call("KV/Range", &json!({"key": "AA=="})).await.is_ok();
            is_answered && self.revision > before
        })
        .await;
        assert_latency("the lease expiry", begun.elapsed(), limit);
    }

    /// Sends a request on a watch stream, and returns all its messages up to the newest revision.
    async fn watch(&mut self, stream: &str, request: &Value) -> Value {
        let mut talk = match self.streams.remove(stream) {
            Some(talk) => talk,
            None => self.client.talk("Watch/Watch").await,
        };
        let (input, output) = types(self.schema, "Watch/Watch");
        let send = |talk: &Talk, request: &Value| {
            let bytes = self.schema.to_protobuf(input.clone(), request).expect("valid");
            talk.requests.send(bytes.into()).expect("the stream is open");
        };
        if !request.is_null() {
            send(&talk, &self.context.request(&input, request));
        }
        // A new watcher is created after all events up to the revision in its header were sent.
        let mut messages = Vec::new();
        loop {
            send(&talk, &json!({"create_request": {"key": "AGZlbmNl", "watch_id": FENCE}}));
            send(&talk, &json!({"cancel_request": {"watch_id": FENCE}}));
            let mut revision = 0;
            loop {
                let message = talk.next().await.expect("the stream goes on");
                let message = self.parsed(&output, &message);
                if message["watch_id"] != FENCE {
                    messages.push(self.context.answer(&output, &message));
                } else if message["created"] == true {
                    revision =
                        message["header"]["revision"].as_str().expect("a header").parse().expect("a number");
                } else {
                    break;
                }
            }
            if revision >= self.revision {
                break;
            }
        }
        self.streams.insert(stream.to_owned(), talk);
        Value::Array(messages)
    }
}

/// Normalizes the messages of a watch stream. Events of several revisions may come in one message or in several, and
/// watchers may get them in any order. The revision in the header must not be older than the events.
fn canonical(answer: &Value) -> Value {
    let Value::Array(messages) = answer else { return answer.clone() };
    let mut watchers: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for message in messages {
        let mut message = message.clone();
        let before = watchers.entry(message["watch_id"].to_string()).or_default();
        if let Some(events) = message.get("events").and_then(Value::as_array).cloned() {
            let offset = |value: &Value| {
                value
                    .as_str()
                    .and_then(|text| text.strip_prefix("$r")?.parse::<i64>().ok())
                    .expect("a revision")
            };
            let last = offset(&events.last().expect("there are events")["kv"]["mod_revision"]);
            assert!(offset(&message["header"]["revision"]) >= last, "the header is too old: {message}");
            message["header"] = "not older than the events".into();
            if let Some(Value::Array(earlier)) = before.last_mut().and_then(|last| last.get_mut("events")) {
                earlier.extend(events);
                continue;
            }
        }
        before.push(message);
    }
    json!(watchers)
}
