//! The setup of a queue as lines of JSON: its settings, those of its groups, and its schedules.
//!
//! A line contains the log entry that would create its part. Every later release can read entries, and a new setting
//! is in them without any work here (`docs/FORMATS.md`, "Recovery"). Such an entry is never proposed as it is. The
//! host that imports it takes its values, and checks them like those of any request.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use z4_types::{QueueName, ShardTime};

use crate::command::{Command, PauseSchedule, SetGroup, SetMode, SetQueue, SetSchedule};
use crate::{
    EntryBuilder, GroupInfo, GroupPatch, GroupSettings, QueueSettings, ScheduleInfo, SettingsPatch,
    decode_entry, encode,
};

/// One part of the setup of a queue, as it is exported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportedSetup {
    queue: String,
    /// A log entry, in base64.
    setup: String,
}

/// What an [`ExportedSetup`] contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetupItem {
    /// The settings of the queue.
    Settings(Box<SetQueue>),
    /// The settings of a group.
    Group(SetGroup),
    /// A schedule, and its pause if it had one.
    Schedule(Box<SetSchedule>, Option<PauseSchedule>),
}

impl ExportedSetup {
    /// Returns the line for a queue and its own settings.
    #[must_use]
    pub fn of_queue(queue: &QueueName, settings: QueueSettings) -> Self {
        let patch = SettingsPatch { set: settings, clear: Default::default() };
        let set = SetQueue { queue: queue.clone(), mode: SetMode::Upsert, etag: None, patch };
        Self::of(queue, [Command::SetQueue(Box::new(set))])
    }

    /// Returns the line for a group, if it has settings of its own.
    #[must_use]
    pub fn of_group(queue: &QueueName, group: GroupInfo) -> Option<Self> {
        let patch = GroupPatch { set: group.settings, ..GroupPatch::default() };
        let set = SetGroup { queue: queue.clone(), group: group.name, patch };
        (patch.set != GroupSettings::default()).then(|| Self::of(queue, [Command::SetGroup(set)]))
    }

    /// Returns the line for a schedule.
    #[must_use]
    pub fn of_schedule(ScheduleInfo { queue, name, schedule, paused, .. }: ScheduleInfo) -> Self {
        let pause = paused.map(|paused| PauseSchedule {
            queue: queue.clone(),
            name: name.clone(),
            etag: None,
            paused: true,
            note: paused.note,
            author: paused.author,
            next: None,
        });
        let set = SetSchedule {
            queue: queue.clone(),
            name,
            mode: SetMode::Create,
            etag: None,
            seen: None,
            schedule,
            next: None,
        };

        let set = Command::SetSchedule(Box::new(set));
        Self::of(&queue, std::iter::once(set).chain(pause.map(Command::PauseSchedule)))
    }

    /// Returns what the line contains, or `None` if z4 has not written it.
    #[must_use]
    pub fn read(&self) -> Option<SetupItem> {
        let entry = BASE64_STANDARD.decode(&self.setup).ok()?;
        let (_, commands) = decode_entry(&entry).ok()?;
        match &commands[..] {
            [Command::SetQueue(set)] => Some(SetupItem::Settings(set.clone())),
            [Command::SetGroup(set)] => Some(SetupItem::Group(set.clone())),
            [Command::SetSchedule(set)] => Some(SetupItem::Schedule(set.clone(), None)),
            [Command::SetSchedule(set), Command::PauseSchedule(pause)] => {
                Some(SetupItem::Schedule(set.clone(), Some(pause.clone())))
            }
            _ => None,
        }
    }

    fn of(queue: &QueueName, commands: impl IntoIterator<Item = Command>) -> Self {
        let mut entry = EntryBuilder::new(ShardTime::default());
        for command in commands {
            entry.push_encoded(&encode(&command));
        }
        Self { queue: queue.to_string(), setup: BASE64_STANDARD.encode(entry.finish()) }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_line_cannot_carry_other_commands() {
        let queue = QueueName::new("mail").expect("is valid");
        let settings = QueueSettings { max_attempts: Some(3), ..QueueSettings::default() };
        let read = ExportedSetup::of_queue(&queue, settings.clone()).read();
        assert_matches!(read, Some(SetupItem::Settings(set)) if set.patch.set == settings);

        let delete = Command::DeleteQueue { queue: queue.clone(), etag: None };
        assert_eq!(ExportedSetup::of(&queue, [delete]).read(), None);
    }
}
