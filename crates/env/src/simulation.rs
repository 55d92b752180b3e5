//! The hook through which the server simulation replaces threads and random numbers.
//!
//! A host gets its disk and its clock from its configuration. Threads and entropy are needed in too many places to be
//! passed around, so a [`Simulator`] is installed for the current thread instead.
//!
//! # Invariants
//! - Without debug assertions, [`current`] is the constant `None`. A shipped program therefore contains no code that
//!   could return seeded random numbers.
//!
//! # Not here
//! - The simulator itself: `z4-server-sim`. The network's hook: `z4_net::simulation`.
//!
//! Sources: ADR-0075.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Simulator>>> = const { RefCell::new(None) };
}

/// A future that runs in simulated time.
pub type SimulatedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The kinds of work that block a real thread. The simulator decides how long they take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockingWork {
    /// One iteration of the driver's loop.
    DriverPass,
    /// Writing and syncing one batch of the log.
    LogSync,
    /// Anything on another thread, such as a checkpoint or a scan.
    Background,
}

/// Runs all threads of all hosts as tasks on one thread, in an order that depends only on a seed.
pub trait Simulator: Send + Sync {
    /// Starts a task in place of a thread of the current host.
    fn spawn(&self, task: SimulatedTask);
    /// Waits for `duration` of simulated time.
    fn sleep(&self, duration: Duration) -> SimulatedTask;
    /// Waits for as long as `work` takes on the current host.
    fn delay(&self, work: BlockingWork) -> SimulatedTask;
    /// Returns 64 seeded random bits.
    fn random(&self) -> u64;
}

/// Installs or removes the simulator of the current thread. Clippy forbids this outside the simulator.
///
/// # Panics
/// Panics in a build without debug assertions.
pub fn install(simulator: Option<Arc<dyn Simulator>>) {
    let is_expected = simulator.is_some();
    CURRENT.set(simulator);
    assert_eq!(is_active(), is_expected, "simulations need debug assertions; build with `--profile sim`");
}

/// Returns the simulator of the current thread, if there is one.
#[inline]
#[must_use]
pub fn current() -> Option<Arc<dyn Simulator>> {
    if !cfg!(debug_assertions) {
        return None;
    }
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Returns whether the current thread runs a simulation.
#[inline]
#[must_use]
pub fn is_active() -> bool {
    current().is_some()
}

/// In a simulation, lets the time pass that `work` would take. Otherwise returns immediately.
#[inline]
pub async fn delay(work: BlockingWork) {
    if let Some(simulator) = current() {
        simulator.delay(work).await;
    }
}

/// In a simulation, returns seeded bytes to use instead of the system's random numbers.
#[inline]
#[must_use]
pub fn seeded_bytes<const BYTES: usize>() -> Option<[u8; BYTES]> {
    current().map(|simulator| std::array::from_fn(|_| simulator.random() as u8))
}
