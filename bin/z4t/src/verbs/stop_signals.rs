//! Reasons to end for commands that run for a long time: a signal, a time limit, or a reader that has gone away.
//!
//! A program that reads our output may end at any time (`… | head -1`), and nobody has seen what is in the pipe then.
//! The kernel knows both: `poll` reports a closed pipe, and [`is_pipe_drained`] reports an empty one.

use std::fs::File;
use std::io::{Read as _, Write as _, stdout};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::event::{Nsecs, PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, open};
use rustix::io::ioctl_fionread;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};
use z4_env::platform::{is_pipe_drained, wait_for_pipe_drain};

use crate::failure::Failure;

/// A host that went away is tried again for this long, or for `--timeout` if that is longer. A restart takes less time.
const RETRY_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// Wrappers such as `timeout` forward signals, so one signal can reach us twice. We ignore repeats within this time.
const SIGNAL_ECHO_MAX: Duration = Duration::from_millis(500);
/// While there is nothing to print, we check this often whether somebody still reads our output.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long we wait at a time for a line to be read.
const LINE_WAIT_MS: u16 = 20;
const LINE_WAIT_NANOS: Nsecs = LINE_WAIT_MS as Nsecs * 1_000_000;
/// If the kernel cannot wake us for that, we sleep: first this long, and then twice as long each time.
const FIRST_SLEEP_NANOS: Nsecs = 20_000;

/// Returns how long to try to reconnect to a host that has answered before.
pub(super) fn retry_timeout(timeout: Duration) -> Duration {
    timeout.max(RETRY_TIMEOUT_MIN)
}

/// Waits until nobody reads our output any more.
pub(super) async fn reader_gone() {
    while !is_gone() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits a moment for the reader to read the last line, and returns whether it has.
///
/// # Errors
/// [`Failure::Closed`] if the reader went away without reading it.
pub(super) fn has_read_line() -> Result<bool, Failure> {
    static PIPE: LazyLock<bool> = LazyLock::new(is_pipe);
    if !*PIPE {
        return if is_gone() { Err(Failure::Closed) } else { Ok(true) };
    }
    let is_read = || is_pipe_drained(stdout().as_fd());
    if is_read() {
        return Ok(true);
    }

    if wait_for_pipe_drain(stdout().as_fd(), LINE_WAIT_MS).is_err() {
        let mut sleep_nanos = FIRST_SLEEP_NANOS;
        while sleep_nanos < LINE_WAIT_NANOS && !is_gone() {
            poll_output(PollFlags::empty(), sleep_nanos);
            if is_read() {
                return Ok(true);
            }
            sleep_nanos *= 2;
        }
    }
    // In this order, because a reader may take the line and then go.
    let has_gone = is_gone();
    match is_read() {
        false if has_gone => Err(Failure::Closed),
        is_read => Ok(is_read),
    }
}

/// Removes `line` from our output pipe if the pipe holds exactly that line, and returns whether it has.
///
/// Only Linux lets a writer open its pipe for reading.
pub(super) fn take_back_line(line: &str) -> bool {
    let length = line.len() + 1;
    if !is_pipe() || ioctl_fionread(stdout()) != Ok(length as u64) {
        return false;
    }
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let Ok(mut pipe) = open("/proc/self/fd/1", flags, Mode::empty()).map(File::from) else { return false };

    let mut taken = vec![0; length];
    let count = pipe.read(&mut taken).unwrap_or(0);
    let is_whole = taken[..count].strip_suffix(b"\n") == Some(line.as_bytes());
    if !is_whole {
        // The reader has just begun the line, or the pipe has another writer.
        drop(pipe.write_all(&taken[..count]));
    }
    is_whole
}

/// Returns whether the reader of our output has gone away.
fn is_gone() -> bool {
    // macOS reports a hang-up only to those who ask for some event.
    poll_output(PollFlags::OUT, 0).intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Returns whether our output takes a short line without making us wait.
pub(super) fn has_room() -> bool {
    poll_output(PollFlags::OUT, 0).contains(PollFlags::OUT)
}

/// Waits for `events` or an error on our output, and returns what has happened.
fn poll_output(events: PollFlags, timeout_nanos: Nsecs) -> PollFlags {
    let out = stdout();
    let mut asked = [PollFd::new(&out, events)];
    // If this fails, the next write will tell.
    let polled = poll(&mut asked, Some(&Timespec { tv_sec: 0, tv_nsec: timeout_nanos }));
    if polled.is_ok() { asked[0].revents() } else { PollFlags::empty() }
}

fn is_pipe() -> bool {
    let file = stdout().as_fd().try_clone_to_owned().map(File::from);
    file.and_then(|file| file.metadata()).is_ok_and(|about| about.file_type().is_fifo())
}

pub(super) async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Listens for Ctrl-C and SIGTERM from the start, so that none is missed while a line is printed.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    heard: u32,
    heard_at: Option<Instant>,
}

impl Signals {
    pub(super) fn listen() -> Result<Self, Failure> {
        let listen = || {
            Ok(Self {
                interrupt: signal(SignalKind::interrupt())?,
                terminate: signal(SignalKind::terminate())?,
                heard: 0,
                heard_at: None,
            })
        };
        listen()
            .map_err(|error: std::io::Error| Failure::Failed(format!("cannot listen for signals: {error}")))
    }

    /// Waits for the first signal; returns at once if it has come already.
    pub(super) async fn stop(&mut self) {
        self.hear(1).await;
    }

    /// Waits for a second signal.
    pub(super) async fn stop_again(&mut self) {
        self.hear(2).await;
    }

    async fn hear(&mut self, times: u32) {
        while self.heard < times {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => {}
            }
            self.count_signal(Instant::now());
        }
    }

    fn count_signal(&mut self, now: Instant) {
        if self.heard_at.is_none_or(|at| at + SIGNAL_ECHO_MAX <= now) {
            (self.heard, self.heard_at) = (self.heard + 1, Some(now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_echo_of_a_signal_is_not_a_second_signal() {
        let mut signals = Signals::listen().expect("listens");
        let first = Instant::now();
        signals.count_signal(first);
        signals.count_signal(first + SIGNAL_ECHO_MAX / 2);
        assert_eq!(signals.heard, 1);

        signals.count_signal(first + SIGNAL_ECHO_MAX);
        assert_eq!(signals.heard, 2);
    }
}
