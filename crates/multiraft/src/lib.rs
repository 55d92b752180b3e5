//! Runs all Raft groups of a host: collects requests, writes the log, applies entries, writes checkpoints.
//!
//! ```text
//! doors --Input--> Inbox --> Driver --Batch--> log (one fdatasync for all shards)
//! hosts --Frame-->             |  ^---persisted---'
//!                              |--apply--> StateMachine --> answers
//!                              |--Frame--> drivers of other hosts
//!                              |--Frozen--> checkpoint --> base
//!                              '--SnapshotWork--> base
//! ```
//! [`Driver`] is a plain value. It takes inputs and the time, and returns a batch for the log and frozen working sets
//! for the base. [`Runner`] puts threads around it, and the simulator calls the same value from a single thread. The
//! essay in `driver.rs` explains why one loop runs all shards.
//!
//! [`Replicated`] runs any state machine that implements [`z4_machine::Apply`].
//!
//! # Not here
//! - What a shard stores: its [`StateMachine`] knows that. Which shards a host has: `z4-host` opens them.
//! - Network connections: `z4-transport`. Which replicas should be members: the registry, and the controller in
//!   `z4-host`.

mod clock;
mod digests;
mod driver;
mod inbox;
mod leaders;
mod machine;
mod metrics;
mod part;
mod post;
mod replica;
mod replicated;
mod room;
mod runner;
mod snapshot;
mod threads;

pub use clock::WallClock;
pub use driver::{DigestWatch, Driver, Input, LogOrder, Settings};
pub use inbox::Inbox;
pub use leaders::{Leader, Leaders};
pub use machine::{Admission, Applied, Read, Refuse, Refused, StateMachine};
pub use metrics::{Histogram, Metrics};
pub use replica::{Members, Replica, ReplicaConfig, ReplicaStatus};
pub use replicated::{
    Answer, Commands, Feed, MachineRows, News, Place, Proposal, Replicated, Unanswered, machine_key,
};
pub use room::{Disks, Fullness, Holding, Reserve, Room};
pub use runner::{LogMode, NoNet, Runner, RunnerConfig};
pub use snapshot::{SnapshotDone, SnapshotWork};
pub use z4_types::Fault;
