//! The clients of the key-value store in the simulation of a cluster.
//!
//! The hosts run the real `z4_kv::KvMachine`. Clients read and change a handful of keys, so that their requests often
//! meet. They ask any host that claims to be the leader, and sometimes another one. Other clients watch the keys.
//!
//! ```text
//! generator ───────> hosts ──answers──> history <──what the answers must be── model <── the log of the shard
//!                      └─────events───> stream  <──what the events must be──────┘
//! ```
//! # What is checked
//! - `KV-LIN`: no answer is older than what clients knew when its request was sent, unless a stale read was asked for.
//! - `KV-MODEL`: every answer is the one that the model gives at the same place in the log.
//! - `KV-WATCH`: a watcher gets each revision whole, in order and once, on whichever hosts it continues.
//! - `KV-LEASE`: a new leader waits before it ends leases, and a lease that nobody renews does end.
//!
//! # Not here
//! - Repeated requests, which work in the same way for all state machines: `cluster/counter.rs`.
//! - The etcd door, which is async. `stream.rs` takes its place between the replica and `z4_kv::Watchers`.

use std::sync::mpsc::{Receiver, Sender, channel};

use z4_env::{Rng, SeededRng};
use z4_host::{HostMachine, HostWrite, MachineResponse};
use z4_kv::{Command, KeyRange, LEADER_GRACE, RangeQuery, ReadRequest};
use z4_multiraft::{AppliedState, Proposal, ProposalError, ProposalMode, RefusalReason, ShardRequest};
use z4_types::{Index, LogEntry, RequestId, ShardId};

use crate::checks::{CheckResult, Violation};
use crate::report::CoverageCounts;

mod generator;
mod history;
mod host;
mod model;
mod stream;

pub(crate) use host::Host;

use generator::RequestGenerator;
use history::{History, Request};
use stream::Stream;

/// The name of the shard, and of the kind of its state machine.
pub(crate) const KIND: &str = "kv";
/// How long it can take without faults until all leases have ended and all watchers know it, milliseconds. This allows
/// for a few changes of the leader.
pub(crate) const CALM_MS: u64 = generator::LEASE_SECONDS_MAX * 1_000 + 10 * LEADER_GRACE.0;
/// About how many requests clients send in one simulation, however many steps it has.
const REQUESTS: u64 = 300;
/// How many clients have a watch stream.
const STREAMS: usize = 3;

/// An answer on its way to a client, with the numbers of the host and of the request.
type Message = (usize, usize, Result<MachineResponse, ProposalError>);

/// The clients of the key-value store, and everything they know.
pub(crate) struct KvClients {
    pub(crate) shard: ShardId,
    rng: SeededRng,
    /// The number of steps over which the requests are spread.
    steps: u64,
    history: History,
    streams: [Stream; STREAMS],
    outbox: Sender<Message>,
    inbox: Receiver<Message>,
}

impl KvClients {
    /// Returns the clients of `shard` for a simulation with `steps` steps.
    pub(crate) fn new(shard: ShardId, steps: u32, rng: SeededRng) -> Self {
        let (outbox, inbox) = channel();
        let streams = Default::default();
        Self { shard, rng, steps: steps.into(), history: History::new(), streams, outbox, inbox }
    }

    /// Reads the new `entries` of the log, which is now known up to `last`, and checks the answers that have arrived.
    /// Answers from hosts that clients cannot reach are lost. Returns lines for the trace.
    pub(crate) fn follow(
        &mut self,
        entries: &[LogEntry],
        last: Index,
        is_reached: impl Fn(usize) -> bool,
        reached: &mut CoverageCounts,
    ) -> Result<Vec<String>, Violation> {
        for entry in entries {
            self.history.logged(entry, reached)?;
        }
        for (_, number, answer) in self.inbox.try_iter().filter(|(host, ..)| is_reached(*host)) {
            self.history.answered(number, answer)?;
        }
        self.history.judge(last, reached)
    }

    /// Sometimes lets a client send a request, and lets the watchers go on; chance decides.
    pub(crate) fn act(&mut self, hosts: &mut [Host<'_>], reached: &mut CoverageCounts) -> CheckResult {
        if self.rng.chance(REQUESTS.min(self.steps), self.steps) {
            let request = RequestGenerator { rng: &mut self.rng, model: self.history.model() }.request();
            self.send(hosts, request, reached)?;
        }
        for stream in &mut self.streams {
            stream.disturb(&mut self.rng);
        }
        self.watch(hosts, reached)
    }

    /// Takes a step towards a key with a lease, which is to outlive the last loss of power. Returns what is missing,
    /// as [`Self::calm`] does.
    pub(crate) fn leave_a_lease(
        &mut self,
        hosts: &mut [Host<'_>],
        reached: &mut CoverageCounts,
    ) -> Result<Option<Violation>, Violation> {
        let Some(command) = generator::towards_last_lease(self.history.model()) else { return Ok(None) };
        self.send(hosts, Request::Write(command), reached)?;
        Ok(Some(Violation::new("LIVE", "after all faults have ended, the key-value store takes no writes")))
    }

    /// Takes a step at the end of a simulation. Returns what is still missing, as the violation that it becomes when
    /// the time is up.
    pub(crate) fn calm(
        &mut self,
        hosts: &mut [Host<'_>],
        reached: &mut CoverageCounts,
    ) -> Result<Option<Violation>, Violation> {
        self.streams.iter_mut().for_each(Stream::calm);
        self.watch(hosts, reached)?;
        let model = self.history.model();
        if let Some(id) = model.lease_ids().first() {
            return Ok(Some(Violation::new(
                "KV-LEASE",
                format!("nobody renews lease {id}, but it does not end"),
            )));
        }
        if !self.streams.iter().all(|stream| stream.has_all(model)) {
            let what = format!("a watcher does not get to revision {}", model.revision());
            return Ok(Some(Violation::new("KV-WATCH", what)));
        }
        for host in hosts {
            let all =
                ReadRequest::Range(RangeQuery { range: KeyRange::prefix(b""), ..RangeQuery::default() });
            for question in [all, ReadRequest::Leases] {
                self.send(std::slice::from_mut(host), Request::StaleRead(question), reached)?;
            }
        }
        reached.reach("kv history complete");
        Ok(None)
    }

    fn watch(&mut self, hosts: &mut [Host<'_>], reached: &mut CoverageCounts) -> CheckResult {
        let mut draw = RequestGenerator { rng: &mut self.rng, model: self.history.model() };
        self.streams.iter_mut().try_for_each(|stream| stream.step(hosts, &mut draw, reached))
    }

    fn send(
        &mut self,
        hosts: &mut [Host<'_>],
        request: Request,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let any_will_do = matches!(request, Request::StaleRead(_))
            || !hosts.iter().any(Host::leads)
            || self.rng.chance(1, 8);
        let mut hosts: Vec<_> = hosts.iter_mut().filter(|host| any_will_do || host.leads()).collect();
        if hosts.is_empty() {
            return Ok(());
        }
        if !any_will_do && hosts.len() > 1 {
            reached.reach("kv request while two hosts claim to lead");
        }
        let host = hosts.swap_remove(self.rng.below(hosts.len() as u64) as usize);
        let (at, number, outbox) = (host.at, self.history.sent(request.clone()), self.outbox.clone());
        // Sending fails only when the simulation is over.
        let reply = move |answer| drop(outbox.send((at, number, answer)));
        match request {
            Request::Write(command) => {
                host.driver.input(ShardRequest::Write(self.shard, write(&command, number, reply)));
            }
            Request::Read(question) => {
                let read = move |shown: Result<AppliedState<'_, HostMachine>, RefusalReason>| {
                    if let Ok(shown) = shown
                        && let Some(answer) = host::query(shown, &question)?
                    {
                        reply(Ok(answer));
                    }
                    Ok(())
                };
                host.driver.input(ShardRequest::Read(self.shard, Box::new(read)));
            }
            Request::StaleRead(question) => {
                if let Some(answer) = host.ask(&question)? {
                    reply(Ok(answer));
                }
            }
        }
        Ok(())
    }
}

/// Returns the proposal of a command. Its request id is `number`, by which it is recognised in the log.
fn write(
    command: &Command,
    number: usize,
    reply: impl FnOnce(Result<MachineResponse, ProposalError>) + Send + 'static,
) -> HostWrite {
    let (request, reply) = (Some(RequestId(number as u128)), Box::new(reply));
    HostWrite::Other(Proposal {
        user: 0,
        command: command.encode(),
        grows: command.grows(),
        request,
        mode: ProposalMode::default(),
        reply,
    })
}
