//! Runs the first seeds of each scenario.
//!
//! The seeds are fixed, so a failure is caused by the change under test. `.ci/long` tries more seeds, and new ones.

use std::process::Command;

fn simulate(scenario: &str, seeds: u32) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_z4-sim"));
    let output = command.args([scenario, "--seeds", &seeds.to_string()]).output().expect("starts");

    let [report, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{command:?} failed:\n{report}{errors}");
}

#[test]
fn single_host() {
    simulate("run", 10);
}

#[test]
fn cluster() {
    simulate("cluster", 10);
}

#[test]
fn workers() {
    simulate("workers", 30);
}

#[test]
fn stalls() {
    simulate("stalls", 60);
}

#[test]
fn disasters() {
    simulate("disasters", 210);
}

#[test]
fn containment() {
    simulate("containment", 60);
}
