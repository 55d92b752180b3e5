//! The content of a policy, a queue, a schedule or a role, whether it comes from the file or from the cluster.

use z4_client::{QueueSettings, Schedule};

use super::object::Fields;
use super::{roles, schedules, settings};

/// The content of an object.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Definition {
    /// The own settings of a queue or a policy.
    Settings(Box<QueueSettings>),
    Schedule(Box<Schedule>),
    Role(z4_access::Role),
}

impl Definition {
    pub(super) fn fields(&self) -> Fields {
        match self {
            Self::Settings(settings) => settings::fields(settings),
            Self::Schedule(schedule) => schedules::fields(schedule),
            Self::Role(role) => roles::fields(role),
        }
    }

    pub(super) fn settings(&self) -> Option<&QueueSettings> {
        if let Self::Settings(settings) = self { Some(settings) } else { None }
    }

    pub(super) fn role(&self) -> Option<&z4_access::Role> {
        if let Self::Role(role) = self { Some(role) } else { None }
    }
}
