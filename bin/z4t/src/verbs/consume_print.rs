//! The handler of `consume` without `--exec`: prints a task as a line of JSON and then acknowledges it; with `--nack`,
//! it fails the task instead.
//!
//! A task is acknowledged once its line is written and, in a pipe, read. So after a crash a reader may see a task
//! again, but no task is acknowledged that nobody has seen. Lines go into a pipe one by one: the next is written when
//! the last was read. If the reader goes away, tasks that were not read are given back at once. If a write may have to
//! wait, another thread does it, so that we hear signals and the server while nobody reads.
//!
//! If a task is given back while its line waits in the pipe, we take the line out again.
//!
//! A parent that waits for our exit before it reads would wait forever. So with `--count` or `--idle`, we give up on a
//! reader that does not read the first line. After that line, it may take as long as it needs.
//!
//! # Caveats
//! - A line stays in the pipe on macOS, if the pipe belongs to another user, or if it holds other text too. The reader
//!   then gets a task that is also delivered again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use z4_client::{HandlerError, Task};

use super::stop_signals::{at, has_read_line, has_room, take_back_line};
use crate::args::Consume;
use crate::failure::Failure;
use crate::output::{self, DeliveryJson};

/// How long we wait for a line that is being written when we are told to stop. If it takes longer, nobody is
/// reading our output.
const LINE_GRACE: Duration = Duration::from_millis(200);
/// The reader has this long to read the first line, or as long as `--timeout` says if that is longer.
const FIRST_READ_WAIT_MIN: Duration = Duration::from_secs(10);
/// A pipe that has any room has this much.
const SHORT_LINE_BYTES: usize = 4_096;

pub(super) struct Printer {
    /// It is held while a line is written. The line of a cancelled task may wait for the reader after its handler has
    /// ended.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// What is reported to the server for each task that was printed.
    outcome: Result<(), HandlerError>,
    printed: AtomicU64,
    taken_back: AtomicU64,
    /// The line that is being written, or waits in the pipe.
    unread: Mutex<Option<Arc<str>>>,
    /// How long the reader has for the first line, if there is a limit, and how much of that it has used.
    first_read_wait: Option<Duration>,
    waited: Mutex<Duration>,
    /// Why nothing more can be printed.
    failure: Mutex<Option<Failure>>,
    failed: Notify,
}

impl Printer {
    pub(super) fn new(consume: &Consume, timeout: Duration) -> Self {
        let ends_by_itself = consume.count.is_some() || consume.idle.is_some();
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
            taken_back: AtomicU64::new(0),
            unread: Mutex::new(None),
            first_read_wait: ends_by_itself.then(|| timeout.max(FIRST_READ_WAIT_MIN)),
            waited: Mutex::default(),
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

    /// Takes the unread line out of the pipe, and returns whether there was one and that was possible.
    pub(super) fn take_back(&self) -> bool {
        let is_taken = self.unread.lock().take_if(|line| take_back_line(line)).is_some();
        self.taken_back.fetch_add(is_taken.into(), Relaxed);
        is_taken
    }

    /// Returns how many lines were taken out of the pipe.
    pub(super) fn taken_back(&self) -> u64 {
        self.taken_back.load(Relaxed)
    }

    /// Waits until the time for reading the first line is over. Later lines have no limit.
    async fn never_read(&self) -> Failure {
        let wait = self.first_read_wait.filter(|_| self.printed() == 0);
        let waited = *self.waited.lock();
        at(wait.and_then(|wait| Instant::now().checked_add(wait.saturating_sub(waited)))).await;
        Failure::Failed(format!(
            "nothing has read the output for {} seconds, so no task was acknowledged; read the pipe while z4t \
             runs, redirect the output to a file, or raise --timeout",
            wait.unwrap_or_default().as_secs()
        ))
    }

    pub(super) async fn print(self: Arc<Self>, task: Task) -> Result<(), HandlerError> {
        let attempt = task.attempt.clone();
        let began = Instant::now();
        // Waiting for the reader must not use up the task's attempts.
        let give_back_at = task.time_limit.map(|limit| began + limit / 2);
        let turn = Arc::clone(&self.turn).lock_owned();
        let writing = async {
            let turn = Arc::new(turn.await);
            let line = serde_json::to_string(&DeliveryJson::new(&task)).map_err(cannot_write)?;
            if task.attempt.stop_reason().is_some() {
                return Ok(false);
            }
            let line = Arc::<str>::from(line);
            *self.unread.lock() = Some(Arc::clone(&line));
            // A switch to another thread and back takes much longer than the write.
            let is_quick = line.len() < SHORT_LINE_BYTES && has_room();
            let mut is_read = if is_quick {
                output::exactly(&line).and_then(|()| has_read_line())?
            } else {
                in_thread(&turn, move || output::exactly(&line).and_then(|()| has_read_line())).await?
            };
            while !is_read {
                if give_back_at.is_some_and(|at| at <= Instant::now()) && self.take_back() {
                    return Ok(false);
                }
                is_read = in_thread(&turn, has_read_line).await?;
            }
            Ok(true)
        };
        let written = tokio::select! {
            biased;
            written = writing => written,
            // The line is still in the pipe, so nobody has seen its task.
            () = async { attempt.stopped().await; sleep(LINE_GRACE).await } => Ok(false),
            failure = self.never_read() => Err(failure),
        };
        if !matches!(written, Ok(true)) {
            self.take_back();
            *self.waited.lock() += began.elapsed();
        }
        *self.unread.lock() = None;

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
