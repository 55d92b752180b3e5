//! The program that `cargo xtask fuzz` builds and runs: libFuzzer with the target that `Z4_FUZZ_TARGET` names.
//!
//! Its first argument is the folder of inputs. Without the variable, it prints the names of the targets.
#![no_main]
#![allow(unreachable_pub, reason = "the library exports the same module")]

// It is compiled again here, because cargo passes the flags for libFuzzer only to the last crate.
mod targets;

use std::sync::LazyLock;

use targets::*;

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let Ok(name) = std::env::var("Z4_FUZZ_TARGET") else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(0);
    };
    TARGETS.iter().find(|target| target.name == name).expect("Z4_FUZZ_TARGET names a target")
});

fn write_examples() {
    let examples = (TARGET.examples)();
    let Some(folder) = std::env::args().nth(1).filter(|path| std::path::Path::new(path).is_dir()) else {
        return;
    };
    for (number, example) in examples.iter().enumerate() {
        std::fs::write(format!("{folder}/example-{number}"), example).expect("the folder can be written");
    }
}

libfuzzer_sys::fuzz_target!(init: write_examples(), |input: &[u8]| (TARGET.run)(input));
