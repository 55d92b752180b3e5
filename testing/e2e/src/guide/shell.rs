//! The shell that runs the examples of a page, in a terminal of 80 columns, so that they print what a person would see.
//!
//! All examples share one shell, so that a variable set by one can be used by the next. Their stdin is empty, except if
//! the page shows an answer to a question, as in `Cancel 3 tasks? [y/N] y`: then stdin is the terminal, and the answer
//! is typed when the question appears.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::pty::{grantpt, ptsname, unlockpt};
use rustix::termios::{OptionalActions, OutputModes, Winsize, tcgetattr, tcsetattr, tcsetwinsize};

/// The shell prints this text after each command, followed by the exit code, so that we know when the command has
/// ended. No program prints this text by itself.
const MARK: &[u8] = b"\x01exit code ";
/// When a program asks the user a question, the question ends with this text.
pub(super) const QUESTION: &str = "[y/N] ";
/// How long a command may run. After that we assume that it hangs. Some move hundreds of buckets, one by one.
const TIMEOUT: Duration = Duration::from_secs(180);
const SIZE: Winsize = Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };

/// A running shell, to which we send commands like a user at a terminal.
pub(super) struct Shell {
    process: Child,
    commands: ChildStdin,
    /// Our end of the terminal: we write what the user types, and read what is shown.
    terminal: File,
    timeout: Duration,
}

impl Shell {
    /// Starts a shell in the folder `work`. The shell looks for programs in the folder `programs` first.
    ///
    /// # Errors
    /// If `sh` cannot be started, or the system has no pseudo-terminals.
    pub(super) fn start(programs: &Path, target: &str, work: &Path) -> Result<Self> {
        let (terminal, screen) = terminal().context("cannot open a pseudo-terminal")?;
        let path = std::env::var("PATH").unwrap_or_default();
        let mut process = z4_testkit::isolate(&mut Command::new("sh"))
            .env("XDG_CONFIG_HOME", work.join(".config"))
            .env("XDG_STATE_HOME", work.join(".local/state"))
            .env("PATH", format!("{}:{path}", programs.display()))
            .env("Z4_TARGET", target)
            // curl would send even loopback requests to the developer's HTTP proxy.
            .env("no_proxy", "*")
            .env("NO_COLOR", "1")
            .env("TERM", "xterm")
            .env("USER", "ann")
            .current_dir(work)
            .stdin(Stdio::piped())
            .stdout(screen.try_clone()?)
            .stderr(screen)
            .process_group(0)
            .spawn()
            .context("cannot run sh")?;
        let commands = process.stdin.take().context("the shell has no stdin")?;
        Ok(Self { process, commands, terminal, timeout: TIMEOUT })
    }

    /// Runs a command, and returns what is on the screen at the end. If the command asks questions, types
    /// `answers`. If the command fails, a line with its exit code follows.
    ///
    /// # Errors
    /// If the shell ends, or the command does not.
    pub(super) fn run(&mut self, command: &str, answers: &[&str]) -> Result<String> {
        // The command must not read the next commands, which the shell reads from its own stdin.
        let input = if answers.is_empty() { "</dev/null" } else { "<&1" };
        writeln!(self.commands, "{{ {command}\n}} {input}; printf '\\001exit code %s\\n' $?")?;
        self.commands.flush()?;
        let (mut printed, mut answers, mut answered) = (Vec::new(), answers.iter(), 0);
        let mut part = [0; 4096];
        let begin = Instant::now();
        loop {
            if !self.has_output(self.timeout.saturating_sub(begin.elapsed()))? {
                bail!("`{command}` does not end; it has printed:\n{}", screen(&printed));
            }
            // Reading fails when no process has the other end open any more.
            let count = self.terminal.read(&mut part).unwrap_or(0);
            if count == 0 {
                bail!("the shell ended while it ran `{command}`; it had printed:\n{}", screen(&printed));
            }
            printed.extend_from_slice(&part[..count]);
            if let Some((text, code)) = ended(&printed) {
                let mut text = screen(text);
                if !text.is_empty() && !text.ends_with('\n') {
                    text.push('\n');
                }
                return Ok(if code == "0" { text } else { text + &format!("(exit code {code})\n") });
            }
            if printed[answered..].ends_with(QUESTION.as_bytes())
                && let Some(answer) = answers.next()
            {
                answered = printed.len();
                writeln!(self.terminal, "{answer}")?;
            }
        }
    }
}

impl Shell {
    /// Waits until the shell has printed something. Returns false if that takes longer than `wait`.
    fn has_output(&self, wait: Duration) -> Result<bool> {
        let wait = Timespec { tv_sec: wait.as_secs().cast_signed(), tv_nsec: wait.subsec_nanos().into() };
        Ok(poll(&mut [PollFd::new(&self.terminal, PollFlags::IN)], Some(&wait))? > 0)
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The whole group, because examples may have started programs in the background.
        if let Some(group) = Pid::from_raw(self.process.id().cast_signed()) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.process.wait();
    }
}

/// Opens a pseudo-terminal. Returns the end that we use, and the end for the shell.
fn terminal() -> Result<(File, File)> {
    // The shells of other pages must not inherit it, or we would not notice when ours ends.
    // `openpt` has no flag for that on macOS.
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let ours = open("/dev/ptmx", flags, Mode::empty())?;
    grantpt(&ours)?;
    unlockpt(&ours)?;
    let name = ptsname(&ours, Vec::new())?;
    let screen = open(OsStr::from_bytes(name.as_bytes()), flags, Mode::empty())?;
    let mut modes = tcgetattr(&screen)?;
    // Without this the terminal would put a carriage return before each newline.
    modes.output_modes.remove(OutputModes::OPOST);
    tcsetattr(&screen, OptionalActions::Now, &modes)?;
    tcsetwinsize(&screen, SIZE)?;
    Ok((ours.into(), screen.into()))
}

/// Looks for the end of a command in what the shell has printed. Returns the output of the command and its exit
/// code, or `None` if the command is still running.
fn ended(printed: &[u8]) -> Option<(&[u8], String)> {
    let at = printed.windows(MARK.len()).position(|part| part == MARK)?;
    let rest = &printed[at + MARK.len()..];
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    Some((&printed[..at], String::from_utf8_lossy(&rest[..end]).into_owned()))
}

/// Returns what a user would see on the screen at the end: without lines that were cleared, and without colours.
fn screen(printed: &[u8]) -> String {
    let text = String::from_utf8_lossy(printed);
    let mut shown = String::new();
    let mut parts = text.split("\x1b[");
    shown.push_str(parts.next().unwrap_or_default());
    for part in parts {
        let end = part.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(part.len());
        match part[..part.len().min(end + 1)].as_ref() {
            // An example must say so if it erases the reader's earlier commands.
            "2J" => shown = "(the screen is cleared)\n".to_owned(),
            "2K" => shown.truncate(shown.rfind('\n').map_or(0, |at| at + 1)),
            _ => {}
        }
        shown.push_str(part.get(end + 1..).unwrap_or_default());
    }
    shown.replace('\r', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_kept_between_commands_and_stdin_is_empty() {
        let folder = std::env::temp_dir();
        let mut shell = Shell::start(&folder, "nowhere", &folder).expect("a shell");
        assert_eq!(shell.run("x=$(printf 'a b')", &[]).expect("ran"), "");
        assert_eq!(shell.run("printf \"$x\"; echo >&2; (exit 3)", &[]).expect("ran"), "a b\n(exit code 3)\n");
        assert_eq!(shell.run("cat; printf \"$Z4_TARGET\"", &[]).expect("ran"), "nowhere\n");
        assert!(shell.run("exit 1", &[]).is_err());
    }

    #[test]
    fn commands_see_a_terminal_and_questions_are_answered() {
        let folder = std::env::temp_dir();
        let mut shell = Shell::start(&folder, "nowhere", &folder).expect("a shell");
        assert_eq!(
            shell.run("test -t 1 && test -t 2 && ! test -t 0 && echo yes", &[]).expect("ran"),
            "yes\n"
        );
        let ask = "printf 'Sure? [y/N] '; read x; printf 'And now? [y/N] '; read y; echo $x$y";
        let printed = shell.run(ask, &["y", "no"]).expect("ran");
        assert_eq!(printed, "Sure? [y/N] y\nAnd now? [y/N] no\nyno\n");
    }

    #[test]
    fn a_command_that_hangs_is_an_error() {
        let folder = std::env::temp_dir();
        let mut shell = Shell::start(&folder, "nowhere", &folder).expect("a shell");
        shell.timeout = Duration::from_millis(50);
        let error = shell.run("echo begun; while :; do :; done", &[]).expect_err("it never ends");
        assert!(error.to_string().contains("does not end"), "{error}");
    }

    #[test]
    fn a_screen_shows_what_was_not_cleared() {
        assert_eq!(screen(b"a\nb 10%\r\x1b[2Kb 20%\r\x1b[2Kdone\n"), "a\ndone\n");
        assert_eq!(
            screen(b"old\n\x1b[H\x1b[2Jnew \x1b[31mred\x1b[0m\n"),
            "(the screen is cleared)\nnew red\n"
        );
    }
}
