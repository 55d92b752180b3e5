//! Calls that name tasks by their queue and key instead of their id.

use z4_proto::v1;

use crate::call::Idempotency;
use crate::client::{incomplete, per_item, tasks};
use crate::endpoints::RouteKey;
use crate::{Client, Error, StoredTask};

impl Client {
    /// Returns the task of a queue that has a key. If no open task has the key, returns the last finished one that
    /// had it, as long as that task still exists and its key is still reserved.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn get_by_key(&self, queue: &str, key: &str) -> Result<StoredTask, Error> {
        let request =
            v1::GetTaskRequest { queue: queue.to_owned(), key: key.to_owned(), ..Default::default() };
        let send = |c, r| async move { tasks(c).get_task(r).await };
        let reply = self.call(RouteKey::Queue(queue), Idempotency::Always, request, send).await?;
        self.endpoints().leads(RouteKey::Queue(queue), &reply.forwarded_to);
        StoredTask::from_pb(reply.task.ok_or_else(|| incomplete("task"))?)
    }

    /// Frees a key that is still taken by the [`key_window`](crate::NewTask::key_window) of a task that has ended.
    ///
    /// # Errors
    /// `NotFound` if the key is free already; `AlreadyExists` if an open task has it; any other kind.
    pub async fn free_key(&self, queue: &str, key: &str) -> Result<(), Error> {
        let request = v1::FreeKeyRequest { queue: queue.to_owned(), key: key.to_owned() };
        let send = |c, r| async move { tasks(c).free_key(r).await };
        let reply = self.call(RouteKey::Queue(queue), Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(RouteKey::Queue(queue), &reply.forwarded_to);
        Ok(())
    }

    /// Cancels the open tasks of a queue with these keys. Returns one result for each key, in the same order.
    ///
    /// # Errors
    /// As [`Client::cancel`].
    pub async fn cancel_by_key(&self, queue: &str, keys: &[String]) -> Result<Vec<Result<(), Error>>, Error> {
        let request =
            v1::CancelTasksRequest { queue: queue.to_owned(), keys: keys.to_vec(), ..Default::default() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { tasks(c).cancel_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(per_item(std::iter::repeat_n((), keys.len()), reply.errors))
    }

    /// Makes the waiting tasks of a queue with these keys due now. Returns one result for each key, in the same
    /// order.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub async fn run_by_key(&self, queue: &str, keys: &[String]) -> Result<Vec<Result<(), Error>>, Error> {
        let request =
            v1::RunTasksRequest { queue: queue.to_owned(), keys: keys.to_vec(), ..Default::default() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { tasks(c).run_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(per_item(std::iter::repeat_n((), keys.len()), reply.errors))
    }

    /// Redrives the dead tasks of a queue with these keys: each gets all its attempts again. `per_second` spreads
    /// them over time, as in [`Client::redrive`]. Returns one result for each key, in the same order.
    ///
    /// # Errors
    /// As [`Client::redrive`].
    pub async fn redrive_by_key(
        &self,
        queue: &str,
        keys: &[String],
        per_second: Option<f64>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let (of, keys_of) = (queue.to_owned(), keys.to_vec());
        let rate = per_second.unwrap_or(0.0);
        let request = v1::RedriveTasksRequest { queue: of, keys: keys_of, rate, ..Default::default() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { tasks(c).redrive_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(per_item(std::iter::repeat_n((), keys.len()), reply.errors))
    }

    /// Returns why the task with this key is not running. It is the task that [`Client::get_by_key`] returns.
    ///
    /// # Errors
    /// As [`Client::explain`].
    pub async fn explain_by_key(&self, queue: &str, key: &str) -> Result<v1::Explanation, Error> {
        let request =
            v1::ExplainTaskRequest { queue: queue.to_owned(), key: key.to_owned(), ..Default::default() };
        self.explain_one(RouteKey::Queue(queue), request).await
    }
}
