//! Gives each fuzz target its examples, with random damage.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use z4_fuzz::TARGETS;

#[test]
fn no_parser_before_the_login_panics_on_damaged_input() {
    for target in TARGETS {
        println!("target {}", target.name);
        let examples = (target.examples)();
        examples.iter().for_each(|example| (target.run)(example));
        // Lengths go wrong most easily at their limits.
        let byte = prop_oneof![any::<u8>(), select(&[0, 1, 0x7f, 0x80, 0xfe, 0xff][..])];
        let inputs = (select(examples), prop::collection::vec((0..8, any::<Index>(), byte), 1..5));
        let mut runner =
            TestRunner::new(Config { cases: 1_000, failure_persistence: None, ..Config::default() });
        let result = runner.run(&inputs, |(mut input, changes)| {
            for (how, at, byte) in changes {
                let at = at.index(input.len() + 1);
                match how {
                    0 => input.truncate(at),
                    1 => input.insert(at, byte),
                    _ if at == input.len() => input.push(byte),
                    2 => drop(input.remove(at)),
                    _ => input[at] = byte,
                }
            }
            (target.run)(&input);
            Ok(())
        });
        result.unwrap_or_else(|error| panic!("target {}: {error}", target.name));
    }
}
