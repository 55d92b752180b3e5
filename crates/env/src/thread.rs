//! Threads and channels that become tasks in a simulation.
//!
//! A thread's body is written as a future that awaits only this module and [`simulation::delay`]. On a real thread,
//! these waits *block*, so the future finishes in its first poll and needs no runtime. In a simulation, they suspend
//! the task instead. The simulation therefore runs the loops that we ship, rather than copies of them.
//!
//! ```
//! use z4_env::thread::{channel, spawn};
//!
//! let (jobs, mut queue) = channel();
//! let thread = spawn("doubler", async move { queue.recv().await.map(|job: u32| 2 * job) })?;
//! jobs.send(21);
//! assert_eq!(thread.join(), Some(Some(42)));
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! # Caveats
//! - Never await these functions on a tokio worker, because they would block it.
//!
//! Sources: ADR-0075.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use crate::simulation;

/// A thread that was started by [`spawn`].
#[derive(Debug)]
pub struct JoinHandle<T>(Option<std::thread::JoinHandle<T>>);

/// The sending half of a [`channel`]. Dropping it closes the channel.
#[derive(Debug)]
pub struct Sender<T> {
    messages: mpsc::Sender<T>,
    receiver: Arc<TaskParker>,
}

/// The receiving half of a [`channel`].
#[derive(Debug)]
pub struct Receiver<T> {
    messages: mpsc::Receiver<T>,
    parker: Arc<TaskParker>,
}

/// Suspends and wakes a simulated thread, as `park` and `unpark` do with a real one.
#[derive(Debug, Default)]
pub struct TaskParker(Mutex<Option<Waker>>);

/// Runs `body` on a new thread.
///
/// # Errors
/// If the system cannot start a thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    body: impl Future<Output = T> + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    if let Some(simulator) = simulation::current() {
        simulator.spawn(Box::pin(async { drop(body.await) }));
        return Ok(JoinHandle(None));
    }
    let thread = std::thread::Builder::new().name(name.into()).spawn(|| block_on(body))?;
    Ok(JoinHandle(Some(thread)))
}

/// Runs `body` on the current, real thread.
///
/// # Panics
/// Panics if `body` suspends instead of blocking.
pub fn block_on<T>(body: impl Future<Output = T>) -> T {
    match pin!(body).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => {
            panic!("a thread's body may only await z4_env::thread, and a simulation may not block")
        }
    }
}

/// Pauses the thread for about `duration`.
pub async fn pause(duration: Duration) {
    match simulation::current() {
        Some(simulator) => simulator.sleep(duration).await,
        None => std::thread::park_timeout(duration),
    }
}

/// Creates an unbounded channel from one thread to another.
#[must_use]
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    let parker = Arc::<TaskParker>::default();
    (Sender { messages: sender, receiver: Arc::clone(&parker) }, Receiver { messages: receiver, parker })
}

impl<T> JoinHandle<T> {
    /// Waits for the thread, and returns its result unless it has panicked. A simulation cannot block, so there this
    /// returns `None` immediately, and the task runs on.
    pub fn join(self) -> Option<T> {
        self.0?.join().ok()
    }
}

impl<T> Sender<T> {
    /// Queues a message, or drops it if the receiver is gone.
    pub fn send(&self, message: T) {
        drop(self.messages.send(message));
        self.receiver.unpark();
    }

    /// Returns whether the receiver still exists.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        Arc::strong_count(&self.receiver) > 1
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.receiver.unpark();
    }
}

impl<T> Receiver<T> {
    /// Waits for the next message. Returns `None` once the channel is closed and empty.
    pub async fn recv(&mut self) -> Option<T> {
        self.recv_timeout(Duration::MAX).await.ok()
    }

    /// Waits up to `timeout` for the next message.
    ///
    /// # Errors
    /// If the time is up, or the channel is closed and empty.
    pub async fn recv_timeout(&mut self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        match self.blocking_recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) if simulation::is_active() => {}
            received => return received,
        }
        self.parker.park(timeout).await;
        self.blocking_recv_timeout(Duration::ZERO)
    }

    /// Like [`Receiver::recv_timeout`], for callbacks that cannot await. In a simulation, it does not wait.
    ///
    /// # Errors
    /// As [`Receiver::recv_timeout`].
    pub fn blocking_recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        if !simulation::is_active() {
            return self.messages.recv_timeout(timeout);
        }
        self.messages.try_recv().map_err(|error| match error {
            TryRecvError::Empty => RecvTimeoutError::Timeout,
            TryRecvError::Disconnected => RecvTimeoutError::Disconnected,
        })
    }
}

impl TaskParker {
    /// Suspends the task until the next [`TaskParker::unpark`], or for `timeout`. No wakeup can be lost between a
    /// check and this call, because a simulation has only one thread.
    ///
    /// # Panics
    /// Panics outside a simulation.
    pub async fn park(&self, timeout: Duration) {
        let mut timer = simulation::current().expect("only simulated threads are tasks").sleep(timeout);
        let mut has_parked = false;
        poll_fn(|cx| {
            let was_unparked = self.0.lock().replace(cx.waker().clone()).is_none() && has_parked;
            has_parked = true;
            if was_unparked { Poll::Ready(()) } else { timer.as_mut().poll(cx) }
        })
        .await;
        self.0.lock().take();
    }

    /// Wakes the parked task, if there is one.
    #[inline]
    pub fn unpark(&self) {
        if simulation::is_active()
            && let Some(task) = self.0.lock().take()
        {
            task.wake();
        }
    }
}
