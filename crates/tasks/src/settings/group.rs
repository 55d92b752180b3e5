//! The settings that a single group of a queue can have. Where it has none, the `group_*` settings of the queue
//! apply.

use serde::{Deserialize, Serialize};
use z4_types::QueueName;

use super::check::{check_limit, check_rate, check_weight};
use super::{EffectiveSettings, RateLimit, Value};
use crate::codec::{ByteReader, MalformedBytes};
use crate::command::InvalidField;
use crate::fair::{GroupLimits, Limits};
use crate::task::check::check_group;

/// The settings of one group. `None`: not set, so the setting of the queue applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSettings {
    /// The share of the group when several groups have due tasks, from 1 to 1,000. With weight 2, it gets twice as
    /// many deliveries as with 1.
    pub weight: Option<u32>,
    /// Whether the tasks of the group run one at a time and in order.
    pub serial: Option<bool>,
    /// How many tasks of the group may be leased at the same time.
    pub concurrency: Option<u32>,
    /// How many tasks of the group may be delivered per second.
    pub rate: Option<RateLimit>,
}

/// A set of fields of [`GroupSettings`], one bit each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupFields(pub u8);

impl GroupFields {
    /// The field `weight` of [`GroupSettings`].
    pub const WEIGHT: Self = Self(1);
    /// The field `serial` of [`GroupSettings`].
    pub const SERIAL: Self = Self(2);
    /// The field `concurrency` of [`GroupSettings`].
    pub const CONCURRENCY: Self = Self(4);
    /// The field `rate` of [`GroupSettings`].
    pub const RATE: Self = Self(8);
    /// All fields of [`GroupSettings`].
    pub const ALL: Self = Self(15);

    /// Returns whether this set contains all fields of `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let fields = Self(reader.u8("group fields")?);
        if Self::ALL.contains(fields) { Ok(fields) } else { Err(MalformedBytes("unknown group field")) }
    }
}

impl GroupSettings {
    /// Returns which settings are set (not `None`).
    #[must_use]
    pub fn fields(&self) -> GroupFields {
        let bit = |is_set: bool, field: GroupFields| if is_set { field.0 } else { 0 };
        GroupFields(
            bit(self.weight.is_some(), GroupFields::WEIGHT)
                | bit(self.serial.is_some(), GroupFields::SERIAL)
                | bit(self.concurrency.is_some(), GroupFields::CONCURRENCY)
                | bit(self.rate.is_some(), GroupFields::RATE),
        )
    }

    /// Changes the settings: gives new values to the fields that `patch` sets, and sets those that it clears to
    /// `None`.
    pub fn patch(&mut self, patch: &GroupPatch) {
        let GroupPatch { set, clear } = patch;
        let keep = |field| !clear.contains(field);
        self.weight = set.weight.or(self.weight.filter(|_| keep(GroupFields::WEIGHT)));
        self.serial = set.serial.or(self.serial.filter(|_| keep(GroupFields::SERIAL)));
        self.concurrency = set.concurrency.or(self.concurrency.filter(|_| keep(GroupFields::CONCURRENCY)));
        self.rate = set.rate.or(self.rate.filter(|_| keep(GroupFields::RATE)));
    }

    /// Checks the values of all settings that are set.
    ///
    /// # Errors
    /// Returns `InvalidField`, which names the field and says how to fix it.
    pub fn check(&self) -> Result<(), InvalidField> {
        check_weight("weight", self.weight)?;
        check_limit("concurrency", self.concurrency.map(u64::from))?;
        check_rate(["rate.per_second", "rate.burst"], self.rate)
    }

    /// Returns the limits of a group with these settings. Where nothing is set, the limits of the queue apply.
    pub(crate) fn over(&self, queue: &GroupLimits) -> GroupLimits {
        GroupLimits {
            weight: self.weight.unwrap_or(queue.weight),
            serial: self.serial.unwrap_or(queue.serial),
            limits: Limits {
                concurrency: self.concurrency.or(queue.limits.concurrency),
                rate: self.rate.or(queue.limits.rate),
            },
        }
    }

    /// Appends the encoded settings (`docs/FORMATS.md`, "Groups").
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.push(self.fields().0);
        if let Some(weight) = self.weight {
            weight.put(out);
        }
        if let Some(serial) = self.serial {
            serial.put(out);
        }
        if let Some(concurrency) = self.concurrency {
            concurrency.put(out);
        }
        if let Some(rate) = self.rate {
            rate.put(out);
        }
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        let fields = GroupFields::read(reader)?;
        let has = |field| fields.contains(field);
        Ok(Self {
            weight: if has(GroupFields::WEIGHT) { Some(u32::read(reader)?) } else { None },
            serial: if has(GroupFields::SERIAL) { Some(bool::read(reader)?) } else { None },
            concurrency: if has(GroupFields::CONCURRENCY) { Some(u32::read(reader)?) } else { None },
            rate: if has(GroupFields::RATE) { Some(RateLimit::read(reader)?) } else { None },
        })
    }
}

impl EffectiveSettings {
    /// Returns the limits of the queue as a whole.
    pub(crate) fn limits(&self) -> Limits {
        Limits { concurrency: self.concurrency, rate: self.rate }
    }

    /// Returns the limits of a group that has no settings of its own.
    pub(crate) fn group_limits(&self) -> GroupLimits {
        GroupLimits {
            weight: self.group_weight,
            serial: self.group_serial,
            limits: Limits { concurrency: self.group_concurrency, rate: self.group_rate },
        }
    }
}

/// A change of a group's settings. Fields that are neither in `set` nor in `clear` stay as they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupPatch {
    /// The fields to set, with their new values.
    pub set: GroupSettings,
    /// The fields to clear, so that the setting of the queue applies again. If a field is also in `set`, it gets
    /// the value there.
    pub clear: GroupFields,
}

impl GroupPatch {
    /// Appends the encoded change (`docs/FORMATS.md`, "Log entry": set group).
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.push(self.clear.0 & GroupFields::ALL.0);
        self.set.put(out);
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, MalformedBytes> {
        Ok(Self { clear: GroupFields::read(reader)?, set: GroupSettings::read(reader)? })
    }
}

/// Sets the limits of one group of a queue. The group need not have tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetGroup {
    /// The queue of the group.
    pub queue: QueueName,
    /// The name of the group.
    pub group: String,
    /// The settings to change.
    pub patch: GroupPatch,
}

impl SetGroup {
    /// Checks the name of the group and its new settings.
    ///
    /// # Errors
    /// Returns `InvalidField`, which names the field and says how to fix it.
    pub fn check(&self) -> Result<(), InvalidField> {
        check_group("group", &self.group)?;
        self.patch.set.check()
    }
}
