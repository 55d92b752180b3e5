//! Runs `z4t` as a user would.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, Result, bail};

/// The command-line program `z4t`, by its path.
#[derive(Clone)]
pub(crate) struct Z4tCommand(PathBuf);

impl Z4tCommand {
    /// Returns the `z4t` in `folder`.
    pub(crate) fn new(folder: &Path) -> Self {
        Self(folder.join("z4t"))
    }

    /// Runs `z4t` against `target` and returns what it prints. Fails if `z4t` fails.
    pub(crate) fn run(&self, target: &str, arguments: &[&str]) -> Result<String> {
        let output = self.output(target, arguments)?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            bail!("z4t -t {target} {}: {}: {said}", arguments.join(" "), output.status);
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs `z4t` against `target` and returns its output and exit code, even if it fails.
    pub(crate) fn output(&self, target: &str, arguments: &[&str]) -> Result<Output> {
        Command::new(&self.0)
            .args(["-t", target])
            .args(arguments)
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .output()
            .with_context(|| format!("cannot run {}", self.0.display()))
    }
}
