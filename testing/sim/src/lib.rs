//! The simulator: it runs the real code of hosts with a simulated clock, disk and network that have faults. A run
//! is determined by its seed.
//!
//! [`SimClock`] and [`SimNet`] implement the traits of `z4-env`, and its `MemoryDisk` is the disk. So `z4-wal`,
//! `z4-store`, `z4-multiraft`, `z4-tasks` and the start of `z4-host` run unchanged, and in a single thread. A
//! [`world::HostSimulation`] simulates one host with clients and faults. The seed decides everything that happens
//! (`swarm`). Whatever clients see is compared with what they must see (`model`, `checks`).
//!
//! ```text
//! seed ─> config ──> world ──events──> host (driver, log, base) ──messages──> Clients ──facts──> model: fine, or Violation
//!                      └──faults──> MemoryDisk, SimClock
//! ```
//!
//! [`full_api`] adds queues on which clients use every command. [`cluster`] does the same with one to seven hosts
//! and a network, and adds a key-value store with its own clients and model (`kv`).
//!
//! # Invariants
//! - The same seed gives exactly the same run. Nothing here reads a real clock or real random numbers.
//! - No other crate depends on this one.

pub mod calls;
pub mod checks;
pub mod client;
mod clock;
pub mod cluster;
pub mod faults;
pub mod full_api;
mod kv;
mod linearizability;
pub mod model;
mod net;
pub mod report;
pub mod simulated_host;
pub mod swarm;
mod versions;
pub mod world;

pub use clock::SimClock;
pub use net::{DeliveredFrame, LinkConfig, NetCounters, SimNet, SimPort};
