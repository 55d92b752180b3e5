//! The results of simulations: the states that were reached, the faults that happened, and totals over many seeds.
//!
//! # Invariants
//! - Counting influences no decision of a simulation.
//! - [`REACHED`] lists what must have happened at least once in a batch of seeds. If something did not, that part of
//!   the system was never tested, so the batch fails.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use z4_env::disk::DiskCounters;

use crate::checks::Violation;
use crate::full_api::generator::QueueFeatures;

/// States and events, each of which must have been reached at least once in a batch of seeds. Otherwise the
/// simulation tests too little.
pub const REACHED: &[&str] = &[
    "restart",
    "kill while running",
    "power loss while running",
    "crash with an unsynced batch",
    "crash between sync and reply",
    "crash at a disk call",
    "crash while forming",
    "crash while starting",
    "crash during a checkpoint",
    "torn tail cut",
    "segment recycled, then crash",
    "clean stop",
    "replayed entries",
    "EIO ended the host",
    "EIO refused a start",
    "full disk refused a create",
    "full disk held a batch",
    "full disk failed a checkpoint",
    "ack while the disk is full",
    "budget refused a create",
    "checkpoint abandoned",
    "stalled by a full working set",
    "damage refused",
    "damage without effect",
    "wall clock jumped",
    "unanswered create repeated",
    "repeat answered as before",
    "repeat answered as before, after a restart",
    "lease expired",
    "task dead",
    "task expired",
    "task cancelled",
    "recent task read",
    "upgrade under load",
    "redelivered",
    "stale settlement refused",
    "unanswered ack took effect",
    "delayed task delivered",
    "drained",
    // This happens only in clusters: there, a schedule can fire while a client on another host is changing it.
    "schedule moved meanwhile",
];

/// What simulations of workers must reach.
pub const REACHED_BY_WORKERS: &[&str] = &[
    "task interrupted",
    "task isolated",
    "task said to be alone",
    "alone taken back",
    "task given back unstarted",
    "poison dead",
    "time limit reached",
    "run outlived an outage",
    "run outlived a busy worker",
];

/// The same for disasters.
pub const REACHED_BY_DISASTERS: &[&str] = &[
    "rows repaired in place",
    "log rebuilt",
    "two hosts damaged",
    "fork noticed",
    "rescue interrupted",
    "lost host returned",
];

/// The same for bugs in `apply`.
pub const REACHED_BY_CONTAINMENT: &[&str] = &[
    "command rejected",
    "command quarantined",
    "background work quarantined",
    "task released after its quarantine",
    "remedy replayed by a fixed build",
    "power cut during a remedy",
    "local failure on a leader",
    "local failure on a follower",
    "failing majority waited for the proposer",
    "remedy without a voter",
    "rescue at a failing entry",
];

/// The same for stalls.
pub const REACHED_BY_STALLS: &[&str] = &[
    "fault on a leader",
    "fault on a follower",
    "two faults at a time",
    "large frames lost",
    "all disks slow",
];

/// How often each state or event was reached.
#[derive(Debug, Clone, Default)]
pub struct CoverageCounts(BTreeMap<&'static str, u64>);

impl CoverageCounts {
    /// Notes that `state` was reached once more. It must be in [`REACHED`], or in the list of [`crate::cluster`] or
    /// [`crate::full_api`].
    pub fn reach(&mut self, state: &'static str) {
        let lists = [
            REACHED,
            crate::cluster::REACHED,
            REACHED_BY_DISASTERS,
            REACHED_BY_CONTAINMENT,
            REACHED_BY_STALLS,
            REACHED_BY_WORKERS,
            crate::full_api::REACHED,
        ];
        let listed = lists.iter().any(|list| list.contains(&state));
        debug_assert!(listed, "{state} is not listed");
        *self.0.entry(state).or_default() += 1;
    }

    /// Returns how often `state` was reached.
    #[must_use]
    pub fn count(&self, state: &str) -> u64 {
        self.0.get(state).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (state, count) in &other.0 {
            *self.0.entry(state).or_default() += count;
        }
    }
}

/// What has happened in a simulation with one seed.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The random seed of the simulation.
    pub seed: u64,
    /// Hash of everything that clients saw, and of the disk at the end.
    pub digest: u64,
    /// The first promise of z4 that was broken, if there was one.
    pub violation: Option<Violation>,
    /// Which states were reached, and how often.
    pub reached: CoverageCounts,
    /// Calls and faults of the disk.
    pub disk: DiskCounters,
    /// How much time has passed in the simulation, milliseconds.
    pub simulated_ms: u64,
    /// Number of clients' calls.
    pub calls: u64,
    /// Number of tasks that were certainly created.
    pub tasks: u64,
    /// How many entries were applied, and how many of them again after a restart.
    pub entries: (u64, u64),
    /// How often the host was started.
    pub boots: u64,
}

/// The result of a seed, for single hosts or for clusters.
pub trait SeedResult: Default + Send {
    /// Totals over many seeds.
    type Totals: SeedTotals<Self>;
    /// Simulates the given seed. If `trace` is set, prints what happens.
    fn run(seed: u64, trace: bool) -> Self;
    /// Returns the settings of a seed, as text.
    fn describe(seed: u64) -> String;
    /// Returns the command-line arguments that simulate the same seed again.
    fn again(seed: u64) -> String;
    /// Returns the result of a seed whose run ended with a panic.
    fn failed(seed: u64, violation: Violation) -> Self;
    /// Returns the hash of everything that happened.
    fn digest(&self) -> u64;
    /// Returns the first promise of z4 that was broken, if there was one.
    fn violation(&self) -> Option<&Violation>;
}

/// Totals over many seeds, for single hosts or for clusters.
pub trait SeedTotals<S>: Default {
    /// Adds the result of a seed.
    fn add(&mut self, outcome: &S);
    /// Notes that a seed was run twice. `differed` says whether the two runs were different, which is a bug.
    fn twice(&mut self, seed: u64, differed: bool);
    /// Returns the states and events that were never reached.
    fn missing(&self) -> Vec<&'static str>;
    /// Returns the number of seeds that were simulated.
    fn seeds(&self) -> u64;
    /// Returns the broken promises with their seeds.
    fn violations(&self) -> &[(u64, Violation)];
    /// Returns the seeds whose two runs differed.
    fn differed(&self) -> &[u64];
    /// Returns the summary as text. `seconds` is how long the seeds took.
    fn table(&self, seconds: f64) -> String;
}

impl SeedResult for Outcome {
    type Totals = Totals;

    fn run(seed: u64, trace: bool) -> Self {
        crate::world::run(seed, trace)
    }

    fn describe(seed: u64) -> String {
        format!("{}\n  {:?}", crate::swarm::HostSimConfig::draw(seed), QueueFeatures::of(seed))
    }

    fn again(seed: u64) -> String {
        format!("replay {seed} --trace")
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

/// Totals over many seeds of single hosts.
#[derive(Debug, Default)]
pub struct Totals {
    seeds: u64,
    simulated_ms: u64,
    calls: u64,
    tasks: u64,
    entries: (u64, u64),
    boots: u64,
    disk: DiskCounters,
    reached: CoverageCounts,
    violations: Vec<(u64, Violation)>,
    twice: u64,
    differed: Vec<u64>,
    digest: u64,
}

impl SeedTotals<Outcome> for Totals {
    fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.simulated_ms += outcome.simulated_ms;
        self.calls += outcome.calls;
        self.tasks += outcome.tasks;
        self.entries.0 += outcome.entries.0;
        self.entries.1 += outcome.entries.1;
        self.boots += outcome.boots;
        self.disk.add(&outcome.disk);
        self.reached.add(&outcome.reached);
        // A sum, so that it does not matter in which order the threads finish their seeds.
        self.digest = self.digest.wrapping_add(outcome.digest);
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
        all.filter(|state| self.reached.count(state) == 0).collect()
    }

    fn seeds(&self) -> u64 {
        self.seeds
    }

    fn table(&self, seconds: f64) -> String {
        let mut out = String::new();
        let hours = self.simulated_ms as f64 / 3_600_000.0;
        let mut line = |text: String| {
            out.push_str(&text);
            out.push('\n');
        };
        line(format!(
            "seeds {}  in {seconds:.1} s ({:.1} ms each)  simulated {hours:.1} h  digest of all {:016x}",
            self.seeds,
            seconds * 1e3 / self.seeds.max(1) as f64,
            self.digest
        ));
        line(format!(
            "calls {}  tasks {}  entries {} ({} applied again)  starts {}",
            self.calls, self.tasks, self.entries.0, self.entries.1, self.boots
        ));
        let mut row = String::new();
        for (name, count) in self.disk.iter() {
            let _ = write!(row, "  {name} {count}");
        }
        line(format!("disk:{row}"));
        line("reached:".into());
        for pair in REACHED.chunks(2).chain(crate::full_api::REACHED.chunks(2)) {
            let cells: Vec<String> =
                pair.iter().map(|state| format!("  {state:<44}{:>9}", self.reached.count(state))).collect();
            line(cells.concat());
        }
        line(format!("run twice {}  differed {}", self.twice, self.differed.len()));
        line(format!("violations {}", self.violations.len()));
        out
    }
}
