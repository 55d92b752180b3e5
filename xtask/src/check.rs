//! `cargo xtask check`: everything that must pass before a change is shared. Quick checks come first.
//!
//! It needs only what building z4 needs. The command line of each step is printed, so that you can repeat a failed step
//! by hand. All steps use the profile and the features of the tests, so no crate is compiled twice (ADR-0027).
//!
//! # Not here
//! - Steps that need other programs. `.ci/run` adds them, and the check names them at its end.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::builder::ArgPredicate;

use crate::workspace::{self, Crate, cargo};
use crate::{arrows, changed, circles, essays, features, guide, wrap};

const LEFT_OUT: &str = "\
left out, because they need other programs: the end-to-end tests, which `cargo xtask e2e` lists, cargo deny, ruff and
mypy. .ci/run installs and runs them.";

/// Options of `check`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Check only what the changes since this commit can affect, with a third of the seeds. Default: HEAD, which means
    /// the changes that are not committed yet.
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Number of random seeds for the short simulation of a single host (0: skip it). With 200 or more, the check
    /// also fails if some kind of fault or state never occurred.
    #[arg(long, default_value = "30", default_value_if("changed", ArgPredicate::IsPresent, "10"))]
    seeds: u64,
    /// Number of random seeds for the short simulation of clusters (0: skip it). With 200 or more, the check also
    /// fails if some kind of fault or state never occurred.
    #[arg(long, default_value = "30", default_value_if("changed", ArgPredicate::IsPresent, "10"))]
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
    let is_all = crates.len() == all.len();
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
        lints(&crates, is_all)?;
        if has("z4t") && !has("z4") {
            // The tests of z4t start a server.
            workspace::build(&["z4"])?;
        }
        step("build", cargo().args(["test", "--no-run"]).args(selection(&crates, is_all)))?;
    }

    // Most tests wait, and the simulations only compute. So these get the CPU time that the tests leave.
    let simulator = has("z4-sim").then(|| workspace::build(&["z4-sim"])).transpose()?;
    let affects_guide =
        has("z4") || has("z4t") || files.iter().flatten().any(|file| file.starts_with("docs/guide"));
    std::thread::scope(|scope| {
        let simulating = scope.spawn(|| simulator.map(|folder| simulations(&folder, arguments)).transpose());
        let mut tested = if crates.is_empty() { Ok(()) } else { tests(&crates, is_all) };
        if tested.is_ok() && affects_guide {
            tested = timed("examples in the guide", "cargo xtask guide", || {
                guide::run(&guide::Arguments::default())
            });
        }

        // Neither failure may hide the other.
        let simulated = simulating.join().expect("it only runs commands");
        match (tested, simulated.map(|printed| print!("{}", printed.unwrap_or_default()))) {
            (Err(test), Err(simulation)) => bail!("{simulation:#}\n{test:#}"),
            (tested, simulated) => tested.and(simulated),
        }
    })?;

    println!("{LEFT_OUT}");
    let what = if files.is_some() { "what the changes can affect" } else { "everything else" };
    println!("check: {what} passed in {} s", begin.elapsed().as_secs());
    Ok(())
}

/// Returns the arguments that make cargo work on these crates.
fn selection<'a>(crates: &[&'a Crate], is_all: bool) -> Vec<&'a str> {
    if is_all { vec!["--workspace"] } else { crates.iter().flat_map(|each| ["-p", &each.name]).collect() }
}

fn lints(crates: &[&Crate], is_all: bool) -> Result<()> {
    let packages = selection(crates, is_all);
    step("format", cargo().arg("fmt").args(if is_all { &["--all"] } else { &packages[..] }).arg("--check"))?;
    step("clippy", cargo().arg("clippy").args(&packages).args(["--all-targets", "--", "-D", "warnings"]))
}

fn tests(crates: &[&Crate], is_all: bool) -> Result<()> {
    let packages = selection(crates, is_all);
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

    let libraries: Vec<&Crate> = crates.iter().copied().filter(|each| each.has_library).collect();
    if !libraries.is_empty() {
        step(
            "examples in the documentation",
            cargo().args(["test", "--doc"]).args(selection(&libraries, is_all)),
        )?;
    }
    Ok(())
}

/// Runs each scenario at a low priority, and returns what they have printed.
///
/// The seeds are always the same, so that a failure belongs to the change. `.ci/long` tries more, and new ones.
fn simulations(programs: &Path, arguments: &Arguments) -> Result<String> {
    let &Arguments { seeds, clusters, .. } = arguments;
    // A seed of the last four takes a tenth of the time.
    let scenarios = [
        ("run", seeds),
        ("cluster", clusters),
        ("moves", clusters / 2),
        ("workers", clusters * 3),
        ("stalls", clusters * 2),
        ("disasters", clusters * 7),
        ("containment", clusters * 2),
    ];

    let mut printed = String::new();
    for (scenario, seeds) in scenarios.into_iter().filter(|&(_, seeds)| seeds > 0) {
        let mut command = Command::new("nice");
        command.args(["-n", "19"]).arg(programs.join("z4-sim")).args([
            scenario,
            "--seeds",
            &seeds.to_string(),
        ]);
        let shown = workspace::shown(&command);

        let output =
            command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {shown}"))?;
        let report = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "a simulation failed:\n{report}run it again with: {shown}");
        printed += &format!("── simulation: {shown}\n{report}");
    }
    Ok(printed)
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
