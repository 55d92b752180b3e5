//! The run's only source of random numbers.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use z4_env::{Rng as _, SeededRng};

thread_local! {
    static RNG: RefCell<SeededRng> = RefCell::new(SeededRng::new(0));
}

pub(super) fn set_seed(seed: u64) {
    RNG.set(SeededRng::new(seed).fork(1));
}

/// Returns 64 random bits.
#[must_use]
pub fn random() -> u64 {
    RNG.with_borrow_mut(SeededRng::next_u64)
}

/// Returns a number below `bound`.
#[must_use]
pub fn below(bound: u64) -> u64 {
    RNG.with_borrow_mut(|rng| rng.below(bound))
}

/// Returns true with a probability of `1 / odds`.
#[must_use]
pub fn one_in(odds: u64) -> bool {
    below(odds) == 0
}

/// Returns one of `choices`, which must not be empty.
#[must_use]
pub fn pick<T: Clone>(choices: &[T]) -> T {
    choices[below(choices.len() as u64) as usize].clone()
}

/// Returns a duration within `range` milliseconds.
#[must_use]
pub fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(range.start + below(range.end - range.start))
}
