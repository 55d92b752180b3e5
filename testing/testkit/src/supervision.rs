//! What plain `cargo test` lacks for tests with real hosts: a time limit, and a way to run a test alone.
//!
//! `cargo test` runs each test on its own thread, in one process. A test is supervised from its first call to this
//! module until that thread ends. So a fixture can make the call, and the test does not have to keep a guard.
//!
//! # Caveats
//! - A thread cannot be killed, so a hung test ends the whole test program. Its child processes keep running.
//! - Tests that never call this module may run beside an exclusive test.

use std::any::Any;
use std::cell::OnceCell;
use std::io::Write as _;
use std::sync::RwLock;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A test that runs for this long hangs. It is several times [`crate::TIMEOUT`], whose failures are more informative.
const TEST_DURATION_MAX: Duration = Duration::from_secs(600);
/// The open file limit that the tests of one process need together. Some macOS versions allow no more.
const OPEN_FILES_MIN: u64 = 10_240;

/// Ordinary tests hold the read lock, and an exclusive test holds the write lock.
static RUNNING_TESTS: RwLock<()> = RwLock::new(());

thread_local! {
    static CURRENT_TEST: OnceCell<SupervisedTest> = const { OnceCell::new() };
}

struct SupervisedTest {
    /// A guard of [`RUNNING_TESTS`].
    _guard: Box<dyn Any>,
    /// Dropping this stops the watchdog.
    _watchdog: Sender<()>,
}

/// Waits until no exclusive test is running, then starts the calling test's time limit and raises the open file limit.
///
/// Call it on the test's own thread. Further calls do nothing.
pub fn begin_test() {
    CURRENT_TEST.with(|test| {
        test.get_or_init(|| SupervisedTest::new(Box::new(RUNNING_TESTS.read())));
    });
}

/// Does the same as [`begin_test`], but runs the test alone. Use it if a test's load would starve other tests' hosts,
/// or if the test changes process-wide state.
///
/// # Panics
/// Panics if the test has already begun. Call it before any fixture.
pub fn begin_exclusive_test() {
    CURRENT_TEST.with(|test| {
        assert!(test.get().is_none(), "call begin_exclusive_test before any fixture");
        test.get_or_init(|| SupervisedTest::new(Box::new(RUNNING_TESTS.write())));
    });
}

impl SupervisedTest {
    fn new(guard: Box<dyn Any>) -> Self {
        raise_open_file_limit();
        Self { _guard: guard, _watchdog: start_watchdog() }
    }
}

fn start_watchdog() -> Sender<()> {
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let (running, ended) = channel();
    std::thread::spawn(move || {
        if ended.recv_timeout(TEST_DURATION_MAX) == Err(RecvTimeoutError::Timeout) {
            // The test harness would capture `eprintln!`, and never show it.
            drop(writeln!(std::io::stderr(), "test {name} did not finish within {TEST_DURATION_MAX:?}"));
            std::process::exit(1);
        }
    });
    running
}

fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(OPEN_FILES_MIN);
    if limit.current.is_some_and(|current| current < wanted) {
        // Most tests also pass with the old limit, and the others report that they have too many open files.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exclusive_test_keeps_others_out_until_it_ends_even_by_a_panic() {
        let exclusive = std::thread::spawn(|| {
            begin_exclusive_test();
            begin_test();
            std::panic::panic_any(RUNNING_TESTS.try_read().is_err());
        });
        let kept_others_out = exclusive.join().expect_err("it panics");
        assert_eq!(kept_others_out.downcast_ref(), Some(&true));

        begin_test();
        assert!(RUNNING_TESTS.try_write().is_err());
    }
}
