//! Runs, shrinks and fuzzes the randomized tests of state machines.
//!
//! A useful command depends on the state: an ack needs the token of a live lease. So a test here is an ordinary
//! function that asks its [`TestCase`] for each choice while it runs, and panics if it finds a bug. The choices are
//! recorded as bytes, and any byte string is a valid test case. That lets one function serve three purposes: seeded
//! runs, shrinking a failure to a short script, and coverage-guided fuzzing (`cargo xtask fuzz`).
//!
//! | environment variable | effect on [`RandomTest::check`] |
//! |---|---|
//! | none | runs the same few seeds every time |
//! | `Z4_RANDOM_SECONDS` | runs new seeds for this long, and fails if a goal was never reached |
//! | `Z4_RANDOM_SEED` | sets the first seed |
//! | `Z4_RANDOM_INPUT` | replays and shrinks a file that the fuzzer has saved |
//! | `Z4_FUZZ_ARGUMENTS` | runs libFuzzer with these arguments, one per line; needs the feature `libfuzzer` |
//!
//! # Not here
//! - Generators and invariants: `src/tests/random.rs` in the crate of each state machine.
//!
//! Sources: MacIver and Donaldson, "Test-Case Reduction via Test-Case Generation"; Groce et al., "Swarm Testing".

mod case;
#[cfg(feature = "libfuzzer")]
mod fuzz;
mod runner;
mod shrink;
mod variants;

pub use case::TestCase;
pub use runner::RandomTest;
pub use variants::VariantGenerators;
