//! Sends requests to the machine that a real etcd has answered, and compares the answers. They are in `etcd.jsonl`,
//! with the answers of etcd 3.5.
//!
//! Each line is a case: `{"name", "requests", "answers"}`. Bytes are written as strings in which each character is one
//! byte. `$r+N` is a revision relative to the start of the case, `$leaseN` is the id of a lease that the server has
//! chosen, and `$ttl` is any positive number. Fields with default values are left out. The answer of a watch stream
//! consists of all its messages since the last request.
//!
//! Each case runs four times: with and without a restart before each command, and with watchers that get live events or
//! read the history.

mod requests;
mod responses;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use z4_golden::RecordedLog;

use super::harness::Harness;
use crate::{
    Command, Delete, Error, KeyRange, KvResponse, LeaseId, Put, ReadRequest, ResponseBody, RevisionStatus,
    WatchNotice, Watchers,
};
use requests::Request;

/// The recorded cases, one in each line.
const CASES: &str = include_str!("etcd.jsonl");

/// The cases that we answer differently from etcd on purpose, with the reason.
const BETTER: &[(&str, &str)] = &[(
    "sort target without order, with limit: limit+1 keys are taken by key, then sorted, then cut (quirk)",
    "we sort first and cut then, as etcd does when an order is given: else the answer is not the smallest",
)];

/// The names of services whose requests are skipped here, because the server answers them without the store.
const OF_THE_DOOR: [&str; 3] = ["Cluster/", "Maintenance/", "Auth/"];

/// A test case that is running: the store, its leases, and its watch streams.
struct Case {
    harness: Harness,
    /// Whether watchers get live events. If not, they read the history.
    live: bool,
    base: u64,
    /// The leases whose id was chosen by the store.
    leases: Vec<LeaseId>,
    streams: BTreeMap<String, (Watchers, Vec<WatchNotice>)>,
}

#[test]
fn the_machine_answers_as_etcd_does() {
    let mut run = 0;
    for line in CASES.lines() {
        let case: Value = serde_json::from_str(line).expect("each line is JSON");
        let name = case["name"].as_str().expect("a case has a name");
        let is_better = BETTER.iter().any(|(better, _)| *better == name);
        for (live, restarts) in [(true, false), (false, false), (true, true), (false, true)] {
            let differences = replay(&case, &mut Case::begin(live, restarts));
            assert_eq!(is_better, !differences.is_empty(), "{name} (live {live}): {differences:#?}");
        }
        run += 1;
    }
    assert_eq!(run, 89);
}

/// Returns the commands and questions of each case.
pub(super) fn logs() -> impl Iterator<Item = RecordedLog> {
    CASES.lines().map(|line| {
        let case: Value = serde_json::from_str(line).expect("each line is JSON");
        let mut running = Case::begin(false, false);
        replay(&case, &mut running);
        RecordedLog { name: format!("etcd {}", case["name"]), entries: running.harness.log.take() }
    })
}

/// Runs a test case. Returns the requests that were not answered as etcd answers them.
fn replay(case: &Value, at: &mut Case) -> Vec<String> {
    let list = |of: &str| case[of].as_array().expect("a case has lists").clone();
    let mut differences = Vec::new();
    for (request, expected) in list("requests").iter().zip(list("answers")) {
        let method = request["method"].as_str().expect("a request has a method");
        if OF_THE_DOOR.iter().any(|service| method.starts_with(service)) {
            continue;
        }
        let answer = at.answer(method, request);
        let (answer, expected) = (responses::canonical(&answer), responses::canonical(&expected));
        if answer != expected {
            differences.push(format!("{request}\nexpected {expected}\ngot      {answer}"));
        }
    }
    differences
}

impl Case {
    /// Starts with a store that is empty but has had keys before.
    fn begin(live: bool, restarts: bool) -> Self {
        let mut harness = Harness::new(restarts);
        let put = Put { key: "z".into(), ..Put::default() };
        harness.run(&Command::Put(put)).expect("a good put");
        let delete = Delete { range: KeyRange::prefix(b""), previous: false };
        let base = harness.run(&Command::Delete(delete)).expect("a good delete").revision.0;
        harness.events.clear();
        Self { harness, live, base, leases: Vec::new(), streams: BTreeMap::new() }
    }

    fn status(&self) -> RevisionStatus {
        match self.harness.ask(&ReadRequest::Status).expect("there is always a status").body {
            ResponseBody::Status(status) => status,
            body => panic!("{body:?} is not a status"),
        }
    }

    fn answer(&mut self, method: &str, request: &Value) -> Value {
        let body = &request["request"];
        if method == "sleep" {
            self.harness.pass(body["ms"].as_u64().expect("a time"));
            self.notify();
            return json!({});
        }
        if let Some(stream) = request["stream"].as_str() {
            return self.watch(stream, body);
        }
        let answer = match self.request(method, body) {
            Err(error) => Err(error),
            Ok(Request::Command(command)) => self.harness.run(&command),
            Ok(Request::Question(question)) => self.harness.ask(&question),
        };
        self.notify();
        if let (Ok(KvResponse { body: ResponseBody::Lease { id, .. }, .. }), "Lease/LeaseGrant") =
            (&answer, method)
            && body.get("ID").is_none()
        {
            self.leases.push(*id);
        }
        self.show(&answer)
    }

    /// Sends new events to all streams.
    fn notify(&mut self) {
        let revision = self.status().revision;
        for events in std::mem::take(&mut self.harness.events) {
            for (watchers, notices) in self.streams.values_mut().filter(|_| self.live) {
                notices.extend(watchers.notify(&events));
            }
        }
        for (watchers, _) in self.streams.values_mut() {
            if !self.live {
                watchers.fall_behind();
            }
            watchers.skip_to(revision);
        }
    }

    fn watch(&mut self, stream: &str, body: &Value) -> Value {
        let revision = self.status().revision;
        let request = self.watch_request(body);
        self.streams.entry(stream.to_owned()).or_insert_with(|| (Watchers::new(revision), Vec::new()));
        self.catch_up(stream);
        let (watchers, notices) = self.streams.get_mut(stream).expect("added above");
        match request {
            requests::OfStream::Create(watch) => notices.push(watchers.create(watch)),
            requests::OfStream::Cancel(id) => notices.extend(watchers.cancel(id)),
            requests::OfStream::Progress => notices.extend(watchers.progress()),
            requests::OfStream::Nothing => {}
        }
        self.catch_up(stream);
        let notices = std::mem::take(&mut self.streams.get_mut(stream).expect("added above").1);
        Value::Array(notices.iter().map(|notice| self.show_notice(notice)).collect())
    }

    fn catch_up(&mut self, stream: &str) {
        let (watchers, notices) = self.streams.get_mut(stream).expect("the stream exists");
        while let Some(question) = watchers.missing(2) {
            notices.extend(watchers.catch_up(&self.harness.history(&question)));
        }
    }
}

/// Returns the name of the gRPC code that etcd's clients expect.
fn code(error: Error) -> &'static str {
    match error {
        Error::Compacted | Error::FutureRevision | Error::LeaseTooLong => "OutOfRange",
        Error::LeaseNotFound => "NotFound",
        Error::LeaseExists => "FailedPrecondition",
        _ => "InvalidArgument",
    }
}
