//! The handler of `consume --exec CMD`: runs a command for each task.
//!
//! `sh` runs the command. It reads the payload on its standard input and finds the task's fields in its environment. If
//! it ends with exit code 0, the task is done, and its output is the result. With any other exit code the task has
//! failed, and one line of stderr is the reason. The end of stderr is the stack trace of a failure, or the log
//! of a success.
//!
//! Output that becomes follow-ups is read to its end, even if a background process keeps it open.
//!
//! When the lease ends early, the command gets SIGTERM, and SIGKILL five seconds later. Commands run in process groups
//! of their own, so that these signals reach all that they have started, and the terminal's Ctrl-C does not.
//! Ctrl-Z is passed on, because a suspended worker loses its leases.
//!
//! A mistyped command would use up the attempts of every task in the queue. So the shell checks it before the first
//! task is taken. It cannot check everything, so we also end if the first tasks all fail with "command not found".
//!
//! # Caveats
//! - If no host can be reached for long enough, the lease is lost and the task is delivered to somebody else while the
//!   command still runs. Z4_TASK_TOKEN grows with each delivery, which tells the newer one from the older one.

mod groups;
mod streams;

use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;
use z4_client::{HandlerError, StopReason, Task};
use z4_env::platform::{open_files_limit, raise_open_files_limit};
use z4_types::limits::{
    ATTEMPT_LOG_BYTES_MAX, FOLLOW_UP_BYTES_MAX, REASON_BYTES_MAX, RESULT_BYTES_MAX, STACK_TRACE_BYTES_MAX,
};

use crate::failure::Failure;
use crate::output;
use crate::time::format_time;
use groups::{Group, Guard};
use streams::Streams;

/// The exit codes with which a shell reports that it cannot run a command: 126 if the file is not a program, 127 if
/// it was not found.
const NOT_RUN: [i32; 2] = [126, 127];
/// If this many commands end with one of these codes before any has ended otherwise, the command is at fault.
const NOT_RUN_MAX: u32 = 5;
/// How long a command has to end after SIGTERM before it is killed.
const END_GRACE: Duration = Duration::from_secs(5);
/// How long we wait for the rest of a command's output after it has ended. Background processes that it has
/// started may keep the output open for ever.
const OUTPUT_GRACE: Duration = Duration::from_millis(500);
/// How long we may need to notice a signal on a busy machine.
const SIGNAL_NOTICE_MAX: Duration = Duration::from_secs(1);
/// File descriptors per running command: three pipes and a process handle.
const FILES_PER_COMMAND: u64 = 4;
/// File descriptors that z4t needs for itself, mostly for connections.
const FILES_RESERVED: u64 = 64;
/// The variables in which OpenTelemetry looks for the trace context of a process.
const TRACE: [&str; 2] = ["TRACEPARENT", "TRACESTATE"];
/// Checks the syntax of the command `$1`, and that the program `$2` exists, if that is not empty.
const CHECK: &str = r#"sh -n -c "$1" || exit
case $2 in '') ;; */*) [ -f "$2" ] && [ -x "$2" ] ;; *) command -v -- "$2" ;; esac ||
    { echo "$2 was not found, or is not a program" >&2; exit 1; }"#;

/// What becomes of the output of a command.
#[derive(Clone, Copy)]
pub(super) enum Stdout {
    Result,
    FollowUps,
}

impl Stdout {
    fn bytes_max(self) -> usize {
        match self {
            Self::Result => RESULT_BYTES_MAX,
            Self::FollowUps => FOLLOW_UP_BYTES_MAX,
        }
    }

    fn too_large(self, bytes: usize) -> String {
        let (what, advice) = match self {
            Self::Result => ("result", "Send its output to a file, to stderr or to /dev/null"),
            Self::FollowUps => ("follow-ups", "Split the task, or store the data elsewhere"),
        };
        format!(
            "the command succeeded, but its {what} cannot be stored: it printed {bytes} bytes, and the limit is \
             {}. {advice}",
            self.bytes_max()
        )
    }
}

/// Raises the open-file limit if it is too low for `parallel` commands, or fails if it can't. macOS defaults to 256.
pub(super) fn ensure_open_files_limit(parallel: u64) -> Result<(), Failure> {
    // Our parent may have left many descriptors open. Only those below the limit use it up.
    let open = open_descriptors();
    let needed = FILES_RESERVED + FILES_PER_COMMAND * parallel;
    let free_below =
        |limit: u64| limit.saturating_sub(open.iter().filter(|number| **number < limit).count() as u64);
    let too_low = || open_files_limit().ok().filter(|limit| free_below(*limit) < needed);

    // Commands inherit the limit, so only raise it when necessary. If that fails, the check below reports it.
    if too_low().is_some() {
        drop(raise_open_files_limit());
    }
    match too_low() {
        None => Ok(()),
        Some(limit) => Err(Failure::Failed(format!(
            "{parallel} commands need {needed} open files, but only {} are available under the limit of {limit}, \
             so no task was leased. Lower --parallel, or raise the hard limit (ulimit -Hn)",
            free_below(limit)
        ))),
    }
}

/// Returns the numbers of our open file descriptors, or none if the system does not list them.
fn open_descriptors() -> Vec<u64> {
    let entries = std::fs::read_dir("/dev/fd").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// State that the running commands share with `consume`.
pub(super) struct Commands {
    command: String,
    stdout: Stdout,
    /// What running commands get when the worker is stopping.
    stop_signal: Option<Signal>,
    guard: Guard,
    /// Set to true to end all running commands.
    cut_short: watch::Sender<bool>,
    /// Whether any command has ended with a code that is not in [`NOT_RUN`], and how many have not.
    has_run: AtomicBool,
    not_run: AtomicU32,
    /// Set if commands cannot be run at all, with the reason.
    broken: watch::Sender<Option<String>>,
}

impl Commands {
    /// Checks the command without running it.
    pub(super) async fn prepare(
        command: &str,
        stdout: Stdout,
        stop_signal: Option<Signal>,
    ) -> Result<Self, Failure> {
        let no_shell = |error| Failure::Failed(format!("cannot run sh: {error}"));
        let mut check = Command::new("sh");
        check.args(["-c", CHECK, "sh", command, program(command)]).stdin(Stdio::null());
        let checked = check.output().await.map_err(no_shell)?;
        if !checked.status.success() {
            let why = String::from_utf8_lossy(&checked.stderr);
            return Err(Failure::Failed(format!(
                "the command cannot be run, so no task was leased: {}",
                why.trim()
            )));
        }
        Ok(Self {
            command: command.to_owned(),
            stdout,
            stop_signal,
            guard: Guard::start().map_err(no_shell)?,
            cut_short: watch::Sender::new(false),
            has_run: AtomicBool::new(false),
            not_run: AtomicU32::new(0),
            broken: watch::Sender::new(None),
        })
    }

    /// Ends the running commands, and gives their tasks back.
    pub(super) fn cut_short(&self) {
        self.cut_short.send_replace(true);
    }

    /// Suspends the commands together with this process whenever it gets SIGTSTP. Returns only if it cannot listen.
    pub(super) async fn follow_suspensions(self: Arc<Self>) {
        let Ok(mut suspensions) = signal(SignalKind::from_raw(Signal::TSTP.as_raw())) else { return };
        while suspensions.recv().await.is_some() {
            self.guard.signal_all(Signal::STOP);
            // We are the main thread, so this returns only after SIGCONT.
            let _ = kill_process(getpid(), Signal::STOP);
            self.guard.signal_all(Signal::CONT);
        }
    }

    /// Waits until it is clear that the command cannot be run for any task.
    pub(super) async fn broken(&self) -> Failure {
        // We hold the other end.
        drop(self.broken.subscribe().wait_for(Option::is_some).await);
        Failure::Failed(self.broken.borrow().clone().unwrap_or_default())
    }

    pub(super) async fn execute(self: Arc<Self>, task: Task) -> Result<Vec<u8>, HandlerError> {
        if self.broken.borrow().is_some() {
            return Err(HandlerError::give_back());
        }
        let mut child = self.spawn(&task).map_err(|error| {
            self.broken.send_replace(Some(format!("cannot run sh, so the task was released: {error}")));
            HandlerError::give_back()
        })?;
        let group = self.guard.watch(&child);
        let (stdin, payload) = (child.stdin.take(), task.payload.clone());
        // A command that does not read its input has not failed.
        let feeding = tokio::spawn(async move {
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(groups::START).await;
                let _ = stdin.write_all(&payload).await;
            }
        });
        let mut streams = Streams::read(&mut child, task.attempt.clone(), self.stdout.bytes_max());
        let (mut warned, mut has_ended_unwarned) = (false, false);
        let ended = async {
            let status = child.wait().await;
            if matches!(self.stdout, Stdout::FollowUps) && status.as_ref().is_ok_and(ExitStatus::success) {
                has_ended_unwarned = task.attempt.stop_reason().is_none();
                streams.stdout_closed().await;
            }
            status
        };
        let status = tokio::select! {
            status = ended => status,
            stop = self.reason_to_end(&task, &group, &mut warned) => {
                output::talk(format_args!("stopping the command for task {}: {stop}", task.id));
                group.signal(Signal::TERM);
                // The shell may end before the programs that it has started. They close its output when they end.
                drop(timeout(END_GRACE, async { tokio::join!(child.wait(), streams.closed()) }).await);
                // Dropping the group kills what is left. Even exit code 0 does not say that the work was done.
                return Err(HandlerError::give_back());
            }
        };
        group.release();
        feeding.abort();
        drop(timeout(OUTPUT_GRACE, streams.closed()).await);
        let status = status.map_err(|error| HandlerError::new(format!("cannot wait for it: {error}")))?;
        // A service manager may send its signal to the command as well as to us, and the command may be faster.
        let is_caused_by_stop = is_terminated(status)
            && timeout(SIGNAL_NOTICE_MAX, task.attempt.stopped()).await == Ok(StopReason::Stopping);
        // An exit code from before the signal says nothing about the background processes that the signal has ended.
        if is_caused_by_stop || (warned && (has_ended_unwarned || !status.success())) {
            return Err(HandlerError::give_back());
        }
        self.judge(&task, status, &streams)
    }

    /// Returns what a command's exit status and output mean for its task.
    fn judge(&self, task: &Task, status: ExitStatus, streams: &Streams) -> Result<Vec<u8>, HandlerError> {
        let trace = streams.last_lines(STACK_TRACE_BYTES_MAX).unwrap_or_default();
        let reason = error_line(&trace)
            .map_or_else(|| how(status), |line| z4_types::cut(line, REASON_BYTES_MAX).to_owned());
        if !status.code().is_some_and(|code| NOT_RUN.contains(&code)) {
            self.has_run.store(true, Relaxed);
        } else if !self.has_run.load(Relaxed) && self.not_run.fetch_add(1, Relaxed) + 1 == NOT_RUN_MAX {
            let why =
                format!("the command cannot be run: it failed for the first {NOT_RUN_MAX} tasks: {reason}");
            self.broken.send_replace(Some(why));
        }
        if !status.success() {
            output::talk(format_args!("task {} failed: {}", task.id, how(status)));
            return Err(HandlerError::new(reason).stack_trace(trace));
        }

        if let Some(said) = streams.last_lines(ATTEMPT_LOG_BYTES_MAX) {
            task.attempt.log(said);
        }
        streams.result().map_err(|bytes| {
            let why = self.stdout.too_large(bytes);
            output::talk_of(
                "warning",
                output::TextTone::Warn,
                format_args!("task {} is dead: {why}", task.id),
            );
            HandlerError::new(why).stack_trace("").for_good()
        })
    }

    fn spawn(&self, task: &Task) -> std::io::Result<Child> {
        // Our own trace is not that of the task.
        TRACE
            .into_iter()
            .fold(&mut Command::new("sh"), Command::env_remove)
            .args(groups::gated(&self.command))
            .envs(fields(task))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
    }

    /// Waits until the command has to end. If the worker stops before that, passes on `--stop-signal` and sets
    /// `warned`.
    async fn reason_to_end(&self, task: &Task, group: &Group<'_>, warned: &mut bool) -> StopReason {
        let revoked = async {
            if let (StopReason::Stopping, Some(signal)) = (task.attempt.stopped().await, self.stop_signal) {
                group.signal(signal);
                *warned = true;
            }
            task.attempt.revoked().await
        };
        let mut cut_short = self.cut_short.subscribe();
        tokio::select! {
            stop = revoked => stop,
            _ = cut_short.wait_for(|cut| *cut) => StopReason::Stopping,
        }
    }
}

/// Returns the program with which a command begins, if that is a plain word or path. Otherwise it is empty.
fn program(command: &str) -> &str {
    let mut words = command.split_whitespace();
    let is_plain = |word: &&str| word.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c));
    let first = words.next().filter(is_plain).unwrap_or_default();
    // `name () { … }` defines a function.
    if words.next().is_some_and(|second| second.starts_with('(')) { "" } else { first }
}

/// Returns the line of stderr that says why a command has failed. It is only one, because reasons are also shown to
/// those who may not read payloads.
fn error_line(stderr: &str) -> Option<&str> {
    // Shells and Python end with the error. Java, Node and Go follow it with their frames.
    let is_frame = |line: &str| line.trim_start().starts_with("at ") || line.starts_with("goroutine ");
    let first_frame = stderr.lines().position(is_frame).filter(|at| *at > 0);
    stderr.lines().take(first_frame.unwrap_or(usize::MAX)).filter(|line| !line.trim().is_empty()).last()
}

/// Returns the environment variables that describe the task to its command, such as `Z4_TASK_ID`.
/// The server must know them too (`FOREIGN_VARIABLES`), or a command could not start one.
fn fields(task: &Task) -> Vec<(String, String)> {
    let mut fields = vec![
        ("ID".to_owned(), task.id.to_string()),
        ("QUEUE".to_owned(), task.queue.to_string()),
        ("TYPE".to_owned(), task.task_type.clone().unwrap_or_default()),
        ("TOKEN".to_owned(), task.token.0.to_string()),
        ("DELIVERIES".to_owned(), task.deliveries.to_string()),
        ("FAILURES".to_owned(), task.failures.to_string()),
        ("LAST_ATTEMPT".to_owned(), task.is_last_attempt.to_string()),
        ("PRIORITY".to_owned(), task.priority.to_string()),
        ("DELIVER_AT".to_owned(), format_time(task.deliver_at)),
        ("CREATED_AT".to_owned(), format_time(task.created_at)),
        ("KEY".to_owned(), task.key.clone().unwrap_or_default()),
        ("GROUP".to_owned(), task.group.clone().unwrap_or_default()),
        ("METADATA".to_owned(), serde_json::to_string(&task.stored_metadata()).unwrap_or_default()),
    ];
    let label = |(key, value): (&String, &String)| {
        (format!("META_{}", key.replace(|c: char| !c.is_ascii_alphanumeric(), "_")), value.clone())
    };
    fields.extend(task.stored_metadata().iter().map(label));
    let named = fields.into_iter().map(|(name, value)| (format!("Z4_TASK_{name}"), value));
    let trace = TRACE.into_iter().zip([task.traceparent(), task.tracestate()]);
    let trace = trace.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
    // A variable cannot have a zero byte. A label that has one is only in METADATA, where it is escaped.
    named.chain(trace).filter(|(_, value)| !value.contains('\0')).collect()
}

/// Returns whether SIGTERM or SIGINT has ended a command. A shell reports a signal as its number plus 128.
fn is_terminated(status: ExitStatus) -> bool {
    let signal = status.signal().or_else(|| Some(status.code()? - 128));
    [Signal::TERM, Signal::INT].iter().any(|stop| signal == Some(stop.as_raw()))
}

fn how(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (_, Some(signal)) => format!("ended by signal {signal}"),
        _ => status.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_one_line_of_stderr() {
        assert_eq!(error_line("secret\nTraceback:\n  File x\nKeyError: 1"), Some("KeyError: 1"));
        assert_eq!(error_line("secret\nError: no\n    at f (a.js:1)\n\nNode.js v20"), Some("Error: no"));
        assert_eq!(error_line("panic: no\n\ngoroutine 1 [running]:\nmain.main()"), Some("panic: no"));
        assert_eq!(error_line(""), None);
    }

    #[tokio::test]
    async fn only_a_command_that_cannot_work_is_refused() {
        let good = [
            "cat",
            "/bin/sh -c :",
            "if :; then :; fi",
            "A=1 $B",
            "f () { :; }; f",
            "cd /; ./later",
            "exit 127",
        ];
        for command in good {
            assert!(Commands::prepare(command, Stdout::Result, None).await.is_ok(), "{command}");
        }
        for command in ["no-such-program x", "./missing.sh", "/etc/passwd", "/tmp", "echo 'open"] {
            assert!(Commands::prepare(command, Stdout::Result, None).await.is_err(), "{command}");
        }
    }
}
