//! Waiting until a task has ended: a long poll at the leader of its shard, which goes on at the next leader.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use z4_access::Verb;
use z4_host::{Error, Idempotency, PoolKind, reply};
use z4_task_shard::{TaskWaitState, WatcherId, WriteRequest};
use z4_tasks::TaskEnd;

use z4_tasks::outcome::CommandRefusal;
use z4_types::{Failure, Millis, QueueName, TaskId, TaskState};

use super::TaskApi;
use crate::consumers::LEASE_WAIT_MAX;
use crate::refused;
use crate::rpc::{Rpc, RpcContext};

/// The answer to a caller who has waited for a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitResult {
    /// The task has ended or is dead.
    Ended {
        /// How it has ended.
        end: TaskEnd,
        /// Whether the result was left out, because the caller may not see it.
        is_hidden: bool,
    },
    /// The time is over, and the task is still open.
    Open {
        /// Its state.
        state: TaskState,
        /// If it is waiting: when it is tried next.
        next_try: Option<Millis>,
        /// The wall time of the answer.
        now: Millis,
    },
}

/// The wall time, the queue of the task if that exists, and what has become of the task.
type Found = (Millis, Option<QueueName>, TaskWaitState);

/// The arguments are the task, whether it was open lately, and how long to wait.
pub(super) static WAIT: Rpc<(TaskId, bool, Duration), Found> =
    Rpc::new("tasks.wait", |context, (task, was_open, wait)| {
        Box::pin(async move {
            let _place = (!wait.is_zero()).then(|| context.place(PoolKind::TaskWaits)).transpose()?;
            match look(context, task, was_open, wait).await? {
                // Its state may have changed meanwhile.
                (.., TaskWaitState::Open(..)) if !wait.is_zero() => {
                    look(context, task, true, Duration::ZERO).await
                }
                found => Ok(found),
            }
        })
    });

/// Removes a waiting caller from the shard when it is dropped.
struct Waiting<'a>(RpcContext<'a>, TaskId, WatcherId);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.local().write(self.0.shard, WriteRequest::StopWaiting { task: self.1, waiter: self.2 });
    }
}

async fn look(context: RpcContext<'_>, task: TaskId, was_open: bool, wait: Duration) -> Result<Found, Error> {
    let (waiter, (reply, end)) = (WatcherId(context.service.0.consumers.number()), reply());
    let _waiting = Waiting(context, task, waiter);
    let (now, (queue, found)) = context
        .read([task.bucket()], move |tasks| {
            let (rows, now) = (z4_task_shard::ShardRowsRef(tasks.store), tasks.now.wall);
            let open_at = if was_open { now } else { task.created_at() };
            let queue = tasks.shard.machine().queue_of(task).map(|(queue, _)| queue.clone());
            Ok((queue, tasks.shard.wait(&rows, (task, open_at), now, (waiter, reply))?))
        })
        .await?;
    if matches!(found, TaskWaitState::Open(..))
        && !wait.is_zero()
        && let Ok(end) = timeout(wait, end).await
    {
        return Ok((now, queue, TaskWaitState::Ended(end.unwrap_or(Err(Error::Stopping))?)));
    }
    Ok((now, queue, found))
}

impl TaskApi<'_> {
    /// Waits until a task has ended or is dead, but at most for `wait` and `LEASE_WAIT_MAX`. `was_open` says that the
    /// caller has seen the task open within the last ten minutes.
    ///
    /// # Errors
    /// `NotFound` if the task has never existed, or has ended too long ago.
    pub async fn wait(self, task: TaskId, was_open: bool, wait: Duration) -> Result<WaitResult, Failure> {
        let (call, began) = (self.0, Instant::now());
        // Whoever pushes a task may wait for it. The result needs a right of its own.
        call.authorize_tasks(&[Verb::Read, Verb::Push], std::iter::once(task)).await?;
        let mut found = call.ask(task.bucket(), &WAIT, (task, was_open, Duration::ZERO)).await?;
        if matches!(found.2, TaskWaitState::Open(..)) && !wait.is_zero() {
            // Now we know that it was open, which the next leader may have to be told.
            let arguments = || (task, true, call.deadline.wait_left(wait.min(LEASE_WAIT_MAX), began));
            tokio::select! {
                biased;
                later = call.run(call.route(task.bucket(), Idempotency::Reads), &WAIT, arguments) => found = later?,
                () = call.service().stopping() => {}
            }
        }
        match found {
            (_, Some(queue), TaskWaitState::Ended(mut end)) => {
                let is_hidden = !call.shows_payloads(&queue);
                end.result.iter_mut().filter(|_| is_hidden).for_each(bytes::Bytes::clear);
                Ok(WaitResult::Ended { end, is_hidden })
            }
            (now, _, TaskWaitState::Open(state, next_try)) => Ok(WaitResult::Open { state, next_try, now }),
            _ => Err(refused(&CommandRefusal::NotFound(task))),
        }
    }
}
