//! A child process that can be killed and started again, and that does not outlive its owner.
//!
//! # Invariants
//! - Dropping a [`Process`] kills it and waits, so its folder can be removed afterwards.
//! - Signals go only to our own child, and only before it was reaped. So they cannot hit a process that got its id.
//!
//! # Caveats
//! - If the owner itself is killed with SIGKILL, the child keeps running. nextest kills the whole process group.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use crate::wait::{Poller, TIMEOUT, WaitCondition};

/// How many lines of the log an error shows.
const LOG_LINES_SHOWN: usize = 20;

/// A command, and its process while it runs. Everything that it prints is appended to a log file.
#[derive(Debug)]
pub struct Process {
    /// The command. Changes take effect at the next start.
    pub command: Command,
    log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// Prepares a process that logs to the file `log`, but does not start it.
    pub fn new(command: Command, log: impl Into<PathBuf>) -> Self {
        Self { command, log: log.into(), child: None }
    }

    /// Starts the process with an empty input.
    ///
    /// # Errors
    /// If it is already running, or cannot be started.
    pub fn start(&mut self) -> Result<()> {
        let log = self.open_log()?;
        self.spawn(Stdio::null(), log.into()).map(drop)
    }

    /// Starts the process and returns its input and output. Only stderr goes to the log.
    ///
    /// # Errors
    /// If it is already running, or cannot be started.
    pub fn start_piped(&mut self) -> Result<(ChildStdin, ChildStdout)> {
        let child = self.spawn(Stdio::piped(), Stdio::piped())?;
        Ok(child.stdin.take().zip(child.stdout.take()).expect("both are piped"))
    }

    fn spawn(&mut self, input: Stdio, output: Stdio) -> Result<&mut Child> {
        ensure!(self.child.is_none(), "{} is already running", self.name());
        let log = self.open_log()?;
        let child = self.command.stdin(input).stdout(output).stderr(log).spawn();
        let child =
            child.with_context(|| format!("cannot start {}", self.command.get_program().display()))?;
        Ok(self.child.insert(child))
    }

    fn open_log(&self) -> Result<File> {
        let log = File::options().create(true).append(true).open(&self.log);
        log.with_context(|| format!("cannot open {}", self.log.display()))
    }

    /// Returns the process id, or `None` if the process was not started or was ended by us.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Checks that the process has not ended by itself.
    ///
    /// # Errors
    /// If it has. The message contains the end of its log.
    pub fn check(&mut self) -> Result<()> {
        match self.child.as_mut().map(Child::try_wait).transpose()?.flatten() {
            Some(status) => bail!("{} ended unexpectedly ({status}); {}", self.name(), self.log_tail()),
            None => Ok(()),
        }
    }

    /// Waits until `check` holds, as [`Poller::until`] does, but gives up at once if the process ends.
    ///
    /// # Errors
    /// If the process ends, or the time runs out. The message contains the end of its log.
    pub async fn until<C: WaitCondition>(
        &mut self,
        wait: Poller,
        what: &str,
        mut check: impl AsyncFnMut(&Self) -> C,
    ) -> Result<C::Value> {
        let either = async || match self.check() {
            Ok(()) => check(self).await.holds().map(|value| Some(Ok(value))),
            Err(ended) => Ok(Some(Err(ended))),
        };
        match wait.until(what, either).await {
            Ok(found) => found,
            Err(error) => bail!("{}: {error}; {}", self.name(), self.log_tail()),
        }
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the process is not running.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        self.check()?;
        Ok(kill_process(Pid::from_child(self.running()?), signal)?)
    }

    /// Kills the process with SIGKILL, and waits until it has ended.
    ///
    /// # Errors
    /// If it was not running. A server should never end by itself.
    pub fn kill(&mut self) -> Result<()> {
        self.signal(Signal::KILL)?;
        self.wait().map(drop)
    }

    /// Stops the process with SIGTERM, and waits until it has ended.
    ///
    /// # Errors
    /// If it was not running, or its exit code is not zero.
    pub fn stop(&mut self) -> Result<()> {
        self.signal(Signal::TERM)?;
        let status = self.wait()?;
        ensure!(status.success(), "{} failed while stopping ({status}); {}", self.name(), self.log_tail());
        Ok(())
    }

    /// Blocks until the process has ended, and returns its exit status.
    ///
    /// # Errors
    /// If it was not started, or does not end within [`TIMEOUT`].
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let (what, child) = (format!("{} ends", self.name()), self.running()?);
        let wait = Poller::at_most(TIMEOUT).every(Duration::from_millis(1));
        let status = wait.until_blocking(&what, || child.try_wait()).with_context(|| self.log_tail())?;
        self.child = None;
        Ok(status)
    }

    /// Returns everything that the process has printed, in all its runs.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the last lines of the log, for an error message.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "last lines of its log:\n  {}",
            lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n  ")
        )
    }

    fn running(&mut self) -> Result<&mut Child> {
        let name = self.name();
        self.child.as_mut().with_context(|| format!("{name} is not running"))
    }

    /// Errors call a process by the name of its log file.
    fn name(&self) -> String {
        self.log.file_stem().unwrap_or_default().display().to_string()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // This fails only if the process has already ended.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// Runs `work` on a new runtime. Returns `None` if SIGINT or SIGTERM comes first. Then `work` is dropped, and with it
/// its processes and their folders.
///
/// # Errors
/// The error of `work`, or if the runtime cannot be started.
pub fn run_until_signal<T>(work: impl Future<Output = Result<T>>) -> Result<Option<T>> {
    // Two threads are enough for any load. More would take cores from the servers.
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(2);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let ended = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            // Ctrl-C also reaches the children. That they end must not be reported as an error.
            biased;
            _ = interrupt.recv() => Ok(None),
            _ = terminate.recv() => Ok(None),
            result = work => result.map(Some),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    ended
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, dir: &tempfile::TempDir) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Process::new(command, dir.path().join("script.log"))
    }

    #[tokio::test]
    async fn waiting_ends_with_the_process_and_shows_its_log() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut process = shell("echo no disk >&2; exit 3", &dir);
        process.start().expect("starts");
        let error = process.until(Poller::at_most(TIMEOUT), "it serves", async |_| false).await;
        let expected = "script ended unexpectedly (exit status: 3); last lines of its log:\n  no disk";
        assert_eq!(error.expect_err("it ends").to_string(), expected);
        assert!(process.kill().is_err(), "it was not running");
    }

    #[test]
    fn a_process_can_be_started_again_and_ends_with_its_owner() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut process = shell("read line", &dir);
        let _first = process.start_piped().expect("starts");
        process.kill().expect("was running");
        let _second = process.start_piped().expect("starts again");
        let pid = Pid::from_raw(process.pid().expect("runs").cast_signed()).expect("is not zero");
        drop(process);
        assert!(rustix::process::test_kill_process(pid).is_err());
    }
}
