//! The groups of webhook receivers, and how the webhook worker slows a group down.
//!
//! In a queue with a webhook, a task without a group joins the group of the server that it will be posted to, such as
//! `z4.webhook:example.com`. So receivers take turns, and one can be paused or throttled without affecting the others.
//!
//! The group is written into the task when it is created. A task can miss that, for example because the queue got its
//! webhook later. It then joins the group when the worker first throttles it.
//!
//! # Caveats
//! - A task stays in its group if its URL changes, although the group's pause ends if the queue's URL does. It leaves
//!   the group only when it moves to another queue.
//!
//! Sources: ADR-0080.

use z4_types::limits::{GROUP_NAME_BYTES_MAX, GROUPS_PER_SHARD_MAX, SLOW_GROUP_MS_MAX};
use z4_types::queue_settings::RECEIVER_GROUP_PREFIX;
use z4_types::{ClusterVersion, DurationMs, TaskId, cut, labels};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::{RawTask, put_item};
use crate::command::NewTask;
use crate::fair::{GroupNumber, Groups};
use crate::outcome::SettleResult;
use crate::rows::{GroupMember, State, key, read_body};
use crate::{ReplicaFault, RowStore};

/// Receivers get new groups only while the shard has fewer than this. A tenant's share of the groups covers only those
/// that it names itself, so without this limit, its URLs could use up the groups of all tenants.
const RECEIVER_GROUPS_MAX: usize = GROUPS_PER_SHARD_MAX / 4;

impl Bucket {
    /// Returns a new task encoded with the group of its receiver, or `None` if it stays as it is.
    pub(crate) fn with_receiver_group(
        &self,
        queue: u32,
        item: &RawTask<'_>,
    ) -> Result<Option<Vec<u8>>, ReplicaFault> {
        let Some(group) = self.receiver_group(queue, item)? else { return Ok(None) };
        let mut bytes = Vec::with_capacity(item.raw.len() + GROUP_NAME_BYTES_MAX);
        put_item(&mut bytes, &NewTask { group: Some(group), ..item.to_new_task() });
        Ok(Some(bytes))
    }

    /// Throttles the group of a leased task, and pauses it for `pause`. The lease goes on.
    pub(crate) fn throttle_group(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        pause: DurationMs,
    ) -> Result<SettleResult, ReplicaFault> {
        let group = match state.member {
            GroupMember::Leased(number) => Some(number),
            _ => self.join_receiver_group(store, id, state)?,
        };

        let now = self.time().elapsed;
        let until = (now + pause.min(DurationMs(SLOW_GROUP_MS_MAX))).min(Elapsed::MAX_NAMEABLE);
        if let Some((number, groups)) = group.zip(self.queue_mut(state.queue)?.groups.as_mut()) {
            groups.throttle(number, until, now)?;
        }
        Ok(SettleResult::Extended(self.time().wall_at(state.lease().until)))
    }

    /// Tells the scheduler that a leased task has succeeded or failed, in case its group is throttled.
    #[inline]
    pub(crate) fn loosen_throttle(&mut self, state: &State) -> Result<(), ReplicaFault> {
        let GroupMember::Leased(number) = state.member else { return Ok(()) };
        let now = self.time().elapsed;

        // `queue_mut` would change the order in which the rows of queues are written. The end of the lease calls it.
        let groups = self.queues.get_mut(state.queue).and_then(|queue| queue.groups.as_mut());
        groups.map_or(Ok(()), |groups| groups.attempt_ended(number, now))
    }

    /// Ends the pause that the receiver at `url` has asked for, because the queue no longer posts to that URL.
    pub(crate) fn end_receiver_pause(&mut self, queue: u32, url: &str) -> Result<(), ReplicaFault> {
        if self.version < ClusterVersion::THIRD {
            return Ok(());
        }
        let now = self.time().elapsed;
        let Some(groups) = self.queue_mut(queue)?.groups.as_mut() else { return Ok(()) };
        let Some(number) = groups.number(&group_name(url)) else { return Ok(()) };
        groups.end_slowdown(number, now)?;
        self.touch(queue)
    }

    /// Returns the group that a task should join, if it has none and is posted to a webhook.
    #[inline]
    fn receiver_group(&self, queue: u32, item: &RawTask<'_>) -> Result<Option<String>, ReplicaFault> {
        let config = self.queue(queue)?.config.as_ref().filter(|config| config.settings.has_webhook());

        // A copy of a task has the group of its earlier receiver.
        let has_own_group = item.group.is_some_and(|group| !group.starts_with(RECEIVER_GROUP_PREFIX));
        let Some(config) = config.filter(|_| !has_own_group && self.version >= ClusterVersion::THIRD) else {
            return Ok(None);
        };

        // In a serial queue, a group would make unrelated tasks wait for each other.
        if self.queue(queue)?.effective.group_serial {
            return Ok(None);
        }

        // A dead letter goes to the receiver of its new queue.
        let own_url = item.label(labels::WEBHOOK_URL).filter(|_| item.label(labels::DEAD_QUEUE).is_none());
        let Some(url) = own_url.or(config.settings.webhook.as_deref()) else { return Ok(None) };

        // The producer has not asked for a group, so a shard that has too many must not refuse the task.
        let name = group_name(url);
        Ok(self.groups_exceed(queue, &name, RECEIVER_GROUPS_MAX)?.is_none().then_some(name))
    }

    /// Puts a leased task without a group into the group of its receiver, and returns that group.
    fn join_receiver_group(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<Option<GroupNumber>, ReplicaFault> {
        let body = store.get(&key::body(id))?;
        let body =
            body.ok_or_else(|| ReplicaFault::corrupt(format!("the body row of task {id} is missing")))?;
        let Some(name) = self.receiver_group(state.queue, &read_body(&body)?)? else { return Ok(None) };
        drop(body);

        let time = self.time();
        self.group_index.queues.insert(state.queue);
        let queue = self.queue_mut(state.queue)?;
        let (limits, ageing) = (queue.limits_of(&name), queue.effective.ageing);
        let groups = queue.groups.get_or_insert_with(|| Box::new(Groups::new(ageing, time.ahead_ms())));
        let opened = usize::from(groups.number(&name).is_none());
        let number = groups.count_leased(&name, limits, time.elapsed)?;
        queue.groups_counted += opened;
        self.group_index.count += opened;

        let mut member = State { member: GroupMember::Leased(number), ..*state };
        self.edit_body(store, id, &mut member, |task| task.group = Some(name))?;
        let texts = self.texts(store, id)?;
        self.write_state(store, id, Some(state), &member, texts.as_texts());
        Ok(Some(number))
    }
}

/// Names the group for a URL after its host and port. The path is left out, because it is often a secret.
fn group_name(url: &str) -> String {
    let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = after_scheme.split(['/', '?', '#']).next().unwrap_or_default();
    let server = authority.rsplit('@').next().unwrap_or_default();
    let server = cut(server, GROUP_NAME_BYTES_MAX - RECEIVER_GROUP_PREFIX.len());
    format!("{RECEIVER_GROUP_PREFIX}{}", server.to_ascii_lowercase())
}
