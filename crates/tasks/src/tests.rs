//! Tests of the whole state machine: golden scripts, a comparison with a simple model, and damaged input.

mod budget;
mod bytes;
mod cold;
mod costs;
mod counting;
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

use z4_machine::bug_log::{self, BugLog, FailedWork, WorkScope};
use z4_types::{CaughtFault, ShardTime};

use crate::{ReplicaFault, RowStore, TaskMachine};

/// Uses the same random cases on every run. To try others, set `PROPTEST_RNG_SEED` and `PROPTEST_CASES`.
fn fixed(cases: u32) -> Config {
    let given = Config::default();
    let rng_seed = if given.rng_seed == RngSeed::Random { RngSeed::Fixed(4) } else { given.rng_seed };
    let cases = if std::env::var_os("PROPTEST_CASES").is_some() { given.cases } else { cases };
    Config { cases, rng_seed, failure_persistence: None, ..given }
}

/// Quarantines one scope from `now` on, as a remedy would, and ends all other quarantines.
fn quarantine(machine: &mut TaskMachine, store: &mut dyn RowStore, scope: WorkScope, now: ShardTime) {
    let work = FailedWork { scope, operation: String::new(), queue: String::new(), user: 0 };
    let mut log = BugLog::default();
    log.record(work, &CaughtFault { fault: ReplicaFault::corrupt("a bug"), location: String::new() }, now);
    store.put(bug_log::KEY, &log.encode());
    machine.recover(store, &[].into()).expect("opens");
}
