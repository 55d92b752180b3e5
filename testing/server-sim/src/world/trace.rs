//! What a run records: a digest of everything that has happened, counters, and its first failure.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_types::Millis;

/// The wall time at which every run begins: 2027-01-15.
const EPOCH: Millis = Millis(1_800_000_000_000);
/// So many polls without time passing mean that some task spins.
const POLLS_PER_INSTANT_MAX: u64 = 500_000;

thread_local! {
    pub(super) static TRACE: RefCell<Trace> = RefCell::default();
}

#[derive(Default)]
pub(super) struct Trace {
    pub(super) started: Option<Instant>,
    pub(super) digest: u64,
    pub(super) counters: BTreeMap<&'static str, u64>,
    pub(super) failure: Option<String>,
    failure_waiter: Option<Waker>,
    last_poll: Duration,
    polls_at_instant: u64,
}

/// Returns the simulated time since the start of the run.
#[must_use]
pub fn elapsed() -> Duration {
    TRACE.with_borrow(|trace| trace.started).map(|started| started.elapsed()).unwrap_or_default()
}

/// Returns the true wall time. A machine's clock may differ.
#[must_use]
pub fn wall() -> Millis {
    Millis(EPOCH.0 + elapsed().as_millis() as u64)
}

/// Adds an event to the log and to the digest.
pub fn note(event: impl Display) {
    let event = event.to_string();
    tracing::info!(target: "sim", "{event}");
    TRACE.with_borrow_mut(|trace| trace.digest = xxh3_64_with_seed(event.as_bytes(), trace.digest));
}

/// Adds to a counter. A long run fails if a counter that was mentioned stays at zero.
pub fn count(name: &'static str, amount: u64) {
    TRACE.with_borrow_mut(|trace| *trace.counters.entry(name).or_default() += amount);
}

/// Adds one poll of a task to the digest. Two runs with equal digests have thus had the same schedule.
pub(super) fn record_poll(task_number: u64) {
    let now = elapsed();
    let polls = TRACE.with_borrow_mut(|trace| {
        let event = (now.as_nanos() << 64) | u128::from(task_number);
        trace.digest = xxh3_64_with_seed(&event.to_le_bytes(), trace.digest);
        if std::mem::replace(&mut trace.last_poll, now) != now {
            trace.polls_at_instant = 0;
        }
        trace.polls_at_instant += 1;
        trace.polls_at_instant
    });
    if polls == POLLS_PER_INSTANT_MAX {
        fail("a task spins without waiting for anything");
    }
}

/// Ends the run with a failure, unless it has failed already.
pub(super) fn fail(why: &str) {
    let failure = format!("at {:.3} s: {why}", elapsed().as_secs_f64());
    let waiter = TRACE.with_borrow_mut(|trace| {
        trace.failure.get_or_insert(failure);
        trace.failure_waiter.take()
    });
    if let Some(waiter) = waiter {
        waiter.wake();
    }
}

pub(super) fn poll_failure(cx: &mut Context<'_>) -> Poll<()> {
    TRACE.with_borrow_mut(|trace| {
        trace.failure_waiter = Some(cx.waker().clone());
        if trace.failure.is_some() { Poll::Ready(()) } else { Poll::Pending }
    })
}
