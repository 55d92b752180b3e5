//! Runs a cluster of `z4 server` processes on this machine, for `z4 demo`, `z4-bench` and the tests.
//!
//! [`Servers`] starts, kills and restarts the hosts. Each host is a [`Process`], which never outlives its owner, on
//! [`ReservedPort`]s that stay reserved across restarts. [`crash`] puts the cluster under load and checks that no task
//! is lost.
//!
//! # Not here
//! - The server itself. This crate only starts programs, so its users do not have to compile a server.
//! - Helpers that only tests need: `z4-testkit`.

pub mod crash;
mod port;
mod process;
mod say;
mod servers;
mod wait;

pub use port::ReservedPort;
pub use process::{Process, run_until_signal};
pub use rustix::process::Signal;
pub use say::line;
pub use servers::{Server, Servers, isolate, leads};
pub use wait::{Poller, TIMEOUT, WaitCondition, until, until_blocking};
