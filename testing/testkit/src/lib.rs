//! Helpers for tests with real programs. It re-exports `z4-local-cluster`, which the shipped programs use too.
//!
//! Tests with real hosts tend to fail by chance for the same few reasons. Another test takes a port while its owner
//! restarts, a fixed pause is too short on a busy machine, or a process outlives a test that has failed. This crate
//! solves each of them once:
//!
//! | you need | use |
//! |---|---|
//! | a port that stays yours | [`ReservedPort`] |
//! | to wait for a condition | [`until`], [`until_blocking`]; [`Poller`] for an error instead of a panic |
//! | a latency limit | [`assert_latency`], [`checks_latency`] |
//! | a time limit for a test, or to run it alone | [`begin_test`], [`begin_exclusive_test`] |
//! | any program as a child process | [`Process`] |
//! | `z4 server`, once or as a cluster | [`Servers`] |
//! | a command that ignores the user's own settings | [`isolate`] |
//! | load, kills, and a check that nothing was lost | [`crash`] |
//!
//! # Not here
//! - Hosts inside the test's own process: `z4-testkit-hosts`. This crate knows servers only from outside, so that its
//!   users do not have to compile one.
//! - Faults of disks and networks: `z4-sim`.

mod http;
mod latency;
mod supervision;

pub use http::{http, https};
pub use latency::{assert_latency, checks_latency};
pub use supervision::{begin_exclusive_test, begin_test};
pub use z4_local_cluster::*;
