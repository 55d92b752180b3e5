//! Failpoints: places halfway through an operation where a test can inject a failed check or a panic.
//!
//! They do nothing until they are armed. An armed failpoint fires if its subject, such as a queue name or a key,
//! contains `failpoint.SITE.check` or `failpoint.SITE.panic`. So it behaves like a real bug: it depends only on the
//! data, and fires on every armed replica and at every replay.
//!
//! # Not here
//! - Bugs that give wrong results, with which the simulator is tested: `PlantedBug` in `z4-types`.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use z4_types::ReplicaFault;

static IS_PROCESS_ARMED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static IS_THREAD_ARMED: Cell<bool> = const { Cell::new(false) };
}

/// Arms the failpoints of the whole process.
pub fn arm_process() {
    IS_PROCESS_ARMED.store(true, Relaxed);
}

/// Arms or disarms the failpoints of this thread, for tests that run several replicas on it.
pub fn arm_thread(is_armed: bool) {
    IS_THREAD_ARMED.set(is_armed);
}

/// Marks a failpoint.
///
/// # Errors
/// If it fires as a failed check.
///
/// # Panics
/// If it fires as a panic.
#[inline]
#[track_caller]
pub fn reach<'s>(site: &str, subject: impl FnOnce() -> &'s [u8]) -> Result<(), ReplicaFault> {
    if IS_PROCESS_ARMED.load(Relaxed) || IS_THREAD_ARMED.get() { fire(site, subject()) } else { Ok(()) }
}

#[cold]
#[track_caller]
fn fire(site: &str, subject: &[u8]) -> Result<(), ReplicaFault> {
    // The messages quote the subject, as real ones may, so that tests can look for it in bug reports.
    let subject = String::from_utf8_lossy(subject);
    assert!(!subject.contains(&format!("failpoint.{site}.panic")), "injected by {subject:?}");
    if subject.contains(&format!("failpoint.{site}.check")) {
        return Err(ReplicaFault::corrupt(format!("injected by {subject:?}")));
    }
    Ok(())
}
