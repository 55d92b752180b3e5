//! `z4-sim`: runs simulations. It can run many seeds, repeat one, or count the seeds that it takes to find bugs
//! that were planted on purpose.
//!
//! Each seed is a simulation of its own in one thread, so several threads can share the work. The results are put
//! together in the order of the seeds. Seeds that have found a bug before (`regressions.txt`) run first. Every
//! fiftieth seed runs twice, and both runs must have the same digest.

#[cfg(feature = "planted-bugs")]
mod bugs;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use clap::{Parser, Subcommand};
use parking_lot::Mutex;
use z4_env::{Clock, RealClock};
use z4_sim::checks::Violation;
use z4_sim::cluster;
use z4_sim::report::{Outcome, SeedResult, SeedTotals};

/// Seeds for a single host that have found a bug before.
const REGRESSIONS: &str = include_str!("../regressions.txt");
/// Seeds for clusters that have found a bug before.
const CLUSTER_REGRESSIONS: &str = include_str!("../regressions-cluster.txt");
/// How often a seed is run twice, to check that both runs are the same: one in this many seeds.
const TWICE_EVERY: u64 = 50;
/// A run with at least this many seeds fails if some of the expected events never happened in it. With fewer seeds
/// this can be chance.
const REACHED_SEEDS_MIN: u64 = 200;

/// Simulates hosts with faults.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Simulate a single host with many seeds. Fails if a promise was broken.
    Run {
        /// How many random seeds to simulate.
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// The first random seed to simulate.
        #[arg(long, default_value_t = 1)]
        start: u64,
        /// How many threads run simulations.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Print only the summary.
        #[arg(long)]
        quiet: bool,
    },
    /// Simulate a single host with one seed, twice, and compare the runs.
    Replay {
        /// The random seed to simulate.
        seed: u64,
        /// Print every event and answer.
        #[arg(long)]
        trace: bool,
    },
    /// Simulate clusters, with many seeds or one. Fails if a promise was broken.
    Cluster(Seeds),
    /// Simulate workers that crash, on clusters that fail. Fails if a task is blamed for what was not its fault.
    Workers(Seeds),
    /// Simulate rot, old copies of disks, and rescues. Fails if a task is lost that had a copy.
    Disasters(Seeds),
    /// Inject failed checks and panics into all replicas or some, and check that they are contained.
    Containment(Seeds),
    /// Simulate disks that hang and networks that lose large packets. Fails if service is interrupted for too long.
    Stalls(Seeds),
    /// Simulate three hosts with many shards: they are created, hibernate, and survive the death of hosts.
    ManyShards {
        /// How many shards to create.
        #[arg(long, default_value_t = 10_000)]
        shards: usize,
        /// The random seed to simulate.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Check that seeds find the bugs that were planted on purpose. Needs `--features planted-bugs`.
    #[cfg(feature = "planted-bugs")]
    Bugs {
        /// Look only for these bugs, such as bug-stale-read.
        names: Vec<String>,
        /// How many threads run simulations.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
    },
}

/// Which seeds of a cluster to simulate.
#[derive(clap::Args)]
struct Seeds {
    /// How many random seeds to simulate.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first random seed to simulate.
    #[arg(long, default_value_t = 1)]
    start: u64,
    /// Run only this seed, twice, and compare the runs.
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: print every event and answer.
    #[arg(long)]
    trace: bool,
    /// How many threads run simulations.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

impl Seeds {
    /// Simulates the seeds, after the `old` ones that have found a bug before. Returns whether all was well.
    fn run<S: SeedResult>(self, old: &str) -> bool {
        match self.seed {
            Some(seed) => replay::<S>(seed, self.trace),
            None => run::<S>(old, self.seeds, self.start, self.jobs, false),
        }
    }
}

thread_local! {
    /// The message of the last panic of this thread.
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

fn main() -> ExitCode {
    std::panic::set_hook(Box::new(|info| PANIC.set(info.to_string())));
    let ok = match Arguments::parse().task {
        Task::Run { seeds, start, jobs, quiet } => run::<Outcome>(REGRESSIONS, seeds, start, jobs, quiet),
        Task::Replay { seed, trace } => replay::<Outcome>(seed, trace),
        Task::Cluster(seeds) => seeds.run::<cluster::Outcome>(CLUSTER_REGRESSIONS),
        Task::Workers(seeds) => seeds.run::<cluster::workers::Outcome>(""),
        Task::Disasters(seeds) => seeds.run::<cluster::disasters::Outcome>(""),
        Task::Containment(seeds) => seeds.run::<cluster::disasters::containment::Outcome>(""),
        Task::Stalls(seeds) => seeds.run::<cluster::stalls::Outcome>(""),
        Task::ManyShards { shards, seed } => many_shards(seed, shards),
        #[cfg(feature = "planted-bugs")]
        Task::Bugs { names, jobs } => bugs::run(&names, jobs),
    };
    if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Simulates one seed. A panic counts as a violation.
fn run_seed<S: SeedResult>(seed: u64, trace: bool) -> S {
    catch_unwind(AssertUnwindSafe(|| S::run(seed, trace)))
        .unwrap_or_else(|_| S::failed(seed, Violation::new("PANIC", PANIC.take())))
}

/// Simulates `seeds` on `jobs` threads until `enough` returns true for an outcome. Returns, for each position in
/// `seeds`, the seed, its outcome, and that of its second run if it ran twice.
fn run_all<S: SeedResult>(
    seeds: &[u64],
    jobs: usize,
    twice: bool,
    enough: impl Fn(&S) -> bool + Sync,
) -> BTreeMap<usize, (u64, S, Option<S>)> {
    let (next, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let outcomes = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(&seed) = seeds.get(at) else { break };
                    let outcome = run_seed::<S>(seed, false);
                    let again = (twice && seed % TWICE_EVERY == 0).then(|| run_seed(seed, false));
                    if enough(&outcome) {
                        done.store(true, Ordering::Relaxed);
                    }
                    outcomes.lock().insert(at, (seed, outcome, again));
                }
            });
        }
    });
    outcomes.into_inner()
}

fn run<S: SeedResult>(old: &str, seeds: u64, start: u64, jobs: usize, quiet: bool) -> bool {
    let clock = RealClock::new();
    let old = old.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok());
    let all: Vec<u64> = old.chain(start..start + seeds).collect();
    let mut totals = S::Totals::default();
    for (seed, outcome, again) in run_all::<S>(&all, jobs, true, |_| false).into_values() {
        totals.add(&outcome);
        if let Some(again) = again {
            totals.twice(seed, again.digest() != outcome.digest());
        }
    }
    for (seed, violation) in totals.violations().iter().take(if quiet { 0 } else { 5 }) {
        print_violation::<S>(*seed, violation);
    }
    println!("{}", totals.table(clock.monotonic_ns() as f64 / 1e9));
    let mut ok = true;
    for (seed, violation) in totals.violations() {
        ok = false;
        println!("FAILED seed {seed}: {violation}");
    }
    for seed in totals.differed() {
        ok = false;
        println!("FAILED seed {seed}: its second run differed");
    }
    let missing = totals.missing();
    if !missing.is_empty() && totals.seeds() >= REACHED_SEEDS_MIN {
        ok = false;
        println!("FAILED: never reached: {}", missing.join(", "));
    }
    ok
}

fn replay<S: SeedResult>(seed: u64, trace: bool) -> bool {
    println!("{}", S::describe(seed));
    let first = run_seed::<S>(seed, trace);
    let second = run_seed::<S>(seed, false);
    if let Some(violation) = first.violation() {
        print_violation::<S>(seed, violation);
    }
    let mut totals = S::Totals::default();
    totals.add(&first);
    println!("{}", totals.table(0.0));
    println!("digests {:016x} {:016x}", first.digest(), second.digest());
    first.violation().is_none() && first.digest() == second.digest()
}

fn many_shards(seed: u64, shards: usize) -> bool {
    let tell = |phase: &str, ms| println!("{phase:<44}{ms:>7} ms of simulated time");
    let result = catch_unwind(|| cluster::many_shards::run(seed, shards, tell))
        .unwrap_or_else(|_| Err(Violation::new("PANIC", PANIC.take())));
    match &result {
        Ok(()) => println!("shards {shards}  violations 0"),
        Err(violation) => println!("FAILED seed {seed}: {violation}"),
    }
    result.is_ok()
}

fn print_violation<S: SeedResult>(seed: u64, violation: &Violation) {
    let commit = Command::new("git").args(["rev-parse", "--short", "HEAD"]).output();
    let commit =
        commit.map_or_else(|_| String::new(), |out| String::from_utf8_lossy(&out.stdout).trim().to_owned());
    println!("violation of {violation}");
    println!("{}", S::describe(seed));
    println!(
        "  commit {commit}; again: cargo run --profile sim -p z4-sim --bin z4-sim -- {}\n",
        S::again(seed)
    );
}
