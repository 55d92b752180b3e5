//! Starts real programs, waits for them and kills them: for tests, benchmarks, `cargo xtask` and `z4 demo`.
//!
//! Tests with real hosts tend to fail by chance for the same few reasons. Another test takes a port while its owner
//! restarts, a fixed pause is too short on a busy machine, or a process outlives a test that has failed. This crate
//! solves each of them once:
//!
//! | you need | use |
//! |---|---|
//! | a port that stays yours | [`Port`] |
//! | to wait for a condition | [`until`], [`until_blocking`]; [`Wait`] for an error instead of a panic |
//! | any program as a child process | [`Process`] |
//! | `z4 server`, once or as a cluster | [`Servers`] |
//! | a command that ignores the user's own settings | [`isolate`] |
//! | load, kills, and a check that nothing was lost | [`crash`] |
//!
//! # Not here
//! - Hosts inside the test's own process: `z4-testkit-hosts`. This crate knows servers only from outside, so that its
//!   users do not have to compile one.
//! - Faults of disks and networks: `z4-sim`.

pub mod crash;
mod http;
mod port;
mod process;
mod say;
mod servers;
mod wait;

pub use http::{http, https};
pub use port::Port;
pub use process::{Process, run_until_signal};
pub use rustix::process::Signal;
pub use say::line;
pub use servers::{Server, Servers, isolate, leads};
pub use wait::{Condition, TIMEOUT, Wait, until, until_blocking};
