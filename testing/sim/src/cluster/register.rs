//! Registers: shards with a user's state machine that holds one number. Every simulated cluster has one, and its
//! operator may create more (`operator.rs`).
//!
//! Callers write, compare-and-set and read, at any host that claims to lead. They come in bursts, so that the shards
//! hibernate in between. Unlike the other checks, this one never looks at a log. It knows only when each call began,
//! and when and how it was answered.
//!
//! # What is checked
//! - `REG-LIN`: the history of each register is linearizable (`linearizability.rs`). A call that was refused is left
//!   out of the history, so it must have had no effect.
//! - `LIVE`: in the end every register takes a write.
//!
//! # Not here
//! - Request ids, alarms and events: `counter.rs`.

mod files;
mod machine;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use z4_env::{Rng, SeededRng};
use z4_host::{HostMachine, HostRead, HostWrite};
use z4_multiraft::{Driver, Proposal, ProposalError, ProposalMode, ShardRequest};
use z4_registry::Registry;
use z4_types::ShardId;

use super::ClusterSimulation;
use super::node::Node;
use crate::checks::{CheckResult, Violation};
use crate::linearizability::{self, Call, Operation};
use crate::report::CoverageCounts;

pub(super) use machine::{Defect, KIND, add_to};

/// How many steps a burst of calls, or a pause, lasts on average.
const BURST_STEPS: u64 = 120;
/// How many ticks it can take until every register has taken a write.
const WRITE_TICKS: u32 = 200;

/// The callers of all registers.
pub(super) struct RegisterClients {
    rng: SeededRng,
    in_burst: bool,
    seen: Shared,
}

/// What the callers have seen. Hosts add their answers at the moment in which they give them.
#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// Counts calls and answers. It is their time, and also gives each write a value of its own.
    events: u64,
    /// The operations on each register, by the time at which they began.
    histories: BTreeMap<ShardId, BTreeMap<u64, Operation>>,
}

impl RegisterClients {
    pub(super) fn new(rng: SeededRng) -> Self {
        Self { rng, in_burst: true, seen: Shared::default() }
    }

    /// Sometimes makes a call; chance decides.
    pub(super) fn act(&mut self, nodes: &mut [Node], reached: &mut CoverageCounts) {
        self.in_burst ^= self.rng.chance(1, BURST_STEPS);
        if self.in_burst && self.rng.chance(1, 2) {
            self.call_any(nodes, reached);
        }
    }

    /// Makes several calls at the same time.
    pub(super) fn burst(&mut self, nodes: &mut [Node], reached: &mut CoverageCounts) {
        (0..6).for_each(|_| self.call_any(nodes, reached));
    }

    fn call_any(&mut self, nodes: &mut [Node], reached: &mut CoverageCounts) {
        let Some(registry) = nodes[self.rng.below(nodes.len() as u64) as usize].registry() else { return };
        let Some(&shard) = pick(&mut self.rng, &registers(&registry)) else { return };
        let asks_anybody = self.rng.chance(1, 10);
        let hosts: Vec<usize> =
            (0..nodes.len()).filter(|at| asks_anybody || nodes[*at].leads(shard)).collect();
        let Some(shell) = pick(&mut self.rng, &hosts).and_then(|at| nodes[*at].shell.as_mut()) else {
            return;
        };
        if shell.driver.is_hibernating(shard) {
            reached.reach("call to a hibernating register");
        }
        let (kind, expected) =
            (self.rng.below(3), self.seen.0.lock().last_sent(shard, self.rng.chance(1, 4)));
        self.call(&mut shell.driver, shard, |new| match kind {
            0 => Call::Read,
            1 => Call::Write(new),
            _ => Call::CompareAndSet { expected, new },
        });
    }

    /// Sends a call to a host. `make` gets a value that was never written.
    fn call(&self, driver: &mut Driver<HostMachine>, shard: ShardId, make: impl FnOnce(u64) -> Call) {
        let Operation { call, began, .. } = self.seen.0.lock().begin(shard, make);
        let seen = self.seen.clone();
        let Some(command) = machine::command(call) else {
            return driver
                .input(ShardRequest::Read(shard, read(move |found| seen.0.lock().end(shard, began, found))));
        };
        let reply = Box::new(move |answer: Result<z4_host::MachineResponse, ProposalError>| match answer {
            Ok(answer) => seen.0.lock().end(shard, began, &answer.bytes),
            Err(ProposalError::Refused(_)) => drop(seen.0.lock().history(shard).remove(&began)),
            Err(_) => {}
        });
        let proposal =
            Proposal { command, grows: false, request: None, mode: ProposalMode::default(), user: 0, reply };
        driver.input(ShardRequest::Write(shard, HostWrite::Other(proposal)));
    }

    /// Checks that the history of every register is linearizable.
    pub(super) fn judge(&self, reached: &mut CoverageCounts) -> CheckResult {
        for (shard, history) in &self.seen.0.lock().histories {
            let history: Vec<Operation> = history.values().copied().collect();
            linearizability::check(&history).map_err(|operation| {
                Violation::new(
                    "REG-LIN",
                    format!("shard {shard}: no order of the calls explains {operation:?}"),
                )
            })?;
            count_cases(&history, reached);
        }
        Ok(())
    }
}

impl Seen {
    fn history(&mut self, shard: ShardId) -> &mut BTreeMap<u64, Operation> {
        self.histories.entry(shard).or_default()
    }

    fn begin(&mut self, shard: ShardId, make: impl FnOnce(u64) -> Call) -> Operation {
        self.events += 1;
        let operation = Operation { call: make(self.events), began: self.events, answer: None };
        self.history(shard).insert(operation.began, operation);
        operation
    }

    fn end(&mut self, shard: ShardId, began: u64, mut found: &[u8]) {
        self.events += 1;
        let answer = Some((self.events, found.get_u64_le()));
        self.history(shard).get_mut(&began).expect("a call is answered once").answer = answer;
    }

    /// Returns the last value that a caller has tried to write, or the one before it if the caller `is_late`.
    fn last_sent(&mut self, shard: ShardId, is_late: bool) -> u64 {
        self.history(shard)
            .values()
            .rev()
            .filter_map(|each| each.call.new_value())
            .nth(usize::from(is_late))
            .unwrap_or(0)
    }
}

impl ClusterSimulation {
    /// Writes to every register, and lets time pass until each has answered. The answer says which value the register
    /// had, so it shows whether an earlier write was lost.
    pub(super) fn write_all_registers(&mut self) -> CheckResult {
        let mut open = self.newest_registry().map_or_else(Vec::new, |registry| registers(&registry));
        let first = self.registers.seen.0.lock().events + 1;
        for tick in 0..WRITE_TICKS {
            for shard in &open {
                // A refused write is repeated at once, and one without an answer after a while.
                let is_sent = self.registers.seen.0.lock().history(*shard).range(first..).next().is_some();
                let leader = self.nodes.iter_mut().find(|node| node.leads(*shard));
                if let Some(shell) = leader.and_then(|node| node.shell.as_mut())
                    && (!is_sent || tick.is_multiple_of(10))
                {
                    self.registers.call(&mut shell.driver, *shard, Call::Write);
                }
            }
            self.tick()?;
            let mut seen = self.registers.seen.0.lock();
            open.retain(|shard| seen.history(*shard).range(first..).all(|(_, each)| each.answer.is_none()));
            if open.is_empty() {
                return Ok(());
            }
        }
        Err(Violation::new(
            "LIVE",
            format!("{} registers take no write, such as shard {}", open.len(), open[0]),
        ))
    }
}

/// Returns the shards that are registers.
pub(super) fn registers(registry: &Registry) -> Vec<ShardId> {
    registry.shards.iter().filter(|shard| shard.kind.as_str() == KIND).map(|shard| shard.id).collect()
}

/// Returns a random one of `all`, or None if there is none.
pub(super) fn pick<'a, T>(rng: &mut SeededRng, all: &'a [T]) -> Option<&'a T> {
    all.get(rng.below(all.len().max(1) as u64) as usize)
}

/// Returns a linearizable read. `reply` is called only if it succeeds.
fn read(reply: impl FnOnce(&[u8]) + Send + 'static) -> HostRead {
    Box::new(move |shown| {
        let Ok(shown) = shown else { return Ok(()) };
        let HostMachine::Other(machine) = shown.machine else { unreachable!("the shard is a register") };
        let reply = Box::new(move |answers: Result<(_, Vec<Bytes>), _>| {
            if let Ok((_, answers)) = answers {
                reply(&answers[0]);
            }
        });
        machine.ask(shown.store, shown.now, vec![Bytes::new()], reply);
        Ok(())
    })
}

/// Counts the cases that make a history worth checking.
fn count_cases(history: &[Operation], reached: &mut CoverageCounts) {
    let found: BTreeSet<u64> = history.iter().filter_map(|each| Some(each.answer?.1)).collect();
    for operation in history {
        reached.reach(match (operation.call, operation.answer) {
            (Call::Read, None) => continue,
            (Call::Read, Some(_)) => "register read",
            (Call::Write(_), Some(_)) => "register written",
            (Call::CompareAndSet { expected, .. }, Some((_, found))) if found == expected => {
                "compare-and-set won"
            }
            (Call::CompareAndSet { .. }, Some(_)) => "compare-and-set lost",
            (_, None) if found.contains(&operation.began) => "unanswered write to a register took effect",
            (_, None) => "unanswered write to a register was not seen",
        });
    }
}
