//! Runs cargo, to find the repository and to build the programs that are tested.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Which build of z4 a test uses.
#[derive(clap::Args, Default)]
pub struct Programs {
    /// A folder that contains the programs z4 and z4t, such as target/dist. Default: those that the tests use.
    #[arg(long, global = true, value_name = "DIR")]
    programs: Option<PathBuf>,
}

impl Programs {
    /// Returns the folder with `z4` and `z4t`, as an absolute path. Builds them if the user has named no folder.
    pub fn folder(&self) -> Result<PathBuf> {
        match &self.programs {
            Some(folder) => {
                folder.canonicalize().with_context(|| format!("cannot read the folder {}", folder.display()))
            }
            None => build(&["z4", "z4t", "z4-conformance"]),
        }
    }
}

/// Builds programs exactly as the tests do, and returns their folder. After the tests, there is nothing to build.
pub fn build(programs: &[&str]) -> Result<PathBuf> {
    // xtask depends on `z4-workspace-hack`. So with it, the dependencies get the same features as in the tests.
    let packages = ["xtask"].iter().chain(programs).flat_map(|name| ["--package", name]);
    ensure!(
        cargo().arg("build").args(packages).status()?.success(),
        "cannot build {}",
        programs.join(" and ")
    );
    Ok(target_dir()?.join("debug"))
}

/// Returns `seed`, or a random one that is short enough to type.
pub fn seed_or_random(seed: Option<u64>) -> Result<u64> {
    Ok(seed.unwrap_or(u128::from_le_bytes(z4_env::entropy()?) as u32 as u64))
}

/// Runs a command, and returns what it prints.
pub fn output(command: &mut Command) -> Result<String> {
    let output =
        command.current_dir(root()).output().with_context(|| format!("cannot run {}", shown(command)))?;
    ensure!(
        output.status.success(),
        "{} failed:\n{}",
        shown(command),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns a command as a user would type it.
pub fn shown(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let program = program
        .strip_prefix(root())
        .ok()
        .or(program.ends_with("cargo").then_some(Path::new("cargo")))
        .unwrap_or(program);
    command.get_args().fold(program.display().to_string(), |line, word| format!("{line} {}", word.display()))
}

/// Returns the root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in testing/e2e")
}

/// Returns cargo's target directory.
pub fn target_dir() -> Result<PathBuf> {
    let metadata = metadata()?;
    Ok(metadata["target_directory"]
        .as_str()
        .context("the output of cargo metadata has no target directory")?
        .into())
}

/// Returns what `cargo metadata` says about the crates of the workspace.
pub fn metadata() -> Result<Value> {
    Ok(serde_json::from_str(&output(cargo().args(["metadata", "--no-deps", "--format-version", "1"]))?)?)
}

/// Returns a command for the cargo that has started xtask, in the root of the repository.
pub fn cargo() -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Returns a command that runs in the root of the repository, and that may run cargo.
pub(crate) fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    // `cargo run` sets variables that describe xtask. Build scripts that watch them would run again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.current_dir(root());
    command
}
