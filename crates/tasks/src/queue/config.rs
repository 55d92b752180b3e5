//! Which settings apply to each queue.
//!
//! They come from three places: the queue itself, policies for name patterns, and z4's defaults. Combining these
//! for each command would be slow. So the result is kept in memory, and is computed again only when settings or
//! policies change. Most queues have no settings, and share one result.
//!
//! # Not here
//! - The list of settings: `settings.rs`. The commands that change them: `apply/`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use z4_machine::ReadExt as _;
use z4_types::{Millis, QueueName};

use crate::bucket::Bucket;
use crate::lifecycle::notifications::TaskNotification;
use crate::queue::limits_of;
use crate::queue::paused::PauseInfo;
use crate::rows::{Config, key};
use crate::settings::{EffectiveSettings, Policies, QueueSettings};
use crate::workflow::requeue::RequeueJob;
use crate::{ReplicaFault, RowReader, RowStore};

/// The settings of a queue, as a caller sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueConfig {
    /// Increases with every change of the settings, so that callers can notice changes. 0: nothing was ever set. If
    /// a queue is deleted and created again under the same name, the new one has a higher etag than the old one.
    pub etag: u64,
    /// The settings that somebody has made for this queue itself.
    pub settings: QueueSettings,
    /// The settings that apply to the queue: its own ones, and for the others those of policies, or the defaults.
    pub effective: Arc<EffectiveSettings>,
    /// Who paused the queue, and why. `None`: the queue is not paused.
    pub paused: Option<PauseInfo>,
    /// Its latest requeues, oldest first.
    pub requeues: Vec<RequeueJob>,
}

impl Bucket {
    /// Returns the settings of a queue, or `None` if it does not exist. Reads only memory.
    pub(crate) fn config(&self, queue: &QueueName) -> Option<QueueConfig> {
        let (_, queue) = self.named(queue.as_str())?;
        let Config { revision, paused, settings, requeues } =
            queue.config.as_deref().cloned().unwrap_or_default();
        let paused = paused.map(|paused| paused.shown(self.time()));
        Some(QueueConfig {
            etag: revision,
            settings,
            effective: Arc::clone(&queue.effective),
            paused,
            requeues,
        })
    }

    /// Reads the settings of all queues from their rows. Call it after the queues have been read.
    pub(crate) fn read_settings(&mut self, store: &dyn RowReader) -> Result<(), ReplicaFault> {
        let mut configs = Vec::new();
        let [from, to] = key::span(b'C', self.id);
        store.try_scan(&from, &to, |key, value| {
            configs.push((key::read_queue(key)?, Config::read(value)?));
            Ok(true)
        })?;

        for (number, config) in configs {
            let queue = self.queues.get_mut(number);
            let queue = queue.ok_or_else(|| {
                ReplicaFault::corrupt(format!(
                    "there are settings for queue number {number}, which does not exist"
                ))
            })?;
            queue.config = Some(Box::new(config));
        }
        for number in self.queues.numbers() {
            self.resolve_one(number);
        }
        Ok(())
    }

    /// Returns the settings that apply to a queue with this name. `own` are the settings that were made for the
    /// queue itself.
    pub(crate) fn resolve(&self, name: &str, own: Option<&QueueSettings>) -> Arc<EffectiveSettings> {
        let is_plain = own.is_none_or(|own| *own == QueueSettings::default());
        if is_plain && (self.policies.list.is_empty() || self.policies.matching(name).next().is_none()) {
            return Arc::clone(&self.standard);
        }
        Arc::new(self.policies.resolve(name, own))
    }

    /// Computes which settings apply to a queue, after its own settings or the policies have changed. Returns
    /// whether its limits are different now.
    fn resolve_one(&mut self, number: u32) -> bool {
        let Some(queue) = &self.queues[number] else { return false };
        let own = queue.config.as_ref().map(|config| &config.settings);
        let effective = self.resolve(queue.name.as_str(), own);
        let Some(queue) = &mut self.queues[number] else { return false };
        let changed = queue.effective.retention != effective.retention
            || queue.effective.keeps_recent != effective.keeps_recent;
        let limits = (queue.limits, queue.effective.group_limits(), queue.effective.ageing);
        queue.effective = effective;
        let now_limits = (queue.effective.limits(), queue.effective.group_limits(), queue.effective.ageing);
        queue.limits = now_limits.0;
        if *queue.group_limits != now_limits.1 {
            queue.group_limits = Arc::new(now_limits.1);
        }
        if changed && queue.stats.finished > 0 {
            // Some finished tasks may have to be deleted earlier now. Make the next `Advance` look at this queue.
            self.evict_by(number, Some(Millis(0)));
        }
        limits != now_limits
    }

    /// Computes which settings apply to a queue. If its limits have changed, passes them on to the scheduler of its
    /// groups.
    fn resolve_and_tell(&mut self, number: u32) -> Result<(), ReplicaFault> {
        let limits_changed = self.resolve_one(number);
        self.tune_events(number)?;
        if limits_changed {
            let now = self.time().elapsed;
            let queue = self.queue_mut(number)?;
            if let Some(rate) = queue.limits.rate {
                queue.served.bucket.clamp(rate, now);
            }
            self.retune(number)?;
        }
        Ok(())
    }

    /// Applies the current limits of a queue to all its groups.
    pub(crate) fn retune(&mut self, number: u32) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        let queue = self.queue_mut(number)?;
        let (settings, of_queue) = (&queue.group_settings, &queue.group_limits);
        if let Some(groups) = &mut queue.groups {
            groups.retune(queue.effective.ageing, |name| limits_of(settings, of_queue, name), now);
        }
        self.tuned(number)
    }

    /// Called after the limits of groups have changed. Some tasks may now be ready for delivery, and groups that
    /// are no longer serial must stop waiting for failed tasks.
    fn tuned(&mut self, number: u32) -> Result<(), ReplicaFault> {
        let groups = self.queue_mut(number)?.groups.as_mut();
        if groups.is_some_and(|groups| groups.first_needless_hold().is_some()) {
            self.group_index.add_needless_holds(number);
        }
        self.touch(number)
    }

    /// Changes a queue's settings or its pause, and stores the result.
    pub(crate) fn configure(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
        change: impl FnOnce(&mut Config),
    ) -> Result<(), ReplicaFault> {
        let queue = self.queue_mut(number)?;
        let had_row = queue.config.is_some();
        let mut config = queue.config.take().unwrap_or_default();
        let was_paused = config.paused.clone();
        change(&mut config);
        let pause = config.paused.is_some() && config.paused != was_paused;
        let news = pause.then(|| TaskNotification::Paused(queue.name.clone()));
        if *config == Config::default() {
            if had_row {
                store.delete(&key::config(number));
            }
        } else {
            let mut value = Vec::new();
            config.write(&mut value);
            store.put(&key::config(number), &value);
            queue.config = Some(config);
        }
        if let Some(news) = news {
            self.notifications.push(news);
        }
        self.resolve_and_tell(number)
    }

    /// Passes the current limits of a group to the scheduler.
    pub(crate) fn retune_one(&mut self, number: u32, group: &str) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        let queue = self.queue_mut(number)?;
        let limits = queue.limits_of(group);
        if let Some(groups) = &mut queue.groups {
            groups.retune_one(group, limits, now);
        }
        self.tuned(number)
    }

    /// Replaces the policies, and applies them to all queues.
    pub(crate) fn adopt_policies(
        &mut self,
        store: &mut dyn RowStore,
        policies: &Arc<Policies>,
    ) -> Result<(), ReplicaFault> {
        let before = std::mem::replace(&mut self.policies, Arc::clone(policies));
        self.raise(store)?;
        if before.is_held && !policies.is_held {
            self.entry.has_new_notices = true;
            self.queues.numbers().into_iter().try_for_each(|number| self.touch(number))?;
        }
        for number in self.queues.numbers() {
            self.resolve_and_tell(number)?;
        }
        // This comes last, because it needs the new settings of all queues.
        self.queues.numbers().into_iter().try_for_each(|number| self.tune_breaker(store, number))
    }
}
