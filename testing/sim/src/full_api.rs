//! *Full-API* queues: queues on which clients use every command, such as settings, policies, limits, groups, pauses,
//! purges, redrives, updates, etags, keys, schedules, and tasks that wait for others.
//!
//! A simulation has two kinds of queues in the same shards. The *plain* queues of `model.rs` are checked only against
//! what their clients know. That is hard, because a client whose call got no answer does not know whether it had an
//! effect. For full-API queues this would be too hard, but the simulator can also read the log. So each committed entry
//! is applied once to a reference copy of the shard in memory, which is never restarted ([`reference_shard`]). This
//! gives three checks:
//!
//! - The [`oracle`] checks that each outcome was allowed.
//! - The [`ledger`] checks that clients were told exactly these outcomes.
//! - Every replica must have the same rows as the twin, byte for byte.
//!
//! ```text
//! every replica's apply ──> EntryCollector ──> ReferenceShard ──commands, outcomes──> TaskOracle: fine, or Violation
//!                       └──rows────────── compare ──────┘  └──outcomes──> ClientLedger <──answers, deliveries── clients
//! ```
//! The simulations of one host and of clusters both use this module. They tell it which host leads a shard
//! ([`HostAccess`]), let its clients act, and let them read their answers.
//!
//! # Invariants
//! - Full-API queues have random numbers of their own. So they influence what the plain clients do only through time
//!   and load.
//! # Not here
//! - Reads: they are checked on the plain queues.

mod clients;
mod entry_collector;
pub mod generator;
pub mod ledger;
pub mod oracle;
mod quiesce;
pub mod reference_shard;

use std::collections::{BTreeMap, BTreeSet};

use z4_env::{Rng, SeededRng};
use z4_host::{HostMachine, MemoryPermit};
use z4_multiraft::Driver;
use z4_task_shard::{ShardRowsRef, WriteRequest};
use z4_tasks::{decode_entry, encode};
use z4_types::{LogEntry, Millis, QueueName, ShardId};

pub use clients::Clients;
pub use entry_collector::EntryCollector;

use crate::checks::{CheckResult, Violation};
use crate::report::CoverageCounts;
use crate::swarm::WorkloadConfig;
use generator::QueueFeatures;
use ledger::ClientLedger;
use reference_shard::ReferenceShard;

/// Events that must have happened at least once in a batch of seeds, in simulations of one host and of clusters
/// alike. Otherwise the queues of this module are tested too little.
pub const REACHED: &[&str] = &[
    "a group is not held up any more",
    "a reason allowed no retry",
    "acked with a result",
    "an ended task is not found",
    "backlog full",
    "breaker opened",
    "breaker tried a delivery",
    "cancelled by etag",
    "change of a dead task refused",
    "change of a leased task refused",
    "dead task redriven",
    "delete of a queue with schedules refused",
    "delete of a queue with tasks refused",
    "delivered within a concurrency limit",
    "delivered within a group's concurrency limit",
    "delivered within a group's rate limit",
    "delivered within a rate limit",
    "due task stayed due when the clock was set",
    "etag matched",
    "events told everything",
    "extended with progress",
    "group set",
    "group slowed",
    "key of a leased task refused",
    "key of an ended task refused",
    "key taken",
    "lease took all due tasks",
    "full-API consumer lost",
    "full-API create repeated",
    "full-API lease expired",
    "full-API queues drained",
    "full-API settlement refused",
    "full-API task acked",
    "full-API task cancelled",
    "full-API task created",
    "full-API task dead",
    "full-API task delivered",
    "full-API task expired",
    "full-API task not sent",
    "nacked as dead",
    "no such queue",
    "no such schedule",
    "no task with a key",
    "older policies changed nothing",
    "policies set",
    "purge stopped at its limit",
    "queue deleted",
    "queue exists already",
    "queue paused",
    "queue purged",
    "queue resumed",
    "queue set",
    "redrive of a living task refused",
    "remembered slot dropped",
    "remembered slot fired",
    "run of a blocked task refused",
    "run of a schedule repeated",
    "schedule changed",
    "schedule deleted",
    "schedule exists already",
    "schedule made",
    "schedule paused",
    "schedule resumed",
    "schedule run by hand",
    "serial group delivered",
    "serial group waits for a retry",
    "slot cancelled the task before it",
    "slot fired",
    "slot late",
    "slot overlapped",
    "slot refused",
    "slot remembered",
    "slot's task is due later",
    "stale etag of a queue refused",
    "stale etag of a schedule refused",
    "stale etag refused",
    "stale fire changed nothing",
    "task cancelled because another failed",
    "task debounced",
    "task kept by its key",
    "task named by its key",
    "task replaced by its key",
    "task run although another failed",
    "task run now",
    "task unblocked",
    "task updated",
    "task waits for others",
    "times of a schedule changed",
    "wait for a failed task refused",
    "wait for a task of another bucket refused",
    "wait for an ended task refused",
    "late ack counted",
    "lease spared after an outage",
];

/// The number of the random stream that decides everything about the queues of this module.
const RNG_STREAM: u64 = 21;

/// What the clients of this module need from the hosts.
pub trait HostAccess {
    /// Returns a host that is believed to lead `shard`, or `None` if no host responds.
    fn leader(&mut self, shard: ShardId, rng: &mut SeededRng) -> Option<usize>;
    /// Reserves memory for a request in a host's budget, if there is room.
    fn permit(&mut self, host: usize, bytes: usize, freeing: bool) -> Option<MemoryPermit>;
    /// Sends a write to a host. Returns false if it does not arrive; then the call will not be answered, or the
    /// consumer is not connected.
    fn write(&mut self, host: usize, shard: ShardId, write: WriteRequest) -> bool;
    /// Returns the wall time on a client's clock.
    fn wall(&self) -> Millis;
}

/// The full-API queues of a simulation, on which clients use every kind of command. See the module documentation.
pub struct FullApiWorkload {
    /// Collects all log entries that are applied.
    tap: EntryCollector,
    twins: BTreeMap<ShardId, ReferenceShard>,
    /// The new entries of the shards that hold no tasks and are not the registry. Other parts of the simulator check
    /// them.
    pub other_entries: BTreeMap<ShardId, Vec<LogEntry>>,
    /// The last shard that can have full-API queues.
    pub last_shard: ShardId,
    ledger: ClientLedger,
    clients: Clients,
    features: QueueFeatures,
    /// At the end of the simulation: when each schedule has to create its next task before it is paused.
    pending: Option<quiesce::PendingSlots>,
    /// At the end of the simulation: the queues that were deleted.
    left: BTreeSet<QueueName>,
    /// Decides when clients act.
    rng: SeededRng,
}

impl FullApiWorkload {
    /// Returns the full-API queues, on which clients use every kind of command, for the random seed `seed`. Some seeds
    /// have none. `tap` collects the log entries.
    #[must_use]
    pub fn new(seed: u64, work: &WorkloadConfig, tap: &EntryCollector) -> Self {
        let (rng, features) = (SeededRng::new(seed).fork(RNG_STREAM), QueueFeatures::of(seed));
        let queue = |n| {
            let name = QueueName::new(&format!("{}q{n}", oracle::PREFIX)).expect("a valid name");
            (name, ShardId(0))
        };
        let queues = (0..features.queues).map(queue).collect();
        let clients = Clients::new(queues, work, rng.fork(1));
        Self {
            tap: tap.clone(),
            twins: BTreeMap::new(),
            other_entries: BTreeMap::new(),
            last_shard: ShardId(u32::MAX),
            ledger: ClientLedger::default(),
            clients,
            features,
            pending: None,
            left: BTreeSet::new(),
            rng: rng.fork(2),
        }
    }

    /// Sets the shard of each queue. Call it before clients act.
    pub fn place(&mut self, shard_of: impl Fn(&QueueName) -> ShardId) {
        for (queue, shard) in &mut self.clients.queues {
            *shard = shard_of(queue);
        }
    }

    /// Returns whether the simulation has full-API queues, on which clients use every kind of command.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.features.queues > 0
    }

    /// Returns which features of queues the simulation uses.
    #[must_use]
    pub fn features(&self) -> &QueueFeatures {
        &self.features
    }

    /// Returns whether `queue` is one of the full-API queues, on which clients use every kind of command.
    #[must_use]
    pub fn owns(queue: &QueueName) -> bool {
        queue.as_str().starts_with(oracle::PREFIX)
    }

    /// Returns how many calls were made, how many answers were checked, and how many tasks were created.
    #[must_use]
    pub fn counts(&self) -> (u64, u64, u64) {
        let tasks = self.twins.values().map(|twin| twin.judge.tasks.len() as u64).sum();
        (self.clients.calls, self.ledger.told, tasks)
    }

    /// Returns the entries of a shard without tasks that were applied since the last call.
    pub fn take_entries(&mut self, shard: ShardId) -> Vec<LogEntry> {
        self.other_entries.get_mut(&shard).map(std::mem::take).unwrap_or_default()
    }

    /// Checks the log entries that were applied since the last call.
    ///
    /// # Errors
    /// The first violation.
    pub fn follow(&mut self, reached: &mut CoverageCounts) -> CheckResult {
        for (shard, entry) in self.tap.take()? {
            if let Some(entries) = self.other_entries.get_mut(&shard) {
                entries.push(entry);
                continue;
            }
            if shard.0 == 0 || shard > self.last_shard || !self.is_on() {
                continue;
            }
            let twin = self.twins.entry(shard).or_insert_with(|| ReferenceShard::new(shard));
            let outcomes = twin.apply(&entry, reached)?;
            let (_, commands) =
                decode_entry(&entry.data).map_err(|fault| Violation::new("STATE", fault.what))?;
            for (command, outcome) in commands.iter().zip(outcomes) {
                self.ledger.logged(shard, encode(command), outcome);
            }
        }
        Ok(())
    }

    /// Lets a client act with the probability that the seed has chosen; otherwise does nothing.
    pub fn act(&mut self, hosts: &mut dyn HostAccess) {
        if self.is_on() && self.rng.chance(self.features.often, 100) {
            self.clients.act(hosts, &self.twins, &mut self.ledger, &self.features);
        }
    }

    /// Reads the messages from hosts to clients. Those from hosts for which `heard` returns false are lost. Returns
    /// the others as text, for the trace.
    ///
    /// # Errors
    /// The first violation.
    pub fn listen(&mut self, heard: impl Fn(usize) -> bool) -> Result<Vec<String>, Violation> {
        self.clients.listen(&mut self.ledger, heard)
    }

    /// Notes that a host has died.
    pub fn host_died(&mut self, host: usize) {
        self.clients.host_died(host);
    }

    /// Notes that the network between clients and a host is cut.
    pub fn cut_off(&mut self, host: usize) {
        self.clients.cut_off(host);
    }

    /// Returns how many calls wait for an answer.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.clients.waiting()
    }

    /// Compares the rows of a host with those of reference copies in memory, which applied the same log entries.
    ///
    /// # Errors
    /// The inner error is a violation (P11 or STATE). The outer one is an error of the host's storage, which the
    /// caller must judge.
    pub fn compare(&mut self, driver: &mut Driver<HostMachine>) -> Result<CheckResult, String> {
        let mut seen: Result<CheckResult, String> = Ok(Ok(()));
        let twins = &self.twins;
        driver.for_each(|shard, machine, store| {
            if let (HostMachine::Native(_), Some(twin), Ok(Ok(()))) = (machine, twins.get(&shard), &seen) {
                seen = twin.compare(&ShardRowsRef(store), store.meta().applied).map_err(|fault| fault.what);
            }
        });
        seen
    }
}
