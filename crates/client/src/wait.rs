//! Waits for the end of a task.
//!
//! The leader answers as soon as the task ends, but holds a call only for a limited time. So we repeat the call, and
//! that also takes us to a new leader.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use z4_proto::v1::{self, TaskState};
use z4_types::TaskId;

use crate::call::{CallOptions, Idempotency, call};
use crate::client::{about, tasks};
use crate::task::pb_duration;
use crate::{Client, Error};

/// How long one call waits. Many proxies end a call after a minute of silence.
const ROUND: Duration = Duration::from_secs(30);

/// What has become of a task. See [`Client::wait`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the task may have failed, or may still be unfinished"]
pub enum WaitResult {
    /// The task is done. This is its result, which is empty if the consumer gave none.
    Done(Bytes),
    /// The task is done, but its result is gone: it ended while we were not waiting, and was not kept. Use
    /// [`NewTask::keep`](crate::NewTask::keep).
    DoneResultGone,
    /// The task is done, but you lack the verb `read-payloads` to see its result.
    DoneResultHidden,
    /// The task has failed for the last time.
    Dead {
        /// Why it has failed.
        last_error: Option<String>,
    },
    /// The task was cancelled or purged.
    Cancelled {
        /// Why it has failed the last time, if it has and that is known.
        last_error: Option<String>,
    },
    /// The task was not done within its TTL.
    Expired,
    /// The timeout was over first. The task is in this state, and is not affected.
    TimedOut(TaskState),
}

impl From<v1::WaitTaskResponse> for WaitResult {
    fn from(reply: v1::WaitTaskResponse) -> Self {
        let state = reply.state();
        let last_error = Some(reply.last_error).filter(|text| !text.is_empty());
        match state {
            TaskState::Done if reply.result_gone => Self::DoneResultGone,
            TaskState::Done if reply.result_hidden => Self::DoneResultHidden,
            TaskState::Done => Self::Done(reply.result),
            TaskState::Dead => Self::Dead { last_error },
            TaskState::Cancelled => Self::Cancelled { last_error },
            TaskState::Expired => Self::Expired,
            open => Self::TimedOut(open),
        }
    }
}

impl Client {
    /// Waits until a task has ended or is dead, but not longer than `timeout`. It waits through retries of the task and
    /// changes of the leader.
    ///
    /// Give the task a [`keep`](crate::NewTask::keep) if you need its result. Otherwise that is gone if the task ends
    /// before this call arrives.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use z4_client::{Client, NewTask, WaitResult};
    /// # async fn example(client: Client) -> Result<(), z4_client::Error> {
    /// let id = client.create("thumbnails", NewTask::new("cat.png").keep(Duration::from_secs(600))).await?;
    /// match client.wait(id, Some(Duration::from_secs(30))).await? {
    ///     WaitResult::Done(result) => println!("{} bytes", result.len()),
    ///     other => println!("no thumbnail: {other:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NotFound` if nothing is known about the task any more. `Unavailable` or `OutcomeUnknown` if the cluster does
    /// not answer when the timeout is over, or has not answered for about a minute. Any other kind.
    pub async fn wait(&self, id: TaskId, timeout: Option<Duration>) -> Result<WaitResult, Error> {
        self.wait_or_infer(id, timeout, false).await
    }

    /// Returns a task's outcome as a new dependent would see it: a task that is gone has succeeded, unless the cluster
    /// has any record that it may have failed. This is for `z4t task import`.
    ///
    /// # Errors
    /// `NotFound` if the outcome is unknown. Any other kind.
    #[doc(hidden)]
    pub async fn dependency_outcome(&self, id: TaskId) -> Result<WaitResult, Error> {
        self.wait_or_infer(id, Some(Duration::ZERO), true).await
    }

    /// With `was_open`, the server infers the success of a task that is gone, however old it is.
    async fn wait_or_infer(
        &self,
        id: TaskId,
        timeout: Option<Duration>,
        mut was_open: bool,
    ) -> Result<WaitResult, Error> {
        let began = Instant::now();
        let left = || timeout.map_or(ROUND, |timeout| timeout.saturating_sub(began.elapsed()).min(ROUND));
        // A client that fails fast first finds out whether there is a server. After that, it is as patient as others.
        let (mut fail_fast, mut has_failed) = (self.fails_fast(), false);
        loop {
            let until = Instant::now() + if fail_fast { Duration::ZERO } else { left() };
            let send = |channel, mut request: tonic::Request<v1::WaitTaskRequest>| async move {
                request.get_mut().wait = Some(pb_duration(until.saturating_duration_since(Instant::now())));
                tasks(channel).wait_task(request).await
            };
            let rules = CallOptions {
                timeout: until.saturating_duration_since(Instant::now()) + self.timeout(),
                fail_fast,
            };
            let request = v1::WaitTaskRequest { id: id.to_string(), wait: None, was_open };
            if !fail_fast {
                self.look_around();
            }
            match call(self.endpoints(), rules, about(id), Idempotency::LongPoll, request, send).await {
                Ok(reply) => {
                    self.endpoints().leads(about(id), &reply.forwarded_to);
                    match WaitResult::from(reply) {
                        WaitResult::TimedOut(_) if !left().is_zero() => {
                            (fail_fast, has_failed, was_open) = (false, false, true)
                        }
                        waited => return Ok(waited),
                    }
                }
                // An outage may have begun just before the end of this round, so it gets another one.
                Err(error) if error.is_retryable() && !fail_fast && !has_failed && !left().is_zero() => {
                    has_failed = true;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
