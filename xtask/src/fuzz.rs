//! `cargo xtask fuzz`: runs libFuzzer on the parsers that come before a login. The targets are in `testing/fuzz`.
//!
//! It needs a C++ compiler, but no nightly Rust. The inputs that it finds are kept in `target/fuzz`, so each run goes
//! on where the last one has ended.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::workspace::{self, cargo};

/// What makes the compiler report to libFuzzer which code an input reaches, and what it is compared with.
const COVERAGE: [&str; 6] = [
    "-Copt-level=1",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

/// Options of `fuzz`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// How long to run each target.
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Names of the targets to run. Default: all.
    names: Vec<String>,
}

/// Builds the fuzzer and runs it.
///
/// # Errors
/// If it cannot be built, or has found a bug.
pub(crate) fn run(Arguments { seconds, names }: &Arguments) -> Result<()> {
    let mut build = cargo();
    build
        .args(["rustc", "--package", "z4-fuzz", "--features", "libfuzzer", "--bin", "z4-fuzz", "--"])
        .args(COVERAGE);
    ensure!(
        build.status().context("cannot run cargo")?.success(),
        "cannot build the fuzzer; it needs a C++ compiler"
    );
    let target = workspace::root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()));
    let program = target.join("debug/z4-fuzz");
    let known = workspace::output(&mut Command::new(&program))?;
    let known: Vec<&str> = known.lines().collect();
    ensure!(names.iter().all(|name| known.contains(&&**name)), "the targets are: {}", known.join(", "));
    for name in known.iter().filter(|name| names.is_empty() || names.iter().any(|wanted| wanted == *name)) {
        println!("fuzzing {name}");
        let folder = target.join("fuzz").join(name);
        std::fs::create_dir_all(&folder)?;
        let mut fuzzer = Command::new(&program);
        fuzzer
            .env("Z4_FUZZ_TARGET", name)
            .arg(&folder)
            .arg(format!("-artifact_prefix={}-", folder.display()));
        fuzzer.arg(format!("-max_total_time={seconds}"));
        fuzzer.args(["-timeout=10", "-verbosity=0", "-print_final_stats=1"]);
        ensure!(
            fuzzer.status()?.success(),
            "target {name} has found a bug (see above); to repeat it: Z4_FUZZ_TARGET={name} {} FILE",
            program.display()
        );
    }
    Ok(())
}
