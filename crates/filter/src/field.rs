//! What a filter can compare: the fields of a task, and the trait that gives access to a task.

use z4_types::{Millis, Priority, TaskId, TaskState};

/// A field that filters can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    /// The field `state` of a task.
    State,
    /// The field `priority` of a task.
    Priority,
    /// The field `deliver_at` of a task.
    DeliverAt,
    /// The field `created_at` of a task.
    CreatedAt,
    /// The field `deliveries` of a task.
    Deliveries,
    /// The field `failures` of a task.
    Failures,
    /// The field `key` of a task.
    Key,
    /// The field `group` of a task.
    Group,
    /// The field `consumer` of a task.
    Consumer,
    /// The field `last_error` of a task.
    LastError,
    /// The field `metadata` of a task.
    Metadata,
    /// The field `id` of a task.
    Id,
    /// The type of a task.
    Type,
    /// The cause of its last failure.
    Cause,
    /// Its payload, read as text.
    Payload,
    /// The value of any of its labels.
    Label,
    /// When it finished or died.
    EndedAt,
    /// The variant of its last error.
    Variant,
}

/// Gives a filter access to a task. Each method is called only if the filter uses that field, so it may load data when
/// it is called. [`crate::ScanBounds::needs`] tells which ones the filter uses.
pub trait TaskFields {
    /// Returns the task's id.
    fn id(&self) -> TaskId;
    /// Returns the state of the task.
    fn state(&self) -> TaskState;
    /// Returns the priority of the task.
    fn priority(&self) -> Priority;
    /// Returns the task's `deliver_at`: the time that somebody has set for its delivery.
    fn deliver_at(&self) -> Millis;
    /// Returns when the task is tried next. This is only asked for waiting tasks, to tell due ones from scheduled ones.
    fn next_try(&self) -> Millis;
    /// Returns how often the task was leased.
    fn deliveries(&self) -> u32;
    /// Returns how often the task has failed.
    fn failures(&self) -> u32;
    /// Returns the key of the task, or an empty text.
    fn key(&self) -> &str;
    /// Returns the group of the task, or an empty text.
    fn group(&self) -> &str;
    /// Returns the consumer that has leased the task, or was the last to do so. Empty before the first lease.
    fn consumer(&self) -> &str;
    /// Returns the error of the last failure. Empty if the task has never failed.
    fn last_error(&self) -> &str;
    /// Returns the task's metadata with this name.
    fn metadata(&self, name: &str) -> Option<&str>;
    /// Returns the values of all its metadata.
    fn labels(&self) -> impl Iterator<Item = &str>;
    /// Returns the cause of the last failure in hexadecimal digits. Empty if the task has never failed.
    fn cause(&self) -> String;
    /// Returns the variant of the last error in hexadecimal digits. Empty if the task has never failed.
    fn variant(&self) -> String;
    /// Returns when the task finished or died, or `None` if it has done neither.
    fn ended_at(&self) -> Option<Millis>;
    /// Returns the payload of the task.
    fn payload(&self) -> &[u8];

    /// Returns when the task was created. The time is part of its id.
    fn created_at(&self) -> Millis {
        self.id().created_at()
    }
}

impl Field {
    /// All fields, in the order in which messages list them.
    pub const ALL: [Self; 18] = [
        Self::State,
        Self::Priority,
        Self::DeliverAt,
        Self::CreatedAt,
        Self::EndedAt,
        Self::Deliveries,
        Self::Failures,
        Self::Key,
        Self::Group,
        Self::Consumer,
        Self::LastError,
        Self::Metadata,
        Self::Id,
        Self::Type,
        Self::Cause,
        Self::Variant,
        Self::Payload,
        Self::Label,
    ];

    /// Returns the field's name in filters.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Priority => "priority",
            Self::DeliverAt => "deliver_at",
            Self::CreatedAt => "created_at",
            Self::Deliveries => "deliveries",
            Self::Failures => "failures",
            Self::Key => "key",
            Self::Group => "group",
            Self::Consumer => "consumer",
            Self::LastError => "last_error",
            Self::Metadata => "metadata",
            Self::Id => "id",
            Self::Type => "type",
            Self::Cause => "cause",
            Self::Payload => "payload",
            Self::Label => "label",
            Self::EndedAt => "ended_at",
            Self::Variant => "variant",
        }
    }
}
