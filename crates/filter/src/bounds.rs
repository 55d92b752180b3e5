//! Bounds: where tasks that match a filter can be stored. Stored tasks are ordered by `deliver_at`, by the time of
//! their next try, or by priority. So the bounds have a *window* for each state, with a range for each of these three.
//!
//! AND intersects two windows. OR takes the smallest window around both, so bounds may be wider than the filter but
//! never narrower. There is one window per state because each state is stored separately: `state = due OR state = dead`
//! reads the waiting tasks up to now and all dead ones, but no leased ones.
//!
//! # Invariants
//! - If a task matches, `ScanBounds::window` for its state contains it. Tested in `tests/properties.rs`.
//! - A window is never empty: a state without matching tasks has no window.

use z4_types::{Millis, Priority, TaskState, TaskStates};

use crate::field::Field;
use crate::filter::Node;
use crate::term::{ComparisonOp, FieldPredicate, NumberField, StateName, Term, TimeField};

/// The part of the stored tasks that a scan has to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanBounds {
    /// The window of values that can match, for each state in the order of `TaskState::ALL`. None if no task in
    /// that state can match.
    windows: [Option<ScanWindow>; TaskState::ALL.len()],
    needs: UsedFields,
}

/// Limits for three values of a task: its `deliver_at`, the time of its next try, and its priority. Both ends of
/// each range are included, and no range is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanWindow {
    /// The earliest `deliver_at` in the window.
    pub from: Millis,
    /// The latest `deliver_at` in the window, included.
    pub until: Millis,
    /// The earliest time of the next try in the window. This limit only matters for waiting tasks.
    pub tried_from: Millis,
    /// The latest time of the next try in the window, included.
    pub tried_until: Millis,
    /// The lowest priority number in the window.
    pub priority_from: Priority,
    /// The highest priority number in the window, included.
    pub priority_until: Priority,
}

/// A set of fields that a filter uses. State, `deliver_at`, `created_at` and id are known as soon as a task is
/// found; other fields may have to be loaded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UsedFields(u32);

impl ScanBounds {
    pub(crate) fn of(node: &Node, now: Millis) -> Self {
        match node {
            Node::Term(term) => Self::of_term(term, now),
            Node::All(nodes) => {
                let each = nodes.iter().map(|node| Self::of(node, now));
                each.fold(Self::everything(), |all, one| all.intersect(&one))
            }
            Node::Any(nodes) => {
                let each = nodes.iter().map(|node| Self::of(node, now));
                each.fold(Self::nothing(), |all, one| all.unite(&one))
            }
        }
    }

    /// Returns the window of values within which tasks in this state can match, or `None` if none can.
    #[must_use]
    pub fn window(&self, state: TaskState) -> Option<ScanWindow> {
        let position = TaskState::ALL.iter().position(|known| *known == state);
        position.and_then(|position| self.windows[position])
    }

    /// Returns the states in which tasks can match.
    #[must_use]
    pub fn states(&self) -> TaskStates {
        let of =
            |state| if self.window(state).is_some() { TaskStates::of(&[state]) } else { TaskStates::NONE };
        TaskState::ALL.into_iter().fold(TaskStates::NONE, |all, state| all.or(of(state)))
    }

    /// Returns the smallest window that contains the windows of all states. None if no task can match, so that
    /// nothing has to be read.
    #[must_use]
    pub fn hull(&self) -> Option<ScanWindow> {
        self.windows.into_iter().flatten().reduce(ScanWindow::unite)
    }

    /// Returns the fields that the filter uses.
    #[must_use]
    pub fn needs(&self) -> UsedFields {
        self.needs
    }

    /// Returns the bounds of two filters combined with AND.
    #[must_use]
    pub fn intersect(&self, other: &Self) -> Self {
        let mut both = *self;
        for (window, other) in both.windows.iter_mut().zip(&other.windows) {
            *window = window.zip(*other).and_then(|(one, other)| one.intersect(other));
        }
        both.needs = UsedFields(self.needs.0 | other.needs.0);
        both
    }

    /// Returns the bounds of two filters combined with OR.
    #[must_use]
    pub fn unite(&self, other: &Self) -> Self {
        let mut both = *self;
        for (window, other) in both.windows.iter_mut().zip(&other.windows) {
            *window = [*window, *other].into_iter().flatten().reduce(ScanWindow::unite);
        }
        both.needs = UsedFields(self.needs.0 | other.needs.0);
        both
    }

    fn everything() -> Self {
        Self::each(|_| Some(ScanWindow::ALL))
    }

    fn nothing() -> Self {
        Self::each(|_| None)
    }

    fn each(window: impl Fn(TaskState) -> Option<ScanWindow>) -> Self {
        Self { windows: TaskState::ALL.map(window), needs: UsedFields::default() }
    }

    fn of_term(term: &Term, now: Millis) -> Self {
        let mut bounds = match &term.test {
            FieldPredicate::State(name) => Self::each(|state| name.window(state, term.negated, now)),
            // `!=` excludes a single value in the middle, which does not narrow the range.
            _ if term.negated => Self::everything(),
            FieldPredicate::Time(TimeField::DeliverAt, order, value) => {
                let range = order.range(value.0, u64::MAX);
                let window = |(from, until)| ScanWindow {
                    from: Millis(from),
                    until: Millis(until),
                    ..ScanWindow::ALL
                };
                Self::each(|_| range.map(window))
            }
            FieldPredicate::Time(TimeField::EndedAt, ..) => Self::each(|state| {
                (state == TaskState::Dead || state.is_finished()).then_some(ScanWindow::ALL)
            }),
            FieldPredicate::Number(NumberField::Priority, order, value) => {
                let range = order.range(u64::from(*value), u64::from(u8::MAX));
                let priority = |number| Priority(u8::try_from(number).expect("a range ends at u8::MAX"));
                let window = |(from, until)| ScanWindow {
                    priority_from: priority(from),
                    priority_until: priority(until),
                    ..ScanWindow::ALL
                };
                Self::each(|_| range.map(window))
            }
            FieldPredicate::Time(..)
            | FieldPredicate::Number(..)
            | FieldPredicate::Id(..)
            | FieldPredicate::IdStart { .. }
            | FieldPredicate::Text(..) => Self::everything(),
        };
        bounds.needs = UsedFields(1 << term.test.field() as u16);
        bounds
    }
}

impl ScanWindow {
    /// The window that contains all tasks.
    pub const ALL: Self = Self {
        from: Millis(0),
        until: Millis(u64::MAX),
        tried_from: Millis(0),
        tried_until: Millis(u64::MAX),
        priority_from: Priority(0),
        priority_until: Priority(u8::MAX),
    };

    /// Returns whether a task with these values is within the window. `next_try` is None unless the task is waiting.
    #[must_use]
    pub fn holds(&self, deliver_at: Millis, next_try: Option<Millis>, priority: Priority) -> bool {
        (self.from..=self.until).contains(&deliver_at)
            && next_try.is_none_or(|at| (self.tried_from..=self.tried_until).contains(&at))
            && (self.priority_from..=self.priority_until).contains(&priority)
    }

    fn intersect(self, other: Self) -> Option<Self> {
        let both = Self {
            from: self.from.max(other.from),
            until: self.until.min(other.until),
            tried_from: self.tried_from.max(other.tried_from),
            tried_until: self.tried_until.min(other.tried_until),
            priority_from: self.priority_from.max(other.priority_from),
            priority_until: self.priority_until.min(other.priority_until),
        };
        let is_possible = both.from <= both.until
            && both.tried_from <= both.tried_until
            && both.priority_from <= both.priority_until;
        is_possible.then_some(both)
    }

    /// Returns the smallest window that contains both windows.
    #[must_use]
    pub fn unite(self, other: Self) -> Self {
        Self {
            from: self.from.min(other.from),
            until: self.until.max(other.until),
            tried_from: self.tried_from.min(other.tried_from),
            tried_until: self.tried_until.max(other.tried_until),
            priority_from: self.priority_from.min(other.priority_from),
            priority_until: self.priority_until.max(other.priority_until),
        }
    }
}

impl UsedFields {
    /// Returns whether the filter uses this field.
    #[must_use]
    pub fn has(self, field: Field) -> bool {
        self.0 & (1 << field as u16) != 0
    }

    /// Returns whether the filter uses a field from the state row of a task. The priority is in that row too, but for a
    /// waiting task it is also part of the key; so ask [`UsedFields::has`] for it.
    #[must_use]
    pub fn state(self) -> bool {
        [
            Field::Deliveries,
            Field::Failures,
            Field::Consumer,
            Field::LastError,
            Field::Cause,
            Field::Variant,
            Field::EndedAt,
        ]
        .into_iter()
        .any(|field| self.has(field))
    }

    /// Returns whether the filter uses a field from the body of a task.
    #[must_use]
    pub fn body(self) -> bool {
        [Field::Key, Field::Group, Field::Metadata, Field::Type, Field::Payload, Field::Label]
            .into_iter()
            .any(|field| self.has(field))
    }
}

impl StateName {
    /// Returns the window of the tasks stored as `stored` that match this state name. With `negated`, returns the
    /// window of those that do not match.
    fn window(self, stored: TaskState, negated: bool, now: Millis) -> Option<ScanWindow> {
        let waiting = stored == TaskState::Waiting;
        let past = || Some(ScanWindow { tried_until: now, ..ScanWindow::ALL });
        let future = || Some(ScanWindow { tried_from: Millis(now.0 + 1), ..ScanWindow::ALL });
        match (self, negated) {
            (Self::Due, false) | (Self::Scheduled, true) if waiting => past(),
            (Self::Scheduled, false) | (Self::Due, true) if waiting => future(),
            (Self::Due | Self::Scheduled, _) => negated.then_some(ScanWindow::ALL),
            (Self::Is(state), _) => ((stored == state) != negated).then_some(ScanWindow::ALL),
        }
    }
}

impl ComparisonOp {
    /// Returns the smallest and the largest number, up to `max`, for which this comparison with `value` is true.
    fn range(self, value: u64, max: u64) -> Option<(u64, u64)> {
        let (from, until) = match self {
            Self::Equal => (value, value),
            Self::Less => (0, value.checked_sub(1)?),
            Self::AtMost => (0, value),
            Self::More => (value.checked_add(1)?, max),
            Self::AtLeast => (value, max),
        };
        (from <= until.min(max)).then_some((from, until.min(max)))
    }
}
