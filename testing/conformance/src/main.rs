//! Checks that the clients of all languages behave in the same way. `README.md` has the protocol.
//!
//! ```text
//!   case ──> test ─── orders ──> program ── client ──> (proxy) ──> hosts
//!              └────────────── faults, and questions ───────────────┘
//! ```
//! A *case* is a function in `cases/`. It gets a cluster of its own, and runs once for each client, all at the same
//! time. Each of these runs is a *test*, with its own queue. So four languages wait for one election.
//!
//! # Not here
//! - What only one language has, such as forks or generics: the tests of that client.
//! - Rare orders of events: `z4-sim workers`.

mod cases;
mod cluster;
mod error_page;
mod gateway;
mod host_names;
mod languages;
mod process_group;
mod program;
mod proxy;
mod real_proxy;
mod remote_program;
mod speed;
mod test_case;
mod value;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::{Parser, ValueEnum as _};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use z4_testkit::say;

use cases::CaseDefinition;
use cluster::Cluster;
use languages::{Language, Tools};
use program::Bug;
use test_case::TestCase;

/// Runs the cases of the conformance suite with the clients of z4.
#[derive(Parser)]
struct Arguments {
    /// Run only the cases whose names contain one of these words.
    words: Vec<String>,
    /// The clients to check. Default: one for each language, and with --long all.
    #[arg(long = "client", value_delimiter = ',')]
    clients: Vec<Language>,
    /// Also run the slow cases, such as 100,000 tasks through each client while workers and hosts fail.
    #[arg(long)]
    long: bool,
    /// Instead of the cases, measure how fast the clients drain a queue. Use release builds.
    #[arg(long, conflicts_with_all = ["long", "words"])]
    speed: bool,
    /// Instead of the cases, do rolling deploys and restart proxies for so many minutes. This includes Celery.
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["long", "speed", "words"])]
    soak: Option<u64>,
    /// Print the names of the cases.
    #[arg(long)]
    list: bool,
    /// How many cases run at the same time. Default: 3, or 1 with `CHECK_LATENCY=1`.
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// The server. Default: the z4 beside this program.
    #[arg(long, value_name = "FILE")]
    z4: Option<PathBuf>,
    /// The folder with the sources of the clients.
    #[arg(long, value_name = "DIR", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients"))]
    sources: PathBuf,
    /// Keep the data and the logs of a case that has failed.
    #[arg(long)]
    keep: bool,
    /// Be the program of the Rust client.
    #[arg(long, hide = true)]
    program: bool,
    #[arg(long, hide = true, requires = "program")]
    bug: Option<Bug>,
}

fn main() -> Result<()> {
    let mut arguments = Arguments::parse();
    if arguments.program {
        return program::run(arguments.bug);
    }
    if arguments.clients.is_empty() {
        arguments.clients =
            if arguments.long { Language::value_variants() } else { &Language::MAIN }.to_vec();
        arguments.clients.extend(arguments.soak.map(|_| Language::Celery));
    }

    let is_named = |case: &CaseDefinition| arguments.words.iter().any(|word| case.name.contains(word));
    let mut cases = if arguments.soak.is_some() { vec![cases::soak()] } else { cases::all(arguments.long) };
    cases.retain(|case| arguments.words.is_empty() || is_named(case));
    cases.retain(|case| case.planted.is_none() || arguments.clients.contains(&Language::Rust));
    ensure!(!cases.is_empty(), "no case has such a name; --list shows them");
    if arguments.list {
        cases.iter().for_each(|case| say!("{}", case.name));
        return Ok(());
    }

    let mut tools =
        Tools::prepare(arguments.z4.as_deref(), &arguments.sources, &arguments.clients, arguments.speed)?;
    tools.soak_duration = Duration::from_secs(60 * arguments.soak.unwrap_or(0));
    let work = async {
        if arguments.speed {
            speed::run(&tools, &arguments.clients).await
        } else {
            run_all(&cases, &tools, &arguments).await
        }
    };
    z4_testkit::run_until_signal(work)?.context("interrupted")
}

async fn run_all(cases: &[CaseDefinition], tools: &Tools, arguments: &Arguments) -> Result<()> {
    let began = Instant::now();
    let jobs = arguments.jobs.map_or(if z4_testkit::checks_latency() { 1 } else { 3 }, NonZeroUsize::get);
    let running = stream::iter(cases).map(|case| run_case(case, tools, arguments));
    let failed = running.buffer_unordered(jobs).concat().await;
    ensure!(failed.is_empty(), "these have failed:\n  {}", failed.join("\n  "));

    let clients = Vec::from_iter(arguments.clients.iter().map(Language::to_string)).join(", ");
    say!("{} cases have passed in {} s with {clients}", cases.len(), began.elapsed().as_secs());
    Ok(())
}

/// Runs a case with all clients, and prints the result. Returns the names of the tests that have failed.
async fn run_case(case: &CaseDefinition, tools: &Tools, arguments: &Arguments) -> Vec<String> {
    let began = Instant::now();
    let cluster = match Cluster::start(&tools.z4, case.setup).await {
        Ok(cluster) => cluster,
        Err(error) => return vec![format!("{}: the cluster does not start: {error:#}", case.name)],
    };

    let clients = if case.planted.is_some() { &[Language::Rust] } else { &arguments.clients[..] };
    let tests = Vec::from_iter(clients.iter().map(|language| TestCase::new(&cluster, tools, *language)));
    let results = join_all(tests.into_iter().map(async |mut test| {
        let error = case.judge(&mut test).await.err()?;
        let name = format!("{} ({})", case.name, test.language);
        say!("FAILED {name}: {error:#}{}", test.log_tail());
        Some(name)
    }));
    let failed = Vec::from_iter(results.await.into_iter().flatten());

    if failed.is_empty() {
        say!("ok {:5.1} s  {}", began.elapsed().as_secs_f64(), case.name);
    } else if arguments.keep {
        say!("the logs of {} are in {}", case.name, cluster.keep().display());
    }
    failed
}
