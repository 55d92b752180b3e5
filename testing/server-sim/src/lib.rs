//! Deterministic simulation of whole servers, from a client's `Session` down to the disk.
//!
//! A race between real hosts may show up in one run of four, and cannot be replayed. Here the same code runs on one
//! thread, and a seed decides everything that is otherwise left to chance: the order of tasks, network delays, disk
//! faults and random ids. The same seed and the same commit give the same run.
//!
//! ```text
//! scenario    forms a cluster, then draws faults/, operations/ and orchestration, and ends with a disaster (recovery/)
//! workload/   tenants push and work meanwhile, and the ledger checks each delivery
//! monitor     checks that work makes progress, and that `status` admits it if not
//! server      the shipped code: service, router, controller, transport, TLS, runner, log and store
//! world/      time, threads, TCP, DNS, disks and random numbers
//! ```
//!
//! # Not here
//! - Bugs that need millions of Raft steps. `z4-sim` runs only the drivers, and is much faster.
//! - CPU time and memory. Computing takes no simulated time, and threads switch only where they wait.
//! - SQL, SQS, PostgreSQL, scheduled backups, and the deputy thread.
//!
//! Sources: ADR-0075; Zhou et al., "FoundationDB" (SIGMOD 2021), §4; TigerBeetle's liveness mode.

#[cfg(not(any(tokio_unstable, doc)))]
compile_error!(
    "RUSTFLAGS replaces the flags in .cargo/config.toml. Unset it, or add `--cfg tokio_unstable` to it."
);

mod cluster;
mod copies;
mod counter;
mod faults;
mod membership;
mod monitor;
mod operations;
mod orchestration;
mod recovery;
mod rescue_during_change;
mod scenario;
mod server;
mod stale_dns;
mod workload;
pub mod world;

// Cargo would report it as unused.
use z4_workspace_hack as _;

pub use scenario::{run_seed, step_names};
pub use server::Server;
