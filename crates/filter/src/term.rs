//! A term: a comparison of one field with a value.
//!
//! # Invariants
//! - A term is negated only if no opposite operator does the same. [`Term::new`] turns `NOT priority < 5` into
//!   `priority >= 5`. This would be wrong for metadata and `ended_at`: if a task does not have the value, neither `<`
//!   nor `>=` matches.

use z4_types::{Millis, TYPE_LABEL, TaskId, TaskState};

use crate::field::{Field, TaskFields};

/// How many letters a task id has as text.
pub(crate) const ID_LETTERS: usize = 26;
/// How many bits each letter of an id stands for. The first letter has only three.
const BITS_PER_LETTER: usize = 5;

/// A comparison of a field with a value, or its negation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Term {
    /// Whether the term matches when the test fails. Invariant: this is never set for a comparison that has an
    /// opposite operator.
    pub(crate) negated: bool,
    pub(crate) test: FieldPredicate,
}

/// Which field is compared, and with what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FieldPredicate {
    State(StateName),
    Number(NumberField, ComparisonOp, u32),
    Time(TimeField, ComparisonOp, Millis),
    Id(ComparisonOp, TaskId),
    /// Matches ids that begin with the first `letters` letters of `low`. Invariant: `letters` is 1 to `ID_LETTERS`,
    /// and the other letters of `low` are zeros.
    IdStart {
        low: TaskId,
        letters: usize,
    },
    Text(TextField, TextTest),
}

/// How a text is compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TextTest {
    Compare(ComparisonOp, String),
    /// The text begins with `core`, ends with it, or contains it, depending on which ends are open. Invariant: at
    /// least one end is open.
    Like {
        core: String,
        open_start: bool,
        open_end: bool,
    },
    /// The text of the field must contain this text. Invariant: it is not empty.
    Contains(String),
    Present,
}

/// The comparison operators. `:` is not one of them, and `!=` is a negated `=`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ComparisonOp {
    Equal,
    Less,
    AtMost,
    More,
    AtLeast,
}

/// The values that `state` can be compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateName {
    /// The task is waiting, and its time has come.
    Due,
    /// The task is waiting, and its time has not come yet.
    Scheduled,
    /// The task is stored in this state.
    Is(TaskState),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NumberField {
    Priority,
    Deliveries,
    Failures,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "they are the names of the fields")]
pub(crate) enum TimeField {
    DeliverAt,
    CreatedAt,
    EndedAt,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TextField {
    Key,
    Group,
    Consumer,
    LastError,
    Metadata(String),
    Type,
    Cause,
    Variant,
    Payload,
    Label,
}

impl Term {
    /// Creates a term. Instead of negating a comparison, it uses the opposite operator if there is one.
    pub(crate) fn new(negated: bool, mut test: FieldPredicate) -> Self {
        if !negated {
            return Self { negated, test };
        }
        let order = match &mut test {
            FieldPredicate::Time(TimeField::EndedAt, ..)
            | FieldPredicate::Text(TextField::Metadata(_) | TextField::Label, _) => None,
            FieldPredicate::Number(_, order, _)
            | FieldPredicate::Time(_, order, _)
            | FieldPredicate::Id(order, _)
            | FieldPredicate::Text(_, TextTest::Compare(order, _)) => Some(order),
            FieldPredicate::State(_) | FieldPredicate::IdStart { .. } | FieldPredicate::Text(..) => None,
        };
        match order.and_then(|order| order.opposite().map(|opposite| *order = opposite)) {
            Some(()) => Self { negated: false, test },
            None => Self { negated: true, test },
        }
    }

    pub(crate) fn matches(&self, task: &impl TaskFields, now: Millis) -> bool {
        self.negated != self.test.holds(task, now)
    }
}

impl FieldPredicate {
    /// Returns the field that is compared.
    pub(crate) fn field(&self) -> Field {
        match self {
            Self::State(_) => Field::State,
            Self::Number(field, ..) => field.field(),
            Self::Time(field, ..) => field.field(),
            Self::Id(..) | Self::IdStart { .. } => Field::Id,
            Self::Text(field, _) => field.field(),
        }
    }

    fn holds(&self, task: &impl TaskFields, now: Millis) -> bool {
        match self {
            Self::State(name) => name.holds(task, now),
            Self::Number(field, order, value) => {
                let found = match field {
                    NumberField::Priority => u32::from(task.priority().0),
                    NumberField::Deliveries => task.deliveries(),
                    NumberField::Failures => task.failures(),
                };
                order.holds(&found, value)
            }
            Self::Time(TimeField::DeliverAt, order, value) => order.holds(&task.deliver_at(), value),
            Self::Time(TimeField::CreatedAt, order, value) => order.holds(&task.created_at(), value),
            Self::Time(TimeField::EndedAt, order, value) => {
                task.ended_at().is_some_and(|at| order.holds(&at, value))
            }
            Self::Id(order, value) => order.holds(&task.id(), value),
            Self::IdStart { low, letters } => {
                let rest = BITS_PER_LETTER * (ID_LETTERS - letters);
                task.id().0 >> rest == low.0 >> rest
            }
            Self::Text(field, test) => {
                let found = match field {
                    TextField::Key => Some(task.key()),
                    TextField::Group => Some(task.group()),
                    TextField::Consumer => Some(task.consumer()),
                    TextField::LastError => Some(task.last_error()),
                    TextField::Metadata(name) => task.metadata(name),
                    TextField::Type => Some(task.metadata(TYPE_LABEL).unwrap_or_default()),
                    TextField::Cause => return test.holds(&task.cause(), false),
                    TextField::Variant => return test.holds(&task.variant(), false),
                    TextField::Payload => return test.holds(&String::from_utf8_lossy(task.payload()), false),
                    TextField::Label => return task.labels().any(|value| test.holds(value, true)),
                };
                found.is_some_and(|found| test.holds(found, matches!(field, TextField::Metadata(_))))
            }
        }
    }
}

impl TextTest {
    /// Returns whether the text `found` passes the test. `found_is_set` says whether the field was set, perhaps to
    /// an empty text. That is known only for metadata.
    fn holds(&self, found: &str, found_is_set: bool) -> bool {
        match self {
            Self::Compare(order, value) => order.holds(found, value.as_str()),
            Self::Like { core, open_start: false, .. } => found.starts_with(core.as_str()),
            Self::Like { core, open_end: false, .. } => found.ends_with(core.as_str()),
            Self::Like { core, .. } | Self::Contains(core) => found.contains(core.as_str()),
            Self::Present => found_is_set || !found.is_empty(),
        }
    }
}

impl StateName {
    /// All names that can be written after `state =`, in the order in which error messages list them.
    pub(crate) const ALL: [Self; 9] = [
        Self::Is(TaskState::Waiting),
        Self::Due,
        Self::Scheduled,
        Self::Is(TaskState::Leased),
        Self::Is(TaskState::Dead),
        Self::Is(TaskState::Blocked),
        Self::Is(TaskState::Done),
        Self::Is(TaskState::Cancelled),
        Self::Is(TaskState::Expired),
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Due => "due",
            Self::Scheduled => "scheduled",
            Self::Is(state) => state.name(),
        }
    }

    fn holds(self, task: &impl TaskFields, now: Millis) -> bool {
        match self {
            Self::Due => task.state() == TaskState::Waiting && task.next_try() <= now,
            Self::Scheduled => task.state() == TaskState::Waiting && task.next_try() > now,
            Self::Is(state) => task.state() == state,
        }
    }
}

impl ComparisonOp {
    fn holds<T: Ord + ?Sized>(self, found: &T, value: &T) -> bool {
        match self {
            Self::Equal => found == value,
            Self::Less => found < value,
            Self::AtMost => found <= value,
            Self::More => found > value,
            Self::AtLeast => found >= value,
        }
    }

    /// Returns the operator that matches exactly when this one does not, or `None` for `=`.
    fn opposite(self) -> Option<Self> {
        match self {
            Self::Equal => None,
            Self::Less => Some(Self::AtLeast),
            Self::AtMost => Some(Self::More),
            Self::More => Some(Self::AtMost),
            Self::AtLeast => Some(Self::Less),
        }
    }

    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::Less => "<",
            Self::AtMost => "<=",
            Self::More => ">",
            Self::AtLeast => ">=",
        }
    }
}

impl NumberField {
    pub(crate) fn field(self) -> Field {
        match self {
            Self::Priority => Field::Priority,
            Self::Deliveries => Field::Deliveries,
            Self::Failures => Field::Failures,
        }
    }

    /// Returns the largest value that a task can have in this field.
    pub(crate) fn max(self) -> u32 {
        match self {
            Self::Priority => u32::from(u8::MAX),
            Self::Deliveries | Self::Failures => u32::MAX,
        }
    }
}

impl TimeField {
    pub(crate) fn field(self) -> Field {
        match self {
            Self::DeliverAt => Field::DeliverAt,
            Self::CreatedAt => Field::CreatedAt,
            Self::EndedAt => Field::EndedAt,
        }
    }
}

impl TextField {
    pub(crate) fn field(&self) -> Field {
        match self {
            Self::Key => Field::Key,
            Self::Group => Field::Group,
            Self::Consumer => Field::Consumer,
            Self::LastError => Field::LastError,
            Self::Metadata(_) => Field::Metadata,
            Self::Type => Field::Type,
            Self::Cause => Field::Cause,
            Self::Variant => Field::Variant,
            Self::Payload => Field::Payload,
            Self::Label => Field::Label,
        }
    }
}
