//! The connection between a running handler and its consumer: the signal to stop, and reports of progress.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use z4_types::limits::PROGRESS_BYTES_MAX;
use z4_worker::{Lease, Stop};

/// One run of a handler; see [`Task::attempt`](crate::Task::attempt). Clones refer to the same run, so you can pass one
/// to another thread.
///
/// ```no_run
/// # use z4_client::{HandlerError, Task};
/// # async fn encode(_: &[u8]) {}
/// async fn handle(task: Task) -> Result<(), HandlerError> {
///     task.attempt.progress("encoding");
///     tokio::select! {
///         () = encode(&task.payload) => Ok(()),
///         _ = task.attempt.stopped() => Err(HandlerError::give_back()),
///     }
/// }
/// ```
///
/// A task that does not come from a [`Consumer`](crate::Consumer) has the default value. That is never told to stop,
/// and ignores progress.
#[derive(Clone, Default)]
pub struct Attempt(Option<Arc<Shared>>);

struct Shared {
    lease: Lease,
    state: Mutex<State>,
    told: Notify,
    /// Tells the driver that this lease has new progress.
    reports: mpsc::UnboundedSender<Lease>,
}

#[derive(Default)]
struct State {
    stop: Option<Stop>,
    /// The latest report, until the driver takes it. Only the report that fills this wakes the driver, so its channel
    /// has at most one message for each run.
    progress: Option<String>,
}

impl Attempt {
    pub(super) fn new(lease: Lease, reports: mpsc::UnboundedSender<Lease>) -> Self {
        Self(Some(Arc::new(Shared { lease, state: Mutex::default(), told: Notify::new(), reports })))
    }

    /// Returns why the handler should stop, or `None` if it should go on. This is cheap enough for a loop.
    #[must_use]
    pub fn stop_reason(&self) -> Option<Stop> {
        self.0.as_ref()?.state.lock().stop
    }

    /// Waits until the handler should stop, for any reason. It is cancel safe.
    pub async fn stopped(&self) -> Stop {
        self.wait(|_| true).await
    }

    /// Waits until the lease is over. Unlike [`Attempt::stopped`], this does not return when the worker is only
    /// stopping. It is cancel safe.
    pub async fn revoked(&self) -> Stop {
        self.wait(|stop| stop != Stop::Stopping).await
    }

    /// Reports how far the work has got. `z4t task get` shows the first 1,024 bytes. This does not wait, and you can
    /// call it as often as you like: if reports come faster than they are stored, only the latest is sent.
    pub fn progress(&self, text: impl fmt::Display) {
        let Some(shared) = &self.0 else { return };
        let text = z4_types::cut(&text.to_string(), PROGRESS_BYTES_MAX).to_owned();
        if shared.state.lock().progress.replace(text).is_none() {
            // If the consumer has ended, the lease is gone as well.
            let _ = shared.reports.send(shared.lease);
        }
    }

    pub(super) fn tell(&self, stop: Stop) {
        if let Some(shared) = &self.0 {
            shared.state.lock().stop = Some(stop);
            shared.told.notify_waiters();
        }
    }

    pub(super) fn take_progress(&self) -> Option<String> {
        self.0.as_ref()?.state.lock().progress.take()
    }

    async fn wait(&self, counts: impl Fn(Stop) -> bool) -> Stop {
        let Some(shared) = &self.0 else { return std::future::pending().await };
        loop {
            // It is created before the check, so that no signal between the two is missed.
            let told = shared.told.notified();
            match self.stop_reason() {
                Some(stop) if counts(stop) => return stop,
                _ => told.await,
            }
        }
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").field("stop", &self.stop_reason()).finish()
    }
}

/// Two attempts are equal if they are the same run.
impl PartialEq for Attempt {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for Attempt {}
