//! Decides whether the history of a register is linearizable, using only what its callers have seen.
//!
//! A history is linearizable if its operations can be put into one order in which each finds what the one before it has
//! left, and in which no operation comes before one that had ended when it began.
//!
//! ```text
//! write 1   |-----------------------|         The first read shows that the write has happened.
//! read 1        |-----|                       So the second read cannot find 0, although the write has not ended.
//! read 0                  |-----|
//! ```
//! The checker searches for such an order. It takes any operation that could be next, goes back if that leads nowhere,
//! and remembers its dead ends. An operation without an answer may take effect at any time after it began, or never.
//!
//! In general this takes exponential time. Here it is fast, because every answer says which value was found, and no
//! value is written twice. So a value must not be overwritten before everybody who has found it has had their turn.
//!
//! Sources: Herlihy and Wing, "Linearizability" (1990); Lowe, "Testing for linearizability" (2017).

use std::collections::BTreeSet;

/// What a caller asks of a register. The register begins with 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    Write(u64),
    CompareAndSet { expected: u64, new: u64 },
}

/// A call as its caller has seen it. Times are positions in the order of all events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) call: Call,
    pub(crate) began: u64,
    /// When the answer came, and the value that the call has found. None if the outcome is unknown.
    pub(crate) answer: Option<(u64, u64)>,
}

/// Checks that `history` is linearizable. No two calls may write the same value, and none may write 0.
///
/// # Errors
/// The operation that the longest order could not explain.
pub(crate) fn check(history: &[Operation]) -> Result<(), Operation> {
    let history = took_effect(history);
    // A state of the search is the operations that are still to be placed, and the value of the register.
    let mut states = vec![((0..history.len()).collect::<Vec<usize>>(), 0)];
    let mut visited = BTreeSet::new();
    let mut furthest = (0, 0);
    while let Some((left, value)) = states.pop() {
        let ends = left.iter().filter_map(|at| Some((history[*at].answer?.0, *at)));
        let Some(first_end) = ends.min() else { return Ok(()) };
        furthest = furthest.max(first_end);
        for next in candidates(&history, &left, value, first_end.0) {
            let rest: Vec<usize> = left.iter().copied().filter(|at| *at != next).collect();
            let state = (rest, history[next].call.leaves(value));
            if visited.insert(state.clone()) {
                states.push(state);
            }
        }
    }
    Err(history[furthest.1])
}

/// Returns the answered operations, and the unanswered ones whose values these depend on. We may assume that the others
/// never took effect.
fn took_effect(history: &[Operation]) -> Vec<Operation> {
    let (mut certain, mut open): (Vec<Operation>, Vec<_>) =
        history.iter().partition(|each| each.answer.is_some());
    let mut next = 0;
    while let Some(needed) = certain.get(next).map(Operation::needs) {
        certain.extend(open.extract_if(.., |each| needed.is_some() && each.call.new_value() == needed));
        next += 1;
    }
    certain
}

/// Returns those of the operations `left` that are worth trying next. The first of them ends at `first_end`.
fn candidates(history: &[Operation], left: &[usize], value: u64, first_end: u64) -> Vec<usize> {
    let has_begun = |at: &usize| history[*at].began < first_end;
    let changes = |at: &usize| history[*at].call.leaves(value) != value;
    let found = |at: &usize| history[*at].needs();
    let finders = left.iter().copied().filter(|at| found(at) == Some(value));
    // The value never comes back, so those who have only seen it go first, in the order in which they began.
    match finders.min_by_key(|at| (changes(at), history[*at].began)) {
        Some(next) => Vec::from_iter(Some(next).filter(has_begun)),
        None => {
            left.iter().copied().filter(|at| found(at).is_none() && has_begun(at) && changes(at)).collect()
        }
    }
}

impl Call {
    /// Returns the value of the register after this call has found `value` in it.
    fn leaves(self, value: u64) -> u64 {
        match self {
            Self::CompareAndSet { expected, .. } if expected != value => value,
            _ => self.new_value().unwrap_or(value),
        }
    }

    /// Returns the value that the call wants to write.
    pub(crate) fn new_value(self) -> Option<u64> {
        match self {
            Self::Read => None,
            Self::Write(new) | Self::CompareAndSet { new, .. } => Some(new),
        }
    }
}

impl Operation {
    /// Returns the value that the register must have had if this operation took effect.
    fn needs(&self) -> Option<u64> {
        match (self.answer, self.call) {
            (Some((_, value)), _) | (None, Call::CompareAndSet { expected: value, .. }) => Some(value),
            (None, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use z4_env::{Rng, SeededRng};

    use super::Call::{CompareAndSet, Read, Write};
    use super::*;

    fn answered(call: Call, began: u64, ended: u64, found: u64) -> Operation {
        Operation { call, began, answer: Some((ended, found)) }
    }

    #[test]
    fn reads_during_a_write_may_find_either_value_but_never_go_back() {
        let history = |first, second| {
            [answered(Write(1), 1, 9, 0), answered(Read, 2, 3, first), answered(Read, 4, 5, second)]
        };
        let verdicts = [(0, 0), (0, 1), (1, 1), (1, 0)].map(|(a, b)| check(&history(a, b)).is_ok());
        assert_eq!(verdicts, [true, true, true, false]);
    }

    #[test]
    fn only_one_of_two_callers_wins_a_compare_and_set() {
        let set = |new, found| answered(CompareAndSet { expected: 0, new }, new, 5 + new, found);
        assert_eq!(check(&[set(1, 2), set(2, 0)]), Ok(()));
        assert_eq!(check(&[set(1, 0), set(2, 0)]), Err(set(2, 0)));
    }

    #[test]
    fn an_unanswered_write_takes_effect_late_or_never_but_not_early_or_twice() {
        let lost = Operation { call: Write(1), began: 3, answer: None };
        assert!(check(&[lost, answered(Read, 4, 5, 0)]).is_ok());
        assert!(check(&[lost, answered(Write(2), 4, 5, 0), answered(Read, 6, 7, 1)]).is_ok());
        assert!(check(&[lost, answered(Read, 1, 2, 1)]).is_err());
        assert!(check(&[lost, answered(Write(2), 4, 5, 1), answered(Read, 6, 7, 1)]).is_err());
    }

    #[test]
    fn many_lost_calls_that_name_each_other_do_not_slow_the_search_down() {
        let lost = |call| Operation { call, began: 0, answer: None };
        let mut history = Vec::new();
        for value in (1..200).step_by(2) {
            history.extend([lost(Write(value)), lost(CompareAndSet { expected: value, new: value + 1 })]);
            history.extend((value % 4 == 1).then(|| answered(Read, 2 * value, 2 * value + 1, value + 1)));
        }
        assert_eq!(check(&history), Ok(()));
        history.push(answered(Read, 1_000, 1_001, 2));
        assert!(check(&history).is_err(), "the value was overwritten long ago");
    }

    /// Tries every order, without any shortcut.
    fn has_an_order(left: &[Operation], value: u64) -> bool {
        let can_be_next = |at: usize| {
            let next = left[at];
            left.iter().all(|other| other.answer.is_none_or(|(ended, _)| ended > next.began))
                && next.answer.is_none_or(|(_, found)| found == value)
                && has_an_order(&[&left[..at], &left[at + 1..]].concat(), next.call.leaves(value))
        };
        left.iter().all(|each| each.answer.is_none()) || (0..left.len()).any(can_be_next)
    }

    #[test]
    fn the_search_agrees_with_trying_every_order() {
        let (mut rng, mut linearizable) = (SeededRng::new(1), 0);
        for _ in 0..20_000 {
            let operation = |new| {
                let calls = [Read, Write(new), CompareAndSet { expected: rng.below(new), new }];
                let began = 2 * rng.below(6);
                let answer = rng.chance(2, 3).then(|| (began + 1 + 2 * rng.below(6), rng.below(new)));
                Operation { call: calls[rng.below(3) as usize], began, answer }
            };
            let history: Vec<Operation> = (1..=5).map(operation).collect();
            let expected = has_an_order(&history, 0);
            assert_eq!(check(&history).is_ok(), expected, "{history:?}");
            linearizable += u32::from(expected);
        }
        assert!((1_000..19_000).contains(&linearizable), "both verdicts are common: {linearizable}");
    }
}
