//! `cargo xtask repeat`: runs the tests with real hosts again and again, to find those that fail by chance.
//!
//! Nothing is ever retried to make it pass. A test that fails once in ten runs has found a bug, in itself or in z4.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};

use crate::workspace::cargo;

/// Options of `repeat`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// How often to run the tests.
    #[arg(long, default_value_t = 10)]
    times: u32,
    /// Keep one core busy meanwhile.
    #[arg(long)]
    busy: bool,
    /// Run only the tests whose names contain one of these words.
    names: Vec<String>,
}

/// Runs the tests.
///
/// # Errors
/// If a test has failed in any run, or nextest is not installed.
pub(crate) fn run(Arguments { times, busy, names }: &Arguments) -> Result<()> {
    let mut tests = cargo();
    tests
        .args(["nextest", "run", "--workspace", "--profile", "hosts", "--stress-count", &times.to_string()])
        .args(names);
    let spins = AtomicBool::new(*busy);
    let status = std::thread::scope(|scope| {
        scope.spawn(|| {
            while spins.load(Ordering::Relaxed) {
                std::hint::spin_loop()
            }
        });
        let status = tests.status();
        spins.store(false, Ordering::Relaxed);
        status
    });
    ensure!(
        status.context("cannot run cargo")?.success(),
        "a test has failed, or cargo-nextest is missing; see above"
    );
    Ok(())
}
