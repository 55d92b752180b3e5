//! A shard with a state machine of its own, in the simulation of a cluster: a counter to which clients add numbers.
//!
//! It tests what `z4_multiraft::ReplicatedMachine` promises to every state machine, while hosts crash and leaders
//! change. The clients repeat their requests again and again, whether or not they were answered.
//!
//! # What is checked
//! - `P6`: a repeated request gets the same answer, and its number is added once. Shards remember a request for ten
//!   minutes, which can pass in a moment when all clocks are set and all hosts restart. The log shows when that was so.
//! - `LIN`: the answers fit a single order of all additions, and no answer is older than what was known when its
//!   request was sent. An addition of 5 that made the sum 12 covers the range from 7 to 12, and no two ranges overlap.
//! - `EVENT`: a watcher on each host sees every change exactly once, or is told that it missed some.
//! - `LIVE`: in the end every request is answered, and everything was added.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use z4_env::{Clock as _, Rng, SeededRng};
use z4_host::{FeedUpdate, HostMachine, HostWrite, MachineResponse, ReplicaFault};
use z4_multiraft::{
    AppliedState, EntryCommands, FeedCursor, Proposal, ProposalError, ProposalMode, RefusalReason,
    ReplicatedMachine, ShardRequest,
};
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{DurationMs, Index, LogEntry, Millis, RequestId, ShardId};

use super::ClusterSimulation;
use super::node::Node;
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

mod machine;

pub use machine::{CounterMachine, KIND};

use machine::Command;

/// How many additions clients make at most in one simulation.
const ADDITIONS_MAX: usize = 300;
/// The longest delay after which a number is added, milliseconds.
const DELAY_MS_MAX: u64 = 10_000;
/// At the end of a simulation, how many requests it can take until every request is answered and every number is
/// added.
const LAST_ROUNDS: u32 = 4_000;
/// At the end of a simulation, the time between two requests, milliseconds.
const ROUND_MS: u64 = 50;

/// A request of a client to add a number to the counter.
struct Addition {
    amount: u64,
    delay: DurationMs,
    /// The largest sum that any client knew when this request was first sent.
    floor: u64,
    /// The first answer to the request.
    answer: Option<MachineResponse>,
    /// The shard's elapsed time at the last log entry that added the number.
    logged: Option<Millis>,
    /// How often the shard may have forgotten the request before it was repeated. Each time, the number may have been
    /// added again.
    forgotten: u64,
}

/// What a client of the counter has asked for.
#[derive(Debug, Clone, Copy)]
enum Asked {
    /// The client has asked to add a number. This is the number of the addition, which is also its request id.
    Add(usize),
    /// The client has asked for the sum. The value is the largest sum that any client knew before; the answer must
    /// not be smaller.
    Read(u64),
}

/// Answers on their way to clients, each with the number of the host that sent it.
type Messages = Arc<Mutex<Vec<(usize, Asked, Result<MachineResponse, ProposalError>)>>>;

/// A client that watches the counter on a host.
#[derive(Default)]
struct Watcher {
    /// The watcher's subscription. None while the host has no replica of the counter.
    place: Option<FeedCursor>,
    /// The last entry whose events the watcher has received.
    heard: Option<Index>,
    /// The sum after the last entry whose events the watcher has received.
    sum: u64,
}

/// The clients of the counter, and everything they know.
pub struct CounterClients {
    shard: ShardId,
    rng: SeededRng,
    additions: Vec<Addition>,
    messages: Messages,
    /// The elapsed time of the counter's shard, according to its log.
    elapsed: Millis,
    /// The largest sum that a client was told.
    known: u64,
    /// The sum that the last read has returned.
    read: Option<u64>,
    /// The ranges that additions cover: an addition that changed the sum from 7 to 12 covers 7 to 12. Maps the end
    /// of each range to its start.
    covered: BTreeMap<u64, u64>,
    /// The watcher on each host.
    watchers: BTreeMap<usize, Watcher>,
}

impl CounterClients {
    /// Returns the clients of `shard`, which runs a [`CounterMachine`].
    #[must_use]
    pub fn new(shard: ShardId, rng: SeededRng) -> Self {
        Self {
            shard,
            rng,
            additions: Vec::new(),
            messages: Messages::default(),
            elapsed: Millis(0),
            known: 0,
            read: None,
            covered: BTreeMap::new(),
            watchers: BTreeMap::new(),
        }
    }

    /// Sometimes lets a client make a request; chance decides.
    fn act(&mut self, nodes: &mut [Node], now: u64) {
        let count = self.additions.len();
        match self.rng.below(20) {
            0..3 if count < ADDITIONS_MAX => {
                let delay = if self.rng.chance(1, 4) { 1 + self.rng.below(DELAY_MS_MAX) } else { 0 };
                let amount = 1 + self.rng.below(9);
                let (delay, floor) = (DurationMs(delay), self.known);
                let addition = Addition { amount, delay, floor, answer: None, logged: None, forgotten: 0 };
                self.additions.push(addition);
                self.ask(nodes, now, Asked::Add(count));
            }
            3..6 if count > 0 => {
                let again = self.rng.below(count as u64) as usize;
                self.ask(nodes, now, Asked::Add(again));
            }
            6 => self.ask(nodes, now, Asked::Read(self.known)),
            _ => {}
        }
    }

    /// Sends a request to a host that considers itself the leader, or sometimes to any host.
    fn ask(&mut self, nodes: &mut [Node], now: u64, asked: Asked) {
        let shard = self.shard;
        let up: Vec<usize> = nodes.iter().filter(|node| node.is_up()).map(|node| node.at).collect();
        let leaders: Vec<usize> = up.iter().copied().filter(|at| nodes[*at].leads(shard)).collect();
        let hosts = if leaders.is_empty() || self.rng.chance(1, 10) { up } else { leaders };
        if hosts.is_empty() {
            return;
        }
        let host = hosts[self.rng.below(hosts.len() as u64) as usize];
        let messages = Arc::clone(&self.messages);
        let reply = move |answer| {
            messages.lock().push((host, asked, answer));
        };
        let input = match asked {
            Asked::Add(number) => {
                let Addition { amount, delay, .. } = self.additions[number];
                let command = Command::Add(amount, delay).encode();
                let request = Some(RequestId(number as u128));
                let proposal = Proposal {
                    command,
                    grows: true,
                    request,
                    mode: ProposalMode::default(),
                    user: 0,
                    reply: Box::new(reply),
                };
                ShardRequest::Write(shard, HostWrite::Other(proposal))
            }
            Asked::Read(_) => {
                let read = move |shown: Result<AppliedState<'_, HostMachine>, RefusalReason>| {
                    reply(match shown {
                        Ok(shown) => Ok(read_sum(&shown)?),
                        Err(why) => Err(ProposalError::Refused(why)),
                    });
                    Ok(())
                };
                ShardRequest::Read(shard, Box::new(read))
            }
        };
        // While clients cannot reach the host, the request is lost.
        if now >= nodes[host].cut_off_until {
            nodes[host].shell.as_mut().expect("it is up").driver.input(input);
        }
    }

    /// Reads new entries of the log, to find out which requests the shard may have forgotten.
    fn read_log(&mut self, entries: Vec<LogEntry>) -> Result<(), ReplicaFault> {
        for entry in entries {
            let commands = EntryCommands::read(&entry.data)?;
            self.elapsed = self.elapsed.max(commands.time.elapsed);
            for command in commands {
                let Some(request) = command?.request else { continue };
                let addition = &mut self.additions[request.0 as usize];
                let first = *addition.logged.get_or_insert(self.elapsed);
                if self.elapsed.since(first) >= DurationMs(REQUEST_WINDOW_MS) {
                    (addition.logged, addition.forgotten) = (Some(self.elapsed), addition.forgotten + 1);
                }
            }
        }
        Ok(())
    }

    /// Checks the answers that have arrived at clients. Answers from hosts that clients cannot reach are lost.
    fn receive(&mut self, is_reached: impl Fn(usize) -> bool, reached: &mut CoverageCounts) -> CheckResult {
        let messages = std::mem::take(&mut *self.messages.lock());
        for (_, asked, answer) in messages.into_iter().filter(|(host, ..)| is_reached(*host)) {
            let answer = match answer {
                Ok(answer) => answer,
                Err(ProposalError::Unknown) => {
                    reached.reach("addition with an unknown outcome");
                    continue;
                }
                Err(ProposalError::Refused(_)) => continue,
                Err(
                    why @ (ProposalError::AnswerNotKept | ProposalError::IdReused | ProposalError::Rejected),
                ) => {
                    let what =
                        format!("{asked:?} got {why:?}, although it has a short answer and an id of its own");
                    return Err(Violation::new("P6", what));
                }
            };
            let sum = (&answer.bytes[..]).get_u64_le();
            match asked {
                Asked::Read(floor) => {
                    ensure!(sum >= floor, "LIN", "a read returned the sum {sum}, but it was {floor} before");
                    self.read = Some(sum);
                }
                Asked::Add(number) => self.check_addition(number, sum, answer, reached)?,
            }
            self.known = self.known.max(sum);
        }
        Ok(())
    }

    fn check_addition(
        &mut self,
        number: usize,
        sum: u64,
        answer: MachineResponse,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let Addition { amount, delay, floor, answer: first, forgotten, .. } = &mut self.additions[number];
        if let Some(first) = first {
            let is_same = *first == answer || *forgotten > 0;
            ensure!(is_same, "P6", "addition {number} was answered with {first:?}, and then with {answer:?}");
            reached.reach("addition repeated");
            return Ok(());
        }
        // A delayed addition is answered when it is planned. The sum has not changed then.
        let added = if *delay == DurationMs(0) { *amount } else { 0 };
        ensure!(
            sum >= *floor + added,
            "LIN",
            "addition {number} of {amount} returned the sum {sum}, but it was {floor} before"
        );
        *first = Some(answer);
        if added > 0 {
            let start = sum - added;
            let next = self.covered.range(start + 1..).next();
            ensure!(
                next.is_none_or(|(_, other)| *other >= sum),
                "LIN",
                "addition {number} changed the sum from {start} to {sum}, but another one covers a part of that: {next:?}"
            );
            self.covered.insert(sum, start);
        }
        Ok(())
    }

    /// Lets the watchers on all hosts receive the counter's new events, and checks them.
    fn watch(
        &mut self,
        nodes: &mut [Node],
        reached: &mut CoverageCounts,
    ) -> Result<CheckResult, ReplicaFault> {
        for node in nodes {
            let watcher = self.watchers.entry(node.at).or_default();
            let shown = node.shell.as_mut().and_then(|shell| shell.driver.applied(self.shard));
            let Some(shown) = shown else {
                watcher.place = None;
                continue;
            };
            let seen = watcher.follow(&shown, reached)?;
            if seen.is_err() {
                return Ok(seen);
            }
        }
        Ok(Ok(()))
    }

    /// Returns the smallest and the largest sum that the counter can have when all requests are done. They differ
    /// only if the shard may have forgotten requests that were then repeated.
    fn totals(&self) -> (u64, u64) {
        let least = self.additions.iter().map(|each| each.amount).sum::<u64>();
        (least, least + self.additions.iter().map(|each| each.amount * each.forgotten).sum::<u64>())
    }
}

impl Watcher {
    fn follow(
        &mut self,
        shown: &AppliedState<'_, HostMachine>,
        reached: &mut CoverageCounts,
    ) -> Result<CheckResult, ReplicaFault> {
        let feed = counter(shown).feed();
        let mut place = self.place.take().unwrap_or_else(|| feed.watch(self.heard));
        while let Poll::Ready(news) = place.poll_next(&mut Context::from_waker(Waker::noop())) {
            match news {
                // This replica was removed. If there is a new one, it is watched next time.
                None => return Ok(Ok(())),
                Some(FeedUpdate::Missed(index)) => {
                    let state = read_sum(shown)?;
                    if state.index < index {
                        let what = format!(
                            "events up to {index} were missed, but the replica is at {}",
                            state.index
                        );
                        return Ok(Err(Violation::new("EVENT", what)));
                    }
                    place.skip_to(state.index);
                    (self.heard, self.sum) = (Some(state.index), (&state.bytes[..]).get_u64_le());
                }
                Some(FeedUpdate::Events { index, events }) => {
                    for mut event in events.iter().map(|event| &event[..]) {
                        let (before, after) = (event.get_u64_le(), event.get_u64_le());
                        if before != self.sum {
                            let sum = self.sum;
                            let what = format!(
                                "a watcher that knew {sum} was told of {before} to {after}, entry {index}"
                            );
                            return Ok(Err(Violation::new("EVENT", what)));
                        }
                        self.sum = after;
                    }
                    self.heard = Some(index);
                    reached.reach("counter watched");
                }
            }
        }
        self.place = Some(place);
        Ok(Ok(()))
    }
}

fn counter<'a>(shown: &'a AppliedState<'_, HostMachine>) -> &'a ReplicatedMachine {
    match &*shown.machine {
        HostMachine::Other(machine) => machine,
        HostMachine::Native(_) => unreachable!("the shard is a counter"),
    }
}

fn read_sum(shown: &AppliedState<'_, HostMachine>) -> Result<MachineResponse, ReplicaFault> {
    let bytes = counter(shown).query(shown.store, shown.now, &Bytes::new())?;
    Ok(MachineResponse { index: shown.store.meta().applied, bytes })
}

impl ClusterSimulation {
    /// Sometimes lets a client of the counter make a request; chance decides.
    pub(super) fn act_counter(&mut self) {
        let Self { counter, nodes, time, .. } = self;
        if let Some(clients) = counter {
            clients.act(nodes, time.monotonic_ns());
        }
    }

    /// Checks the answers and events that the clients of the counter have received.
    pub(super) fn follow_counter(&mut self) -> CheckResult {
        let Self { counter, full_api, nodes, time, reached, .. } = self;
        let Some(clients) = counter else { return Ok(()) };
        let read = clients.read_log(full_api.take_entries(clients.shard));
        read.map_err(|fault| Violation::new("STATE", fault.what))?;
        let now = time.monotonic_ns();
        clients.receive(|host| now >= nodes[host].cut_off_until, reached)?;
        // If the disk fails here, the host finds out by itself.
        clients.watch(nodes, reached).unwrap_or(Ok(()))
    }

    /// At the end of a simulation: repeats requests until they are answered, waits until every number is added, and
    /// checks the sum.
    pub(super) fn calm_counter(&mut self) -> CheckResult {
        if let Some(clients) = &mut self.counter {
            clients.read = None;
        }
        for _ in 0..LAST_ROUNDS {
            self.follow_counter()?;
            let Self { counter: Some(clients), nodes, time, reached, .. } = self else { return Ok(()) };
            let (now, (least, most)) = (time.monotonic_ns(), clients.totals());
            ensure!(clients.known <= most, "P6", "the sum is {}, but only {most} was added", clients.known);
            let open = clients.additions.iter().position(|each| each.answer.is_none());
            if open.is_none() && clients.read.is_some_and(|sum| sum >= least) {
                if least > 0 {
                    reached.reach("counter complete");
                }
                return Ok(());
            }
            clients.ask(nodes, now, open.map_or(Asked::Read(clients.known), Asked::Add));
            self.moment(ROUND_MS * 1_000_000)?;
        }
        Err(Violation::new("LIVE", "the clients of the counter were not answered, or a number was not added"))
    }
}
