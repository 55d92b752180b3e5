//! `cargo xtask check`: everything that must pass before a change is shared. Quick checks come first.
//!
//! Each step is a child process. Its command line is printed, so that you can repeat a failed step by hand. Only the
//! test profile and the `sim` profile are built, never a release.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::workspace::{self, cargo};
use crate::{arrows, circles, essays, guide};

/// Options of `check`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of random seeds for the short simulation of a single host (0: skip it). With 200 or more, the check
    /// also fails if some kind of fault or state never occurred.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Number of random seeds for the short simulation of clusters (0: skip it). With 200 or more, the check also
    /// fails if some kind of fault or state never occurred.
    #[arg(long, default_value_t = 200)]
    clusters: u64,
}

/// Runs all steps of the check.
///
/// # Errors
/// The first step that fails.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let begin = Instant::now();
    arrows::check(&workspace::load()?)?;
    println!("arrows: every dependency points inward");
    println!("{}", essays::check()?);
    println!("{}", circles::check()?);
    step("format", &["fmt", "--all", "--", "--check"])?;
    step("clippy", &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])?;
    tests()?;
    println!("── examples in the guide: cargo xtask guide");
    guide::run(&guide::Arguments::default())?;
    simulation("simulation", "run", arguments.seeds)?;
    simulation("simulation of clusters", "cluster", arguments.clusters)?;
    simulation("simulation of moving buckets", "moves", arguments.clusters / 4)?;
    licences()?;
    println!("check: everything passed in {:.0} s", begin.elapsed().as_secs_f64());
    Ok(())
}

fn tests() -> Result<()> {
    if installed("nextest") {
        step("tests", &["nextest", "run", "--workspace", "--no-fail-fast"])?;
    } else {
        println!("cargo-nextest is not installed, so cargo test runs the tests; this is a little slower");
        step("tests", &["test", "--workspace", "--lib", "--bins", "--tests", "--no-fail-fast"])?;
    }
    step("examples in the documentation", &["test", "--doc", "--workspace"])
}

/// Runs a few seeds of the simulator. The `sim` profile has the speed of a release but keeps the assertions.
fn simulation(name: &str, command: &str, seeds: u64) -> Result<()> {
    const BINARY: &str = "z4-sim";
    let has_binary = workspace::load()?.iter().any(|each| each.binaries.iter().any(|name| name == BINARY));
    if seeds == 0 || !has_binary {
        println!(
            "{name}: skipped ({})",
            if seeds == 0 { "0 seeds were asked for" } else { "there is no z4-sim program" }
        );
        return Ok(());
    }
    let seeds = seeds.to_string();
    let run = ["run", "--profile", "sim", "--package", "z4-sim", "--bin", BINARY];
    step(name, &[run.as_slice(), &["--", command, "--seeds", &seeds]].concat())
}

fn licences() -> Result<()> {
    if !installed("deny") {
        println!(
            "licences: SKIPPED, because cargo-deny is not installed (deny.toml lists what it would check)"
        );
        return Ok(());
    }
    step("licences", &["deny", "--offline", "check", "licenses", "bans", "sources"])
}

/// Returns whether this subcommand of cargo is installed.
fn installed(subcommand: &str) -> bool {
    let mut command = Command::new(cargo());
    command.args([subcommand, "--version"]).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

fn step(name: &str, arguments: &[&str]) -> Result<()> {
    let shown = format!("cargo {}", arguments.join(" "));
    println!("── {name}: {shown}");
    let begin = Instant::now();
    let mut command = Command::new(cargo());
    // `cargo run` sets variables that describe xtask. The child processes would take them for descriptions of their own
    // package.
    for (key, _) in
        std::env::vars().filter(|(key, _)| key.starts_with("CARGO_PKG_") || key == "CARGO_MANIFEST_DIR")
    {
        command.env_remove(key);
    }
    let status = command.args(arguments).current_dir(workspace::root()).status();
    let status = status.with_context(|| format!("cannot run {shown}"))?;
    if !status.success() {
        bail!("{name} failed ({status}); run it again with: {shown}");
    }
    println!("── {name}: passed in {:.0} s", begin.elapsed().as_secs_f64());
    Ok(())
}
