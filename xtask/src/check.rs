//! `cargo xtask check`: everything that must pass before a change is shared. Quick checks come first.
//!
//! It needs only what building z4 needs. The command line of each step is printed, so that you can repeat a failed step by
//! hand. All steps use the profile and the features of the tests, so no crate is compiled twice (ADR-0027).
//!
//! # Not here
//! - Steps that need other programs. `.ci/run` adds them, and the check names them at its end.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::builder::ArgPredicate;

use crate::workspace::{self, Crate, cargo};
use crate::{arrows, changed, circles, essays, features, guide, wrap};

const LEFT_OUT: &str = "\
left out, because they need other programs (.ci/run installs those, and runs everything):
  cargo xtask foreign     etcdctl, mariadb and PyMySQL
  cargo xtask e2e gateway coredns secured json monitoring
  cargo deny check licenses bans sources
  pytest clients/python   the Python client
  pytest crates/doors/dashboard/tests/browser";

/// Options of `check`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Check only what the changes since this commit can affect, with a tenth of the seeds. Default: HEAD, which means
    /// the changes that are not committed yet.
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Number of random seeds for the short simulation of a single host (0: skip it). With 200 or more, the check
    /// also fails if some kind of fault or state never occurred.
    #[arg(long, default_value = "200", default_value_if("changed", ArgPredicate::IsPresent, "20"))]
    seeds: u64,
    /// Number of random seeds for the short simulation of clusters (0: skip it). With 200 or more, the check also
    /// fails if some kind of fault or state never occurred.
    #[arg(long, default_value = "200", default_value_if("changed", ArgPredicate::IsPresent, "20"))]
    clusters: u64,
}

/// Runs all steps of the check.
///
/// # Errors
/// The first step that fails.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let (begin, all) = (Instant::now(), workspace::load()?);
    let files = arguments.changed.as_deref().map(changed::files).transpose()?;
    let crates = files.as_ref().map_or_else(|| all.iter().collect(), |files| changed::affected(&all, files));
    let has = |name: &str| crates.iter().any(|each| each.name == name);
    if files.is_some() {
        let names: Vec<&str> = crates.iter().map(|each| each.name.as_str()).collect();
        println!("the changes can affect {} of {} crates: {}", names.len(), all.len(), names.join(" "));
    }

    arrows::check(&all)?;
    println!("arrows: every dependency points inward");
    println!("{}", essays::check()?);
    println!("{}", circles::check()?);
    wrap::check()?;
    if !crates.is_empty() {
        features::check(&crates)?;
        println!("features: every dependency is compiled once");
        if has("z4t") && !has("z4") {
            // The tests of z4t start a server.
            workspace::build(&["z4"])?;
        }
        lints_and_tests(&crates, crates.len() == all.len())?;
    }
    if has("z4") || has("z4t") || files.iter().flatten().any(|file| file.starts_with("docs/guide")) {
        timed("examples in the guide", "cargo xtask guide", || guide::run(&guide::Arguments::default()))?;
    }
    if has("z4-sim") {
        simulation("simulation", "run", arguments.seeds)?;
        simulation("simulation of clusters", "cluster", arguments.clusters)?;
        simulation("simulation of moving buckets", "moves", arguments.clusters / 4)?;
        simulation("simulation of workers", "workers", arguments.clusters / 2)?;
        simulation("simulation of disasters", "disasters", arguments.clusters)?;
    }
    println!("{LEFT_OUT}");
    let what = if files.is_some() { "what the changes can affect" } else { "everything else" };
    println!("check: {what} passed in {} s", begin.elapsed().as_secs());
    Ok(())
}

fn lints_and_tests(crates: &[&Crate], is_all: bool) -> Result<()> {
    let select = |wanted: fn(&Crate) -> bool| -> Vec<&str> {
        let named = crates.iter().filter(|each| wanted(each)).flat_map(|each| ["-p", &each.name]);
        if is_all { vec!["--workspace"] } else { named.collect() }
    };
    let (packages, libraries) = (select(|_| true), select(|each| each.has_library));
    step("format", cargo().arg("fmt").args(if is_all { &["--all"] } else { &packages[..] }).arg("--check"))?;
    step("clippy", cargo().arg("clippy").args(&packages).args(["--all-targets", "--", "-D", "warnings"]))?;
    if workspace::output(cargo().args(["nextest", "--version"])).is_ok() {
        step("tests", cargo().args(["nextest", "run", "--no-tests=pass"]).args(&packages))?;
    } else {
        println!(
            "cargo-nextest is not installed, so cargo test runs the tests: more slowly, and without time limits"
        );
        step("tests", cargo().args(["test", "--no-fail-fast"]).args(&packages))?;
        // That includes the examples in the documentation.
        return Ok(());
    }
    if !libraries.is_empty() {
        step("examples in the documentation", cargo().args(["test", "--doc"]).args(&libraries))?;
    }
    Ok(())
}

fn simulation(name: &str, command: &str, seeds: u64) -> Result<()> {
    if seeds == 0 {
        println!("{name}: skipped, because 0 seeds were asked for");
        return Ok(());
    }
    let simulator = workspace::build(&["z4-sim"])?.join("z4-sim");
    step(name, Command::new(simulator).args([command, "--seeds", &seeds.to_string()]))
}

fn step(name: &str, command: &mut Command) -> Result<()> {
    let shown = workspace::shown(command);
    timed(name, &shown, || {
        let status = command.status().with_context(|| format!("cannot run {shown}"))?;
        ensure!(status.success(), "{name} failed ({status}); run it again with: {shown}");
        Ok(())
    })
}

fn timed(name: &str, shown: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    println!("── {name}: {shown}");
    let begin = Instant::now();
    work()?;
    println!("── {name}: passed in {} s", begin.elapsed().as_secs());
    Ok(())
}
