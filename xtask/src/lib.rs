//! Runs cargo and other commands in the repository. `xtask` and the end-to-end tests share these helpers.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Builds programs exactly as `cargo test` does, and returns their folder. After the tests, there is nothing to build.
pub fn build(programs: &[&str]) -> Result<PathBuf> {
    // Selecting the whole workspace gives the dependencies the same features as in the tests.
    let binaries = programs.iter().flat_map(|name| ["--bin", name]);
    let status = cargo().args(["build", "--workspace"]).args(binaries).status()?;
    ensure!(status.success(), "cannot build {}", programs.join(" and "));
    Ok(target_dir()?.join("debug"))
}

/// Prints the error of a task, if any, and returns the exit code for `main`.
pub fn exit_code(result: Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    // No backtrace, even if the environment asks for one: the message explains a failed check.
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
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
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the repository")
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
pub fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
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
