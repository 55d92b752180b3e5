//! `cargo xtask fuzz`: runs libFuzzer on the parsers that come before a login (`testing/fuzz`), and on the command
//! sequences of the state machines (`testing/random`).
//!
//! It needs a C++ compiler, but no nightly Rust. The inputs that it finds are kept in `target/fuzz`, so each run goes
//! on where the last one has ended.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::workspace::{self, cargo};

/// Compiler flags that tell libFuzzer which code an input reaches.
const COVERAGE: [&str; 5] = [
    "-Copt-level=1",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
];

/// Lets libFuzzer guess the constants that a parser expects. It only slows down the state machine tests, whose input
/// bytes are choices rather than values.
const TRACE_COMPARES: &str = "-Cllvm-args=-sanitizer-coverage-trace-compares";

/// The crates whose randomized test is also a fuzz target, without their prefix `z4-`.
const STATE_MACHINES: [&str; 3] = ["tasks", "kv", "registry"];

/// The name of that test in each of them.
const RANDOM_TEST: &str = "tests::random::random_commands";

/// Options of `fuzz`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// How long to run each target.
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Names of the targets to run. Default: all.
    names: Vec<String>,
}

/// Builds the fuzzers and runs them.
///
/// # Errors
/// If one cannot be built, or has found a bug.
pub(crate) fn run(Arguments { seconds, names }: &Arguments) -> Result<()> {
    let is_wanted = |name: &&str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    let is_machine = |name: &String| STATE_MACHINES.contains(&name.as_str());

    // The parsers need the doors, which take long to compile.
    if names.is_empty() || !names.iter().all(is_machine) {
        let program = build(
            &["--package", "z4-fuzz", "--features", "libfuzzer", "--bin", "z4-fuzz"],
            &[TRACE_COMPARES],
        )?;
        let parsers = workspace::output(&mut Command::new(&program))?;
        let known: Vec<&str> = parsers.lines().chain(STATE_MACHINES).collect();
        ensure!(names.iter().all(|name| known.contains(&&**name)), "the targets are: {}", known.join(", "));
        for name in parsers.lines().filter(is_wanted) {
            fuzz_parser(&program, name, *seconds)?;
        }
    }

    for name in STATE_MACHINES.into_iter().filter(is_wanted) {
        fuzz_state_machine(name, *seconds)?;
    }
    Ok(())
}

fn fuzz_parser(program: &str, name: &str, seconds: u32) -> Result<()> {
    let mut fuzzer = Command::new(program);
    fuzzer.env("Z4_FUZZ_TARGET", name).args(prepare(name, seconds)?).arg("-timeout=10");
    ensure!(
        fuzzer.status()?.success(),
        "target {name} has found a bug (see above); to repeat it: Z4_FUZZ_TARGET={name} {program} FILE"
    );
    Ok(())
}

fn fuzz_state_machine(name: &str, seconds: u32) -> Result<()> {
    let package = format!("--package=z4-{name}");
    let program = build(&[&package, "--lib", "--profile=test", "--features=z4-random/libfuzzer"], &[])?;

    // The entropic power schedule is slow for a target with over 100,000 coverage features.
    let mut arguments = prepare(name, seconds)?;
    arguments.push("-entropic=0".into());

    let mut fuzzer = Command::new(program);
    fuzzer.args(["--exact", RANDOM_TEST, "--nocapture"]);
    fuzzer.env("Z4_FUZZ_ARGUMENTS", arguments.join("\n"));
    ensure!(
        fuzzer.status()?.success(),
        "target {name} has found a bug (see above); to shrink it: Z4_RANDOM_INPUT=FILE cargo test {package} {RANDOM_TEST}"
    );
    Ok(())
}

/// Builds a program with coverage counters in its own crate only, and returns its path.
fn build(selection: &[&str], extra_flags: &[&str]) -> Result<String> {
    let mut build = cargo();
    build
        .args(["rustc", "--message-format=json-render-diagnostics"])
        .args(selection)
        .arg("--")
        .args(COVERAGE)
        .args(extra_flags);
    let messages =
        workspace::output(&mut build).context("cannot build the fuzzer; it needs a C++ compiler")?;
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(str::to_owned)
    };
    messages.lines().rev().find_map(executable).context("cargo has built no program")
}

/// Announces a target, creates its corpus directory, and returns the arguments for libFuzzer.
fn prepare(name: &str, seconds: u32) -> Result<Vec<String>> {
    println!("fuzzing {name}");
    let target = workspace::root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()));
    let corpus = target.join("fuzz").join(name);
    std::fs::create_dir_all(&corpus)?;
    Ok(vec![
        corpus.display().to_string(),
        format!("-artifact_prefix={}-", corpus.display()),
        format!("-max_total_time={seconds}"),
        "-verbosity=0".into(),
        "-print_final_stats=1".into(),
    ])
}
