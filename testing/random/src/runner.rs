//! Runs a randomized test with many seeds, and reports each kind of failure once, as a short script.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::time::Instant;

use crate::TestCase;
use crate::shrink::shrink;

/// A long run stops after this many different failures.
const FAILURES_MAX: usize = 12;

thread_local! {
    /// Whether this thread is running a case, whose panic is reported by us and not by the panic hook.
    static IS_IN_CASE: Cell<bool> = const { Cell::new(false) };
    /// The location and message of that panic.
    static PANIC: Cell<String> = const { Cell::new(String::new()) };
}

/// A randomized test.
pub struct RandomTest<'a> {
    /// Runs one case, and panics if it finds a bug. It must depend on nothing but the choices of the case.
    pub run: fn(&mut TestCase),
    /// The number of seeds in the default run.
    pub cases: u64,
    /// The largest number of steps in a case.
    pub steps_max: usize,
    /// A long run fails unless each of these is reported to [`TestCase::reach`].
    pub goals: &'a [&'static str],
}

impl RandomTest<'_> {
    /// Runs the test as the environment variables say (see the crate's documentation). Panics if it fails.
    pub fn check(&self) {
        #[cfg(feature = "libfuzzer")]
        if let Ok(arguments) = std::env::var("Z4_FUZZ_ARGUMENTS") {
            return crate::fuzz::run(self, &arguments);
        }

        let Some(path) = std::env::var_os("Z4_RANDOM_INPUT") else {
            return self.check_seeds(number_from("Z4_RANDOM_SECONDS"));
        };
        let bytes = std::fs::read(path).expect("Z4_RANDOM_INPUT names a file");
        let mut case = TestCase::from_bytes(&bytes, self.steps_max);
        if let Some(failure) = self.failure_of(&mut case) {
            panic!("{}", self.shrunk_script(case, &failure));
        }
    }

    fn check_seeds(&self, seconds: Option<u64>) {
        #[allow(clippy::disallowed_methods, reason = "only the number of seeds depends on the clock")]
        let start = Instant::now();
        let default_seed = if seconds.is_some() { RandomState::new().hash_one(0) >> 16 } else { 0 };
        let first_seed = number_from("Z4_RANDOM_SEED").unwrap_or(default_seed);
        eprintln!("the first seed is {first_seed}");

        let mut reached: BTreeMap<&str, u64> = self.goals.iter().map(|goal| (*goal, 0)).collect();
        let mut failures = BTreeSet::new();
        let mut cases = 0;
        while match seconds {
            Some(seconds) => start.elapsed().as_secs() < seconds && failures.len() < FAILURES_MAX,
            None => cases < self.cases && failures.is_empty(),
        } {
            let seed = first_seed + cases;
            let mut case = TestCase::from_seed(seed, self.steps_max);
            let failure = self.failure_of(&mut case);
            cases += 1;
            for (goal, count) in &case.reached {
                *reached.entry(goal).or_default() += count;
            }
            if let Some(failure) = failure
                && failures.insert(signature(&failure))
            {
                eprintln!("\nZ4_RANDOM_SEED={seed} fails (case {cases}, after {:.1?}):", start.elapsed());
                eprintln!("{}", self.shrunk_script(case, &failure));
            }
        }

        eprintln!("\n{cases} cases in {:.1?} reached {reached:?}", start.elapsed());
        assert!(failures.is_empty(), "some seeds fail; their scripts are above");
        reached.retain(|_, count| *count == 0);
        assert!(seconds.is_none() || reached.is_empty(), "never reached: {:?}", reached.keys());
    }

    /// Runs a case, and returns the location and message of its panic, if any.
    pub(crate) fn failure_of(&self, case: &mut TestCase) -> Option<String> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let print = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                if IS_IN_CASE.get() { PANIC.set(info.to_string()) } else { print(info) }
            }));
        });

        IS_IN_CASE.set(true);
        let result = panic::catch_unwind(AssertUnwindSafe(|| (self.run)(case)));
        IS_IN_CASE.set(false);
        result.is_err().then(|| PANIC.take())
    }

    fn shrunk_script(&self, failed: TestCase, failure: &str) -> String {
        let wanted = signature(failure);
        let mut simplest = TestCase::from_steps(shrink(failed.made, |steps| {
            let mut case = TestCase::from_steps(steps);
            (signature(&self.failure_of(&mut case)?) == wanted).then_some(case.made)
        }));

        simplest.script = Some(Vec::new());
        let failure = self.failure_of(&mut simplest).unwrap_or_else(|| format!("not repeatable: {failure}"));
        format!("{}\n{failure}", simplest.script.unwrap_or_default().join("\n"))
    }
}

/// Returns what tells one bug from another: the location of the panic, and the first plain words of its message.
fn signature(failure: &str) -> String {
    let mut lines = failure.lines();
    let location = lines.next().unwrap_or_default();
    let is_plain = |word: &&str| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_lowercase());
    let words: Vec<&str> = lines.next().unwrap_or_default().split(' ').filter(is_plain).take(8).collect();
    format!("{location} {}", words.join(" "))
}

fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST: RandomTest =
        RandomTest { run: seven_after_three, cases: 1, steps_max: 400, goals: &["goal"] };

    fn seven_after_three(case: &mut TestCase) {
        let mut has_seen_three = false;
        while case.next_step() {
            let noise = case.maybe(2, |case| case.below(100));
            let number = case.below(10);
            case.log(|| format!("{noise:?} {number}"));
            has_seen_three |= number == 3;
            assert!(!has_seen_three || number != 7, "seven after three");
        }
    }

    #[test]
    fn a_failure_is_replayed_from_bytes_and_shrinks_to_its_cause() {
        for seed in 0..20 {
            let mut seeded = TestCase::from_seed(seed, TEST.steps_max);
            let failure = TEST.failure_of(&mut seeded).expect("fails");
            let mut replayed = TestCase::from_bytes(&seeded.to_bytes(), TEST.steps_max);
            assert_eq!(TEST.failure_of(&mut replayed).as_ref(), Some(&failure));
            assert_eq!(TEST.shrunk_script(replayed, &failure), format!("None 3\nNone 7\n{failure}"));
        }
    }

    #[test]
    #[should_panic(expected = "never reached: [\"goal\"]")]
    fn a_long_run_must_reach_every_goal() {
        TEST.check_seeds(Some(0));
    }
}
