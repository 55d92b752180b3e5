//! Reasons to end for commands that run for a long time: a signal, a time limit, or a reader that has gone away.
//!
//! A program that reads our output may end at any time (`… | head -1`), and nobody has seen what is in the pipe then.
//! The kernel knows both: `poll` tells that nobody reads any more, and FIONREAD how many bytes are unread.

use std::fs::File;
use std::io::stdout;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::ioctl_fionread;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;

/// A host that went away is tried again for this long, or for `--timeout` if that is longer. A restart takes less time.
const RETRY_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// While there is nothing to print, we check this often whether somebody still reads our output.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After printing a line, we check this many times in a row whether it was read. Each check takes some microseconds.
const LINE_GLANCES: u32 = 100;
/// If the line was not read at once, we check again at this interval, 20 ms in total. If it takes longer, the
/// reader is only busy.
const LINE_LOOK: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000 };
const LINE_LOOKS_MAX: u32 = 200;

/// Returns how long to try to reconnect to a host that has answered before.
pub(super) fn retry_timeout(timeout: Duration) -> Duration {
    timeout.max(RETRY_TIMEOUT_MIN)
}

/// Waits until nobody reads our output any more.
pub(super) async fn reader_gone() {
    while !is_gone(Timespec::default()) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits a moment for the reader to read the last line. Returns false if it went away without reading it.
pub(super) fn has_read_line() -> bool {
    static PIPE: LazyLock<bool> = LazyLock::new(is_pipe);
    if !*PIPE {
        return !is_gone(Timespec::default());
    }
    let is_read = || ioctl_fionread(stdout()).is_ok_and(|unread| unread == 0);
    // Most readers are quicker than a sleep.
    for _ in 0..LINE_GLANCES {
        if is_read() {
            return true;
        }
        std::thread::yield_now();
    }
    for _ in 0..LINE_LOOKS_MAX {
        // In this order, because a reader may take the line and then go.
        let gone = is_gone(LINE_LOOK);
        if is_read() {
            return true;
        }
        if gone {
            return false;
        }
    }
    true
}

/// Returns whether nobody reads our output any more. Waits up to `wait` for that to happen.
fn is_gone(wait: Timespec) -> bool {
    let out = stdout();
    let mut asked = [PollFd::new(&out, PollFlags::empty())];
    // If this fails, the next write will tell.
    poll(&mut asked, Some(&wait)).is_ok() && asked[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Returns whether our output takes a short line without making us wait.
pub(super) fn has_room() -> bool {
    let out = stdout();
    let mut asked = [PollFd::new(&out, PollFlags::OUT)];
    poll(&mut asked, Some(&Timespec::default())).is_ok() && asked[0].revents().contains(PollFlags::OUT)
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
}

impl Signals {
    pub(super) fn listen() -> Result<Self, Failure> {
        let listen = || {
            Ok(Self {
                interrupt: signal(SignalKind::interrupt())?,
                terminate: signal(SignalKind::terminate())?,
                heard: 0,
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
            self.heard += 1;
        }
    }
}
