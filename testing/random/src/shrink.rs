//! Shrinks a failing test case by removing steps and simplifying choices, for as long as it still fails.

use crate::case::Steps;

/// Bounds the time spent on one failure.
const ATTEMPTS_MAX: usize = 20_000;

/// Returns a simpler case that fails too. `fails` runs a candidate, and returns the choices that it made if it failed.
pub(crate) fn shrink(failing: Steps, fails: impl Fn(Steps) -> Option<Steps>) -> Steps {
    let mut shrinker = Shrinker { best: failing, fails, attempts: 0 };
    loop {
        let before = complexity(&shrinker.best);
        shrinker.remove_steps();
        shrinker.simplify_choices();
        if complexity(&shrinker.best) == before {
            return shrinker.best;
        }
    }
}

/// Orders cases by their number of steps, and then by the sum of their choices.
fn complexity(steps: &Steps) -> (usize, usize) {
    (steps.len(), steps.iter().flatten().map(|choice| usize::from(*choice)).sum())
}

struct Shrinker<F> {
    best: Steps,
    fails: F,
    attempts: usize,
}

impl<F: Fn(Steps) -> Option<Steps>> Shrinker<F> {
    fn remove_steps(&mut self) {
        for length in [32, 8, 2, 1, 1] {
            // The first item is the setup, which is not a step.
            let mut start = 1;
            while start + length <= self.best.len() {
                if !self.attempt(|steps| drop(steps.drain(start..start + length))) {
                    start += length;
                }
            }
        }
    }

    fn simplify_choices(&mut self) {
        for step in 0..self.best.len() {
            let mut index = 0;
            while let Some(&choice) = self.best.get(step).and_then(|choices| choices.get(index)) {
                if choice > 0 {
                    self.simplify_choice(step, index);
                }
                index += 1;
            }
        }
    }

    fn simplify_choice(&mut self, step: usize, index: usize) {
        if self.attempt(|steps| steps[step].truncate(index)) {
            return;
        }

        // An option that is turned off no longer reads its value, so the choices for that value must go too.
        for end in (index + 1..=self.best[step].len()).take(6) {
            if self.attempt(|steps| drop(steps[step].splice(index..end, [0]))) {
                return;
            }
        }
        self.attempt(|steps| steps[step][index] -= 1);
    }

    /// Keeps an edit, and returns `true`, if the result is simpler and still fails.
    fn attempt(&mut self, edit: impl FnOnce(&mut Steps)) -> bool {
        self.attempts += 1;
        if self.attempts > ATTEMPTS_MAX {
            return false;
        }

        let mut candidate = self.best.clone();
        edit(&mut candidate);
        match (self.fails)(candidate) {
            Some(made) if complexity(&made) < complexity(&self.best) => {
                self.best = made;
                true
            }
            _ => false,
        }
    }
}
