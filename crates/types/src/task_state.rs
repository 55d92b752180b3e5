//! The state of a task, and sets of states.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The state of a task. Everything that refers to a state uses this type: stored rows, lists, filters and purges.
///
/// A waiting task is either *due* or *scheduled*, which depends on the clock. So this is only distinguished when
/// tasks are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// The task waits for its due time, or for a consumer.
    Waiting = 1,
    /// A consumer is working on the task.
    Leased = 2,
    /// The task waits for other tasks to end.
    Blocked = 3,
    /// The task has failed too often. It is kept until somebody redrives, cancels or purges it.
    Dead = 4,
    /// A consumer has reported the task as done, and its queue keeps finished tasks.
    Done = 5,
    /// The task was cancelled, and its queue keeps finished tasks.
    Cancelled = 6,
    /// The TTL of the task has ended, and its queue keeps finished tasks.
    Expired = 7,
}

impl TaskState {
    /// All states that a task can have.
    pub const ALL: [Self; 7] =
        [Self::Waiting, Self::Leased, Self::Blocked, Self::Dead, Self::Done, Self::Cancelled, Self::Expired];

    /// Returns the name of the state, such as `waiting`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Leased => "leased",
            Self::Blocked => "blocked",
            Self::Dead => "dead",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
        }
    }

    /// Returns the state with this number (`state as u8`).
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| *state as u8 == number)
    }

    /// Returns whether a task in this state has ended. Such a task is only kept so that people can look at it.
    #[must_use]
    pub fn is_finished(self) -> bool {
        TaskStates::FINISHED.contains(self)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A set of task states, with one bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskStates(u8);

impl TaskStates {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The set of all states.
    pub const ALL: Self = Self(0b1111_1110);
    /// The states of tasks that have ended.
    pub const FINISHED: Self = Self(0b1110_0000);
    /// The states of tasks that have not ended.
    pub const OPEN: Self = Self(0b0001_1110);

    /// Returns the set of these states.
    #[must_use]
    pub const fn of(states: &[TaskState]) -> Self {
        let (mut set, mut next) = (0, 0);
        while next < states.len() {
            set |= 1 << states[next] as u8;
            next += 1;
        }
        Self(set)
    }

    /// Returns whether the set contains a state.
    #[must_use]
    pub fn contains(self, state: TaskState) -> bool {
        self.0 & 1 << state as u8 != 0
    }

    /// Returns the states that are in both sets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns the states that are in at least one of the sets.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == Self::NONE
    }

    /// Returns the states in the set, one after the other.
    pub fn iter(self) -> impl Iterator<Item = TaskState> {
        TaskState::ALL.into_iter().filter(move |state| self.contains(*state))
    }

    /// Returns the set as a number. The bit for a state is `1 << state`.
    #[must_use]
    pub fn bits(self) -> u8 {
        self.0
    }

    /// Returns the set for a number that [`TaskStates::bits`] has returned, or `None` if one of its bits does not
    /// stand for a state.
    #[must_use]
    pub fn from_bits(bits: u8) -> Option<Self> {
        (bits & !Self::ALL.0 == 0).then_some(Self(bits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_has_a_number_and_is_open_or_finished() {
        for state in TaskState::ALL {
            assert_eq!(TaskState::from_number(state as u8), Some(state));
            assert_ne!(TaskStates::OPEN.contains(state), state.is_finished());
            assert_eq!(TaskStates::of(&[state]).iter().collect::<Vec<_>>(), [state]);
        }
        assert_eq!(TaskStates::of(&TaskState::ALL), TaskStates::ALL);
        assert_eq!(TaskStates::OPEN.or(TaskStates::FINISHED), TaskStates::ALL);
        assert!(TaskStates::OPEN.and(TaskStates::FINISHED).is_empty());
        assert_eq!(TaskStates::from_bits(1), None);
        assert_eq!(TaskStates::from_bits(TaskStates::OPEN.bits()), Some(TaskStates::OPEN));
    }
}
