//! Checks that the requests to the key-value store and their answers are linearizable.
//!
//! They are if there is one order of all requests that agrees with real time, and in which a simple store gives the
//! same answers. Searching for such an order is expensive. We do not have to, because the log proposes one: a write has
//! its place in an entry, and a read comes after the last entry that it saw. We check that this order is a valid one:
//!
//! - Time: a request that was sent after an answer had arrived comes later than that answer.
//! - Meaning: the model runs the commands that clients have sent, in this order, and gives the same answers.
//! - A write is in the log once if it was answered, at most once if it was not, and never if it was refused.

use std::collections::BTreeMap;

use z4_kv::{
    Command, Error, KvMachine, KvResponse, LEADER_GRACE, ReadRequest, ResponseBody, Revision, decode_answer,
};
use z4_machine::{LogPosition, MemoryStore, RowMachine};
use z4_multiraft::{EntryCommands, LoggedCommand, ProposalError};
use z4_types::{Index, LogEntry, Millis, ShardTime, Term};

use super::host::decode;
use super::model::Model;
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

/// What a client asks for.
#[derive(Debug, Clone)]
pub(super) enum Request {
    Write(Command),
    Read(ReadRequest),
    /// A read from any replica. Its answer may be old, but must have been true once.
    StaleRead(ReadRequest),
}

/// A request that was sent.
struct Call {
    request: Request,
    /// The newest entry that any client knew of when the request was sent.
    floor: Index,
    /// For a write that is in the log: its entry, and the answer of the model.
    logged: Option<(Index, Result<KvResponse, Error>)>,
    /// What the host has said instead of an answer.
    failure: Option<ProposalError>,
}

/// Everything that clients have sent and were told.
pub(super) struct History {
    calls: Vec<Call>,
    /// The model after each entry that has commands. Invariant: index 0 has the empty store.
    models: BTreeMap<Index, Model>,
    /// A real machine that runs the same commands. It is asked only how far it has compacted itself, which the log
    /// does not say.
    twin: (KvMachine, MemoryStore),
    /// The newest entry that any client knows of from an answer.
    known: Index,
    /// Answers that were not compared with the model yet, each with the number of its request.
    unjudged: Vec<(usize, z4_host::MachineResponse)>,
    /// The term and the elapsed time of the last entry.
    last: (Term, Millis),
    /// The elapsed time of the last entry of an earlier term. The leader cannot have taken over before it.
    led_since: Millis,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            calls: Vec::new(),
            models: BTreeMap::from([(Index(0), Model::new())]),
            twin: (KvMachine::new(), MemoryStore::new()),
            known: Index(0),
            unjudged: Vec::new(),
            last: (Term(0), Millis(0)),
            led_since: Millis(0),
        }
    }

    /// Returns the model after the last entry that any replica has applied.
    pub(super) fn model(&self) -> &Model {
        self.model_at(Index(u64::MAX))
    }

    fn model_at(&self, index: Index) -> &Model {
        self.models.range(..=index).next_back().expect("index 0 has a model").1
    }

    /// Notes that a request is sent now. Returns its number.
    pub(super) fn sent(&mut self, request: Request) -> usize {
        self.calls.push(Call { request, floor: self.known, logged: None, failure: None });
        self.calls.len() - 1
    }

    /// Lets the model run the next entry of the log.
    pub(super) fn logged(&mut self, entry: &LogEntry, reached: &mut CoverageCounts) -> CheckResult {
        let commands = EntryCommands::read(&entry.data).expect("a replica has read the entry");
        let (mut model, index) = (self.model().clone(), entry.index);
        if entry.term > self.last.0 {
            self.led_since = self.last.1;
            if !model.lease_ids().is_empty() {
                reached.reach("kv lease outlived a leader");
            }
        }
        let now = commands.time.elapsed.max(self.last.1);
        self.last = (entry.term, now);
        let at = LogPosition {
            index,
            term: entry.term,
            time: ShardTime::new(now, commands.time.ahead_ms()),
            ..LogPosition::default()
        };
        for command in commands {
            let LoggedCommand { request: id, command: bytes, .. } =
                command.expect("a replica has read the entry");
            let command = Command::decode(&bytes).expect("a replica has read the command");
            let answer = model.run(&command, now, reached);
            self.twin.0.apply(&mut self.twin.1, &at, &bytes).expect("rows in memory do not fail");
            if command == Command::Sweep {
                model.swept(self.compacted(at.time), now, reached)?;
            }
            let Some(number) = id.map(|id| id.0 as usize) else {
                let is_own = matches!(command, Command::EndLeases | Command::Sweep);
                ensure!(is_own, "KV-LIN", "entry {index} has {command:?}, which nobody has sent");
                let has_waited = command != Command::EndLeases || now >= self.led_since + LEADER_GRACE;
                ensure!(has_waited, "KV-LEASE", "entry {index}: a new leader ends leases without waiting");
                continue;
            };
            let call = &mut self.calls[number];
            let is_sent = matches!(&call.request, Request::Write(sent) if *sent == command);
            ensure!(is_sent, "KV-LIN", "entry {index} has {command:?} instead of {:?}", call.request);
            ensure!(call.logged.is_none(), "KV-LIN", "request {number} is in the log twice");
            ensure!(
                index > call.floor,
                "KV-LIN",
                "request {number} is in entry {index}, which is older than it"
            );
            call.logged = Some((index, answer));
            call.check_refusal()?;
            if call.failure.is_some() {
                reached.reach("kv write with unknown outcome took effect");
            }
        }
        self.models.insert(index, model);
        Ok(())
    }

    /// Returns the oldest revision that the twin still has.
    fn compacted(&self, now: ShardTime) -> Revision {
        let status = self.twin.0.query(&self.twin.1, now, &ReadRequest::Status.encode());
        match decode_answer(&status.expect("rows in memory do not fail")) {
            Ok(Ok(KvResponse { body: ResponseBody::Status(status), .. })) => status.compacted,
            other => unreachable!("there is always a status, but the answer is {other:?}"),
        }
    }

    /// Notes that an answer arrives now, and checks that it is new enough.
    pub(super) fn answered(
        &mut self,
        number: usize,
        answer: Result<z4_host::MachineResponse, ProposalError>,
    ) -> CheckResult {
        let call = &mut self.calls[number];
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => {
                call.failure = Some(failure);
                return call.check_refusal();
            }
        };
        let (index, floor) = (answer.index, call.floor);
        ensure!(
            index >= floor || matches!(call.request, Request::StaleRead(_)),
            "KV-LIN",
            "the answer to request {number} shows entry {index}, but entry {floor} was known when it was sent"
        );
        self.known = self.known.max(index);
        self.unjudged.push((number, answer));
        Ok(())
    }

    /// Compares the answers up to entry `last` with the model, and returns a line for each. Later answers wait: their
    /// host has died while it applied the entry.
    pub(super) fn judge(
        &mut self,
        last: Index,
        reached: &mut CoverageCounts,
    ) -> Result<Vec<String>, Violation> {
        let due: Vec<_> = self.unjudged.extract_if(.., |(_, answer)| answer.index <= last).collect();
        let mut lines = Vec::new();
        for (number, answer) in due {
            let Call { request, logged, floor, .. } = &self.calls[number];
            let (index, found) = (answer.index, decode(&answer));
            let expected = match (request, logged) {
                (Request::Read(question) | Request::StaleRead(question), _) => {
                    self.model_at(index).ask(question)
                }
                (Request::Write(_), Some((at, expected))) if *at == index => expected.clone(),
                (Request::Write(_), _) => {
                    let what =
                        format!("request {number} was answered by entry {index}, which does not have it");
                    return Err(Violation::new("KV-LIN", what));
                }
            };
            let line = format!("kv request {number} at entry {index}: {request:?} returned {found:?}");
            ensure!(found == expected, "KV-MODEL", "{line}, but the model says {expected:?}");
            reached.reach("kv answer checked");
            if let Some(state) = state_of(request, &found, index < *floor) {
                reached.reach(state);
            }
            lines.push(line);
        }
        Ok(lines)
    }
}

impl Call {
    fn check_refusal(&self) -> CheckResult {
        let is_refused = matches!(self.failure, Some(ProposalError::Refused(_)));
        ensure!(!is_refused || self.logged.is_none(), "KV-LIN", "{:?} was refused, but ran", self.request);
        Ok(())
    }
}

/// Returns the name under which an answer is counted, if it is of a kind that the simulation must reach.
fn state_of(request: &Request, answer: &Result<KvResponse, Error>, is_old: bool) -> Option<&'static str> {
    Some(match (request, answer.as_ref().map(|answer| &answer.body)) {
        _ if is_old => "kv stale read was behind",
        (Request::Write(Command::Txn(_)), Err(_)) => "kv transaction refused",
        (Request::Write(_), Ok(ResponseBody::Txn { succeeded: true, .. })) => "kv transaction succeeded",
        (Request::Write(_), Ok(ResponseBody::Txn { .. })) => "kv transaction took the other branch",
        (Request::Write(_), Ok(ResponseBody::Deleted { count: 2.., .. })) => "kv range deleted",
        (Request::Write(Command::Renew { .. }), Ok(ResponseBody::Lease { seconds: 1.., .. })) => {
            "kv lease renewed"
        }
        (Request::Write(Command::Revoke { .. }), Ok(_)) => "kv lease revoked",
        (Request::Write(Command::Compact { .. }), Ok(_)) => "kv compacted on request",
        (Request::Read(_), Err(Error::Compacted)) => "kv read of a compacted revision",
        (Request::Read(ReadRequest::Range(range)), Ok(_)) if range.revision > 0 => "kv read at a revision",
        (Request::Read(_), Ok(_)) => "kv linearizable read",
        _ => return None,
    })
}
