//! Calls that change, run, redrive and cancel existing tasks: by id, or all tasks of a queue that match a filter. Also
//! the call that says why a task is not running.

use std::time::Duration;

use bytes::Bytes;
use z4_proto::convert::timestamp;
use z4_proto::v1;
use z4_types::{Millis, TaskId};

use crate::call::Idempotency;
use crate::client::{about, incomplete, per_item, tasks};
use crate::endpoints::RouteKey;
use crate::task::pb_duration;
use crate::{Client, Error};

/// A change to a waiting task. Fields that are not set here stay as they are.
///
/// ```
/// # use std::time::Duration;
/// # use z4_client::TaskPatch;
/// let patch = TaskPatch::new().delay(Duration::from_secs(60)).priority(10);
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct TaskPatch {
    update: v1::TaskUpdate,
    paths: Vec<String>,
    etag: String,
}

impl TaskPatch {
    /// Returns a patch that changes nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the patch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Makes the task due at a point in time.
    pub fn deliver_at(mut self, time: Millis) -> Self {
        self.update.schedule = Some(v1::task_update::Schedule::DeliverAt(timestamp(time)));
        self.named("schedule")
    }

    /// Makes the task due this long from now.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.update.schedule = Some(v1::task_update::Schedule::Delay(pb_duration(delay)));
        self.named("schedule")
    }

    /// Sets the priority, 0 to 255. Lower numbers go first.
    pub fn priority(mut self, priority: u8) -> Self {
        self.update.priority = Some(priority.into());
        self.named("priority")
    }

    /// Sets the payload.
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.update.payload = Some(payload.into());
        self.named("payload")
    }

    /// Adds a label. All labels that are added here together replace those that the task has.
    pub fn metadata(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.update.metadata.insert(key.into(), value.into());
        self.named("metadata")
    }

    /// Removes all labels that the task has, even if none is added.
    pub fn clear_metadata(self) -> Self {
        self.named("metadata")
    }

    /// Makes the update fail with reason `TASK_CHANGED` if the task has changed since it had this etag.
    pub fn if_etag(mut self, etag: impl Into<String>) -> Self {
        self.etag = etag.into();
        self
    }

    /// Returns the request for this change. The caller adds which task it is about.
    fn into_pb(self) -> v1::UpdateTaskRequest {
        let Self { update, paths, etag } = self;
        let update_mask = Some(z4_proto::FieldMask { paths });
        v1::UpdateTaskRequest { update: Some(update), update_mask, etag, ..Default::default() }
    }

    fn named(mut self, path: &str) -> Self {
        if !self.paths.iter().any(|known| known == path) {
            self.paths.push(path.to_owned());
        }
        self
    }
}

/// Selects the tasks of a queue that match a filter, such as `state = dead AND last_error:timeout`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskSelection {
    /// The name of the queue.
    pub queue: String,
    /// The filter that the tasks must match.
    pub filter: String,
    /// Whether to only count the tasks, without changing them.
    pub dry_run: bool,
    /// The token that the previous call returned as [`BulkResult::next`]. Empty for the first call.
    pub page_token: String,
}

impl TaskSelection {
    fn to_pb(&self) -> v1::Selection {
        let Self { queue, filter, dry_run, page_token } = self.clone();
        v1::Selection { queue, filter, dry_run, page_token }
    }
}

/// What a call has done with the tasks of a [`TaskSelection`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BulkResult {
    /// How many tasks matched and were changed. In a dry run, how many would have been changed.
    pub changed: u64,
    /// How many tasks matched, but were changed by somebody else at the same time and therefore skipped.
    pub skipped: u64,
    /// The token for the next call. None if all tasks were handled.
    pub next: Option<String>,
}

impl BulkResult {
    fn from_pb(matched: Option<v1::Matched>) -> Result<Self, Error> {
        let v1::Matched { changed, skipped, next_page_token } = matched.ok_or_else(|| incomplete("count"))?;
        Ok(Self { changed, skipped, next: Some(next_page_token).filter(|token| !token.is_empty()) })
    }
}

/// A task after it was changed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpdatedTask {
    /// The new etag of the task.
    pub etag: String,
    /// When the task is delivered next.
    pub next_try: Millis,
}

/// Returns the ids and etags of tasks, in the form that requests need.
fn names(targets: &[(TaskId, Option<&str>)]) -> (Vec<String>, Vec<String>) {
    let ids = targets.iter().map(|(id, _)| id.to_string()).collect();
    let any = targets.iter().all(|(_, etag)| etag.is_none());
    let etags = targets.iter().map(|(_, etag)| etag.unwrap_or_default().to_owned());
    (ids, if any { Vec::new() } else { etags.collect() })
}

fn about_first(targets: &[(TaskId, Option<&str>)]) -> RouteKey<'static> {
    targets.first().map_or(RouteKey::Nothing, |(id, _)| about(*id))
}

impl Client {
    /// Changes a waiting task.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` with reason `TASK_LEASED` if a consumer holds it, `TASK_STATE` if it is dead, or
    /// `TASK_CHANGED` if it has another etag than the patch; `Invalid`, which names the wrong field; any other kind.
    pub async fn update(&self, id: TaskId, patch: TaskPatch) -> Result<UpdatedTask, Error> {
        let request = v1::UpdateTaskRequest { id: id.to_string(), ..patch.into_pb() };
        self.update_one(about(id), request).await
    }

    /// Changes the waiting task of a queue that has this key.
    ///
    /// # Errors
    /// As [`Client::update`].
    pub async fn update_by_key(
        &self,
        queue: &str,
        key: &str,
        patch: TaskPatch,
    ) -> Result<UpdatedTask, Error> {
        let request = v1::UpdateTaskRequest { queue: queue.into(), key: key.into(), ..patch.into_pb() };
        self.update_one(RouteKey::Queue(queue), request).await
    }

    async fn update_one(
        &self,
        about: RouteKey<'_>,
        request: v1::UpdateTaskRequest,
    ) -> Result<UpdatedTask, Error> {
        let send = |c, r| async move { tasks(c).update_task(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        let next_try = reply.next_try.ok_or_else(|| incomplete("time"))?;
        let next_try = z4_proto::convert::millis(next_try, "next_try")?;
        Ok(UpdatedTask { etag: reply.etag, next_try })
    }

    /// Changes the waiting tasks of a selection, as many as one call has time for. Call it again with the returned
    /// token for the rest.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; `Invalid`, which names the wrong field; any other kind. Tasks that were
    /// changed before the error stay changed.
    pub async fn update_all(&self, selection: &TaskSelection, patch: TaskPatch) -> Result<BulkResult, Error> {
        let TaskPatch { update, paths, .. } = patch;
        let request = v1::UpdateTasksRequest {
            selection: Some(selection.to_pb()),
            update: Some(update),
            update_mask: Some(z4_proto::FieldMask { paths }),
        };
        let about = RouteKey::Queue(&selection.queue);
        let send = |c, r| async move { tasks(c).update_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        BulkResult::from_pb(reply.matched)
    }

    /// Cancels up to 8,192 tasks, whatever they are doing. Those that come with an etag are cancelled only if they
    /// still have it. Returns one result for each task, in the same order.
    ///
    /// # Errors
    /// An error of any kind, for the whole batch.
    pub async fn cancel_if(
        &self,
        targets: &[(TaskId, Option<&str>)],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let (ids, etags) = names(targets);
        let request = v1::CancelTasksRequest { ids, etags, ..Default::default() };
        let about = about_first(targets);
        let send = |c, r| async move { tasks(c).cancel_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(per_item(std::iter::repeat_n((), targets.len()), reply.errors))
    }

    /// Cancels the tasks of a selection, as many as one call has time for. The filter must not be empty.
    ///
    /// # Errors
    /// As [`Client::update_all`].
    pub async fn cancel_all(&self, selection: &TaskSelection) -> Result<BulkResult, Error> {
        let request = v1::CancelTasksRequest { selection: Some(selection.to_pb()), ..Default::default() };
        let about = RouteKey::Queue(&selection.queue);
        let send = |c, r| async move { tasks(c).cancel_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        BulkResult::from_pb(reply.matched)
    }

    /// Makes waiting tasks due now. Returns one result for each task, in the same order.
    ///
    /// # Errors
    /// As [`Client::cancel_if`].
    pub async fn run(&self, targets: &[(TaskId, Option<&str>)]) -> Result<Vec<Result<(), Error>>, Error> {
        let (ids, etags) = names(targets);
        let request = v1::RunTasksRequest { ids, etags, ..Default::default() };
        let about = about_first(targets);
        let send = |c, r| async move { tasks(c).run_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(per_item(std::iter::repeat_n((), targets.len()), reply.errors))
    }

    /// Makes the scheduled tasks of a selection due now, as many as one call has time for.
    ///
    /// # Errors
    /// As [`Client::update_all`].
    pub async fn run_all(&self, selection: &TaskSelection) -> Result<BulkResult, Error> {
        let request = v1::RunTasksRequest { selection: Some(selection.to_pb()), ..Default::default() };
        let about = RouteKey::Queue(&selection.queue);
        let send = |c, r| async move { tasks(c).run_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        BulkResult::from_pb(reply.matched)
    }

    /// Redrives dead tasks: each gets all its attempts again. Returns one result for each task, in the same order.
    /// With a rate, the tasks come due one after the other at that rate; without one, all are due at once.
    ///
    /// # Errors
    /// As [`Client::cancel_if`].
    pub async fn redrive(
        &self,
        targets: &[(TaskId, Option<&str>)],
        per_second: Option<f64>,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let (ids, etags) = names(targets);
        let rate = per_second.unwrap_or(0.0);
        let request = v1::RedriveTasksRequest { ids, etags, rate, ..Default::default() };
        let about = about_first(targets);
        let send = |c, r| async move { tasks(c).redrive_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(per_item(std::iter::repeat_n((), targets.len()), reply.errors))
    }

    /// Redrives the dead tasks of a selection: each gets all its attempts again. One call handles as many as it
    /// has time for.
    ///
    /// # Errors
    /// As [`Client::update_all`].
    pub async fn redrive_all(
        &self,
        selection: &TaskSelection,
        per_second: Option<f64>,
    ) -> Result<BulkResult, Error> {
        let (selected, rate) = (Some(selection.to_pb()), per_second.unwrap_or(0.0));
        let request = v1::RedriveTasksRequest { selection: selected, rate, ..Default::default() };
        let about = RouteKey::Queue(&selection.queue);
        let send = |c, r| async move { tasks(c).redrive_tasks(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        BulkResult::from_pb(reply.matched)
    }

    /// Returns why a task is not running, and what to do about it.
    ///
    /// # Errors
    /// `NotFound` if it has ended or never existed; any other kind.
    pub async fn explain(&self, id: TaskId) -> Result<v1::Explanation, Error> {
        let request = v1::ExplainTaskRequest { id: id.to_string(), ..Default::default() };
        self.explain_one(about(id), request).await
    }

    pub(crate) async fn explain_one(
        &self,
        about: RouteKey<'_>,
        request: v1::ExplainTaskRequest,
    ) -> Result<v1::Explanation, Error> {
        let send = |c, r| async move { tasks(c).explain_task(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        reply.explanation.ok_or_else(|| incomplete("explanation"))
    }
}
