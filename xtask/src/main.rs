//! Development tasks of the project, as Rust programs.
//!
//! `check` runs everything that must pass before a change is shared; `arrows`, `essays`, `circles` and `guide` are
//! parts of it. `repeat` and `bugs` are longer tests that it leaves out, and `fuzz` and `e2e` need
//! other programs.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use z4_e2e::previous_release;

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
mod wrap;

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
    /// Check that every source file starts with a module comment and has at most 600 lines of code.
    Essays,
    /// Check that no large group of source files import each other in a circle.
    Circles,
    /// Wrap prose and comments at 120 columns.
    Wrap,
    /// Run the examples in docs/guide against a real server and compare their output.
    Guide(guide::Arguments),
    /// Run libFuzzer on the parsers that come before a login, and on the state machines. Needs a C++ compiler.
    ///
    /// Example: cargo xtask fuzz --seconds 600 mysql
    Fuzz(fuzz::Arguments),
    /// List or run the end-to-end tests, which use real processes and install other programs.
    ///
    /// Example: cargo xtask e2e patroni
    E2e(z4_e2e::Arguments),
    /// Print the folder with the programs of the previous release. The first time, build them from the history.
    ///
    /// Example: z4-bench --against "$(cargo xtask previous-release --optimised)/z4"
    PreviousRelease {
        /// Build with the profile dist, and also build z4-bench. Default: a debug build, for tests.
        #[arg(long)]
        optimised: bool,
    },
    /// Run the tests with real hosts many times, to find those that fail by chance.
    ///
    /// Example: cargo xtask repeat --busy
    Repeat(repeat::Arguments),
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
        Task::Wrap => wrap::run(),
        Task::Guide(arguments) => guide::run(&arguments),
        Task::Fuzz(arguments) => fuzz::run(&arguments),
        Task::E2e(arguments) => z4_e2e::run(&arguments),
        Task::PreviousRelease { optimised } => {
            let build = if optimised { previous_release::OPTIMISED } else { previous_release::DEBUG };
            println!("{}", build.folder()?.display());
            Ok(())
        }
        Task::Repeat(arguments) => repeat::run(&arguments),
        Task::Bugs { names } => bugs::run(&names),
    }
}
