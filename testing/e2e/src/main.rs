//! End-to-end tests: real processes, real faults, and the real programs that people use with z4.
//!
//! `cargo xtask e2e` lists them, and `cargo xtask e2e NAME…` runs some. `catalog.rs` has their names, and `runner.rs`
//! starts them. To add a test, write a module with a function `run`, and enter it in both.
//!
//! An imitation of a program can pass where the program fails, because we write the imitation and the server from the
//! same beliefs. So these tests use the programs themselves. Each test does what once showed a fault in z4. A test can
//! be wrong too. With `--etcd`, one for a client of etcd runs against a real etcd, where it must pass as well.
//!
//! The programs are installed on first use, by `real-programs/install` or `.ci/tools`. If that fails, the test fails.
//!
//! # Not here
//! - Tests that need no other program and take seconds: they are in their crates, and `cargo test` runs them.

mod architectures;
mod batch;
mod catalog;
mod cluster;
mod coredns;
mod costs;
mod crash;
mod fleet;
mod gateway;
mod guide;
mod helm;
mod json;
mod kubernetes;
mod mixed;
mod monitoring;
mod neighbours;
mod options;
mod parallel;
mod patroni;
mod previous_release;
mod pushers;
mod recovery;
mod report;
mod resources;
mod runner;
mod scripts;
mod secured;
mod slow_calls;
mod store;
mod tools;
mod upgrade;
mod workspace;

use std::process::ExitCode;

use clap::Parser;

// Cargo would report it as unused.
use z4_workspace_hack as _;

/// The tasks that `cargo xtask` delegates to this program, because they need product crates.
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// List or run the end-to-end tests, which use real processes and install other programs.
    ///
    /// Example: cargo xtask e2e patroni
    E2e(options::Arguments),
    /// Run the examples in docs/ against a real server and compare their output.
    Guide(guide::Arguments),
    /// Print the folder with the programs of the previous release. The first time, build them from the history.
    ///
    /// Example: z4-bench --against "$(cargo xtask previous-release --optimised)/z4"
    PreviousRelease {
        /// Build with the profile dist, and also build z4-bench. Default: a debug build, for tests.
        #[arg(long)]
        optimised: bool,
    },
}

fn main() -> ExitCode {
    xtask::exit_code(match Task::parse() {
        Task::E2e(arguments) => runner::run(&arguments),
        Task::Guide(arguments) => guide::run(&arguments),
        Task::PreviousRelease { optimised } => {
            let build = if optimised { previous_release::OPTIMISED } else { previous_release::DEBUG };
            build.folder().map(|folder| println!("{}", folder.display()))
        }
    })
}
