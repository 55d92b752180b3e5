//! The producer: takes single tasks, sends them in batches over one stream, and answers each push within its deadline.
//!
//! **Batches.** Sending each task alone is slow. Waiting some milliseconds for others to fill a batch makes every push
//! slower. So we do neither: the first task is sent at once. What is pushed while it is on its way becomes the next
//! batch, or *frame*, which is sent as soon as an answer comes or it is full. An idle producer is as fast as a single
//! call, and a busy one sends full frames.
//!
//! **Retries.** Each frame has a random request id of 128 bits and keeps it when it is sent again, also to another
//! host. So a frame whose answer was lost creates no task twice (P6).
//!
//! **The leader.** If an answer came from another host, it names that host. We then send no new frame on the old
//! stream, wait for the answers that are missing, and open the next stream at the leader.
//!
//! One background task, the `Driver`, owns the stream and all frames. The [`Producer`] sends it jobs, and refuses tasks
//! that are too large for any frame.
//!
//! # Invariants
//! - Each task is in exactly one place until it is answered: in `buffer`, or in a frame of `in_flight` or `again`.
//! - A frame has at most `FRAME_BYTES`, or is a single task of at most `BATCH_BYTES_MAX`, so that the server can read
//!   it.
//! - All unanswered tasks together stay within the budget: each job holds its permits until it is answered.

mod driver;
mod frame;
mod task_size;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use z4_proto::{convert, reason};
use z4_types::limits::{BATCH_BYTES_MAX, BATCH_TASKS_MAX};
use z4_types::{ErrorKind, TaskId};

use crate::call::SPAN_MAX;
use crate::trace::Sending;
use crate::{Client, Error, NewTask};
use driver::Driver;
use frame::Job;
use task_size::{refusal, weight};

/// How many tasks a full frame has by default. The server needs about a millisecond for them.
const FRAME_TASKS_DEFAULT: usize = 1_000;
/// A frame with this many bytes is full. It fits into one log entry, and is far below the limit of a batch.
const FRAME_BYTES: usize = 1 << 20;
/// How many frames can be on their way at the same time by default.
const WINDOW_DEFAULT: usize = 8;
/// How many bytes a producer holds by default, before `push` has to wait.
const BUFFER_BYTES_DEFAULT: usize = 32 << 20;
/// The memory for tasks is counted in blocks of this many bytes, which is about the size of a small task. A
/// semaphore cannot count high enough for single bytes.
const BLOCK_BYTES: usize = 256;
/// How long a push can take by default. This is enough for the election of a new leader.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Sets up a [`Producer`]. See [`Client::producer`].
#[derive(Debug, Clone)]
#[must_use]
pub struct ProducerBuilder {
    client: Client,
    queue: String,
    window: usize,
    frame_tasks: usize,
    buffer_bytes: usize,
    timeout: Duration,
}

impl ProducerBuilder {
    pub(crate) fn new(client: Client, queue: String) -> Self {
        Self {
            client,
            queue,
            window: WINDOW_DEFAULT,
            frame_tasks: FRAME_TASKS_DEFAULT,
            buffer_bytes: BUFFER_BYTES_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
        }
    }

    /// Sets how many frames (requests with several tasks) can be on their way at the same time. The default is 8.
    pub fn window(mut self, frames: usize) -> Self {
        self.window = frames.max(1);
        self
    }

    /// Sets how many tasks a frame (one request to the server) can have. The default is 1,000, and the limit is 8,192.
    pub fn frame_tasks(mut self, tasks: usize) -> Self {
        self.frame_tasks = tasks.clamp(1, BATCH_TASKS_MAX);
        self
    }

    /// Sets how many bytes the producer can hold before `push` has to wait. The default is 32 MiB, and the minimum
    /// is 8 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.buffer_bytes = bytes.clamp(BATCH_BYTES_MAX, Semaphore::MAX_PERMITS);
        self
    }

    /// Sets how long a push can take, including retries. The default is 30 s, and the limit is 24 h. A push whose
    /// outcome is in doubt ends after nine minutes, because the server would soon forget its request id.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(SPAN_MAX);
        self
    }

    /// Starts the producer. It ends when all its clones are dropped and every push is answered.
    ///
    /// # Errors
    /// `Invalid` if the queue's name is not valid.
    pub fn build(self) -> Result<Producer, Error> {
        convert::queue_name(&self.queue, "queue")?;
        let (jobs, inbox) = mpsc::unbounded_channel();
        let producer = Producer {
            jobs,
            queue: self.queue.as_str().into(),
            budget: Arc::new(Semaphore::new(self.buffer_bytes / BLOCK_BYTES)),
            frame_tasks: self.frame_tasks,
            timeout: self.timeout,
        };
        tokio::spawn(Driver::new(self, inbox).run());
        Ok(producer)
    }
}

/// Pushes tasks into one queue. Cheap to clone; clones share the stream.
#[derive(Debug, Clone)]
pub struct Producer {
    /// Sends tasks to the driver, which sends them to the server. The channel has no limit of its own, but all
    /// tasks in it count towards the limit of the buffer.
    jobs: mpsc::UnboundedSender<Job>,
    queue: Arc<str>,
    budget: Arc<Semaphore>,
    frame_tasks: usize,
    timeout: Duration,
}

/// The answer to one push, which you can await. Dropping it does not undo the push.
#[derive(Debug)]
#[must_use = "a push can fail; await its receipt"]
pub struct PushReceipt(oneshot::Receiver<Result<TaskId, Error>>, Sending);

impl Future for PushReceipt {
    type Output = Result<TaskId, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.0).poll(context)).unwrap_or_else(|_| Err(gone()));
        Poll::Ready(answer.inspect_err(|error| self.1.failed(error)))
    }
}

impl Producer {
    /// Pushes a task, and returns when a majority of the replicas has it on disk.
    ///
    /// # Errors
    /// An error of any kind. After `OutcomeUnknown` the task may exist. `Invalid` is about this task only. If the
    /// client is refused, all pushes that wait fail with `Unauthenticated` or `Denied`.
    pub async fn push(&self, task: NewTask) -> Result<TaskId, Error> {
        self.enqueue(task).await?.await
    }

    /// Gives a task to the producer, and returns as soon as there is room for it. Await the receipt for the answer.
    ///
    /// # Errors
    /// `Overloaded` if there was no room in time; `Invalid` if the task is too large for a batch.
    pub async fn enqueue(&self, mut task: NewTask) -> Result<PushReceipt, Error> {
        let span = Sending::begin(&self.queue, std::slice::from_mut(&mut task));
        if let Some(error) = refusal(&task.0) {
            return Err(error);
        }
        let since = Instant::now();
        let permit = self.room(weight(&task.0), since).await?;
        let (waiter, receipt) = oneshot::channel();
        self.jobs.send(Job::One { task: Box::new(task.0), waiter, permit, since }).map_err(|_| gone())?;
        Ok(PushReceipt(receipt, span))
    }

    /// Pushes many tasks and waits for all answers. Returns one answer for each task, in the same order. The tasks
    /// are not sent in one request with other pushes.
    #[must_use = "each of the tasks can fail"]
    pub async fn push_batch(&self, mut batch: Vec<NewTask>) -> Vec<Result<TaskId, Error>> {
        let span = Sending::begin(&self.queue, &mut batch);
        let mut results = Vec::with_capacity(batch.len());
        let mut receipts = Vec::new();
        let mut rest = batch.into_iter().map(|task| task.0).peekable();
        while let Some(first) = rest.peek() {
            if let Some(error) = refusal(first) {
                rest.next();
                receipts.push((1, Err(error)));
                continue;
            }
            let (mut chunk, mut bytes) = (Vec::with_capacity(self.frame_tasks.min(rest.len())), 0);
            // If a task is too large, the chunk ends before it. The next round refuses it.
            while let Some(task) = rest.next_if(|t| chunk.is_empty() || bytes + weight(t) <= FRAME_BYTES) {
                bytes += weight(&task);
                chunk.push(task);
                if chunk.len() >= self.frame_tasks {
                    break;
                }
            }
            let since = Instant::now();
            let count = chunk.len();
            let sent = match self.room(bytes, since).await {
                Ok(permit) => {
                    let (waiter, receipt) = oneshot::channel();
                    let job = Job::Many { tasks: chunk, waiter, permit, since };
                    self.jobs.send(job).map(|()| receipt).map_err(|_| gone())
                }
                Err(error) => Err(error),
            };
            receipts.push((count, sent));
        }
        for (count, sent) in receipts {
            match sent {
                Ok(receipt) => match receipt.await {
                    Ok(answers) => results.extend(answers),
                    Err(_) => results.extend(std::iter::repeat_n(Err(gone()), count)),
                },
                Err(error) => results.extend(std::iter::repeat_n(Err(error), count)),
            }
        }
        results
            .iter()
            .filter_map(|result| result.as_ref().err())
            .take(1)
            .for_each(|error| span.failed(error));
        results
    }

    async fn room(&self, bytes: usize, since: Instant) -> Result<OwnedSemaphorePermit, Error> {
        // It always fits: the budget is larger than a full batch, and larger tasks were refused before.
        let blocks = u32::try_from(bytes.div_ceil(BLOCK_BYTES)).expect("a batch is far below 2^32 blocks");
        let budget = Arc::clone(&self.budget);
        if let Ok(permit) = Arc::clone(&budget).try_acquire_many_owned(blocks) {
            return Ok(permit);
        }
        match timeout_at(since + self.timeout, budget.acquire_many_owned(blocks)).await {
            Ok(permit) => permit.map_err(|_| gone()),
            Err(_) => Err(Error::new(
                ErrorKind::Overloaded,
                reason::OVERLOADED,
                format!(
                    "the producer's buffer stayed full for {:?}; push more slowly, or retry later",
                    self.timeout
                ),
            )),
        }
    }
}

fn gone() -> Error {
    let what = "the producer's runtime has shut down; the push may have been sent";
    Error::new(ErrorKind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what)
}

#[cfg(test)]
mod tests;
