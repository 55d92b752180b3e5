//! Tests of the whole store.

mod bytes;
mod costs;
mod etcd;
mod harness;
mod limits;
mod long_keys;
mod random;
mod released;
mod salvage;
mod script;
mod strict_store;
mod txn_limits;

use proptest::test_runner::{Config, RngSeed};

/// Returns a configuration that tests the same cases on every run. Set `PROPTEST_RNG_SEED` and `PROPTEST_CASES` to test
/// others.
pub(crate) fn fixed(cases: u32) -> Config {
    let given = Config::default();
    let rng_seed = if given.rng_seed == RngSeed::Random { RngSeed::Fixed(4) } else { given.rng_seed };
    let cases = if std::env::var_os("PROPTEST_CASES").is_some() { given.cases } else { cases };
    Config { cases, rng_seed, failure_persistence: None, ..given }
}
