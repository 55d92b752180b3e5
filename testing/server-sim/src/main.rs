//! Runs seeds of the server simulation, and prints the command that replays each failure.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use z4_server_sim::{run_seed, step_names};

/// With this many seeds, every step and every call must have succeeded at least once.
const SEEDS_FOR_FULL_COVERAGE: u64 = 500;

/// Simulates whole z4 servers under faults.
#[derive(Parser)]
struct Args {
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How many seeds to run
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Run these steps in order, instead of random ones
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(step_names()))]
    steps: Vec<String>,
    /// Run each seed twice, and check that both runs have the same trace
    #[arg(long)]
    twice: bool,
    /// Print the logs of all hosts, with a filter such as `info` or `info,sim=debug`
    #[arg(long)]
    log: Option<String>,
    /// Print how often each step and each call has succeeded
    #[arg(long)]
    counters: bool,
    /// Turn on a planted bug, and succeed at the first seed that finds it
    #[cfg(feature = "planted-bugs")]
    #[arg(long, value_parser = parse_bug)]
    bug: Option<z4_types::PlantedBug>,
}

impl Args {
    fn seeds(&self) -> impl Iterator<Item = u64> {
        (0..self.seeds).map(|offset| self.seed.wrapping_add(offset))
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let steps = Vec::from_iter(args.steps.iter().map(String::as_str));
    let steps_flag = if steps.is_empty() { String::new() } else { format!(" --steps {}", steps.join(",")) };

    #[cfg(feature = "planted-bugs")]
    if let Some(bug) = args.bug {
        return find_planted_bug(bug, &args, &steps);
    }

    let mut failed = 0;
    let mut simulated = Duration::ZERO;
    let mut digest = 0;
    let mut counters = BTreeMap::<_, u64>::new();
    for seed in args.seeds() {
        let mut report = run_seed(seed, &steps, args.log.as_deref());
        if args.twice && run_seed(seed, &steps, args.log.as_deref()) != report {
            report.failure = Some("two runs have different traces".into());
        }
        if let Some(failure) = report.failure {
            println!("FAILED: z4-server-sim --seed {seed}{steps_flag} --log info\n  {failure}");
            failed += 1;
        }
        simulated += report.elapsed;
        digest ^= report.digest;
        for (name, count) in report.counters {
            *counters.entry(name).or_default() += count;
        }
    }

    if args.counters {
        counters.iter().for_each(|(name, count)| println!("{count:>9}  {name}"));
    }
    let expects_everything = args.seeds >= SEEDS_FOR_FULL_COVERAGE && steps.is_empty();
    counters.retain(|_, count| expects_everything && *count == 0);
    counters.keys().for_each(|name| println!("FAILED: `{name}` has never succeeded"));

    println!(
        "{failed} of {} seeds failed; {} simulated seconds; trace {digest:016x}",
        args.seeds,
        simulated.as_secs()
    );
    if failed == 0 && counters.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(feature = "planted-bugs")]
fn parse_bug(name: &str) -> Result<z4_types::PlantedBug, &'static str> {
    z4_types::PlantedBug::ALL.iter().copied().find(|bug| bug.name() == name).ok_or("there is no such bug")
}

#[cfg(feature = "planted-bugs")]
fn find_planted_bug(bug: z4_types::PlantedBug, args: &Args, steps: &[&str]) -> ExitCode {
    bug.plant();
    for (tries, seed) in (1..).zip(args.seeds()) {
        if let Some(failure) = run_seed(seed, steps, args.log.as_deref()).failure {
            println!("{}: found after {tries} seeds, {failure}", bug.name());
            return ExitCode::SUCCESS;
        }
    }
    println!("{}: NOT found in {} seeds", bug.name(), args.seeds);
    ExitCode::FAILURE
}
