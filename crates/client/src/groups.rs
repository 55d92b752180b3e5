//! Calls about the groups of a queue and their limits, and about why a queue delivers nothing.

use z4_proto::v1;

use crate::call::Idempotency;
use crate::client::incomplete;
use crate::endpoints::RouteKey;
use crate::queues::queues;
use crate::{Client, Error, Page};

/// A change to the settings of one group. Settings that are not set here stay as they are.
///
/// ```
/// # use z4_client::GroupPatch;
/// let patch = GroupPatch::new().weight(5).concurrency(2).unset("rate");
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
#[must_use]
pub struct GroupPatch {
    settings: v1::GroupSettings,
    paths: Vec<String>,
}

impl GroupPatch {
    /// Returns a patch that changes nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the patch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Clears a setting, so that the setting of the queue applies again. The settings are `weight`, `serial`,
    /// `concurrency` and `rate`.
    pub fn unset(self, field: impl Into<String>) -> Self {
        self.with(field, |_| {})
    }

    /// Sets the weight of the group, 1 to 1,000. With weight 5, the group gets five tasks delivered while a group
    /// with weight 1 gets one.
    pub fn weight(self, weight: u32) -> Self {
        self.with("weight", |settings| settings.weight = Some(weight))
    }

    /// Sets whether the tasks of the group run one at a time, in order.
    pub fn serial(self, serial: bool) -> Self {
        self.with("serial", |settings| settings.serial = Some(serial))
    }

    /// Sets how many tasks of the group can be leased at the same time.
    pub fn concurrency(self, leases: u32) -> Self {
        self.with("concurrency", |settings| settings.concurrency = Some(leases))
    }

    /// Sets how many tasks of the group are delivered per second, and how many can be delivered at once after a
    /// quiet time (`burst`). If `burst` is `None`, that is as many as in one second.
    pub fn rate(self, per_second: f64, burst: Option<u32>) -> Self {
        self.with("rate", |settings| settings.rate = Some(v1::Rate { per_second, burst }))
    }

    fn with(mut self, path: impl Into<String>, set: impl FnOnce(&mut v1::GroupSettings)) -> Self {
        set(&mut self.settings);
        self.paths.push(path.into());
        self
    }
}

impl Client {
    /// Changes the settings of one group of a queue. The group does not need to have tasks yet.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; `Invalid`, which names the wrong field; `Overloaded` with reason
    /// `TOO_MANY_GROUPS`; any other kind.
    pub async fn set_group(&self, queue: &str, group: &str, patch: GroupPatch) -> Result<v1::Group, Error> {
        let request = v1::SetGroupRequest {
            queue: queue.into(),
            group: group.into(),
            settings: Some(patch.settings),
            update_mask: Some(z4_proto::FieldMask { paths: patch.paths }),
        };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).set_group(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        reply.group.ok_or_else(|| incomplete("group"))
    }

    /// Returns one group. If it has no tasks and no settings, that is not an error: the settings of the queue
    /// apply to it.
    ///
    /// # Errors
    /// `NotFound` if there is no such queue; any other kind.
    pub async fn get_group(&self, queue: &str, group: &str) -> Result<v1::Group, Error> {
        let request = v1::GetGroupRequest { queue: queue.into(), group: group.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).get_group(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        reply.group.ok_or_else(|| incomplete("group"))
    }

    /// Returns a page of a queue's groups: first those that have tasks, then those that only have settings. `page_size`
    /// 0 means 100. The token of the first page is empty.
    ///
    /// # Errors
    /// As [`Client::get_group`].
    pub async fn list_groups(
        &self,
        queue: &str,
        page_size: u32,
        page_token: &str,
    ) -> Result<Page<v1::Group>, Error> {
        let request = v1::ListGroupsRequest { queue: queue.into(), page_size, page_token: page_token.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).list_groups(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        let next = Some(reply.next_page_token).filter(|token| !token.is_empty());
        Ok(Page { items: reply.groups, next, freshness: None, sorted: None })
    }

    /// Returns what keeps the queue from delivering tasks now. The obstacle that has to be removed first comes
    /// first. If there are none, consumers get tasks.
    ///
    /// # Errors
    /// As [`Client::get_group`].
    pub async fn explain_queue(&self, queue: &str) -> Result<v1::ExplainQueueResponse, Error> {
        let request = v1::ExplainQueueRequest { queue: queue.into() };
        let about = RouteKey::Queue(queue);
        let send = |c, r| async move { queues(c).explain_queue(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        Ok(reply)
    }
}
