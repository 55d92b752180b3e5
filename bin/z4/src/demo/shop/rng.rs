//! The random choices of the shop. Their seeds are fixed, so every run of the demo looks much the same.

use std::ops::Range;

use z4_env::{Rng as _, SeededRng};

/// A source of random choices.
pub(super) struct DemoRng(SeededRng);

impl DemoRng {
    /// Creates dice that make the same choices for the same seed.
    pub(super) fn new(seed: u64) -> Self {
        Self(SeededRng::new(seed))
    }

    /// Returns new dice that are independent of these.
    pub(super) fn fork(&mut self) -> Self {
        Self::new(self.0.next_u64())
    }

    /// Returns a number in `range`, which must not be empty.
    pub(super) fn number(&mut self, range: Range<u64>) -> u64 {
        range.start + self.0.below(range.end - range.start)
    }

    /// Returns a number that is at least 0 and below 1.
    pub(super) fn fraction(&mut self) -> f64 {
        f64::from(self.0.next_u64() as u32) / (f64::from(u32::MAX) + 1.0)
    }

    /// Returns one of `choices`, which must not be empty.
    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.below(choices.len() as u64) as usize]
    }

    /// Returns one of `choices`, each with the chance that `chance` gives. Returns `None` with the chance that is left.
    pub(super) fn pick_by<'a, T>(&mut self, choices: &'a [T], chance: fn(&T) -> f64) -> Option<&'a T> {
        let mut left = self.fraction();
        choices.iter().find(|choice| {
            left -= chance(choice);
            left < 0.0
        })
    }

    /// Returns a whole number that is `mean` on average, and at most a third and one away from it.
    pub(super) fn about(&mut self, mean: f64) -> usize {
        (mean * (2.0 + 2.0 * self.fraction()) / 3.0 + self.fraction()) as usize
    }
}
