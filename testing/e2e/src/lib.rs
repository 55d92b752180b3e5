//! End-to-end tests: real processes, real faults, and the real programs that people use with z4.
//!
//! `cargo xtask e2e` lists them, and `cargo xtask e2e NAME…` runs some. `catalog.rs` has their names, and `runner.rs`
//! starts them. To add a test, write a module with a function `run`, and enter it in both.
//!
//! An imitation of a program can pass where the program fails, because we write the imitation and the server from the
//! same beliefs. So these tests use the programs themselves. Each test does what once showed a fault in z4. A test can
//! be wrong too. With `--etcd`, one for a client of etcd runs against a real etcd, where it must pass as well.
//!
//! The programs are installed on first use, by `real-programs/install` or `.ci/tools`. If that fails, the test fails.
//!
//! # Not here
//! - Tests that need no other program and take seconds: they are in their crates, and `cargo xtask check` runs them.

mod batch;
mod catalog;
mod cluster;
mod coredns;
mod costs;
mod crash;
mod fleet;
mod gateway;
mod helm;
mod json;
mod kubernetes;
mod mixed;
mod monitoring;
mod neighbours;
mod options;
mod parallel;
mod patroni;
pub mod previous_release;
mod pushers;
mod recovery;
mod report;
mod runner;
mod scripts;
mod secured;
mod slow_calls;
mod store;
mod tools;
mod upgrade;
pub mod workspace;

pub use options::Arguments;
pub use runner::run;
