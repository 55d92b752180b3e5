//! SetGroup: sets the limits of one group. The group need not have tasks. If nothing is set any more, its row is
//! deleted.

use z4_types::limits::GROUPS_SET_MAX;

use crate::bucket::Bucket;
use crate::command::SetGroup;
use crate::outcome::CommandRefusal;
use crate::rows::{key, write_group_settings};
use crate::settings::GroupSettings;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    pub(super) fn set_group(
        &mut self,
        store: &mut dyn RowStore,
        set: &SetGroup,
    ) -> Result<Result<GroupSettings, CommandRefusal>, ReplicaFault> {
        let Some((number, queue)) = self.named(set.queue.as_str()) else {
            return Ok(Err(CommandRefusal::QueueNotFound(set.queue.clone())));
        };
        let before = queue.group_settings.get(&*set.group).copied();
        let mut settings = before.unwrap_or_default();
        settings.patch(&set.patch);
        if before.unwrap_or_default() == settings {
            return Ok(Ok(settings));
        }
        if before.is_none() && queue.group_settings.len() >= GROUPS_SET_MAX {
            return Ok(Err(CommandRefusal::TooManyGroupsSet {
                queue: set.queue.clone(),
                limit: GROUPS_SET_MAX,
            }));
        }
        let key = key::group_settings(number, &set.group);
        if settings == GroupSettings::default() {
            store.delete(&key);
            self.queue_mut(number)?.group_settings.remove(&*set.group);
        } else {
            self.buffer.clear();
            write_group_settings(&settings, &mut self.buffer);
            store.put(&key, &self.buffer);
            self.queue_mut(number)?.group_settings.insert(set.group.as_str().into(), settings);
        }
        self.retune_one(number, &set.group)?;
        Ok(Ok(settings))
    }
}
