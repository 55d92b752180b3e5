//! Calls about queues: settings, pauses, purges, statistics.

use std::time::Duration;

use z4_proto::v1;
use z4_proto::v1::queues_client::QueuesClient;

use crate::call::Idempotency;
use crate::channel::Channel;
use crate::client::{incomplete, tasks};
use crate::endpoints::RouteKey;
use crate::task::{RetryPolicy, pb_duration};
use crate::{Client, Error};

/// A change to the settings of a queue. Settings that are not set here stay as they are. The server checks the
/// values, and its error names the field.
///
/// ```
/// # use std::time::Duration;
/// # use z4_client::QueuePatch;
/// let patch = QueuePatch::new().lease_duration(Duration::from_secs(60)).rate(100.0, None).unset("default_ttl");
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct QueuePatch {
    settings: v1::QueueSettings,
    /// The names of the fields that are set or cleared.
    paths: Vec<String>,
    etag: String,
    allow_missing: bool,
}

impl QueuePatch {
    /// Returns a patch that changes nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the patch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Converts the change into the message with the new settings. Fields that are only cleared are not in it.
    pub(crate) fn into_settings(self) -> v1::QueueSettings {
        self.settings
    }

    /// Makes the update fail with reason `ETAG_MISMATCH` unless the settings still have this etag.
    pub fn if_etag(mut self, etag: impl Into<String>) -> Self {
        self.etag = etag.into();
        self
    }

    /// Lets an update create the queue if it does not exist.
    pub fn or_create(mut self) -> Self {
        self.allow_missing = true;
        self
    }

    /// Clears a setting, so that policies and defaults apply again. Use the name of its field, such as `rate` or
    /// `groups.weight`.
    pub fn unset(self, field: impl Into<String>) -> Self {
        self.with(field, |_| {})
    }

    /// Sets the default lease duration, for consumers that do not ask for one: 100 ms to 12 h.
    pub fn lease_duration(self, span: Duration) -> Self {
        self.with("lease_duration", |settings| settings.lease_duration = Some(pb_duration(span)))
    }

    /// Sets how failed tasks are retried, unless a task has a policy of its own.
    pub fn retry(self, policy: RetryPolicy) -> Self {
        self.with("retry", |settings| settings.retry = Some(policy.to_pb()))
    }

    /// Sets how many failures make a task dead, unless the task says otherwise.
    pub fn max_attempts(self, attempts: u32) -> Self {
        self.with("max_attempts", |settings| settings.max_attempts = Some(attempts))
    }

    /// Sets reasons that make a task dead at once. They must match the reason of the failure exactly.
    pub fn non_retryable_reasons<R: Into<String>>(self, reasons: impl IntoIterator<Item = R>) -> Self {
        let reasons = reasons.into_iter().map(Into::into).collect();
        self.with("non_retryable_reasons", |settings| {
            settings.non_retryable_reasons = Some(v1::ReasonList { reasons });
        })
    }

    /// Sets how long finished tasks are kept, and how many of them at most.
    pub fn retention(self, age: Duration, count: Option<u64>) -> Self {
        let retention = v1::Retention { age: Some(pb_duration(age)), count };
        self.with("retention", |settings| settings.retention = Some(retention))
    }

    /// Sets how long tasks are kept that die from now on. By default, they stay until somebody removes or redrives
    /// them.
    pub fn dead_retention(self, age: Duration) -> Self {
        self.with("dead_retention", |settings| settings.dead_retention = Some(pb_duration(age)))
    }

    /// Sets the queue to which tasks move that die from now on. [`Client::send_back`] brings them back.
    pub fn dead_letter_queue(self, queue: impl Into<String>) -> Self {
        let queue = queue.into();
        self.with("dead_letter_queue", |settings| settings.dead_letter_queue = Some(queue))
    }

    /// Sets whether new limits for attempts and a longer TTL also apply to existing tasks.
    pub fn retroactive(self, is_on: bool) -> Self {
        self.with("retroactive", |settings| settings.retroactive = Some(is_on))
    }

    /// Replaces the labels of the queue itself.
    pub fn labels(self, labels: impl IntoIterator<Item = (String, String)>) -> Self {
        self.with("labels", |settings| {
            settings.labels = Some(v1::Labels { pairs: labels.into_iter().collect() })
        })
    }

    /// Lets z4 post each task to this URL. If the queue gets its first secret by this, the answer has it.
    pub fn webhook(self, text: impl Into<String>) -> Self {
        self.with("webhook", |settings| settings.webhook = Some(text.into()))
    }

    /// Sets the hosts that a task may name in its label `z4.webhook.url`, separated by commas.
    pub fn webhook_hosts(self, text: impl Into<String>) -> Self {
        self.with("webhook_hosts", |settings| settings.webhook_hosts = Some(text.into()))
    }

    /// Replaces the secret of the webhook: `whsec_…`, or `new`.
    pub fn webhook_secret(self, text: impl Into<String>) -> Self {
        self.with("webhook_secret", |settings| settings.webhook_secret = Some(text.into()))
    }

    /// Sets further headers of the webhook, with one `Name: value` on each line.
    pub fn webhook_headers(self, text: impl Into<String>) -> Self {
        self.with("webhook_headers", |settings| settings.webhook_headers = Some(text.into()))
    }

    /// Sets how long a request of the webhook may take.
    pub fn webhook_timeout(self, span: Duration) -> Self {
        self.with("webhook_timeout", |settings| settings.webhook_timeout = Some(pb_duration(span)))
    }

    /// Lets other consumers take over a consumer's tasks this long after its connection has closed. By default, they
    /// wait until the leases expire.
    pub fn takeover_delay(self, delay: Duration) -> Self {
        self.with("takeover_delay", |settings| settings.takeover_delay = Some(pb_duration(delay)))
    }

    /// Sets how long a due task may wait before the queue counts as late. Only alerts depend on it.
    pub fn latency_target(self, target: Duration) -> Self {
        self.with("latency_target", |settings| settings.latency_target = Some(pb_duration(target)))
    }

    /// Sets the percentage of tasks that may fail or expire without an alert: 0 to 100, by default 25.
    pub fn tolerated_failure_percent(self, percent: u32) -> Self {
        self.with("tolerated_failure_percent", |settings| settings.tolerated_failure_percent = Some(percent))
    }

    /// Sets how long one attempt may take, for tasks that have no limit of their own: at least 100 ms.
    pub fn time_limit(self, limit: Duration) -> Self {
        self.with("time_limit", |settings| settings.time_limit = Some(pb_duration(limit)))
    }

    /// Sets the TTL of tasks that have none of their own: they expire if they are not done this long after they were
    /// due.
    pub fn default_ttl(self, ttl: Duration) -> Self {
        self.with("default_ttl", |settings| settings.default_ttl = Some(pb_duration(ttl)))
    }

    /// Sets the default priority, for tasks that have none of their own. Lower numbers go first.
    pub fn default_priority(self, priority: u8) -> Self {
        self.with("default_priority", |settings| settings.default_priority = Some(priority.into()))
    }

    /// Sets how many waiting and leased tasks the queue can have. When it has that many, new tasks are refused with
    /// reason `QUEUE_FULL`.
    pub fn max_backlog(self, tasks: u64) -> Self {
        self.with("max_backlog", |settings| settings.max_backlog = Some(tasks))
    }

    /// Sets how many tasks are delivered per second, and how many can be delivered at once after a quiet time
    /// (`burst`). If `burst` is `None`, that is as many as in one second.
    pub fn rate(self, per_second: f64, burst: Option<u32>) -> Self {
        self.with("rate", |settings| settings.rate = Some(v1::Rate { per_second, burst }))
    }

    /// Sets how many tasks of the queue can be leased at the same time.
    pub fn concurrency(self, leases: u32) -> Self {
        self.with("concurrency", |settings| settings.concurrency = Some(leases))
    }

    /// Sets how many tasks of one group can be leased at the same time.
    pub fn group_concurrency(self, leases: u32) -> Self {
        self.with_group("groups.concurrency", |groups| groups.concurrency = Some(leases))
    }

    /// Sets the rate of each group, as [`QueuePatch::rate`] does for the whole queue.
    pub fn group_rate(self, per_second: f64, burst: Option<u32>) -> Self {
        self.with_group("groups.rate", |groups| groups.rate = Some(v1::Rate { per_second, burst }))
    }

    /// Sets the weight of groups that have none of their own. With weight 5, a group gets five tasks delivered while
    /// a group with weight 1 gets one.
    pub fn group_weight(self, weight: u32) -> Self {
        self.with_group("groups.weight", |groups| groups.weight = Some(weight))
    }

    /// Sets whether the tasks of each group run one at a time, in order.
    pub fn group_serial(self, serial: bool) -> Self {
        self.with_group("groups.serial", |groups| groups.serial = Some(serial))
    }

    /// Sets how long a task must wait until its priority is raised by one. This repeats until the task is delivered.
    pub fn ageing(self, span: Duration) -> Self {
        self.with("ageing", |settings| settings.ageing = Some(pb_duration(span)))
    }

    /// Sets a circuit breaker, which pauses the queue when too many tasks fail.
    pub fn breaker(self, breaker: v1::Breaker) -> Self {
        self.with("breaker", |settings| settings.breaker = Some(breaker))
    }

    /// Sets how many events about its tasks the queue keeps. 0 for none.
    pub fn events_kept(self, events: u64) -> Self {
        self.with("events_kept", |settings| settings.events_kept = Some(events))
    }

    fn with(mut self, path: impl Into<String>, set: impl FnOnce(&mut v1::QueueSettings)) -> Self {
        set(&mut self.settings);
        self.paths.push(path.into());
        self
    }

    fn with_group(self, path: &str, set: impl FnOnce(&mut v1::GroupSettings)) -> Self {
        self.with(path, |settings| set(settings.groups.get_or_insert_default()))
    }
}

impl From<v1::QueueSettings> for QueuePatch {
    /// Returns a patch that sets what is set in `settings`, and leaves the rest as it is.
    fn from(settings: v1::QueueSettings) -> Self {
        let paths = settings.values().map(|(setting, _)| setting.path.to_owned()).collect();
        Self { settings, paths, ..Self::default() }
    }
}

/// The result of one part of a purge; see [`Client::purge_queue_part`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PurgeProgress {
    /// How many tasks were purged.
    pub purged: u64,
    /// The token for the next part. None if this was the last one.
    pub next: Option<String>,
}

/// A page of queues with their statistics. See [`Client::list_queue_stats`].
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct QueueStatsPage {
    /// The queues on this page, by name.
    pub queues: Vec<v1::QueueStatus>,
    /// The token for the next page. None if this is the last one.
    pub next: Option<String>,
    /// Shards that have no leader now. Their queues are missing from the page.
    pub shards_without_leader: Vec<u32>,
}

pub(crate) fn queues(channel: Channel) -> QueuesClient<Channel> {
    QueuesClient::new(channel).max_decoding_message_size(z4_proto::MESSAGE_BYTES_MAX)
}

fn config(config: Option<v1::QueueConfig>) -> Result<v1::QueueConfig, Error> {
    config.ok_or_else(|| incomplete("queue"))
}

impl Client {
    /// Creates a queue before its first task. This is optional, because the first task creates the queue too.
    ///
    /// # Errors
    /// `AlreadyExists` with reason `QUEUE_EXISTS`; `Invalid`, which names the wrong field; any other kind.
    pub async fn create_queue(&self, queue: &str, patch: QueuePatch) -> Result<v1::QueueConfig, Error> {
        let request = v1::CreateQueueRequest { queue: queue.into(), settings: Some(patch.settings) };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).create_queue(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        config(reply.config)
    }

    /// Changes settings of a queue.
    ///
    /// # Errors
    /// `NotFound`, unless the patch has [`or_create`](QueuePatch::or_create); `Conflict` with reason `ETAG_MISMATCH`
    /// if the settings have another etag than the patch; `Invalid`, which names the wrong field; any other kind.
    pub async fn update_queue(&self, queue: &str, patch: QueuePatch) -> Result<v1::QueueConfig, Error> {
        let request = v1::UpdateQueueRequest {
            queue: queue.into(),
            settings: Some(patch.settings),
            update_mask: Some(z4_proto::FieldMask { paths: patch.paths }),
            etag: patch.etag,
            allow_missing: patch.allow_missing,
        };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).update_queue(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        config(reply.config)
    }

    /// Deletes a queue that has no tasks. If an etag is given, the settings of the queue must still have that etag.
    ///
    /// # Errors
    /// `Conflict` with reason `QUEUE_NOT_EMPTY` or `ETAG_MISMATCH`; `NotFound`; any other kind.
    pub async fn delete_queue(&self, queue: &str, etag: Option<&str>) -> Result<(), Error> {
        let request = v1::DeleteQueueRequest { queue: queue.into(), etag: etag.unwrap_or_default().into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).delete_queue(r).await };
        let reply = self.call(about, Idempotency::IfNotDone, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(())
    }

    /// Returns the settings of a queue: those that were set, those that are in effect, and where each comes from.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn queue_config(&self, queue: &str) -> Result<v1::QueueConfig, Error> {
        let request = v1::GetQueueSettingsRequest { queue: queue.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).get_queue_settings(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        config(reply.config)
    }

    /// Stops deliveries from a queue. Consumers keep the tasks that they hold, and new tasks are still accepted.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn pause_queue(&self, queue: &str, note: &str, author: &str) -> Result<(), Error> {
        let request = v1::PauseQueueRequest { queue: queue.into(), note: note.into(), author: author.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).pause_queue(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(())
    }

    /// Starts deliveries from a queue again.
    ///
    /// # Errors
    /// As [`Client::pause_queue`].
    pub async fn resume_queue(&self, queue: &str) -> Result<(), Error> {
        let request = v1::ResumeQueueRequest { queue: queue.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).resume_queue(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(())
    }

    /// Purges a queue: deletes all tasks that it has now and that are in one of these states. Without states, it
    /// deletes those that are waiting. Makes as many calls as needed, and returns how many tasks were deleted.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind. Tasks that were purged before the error stay purged.
    pub async fn purge_queue(&self, queue: &str, states: &[v1::PurgeState]) -> Result<u64, Error> {
        let mut purged = 0;
        let mut token = None;
        loop {
            let part = self.purge_queue_part(queue, states, token.as_deref()).await?;
            purged += part.purged;
            match part.next {
                Some(next) => token = Some(next),
                None => return Ok(purged),
            }
        }
    }

    /// Does as much of a purge as one call has time for. The first call has no token; each further call has the
    /// token that the one before it returned.
    ///
    /// If the answer to a part with a token is lost, the part is repeated, and the tasks of the lost answer are not
    /// counted. The first part is not repeated: it would also purge tasks that were created in the meantime.
    ///
    /// # Errors
    /// As [`Client::purge_queue`].
    pub async fn purge_queue_part(
        &self,
        queue: &str,
        states: &[v1::PurgeState],
        token: Option<&str>,
    ) -> Result<PurgeProgress, Error> {
        let request = v1::PurgeQueueRequest {
            queue: queue.into(),
            states: states.iter().map(|state| *state as i32).collect(),
            page_token: token.unwrap_or_default().into(),
        };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).purge_queue(r).await };
        let again = if token.is_some() { Idempotency::Always } else { Idempotency::IfNotDone };
        let reply = self.call(about, again, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        let next = Some(reply.next_page_token).filter(|token| !token.is_empty());
        Ok(PurgeProgress { purged: reply.purged, next })
    }

    /// Returns the statistics of a queue. This takes the same time however many tasks it has.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn queue_stats(&self, queue: &str) -> Result<v1::QueueStats, Error> {
        let request = v1::GetQueueStatsRequest { queue: queue.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).get_queue_stats(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        reply.stats.ok_or_else(|| incomplete("stats"))
    }

    /// Returns the consumers that are connected to `queue`, or to all queues that you may read. They are ordered by
    /// queue and name. Programs that call [`Client::lease`] count while they hold tasks or have polled lately.
    ///
    /// # Errors
    /// An error of any kind. A shard without a leader is no error: the answer names it.
    pub async fn consumers(&self, queue: Option<&str>) -> Result<v1::ListConsumersResponse, Error> {
        let request = v1::ListConsumersRequest { queue: queue.unwrap_or_default().into() };
        let send = |c, r| async move { tasks(c).list_consumers(r).await };
        self.call(queue.map_or(RouteKey::Nothing, RouteKey::Queue), Idempotency::Always, request, send).await
    }

    /// Returns a page of queues with their statistics, and why they are paused. `page_size` 0 means 100. The first
    /// page has an empty token. [`Client::list_queues`] is cheaper, but returns less.
    ///
    /// # Errors
    /// An error of any kind. A shard without a leader is no error: the page names it.
    pub async fn list_queue_stats(&self, page_size: u32, page_token: &str) -> Result<QueueStatsPage, Error> {
        let page_token = page_token.into();
        let request = v1::ListQueueStatsRequest { page_size, page_token, ..Default::default() };
        let send = |c, r| async move { queues(c).list_queue_stats(r).await };
        let reply = self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?;
        Ok(QueueStatsPage {
            queues: reply.queues,
            next: Some(reply.next_page_token).filter(|token| !token.is_empty()),
            shards_without_leader: reply.shards_without_leader,
        })
    }
}
