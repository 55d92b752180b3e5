//! Work of several steps: batches, the results of predecessors, and sending dead letters back.
//!
//! All of it needs cluster version 2. A batch has an id of the same form as a task.
//!
//! # Not here
//! - How a handler gives follow-ups: [`HandlerSuccess`](crate::HandlerSuccess).
//! - Pushes that merely share a request: `batching.rs`.

use z4_proto::v1::{self, steps_client::StepsClient};
use z4_proto::{MESSAGE_BYTES_MAX, convert};
use z4_types::{ErrorKind, TaskId, labels};

use crate::call::Idempotency;
use crate::channel::Channel;
use crate::client::about;
use crate::endpoints::RouteKey;
use crate::{
    Batch, BulkResult, Client, Error, FollowUp, ListTasks, NewTask, Page, Predecessor, TaskSelection, random,
};

/// How many tasks the server sends back in one call.
const SENT_BACK_MAX: u32 = 1_000;

/// A batch to open: tasks in any queues that are counted together, with callbacks for their end.
///
/// ```no_run
/// # use z4_client::{Client, Error, NewBatch, NewTask};
/// # async fn example(client: Client) -> Result<(), Error> {
/// let batch = client.open_batch(NewBatch::new("pages").on_success("books", NewTask::new("bind"))).await?;
/// client.create("pages", NewTask::new("page 1").batch(batch)).await?;
/// client.close_batch(batch).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct NewBatch(v1::OpenBatchRequest);

impl NewBatch {
    /// Returns a batch that belongs to `queue`, and is listed there.
    pub fn new(queue: impl Into<String>) -> Self {
        Self(v1::OpenBatchRequest { queue: queue.into(), ..Default::default() })
    }

    /// Says what the batch is for, in at most 1 KiB.
    pub fn description(mut self, text: impl Into<String>) -> Self {
        self.0.description = text.into();
        self
    }

    /// Sets the task that is created when the batch is closed and all its tasks have succeeded, also after redrives. It
    /// gets the labels `z4.batch.id`, `z4.batch.total`, `z4.batch.succeeded`, `z4.batch.dead` and `z4.batch.cancelled`.
    pub fn on_success(mut self, queue: impl Into<String>, task: NewTask) -> Self {
        self.0.on_success = Some(FollowUp::new(queue, task).0);
        self
    }

    /// Sets the task that is created when the batch is closed and for the first time has no open task. Some may be dead
    /// or cancelled. It gets the same labels as [`NewBatch::on_success`].
    pub fn on_end(mut self, queue: impl Into<String>, task: NewTask) -> Self {
        self.0.on_end = Some(FollowUp::new(queue, task).0);
        self
    }

    /// Adds a task that exists if, and only if, the batch does. With the callbacks, there can be 1,000 with 1 MiB
    /// together. Push further ones with [`NewTask::batch`].
    pub fn task(mut self, queue: impl Into<String>, task: NewTask) -> Self {
        self.0.tasks.push(FollowUp::new(queue, task).0);
        self
    }

    /// Closes the batch at once, so that a whole fan-out is one call.
    pub fn closed(mut self) -> Self {
        self.0.close = true;
        self
    }

    /// Sets a request id, like [`NewTask::request_id`].
    pub fn request_id(mut self, id: impl Into<String>) -> Self {
        self.0.request_id = id.into();
        self
    }
}

impl Client {
    /// Opens a batch, and returns its id. Retries cannot open it twice.
    ///
    /// # Errors
    /// As [`Client::create`]; also `Conflict` if the queue has too many unfinished batches.
    pub async fn open_batch(&self, batch: NewBatch) -> Result<TaskId, Error> {
        let mut request = batch.0;
        if request.request_id.is_empty() {
            request.request_id = random::next_request_id();
        }
        let queue = request.queue.clone();
        let request_id = request.request_id.clone();

        let send = |c, r| async move { steps(c).open_batch(r).await };
        let reply = self.call(RouteKey::Queue(&queue), Idempotency::SameId, request, send).await;
        Ok(convert::task_id(&reply.map_err(|error| error.of_create(&request_id))?.id, "id")?)
    }

    /// Returns a batch with its counts.
    ///
    /// # Errors
    /// `NotFound` if it has finished long ago, or never existed; any other kind.
    pub async fn get_batch(&self, id: TaskId) -> Result<Batch, Error> {
        let send = |c, r| async move { steps(c).get_batch(r).await };
        self.call(about(id), Idempotency::Always, named(id), send).await
    }

    /// Returns a page of the unfinished or the `finished` batches of a queue, the oldest first. The token of the first
    /// page is empty.
    ///
    /// # Errors
    /// An error of any kind.
    pub async fn list_batches(
        &self,
        queue: &str,
        finished: bool,
        page_token: &str,
    ) -> Result<Page<Batch>, Error> {
        let request = v1::ListBatchesRequest { queue: queue.into(), finished, page_token: page_token.into() };
        let send = |c, r| async move { steps(c).list_batches(r).await };
        let reply = self.call(RouteKey::Queue(queue), Idempotency::Always, request, send).await?;
        let next = Some(reply.next_page_token).filter(|token| !token.is_empty());
        Ok(Page { items: reply.batches, next, freshness: None, sorted: None })
    }

    /// Says that all tasks were added, so that the callbacks can come. The handlers of its tasks can still add more.
    ///
    /// # Errors
    /// As [`Client::get_batch`].
    pub async fn close_batch(&self, id: TaskId) -> Result<(), Error> {
        let send = |c, r| async move { steps(c).close_batch(r).await };
        self.call(about(id), Idempotency::Always, named(id), send).await.map(drop)
    }

    /// Closes a batch. Its open and dead tasks are cancelled in the background.
    ///
    /// # Errors
    /// As [`Client::get_batch`].
    pub async fn cancel_batch(&self, id: TaskId) -> Result<(), Error> {
        let send = |c, r| async move { steps(c).cancel_batch(r).await };
        self.call(about(id), Idempotency::Always, named(id), send).await.map(drop)
    }

    /// Has the dead tasks of a batch redriven in the background.
    ///
    /// # Errors
    /// As [`Client::get_batch`].
    pub async fn retry_batch(&self, id: TaskId) -> Result<(), Error> {
        let send = |c, r| async move { steps(c).retry_batch(r).await };
        self.call(about(id), Idempotency::IfNotDone, named(id), send).await.map(drop)
    }

    /// Returns the outcomes and results of all tasks in the [`after`](NewTask::after) of a task, in that order.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn predecessors(&self, id: TaskId) -> Result<Vec<Predecessor>, Error> {
        let mut request = v1::ListPredecessorsRequest { id: id.to_string(), page_token: String::new() };
        let send = |c, r| async move { steps(c).list_predecessors(r).await };
        let mut all = Vec::new();
        loop {
            let page = self.call(about(id), Idempotency::Always, request.clone(), send).await?;
            all.extend(page.predecessors);
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Moves tasks from a dead-letter queue back to where they first died. They get new ids and all their attempts.
    /// Returns the name of that queue for each task, in the same order.
    ///
    /// # Errors
    /// An error of any kind. Some tasks may be on their way then, and it is safe to call this again.
    pub async fn send_back(&self, ids: &[TaskId]) -> Result<Vec<Result<String, Error>>, Error> {
        let send = |c, r| async move { steps(c).send_back_tasks(r).await };
        let mut results = Vec::new();
        for part in ids.chunks(SENT_BACK_MAX as usize) {
            let request = v1::SendBackTasksRequest { ids: part.iter().map(ToString::to_string).collect() };
            for sent in self.call(about(part[0]), Idempotency::IfNotDone, request, send).await?.results {
                results.push(sent.failure.map_or(Ok(sent.queue), |failure| Err(failure.into())));
            }
        }
        Ok(results)
    }

    /// Sends back the dead letters on one page of a selection. Call it again with its token for the rest. Those
    /// that a consumer holds are skipped. Tasks can die again meanwhile, so limit `created_at` in the filter.
    ///
    /// # Errors
    /// As [`Client::update_all`].
    pub async fn send_back_all(&self, selection: &TaskSelection) -> Result<BulkResult, Error> {
        let TaskSelection { queue, filter, dry_run, page_token } = selection.clone();
        let list = ListTasks { queue, filter, page_token, page_size: SENT_BACK_MAX, ..Default::default() };
        let page = self.list(list).await?;
        let letters = page.items.iter().filter(|task| task.metadata.contains_key(labels::DEAD_QUEUE));
        let ids = Vec::from_iter(letters.map(|task| task.id));

        let mut skipped = 0;
        if !dry_run {
            for error in self.send_back(&ids).await?.into_iter().filter_map(Result::err) {
                match error.kind() {
                    ErrorKind::Conflict | ErrorKind::NotFound => skipped += 1,
                    _ => return Err(error),
                }
            }
        }
        Ok(BulkResult { changed: ids.len() as u64 - skipped, skipped, next: page.next })
    }
}

fn named(id: TaskId) -> v1::BatchRequest {
    v1::BatchRequest { id: id.to_string() }
}

fn steps(channel: Channel) -> StepsClient<Channel> {
    StepsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
