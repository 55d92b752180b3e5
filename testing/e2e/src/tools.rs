//! Installs the real programs, and runs their short commands.
//!
//! Each program has a folder of its own in `$Z4_TOOLS/real`, because their packages need different versions of the same
//! libraries. `$Z4_TOOLS` has the same default as in `.ci/tools`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use z4_testkit::TIMEOUT;

use crate::workspace;

/// Flags for `etcdctl`. Its default timeouts of two and five seconds are too short for a busy machine.
pub(super) const ETCDCTL_TIMEOUTS: [&str; 2] = ["--dial-timeout=30s", "--command-timeout=30s"];

/// Returns the folder with the scripts of the tests.
pub(super) fn scripts() -> PathBuf {
    workspace::root().join("testing/e2e/real-programs")
}

/// Returns `$Z4_TOOLS` or its default, as an absolute path.
pub(super) fn cache() -> Result<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let tools = variable("Z4_TOOLS").or_else(|| Some(cache?.join("z4-tools")));
    Ok(std::path::absolute(tools.context("set Z4_TOOLS to a folder")?)?)
}

/// Installs a package unless it is there already, and returns the folder with its programs.
pub(super) fn install(name: &str) -> Result<PathBuf> {
    let folder = cache()?.join("real").join(name);
    let status = Command::new(scripts().join("install")).arg(&folder).arg(name).status()?;
    ensure!(status.success(), "cannot install {name} (see above)");
    Ok(folder.join("bin"))
}

/// Runs a command and returns what it prints. Fails if the command fails, or takes longer than [`TIMEOUT`].
pub(super) async fn output(command: Command) -> Result<String> {
    let shown = workspace::shown(&command);
    let mut command = tokio::process::Command::from(command);
    let ended = tokio::time::timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
    let output = ended.await.with_context(|| format!("`{shown}` does not end"))?;
    let output = output.with_context(|| format!("cannot run `{shown}`"))?;
    let why = String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    ensure!(output.status.success(), "`{shown}` failed: {}", why.trim());
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs Debian's `etcdctl` and returns what it prints.
pub(super) async fn etcdctl(endpoints: &[String], arguments: &[&str]) -> Result<String> {
    output(etcdctl_command(endpoints, arguments)?).await
}

/// Returns a command for Debian's `etcdctl`.
pub(super) fn etcdctl_command(endpoints: &[String], arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(install("etcdctl")?.join("etcdctl"));
    command.env_clear().env("ETCDCTL_API", "3").args(["--endpoints", &endpoints.join(",")]);
    command.args(ETCDCTL_TIMEOUTS).args(arguments);
    Ok(command)
}

/// Adds the arguments in `words`, which spaces separate, and runs the command as [`output`] does.
pub(super) async fn with_words(mut command: Command, words: &str) -> Result<String> {
    command.args(words.split(' '));
    output(command).await
}

/// Runs a line of the shell in `folder`, as [`output`] does.
pub(super) async fn shell(folder: &Path, line: &str) -> Result<String> {
    let mut command = Command::new("sh");
    command.current_dir(folder).args(["-ec", line]);
    output(command).await
}

/// Returns a function that makes commands for `z4t`, with a variable that says where the cluster is.
pub(super) fn z4t(
    programs: &Path,
    (name, value): (&'static str, String),
) -> impl Fn() -> Command + Clone + use<> {
    let program = programs.join("z4t");
    move || {
        let mut command = Command::new(&program);
        z4_testkit::isolate(&mut command).env(name, &value);
        command
    }
}
