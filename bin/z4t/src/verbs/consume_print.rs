//! The handler of `consume` without `--exec`: prints a task as a line of JSON and then acknowledges it; with `--nack`,
//! it fails the task instead.
//!
//! A task is acknowledged once its line is written and, in a pipe, read. So after a crash a reader may see a task
//! again, but no task is acknowledged that nobody has seen. Lines go into a pipe one by one: the next is written when
//! the last was read. If the reader goes away, tasks that were not read are given back at once. If a write may have to
//! wait, another thread does it, so that we hear signals and the server while nobody reads.
//!
//! # Caveats
//! - A line cannot be taken back. If we are stopped while it waits in the pipe, its task is delivered again, although
//!   the reader may still get the line.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use z4_client::{HandlerError, Task};

use super::stop_signals::{has_read_line, has_room};
use crate::args::Consume;
use crate::failure::Failure;
use crate::output::{self, DeliveryJson};

/// How long we wait for a line that is being written when we are told to stop. If it takes longer, nobody is
/// reading our output.
const LINE_GRACE: Duration = Duration::from_millis(200);
/// A pipe that has any room has this much.
const SHORT_LINE_BYTES: usize = 4_096;

pub(super) struct Printer {
    /// It is held while a line is written. The line of a cancelled task may wait for the reader after its handler has
    /// ended.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// What is reported to the server for each task that was printed.
    outcome: Result<(), HandlerError>,
    printed: AtomicU64,
    /// Why nothing more can be printed.
    failure: Mutex<Option<Failure>>,
    failed: Notify,
}

impl Printer {
    pub(super) fn new(consume: &Consume) -> Self {
        let outcome = consume.nack.as_ref().map_or(Ok(()), |reason| {
            let error = HandlerError::new(reason).stack_trace("");
            let error = consume.retry_after.into_iter().fold(error, HandlerError::retry_in);
            let error = consume.slow_group.into_iter().fold(error, HandlerError::slow_group);
            Err(if consume.dead { error.for_good() } else { error })
        });
        Self {
            turn: Arc::default(),
            outcome,
            printed: AtomicU64::new(0),
            failure: Mutex::new(None),
            failed: Notify::new(),
        }
    }

    /// Returns how many tasks were printed and read.
    pub(super) fn printed(&self) -> u64 {
        self.printed.load(Relaxed)
    }

    /// Waits until the output has failed.
    pub(super) async fn broken(&self) -> Failure {
        self.failed.notified().await;
        self.failure.lock().take().unwrap_or(Failure::Closed)
    }

    pub(super) async fn print(self: Arc<Self>, task: Task) -> Result<(), HandlerError> {
        let attempt = task.attempt.clone();
        let turn = Arc::clone(&self.turn).lock_owned();
        let writing = async {
            let turn = Arc::new(turn.await);
            let line = serde_json::to_string(&DeliveryJson::new(&task)).map_err(cannot_write)?;
            if task.attempt.stop_reason().is_some() {
                return Ok(false);
            }
            // A switch to another thread and back takes much longer than the write.
            let is_quick = line.len() < SHORT_LINE_BYTES && has_room();
            let mut is_read = if is_quick {
                output::exactly(&line).and_then(|()| has_read_line())?
            } else {
                in_thread(&turn, move || output::exactly(&line).and_then(|()| has_read_line())).await?
            };
            while !is_read {
                is_read = in_thread(&turn, has_read_line).await?;
            }
            Ok(true)
        };
        let written = tokio::select! {
            biased;
            written = writing => written,
            // The line is still in the pipe, so nobody has seen its task.
            () = async { attempt.stopped().await; sleep(LINE_GRACE).await } => Ok(false),
        };
        match written {
            Ok(true) => {
                self.printed.fetch_add(1, Relaxed);
                return self.outcome.clone();
            }
            Ok(false) => {}
            Err(failure) => {
                *self.failure.lock() = Some(failure);
                self.failed.notify_one();
                // We keep our place until the consumer drains, so that no other task begins.
                drop(timeout(LINE_GRACE, attempt.stopped()).await);
            }
        }
        Err(HandlerError::give_back())
    }
}

/// Runs `work` in another thread, which keeps the turn even if the handler ends meanwhile.
async fn in_thread(
    turn: &Arc<OwnedMutexGuard<()>>,
    work: impl FnOnce() -> Result<bool, Failure> + Send + 'static,
) -> Result<bool, Failure> {
    let turn = Arc::clone(turn);
    let in_turn = move || {
        let _turn = turn;
        work()
    };
    spawn_blocking(in_turn).await.map_err(cannot_write)?
}

fn cannot_write(error: impl std::fmt::Display) -> Failure {
    Failure::Failed(format!("cannot write the output: {error}"))
}
