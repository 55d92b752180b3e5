//! Checks that a dependency has the same features whichever crates are tested, so that it is compiled only once.
//!
//! Cargo turns on only the features that the selected crates ask for. If the tests of one crate get `tokio` with fewer
//! features than those of the whole workspace, then `tokio` and everything above it is compiled a second time.
//! `testing/workspace-hack` prevents this by asking for all of them. This check says what is missing there.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::workspace::{self, Crate, cargo};

/// Checks the tests of each crate.
///
/// # Errors
/// If a dependency would be compiled twice. The message says which, and for whose tests.
pub(crate) fn check(crates: &[Crate]) -> Result<()> {
    // Without a target, `cargo tree` mixes up the dependencies of build scripts with those of the crates.
    let target = workspace::output(Command::new("rustc").args(["--print", "host-tuple"]))?;
    let builds = |selection: &[&str]| builds(target.trim(), selection);
    let all = builds(&["--workspace"])?;
    let mut differing: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    // xtask compiles its few dependencies a second time, rather than wait for all the others.
    for each in crates.iter().filter(|each| each.name != "xtask") {
        for build in builds(&["--package", &each.name])?.difference(&all) {
            differing.entry(build.clone()).or_default().push(&each.name);
        }
    }
    let describe = |(build, users): (&String, &Vec<&str>)| {
        let package = build.split_inclusive(" with ").next().unwrap_or_default();
        let wanted: Vec<_> = all.iter().filter_map(|other| other.strip_prefix(package)).collect();
        format!("{build} for {}, but the workspace has {}", users.join(", "), wanted.join(" and "))
    };
    ensure!(
        differing.is_empty(),
        "these dependencies would be compiled twice:\n  {}\n\
         Add the features to testing/workspace-hack/Cargo.toml, and z4-workspace-hack to the [dev-dependencies] of these crates.",
        differing.iter().map(describe).collect::<Vec<_>>().join("\n  ")
    );
    Ok(())
}

/// Returns each package that cargo would compile, with its features.
fn builds(target: &str, selection: &[&str]) -> Result<BTreeSet<String>> {
    let tree = workspace::output(
        cargo()
            .args(["tree", "--target", target, "--prefix", "none", "--format", "{p} with [{f}]"])
            .args(selection),
    )?;
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
