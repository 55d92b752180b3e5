//! The consumer: runs a handler for each task and does everything else.
//!
//! ```text
//!   server ──tasks──> ready ──up to `concurrency`──> handlers ──verdicts──> outbox ──batches──> server
//!                       └────── leases of all that is held are extended at half their time ──────┘
//! ```
//! One background task, the [`Driver`](driver), owns the stream and all of this. Settlements go in batches, as pushes
//! do: while one batch is on its way, the next one fills. If the stream breaks, another one is opened, at another host
//! if there is one. The consumer tells each host its id, so it keeps the tasks that it holds, and it repeats
//! settlements that were not answered.
//!
//! # Invariants
//! - The tasks that it holds, and those that it has asked for, are together at most `credit`.
//! - Once a handler has begun, its result settles the task, or the lease ends. The task is given back only if the
//!   handler says so, or is cut off by the drain timeout.
//!
//! # Caveats
//! - A task may be delivered more than once. If no host can be reached to extend a lease, a handler may still run when
//!   the task is delivered again. Use [`Task::token`] to tell the newer delivery from the older one.

mod driver;
mod leases;
mod link;
mod outbox;

use std::fmt;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use z4_proto::{convert, reason};
use z4_types::Kind;
use z4_types::limits::{CONSUMER_CREDIT_BYTES_MAX, CONSUMER_CREDIT_TASKS_MAX};

use crate::call::SPAN_MAX;
use crate::{Client, Error, Task};

/// How many handlers run at the same time by default.
const CONCURRENCY_DEFAULT: usize = 16;
/// How many bytes of payload a consumer holds by default.
const CREDIT_BYTES_DEFAULT: u64 = 16 << 20;
/// How long handlers can continue after `drain` by default, before they are cut off.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Why a handler failed. `?` turns any error into this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandlerError {
    delay: Option<Duration>,
    slow_group: Option<Duration>,
    reason: String,
    manner: Manner,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Manner {
    Failed,
    ForGood,
    GivenBack,
}

impl HandlerError {
    /// Returns a failure. The task is tried again as its retry policy says, until it has no attempts left. The first
    /// 1,024 bytes of the reason are kept.
    #[must_use]
    pub fn new(reason: impl fmt::Display) -> Self {
        let reason = reason.to_string();
        // The text is cut here already, because thousands of them may wait to be sent.
        let reason = crate::task::cut(&reason).to_owned();
        Self { delay: None, slow_group: None, reason, manner: Manner::Failed }
    }

    /// Gives the task back, which does not count as a failure. Another consumer gets it, at once or after
    /// [`HandlerError::retry_in`].
    #[must_use]
    pub fn give_back() -> Self {
        Self { delay: None, slow_group: None, reason: String::new(), manner: Manner::GivenBack }
    }

    /// Sets how long to wait before the next delivery, instead of what the retry policy says. For example after a
    /// response with Retry-After.
    #[must_use]
    pub fn retry_in(mut self, delay: Duration) -> Self {
        self.delay = Some(delay);
        self
    }

    /// Stops the delivery of all tasks of the same group for this long, at most 24 h. For example after a response
    /// with Retry-After that is about the customer, and not about this one request.
    #[must_use]
    pub fn slow_group(mut self, span: Duration) -> Self {
        self.slow_group = Some(span);
        self
    }

    /// Marks the failure as final, because the task would fail again. The task is dead at once, even if it has
    /// attempts left.
    #[must_use]
    pub fn for_good(mut self) -> Self {
        self.manner = Manner::ForGood;
        self
    }
}

/// `HandlerError` does not implement `std::error::Error`. Otherwise Rust would not allow this conversion from all
/// error types.
impl<E: std::error::Error> From<E> for HandlerError {
    fn from(error: E) -> Self {
        Self::new(error)
    }
}

/// What a handler returns for a task that is done: nothing, or a result of at most 64 KiB. The result is kept with the
/// task if the queue keeps finished tasks.
pub trait Done: Send + 'static {
    /// Returns the result, if there is one.
    fn into_result(self) -> Option<Bytes>;
}

impl Done for () {
    fn into_result(self) -> Option<Bytes> {
        None
    }
}

impl Done for Bytes {
    fn into_result(self) -> Option<Bytes> {
        Some(self)
    }
}

impl Done for Option<Vec<u8>> {
    fn into_result(self) -> Option<Bytes> {
        self.map(Bytes::from)
    }
}

impl Done for Vec<u8> {
    fn into_result(self) -> Option<Bytes> {
        Some(self.into())
    }
}

impl Done for String {
    fn into_result(self) -> Option<Bytes> {
        Some(self.into())
    }
}

/// How many tasks a consumer has handled, counted by their results.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// How many tasks were delivered.
    pub delivered: u64,
    /// How many tasks were acked, as confirmed by the server. None of them is delivered again.
    pub acked: u64,
    /// How many tasks failed, as confirmed by the server.
    pub failed: u64,
    /// How many tasks were given back.
    pub released: u64,
    /// How many tasks lost their lease before they were settled. They are delivered again.
    pub lost: u64,
    /// How many settlements were not confirmed before the consumer ended. Their tasks may be delivered again.
    pub unsettled: u64,
}

/// Sets up a [`Consumer`]. See [`Client::consumer`].
#[derive(Debug, Clone)]
#[must_use]
pub struct ConsumerBuilder {
    client: Client,
    queue: String,
    name: String,
    concurrency: usize,
    credit: Option<u32>,
    credit_bytes: u64,
    total: Option<u64>,
    lease: Option<Duration>,
    drain_timeout: Duration,
}

impl ConsumerBuilder {
    pub(crate) fn new(client: Client, queue: String) -> Self {
        Self {
            client,
            queue,
            name: String::new(),
            concurrency: CONCURRENCY_DEFAULT,
            credit: None,
            credit_bytes: CREDIT_BYTES_DEFAULT,
            total: None,
            lease: None,
            drain_timeout: DRAIN_TIMEOUT_DEFAULT,
        }
    }

    /// Sets the name of the consumer, which is shown with the tasks that it holds. By default, the server chooses one.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets how many handlers run at the same time. The default is 16.
    pub fn concurrency(mut self, handlers: usize) -> Self {
        self.concurrency = handlers.clamp(1, CONSUMER_CREDIT_TASKS_MAX as usize);
        self
    }

    /// Sets how many tasks to hold at the same time, including those that wait for a handler. The default is twice
    /// the concurrency, and the minimum is the concurrency.
    pub fn credit(mut self, tasks: u32) -> Self {
        self.credit = Some(tasks.clamp(1, CONSUMER_CREDIT_TASKS_MAX));
        self
    }

    /// Sets how many bytes of payload to hold at the same time. The default is 16 MiB. The last task can exceed this.
    pub fn credit_bytes(mut self, bytes: u64) -> Self {
        self.credit_bytes = bytes.clamp(1, CONSUMER_CREDIT_BYTES_MAX);
        self
    }

    /// Sets how many tasks to take in total. The consumer ends when they are settled. There is no limit by default.
    pub fn total(mut self, tasks: u64) -> Self {
        self.total = Some(tasks);
        self
    }

    /// Sets the duration of the leases, 100 ms to 12 h. By default the queue decides. The consumer extends its leases
    /// by itself, so this only matters if its machine fails: then its tasks are delivered again after this time.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Sets how long handlers can continue after `drain`. The default is 30 s, and the limit is 24 h. After that
    /// they are cut off, and their tasks are given back.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout.min(SPAN_MAX);
        self
    }

    /// Starts the consumer. If the handler returns `Ok`, the task is acknowledged, with a result if there is one. If it
    /// returns an error or panics, the task has failed.
    ///
    /// # Errors
    /// `Invalid` if a name or the lease duration is not valid.
    pub fn run<H, F, D>(self, handler: H) -> Result<Consumer, Error>
    where
        H: Fn(Task) -> F + Send + Sync + 'static,
        F: Future<Output = Result<D, HandlerError>> + Send + 'static,
        D: Done,
    {
        convert::queue_name(&self.queue, "queue")?;
        convert::consumer_name(&self.name, "consumer")?;
        convert::lease_duration(self.lease.map(crate::task::pb_duration), "lease_duration")?;
        let (stop, stopped) = watch::channel(false);
        let driver = driver::Driver::new(self, handler, stopped);
        Ok(Consumer { stop, driver: tokio::spawn(driver.run()) })
    }

    /// Returns how many tasks the consumer can hold.
    fn held_max(&self) -> u32 {
        let concurrency = u32::try_from(self.concurrency).unwrap_or(CONSUMER_CREDIT_TASKS_MAX);
        self.credit.unwrap_or(concurrency * 2).clamp(concurrency, CONSUMER_CREDIT_TASKS_MAX)
    }
}

/// A running consumer. If you drop it, it finishes its tasks in the background, as long as the runtime lives.
#[derive(Debug)]
pub struct Consumer {
    stop: watch::Sender<bool>,
    driver: JoinHandle<Result<Counts, Error>>,
}

impl Consumer {
    /// Takes no more tasks, lets the running handlers finish, gives back the other tasks, and waits until everything is
    /// settled.
    ///
    /// # Errors
    /// As [`Consumer::wait`]. Settlements that were not confirmed are not an error: [`Counts::unsettled`] counts them.
    pub async fn drain(self) -> Result<Counts, Error> {
        // If this fails, the driver has ended already, and its result says why.
        let _ = self.stop.send(true);
        self.wait().await
    }

    /// Waits until the consumer ends by itself, because it has done as many tasks as it should, or the server refuses
    /// it.
    ///
    /// # Errors
    /// `Invalid` or `Unsupported` if the server will never serve this consumer. `Unauthenticated` or `Denied` if it has no login or
    /// no right to consume, or has lost it. Running handlers are then cut off, because their tasks cannot be settled.
    pub async fn wait(self) -> Result<Counts, Error> {
        let Self { stop, driver } = self;
        let result = driver.await;
        drop(stop);
        result.unwrap_or_else(|panic| {
            Err(Error::new(Kind::Internal, reason::INTERNAL, format!("the consumer's driver ended: {panic}")))
        })
    }

    /// Waits until the consumer has ended by itself. Then [`Consumer::wait`] returns the result. It is cancel safe.
    pub async fn ended(&self) {
        self.stop.closed().await;
    }

    /// Returns whether the consumer has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.driver.is_finished()
    }
}

#[cfg(test)]
mod tests;
