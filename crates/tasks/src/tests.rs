//! Tests of the whole state machine: golden scripts, a comparison with a simple model, and damaged input.

mod budget;
mod bytes;
mod cold;
mod limits;
mod links;
mod model;
mod moving;
mod random;
mod recent;
mod released;
mod salvage;
mod script;
mod strict;
mod transfer;

use proptest::test_runner::{Config, RngSeed};

/// Uses the same random cases on every run. To try others, set `PROPTEST_RNG_SEED` and `PROPTEST_CASES`.
fn fixed(cases: u32) -> Config {
    let given = Config::default();
    let rng_seed = if given.rng_seed == RngSeed::Random { RngSeed::Fixed(4) } else { given.rng_seed };
    let cases = if std::env::var_os("PROPTEST_CASES").is_some() { given.cases } else { cases };
    Config { cases, rng_seed, failure_persistence: None, ..given }
}
