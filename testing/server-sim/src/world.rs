//! The simulated world: time, random numbers, processes, the network and disks. It knows nothing about tasks or Raft.
//!
//! A simulation is one tokio runtime on one thread. Its clock is paused, and jumps to the next timer whenever all tasks
//! are idle. So a minute of waiting costs almost nothing, and the load of the real machine has no effect.
//!
//! Each run has a thread of its own, which lets the world live in thread-local variables.

mod chance;
mod disk;
mod hooks;
mod network;
mod process;
mod socket;
mod trace;

pub use chance::{below, millis, one_in, pick, random};
pub use disk::{DiskFailure, FaultyDisk};
pub use hooks::{RunReport, simulate, simulated_test};
pub use network::{Link, Network, listen, with_network};
pub use process::{MachineState, Process, SimulatedMachine};
pub use trace::{count, elapsed, note, wall};
