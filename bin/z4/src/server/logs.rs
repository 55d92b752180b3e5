//! The program's log: JSON lines at info level, or readable text at debug level. It goes to stderr, as stdout is for
//! data. All of it passes through `log_queue.rs`, including panics, so no thread of the host waits for stderr.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, stderr};
use std::sync::LazyLock;
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use super::log_queue::{Counts, LogQueue};

/// Limits libraries that log too much at debug level.
const DEBUG_FILTER: &str = "debug,h2=info,hyper=info,hyper_util=info,tower=info,tonic=info";
/// How long a process that ends waits for its last lines to be written.
const FLUSH_MAX: Duration = Duration::from_secs(1);

static QUEUE: LazyLock<LogQueue> = LazyLock::new(LogQueue::default);

/// Starts logging for the whole process.
pub(crate) fn start(debug: bool) -> io::Result<()> {
    let builder = tracing_subscriber::fmt().with_writer(|| &*QUEUE).log_internal_errors(false);
    if debug {
        builder.with_env_filter(EnvFilter::new(DEBUG_FILTER)).init();
    } else {
        builder
            .json()
            .flatten_event(true)
            .with_current_span(false)
            .with_env_filter(EnvFilter::new("info"))
            .init();
    }
    start_writer()
}

/// Starts logging only warnings and errors, as readable text.
pub(crate) fn start_quietly() -> io::Result<()> {
    let builder = tracing_subscriber::fmt().with_writer(|| &*QUEUE).log_internal_errors(false);
    builder.with_env_filter(EnvFilter::new("warn")).init();
    start_writer()
}

/// Writes a line of plain text, like `eprintln!`.
pub(super) fn say(text: &str) {
    QUEUE.push(format!("{text}\n").into_bytes());
}

/// Waits a moment for the lines that are not written yet. Call it before the process ends.
pub(super) fn flush() {
    QUEUE.drain(FLUSH_MAX);
}

pub(super) fn counts() -> Counts {
    QUEUE.counts()
}

fn start_writer() -> io::Result<()> {
    std::thread::Builder::new().name("z4-stderr".into()).spawn(|| {
        loop {
            QUEUE.write_next(&mut stderr());
        }
    })?;

    // With the usual hook, a driver that panics would hang instead of ending the host.
    std::panic::set_hook(Box::new(|panic| {
        if let Some(location) = panic.location() {
            z4_types::CaughtFault::note_location(location);
        }
        say(&format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            say(&backtrace.to_string());
        }
        flush();
    }));
    Ok(())
}
