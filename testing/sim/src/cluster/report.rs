//! The results of cluster simulations: the states that were reached, the faults that happened, and totals over many
//! seeds.
//!
//! # Invariants
//! - [`REACHED`] lists what must have happened at least once in a batch of seeds. If something did not, the batch
//!   fails.

use std::fmt::Write as _;

use z4_env::disk::DiskCounters;

use crate::checks::Violation;
use crate::full_api::generator::QueueFeatures;
use crate::net::NetCounters;
use crate::report::{CoverageCounts, SeedResult, SeedTotals};

/// States and events, each of which must have been reached at least once in a batch of seeds. Otherwise the
/// simulation tests too little.
pub const REACHED: &[&str] = &[
    "election",
    "leader died",
    "leader cut off",
    "leader paused",
    "leadership handed over",
    "partition",
    "one-way partition",
    "bridge partition",
    "slow disk",
    "clock runs too fast or too slow",
    "wall clock jumped",
    "all wall clocks jumped",
    "hosts agreed on the time",
    "snapshot installed",
    "log cut below a follower",
    "members changed",
    "joint membership",
    "replica created",
    "replica removed",
    "host joined",
    "disk lost",
    "host with a lost disk replaced",
    "host removed",
    "removed host restarted",
    "removed host got empty directories",
    "removed host added again",
    "removed directories refused",
    "removed hosts went on sending",
    "host that asks to join refused",
    "answer to a host that joins lost",
    "joining failed",
    "frame refused",
    "command of a removed host refused",
    "stopped",
    "stopped, all handed over",
    "restart",
    "a start failed",
    "power loss of all hosts",
    "crash at a disk call",
    "crash with a batch under way",
    "crash during a checkpoint",
    "crash during a snapshot",
    "EIO ended a host",
    "full disk held a batch",
    "full disk failed a checkpoint",
    "clients cut off from a host",
    "answer lost on its way to a client",
    "a call was given up",
    "answer after it was given up",
    "refused by a host that does not lead",
    "outcome unknown after a change of leader",
    "unanswered create repeated",
    "repeat answered as before",
    "read served",
    "lease expired",
    "redelivered",
    "stale settlement refused",
    "unanswered ack took effect",
    "task dead",
    "task expired",
    "task cancelled",
    "delayed task delivered",
    "addition repeated",
    "addition with an unknown outcome",
    "counter watched",
    "counter complete",
    "register read",
    "register written",
    "compare-and-set won",
    "compare-and-set lost",
    "unanswered write to a register took effect",
    "unanswered write to a register was not seen",
    "call to a hibernating register",
    "leader of a hibernating shard died",
    "shard created",
    "shard deleted",
    "placement updated",
    "replica changed by the operator",
    "host tagged",
    "read replica caught up",
    "placement met",
    "placement not met, and explained",
    "host missing",
    "host missing beyond its grace",
    "replica of a lost host replaced",
    "host back after its grace",
    "machine hung",
    "machine panicked",
    "all replicas stopped at one entry",
    "stopped replica runs again",
    "kv lease outlived a leader",
    "kv write with unknown outcome took effect",
    "kv answer checked",
    "kv stale read was behind",
    "kv transaction refused",
    "kv transaction succeeded",
    "kv transaction took the other branch",
    "kv range deleted",
    "kv lease renewed",
    "kv lease revoked",
    "kv compacted on request",
    "kv read of a compacted revision",
    "kv read at a revision",
    "kv linearizable read",
    "kv lease expired with keys",
    "kv compacted by age",
    "kv watcher lost its host",
    "kv watcher resumed ahead of its host",
    "kv watcher resumed",
    "kv progress reported",
    "kv watcher overtaken by compaction",
    "kv watcher's replica got a snapshot",
    "kv events from a leader",
    "kv events from a follower",
    "kv events from the history",
    "kv history complete",
    "kv request while two hosts claim to lead",
    "converged",
    "drained",
];

/// What has happened in a simulation with one seed.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The random seed of the simulation.
    pub seed: u64,
    /// Hash of everything that clients saw, and of all disks at the end.
    pub digest: u64,
    /// The first promise of z4 that was broken, if there was one.
    pub violation: Option<Violation>,
    /// Which states were reached, and how often.
    pub reached: CoverageCounts,
    /// Calls and faults of all disks.
    pub disk: DiskCounters,
    /// What happened to the messages between hosts.
    pub net: NetCounters,
    /// How much time has passed in the simulation, milliseconds.
    pub simulated_ms: u64,
    /// How many different hosts there were in the simulation.
    pub hosts: u64,
    /// Number of clients' requests.
    pub calls: u64,
    /// Number of answers and deliveries to clients that were checked.
    pub facts: u64,
    /// Number of tasks that were certainly created.
    pub tasks: u64,
    /// How many log entries were applied, and how often an entry was applied again by another replica or after a
    /// restart.
    pub entries: (u64, u64),
    /// How often hosts were started.
    pub boots: u64,
    /// How long it took until all hosts agreed after the faults had ended, milliseconds.
    pub converged_ms: u64,
}

impl SeedResult for Outcome {
    type Totals = Totals;

    fn run(seed: u64, trace: bool) -> Self {
        super::run(seed, trace)
    }

    fn describe(seed: u64) -> String {
        let swarm = super::ClusterSimConfig::draw(seed);
        format!("{swarm}\n  {:?}", QueueFeatures::of(swarm.seed))
    }

    fn again(seed: u64) -> String {
        format!("cluster --seed {seed} --trace")
    }

    fn failed(seed: u64, violation: Violation) -> Self {
        Self { seed, violation: Some(violation), ..Self::default() }
    }

    fn digest(&self) -> u64 {
        self.digest
    }

    fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }
}

/// Totals over many seeds of clusters.
#[derive(Debug, Default)]
pub struct Totals {
    sum: Outcome,
    seeds: u64,
    slowest: (u64, u64),
    violations: Vec<(u64, Violation)>,
    twice: u64,
    differed: Vec<u64>,
}

impl SeedTotals<Outcome> for Totals {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        let sum = &mut self.sum;
        sum.simulated_ms += outcome.simulated_ms;
        sum.hosts += outcome.hosts;
        sum.calls += outcome.calls;
        sum.facts += outcome.facts;
        sum.tasks += outcome.tasks;
        sum.entries.0 += outcome.entries.0;
        sum.entries.1 += outcome.entries.1;
        sum.boots += outcome.boots;
        sum.disk.add(&outcome.disk);
        sum.net.add(&outcome.net);
        sum.reached.add(&outcome.reached);
        sum.digest = sum.digest.wrapping_add(outcome.digest);
        self.slowest = self.slowest.max((outcome.converged_ms, outcome.seed));
        if let Some(violation) = &outcome.violation {
            self.violations.push((outcome.seed, violation.clone()));
        }
    }

    fn twice(&mut self, seed: u64, differed: bool) {
        self.twice += 1;
        self.differed.extend(differed.then_some(seed));
    }

    fn violations(&self) -> &[(u64, Violation)] {
        &self.violations
    }

    fn differed(&self) -> &[u64] {
        &self.differed
    }

    fn missing(&self) -> Vec<&'static str> {
        let all = REACHED.iter().chain(crate::full_api::REACHED).copied();
        all.filter(|state| self.sum.reached.count(state) == 0).collect()
    }

    fn seeds(&self) -> u64 {
        self.seeds
    }

    fn table(&self, seconds: f64) -> String {
        let Outcome { simulated_ms, hosts, calls, facts, tasks, entries, boots, net, digest, .. } = &self.sum;
        let mut out = String::new();
        let mut line = |text: String| {
            out.push_str(&text);
            out.push('\n');
        };
        line(format!(
            "clusters {}  hosts {hosts}  in {seconds:.1} s ({:.0} ms each)  simulated {:.1} h  digest of all {digest:016x}",
            self.seeds,
            seconds * 1e3 / self.seeds.max(1) as f64,
            *simulated_ms as f64 / 3_600_000.0
        ));
        line(format!(
            "calls {calls}  facts judged {facts}  tasks {tasks}  entries {} ({} applied again)  starts {boots}",
            entries.0, entries.1
        ));
        line(format!(
            "frames: sent {}  delivered {}  lost {}  doubled {}  cut {}  full {}",
            net.sent, net.delivered, net.lost, net.duplicated, net.cut, net.full
        ));
        let mut row = String::new();
        for (name, count) in self.sum.disk.iter() {
            let _ = write!(row, "  {name} {count}");
        }
        line(format!("disks:{row}"));
        line(format!("slowest to agree: {} ms (seed {})", self.slowest.0, self.slowest.1));
        line("reached:".into());
        for pair in REACHED.chunks(2).chain(crate::full_api::REACHED.chunks(2)) {
            let cells: Vec<String> = pair
                .iter()
                .map(|state| format!("  {state:<44}{:>9}", self.sum.reached.count(state)))
                .collect();
            line(cells.concat());
        }
        line(format!("run twice {}  differed {}", self.twice, self.differed.len()));
        line(format!("violations {}", self.violations.len()));
        out
    }
}
