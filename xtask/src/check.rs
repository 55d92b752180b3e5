//! `cargo xtask lint`, and `cargo xtask check`, which also runs the tests. Quick checks come first.
//!
//! Each step prints its command line, so that you can repeat a failed step by hand.
//!
//! # Not here
//! - Steps that need more than the Rust toolchain. `.ci/run` adds them.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::workspace::{self, Crate, cargo};
use crate::{changed, features, import_cycles, layering, module_docs, wrap};

/// Options of `lint` and `check`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Check only the crates that the changes since this commit can affect. Default: HEAD, which means uncommitted
    /// changes.
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Skip the check of the API documentation, which takes minutes.
    #[arg(long)]
    no_docs: bool,
}

impl Arguments {
    /// Returns the crates to check.
    fn crates(&self) -> Result<Vec<Crate>> {
        let all = workspace::load()?;
        let Some(base) = &self.changed else { return Ok(all) };
        Ok(changed::affected(&all, &changed::files(base)?).into_iter().cloned().collect())
    }

    /// Returns the cargo arguments that select these crates.
    fn selection<'a>(&self, crates: &'a [Crate]) -> Vec<&'a str> {
        match self.changed {
            None => vec!["--workspace"],
            Some(_) => crates.iter().flat_map(|each| ["-p", &each.name]).collect(),
        }
    }
}

/// Runs all lints, and stops at the first one that fails.
pub(crate) fn lint(arguments: &Arguments) -> Result<()> {
    layering::check(&workspace::load()?)?;
    println!("arrows: every dependency points inward");
    println!("{}", module_docs::check()?);
    println!("{}", import_cycles::check()?);
    wrap::check()?;

    let mut crates = arguments.crates()?;
    if crates.is_empty() {
        return Ok(());
    }
    features::check(&crates)?;
    println!("features: every dependency is compiled once");
    step(cargo().args(["fmt", "--all", "--check"]))?;
    step(cargo().arg("clippy").args(arguments.selection(&crates)).args([
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ]))?;

    crates.retain(|each| each.has_library);
    if arguments.no_docs || crates.is_empty() {
        return Ok(());
    }
    let mut doc = cargo();
    doc.args(["doc", "--lib", "--no-deps", "--keep-going"]).args(arguments.selection(&crates));
    step(doc.env("RUSTDOCFLAGS", "--deny=warnings"))
}

/// Runs the tests.
pub(crate) fn test(arguments: &Arguments) -> Result<()> {
    let crates = arguments.crates()?;
    if crates.is_empty() {
        return Ok(());
    }

    // These tests start the programs of other crates, and cargo does not know that.
    if crates.iter().any(|each| matches!(each.name.as_str(), "z4t" | "z4-e2e")) {
        workspace::build(&["z4", "z4t"])?;
    }
    step(cargo().args(["test", "--no-fail-fast"]).args(arguments.selection(&crates)))
}

fn step(command: &mut Command) -> Result<()> {
    let shown = workspace::shown(command);
    println!("── {shown}");
    let began = Instant::now();

    let status = command.status().with_context(|| format!("cannot run {shown}"))?;
    ensure!(status.success(), "this step failed ({status}): {shown}");
    println!("── passed in {} s", began.elapsed().as_secs());
    Ok(())
}
