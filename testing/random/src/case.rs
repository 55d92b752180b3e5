//! One test case: the source of its choices, and the record of what it did.
//!
//! Each choice is one byte, and zero is the simplest choice. Each step has its own bytes, and reads zeros when they run
//! out. So the shrinker or the fuzzer can change one step without shifting the choices of the later steps.
//!
//! Fixed probabilities would rarely combine three uncommon options. Therefore each seed turns some options off and
//! makes others common, for the whole case (swarm testing). Options are told apart by their call site.

use std::collections::BTreeMap;
use std::panic::Location;

/// Separates the steps in a byte string. No choice has this value.
const SEPARATOR: u8 = u8::MAX;

/// A seed multiplies the weight of each option by one of these.
const SWARM_FACTORS: [u32; 6] = [0, 0, 1, 1, 2, 8];

/// The choices of each step. The first item has the choices that precede the first step.
pub(crate) type Steps = Vec<Vec<u8>>;

/// The source of all choices in one run of a test.
#[derive(Default)]
pub struct TestCase {
    /// Makes new choices. Without it, they are read from `input`.
    swarm: Option<Swarm>,
    input: Steps,
    /// The choices made so far. Invariant: it is not empty.
    pub(crate) made: Steps,
    /// The lines of the script, if it is being recorded.
    pub(crate) script: Option<Vec<String>>,
    /// How often each goal was reached.
    pub(crate) reached: BTreeMap<&'static str, u64>,
}

impl TestCase {
    pub(crate) fn from_seed(seed: u64, steps_max: usize) -> Self {
        let mut swarm = Swarm { state: seed, factors: BTreeMap::new() };
        let steps = steps_max - swarm.below(steps_max * 3 / 4 + 1);
        Self { swarm: Some(swarm), ..Self::from_steps(vec![Vec::new(); 1 + steps]) }
    }

    pub(crate) fn from_steps(input: Steps) -> Self {
        Self { input, made: vec![Vec::new()], ..Self::default() }
    }

    pub(crate) fn from_bytes(bytes: &[u8], steps_max: usize) -> Self {
        let steps = bytes.split(|byte| *byte == SEPARATOR).take(1 + steps_max);
        Self::from_steps(steps.map(<[u8]>::to_vec).collect())
    }

    #[cfg(any(test, feature = "libfuzzer"))]
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.made.join(&SEPARATOR)
    }

    /// Begins the next step. Returns `false` at the end of the case; all later choices are the simplest ones.
    pub fn next_step(&mut self) -> bool {
        let has_more = self.made.len() < self.input.len();
        if has_more {
            self.made.push(Vec::new());
        } else {
            self.input.clear();
        }
        has_more
    }

    /// Returns a number below `bound`, and below 255. It shrinks to 0.
    pub fn below(&mut self, bound: usize) -> usize {
        let bound = bound.clamp(1, SEPARATOR.into());
        self.choose(bound, |swarm| swarm.below(bound))
    }

    /// Returns one of the items. It shrinks to the first. Panics if there are none.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Returns one of the items, by weights that each seed skews in its own way. It shrinks to the first.
    #[track_caller]
    pub fn weighted<T: Clone>(&mut self, items: &[(u32, T)]) -> T {
        assert!(items.len() <= SEPARATOR.into(), "a choice must fit into a byte");
        let site = Location::caller();
        items[self.choose(items.len(), |swarm| swarm.weighted(site, items))].1.clone()
    }

    /// Returns `true` about once in `times`: never with some seeds, and much more often with others.
    #[track_caller]
    pub fn one_in(&mut self, times: u32) -> bool {
        self.weighted(&[(times - 1, false), (1, true)])
    }

    /// Returns a generated value about once in `times`, like [`Self::one_in`].
    #[track_caller]
    pub fn maybe<T>(&mut self, times: u32, generate: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.one_in(times).then(|| generate(self))
    }

    /// Adds a line to the script that is printed if the case fails.
    pub fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(script) = &mut self.script {
            script.push(line());
        }
    }

    /// Records that a goal was reached, such as the success of a command.
    pub fn reach(&mut self, goal: &'static str) {
        *self.reached.entry(goal).or_default() += 1;
    }

    fn choose(&mut self, bound: usize, draw: impl FnOnce(&mut Swarm) -> usize) -> usize {
        let step = self.made.len() - 1;
        let Some(input) = self.input.get(step) else { return 0 };
        let choice = match &mut self.swarm {
            Some(swarm) => draw(swarm),
            None => input.get(self.made[step].len()).map_or(0, |byte| usize::from(*byte) % bound),
        };
        self.made[step].push(choice as u8);
        choice
    }
}

/// A seeded generator that favours some options and omits others.
struct Swarm {
    state: u64,
    /// Weight multipliers by call site. Each is drawn on first use, so moving code does not change what a seed does.
    factors: BTreeMap<(u32, u32, &'static str), Vec<u32>>,
}

impl Swarm {
    /// SplitMix64.
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) % bound as u64) as usize
    }

    fn weighted<T>(&mut self, site: &'static Location<'static>, items: &[(u32, T)]) -> usize {
        // The first option is never turned off, so there is always something to choose.
        let site = (site.line(), site.column(), site.file());
        let mut factors = self.factors.remove(&site).unwrap_or_else(|| vec![2]);
        while factors.len() < items.len() {
            factors.push(SWARM_FACTORS[self.below(SWARM_FACTORS.len())]);
        }

        let weight = |index: usize| (items[index].0 * factors[index]) as usize;
        let mut rest = self.below((0..items.len()).map(weight).sum::<usize>().max(1));
        let mut index = 0;
        while index + 1 < items.len() && rest >= weight(index) {
            rest -= weight(index);
            index += 1;
        }
        self.factors.insert(site, factors);
        index
    }
}
