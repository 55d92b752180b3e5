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
//! (memtables) for the base (the LSM tree). [`Runner`] puts threads around it, and the simulator calls the same value
//! from a single thread. The essay in `driver.rs` explains why one loop runs all shards.
//!
//! [`ReplicatedMachine`] runs any state machine that implements [`z4_machine::RowMachine`]. Users' machines are called
//! in jobs on other threads; the essay in `worker.rs` explains how.
//!
//! # Not here
//! - What a shard stores: its [`StateMachine`] knows that. Which shards a host has: `z4-host` opens them.
//! - Network connections: `z4-transport`. Which replicas should be members: the registry, and the controller in
//!   `z4-host`.

mod clock;
mod containment;
mod deadlines;
mod digests;
mod disk_space;
mod driver;
mod frame_part;
mod hibernation;
mod host_health;
mod inbox;
mod leaders;
mod log_speed;
mod machine;
mod metrics;
mod outgoing;
mod replica;
mod replicated;
mod runner;
mod salvaged_rows;
mod scrub;
mod snapshot;
mod threads;
mod vacuum;
mod worker;

pub use clock::WallClock;
pub use containment::{BugContainment, ShardBugs, is_remedy};
pub use disk_space::{DiskFullness, DiskReserve, DiskSpace, HostDisks, StorageUsage};
pub use driver::{DigestObserver, Driver, DriverSettings, LogInstruction, ShardRequest, loaded_meta};
pub use host_health::{HostHealthTable, HostImpairment, ImpairmentCause};
pub use inbox::Inbox;
pub use inbox::wake_afterwards;
pub use leaders::{ShardLeader, ShardLeaders};
pub use machine::{
    AppliedState, LinearizableRead, RefusableWrite, RefusalReason, StateMachine, WriteAdmission,
};
pub use metrics::{Histogram, Metrics};
pub use replica::{
    DamageIncident, IncidentKind, MembershipStatus, Replica, ReplicaCondition, ReplicaConfig, ReplicaStatus,
    SalvageRequest, SalvageStatus, ShardWork,
};
pub use replicated::{
    EntryCommands, EventFeed, FeedCursor, FeedUpdate, LoggedCommand, MachineResponse, MachineRows, Proposal,
    ProposalError, ProposalMode, QUERY_ANSWERS_BYTES_MAX, QueryCallback, QueryError, ReplicatedMachine,
    StreamSink, collect_answers, machine_key, pack, unpack,
};
pub use runner::{LogMode, NoNet, Runner, RunnerConfig};
pub use salvaged_rows::SalvagedRows;
pub use snapshot::{RepairJob, SnapshotJob, SnapshotJobResult};
pub use worker::{MachineFactory, MachineJob, MachineJobResult, MachineSetup};
pub use z4_machine::bug_log;
pub use z4_types::ReplicaFault;
