//! Development tasks of the project, as Rust programs.
//!
//! `check` runs everything that must pass before a change is shared; `arrows`, `essays`, `circles` and `guide` are parts of
//! it. `repeat`, `crash`, `cluster` and `bugs` are longer tests that it leaves out, and `foreign`, `fuzz` and `real` need
//! other programs.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use z4_e2e::{cluster, crash, foreign};

mod arrows;
mod bugs;
mod changed;
mod check;
mod circles;
mod essays;
mod features;
mod fuzz;
mod guide;
mod repeat;
mod workspace;

/// Development tasks of the z4 workspace.
#[derive(Parser)]
#[command(name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run all checks that must pass before a change is shared: format, clippy, tests, the guide, a short simulation.
    ///
    /// Between commits, `cargo xtask check --changed` is quicker.
    Check(check::Arguments),
    /// Check that each crate depends only on the crates that docs/ARCHITECTURE.md allows.
    Arrows,
    /// Check that every source file starts with a module comment and has at most 600 lines.
    Essays,
    /// Check that no large group of source files import each other in a circle.
    Circles,
    /// Run the examples in docs/guide against a real server and compare their output.
    Guide(guide::Arguments),
    /// Use z4 with etcdctl, mariadb and PyMySQL, which have to be installed.
    Foreign(workspace::Programs),
    /// Run libFuzzer on the parsers that come before a login. Needs a C++ compiler.
    ///
    /// Example: cargo xtask fuzz --seconds 600 mysql
    Fuzz(fuzz::Arguments),
    /// Use z4 with Kubernetes, Patroni and CoreDNS, and compare its JSON gateway with etcd's. Installs these programs.
    ///
    /// Example: cargo xtask real patroni
    Real(z4_e2e::Arguments),
    /// Run the tests with real hosts many times, to find those that fail by chance.
    ///
    /// Example: cargo xtask repeat --busy
    Repeat(repeat::Arguments),
    /// Kill a real server at random moments under load, and check that no task was lost or came twice.
    ///
    /// Example: cargo xtask crash --cycles 50
    Crash(crash::Arguments),
    /// Start several hosts, as processes or containers, use them as a new user would, and check the results.
    ///
    /// Example: cargo xtask cluster walk --hosts 5
    Cluster(cluster::Arguments),
    /// Activate bugs that were built in on purpose, check that the simulator finds each of them, and print how many
    /// random seeds it needs.
    ///
    /// Example: cargo xtask bugs bug-stale-read
    Bugs {
        /// Names of the bugs to activate. Default: all.
        names: Vec<String>,
    },
}

fn main() -> ExitCode {
    match run(Arguments::parse().task) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Prints the causes but no backtrace, even if the environment asks for one: a failed check is explained by
            // its text.
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> anyhow::Result<()> {
    match task {
        Task::Check(arguments) => check::run(&arguments),
        Task::Arrows => {
            arrows::check(&workspace::load()?)?;
            println!("arrows: every dependency points inward");
            Ok(())
        }
        Task::Essays => {
            println!("{}", essays::check()?);
            Ok(())
        }
        Task::Circles => {
            println!("{}", circles::check()?);
            Ok(())
        }
        Task::Guide(arguments) => guide::run(&arguments),
        Task::Foreign(programs) => foreign::run(&programs),
        Task::Fuzz(arguments) => fuzz::run(&arguments),
        Task::Real(arguments) => z4_e2e::run(&arguments),
        Task::Repeat(arguments) => repeat::run(&arguments),
        Task::Crash(arguments) => crash::run(&arguments),
        Task::Cluster(arguments) => cluster::run(&arguments),
        Task::Bugs { names } => bugs::run(&names),
    }
}
