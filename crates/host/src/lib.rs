//! A whole host: its directories, its threads, its connections to other hosts, and the calls that doors make.
//!
//! ```text
//! boot ──────────> opens the directories and returns a z4_multiraft::Driver. It starts no threads, so the simulator uses it too
//! Host::start ───> starts the threads around that driver
//! Handle ────────> what the doors call. It finds the shard of a request, and waits for the answer
//! TaskShard ─────> the leader's part of a shard with tasks: packs calls into log entries, and gives tasks to consumers
//! Controller ────> creates and removes replicas as the registry says
//! ```
//!
//! # Not here
//! - Protocols: the doors convert between them and this crate. The state machines: `z4-tasks` and `z4-registry`.

mod ask;
mod boot;
mod budget;
mod calls;
mod clocks;
mod cluster;
mod config;
mod controller;
mod disks;
mod error;
mod handle;
mod identity;
mod machine;
mod machine_calls;
mod machines;
mod open;
mod records;
mod registry_shard;
mod rows;
mod running;
mod shard;
mod times;

pub use boot::{Boot, boot};
pub use budget::{Budget, Permit};
pub use calls::CallCounts;
pub use clocks::PeerClock;
pub use config::{Config, Sizes};
pub use controller::{Announcement, Controller, Errand, Replicas};
pub use disks::HostDisk;
pub use error::{BootError, Error};
pub use handle::{
    Consumer, Freshness, Handle, ListRequest, Route, ScheduleChange, SchedulePause, Snapshot, Test, Watch,
    Watcher, next_slots, preview_slots,
};
pub use identity::Identity;
pub use machine::{HostMachine, HostRead, HostWrite, TasksShown, read_tasks, read_view};
pub use machine_calls::Request;
pub use machines::Machines;
pub use open::Opener;
pub use records::{Origin, ReplicaRecord, ReplicaRecords};
pub use registry_shard::{Published, change_registry};
pub use rows::{Rows, RowsRef, ViewRows};
pub use running::{Host, Network};
pub use z4_machine::{Alarm, Apply, At, InMemory, Lead, Outcome, Value};
pub use z4_multiraft::{Answer, Fault, Fullness, MachineRows, News};
pub use z4_registry::{Host as Member, HostStatus};
pub use z4_store::View;
pub use z4_tasks::{DueCounts, Owner, QueueStats, Tally};

pub use shard::{
    Bell, ConsumerId, Deliver, Delivery, EventsRequest, Explained, Held, QueueCounts, QueueSetup, Rates,
    Reply, TaskMetrics, TaskProposal, TaskShard, Terms, Waiters, WatcherId, Write,
};
