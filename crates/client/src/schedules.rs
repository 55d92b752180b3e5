//! Calls about schedules, which create tasks at certain times.

use std::time::Duration;

use bytes::Bytes;
use z4_proto::convert::{self, timestamp};
use z4_proto::v1;
use z4_proto::v1::schedules_client::SchedulesClient;
use z4_types::{Millis, TaskId};

use crate::call::Idempotency;
use crate::channel::Channel;
use crate::client::incomplete;
use crate::endpoints::RouteKey;
use crate::task::{NewTask, RetryPolicy, pb_duration};
use crate::values::STRING_LABEL;
use crate::{Client, Error, random};

/// A new schedule, or a change to one. Fields that are not set here stay as they are. The server checks the
/// values, and its error names the field.
///
/// ```
/// # use std::time::Duration;
/// # use z4_client::{NewTask, OverlapPolicy, SchedulePatch};
/// let nightly = SchedulePatch::new()
///     .cron("30 2 * * MON-FRI")
///     .time_zone("Europe/Berlin")
///     .overlap(OverlapPolicy::BufferOne)
///     .task(NewTask::new("report").ttl(Duration::from_secs(3_600)));
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct SchedulePatch {
    schedule: v1::Schedule,
    /// The names of the fields that are set or cleared.
    paths: Vec<String>,
    etag: String,
    allow_missing: bool,
}

impl SchedulePatch {
    /// Returns a patch that changes nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the patch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Makes the update fail with reason `ETAG_MISMATCH` unless the schedule still has this etag.
    pub fn if_etag(mut self, etag: impl Into<String>) -> Self {
        self.etag = etag.into();
        self
    }

    /// Lets an update create the schedule if it does not exist.
    pub fn or_create(mut self) -> Self {
        self.allow_missing = true;
        self
    }

    /// Resets a field to its default. Use its name in the API, such as `start_at`, `jitter` or `task.ttl`.
    pub fn unset(self, field: impl Into<String>) -> Self {
        self.with(field, |_| {})
    }

    /// Sets when the schedule runs: `0 9 * * MON-FRI`, with seconds `*/10 * * * * *`, `@daily` or `@every 90s`.
    pub fn cron(self, expression: impl Into<String>) -> Self {
        let expression = expression.into();
        self.with("cron", |schedule| schedule.cron = expression)
    }

    /// Sets the time zone of the cron expression, such as `Europe/Berlin`. The default is UTC.
    pub fn time_zone(self, zone: impl Into<String>) -> Self {
        let zone = zone.into();
        self.with("time_zone", |schedule| schedule.time_zone = zone)
    }

    /// Sets a start. The schedule does not run before this time, and `@every` counts from it.
    pub fn start_at(self, time: Millis) -> Self {
        self.with("start_at", |schedule| schedule.start_at = Some(timestamp(time)))
    }

    /// Sets an end. The schedule does not run after this time.
    pub fn end_at(self, time: Millis) -> Self {
        self.with("end_at", |schedule| schedule.end_at = Some(timestamp(time)))
    }

    /// Sets what to do when the next task is due but the schedule's last task has not ended yet. By default, no new
    /// task is created.
    pub fn overlap(self, policy: v1::OverlapPolicy) -> Self {
        self.with("overlap", |schedule| schedule.overlap = policy.into())
    }

    /// Sets how late a task can still be created after an outage. Tasks that would be later are skipped. The default
    /// is an hour.
    pub fn catch_up_window(self, span: Duration) -> Self {
        self.with("catch_up_window", |schedule| schedule.catch_up_window = Some(pb_duration(span)))
    }

    /// Delays each task by a random time up to this long, so that many schedules do not run at the same moment.
    pub fn jitter(self, span: Duration) -> Self {
        self.with("jitter", |schedule| schedule.jitter = Some(pb_duration(span)))
    }

    /// Sets the task that is created each time.
    pub fn task(self, task: NewTask) -> Self {
        self.with("task", |schedule| schedule.task = Some(task.0))
    }

    /// Sets the type of the tasks.
    pub fn task_type(self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.with_task("task.type", |task| task.r#type = name)
    }

    /// Sets the payload of the tasks.
    pub fn payload(self, payload: impl Into<Bytes>) -> Self {
        let payload = payload.into();
        self.with_task("task.payload", |task| {
            task.payload = payload;
            task.metadata.remove(STRING_LABEL);
        })
    }

    /// Sets the labels of the schedule's tasks. These labels replace all earlier ones.
    pub fn metadata(self, pairs: impl IntoIterator<Item = (String, String)>) -> Self {
        self.with_task("task.metadata", |task| {
            // That label belongs to the payload.
            task.metadata.retain(|name, _| name == STRING_LABEL);
            task.metadata.extend(pairs);
        })
    }

    /// Sets the priority of the tasks.
    pub fn priority(self, priority: u8) -> Self {
        self.with_task("task.priority", |task| task.priority = Some(priority.into()))
    }

    /// Sets how many failures make a task dead.
    pub fn max_attempts(self, attempts: u32) -> Self {
        self.with_task("task.max_attempts", |task| task.max_attempts = Some(attempts))
    }

    /// Sets how the tasks are retried.
    pub fn retry(self, policy: RetryPolicy) -> Self {
        self.with_task("task.retry", |task| task.retry = Some(policy.to_pb()))
    }

    /// Sets how long one attempt of a task may take.
    pub fn time_limit(self, limit: Duration) -> Self {
        self.with_task("task.time_limit", |task| task.time_limit = Some(pb_duration(limit)))
    }

    /// Sets how long a task and its result are kept after its end.
    pub fn keep(self, span: Duration) -> Self {
        self.with_task("task.keep", |task| task.keep = Some(pb_duration(span)))
    }

    /// Sets the group of the tasks.
    pub fn group(self, group: impl Into<String>) -> Self {
        let group = group.into();
        self.with_task("task.group", |task| task.group = group)
    }

    /// Sets how long after its creation a task expires, if it is not done by then.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with_task("task.ttl", |task| task.ttl = Some(pb_duration(ttl)))
    }

    fn with(mut self, path: impl Into<String>, set: impl FnOnce(&mut v1::Schedule)) -> Self {
        set(&mut self.schedule);
        self.paths.push(path.into());
        self
    }

    fn with_task(self, path: &str, set: impl FnOnce(&mut v1::NewTask)) -> Self {
        self.with(path, |schedule| set(schedule.task.get_or_insert_default()))
    }
}

impl From<v1::Schedule> for SchedulePatch {
    /// Returns a change that replaces the whole schedule. Fields that are not set get their defaults.
    fn from(schedule: v1::Schedule) -> Self {
        Self { schedule, paths: vec!["*".to_owned()], ..Self::default() }
    }
}

impl From<SchedulePatch> for v1::Schedule {
    /// Returns the fields that the change sets.
    fn from(patch: SchedulePatch) -> Self {
        patch.schedule
    }
}

/// All schedules of a program, for [`Client::declare_schedules`].
///
/// ```
/// # use z4_client::{SchedulePatch, ScheduleSet};
/// let set = ScheduleSet::new("shop")
///     .schedule("reports", "nightly", SchedulePatch::new().cron("30 2 * * *"))
///     .schedule("carts", "sweep", SchedulePatch::new().cron("@every 10m"));
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct ScheduleSet(v1::DeclareSchedulesRequest);

impl ScheduleSet {
    /// Returns a set with this name, and without schedules.
    pub fn new(name: impl Into<String>) -> Self {
        Self(v1::DeclareSchedulesRequest { set: name.into(), ..Default::default() })
    }

    /// Adds a schedule. Fields that `patch` does not set get their defaults, and its etag is not used.
    pub fn schedule(
        mut self,
        queue: impl Into<String>,
        name: impl Into<String>,
        patch: SchedulePatch,
    ) -> Self {
        let schedule = Some(patch.schedule);
        self.0.schedules.push(v1::CreateScheduleRequest { queue: queue.into(), name: name.into(), schedule });
        self
    }

    /// Makes the declaration only say what it would do.
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }
}

/// What [`Client::run_schedule`] has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleRun {
    /// A task was created. This is its id.
    Created(TaskId),
    /// No task was created yet, because the schedule's last task, which has this id, has not ended. A new task is
    /// created as soon as it has.
    Waits(TaskId),
}

fn schedules(channel: Channel) -> SchedulesClient<Channel> {
    SchedulesClient::new(channel).max_decoding_message_size(z4_proto::MESSAGE_BYTES_MAX)
}

fn status(schedule: Option<v1::ScheduleStatus>) -> Result<v1::ScheduleStatus, Error> {
    schedule.ok_or_else(|| incomplete("schedule"))
}

fn times(slots: Vec<z4_proto::Timestamp>) -> Result<Vec<Millis>, Error> {
    slots.into_iter().map(|slot| Ok(convert::millis(slot, "slots")?)).collect()
}

impl Client {
    /// Creates a schedule in a queue. The queue is created, too, if it does not exist.
    ///
    /// # Errors
    /// `AlreadyExists` with reason `SCHEDULE_EXISTS`; `Invalid`, for example with reason `CRON_INVALID` or
    /// `ZONE_UNKNOWN`; any other kind.
    pub async fn create_schedule(
        &self,
        queue: &str,
        name: &str,
        patch: SchedulePatch,
    ) -> Result<v1::ScheduleStatus, Error> {
        let schedule = Some(patch.schedule);
        let request = v1::CreateScheduleRequest { queue: queue.into(), name: name.into(), schedule };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).create_schedule(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        status(reply.schedule)
    }

    /// Changes a schedule.
    ///
    /// # Errors
    /// `NotFound`, unless the patch has [`or_create`](SchedulePatch::or_create); `Conflict` with reason `ETAG_MISMATCH`
    /// if the schedule has another etag than the patch; `Invalid` as [`Client::create_schedule`]; any other kind.
    pub async fn update_schedule(
        &self,
        queue: &str,
        name: &str,
        patch: SchedulePatch,
    ) -> Result<v1::ScheduleStatus, Error> {
        let request = v1::UpdateScheduleRequest {
            queue: queue.into(),
            name: name.into(),
            schedule: Some(patch.schedule),
            update_mask: Some(z4_proto::FieldMask { paths: patch.paths }),
            etag: patch.etag,
            allow_missing: patch.allow_missing,
        };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).update_schedule(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        status(reply.schedule)
    }

    /// Creates or changes the schedules of a set, and deletes those that it had before and has no longer. A schedule
    /// that is the same keeps its next time, and a pause stays.
    ///
    /// # Errors
    /// `Invalid` as [`Client::create_schedule`]; `AlreadyExists` if a schedule belongs to another set. After any other
    /// kind, a part may have been done, and repeating the call does the rest.
    pub async fn declare_schedules(&self, set: ScheduleSet) -> Result<v1::DeclareSchedulesResponse, Error> {
        let send = |c, r| async move { schedules(c).declare_schedules(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, set.0, send).await
    }

    /// Returns a schedule with its next times.
    ///
    /// # Errors
    /// `NotFound` with reason `SCHEDULE_NOT_FOUND`; any other kind.
    pub async fn schedule(&self, queue: &str, name: &str) -> Result<v1::ScheduleStatus, Error> {
        let request = v1::GetScheduleRequest { queue: queue.into(), name: name.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).get_schedule(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        status(reply.schedule)
    }

    /// Returns a page of a queue's schedules, by name, and the token for the next page. Use None for the first
    /// page. The last page has no token.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn list_schedules(
        &self,
        queue: &str,
        token: Option<&str>,
    ) -> Result<(Vec<v1::ScheduleStatus>, Option<String>), Error> {
        let page_token = token.unwrap_or_default().into();
        let request = v1::ListSchedulesRequest { queue: queue.into(), page_size: 0, page_token };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).list_schedules(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok((reply.schedules, Some(reply.next_page_token).filter(|token| !token.is_empty())))
    }

    /// Returns a page of the schedules of all queues that you may read, by queue and name, like
    /// [`Client::list_schedules`]. `page_size` 0 means 100.
    ///
    /// # Errors
    /// An error of any kind.
    pub async fn list_all_schedules(
        &self,
        page_size: u32,
        token: Option<&str>,
    ) -> Result<(Vec<v1::ScheduleStatus>, Option<String>), Error> {
        let page_token = token.unwrap_or_default().into();
        let request = v1::ListSchedulesRequest { queue: String::new(), page_size, page_token };
        let send = |c, r| async move { schedules(c).list_schedules(r).await };
        let reply = self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?;
        Ok((reply.schedules, Some(reply.next_page_token).filter(|token| !token.is_empty())))
    }

    /// Stops a schedule, and returns its new etag. Times that pass during the pause are skipped for good.
    ///
    /// # Errors
    /// `NotFound`; any other kind. Repeating the call is safe.
    pub async fn pause_schedule(
        &self,
        queue: &str,
        name: &str,
        note: &str,
        author: &str,
    ) -> Result<String, Error> {
        let request = v1::PauseScheduleRequest {
            queue: queue.into(),
            name: name.into(),
            note: note.into(),
            author: author.into(),
            etag: String::new(),
        };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).pause_schedule(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(reply.etag)
    }

    /// Lets a schedule run again, beginning with its next time, and returns its new etag.
    ///
    /// # Errors
    /// As [`Client::pause_schedule`].
    pub async fn resume_schedule(&self, queue: &str, name: &str) -> Result<String, Error> {
        let request =
            v1::ResumeScheduleRequest { queue: queue.into(), name: name.into(), etag: String::new() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).resume_schedule(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(reply.etag)
    }

    /// Creates a schedule's task now, even if the schedule is paused.
    ///
    /// # Errors
    /// `Conflict` with reason `SCHEDULE_OVERLAPS` if the last task has not ended and the overlap policy says skip;
    /// `NotFound`; any other kind.
    pub async fn run_schedule(&self, queue: &str, name: &str) -> Result<ScheduleRun, Error> {
        let request_id = random::request_id();
        let request = v1::RunScheduleRequest { queue: queue.into(), name: name.into(), request_id };
        let about = RouteKey::Queue(queue);
        // This call is not repeated if it may have been done. If the first attempt only planned a later task, a
        // second one would be refused.
        let send = |c, r| async move { schedules(c).run_schedule(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(match reply.task_id.as_str() {
            "" => ScheduleRun::Waits(convert::task_id(&reply.open_task_id, "open_task_id")?),
            id => ScheduleRun::Created(convert::task_id(id, "task_id")?),
        })
    }

    /// Deletes a schedule and its history. If an etag is given, the schedule must still have it. Tasks that were
    /// created stay.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` with reason `ETAG_MISMATCH`; any other kind.
    pub async fn delete_schedule(&self, queue: &str, name: &str, etag: Option<&str>) -> Result<(), Error> {
        let etag = etag.unwrap_or_default().into();
        let request = v1::DeleteScheduleRequest { queue: queue.into(), name: name.into(), etag };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).delete_schedule(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(())
    }

    /// Returns the next `count` times at which a schedule runs, at most 100.
    ///
    /// # Errors
    /// `NotFound`; any other kind.
    pub async fn next_slots(&self, queue: &str, name: &str, count: u32) -> Result<Vec<Millis>, Error> {
        let request =
            v1::ListSlotsRequest { queue: queue.into(), name: name.into(), count, ..Default::default() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).list_slots(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        times(reply.slots)
    }

    /// Returns the next `count` times of a cron expression in a time zone. If the zone is empty, it is UTC.
    ///
    /// # Errors
    /// `Invalid` with reason `CRON_INVALID` or `ZONE_UNKNOWN`; any other kind.
    pub async fn preview_slots(&self, cron: &str, zone: &str, count: u32) -> Result<Vec<Millis>, Error> {
        let request =
            v1::ListSlotsRequest { cron: cron.into(), time_zone: zone.into(), count, ..Default::default() };
        let send = |c, r| async move { schedules(c).list_slots(r).await };
        let reply = self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?;
        times(reply.slots)
    }

    /// Returns what a schedule did the last times when it was due to run, latest first. `limit` 0 means all that
    /// are kept, which are 100.
    ///
    /// # Errors
    /// `NotFound`; any other kind.
    pub async fn schedule_history(
        &self,
        queue: &str,
        name: &str,
        limit: u32,
    ) -> Result<Vec<v1::SlotRecord>, Error> {
        let request = v1::ListScheduleHistoryRequest { queue: queue.into(), name: name.into(), limit };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { schedules(c).list_schedule_history(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(reply.slots)
    }
}
