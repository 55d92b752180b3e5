//! Machines and the processes on them.
//!
//! All hosts share one runtime, so the world tracks which process is running: a task belongs to the process that
//! spawned it. Killing a process aborts its threads and cuts it off from the network and the disk. Its remaining tokio
//! tasks may run on, but nothing that they do can be observed.

use std::cell::RefCell;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use z4_env::Clock;
use z4_types::Millis;

use super::trace::{elapsed, wall};

thread_local! {
    pub(super) static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
}

/// A computer with an address and a clock. It outlives its processes.
#[derive(Debug)]
pub struct SimulatedMachine {
    /// Its DNS name, which also appears in the log.
    pub name: String,
    /// Its address.
    pub ip: IpAddr,
    /// Its current faults.
    pub state: watch::Sender<MachineState>,
}

/// How well a machine works. The default is a healthy machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct MachineState {
    /// Extra time for each sync of the log.
    pub sync_delay: Duration,
    /// Whether all disk operations hang.
    pub disk_hangs: bool,
    /// Whether the driver's thread stands still.
    pub driver_hangs: bool,
    /// How far the wall clock is ahead, in milliseconds.
    pub clock_error_ms: i64,
}

/// One run of a program on a machine.
#[derive(Debug)]
pub struct Process {
    /// The machine that it runs on.
    pub machine: Arc<SimulatedMachine>,
    started: Duration,
    is_alive: watch::Sender<bool>,
    threads: Mutex<Vec<AbortHandle>>,
}

/// A future that is polled and dropped inside a process.
struct Inside<'a, T> {
    process: Arc<Process>,
    future: Option<Pin<Box<dyn Future<Output = T> + 'a>>>,
}

impl Process {
    /// Starts a process.
    #[must_use]
    pub fn start(machine: &Arc<SimulatedMachine>) -> Arc<Self> {
        Arc::new(Self {
            machine: Arc::clone(machine),
            started: elapsed(),
            is_alive: watch::Sender::new(true),
            threads: Mutex::default(),
        })
    }

    /// Returns the running process, or `None` in the scenario's own code.
    pub(super) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Returns whether the process has not been killed.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        *self.is_alive.borrow()
    }

    /// Runs `work` as a part of this process.
    pub fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(Arc::clone(self)));
        let output = work();
        CURRENT.set(outer);
        output
    }

    /// Runs `future` as a part of this process. Returns `None` if the process is killed first.
    pub async fn run<T>(self: &Arc<Self>, future: Pin<Box<dyn Future<Output = T> + '_>>) -> Option<T> {
        let mut is_alive = self.is_alive.subscribe();
        tokio::select! {
            biased;
            _ = is_alive.wait_for(|is_alive| !is_alive) => None,
            output = Inside { process: Arc::clone(self), future: Some(future) } => Some(output),
        }
    }

    pub(super) fn add_thread(&self, thread: AbortHandle) {
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
    }

    /// Ends the threads. [`Network::kill`](super::Network::kill) calls this, and also closes the sockets.
    pub(super) fn end(&self) {
        self.is_alive.send_replace(false);
        self.threads.lock().iter().for_each(AbortHandle::abort);
    }
}

impl Clock for Process {
    fn wall(&self) -> Millis {
        Millis(wall().0.saturating_add_signed(self.machine.state.borrow().clock_error_ms))
    }

    fn monotonic_ns(&self) -> u64 {
        elapsed().saturating_sub(self.started).as_nanos() as u64
    }
}

impl<T> Future for Inside<'_, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Self { process, future } = self.get_mut();
        process.enter(|| future.as_mut().expect("is taken only when dropped").as_mut().poll(cx))
    }
}

impl<T> Drop for Inside<'_, T> {
    fn drop(&mut self) {
        // Destructors spawn tasks too, which must not escape from a dead process.
        self.process.enter(|| self.future = None);
    }
}
