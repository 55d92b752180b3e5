//! A table with one generator for each variant of an enum.
//!
//! `variants!` also expands to an exhaustive `match`, so a new command does not compile until it has
//! a generator. Generators should use complete struct literals, which does the same for new options.

use crate::TestCase;

type Generator<T, State> = fn(&mut TestCase, &State) -> T;

/// One generator for each variant of the enum `T`. Each can read the test's `State`, and returns an `Output`.
pub struct VariantGenerators<T: 'static, State: 'static, Output: 'static = T> {
    /// The generators with their weights, the simplest first.
    pub generators: &'static [(u32, Generator<Output, State>)],
    /// The names of all variants, for use as goals.
    pub names: &'static [&'static str],
    /// Returns the name of a value's variant.
    pub name_of: fn(&T) -> &'static str,
}

impl<T, State, Output> VariantGenerators<T, State, Output> {
    /// Generates a value.
    #[track_caller]
    pub fn draw(&self, case: &mut TestCase, state: &State) -> Output {
        case.weighted(self.generators)(case, state)
    }
}

/// Builds [`VariantGenerators`]: `variants!(Command, |case, state| { 3 Put => Command::Put(put(case, state)), … })`.
#[macro_export]
macro_rules! variants {
    ($enum:ident, |$case:ident, $state:ident| { $($weight:literal $variant:ident => $value:expr,)* }) => {
        $crate::VariantGenerators {
            generators: &[$(($weight, |#[allow(unused)] $case, #[allow(unused)] $state| $value)),*],
            names: &[$(concat!(stringify!($enum), "::", stringify!($variant))),*],
            name_of: |value| match value {
                $($enum::$variant { .. } => concat!(stringify!($enum), "::", stringify!($variant)),)*
            },
        }
    };
}

impl TestCase {
    /// Returns up to `length_max` generated items. It shrinks to none.
    pub fn up_to<T, C: FromIterator<T>>(
        &mut self,
        length_max: usize,
        mut generate: impl FnMut(&mut Self) -> T,
    ) -> C {
        (0..self.below(length_max + 1)).map(|_| generate(self)).collect()
    }
}
