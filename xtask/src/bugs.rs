//! `cargo xtask bugs`: checks that the simulator finds bugs that were planted on purpose.
//!
//! `z4_types::PlantedBug` lists the bugs. One build of the simulator contains all of them, and turns on one at a time.
//!
//! Random seeds practically never produce the situation that one of the bugs needs (figure 8 of the Raft paper). A test
//! of `z4-consensus` sets it up step by step.

use anyhow::{Context, Result, bail};

use crate::workspace::cargo;

/// Tests activate some bugs on purpose, to see whether they are found. This is the only one that random tests
/// hardly ever find, so a test with a fixed sequence of steps checks it.
const SCRIPTED: &str = "bug-commit-old-term";
/// The name of the test that finds the bug [`SCRIPTED`]. The test exists only in builds in which bugs can be
/// activated on purpose.
const SCRIPT: &str = "a_commit_by_counting_entries_of_an_earlier_term_is_caught";

/// Activates each of the bugs in `names` (or all known ones, if `names` is empty), and checks that the simulator
/// finds it. Prints how many random seeds were needed for each bug.
///
/// # Errors
/// If a name is unknown, a build fails, or a bug is not found.
pub(crate) fn run(names: &[String]) -> Result<()> {
    let is_scripted = names.is_empty() || names.iter().any(|name| name == SCRIPTED);
    let build = ["run", "--profile", "sim", "--package", "z4-sim", "--features", "planted-bugs"];
    let status = cargo()
        .args(build)
        .args(["--bin", "z4-sim", "--", "bugs"])
        .args(names)
        .status()
        .context("cannot run the simulator")?;
    if !status.success() {
        bail!("the simulator with planted bugs failed ({status})");
    }
    if is_scripted {
        found_by_test()?;
    }
    Ok(())
}

fn found_by_test() -> Result<()> {
    let output = cargo()
        .args(["test", "--quiet", "--package", "z4-consensus", "--features", "planted-bugs", "--lib", SCRIPT])
        .output()
        .with_context(|| format!("cannot run the test for {SCRIPTED}"))?;
    let said = String::from_utf8_lossy(&output.stdout);
    // cargo test also succeeds if no test has this name.
    if !output.status.success() || !said.contains("1 passed") {
        bail!("{SCRIPTED}: not found by its test");
    }
    println!("{SCRIPTED}: found by its test (figure 8)");
    Ok(())
}
